//! Builds the background tasks of this crate, each from the parts that it needs.

use std::sync::Arc;

use crate::cleaner::CleanerTask;
use crate::cold_reads::ColdReadTask;
use crate::flusher::{FlushTask, WriteBackTask};
use crate::housekeeper::{HousekeeperParts, LogMaintenance};
use crate::log_dirs::{DiskProbeTask, DiskQueueTask, LogDir};
use crate::manager::ReplicaManager;
use crate::mover::MoverTask;
use crate::retention::{KeeperParts, RetentionRunner};
use crate::scope::{Scope, ScopedLogs};
use crate::scrubber::ScrubberTask;

impl ReplicaManager {
    /// `queue` is less than `flush.lines()`. Tell `flush.shared_by` how many tasks share a queue.
    pub fn flush_task(&self, queue: usize) -> FlushTask {
        FlushTask {
            flush: Arc::clone(&self.flush),
            queue,
        }
    }

    /// From now on early write-back in `dir` waits for the returned task.
    pub fn write_back_task(&self, dir: &LogDir) -> WriteBackTask {
        WriteBackTask::new(Arc::clone(&self.flush), self.flush.line_of(dir))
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
        ColdReadTask {
            reads: Arc::clone(&self.cold_reads),
            notifier: self.cold_reads.serve(),
        }
    }

    pub fn disk_probe_task(&self, dir: &Arc<LogDir>) -> DiskProbeTask {
        DiskProbeTask {
            dir: Arc::clone(dir),
            metadata: Arc::clone(&self.metadata),
        }
    }

    pub fn housekeeper_task(&self, scope: Scope) -> LogMaintenance {
        let now = self.clock.now();
        let keeper = RetentionRunner::new(self.keeper_parts(scope.clone()), &self.config, now);
        let parts = HousekeeperParts {
            logs: self.logs(scope),
            notifier: self.retention.notifier(),
            flush: Arc::clone(&self.flush),
            log_starts: Arc::clone(&self.log_starts),
            strays: Arc::clone(&self.strays),
            opening: Arc::clone(&self.opening),
            live_config: Arc::clone(&self.live_config),
            clock: Arc::clone(&self.clock),
        };
        LogMaintenance::new(parts, keeper, &self.config, now)
    }

    /// Checks the free space of all directories once, before any client is served.
    pub fn check_disks(&self) {
        self.housekeeper_task(Scope::All).look_at_disks();
    }

    pub fn cleaner_task(&self, scope: Scope) -> CleanerTask {
        let number = match &scope {
            Scope::All => None,
            Scope::One(dir) => self.log_dirs.number_of(dir),
        };
        CleanerTask {
            number: number.unwrap_or(0),
            logs: self.logs(scope),
            cleaner: Arc::clone(&self.cleaner),
            flush: Arc::clone(&self.flush),
            hold: Arc::clone(&self.hold),
            retention: Arc::clone(&self.retention),
            tombstones: Arc::clone(&self.tombstones),
            live_config: Arc::clone(&self.live_config),
            clock: Arc::clone(&self.clock),
            rng: Arc::clone(&self.rng),
        }
    }

    pub fn mover_task(&self) -> MoverTask {
        MoverTask {
            mover: Arc::clone(&self.mover),
            cleaner: Arc::clone(&self.cleaner),
            flush: Arc::clone(&self.flush),
            log_starts: Arc::clone(&self.log_starts),
            live_config: Arc::clone(&self.live_config),
            clock: Arc::clone(&self.clock),
            rng: Arc::clone(&self.rng),
        }
    }

    pub fn scrubber_task(&self, scope: Scope) -> ScrubberTask {
        ScrubberTask {
            next_pass: None,
            logs: self.logs(scope),
            scrubber: Arc::clone(&self.scrubber),
            live_config: Arc::clone(&self.live_config),
            clock: Arc::clone(&self.clock),
            rng: Arc::clone(&self.rng),
        }
    }

    pub(crate) fn keeper_parts(&self, scope: Scope) -> KeeperParts {
        KeeperParts {
            logs: self.logs(scope),
            retention: Arc::clone(&self.retention),
            hold: Arc::clone(&self.hold),
            tombstones: Arc::clone(&self.tombstones),
            log_starts: Arc::clone(&self.log_starts),
            flush: Arc::clone(&self.flush),
            metrics: Arc::clone(&self.metrics),
            clock: Arc::clone(&self.clock),
        }
    }

    pub(crate) fn logs(&self, scope: Scope) -> ScopedLogs {
        ScopedLogs {
            scope,
            all_dirs: Arc::clone(&self.log_dirs),
            all_partitions: Arc::clone(&self.partitions),
        }
    }
}
