//! Tells the objects that have this log's records from those of another history, without an index.
//!
//! Leader epochs reveal a lost history, but not a clone: it has written in the same epochs, and in
//! the branch that both shared. A leader that enters a new branch therefore leaves a note with the
//! tier's end. No object of an earlier branch counts from that offset on.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_controller::record::LogTruncation;
use ottla_storage::archive::{Piece, batches};
use ottla_storage::log::EpochHistory;
use ottla_store::owner::{self, Branch, Cause, Claim};
use ottla_store::{MarkerKind, StoreError};

use super::Leader;
use crate::{PartitionId, TierError};

pub(super) struct Lineage {
    /// This cluster's branch.
    pub(super) branch: Branch,
    pub(super) epochs: EpochHistory,
    truncation: Option<LogTruncation>,
    /// The offset at which this log has left each of its branches.
    ends: BTreeMap<Branch, i64>,
    /// The branches in which a clone has written too.
    shared: BTreeSet<Branch>,
    /// Whether the store has the note of this cluster's branch.
    pub(super) has_note: bool,
}

impl Lineage {
    /// `notes` has the offset at which each branch was entered.
    fn new(branch: Branch, claims: &[Claim], notes: &BTreeMap<Branch, i64>) -> Lineage {
        let mut ends = BTreeMap::from([(branch, i64::MAX)]);
        let mut shared = BTreeSet::new();
        for claim in claims.iter().rev() {
            if let Some(end) = ends.get(&claim.branch).copied() {
                let entered_at = notes.get(&claim.branch).copied().unwrap_or(end);
                ends.insert(claim.parent, entered_at.min(end));
                shared.extend((claim.cause == Cause::Conflict).then_some(claim.parent));
            }
        }
        Lineage {
            branch,
            epochs: EpochHistory::default(),
            truncation: None,
            ends,
            shared,
            has_note: branch.is_first() || notes.contains_key(&branch),
        }
    }

    /// Returns the offset from which a generation has none of this log's records.
    pub(super) fn end_of(&self, generation: u32) -> i64 {
        let end = self.ends.get(&Branch::of_generation(generation));
        end.copied().unwrap_or(0)
    }

    pub(super) fn is_shared(&self, generation: u32) -> bool {
        self.shared.contains(&Branch::of_generation(generation))
    }

    /// Returns the first offset whose batch is from another leader epoch than the log's, or was
    /// removed by a failback.
    pub(super) fn first_foreign_offset(&self, pieces: &[Piece]) -> Option<i64> {
        let mut all = pieces.iter().flat_map(|piece| batches(&piece.batches));
        let foreign = all.find(|batch| {
            let last = batch.last_offset();
            let epoch = batch.header().leader_epoch;
            let is_cut = |it: LogTruncation| last >= it.offset && epoch < it.leader_epoch;
            self.truncation.is_some_and(is_cut)
                || self.epochs.epoch_of(last).is_some_and(|own| own != epoch)
        });
        foreign.map(|batch| batch.base_offset().0)
    }
}

/// The notes are apart from the index, because they are needed when that is lost.
fn notes_folder((topic_id, partition): PartitionId) -> String {
    format!("forks/{}/{partition}", topic_id.0)
}

fn parse_note(name: &str) -> Option<(Branch, i64)> {
    let (branch, offset) = name.split_once('-')?;
    Some((Branch(branch.parse().ok()?), offset.parse().ok()?))
}

impl Leader<'_> {
    pub(super) async fn lineage(&self) -> Result<Lineage, TierError> {
        let branch = Branch::of_generation(self.generations()?.start);
        let mut claims = Vec::new();
        let mut notes = Vec::new();
        if let Some(store) = self.tier.store.as_ref().filter(|_| !branch.is_first()) {
            let job = (store.store).start_job(|store| owner::read(&store, MarkerKind::Archive));
            let answer = async move { job.await.map_err(|error: StoreError| error.to_string()) };
            let what = "read the owner record".to_owned();
            let record = self.tier.call(what, Box::pin(answer)).result().await?;
            claims = record.unwrap_or_default().claims;
            let names = self.tier.list(&notes_folder(self.of), None).await?;
            notes.extend(names.iter().filter_map(|name| parse_note(name)));
            // A mount that is gone lists no notes.
            self.tier.check_mark().await?;
        }
        // Of several attempts to enter a branch, the last one has the highest offset.
        notes.sort_unstable();
        let notes: BTreeMap<Branch, i64> = notes.into_iter().collect();
        Ok(Lineage {
            epochs: self.partition.leader_epochs()?,
            truncation: self.partition.truncation()?,
            ..Lineage::new(branch, &claims, &notes)
        })
    }

    /// Notes that the records from `offset` on go to this cluster's branch. Call it before the
    /// first commit in that branch.
    pub(super) async fn note_fork(&self, offset: i64) -> Result<(), TierError> {
        let branch = Branch::of_generation(self.generations()?.start);
        if branch.is_first() {
            return Ok(());
        }
        let path = format!("{}/{branch}-{offset}", notes_folder(self.of));
        let content = vec![Bytes::from_static(b"\n")];
        self.tier.put(&path, content).result().await?;
        self.confirm(&path, 1).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_branch_counts_only_up_to_the_fork_and_a_rivals_branch_not_at_all() {
        let claim = |(branch, parent)| Claim {
            branch: Branch(branch),
            parent: Branch(parent),
            time_ms: 0,
            own_until_ms: 0,
            cause: Cause::Conflict,
        };
        let claims = [(1, 0), (2, 0), (3, 2), (4, 2)].map(claim);
        let notes = ["1-50", "2-100", "3-150", "4-200"].map(|name| parse_note(name).unwrap());
        let lineage = Lineage::new(Branch(4), &claims, &BTreeMap::from(notes));
        let first = |branch| Branch(branch).generations().start;
        let ends = [0, 1, 2, 3, 4].map(|branch| lineage.end_of(first(branch)));
        assert_eq!(ends, [100, 0, 200, 0, i64::MAX]);
        assert!(lineage.is_shared(first(2)) && !lineage.is_shared(first(4)));
    }
}
