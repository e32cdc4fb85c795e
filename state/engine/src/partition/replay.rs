//! Iterates over the records in a range of a log that are visible at a cut.
//!
//! A transaction marker follows its records. From the first transactional batch on, the batch
//! headers are therefore read ahead up to the cut. A log without transactions is read only once.

use std::collections::BTreeMap;
use std::ops::Range;

use memchr::memmem::Finder;
use ottla_protocol::batch::{CheckedBatch, Compression};
use ottla_protocol::record::RecordRef;
use ottla_state::query::{Basis, Committed};
use ottla_state::{Offsets, Refusal};
use ottla_storage::log::ended_transaction;

use super::runs::Runs;
use super::source::{self, Source};

/// With more candidate matches for a key than this, parsing the batch's records is cheaper than
/// searching its bytes.
const CANDIDATES_MAX: usize = 16;

pub(super) struct Replay<'a> {
    source: &'a dyn Source,
    range: Range<i64>,
    /// Only transaction markers below this offset count.
    markers_to: i64,
    torn: Offsets,
    /// Only non-transactional records below this offset count.
    plain_end: i64,
    /// The non-transactional records that were found at or after `plain_end`.
    too_late: Offsets,
    hidden: Option<HiddenRecords>,
}

/// The offsets of transactional records that are not visible at the cut.
#[derive(Default)]
struct HiddenRecords {
    aborted: Offsets,
    undecided: Offsets,
}

