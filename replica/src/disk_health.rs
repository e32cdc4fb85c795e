//! The state of this broker's disks, as its heartbeats report it. Nothing here blocks on a disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::decide::DiskProblem;

use crate::log_dirs::{LogDir, LogDirs};
use crate::partition::map::PartitionMap;

/// The log directories and their partitions. Heartbeats start before the replica manager exists,
/// so the partition map is created here and passed to it.
pub struct DiskHealth {
    log_dirs: LogDirs,
    pub partitions: Arc<PartitionMap>,
}

impl DiskHealth {
    pub fn new(log_dirs: LogDirs) -> DiskHealth {
        DiskHealth {
            log_dirs,
            partitions: Arc::default(),
        }
    }

    /// Whether a probe has found the disk of the metadata log to be stalled for `timeout`.
    pub fn is_metadata_stalled(&self, timeout: Duration, now: Instant) -> bool {
        let mut dirs = self.log_dirs.iter();
        dirs.any(|dir| dir.has_metadata() && dir.watchdog.has_run_for(timeout, now))
    }

    /// Reports the data that is on full or read-only disks. With a `timeout`, it also reports disks
    /// that have stalled for that long.
    pub fn disk_problem(&self, timeout: Option<Duration>, now: Instant) -> DiskProblem {
        let is_troubled = |dir: &&Arc<LogDir>| {
            timeout.is_some_and(|timeout| dir.watchdog.has_run_for(timeout, now))
                || !dir.space.state().takes_records()
        };
        let troubled: Vec<_> = self.log_dirs.online().filter(is_troubled).collect();
        let mut disk_problem = DiskProblem {
            metadata: troubled.iter().any(|dir| dir.has_metadata()),
            all: troubled.len() == self.log_dirs.online().count(),
            ..DiskProblem::default()
        };
        if !(troubled.is_empty() || disk_problem.all) {
            let mut partitions = self.partitions.all();
            partitions.retain(|partition| troubled.iter().any(|dir| partition.is_in(dir)));
            disk_problem.partitions = partitions.iter().map(|one| one.key()).collect();
        }
        disk_problem
    }
}
