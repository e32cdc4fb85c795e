//! The fatal error that makes the broker shut down.

use std::sync::{Arc, OnceLock};

use crate::task::Notifier;

/// Holds the first fatal error. The server waits for it and then shuts the broker down.
#[derive(Default)]
pub struct FatalError {
    reason: OnceLock<String>,
    notifier: Arc<Notifier>,
}

impl FatalError {
    /// Records the reason, unless there is one already.
    pub fn set(&self, reason: String) {
        if self.reason.set(reason).is_ok() {
            self.notifier.notify();
        }
    }

    pub fn get(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    /// Returns the notifier that is notified once, when the reason is set.
    pub fn notifier(&self) -> Arc<Notifier> {
        Arc::clone(&self.notifier)
    }
}
