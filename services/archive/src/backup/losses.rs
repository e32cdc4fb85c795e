//! Finds the records that an archive has missed, so that the manifest can name them.
//!
//! An archive must have a partition's records from the end of its last backup on. Records that were
//! gone before the first backup are no loss, unless the brokers were already archiving the topic.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_client::error::Outcome;
use ottla_protocol::types::{LeaderEpoch, TopicId};

use super::{Goal, deletes_own_records};
use crate::catalog::{Catalog, Cause, Part, arrange, unless_damaged};
use crate::format::{Missed, PartitionOffsets, Topic};
use crate::parallel::in_parallel;

/// What the brokers know in addition to the manifests. A backup by command knows none of it.
#[derive(Default)]
pub(crate) struct BrokerFacts {
    /// The time since which compaction waits for the archive.
    pub(crate) held_since_ms: Option<i64>,
    /// Whether compaction may have advanced since the goal was taken.
    pub(crate) is_goal_old: bool,
    /// The first offset that the archive must have of each partition that has no backup yet.
    pub(crate) starts: BTreeMap<(TopicId, i32), i64>,
    /// The leader epoch of each partition's last election that may have truncated its log.
    pub(crate) unsafe_epochs: BTreeMap<(TopicId, i32), i32>,
}

/// A partition whose objects must be looked at.
struct Search<'a> {
    topic: &'a Topic,
    partition: i32,
    /// The archive must have the records from this offset on.
    from: i64,
    /// After a truncation, a hole may hide other records at all offsets from this one on.
    in_doubt_from: Option<i64>,
    /// A link or a restore begins a log at its source's start, so the log never had those offsets.
    began_as_mirror: bool,
    may_be_compacted: bool,
}

impl Goal {
    /// Returns the offset below which the partition's log may have been compacted.
    pub(crate) fn compacted_to(&self, of: (TopicId, i32)) -> i64 {
        self.bounds.get(&of).map_or(0, |bounds| bounds.compacted_to)
    }

    /// Adds the losses since the last backup to the manifest. Call it when the copy is complete.
    pub(crate) fn record_losses(&mut self, catalog: &Catalog, facts: &BrokerFacts) -> Outcome {
        let last = catalog.last_intact(self.manifest.time_ms)?;
        let last = BTreeMap::from_iter(last.topics.iter().map(|topic| (topic.id, topic)));
        let mut searches: Vec<Search<'_>> = Vec::new();
        for topic in &self.manifest.topics {
            let last = last.get(&topic.id).copied();
            let partitions = 0..topic.partitions.len() as i32;
            searches.extend(partitions.filter_map(|at| self.search(topic, at, last, facts)));
        }
        let found = in_parallel(&searches, |search| search.run(catalog))?;
        self.manifest.add_missed(found.into_iter().flatten());
        Ok(())
    }

    fn search<'a>(
        &self,
        topic: &'a Topic,
        partition: i32,
        last: Option<&Topic>,
        facts: &BrokerFacts,
    ) -> Option<Search<'a>> {
        let of = (topic.id, partition);
        let now = topic.offsets(partition);
        let before = last.map(|last| last.offsets(partition));
        let first = facts.starts.get(&of).copied();
        let mut from = first.or_else(|| Some(before?.end))?;
        let unsafe_epoch = facts.unsafe_epochs.get(&of).copied();
        // An election that is followed by a new generation was not shown to have kept the log.
        let is_in_doubt = |it: &PartitionOffsets| {
            it.leader_epoch.is_some()
                && (it.leader_epoch < unsafe_epoch
                    || it.leader_epoch != now.leader_epoch && it.generation < now.generation)
        };
        let in_doubt = before.filter(is_in_doubt);
        if let Some(before) = in_doubt.filter(|before| before.generation < now.generation) {
            from = from.min(before.start);
        }
        let was_mirror = match before.and_then(|before| before.leader_epoch) {
            Some(epoch) => LeaderEpoch(epoch).is_of_mirror(),
            None => now.leader_epoch >= Some(LeaderEpoch::FIRST_OF_MIRROR.0),
        };
        // The gaps that compaction has left in a mirror are those of its source.
        let is_mirror = now.leader_epoch.map(LeaderEpoch);
        let is_mirror = was_mirror || is_mirror.is_some_and(LeaderEpoch::is_of_mirror);
        let is_held = |since_ms: i64| last.is_none_or(|last| last.until_ms >= since_ms);
        let settings = self.manifest.settings.topics.get(&topic.name);
        let policy = settings.and_then(|settings| settings.get("cleanup.policy"));
        let may_be_compacted = facts.held_since_ms.is_some_and(is_held)
            && !is_mirror
            && in_doubt.is_none()
            && now.end > from
            && (self.compacted_to(of) > from
                || facts.is_goal_old && policy.is_some_and(|it| it.contains("compact")));
        let is_needed = now.start > from || may_be_compacted;
        (is_needed && !deletes_own_records(&topic.name)).then_some(Search {
            topic,
            partition,
            from,
            in_doubt_from: in_doubt.map(|before| before.start),
            began_as_mirror: was_mirror && from == 0,
            may_be_compacted,
        })
    }
}

impl Search<'_> {
    fn run(&self, catalog: &Catalog) -> Outcome<Vec<Missed>> {
        let of = (self.topic.id, self.partition);
        let now = self.topic.offsets(self.partition);
        let missed = |offsets: Range<i64>, is_compacted| Missed {
            topic: self.topic.name.clone(),
            topic_id: self.topic.id,
            partition: self.partition,
            offsets,
            is_compacted,
            time_ms: self.topic.until_ms,
        };
        let names = catalog.names(of, Some((now.generation, self.from)))?;
        let mut found = Vec::new();
        for part in arrange(of, &names, now.generation, self.from..self.from) {
            let Range { start, end } = *part.offsets();
            match part {
                Part::Hole(_) if start == 0 && self.began_as_mirror => {}
                Part::Hole(hole) if hole.cause == Cause::Removed && start < now.start => {
                    let first = self.in_doubt_from.filter(|_| found.is_empty());
                    let start = first.map_or(start, |first| first.min(start));
                    found.push(missed(start..end.min(now.start), false));
                }
                Part::Object(object) if self.may_be_compacted && start < now.end => {
                    for piece in unless_damaged(catalog.outline(&object))?.unwrap_or_default() {
                        let below = piece.append_metadata.map_or(0, |it| it.compaction.below.0);
                        let end = piece.offsets.end.min(below).min(now.end);
                        found.push(missed(piece.offsets.start..end, true));
                    }
                }
                _ => {}
            }
        }
        Ok(found)
    }
}
