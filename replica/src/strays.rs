//! Stray folders: logs that belong to no replica of this broker. They are renamed to `-stray` at
//! startup, and the log maintenance of their directory reviews them here.
//!
//! A stray is removed only if the metadata records the deletion of its topic id, or the removal of
//! this replica after the log's last leader epoch, or if an operator requests it. A topic's absence
//! from the metadata proves nothing, because the node may have been started with a different
//! metadata log. The metadata is recent enough, because it contains this process's registration
//! before any folder is found. A log that may have records which an unsafe election lost is kept.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::MetadataImage;
use ottla_controller::record::UnsafeElection;
use ottla_protocol::health::StrayFolder;
use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicPartition};
use ottla_storage::checkpoint::{LEADER_EPOCHS, read_leader_epochs};
use ottla_storage::disk::Disk;
use ottla_storage::log::inspect::{Expected, check_partition};
use ottla_storage::log::leftovers;
use ottla_storage::log::repair::QUARANTINE;
use ottla_storage::{journal, layout};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use uuid::Uuid;

use crate::flusher::FlushQueue;
use crate::log_dirs::LogDir;
use crate::metadata::MetadataCache;
use ottla_config::Config;

/// Strays that were kept are reviewed this often: their topic may be deleted later, and an operator
/// may move them away.
const REVIEW_EVERY: Duration = Duration::from_secs(30);

/// The strays of one log directory.
#[derive(Default)]
struct OfDir {
    kept: Vec<StrayFolder>,
    /// Folders that an operator wants removed.
    to_remove: BTreeSet<String>,
    has_changed: bool,
    /// The time of the next review, or `None` while the directory has no strays.
    next_review: Option<Instant>,
}

/// The stray folders of a broker. Only [`Strays::review`] accesses a disk.
pub struct Strays {
    /// The strays of each log directory, by the directory's path.
    dirs: Mutex<BTreeMap<Arc<str>, OfDir>>,
    config: Arc<Config>,
    metadata: Arc<MetadataCache>,
    flush: Arc<FlushQueue>,
    rng: Arc<Mutex<StdRng>>,
}

impl Strays {
    pub(crate) fn new(
        config: &Arc<Config>,
        metadata: &Arc<MetadataCache>,
        flush: &Arc<FlushQueue>,
        rng: &Arc<Mutex<StdRng>>,
    ) -> Strays {
        Strays {
            dirs: Mutex::default(),
            config: Arc::clone(config),
            metadata: Arc::clone(metadata),
            flush: Arc::clone(flush),
            rng: Arc::clone(rng),
        }
    }

    /// Schedules a review of `dir` if `folder` is a stray.
    pub(crate) fn found(&self, dir: &LogDir, folder: &str) {
        if layout::stray_origin(folder).is_some() {
            let mut dirs = self.dirs.lock();
            dirs.entry(Arc::clone(&dir.path)).or_default().has_changed = true;
        }
    }

    /// The strays that the last review kept.
    pub fn list(&self) -> Vec<StrayFolder> {
        let dirs = self.dirs.lock();
        dirs.values().flat_map(|dir| dir.kept.clone()).collect()
    }

    /// Schedules the removal of those of `folders` that are listed. Other names are ignored.
    pub fn remove(&self, folders: &[StrayFolder]) {
        let named = folders.iter().map(|one| (&*one.log_dir, &*one.folder));
        let named: BTreeSet<_> = named.collect();
        for dir in self.dirs.lock().values_mut() {
            for stray in &dir.kept {
                if named.contains(&(&*stray.log_dir, &*stray.folder)) {
                    dir.to_remove.insert(stray.folder.clone());
                    dir.has_changed = true;
                }
            }
        }
    }

    /// If a review of `dir` is due, returns the folders that an operator wants removed.
    fn begin_review(&self, dir: &LogDir, now: Instant) -> Option<BTreeSet<String>> {
        let mut dirs = self.dirs.lock();
        let dir = dirs.get_mut(&dir.path)?;
        if !std::mem::take(&mut dir.has_changed) && dir.next_review.is_none_or(|at| now < at) {
            return None;
        }
        dir.next_review = Some(now + REVIEW_EVERY);
        Some(std::mem::take(&mut dir.to_remove))
    }

    fn end_review(&self, dir: &LogDir, kept: Vec<StrayFolder>) {
        if let Some(dir) = self.dirs.lock().get_mut(&dir.path) {
            dir.next_review = dir.next_review.filter(|_| !kept.is_empty());
            dir.kept = kept;
        }
    }

