//! The only module through which the message structs of kafka-protocol are decoded and encoded.
//!
//! That crate trusts the lengths on the wire, so its decoders are called only here, after
//! [`crate::guard`] has validated the body. Bytes after the last field are ignored, as in Kafka,
//! because widely used clients send some. Record batches, Produce and Fetch have their own codecs
//! in this crate. The structs of the APIs that Kafka is still changing are generated into `newer/`,
//! so that a new version need not wait for a release of kafka-protocol.

use std::any::Any;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message};

pub use kafka_protocol::protocol::{Request, StrBytes};
pub use newer::*;

use crate::api;
use crate::error::{DecodeError, EncodeError};
use crate::frame::FRAME_LEN_BYTES;
use crate::guard::{Budget, check_request, check_response};
use crate::header::{write_request_header, write_response_header};
use crate::wire::Reader;

mod codec;
mod newer;
mod table;

/// A response struct of one API.
pub trait Response: Message + Encodable + Decodable + HeaderVersion + Any {
    /// The API key of the corresponding request.
    const KEY: i16;
}

macro_rules! responses {
    ($($key:literal $name:ident $request:ident $response:ident;)*) => {
        $(impl Response for $response {
            const KEY: i16 = $key;
        })*
    };
}
crate::for_each_api!(responses);

/// Checks and decodes a request's body.
pub fn decode_request<R: Request>(body: Bytes, version: i16) -> Result<R, DecodeError> {
    check_request(R::KEY, version, &body, &Budget::default())?;
    decode_guarded(body, version)
}

/// Like [`decode_request`], but replaces invalid UTF-8 as Kafka does.
pub fn decode_request_lossy<R: Request>(body: Bytes, version: i16) -> Result<R, DecodeError> {
    let budget = Budget::default();
    let body = match check_request(R::KEY, version, &body, &budget) {
        Err(DecodeError::InvalidUtf8) => {
            crate::guard::with_valid_text(R::KEY, version, &body, &budget)?
        }
        checked => checked.map(|()| body)?,
    };
    decode_guarded(body, version)
}

/// Checks and decodes a response frame without its length prefix. Returns the correlation id and
/// the body.
pub fn decode_response<R: Response>(
    mut frame: Bytes,
    version: i16,
) -> Result<(i32, R), DecodeError> {
    let mut reader = Reader::new(&frame);
    let correlation_id = reader.i32()?;
    if api::response_header_is_flexible(R::KEY, version) {
        reader.skip_tagged_fields()?;
    }
    let body_start = reader.position();
    let body = frame.split_off(body_start);
    let mut budget = Budget::default();
    if R::KEY == crate::fetch_view::FETCH_KEY {
        // Allow more memory for a Fetch response: an idle partition with its append-time metadata
        // takes 47 bytes on the wire, but 624 in memory with its map of tags.
        budget.memory_per_byte *= 2;
    }
    check_response(R::KEY, version, &body, &budget)?;
    Ok((correlation_id, decode_guarded(body, version)?))
}

/// Decodes a body that the guard has accepted. An error here is a bug in the guard.
fn decode_guarded<T: Decodable>(mut body: Bytes, version: i16) -> Result<T, DecodeError> {
    T::decode(&mut body, version).map_err(|_| DecodeError::Codec)
}

/// Writes a whole response frame: length, header and body.
pub fn encode_response<R: Response>(
    correlation_id: i32,
    version: i16,
    response: &R,
) -> Result<Bytes, EncodeError> {
    if has_null_records(response) {
        return Err(EncodeError::NullRecords);
    }
    let flexible = api::response_header_is_flexible(R::KEY, version);
    encode_frame(R::KEY, version, response, |buf| {
        write_response_header(buf, correlation_id, flexible);
    })
}

fn has_null_records(response: &dyn Any) -> bool {
    response
        .downcast_ref::<FetchResponse>()
        .is_some_and(|fetch| {
            let partitions = fetch.responses.iter().flat_map(|topic| &topic.partitions);
            partitions
                .into_iter()
                .any(|partition| partition.records.is_none())
        })
}

/// Writes a whole request frame: length, header and body.
pub fn encode_request<R: Request>(
    correlation_id: i32,
    client_id: &str,
    version: i16,
    request: &R,
) -> Result<Bytes, EncodeError> {
    let flexible = api::request_is_flexible(R::KEY, version);
    encode_frame(R::KEY, version, request, |buf| {
        let client_id = Some(client_id);
        write_request_header(buf, R::KEY, version, correlation_id, client_id, flexible);
    })
}

/// The capacity reserved for a header, which is enough unless the client id is long.
const HEADER_BYTES: usize = 64;

fn encode_frame<T: Message + Encodable>(
    key: i16,
    version: i16,
    message: &T,
    header: impl FnOnce(&mut BytesMut),
) -> Result<Bytes, EncodeError> {
    let refused = |_| EncodeError::NotInVersion { key, version };
    let body_bytes = message.compute_size(version).map_err(refused)?;
    let mut buf = BytesMut::with_capacity(FRAME_LEN_BYTES + HEADER_BYTES + body_bytes);
    buf.put_i32(0);
    header(&mut buf);
    message.encode(&mut buf, version).map_err(refused)?;
    let size_bytes = buf.len() - FRAME_LEN_BYTES;
    let len = i32::try_from(size_bytes).map_err(|_| EncodeError::TooLarge { size_bytes })?;
    buf[..FRAME_LEN_BYTES].copy_from_slice(&len.to_be_bytes());
    Ok(buf.freeze())
}
