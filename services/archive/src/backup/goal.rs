//! The target of a backup (its time and end offsets), and the check whether the archive has reached
//! it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::mirror::Limits;
use ottla_client::state::Remote;
use ottla_protocol::loss::Loss;
use ottla_protocol::messages::DescribeClusterRequest;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::private_tags::HIDDEN_TOPICS_TAG;
use ottla_protocol::types::{Offset, TopicId};
use ottla_state::query::Bounds;
use ottla_state::topic::Horizon;
use ottla_state::{StateError, TopicLayout};
use ottla_storage::log::{AppendTimeMetadata, WindowBound};
use serde::de::IgnoredAny;

use super::{PASSES_MAX, Task, Uploaded, is_archived, overtaken, unfinished};
use crate::catalog::{Catalog, Part, arrange};
use crate::format::{Base, Manifest, PartitionOffsets, Topic};
use crate::parallel::in_parallel;
use crate::settings::Settings;

#[derive(Clone, Default)]
pub struct Goal {
    pub manifest: Manifest,
    pub tasks: Vec<Task>,
    /// The errors for which topics were left out of the backup.
    pub(super) errors: Vec<Error>,
    /// The generation and end offset of each partition in the archive, as last listed.
    pub(crate) stored: BTreeMap<(TopicId, i32), (u32, i64)>,
    /// The objects that brokers have reported. They spare a partition its listing.
    pub(crate) uploaded: BTreeMap<(TopicId, i32), Uploaded>,
    /// The partitions that continue in a later generation than that of their last backup.
    pub(crate) renewed: BTreeMap<(TopicId, i32), u32>,
    /// Whether the cluster's level allows bases, and the partitions that get one with this backup.
    pub(super) has_bases: bool,
    pub(crate) bases: BTreeMap<(TopicId, i32), Base>,
    /// The bases that the writer's last backup chose, with their generations.
    pub(crate) earlier_bases: BTreeMap<(TopicId, i32), (u32, Base)>,
    /// How often each partition was found in a new generation while this backup waited for it.
    pub(super) restarts: BTreeMap<(TopicId, i32), usize>,
    /// For each partition that is renewed or new in this branch, the offset below which its last
    /// backup restores all records.
    pub(super) restorable_to: BTreeMap<(TopicId, i32), i64>,
    /// The partitions whose objects after the last backup may be of a history that the log has
    /// lost, as far as they lie below the log start offset.
    pub(super) in_doubt: BTreeSet<(TopicId, i32)>,
    /// The deleted topics that can still be undeleted, if the backup is of the whole cluster.
    pub(crate) hidden: BTreeSet<TopicId>,
    /// The bounds of each log when its end offset was read.
    pub(super) bounds: BTreeMap<(TopicId, i32), Bounds>,
    /// How far each mirror's leader was compacted when the copy was complete.
    pub(super) compacted_after_copy: BTreeMap<(TopicId, i32), i64>,
    pub(super) link_gaps: BTreeMap<(TopicId, i32), Vec<Loss>>,
    /// The leader epochs just after the end offsets were read. No record of the backup is of a
    /// later epoch.
    pub(super) end_epochs: BTreeMap<(TopicId, i32), i32>,
    /// The partitions whose end offsets may be those of a leader from after the backup time. Its
    /// log need not have the records of that time.
    pub(super) reelected: Vec<Task>,
    /// The partitions whose logs were compared with the archive before the copy.
    pub(super) compared: BTreeSet<(TopicId, i32)>,
    /// The topics in which that comparison has found a truncation.
    pub(super) truncated: BTreeSet<TopicId>,
}

