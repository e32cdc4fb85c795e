//! Compares the records of an index with a replica's log, before the replica gives up its own.
//!
//! Leader epochs are not enough for that: a clone of the cluster writes other records in the same
//! epochs. Logs that have forked do not meet again, so one batch of each object is compared.

use bytes::Bytes;
use ottla_protocol::batch::BatchHeader;
use ottla_protocol::continuity::{Comparison, compare_headers};
use ottla_protocol::types::Offset;
use ottla_replica::partition::Partition;
use ottla_storage::archive::{Piece, batches, decode, decode_layout, folder, last_batch};

use crate::index::{Entry, ObjectName, Root};
use crate::{PartitionId, Tier, TierError};

impl Tier {
    /// Compares the last batch of an object with the log. Only the object's head is read.
    pub(crate) async fn compare_end(
        &self,
        partition: &Partition,
        entry: &Entry,
    ) -> Result<Comparison, TierError> {
        let head = self.head_bytes(partition.key(), &entry.name).await?;
        match head.and_then(|head| last_batch(&head)) {
            Some(tiered) => compare_at(partition, &tiered, tiered.last_offset()),
            None => Ok(Comparison::NotCompared),
        }
    }

    /// Compares the batch before `end` with the log. Fails as damaged if the log has that offset
    /// and the tier has lost it. A whole object is read.
    pub(crate) async fn compare_before(
        &self,
        partition: &Partition,
        root: &Root,
        end: Offset,
    ) -> Result<Comparison, TierError> {
        let last = Offset(end.0 - 1);
        if last.0 < root.start || partition.local_batch_at(last)?.is_none() {
            return Ok(Comparison::NotCompared);
        }
        let of = partition.key();
        let entries = self.entries(of, root, last.0..end.0, 1).await?;
        let Some(entry) = entries.first() else {
            let text = format!("the tier has no object for offset {last}");
            return Err(TierError::Damaged(text.into()));
        };
        let pieces = self.read_object(of, &entry.name).await?;
        let mut all = pieces.iter().flat_map(|piece| batches(&piece.batches));
        let tiered = all.find(|batch| batch.header().last_offset() >= last);
        let tiered = tiered.map(|batch| *batch.header());
        match tiered.filter(|header| header.base_offset <= last) {
            Some(tiered) => compare_at(partition, &tiered, last),
            None => Ok(Comparison::NotCompared),
        }
    }

    /// Returns an object's verified head, or `None` if the object is damaged or gone.
    pub(crate) async fn head_bytes(
        &self,
        of: PartitionId,
        object: &ObjectName,
    ) -> Result<Option<Bytes>, TierError> {
        let path = format!("{}/{}", folder(of), object.name);
        match self.get(&path, 0..object.seal.head_bytes).await {
            Ok(head) => Ok(decode_layout(of, &object.name, &head)
                .is_ok()
                .then_some(head)),
            Err(TierError::Damaged(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads and verifies a whole object.
    pub(crate) async fn read_object(
        &self,
        of: PartitionId,
        name: &ObjectName,
    ) -> Result<Vec<Piece>, TierError> {
        let path = format!("{}/{}", folder(of), name.name);
        let bytes: Bytes = self.get(&path, 0..name.seal.size_bytes).await?;
        self.status.counters.count_download(bytes.len() as u64);
        decode(of, &name.name, &bytes).map_err(|flaw| TierError::damaged(&path, &flaw))
    }
}

fn compare_at(
    partition: &Partition,
    tiered: &BatchHeader,
    offset: Offset,
) -> Result<Comparison, TierError> {
    let view = partition.tier_view();
    Ok(match view.zip(partition.local_batch_at(offset)?) {
        Some((view, own)) => compare_headers(tiered, &own, view.compacted_to),
        None => Comparison::NotCompared,
    })
}
