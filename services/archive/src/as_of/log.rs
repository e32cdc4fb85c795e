//! Presents a partition's objects as a replica to [`ottla_state`]. The generation of the objects
//! takes the place of the leader epoch: it also identifies which of several histories a cut belongs
//! to.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_client::error::{Error, Reason};
use ottla_protocol::record::RecordLimits;
use ottla_protocol::types::TopicId;
use ottla_state::query::{Answer, Bounds, PartitionQuery, Query, Via};
use ottla_state::{Refusal, StateError};
use ottla_state_engine::partition::{Expiry, Limits, QueryContext, Replica, Snapshots, Source};
use ottla_storage::disk::{Disk, MemoryDisk};

use super::cache::ObjectCache;
use super::{Watch, failed};
use crate::catalog::Part;
use crate::format::{PartitionOffsets, Piece, Topic, batches};

pub(super) struct Log<'a> {
    pub(super) cache: &'a ObjectCache,
    of: (TopicId, i32),
    pub(super) marks: PartitionOffsets,
    /// The time of the backup from which `marks` was taken.
    pub(super) until_ms: i64,
    watch: Watch<'a>,
    /// Whether reads skip lost data. They do while searching for a cut; when reading a state they
    /// fail instead.
    skips_damage: bool,
    /// Set when a read skipped data that the archive once had.
    pub(super) met_damage: Cell<bool>,
    /// The underlying error, which a `Refusal` cannot carry.
    error: Cell<Option<Error>>,
}

/// Answers a state query for a cut that is already known to be exact.
pub(super) fn state(
    cache: &ObjectCache,
    query: &PartitionQuery,
    limits: Limits,
    watch: Watch<'_>,
) -> Result<Result<Answer, Refusal>, StateError> {
    let Query::State(basis, Via::Archive, _) = &query.ask else {
        return Ok(Err(Refusal::NoShortcut));
    };
    let log = Log {
        cache,
        of: (query.topic_id, query.partition),
        marks: PartitionOffsets {
            end: basis.end,
            generation: basis.epoch.cast_unsigned(),
            ..PartitionOffsets::default()
        },
        until_ms: 0,
        watch,
        skips_damage: false,
        met_damage: Cell::default(),
        error: Cell::default(),
    };
    log.answer(&query.ask, limits)
}

impl<'a> Log<'a> {
    /// Creates a log for searching for a cut.
    pub(super) fn new(
        cache: &'a ObjectCache,
        topic: &Topic,
        partition: i32,
        watch: Watch<'a>,
    ) -> Self {
        Log {
            cache,
            of: (topic.id, partition),
            marks: topic.offsets(partition),
            until_ms: topic.until_ms,
            watch,
            skips_damage: true,
            met_damage: Cell::default(),
            error: Cell::default(),
        }
    }

    pub(super) fn answer(
        &self,
        ask: &Query,
        limits: Limits,
    ) -> Result<Result<Answer, Refusal>, StateError> {
        let desk = QueryContext {
            replica: self,
            snapshots: &Snapshots::default(),
            index: None,
            limits,
            expiry: Expiry {
                count_max: 0,
                age_max_ms: 0,
            },
        };
        let answer = desk.answer(ask);
        self.error
            .take()
            .map_or(Ok(answer), |error| Err(failed(error)))
    }

    /// Converts a refusal to an error, preferring the store's own error if that was the cause.
    pub(super) fn error(&self, topic: &Topic, refusal: Refusal) -> StateError {
        match self.error.take() {
            Some(error) => failed(error),
            None => StateError::Refused {
                topic: topic.name.clone(),
                partition: self.of.1,
                refusal,
            },
        }
    }

    pub(super) fn refusal(&self, error: Error) -> Refusal {
        let refusal = self.damaged(error.what.clone());
        self.error.set(Some(error));
        refusal
    }

    pub(super) fn parts(&self) -> Result<Arc<Vec<Part>>, Refusal> {
        self.cache
            .parts(self.of, &self.marks)
            .map_err(|error| self.refusal(error))
    }

