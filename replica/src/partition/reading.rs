//! The read path of a partition: reads up to the reader's isolation limit, offset lookups by time
//! and by leader epoch, and the registration of delayed fetches. Nothing here modifies the log.

use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use std::time::Instant;

use bytes::Bytes;
use ottla_controller::record::BrokerEpoch;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, ProducerId};
use ottla_storage::disk::RecordData;
use ottla_storage::log::{
    AbortedTransaction, AppendTimeMetadata, ByTime, ColdRead, Log, LogRead, ProducerEntry,
    ReadError, Resident, Stamp, TimeSearch, Timeline, TimestampOffset,
};

use super::{DiskError, Effects, Inner, Partition, PartitionError, copy_of};
use crate::purgatory::{FetchWait, ReadyList, WatchKey, Watches};
use crate::sync::Mutex;

/// The maximum number of search attempts without the lock, each of which a concurrent change can
/// invalidate. After that the search holds the lock.
const SEARCHES_MAX: usize = 8;

/// The values of a partition's `suspicion`. The last one means that the scrubber has been given the
/// report, after which further reads of corrupt data are not logged.
pub(super) const NO_CORRUPTION: u8 = 0;
const CORRUPTION_FOUND: u8 = 1;
const CORRUPTION_REPORTED: u8 = 2;

/// The kind of reader, which determines how far it may read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
    /// A follower, which reads up to the log end offset.
    Follower(Follower),
    /// The broker itself, loading state machines from the log. Reads up to the log end offset.
    All,
    /// A read for comparing replicas. Any replica serves it, with unchanged batches.
    Copy,
    /// A state read: like `Copy`, but includes the expired records that are still retained.
    State,
    /// Like `Copy`, but up to the last stable offset and with the aborted transactions.
    StableCopy,
    /// A read for a link or an archive: unchanged batches, with their append times and the log's
    /// state window.
    Verbatim,
}

impl Isolation {
    /// Whether the reader is a Kafka consumer. All other readers get the batches unchanged.
    fn is_consumer(self) -> bool {
        matches!(self, Isolation::ReadUncommitted | Isolation::ReadCommitted)
    }

    fn needs_append_times(self) -> bool {
        matches!(self, Isolation::Follower(_) | Isolation::Verbatim)
    }
}

/// The follower that fetches, and the time of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Follower {
    pub id: BrokerId,
    /// The broker epoch in its fetch.
    pub epoch: BrokerEpoch,
    pub asked_at: Instant,
    pub progress: Progress,
}

/// The offset with which a read credits a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The offset from which it reads.
    FetchOffset,
    /// The offset that it has last reported in a replication stream, which reads ahead of that.
    Durable(Offset),
    /// The read credits nothing, and does not count as a fetch.
    Unknown,
}

/// The parameters of a read. The default has no effective limits and checks no epochs.
#[derive(Debug, Clone, Copy)]
pub struct ReadFrom {
    pub offset: Offset,
    pub max_bytes: u32,
    /// Return the first batch even if it exceeds `max_bytes`.
    pub at_least_one: bool,
    pub isolation: Isolation,
    /// The leader epoch that the reader expects; `NONE` skips the check.
    pub current_leader_epoch: LeaderEpoch,
    /// The epoch of the reader's last record; `NONE` skips the divergence check.
    pub last_fetched_epoch: LeaderEpoch,
    /// Whether an in-sync follower may serve this read of a consumer (KIP-392).
    pub allows_follower: bool,
}

/// A partition's offsets and watermarks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermarks {
    /// The start of the whole log, including the records that only the remote tier has.
    pub log_start_offset: Offset,
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_end_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    /// The offset at which the current leader epoch began. Until the high watermark reaches it, the
    /// committed end is not known for certain.
    pub epoch_start_offset: Offset,
}

