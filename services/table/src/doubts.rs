//! The columns that may differ from their source. Each has the offsets of its rows, so that the
//! report ends when the last of those rows is replaced.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_rows::{Cause, Doubt, Doubted, History};
use ottla_state::Offsets;
use serde::{Deserialize, Serialize};

/// Beyond this number, a doubt's ranges also cover rows that it does not concern.
const RANGES_MAX: usize = 256;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Doubts(Vec<Noted>);

#[derive(Clone, Serialize, Deserialize)]
pub struct Noted {
    pub doubt: Doubt,
    /// The newest timestamp of a record that has caused it, or the later time of its commit.
    pub time_ms: i64,
    ranges: BTreeMap<i32, Vec<Range<i64>>>,
}

impl Doubts {
    /// Returns the doubts that `ottla.table.confirmed.ms` does not cover.
    pub fn unconfirmed(&self, confirmed_ms: Option<i64>) -> impl Iterator<Item = &Noted> {
        self.0
            .iter()
            .filter(move |it| Some(it.time_ms) > confirmed_ms)
    }

    /// Returns the doubts that stay with the value in a record's row, with their timestamps.
    pub(crate) fn of_value(&self, column: &str, partition: i32, offset: i64) -> Vec<(Cause, i64)> {
        let own = self.0.iter().filter(|it| {
            *it.doubt.column == *column
                && it.doubt.cause.stays_with_value()
                && it.has(partition, offset)
        });
        own.map(|it| (it.doubt.cause.clone(), it.time_ms)).collect()
    }

    pub(crate) fn note(&mut self, doubt: Doubt, rows: &Doubted) {
        // The other doubts concern all rows up to some offset.
        let is_of_cells = matches!(
            doubt.cause,
            Cause::Unfit | Cause::Unavailable | Cause::Undeclared | Cause::MaybeUnchanged
        );
        let at = self
            .0
            .binary_search_by(|it| it.doubt.cmp(&doubt))
            .unwrap_or_else(|at| {
                self.0.insert(
                    at,
                    Noted {
                        doubt,
                        time_ms: 0,
                        ranges: BTreeMap::new(),
                    },
                );
                at
            });
        let noted = &mut self.0[at];
        noted.time_ms = noted.time_ms.max(rows.time_ms);
        for (partition, offsets) in &rows.offsets {
            let ranges = noted.ranges.entry(*partition).or_default();
            match is_of_cells {
                true => ranges.extend(offsets.iter_from(0).map(|it| it..it + 1)),
                false => {
                    ranges.extend(offsets.first().zip(offsets.last()).map(|it| it.0..it.1 + 1))
                }
            }
        }
        let most = if is_of_cells {
            RANGES_MAX / noted.ranges.len().max(1)
        } else {
            1
        };
        noted
            .ranges
            .values_mut()
            .for_each(|it| join(it, most.max(1)));
    }

    /// Notes a doubt about the whole rows of these records, if there are any.
    pub(crate) fn note_rows(&mut self, cause: Cause, time_ms: i64, records: &[Offsets]) {
        let offsets = BTreeMap::from_iter(
            (0..)
                .zip(records.iter().cloned())
                .filter(|it| !it.1.is_empty()),
        );
        if !offsets.is_empty() {
            self.note(Doubt::of_rows(cause), &Doubted { time_ms, offsets });
        }
    }

    /// Forgets the doubts that a conversion of all records finds again. Rows that are only copied
    /// keep their cells, and so their doubts.
    pub(crate) fn restart(&mut self, copied: &[Offsets]) {
        let lasts = |it: &mut Noted| {
            matches!(
                it.doubt.cause,
                Cause::DeletesMayBeLost | Cause::RegistryChanged | Cause::Retyped
            )
        };
        self.0.retain_mut(|it| lasts(it) || it.narrow_to(copied));
    }

    /// Replaces the doubts that follow from the table's history. `unsent` are the records that
    /// precede its repeated snapshot.
    pub(crate) fn follow(&mut self, history: &History, live: &[Offsets], unsent: &[Offsets]) {
        self.0.retain(|it| !it.doubt.follows_from_history());
        for (cause, time_ms) in history.lasting_doubts() {
            if let Cause::NoKey
            | Cause::NoPrimaryKey
            | Cause::InsertBeforeDelete
            | Cause::ChangeWithoutRow = cause
            {
                let offsets = BTreeMap::new();
                self.note(Doubt::of_rows(cause), &Doubted { time_ms, offsets });
            } else {
                self.note_rows(cause, time_ms, live);
            }
        }
        if let Some(first) = history.repeated_snapshot() {
            self.note_rows(Cause::NotInSnapshot, first.timestamp_ms, unsent);
        }
    }

    /// Keeps a confirmation from covering what the `earlier` doubts did not report. Old records can
    /// cause a new doubt, as they do when a restore has lost their large values.
    pub(crate) fn date_new(&mut self, earlier: &Doubts, confirmed_ms: Option<i64>, now_ms: i64) {
        for noted in &mut self.0 {
            let known = earlier.0.iter().find(|it| it.doubt == noted.doubt);
            match known.filter(|it| it.doubt.cause != Cause::Unavailable || it.covers(noted)) {
                Some(known) => noted.time_ms = noted.time_ms.max(known.time_ms),
                None if Some(noted.time_ms) <= confirmed_ms => noted.time_ms = now_ms,
                None => {}
            }
        }
    }

    pub(crate) fn retain_rows(&mut self, live: &[Offsets]) {
        self.0.retain_mut(|it| it.narrow_to(live));
    }

    pub(crate) fn retain_since(&mut self, time_ms: i64) {
        self.0.retain(|it| it.time_ms >= time_ms);
    }
}

impl Noted {
    fn has(&self, partition: i32, offset: i64) -> bool {
        let mut ranges = self.ranges.get(&partition).into_iter().flatten();
        ranges.any(|range| range.contains(&offset))
    }

    /// Compares only the ends of the other's ranges, which may have been joined differently.
    fn covers(&self, other: &Noted) -> bool {
        other.ranges.iter().all(|(partition, ranges)| {
            ranges
                .iter()
                .all(|it| self.has(*partition, it.start) && self.has(*partition, it.end - 1))
        })
    }

    /// Returns false if the doubt concerns none of these records.
    fn narrow_to(&mut self, records: &[Offsets]) -> bool {
        self.ranges.retain(|partition, ranges| {
            let next = |from: i64| records.get(*partition as usize)?.iter_from(from).next();
            ranges.retain(|range| next(range.start).is_some_and(|it| it < range.end));
            !ranges.is_empty()
        });
        !self.ranges.is_empty()
    }
}

/// Joins the nearest ranges until at most `most` are left.
fn join(ranges: &mut Vec<Range<i64>>, most: usize) {
    ranges.sort_unstable_by_key(|range| range.start);
    let mut gap = 0_i64;
    while gap == 0 || ranges.len() > most {
        ranges.dedup_by(|next, kept| {
            let is_near = next.start - kept.end <= gap;
            if is_near {
                kept.end = kept.end.max(next.end);
            }
            is_near
        });
        gap = gap.saturating_mul(2).max(1);
    }
}
