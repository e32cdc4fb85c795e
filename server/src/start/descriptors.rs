//! Divides the process's file descriptors among segment files, client connections and everything
//! else.
//!
//! With few clients, many segment files can stay open. That avoids reopening them, and avoids
//! waiting for an fsync just to close a file. As connections arrive, idle files are closed, down to
//! a minimum with which the logs still work, and they may be reopened when the connections are
//! gone. Unused logs close their files anyway. A file that is in use stays open, which lowers the
//! connection limit accordingly. As a result, neither accepting a connection nor opening a file
//! fails for lack of a descriptor.

use std::sync::Arc;

use ottla_storage::disk::Budget;
use rustix::process::{Resource, getrlimit};

use ottla_config::Config;

/// Descriptors reserved for everything except segment files and clients: listeners, HTTP, the
/// metadata log, the group state store, event queues and short-lived opens.
const OTHER: u64 = 512;
/// The minimum reserve. An idle broker uses about 24 such descriptors, however low its limit is.
const OTHER_MIN: u64 = 32;
/// Without clients, segment files may use one in `FILES_SHARE` descriptors.
const FILES_SHARE: u64 = 2;
/// With many clients, segment files keep one in `FILES_KEPT_SHARE` descriptors, up to
/// `FILES_KEPT_MAX`.
const FILES_KEPT_SHARE: u64 = 32;
const FILES_KEPT_MAX: u64 = 1024;

/// The allocation of the process's file descriptors.
pub(super) struct Descriptors {
    limit: u64,
    files_max: u64,
    files_kept: u64,
    /// The open-file budget, or `None` if the broker has no files.
    budget: Option<Arc<Budget>>,
}

impl Descriptors {
    pub(super) fn of_process(config: &Config, budget: Option<&Arc<Budget>>) -> Descriptors {
        Descriptors::new(limit(), config.max_open_files as u64, budget)
    }

    /// `files_wanted` is `ottla.max.open.files`, where 0 means automatic.
    fn new(limit: u64, files_wanted: u64, budget: Option<&Arc<Budget>>) -> Descriptors {
        let files_max = files_max_of(limit, files_wanted);
        let files_kept = match files_wanted {
            0 => (limit / FILES_KEPT_SHARE).min(FILES_KEPT_MAX),
            // An explicitly configured number is always reserved.
            wanted => wanted,
        };
        Descriptors {
            limit,
            files_max,
            files_kept: files_kept.min(files_max),
            budget: budget.map(Arc::clone),
        }
    }

    /// Returns the maximum number of connections that the available descriptors allow.
    pub(super) fn connections_max(&self) -> u32 {
        let held = self.budget.as_ref().map_or(0, |budget| budget.open_files());
        let files = self.files_kept.max(held as u64);
        let left = self.limit.saturating_sub(other(self.limit) + files).max(1);
        u32::try_from(left).unwrap_or(u32::MAX)
    }

    /// Adjusts the open-file budget to the number of connections. Files are closed when connections
    /// need their descriptors, and may be reopened when there are fewer connections.
    pub(super) fn adjust_for_connections(&self, connections: u32) {
        let Some(budget) = &self.budget else {
            return;
        };
        let taken = other(self.limit) + u64::from(connections);
        let files = self.limit.saturating_sub(taken);
        budget.set_open_files_max(files.clamp(self.files_kept, self.files_max) as usize);
    }
}

/// Returns the reserve for other uses, which is scaled down for a process with a low limit.
fn other(limit: u64) -> u64 {
    (limit / 4).clamp(OTHER_MIN, OTHER).min(limit / 2)
}

/// Returns the maximum number of segment files that may be open at once.
pub(super) fn files_max(config: &Config) -> usize {
    files_max_of(limit(), config.max_open_files as u64) as usize
}

fn files_max_of(limit: u64, files_wanted: u64) -> u64 {
    match files_wanted {
        // Always leave a quarter of the descriptors for clients.
        0 => (limit / FILES_SHARE).min(limit - other(limit) - limit / 4),
        wanted => wanted,
    }
}

fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(1 << 20)
}

/// Raises the process's soft limit on open files to its hard limit.
pub(super) fn raise_limit() {
    if let Err(error) = ottla_os::raise_open_files_limit() {
        tracing::debug!(%error, "could not raise the limit on open files");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crowd_gets_nine_of_ten_descriptors() {
        let descriptors = Descriptors::new(20_000, 0, None);
        assert_eq!(descriptors.connections_max(), 20_000 - 512 - 625);
        assert!(Descriptors::new(1024, 0, None).connections_max() > 700);
        assert_eq!(Descriptors::new(64, 0, None).connections_max(), 64 - 32 - 2);
        assert_eq!(Descriptors::new(2, 0, None).connections_max(), 1);
    }

    #[test]
    fn files_give_way_to_connections_down_to_their_floor() {
        let budget = Budget::new(1, 1);
        let descriptors = Descriptors::new(20_000, 0, Some(&budget));
        let files_max = |connections| {
            descriptors.adjust_for_connections(connections);
            budget.open_files_max()
        };
        assert_eq!(files_max(0), 10_000);
        assert_eq!(files_max(16_000), 20_000 - 512 - 16_000);
        assert_eq!(files_max(18_863), 625);
        assert_eq!(files_max(u32::MAX), 625);
        assert_eq!(files_max(10), 10_000);
    }

    #[test]
    fn the_budget_of_files_follows_the_limit_of_the_process() {
        assert_eq!(files_max_of(1_024, 0), 512);
        assert_eq!(files_max_of(524_288, 0), 262_144);
    }

    #[test]
    fn a_configured_number_of_files_is_kept_whatever_comes() {
        let budget = Budget::new(1, 1);
        let descriptors = Descriptors::new(20_000, 5_000, Some(&budget));
        descriptors.adjust_for_connections(19_000);
        assert_eq!(budget.open_files_max(), 5_000);
        assert_eq!(descriptors.connections_max(), 20_000 - 512 - 5_000);
    }
}
