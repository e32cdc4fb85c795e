//! Releases local segments, on every replica. The metadata says what the tier has. Before a replica
//! relies on that, it lists those objects itself, because they may have been copied long ago, or to
//! a store that this broker cannot see.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use ottla_controller::tier::TierState;
use ottla_protocol::continuity::Comparison;
use ottla_protocol::types::Offset;
use ottla_replica::flusher::Job;
use ottla_replica::partition::Partition;
use ottla_storage::archive::{Name, folder};

use crate::index::Entry;
use crate::{PartitionId, Tier, TierError};

const PAGE_NAMES: usize = 1_000;

/// Local offsets that the tier should have and lacks.
#[derive(Clone, Debug)]
pub(crate) struct Lack {
    pub(crate) offsets: Range<i64>,
    pub(crate) error: TierError,
}

impl Tier {
    /// Releases the segments that local retention has passed, up to the first offsets that the
    /// store lacks. Returns those offsets.
    pub(crate) async fn release(
        &self,
        partition: &Arc<Partition>,
        state: &TierState,
    ) -> Result<Option<Lack>, TierError> {
        let offsets = partition.releasable(self.clock.wall_ms())?;
        let offsets = offsets.start.0..offsets.end.min(state.index.end).0;
        let mut lack = None;
        if !offsets.is_empty() {
            self.complete_window_unless_damaged(partition).await?;
            lack = self.first_lack(partition.key(), state, &offsets).await?;
            let end = lack.as_ref().map_or(offsets.end, |it| it.offsets.start);
            if end > offsets.start {
                let released = offsets.start..end;
                let differs = self.has_other_records(partition, state, released).await?;
                if !partition.release_to_tier(Offset(end), differs)? {
                    self.flush.push(Job::Checkpoint(Arc::clone(partition)));
                }
            }
        }
        if partition.has_released_segments()
            && (self.retention).remove_old_segments(partition, self.clock.now())?
        {
            self.flush.push(Job::Checkpoint(Arc::clone(partition)));
        }
        Ok(lack)
    }

    /// Whether an object with some of these offsets differs from the log.
    async fn has_other_records(
        &self,
        partition: &Partition,
        state: &TierState,
        offsets: Range<i64>,
    ) -> Result<bool, TierError> {
        let of = partition.key();
        let root = self.root(of, state).await?;
        for entry in self.entries(of, &root, offsets, usize::MAX).await? {
            if self.compare_end(partition, &entry).await? == Comparison::Different {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn first_lack(
        &self,
        of: PartitionId,
        state: &TierState,
        offsets: &Range<i64>,
    ) -> Result<Option<Lack>, TierError> {
        let root = self.root(of, state).await?;
        let entries = self.entries(of, &root, offsets.clone(), usize::MAX);
        let entries = entries.await?;
        let mut stored = BTreeSet::new();
        for run in entries.chunk_by(|a, b| a.name.name.generation == b.name.name.generation) {
            stored.extend(self.stored_names(of, run).await?);
        }
        let gap = |offsets: Range<i64>| {
            let first = offsets.start;
            let last = offsets.end - 1;
            let text = format!("the tier has no object for offsets {first} to {last}");
            let error = TierError::Damaged(text.into());
            Some(Lack { offsets, error })
        };
        let mut next = offsets.start;
        for entry in &entries {
            if entry.from > next {
                return Ok(gap(next..entry.from));
            }
            if let Some(error) = flaw(of, entry, &stored) {
                self.check_mark().await?;
                let offsets = entry.offsets();
                return Ok(Some(Lack { offsets, error }));
            }
            next = entry.end();
        }
        Ok(gap(next..offsets.end).filter(|_| next < offsets.end))
    }

    /// Lists the names that end within the offsets of these entries of one generation.
    async fn stored_names(
        &self,
        of: PartitionId,
        entries: &[Entry],
    ) -> Result<BTreeSet<String>, TierError> {
        let mut stored = BTreeSet::new();
        let Some((first, last)) = entries.first().zip(entries.last()) else {
            return Ok(stored);
        };
        let mut cursor = Name::behind(first.name.name.generation, first.end() - 1);
        let end = Name::behind(last.name.name.generation, last.end());
        loop {
            let names = self.list(&folder(of), Some((&cursor, PAGE_NAMES))).await?;
            let next = names.get(PAGE_NAMES - 1).filter(|it| **it < end).cloned();
            stored.extend(names);
            match next {
                Some(next) => cursor = next,
                None => return Ok(stored),
            }
        }
    }
}

/// Returns the error for an entry whose object is not among `stored`, or is marked as damaged.
pub(crate) fn flaw(of: PartitionId, entry: &Entry, stored: &BTreeSet<String>) -> Option<TierError> {
    let name = &entry.name.name;
    let note = Name {
        kind: ottla_storage::archive::Kind::Damaged(entry.name.seal),
        ..name.clone()
    };
    let flaw = if !stored.contains(&name.to_string()) {
        "is missing"
    } else if stored.contains(&note.to_string()) {
        "has failed a verification"
    } else {
        return None;
    };
    Some(TierError::damaged(&format!("{}/{name}", folder(of)), flaw))
}
