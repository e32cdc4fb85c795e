//! Finds a cut of one topic in an archive, and determines which records of its state the archive
//! lacks.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_state::archive::{ArchivedCut, MissingCut};
use ottla_state::query::Basis;
use ottla_state::topic::{foreign, torn};
use ottla_state::{At, Cut, Refusal, StateError, time_text};
use ottla_state_engine::partition::{commits, cut_by_stamps};

use super::backups::{Backups, deletion};
use super::log::{Log, among};
use super::reading::{ArchiveReader, layout};
use super::{Archived, Checked, Watch, failed, time_of};
use crate::catalog::{Cause, Hole, Part};
use crate::format::{PartitionOffsets, Topic};

pub(super) struct CutFinder<'a> {
    archived: &'a Archived,
    pub(super) backups: Backups<'a>,
    watch: Watch<'a>,
    /// For each partition, the objects that need no check. A read checks all of them.
    pub(super) checked: &'a [Checked],
}

pub(super) struct FoundCut {
    /// The topic as recorded by the backup that is read.
    pub(super) topic: Topic,
    pub(super) cut: ArchivedCut,
    pub(super) flaws: Vec<Flaw>,
}

pub(super) struct Flaw {
    pub(super) partition: i32,
    pub(super) offsets: Range<i64>,
    pub(super) is_compacted: bool,
    /// For a flaw caused by compaction: states from this time on do not need the removed records.
    pub(super) until_ms: Option<i64>,
    /// For a log that may have been truncated: the times of the backups before and after.
    pub(super) between_ms: Option<(i64, i64)>,
    pub(super) why: String,
}

