//! Builds a batch of dead letters from the records of the log. It blocks on the disk.

use std::ops::Range;
use std::task::{Poll, Waker};

use ottla_coordinator::share_partition::{DeadLetterCause, DeadLetters};
use ottla_protocol::batch::{BatchBuilder, RecordBatch, RecordBatchView};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::record::{RecordLimits, RecordRef, Records};
use ottla_protocol::types::Offset;
use ottla_replica::partition::{Isolation, Partition};
use ottla_tier::{Tier, TierError};

use crate::errors::ToErrorCode;
use crate::share::reader::{Chunk, NoChunk};

/// A batch takes no further dead letter once it has this size.
const BATCH_BYTES: usize = 256 << 10;
/// The header that says why a dead letter lacks the copy that the group asked for.
const OMITTED_HEADER: &[u8] = b"ottla.dlq.copy.omitted";

/// What a dead letter holds besides its headers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    HeadersOnly,
    Copy,
    /// The group asks for a copy, but the topic has refused its size.
    TooLarge,
}

/// Why the dead letter of a record cannot be built at the moment.
pub(super) enum Unbuilt {
    /// The record is being downloaded from the remote tier.
    Pending,
    /// Even a damaged object may be restored, so the record waits and keeps its copy.
    Tier(TierError),
    Read(ErrorCode),
}

impl From<ErrorCode> for Unbuilt {
    fn from(error: ErrorCode) -> Unbuilt {
        Unbuilt::Read(error)
    }
}

pub(super) struct Built {
    /// The offsets that are dealt with once the batch is stored.
    pub(super) offsets: Vec<Range<Offset>>,
    /// `None` if all of them are transaction markers, which get no dead letter.
    pub(super) batch: Option<RecordBatch>,
}

struct Builder<'a> {
    log: &'a Partition,
    tier: &'a Tier,
    group: &'a str,
    contents: Contents,
    wall_ms: i64,
    batch: BatchBuilder,
    chunk: Option<Chunk>,
}

/// Builds the dead letters for as many of `all` as fit into one batch.
pub(super) fn build(
    log: &Partition,
    tier: &Tier,
    group: &str,
    all: &[DeadLetters],
    contents: Contents,
    wall_ms: i64,
) -> Result<Built, Unbuilt> {
    let mut builder = Builder {
        log,
        tier,
        group,
        contents,
        wall_ms,
        batch: BatchBuilder::new(),
        chunk: None,
    };
    let mut offsets = Vec::new();
    let mut is_pending = false;
    for letters in all {
        let mut next = letters.offsets.start;
        while next < letters.offsets.end && !builder.is_full() && !is_pending {
            match builder.add_from(next, letters) {
                Err(Unbuilt::Pending) if !builder.batch.is_empty() => is_pending = true,
                added => next = added?,
            }
        }
        offsets.push(letters.offsets.start..next);
    }
    let batch = (!builder.batch.is_empty()).then(|| builder.batch.build());
    let batch = batch.transpose().map_err(|error| error.error_code())?;
    Ok(Built { offsets, batch })
}

impl Builder<'_> {
    fn is_full(&self) -> bool {
        self.batch.size_bytes() >= BATCH_BYTES
    }

    fn read(&self, offset: Offset) -> Result<Chunk, Unbuilt> {
        let isolation = Isolation::ReadUncommitted;
        let tiered = match Chunk::read(self.log, offset, isolation) {
            Ok(chunk) => return Ok(chunk),
            Err(NoChunk::Failed(error)) => return Err(error.into()),
            Err(NoChunk::Tiered(tiered)) => tiered,
        };
        match Chunk::poll_tier(
            self.tier,
            &tiered,
            self.log,
            offset,
            isolation,
            Waker::noop(),
        ) {
            Poll::Ready(chunk) => Ok(chunk.map_err(Unbuilt::Tier)??),
            Poll::Pending => Err(Unbuilt::Pending),
        }
    }

    /// Adds at least the dead letter of `offset`, and returns the first offset that has none yet.
    fn add_from(&mut self, offset: Offset, letters: &DeadLetters) -> Result<Offset, Unbuilt> {
        const GONE: &str = "the log no longer has the record";
        const UNREADABLE: &str = "the record cannot be read";
        if !self
            .chunk
            .as_ref()
            .is_some_and(|it| it.offsets.contains(&offset))
        {
            self.chunk = match self.read(offset) {
                Ok(chunk) => Some(chunk),
                Err(Unbuilt::Read(ErrorCode::OFFSET_OUT_OF_RANGE)) => None,
                Err(Unbuilt::Read(ErrorCode::CORRUPT_MESSAGE)) => {
                    return Ok(self.add(offset, letters, Err(UNREADABLE)));
                }
                Err(error) => return Err(error),
            };
            // A new leader may not have committed the offset yet.
            if self.chunk.as_ref().is_some_and(|it| it.offsets.is_empty()) {
                return Err(ErrorCode::OFFSET_NOT_AVAILABLE.into());
            }
        }
        let batch = self.chunk.as_ref().and_then(|it| it.from(offset).first());
        let Some(batch) = batch.filter(|it| it.offsets.start <= offset).cloned() else {
            return Ok(self.add(offset, letters, Err(GONE)));
        };
        let end = batch.offsets.end.min(letters.offsets.end);
        let view = RecordBatchView::parse(&batch.bytes).map_err(|error| error.error_code())?;
        if view.is_control() {
            return Ok(end);
        }
        if self.contents != Contents::Copy {
            return Ok(self.add(
                offset,
                letters,
                Err("the record is too large for this topic"),
            ));
        }
        let mut next = offset;
        let mut why_missing = UNREADABLE;
        if let Ok(mut records) = Records::open(view, RecordLimits::default()) {
            why_missing = GONE;
            while next < end
                && !self.is_full()
                && let Some(record) = records.next_ref()
            {
                match record {
                    Ok(record) if record.offset < next => {}
                    Ok(record) if record.offset == next => {
                        next = self.add(next, letters, Ok(&record))
                    }
                    Ok(_) => break,
                    Err(_) => {
                        why_missing = UNREADABLE;
                        break;
                    }
                }
            }
        }
        if next == offset {
            next = self.add(offset, letters, Err(why_missing));
        }
        Ok(next)
    }

    /// Adds one dead letter, from the record or with the reason for which there is no copy of it.
    /// Returns the next offset.
    fn add(
        &mut self,
        offset: Offset,
        letters: &DeadLetters,
        record: Result<&RecordRef<'_>, &str>,
    ) -> Offset {
        let message = match letters.cause {
            DeadLetterCause::Rejected => "Offset rejected by client.",
            DeadLetterCause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        };
        let texts = [
            ("__dlq.errors.topic", self.log.topic.to_string()),
            ("__dlq.errors.partition", self.log.index.to_string()),
            ("__dlq.errors.offset", offset.0.to_string()),
            ("__dlq.errors.group", self.group.to_owned()),
            (
                "__dlq.errors.delivery.count",
                letters.delivery_count.to_string(),
            ),
            ("__dlq.errors.message", message.to_owned()),
        ];
        let headers = texts.iter();
        let mut headers = Vec::from_iter(headers.map(|(k, v)| (k.as_bytes(), Some(v.as_bytes()))));
        let (key, value) = match record {
            Ok(record) => (record.key(), record.value()),
            Err(_) if self.contents == Contents::HeadersOnly => (None, None),
            Err(reason) => {
                headers.push((OMITTED_HEADER, Some(reason.as_bytes())));
                (None, None)
            }
        };
        self.batch.append(self.wall_ms, key, value, &headers);
        offset.next()
    }
}
