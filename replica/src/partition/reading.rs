//! The reading side of a partition: records up to what a reader may see, offsets by time and by
//! epoch, and the registration of fetches that wait for more. Nothing here changes the log.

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
    AbortedTransaction, ByTime, ColdRead, Heritage, Log, LogRead, ProducerEntry, ReadError,
    Resident, Stamp, TimeSearch, Timeline, TimestampOffset,
};

use super::{DiskTrouble, Effects, Inner, Partition, PartitionError, Suspicion, copy_of};
use crate::purgatory::{FetchWait, WatchKey};

/// A log may change under a search without its lock; after so many attempts it takes the lock.
const SEARCHES_MAX: usize = 8;

/// Who reads, and so how far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
    /// A follower, which gets what nobody else may see yet.
    Follower(Follower),
    /// The broker itself, for machines that live on the log.
    All,
    /// Whoever compares replicas: also one that does not lead, and batches as they are.
    Copy,
    /// A state: a copy that also has the expired records that are kept.
    State,
    /// A copy as far as it is known how transactions ended, and which were aborted.
    StableCopy,
    /// A copy for another cluster or an archive, which gets the heritage too.
    Verbatim,
}

/// Which follower reads, and when it asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Follower {
    pub id: BrokerId,
    /// Of the registration under which it fetches.
    pub epoch: BrokerEpoch,
    pub asked_at: Instant,
}

/// What to read; a default has no limits that matter and checks no epochs.
#[derive(Debug, Clone, Copy)]
pub struct ReadFrom {
    pub offset: Offset,
    pub max_bytes: u32,
    /// The first batch comes whole however large it is.
    pub at_least_one: bool,
    pub isolation: Isolation,
    /// `NONE` skips the check.
    pub current_leader_epoch: LeaderEpoch,
    /// `NONE` skips the check for a diverged tail.
    pub last_fetched_epoch: LeaderEpoch,
}

/// Where readers of a partition stand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marks {
    pub log_start_offset: Offset,
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_end_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    /// Where this leadership began. Until the high watermark is here, the end is not known for
    /// sure.
    pub epoch_start_offset: Offset,
}

impl Marks {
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

/// What a read found.
#[derive(Debug)]
pub struct PartitionRead {
    pub marks: Marks,
    pub data: Vec<RecordData>,
    pub size_bytes: u64,
    /// Where the reader goes on; its own offset when there was nothing.
    pub next_offset: Offset,
    /// There are records behind those that were found: it is of no use to wait for more.
    pub is_partial: bool,
    /// What a read-committed reader must drop of it, by first offset.
    pub aborted: Vec<AbortedTransaction>,
    /// The reader's tail is not ours: it has to truncate to this epoch and offset.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// For a follower or a verbatim copy: the [`Heritage`] of the records, encoded.
    pub heritage: Option<Bytes>,
    /// With it: [`ottla_storage::log::Removals`], encoded, if there are any.
    /// It is boxed because it is rare, and a fetch moves one of these for each partition.
    pub removals: Option<Box<Bytes>>,
}

/// A read that must not wait for the disk.
#[derive(Debug)]
pub enum Reading {
    Found(PartitionRead),
    Cold(ColdPart),
}

/// What of a read has to wait; see [`Partition::warm`].
#[derive(Debug)]
pub struct ColdPart {
    work: ColdWork,
    /// Its records, if these are known.
    found: Option<LogRead>,
}

#[derive(Debug)]
enum ColdWork {
    Log(Box<ColdRead>),
    /// The append times of these offsets.
    Times(Arc<Timeline>, Range<Offset>, Stamp),
}

/// What was found by waiting; for the next attempt of the same read, if the log is still the same
/// then.
#[derive(Debug)]
pub struct Warmed {
    read: Result<Option<LogRead>, ReadError>,
    heritage: Option<Bytes>,
    stamp: Stamp,
}

impl Warmed {
    /// Of the records that were found.
    pub fn size_bytes(&self) -> u64 {
        let read = self.read.as_ref().ok().and_then(Option::as_ref);
        read.map_or(0, |read| u64::from(read.size_bytes))
    }
}

impl PartitionRead {
    fn nothing(
        marks: Marks,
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
            heritage: None,
            removals: None,
        }
    }
}