impl<'a> CutFinder<'a> {
    pub(super) fn new(archived: &'a Archived, last: &'a Topic, watch: Watch<'a>) -> CutFinder<'a> {
        CutFinder {
            archived,
            backups: Backups {
                catalog: &archived.cache.catalog,
                last,
            },
            watch,
            checked: &[],
        }
    }

    pub(super) fn exact(&self, at: &At) -> Result<ArchivedCut, StateError> {
        let found = match at {
            At::Offsets(cut) => self.by_offsets(cut)?,
            _ => {
                let time_ms = time_of(at).unwrap_or(self.backups.last.until_ms);
                self.check_time(time_ms)?;
                self.by_time(time_ms)?
            }
        };
        match found.flaws.first() {
            None => Ok(found.cut),
            Some(flaw) => {
                Err(self.refuse(format!("in partition {}, {}", flaw.partition, flaw.why)))
            }
        }
    }

    pub(super) fn refuse(&self, why: String) -> StateError {
        let window = self.window();
        self.archived.cache.forget_listings();
        match window {
            Ok(window) => StateError::NotArchived {
                topic: self.backups.last.name.clone(),
                lack: Box::new(MissingCut { why, window }),
            },
            Err(error) => error,
        }
    }

    pub(super) fn check_time(&self, time_ms: i64) -> Result<(), StateError> {
        let why = match self.backups.last {
            topic if time_ms < topic.created_ms() => "before the topic was created",
            topic if time_ms > topic.until_ms => "after the topic's last backup",
            _ if !self.archived.pruned.keeps(time_ms) => {
                "before the oldest backup that has not been pruned"
            }
            _ => return Ok(()),
        };
        Err(self.refuse(format!("{} is {why}", time_text(time_ms))))
    }

    pub(super) fn oldest_ms(&self) -> i64 {
        let topic = self.backups.last;
        topic
            .created_ms()
            .max(self.archived.pruned.before_ms.min(topic.until_ms))
    }

    pub(super) fn in_log<T>(
        &self,
        topic: &Topic,
        partition: i32,
        work: impl FnOnce(&Log<'_>) -> Result<T, Refusal>,
    ) -> Result<T, StateError> {
        let log = Log::new(&self.archived.cache, topic, partition, self.watch);
        work(&log).map_err(|refusal| log.error(topic, refusal))
    }

    pub(super) fn by_time(&self, time_ms: i64) -> Result<FoundCut, StateError> {
        let (topic, others) = self.backups.reaching(time_ms).map_err(failed)?;
        let (mut cut, mut reaches, is_untimed) = self.as_appended(&topic, time_ms)?;
        // A topic that this backup left out may be included in a later one.
        let all = self.archived.topics.iter();
        let later = all.filter(|one| one.until_ms >= time_ms).chain(&others);
        let mut foreign_ms = None;
        if is_untimed {
            foreign_ms =
                foreign::unambiguous(&mut self.brokers(&topic, later), &layout(&topic), time_ms)?;
        }
        if let Some(found_ms) = foreign_ms {
            (cut, reaches, _) = self.as_appended(&topic, found_ms)?;
            cut.by_timestamps = true;
        }
        let mut doubt = None;
        let cut_ms = foreign_ms.unwrap_or(time_ms);
        for ((partition, basis), reach) in (0..).zip(&mut cut.bases).zip(&mut reaches) {
            let met_damage = self.in_log(&topic, partition, |log| {
                cut_by_stamps(log, basis, cut_ms, foreign_ms.is_some())
                    .map(|()| log.met_damage.get())
            })?;
            *reach = basis.end.max(*reach);
            doubt = doubt.or_else(|| met_damage.then(|| undecided_commit(partition)));
        }
        let truncations = self.truncations(&topic, time_ms)?;
        let mut found = self.check_flaws(topic, cut, &reaches, doubt)?;
        found.flaws.splice(..0, truncations);
        Ok(found)
    }

    /// Returns a flaw for each partition that may have been truncated between the last backup
    /// before `time_ms` and `next`. Nothing records when that happened, or what the log had until
    /// then. Without an election, a new generation is due to compaction, which has its own flaws.
    fn truncations(&self, next: &Topic, time_ms: i64) -> Result<Vec<Flaw>, StateError> {
        let is_original = |it: &PartitionOffsets| it.generation == 0 && it.leader_epoch <= Some(0);
        if time_ms >= next.until_ms || next.partitions.iter().all(is_original) {
            return Ok(Vec::new());
        }
        let catalog = self.backups.catalog;
        let earlier = catalog.last_intact(next.until_ms - 1).map_err(failed)?;
        // `next` has begun no generation if it ran at the same time as the backup that found this.
        let has_diverged = earlier.diverged.contains(&next.id);
        let last = earlier.topics.into_iter().find(|one| one.id == next.id);
        let to = time_text(next.until_ms);
        let when = match &last {
            Some(last) => format!(
                "between its backups of {} and {to}",
                time_text(last.until_ms)
            ),
            None => format!("before its first backup of {to}"),
        };
        let last = last.unwrap_or_default();
        let is_broken = |partition: &i32| {
            let old = last.offsets(*partition);
            let new = next.offsets(*partition);
            let continues = new.base.continues_backup && new.base.replaces_ms == last.until_ms;
            (has_diverged || old.generation != new.generation && !continues)
                && (old.leader_epoch != new.leader_epoch || new.reuses_epoch)
        };
        let flaw = |partition| Flaw {
            partition,
            offsets: 0..0,
            is_compacted: false,
            until_ms: None,
            between_ms: Some((last.until_ms, next.until_ms)),
            why: format!("the log may have been truncated {when}, so choose a backup's own time"),
        };
        let partitions = 0..next.partitions.len() as i32;
        Ok(partitions.filter(is_broken).map(flaw).collect())
    }

    /// Returns the cut of the records appended by `time_ms`, an upper bound for the true cut in
    /// each partition, and whether any append times near the cut are unknown.
    fn as_appended(
        &self,
        topic: &Topic,
        time_ms: i64,
    ) -> Result<(ArchivedCut, Vec<i64>, bool), StateError> {
        let mut cut = ArchivedCut {
            time_ms: Some(time_ms),
            ..ArchivedCut::default()
        };
        let mut reaches = Vec::new();
        let mut is_untimed = false;
        for (partition, bound) in (0..).zip(self.backups.deletions(topic, time_ms).map_err(failed)?)
        {
            let (end, by_timestamps) = self.in_log(topic, partition, |log| {
                let Range { start, end } = log.untimed_at(time_ms)?;
                let untimed = start.max(bound.cut.0)..end;
                reaches.push(end);
                is_untimed |= !untimed.is_empty();
                log.choose(time_ms, &untimed)
            })?;
            cut.bases.push(basis(topic, partition, bound.below.0, end));
            cut.by_timestamps |= by_timestamps;
            cut.may_have_expired |=
                topic.offsets(partition).start > bound.below.0 && end > bound.below.0;
        }
        Ok((cut, reaches, is_untimed))
    }

    fn by_offsets(&self, Cut(ends): &Cut) -> Result<FoundCut, StateError> {
        let Some(topic) = self.reaching_offsets(ends)? else {
            return Err(self.refuse("the offsets are beyond the topic's last backup".to_owned()));
        };
        let count = topic.partitions.len();
        // Partitions that were added later were empty at that cut.
        let mut ends = ends.clone();
        ends.resize(count, 0);
        let mut bases = Vec::new();
        for (partition, &end) in (0..).zip(&ends) {
            let counts = |one: &Topic| deletion(one, partition).cut.0 <= end;
            let [last, _] = self.backups.split(counts).map_err(failed)?;
            // The log start offset of that cut was recorded in a manifest that has been pruned.
            if last.is_none() && self.archived.pruned.before_ms > topic.since_ms {
                let why = "the offsets are before the oldest backup that has not been pruned";
                return Err(self.refuse(why.to_owned()));
            }
            let start = last.map_or(0, |last| deletion(&last, partition).below.0);
            bases.push(basis(&topic, partition, start, end));
        }
        let doubt = self.tear(&topic, &mut bases)?;
        let cut = ArchivedCut {
            bases,
            ..ArchivedCut::default()
        };
        self.check_flaws(topic, cut, &ends, doubt)
    }

    /// Returns the first backup that covers the offsets. Records that a backup contains from after
    /// its own time do not count: for a commit among them, the backup may lack the markers in other
    /// partitions.
    fn reaching_offsets(&self, ends: &[i64]) -> Result<Option<Topic>, StateError> {
        let is_short = |one: &Topic| (0..).zip(ends).any(|(at, end)| one.offsets(at).end < *end);
        let [_, Some(first)] = self.backups.split(is_short).map_err(failed)? else {
            return Ok(None);
        };
        for (partition, end) in (0..).zip(ends) {
            if self
                .in_log(&first, partition, |log| log.untimed_at(first.until_ms))?
                .end
                < *end
            {
                let sides = self.backups.split(|one| one.until_ms <= first.until_ms);
                return sides.map(|[_, next]| next).map_err(failed);
            }
        }
        Ok(Some(first))
    }

    fn brokers<'t>(
        &'t self,
        topic: &'t Topic,
        others: impl IntoIterator<Item = &'t Topic>,
    ) -> ArchiveReader<'t> {
        let mut brokers = self.archived.brokers().watched_by(|_, _| (self.watch)(0));
        brokers.topics = BTreeMap::from_iter(others.into_iter().map(|one| (one.id, one)));
        brokers.topics.insert(topic.id, topic);
        brokers
    }