impl Watermarks {
    /// The first offset that readers of that isolation may not see.
    pub fn upper(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadUncommitted
            | Isolation::Copy
            | Isolation::State
            | Isolation::Verbatim => self.high_watermark,
            Isolation::ReadCommitted | Isolation::StableCopy => self.last_stable_offset,
            Isolation::Follower(..) | Isolation::All => self.log_end_offset,
        }
    }
}

/// The result of a read.
#[derive(Debug)]
pub struct PartitionRead {
    pub marks: Watermarks,
    pub data: Vec<RecordData>,
    pub size_bytes: u64,
    /// The offset to read from next; the requested offset if nothing was found.
    pub next_offset: Offset,
    /// Whether more records follow those returned, so that waiting for more is pointless.
    pub is_partial: bool,
    /// The aborted transactions that a read-committed consumer must filter out, ordered by first
    /// offset.
    pub aborted: Vec<AbortedTransaction>,
    /// Set if the reader's log diverges from this one: it must truncate to this epoch and offset.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// For a follower or a verbatim copy: the [`AppendTimeMetadata`] of the records. It is encoded
    /// only if the result is sent.
    pub append_metadata: Option<Box<AppendTimeMetadata>>,
    /// Sent with the append-time metadata: the encoded [`ottla_storage::log::Removals`], if there
    /// are any. Boxed because it is rare, and a fetch moves this struct for each partition.
    pub removals: Option<Box<Bytes>>,
}

/// The result of a non-blocking read.
#[derive(Debug)]
pub enum Reading {
    Found(PartitionRead),
    Cold(ColdPart),
}

/// The part of a read that needs disk I/O; see [`Partition::warm`].
#[derive(Debug)]
pub struct ColdPart {
    work: ColdWork,
    /// The read's records, if they were already found.
    found: Option<LogRead>,
}

#[derive(Debug)]
enum ColdWork {
    Log(Box<ColdRead>),
    /// Loads the append times of these offsets.
    Times(Arc<Timeline>, Range<Offset>, Stamp),
}

/// The result of a blocking read. The next attempt of the same read uses it if the log has not
/// changed.
#[derive(Debug)]
pub struct Warmed {
    read: Result<Option<LogRead>, ReadError>,
    append_metadata: Option<Box<AppendTimeMetadata>>,
    stamp: Stamp,
}

impl Warmed {
    /// Returns the size of the records that were found.
    pub fn size_bytes(&self) -> u64 {
        let read = self.read.as_ref().ok().and_then(Option::as_ref);
        read.map_or(0, |read| u64::from(read.size_bytes))
    }
}

impl PartitionRead {
    #[inline]
    pub fn nothing(
        marks: Watermarks,
        offset: Offset,
        diverging: Option<(LeaderEpoch, Offset)>,
    ) -> PartitionRead {
        PartitionRead {
            marks,
            data: Vec::new(),
            size_bytes: 0,
            next_offset: offset,
            is_partial: false,
            aborted: Vec::new(),
            diverging,
            append_metadata: None,
            removals: None,
        }
    }
}

impl Partition {
    pub fn read(&self, from: &ReadFrom) -> Result<PartitionRead, PartitionError> {
        self.with_lock_timeout(|inner, effects| {
            let read = self.read_from(inner, effects, from, |log, upper| {
                found_by_waiting(log, from, upper).map(Ok::<_, Infallible>)
            });
            self.note_failure(&read, from.offset, inner, effects);
            read.map(|Ok(read)| read)
        })
    }

    /// Like [`Partition::read`], but never blocks on the disk. `warmed` holds the data that was
    /// loaded for an earlier attempt.
    pub fn read_resident(
        &self,
        from: &ReadFrom,
        warmed: Option<Warmed>,
    ) -> Result<Reading, PartitionError> {
        self.with_lock_timeout(|inner, effects| {
            let read = self.read_from(inner, effects, from, |log, upper| {
                found_in_memory(log, from, upper, warmed)
            });
            self.note_failure(&read, from.offset, inner, effects);
            Ok(match read? {
                Ok(read) => Reading::Found(read),
                Err(cold) => Reading::Cold(cold),
            })
        })
    }

