//! Finds the records that an archive has missed, so that the manifest can name them.
//!
//! An archive must have a partition's records from the end of its last backup on. Records that were
//! gone before the first backup are no loss, unless the brokers were already archiving the topic.
//! `continuity.rs` finds the losses below that end that a truncation causes.
//!
//! A backup's last records may be from after its time. Only later times restore them, and those use
//! the next backup's generation. So a new generation must have these records too, and so must the
//! first backup in a new branch of the same cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, Outcome};
use ottla_client::state::Remote;
use ottla_protocol::loss::{Loss, LossCause};
use ottla_protocol::types::{LeaderEpoch, TopicId};
use ottla_state::topic::Horizon;
use ottla_storage::log::WindowBound;

use super::undecided::OpenTransactions;
use super::{Goal, Task, deletes_own_records, incomplete, unfinished};
use crate::as_of::{Archived, Checked};
use crate::catalog::{Catalog, Cause, Part, arrange, unless_damaged};
use crate::format::{Manifest, PartitionOffsets, Topic, Volume};
use crate::parallel::in_parallel;

/// How long a link may take to store a gap that it has found.
const GAP_DELAY_MS: i64 = 10_000;

/// What is known about an archive that the brokers write, in addition to its manifests.
#[derive(Default)]
pub(crate) struct BrokerFacts {
    /// The time since which compaction waits for the archive.
    pub(crate) held_since_ms: Option<i64>,
    /// A command may also back up excluded topics, or write to a copy of the brokers' archive.
    pub(crate) is_by_command: bool,
    /// The first offset that the archive must have of each partition that has no backup yet.
    pub(crate) starts: BTreeMap<(TopicId, i32), i64>,
}

/// Offsets that had been compacted when they were copied.
struct CompactedRange {
    offsets: Range<i64>,
    /// The oldest state that does not need the removed records.
    bound: WindowBound,
}

impl Goal {
    /// Adds the losses since the last backup to the manifest. Call it when the copy is complete.
    /// A topic is left out if compaction has removed records that this backup needs, and the next
    /// backup records that loss. Returns whether there was such a topic.
    pub(crate) fn record_losses(
        &mut self,
        cluster: &mut Cluster,
        catalog: &Catalog,
        facts: &BrokerFacts,
    ) -> Outcome<bool> {
        self.reread_mirrors(cluster)?;
        self.check_objects(catalog, facts)
    }

