//! Continuous archiving. Every broker runs four jobs for it, and nothing else ever waits for them.
//!
//! The watcher reads the archive (`watcher.rs`), and on one broker also chooses the backup times
//! and writes the manifests (`manifest_writer.rs`). The second job copies this broker's
//! partitions (`assignment.rs`), the third checks their objects (`checker.rs`), and the fourth
//! prunes. Brokers communicate through the store, so a log releases only records that its own
//! broker has seen in a manifest. If two brokers briefly take the same role, some work is done
//! twice, which is harmless.

mod assignment;
mod bulletin;
mod checker;
mod coverage;
mod lacks;
mod location;
mod manifest_writer;
mod pruner;
mod receipt;
mod renewals;
mod status;
mod watcher;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_service::{Board, CopyKind, Failure, JobHandle, Lane};
use ottla_store::Store;
use ottla_store::owner::Standing;
use parking_lot::Mutex;

use crate::catalog::repair_command;
use crate::format::Topic;
use assignment::{CopyJob, CopyRequest};
use checker::{Checker, Checks};
pub(crate) use coverage::facts_for_command;
pub(crate) use location::FOLDERS;
pub use location::prepare_location;
pub(crate) use pruner::PRUNES_PER_RETENTION_PERIOD;
use pruner::Pruner;
use watcher::Watcher;

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// The interface to the broker in which an archiver runs.
pub trait Host: Send + Sync + 'static {
    fn connect(&self) -> Outcome<Cluster>;
    /// Returns the current configuration and metadata, or `None` until this broker has joined its
    /// cluster and opened its logs.
    fn view(&self) -> Option<View>;
    /// Returns the offsets and size of the local replica, or `None` if it cannot be read.
    fn log(&self, partition: &Placement) -> Option<LocalLog>;
    /// Allows retention and compaction to remove the records that these topics' backups contain,
    /// and no others.
    fn release(&self, archived: &[Topic]);
    fn count_copied(&self, size_bytes: u64);
    /// Reports the newest time that restores every topic with a backup. It is 0 if there is no such
    /// time, and `None` if no topic has a backup.
    fn report_restorable(&self, time_ms: Option<i64>);
}

/// A snapshot of the configuration and metadata.
#[derive(Default)]
pub struct View {
    /// The wall clock time of the snapshot.
    pub time_ms: i64,
    pub node_id: i32,
    pub cluster_id: Arc<str>,
    /// The broker that writes manifests.
    pub manifest_writer: i32,
    pub archive_id: Option<String>,
    /// Whether this broker may write to the archive and delete from it.
    pub standing: Standing,
    /// Whether any topic has a tier in the archive. The brokers then refuse to start a new one.
    pub has_tier: bool,
    pub interval: Duration,
    /// How long backups are kept. `None` keeps them forever.
    pub keep: Option<Duration>,
    pub max_bytes_per_second: Option<u64>,
    /// The memory for the objects that are being built and uploaded.
    pub memory_bytes: usize,
    /// The partitions of the topics that are archived.
    pub partitions: Vec<Placement>,
}

impl View {
    fn is_manifest_writer(&self) -> bool {
        self.manifest_writer == self.node_id
    }

    fn topics(&self) -> BTreeSet<&str> {
        self.partitions.iter().map(|one| &*one.topic).collect()
    }

