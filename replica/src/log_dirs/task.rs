//! The tasks that belong to one log directory.

use std::sync::Arc;
use std::time::Instant;

use super::LogDir;
use super::watchdog::PROBE_INTERVAL;
use crate::metadata::MetadataCache;
use crate::task::{Executor, Notifier, Task};

/// Runs the disk work that metadata changes queue for a directory. There is at most one for each
/// directory. Without this task, the metadata thread does that work.
pub struct DiskQueueTask {
    pub(crate) dir: Arc<LogDir>,
    pub(crate) notifier: Arc<Notifier>,
}

impl Task for DiskQueueTask {
    fn run(&mut self, _: &dyn Executor) -> Option<Instant> {
        while self.dir.disk_queue.run_one() {}
        None
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.notifier))
    }
}

/// Probes a directory's disk periodically to detect a stall. It probes only if the cluster has
/// another broker that could take over.
pub struct DiskProbeTask {
    pub(crate) dir: Arc<LogDir>,
    pub(crate) metadata: Arc<MetadataCache>,
}

impl Task for DiskProbeTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let has_other_brokers = self.metadata.image().brokers.iter().nth(1).is_some();
        if has_other_brokers && self.dir.is_online() {
            let began = executor.now();
            self.dir.probe(began);
            let took = executor.now().saturating_duration_since(began);
            let (log_dir, watchdog) = (&self.dir.path, &self.dir.watchdog);
            match (watchdog.probe_took(took), watchdog.is_slow()) {
                (false, _) => {}
                (true, true) => tracing::warn!(
                    %log_dir, ?took,
                    "the disk is slow or overloaded, and delays all writes to its partitions"
                ),
                (true, false) => tracing::info!(%log_dir, "the disk is no longer slow"),
            }
        }
        Some(executor.now() + PROBE_INTERVAL)
    }
}
