//! The files of append times and of the window's bounds, as bytes. No I/O.
//!
//! This adds frames and checksums to the encoding of [`ottla_protocol::append_times`].

use bytes::{BufMut, BytesMut};
use ottla_protocol::append_times::{Span, WindowBound, optional, put_times, read_spans};
use ottla_protocol::wire::Reader;

/// The page size. No frame crosses a page boundary, so a reader can start at any page.
pub(super) const PAGE_BYTES: u64 = 1 << 10;
/// The size of a frame's header: a length and a CRC.
pub(super) const FRAME_HEAD_BYTES: usize = 6;

/// The data that one write added to a page.
pub(super) struct Frame {
    /// The frame's end, relative to the start of its page.
    pub(super) end_bytes: u64,
    pub(super) marker_skew_ms: Option<i64>,
    pub(super) spans: Vec<Span>,
}

/// Encodes a window file. It starts with a frame that holds the first bound, which is all that
/// release 0.2.0 reads. A 32-bit length, a CRC-32C, the first bound again and `more` follow.
pub(super) fn encode_bounds(first: &WindowBound, more: &[WindowBound]) -> BytesMut {
    let mut body = BytesMut::new();
    let mut out = BytesMut::new();
    first.put(&mut body);
    put_frame(&mut out, &body);
    more.iter().for_each(|bound| bound.put(&mut body));
    out.put_u32(body.len() as u32);
    out.put_u32(crc32c::crc32c(&body));
    out.put_slice(&body);
    out
}

/// Decodes an bound and the further bounds, which are missing if release 0.2.0 wrote the file last.
pub(super) fn decode_bounds(bytes: &[u8]) -> Option<(WindowBound, Vec<WindowBound>)> {
    let reader = &mut Reader::new(bytes);
    let bound = WindowBound::read(&mut frame_body(reader)?)?;
    let mut more = || {
        let len = usize::try_from(reader.i32().ok()?).ok()?;
        let body = &mut checked(reader, len)?;
        WindowBound::read(body).filter(|again| *again == bound)?;
        WindowBound::read_all(body)
    };
    Some((bound, more().unwrap_or_default()))
}

pub(super) fn put_frame(out: &mut BytesMut, body: &[u8]) {
    out.put_u16(body.len() as u16);
    out.put_u32(crc32c::crc32c(body));
    out.put_slice(body);
}

pub(super) fn frame_body<'a>(reader: &mut Reader<'a>) -> Option<Reader<'a>> {
    let len = usize::try_from(reader.i16().ok()?).ok()?;
    checked(reader, len)
}

/// Reads a checksum and `len` bytes, and verifies them.
pub(super) fn checked<'a>(reader: &mut Reader<'a>, len: usize) -> Option<Reader<'a>> {
    let crc = reader.i32().ok()?.cast_unsigned();
    let body = reader.take(len).ok()?;
    (crc32c::crc32c(body) == crc).then(|| Reader::new(body))
}

/// Encodes spans as frames to be written at `position` in the append times file.
pub(super) fn encode_frames(position: u64, skew_ms: Option<i64>, mut spans: &[Span]) -> BytesMut {
    let mut out = BytesMut::new();
    let mut body = BytesMut::new();
    while !spans.is_empty() {
        let spare = (PAGE_BYTES - (position + out.len() as u64) % PAGE_BYTES) as usize;
        body.clear();
        match put_times(
            &mut body,
            skew_ms,
            spans,
            spare.saturating_sub(FRAME_HEAD_BYTES),
        ) {
            0 => out.put_bytes(0, spare),
            count => {
                put_frame(&mut out, &body);
                spans = &spans[count..];
            }
        }
    }
    out
}

/// Decodes a page's frames, up to its padding or the first corruption.
pub(super) fn decode_page(page: &[u8]) -> Vec<Frame> {
    let mut reader = Reader::new(page);
    let next = || {
        let body = &mut frame_body(&mut reader)?;
        Some(Frame {
            end_bytes: reader.position() as u64,
            marker_skew_ms: optional(body)?,
            spans: read_spans(body).filter(|spans| !spans.is_empty())?,
        })
    };
    std::iter::from_fn(next).collect()
}
