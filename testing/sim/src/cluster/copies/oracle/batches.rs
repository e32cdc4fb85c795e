//! Reads uncompressed record batches as a `read_committed` consumer does.

use std::collections::BTreeSet;

use super::Row;

const TRANSACTIONAL: i64 = 0x10;
const CONTROL: i64 = 0x20;
const COMPRESSION: i64 = 0x07;

pub(crate) struct AbortedTransaction {
    pub(crate) producer_id: i64,
    pub(crate) first_offset: i64,
}

struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    /// Reads a big-endian number. One that is shorter than eight bytes is read as unsigned.
    fn number(&mut self, size_bytes: usize) -> Option<i64> {
        let bytes = self.take(size_bytes)?.iter();
        Some(bytes.fold(0, |sum: i64, byte| (sum << 8) | i64::from(*byte)))
    }

    fn varint(&mut self) -> Option<i64> {
        let mut bits: u64 = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            bits |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(((bits >> 1) as i64) ^ -((bits & 1) as i64));
            }
        }
        None
    }

    /// Reads a text that may be null.
    fn text(&mut self) -> Option<Option<String>> {
        match usize::try_from(self.varint()?) {
            Ok(length) => Some(Some(String::from_utf8_lossy(self.take(length)?).into())),
            Err(_) => Some(None),
        }
    }
}

/// Returns the committed records of a fetch from offset `from`, and the offset of the next fetch.
/// Returns `None` if a batch is malformed.
pub(crate) fn committed_rows(
    partition: i32,
    from: i64,
    batches: &[u8],
    mut aborted: Vec<AbortedTransaction>,
) -> Option<(Vec<Row>, i64)> {
    let mut rows = Vec::new();
    let mut next = from;
    let mut aborting = BTreeSet::new();
    let mut all = Cursor(batches);
    // A response may end with a part of a batch.
    while let Some(base_offset) = all.number(8)
        && let Some(size_bytes) = all.number(4)
        && let Some(bytes) = all.take(size_bytes as usize)
    {
        let mut batch = Cursor(bytes);
        // The leader epoch, the magic byte and the checksum come first.
        batch.take(9)?;
        let attributes = batch.number(2)?;
        let last_offset = base_offset + batch.number(4)?;
        let base_timestamp = batch.number(8)?;
        let _max_timestamp = batch.number(8)?;
        let producer_id = batch.number(8)?;
        let _epoch_and_sequence = batch.take(6)?;
        let count = batch.number(4)?;
        next = next.max(last_offset + 1);
        let begun = aborted.extract_if(.., |it| it.first_offset <= last_offset);
        aborting.extend(begun.map(|it| it.producer_id));
        if attributes & COMPRESSION != 0 {
            return None;
        }
        if attributes & CONTROL != 0 {
            aborting.remove(&producer_id);
            continue;
        }
        if attributes & TRANSACTIONAL != 0 && aborting.contains(&producer_id) {
            continue;
        }
        for _ in 0..count {
            let size_bytes = usize::try_from(batch.varint()?).ok()?;
            let mut record = Cursor(batch.take(size_bytes)?);
            let _attributes = record.take(1)?;
            let id = base_timestamp + record.varint()?;
            let offset = base_offset + record.varint()?;
            let key = record.text()?.unwrap_or_default();
            let value = record.text()?;
            if offset >= from {
                rows.push(Row {
                    partition,
                    offset,
                    id,
                    key,
                    value,
                });
            }
        }
    }
    Some((rows, next))
}