    fn check_objects(&mut self, catalog: &Catalog, facts: &BrokerFacts) -> Outcome<bool> {
        let last = catalog.last_intact(self.manifest.time_ms)?;
        self.find_restorable_ends(catalog, &last)?;
        let recorded = last.missed;
        let last = BTreeMap::from_iter(last.topics.iter().map(|topic| (topic.id, topic)));
        let marks = self.manifest.partition_offsets();
        let tasks = self.tasks.clone();
        let added = in_parallel(&tasks, |task| {
            let last = last.get(&task.topic_id).copied();
            self.compacted_ranges(catalog, task, last, marks[&task.of()])
        })?;
        let mut ranges = Vec::new();
        for (task, (compacted, volume)) in tasks.iter().zip(added) {
            self.record_base(task, last.get(&task.topic_id).copied(), volume);
            ranges.push(compacted);
        }
        let mut whole_from = BTreeMap::new();
        for (task, compacted) in tasks.iter().zip(&ranges) {
            let lacking = compacted.iter().filter(|it| !it.offsets.is_empty());
            let ends = lacking.map(|it| it.offsets.end);
            let from = ends.fold(marks[&task.of()].start, i64::max);
            if from > 0 && !last.contains_key(&task.topic_id) {
                whole_from.insert(task.of(), from);
            }
        }
        self.find_ends_in_earlier_branches(catalog, &whole_from)?;
        let copies = Vec::from_iter(tasks.iter().zip(&ranges));
        let found = in_parallel(&copies, |&(task, compacted)| {
            let last = last.get(&task.topic_id).copied();
            let now = marks[&task.of()];
            if compacted.iter().any(|it| self.needs(task, now, it)) {
                return Ok(None);
            }
            let mut losses = self.losses(catalog, task, last, now, facts, compacted)?;
            for offsets in self.gaps_of_link(task, last, now, facts) {
                // A gap that has moved the log start offset is a hole already.
                let is_hole = |it: &Loss| {
                    (it.topic_id, it.partition) == task.of()
                        && it.cause == LossCause::Removed
                        && it.offsets.start <= offsets.start
                        && offsets.end <= it.offsets.end
                };
                if !losses.iter().chain(&recorded).any(is_hole) {
                    losses.push(self.missed(task, offsets, LossCause::Link));
                }
            }
            Ok(Some(losses))
        })?;
        let mut overtaken = BTreeSet::new();
        for (task, losses) in tasks.iter().zip(&found) {
            if losses.is_none() && !self.drop_if_optional(task) && overtaken.insert(task.topic_id) {
                let error = unfinished(task, "compaction removed records before they were copied");
                self.fail(
                    task.topic_id,
                    error.hint("set ottla.state.window.ms on the topic"),
                );
            }
        }
        // A restore has the last word on each topic whose state may depend on a compaction.
        let mut to_judge = BTreeMap::new();
        for (task, compacted) in copies {
            let now = marks[&task.of()];
            let checked = self.checked(task.of(), last.get(&task.topic_id).copied(), now);
            let may_inherit_cut = self.has_been_mirror(task.of())
                && self.compacted_to(task.of()) > now.start
                && checked.cut > checked.below;
            if may_inherit_cut || compacted.iter().any(|it| now.needs(&it.offsets)) {
                to_judge.insert(task.topic_id, task);
            }
        }
        let to_judge = Vec::from_iter(to_judge.into_values());
        let archived = Archived::with_backup(catalog.clone(), &self.manifest);
        let refusals = in_parallel(&to_judge, |task| {
            self.refusal(&archived, task.topic_id, last.get(&task.topic_id).copied())
        })?;
        for (task, why) in to_judge.into_iter().zip(refusals) {
            if let Some(why) = why
                && !self.drop_if_optional(task)
            {
                overtaken.insert(task.topic_id);
                let what = format!("{} could not be restored at the backup's time", task.topic);
                self.fail(task.topic_id, incomplete(what).why(why));
            }
        }
        let losses = found.into_iter().flatten().flatten();
        self.manifest
            .add_missed(losses.filter(|it| !overtaken.contains(&it.topic_id)));
        Ok(!overtaken.is_empty())
    }

    /// Returns why a restore would refuse the topic at the backup time, unless it is left out.
    fn refusal(
        &self,
        archived: &Archived,
        id: TopicId,
        last: Option<&Topic>,
    ) -> Outcome<Option<String>> {
        let Some(topic) = self.manifest.topics.iter().find(|topic| topic.id == id) else {
            return Ok(None);
        };
        let mut checked = Vec::new();
        for (partition, now) in (0..).zip(&topic.partitions) {
            checked.push(self.checked((id, partition), last, *now));
        }
        let refusal = archived.refusal(topic, &checked).map_err(Error::from);
        Ok(unless_damaged(refusal)?.flatten())
    }

    fn checked(&self, of: (TopicId, i32), last: Option<&Topic>, now: PartitionOffsets) -> Checked {
        let before = last.map(|last| last.offsets(of.1));
        let before = before.filter(|it| it.generation == now.generation);
        Checked {
            below: before.map_or(0, |it| it.released_end().min(it.last_stable)),
            cut: self.bounds.get(&of).map_or(0, |it| it.window_offset),
        }
    }

    /// Finds the cut of the last backup in each partition that has begun a generation since.
    fn find_restorable_ends(&mut self, catalog: &Catalog, last: &Manifest) -> Outcome {
        let marks = self.manifest.partition_offsets();
        for topic in &last.topics {
            let is_renewed = |partition: i32| {
                let before = topic.offsets(partition);
                let now = marks.get(&(topic.id, partition));
                now.is_some_and(|now| now.generation != before.generation)
            };
            if !(0..topic.partitions.len() as i32).any(is_renewed) {
                continue;
            }
            let cut = Archived::open(catalog.clone())
                .and_then(|archived| archived.cut(topic.id, topic.until_ms).map_err(Error::from));
            let bases = unless_damaged(cut)?.map(|cut| cut.bases);
            for (partition, basis) in (0..).zip(bases.unwrap_or_default()) {
                if is_renewed(partition) {
                    let of = (topic.id, partition);
                    self.restorable_to.insert(of, basis.whole_to());
                }
            }
        }
        Ok(())
    }

