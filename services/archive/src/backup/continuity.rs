//! Checks that each log continues its last backup, so that a backup never lists the records of a
//! history that the log has lost.
//!
//! A log is truncated only with a new leader epoch, so a partition is checked if its epoch differs
//! from that of its last backup. The copiers' own comparisons are not enough: they skip a partition
//! whose offsets the archive already has, and they cannot compare a batch that the log has removed.

use std::collections::BTreeSet;

use ottla_client::cluster::{Cluster, accepted, topic_name};
use ottla_client::error::{Outcome, Reason};
use ottla_protocol::messages::OffsetForLeaderEpochRequest;
use ottla_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};

use super::goal::leader_epochs;
use super::{Copied, Copier, Goal, Task, diverged, unfinished};
use crate::catalog::{Catalog, Cause, Part, arrange};
use crate::format::{Kind, PartitionOffsets};
use crate::settings::is_tiered;

impl Goal {
    /// Chooses a new generation for the partitions that need one, and leaves out the topics that
    /// cannot continue. With `checks_all`, it also checks the partitions whose epoch is the same.
    pub(crate) fn check_continuity(
        &mut self,
        cluster: &mut Cluster,
        catalog: &Catalog,
        checks_all: bool,
    ) -> Outcome {
        let last = catalog.last_intact(self.manifest.time_ms)?;
        let had_diverged = last.diverged.clone();
        let last = last.partition_offsets();
        let now = self.manifest.partition_offsets();
        let before = |task: &Task| last.get(&task.of()).copied().unwrap_or_default();
        let has_new_epoch = |task: &Task| before(task).leader_epoch != now[&task.of()].leader_epoch;
        let starts_earlier = |task: &Task| now[&task.of()].start < before(task).start;
        let mut tasks = self.tasks.clone();
        tasks.retain(|task| checks_all || has_new_epoch(task) || starts_earlier(task));
        // A shorter log is left out later, unless it can begin a generation.
        let is_shorter = |task: &mut Task| {
            let may_renew = self.is_tiered(task) || has_new_epoch(task) && starts_earlier(task);
            task.end < before(task).end && !may_renew
        };
        for task in Vec::from_iter(tasks.extract_if(.., is_shorter)) {
            let before = before(&task);
            if has_new_epoch(&task)
                && let Some(epoch) = before.leader_epoch
                && is_truncated_below(cluster, &task, epoch, before.end)
            {
                self.manifest.diverged.insert(task.topic_id);
            }
        }
        let results = Copier::compare(catalog, cluster, &tasks, before)?;
        for (task, compared) in tasks.iter().zip(results) {
            if !self.tasks.iter().any(|one| one.topic_id == task.topic_id) {
                continue;
            }
            let before = before(task);
            let now = now[&task.of()];
            let newest = compared.generation;
            let mut generation =
                match self.generation(cluster, catalog, task, compared, before, now) {
                    Ok(generation) => generation,
                    Err(error) => {
                        self.fail(task.topic_id, error);
                        continue;
                    }
                };
            // The log may end as the archive does, and yet have had other records in between.
            let was_other = starts_earlier(task)
                || has_new_epoch(task) && had_diverged.contains(&task.topic_id);
            if generation == newest
                && (was_other && newest == before.generation
                    || starts_before_hole(catalog, task, newest, now)?)
            {
                generation = newest.saturating_add(1);
            }
            if generation != before.generation {
                self.renewed.insert(task.of(), generation);
            }
        }
        Ok(())
    }

    /// Returns the generation in which a partition continues.
    fn generation(
        &self,
        cluster: &mut Cluster,
        catalog: &Catalog,
        task: &Task,
        compared: Copied,
        before: PartitionOffsets,
        now: PartitionOffsets,
    ) -> Outcome<u32> {
        let next = compared.generation.saturating_add(1);
        let removed_to = now.start.max(self.compacted_to[&task.of()]);
        let is_end_removed = removed_to >= before.end && before.start < now.start.max(before.end);
        if let Some(epoch) = before.leader_epoch
            && Some(epoch) != now.leader_epoch
            && compared.generation == before.generation
            && is_end_removed
            && !is_followed_by_hole(catalog, task, before, now)?
        {
            // An epoch that ends at the log start may have ended anywhere before it.
            let end = end_of_epoch(cluster, task, epoch)?;
            if end < before.end || end <= now.start {
                return Ok(next);
            }
        }
        match compared.error {
            None => Ok(compared.generation),
            // The archive has a part of a tiered log, so its owner cannot start another archive.
            Some(it) if it.reason == Reason::LogTruncatedBelowArchive && self.is_tiered(task) => {
                Ok(next)
            }
            // A lost object of a tier must not keep the newer records from being backed up.
            Some(it) if it.reason == Reason::SourceBatchCorrupt => Ok(compared.generation),
            Some(error) => Err(error),
        }
    }