impl Partition {
    pub fn read(&self, from: &ReadFrom) -> Result<PartitionRead, PartitionError> {
        self.with_soon(|inner, effects| {
            let read = self.read_from((inner, effects), from, |log, upper| {
                found_by_waiting(log, from, upper).map(Ok::<_, Infallible>)
            });
            self.note_failure(&read, inner, effects);
            read.map(|Ok(read)| read)
        })
    }

    /// As [`Partition::read`], but without waiting for the disk. What an earlier attempt had to
    /// wait for is in `warmed`.
    pub fn read_resident(
        &self,
        from: &ReadFrom,
        warmed: Option<Warmed>,
    ) -> Result<Reading, PartitionError> {
        self.with_soon(|inner, effects| {
            let read = self.read_from((inner, effects), from, |log, upper| {
                found_in_memory(log, from, upper, warmed)
            });
            self.note_failure(&read, inner, effects);
            Ok(match read? {
                Ok(read) => Reading::Found(read),
                Err(cold) => Reading::Cold(cold),
            })
        })
    }

    /// Waits for the disk, without the partition's lock, for what a read found cold. The threads
    /// that do this serve all directories.
    pub fn warm(&self, ColdPart { work, found }: ColdPart) -> Warmed {
        let work = match work {
            ColdWork::Log(work) => work,
            ColdWork::Times(timeline, offsets, stamp) => {
                let heritage = Some(timeline.heritage(&offsets).encode());
                return Warmed {
                    read: Ok(found),
                    heritage,
                    stamp,
                };
            }
        };
        let (read, stamp) = (work.run(), work.stamp().clone());
        // Whether the log has changed meanwhile the next attempt sees. Who holds the lock may wait
        // for a disk that hangs: then nothing is kept.
        let _ = self.with_soon(|inner, _| Ok(inner.log_mut()?.adopt(*work)));
        let read = read.map(|read| read.or(found));
        Warmed {
            read,
            heritage: None,
            stamp,
        }
    }

    fn note_failure<T>(
        &self,
        read: &Result<T, PartitionError>,
        inner: &Inner,
        effects: &mut Effects,
    ) {
        if let Err(PartitionError::Read(error)) = read {
            self.suspect(error);
        }
        if let Err(PartitionError::Read(ReadError::Io { source, .. })) = read {
            tracing::warn!(partition = ?self, error = %source, "records could not be read");
            let dir = Arc::clone(inner.seat.dir());
            effects.trouble = Some((dir, DiskTrouble::Read(copy_of(source))));
        }
    }

    /// Copies are served by any replica, all other readers by the leader only.
    fn check_reader(&self, inner: &Inner, from: &ReadFrom) -> Result<(), PartitionError> {
        match from.isolation {
            Isolation::Copy | Isolation::State | Isolation::StableCopy | Isolation::Verbatim => {
                Ok(())
            }
            Isolation::Follower(_) | Isolation::All => inner.check_epoch(from.current_leader_epoch),
            Isolation::ReadUncommitted | Isolation::ReadCommitted => {
                inner.check_epoch(from.current_leader_epoch)?;
                self.check_not_deserted(inner)
            }
        }
    }

