//! Hand-written codecs for request and response headers, which are read before anything is known
//! about the peer.
//!
//! The client id has a two-byte length in both header versions. Flexible versions only add the
//! tagged fields after it. No function here panics on a truncated frame.

use bytes::{BufMut, Bytes, BytesMut};

use crate::error::DecodeError;
use crate::wire::{Reader, put_no_tags};

/// A request header that owns its client id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    pub api_key: i16,
    pub api_version: i16,
    pub correlation_id: i32,
    /// Valid UTF-8. It is a copy, so it does not keep the frame's buffer allocated.
    pub client_id: Option<Bytes>,
}

/// A request header that borrows from its frame; reading it allocates nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestHeaderView<'a> {
    pub api_key: i16,
    pub api_version: i16,
    pub correlation_id: i32,
    pub client_id: Option<&'a str>,
}

impl RequestHeader {
    /// Reads only the API key, version and correlation id, which determine how to read the rest.
    pub fn peek_key_version(frame: &[u8]) -> Result<(i16, i16, i32), DecodeError> {
        let mut reader = Reader::new(frame);
        Ok((reader.i16()?, reader.i16()?, reader.i32()?))
    }

    /// Parses the header, and returns it with the offset of the body.
    pub fn parse(frame: &[u8], flexible: bool) -> Result<(RequestHeader, usize), DecodeError> {
        let (view, body_start) = RequestHeaderView::parse(frame, flexible)?;
        Ok((view.to_owned(), body_start))
    }

    /// The client id as text.
    pub fn client_id(&self) -> Option<&str> {
        self.client_id
            .as_ref()
            .and_then(|id| std::str::from_utf8(id).ok())
    }
}

impl<'a> RequestHeaderView<'a> {
    /// Parses the header, and returns it with the offset of the body.
    pub fn parse(
        frame: &'a [u8],
        flexible: bool,
    ) -> Result<(RequestHeaderView<'a>, usize), DecodeError> {
        let mut reader = Reader::new(frame);
        let header = RequestHeaderView {
            api_key: reader.i16()?,
            api_version: reader.i16()?,
            correlation_id: reader.i32()?,
            client_id: client_id(&mut reader)?,
        };
        if flexible {
            reader.skip_tagged_fields()?;
        }
        Ok((header, reader.position()))
    }

    pub fn to_owned(&self) -> RequestHeader {
        RequestHeader {
            api_key: self.api_key,
            api_version: self.api_version,
            correlation_id: self.correlation_id,
            client_id: self
                .client_id
                .map(|id| Bytes::copy_from_slice(id.as_bytes())),
        }
    }
}

/// Reads the client id. It is only a label, so an id that is not UTF-8 is truncated at its first
/// invalid byte.
fn client_id<'a>(reader: &mut Reader<'a>) -> Result<Option<&'a str>, DecodeError> {
    let Some(len) = reader.string_len(false)? else {
        return Ok(None);
    };
    let bytes = reader.take(len)?;
    let valid_part = |_| bytes.utf8_chunks().next().map_or("", |part| part.valid());
    Ok(Some(std::str::from_utf8(bytes).unwrap_or_else(valid_part)))
}

/// Writes a request header. A `client_id` longer than `i16::MAX` bytes is truncated.
pub fn write_request_header(
    buf: &mut BytesMut,
    api_key: i16,
    api_version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
    flexible: bool,
) {
    buf.put_i16(api_key);
    buf.put_i16(api_version);
    buf.put_i32(correlation_id);
    crate::wire::put_nullable_string(buf, false, client_id);
    put_no_tags(buf, flexible);
}

/// Writes a response header. `flexible` comes from [`crate::api::response_header_is_flexible`].
pub fn write_response_header(buf: &mut BytesMut, correlation_id: i32, flexible: bool) {
    buf.put_i32(correlation_id);
    put_no_tags(buf, flexible);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(client_id: Option<&str>, flexible: bool) -> BytesMut {
        let mut buf = BytesMut::new();
        write_request_header(&mut buf, 3, 12, 77, client_id, flexible);
        buf
    }

    #[test]
    fn a_header_survives_write_and_parse() {
        for flexible in [false, true] {
            for client_id in [None, Some(""), Some("größe")] {
                let mut frame = frame(client_id, flexible);
                let end = frame.len();
                frame.extend_from_slice(b"body");
                let (header, body_start) = RequestHeader::parse(&frame, flexible).unwrap();
                assert_eq!(body_start, end);
                assert_eq!(header.client_id(), client_id);
                assert_eq!((header.api_key, header.api_version), (3, 12));
                assert_eq!(RequestHeader::peek_key_version(&frame), Ok((3, 12, 77)));
            }
        }
    }

    #[test]
    fn every_cut_header_is_an_error() {
        let frame = frame(Some("client"), true);
        for len in 0..frame.len() {
            let cut = RequestHeader::parse(&frame[..len], true);
            assert!(
                matches!(cut, Err(DecodeError::Truncated { .. })),
                "{len}: {cut:?}"
            );
        }
    }

    #[test]
    fn unknown_tags_are_skipped_in_any_order() {
        for tags in [&[2, 0, 1, 9, 5, 0][..], &[2, 5, 0, 5, 0], &[2, 5, 0, 4, 0]] {
            let mut frame = frame(None, false);
            frame.extend_from_slice(tags);
            assert_eq!(RequestHeader::parse(&frame, true).unwrap().1, frame.len());
        }
    }

    #[test]
    fn a_client_id_is_cut_where_it_is_not_utf8() {
        let mut frame = frame(Some("abc"), false);
        let end = frame.len();
        frame[end - 2] = 0xff;
        let (header, body_start) = RequestHeader::parse(&frame, false).unwrap();
        assert_eq!((header.client_id(), body_start), (Some("a"), end));
    }
}