    /// Records that a read skipped this part. Records that retention removed before they were
    /// archived do not count as damage: a broker also works without those markers.
    pub(super) fn skip_part(&self, part: &Part) {
        if matches!(part, Part::Object(_)) || part.needs_copy() {
            self.met_damage.set(true);
        }
    }

    fn pieces(&self, part: &Part) -> Result<Arc<Vec<Piece>>, Refusal> {
        match part {
            Part::Object(object) => match self.cache.pieces(object) {
                Err(error) if error.reason == Reason::ArchiveDamaged && self.skips_damage => {}
                read => return read.map_err(|error| self.refusal(error)),
            },
            Part::Hole(hole) if !self.skips_damage => return Err(self.damaged(hole.to_string())),
            Part::Hole(_) => {}
        }
        self.skip_part(part);
        Ok(Arc::default())
    }
}

/// Returns the parts that overlap `offsets`.
pub(super) fn among<'a>(parts: &'a [Part], offsets: &Range<i64>) -> &'a [Part] {
    let rest = &parts[parts.partition_point(|part| part.offsets().end <= offsets.start)..];
    let is_in = |part: &Part| !offsets.is_empty() && part.offsets().start < offsets.end;
    &rest[..rest.partition_point(is_in)]
}

impl Source for Log<'_> {
    /// Returns the whole rest of a piece regardless of the size limit, since the piece is already
    /// in memory.
    fn read(&self, offset: i64, _: u32) -> Result<Vec<Bytes>, Refusal> {
        for part in among(&self.parts()?, &(offset..self.marks.end)) {
            self.reached(offset)?;
            for piece in self
                .pieces(part)?
                .iter()
                .filter(|piece| piece.offsets.end > offset)
            {
                let before = batches(&piece.batches).take_while(|one| one.last_offset().0 < offset);
                let rest = piece
                    .batches
                    .slice(before.map(|one| one.size_bytes()).sum::<usize>()..);
                if !rest.is_empty() {
                    return Ok(vec![rest]);
                }
            }
        }
        Ok(Vec::new())
    }

    fn reached(&self, offset: i64) -> Result<(), Refusal> {
        if (self.watch)(offset) {
            Ok(())
        } else {
            Err(Refusal::Failed(StateError::GivenUp.to_string()))
        }
    }

    fn record_limits(&self) -> RecordLimits {
        RecordLimits::default()
    }

    fn damaged(&self, why: String) -> Refusal {
        // Drop the cached listings: a later backup may have replaced the object.
        self.cache.forget_listings();
        Refusal::Failed(format!("the archive cannot be read: {why}"))
    }
}

impl Replica for Log<'_> {
    fn id(&self) -> (TopicId, i32) {
        self.of
    }

    /// Reports neither an oldest exact cut nor a current time, because exactness is checked when a
    /// cut is found.
    fn bounds(&self) -> Result<Bounds, Refusal> {
        Ok(Bounds {
            last_stable: self.marks.end,
            high_watermark: self.marks.end,
            log_end: self.marks.end,
            now_ms: i64::MAX,
            marker_skew_ms: self.marks.marker_skew_ms,
            ..Bounds::default()
        })
    }

    fn check_leads(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn epoch_at(&self, _: i64) -> Result<i32, Refusal> {
        Ok(self.marks.generation.cast_signed())
    }

    fn offset_at(&self, time_ms: i64) -> Result<(i64, bool), Refusal> {
        self.choose(time_ms, &self.untimed_at(time_ms)?)
    }

    fn append_times(&self, offsets: &[i64]) -> Result<Vec<Option<i64>>, Refusal> {
        self.times_of(offsets)
    }

    fn directory(&self) -> (Arc<dyn Disk>, String) {
        (Arc::new(MemoryDisk::new()), String::new())
    }

    fn admit(&self, _: u64) -> Result<(), Refusal> {
        Err(Refusal::Failed(
            "snapshots cannot be stored in an archive".to_owned(),
        ))
    }
}
