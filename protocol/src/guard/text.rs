//! Handles requests with strings that are not valid UTF-8. C clients send any bytes that the
//! application gave them, and Kafka reads each invalid sequence as U+FFFD. The codec rejects such
//! strings, so the request is copied with the same replacement.

use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};

use super::{Budget, check_request, shapes, walk};
use crate::error::DecodeError;
use crate::wire::put_unsigned_varint;

const REPLACEMENT: &str = "\u{fffd}";

/// A copy of a body, made while the guard walks it.
pub(super) struct Rewrite<'a> {
    body: &'a [u8],
    /// How many bytes of `body` have been transferred to `copy`.
    copied: usize,
    copy: BytesMut,
}

impl Rewrite<'_> {
    /// Writes `text` with its invalid sequences replaced. `field` is its position in the body,
    /// including the length prefix.
    pub(super) fn replace(
        &mut self,
        field: Range<usize>,
        text: &[u8],
        flexible: bool,
    ) -> Result<(), DecodeError> {
        let parts = || {
            text.utf8_chunks().flat_map(|chunk| match chunk.invalid() {
                [] => [chunk.valid(), ""],
                _ => [chunk.valid(), REPLACEMENT],
            })
        };
        let len: usize = parts().map(str::len).sum();
        let len = i16::try_from(len).map_err(|_| DecodeError::InvalidUtf8)?;
        self.copy.put_slice(&self.body[self.copied..field.start]);
        if flexible {
            put_unsigned_varint(&mut self.copy, u32::from(len.unsigned_abs()) + 1)
        } else {
            self.copy.put_i16(len)
        }
        parts().for_each(|part| self.copy.put_slice(part.as_bytes()));
        self.copied = field.end;
        Ok(())
    }
}

/// Returns a copy of a request's body in which all strings are valid UTF-8, and which the guard
/// accepts. The copy counts against the memory budget of the original.
pub(crate) fn with_valid_text(
    key: i16,
    version: i16,
    body: &[u8],
    budget: &Budget,
) -> Result<Bytes, DecodeError> {
    let capacity = body.len() * REPLACEMENT.len();
    let mut rewrite = Rewrite {
        body,
        copied: 0,
        copy: BytesMut::with_capacity(capacity),
    };
    let requests = shapes::REQUESTS;
    walk(requests, key, version, body, budget, Some(&mut rewrite))?;
    rewrite.copy.put_slice(&body[rewrite.copied..]);
    let allowed_bytes = budget.allowed_bytes(body.len());
    let rest = Budget {
        memory_floor_bytes: allowed_bytes.saturating_sub(capacity as u64),
        memory_per_byte: 0,
        ..*budget
    };
    check_request(key, version, &rewrite.copy, &rest)?;
    Ok(rewrite.copy.freeze())
}
