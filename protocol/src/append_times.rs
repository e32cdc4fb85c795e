//! The encoding of a log's append times and of the bounds of its state window, as they are sent to
//! followers, mirrors and archives. A cut is a point in a topic's history, and the window is the
//! range of cuts at which the topic's state can still be read.
//!
//! Numbers are Kafka's varlongs. The input is untrusted: decoding validates it, and uses memory in
//! proportion to its length.

use bytes::{Bytes, BytesMut};

use crate::types::Offset;
use crate::wire::{Reader, put_varlong};
use crate::writers::WriterRun;

const VARLONG_BYTES_MAX: usize = 10;
const SPAN_BYTES_MAX: usize = 3 * VARLONG_BYTES_MAX;

/// A range of offsets that were appended in the same millisecond. An empty range means that the log
/// had reached that offset by then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    pub from: Offset,
    pub end: Offset,
    pub time_ms: i64,
}

/// A lower bound of the state window (the part of the history at which state can still be read),
/// caused by a deletion or a compaction of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WindowBound {
    /// All removed records were below this offset.
    pub below: Offset,
    /// The offset of the oldest point in history whose state does not need the removed records.
    /// `time_ms` is the earliest time with that property.
    pub cut: Offset,
    pub time_ms: Option<i64>,
}

/// The append times and the bounds of the state window that accompany batches copied from one log
/// to another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppendTimeMetadata {
    pub deletion: WindowBound,
    /// The bound of the window that compaction has caused. It has the default value unless these
    /// batches were compacted.
    pub compaction: WindowBound,
    pub marker_skew_ms: Option<i64>,
    pub spans: Vec<Span>,
    /// Only the replicas of a partition share these, so [`AppendTimeMetadata::encode`] omits them.
    pub writers: Vec<WriterRun>,
}

/// Information on the records removed from a log that [`AppendTimeMetadata`] does not carry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removals {
    /// All tombstones and markers that compaction has expired were below this offset.
    pub purged_below: Offset,
    /// The log start offset at the oldest point in history whose state can still be read.
    pub kept_from: Offset,
    /// The window bounds caused by deletions before the one in [`AppendTimeMetadata::deletion`],
    /// oldest first.
    pub earlier: Vec<WindowBound>,
}

impl WindowBound {
    pub fn max(self, other: WindowBound) -> WindowBound {
        WindowBound {
            below: self.below.max(other.below),
            cut: self.cut.max(other.cut),
            time_ms: self.time_ms.max(other.time_ms),
        }
    }

    pub fn put(&self, out: &mut BytesMut) {
        for number in [self.below.0, self.cut.0, self.time_ms.unwrap_or(-1)] {
            put_varlong(out, number);
        }
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<WindowBound> {
        Some(WindowBound {
            below: Offset(optional(reader)??),
            cut: Offset(optional(reader)??),
            time_ms: optional(reader)?,
        })
    }

    pub fn read_all(reader: &mut Reader<'_>) -> Option<Vec<WindowBound>> {
        std::iter::from_fn(|| (reader.remaining() > 0).then(|| WindowBound::read(reader))).collect()
    }
}

impl Removals {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        put_varlong(&mut out, self.purged_below.0);
        put_varlong(&mut out, self.kept_from.0);
        self.earlier.iter().for_each(|bound| bound.put(&mut out));
        out.freeze()
    }

    pub fn decode(bytes: &[u8]) -> Option<Removals> {
        let reader = &mut Reader::new(bytes);
        Some(Removals {
            purged_below: Offset(optional(reader)??),
            kept_from: Offset(optional(reader)??),
            earlier: WindowBound::read_all(reader)?,
        })
    }
}

impl AppendTimeMetadata {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64 + 3 * self.spans.len());
        self.deletion.put(&mut out);
        self.compaction.put(&mut out);
        put_times(&mut out, self.marker_skew_ms, &self.spans, usize::MAX);
        out.freeze()
    }

    pub fn decode(bytes: &[u8]) -> Option<AppendTimeMetadata> {
        let reader = &mut Reader::new(bytes);
        Some(AppendTimeMetadata {
            deletion: WindowBound::read(reader)?,
            compaction: WindowBound::read(reader)?,
            marker_skew_ms: optional(reader)?,
            spans: read_spans(reader)?,
            writers: Vec::new(),
        })
    }
}

/// Reads an optional number; a negative one means `None`.
pub fn optional(reader: &mut Reader<'_>) -> Option<Option<i64>> {
    let number = reader.varlong().ok()?;
    Some((number >= 0).then_some(number))
}

/// Encodes the skew and as many spans as certainly fit into `max_bytes`. Returns the number of
/// spans written.
pub fn put_times(
    out: &mut BytesMut,
    skew_ms: Option<i64>,
    spans: &[Span],
    max_bytes: usize,
) -> usize {
    put_varlong(out, skew_ms.unwrap_or(-1));
    let mut last = Span::default();
    for (count, span) in spans.iter().enumerate() {
        if out.len() + SPAN_BYTES_MAX > max_bytes {
            return count;
        }
        // The encoding cannot express an overlap, which would move all later spans.
        let from = span.from.max(last.end);
        let end = span.end.max(from);
        if from > last.end {
            put_varlong(out, last.end - from);
        }
        put_varlong(out, end - from);
        put_varlong(out, span.time_ms - last.time_ms);
        last = Span { from, end, ..*span };
    }
    spans.len()
}

pub fn read_spans(reader: &mut Reader<'_>) -> Option<Vec<Span>> {
    let mut spans = Vec::new();
    let mut last = Span::default();
    while reader.remaining() > 0 {
        let (from, count) = match reader.varlong().ok()? {
            gap @ ..0 => (Offset(last.end.0.checked_sub(gap)?), optional(reader)??),
            count => (last.end, count),
        };
        last = Span {
            from,
            end: from.checked_add(count)?,
            time_ms: last.time_ms.checked_add(optional(reader)??)?,
        };
        spans.push(last);
    }
    Some(spans)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_that_overlap_do_not_move_the_later_ones() {
        let metadata = |spans: &[(i64, i64, i64)]| {
            let span = |&(from, end, time_ms): &(i64, i64, i64)| Span {
                from: Offset(from),
                end: Offset(end),
                time_ms,
            };
            AppendTimeMetadata {
                spans: spans.iter().map(span).collect(),
                ..AppendTimeMetadata::default()
            }
        };
        let encoded = metadata(&[(10, 30, 5), (20, 25, 5), (25, 40, 5), (40, 41, 9)]).encode();
        let expected = metadata(&[(10, 30, 5), (30, 30, 5), (30, 40, 5), (40, 41, 9)]);
        assert_eq!(AppendTimeMetadata::decode(&encoded), Some(expected));
    }
}
