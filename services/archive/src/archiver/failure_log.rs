//! Reports the failures of one archiver task. Every failure is counted. The log gets one line per
//! minute, and one more when the task recovers.

use std::time::{Duration, Instant};

use ottla_client::error::{Error, ErrorKind, Outcome};

use super::Shared;

const LOG_INTERVAL: Duration = Duration::from_secs(60);
const RIGHTS_HINT: &str = "brokers archive as their own user: add it to super.users";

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
            .map_err(|fault| self.failed(shared, &fault))
            .ok()??;
        if std::mem::take(&mut self.must_log_recovery) {
            tracing::info!(archive = shared.store.url(), "{} works again", self.duty);
        }
        Some(done)
    }

    fn failed(&mut self, shared: &Shared, fault: &Error) {
        if !shared.is_running() {
            return;
        }
        shared.host.count_failure();
        self.logged.retain(|(_, at)| at.elapsed() < LOG_INTERVAL);
        if self.logged.iter().all(|(id, _)| *id != fault.reason.id()) {
            self.logged.push((fault.reason.id(), Instant::now()));
            self.must_log_recovery = true;
            let (why, hint) = (fault.why.as_deref(), fault.hint.as_deref());
            let is_denied = fault.kind == ErrorKind::AccessDenied && fault.code.is_some();
            let hint = is_denied.then_some(RIGHTS_HINT).or(hint);
            let (archive, id) = (shared.store.url(), fault.reason.id());
            tracing::warn!(archive, id, why, hint, "{}: {}", self.duty, fault.what);
        }
    }
}
