//! The decisions of a disk's scheduler, without threads or a clock: which transfer starts next, how
//! large it is, and how many bytes may be in flight.
//!
//! The classes take turns by bytes, and each serves its own transfers in order, so none starves.
//! The limit is what the device moves in [`QUEUE_TIME`]. It is estimated from the time by which the
//! bytes in flight have delayed a commit.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The most that a small flush has. All other sizes are multiples of it.
pub const SMALL_BYTES: u32 = 16 << 10;
/// The time for which a commit should at most wait behind other work.
const QUEUE_TIME: Duration = Duration::from_millis(10);
/// The same time for a disk that gets no commits. A longer queue keeps a fast disk busy.
const QUEUE_TIME_WITHOUT_COMMITS: Duration = Duration::from_millis(30);
/// A disk gets no commits if this many transfers have ended since the last one.
const TRANSFERS_WITHOUT_COMMITS: u32 = 256;
/// A disk whose limit is at its upper bound may have this many limits in flight, once
/// [`TRANSFERS_UNTIL_RELAXED`] transfers have ended since its last commit.
const RELAXED_LIMITS: u64 = 4;
const TRANSFERS_UNTIL_RELAXED: u32 = 32;
/// The bounds of the limit, and its first value: 1, 16 and 4 MiB.
const LIMIT_MIN: u64 = 64;
const LIMIT_MAX: u64 = 1024;
const LIMIT_AT_START: u64 = 256;
/// A cloud volume takes as long for an operation as for about 32 KiB.
const OPERATION: u64 = 2;
/// Fewer bytes than 256 KiB delay a commit too little to tell the device's throughput.
const MEASURABLE: u64 = 16;
/// Above 48 KiB, a second copy in the journal costs more than the operations of a flush of its own.
const JOURNALED_IF_SATURATED: u64 = 3;
/// The journal takes a flush of this size however busy the disk is.
pub const ALWAYS_JOURNALED_BYTES: u64 = JOURNALED_IF_SATURATED * SMALL_BYTES as u64;
/// Up to 128 KiB, the saved round trips are worth a second copy even on a busy disk.
const JOURNALED_IF_BUSY: u64 = 8;
const JOURNALED_MAX: u64 = 16;
/// A log's [`JournalCredit`] is at most 512 KiB.
const CREDIT_MAX: u32 = 32;
/// A disk is busy once the appends are this many limits ahead of a quarter of its throughput.
const EXCESS_LIMITS: u64 = 4;
/// The latency of an idle disk may grow by half, and by this, with each commit.
const LATENCY_STEP: Duration = Duration::from_micros(100);

/// A kind of work that shares the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    LargeFlush,
    ColdRead,
    WriteBack,
    Move,
    /// Compaction and the scrub.
    Compaction,
    Deletion,
}

const CLASSES: usize = Class::Deletion as usize + 1;

/// A transfer that may start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    pub(super) bytes: u64,
    charged_bytes: u64,
    /// The bytes in flight when it started, including its own.
    load_bytes: u64,
}

/// The state of a disk's budget at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub limit_bytes: u64,
    pub in_flight_bytes: u64,
    /// The bytes of the transfers that wait for their turn.
    pub waiting_bytes: u64,
    /// The time in which the device moves `limit_bytes`.
    queue_time: Duration,
    small_bytes: u64,
}

impl Load {
    /// Returns the least that a transfer is charged.
    pub fn operation_bytes(small_bytes: u32) -> u64 {
        OPERATION * u64::from(small_bytes)
    }

    /// Whether more bytes wait than the device moves in the time that a commit may be delayed.
    pub fn is_backlogged(&self) -> bool {
        self.waiting_bytes > self.limit_bytes
    }

    /// Returns the bytes that the device moves in `time`, or `None` if it is too fast to tell.
    pub fn bytes_in(&self, time: Duration) -> Option<u64> {
        let bytes = u128::from(self.limit_bytes) * time.as_micros() / self.queue_time.as_micros();
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        (self.limit_bytes < LIMIT_MAX * self.small_bytes).then_some(bytes)
    }

    /// Returns the largest flush that the journal ever takes.
    pub fn journaled_bytes_max(small_bytes: u32) -> u64 {
        JOURNALED_MAX * u64::from(small_bytes)
    }

    /// Returns the largest flush that a commit should take, if flushes of `due_bytes` wait for it.
    /// The journal saves round trips but writes the bytes twice, so it takes the larger flushes
    /// only while the disk has throughput to spare.
    pub fn journaled_bytes(&self, due_bytes: u64, appends: &AppendRate) -> u64 {
        if self.in_flight_bytes + self.waiting_bytes + due_bytes > self.limit_bytes {
            JOURNALED_IF_SATURATED * self.small_bytes
        } else if appends.excess_bytes > EXCESS_LIMITS * self.limit_bytes {
            JOURNALED_IF_BUSY * self.small_bytes
        } else {
            JOURNALED_MAX * self.small_bytes
        }
    }
}

