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
use ottla_store::owner::{self, Branch};
use ottla_store::{MarkerKind, StoreError};

use super::copy::unlisted;
use super::mend::{Candidates, Survey, overlap};
use super::{Edit, Leader};
use crate::TierError;
use crate::garbage::Garbage;
use crate::index::{Entry, Open, Root, after};

/// The transactions of the records that have been read.
#[derive(Default)]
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
struct Found {
    entry: Entry,
    /// The entry is used up to this offset.
    end: i64,
    must_copy: bool,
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
    pub(super) async fn rebuild(
        &mut self,
        survey: Survey,
        skip: Option<Range<i64>>,
    ) -> Result<Vec<Range<i64>>, TierError> {
        let Survey {
            root,
            entries: old,
            mut objects,
            ..
        } = survey;
        let branch = self.tier.standing().branch();
        let branch = branch.ok_or_else(|| TierError::superseded("this cluster may not write"))?;
        let branches = self.with_ancestors(branch).await?;
        objects.retain(|it| branches.contains(&Branch::of_generation(it.name.generation)));
        let newest = objects.iter().map(|it| it.name.generation).max();
        let has_root = root.is_some();
        let mut edit = self.empty_index(root, newest.unwrap_or(0), branch);
        let released = self.released_offsets();
        let epochs = self.partition.leader_epochs()?;
        let skip = skip.unwrap_or_default();
        let is_skipped = |lost: &Range<i64>| skip.start <= lost.start && lost.end <= skip.end;
        let mut candidates = Candidates::new(objects);
        let mut transactions = Transactions::default();
        let mut found = Vec::new();
        let mut skipped = Vec::new();
        let mut given_up = BTreeSet::new();
        let mut youngest_ms = 0;
        let mut next = released.start;
        while next < released.end {
            self.refresh()?;
            let listed = after(&old, next).first();
            let mut limit = listed.map_or(i64::MAX, |entry| entry.from);
            if let Some(entry) = listed.filter(|entry| entry.from <= next) {
                youngest_ms = entry.youngest_ms;
                limit = entry.end();
                if !given_up.contains(&entry.from) {
                    match self.intact(&entry.name, next..limit).await? {
                        Some(pieces) => transactions.add(&pieces),
                        None if is_skipped(&(next..limit)) => {
                            // Other objects may still have some of its records.
                            given_up.insert(entry.from);
                            continue;
                        }
                        None => transactions.interrupt(&old, next),
                    }
                    next = limit;
                    continue;
                }
            }
            let limit = limit.min(released.end);
            let objects = candidates.at(next);
            let is_only_copy = objects.len() == 1;
            if let Some((object, pieces, end)) =
                self.first_fit(objects, next..limit, &epochs).await?
            {
                transactions.add(&pieces);
                let entry = self.entry_of(&object, next, &pieces)?;
                youngest_ms = entry.youngest_ms;
                // The deletion of a duplicate may be under way.
                let may_stay = is_only_copy || end > self.state.index.swept_to.0;
                let must_copy = end < entry.end() || !may_stay;
                found.push(Found {
                    entry,
                    end,
                    must_copy,
                });
                next = end;
                continue;
            }
            let lost = next..limit.min(candidates.next_start());
            next = lost.end;
            if !is_skipped(&lost) {
                transactions.interrupt(&old, lost.start);
                continue;
            }
            let pieces = vec![self.filler(&lost, &transactions, &old, &epochs, youngest_ms)?];
            transactions.add(&pieces);
            let mut entry = self.store_pieces(pieces, &mut edit).await?;
            entry.youngest_ms = youngest_ms;
            found.push(Found {
                entry,
                end: lost.end,
                must_copy: false,
            });
            skipped.push(lost);
        }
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
            let entry = self.settle(one, &mut edit).await?;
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
        let partition = self.partition;
        tracing::warn!(
            ?partition,
            ?skipped,
            "rebuilt the index of the tier from its objects"
        );
        Ok(skipped)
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

    /// Returns the branches whose objects may have this cluster's records.
    async fn with_ancestors(&self, branch: Branch) -> Result<BTreeSet<Branch>, TierError> {
        let mut all = BTreeSet::from([branch]);
        let Some(store) = self.tier.store.as_ref().filter(|_| !branch.is_first()) else {
            return Ok(all);
        };
        let job = (store.store).start_job(|store| owner::read(&store, MarkerKind::Archive));
        let answer = async move { job.await.map_err(|error: StoreError| error.to_string()) };
        let what = "read the owner record".to_owned();
        let record = self.tier.call(what, Box::pin(answer)).result().await?;
        for claim in record.unwrap_or_default().claims.iter().rev() {
            if all.contains(&claim.branch) {
                all.insert(claim.parent);
            }
        }
        Ok(all)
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

    /// Returns the entry of a found object, or of a copy of it.
    async fn settle(&mut self, found: Found, edit: &mut Edit) -> Result<Entry, TierError> {
        let Found { entry, end, .. } = found;
        if !found.must_copy {
            return Ok(entry);
        }
        let pieces = self.intact(&entry.name, entry.from..end).await?;
        let pieces = pieces.ok_or_else(|| TierError::superseded("an object has just gone"))?;
        self.store_copy(&entry, pieces, edit).await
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