impl Goal {
    /// Takes the current time and end offsets as the goal. With `whole`, the goal includes the
    /// cluster-wide settings.
    pub fn now(cluster: &mut Cluster, wanted: &dyn Fn(&str) -> bool, whole: bool) -> Outcome<Goal> {
        let mut goal = Goal::attempt(cluster, wanted, whole)?;
        // Records deleted just after the backup time belong to the backup but can no longer be
        // copied, so retry with a later time. So may records that an election has lost.
        for _ in 1..PASSES_MAX {
            if goal.later_deletions().next().is_none() && goal.reelected.is_empty() {
                break;
            }
            goal = Goal::attempt(cluster, wanted, whole)?;
        }
        let time_ms = Some(goal.manifest.time_ms);
        goal.later_deletions()
            .for_each(|bound| bound.time_ms = time_ms);
        goal.leave_out_reelected();
        Ok(goal)
    }

    /// `epochs` and `ends` were read before the backup time. The ends also show some elections
    /// that the metadata does not have yet.
    fn note_elections(
        &mut self,
        epochs: &BTreeMap<(TopicId, i32), i32>,
        ends: &BTreeMap<(TopicId, i32), i64>,
    ) {
        let marks = self.manifest.partition_offsets();
        for task in &self.tasks {
            let of = task.of();
            let has_new_epoch = epochs
                .get(&of)
                .is_some_and(|epoch| Some(*epoch) < self.latest_epoch(of, marks[&of]));
            if has_new_epoch || ends.get(&of).is_some_and(|end| task.end < *end) {
                self.reelected.push(task.clone());
            }
        }
    }

    fn leave_out_reelected(&mut self) {
        for task in std::mem::take(&mut self.reelected) {
            if !self.drop_if_optional(&task) {
                let why = "its leader changed while its end offset was read";
                self.fail(task.topic_id, unfinished(&task, why));
            }
        }
    }

