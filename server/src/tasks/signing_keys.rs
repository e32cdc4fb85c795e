//! Refreshes the JWKS signing keys of identity providers, with one thread per OAUTHBEARER listener.
//! While a provider is unreachable its last known keys stay in use, and the broker can start
//! without any keys.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ottla_replica::clock::{Clock as _, RealClock};
use ottla_security::sasl::{KeySet, Place, Unusable};

use ottla_broker::security::login::logins::SigningKeys;
use ottla_replica::task::{Executor, Task};
use std::path::PathBuf;

const KEY: &str = "sasl.oauthbearer.jwks.endpoint.url";
const UNUSABLE_LOGGED_MAX: usize = 20;
/// How often a key file is read.
const STEP: Duration = Duration::from_secs(1);
/// The minimum interval between requests to a provider, however many tokens use unknown keys.
const PAUSE: Duration = Duration::from_secs(10);

impl Task for JwksRefresher {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        if self.is_due() {
            self.note(&self.fetch());
        }
        Some(executor.now() + STEP)
    }
}

#[derive(Clone)]
pub(crate) struct JwksRefresher {
    keys: Arc<SigningKeys>,
    asked: Instant,
    is_failing: bool,
}

impl JwksRefresher {
    /// Reads the keys for the first time. Only a file that cannot be read is an error.
    pub(crate) fn load(keys: &Arc<SigningKeys>) -> Result<JwksRefresher, (PathBuf, io::Error)> {
        let mut refresher = JwksRefresher {
            keys: Arc::clone(keys),
            asked: RealClock.now(),
            is_failing: false,
        };
        match (refresher.fetch(), &keys.rules.keys) {
            (Err(error), Place::File(path)) => return Err((path.clone(), error)),
            (fetched, _) => refresher.note(&fetched),
        }
        Ok(refresher)
    }

    fn is_due(&self) -> bool {
        let age = RealClock.now().saturating_duration_since(self.asked);
        let is_wanted = self.is_failing || self.keys.missed.load(Ordering::Relaxed);
        matches!(self.keys.rules.keys, Place::File(_))
            || age >= Duration::from_millis(self.keys.rules.refresh_ms)
            || (is_wanted && age >= PAUSE)
    }

    fn fetch(&self) -> io::Result<()> {
        self.keys.missed.store(false, Ordering::Relaxed);
        let json = ottla_client::provider::read(&self.keys.rules.keys)?;
        let json = ottla_config::text::as_utf8(json).unwrap_or_default();
        let keys = KeySet::parse(&json).map_err(io::Error::other)?;
        let before = self.keys.current.load_full();
        self.log_unusable(&keys, before.as_deref());
        self.keys.current.store(Some(Arc::new(keys)));
        Ok(())
    }

    /// Logs only the newly unusable keys, because a key file is read every second.
    fn log_unusable(&self, keys: &KeySet, before: Option<&KeySet>) {
        let place = &self.keys.rules.keys;
        let is_new = |key: &&Unusable| before.is_none_or(|set| !set.unusable.contains(key));
        for key in keys
            .unusable
            .iter()
            .take(UNUSABLE_LOGGED_MAX)
            .filter(is_new)
        {
            let line = format!("{KEY}: in {place}, {key}; tokens signed with it are refused");
            if key.is_ordinary() {
                tracing::info!("{line}")
            } else {
                tracing::warn!("{line}")
            }
        }
        if keys.is_empty() && before.is_none_or(|set| !set.is_empty()) {
            tracing::warn!("{KEY}: {place} has no usable signing key; every token is refused");
        }
    }

    fn note(&mut self, fetched: &io::Result<()>) {
        if let (Err(error), false) = (fetched, self.is_failing) {
            tracing::warn!(
                "{KEY}: could not read signing keys from {}: {error}; until that succeeds, only \
                 tokens signed with previously read keys are accepted",
                self.keys.rules.keys
            );
        }
        self.asked = RealClock.now();
        self.is_failing = fetched.is_err();
    }
}
