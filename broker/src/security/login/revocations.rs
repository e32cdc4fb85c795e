//! Tells open connections, and the sessions of HTTP, that their stored credential has been deleted
//! or expires at another time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};

use ottla_replica::metadata::MetadataCache;
use ottla_replica::purgatory::ConnectionSignal;
use ottla_security::credential::{CredentialId, Credentials};
use parking_lot::Mutex;

const DELETED: i64 = i64::MIN;

/// Shared by all logins with one credential. After a deletion it stays invalid, even if a
/// credential of the same name is created again.
#[derive(Debug)]
pub struct CredentialWatch {
    valid_until_ms: AtomicI64,
    connections: Mutex<Vec<Weak<ConnectionSignal>>>,
}

impl CredentialWatch {
    /// Returns a time of the wall clock. It is in the past if the credential has been deleted.
    pub fn valid_until_ms(&self) -> i64 {
        self.valid_until_ms.load(Ordering::Acquire)
    }

    /// Raises `signal` whenever [`CredentialWatch::valid_until_ms`] changes.
    pub(crate) fn wake_on_change(&self, signal: &Arc<ConnectionSignal>) {
        let mut connections = self.connections.lock();
        if connections.len() == connections.capacity() {
            connections.retain(|one| one.strong_count() > 0);
        }
        connections.push(Arc::downgrade(signal));
    }

    fn set(&self, until_ms: i64) {
        if self.valid_until_ms.swap(until_ms, Ordering::AcqRel) != until_ms {
            let connections = self.connections.lock();
            let open = connections.iter().filter_map(Weak::upgrade);
            open.for_each(|signal| signal.raise());
        }
    }
}

/// The watches of the stored credentials with which somebody has logged in.
#[derive(Default)]
pub struct Revocations(Mutex<BTreeMap<CredentialId, Arc<CredentialWatch>>>);

impl Revocations {
    pub(crate) fn watch(&self, id: CredentialId, metadata: &MetadataCache) -> Arc<CredentialWatch> {
        // The image is read under the lock, so that no deletion falls between it and `update`.
        let mut watches = self.0.lock();
        let until_ms = metadata.image().credentials.valid_until_ms(&id);
        let new = || {
            Arc::new(CredentialWatch {
                valid_until_ms: AtomicI64::new(until_ms.unwrap_or(DELETED)),
                connections: Mutex::default(),
            })
        };
        match until_ms {
            Some(_) => Arc::clone(watches.entry(id).or_insert_with(new)),
            None => new(),
        }
    }

    /// Called for each change of the credentials, after it has been published.
    pub(crate) fn update(&self, credentials: &Credentials) {
        self.0.lock().retain(|id, watch| {
            let until_ms = credentials.valid_until_ms(id);
            watch.set(until_ms.unwrap_or(DELETED));
            until_ms.is_some()
        });
    }
}