    fn later_deletions(&mut self) -> impl Iterator<Item = &mut WindowBound> {
        let time_ms = Some(self.manifest.time_ms);
        let all = self
            .manifest
            .topics
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions);
        all.map(|marks| &mut marks.deletion)
            .filter(move |bound| bound.time_ms > time_ms)
    }

    fn attempt(cluster: &mut Cluster, wanted: &dyn Fn(&str) -> bool, whole: bool) -> Outcome<Goal> {
        let mut topics = cluster.metadata(None, false)?.topics;
        let earlier_ids = ids_of(&topics);
        let hidden_ids = whole.then(|| hidden_ids(cluster)).flatten();
        let all = topics.iter().map(|topic| name_of(topic).to_owned());
        let excluded = Vec::from_iter(all.filter(|it| whole && is_archived(it) && !wanted(it)));
        topics.retain(|topic| is_archived(name_of(topic)) && wanted(name_of(topic)));
        let names = Vec::from_iter(topics.iter().map(|topic| name_of(topic).to_owned()));
        let ids = ids_of(&topics);
        let mut goal = Goal::default();
        // Read the settings before the end offsets, so that no committed offset lies beyond an end
        // offset.
        goal.manifest.settings = Settings::of(cluster, &names, whole)?;
        goal.manifest.settings.read_tiers(cluster, &excluded)?;
        let horizon = Horizon::now(&mut Remote::new(cluster), &|topic| ids.contains(&topic.id));
        let horizon = horizon.map_err(|error| match error {
            StateError::NotServed => Error::new(
                Reason::BackupUnsupported,
                ErrorKind::Other,
                "this cluster is not Ottla",
            ),
            other => other.into(),
        })?;
        goal.manifest.time_ms = horizon.time_ms.unwrap_or_else(ottla_platform::wall_ms);
        let later = cluster.metadata(None, false)?.topics;
        goal.end_epochs = leader_epochs(&later);
        goal.hidden = hidden_ids.clone().unwrap_or_default();
        if let Some(hidden) = &hidden_ids {
            goal.manifest.excluded = &(&earlier_ids - &ids) - hidden;
        }
        // A topic that was created, deleted or undeleted meanwhile is in one of these lists.
        goal.manifest.existing = hidden_ids.map(|mut all| {
            all.extend(earlier_ids.into_iter().chain(ids_of(&later)));
            all
        });
        // The epochs are older than the end offsets, so the next backup sees any later election.
        let epochs = leader_epochs(&topics);
        for (layout, bounds) in &horizon.topics {
            goal.add(cluster, layout, bounds, &epochs);
        }
        goal.note_earlier_ends(&horizon.earlier_ends);
        goal.note_elections(&epochs, &horizon.earlier_ends);
        goal.link_gaps = horizon.link_gaps;
        for (name, error) in horizon.left_out.into_values() {
            goal.manifest
                .lacks
                .push(format!("{name} is left out: {error}"));
            goal.errors.push(error.into());
        }
        Ok(goal)
    }

    fn note_earlier_ends(&mut self, ends: &BTreeMap<(TopicId, i32), i64>) {
        for topic in &mut self.manifest.topics {
            for (partition, marks) in (0..).zip(&mut topic.partitions) {
                let earlier = ends.get(&(topic.id, partition)).copied();
                marks.earlier_end = earlier.filter(|end| *end < marks.end);
            }
        }
    }

    fn add(
        &mut self,
        cluster: &mut Cluster,
        layout: &TopicLayout,
        bounds: &[Bounds],
        epochs: &BTreeMap<(TopicId, i32), i32>,
    ) {
        let mut partitions = Vec::new();
        for (partition, bounds) in (0..).zip(bounds) {
            let of = (layout.id, partition);
            partitions.push(marks(bounds, epochs.get(&of).copied()));
            self.bounds.insert(of, *bounds);
        }
        let mut leaders = BTreeMap::new();
        let mut trimmed = BTreeMap::new();
        for ((partition, replicas), marks) in (0..).zip(&layout.partitions).zip(&partitions) {
            let is_follower = |id: &&_| **id != replicas.leader && replicas.in_sync.contains(id);
            let mut task = Task {
                topic: layout.name.clone(),
                topic_id: layout.id,
                partition,
                replica: replicas.all.iter().find(is_follower).map(|id| id.0),
                end: marks.end,
            };
            // Only the leader tells how far it has compacted a mirror itself.
            if self.has_been_mirror(task.of()) && self.is_compacted(&task) {
                task.replica = None;
            }
            if marks.start > 0 {
                leaders.insert(task.at(), replicas.leader.0);
                trimmed.insert(task.at(), marks.end);
            }
            self.tasks.push(task);
        }
        // Only a fetch reports when the log start offset advanced, separately from any later
        // compaction.
        let limits = Limits {
            partition_bytes: 1,
            ..Limits::default()
        };
        for ((_, partition), range) in cluster.fetch_ranges(&leaders, &trimmed, limits) {
            let marks = &mut partitions[partition as usize];
            if let Some(metadata) = range
                .ok()
                .and_then(|it| AppendTimeMetadata::decode(&it.append_metadata?))
                && metadata.deletion.below.0 == marks.start
            {
                marks.deletion = metadata.deletion;
            }
        }
        self.manifest.topics.push(Topic {
            id: layout.id,
            name: layout.name.clone(),
            since_ms: self.manifest.time_ms,
            until_ms: self.manifest.time_ms,
            partitions,
        });
    }

    /// Removes a topic from the backup and records the reason in the manifest.
    pub fn leave_out(&mut self, topic_id: TopicId, why: &str) {
        for topic in self
            .manifest
            .topics
            .extract_if(.., |topic| topic.id == topic_id)
        {
            self.manifest
                .lacks
                .push(format!("{} is left out: {why}", topic.name));
        }
        self.tasks.retain(|task| task.topic_id != topic_id);
        // No generation may show the truncation, and another election may bring the old log back.
        if self.truncated.contains(&topic_id) {
            self.manifest.diverged.insert(topic_id);
        }
    }

    /// Removes the task's topic without a report if the backup is complete without it. Returns
    /// whether that is so.
    pub(super) fn drop_if_optional(&mut self, task: &Task) -> bool {
        if task.is_optional() {
            self.manifest.topics.retain(|one| one.id != task.topic_id);
            self.tasks.retain(|one| one.topic_id != task.topic_id);
        }
        task.is_optional()
    }

    pub(super) fn fail(&mut self, topic_id: TopicId, error: Error) {
        if error.reason == Reason::LogTruncatedBelowArchive {
            self.manifest.diverged.insert(topic_id);
        }
        self.leave_out(topic_id, &error.summary());
        self.errors.push(error);
    }

    /// Returns the tasks whose objects are not all in the archive yet. Only objects beyond the
    /// previous backup are listed. Also completes the manifest, which may be published once no task
    /// is returned.
    pub fn unreached(&mut self, catalog: &Catalog) -> Outcome<Vec<Task>> {
        let last = catalog.last_intact(self.manifest.time_ms)?;
        // This tells `Catalog::publish` which topics rely on the objects of an earlier backup.
        let since = BTreeMap::from_iter(last.topics.iter().map(|it| (it.id, it.since_ms)));
        for topic in &mut self.manifest.topics {
            topic.since_ms = since.get(&topic.id).copied().unwrap_or(topic.since_ms);
        }
        let mut last = last.partition_offsets();
        for (of, &generation) in &self.renewed {
            let marks = last.entry(*of).or_insert_with(|| catalog.no_offsets());
            if marks.generation < generation {
                marks.generation = generation;
                marks.end = 0;
            }
        }
        let none = catalog.no_offsets();
        let before = |task: &Task| last.get(&task.of()).copied().unwrap_or(none);
        let mut open = self.tasks.clone();
        open.retain(|task| self.is_open(task));
        let found = in_parallel(&open, |task| match self.reported(task, before(task)) {
            Some(it) => Ok(((it.generation, it.end), 0)),
            None => stored(catalog, task, before(task)),
        })?;
        let marks = self.manifest.partition_offsets();
        for (task, (stored, lost_to)) in open.iter().zip(found) {
            if task.end < before(task).end {
                let why = "the log ends before the last backup: it was truncated, or two backups \
                     ran concurrently";
                self.fail(task.topic_id, unfinished(task, why));
            } else if marks[&task.of()].needs(&(0..lost_to)) && !self.drop_if_optional(task) {
                self.fail(task.topic_id, overtaken(task));
            }
            let listed = self.stored.insert(task.of(), stored);
            if listed.is_some_and(|listed| listed.0 != stored.0) {
                self.count_restart(task);
            }
        }
        for topic in &mut self.manifest.topics {
            for (partition, marks) in (0..).zip(&mut topic.partitions) {
                let of = (topic.id, partition);
                marks.generation = self.stored.get(&of).map_or(none.generation, |it| it.0);
                if marks.generation > last.get(&of).unwrap_or(&none).generation {
                    self.renewed.insert(of, marks.generation);
                }
            }
        }
        let open = self.tasks.iter().filter(|task| self.is_open(task));
        Ok(open.cloned().collect())
    }

    /// A copy that begins again and again adds objects for ever, which would count as progress and
    /// keep all other topics from their backup.
    fn count_restart(&mut self, task: &Task) {
        let restarts = self.restarts.entry(task.of()).or_default();
        *restarts += 1;
        if *restarts >= PASSES_MAX && self.is_open(task) && !self.drop_if_optional(task) {
            let error = unfinished(task, "its copy began again several times");
            self.fail(task.topic_id, error);
        }
    }

    /// Returns the reported object of a partition, if it has all that `before` lacks.
    fn reported(&self, task: &Task, before: PartitionOffsets) -> Option<Uploaded> {
        // A prune may remove the objects of a partition that has no backup. After an election, the
        // archive may have objects of another history.
        let continues = 0 < before.end && !self.compared.contains(&task.of());
        self.uploaded.get(&task.of()).copied().filter(|it| {
            continues
                && it.generation == before.generation
                && (it.start..task.end).contains(&before.end)
                && task.end <= it.end
        })
    }

    fn is_open(&self, task: &Task) -> bool {
        self.stored.get(&task.of()).is_none_or(|it| it.1 < task.end)
    }
}

