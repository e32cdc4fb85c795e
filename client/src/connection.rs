//! The client side of the Kafka protocol on one connection: correlation ids, framing and version
//! negotiation.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};

use bytes::{Buf as _, Bytes, BytesMut};
use ottla_protocol::error::EncodeError;
use ottla_protocol::messages::{
    self, ApiVersionsRequest, ApiVersionsResponse, ProduceRequest, Request, Response, StrBytes,
};

/// The most memory to reserve for the rest of a response. Its pages are touched only as bytes
/// arrive.
const RESERVE_BYTES_MAX: usize = 34 << 20;
/// Larger responses are rejected. Kafka's own limit for requests is 100 MiB.
const ANSWER_BYTES_MAX: usize = 256 << 20;
const UNSUPPORTED_VERSION: i16 = 35;
/// The ApiVersions versions to try, in order. A broker that is too old for the first responds in
/// the format of the last.
const API_VERSIONS_ATTEMPTS: [i16; 2] = [3, 0];

/// The client software name and version sent in ApiVersions.
#[derive(Clone, Copy, Debug)]
pub struct Software {
    pub name: &'static str,
    pub version: &'static str,
}

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("{0}")]
    Encode(#[from] EncodeError),
    /// The response cannot be decoded, or matches no request.
    #[error("{0}")]
    Garbled(String),
    #[error("the broker does not support any version of this API")]
    NotServed,
    #[error(
        "the broker supports versions {low} to {high}, but this client supports {min} to {max}"
    )]
    TooDifferent {
        low: i16,
        high: i16,
        min: i16,
        max: i16,
    },
    /// The broker responded to ApiVersions with this error code.
    #[error("error {0}")]
    Refused(i16),
}

/// The protocol state of one connection, without I/O. See the crate documentation. Responses arrive
/// in the order of their requests.
pub struct Connection {
    client_id: String,
    next_correlation_id: i32,
    /// The correlation ids of the requests that await a response.
    awaited: VecDeque<i32>,
    input: BytesMut,
    versions: BTreeMap<i16, (i16, i16)>,
    /// The number of ApiVersions requests rejected with UNSUPPORTED_VERSION.
    refusals: usize,
}

impl Connection {
    pub fn new(client_id: impl Into<String>) -> Connection {
        Connection {
            client_id: client_id.into(),
            next_correlation_id: 1,
            awaited: VecDeque::new(),
            input: BytesMut::new(),
            versions: BTreeMap::new(),
            refusals: 0,
        }
    }

    /// Encodes a request that expects a response.
    pub fn request<R: Request>(&mut self, version: i16, request: &R) -> Result<Bytes, ClientError> {
        let frame = self.notice(version, request)?;
        self.awaited.push_back(self.next_correlation_id);
        Ok(frame)
    }

    /// Encodes a request that gets no response, such as Produce with acks=0.
    pub fn notice<R: Request>(&mut self, version: i16, request: &R) -> Result<Bytes, ClientError> {
        let id = self.new_id();
        let frame = messages::encode_request(id, &self.client_id, version, request)?;
        Ok(frame)
    }

    /// Like [`Connection::request`], but returns the frame in parts that share the record buffers
    /// of `request`.
    pub fn produce(
        &mut self,
        version: i16,
        request: &ProduceRequest,
    ) -> Result<Vec<Bytes>, ClientError> {
        let id = self.new_id();
        let parts = crate::produce::parts(id, &self.client_id, version, request)?;
        self.awaited.push_back(id);
        Ok(parts)
    }

    fn new_id(&mut self) -> i32 {
        self.next_correlation_id = self.next_correlation_id.wrapping_add(1).max(1);
        self.next_correlation_id
    }

    pub(crate) fn has_input(&self) -> bool {
        !self.input.is_empty()
    }

    /// Returns how many bytes of the current response are missing, or 0 if its length prefix has
    /// not arrived.
    pub(crate) fn missing_bytes(&self) -> usize {
        let length = self
            .input
            .first_chunk()
            .map_or(0, |it| 4 + u32::from_be_bytes(*it) as usize);
        length.saturating_sub(self.input.len())
    }

