//! Ottla's protocol extensions for mirrors: topics that hold copies of another log's batches. See
//! `docs/contributing/adr/0025-a-mirror-has-leader-epochs-of-its-own.md` for the design.

use bytes::{BufMut, Bytes, BytesMut};

use crate::batch::{BatchBuilder, CheckedBatch, RecordBatch, RecordBatchView};
use crate::record::{RecordError, RecordLimits, Records};
use crate::types::{LeaderEpoch, Offset};
use crate::wire::Reader;

/// The topic key that makes a topic a mirror. Its value names the link or restore that writes the
/// topic.
pub const MIRROR_OF: &str = "ottla.mirror.of";
/// The `acks` value of a Produce request that carries mirror operations ([`Order`]). A broker that
/// does not know their tag rejects this value and stores nothing.
pub const MIRROR_ACKS: i16 = -2;

/// Leader epochs are divided into blocks of this size. Every second block is reserved for mirrors.
const BLOCK_EPOCHS: i32 = 1 << 22;

impl LeaderEpoch {
    /// The first leader epoch of a partition that is created as a mirror.
    pub const FIRST_OF_MIRROR: LeaderEpoch = LeaderEpoch(BLOCK_EPOCHS);

    /// Returns true if this is a mirror epoch, whose leader appends batches copied from another
    /// log.
    pub fn is_of_mirror(self) -> bool {
        self.0 > 0 && self.0 & BLOCK_EPOCHS != 0
    }

    /// Returns the next leader epoch of the same kind (mirror or ordinary).
    #[must_use]
    pub fn successor(self) -> LeaderEpoch {
        self.advanced_by(1)
    }

    /// Returns an epoch of the same kind that is at least `count` later.
    #[must_use]
    pub fn advanced_by(self, count: u16) -> LeaderEpoch {
        let next = LeaderEpoch(self.0.saturating_add(count.into()));
        if next.is_of_mirror() == self.is_of_mirror() {
            next
        } else {
            next.of_other_kind().unwrap_or(self)
        }
    }

    /// Returns the next epoch of the other kind, with which a partition becomes a mirror or stops
    /// being one.
    pub fn of_other_kind(self) -> Option<LeaderEpoch> {
        let last = self.0.max(0) | (BLOCK_EPOCHS - 1);
        last.checked_add(1).map(LeaderEpoch)
    }
}

/// A mirror operation for a partition's leader. The response has the log end offset as its base
/// offset, and is sent once that offset is committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    GetEnd,
    /// Like `GetEnd`, but succeeds only once the partition has stopped being a mirror and accepts
    /// producers.
    GetEndIfReleased,
    Append(Placement),
}

/// Where the batches of a mirror append belong in the log, and the state of their source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The log must end at this offset before the append. It ends at `end` afterwards.
    pub from: Offset,
    pub end: Offset,
    /// The log start offset advances towards this offset, but not beyond the committed part of the
    /// log.
    pub log_start_offset: Offset,
    /// The source's high watermark. The source has not been compacted beyond it.
    pub high_watermark: Offset,
    /// This offset range had records, but they are lost.
    pub is_lost: bool,
    pub append_metadata: Option<Bytes>,
}

const GET_END: u8 = 0;
const GET_END_IF_RELEASED: u8 = 1;
const APPEND: u8 = 2;

impl Order {
    pub fn put(&self, out: &mut BytesMut) {
        let at = match self {
            Order::GetEnd => return out.put_u8(GET_END),
            Order::GetEndIfReleased => return out.put_u8(GET_END_IF_RELEASED),
            Order::Append(placement) => placement,
        };
        out.put_u8(APPEND);
        for offset in [at.from, at.end, at.log_start_offset, at.high_watermark] {
            out.put_i64(offset.0);
        }
        out.put_u8(at.is_lost.into());
        let append_metadata = at.append_metadata.as_deref().unwrap_or_default();
        out.put_u32(append_metadata.len() as u32);
        out.put_slice(append_metadata);
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Order> {
        match reader.u8().ok()? {
            GET_END => return Some(Order::GetEnd),
            GET_END_IF_RELEASED => return Some(Order::GetEndIfReleased),
            APPEND => {}
            _ => return None,
        }
        let mut offset = || reader.i64().ok().map(Offset);
        Some(Order::Append(Placement {
            from: offset()?,
            end: offset()?,
            log_start_offset: offset()?,
            high_watermark: offset()?,
            is_lost: reader.u8().ok()? != 0,
            append_metadata: match usize::try_from(reader.i32().ok()?).ok()? {
                0 => None,
                len => Some(Bytes::copy_from_slice(reader.take(len).ok()?)),
            },
        }))
    }
}

/// Returns the rest of a batch from `start` on, which must be one of its offsets.
pub fn without_records_before(
    view: CheckedBatch<'_>,
    start: Offset,
    limits: RecordLimits,
) -> Result<RecordBatch, RecordError> {
    let header = view.header();
    let dropped = (start - header.base_offset) as i32;
    let mut rest = BatchBuilder::like(header)?
        .base_offset(start)
        .last_offset_delta(header.last_offset_delta - dropped)
        .max_timestamp(header.max_timestamp);
    let mut records = Records::of(view, limits)?;
    let mut last = dropped - 1;
    while let Some(record) = records.next_ref().transpose()? {
        if last < record.offset_delta && record.offset_delta <= header.last_offset_delta {
            last = record.offset_delta;
            let headers: Vec<_> = record.headers().collect();
            let key = record.key();
            let value = record.value();
            rest.append_at(last - dropped, record.timestamp, key, value, &headers);
        }
    }
    Ok(rest.build()?)
}

/// Removes the records before `start` from the first of some batches.
pub fn starting_at(bytes: &Bytes, start: Offset) -> Result<Bytes, RecordError> {
    let Some(first) = RecordBatchView::parse(bytes)
        .ok()
        .filter(|first| first.base_offset() < start && start <= first.last_offset())
    else {
        return Ok(bytes.clone());
    };
    let after = &bytes[first.size_bytes()..];
    let rest = without_records_before(first.check()?, start, RecordLimits::default())?;
    Ok([rest.bytes(), after].concat().into())
}