fn ids_of(topics: &[MetadataResponseTopic]) -> BTreeSet<TopicId> {
    topics.iter().map(|topic| TopicId(topic.topic_id)).collect()
}

/// Returns the deleted topics that can still be undeleted, or `None` if the broker does not tell.
fn hidden_ids(cluster: &mut Cluster) -> Option<BTreeSet<TopicId>> {
    let request = DescribeClusterRequest::default()
        .with_unknown_tagged_field(HIDDEN_TOPICS_TAG, Bytes::new());
    let response = cluster.on_controller(|_| request).ok()?;
    let json = response.unknown_tagged_fields.get(&HIDDEN_TOPICS_TAG)?;
    let hidden: Vec<(TopicId, IgnoredAny, IgnoredAny)> = serde_json::from_slice(json).ok()?;
    Some(hidden.into_iter().map(|(id, ..)| id).collect())
}

pub(super) fn leader_epochs(topics: &[MetadataResponseTopic]) -> BTreeMap<(TopicId, i32), i32> {
    let mut epochs = BTreeMap::new();
    for topic in topics {
        for one in &topic.partitions {
            let of = (TopicId(topic.topic_id), one.partition_index);
            epochs.insert(of, one.leader_epoch);
        }
    }
    epochs
}

/// `earlier_epoch` was read before the bounds, which may be those of a later leader.
pub(super) fn marks(bounds: &Bounds, earlier_epoch: Option<i32>) -> PartitionOffsets {
    let end = bounds.high_watermark.max(bounds.log_start);
    let at_the_latest = WindowBound {
        below: Offset(bounds.log_start),
        cut: Offset(bounds.window_offset),
        time_ms: bounds.window_ms,
    };
    PartitionOffsets {
        start: bounds.log_start,
        end,
        earlier_end: None,
        last_stable: bounds.last_stable,
        generation: 0,
        leader_epoch: earlier_epoch.max(bounds.last_epoch.map(|epoch| epoch.0)),
        reuses_epoch: false,
        marker_skew_ms: bounds.marker_skew_ms,
        deletion: if bounds.log_start > 0 {
            at_the_latest
        } else {
            WindowBound::default()
        },
        base: Base::default(),
    }
}

