//! Packs records into uncompressed batches, keeping their offsets and timestamps.

use ottla_protocol::batch::{BATCH_HEADER_BYTES, BatchBuilder};
use ottla_protocol::record::RecordRef;
use ottla_protocol::types::Offset;
use ottla_state::Refusal;

/// Batches are small, because reading one record of a snapshot reads its whole batch.
const BATCH_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Packer {
    bytes: Vec<u8>,
    /// The batch being built, with its base offset.
    open: Option<(i64, BatchBuilder)>,
    /// The size of the values that were left out. They count, so that a page is read quickly.
    omitted_bytes: usize,
    pub(super) next_offset: i64,
}

impl Packer {
    pub(super) fn size_bytes(&self) -> usize {
        self.bytes.len()
            + self
                .open
                .as_ref()
                .map_or(0, |(_, batch)| batch.size_bytes())
    }

    /// Returns true if adding `record` keeps the size within `max_bytes`. The first record always
    /// fits.
    pub(super) fn has_capacity(&self, record: &RecordRef<'_>, max_bytes: u32) -> bool {
        // Allow for the record's length field and both its deltas to grow.
        let most = BATCH_HEADER_BYTES + record.size_bytes() + 20;
        self.size_bytes() == 0
            || self.size_bytes() + self.omitted_bytes + most <= max_bytes as usize
    }

    pub(super) fn push(&mut self, record: &RecordRef<'_>) -> Result<(), Refusal> {
        let (delta, batch) = self.batch_for(record.offset.0)?;
        batch.append_copy(delta, record);
        Ok(())
    }

    pub(super) fn push_with_empty_value(&mut self, record: &RecordRef<'_>) -> Result<(), Refusal> {
        self.omitted_bytes += record.value().map_or(0, <[u8]>::len);
        let value = record.value().map(|_| &[][..]);
        let headers = Vec::from_iter(record.headers());
        let (delta, batch) = self.batch_for(record.offset.0)?;
        batch.append_at(delta, record.timestamp, record.key(), value, &headers);
        Ok(())
    }

    pub(super) fn push_key(&mut self, record: &RecordRef<'_>, time_ms: i64) -> Result<(), Refusal> {
        let (delta, batch) = self.batch_for(record.offset.0)?;
        batch.append_at(delta, time_ms, record.key(), None, &[]);
        Ok(())
    }

    /// Returns the batches packed so far.
    pub(super) fn take(&mut self) -> Result<Vec<u8>, Refusal> {
        self.seal()?;
        Ok(std::mem::take(&mut self.bytes))
    }

    fn batch_for(&mut self, offset: i64) -> Result<(i32, &mut BatchBuilder), Refusal> {
        if let Some((base, batch)) = &self.open
            && (batch.size_bytes() >= BATCH_BYTES || offset - base >= i64::from(i32::MAX))
        {
            self.seal()?;
        }
        self.next_offset = offset + 1;
        let new = || (offset, BatchBuilder::new().base_offset(Offset(offset)));
        let (base, batch) = self.open.get_or_insert_with(new);
        Ok(((offset - *base) as i32, batch))
    }

    fn seal(&mut self) -> Result<(), Refusal> {
        if let Some((_, batch)) = self.open.take() {
            let batch = batch
                .build()
                .map_err(|error| Refusal::Failed(error.to_string()))?;
            self.bytes.extend_from_slice(batch.bytes());
        }
        Ok(())
    }
}
