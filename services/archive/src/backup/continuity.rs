//! Checks that each log continues its last backup, so that a backup never lists the records of a
//! history that the log has lost.
//!
//! A log is truncated only with a new leader epoch, so a partition is checked if its epoch differs
//! from that of its last backup. The copiers' own comparisons are not enough: they skip a partition
//! whose offsets the archive already has, and they cannot compare a batch that the log has removed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::EARLIEST;
use ottla_client::error::{Outcome, Reason};
use ottla_client::retry::Backoff;
use ottla_protocol::continuity::{Continuity, Evidence, Position, check};
use ottla_protocol::loss::LossCause;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};

use super::goal::leader_epochs;
use super::{Copied, Copier, Goal, Task, deletes_own_records, diverged, unfinished};
use crate::catalog::{Catalog, Cause, Part, arrange};
use crate::format::{Base, Kind, PartitionOffsets};

/// How long a complete copy waits for the leaders that were elected during it.
const NEW_LEADER_WAIT: Duration = Duration::from_secs(5);

impl Goal {
    /// Chooses a new generation for the partitions that need one, and leaves out the topics that
    /// cannot continue. With `checks_all`, it also checks the partitions whose epoch is the same.
    /// `unsafe_epochs` has the last unsafe election of each partition as the caller knows it,
    /// because a leader of an earlier release does not send it.
    pub(crate) fn check_continuity(
        &mut self,
        cluster: &mut Cluster,
        catalog: &Catalog,
        checks_all: bool,
        unsafe_epochs: &BTreeMap<(TopicId, i32), i32>,
    ) -> Outcome {
        let last = catalog.last_intact(self.manifest.time_ms)?;
        let had_diverged = last.diverged.clone();
        let last = last.partition_offsets();
        let now = self.manifest.partition_offsets();
        let none = catalog.no_offsets();
        let before = |task: &Task| last.get(&task.of()).copied().unwrap_or(none);
        let elected = self.with_new_epoch(&last);
        let has_new_epoch = |task: &Task| elected.contains(&task.of());
        let starts_earlier = |task: &Task| now[&task.of()].start < before(task).start;
        let mut tasks = self.tasks.clone();
        // A data directory that was put back to an older copy uses its leader epochs again.
        let is_shorter = |task: &Task| task.end < before(task).end;
        let may_differ = |task: &Task| is_shorter(task) || had_diverged.contains(&task.topic_id);
        tasks.retain(|task| {
            checks_all || has_new_epoch(task) || starts_earlier(task) || may_differ(task)
        });
        // A log whose high watermark has yet to catch up is left out later.
        tasks.retain(|task| {
            let copy = position(before(task));
            let found = check(&copy, &self.evidence(task, &copy, now[&task.of()]));
            !is_shorter(task) || found != Continuity::LeaderBehind
        });
        self.compared = tasks.iter().map(Task::of).collect();
        let results = Copier::compare(catalog, cluster, &tasks, before)?;
        for (task, compared) in tasks.iter().zip(results) {
            if !self.tasks.iter().any(|one| one.topic_id == task.topic_id) {
                continue;
            }
            let before = before(task);
            let now = now[&task.of()];
            let newest = compared.generation;
            let reason = compared.error.as_ref().map(|error| error.reason);
            if reason == Some(Reason::LogTruncatedBelowArchive) {
                self.truncated.insert(task.topic_id);
            }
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
                let id = task.topic_id;
                let is_truncated = self.truncated.contains(&id) || had_diverged.contains(&id);
                if is_truncated && !has_new_epoch(task) {
                    self.note_reused_epoch(task);
                }
            }
            let known = unsafe_epochs.get(&task.of()).copied();
            let was_unsafe = self.note_unsafe_election(task.of(), before, known);
            // An unfinished base has begun this generation, and the election has lost nothing.
            if generation == newest
                && generation != before.generation
                && before.base != Base::default()
                && has_new_epoch(task)
                && !(was_unsafe || was_other || self.truncated.contains(&task.topic_id))
                && self
                    .check_log(cluster, task, &position(before), now)
                    .is_ok_and(|it| it == Continuity::Continues)
            {
                self.bases.entry(task.of()).or_default().continues_backup = true;
            }
            // In all other cases, the log has been shown to continue the last backup.
            if has_new_epoch(task)
                && before.leader_epoch.is_some()
                && (generation != before.generation || now.start > before.end)
                && !deletes_own_records(&task.topic)
            {
                let is_suspect = had_diverged.contains(&task.topic_id) || was_unsafe;
                match self.replaced(cluster, task, before, now, is_suspect) {
                    Ok(offsets) => {
                        let missed = self.missed(task, offsets, LossCause::Truncated);
                        self.manifest.add_missed([missed]);
                    }
                    Err(error) => self.fail(task.topic_id, error),
                }
            }
        }
        Ok(())
    }

    fn note_reused_epoch(&mut self, task: &Task) {
        let mut topics = self.manifest.topics.iter_mut();
        let topic = topics.find(|topic| topic.id == task.topic_id);
        if let Some(marks) = topic.and_then(|it| it.partitions.get_mut(task.partition as usize)) {
            marks.reuses_epoch = true;
        }
    }

    /// Puts a partition in doubt if its leader or the caller knows of an unsafe election since its
    /// last backup. Returns whether that is so.
    fn note_unsafe_election(
        &mut self,
        of: (TopicId, i32),
        before: PartitionOffsets,
        known: Option<i32>,
    ) -> bool {
        let of_leader = self.bounds[&of].unsafe_epoch.map(|epoch| epoch.0);
        let was_unsafe = before.leader_epoch < known.max(of_leader);
        if was_unsafe {
            self.in_doubt.insert(of);
        }
        was_unsafe
    }

    /// Returns the partitions whose bounds may be of another epoch than their last backup.
    fn with_new_epoch(
        &self,
        last: &BTreeMap<(TopicId, i32), PartitionOffsets>,
    ) -> BTreeSet<(TopicId, i32)> {
        let mut all = self.manifest.partition_offsets();
        all.retain(|of, now| {
            let before = last.get(of).and_then(|before| before.leader_epoch);
            before != now.leader_epoch || before != self.latest_epoch(*of, *now)
        });
        all.into_keys().collect()
    }

    /// Returns the latest epoch in which the bounds may have been read. An epoch that was read
    /// before them does not rule out an election.
    pub(super) fn latest_epoch(&self, of: (TopicId, i32), now: PartitionOffsets) -> Option<i32> {
        now.leader_epoch.max(self.end_epochs.get(&of).copied())
    }

    /// Returns the offsets of the last backup at which the log may have had other records, and has
    /// removed them. `is_suspect` says whether anything else points to a truncation.
    fn replaced(
        &self,
        cluster: &mut Cluster,
        task: &Task,
        before: PartitionOffsets,
        now: PartitionOffsets,
        is_suspect: bool,
    ) -> Outcome<Range<i64>> {
        let copy = position(before);
        let bounds = &self.bounds[&task.of()];
        let epoch = copy.epoch();
        let is_hidden = epoch.is_some_and(|it| bounds.hides_truncation_after(it));
        let from = match self.check_log(cluster, task, &copy, now)? {
            Continuity::Diverged { at } if at.0 > now.start => at.0,
            Continuity::Diverged { .. } | Continuity::Gap(_) | Continuity::Unknown if is_hidden => {
                0
            }
            Continuity::Diverged { .. } => before.start,
            Continuity::Gap(offsets) => offsets.start.0,
            Continuity::Unknown if is_suspect => before.start,
            // The expiry of all records and a restart also leave no evidence. The new generation
            // keeps the two histories apart, if there are two.
            Continuity::Unknown | Continuity::Continues | Continuity::LeaderBehind => before.end,
        };
        let removed_to = match self.is_compacted(task) {
            true => now.start.max(self.compacted_to(task.of())),
            false => now.start,
        };
        Ok(from..before.end.min(removed_to))
    }

    /// Checks a copy against the log's bounds, and also against its epochs if they can say more.
    fn check_log(
        &self,
        cluster: &mut Cluster,
        task: &Task,
        copy: &Position,
        now: PartitionOffsets,
    ) -> Outcome<Continuity> {
        let mut log = self.evidence(task, copy, now);
        let needs_epochs = match check(copy, &log) {
            Continuity::Continues | Continuity::LeaderBehind => false,
            Continuity::Diverged { .. } => log.start < copy.end,
            Continuity::Gap(_) | Continuity::Unknown => copy.start < copy.end,
        };
        if needs_epochs && copy.epoch().is_some() {
            let leader = leader_of(cluster, task)?;
            log.epochs = cluster.end_of_epoch(leader, &task.at(), copy)?;
        }
        Ok(check(copy, &log))
    }

    /// Returns the generation in which a partition continues.
    fn generation(
        &mut self,
        cluster: &mut Cluster,
        catalog: &Catalog,
        task: &Task,
        compared: Copied,
        before: PartitionOffsets,
        now: PartitionOffsets,
    ) -> Outcome<u32> {
        let next = compared.generation.saturating_add(1);
        for copy in self.uncompared(task, &compared, before) {
            match self.check_log(cluster, task, &copy, now)? {
                Continuity::Continues => {}
                Continuity::LeaderBehind => {
                    return Err(unfinished(task, "its leader is behind the archive"));
                }
                Continuity::Gap(offsets) if offsets.start == copy.end => {}
                Continuity::Gap(_) if is_hole(catalog, task, compared.generation, copy.end)? => {
                    self.in_doubt.insert(task.of());
                }
                Continuity::Gap(_) | Continuity::Diverged { .. } | Continuity::Unknown => {
                    return Ok(next);
                }
            }
        }
        match compared.error {
            None => Ok(compared.generation),
            Some(it) if it.reason == Reason::LogTruncatedBelowArchive => Ok(next),
            // A lost object of a tier must not keep the newer records from being backed up.
            Some(it) if it.reason == Reason::SourceBatchCorrupt => Ok(compared.generation),
            Some(error) => Err(error),
        }
    }

    /// Returns the ends of the last backup and of the newest object, if no comparison of batches
    /// has shown that the log continues there.
    fn uncompared(
        &self,
        task: &Task,
        compared: &Copied,
        before: PartitionOffsets,
    ) -> Vec<Position> {
        let bounds = &self.bounds[&task.of()];
        let is_same_generation = compared.generation == before.generation;
        let backup = position(before);
        let newest = compared.last_batch.map(|batch| Position {
            start: Offset(if is_same_generation { before.start } else { 0 }),
            end: batch.last_offset().next(),
            last_epoch: Some(batch.leader_epoch),
            ..backup
        });
        // If the log still has the backup's last batch, the writer of the next object compared it.
        let is_backup_in_doubt = is_same_generation
            && bounds.log_start.max(bounds.compacted_to) >= before.end
            && newest.is_none_or(|newest| newest.end != backup.end);
        let error = compared.error.as_ref();
        let is_newest_in_doubt = !compared.has_last_batch
            && error.is_none_or(|error| error.reason == Reason::SourceBatchCorrupt);
        let backup = is_backup_in_doubt.then_some(backup);
        Vec::from_iter(
            backup
                .into_iter()
                .chain(newest.filter(|_| is_newest_in_doubt)),
        )
    }

    fn evidence(&self, task: &Task, copy: &Position, now: PartitionOffsets) -> Evidence {
        Evidence {
            leader_epoch: self.latest_epoch(task.of(), now).map(LeaderEpoch),
            // Only a replica that is newer than a compaction has wrong epochs there. To distrust
            // them all would copy a compacted log again after most elections.
            compacted_to: Offset::ZERO,
            ..self.bounds[&task.of()].evidence(copy.end)
        }
    }

    /// Leaves out the topics whose objects may be of a log that was truncated after the backup
    /// time. Call it when the copy is complete.
    pub(crate) fn confirm_logs(&mut self, cluster: &mut Cluster) -> Outcome {
        let epochs = leader_epochs(&cluster.metadata(None, false)?.topics);
        let marks = self.manifest.partition_offsets();
        let backoff = Backoff::within(NEW_LEADER_WAIT);
        for task in self.tasks.clone() {
            let of = task.of();
            let topic_id = task.topic_id;
            let now = epochs.get(&of).copied();
            if marks[&of].leader_epoch == now
                || !self.tasks.iter().any(|one| one.topic_id == topic_id)
            {
                continue;
            }
            let end_epoch = self.end_epochs.get(&of).copied().map(LeaderEpoch);
            let copy = Position {
                checked_in: self.bounds[&of].last_epoch.or(end_epoch),
                ..position(marks[&of])
            };
            let ask = || ask_leader(cluster, &task, &copy);
            // A deleted topic has no log to ask, and no later backup could replace this one.
            let log = now.map(|_| backoff.clone().retry(|_| true, ask));
            let confirmed = log.map(|log| confirm(&task, &copy, &log?));
            if let Some(Err(error)) = confirmed {
                self.fail(topic_id, error);
            } else if let Some(base) = self.bases.get_mut(&of) {
                // The new leader may have compacted less.
                (base.window_offset, base.purged_below, base.forced_to) = (0, 0, 0);
            } else if self.renewed.contains_key(&of) {
                let why = "its leader changed while it was copied again";
                self.fail(topic_id, unfinished(&task, why));
            }
        }
        Ok(())
    }
}

