//! The interface to the object store, and the deadline of every call to it.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use ottla_protocol::types::TopicId;
use ottla_storage::archive::mark_path;
use parking_lot::Mutex;

use crate::{Tier, TierError};

/// The archive's store. No method blocks: each reports its result through `done`, or never. A
/// request may take effect after its caller has given up, and more than once.
pub trait ObjectStore: Send + Sync {
    /// Reads a range of an object. The result is shorter if the object is, and `None` if the object
    /// does not exist.
    fn get(&self, path: &str, range: Range<u64>, done: Completion<Option<Bytes>>);
    /// Writes an object atomically and durably.
    fn put(&self, path: &str, chunks: Vec<Bytes>, done: Completion<()>);
    /// Deletes an object, if it exists.
    fn delete(&self, path: &str, done: Completion<()>);
    /// Lists the sorted names of the objects and folders in a folder. With `after`, the folder has
    /// only objects, and the result has the first `limit` names that sort after it.
    fn list(&self, folder: &str, after: Option<(&str, usize)>, done: Completion<Vec<String>>);
    /// Reports whether a kept backup has the topic. Only a prune deletes such a topic's records.
    fn has_backup(&self, topic_id: TopicId, done: Completion<bool>);
}

struct Slot<T> {
    result: Option<Result<T, String>>,
    waker: Option<Waker>,
}

/// Passes the result of a request to its caller.
pub struct Completion<T>(Weak<Mutex<Slot<T>>>);

impl<T> Completion<T> {
    /// Whether the caller has given up. A request that has not been sent need not be sent then.
    pub fn is_abandoned(&self) -> bool {
        self.0.strong_count() == 0
    }

    /// An error is a sentence that names the object and the cause.
    pub fn complete(self, result: Result<T, String>) {
        let Some(slot) = self.0.upgrade() else { return };
        let mut slot = slot.lock();
        slot.result = Some(result);
        let waker = slot.waker.take();
        drop(slot);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// A request that has been started.
pub(crate) struct Call<'a, T> {
    tier: &'a Tier,
    slot: Arc<Mutex<Slot<T>>>,
    deadline: Instant,
    what: String,
}

impl<T> Call<'_, T> {
    /// Waits for the result, or until the deadline.
    pub(crate) async fn result(self) -> Result<T, TierError> {
        let result = poll_fn(|context| {
            let mut slot = self.slot.lock();
            if let Some(result) = slot.result.take() {
                return Poll::Ready(result);
            }
            if self.tier.clock.now() >= self.deadline {
                return Poll::Ready(Err(format!("the request to {} timed out", self.what)));
            }
            slot.waker = Some(context.waker().clone());
            Poll::Pending
        });
        result.await.map_err(|why| TierError::Store(why.into()))
    }
}

impl Tier {
    /// Starts a request that has `ottla.tier.request.timeout.ms` to complete.
    pub(crate) fn call<T>(&self, what: String, start: impl FnOnce(Completion<T>)) -> Call<'_, T> {
        let slot = Arc::new(Mutex::new(Slot {
            result: None,
            waker: None,
        }));
        let deadline = self.clock.now() + self.config().tier.request_timeout;
        start(Completion(Arc::downgrade(&slot)));
        Call {
            tier: self,
            slot,
            deadline,
            what,
        }
    }

    fn request<T>(
        &self,
        what: String,
        start: impl FnOnce(&dyn ObjectStore, Completion<T>),
    ) -> Call<'_, T> {
        self.call(what, |done| match &self.store {
            Some(store) => start(&**store, done),
            None => done.complete(Err(TURNED_OFF.to_owned())),
        })
    }

    /// Reads a range of an object that must exist and have that range.
    pub(crate) async fn get(&self, path: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        let size_bytes = range.end - range.start;
        let call = self.request(format!("read {path}"), |store, done| {
            store.get(path, range, done)
        });
        match call.result().await? {
            Some(bytes) if bytes.len() as u64 == size_bytes => Ok(bytes),
            Some(_) => Err(TierError::damaged(path, "is truncated")),
            None => {
                // A mount that is gone lacks every object.
                self.check_mark().await?;
                Err(TierError::damaged(path, "is missing"))
            }
        }
    }

    pub(crate) fn put(&self, path: &str, chunks: Vec<Bytes>) -> Call<'_, ()> {
        self.request(format!("write {path}"), |store, done| {
            store.put(path, chunks, done)
        })
    }

    pub(crate) fn delete(&self, path: &str) -> Call<'_, ()> {
        self.request(format!("delete {path}"), |store, done| {
            store.delete(path, done)
        })
    }

    pub(crate) async fn list(
        &self,
        folder: &str,
        after: Option<(&str, usize)>,
    ) -> Result<Vec<String>, TierError> {
        let call = self.request(format!("list {folder}"), |store, done| {
            store.list(folder, after, done)
        });
        call.result().await
    }

    pub(crate) async fn has_backup(&self, topic_id: TopicId) -> Result<bool, TierError> {
        let call = self.request("read the newest backup".to_owned(), |store, done| {
            store.has_backup(topic_id, done)
        });
        call.result().await
    }

    /// Fails unless the store is the archive that the cluster has initialized.
    pub(crate) async fn check_mark(&self) -> Result<(), TierError> {
        let id = self.config().archive.id.clone();
        let unset = || TierError::Store(NOT_INITIALIZED.into());
        let path = mark_path(&id.ok_or_else(unset)?);
        let call = self.request(format!("read {path}"), |store, done| {
            store.get(&path, 0..1, done)
        });
        match call.result().await? {
            Some(_) => Ok(()),
            None => Err(TierError::Store(
                format!(
                    "the store is not this cluster's archive, because it lacks {path}: a mount is \
                     gone, or ottla.archive.url was changed"
                )
                .into(),
            )),
        }
    }
}

const NOT_INITIALIZED: &str = "the brokers have not initialized the archive: the store is down, or \
    the location belongs to another cluster; the log of the first broker has the cause";
pub(crate) const TURNED_OFF: &str =
    "this broker lacks remote.log.storage.system.enable=true or ottla.archive.url";
