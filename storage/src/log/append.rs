//! The append path: validate, detect duplicates, roll, assign offsets, write once, and update the
//! log's state.
//!
//! Every step that can fail comes before the write. Nothing after it can fail.

use std::io::IoSlice;
use std::sync::Arc;

use ottla_protocol::batch::{BatchHeader, RecordBatch, TimestampType};
use ottla_protocol::types::{LeaderEpoch, Offset};

use super::control::{self, EndTransaction};
use super::error::{AppendError, AtPath, LogError};
use super::producers::{ProducerBatch, Sequence, snapshot};
use super::segment::{InSegment, Segment};
use super::{Log, metadata, validate};

/// The origin of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A producer. Everything is validated; the records were validated beforehand
    /// ([`super::RecordWork`]).
    Client,
    /// A producer whose transaction coordinator has confirmed this partition, so the batch may
    /// begin the transaction.
    Participant,
    /// The broker's own records: offset commits, transaction markers, internal logs. Sequences
    /// are not checked; control batches are allowed.
    Coordinator,
    /// A follower's copy of a batch that the leader has accepted. Its offsets and leader epoch are
    /// kept.
    Replica,
}

impl Origin {
    pub fn is_client(self) -> bool {
        matches!(self, Origin::Client | Origin::Participant)
    }
}

/// The context of an append.
#[derive(Clone, Copy, Debug)]
pub struct AppendAt {
    /// The leader epoch to assign. Unused for [`Origin::Replica`].
    pub leader_epoch: LeaderEpoch,
    pub now_ms: i64,
    pub origin: Origin,
}

/// The result of an append.
#[derive(Debug)]
pub struct Appended {
    pub base_offset: Offset,
    pub last_offset: Offset,
    /// The append time that the broker assigned to the records, or -1 if they keep the producer's
    /// timestamps.
    pub log_append_time_ms: i64,
    /// Whether the batch duplicates the one at these offsets, so that nothing was written.
    pub duplicate: bool,
    pub size_bytes: u32,
    /// Whether a checkpoint would free memory, because a segment was rolled or idle producers are
    /// waiting to be written.
    pub rolled: bool,
}

/// The outcome of the checks before a batch is written.
pub(super) enum Plan {
    Duplicate(ProducerBatch),
    Write {
        base_offset: Offset,
        marker: Option<EndTransaction>,
    },
}

impl Log {
    /// Appends one batch. The caller must have verified the CRC before taking the partition's lock.
    ///
    /// On a leader ([`Origin::Client`], [`Origin::Coordinator`]), this assigns the offsets, the
    /// leader epoch and, for a LogAppendTime topic, the timestamp. For a duplicate of one of the
    /// producer's recent batches, it returns the original's offsets.
    pub fn append(&mut self, batch: RecordBatch, at: &AppendAt) -> Result<Appended, AppendError> {
        let id = batch.header().producer_id;
        let end = self.log_end_offset;
        let folder = (&*self.disk, &*self.dir);
        let recalled = self
            .idle_producers
            .recall(folder, &mut self.producers, id, end);
        let was_idle = recalled.map_err(|error| {
            self.refused(batch.header());
            LogError::io(&*self.dir, error)
        })?;
        let appended = self.append_one(batch, at);
        if !matches!(&appended, Ok(done) if !done.duplicate) {
            self.end_ahead();
            // Only a written batch evicts idle producers, so release this one again, or retries
            // could fill the memory.
            if was_idle {
                self.producers.release(id);
            }
        }
        appended
    }

