//! Builds an index again by reading every object of the tier once, because only the markers in
//! them tell which transactions were aborted. The entries that can still be read are kept.
//!
//! Offsets that no object has stay a gap, at which readers fail. So do the objects of a transaction
//! whose outcome is lost with the gap. If an operator skips the gap, it gets an object that has
//! only the markers of the open transactions, and that counts as compacted at this time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId};
use ottla_storage::archive::{Piece, batches};
use ottla_storage::log::{
    AppendTimeMetadata, EpochHistory, Marker, WindowBound, ended_transaction,
};
use ottla_store::owner::Branch;

use super::copy::unlisted;
use super::lineage::Lineage;
use super::repair::{Candidates, Survey, overlap};
use super::{Edit, Leader};
use crate::TierError;
use crate::garbage::Garbage;
use crate::index::{Entry, ObjectName, Open, Root, after};

/// The transactions of the records that have been read.
#[derive(Clone, Default)]
struct Transactions {
    open: BTreeMap<i64, Open>,
    /// As in [`Entry::aborted`].
    aborted: Vec<(i64, i64, i64)>,
    /// The offsets of the transactions whose outcome is lost.
    undecided: Vec<Range<i64>>,
}

impl Transactions {
    fn add(&mut self, pieces: &[Piece]) {
        let all = pieces.iter().flat_map(|piece| batches(&piece.batches));
        for batch in all.filter(|batch| batch.is_transactional()) {
            let header = *batch.header();
            let id = header.producer_id.0;
            if !header.is_control() {
                self.open.entry(id).or_insert(Open {
                    producer_epoch: header.producer_epoch,
                    is_committed: false,
                    first_offset: header.base_offset.0,
                });
            } else if let Some(is_committed) = batch.check().ok().and_then(ended_transaction)
                && let Some(open) = self.open.remove(&id)
            {
                self.end(id, &open, Some(is_committed), header.base_offset.0);
            }
        }
    }

    /// Notes the outcome of a transaction whose marker is at `offset` or after it.
    fn end(&mut self, id: i64, open: &Open, is_committed: Option<bool>, offset: i64) {
        match is_committed {
            Some(true) => {}
            Some(false) => self.aborted.push((id, open.first_offset, offset)),
            None => self.undecided.push(open.first_offset..offset),
        }
    }

    /// Ends the open transactions, because the records from `offset` on cannot be read.
    fn interrupt(&mut self, old: &[Entry], offset: i64) {
        for (id, open) in std::mem::take(&mut self.open) {
            self.end(id, &open, listed_outcome(old, id, &open), offset);
        }
    }
}

/// Returns whether the old index has a transaction as committed, if it has its first record.
fn listed_outcome(old: &[Entry], id: i64, open: &Open) -> Option<bool> {
    let offset = open.first_offset;
    let entry = after(old, offset).first().filter(|it| it.from <= offset)?;
    let mut aborted = entry.aborted.iter();
    Some(!aborted.any(|it| it.0 == id && (it.1..=it.2).contains(&offset)))
}

/// An object that the old index does not list.
#[derive(Clone)]
struct Found {
    entry: Entry,
    /// The entry is used up to this offset.
    end: i64,
    must_copy: bool,
}

/// What a rebuild must have in common with a failed one to continue it.
#[derive(Clone, Default, PartialEq, Eq)]
struct Basis {
    version: u64,
    start: i64,
    branch: Branch,
    /// The number of entries that can be read.
    listed: usize,
    skip: Range<i64>,
}

/// What a rebuild has read so far. A step changes it only after its last request has succeeded.
#[derive(Clone, Default)]
pub(super) struct Scan {
    basis: Basis,
    pub(super) next: i64,
    /// The generation of the new root is at least this.
    generation: u32,
    transactions: Transactions,
    found: Vec<Found>,
    skipped: Vec<Range<i64>>,
    /// The first offsets of the old entries that are skipped.
    given_up: BTreeSet<i64>,
    youngest_ms: i64,
}

/// Gives the found objects their aborted transactions, and drops those with undecided ones.
fn apply(transactions: &mut Transactions, found: &mut Vec<Found>) {
    transactions.aborted.sort_unstable_by_key(|it| it.1);
    for &aborted @ (_, first, last) in &transactions.aborted {
        let at = found.partition_point(|it| it.end <= first);
        let later = found[at..].iter_mut();
        for one in later.take_while(|it| it.entry.from <= last) {
            one.entry.aborted.push(aborted);
        }
    }
    let undecided = &transactions.undecided;
    found.retain(|one| {
        !undecided
            .iter()
            .any(|it| overlap(it, &(one.entry.from..one.end)))
    });
}