    /// Finds the partitions whose logs have removed or compacted records that the backups of the
    /// cluster's earlier branches had not released. `whole_from` has the partitions without a
    /// backup in this branch, each with the offset from which its copy has all records.
    fn find_ends_in_earlier_branches(
        &mut self,
        catalog: &Catalog,
        whole_from: &BTreeMap<(TopicId, i32), i64>,
    ) -> Outcome {
        if whole_from.is_empty() {
            return Ok(());
        }
        for (of, before) in catalog.earlier_offsets()? {
            let end = before.released_end();
            if whole_from.get(&of).is_some_and(|from| *from > end) {
                // The markers of the transactions that were open then may be lost too.
                self.restorable_to.insert(of, end.min(before.last_stable));
            }
        }
        Ok(())
    }

    /// Returns the link's gaps, except for those that the log had left behind before it was
    /// archived. Each backup records a gap again while it is in the log, so no prune ends it.
    fn gaps_of_link(
        &self,
        task: &Task,
        last: Option<&Topic>,
        now: PartitionOffsets,
        facts: &BrokerFacts,
    ) -> Vec<Range<i64>> {
        let start = facts.starts.get(&task.of()).copied();
        let start = start.or_else(|| last.map(|last| last.offsets(task.partition).start));
        let start = start.unwrap_or(now.start);
        let since_ms = last.map_or(i64::MAX, |last| last.until_ms - GAP_DELAY_MS);
        let gaps = self.link_gaps.get(&task.of()).into_iter().flatten();
        gaps.filter(|gap| gap.offsets.end > start || gap.found_ms >= since_ms)
            .filter(|_| !deletes_own_records(&task.topic))
            .map(|gap| gap.offsets.clone())
            .collect()
    }

    /// Reads the compacted ranges from the objects that this backup adds. The goal cannot tell
    /// them: it shows only how far one replica had compacted before the copy. It also returns the
    /// volume of those objects.
    fn compacted_ranges(
        &self,
        catalog: &Catalog,
        task: &Task,
        last: Option<&Topic>,
        now: PartitionOffsets,
    ) -> Outcome<(Vec<CompactedRange>, Volume)> {
        let of = task.of();
        let before = last.map(|last| last.offsets(task.partition));
        let from = before
            .filter(|it| it.generation == now.generation)
            .map_or(0, |it| it.end);
        // A mirror of any topic may get a gap, which counts as compaction, while it is copied.
        let may_be_compacted =
            self.is_compacted(task) || self.has_been_mirror(of) || self.compacted_to(of) > from;
        let mut ranges = Vec::new();
        let mut volume = Volume::default();
        if now.end <= from || !may_be_compacted {
            return Ok((ranges, volume));
        }
        let names = catalog.names(of, Some((now.generation, from)))?;
        for part in arrange(of, &names, now.generation, from..from) {
            // An inherited object was tiered, and so no longer compacted, before its branch began.
            if let Part::Object(object) = part
                && object.name.generation == now.generation
                && object.offsets.start < now.end
            {
                volume.add(1, object.size_bytes);
                for piece in unless_damaged(catalog.outline(&object))?.unwrap_or_default() {
                    let bound = piece
                        .append_metadata
                        .map(|it| it.compaction)
                        .unwrap_or_default();
                    let end = piece.offsets.end.min(bound.below.0).min(now.end);
                    let offsets = piece.offsets.start..end;
                    ranges.push(CompactedRange { offsets, bound });
                }
            }
        }
        Ok((ranges, volume))
    }

