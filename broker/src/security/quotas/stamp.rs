//! Writes `throttle_time_ms` into an already encoded response, so that handlers need not know about
//! quotas. A test checks the field's position against the codec for every API and version.

use bytes::{Bytes, BytesMut};
use ottla_protocol::api::response_header_is_flexible;
use ottla_protocol::frame::FRAME_LEN_BYTES;
use ottla_protocol::messages::{ApiKey, ProduceResponse, decode_response, encode_response};

/// Returns a copy of `frame` with the throttle time set, or `None` if the response has no such
/// field. `frame` starts with the length prefix. For a Fetch response, the first piece is enough.
pub fn stamp(key: i16, version: i16, frame: &Bytes, pause_ms: i32) -> Option<Bytes> {
    let no_tags = usize::from(response_header_is_flexible(key, version));
    let body = FRAME_LEN_BYTES + size_of::<i32>() + no_tags;
    // The APIs that kafka-protocol does not know begin with the field, as all newer ones do.
    let (at, from_version) = match ApiKey::try_from(key).unwrap_or(ApiKey::ConsumerGroupHeartbeat) {
        ApiKey::Produce => return produce(version, frame, pause_ms),
        ApiKey::ApiVersions
        | ApiKey::SaslHandshake
        | ApiKey::SaslAuthenticate
        | ApiKey::WriteTxnMarkers
        | ApiKey::InitializeShareGroupState
        | ApiKey::ReadShareGroupState
        | ApiKey::WriteShareGroupState
        | ApiKey::DeleteShareGroupState
        | ApiKey::ReadShareGroupStateSummary
        | ApiKey::DescribeQuorum => return None,
        ApiKey::CreateDelegationToken
        | ApiKey::RenewDelegationToken
        | ApiKey::ExpireDelegationToken
        | ApiKey::DescribeDelegationToken => {
            (frame.len().checked_sub(size_of::<i32>() + no_tags)?, 0)
        }
        ApiKey::OffsetDelete => (body + size_of::<i16>(), 0),
        ApiKey::Metadata | ApiKey::OffsetCommit | ApiKey::OffsetFetch => (body, 3),
        ApiKey::ListOffsets | ApiKey::JoinGroup => (body, 2),
        ApiKey::FindCoordinator
        | ApiKey::Heartbeat
        | ApiKey::LeaveGroup
        | ApiKey::SyncGroup
        | ApiKey::DescribeGroups
        | ApiKey::ListGroups => (body, 1),
        _ => (body, 0),
    };
    let mut stamped = (version >= from_version).then(|| BytesMut::from(&frame[..]))?;
    *stamped.get_mut(at..)?.first_chunk_mut()? = pause_ms.to_be_bytes();
    Some(stamped.freeze())
}

/// A Produce response is decoded and re-encoded, because the field lies between two variable-length
/// parts.
fn produce(version: i16, frame: &Bytes, pause_ms: i32) -> Option<Bytes> {
    let decoded = decode_response::<ProduceResponse>(frame.slice(FRAME_LEN_BYTES..), version);
    let (correlation_id, response) = decoded.ok()?;
    encode_response(
        correlation_id,
        version,
        &response.with_throttle_time_ms(pause_ms),
    )
    .ok()
}