    /// Loads the part of a read that was not in memory, blocking on the disk without the
    /// partition's lock. The threads that call this serve all directories.
    pub fn warm(&self, ColdPart { work, found }: ColdPart) -> Warmed {
        let work = match work {
            ColdWork::Log(work) => work,
            ColdWork::Times(timeline, offsets, stamp) => {
                let append_metadata = Some(Box::new(timeline.replica_metadata(&offsets)));
                return Warmed {
                    read: Ok(found),
                    append_metadata,
                    stamp,
                };
            }
        };
        let read = work.run();
        let stamp = work.stamp().clone();
        // The next attempt detects whether the log has changed. If the lock's holder is blocked on
        // a stalled disk, the loaded data is not cached.
        let _ = self.with_lock_timeout(|inner, _| Ok(inner.log_mut()?.adopt(*work)));
        let read = read.map(|read| read.or(found));
        Warmed {
            read,
            append_metadata: None,
            stamp,
        }
    }

    fn note_failure<T>(
        &self,
        read: &Result<T, PartitionError>,
        offset: Offset,
        inner: &Inner,
        effects: &mut Effects,
    ) {
        if let Err(PartitionError::Read(error)) = read {
            self.suspect(error);
        }
        // The scrubber reports only the damage in sealed segments.
        if let Err(PartitionError::Read(ReadError::Corrupt { .. })) = read
            && inner
                .log()
                .is_ok_and(|log| Some(offset) >= log.active_segment_base())
        {
            self.report_damage(offset);
        }
        if let Err(PartitionError::Read(ReadError::Io { source, .. })) = read {
            tracing::warn!(
                partition = ?self, error = %source,
                "could not read records from the log"
            );
            let dir = Arc::clone(inner.dir_assignment.dir());
            effects.disk_error = Some((dir, DiskError::Read(copy_of(source))));
        }
    }

    /// Checks that this replica may serve the read. Any replica serves the copying isolations, and
    /// a follower serves some consumers. Only the leader serves the others.
    fn check_reader(&self, inner: &Inner, from: &ReadFrom) -> Result<(), PartitionError> {
        match from.isolation {
            Isolation::Copy | Isolation::State | Isolation::StableCopy | Isolation::Verbatim => {
                match inner.is_behind_tier {
                    true => Err(PartitionError::NotLeader),
                    false => Ok(()),
                }
            }
            Isolation::Follower(_) | Isolation::All => inner.check_epoch(from.current_leader_epoch),
            Isolation::ReadUncommitted | Isolation::ReadCommitted => {
                match inner.check_epoch(from.current_leader_epoch) {
                    Ok(()) => self.check_followers_fetch(inner),
                    Err(PartitionError::NotLeader) if self.serves_as_follower(inner, from) => {
                        Ok(())
                    }
                    Err(error) => Err(error),
                }
            }
        }
    }

    #[cold]
    fn out_of_range(&self, inner: &Inner, from: &ReadFrom, marks: &Watermarks) -> PartitionError {
        if (marks.log_start_offset..marks.log_end_offset.next()).contains(&from.offset) {
            let tiered = inner.tiered_read(from.offset);
            return tiered.map_or_else(|error| error, |it| PartitionError::Tiered(it.into()));
        }
        if from.isolation.is_consumer()
            && from.offset > marks.log_end_offset
            && let Err(error) = self.check_not_stale_leader(inner)
        {
            return error;
        }
        PartitionError::Read(ReadError::OffsetOutOfRange {
            offset: from.offset,
            log_start_offset: marks.log_start_offset,
            log_end_offset: marks.log_end_offset,
        })
    }

