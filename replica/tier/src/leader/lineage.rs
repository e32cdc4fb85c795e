//! Tells the objects that have this log's records from those of another history, without an index.
//!
//! Leader epochs reveal a lost history, but not a clone: it has written in the same epochs, and in
//! the branch that both shared. A leader that enters a new branch therefore leaves a note with the
//! tier's end. No object of an earlier branch counts from that offset on.

use bytes::Bytes;
use ottla_controller::record::LogTruncation;
use ottla_storage::archive::{Piece, batches, forks_folder};
use ottla_storage::log::EpochHistory;
use ottla_store::owner::Branch;

use super::Leader;
use crate::TierError;
use crate::forks::Forks;

pub(super) struct Lineage {
    /// This cluster's branch.
    pub(super) branch: Branch,
    pub(super) epochs: EpochHistory,
    truncation: Option<LogTruncation>,
    pub(super) forks: Forks,
}

impl Lineage {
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

impl Leader<'_> {
    pub(super) async fn lineage(&self) -> Result<Lineage, TierError> {
        let branch = Branch::of_generation(self.generations()?.start);
        let forks = self.tier.forks(self.of, branch).await?;
        Ok(Lineage {
            epochs: self.partition.leader_epochs()?,
            truncation: self.partition.truncation()?,
            branch,
            forks,
        })
    }

    /// Notes that the records from `offset` on go to this cluster's branch. Call it before the
    /// first commit in that branch.
    pub(super) async fn note_fork(&self, offset: i64) -> Result<(), TierError> {
        let branch = Branch::of_generation(self.generations()?.start);
        if branch.is_first() {
            return Ok(());
        }
        let path = format!("{}/{branch}-{offset}", forks_folder(self.of));
        let content = vec![Bytes::from_static(b"\n")];
        self.tier.put(&path, content).result().await?;
        self.confirm(&path, 1).await
    }
}
