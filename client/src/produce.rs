//! Encodes a Produce request as several buffers, so that large record batches reach the socket
//! without being copied.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::{BufMut as _, Bytes, BytesMut};
use ottla_protocol::error::EncodeError;
use ottla_protocol::header::write_request_header;
use ottla_protocol::messages::{ProduceRequest, Request as _, encode_request};
use ottla_protocol::wire::{put_array_len, put_nullable_string, put_string, put_unsigned_varint};

/// The versions that have tagged fields and identify topics by name.
const VERSIONS: RangeInclusive<i16> = 9..=12;
/// Below this size, copying the records is cheaper than a separate write call.
const PART_BYTES_MIN: usize = 64 << 10;

/// Returns buffers whose concatenation equals the output of [`encode_request`].
pub(crate) fn parts(
    correlation_id: i32,
    client_id: &str,
    version: i16,
    request: &ProduceRequest,
) -> Result<Vec<Bytes>, EncodeError> {
    if !VERSIONS.contains(&version) {
        return Ok(vec![encode_request(
            correlation_id,
            client_id,
            version,
            request,
        )?]);
    }
    let mut parts = Vec::new();
    let out = &mut BytesMut::new();
    write_request_header(
        out,
        ProduceRequest::KEY,
        version,
        correlation_id,
        Some(client_id),
        true,
    );
    put_nullable_string(
        out,
        true,
        request.transactional_id.as_ref().map(|id| id.as_str()),
    );
    out.put_i16(request.acks);
    out.put_i32(request.timeout_ms);
    put_array_len(out, true, request.topic_data.len());
    for topic in &request.topic_data {
        put_string(out, true, &topic.name);
        put_array_len(out, true, topic.partition_data.len());
        for partition in &topic.partition_data {
            out.put_i32(partition.index);
            let records = partition.records.clone();
            put_unsigned_varint(out, records.as_ref().map_or(0, |all| all.len() + 1) as u32);
            match records.unwrap_or_default() {
                few if few.len() < PART_BYTES_MIN => out.put_slice(&few),
                many => parts.extend([out.split().freeze(), many]),
            }
            put_tags(out, &partition.unknown_tagged_fields);
        }
        put_tags(out, &topic.unknown_tagged_fields);
    }
    put_tags(out, &request.unknown_tagged_fields);
    parts.push(out.split().freeze());
    let size_bytes = parts.iter().map(Bytes::len).sum();
    let length = i32::try_from(size_bytes).map_err(|_| EncodeError::TooLarge { size_bytes })?;
    parts[0] = [&length.to_be_bytes()[..], &parts[0]].concat().into();
    Ok(parts)
}

fn put_tags(out: &mut BytesMut, tags: &BTreeMap<i32, Bytes>) {
    put_unsigned_varint(out, tags.len() as u32);
    for (tag, value) in tags {
        put_unsigned_varint(out, tag.cast_unsigned());
        put_unsigned_varint(out, value.len() as u32);
        out.put_slice(value);
    }
}
