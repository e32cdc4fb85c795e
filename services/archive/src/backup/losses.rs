//! Finds the records that an archive has missed, so that the manifest can name them.
//!
//! An archive must have a partition's records from the end of its last backup on. Records that were
//! gone before the first backup are no loss, unless the brokers were already archiving the topic.
//! `continuity.rs` finds the losses below that end, which only a truncation causes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_client::cluster::Cluster;
use ottla_client::error::Outcome;
use ottla_client::state::Remote;
use ottla_protocol::types::{LeaderEpoch, TopicId};
use ottla_state::topic::Horizon;

use super::{Goal, Task, deletes_own_records};
use crate::catalog::{Catalog, Cause, Part, arrange, unless_damaged};
use crate::format::{Missed, MissedCause, PartitionOffsets, Topic};
use crate::parallel::in_parallel;

/// What is known about an archive that the brokers write, in addition to its manifests.
#[derive(Default)]
pub(crate) struct BrokerFacts {
    /// The time since which compaction waits for the archive.
    pub(crate) held_since_ms: Option<i64>,
    /// Whether compaction may have advanced since the goal was taken.
    pub(crate) is_goal_old: bool,
    /// A command may also back up excluded topics, or write to a copy of the brokers' archive.
    pub(crate) is_by_command: bool,
    /// The first offset that the archive must have of each partition that has no backup yet.
    pub(crate) starts: BTreeMap<(TopicId, i32), i64>,
}

impl Goal {
    /// Adds the losses since the last backup to the manifest. Call it when the copy is complete.
    pub(crate) fn record_losses(
        &mut self,
        cluster: &mut Cluster,
        catalog: &Catalog,
        facts: &BrokerFacts,
    ) -> Outcome {
        if facts.is_goal_old {
            self.reread_mirrors(cluster)?;
        }
        let last = catalog.last_intact(self.manifest.time_ms)?;
        let last = BTreeMap::from_iter(last.topics.iter().map(|topic| (topic.id, topic)));
        let now = self.manifest.partition_offsets();
        let found = in_parallel(&self.tasks, |task| {
            let last = last.get(&task.topic_id).copied();
            self.losses(catalog, task, last, now[&task.of()], facts)
        })?;
        self.manifest.add_missed(found.into_iter().flatten());
        Ok(())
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
    ) -> Outcome<Vec<Missed>> {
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
        let epoch_before = before.and_then(|before| before.leader_epoch);
        let is_of_mirror = |epoch: i32| LeaderEpoch(epoch).is_of_mirror();
        let has_been_mirror = now.leader_epoch >= Some(LeaderEpoch::FIRST_OF_MIRROR.0);
        let was_mirror = epoch_before.map_or(has_been_mirror, is_of_mirror);
        let is_held = |since_ms: i64| match last {
            Some(last) => last.until_ms >= since_ms,
            // Before the hold began, another replica may have compacted more than the leader.
            None => from == 0 && task.topic_id.created_ms() > Some(since_ms),
        };
        // The goal shows only how far one replica had compacted at one time.
        let is_goal_exact = !facts.is_goal_old && epoch_before == now.leader_epoch;
        // The other gaps that compaction has left in a mirror are those of its source.
        let own_to = match was_mirror || now.leader_epoch.is_some_and(is_of_mirror) {
            true => self.bounds.get(&of).map_or(0, |bounds| bounds.cleaned_to),
            false => i64::MAX,
        };
        let may_be_compacted = facts.held_since_ms.is_some_and(is_held)
            && (!facts.is_by_command || self.is_held_from(of, from))
            && own_to > from
            && now.end > from
            && (self.compacted_to(of) > from || !is_goal_exact && self.is_compacted(task));
        let mut found = Vec::new();
        if now.start <= from && !may_be_compacted {
            return Ok(found);
        }
        let names = catalog.names(of, Some((now.generation, from)))?;
        for part in arrange(of, &names, now.generation, from..from) {
            let Range { start, end } = *part.offsets();
            match part {
                Part::Hole(hole) if hole.cause == Cause::Removed => {
                    // A link or a restore begins a log at its source's start.
                    let first_due = self.bounds.get(&of).and_then(|bounds| bounds.first_due);
                    let start = match start == 0 && was_mirror {
                        true => first_due.unwrap_or(end),
                        false => start,
                    };
                    found.push(self.missed(task, start..end.min(now.start), MissedCause::Removed));
                }
                Part::Object(object) if may_be_compacted && start < now.end => {
                    for piece in unless_damaged(catalog.outline(&object))?.unwrap_or_default() {
                        let below = piece.append_metadata.map_or(0, |it| it.compaction.below.0);
                        let end = piece.offsets.end.min(below).min(own_to).min(now.end);
                        let offsets = piece.offsets.start..end;
                        found.push(self.missed(task, offsets, MissedCause::Compacted));
                    }
                }
                _ => {}
            }
        }
        Ok(found)
    }

    pub(super) fn missed(&self, task: &Task, offsets: Range<i64>, cause: MissedCause) -> Missed {
        Missed {
            topic: task.topic.clone(),
            topic_id: task.topic_id,
            partition: task.partition,
            offsets,
            cause,
            time_ms: self.manifest.time_ms,
        }
    }

    /// Returns the offset below which the partition's log may have been compacted.
    pub(crate) fn compacted_to(&self, of: (TopicId, i32)) -> i64 {
        self.bounds.get(&of).map_or(0, |bounds| bounds.compacted_to)
    }

    pub(super) fn is_compacted(&self, task: &Task) -> bool {
        let settings = self.manifest.settings.topics.get(&task.topic);
        let policy = settings.and_then(|settings| settings.get("cleanup.policy"));
        policy.is_some_and(|policy| policy.contains("compact"))
    }
}