fn position(backup: PartitionOffsets) -> Position {
    Position {
        start: Offset(backup.start),
        end: Offset(backup.end),
        last_epoch: None,
        checked_in: backup.leader_epoch.map(LeaderEpoch),
    }
}

fn leader_of(cluster: &mut Cluster, task: &Task) -> Outcome<i32> {
    let leaders = cluster.leaders(&BTreeSet::from([task.topic.clone()]))?;
    let leader = leaders.get(&task.at()).copied();
    leader.ok_or_else(|| unfinished(task, "the partition has no leader"))
}

/// Asks a new leader for the evidence about a copy. The end of an epoch also shows a log that is
/// too short, so the log's own end is not needed.
fn ask_leader(cluster: &mut Cluster, task: &Task, copy: &Position) -> Outcome<Evidence> {
    let leader = leader_of(cluster, task)?;
    let epochs = cluster.end_of_epoch(leader, &task.at(), copy)?;
    let leaders = [(task.at(), leader)].into();
    let starts = cluster.list_offsets_at(&leaders, &[task.at()].into(), EARLIEST)?;
    let start = starts.get(&task.at()).copied();
    let start = start.ok_or_else(|| unfinished(task, "the partition has no leader"))?;
    Ok(Evidence {
        start: Offset(start),
        high_watermark: Offset(i64::MAX),
        end: Offset(i64::MAX),
        epochs,
        ..Evidence::default()
    })
}