    fn read_from<C>(
        &self,
        inner: &mut Inner,
        effects: &mut Effects,
        from: &ReadFrom,
        find: impl FnOnce(&Log, Offset) -> Result<Result<Records, C>, ReadError>,
    ) -> Result<Result<PartitionRead, C>, PartitionError> {
        self.check_reader(inner, from)?;
        let mut marks = inner.marks()?;
        let log = inner.log()?;
        if let Some(diverging) = diverging(log, from) {
            let nothing = PartitionRead::nothing(marks, from.offset, Some(diverging));
            return Ok(Ok(nothing));
        }
        let is_kept = || from.isolation == Isolation::State && from.offset >= log.readable_from();
        if (from.offset < log.local_log_start_offset() && !is_kept())
            || from.offset > marks.log_end_offset
        {
            return Err(self.out_of_range(inner, from, &marks));
        }
        if let Isolation::Follower(follower) = from.isolation {
            self.credit_follower(inner, effects, &follower, from.offset, marks.log_end_offset);
            marks = inner.marks()?;
        }
        let upper = marks.upper(from.isolation);
        if from.offset >= upper {
            inner.log()?.note_caught_up(0);
            let mut nothing = PartitionRead::nothing(marks, from.offset, None);
            nothing.append_metadata = append_metadata(inner.log()?, from, from.offset);
            nothing.removals = removals(inner.log()?, from);
            return Ok(Ok(nothing));
        }
        inner.used = true;
        let log = inner.log()?;
        let found = find(log, upper)?;
        if let Ok((read, ..)) = &found
            && read.next_offset >= upper
        {
            log.note_caught_up(read.size_bytes);
        }
        Ok(found.map(|(read, aborted, append_metadata)| PartitionRead {
            marks,
            size_bytes: u64::from(read.size_bytes),
            data: read.data,
            next_offset: read.next_offset,
            is_partial: read.is_partial,
            aborted,
            diverging: None,
            append_metadata,
            removals: removals(log, from),
        }))
    }

    /// Logs the first read that finds corrupt data, and asks the scrubber to determine its extent.
    fn suspect(&self, error: &ReadError) {
        if matches!(error, ReadError::Corrupt { .. })
            && self.advance_suspicion(NO_CORRUPTION, CORRUPTION_FOUND)
        {
            tracing::error!(
                partition = ?self, %error,
                "a client's read found corrupt data in the log"
            );
            self.place.load().found_corruption.raise();
        }
    }

    /// Asks the scrubber to determine the extent of corrupt data that compaction has found.
    pub(crate) fn request_scrub(&self) {
        if self.advance_suspicion(NO_CORRUPTION, CORRUPTION_FOUND) {
            self.place.load().found_corruption.raise();
        }
    }

    /// Returns true once after a read has found corrupt data.
    pub fn take_suspicion(&self) -> bool {
        self.advance_suspicion(CORRUPTION_FOUND, CORRUPTION_REPORTED)
    }

    fn advance_suspicion(&self, from: u8, to: u8) -> bool {
        self.suspicion
            .compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }

    pub fn marks(&self) -> Result<Watermarks, PartitionError> {
        self.with_lock_timeout(|inner, _| inner.marks())
    }

