//! The encoding of the [`TierBoundary`] that a leader sends to a follower in a tagged field of
//! ListOffsets. The local start is the offset of the response itself. A second field has the epoch
//! of the record before the log start, also for a log without a tier.

use bytes::{Buf, BufMut, Bytes};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_storage::checkpoint::EpochEntry;
use ottla_storage::log::{EpochHistory, TierBoundary};

pub fn encode(boundary: &TierBoundary) -> Bytes {
    let mut out = Vec::new();
    out.put_i64(boundary.log_start.0);
    out.put_u32(boundary.epochs.entries().len() as u32);
    for entry in boundary.epochs.entries() {
        out.put_i32(entry.epoch.0);
        out.put_i64(entry.start_offset.0);
    }
    out.put_slice(&boundary.producers);
    out.into()
}

pub fn encode_epoch_before(start: Offset, epoch: LeaderEpoch) -> Bytes {
    let mut out = Vec::new();
    out.put_i64(start.0);
    out.put_i32(epoch.0);
    out.into()
}

pub(crate) fn decode_epoch_before(mut bytes: &[u8]) -> Option<(Offset, LeaderEpoch)> {
    let start = Offset(bytes.try_get_i64().ok()?);
    Some((start, LeaderEpoch(bytes.try_get_i32().ok()?)))
}

pub fn decode(mut bytes: &[u8], local_start: Offset) -> Option<TierBoundary> {
    let log_start = Offset(bytes.try_get_i64().ok()?);
    let epochs = (0..bytes.try_get_u32().ok()?).map(|_| {
        Some(EpochEntry {
            epoch: LeaderEpoch(bytes.try_get_i32().ok()?),
            start_offset: Offset(bytes.try_get_i64().ok()?),
        })
    });
    let epochs = EpochHistory::from_entries(epochs.collect::<Option<_>>()?)?;
    (Offset::ZERO..local_start)
        .contains(&log_start)
        .then(|| TierBoundary {
            log_start,
            local_start,
            epochs,
            producers: bytes.to_vec(),
        })
}
