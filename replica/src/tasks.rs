//! Builds the background tasks of this crate, each from the parts that it needs.

use std::sync::Arc;
use std::time::Instant;

use crate::assignments::MetadataApplier;
use crate::cleaner::CleanerTask;
use crate::cold_reads::ColdReadTask;
use crate::fetcher::FetcherParts;
use crate::flusher::{DeletionTask, FlushTask, JournalTask, LargeFlushTask, WriteBackTask};
use crate::housekeeper::{LogMaintenance, MaintenanceParts};
use crate::log_dirs::{DiskProbeTask, DiskQueueTask, LogDir};
use crate::manager::ReplicaManager;
use crate::mover::MoverTask;
use crate::retention::{RetentionParts, RetentionRunner};
use crate::scope::{Scope, ScopedLogs};
use crate::scrubber::ScrubberTask;

/// Builds a struct from the parts that it needs. The fields before the semicolon are clones of the
/// owner's fields of the same names, and those after it have their own values.
macro_rules! with_parts {
    ($owner:expr => $type:ident { $($part:ident),+ $(; $($field:ident: $value:expr),+)? }) => {
        $type { $($part: Clone::clone(&$owner.$part),)+ $($($field: $value,)+)? }
    };
}

impl ReplicaManager {
    /// Returns the parts that apply a metadata change to this broker's replicas.
    pub fn metadata_applier(&self) -> Arc<MetadataApplier> {
        Arc::new(with_parts!(self => MetadataApplier {
            node_id, config, live_config, clock, metadata, partitions, partition_context,
            deleted_topics, following, flush, log_dirs, strays, tail_budget, zeros_from_bytes,
            memory_bytes, rng, isr_changes
        }))
    }

    /// Returns the parts that a replica fetcher needs.
    pub fn fetcher_parts(&self) -> FetcherParts {
        with_parts!(self => FetcherParts {
            node_id, live_config, clock, metadata, following, flush, log_starts, throttles
        })
    }

    /// Builds a task for one flush queue. `queue` must be less than `flush.lines()`.
    pub fn flush_task(&self, queue: usize) -> FlushTask {
        with_parts!(self => FlushTask { flush; queue: queue })
    }

    pub fn journal_task(&self, dir: &Arc<LogDir>) -> JournalTask {
        with_parts!(self => JournalTask { flush; dir: Arc::clone(dir) })
    }

    pub fn large_flush_task(&self, dir: &LogDir) -> LargeFlushTask {
        LargeFlushTask::new(Arc::clone(&self.flush), self.flush.line_of(dir))
    }

    /// Builds a task for the deletions of one flush queue.
    pub fn deletion_task(&self, queue: usize) -> DeletionTask {
        with_parts!(self => DeletionTask { flush; queue: queue })
    }

    pub fn write_back_task(&self, dir: &Arc<LogDir>) -> WriteBackTask {
        with_parts!(self => WriteBackTask { flush; dir: Arc::clone(dir) })
    }

    /// From now on metadata changes that touch `dir` wait for the returned task.
    pub fn disk_queue_task(&self, dir: &Arc<LogDir>) -> DiskQueueTask {
        DiskQueueTask {
            dir: Arc::clone(dir),
            notifier: dir.disk_queue.serve(),
        }
    }

    /// From now on reads that miss the page cache wait for such tasks.
    pub fn cold_read_task(&self) -> ColdReadTask {
        with_parts!(self => ColdReadTask { cold_reads; notifier: self.cold_reads.serve() })
    }

    pub fn disk_probe_task(&self, dir: &Arc<LogDir>) -> DiskProbeTask {
        with_parts!(self => DiskProbeTask { metadata; dir: Arc::clone(dir) })
    }

    pub fn housekeeper_task(&self, scope: Scope) -> LogMaintenance {
        let now = self.clock.now();
        let retention = self.retention_runner(scope.clone(), now);
        let parts = with_parts!(self => MaintenanceParts {
            partition_context, flush, log_starts, strays, opening, live_config, clock;
            logs: self.logs(scope), notifier: self.retention.notifier()
        });
        LogMaintenance::new(parts, retention, &self.config, now)
    }

    /// Checks the free space of all directories once, before any client is served.
    pub fn check_disks(&self) {
        self.housekeeper_task(Scope::All).check_free_space();
    }

    pub fn cleaner_task(&self, scope: Scope) -> CleanerTask {
        let number = match &scope {
            Scope::All => None,
            Scope::One(dir) => self.log_dirs.number_of(dir),
        };
        with_parts!(self => CleanerTask {
            cleaner, flush, retention, tombstones, live_config, clock, rng;
            number: number.unwrap_or(0), logs: self.logs(scope)
        })
    }

    pub fn mover_task(&self) -> MoverTask {
        with_parts!(self => MoverTask {
            mover, cleaner, flush, log_starts, strays, live_config, clock, rng
        })
    }

    pub fn scrubber_task(&self, scope: Scope) -> ScrubberTask {
        with_parts!(self => ScrubberTask {
            scrubber, live_config, clock, rng;
            next_pass: None, logs: self.logs(scope)
        })
    }

    pub(crate) fn retention_runner(&self, scope: Scope, now: Instant) -> RetentionRunner {
        let parts = with_parts!(self => RetentionParts {
            retention, tombstones, log_starts, flush, metrics, clock;
            logs: self.logs(scope)
        });
        RetentionRunner::new(parts, &self.config, now)
    }

    pub(crate) fn logs(&self, scope: Scope) -> ScopedLogs {
        ScopedLogs {
            scope,
            all_dirs: Arc::clone(&self.log_dirs),
            all_partitions: Arc::clone(&self.partitions),
        }
    }
}