    fn append_one(
        &mut self,
        mut batch: RecordBatch,
        at: &AppendAt,
    ) -> Result<Appended, AppendError> {
        self.check_usable()?;
        let (base_offset, marker) = match self.plan(&mut batch, at)? {
            Plan::Duplicate(original) => return Ok(self.duplicate(&original)),
            Plan::Write {
                base_offset,
                marker,
            } => (base_offset, marker),
        };
        if at.origin != Origin::Replica {
            batch.stamp(base_offset, at.leader_epoch);
        }
        let header = *batch.header();
        let written = self
            .prepare_segment(&header, at.now_ms)
            .and_then(|rolled| Ok((rolled, self.write_or_find(&batch)?)));
        let (rolled, position) = match written {
            Ok(written) => written,
            Err(error) => {
                self.unwritten_firsts.note(&header, &self.producers);
                return Err(error.into());
            }
        };
        self.unwritten_firsts.written(&header);
        self.buffer(position, batch.bytes());
        self.note(position, &header, marker.as_ref(), at.now_ms);
        if at.origin != Origin::Replica {
            self.note_time(&header, marker.is_some_and(|end| end.committed), at.now_ms);
        }
        let rolled = rolled | self.move_idle_producers();
        self.note_dirty(header.size_bytes());
        match header.leader_epoch.is_of_mirror() {
            true => self.note_foreign(&header),
            // A replicated batch may be compacted, and only the file read path adapts such batches
            // for clients, so it is not cached.
            false if at.origin == Origin::Replica => self.tail.clear(),
            false => self.tail.push(&batch, at.now_ms),
        }
        Ok(Appended {
            base_offset,
            last_offset: header.last_offset(),
            log_append_time_ms: append_time(&header),
            duplicate: false,
            size_bytes: header.size_bytes() as u32,
            rolled,
        })
    }

    /// Notes that a client's batch was rejected and may be retried, so that later batches cannot
    /// overtake it.
    pub fn refused(&mut self, header: &BatchHeader) {
        self.end_ahead();
        self.unwritten_firsts.note(header, &self.producers);
    }

    fn plan(&self, batch: &mut RecordBatch, at: &AppendAt) -> Result<Plan, AppendError> {
        match at.origin {
            Origin::Replica => self.plan_replicated(batch),
            _ => self.plan_leading(batch, at),
        }
    }

    fn plan_leading(&self, batch: &mut RecordBatch, at: &AppendAt) -> Result<Plan, AppendError> {
        validate::check(batch, &self.config, at.origin)?;
        self.check_growth(self.log_end_offset, batch.header())?;
        self.check_epoch(at.leader_epoch)?;
        let header = batch.header();
        let marker = control::end_transaction(batch.checked());
        let plan = self.plan_producer(header, marker, at.origin)?;
        if let Plan::Duplicate(_) = plan {
            return Ok(plan);
        }
        // A transaction marker keeps its timestamp, which identifies its transaction.
        if self.config.timestamp_type == TimestampType::LogAppendTime && marker.is_none() {
            batch.set_log_append_time(at.now_ms);
        }
        Ok(plan)
    }

    /// Checks the batch against the producer state, and detects a duplicate.
    pub(super) fn plan_producer(
        &self,
        header: &BatchHeader,
        marker: Option<EndTransaction>,
        origin: Origin,
    ) -> Result<Plan, AppendError> {
        if let Some(marker) = &marker {
            self.producers.check_marker(header, marker)?;
        } else if header.producer_id.is_some()
            && !header.is_control()
            && let Sequence::Duplicate(original) = self.producers.check(header, origin)?
        {
            return Ok(Plan::Duplicate(original));
        } else if origin.is_client() {
            self.unwritten_firsts.check(header, &self.producers)?;
        }
        Ok(Plan::Write {
            base_offset: self.log_end_offset,
            marker,
        })
    }

    pub(super) fn plan_replicated(&self, batch: &RecordBatch) -> Result<Plan, AppendError> {
        let header = batch.header();
        let base_offset = header.base_offset;
        if base_offset < self.log_end_offset || header.last_offset_delta < 0 {
            let log_end_offset = self.log_end_offset;
            return Err(AppendError::OffsetNotDense {
                got: base_offset,
                log_end_offset,
            });
        }
        self.check_growth(base_offset, header)?;
        self.check_epoch(header.leader_epoch)?;
        let marker = control::end_transaction(batch.checked());
        Ok(Plan::Write {
            base_offset,
            marker,
        })
    }

    pub(super) fn check_growth(
        &self,
        base: Offset,
        header: &BatchHeader,
    ) -> Result<(), AppendError> {
        let last = base.checked_add(i64::from(header.last_offset_delta));
        if last.is_some_and(|last| last.0 < i64::MAX) {
            Ok(())
        } else {
            Err(AppendError::OffsetsExhausted)
        }
    }

    pub(super) fn check_epoch(&self, got: LeaderEpoch) -> Result<(), AppendError> {
        match self.epochs.latest() {
            Some(current) if got < current => Err(AppendError::LeaderEpoch { got, current }),
            _ => Ok(()),
        }
    }

