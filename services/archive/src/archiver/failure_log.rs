//! Reports the failures of one archiver task. Every failure is counted. The log gets one line per
//! minute, and one more when the task recovers.

use std::time::{Duration, Instant};

use ottla_client::error::{Error, ErrorKind, Outcome};

use super::Shared;

const LOG_INTERVAL: Duration = Duration::from_secs(60);
const AUTHORIZATION_HINT: &str =
    "the brokers archive as their own principal: add that principal to super.users";

pub(super) struct FailureLog {
    duty: &'static str,
    /// When each error id was last logged. Tracked per id, so that one cause does not hide another.
    logged: Vec<(&'static str, Instant)>,
    must_log_recovery: bool,
}

impl FailureLog {
    pub(super) fn new(duty: &'static str) -> FailureLog {
        FailureLog {
            duty,
            logged: Vec::new(),
            must_log_recovery: false,
        }
    }

    /// Records the outcome of an attempt. `Ok(None)` means that there was nothing to do, which is
    /// neither a failure nor a success.
    pub(super) fn note<T>(&mut self, shared: &Shared, outcome: Outcome<Option<T>>) -> Option<T> {
        let done = outcome
            .map_err(|error| self.failed(shared, &error))
            .ok()??;
        if std::mem::take(&mut self.must_log_recovery) {
            tracing::info!(archive = shared.store.url(), "{} has recovered", self.duty);
        }
        Some(done)
    }

    fn failed(&mut self, shared: &Shared, error: &Error) {
        if !shared.is_running() {
            return;
        }
        shared.host.count_failure();
        self.logged.retain(|(_, at)| at.elapsed() < LOG_INTERVAL);
        if self.logged.iter().all(|(id, _)| *id != error.reason.id()) {
            self.logged.push((error.reason.id(), Instant::now()));
            self.must_log_recovery = true;
            let why = error.why.as_deref();
            let hint = error.hint.as_deref();
            let is_denied = error.kind == ErrorKind::AccessDenied && error.code.is_some();
            let hint = is_denied.then_some(AUTHORIZATION_HINT).or(hint);
            let archive = shared.store.url();
            let id = error.reason.id();
            tracing::warn!(archive, id, why, hint, "{}: {}", self.duty, error.what);
        }
    }
}