    /// Maps the log's producer state entries, in order of producer id.
    pub fn producers<T>(
        &self,
        map: impl Fn(ProducerId, &ProducerEntry) -> T,
    ) -> Result<Vec<T>, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            let producers = inner.log()?.producers().iter();
            Ok(producers.map(|(id, entry)| map(id, entry)).collect())
        })
    }

    /// Like [`Partition::marks`], but fails unless this replica is the leader in the caller's
    /// epoch.
    pub fn offsets_at_epoch(&self, epoch: LeaderEpoch) -> Result<Watermarks, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            inner.check_epoch(epoch)?;
            inner.marks()
        })
    }

    /// Looks up a record by timestamp among those visible to that isolation. Blocks on the disk,
    /// but without the partition's lock.
    pub fn find_by_time(
        &self,
        by: ByTime,
        isolation: Isolation,
    ) -> Result<Option<TimestampOffset>, PartitionError> {
        self.search_with(|inner| inner.search(by, isolation))
    }

    /// Runs a search by time. `begin` creates the search and returns the offset below which a
    /// result is valid.
    pub(super) fn search_with(
        &self,
        begin: impl Fn(&mut Inner) -> Result<(TimeSearch, Offset), PartitionError>,
    ) -> Result<Option<TimestampOffset>, PartitionError> {
        for _ in 0..SEARCHES_MAX {
            let (search, upper) = self.with_lock_timeout(|inner, _| begin(inner))?;
            let found = search.run();
            let counts =
                self.with_lock_timeout(|inner, _| Ok(inner.log()?.adopt_search(search)))?;
            if counts {
                let found = found.inspect_err(|error| self.suspect(error));
                return Ok(found?.filter(|found| found.offset < upper));
            }
        }
        // The log keeps changing, so search once more while holding the lock.
        let (found, upper) = self.with_lock_timeout(|inner, _| {
            let (search, upper) = begin(inner)?;
            let _inside = inner
                .dir_assignment
                .enter()
                .ok_or(PartitionError::DiskStalled)?;
            Ok((search.run(), upper))
        })?;
        Ok(found?.filter(|found| found.offset < upper))
    }

    /// Returns the leader epoch of the record at `offset`, or the current epoch for the log end
    /// offset.
    pub fn epoch_at(&self, offset: Offset) -> Result<LeaderEpoch, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            let current = inner.state.leader_epoch();
            Ok(inner
                .log()?
                .leader_epochs()
                .epoch_of(offset)
                .unwrap_or(current))
        })
    }

    /// Returns the end offset of leader epoch `epoch`, or of the latest earlier epoch
    /// (OffsetForLeaderEpoch).
    pub fn end_offset_for_epoch(
        &self,
        current_leader_epoch: LeaderEpoch,
        epoch: LeaderEpoch,
    ) -> Result<Option<(LeaderEpoch, Offset)>, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            inner.check_epoch(current_leader_epoch)?;
            if epoch == inner.state.leader_epoch() {
                return Ok(Some((epoch, inner.log()?.log_end_offset())));
            }
            Ok(inner.log()?.end_offset_for_epoch(epoch))
        })
    }

    /// Returns where the copied records end, if `epoch` can only be one of the log they came from.
    pub fn end_of_copy(&self, epoch: LeaderEpoch) -> Result<Option<Offset>, PartitionError> {
        self.with_lock_timeout(|inner, _| Ok(inner.log()?.end_of_copy(epoch)))
    }

    /// Registers a delayed fetch. `seen` is the value of [`Partition::changes`] from before the
    /// read. If it has changed since, the fetch fires immediately.
    pub fn watch(&self, wait: &Arc<FetchWait>, seen: u64) -> WatchKey {
        let key = self.fetches.lock().register(Arc::clone(wait));
        // A writer bumps the counter before it looks for watchers, so no change can be missed.
        if self.changes() != seen {
            wait.waiter().fire();
        }
        key
    }

    pub fn unwatch(&self, key: WatchKey) {
        self.fetches.lock().remove(key);
    }

    /// Like [`Partition::watch`], for a follower, with `seen` from
    /// [`Partition::changes_for_followers`].
    pub fn watch_appends(&self, wait: &Arc<FetchWait>, seen: u64) -> WatchKey {
        let key = self.follower_fetches.lock().register(Arc::clone(wait));
        if self.changes_for_followers() != seen {
            wait.waiter().fire();
        }
        key
    }

    pub fn unwatch_appends(&self, key: WatchKey) {
        self.follower_fetches.lock().remove(key);
    }

    /// Registers a fetch session of a reader with this isolation, before its first read. From then
    /// on, every change that the reader could notice puts `slot` on the session's ready list.
    pub fn watch_session(&self, isolation: Isolation, list: &Arc<ReadyList>, slot: u32) {
        self.watches(isolation).lock().add_session(list, slot);
    }

    pub fn unwatch_session(&self, isolation: Isolation, list: &Arc<ReadyList>, slot: u32) {
        self.watches(isolation).lock().remove_session(list, slot);
    }

    fn watches(&self, isolation: Isolation) -> &Mutex<Watches> {
        match isolation {
            Isolation::Follower(_) => &self.follower_fetches,
            _ => &self.fetches,
        }
    }

    /// Whether a follower outside the ISR has caught up, so that the leader should propose an ISR
    /// expansion.
    pub fn can_expand_isr(&self, follower: BrokerId) -> bool {
        let may = self.with_lock_timeout(|inner, _| {
            let state = &inner.state;
            let marks = (state.high_watermark(), state.epoch_start_offset());
            Ok(state.insync.can_expand_isr(follower, marks.0, marks.1))
        });
        may.unwrap_or(false)
    }
}