    /// Removes the strays of `dir` that may be removed and lists the others, if a review is due.
    pub(crate) fn review(&self, dir: &LogDir, now: Instant) {
        let Some(to_remove) = self.begin_review(dir, now) else {
            return;
        };
        let log_dir = &*dir.path;
        let entries = match dir.disk.list("") {
            Ok(entries) => entries,
            Err(error) => return tracing::warn!(log_dir, %error, "stray folders cannot be listed"),
        };
        let image = self.metadata.image();
        let mut kept = Vec::new();
        let mut removed = Vec::new();
        let folders = entries.into_iter().filter(|entry| entry.is_dir);
        let folders = folders.map(|entry| entry.name);
        for folder in folders.filter(|name| layout::stray_origin(name).is_some()) {
            let reason = if to_remove.contains(&folder) {
                None
            } else {
                reason_to_keep(&self.config, &image, &*dir.disk, &folder)
            };
            let reason = reason.map(str::to_owned).or_else(|| {
                let error = self.remove_folder(dir, &folder).err()?;
                Some(format!("it could not be removed: {error}"))
            });
            match reason {
                None => removed.push(folder),
                Some(reason) => kept.push(StrayFolder {
                    log_dir: log_dir.to_owned(),
                    size_bytes: size_bytes(&*dir.disk, &folder),
                    folder,
                    reason,
                }),
            }
        }
        if let Some(first) = removed.first() {
            let folders = removed.len();
            let requested = to_remove.len();
            tracing::info!(
                log_dir,
                folders,
                requested,
                first,
                "deleted stray partitions"
            );
        }
        self.end_review(dir, kept);
    }

    /// Renames the folder first, so that the next start finishes a removal that a crash interrupts.
    fn remove_folder(&self, dir: &LogDir, folder: &str) -> io::Result<()> {
        let unique = Uuid::from_u128(self.rng.lock().random());
        let path = layout::deleted_dir(&TopicPartition::new("stray", 0), unique);
        dir.disk.rename(folder, &path)?;
        dir.disk.sync_dir("")?;
        self.flush.remove_dir(&dir.disk, path);
        Ok(())
    }
}

/// Returns why a stray folder must be kept, or `None` if the metadata proves that its log is
/// obsolete.
fn reason_to_keep(
    config: &Config,
    image: &MetadataImage,
    disk: &dyn Disk,
    folder: &str,
) -> Option<&'static str> {
    match layout::stray_origin(folder) {
        Some(journal::STRAY_ORIGIN) => return Some("it has a stale journal, which was skipped"),
        Some(leftovers::STRAY_ORIGIN) => {
            return Some("it has files that were older than their logs");
        }
        _ => {}
    }
    if !config.replication.is_broker {
        // A node that is only a controller does not register as a broker, so its metadata may be
        // outdated.
        return Some("this node is not a broker");
    }
    let Ok(Some(topic_id)) = layout::read_partition_metadata(disk, folder) else {
        return Some("its topic id cannot be read");
    };
    let Some(topic) = image.topics.by_id(topic_id) else {
        let is_deleted = image.removals.is_deleted(topic_id);
        return (!is_deleted).then_some("its topic id is unknown, and no deletion is recorded");
    };
    let index = layout::stray_origin(folder).and_then(|name| name.rsplit_once('-'));
    let Some(index) = index.and_then(|(_, digits)| digits.parse().ok()) else {
        return Some("it is an unfinished copy from another log directory");
    };
    if has_quarantine(disk, folder) {
        return Some("it has a quarantine folder");
    }
    let me = BrokerId(config.node_id);
    let assigned = topic.partition(index);
    if assigned.is_some_and(|partition| partition.replicas.contains(&me)) {
        return Some("this broker has another log of the partition");
    }
    let Some(removed_at) = image.removals.removed_at(topic_id, index, me) else {
        return Some("no move away from this broker is recorded");
    };
    let election = image.topics.last_unsafe_election(topic_id, index);
    match last_leader_epoch(disk, folder) {
        Some(last) if predates(last, election) => {
            Some("it may have records that a forced election has lost")
        }
        Some(last) if last < removed_at => None,
        Some(_) => Some("its log is newer than the recorded move"),
        None => Some("its last leader epoch cannot be read"),
    }
}

pub(crate) fn has_quarantine(disk: &dyn Disk, folder: &str) -> bool {
    disk.exists(&format!("{folder}/{QUARANTINE}"))
        .unwrap_or(true)
}

/// Whether a log that ends in the epoch `last` has records, and none from after that election. It
/// may then never have been compared with the log of the elected leader.
fn predates(last: LeaderEpoch, election: Option<UnsafeElection>) -> bool {
    last != LeaderEpoch::NONE && election.is_some_and(|election| last < election.leader_epoch)
}

/// `LeaderEpoch::NONE` for an empty log; `None` if the log cannot be read.
fn last_leader_epoch(disk: &dyn Disk, folder: &str) -> Option<LeaderEpoch> {
    let entries = read_leader_epochs(disk, &format!("{folder}/{LEADER_EPOCHS}")).ok()?;
    if let Some(last) = entries.as_ref().and_then(|entries| entries.last()) {
        return Some(last.epoch);
    }
    // A log that has had no checkpoint yet is short, so reading it is cheap.
    let checked = check_partition(disk, folder, Expected::default(), &mut |_| {}).ok()?;
    Some(checked.latest_epoch.unwrap_or(LeaderEpoch::NONE))
}

fn size_bytes(disk: &dyn Disk, folder: &str) -> u64 {
    let entries = disk.list(folder).unwrap_or_default().into_iter();
    let sizes = entries.map(|entry| {
        if entry.is_dir {
            size_bytes(disk, &format!("{folder}/{}", entry.name))
        } else {
            entry.len_bytes
        }
    });
    sizes.sum()
}