/// Tells a steady load that keeps the disk busy, although little is ever queued, from a burst.
#[derive(Default)]
pub struct AppendRate {
    last: Option<(Instant, u64)>,
    /// The bytes by which the appends have lately exceeded a quarter of the device's throughput.
    excess_bytes: u64,
}

impl AppendRate {
    /// Notes that `total_bytes` have been appended to the disk's logs so far.
    pub fn note(&mut self, total_bytes: u64, now: Instant, load: &Load) {
        let Some((then, before_bytes)) = self.last.replace((now, total_bytes)) else {
            return;
        };
        let allowed_bytes = load.bytes_in(now.saturating_duration_since(then) / 4);
        self.excess_bytes = (self.excess_bytes + total_bytes.saturating_sub(before_bytes))
            .saturating_sub(allowed_bytes.unwrap_or(u64::MAX))
            .min(2 * EXCESS_LIMITS * load.limit_bytes);
    }
}

/// The bytes of one log that the journal takes although the disk is saturated. Small flushes earn
/// them. Without them, one delay would make a small producer's next flush large, and while that
/// waited behind bulk data, the flush after it would become large too.
#[derive(Default)]
pub struct JournalCredit(u32);

impl JournalCredit {
    /// Returns the largest flush of this log for a commit that takes `usual_bytes` of others.
    pub fn flush_bytes_max(&self, usual_bytes: u32, small_bytes: u32) -> u32 {
        usual_bytes.max(self.0.min(JOURNALED_MAX as u32 * small_bytes))
    }

    /// Notes a flush of `bytes` that such a commit has taken.
    pub fn note(&mut self, bytes: u32, usual_bytes: u32, small_bytes: u32) {
        if bytes > usual_bytes {
            self.0 = self.0.saturating_sub(bytes);
        } else if bytes <= JOURNALED_IF_SATURATED as u32 * small_bytes {
            self.0 = (self.0 + bytes).min(CREDIT_MAX * small_bytes);
        }
    }
}

/// The budget of bytes in flight. `W` identifies a transfer that waits.
pub(super) struct ByteBudget<W> {
    load: Load,
    /// The time of a commit on an idle disk, once there has been one.
    latency: Option<Duration>,
    transfers_since_commit: u32,
    queues: [VecDeque<(u64, W)>; CLASSES],
    /// The bytes that each class has been charged. The class with the fewest is next.
    served: [u64; CLASSES],
    /// The value of `served` at which the latest transfer started. A class that had no work resumes
    /// from it, and so has saved up no turns.
    turn: u64,
}

impl<W> ByteBudget<W> {
    pub(super) fn new(small_bytes: u32) -> ByteBudget<W> {
        let small_bytes = u64::from(small_bytes);
        ByteBudget {
            load: Load {
                limit_bytes: LIMIT_AT_START * small_bytes,
                in_flight_bytes: 0,
                waiting_bytes: 0,
                queue_time: QUEUE_TIME,
                small_bytes,
            },
            latency: None,
            transfers_since_commit: 0,
            queues: Default::default(),
            served: [0; CLASSES],
            turn: 0,
        }
    }

    pub(super) fn scale_to(&mut self, small_bytes: u32) {
        self.load.small_bytes = u64::from(small_bytes);
        self.load.limit_bytes = LIMIT_AT_START * self.load.small_bytes;
    }

    pub(super) fn load(&self) -> Load {
        self.load
    }

    /// Starts a transfer if none waits and there is room for it.
    pub(super) fn try_start(&mut self, class: Class, wanted_bytes: u64) -> Option<Grant> {
        let is_first = self.load.waiting_bytes == 0;
        let bytes = self.room_for(wanted_bytes, is_first).filter(|_| is_first)?;
        Some(self.start(class as usize, bytes))
    }

    /// Starts a whole transfer if none waits, and either there is no other or the limit is relaxed.
    pub(super) fn start_if_idle(&mut self, class: Class, bytes: u64) -> Option<Grant> {
        let load = &self.load;
        let has_room = match self.relaxed_bytes() {
            Some(relaxed_bytes) => load.in_flight_bytes + bytes <= relaxed_bytes,
            None => load.in_flight_bytes == 0,
        };
        let starts = has_room && load.waiting_bytes == 0 && bytes <= load.limit_bytes / 2;
        starts.then(|| self.start(class as usize, bytes))
    }

    /// Returns the bytes that may be in flight on a very fast disk that has no commits to protect.
    fn relaxed_bytes(&self) -> Option<u64> {
        let is_fast = self.load.limit_bytes == LIMIT_MAX * self.load.small_bytes;
        (is_fast && self.transfers_since_commit >= TRANSFERS_UNTIL_RELAXED)
            .then_some(RELAXED_LIMITS * self.load.limit_bytes)
    }