    fn is_tiered(&self, task: &Task) -> bool {
        let settings = self.manifest.settings.topics.get(&task.topic);
        settings.is_some_and(|it| is_tiered(&it.configs))
    }

    /// Leaves out the topics whose objects may be of a log that was truncated after the backup
    /// time. Call it when the copy is complete.
    pub(crate) fn confirm_logs(&mut self, cluster: &mut Cluster) -> Outcome {
        let epochs = leader_epochs(&cluster.metadata(None, false)?.topics);
        let marks = self.manifest.partition_offsets();
        for task in self.tasks.clone() {
            let of = task.of();
            let topic_id = task.topic_id;
            let now = epochs.get(&of).copied();
            if marks[&of].leader_epoch == now
                || !self.tasks.iter().any(|one| one.topic_id == topic_id)
            {
                continue;
            }
            if let Some(&epoch) = self.end_epochs.get(&of)
                && now.is_some_and(|now| now != epoch)
                && is_truncated_below(cluster, &task, epoch, task.end)
            {
                self.fail(
                    topic_id,
                    diverged(&task, "records were lost during the copy"),
                );
            } else if self.renewed.contains_key(&of) {
                let why = "its leader changed while it was copied again";
                self.fail(topic_id, unfinished(&task, why));
            }
        }
        Ok(())
    }
}

/// Returns whether the log starts before the end of a range that the generation records as removed.
/// No copy fills such a hole.
fn starts_before_hole(
    catalog: &Catalog,
    task: &Task,
    generation: u32,
    now: PartitionOffsets,
) -> Outcome<bool> {
    let names = catalog.names(task.of(), Some((generation, now.start)))?;
    let parts = arrange(task.of(), &names, generation, now.start..now.start);
    let is_removed = |part: &Part| matches!(part, Part::Hole(it) if it.cause == Cause::Removed);
    Ok(parts.iter().any(is_removed))
}

/// Returns whether the leader reports that `epoch` ends below `end`. A partition that is between
/// two leaders reports nothing, and that is no sign of a truncation.
fn is_truncated_below(cluster: &mut Cluster, task: &Task, epoch: i32, end: i64) -> bool {
    end_of_epoch(cluster, task, epoch).is_ok_and(|found| (0..end).contains(&found))
}

/// Returns whether the log has dropped the offset after the last backup before anybody copied it.
/// That hole separates the histories, and the times from the last backup to the deletion need it.
fn is_followed_by_hole(
    catalog: &Catalog,
    task: &Task,
    before: PartitionOffsets,
    now: PartitionOffsets,
) -> Outcome<bool> {
    if now.start <= before.end {
        return Ok(false);
    }
    let names = catalog.names(task.of(), Some((before.generation, before.end)))?;
    let mut objects = names.iter().filter(|name| name.kind != Kind::Removed);
    Ok(!objects.any(|name| name.offsets.contains(&before.end)))
}

/// Asks the leader where the records of `epoch` and all earlier epochs end. Returns -1 if it does
/// not know.
fn end_of_epoch(cluster: &mut Cluster, task: &Task, epoch: i32) -> Outcome<i64> {
    let leaders = cluster.leaders(&BTreeSet::from([task.topic.clone()]))?;
    let leader = leaders.get(&task.at());
    let leader = leader.ok_or_else(|| unfinished(task, "the partition has no leader"))?;
    let partition = OffsetForLeaderPartition::default()
        .with_partition(task.partition)
        .with_current_leader_epoch(-1)
        .with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default()
        .with_topic(topic_name(&task.topic))
        .with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic]);
    let response = cluster.on_broker(*leader, i16::MAX, |_| request)?;
    let mut answers = response.topics.iter().flat_map(|topic| &topic.partitions);
    let answer = answers.next();
    let answer = answer.ok_or_else(|| unfinished(task, "the leader did not report its epochs"))?;
    let doing = format!(
        "reading the leader epochs of {}-{}",
        task.topic, task.partition
    );
    accepted(&doing, answer.error_code, None)?;
    Ok(answer.end_offset)
}