/// The records of a read, the aborted transactions among them, and their append-time metadata.
type Records = (
    LogRead,
    Vec<AbortedTransaction>,
    Option<Box<AppendTimeMetadata>>,
);

/// Returns the append-time metadata for the records up to `end`, if the reader needs it. Does no
/// disk I/O for an empty range.
fn append_metadata(log: &Log, from: &ReadFrom, end: Offset) -> Option<Box<AppendTimeMetadata>> {
    let find = || Box::new(log.timeline().replica_metadata(&(from.offset..end)));
    from.isolation.needs_append_times().then(find)
}

#[inline]
fn removals(log: &Log, from: &ReadFrom) -> Option<Box<Bytes>> {
    let is_wanted = from.isolation.needs_append_times();
    let removals = is_wanted.then(|| log.removals(from.offset))??;
    Some(removals.encode().into())
}

fn with_append_times(
    log: &Log,
    from: Offset,
    read: LogRead,
    warmed: Option<Box<AppendTimeMetadata>>,
) -> Result<Records, ColdPart> {
    let timeline = log.timeline();
    let offsets = from..read.next_offset;
    let resident = || timeline.replica_metadata_resident(&offsets).map(Box::new);
    match warmed.or_else(resident) {
        Some(append_metadata) => Ok((read, Vec::new(), Some(append_metadata))),
        None => Err(ColdPart {
            work: ColdWork::Times(Arc::clone(timeline), offsets, log.stamp()),
            found: Some(read),
        }),
    }
}

fn found_by_waiting(log: &Log, from: &ReadFrom, upper: Offset) -> Result<Records, ReadError> {
    let read = if from.isolation.is_consumer() {
        log.read_records(from.offset, from.max_bytes, upper, from.at_least_one)?
    } else {
        log.read(from.offset, from.max_bytes, upper, from.at_least_one)?
    };
    let aborted = match from.isolation {
        Isolation::ReadCommitted | Isolation::StableCopy => {
            log.aborted_transactions(from.offset, read.next_offset)?
        }
        _ => Vec::new(),
    };
    let append_metadata = append_metadata(log, from, read.next_offset);
    Ok((read, aborted, append_metadata))
}

