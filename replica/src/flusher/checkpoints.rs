//! Checkpoints many logs of a directory together, so that they share their syncs.

use std::sync::Arc;

use ottla_os::release_free_memory;
use ottla_storage::scheduler::Class;

use super::round::Begun;
use super::{FlushQueue, Job};
use crate::log_dirs::LogDir;
use crate::partition::{Flush, Partition};

/// The maximum number of logs in one group. Each holds a few more descriptors until its sync.
pub(crate) const GROUP_LOGS_MAX: usize = 1 << 10;
/// A group ends once the content of its files takes this much memory.
const GROUP_BYTES_MAX: usize = 32 << 20;

/// Starts one kind of checkpoint.
type Begin = fn(&Partition) -> Option<Flush>;

/// Logs of one directory that are checkpointed together.
pub struct CheckpointGroup {
    pub(super) dir: Arc<LogDir>,
    partitions: Vec<Arc<Partition>>,
    begin: Begin,
    /// Whether the logs that were queued with these fill at least one group.
    is_among_many: bool,
}

impl FlushQueue {
    /// Queues checkpoints of these partitions of `dir`, in as few groups as possible.
    pub(crate) fn push_checkpoints(
        &self,
        dir: &Arc<LogDir>,
        partitions: &[Arc<Partition>],
        begin: Begin,
    ) {
        for chunk in partitions.chunks(GROUP_LOGS_MAX) {
            self.push(Job::Checkpoints(Box::new(CheckpointGroup {
                dir: Arc::clone(dir),
                partitions: chunk.to_vec(),
                begin,
                is_among_many: partitions.len() >= GROUP_LOGS_MAX,
            })));
        }
    }

    pub(super) fn run_checkpoints(&self, group: CheckpointGroup) {
        self.drain_backlog(&group.dir);
        let mut begun = Begun::new();
        let mut bytes = 0;
        for partition in group.partitions {
            let Some(flush) = (group.begin)(&partition) else {
                continue;
            };
            // A partition cannot change its directory while it has a checkpoint running.
            if !partition.is_in(&group.dir) {
                self.flush(&partition, flush);
                continue;
            }
            bytes += flush.checkpoint_bytes();
            begun.push((partition, flush));
            if bytes >= GROUP_BYTES_MAX {
                self.run_together(&group.dir, std::mem::take(&mut begun));
                bytes = 0;
            }
        }
        self.run_together(&group.dir, begun);
        // Each thread that has run a full group would keep megabytes of freed memory.
        if group.is_among_many && !self.has_checkpoints(&group.dir) {
            release_free_memory();
        }
    }

    /// Only failures count in the metrics of flushes, because the time of a group is not that of a
    /// sync.
    fn run_together(&self, dir: &LogDir, mut begun: Begun) {
        let began = self.clock.now();
        let dirty = begun
            .iter_mut()
            .flat_map(|(_, flush)| flush.dirty.drain(..));
        self.write_ranges(Class::WriteBack, dirty.collect());
        let flushes = begun.iter().map(|(_, flush)| flush);
        let results = dir.while_syncing(|| Flush::run_together(flushes));
        let took = self.clock.now().saturating_duration_since(began);
        for ((partition, flush), result) in begun.into_iter().zip(results) {
            if self.report(&partition, &flush, &result) {
                self.metrics.flush(took, false);
            }
            let due = partition.finish_flush(flush, result, self.clock.now());
            self.after_sync(&partition, due, None);
        }
    }

    /// Queues the removal of the directory's older file of recent append times.
    pub(crate) fn push_rotation_of_times(&self, dir: &Arc<LogDir>) {
        let dir = Arc::clone(dir);
        let place = Some(Arc::clone(&dir));
        let work = Box::new(move || {
            if let Err(error) = dir.recent_times.rotate() {
                tracing::warn!(
                    log_dir = %dir.path, %error,
                    "could not sync the append times of the logs; the directory's file keeps them"
                );
            }
        });
        self.push(Job::Call { place, work });
    }
}
