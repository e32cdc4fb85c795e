//! Finds a cut of one topic in an archive, and what the archive lacks of its state.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_state::archive::{ArchivedCut, Lack};
use ottla_state::partition::commits;
use ottla_state::question::Basis;
use ottla_state::topic::torn;
use ottla_state::{At, Cut, Offsets, Refusal, StateError, time_text};

use super::backups::{Backups, deletion, marks};
use super::log::{Log, among};
use super::reading::layout;
use super::{Archived, Watch, created_ms, failed, time_of};
use crate::catalog::{Cause, Hole, Part};
use crate::format::Topic;

pub(super) struct Cutter<'a> {
    archived: &'a Archived,
    pub(super) backups: Backups<'a>,
    watch: Watch<'a>,
}

pub(super) struct Found {
    /// In the backup that is read.
    pub(super) topic: Topic,
    pub(super) cut: ArchivedCut,
    pub(super) flaws: Vec<Flaw>,
}

pub(super) struct Flaw {
    pub(super) partition: i32,
    pub(super) offsets: Range<i64>,
    /// Of compaction: states from then on do not need what it took.
    pub(super) until_ms: Option<i64>,
    pub(super) why: String,
}

impl<'a> Cutter<'a> {
    pub(super) fn new(archived: &'a Archived, last: &'a Topic, watch: Watch<'a>) -> Cutter<'a> {
        Cutter {
            archived,
            backups: Backups {
                catalog: &archived.shelf.catalog,
                last,
            },
            watch,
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
        self.archived.shelf.forget_listings();
        match window {
            Ok(window) => StateError::NotArchived {
                topic: self.backups.last.name.clone(),
                lack: Box::new(Lack { why, window }),
            },
            Err(error) => error,
        }
    }

    pub(super) fn check_time(&self, time_ms: i64) -> Result<(), StateError> {
        let why = match self.backups.last {
            topic if time_ms < created_ms(topic) => "before the topic was created",
            topic if time_ms > topic.until_ms => "after the topic's last backup",
            _ => return Ok(()),
        };
        Err(self.refuse(format!("{} lies {why}", time_text(time_ms))))
    }

    pub(super) fn in_log<T>(
        &self,
        topic: &Topic,
        partition: i32,
        work: impl FnOnce(&Log<'_>) -> Result<T, Refusal>,
    ) -> Result<T, StateError> {
        let log = Log::new(&self.archived.shelf, topic, partition, self.watch);
        work(&log).map_err(|refusal| log.error(topic, refusal))
    }

    pub(super) fn by_time(&self, time_ms: i64) -> Result<Found, StateError> {
        let (topic, others) = self.backups.reaching(time_ms).map_err(failed)?;
        let mut cut = ArchivedCut {
            time_ms: Some(time_ms),
            ..ArchivedCut::default()
        };
        let mut reaches = Vec::new();
        for (partition, edge) in (0..).zip(self.backups.deletions(&topic, time_ms).map_err(failed)?)
        {
            let (end, by_timestamps) = self.in_log(&topic, partition, |log| {
                let Range { start, end } = log.untimed_at(time_ms)?;
                reaches.push(end);
                log.choose(time_ms, &(start.max(edge.cut.0)..end))
            })?;
            cut.bases.push(basis(&topic, partition, edge.below.0, end));
            cut.by_timestamps |= by_timestamps;
        }
        // A topic that this backup left out may be in a later one.
        let later = self
            .archived
            .topics
            .iter()
            .filter(|one| one.until_ms >= time_ms);
        self.judge(topic, later.chain(&others), cut, &reaches)
    }

    fn by_offsets(&self, Cut(ends): &Cut) -> Result<Found, StateError> {
        let Some(topic) = self.reaching_offsets(ends)? else {
            return Err(self.refuse("the offsets lie beyond the topic's last backup".to_owned()));
        };
        let count = topic.partitions.len();
        if ends.len() < count {
            return Err(StateError::Partitions {
                named: ends.len(),
                count,
            });
        }
        let mut bases = Vec::new();
        for (partition, &end) in (0..).zip(&ends[..count]) {
            let counts = |one: &Topic| deletion(one, partition).cut.0 <= end;
            let [last, _] = self.backups.split(counts).map_err(failed)?;
            let start = last.map_or(0, |last| deletion(&last, partition).below.0);
            bases.push(basis(&topic, partition, start, end));
        }
        let cut = ArchivedCut {
            bases,
            ..ArchivedCut::default()
        };
        self.judge(topic, [], cut, ends)
    }

    /// What a backup has from after its own time does not count: of a commit there, it may lack the
    /// markers in other partitions.
    fn reaching_offsets(&self, ends: &[i64]) -> Result<Option<Topic>, StateError> {
        let is_short = |one: &Topic| (0..).zip(ends).any(|(at, end)| marks(one, at).end < *end);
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

    /// Notes torn transactions. The flaw: a commit just below the cut may have had a marker beyond
    /// it, in an object that is lost.
    fn tear<'t>(
        &self,
        topic: &Topic,
        others: impl IntoIterator<Item = &'t Topic>,
        cut: &mut ArchivedCut,
    ) -> Result<Option<Flaw>, StateError> {
        let skew_ms = |one: &Topic| {
            one.partitions
                .iter()
                .filter_map(|one| one.marker_skew_ms)
                .max()
        };
        if skew_ms(topic).is_none() {
            return Ok(None);
        }
        let mut brokers = self.archived.brokers().watched_by(|_, _| (self.watch)(0));
        brokers.topics = BTreeMap::from_iter(others.into_iter().map(|one| (one.id, one)));
        brokers.topics.insert(topic.id, topic);
        torn::find(&mut brokers, &layout(topic), cut.time_ms, &mut cut.bases)?;
        if !brokers.met_damage {
            return Ok(None);
        }
        let most_ms = brokers
            .topics
            .values()
            .copied()
            .filter_map(skew_ms)
            .max()
            .unwrap_or(0);
        let near = |ms: i64| ms.saturating_sub(most_ms)..=ms.saturating_add(most_ms);
        let stamps = cut.time_ms.map_or(0..=i64::MAX, near);
        for (partition, basis) in (0..).zip(&cut.bases) {
            let markers = self.in_log(topic, partition, |log| commits(log, &stamps))?;
            if markers
                .iter()
                .any(|(_, offset)| (basis.start..basis.end).contains(offset))
            {
                // The topic of that object may be hidden from who asks.
                let why = "a commit may have been under way, and an object of that time is lost";
                return Ok(Some(Flaw {
                    partition,
                    offsets: 0..0,
                    until_ms: None,
                    why: why.to_owned(),
                }));
            }
        }
        Ok(None)
    }

    /// Notes torn transactions and flaws. `reaches`: how far the true cut may lie at most.
    fn judge<'t>(
        &self,
        topic: Topic,
        others: impl IntoIterator<Item = &'t Topic>,
        mut cut: ArchivedCut,
        reaches: &[i64],
    ) -> Result<Found, StateError> {
        let doubt = self.tear(&topic, others, &mut cut)?;
        let mut flaws = Vec::new();
        for ((partition, basis), reach) in (0..).zip(&cut.bases).zip(reaches) {
            let find = |log: &Log<'_>| flaws_of(log, partition, basis, *reach, cut.time_ms);
            let (its_flaws, complete_from) = self.in_log(&topic, partition, find)?;
            flaws.extend(its_flaws);
            cut.complete_from.0.push(complete_from);
        }
        flaws.extend(doubt);
        Ok(Found { topic, cut, flaws })
    }
}

fn basis(topic: &Topic, partition: i32, start: i64, end: i64) -> Basis {
    Basis {
        start: start.min(end),
        end,
        epoch: marks(topic, partition).generation.cast_signed(),
        torn: Offsets::default(),
        partition_count: topic.partitions.len() as i32,
    }
}

/// With the offset from which on no record of the cut was removed.
fn flaws_of(
    log: &Log<'_>,
    partition: i32,
    basis: &Basis,
    reach: i64,
    time_ms: Option<i64>,
) -> Result<(Vec<Flaw>, i64), Refusal> {
    let mut complete_from = basis.start;
    let (mut flaws, mut compacted) = (Vec::new(), None::<(Range<i64>, Option<i64>)>);
    for part in among(&log.parts()?, &(basis.start..reach)) {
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
                until_ms: None,
            });
            continue;
        };
        for (offsets, edge) in &summary.compacted {
            if offsets.start >= reach || offsets.end <= basis.start {
                continue;
            }
            complete_from = offsets.end;
            let is_early = basis.whole_to() < edge.cut.0
                || time_ms.is_some_and(|time_ms| Some(time_ms) < edge.time_ms);
            if is_early {
                let (all, until_ms) = compacted.get_or_insert_with(|| (offsets.clone(), None));
                (all.end, *until_ms) = (offsets.end, edge.time_ms.max(*until_ms));
            }
        }
    }
    flaws.extend(compacted.map(|(offsets, until_ms)| {
        let (first, last) = (offsets.start, offsets.end - 1);
        let mut why = format!("offsets {first} to {last} were compacted before they were archived");
        why.extend(until_ms.map(|ms| format!(", which spoils cuts before {}", time_text(ms))));
        Flaw {
            partition,
            offsets,
            until_ms,
            why,
        }
    }));
    Ok((flaws, complete_from))
}
