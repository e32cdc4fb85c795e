//! Handles the failure of a log directory at runtime: its partitions go offline, and all others
//! keep serving. If it was the last directory or held the metadata log, the broker shuts down, as
//! Kafka does, because only a startup can verify the state on disk.
//!
//! Code that hits an I/O error reports it to `crate::log_dirs`, and the handling runs on a flusher
//! thread. A failed read may be a single bad sector, so it only marks the directory as suspect. The
//! directory is cleared if a probe file can be written and synced.

use std::sync::Arc;

use crate::fatal::FatalError;
use crate::flusher::{FlushQueue, Job};
use crate::log_dirs::{DiskFailure, LogDir, LogDirs};
use crate::partition::map::PartitionMap;

/// Handles the failures of log directories.
pub(crate) struct DirFailures {
    pub(crate) partitions: Arc<PartitionMap>,
    pub(crate) log_dirs: Arc<LogDirs>,
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) fatal: Arc<FatalError>,
}

impl DirFailures {
    /// Registers this handler with every log directory. The directories hold weak references, to
    /// avoid a cycle.
    pub(crate) fn watch(self: &Arc<Self>) {
        for dir in self.log_dirs.iter() {
            let failures = Arc::downgrade(self);
            let troubled = Arc::downgrade(dir);
            dir.on_disk_failure(move |failure| {
                if let (Some(failures), Some(dir)) = (failures.upgrade(), troubled.upgrade()) {
                    failures.schedule(dir, failure);
                }
            });
        }
    }

    fn schedule(self: &Arc<Self>, dir: Arc<LogDir>, failure: DiskFailure) {
        // The handling of a failed disk must not wait in that disk's own queue.
        let place = (failure != DiskFailure::Failed).then(|| Arc::clone(&dir));
        let failures = Arc::downgrade(self);
        let work = Box::new(move || match (failure, failures.upgrade()) {
            (_, None) => {}
            (DiskFailure::Failed, Some(failures)) => failures.went_offline(&dir),
            (DiskFailure::Suspected, _) => dir.examine(),
            (DiskFailure::DiskStalled, _) => dir.await_answer(),
        });
        // Queue the job at the front: the probe that ends the rejection of requests must not wait
        // behind the disk's backlog.
        self.flush.push_first(Job::Call { place, work });
    }

    /// Takes the partitions of a failed directory offline, and shuts the broker down if it cannot
    /// continue.
    pub(crate) fn went_offline(&self, dir: &Arc<LogDir>) {
        let partitions = self.partitions.all();
        let here = partitions.iter().filter(|partition| partition.is_in(dir));
        let offline = here.map(|partition| partition.take_offline()).count();
        let why = dir.failure().unwrap_or_default();
        tracing::error!(
            log_dir = %dir.path, error = why, partitions = offline,
            "a log directory has failed: its partitions are offline until the broker is started \
             again"
        );
        if dir.has_metadata() {
            self.fatal.set(format!(
                "log directory {}, which has the metadata log, has failed: {why}",
                dir.path
            ));
        } else if self.log_dirs.online().next().is_none() {
            self.fatal.set(format!(
                "the last log directory, {}, has failed: {why}",
                dir.path
            ));
        }
    }
}