/// Fails unless the log still has the records that it had at the backup time.
fn confirm(task: &Task, copy: &Position, log: &Evidence) -> Outcome {
    match check(copy, log) {
        Continuity::Continues => Ok(()),
        // The offsets after the backup's end are not part of it.
        Continuity::Gap(offsets) if offsets.start == copy.end => Ok(()),
        Continuity::Diverged { .. } => Err(diverged(task, "records were lost during the copy")),
        Continuity::Gap(_) | Continuity::LeaderBehind | Continuity::Unknown => {
            let why = "its leader changed during the copy, and a truncation cannot be ruled out";
            Err(unfinished(task, why))
        }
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

/// Returns whether no object has `offset`, which the log has dropped. That hole separates the
/// histories, and the times from the last backup to the deletion need it.
fn is_hole(catalog: &Catalog, task: &Task, generation: u32, offset: Offset) -> Outcome<bool> {
    let names = catalog.names(task.of(), Some((generation, offset.0)))?;
    let mut objects = names.iter().filter(|name| name.kind != Kind::Removed);
    Ok(!objects.any(|name| name.offsets.contains(&offset.0)))
}

#[cfg(test)]
mod tests {
    use ottla_state::query::Bounds;

    use super::*;
    use crate::backup::goal::marks;
    use crate::format::Topic;

    #[test]
    fn a_backup_by_command_learns_of_an_unsafe_election_from_the_leader() {
        let of = (TopicId::default(), 0);
        for (backup_epoch, of_leader, known, expected) in [
            (None, Some(2), None, true),
            (Some(0), Some(2), None, true),
            (Some(0), None, Some(2), true),
            (Some(2), Some(2), None, false),
            (None, None, None, false),
        ] {
            let bounds = Bounds {
                unsafe_epoch: of_leader.map(LeaderEpoch),
                ..Bounds::default()
            };
            let before = PartitionOffsets {
                leader_epoch: backup_epoch,
                ..PartitionOffsets::default()
            };
            let mut goal = Goal::default();
            goal.bounds.insert(of, bounds);
            assert_eq!(goal.note_unsafe_election(of, before, known), expected);
            assert_eq!(goal.in_doubt.contains(&of), expected);
        }
    }

    #[test]
    fn an_election_while_the_bounds_are_read_puts_the_last_backup_in_doubt() {
        let task = Task {
            topic: "t".to_owned(),
            topic_id: TopicId::default(),
            partition: 0,
            replica: None,
            end: 30,
        };
        let before = PartitionOffsets {
            start: 5,
            end: 10,
            leader_epoch: Some(0),
            ..PartitionOffsets::default()
        };
        let last = BTreeMap::from([(task.of(), before)]);
        // The metadata had epoch 0 before the bounds were read, and `end_epoch` after that.
        for (last_epoch, end_epoch, doubt_from) in [(0, 0, 10), (2, 2, 5), (2, 0, 5), (0, 2, 5)] {
            let bounds = Bounds {
                log_start: 20,
                high_watermark: 30,
                log_end: 30,
                last_epoch: Some(LeaderEpoch(last_epoch)),
                ..Bounds::default()
            };
            let now = marks(&bounds, Some(0));
            assert_eq!(now.leader_epoch, Some(last_epoch));
            let mut goal = Goal::default();
            goal.bounds.insert(task.of(), bounds);
            goal.end_epochs.insert(task.of(), end_epoch);
            goal.manifest.topics.push(Topic {
                id: task.topic_id,
                name: task.topic.clone(),
                since_ms: 0,
                until_ms: 0,
                partitions: vec![now],
            });
            let is_checked = goal.with_new_epoch(&last).contains(&task.of());
            assert_eq!(is_checked, doubt_from < before.end);
            let copy = position(before);
            let found = check(&copy, &goal.evidence(&task, &copy, now));
            assert_eq!(found, Continuity::Gap(Offset(doubt_from)..Offset(20)));
        }
    }
}