    /// The interval between two polls of the store.
    fn poll_interval(&self) -> Duration {
        (self.interval / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
    }
}

pub struct Placement {
    pub topic: Arc<str>,
    pub topic_id: TopicId,
    pub partition: i32,
    /// The broker that copies the partition. It is `None` while the partition has no leader.
    pub copier: Option<i32>,
    /// Whether this broker has a replica in the ISR.
    pub is_in_sync: bool,
    /// The leader epoch of the last election that may have truncated the log.
    pub unsafe_epoch: Option<i32>,
}

type PartitionId = (TopicId, i32);

impl Placement {
    fn id(&self) -> PartitionId {
        (self.topic_id, self.partition)
    }
}

pub struct LocalLog {
    pub log_start_offset: i64,
    pub compacted_to: i64,
    pub high_watermark: i64,
    pub size_bytes: u64,
    /// The end offset of the partition's newest backup.
    pub archived_end: Option<i64>,
    /// The version of the tier's index. It changes whenever the tier has added objects.
    pub tier_version: Option<u64>,
}

/// Archives until it is dropped. Interrupting the work at any point leaves a consistent archive.
pub struct Archiver {
    store: Store,
    jobs: Vec<Arc<JobHandle>>,
}

struct Shared {
    host: Box<dyn Host>,
    store: Store,
    board: Board,
    /// The work of the last poll, until the copier takes it.
    request: Mutex<Option<CopyRequest>>,
    checks: Checks,
}

impl Archiver {
    pub fn start(store: Store, board: &Board, host: impl Host) -> Archiver {
        let shared = Arc::new(Shared {
            host: Box::new(host),
            store: store.clone(),
            board: board.clone(),
            request: Mutex::default(),
            checks: Checks::default(),
        });
        let lane = |name| Lane::new(name, 1);
        let duty = |duty| board.reporter(CopyKind::Backup, duty, "");
        let copier = CopyJob::new(&shared);
        let copier = Arc::new(lane("archive-copy").start(duty("copying to the archive"), copier));
        let watcher = Watcher::new(&shared, Arc::downgrade(&copier));
        let watcher = lane("archive").start(duty("reaching the archive"), watcher);
        let pruner = lane("archive-prune").start(duty("pruning the archive"), Pruner::new(&shared));
        let checker = Checker::new(&shared);
        let checker = Arc::new(lane("archive-check").start(duty("checking the archive"), checker));
        let jobs = vec![copier, Arc::new(watcher), Arc::new(pruner), checker];
        Archiver { store, jobs }
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        // The jobs stop first, so that they do not report their cancelled requests.
        self.jobs.clear();
        self.store.cancel();
    }
}

/// The report of a missing marker names a last resort, so it must end as soon as the marker is
/// back. Only the watcher looks often enough for that.
fn is_left_to_watcher(error: &Error) -> bool {
    error.reason == Reason::ArchiveMarkerMissing
}

/// Returns the next steps for a missing marker. The one that gives up data comes last.
fn marker_hint(url: &str, has_tier: bool) -> String {
    let last_resort = match has_tier {
        true => {
            "the last resort deletes all tiered records: turn tiering off on every topic, and \
             purge the deleted ones"
        }
        false => "`ottla cluster config --reset ottla.archive.id` gives up its backups",
    };
    format!(
        "check the mount and ottla.archive.url; if files were lost, run `{}`, and add --from \
         SECOND-ARCHIVE if you have one; only if the whole archive is lost and has no copy, \
         {last_resort}",
        repair_command(url)
    )
}

fn failure(error: Error, store: &Store, view: &View) -> Failure {
    if error.reason == Reason::ArchiveMarkerMissing {
        return Failure::from(error.hint(marker_hint(store.url(), view.has_tier)));
    }
    let is_denied = error.kind == ErrorKind::AccessDenied && error.code.is_some();
    let hint = "the brokers archive as their own principal: add that principal to super.users";
    Failure::from(if is_denied { error.hint(hint) } else { error })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_marker_is_met_with_a_repair_first_and_the_last_resort_names_its_cost() {
        let store = ottla_store::fake::Fake::immediate("/a").store("test");
        for (has_tier, cost) in [
            (false, "gives up its backups"),
            (true, "deletes all tiered"),
        ] {
            let view = View {
                has_tier,
                ..View::default()
            };
            let error = Error::new(Reason::ArchiveMarkerMissing, ErrorKind::Conflict, "gone");
            let hint = failure(error, &store, &view).hint.unwrap();
            let (first, _) = hint.split_once(cost).unwrap();
            assert!(first.contains("`ottla backup repair /a`"), "{hint}");
            assert!(first.contains("--from"), "{hint}");
            assert_eq!(hint.contains("--reset"), !has_tier, "{hint}");
        }
    }
}