    /// Reads the rest of an incomplete response directly into its buffer. Call it after
    /// [`Connection::answer`] has returned `None`.
    pub fn read_missing(&mut self, from: impl Read) -> io::Result<usize> {
        let mut rest = from.take(self.missing_bytes() as u64);
        // Only a `Vec` can be read into without zeroing it first. Neither conversion copies.
        let mut input = Vec::from(std::mem::take(&mut self.input));
        let read = rest.read_to_end(&mut input);
        self.input = Bytes::from(input).into();
        read
    }

    /// Appends bytes received from the broker. The caller must poll for a response after each
    /// chunk, so that an invalid length is detected before much memory is used.
    pub fn received(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Decodes the next response, or returns `None` if it is still incomplete.
    pub fn answer<R: Response>(&mut self, version: i16) -> Result<Option<R>, ClientError> {
        let Some(frame) = self.frame()? else {
            return Ok(None);
        };
        let (id, response) = messages::decode_response(frame, version)
            .map_err(|error| ClientError::Garbled(error.to_string()))?;
        if self.awaited.pop_front() == Some(id) {
            Ok(Some(response))
        } else {
            Err(ClientError::Garbled(
                "the response has the correlation id of another request".to_owned(),
            ))
        }
    }

    pub(crate) fn frame(&mut self) -> Result<Option<Bytes>, ClientError> {
        let Some(length) = self.input.first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if length > ANSWER_BYTES_MAX {
            let why = format!("the response is too large: its length prefix is {length} bytes");
            return Err(ClientError::Garbled(why));
        }
        let missing = self.missing_bytes();
        if missing > 0 {
            // The length is untrusted, so limit the reservation.
            self.input.reserve(missing.min(RESERVE_BYTES_MAX));
            return Ok(None);
        }
        // Usually the buffer holds exactly one response, which can then take over the whole
        // allocation.
        let mut frame = if self.input.len() == 4 + length {
            std::mem::take(&mut self.input)
        } else {
            self.input.split_to(4 + length)
        };
        frame.advance(4);
        Ok(Some(frame.freeze()))
    }

    /// Encodes an ApiVersions request.
    pub fn ask_versions(&mut self, software: Software) -> Result<Bytes, ClientError> {
        let version = self.api_versions_version()?;
        let mut request = ApiVersionsRequest::default();
        if version >= 3 {
            request.client_software_name = StrBytes::from_static_str(software.name);
            request.client_software_version = StrBytes::from_static_str(software.version);
        }
        self.request(version, &request)
    }

    fn api_versions_version(&self) -> Result<i16, ClientError> {
        let refused =
            || ClientError::Garbled("the broker rejected every version of ApiVersions".to_owned());
        API_VERSIONS_ATTEMPTS
            .get(self.refusals)
            .copied()
            .ok_or_else(refused)
    }

    /// Decodes the ApiVersions response. Returns `None` if it is incomplete, `Some(true)` if the
    /// versions are now known, and `Some(false)` if the caller must send the request again.
    pub fn learn_versions(&mut self) -> Result<Option<bool>, ClientError> {
        let version = self.api_versions_version()?;
        let announced = self.input.get(8..10);
        if version > 0 && announced == Some(&UNSUPPORTED_VERSION.to_be_bytes()[..]) {
            return Ok(self.frame()?.map(|_| {
                self.awaited.pop_front();
                self.refusals += 1;
                false
            }));
        }
        let Some(response) = self.answer::<ApiVersionsResponse>(version)? else {
            return Ok(None);
        };
        if response.error_code != 0 {
            return Err(ClientError::Refused(response.error_code));
        }
        let rows = response.api_keys.iter();
        self.versions = rows
            .map(|row| (row.api_key, (row.min_version, row.max_version)))
            .collect();
        Ok(Some(true))
    }

    pub fn serves(&self, api_key: i16) -> bool {
        self.versions.contains_key(&api_key)
    }

    /// The highest version of `R` that this client, the broker and `highest` allow.
    pub fn version_of<R: Request>(&self, highest: i16) -> Result<i16, ClientError> {
        let ours = R::VERSIONS;
        let &(low, high) = self.versions.get(&R::KEY).ok_or(ClientError::NotServed)?;
        let max = ours.max.min(highest);
        let version = high.min(max);
        if version < low || version < ours.min {
            Err(ClientError::TooDifferent {
                low,
                high,
                min: ours.min,
                max,
            })
        } else {
            Ok(version)
        }
    }
}

#[cfg(test)]
mod tests;