    #[cold]
    fn out_of_range(&self, inner: &Inner, from: &ReadFrom, marks: &Marks) -> PartitionError {
        let is_consumer = matches!(
            from.isolation,
            Isolation::ReadUncommitted | Isolation::ReadCommitted
        );
        if is_consumer
            && from.offset > marks.log_end_offset
            && let Err(error) = self.check_not_outdated(inner)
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
        (inner, effects): (&mut Inner, &mut Effects),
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
        if (from.offset < marks.log_start_offset && !is_kept())
            || from.offset > marks.log_end_offset
        {
            return Err(self.out_of_range(inner, from, &marks));
        }
        if let Isolation::Follower(follower) = from.isolation {
            let log_end = marks.log_end_offset;
            let insync = &mut inner.state.insync;
            insync.update_follower_state(&follower, from.offset, log_end);
            let readable = inner.state.followers_moved();
            self.became_readable(inner, readable, effects);
            marks = inner.marks()?;
        }
        let upper = marks.upper(from.isolation);
        if from.offset >= upper {
            inner.log()?.note_caught_up(0);
            let mut nothing = PartitionRead::nothing(marks, from.offset, None);
            nothing.heritage = heritage(inner.log()?, from, from.offset);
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
        Ok(found.map(|(read, aborted, heritage)| PartitionRead {
            marks,
            size_bytes: u64::from(read.size_bytes),
            data: read.data,
            next_offset: read.next_offset,
            is_partial: read.is_partial,
            aborted,
            diverging: None,
            heritage,
            removals: removals(log, from),
        }))
    }

    /// Tells once that a read met damage; the scrub will look how far it goes.
    fn suspect(&self, error: &ReadError) {
        let none = (Suspicion::NONE, Suspicion::MET);
        let first = || {
            let order = (Ordering::AcqRel, Ordering::Acquire);
            let swapped = self
                .suspicion
                .compare_exchange(none.0, none.1, order.0, order.1);
            swapped.is_ok()
        };
        if matches!(error, ReadError::Corrupt { .. }) && first() {
            tracing::error!(partition = ?self, %error, "a client's read met damaged bytes");
            self.place.load().met_damage.raise();
        }
    }

    /// True once after a read met damage.
    pub fn take_suspicion(&self) -> bool {
        let (met, looked) = (Suspicion::MET, Suspicion::LOOKED_AT);
        let order = (Ordering::AcqRel, Ordering::Acquire);
        let swapped = self
            .suspicion
            .compare_exchange(met, looked, order.0, order.1);
        swapped.is_ok()
    }

    pub fn marks(&self) -> Result<Marks, PartitionError> {
        self.with_soon(|inner, _| inner.marks())
    }

    /// What the log knows of its producers, in order of their ids.
    pub fn producers<T>(
        &self,
        tell: impl Fn(ProducerId, &ProducerEntry) -> T,
    ) -> Result<Vec<T>, PartitionError> {
        self.with_soon(|inner, _| {
            let producers = inner.log()?.producers().iter();
            Ok(producers.map(|(id, entry)| tell(id, entry)).collect())
        })
    }

    /// As [`Partition::marks`], refused when the caller's idea of the leadership is not ours.
    pub fn marks_at(&self, epoch: LeaderEpoch) -> Result<Marks, PartitionError> {
        self.with_soon(|inner, _| {
            inner.check_epoch(epoch)?;
            inner.marks()
        })
    }

    /// The record that is looked for among those that readers of that isolation may see. Waits for
    /// the disk, but not with the partition's lock.
    pub fn find_by_time(
        &self,
        by: ByTime,
        isolation: Isolation,
    ) -> Result<Option<TimestampOffset>, PartitionError> {
        self.search_with(|inner| inner.search(by, isolation))
    }

    /// `begin` makes the search, and says below which offset its result counts.
    pub(super) fn search_with(
        &self,
        begin: impl Fn(&mut Inner) -> Result<(TimeSearch, Offset), PartitionError>,
    ) -> Result<Option<TimestampOffset>, PartitionError> {
        for _ in 0..SEARCHES_MAX {
            let (search, upper) = self.with_soon(|inner, _| begin(inner))?;
            let found = search.run();
            let counts = self.with_soon(|inner, _| Ok(inner.log()?.adopt_search(search)))?;
            if counts {
                return self.found_by_time(found, upper);
            }
        }
        // The log changes all the time: once more, and it has to wait.
        let (found, upper) = self.with_soon(|inner, _| {
            let (search, upper) = begin(inner)?;
            let _inside = inner.seat.enter().ok_or(PartitionError::Hangs)?;
            Ok((search.run(), upper))
        })?;
        self.found_by_time(found, upper)
    }

    fn found_by_time(
        &self,
        found: Result<Option<TimestampOffset>, ReadError>,
        upper: Offset,
    ) -> Result<Option<TimestampOffset>, PartitionError> {
        Ok(found?.filter(|found| found.offset < upper))
    }

    /// The leader epoch of the record at `offset`, or of the next leadership when it is the log
    /// end.
    pub fn epoch_at(&self, offset: Offset) -> Result<LeaderEpoch, PartitionError> {
        self.with_soon(|inner, _| {
            let current = inner.state.leader_epoch();
            Ok(inner
                .log()?
                .leader_epochs()
                .epoch_of(offset)
                .unwrap_or(current))
        })
    }

    /// Where the leadership `epoch`, or the last one before it, ended.
    pub fn end_offset_for_epoch(
        &self,
        current_leader_epoch: LeaderEpoch,
        epoch: LeaderEpoch,
    ) -> Result<Option<(LeaderEpoch, Offset)>, PartitionError> {
        self.with_soon(|inner, _| {
            inner.check_epoch(current_leader_epoch)?;
            if epoch == inner.state.leader_epoch() {
                return Ok(Some((epoch, inner.log()?.log_end_offset())));
            }
            Ok(inner.log()?.end_offset_for_epoch(epoch))
        })
    }

    /// Registers a parked fetch. `seen` is [`Partition::changes`] from before the read: whatever
    /// happened since fires the fetch at once.
    pub fn watch(&self, wait: &Arc<FetchWait>, seen: u64) -> WatchKey {
        let mut fetches = self.fetches.lock();
        let key = fetches.register(Arc::clone(wait));
        drop(fetches);
        // Whoever changes something counts it first and then looks for those who wait.
        if self.changes() != seen {
            wait.waiter().fire();
        }
        key
    }

    pub fn unwatch(&self, key: WatchKey) {
        self.fetches.lock().remove(key);
    }

    /// The same for a follower, with [`Partition::changes_for_followers`].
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

    /// A follower that is not in sync could be: its leader should propose it.
    pub fn can_expand_isr(&self, follower: BrokerId) -> bool {
        let may = self.with_soon(|inner, _| {
            let state = &inner.state;
            let marks = (state.high_watermark(), state.epoch_start_offset());
            Ok(state.insync.can_expand_isr(follower, marks.0, marks.1))
        });
        may.unwrap_or(false)
    }
}

/// Records, what of them was aborted, and their heritage.
type Records = (LogRead, Vec<AbortedTransaction>, Option<Bytes>);

/// What a follower gets with the records up to `end`. Without any it waits for no disk.
fn heritage(log: &Log, from: &ReadFrom, end: Offset) -> Option<Bytes> {
    matches!(from.isolation, Isolation::Follower(_) | Isolation::Verbatim)
        .then(|| log.timeline().heritage(&(from.offset..end)).encode())
}

#[inline]
fn removals(log: &Log, from: &ReadFrom) -> Option<Box<Bytes>> {
    let is_wanted = matches!(from.isolation, Isolation::Follower(_) | Isolation::Verbatim);
    Some(
        is_wanted
            .then(|| log.removals(from.offset))??
            .encode()
            .into(),
    )
}

fn with_heritage(
    log: &Log,
    from: Offset,
    read: LogRead,
    warmed: Option<Bytes>,
) -> Result<Records, ColdPart> {
    let (timeline, offsets) = (log.timeline(), from..read.next_offset);
    let resident = || {
        timeline
            .heritage_resident(&offsets)
            .as_ref()
            .map(Heritage::encode)
    };
    match warmed.or_else(resident) {
        Some(heritage) => Ok((read, Vec::new(), Some(heritage))),
        None => Err(ColdPart {
            work: ColdWork::Times(Arc::clone(timeline), offsets, log.stamp()),
            found: Some(read),
        }),
    }
}

fn found_by_waiting(log: &Log, from: &ReadFrom, upper: Offset) -> Result<Records, ReadError> {
    let (offset, max_bytes, one) = (from.offset, from.max_bytes, from.at_least_one);
    let read = match from.isolation {
        Isolation::Follower(..)
        | Isolation::All
        | Isolation::Copy
        | Isolation::State
        | Isolation::StableCopy
        | Isolation::Verbatim => log.read(offset, max_bytes, upper, one)?,
        _ => log.read_records(offset, max_bytes, upper, one)?,
    };
    let aborted = match from.isolation {
        Isolation::ReadCommitted | Isolation::StableCopy => {
            log.aborted_transactions(from.offset, read.next_offset)?
        }
        _ => Vec::new(),
    };
    let heritage = heritage(log, from, read.next_offset);
    Ok((read, aborted, heritage))
}

fn found_in_memory(
    log: &Log,
    from: &ReadFrom,
    upper: Offset,
    warmed: Option<Warmed>,
) -> Result<Result<Records, ColdPart>, ReadError> {
    let (offset, max_bytes) = (from.offset, from.max_bytes);
    let raw = matches!(
        from.isolation,
        Isolation::Follower(..)
            | Isolation::All
            | Isolation::Copy
            | Isolation::State
            | Isolation::Verbatim
    );
    let for_client = !raw;
    // What was read of a log that has changed says nothing, nor does its error.
    let warmed = warmed.filter(|warmed| log.is_at(&warmed.stamp));
    let heritage = warmed.as_ref().and_then(|warmed| warmed.heritage.clone());
    let warmed = warmed.map_or(Ok(None), |warmed| warmed.read)?;
    let fits = |read: &LogRead| {
        read.next_offset <= upper && (read.size_bytes <= max_bytes || from.at_least_one)
    };
    let (read, heritage) = match warmed.filter(fits) {
        Some(read) => (read, heritage),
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
    if let Isolation::Follower(_) | Isolation::Verbatim = from.isolation {
        return Ok(with_heritage(log, offset, read, heritage));
    }
    if from.isolation != Isolation::ReadCommitted {
        return Ok(Ok((read, Vec::new(), None)));
    }
    match log.aborted_transactions_resident(offset, read.next_offset)? {
        Resident::Found(aborted) => Ok(Ok((read, aborted, None))),
        Resident::Cold(work) => {
            let (work, found) = (ColdWork::Log(work), Some(read));
            Ok(Err(ColdPart { work, found }))
        }
    }
}

impl Inner {
    /// A search by time, and what readers may not see of its result. The youngest record is looked
    /// for in the whole log: when it is not visible yet, there is none.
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

    pub(super) fn marks(&self) -> Result<Marks, PartitionError> {
        let log = self.log()?;
        let high_watermark = self.state.high_watermark();
        let last_stable_offset = log.last_stable_offset(high_watermark);
        // After a crash the high watermark may be below the log start until the ISR has fetched.
        let lowest = log.log_start_offset().min(high_watermark);
        debug_assert!(
            (lowest..=high_watermark).contains(&last_stable_offset),
            "the last stable offset is between the log start and the high watermark"
        );
        Ok(Marks {
            log_start_offset: log.log_start_offset(),
            high_watermark,
            last_stable_offset,
            log_end_offset: log.log_end_offset(),
            leader_epoch: self.state.leader_epoch(),
            epoch_start_offset: self.state.epoch_start_offset(),
        })
    }

    /// Refuses whoever asks for another leadership than that of this replica.
    fn check_epoch(&self, asked: LeaderEpoch) -> Result<(), PartitionError> {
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

/// The reader says which epoch its last record had; when our history of that epoch ends before the
/// reader's offset, its tail was never ours.
fn diverging(log: &Log, from: &ReadFrom) -> Option<(LeaderEpoch, Offset)> {
    if from.last_fetched_epoch == LeaderEpoch::NONE {
        return None;
    }
    let (epoch, end) = log
        .end_offset_for_epoch(from.last_fetched_epoch)
        .unwrap_or_else(|| (LeaderEpoch::NONE, log.log_start_offset()));
    (epoch < from.last_fetched_epoch || end < from.offset).then_some((epoch, end))
}