impl Leader<'_> {
    /// Commits a new index. The lost offsets that lie within `skip` are given up, and returned.
    /// After a failure, `progress` lets the next attempt continue.
    pub(super) async fn rebuild(
        &mut self,
        survey: Survey,
        skip: Option<Range<i64>>,
        progress: &mut Option<Scan>,
    ) -> Result<Vec<Range<i64>>, TierError> {
        let Survey {
            root,
            entries: old,
            mut objects,
            ..
        } = survey;
        let lineage = self.lineage().await?;
        if !lineage.forks.has_note {
            self.note_fork(self.state.index.end.0).await?;
        }
        objects.retain(|it| it.name.offsets.start < lineage.forks.end_of(it.name.generation));
        let newest = objects.iter().map(|it| it.name.generation).max();
        let has_root = root.is_some();
        let mut edit = self.empty_index(root, newest.unwrap_or(0), lineage.branch);
        let released = self.released_offsets();
        let basis = Basis {
            version: self.state.index.version,
            start: released.start,
            branch: lineage.branch,
            listed: old.len(),
            skip: skip.unwrap_or_default(),
        };
        let earlier = progress.take().filter(|scan| scan.basis == basis);
        let scan = progress.insert(earlier.unwrap_or_else(|| Scan {
            basis,
            next: released.start,
            ..Scan::default()
        }));
        edit.root.generation = edit.root.generation.max(scan.generation);
        let mut candidates = Candidates::new(objects);
        while scan.next < released.end {
            self.refresh()?;
            self.step(scan, &old, &mut candidates, &lineage, &mut edit)
                .await?;
        }
        let Scan {
            next,
            mut transactions,
            mut found,
            skipped,
            given_up,
            ..
        } = scan.clone();
        for (id, mut open) in std::mem::take(&mut transactions.open) {
            let in_log = self.partition.next_outcome(ProducerId(id), Offset(next))?;
            let is_committed = in_log.or_else(|| listed_outcome(&old, id, &open));
            transactions.end(id, &open, is_committed, next);
            if !has_root {
                open.is_committed = is_committed == Some(true);
                edit.root.open.insert(id, open);
            }
        }
        apply(&mut transactions, &mut found);
        for entry in old {
            if given_up.contains(&entry.from) {
                let garbage = unlisted(&edit.root, entry.name.name);
                edit.garbage.push(garbage);
            } else {
                edit.root.insert(entry);
            }
        }
        for one in found {
            let Some(entry) = self.settle(one, &mut edit).await? else {
                *progress = None;
                return Err(TierError::superseded("an object has just gone"));
            };
            edit.root.insert(entry);
        }
        if !has_root {
            self.copy_local(next, &mut edit).await?;
        }
        let epochs = self.epochs_below(edit.root.end)?;
        edit.root.set_epoch_history(&epochs);
        // Nothing shows any more that the other objects have no further records.
        edit.root.complete_from = edit.root.complete_from.max(edit.root.end);
        self.save(edit).await?;
        *progress = None;
        let partition = self.partition;
        tracing::warn!(
            ?partition,
            ?skipped,
            "rebuilt the index of the tier from its objects"
        );
        Ok(skipped)
    }

    /// Reads the object that has the next offset, or passes over the offsets that none has.
    async fn step(
        &mut self,
        scan: &mut Scan,
        old: &[Entry],
        candidates: &mut Candidates,
        lineage: &Lineage,
        edit: &mut Edit,
    ) -> Result<(), TierError> {
        let next = scan.next;
        let skip = scan.basis.skip.clone();
        let is_skipped = |lost: &Range<i64>| skip.start <= lost.start && lost.end <= skip.end;
        let listed = after(old, next).first();
        let mut limit = listed.map_or(i64::MAX, |entry| entry.from);
        if let Some(entry) = listed.filter(|entry| entry.from <= next) {
            scan.youngest_ms = entry.youngest_ms;
            limit = entry.end();
            if !scan.given_up.contains(&entry.from) {
                match self.intact(&entry.name, next..limit).await? {
                    Some(pieces) => scan.transactions.add(&pieces),
                    None if is_skipped(&(next..limit)) => {
                        // Other objects may still have some of its records.
                        scan.given_up.insert(entry.from);
                        return Ok(());
                    }
                    None => scan.transactions.interrupt(old, next),
                }
                scan.next = limit;
                return Ok(());
            }
        }
        let limit = limit.min(self.released_offsets().end);
        let objects = candidates.at(next);
        if let Some((object, pieces, end)) = self.first_fit(&objects, next..limit, lineage).await? {
            let entry = self.entry_of(&object, next, &pieces)?;
            scan.transactions.add(&pieces);
            scan.youngest_ms = entry.youngest_ms;
            // The deletion of a duplicate may be under way.
            let may_stay = objects.len() == 1 || end > self.state.index.swept_to.0;
            let must_copy = end < entry.end() || !may_stay;
            scan.found.push(Found {
                entry,
                end,
                must_copy,
            });
            scan.next = end;
            return Ok(());
        }
        if self
            .has_other_history(&objects, edit.root.generation)
            .await?
        {
            edit.root.generation += 1;
            scan.generation = edit.root.generation;
        }
        let lost = next..limit.min(candidates.next_start());
        if !is_skipped(&lost) {
            scan.transactions.interrupt(old, next);
            scan.next = lost.end;
            return Ok(());
        }
        let youngest_ms = scan.youngest_ms;
        let filler = self.filler(&lost, &scan.transactions, old, &lineage.epochs, youngest_ms)?;
        let mut entry = self.store_pieces(vec![filler], edit).await?;
        // The filler has a marker for each open transaction.
        let open = std::mem::take(&mut scan.transactions.open);
        for ((id, open), offset) in open.into_iter().zip(lost.clone()) {
            let is_committed = listed_outcome(old, id, &open) == Some(true);
            scan.transactions.end(id, &open, Some(is_committed), offset);
        }
        entry.youngest_ms = youngest_ms;
        scan.found.push(Found {
            entry,
            end: lost.end,
            must_copy: false,
        });
        scan.next = lost.end;
        scan.skipped.push(lost);
        Ok(())
    }

    /// Whether one of the objects that did not fit is intact and of this generation. The log's own
    /// generation is then a later one, of which no object is left.
    async fn has_other_history(
        &self,
        unfit: &[ObjectName],
        generation: u32,
    ) -> Result<bool, TierError> {
        for object in unfit {
            let offsets = object.name.offsets.clone();
            if object.name.generation == generation && self.intact(object, offsets).await?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the old root without its entries, or a new one.
    fn empty_index(&self, old: Option<Root>, generation: u32, branch: Branch) -> Edit {
        let mut root = old.unwrap_or_else(|| Root {
            generation,
            start: self.state.start.0,
            end: self.state.index.end.0,
            ..Root::default()
        });
        root.generation = root.generation.max(branch.generations().start);
        root.size_bytes = 0;
        root.objects = 0;
        root.recent.clear();
        let pages = std::mem::take(&mut root.pages).into_iter();
        let garbage = pages.map(|page| Garbage::Index(page.name)).collect();
        Edit { root, garbage }
    }

    /// Returns what replaces lost offsets. Without its markers, a producer's next marker would
    /// decide a transaction that began before them. An unknown outcome becomes an abort.
    fn filler(
        &self,
        lost: &Range<i64>,
        transactions: &Transactions,
        old: &[Entry],
        epochs: &EpochHistory,
        timestamp_ms: i64,
    ) -> Result<Piece, TierError> {
        let refusal = |why: &str| {
            let last = lost.end - 1;
            let text = format!("offsets {} to {last} cannot be skipped: {why}", lost.start);
            TierError::Damaged(text.into())
        };
        if transactions.open.len() as i64 > lost.end - lost.start {
            return Err(refusal(
                "they are too few for the markers of the open transactions",
            ));
        }
        let mut bytes = Vec::new();
        for ((&id, open), offset) in transactions.open.iter().zip(lost.clone()) {
            let marker = Marker {
                producer_id: ProducerId(id),
                producer_epoch: open.producer_epoch,
                committed: listed_outcome(old, id, open) == Some(true),
                coordinator_epoch: 0,
                stamp_ms: None,
            };
            let built = marker.batch(timestamp_ms);
            let mut batch = built.map_err(|error| refusal(&error.to_string()))?;
            let epoch = epochs.epoch_of(Offset(offset));
            batch.stamp(Offset(offset), epoch.unwrap_or(LeaderEpoch::NONE));
            bytes.extend_from_slice(batch.bytes());
        }
        // With this bound, a restore of an earlier time reports the offsets as missing.
        // The readers of states know the filler by it too (`read.rs`).
        let compaction = WindowBound {
            below: Offset(lost.end),
            cut: Offset(lost.end),
            time_ms: Some(self.tier.clock.wall_ms()),
        };
        Ok(Piece {
            offsets: lost.clone(),
            log_start: -1,
            append_metadata: Some(AppendTimeMetadata {
                compaction,
                ..AppendTimeMetadata::default()
            }),
            batches: bytes.into(),
        })
    }

    /// Returns the entry of a found object or of a copy of it, or `None` if the object is gone.
    async fn settle(&mut self, found: Found, edit: &mut Edit) -> Result<Option<Entry>, TierError> {
        let Found { entry, end, .. } = found;
        if !found.must_copy {
            return Ok(Some(entry));
        }
        match self.intact(&entry.name, entry.from..end).await? {
            Some(pieces) => self.store_copy(&entry, pieces, edit).await.map(Some),
            None => Ok(None),
        }
    }

    /// Copies the tier's local records again, which also finds the transactions open at its end.
    async fn copy_local(&mut self, mut next: i64, edit: &mut Edit) -> Result<(), TierError> {
        let object_bytes = self.tier.config().tier.object_bytes;
        let end = self.state.index.end.0;
        let mut uploads = VecDeque::new();
        while next < end {
            let memory = self.reserve(object_bytes, &mut uploads, edit).await?;
            let (builder, _) = self.read(next..end, object_bytes, None)?;
            builder.note_transactions(&mut edit.root);
            let upload = self.upload(builder, &edit.root, memory)?;
            let entry = self.finish(upload).await?;
            next = entry.end();
            edit.root.insert(entry);
        }
        Ok(())
    }
}
