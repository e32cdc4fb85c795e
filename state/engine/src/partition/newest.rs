//! A digest in one pass, from the newest record to the oldest. The first record that is met of a
//! key is its last, and is hashed while its batch is still in the cache.

use std::ops::Range;

use ottla_protocol::batch::RecordBatchView;
use ottla_state::placement::Placements;
use ottla_state::question::Basis;
use ottla_state::{Digest, Refusal};

use super::replay::Replay;
use super::source::{Source, records};
use super::survey::{GROUP_KEYS, Surveyor};
use super::table::{KeyHash, Slot, Table};

/// A compressed batch may have millions of records. It is then read once for each so many.
const SLOTS_MAX: usize = if cfg!(test) { 3 } else { 1 << 19 };

pub(super) fn digest(
    source: &dyn Source,
    basis: &Basis,
    surveyor: Surveyor<'_>,
) -> Result<(Digest, Placements), Refusal> {
    let mut pass = Pass {
        source,
        surveyor,
        met: Table::new(surveyor.limits.memory_bytes),
        slots: Vec::new(),
        by_depth: [Digest::default(); _],
        placements: Placements::all(surveyor.partition_count),
    };
    let (mut replay, mut digest) = (Replay::to_cut(source, 0, basis), Digest::default());
    loop {
        replay.backwards(|run| {
            let mut end = basis.end;
            while end > basis.start {
                end = pass.gather(run, basis.start..end)?;
                pass.add_lasts(run)?;
            }
            Ok(true)
        })?;
        for kept in &pass.by_depth[pass.met.depth()..] {
            digest += *kept;
        }
        if !pass.met.next_pass() {
            return Ok((digest, pass.placements));
        }
        pass.by_depth.fill(Digest::default());
    }
}

struct Pass<'a> {
    source: &'a dyn Source,
    surveyor: Surveyor<'a>,
    /// Only its keys matter here.
    met: Table,
    /// Of the records at hand, the newest first.
    slots: Vec<Slot>,
    /// By [`Table::depth_of`]: keys that a full table leaves to a later pass must not count twice.
    by_depth: [Digest; 65],
    placements: Placements,
}

impl Pass<'_> {
    /// Fills `slots` with the newest records in `range`, and answers where those begin.
    fn gather(&mut self, run: &[RecordBatchView<'_>], range: Range<i64>) -> Result<i64, Refusal> {
        let mut start = range.start;
        self.slots.clear();
        for batch in run {
            records(self.source, *batch, range.start, |record| {
                let offset = record.offset.0;
                if let Some(key) = record.key().filter(|_| offset < range.end) {
                    if self.slots.len() == SLOTS_MAX {
                        self.slots.clear();
                        start = offset;
                    }
                    let hash = KeyHash::of(self.surveyor.limits.hash_key, key);
                    if self.met.takes(hash) {
                        self.slots.push((hash, offset));
                    }
                }
                Ok(offset)
            })?;
        }
        self.slots.reverse();
        Ok(start)
    }

    /// Hashes those records of `slots` whose keys were not met before.
    fn add_lasts(&mut self, run: &[RecordBatchView<'_>]) -> Result<(), Refusal> {
        let mut lasts = Vec::new();
        for group in self.slots.chunks(GROUP_KEYS) {
            self.met.put(group, |at| lasts.push(group[at]));
        }
        let oldest = |lasts: &[Slot]| lasts.last().map_or(i64::MAX, |last| last.1);
        for batch in run {
            if oldest(&lasts) > batch.last_offset().0 {
                continue;
            }
            records(self.source, *batch, oldest(&lasts), |record| {
                if let (Some((hash, _)), Some(key)) = (lasts.pop(), record.key()) {
                    self.by_depth[self.met.depth_of(hash)] += Digest::of(record);
                    self.placements.note(key, self.surveyor.partition);
                }
                Ok(oldest(&lasts))
            })?;
        }
        Ok(())
    }
}