impl<'a> Replay<'a> {
    pub(super) fn to_cut(source: &'a dyn Source, first: i64, basis: &Basis) -> Replay<'a> {
        Replay {
            torn: basis.torn.clone(),
            plain_end: basis.plain_end.unwrap_or(i64::MAX),
            ..Replay::new(source, first.max(basis.start)..basis.end, basis.end)
        }
    }

    pub(super) fn new(source: &'a dyn Source, range: Range<i64>, markers_to: i64) -> Replay<'a> {
        Replay {
            source,
            range,
            markers_to,
            torn: Offsets::default(),
            plain_end: i64::MAX,
            too_late: Offsets::default(),
            hidden: None,
        }
    }

    pub(super) fn each(&mut self, visit: impl FnMut(&RecordRef<'_>)) -> Result<(), Refusal> {
        self.each_in(|_| true, visit)
    }

    /// Visits the visible batches in the runs of [`source::backwards`].
    /// Must not be used for a cut with a [`Basis::plain_end`].
    pub(super) fn backwards(
        &mut self,
        mut visit: impl FnMut(&[CheckedBatch<'_>]) -> Result<bool, Refusal>,
    ) -> Result<(), Refusal> {
        source::backwards(self.source, self.range.clone(), |run| {
            let mut counted = Vec::with_capacity(run.len());
            for &batch in run {
                if batch.is_transactional() && self.hidden.is_none() {
                    self.hidden = Some(self.read_ahead(self.range.start)?);
                }
                if !batch.is_control() && self.counts(batch)? {
                    counted.push(batch);
                }
            }
            visit(&counted)
        })
    }

    /// Returns the offsets of all visible records of one key.
    pub(super) fn of_key(mut self, key: &[u8]) -> Result<Offsets, Refusal> {
        let mut found = Offsets::default();
        self.each_in(may_hold(key), |record| {
            if record.key() == Some(key) {
                found.insert(record.offset.0);
            }
        })?;
        Ok(found)
    }

    /// Returns the offsets of all visible records from `from` on. Only a batch from which records
    /// were removed is decompressed.
    pub(super) fn committed(
        source: &'a dyn Source,
        from: i64,
        basis: &Basis,
    ) -> Result<Committed, Refusal> {
        let mut replay = Replay::to_cut(source, from, basis);
        let range = replay.range.clone();
        let mut visible = Runs::default();
        let mut too_late = Runs::default();
        let mut removed = basis.end.saturating_sub(from).max(0) as u64;
        source::batches(source, &range, |batch| {
            let counts = !batch.is_control() && replay.counts(batch)?;
            let late_from = if batch.is_transactional() {
                i64::MAX
            } else {
                replay.plain_end
            };
            let mut note = |run: Range<i64>| {
                let first = run.start.max(range.start);
                let end = run.end.min(range.end);
                removed = removed.saturating_sub(end.saturating_sub(first).max(0) as u64);
                if counts {
                    visible.push(first..end.min(late_from));
                    too_late.push(first.max(late_from)..end);
                }
            };
            let span = batch.base_offset().0..batch.last_offset().next().0;
            if i64::from(batch.header().record_count) == span.end - span.start {
                note(span);
                return Ok(());
            }
            source::records(source, batch, range.start, |record| {
                note(record.offset.0..record.offset.0 + 1);
                Ok(record.offset.0)
            })
        })?;
        replay.too_late = too_late.finish();
        Ok(Committed {
            records: visible.finish(),
            undecided: replay.undecided().compressed(),
            removed,
        })
    }

    /// Returns the offset of a key's last visible record. The search runs backwards and stops
    /// there, so a frequently updated key is found quickly.
    pub(super) fn last_of(mut self, key: &[u8]) -> Result<Option<i64>, Refusal> {
        let source = self.source;
        let range = self.range.clone();
        let may_hold = may_hold(key);
        let mut last = None;
        self.backwards(|run| {
            for &batch in run.iter().filter(|batch| may_hold(**batch)) {
                source::records(source, batch, range.start, |record| {
                    if record.offset.0 < range.end && record.key() == Some(key) {
                        last = Some(record.offset.0);
                    }
                    Ok(record.offset.0)
                })?;
            }
            Ok(last.is_none())
        })?;
        Ok(last)
    }

    /// Returns the records below the cut that become visible only at a later cut. Call it after
    /// [`Replay::each`].
    pub(super) fn undecided(&self) -> Offsets {
        let mut undecided = self.too_late.clone();
        self.hidden
            .iter()
            .for_each(|hidden| undecided |= &hidden.undecided);
        undecided
    }

    /// Returns true if the range has transactional batches. Call it after [`Replay::each`].
    pub(super) fn met_transactions(&self) -> bool {
        self.hidden.is_some()
    }

    fn each_in(
        &mut self,
        is_wanted: impl Fn(CheckedBatch<'_>) -> bool,
        mut visit: impl FnMut(&RecordRef<'_>),
    ) -> Result<(), Refusal> {
        let source = self.source;
        let range = self.range.clone();
        source::batches(source, &range, |batch| {
            if batch.is_control() || !is_wanted(batch) || !self.counts(batch)? {
                return Ok(());
            }
            source::records(source, batch, range.start, |record| {
                match record.offset.0 {
                    offset if offset >= range.end => {}
                    offset if offset < self.plain_end || batch.is_transactional() => visit(record),
                    offset => self.too_late.insert(offset),
                }
                Ok(record.offset.0)
            })
        })
    }

    fn counts(&mut self, batch: CheckedBatch<'_>) -> Result<bool, Refusal> {
        if !batch.is_transactional() {
            return Ok(true);
        }
        let first = batch.base_offset().0.max(self.range.start);
        let hidden = match &self.hidden {
            Some(hidden) => hidden,
            None => self.hidden.insert(self.read_ahead(first)?),
        };
        Ok(!hidden.aborted.contains(first) && !hidden.undecided.contains(first))
    }

    fn read_ahead(&self, first: i64) -> Result<HiddenRecords, Refusal> {
        let mut hidden = HiddenRecords::default();
        let mut open = BTreeMap::<i64, Offsets>::new();
        source::batches(self.source, &(first..self.markers_to), |batch| {
            let header = batch.header();
            let offset = batch.base_offset().0;
            if let Some(committed) = ended_transaction(batch) {
                let ended = open.remove(&header.producer_id.0).unwrap_or_default();
                if !committed {
                    hidden.aborted |= &ended;
                } else if self.torn.contains(offset) {
                    hidden.undecided |= &ended;
                }
            } else if header.is_transactional() && !header.is_control() && header.record_count > 0 {
                let end = batch.last_offset().next().0.min(self.range.end);
                open.entry(header.producer_id.0)
                    .or_default()
                    .insert_range(offset.max(first)..end);
            }
            Ok(())
        })?;
        open.values()
            .for_each(|offsets| hidden.undecided |= offsets);
        Ok(hidden)
    }
}

/// Returns a filter for batches that may contain `key`. For most batches a search for the key's
/// bytes is enough.
fn may_hold(key: &[u8]) -> impl Fn(CheckedBatch<'_>) -> bool {
    // Search for the key's suffix. Keys share prefixes more often than suffixes, and many partial
    // matches slow the search down.
    let ending = &key[key.len().saturating_sub(4)..];
    let finder = Finder::new(ending);
    move |batch| {
        let bytes = batch.records();
        let next = |at: &usize| Some(at + 1 + finder.find(bytes.get(at + 1..)?)?);
        let mut places = std::iter::successors(finder.find(bytes), next);
        batch.compression() != Ok(Compression::None)
            || places
                .by_ref()
                .take(CANDIDATES_MAX)
                .any(|at| bytes[..at + ending.len()].ends_with(key))
            || places.next().is_some()
    }
}
