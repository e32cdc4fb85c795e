//! The sets of records that the replay of a period needs, and the gaps among them.

use ottla_client::error::Outcome;
use ottla_state::topic::{Committed, ResolvedCut, State};
use ottla_state::{At, Brokers, Offsets, StateError};

use super::gaps::Losses;
use super::period::Period;
use super::source::Source;

/// Sets of records, each by partition.
pub(super) struct Records {
    pub(super) source: Source,
    /// The latest state, with the keys that have expired since the period began.
    pub(super) latest: State,
    /// The records below these offsets have expired.
    pub(super) log_starts: Vec<i64>,
    /// The records whose transactions are open at the end of the period.
    pub(super) open_at_end: Vec<Offsets>,
    /// The offsets since the period began that may have an aborted record.
    pub(super) uncommitted: Vec<Offsets>,
    pub(super) of_period: Vec<Offsets>,
    /// The records with which keys entered the period, as far as the keys were written since.
    pub(super) initial: Vec<Offsets>,
    /// The initial records, and all that were committed since.
    pub(super) replayed: Vec<Offsets>,
    pub(super) losses: Vec<Losses>,
}

/// The records that were committed after some offsets, and the holes among them.
struct Since {
    records: Vec<Offsets>,
    holes: Vec<Offsets>,
    /// The offsets from which the next cut is read.
    next: Vec<i64>,
}

impl Since {
    fn new(mut first: Vec<i64>, partitions: usize) -> Since {
        first.resize(partitions, 0);
        Since {
            records: vec![Offsets::default(); partitions],
            holes: vec![Offsets::default(); partitions],
            next: first,
        }
    }

    /// Adds the records up to a later cut.
    fn extend(&mut self, brokers: &mut dyn Brokers, cut: &ResolvedCut) -> Result<(), StateError> {
        let all = cut.committed(brokers, &self.next)?.into_iter();
        for (at, (committed, basis)) in all.zip(cut.bases()).enumerate().take(self.next.len()) {
            let next = &mut self.next[at];
            if *next < basis.end {
                self.holes[at] |= &committed.holes(*next..basis.end);
                *next = committed.undecided.first().unwrap_or(basis.end);
            }
            self.records[at] |= &committed.records;
            self.holes[at] = &self.holes[at] - &self.records[at];
        }
        Ok(())
    }
}

/// Returns those of the `records` that are committed at a cut.
fn decided(records: &Offsets, cut: &ResolvedCut, at: usize, all: &[Committed]) -> Offsets {
    // The topic may have gained partitions.
    match cut.bases().get(at).zip(all.get(at)) {
        Some((basis, committed)) => &records.clone().below(basis.end) - &committed.undecided,
        None => Offsets::default(),
    }
}