    /// Returns whether the log may have had records at the backup time that `range` lacks.
    fn needs(&self, task: &Task, now: PartitionOffsets, range: &CompactedRange) -> bool {
        // A mirror has its source's append times, so it can compact with records that arrived after
        // the backup time and have an earlier time.
        let is_mirror = now
            .leader_epoch
            .is_some_and(|epoch| LeaderEpoch(epoch).is_of_mirror());
        let is_by_mirror = is_mirror && range.offsets.start < self.cleaned_to(task.of(), range);
        let is_later = range.bound.time_ms > Some(self.manifest.time_ms)
            || (is_by_mirror && range.bound.cut.0 > now.end);
        is_later && now.needs(&range.offsets)
    }

    /// Reads again how far each mirror has compacted itself, which its objects do not show.
    fn reread_mirrors(&mut self, cluster: &mut Cluster) -> Outcome {
        let is_wanted = |task: &&Task| self.has_been_mirror(task.of()) && self.is_compacted(task);
        let mirrors = self.tasks.iter().filter(is_wanted);
        let ids = BTreeSet::from_iter(mirrors.map(|task| task.topic_id));
        if ids.is_empty() {
            return Ok(());
        }
        let remote = &mut Remote::new(cluster);
        for (topic, all) in Horizon::latest_bounds(remote, &|topic| ids.contains(&topic.id))? {
            for (partition, latest) in (0..).zip(all) {
                if let Some(bounds) = self.bounds.get_mut(&(topic.id, partition)) {
                    bounds.cleaned_to = bounds.cleaned_to.max(latest.cleaned_to);
                    bounds.held_from = latest.held_from;
                    let compacted_to = bounds.compacted_to.max(latest.compacted_to);
                    let of = (topic.id, partition);
                    self.compacted_after_copy.insert(of, compacted_to);
                }
            }
        }
        Ok(())
    }

    pub(super) fn has_been_mirror(&self, of: (TopicId, i32)) -> bool {
        self.end_epochs.get(&of) >= Some(&LeaderEpoch::FIRST_OF_MIRROR.0)
    }

    /// Whether the partition's leader keeps its records from `offset` on for the brokers' archive.
    pub(crate) fn is_held_from(&self, of: (TopicId, i32), offset: i64) -> bool {
        let held_from = self.bounds.get(&of).and_then(|bounds| bounds.held_from);
        held_from.is_some_and(|held_from| held_from <= offset)
    }