/// Returns the partition's newest generation of objects and the offset up to which it has no gap.
/// The second value is the end of the last range below that offset whose records were removed
/// before they could be copied.
fn stored(catalog: &Catalog, task: &Task, before: PartitionOffsets) -> Outcome<((u32, i64), i64)> {
    if task.end <= before.end {
        return Ok(((before.generation, before.end), 0));
    }
    let names = catalog.names(task.of(), Some((before.generation, before.end)))?;
    let generation = names
        .last()
        .map_or(before.generation, |name| name.generation);
    let from = if generation == before.generation {
        before.end
    } else {
        0
    };
    let parts = arrange(task.of(), &names, generation, from..from);
    let sound = || parts.iter().take_while(|part| !part.needs_copy());
    let end = sound().last().map_or(from, |part| part.offsets().end);
    let is_lost = |part: &&Part| matches!(part, Part::Hole(hole) if hole.offsets.start < task.end);
    let lost_to = sound()
        .filter(is_lost)
        .last()
        .map_or(0, |part| part.offsets().end);
    Ok(((generation, end), lost_to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reported_object_counts_only_if_it_continues_the_last_backup_to_the_end() {
        let task = Task {
            topic: "t".to_owned(),
            topic_id: TopicId::default(),
            partition: 0,
            replica: None,
            end: 20,
        };
        for (backup_end, generation, start, end, counts) in [
            (10, 0, 10, 20, true),
            (10, 0, 11, 20, false),
            (10, 0, 10, 19, false),
            (10, 1, 10, 20, false),
            (0, 0, 0, 20, false),
        ] {
            let before = PartitionOffsets {
                end: backup_end,
                ..PartitionOffsets::default()
            };
            let object = Uploaded {
                generation,
                start,
                end,
            };
            let mut goal = Goal::default();
            goal.uploaded.insert(task.of(), object);
            assert_eq!(goal.reported(&task, before).is_some(), counts);
            goal.compared.insert(task.of());
            assert!(goal.reported(&task, before).is_none());
        }
    }

    #[test]
    fn a_backup_does_not_release_the_records_that_may_be_from_after_its_time() {
        let id = TopicId::default();
        let marks = PartitionOffsets {
            end: 28,
            ..PartitionOffsets::default()
        };
        let mut goal = Goal::default();
        goal.manifest.topics.push(Topic {
            id,
            name: "t".to_owned(),
            partitions: vec![marks; 3],
            ..Topic::default()
        });
        goal.note_earlier_ends(&BTreeMap::from([((id, 0), 25), ((id, 1), 30)]));
        let bytes = goal.manifest.encode("cluster").unwrap();
        let stored = Manifest::decode(&bytes, "cluster", 0).unwrap();
        let released = [0, 1, 2].map(|at| stored.topics[0].offsets(at).released_end());
        assert_eq!(released, [25, 28, 28]);
    }

    #[test]
    fn a_truncation_is_recorded_if_its_new_generation_is_left_out() {
        for is_truncated in [false, true] {
            let id = TopicId::default();
            let mut goal = Goal::default();
            goal.truncated.extend(is_truncated.then_some(id));
            goal.leave_out(id, "it has no leader");
            assert_eq!(goal.manifest.diverged.len(), usize::from(is_truncated));
        }
    }

    #[test]
    fn a_partition_that_begins_generation_after_generation_does_not_hold_up_the_backup() {
        let store = ottla_store::fake::Fake::immediate("/archive").store("broker");
        let catalog = Catalog::open_for(store.clone(), "cluster").unwrap();
        let task = Task {
            topic: "t".to_owned(),
            topic_id: TopicId::default(),
            partition: 0,
            replica: None,
            end: 10,
        };
        let mut goal = Goal::default();
        goal.manifest.topics.push(Topic {
            name: "t".to_owned(),
            partitions: vec![PartitionOffsets::default()],
            ..Topic::default()
        });
        let folder = crate::catalog::folder(task.of());
        goal.tasks.push(task);
        let waits = [0, 1, 1, 2, 3, 4].map(|generation| {
            let name = format!("{generation:06}-{:020}-{:020}-1-1-{:016x}", 5, 0, 0);
            let path = format!("{folder}/{name}.records");
            store.put(&path, Vec::new()).unwrap();
            !goal.unreached(&catalog).unwrap().is_empty()
        });
        assert_eq!(waits, [true, true, true, true, true, false]);
        assert!(goal.manifest.lack_of("t").is_some());
    }

    #[test]
    fn a_backup_does_not_take_its_end_from_a_leader_that_was_elected_after_its_time() {
        // Before the backup time, the partition had epoch 0 and ended at offset 30.
        let cases = [
            (35, 0, 0, true),
            (35, 0, 2, false),
            (35, 2, 0, false),
            (25, 0, 0, false),
        ];
        for (end, last_epoch, end_epoch, is_kept) in cases {
            let task = Task {
                topic: "t".to_owned(),
                topic_id: TopicId::default(),
                partition: 0,
                replica: None,
                end,
            };
            let of = task.of();
            let mut goal = Goal::default();
            goal.manifest.topics.push(Topic {
                id: task.topic_id,
                partitions: vec![PartitionOffsets {
                    end,
                    leader_epoch: Some(last_epoch),
                    ..PartitionOffsets::default()
                }],
                ..Topic::default()
            });
            goal.tasks.push(task);
            goal.end_epochs.insert(of, end_epoch);
            goal.note_elections(&BTreeMap::from([(of, 0)]), &BTreeMap::from([(of, 30)]));
            goal.leave_out_reelected();
            assert_eq!(goal.manifest.topics.len(), usize::from(is_kept));
            assert_eq!(goal.errors.is_empty(), is_kept);
        }
    }
}
