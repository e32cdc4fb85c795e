//! Creates a backup: determines a [`Goal`], has a [`Copier`] copy the records up to it, and
//! publishes its manifest.
//!
//! Copy progress is recorded only in the archive itself. Any writer can therefore resume where
//! another one stopped, and two concurrent writers at worst store the same data twice.

use std::collections::BTreeMap;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_coordinator::SHARE_STATE_TOPIC;
use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::TopicId;

use crate::archiver::facts_for_command;
use crate::catalog::{Catalog, Hole};
use crate::format::Manifest;

mod base;
mod continuity;
mod copier;
mod goal;
mod inherit;
mod losses;
mod partition_copier;
mod plan;
mod undecided;
mod writer;

pub(crate) use base::ERASING_BASES_PER_KEPT_PERIOD;
pub use copier::Copier;
pub use goal::Goal;
pub(crate) use losses::BrokerFacts;

/// Maximum number of attempts when compaction or retention removes records before they are copied.
/// Each attempt uses a later backup time.
const PASSES_MAX: usize = 4;

/// One partition to copy.
#[derive(Clone, Debug)]
pub struct Task {
    pub topic: String,
    pub topic_id: TopicId,
    pub partition: i32,
    /// The replica to fetch from instead of the leader, as long as it has the required records.
    pub replica: Option<i32>,
    pub end: i64,
}

impl Task {
    pub(crate) fn of(&self) -> (TopicId, i32) {
        (self.topic_id, self.partition)
    }

    /// Returns whether a backup is complete without this partition. The share coordinator deletes
    /// its old records by itself, under load faster than a backup can copy them, and the manifest
    /// has the start offsets of share groups too.
    fn is_optional(&self) -> bool {
        self.topic == SHARE_STATE_TOPIC
    }

    fn at(&self) -> (String, i32) {
        (self.topic.clone(), self.partition)
    }
}

/// The result of a [`Task`].
#[derive(Clone, Debug, Default)]
pub struct Copied {
    /// The archive needs no more records below this offset from the cluster.
    pub end: i64,
    pub size_bytes: u64,
    pub objects: u64,
    /// Offset ranges that had to be copied but were no longer in the log.
    pub holes: Vec<Hole>,
    pub error: Option<Error>,
    pub(crate) generation: u32,
    /// The archive's last batch before the copy, and whether the log was found to have it.
    last_batch: Option<BatchHeader>,
    has_last_batch: bool,
    pub(crate) last_object: Option<Uploaded>,
    /// Whether the copy has ended early, because its time was up.
    pub(crate) is_paused: bool,
}

/// The offsets of an object that the store has acknowledged.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Uploaded {
    pub(crate) generation: u32,
    pub(crate) start: i64,
    pub(crate) end: i64,
}

#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The number of offsets copied so far.
    pub done: u64,
    pub total: u64,
    pub size_bytes: u64,
}

/// Returns whether a topic is included in backups. Transaction coordinator state is not restored:
/// the transaction markers in the topics are sufficient.
pub fn is_archived(topic: &str) -> bool {
    topic != "__transaction_state" && !topic.contains('@')
}

/// Returns whether a topic's own reader deletes its records once it has processed them, so that an
/// archive cannot be expected to have them all. Kafka Streams does that to its repartition topics.
pub(crate) fn deletes_own_records(topic: &str) -> bool {
    topic == SHARE_STATE_TOPIC || ottla_protocol::loss::is_repartition(topic)
}

#[derive(Default)]
pub struct Created {
    /// The manifest of the backup. It has been published, unless every topic failed.
    pub manifest: Manifest,
    pub size_bytes: u64,
    pub objects: u64,
    /// The holes that this backup has met, keyed by topic, partition and first offset. The
    /// manifest has the losses, whichever writer has met them.
    pub holes: BTreeMap<(String, i32, i64), Hole>,
    /// The errors for which topics were left out. The backup has succeeded only if there is none.
    pub errors: Vec<Error>,
}

