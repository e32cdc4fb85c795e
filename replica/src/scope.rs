//! The log directories, and the partitions in them, that one background task looks after.

use std::sync::Arc;

use crate::log_dirs::{Flag, LogDir, LogDirs};
use crate::partition::Partition;
use crate::partition::map::PartitionMap;

/// Which log directories a task looks after.
#[derive(Clone)]
pub enum Scope {
    All,
    One(Arc<LogDir>),
}

/// The logs of this broker that a task with the given scope is responsible for.
#[derive(Clone)]
pub(crate) struct ScopedLogs {
    pub(crate) scope: Scope,
    pub(crate) all_dirs: Arc<LogDirs>,
    pub(crate) all_partitions: Arc<PartitionMap>,
}

impl ScopedLogs {
    fn dirs(&self) -> std::slice::Iter<'_, Arc<LogDir>> {
        match &self.scope {
            Scope::All => self.all_dirs.iter(),
            Scope::One(dir) => std::slice::from_ref(dir).iter(),
        }
    }

    /// The directories that have not failed.
    pub(crate) fn online(&self) -> Vec<Arc<LogDir>> {
        self.dirs().filter(|dir| dir.is_online()).cloned().collect()
    }

    /// Clears the selected dirty flag in all online directories of the scope, and returns whether
    /// it was set in one of them.
    pub(crate) fn take(&self, flag: fn(&LogDir) -> &Flag) -> bool {
        let dirs = self.online();
        dirs.iter().fold(false, |any, dir| flag(dir).take() | any)
    }

    pub(crate) fn includes(&self, partition: &Partition) -> bool {
        match &self.scope {
            Scope::All => true,
            Scope::One(dir) => partition.is_in(dir),
        }
    }

    /// The bytes that were appended in these directories since the start.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.dirs().map(|dir| dir.dirty.appended_bytes()).sum()
    }

    /// Returns the partitions in the scope's directories. It takes no lock of a partition in
    /// another directory.
    pub(crate) fn partitions(&self) -> Vec<Arc<Partition>> {
        let mut partitions = self.all_partitions.all();
        if self.all_dirs.are_several() {
            partitions.retain(|partition| self.includes(partition));
        }
        partitions
    }
}
