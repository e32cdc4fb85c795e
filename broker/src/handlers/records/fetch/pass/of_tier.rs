//! The fetch of offsets that only the remote tier has. A partition whose records are not in memory
//! counts as empty, so it never delays the other partitions of the fetch. Their arrival wakes the
//! fetch like an append.

use std::sync::Arc;
use std::task::{Poll, Waker};

use ottla_protocol::error::ErrorCode;
use ottla_replica::partition::{Partition, PartitionRead, ReadFrom, TieredRead};
use ottla_tier::TierError;

use super::{FetchState, Found};
use crate::broker::Logs;

impl FetchState {
    #[cold]
    pub(super) fn read_tier(
        &mut self,
        partition: &Arc<Partition>,
        from: &ReadFrom,
        tiered: &TieredRead,
        logs: &Logs<'_>,
    ) -> Found {
        let tier = &logs.broker.tier;
        let waker = Waker::from(Arc::clone(partition));
        match tier.poll_read(partition, from, tiered, &waker) {
            Poll::Ready(Ok(read)) => Found::Read(read),
            Poll::Ready(Err(TierError::Damaged(_))) => {
                Found::Failed(ErrorCode::CORRUPT_MESSAGE, None)
            }
            // An error for a store that is down would make clients retry without a pause.
            Poll::Ready(Err(_)) | Poll::Pending => {
                self.awaits_tier = true;
                Found::Read(PartitionRead::nothing(tiered.marks, from.offset, None))
            }
        }
    }
}