impl Records {
    pub(super) fn find(
        brokers: &mut dyn Brokers,
        period: &Period,
        prefix: &[u8],
    ) -> Outcome<Records> {
        let from = &period.from;
        let is_exact = period.is_in_window();
        let before = from.state(brokers, prefix)?;
        let first = before.resume().0;
        let now = ResolvedCut::at(brokers, &from.topic, &At::Latest)?;
        if now.topic_id != from.topic_id {
            return Err(StateError::UnknownTopic(now.topic).into());
        }
        let readable_from = now.readable_from(brokers)?;
        let since_start = |cut: &ResolvedCut| match cut.with_starts_of(from) {
            cut if is_exact => cut,
            cut if cut.is_archived => cut.with_gaps(&[]),
            cut => cut.with_gaps(&readable_from),
        };
        let to = since_start(&period.to);
        let at_end = to.committed(brokers, &first)?;
        let latest = since_start(&now).state(brokers, prefix)?;
        let partitions = now.bases().len();
        let mut since = Since::new(first.clone(), partitions);
        since.extend(brokers, &latest.cut)?;
        let mut archived = Vec::from_iter(from.is_archived.then(|| from.clone()));
        if from.is_archived && since.holes.iter().any(|it| !it.is_empty()) {
            since = Since::new(first.clone(), partitions);
            let last = ResolvedCut::last_archived(brokers, &from.topic).map(|it| since_start(&it));
            for cut in [to.is_archived.then(|| to.clone()), last.ok()] {
                // Without this cut, the keys that need its records are unknown.
                archived.extend(cut.filter(|cut| since.extend(brokers, cut).is_ok()));
            }
            since.extend(brokers, &latest.cut)?;
        }
        // This comes last, because it fails if compaction has passed the cut in the meantime.
        let at_start = from.committed(brokers, &first)?;
        let mut records = Records {
            log_starts: now.bases().iter().map(|basis| basis.start).collect(),
            source: Source {
                archived,
                latest: latest.cut.clone(),
            },
            latest,
            open_at_end: at_end.iter().map(|it| it.undecided.clone()).collect(),
            uncommitted: Vec::new(),
            of_period: Vec::new(),
            initial: Vec::new(),
            replayed: Vec::new(),
            losses: Vec::from_iter((0..partitions).map(|_| Losses::default())),
        };
        for (at, committed) in since.records.iter().enumerate() {
            let partition = at as i32;
            let start = records.log_starts[at].max(first.get(at).copied().unwrap_or(0));
            let all = Offsets::of_range(start..now.bases()[at].end.max(start));
            records.uncommitted.push(&all - committed);
            let mut since = committed - &decided(committed, from, at, &at_start);
            let mut initial = Offsets::default();
            if let Some(at_start) = at_start.get(at) {
                initial = before.offsets(partition) - records.latest.offsets(partition);
                // These may hide a record whose transaction was open when the period began.
                initial |= &(before.offsets(partition) & &at_start.records);
                initial |= &(before.tombstones(partition) & &at_start.records);
                if from.is_partial() {
                    // These prove that their keys were absent.
                    initial |= before.tombstones(partition);
                }
            }
            records.of_period.push(decided(&since, &to, at, &at_end));
            since |= &initial;
            records.replayed.push(since);
            records.initial.push(initial);
        }
        records.open_at_end.resize(partitions, Offsets::default());
        if !is_exact {
            records.find_losses(brokers, period, &first, since.holes)?;
        }
        Ok(records)
    }

    /// `holes` are those from the offsets `first` on.
    fn find_losses(
        &mut self,
        brokers: &mut dyn Brokers,
        Period { from, to, .. }: &Period,
        first: &[i64],
        holes: Vec<Offsets>,
    ) -> Outcome {
        let starts = Vec::from_iter(from.bases().iter().map(|basis| basis.start));
        let earlier = match from.is_archived {
            true => Vec::new(),
            false => from.committed(brokers, &starts)?,
        };
        // The bounds come last, because they advance before records are removed.
        let latest = &self.latest.cut;
        let positions = latest.positions(brokers, &latest.offsets().0)?;
        let end_of = |cut: &ResolvedCut, at: usize| cut.bases().get(at).map_or(0, |it| it.end);
        for (at, (mut holes, position)) in holes.into_iter().zip(positions).enumerate() {
            let losses = &mut self.losses[at];
            losses.period = first.get(at).copied().unwrap_or(0)..end_of(to, at);
            if from.is_archived {
                // The archive does not tell what has removed the records that it lacks.
                losses.exact_from = i64::MAX;
                losses.holes = holes;
                continue;
            }
            let kept = position.bounds.kept();
            if let Some(earlier) = earlier.get(at) {
                holes |= &earlier.holes(starts[at]..losses.period.start);
            }
            losses.holes = holes.from(kept.readable_from).below(kept.exact_from);
            losses.exact_from = kept.exact_from;
            let start = end_of(from, at);
            losses.lacks_start = position.bounds.has_expired_since(from.time_ms, start);
            losses.lacks_first_writes = losses.lacks_start && start <= kept.readable_from;
        }
        Ok(())
    }

    /// Returns the records whose transactions are open in the latest state.
    pub(super) fn undecided(&self) -> Vec<Offsets> {
        let partitions = 0..self.log_starts.len() as i32;
        partitions
            .map(|it| self.latest.undecided(it).clone())
            .collect()
    }
}