    pub(super) fn enqueue(&mut self, class: Class, wanted_bytes: u64, waiter: W) {
        let wanted_bytes = wanted_bytes.max(1);
        self.load.waiting_bytes += wanted_bytes;
        self.queues[class as usize].push_back((wanted_bytes, waiter));
    }

    /// Starts the transfer whose turn it is, if there is room for it.
    pub(super) fn start_next(&mut self) -> Option<(W, Grant)> {
        let waiting = (0..CLASSES).filter(|class| !self.queues[*class].is_empty());
        let class = waiting.min_by_key(|class| self.served[*class].max(self.turn))?;
        let wanted_bytes = self.queues[class].front()?.0;
        let bytes = self.room_for(wanted_bytes, wanted_bytes == self.load.waiting_bytes)?;
        let (_, waiter) = self.queues[class].pop_front()?;
        self.load.waiting_bytes -= wanted_bytes;
        Some((waiter, self.start(class, bytes)))
    }

    /// Returns the size with which a transfer can start now. Transfers that compete get at most
    /// half of the limit, so that the device works on one while the next is submitted.
    fn room_for(&self, wanted_bytes: u64, is_only_waiter: bool) -> Option<u64> {
        let load = &self.load;
        let is_alone = is_only_waiter && load.in_flight_bytes == 0;
        let bytes = wanted_bytes.min(load.limit_bytes / if is_alone { 1 } else { 2 });
        let charged_bytes = bytes.max(OPERATION * load.small_bytes);
        let room_bytes = self.relaxed_bytes().unwrap_or(load.limit_bytes);
        (load.in_flight_bytes + charged_bytes <= room_bytes).then_some(bytes)
    }

    fn start(&mut self, class: usize, bytes: u64) -> Grant {
        let charged_bytes = bytes.max(OPERATION * self.load.small_bytes);
        self.turn = self.turn.max(self.served[class]);
        self.served[class] = self.turn + charged_bytes;
        self.load.in_flight_bytes += charged_bytes;
        Grant {
            bytes,
            charged_bytes,
            load_bytes: self.load.in_flight_bytes,
        }
    }

    /// Ends a transfer. Its time can raise the limit, so that a fast disk is used fully although it
    /// gets no commits. It includes CPU time, so it lowers the limit only if it is far too long.
    pub(super) fn finish(&mut self, grant: Grant, took: Option<Duration>) {
        self.load.in_flight_bytes -= grant.charged_bytes;
        self.transfers_since_commit = self.transfers_since_commit.saturating_add(1);
        let latency = self.latency.unwrap_or(QUEUE_TIME);
        if let Some(delay) = took.map(|took| took.saturating_sub(latency))
            && let Some(limit_bytes) = self.estimate(grant.load_bytes, delay)
            && (limit_bytes > self.load.limit_bytes || delay > QUEUE_TIME_WITHOUT_COMMITS)
        {
            self.set_limit(limit_bytes);
        }
    }

    pub(super) fn note_commit(&mut self, ahead_bytes: u64, bytes: u64, took: Duration) {
        let was_idle = ahead_bytes == 0 && bytes <= OPERATION * self.load.small_bytes;
        let latency = match self.latency {
            Some(known) if was_idle => took.min(known + known / 2 + LATENCY_STEP),
            Some(known) => took.min(known),
            None => took,
        };
        self.latency = Some(latency);
        self.transfers_since_commit = 0;
        if let Some(limit_bytes) = self.estimate(ahead_bytes + bytes, took - latency) {
            self.set_limit(limit_bytes);
        }
    }

    fn set_limit(&mut self, limit_bytes: u64) {
        self.load.limit_bytes = limit_bytes;
        self.load.queue_time = self.queue_time();
    }

    fn queue_time(&self) -> Duration {
        if self.transfers_since_commit < TRANSFERS_WITHOUT_COMMITS {
            QUEUE_TIME
        } else {
            QUEUE_TIME_WITHOUT_COMMITS
        }
    }

    /// Returns the next limit, given that `bytes` in flight have caused this delay. It falls
    /// quickly and rises slowly, because a commit often finds a part of those bytes already
    /// written.
    fn estimate(&self, bytes: u64, delay: Duration) -> Option<u64> {
        let Load {
            limit_bytes,
            small_bytes,
            ..
        } = self.load;
        let moved = u128::from(bytes) * self.queue_time().as_micros() / delay.as_micros().max(1);
        let moved = u64::try_from(moved).unwrap_or(u64::MAX);
        let next = moved.clamp(limit_bytes / 4, limit_bytes + limit_bytes / 16);
        let next = next.clamp(LIMIT_MIN * small_bytes, LIMIT_MAX * small_bytes);
        (bytes >= MEASURABLE * small_bytes).then_some(next)
    }
}
