//! Applies one partition of a Fetch response to the replica: appends its batches, or truncates the
//! log where it diverges from the leader's.

use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use ottla_protocol::batch::{RecordBatch, RecordBatchView};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::fetch_view::Objection;
use ottla_protocol::messages::fetch_response::PartitionData;
use ottla_protocol::private_tags::{APPEND_TIMES_TAG, REMOVALS_TAG, WRITERS_TAG};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_protocol::writers::decode_runs;
use ottla_storage::log::{AppendTimeMetadata, Removals};

use super::followed::Followed;
use super::{BACKOFF, COPY_PAUSE_MAX, FetcherParts};
use crate::clock::Times;
use crate::partition::{
    Divergence, FOLLOWER_STALL, FollowFrom, LeaderOffsets, Partition, PartitionError, Truncation,
};

/// Returns the backoff after an error. A replica whose disk is full stops fetching until the leader
/// has shrunk the ISR. If it kept fetching, producers would wait for it until
/// `replica.lag.time.max.ms` expires.
pub(super) fn backoff(partition: &Partition, refused: &Refused) -> Duration {
    let is_unwritten = matches!(refused, Refused::Here(PartitionError::Append(_)));
    if !is_unwritten || partition.log_dir().space.state().takes_records() {
        return BACKOFF;
    }
    FOLLOWER_STALL + Duration::from_secs(1)
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Refused {
    #[error("the leader returned {0:?}")]
    ByLeader(ErrorCode),
    #[error("the replica must restart at the leader's log start offset")]
    Lost,
    #[error("a fetched batch is corrupt")]
    Damaged,
    #[error(transparent)]
    Here(#[from] PartitionError),
}

/// Processes one partition of a Fetch response. `sent` is the position from which the leader has
/// read, and `asked_at` a time before which the leader has not learnt of this replica's last
/// progress. Returns the end offset of the appended records, if there are any.
pub(super) fn take(
    parts: &FetcherParts,
    followed: &mut Followed,
    sent: FollowFrom,
    asked_at: Instant,
    mut data: PartitionData,
    times: Times,
) -> Result<Option<Offset>, Refused> {
    match ErrorCode(data.error_code) {
        ErrorCode::NONE => {}
        ErrorCode::OFFSET_OUT_OF_RANGE | ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE => {
            return Err(Refused::Lost);
        }
        error => return Err(Refused::ByLeader(error)),
    }
    if data.diverging_epoch.end_offset >= 0 {
        // An empty log has nothing to truncate, and no epochs to find the divergence with.
        if sent.offset == sent.log_start_offset {
            return Err(Refused::Lost);
        }
        followed.is_start_unsaved |= data.diverging_epoch.end_offset < sent.log_start_offset.0;
        // The next request lists the partition again, with its new end or with an objection.
        followed.cursor = None;
        diverge(parts, followed, sent.leader_epoch, &data, times.now_ms)?;
        return Ok(None);
    }
    followed.objection = None;
    followed.accepted_in = sent.leader_epoch;
    let partition = &followed.partition;
    let append_metadata = data.unknown_tagged_fields.remove(&APPEND_TIMES_TAG);
    let removals = data.unknown_tagged_fields.remove(&REMOVALS_TAG);
    let mut append_metadata = append_metadata.and_then(|bytes| AppendTimeMetadata::decode(&bytes));
    if let Some(append_metadata) = &mut append_metadata
        && let Some(writers) = data.unknown_tagged_fields.remove(&WRITERS_TAG)
    {
        append_metadata.writers = decode_runs(&writers).unwrap_or_default();
    }
    let leader = LeaderOffsets {
        high_watermark: Offset(data.high_watermark),
        log_start_offset: Offset(data.log_start_offset),
        append_metadata,
        removals: removals.and_then(|bytes| Removals::decode(&bytes)),
    };
    let batches = batches(data.records.unwrap_or_default())?;
    let end = batches
        .last()
        .map(|last| last.header().last_offset().next());
    if end.is_some() {
        let is_recent = |(epoch, at)| epoch == sent.leader_epoch && times.now < at + COPY_PAUSE_MAX;
        if !followed.copied_at.is_some_and(is_recent)
            && partition.may_miss_deletions(&leader, times.now_ms)?
        {
            tracing::warn!(
                ?partition,
                "the replica was behind for longer than delete.retention.ms and may have missed \
                 tombstones or transaction markers: it copies the partition again"
            );
            return Err(Refused::Lost);
        }
        followed.copied_at = Some((sent.leader_epoch, asked_at));
    }
    let mut done = partition.append_as_follower(sent.leader_epoch, batches, leader, times)?;
    let error = done.error.take();
    parts.flush.arrange_replicated(partition, done);
    if let Some(error) = error {
        return Err(error.into());
    }
    Ok(end)
}

/// Truncates the log to the point where it diverges from that of the leader of `leader_epoch`.
fn diverge(
    parts: &FetcherParts,
    followed: &mut Followed,
    leader_epoch: LeaderEpoch,
    data: &PartitionData,
    now_ms: i64,
) -> Result<(), PartitionError> {
    let partition = &followed.partition;
    let image = parts.metadata.image();
    let objection = followed
        .objection
        .filter(|one| one.leader_epoch == leader_epoch);
    let divergence = Divergence {
        epoch: LeaderEpoch(data.diverging_epoch.epoch),
        end_offset: Offset(data.diverging_epoch.end_offset),
        overruled: objection.map(|one| one.offset),
        unsafe_election: image
            .topics
            .last_unsafe_election(partition.topic_id, partition.index),
    };
    let truncation = partition.truncate_to_leader(leader_epoch, divergence, now_ms)?;
    followed.objection = None;
    match truncation {
        Truncation::Done(offset) => {
            tracing::info!(
                ?partition, %offset,
                "truncated the log to the offset where it diverges from the leader's log"
            );
        }
        Truncation::Quarantined(offset, folder) => {
            let dir = partition.log_dir();
            tracing::error!(
                ?partition, %offset, log_dir = %dir.path, folder,
                "truncated the log: the leader lacks records that may have been committed, which \
                 are now in the quarantine"
            );
            dir.incidents.refresh();
        }
        Truncation::Refused(offset) => {
            tracing::error!(
                ?partition, %offset,
                "refused to truncate committed records that the leader lacks"
            );
            followed.objection = Some(Objection {
                topic_id: partition.topic_id,
                partition: partition.index,
                leader_epoch,
                offset,
            });
        }
    }
    Ok(())
}

fn batches(records: Bytes) -> Result<Vec<RecordBatch>, Refused> {
    let mut rest = &records[..];
    let mut sizes = Vec::new();
    let mut last_offset = None;
    while !rest.is_empty() {
        let view = RecordBatchView::parse(rest).map_err(|_| Refused::Damaged)?;
        // The CRC does not cover the base offset. After one that is too high, the following
        // batches would be skipped as duplicates.
        if last_offset.replace(view.last_offset()) >= Some(view.base_offset()) {
            return Err(Refused::Damaged);
        }
        sizes.push(view.size_bytes());
        rest = &rest[view.size_bytes()..];
    }
    // This does not copy if the response has records for only one partition.
    let mut rest = BytesMut::from(records);
    let cut = |size| RecordBatch::from_bytes(rest.split_to(size)).map_err(|_| Refused::Damaged);
    sizes.into_iter().map(cut).collect()
}

#[cfg(test)]
mod tests {
    use ottla_protocol::BatchBuilder;

    use super::*;

    #[test]
    fn fetched_batches_may_leave_gaps_but_not_overlap() {
        let are_accepted = |base_offsets: [i64; 3]| {
            let parts = base_offsets.map(|base_offset| {
                let mut builder = BatchBuilder::new();
                builder.append(1, None, Some(b"v"), &[]);
                let mut batch = builder.build().unwrap();
                batch.stamp(Offset(base_offset), LeaderEpoch(0));
                batch.bytes().to_vec()
            });
            batches(parts.concat().into()).is_ok()
        };
        let responses = [[0, 1, 2], [0, 5, 9], [0, 257, 2], [0, 0, 2]];
        assert_eq!(responses.map(are_accepted), [true, true, false, false]);
    }
}
