//! Starts a thread for each blocking operation on views, so that a broker whose clients read no
//! views has no such threads.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use ottla_broker::state::States;
use ottla_broker::state::views::Views;
use ottla_replica::task::{Executor, Notifier, Task};

use crate::executor::{ThreadExecutor, lower_priority};

pub(super) struct ViewTask {
    pub(super) views: Arc<Views>,
    pub(super) states: Arc<States>,
    /// The executor of the threads. They stop when this task is dropped, and nothing waits for
    /// them.
    pub(super) executor: ThreadExecutor,
}

impl Task for ViewTask {
    fn run(&mut self, _: &dyn Executor) -> Option<Instant> {
        let pending = std::mem::take(&mut *self.views.pending.lock());
        for work in pending {
            let states = Arc::clone(&self.states);
            let executor = self.executor.clone();
            let run = move || {
                if matches!(work, ottla_broker::state::views::Work::Keep(_)) {
                    lower_priority();
                }
                work.run(&states, &executor);
            };
            if let Err(error) = std::thread::Builder::new()
                .name("view".to_owned())
                .spawn(run)
            {
                tracing::warn!(
                    %error,
                    "could not start a thread for a view; its readers have to wait"
                );
            }
        }
        None
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.views.notifier))
    }
}

impl Drop for ViewTask {
    fn drop(&mut self) {
        self.executor.0.store(true, Ordering::Release);
    }
}