    /// Returns the losses of one partition. Its objects are listed only if it may have any.
    fn losses(
        &self,
        catalog: &Catalog,
        task: &Task,
        last: Option<&Topic>,
        now: PartitionOffsets,
        facts: &BrokerFacts,
        compacted: &[CompactedRange],
    ) -> Outcome<Vec<Loss>> {
        let of = task.of();
        let before = last.map(|last| last.offsets(task.partition));
        let from = facts
            .starts
            .get(&of)
            .copied()
            .or_else(|| before.map(|it| it.end));
        let Some(from) = from.filter(|_| !deletes_own_records(&task.topic)) else {
            return Ok(Vec::new());
        };
        let is_held_there = !facts.is_by_command || self.is_held_from(of, from);
        let restorable_to = self.restorable_to.get(&of).copied();
        let from = restorable_to.map_or(from, |end| end.min(from));
        let epoch_before = before.and_then(|before| before.leader_epoch);
        let is_of_mirror = |epoch: i32| LeaderEpoch(epoch).is_of_mirror();
        let has_been_mirror = now.leader_epoch >= Some(LeaderEpoch::FIRST_OF_MIRROR.0);
        let was_mirror = epoch_before.map_or(has_been_mirror, is_of_mirror);
        let is_held = |since_ms: i64| match last {
            Some(last) => last.until_ms >= since_ms,
            // An earlier branch has a backup, and the log has lost records after it.
            None if restorable_to.is_some() => true,
            // Before the hold began, another replica may have compacted more than the leader.
            None => from == 0 && task.topic_id.created_ms() > Some(since_ms),
        };
        // The other gaps that compaction has left in a mirror are those of its source.
        let has_gaps_of_source = was_mirror || now.leader_epoch.is_some_and(is_of_mirror);
        let own_to = |range: &CompactedRange| match has_gaps_of_source {
            true => self.cleaned_to(of, range),
            false => i64::MAX,
        };
        let mut found = Vec::new();
        if facts.held_since_ms.is_some_and(is_held) && is_held_there {
            for range in compacted {
                let offsets = range.offsets.start.max(from)..range.offsets.end.min(own_to(range));
                found.push(self.missed(task, offsets, LossCause::Compacted));
            }
        }
        let names = match now.start > from {
            true => catalog.names(of, Some((now.generation, from)))?,
            false => Vec::new(),
        };
        for part in arrange(of, &names, now.generation, from..from) {
            if let Part::Object(object) = &part
                && self.in_doubt.contains(&of)
                && object.name.generation == now.generation
                && object.offsets.start < now.start
            {
                let offsets = object.offsets.start..object.offsets.end.min(now.start);
                found.push(self.missed(task, offsets, LossCause::Truncated));
            }
            if let Part::Hole(hole) = part
                && hole.cause == Cause::Removed
            {
                let Range { start, end } = hole.offsets;
                // A link or a restore begins a log at its source's start.
                let first_due = self.bounds.get(&of).and_then(|bounds| bounds.first_due);
                let start = match start == 0 && was_mirror {
                    true => first_due.unwrap_or(end),
                    false => start,
                };
                found.push(self.missed(task, start..end.min(now.start), LossCause::Removed));
            }
        }
        let mut ranges = Vec::from_iter(found.iter().map(|it| it.offsets.clone()));
        ranges.retain(|offsets| !offsets.is_empty());
        // Such a loss lies before `from`, and it may include the markers of older records.
        let is_truncation = |it: &Loss| {
            (it.topic_id, it.partition) == of
                && it.cause == LossCause::Truncated
                && it.found_ms == self.manifest.time_ms
        };
        let mut before = before.unwrap_or_default();
        // A new generation may have the marker of a transaction without its first records.
        let is_split = restorable_to.is_some() && before.last_stable < before.end.min(now.start);
        if is_split || self.manifest.missed.iter().any(is_truncation) {
            ranges.push(from..from);
        }
        if !ranges.is_empty() {
            ranges.sort_by_key(|offsets| offsets.start);
            if from < before.end {
                // A transaction that is open at `from` may have begun below the last stable offset.
                before.end = from;
                before.last_stable = before.last_stable.min(from);
                before.start = before.last_stable;
            }
            let open = OpenTransactions::after(catalog, of, before)?;
            for offsets in open.before_each(now.generation, from, &ranges)? {
                found.push(self.missed(task, offsets, LossCause::Undecided));
            }
        }
        Ok(found)
    }

    pub(super) fn missed(&self, task: &Task, offsets: Range<i64>, cause: LossCause) -> Loss {
        Loss {
            topic: task.topic.clone(),
            topic_id: task.topic_id,
            partition: task.partition,
            offsets,
            cause,
            found_ms: self.manifest.time_ms,
            is_merged: false,
        }
    }

    /// Returns the offset below which the partition's log may have been compacted.
    pub(crate) fn compacted_to(&self, of: (TopicId, i32)) -> i64 {
        self.bounds.get(&of).map_or(0, |bounds| bounds.compacted_to)
    }

    /// Returns the offset below which this cluster, and not only a mirror's source, has compacted
    /// `range`. The source's compaction reaches a follower through the leader, so a replica that is
    /// compacted further than the leader has done that itself.
    fn cleaned_to(&self, of: (TopicId, i32), range: &CompactedRange) -> i64 {
        let below = range.bound.below.0;
        match self.compacted_after_copy.get(&of) {
            Some(on_leader) if *on_leader < below => below,
            _ => self.bounds.get(&of).map_or(0, |bounds| bounds.cleaned_to),
        }
    }

    pub(super) fn is_compacted(&self, task: &Task) -> bool {
        let settings = self.manifest.settings.topics.get(&task.topic);
        let policy = settings.and_then(|settings| settings.get("cleanup.policy"));
        policy.is_some_and(|policy| policy.contains("compact"))
    }
}

#[cfg(test)]
mod tests;