    /// Records in `bases` the transactions that a cut by offsets splits. Returns a flaw if a commit
    /// below the cut may have had a marker beyond the cut in a lost object.
    fn tear(&self, topic: &Topic, bases: &mut [Basis]) -> Result<Option<Flaw>, StateError> {
        if topic
            .partitions
            .iter()
            .all(|one| one.marker_skew_ms.is_none())
        {
            return Ok(None);
        }
        let mut brokers = self.brokers(topic, []);
        torn::find(&mut brokers, &layout(topic), None, bases)?;
        if !brokers.met_damage {
            return Ok(None);
        }
        for (partition, basis) in (0..).zip(&*bases) {
            let markers = self.in_log(topic, partition, |log| commits(log, &(0..=i64::MAX)))?;
            let offsets = basis.start..basis.end;
            if markers.iter().any(|(_, offset)| offsets.contains(offset)) {
                return Ok(Some(undecided_commit(partition)));
            }
        }
        Ok(None)
    }

    /// Collects the ranges of records that the cut needs and the archive lacks. `reaches` has the
    /// upper bound of the true cut in each partition.
    fn check_flaws(
        &self,
        topic: Topic,
        mut cut: ArchivedCut,
        reaches: &[i64],
        doubt: Option<Flaw>,
    ) -> Result<FoundCut, StateError> {
        let mut flaws = Vec::new();
        for ((partition, basis), reach) in (0..).zip(&cut.bases).zip(reaches) {
            let end = topic.offsets(partition).end;
            let from = match self.checked.get(partition as usize) {
                Some(checked) if checked.cut.min(end) <= basis.whole_to() => checked.below,
                _ => 0,
            };
            let within = basis.start.max(from)..*reach;
            let find = |log: &Log<'_>| {
                let mut within = within.clone();
                // A backup does not read the heads of a whole tier that it has inherited.
                if !self.checked.is_empty() {
                    within.start = within.start.max(inherited_end(log)?.min(within.end));
                }
                flaws_of(log, partition, basis, &within, cut.time_ms)
            };
            let (its_flaws, complete_from) = self.in_log(&topic, partition, find)?;
            flaws.extend(its_flaws);
            cut.complete_from.0.push(complete_from);
        }
        flaws.extend(doubt);
        Ok(FoundCut { topic, cut, flaws })
    }
}

fn basis(topic: &Topic, partition: i32, start: i64, end: i64) -> Basis {
    Basis {
        start: start.min(end),
        end,
        epoch: topic.offsets(partition).generation.cast_signed(),
        partition_count: topic.partitions.len() as i32,
        ..Basis::default()
    }
}

fn undecided_commit(partition: i32) -> Flaw {
    Flaw {
        partition,
        offsets: 0..0,
        is_compacted: false,
        until_ms: None,
        between_ms: None,
        why: "a commit may have been in progress, and an object from that time is lost".to_owned(),
    }
}