/// Creates one complete backup. With `whole`, the backup includes the cluster-wide settings.
pub fn create(
    cluster: &mut Cluster,
    catalog: &Catalog,
    wanted: &dyn Fn(&str) -> bool,
    whole: bool,
    rate_bytes_per_s: Option<u64>,
    watcher: &mut dyn FnMut(&Progress) -> bool,
) -> Outcome<Created> {
    writer::check(cluster, catalog)?;
    let mut copier = Copier::new(catalog.clone(), rate_bytes_per_s);
    let mut created = Created::default();
    let mut checks_all = false;
    for _ in 0..PASSES_MAX {
        let mut goal = Goal::now(cluster, wanted, whole)?;
        goal.check_continuity(cluster, catalog, checks_all, &BTreeMap::new())?;
        goal.choose_bases(cluster, catalog, None)?;
        for (of, generation) in &goal.renewed {
            copier.continue_in(*of, *generation);
        }
        let tasks = goal.tasks.clone();
        let mut is_overtaken = false;
        let marks = goal.manifest.partition_offsets();
        for (task, copied) in tasks.iter().zip(copier.copy(cluster, &tasks, watcher)?) {
            created.size_bytes += copied.size_bytes;
            created.objects += copied.objects;
            let lacks_records = copied
                .holes
                .iter()
                .any(|hole| marks[&task.of()].needs(&hole.offsets));
            if lacks_records && goal.drop_if_optional(task) {
                continue;
            }
            for hole in copied.holes.into_iter().filter(|_| !task.is_optional()) {
                created.holes.insert(
                    (task.topic.clone(), task.partition, hole.offsets.start),
                    hole,
                );
            }
            if let Some(error) = copied.error {
                // Only a comparison before the copy begins a generation, so another pass follows.
                if error.reason == Reason::LogTruncatedBelowArchive
                    && !goal.compared.contains(&task.of())
                {
                    checks_all = true;
                    is_overtaken = true;
                }
                goal.fail(task.topic_id, error);
            } else if lacks_records {
                is_overtaken = true;
                goal.fail(task.topic_id, overtaken(task));
            } else if copied.generation > catalog.first_generation() || copied.end > task.end {
                // The previous backup does not show how far the partition is stored if a new
                // generation has started or another writer is ahead.
                goal.stored
                    .insert(task.of(), (copied.generation, copied.end));
            }
        }
        for task in goal.unreached(catalog)? {
            goal.fail(
                task.topic_id,
                unfinished(
                    &task,
                    "the store does not list objects that it acknowledged",
                ),
            );
        }
        goal.confirm_logs(cluster)?;
        let facts = facts_for_command(catalog, &goal)?;
        is_overtaken |= goal.record_losses(cluster, catalog, &facts)?;
        created.manifest = goal.manifest;
        created.errors = goal.errors;
        if !is_overtaken {
            break;
        }
    }
    writer::check_again(cluster, catalog)?;
    publish(catalog, created)
}

fn publish(catalog: &Catalog, created: Created) -> Outcome<Created> {
    if !created.manifest.topics.is_empty() {
        catalog.publish(created.manifest.clone())?;
        // If a mount was gone during the write, either it still is and the identity file is
        // missing, or it is back and the manifest is missing.
        Catalog::open(catalog.store.clone())?;
        if catalog.intact_manifest(created.manifest.time_ms)?.is_none() {
            return Err(incomplete(
                "the store does not have the manifest that it acknowledged",
            ));
        }
    } else if created.errors.is_empty() {
        return Err(Error::new(
            Reason::NothingToBackUp,
            ErrorKind::NotFound,
            "there is no topic to back up",
        )
        .why("the cluster has no topics, or this user is not authorized to describe any"));
    }
    Ok(created)
}

fn unfinished(task: &Task, why: &str) -> Error {
    let what = format!("{}-{} was not copied", task.topic, task.partition);
    incomplete(what).why(why)
}

fn incomplete(what: impl Into<String>) -> Error {
    Error::new(Reason::BackupIncomplete, ErrorKind::Other, what)
}

fn overtaken(task: &Task) -> Error {
    unfinished(
        task,
        "the partition's records were deleted before they were copied",
    )
    .hint("raise --rate or the topic's retention, or let the brokers archive continuously")
}

/// Manifests store these words in the sentence about a topic that was left out as truncated.
pub(crate) const HAS_DIVERGED: &str = "has diverged from the log that was archived";

fn diverged(task: &Task, why: &str) -> Error {
    let what = format!("{}-{} {HAS_DIVERGED}", task.topic, task.partition);
    Error::new(Reason::LogTruncatedBelowArchive, ErrorKind::Conflict, what).why(format!(
        "{why}: the log was truncated, as happens after an unclean leader election or a lost disk"
    ))
}

#[cfg(test)]
mod tests {
    use ottla_store::fake::Fake;

    use super::*;
    use crate::format::Topic;

    #[test]
    fn a_backup_fails_if_its_manifest_is_written_below_a_lost_mount() {
        for (returns, reason) in [
            (false, Reason::ForeignArchive),
            (true, Reason::BackupIncomplete),
        ] {
            let fake = Fake::immediate("/archive");
            let mount = fake.clone();
            let store = fake.scripted_store("command", move |request| {
                if request.to_string().starts_with("put manifests/") {
                    mount.lock().faults.is_unmounted = true;
                } else if returns {
                    mount.lock().faults.is_unmounted = false;
                }
                None
            });
            let catalog = Catalog::open_for(store, "cluster").unwrap();
            let mut created = Created::default();
            created.manifest.time_ms = 1000;
            created.manifest.topics.push(Topic::default());
            let error = publish(&catalog, created).err();
            assert_eq!(error.map(|it| it.reason), Some(reason));
        }
    }
}