fn found_in_memory(
    log: &Log,
    from: &ReadFrom,
    upper: Offset,
    warmed: Option<Warmed>,
) -> Result<Result<Records, ColdPart>, ReadError> {
    let offset = from.offset;
    let max_bytes = from.max_bytes;
    let for_client = from.isolation.is_consumer();
    // If the log has changed, discard the loaded result, including an error.
    let warmed = warmed.filter(|warmed| log.is_at(&warmed.stamp));
    let append_metadata = warmed
        .as_ref()
        .and_then(|warmed| warmed.append_metadata.clone());
    let warmed = warmed.map_or(Ok(None), |warmed| warmed.read)?;
    let fits = |read: &LogRead| {
        read.next_offset <= upper && (read.size_bytes <= max_bytes || from.at_least_one)
    };
    let (read, append_metadata) = match warmed.filter(fits) {
        Some(read) => (read, append_metadata),
        None => match log.read_resident(offset, max_bytes, upper, from.at_least_one, for_client)? {
            Resident::Found(read) => (read, None),
            Resident::Cold(work) => {
                return Ok(Err(ColdPart {
                    work: ColdWork::Log(work),
                    found: None,
                }));
            }
        },
    };
    if from.isolation.needs_append_times() {
        return Ok(with_append_times(log, offset, read, append_metadata));
    }
    if !matches!(
        from.isolation,
        Isolation::ReadCommitted | Isolation::StableCopy
    ) {
        return Ok(Ok((read, Vec::new(), None)));
    }
    match log.aborted_transactions_resident(offset, read.next_offset)? {
        Resident::Found(aborted) => Ok(Ok((read, aborted, None))),
        Resident::Cold(work) => {
            let work = ColdWork::Log(work);
            let found = Some(read);
            Ok(Err(ColdPart { work, found }))
        }
    }
}

impl Inner {
    /// Creates a search by time, and returns the offset from which its result is invisible to the
    /// reader. The maximum timestamp is searched in the whole log; if that record is not visible
    /// yet, there is no result.
    fn search(
        &mut self,
        by: ByTime,
        isolation: Isolation,
    ) -> Result<(TimeSearch, Offset), PartitionError> {
        self.check_leads()?;
        let marks = self.marks()?;
        let upper = marks.upper(isolation);
        let below = match by {
            ByTime::AtLeast(_) => upper,
            ByTime::Youngest => marks.log_end_offset,
        };
        Ok((self.log()?.search_by_time(by, below), upper))
    }

    pub(super) fn marks(&self) -> Result<Watermarks, PartitionError> {
        let log = self.log()?;
        let high_watermark = self.state.high_watermark();
        let last_stable_offset = log.last_stable_offset(high_watermark);
        debug_assert!(
            log.local_log_start_offset() <= log.log_end_offset(),
            "the log start offset must not be above the log end offset"
        );
        // A leader of an older release may report a high watermark below its log start offset.
        let lowest = log.local_log_start_offset().min(high_watermark);
        debug_assert!(
            (lowest..=high_watermark).contains(&last_stable_offset),
            "the last stable offset must be between the log start offset and the high watermark"
        );
        Ok(Watermarks {
            log_start_offset: log.log_start_offset(),
            high_watermark,
            last_stable_offset,
            log_end_offset: log.log_end_offset(),
            leader_epoch: self.state.leader_epoch(),
            epoch_start_offset: self.state.epoch_start_offset(),
        })
    }

    /// Fails unless this replica is the leader and `asked` is its leader epoch or `NONE`.
    #[inline]
    pub(super) fn check_epoch(&self, asked: LeaderEpoch) -> Result<(), PartitionError> {
        let current = self.state.leader_epoch();
        if asked == LeaderEpoch::NONE || asked == current {
            self.check_leads()
        } else if asked < current {
            Err(PartitionError::FencedLeaderEpoch { asked, current })
        } else {
            Err(PartitionError::UnknownLeaderEpoch { asked, current })
        }
    }
}

/// Returns the diverging epoch and its end offset if the reader's log diverges from this one, which
/// is the case if its last fetched epoch is unknown here or ends before its fetch offset.
#[inline]
pub(super) fn diverging(log: &Log, from: &ReadFrom) -> Option<(LeaderEpoch, Offset)> {
    if from.last_fetched_epoch == LeaderEpoch::NONE {
        return None;
    }
    let (epoch, end) = log
        .end_offset_for_epoch(from.last_fetched_epoch)
        .unwrap_or_else(|| (LeaderEpoch::NONE, log.log_start_offset()));
    (epoch < from.last_fetched_epoch || end < from.offset).then_some((epoch, end))
}
