//! Finds the start offset for `share.auto.offset.reset=by_duration`. The local log is searched
//! before the remote tier, so that a segment that is released in between is not missed.

use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::partition::{Isolation, Partition, PartitionError};
use ottla_storage::log::ByTime;
use ottla_tier::{Searched, TierError};

use super::SharePartition;
use crate::request::result_slot::ResultSlot;
use crate::share::context::Background;

const FAILED: ErrorCode = ErrorCode::KAFKA_STORAGE_ERROR;

pub(super) enum StartSearch {
    /// The result includes whether the log has records that only the tier has.
    Local(ByTime, Background<Result<(Offset, bool), PartitionError>>),
    /// The offset applies if the tier has no such record.
    InTier(Offset, Arc<ResultSlot<Result<Searched, TierError>>>),
}

impl StartSearch {
    /// Begins to search the first record from `since_ms` on. Without one, the result is `end`.
    pub(super) fn begin(share: &SharePartition, since_ms: i64, end: Offset) -> StartSearch {
        let by = ByTime::AtLeast(since_ms.max(0));
        let find = move |log: &Partition| {
            let found = log.find_by_time(by, Isolation::ReadUncommitted)?;
            let tiered = log.tiered_offsets(Isolation::ReadUncommitted)?;
            Ok((found.map_or(end, |found| found.offset), tiered.is_some()))
        };
        let slot = share
            .context
            .in_background(&share.log, &share.waiter, None, find);
        StartSearch::Local(by, slot)
    }

    /// Returns `None` while the search is in progress. The share partition's waiter fires later.
    pub(super) fn poll(
        &mut self,
        share: &SharePartition,
        now: Instant,
    ) -> Option<Result<Offset, ErrorCode>> {
        match self {
            StartSearch::Local(by, slot) => {
                let Some(Ok((local, is_tiered))) = slot.take()? else {
                    return Some(Err(FAILED));
                };
                if !is_tiered {
                    return Some(Ok(local));
                }
                let Some(view) = share.log.tier_view() else {
                    return Some(Err(FAILED));
                };
                let context = &share.context;
                let deadline = now + context.resources.config.get().tier.list_offsets_timeout;
                let slot = ResultSlot::new(Arc::clone(&share.waiter));
                let result = Arc::clone(&slot);
                let done = move |searched| result.set(searched);
                (context.tier).search(share.log.key(), view, *by, deadline, done);
                *self = StartSearch::InTier(local, slot);
                None
            }
            StartSearch::InTier(local, slot) => Some(match slot.take()? {
                Ok(searched) => Ok(searched.found.map_or(*local, |found| found.offset)),
                Err(_) => Err(FAILED),
            }),
        }
    }
}
