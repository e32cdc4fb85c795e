//! What Ottla adds to the protocol for mirrors, topics that hold the batches of another log. Why
//! and how: `docs/adr/0025-a-mirror-has-leader-epochs-of-its-own.md`.

use bytes::{BufMut, Bytes, BytesMut};

use crate::types::{LeaderEpoch, Offset};
use crate::wire::Reader;

/// The key that makes a topic a mirror, and says who fills it.
pub const MIRROR_OF: &str = "ottla.mirror.of";
/// The acks of a Produce request with [`Order`]s. A broker that skips their tag refuses this value
/// and stores nothing.
pub const MIRROR_ACKS: i16 = -2;

/// Leader epochs come in blocks of so many; every second block is for mirrors.
const BLOCK_EPOCHS: i32 = 1 << 22;

impl LeaderEpoch {
    /// Of a partition that is created as a mirror.
    pub const FIRST_OF_MIRROR: LeaderEpoch = LeaderEpoch(BLOCK_EPOCHS);

    /// Whether this leadership appends the batches of another log.
    pub fn is_of_mirror(self) -> bool {
        self.0 > 0 && self.0 & BLOCK_EPOCHS != 0
    }

    /// The epoch of the next leadership of the same kind.
    #[must_use]
    pub fn successor(self) -> LeaderEpoch {
        let next = LeaderEpoch(self.0.saturating_add(1));
        match next.is_of_mirror() == self.is_of_mirror() {
            true => next,
            false => next.of_other_kind().unwrap_or(self),
        }
    }

    /// The epoch with which a partition becomes a mirror, or ceases to be one.
    pub fn of_other_kind(self) -> Option<LeaderEpoch> {
        let last = self.0.max(0) | (BLOCK_EPOCHS - 1);
        last.checked_add(1).map(LeaderEpoch)
    }
}

/// What the leader of a partition is to do. Its answer has the log's end as base offset, and leaves
/// when that is committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    TellEnd,
    /// The same, once the partition takes producers.
    TellEndIfReleased,
    Append(Placement),
}

/// Where the batches that come with it belong.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The log must end here before, and ends at `end` afterwards.
    pub from: Offset,
    pub end: Offset,
    /// The log start rises towards this, as far as the log is committed.
    pub log_start_offset: Offset,
    /// Of the source: its compaction has not come further.
    pub high_watermark: Offset,
    /// There were records, and nobody has them.
    pub is_lost: bool,
    pub heritage: Option<Bytes>,
}

const TELL_END: u8 = 0;
const TELL_END_IF_RELEASED: u8 = 1;
const APPEND: u8 = 2;

impl Order {
    pub fn put(&self, out: &mut BytesMut) {
        let at = match self {
            Order::TellEnd => return out.put_u8(TELL_END),
            Order::TellEndIfReleased => return out.put_u8(TELL_END_IF_RELEASED),
            Order::Append(placement) => placement,
        };
        out.put_u8(APPEND);
        for offset in [at.from, at.end, at.log_start_offset, at.high_watermark] {
            out.put_i64(offset.0);
        }
        out.put_u8(at.is_lost.into());
        let heritage = at.heritage.as_deref().unwrap_or_default();
        out.put_u32(heritage.len() as u32);
        out.put_slice(heritage);
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Order> {
        match reader.u8().ok()? {
            TELL_END => return Some(Order::TellEnd),
            TELL_END_IF_RELEASED => return Some(Order::TellEndIfReleased),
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
            heritage: match usize::try_from(reader.i32().ok()?).ok()? {
                0 => None,
                len => Some(Bytes::copy_from_slice(reader.take(len).ok()?)),
            },
        }))
    }
}