fn inherited_end(log: &Log<'_>) -> Result<i64, Refusal> {
    let generation = log.marks.generation;
    let is_inherited =
        |part: &&Part| matches!(part, Part::Object(it) if it.name.generation != generation);
    let parts = log.parts()?;
    let last = parts.iter().rfind(is_inherited);
    Ok(last.map_or(0, |part| part.offsets().end))
}

/// Returns the ranges `within` that the partition's cut needs and the archive lacks, and the offset
/// from which no record of the cut has been removed.
fn flaws_of(
    log: &Log<'_>,
    partition: i32,
    basis: &Basis,
    within: &Range<i64>,
    time_ms: Option<i64>,
) -> Result<(Vec<Flaw>, i64), Refusal> {
    let mut complete_from = basis.start;
    let mut flaws = Vec::new();
    let mut compacted = None::<(Range<i64>, Option<i64>)>;
    let mut is_skipped = true;
    for part in among(&log.parts()?, within) {
        let Some(summary) = log.summary(part)? else {
            let hole = match part {
                Part::Hole(hole) => hole.clone(),
                Part::Object(one) => Hole {
                    offsets: one.offsets.clone(),
                    cause: Cause::Damaged,
                },
            };
            flaws.push(Flaw {
                partition,
                why: hole.to_string(),
                offsets: hole.offsets,
                is_compacted: false,
                until_ms: None,
                between_ms: None,
            });
            continue;
        };
        for (offsets, bound) in &summary.compacted {
            if offsets.start >= within.end || offsets.end <= basis.start {
                continue;
            }
            complete_from = offsets.end;
            // A mirror that is behind has not reached the cut of its source's compaction. As on its
            // leader, the state at the backup's own time is what the log had then. After a
            // promotion, other records reach that offset, perhaps only while the backup runs. The
            // time of a log's own compaction is never before the append time of its cut.
            let end_then = match bound.time_ms {
                Some(_) => basis.plain_end.unwrap_or(basis.end),
                None => log.marks.end,
            };
            let is_behind = bound.cut.0 > end_then && time_ms == Some(log.until_ms);
            let is_early = (basis.whole_to() < bound.cut.0 && !is_behind)
                || time_ms.is_some_and(|time_ms| Some(time_ms) < bound.time_ms);
            if is_early {
                let (all, until_ms) = compacted.get_or_insert_with(|| (offsets.clone(), None));
                all.end = offsets.end;
                is_skipped &= summary.skipped.contains(offsets);
                *until_ms = bound.time_ms.max(*until_ms);
            }
        }
    }
    flaws.extend(compacted.map(|(offsets, until_ms)| {
        let first = offsets.start;
        let last = offsets.end - 1;
        let mut why = match is_skipped {
            true => format!("a repair skipped lost records among offsets {first} to {last}"),
            false => format!("offsets {first} to {last} were compacted before they were archived"),
        };
        why.extend(until_ms.map(|ms| format!(", so cuts before {} are not exact", time_text(ms))));
        Flaw {
            partition,
            offsets,
            is_compacted: true,
            until_ms,
            between_ms: None,
            why,
        }
    }));
    Ok((flaws, complete_from))
}

#[cfg(test)]
mod tests {
    use ottla_store::Store;

    use super::*;
    use crate::catalog::Catalog;
    use crate::format::Manifest;

    fn backup(time_ms: i64, epoch: i32) -> Manifest {
        let topic = Topic {
            name: "t".to_owned(),
            since_ms: 1000,
            until_ms: time_ms,
            partitions: vec![PartitionOffsets {
                leader_epoch: Some(epoch),
                ..PartitionOffsets::default()
            }],
            ..Topic::default()
        };
        Manifest {
            time_ms,
            topics: vec![topic],
            ..Manifest::default()
        }
    }

    #[test]
    fn a_truncation_that_only_a_concurrent_backup_has_found_refuses_the_times_around_it() {
        for has_diverged in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let store = Store::open(directory.path().to_str().unwrap(), &[]).unwrap();
            let catalog = Catalog::open_for(store, "cluster").unwrap();
            catalog.publish(backup(1000, 0)).unwrap();
            catalog.publish(backup(3000, 2)).unwrap();
            let next = backup(3000, 2).topics.remove(0);
            let mut slow = Manifest {
                time_ms: 2000,
                ..Manifest::default()
            };
            slow.diverged.extend(has_diverged.then_some(next.id));
            catalog.publish(slow).unwrap();
            let archived = Archived::open(catalog).unwrap();
            let finder = CutFinder::new(&archived, &next, &|_| true);
            for time_ms in [1500, 2000, 2500] {
                let flaws = finder.truncations(&next, time_ms).unwrap();
                let between_ms = flaws.first().and_then(|flaw| flaw.between_ms);
                assert_eq!(between_ms, has_diverged.then_some((1000, 3000)));
            }
            assert!(finder.truncations(&next, 3000).unwrap().is_empty());
        }
    }
}