    fn duplicate(&self, original: &ProducerBatch) -> Appended {
        let append_time = self.config.timestamp_type == TimestampType::LogAppendTime;
        Appended {
            base_offset: original.first_offset(),
            last_offset: original.last_offset,
            log_append_time_ms: if append_time { original.timestamp } else { -1 },
            duplicate: true,
            size_bytes: 0,
            rolled: false,
        }
    }

    /// Ensures that the batch fits into the active segment. Returns true if that required a roll.
    fn prepare_segment(&mut self, header: &BatchHeader, now_ms: i64) -> Result<bool, LogError> {
        if self.segments.is_empty() {
            self.create_directory()?;
            self.add_segment(self.segment_base(header), now_ms)?;
            return Ok(false);
        }
        self.load_active()?;
        self.trim_leftovers()?;
        if !self.should_roll(header, now_ms, 0)? {
            return Ok(false);
        }
        self.end_ahead();
        if self.segment_base(header) > self.log_end_offset {
            // Flush first, because recovery could not detect a lost segment end before such a gap
            // in the offsets.
            self.flush_now()?;
        }
        self.roll(self.segment_base(header), now_ms)?;
        Ok(true)
    }

    /// Returns the base offset for a new segment. It is the log end offset, so that recovery can
    /// detect a lost segment, unless the batch's offsets are too far from it.
    fn segment_base(&self, header: &BatchHeader) -> Offset {
        let distance = header.last_offset().0 - self.log_end_offset.0;
        if distance <= i64::from(i32::MAX) {
            self.log_end_offset
        } else {
            header.base_offset
        }
    }

    /// Loads the active segment's file handle and index.
    pub(super) fn load_active(&mut self) -> Result<(), LogError> {
        if let Some(active) = self.segments.last() {
            active.file(&*self.disk, &self.dir)?;
            active.index(&*self.disk, &self.dir, self.config.index_interval_bytes)?;
            // A checkpoint writes the active segment's aborted transactions, so all of them must be
            // loaded.
            self.ensure_aborted_known(self.segments.len() - 1)?;
        }
        Ok(())
    }

    /// Whether the batch requires a new segment. `ahead_bytes` is the size of preceding batches
    /// that are not in the log yet.
    pub(super) fn should_roll(
        &mut self,
        header: &BatchHeader,
        now_ms: i64,
        ahead_bytes: u64,
    ) -> Result<bool, LogError> {
        let config = &self.config;
        let Some(active) = self.segments.last_mut() else {
            return Ok(false);
        };
        let size = header.size_bytes() as u64;
        let far = header.last_offset().0 - active.base_offset.0 > i64::from(i32::MAX);
        if far {
            return Ok(true);
        }
        if active.size_bytes == 0 {
            return Ok(false);
        }
        let limit = u64::from(config.segment_size_bytes.min(i32::MAX as u32));
        let full = u64::from(active.size_bytes) + ahead_bytes + size > limit;
        let index_full = active
            .loaded_index()
            .is_some_and(|index| index.is_full(config.segment_index_bytes));
        if full || index_full {
            return Ok(true);
        }
        let first = active.first_timestamp(&*self.disk, &self.dir)?;
        let age_ms = if first >= 0 {
            header.max_timestamp.saturating_sub(first)
        } else {
            now_ms.saturating_sub(active.created_ms)
        };
        Ok(age_ms > config.segment_ms)
    }

    /// Seals the active segment and starts a new one.
    pub(super) fn roll(&mut self, base_offset: Offset, now_ms: i64) -> Result<(), LogError> {
        // Truncate first, because nothing later truncates a sealed segment that is longer than its
        // data.
        self.trim_before_seal()?;
        self.add_segment(base_offset, now_ms)?;
        let sealed = self.segments.len() - 2;
        let sealed = &mut self.segments[sealed];
        if let Some(index) = sealed.loaded_index_mut() {
            index.close_times();
        }
        self.pending_snapshots
            .push((base_offset, snapshot::encode(&self.producers)));
        Ok(())
    }

    pub(super) fn add_segment(&mut self, base: Offset, now_ms: i64) -> Result<(), LogError> {
        let segment = Segment::create(&*self.disk, &self.dir, base, now_ms)?;
        self.directory.changes += 1;
        if self.segments.is_empty() {
            // On a broker with many logs, most have a single segment.
            self.segments.reserve_exact(1);
        }
        self.segments.push(segment);
        Ok(())
    }

    /// Creates a new log's directory now instead of at the first append, so that its location is
    /// visible. The first flush syncs it.
    pub fn create_now(&mut self) -> Result<(), LogError> {
        self.create_directory()
    }

    /// Creates the directory of a log that has never had data.
    pub(super) fn create_directory(&mut self) -> Result<(), LogError> {
        if self.directory.exists {
            return Ok(());
        }
        let dir = &*self.dir;
        self.disk.create_dir(dir).at_path(dir)?;
        self.directory.new = true;
        self.directory.changes += 1;
        if !self.topic_id.is_zero() {
            metadata::write(&*self.disk, dir, self.topic_id).at_path(dir)?;
            self.directory.metadata_unsynced = true;
        }
        self.directory.exists = true;
        // The file is written even if no epoch is ever assigned: a missing one means damage.
        self.epochs_version += 1;
        Ok(())
    }

    /// Writes all batches at the end of the active segment in one call, and returns their position.
    /// A failure leaves the log unchanged, apart from possible garbage beyond its end.
    pub(super) fn write(&mut self, batches: &[RecordBatch]) -> Result<u32, LogError> {
        let segment_size_bytes = self.config.segment_size_bytes;
        let whole = self.config.preallocate;
        let active = self
            .segments
            .last_mut()
            .expect("prepare_segment ensures an active segment");
        let position = active.size_bytes;
        let start = u64::from(position);
        let parts: Vec<IoSlice<'_>> = batches.iter().map(|b| IoSlice::new(b.bytes())).collect();
        let end = start + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let file = Arc::clone(
            active
                .open_file()
                .expect("load_active opened the segment's file"),
        );
        let written = active
            .reserve(end, segment_size_bytes, whole)
            .and_then(|()| file.write_at(start, &parts));
        let Err(error) = written else {
            return Ok(position);
        };
        // Any partial write must be truncated before the next write. If that fails now, it is
        // retried then.
        let _ = self.trim_active_segment();
        Err(error).in_segment(&self.dir, &self.segments[self.segments.len() - 1])
    }

    /// Updates the log's state for a batch that was written to the active segment.
    pub(super) fn note(
        &mut self,
        position: u32,
        header: &BatchHeader,
        marker: Option<&EndTransaction>,
        now_ms: i64,
    ) {
        let interval_bytes = self.config.index_interval_bytes;
        if let Some(active) = self.segments.last_mut() {
            active.observe(position, header, interval_bytes);
        }
        self.size_bytes += header.size_bytes() as u64;
        self.zeros.appended(header.size_bytes() as u64);
        self.replay(header, marker, Some(now_ms));
    }

    /// Updates the epochs, log end and producer state for a batch. Shared by appends and recovery.
    /// `written_ms` is the time of the write, or `None` if the producer state already includes the
    /// batch.
    pub(super) fn replay(
        &mut self,
        header: &BatchHeader,
        marker: Option<&EndTransaction>,
        written_ms: Option<i64>,
    ) {
        let news = self.epochs.assign(header.leader_epoch, header.base_offset);
        self.epochs_version += u64::from(news | std::mem::take(&mut self.epoch_unused));
        self.log_end_offset = header.last_offset().next();
        let Some(written_ms) = written_ms else {
            return;
        };
        let aborted = self.producers.replay(header, marker, written_ms);
        let index = self.segments.last_mut().and_then(Segment::loaded_index_mut);
        if let (Some(aborted), Some(index)) = (aborted, index) {
            index.observe_aborted(aborted);
        }
    }

    /// Moves idle producers out of memory after a batch. Returns true if the limit was exceeded.
    pub(super) fn move_idle_producers(&mut self) -> bool {
        let most = self.config.producer_count_max;
        let end = self.log_end_offset;
        self.idle_producers
            .make_room(&mut self.producers, most, end)
    }
}

fn append_time(header: &BatchHeader) -> i64 {
    match header.timestamp_type() {
        TimestampType::LogAppendTime => header.max_timestamp,
        TimestampType::CreateTime => -1,
    }
}
