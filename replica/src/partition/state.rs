//! A replica's state machine, without a log, lock or clock. It computes the high watermark and
//! decides when a flush is due.
//!
//! The replica's own position is the flushed offset in the durability class `commit`, and the log
//! end offset in the others. A leader's high watermark is the minimum of that position and those of
//! its in-sync followers (`insync.rs`), and never decreases. A follower's is the leader's, capped
//! at its own log end. Each offset is paired with the bytes appended up to it since startup, so
//! that an advance can be credited to delayed fetches in bytes. A change of the durability class
//! takes effect with the next append; requests that already wait for a flush keep waiting.

use std::time::{Duration, Instant};

use ottla_protocol::types::{LeaderEpoch, Offset};

use ottla_config::Durability;

use super::insync::{Assignment, InSync};

/// The retry delay for a flush that failed for lack of file descriptors.
const POSTPONED: Duration = Duration::from_millis(200);
/// The delay of a flush that no request is waiting for.
const DEFERRED: Duration = Duration::from_millis(20);

/// When appended data must reach the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlushPolicy {
    pub durability: Durability,
    /// Flush when this many records are unflushed.
    pub records_max: Option<u64>,
    /// Flush when the oldest unflushed record is this old.
    pub age_max: Option<Duration>,
}

/// A position in the log: an offset and the bytes appended before it since the partition was
/// opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub offset: Offset,
    pub bytes: u64,
}

impl Position {
    /// Returns the position at another offset with the same byte count.
    fn at(self, offset: Offset) -> Position {
        Position { offset, ..self }
    }
}

/// The flush that the caller must schedule after an append.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FlushDue {
    /// No new flush needs to be scheduled.
    #[default]
    No,
    /// Put the partition into the flush queue.
    Now,
    /// Put the partition into the flush queue at this time.
    At(Instant),
}

/// The partition's state in the flusher. It is queued at most once and flushed by at most one
/// thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FlushPhase {
    Idle,
    Queued,
    Running,
    /// More was appended while a flush ran.
    RunningAgain,
}

/// The replica state of a partition.
#[derive(Debug)]
pub struct PartitionState {
    policy: FlushPolicy,
    pub(super) insync: InSync,
    leader_epoch: LeaderEpoch,
    epoch_start_offset: Offset,
    log_end: Position,
    flushed: Position,
    high_watermark: Position,
    /// The high watermark that the leader last reported.
    leader_high_watermark: Offset,
    /// Records below this offset become visible only after their flush. They were appended in the
    /// class `commit`, even if the class has changed since, or when `flush.messages` was reached.
    promised: Offset,
    phase: FlushPhase,
    timer_set: bool,
    /// Bytes appended before the last checkpoint began.
    checkpointed_bytes: u64,
}

impl PartitionState {
    /// Creates the state for an assignment. `committed` is the offset up to which all in-sync
    /// replicas are known to have the records.
    pub fn new(
        policy: FlushPolicy,
        assignment: Assignment,
        end: Offset,
        committed: Offset,
    ) -> PartitionState {
        let leader_epoch = assignment.leader_epoch;
        let insync = InSync::new(assignment);
        let end = Position {
            offset: end,
            bytes: 0,
        };
        let high_watermark = if insync.is_replicated() {
            end.at(committed.min(end.offset))
        } else {
            end
        };
        PartitionState {
            policy,
            insync,
            leader_epoch,
            epoch_start_offset: end.offset,
            log_end: end,
            flushed: end,
            high_watermark,
            leader_high_watermark: Offset::ZERO,
            promised: end.offset,
            phase: FlushPhase::Idle,
            timer_set: false,
            checkpointed_bytes: 0,
        }
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// Returns the offset at which the current leader epoch began.
    pub fn epoch_start_offset(&self) -> Offset {
        self.epoch_start_offset
    }

    pub fn high_watermark(&self) -> Offset {
        debug_assert!(
            self.high_watermark.offset <= self.log_end.offset,
            "the high watermark must not be above the log end offset: {self:?}"
        );
        self.high_watermark.offset
    }

    pub fn is_led_here(&self) -> bool {
        self.insync.assignment().is_led_here()
    }

    /// Applies an assignment from the metadata, ignoring a stale one. Returns the bytes that became
    /// readable, and whether a new leader epoch began.
    pub fn assign(&mut self, assignment: Assignment, now: Instant) -> (u64, bool) {
        let known = self.insync.assignment();
        let order = (assignment.leader_epoch, assignment.partition_epoch);
        if order < (known.leader_epoch, known.partition_epoch) {
            return (0, false);
        }
        assert!(
            assignment.leader_epoch >= self.leader_epoch,
            "the leader epoch must not decrease"
        );
        let begins = assignment.leader_epoch > self.leader_epoch;
        if begins {
            self.leader_epoch = assignment.leader_epoch;
            self.epoch_start_offset = self.log_end.offset;
        }
        self.insync.assign(assignment, now);
        (self.maybe_increment_high_watermark(), begins)
    }

    /// Updates a follower's high watermark from the leader's.
    pub fn update_follower_high_watermark(&mut self, committed: Offset) {
        self.leader_high_watermark = committed;
        let offset = committed.min(self.log_end.offset);
        if !self.is_led_here() && offset > self.high_watermark.offset {
            self.high_watermark.offset = offset;
        }
    }

    /// Raises the high watermark to an offset that is known to be committed. Returns the bytes that
    /// became readable, of which only the existence is known.
    pub fn raise_high_watermark(&mut self, committed: Offset) -> u64 {
        let rises = committed > self.high_watermark.offset;
        if rises {
            self.high_watermark.offset = committed;
        }
        u64::from(rises)
    }

    /// How many committed records of its leader a follower does not have yet.
    pub fn behind(&self) -> i64 {
        if self.is_led_here() {
            0
        } else {
            (self.leader_high_watermark.0 - self.log_end.offset.0).max(0)
        }
    }

    /// Recomputes the high watermark after a change in follower state. Returns the bytes that
    /// became readable.
    pub fn followers_moved(&mut self) -> u64 {
        self.maybe_increment_high_watermark()
    }

    /// Records an append up to `log_end`. Returns the bytes that became readable and the flush to
    /// schedule.
    pub fn appended(&mut self, log_end: Offset, bytes: u64, now: Instant) -> (u64, FlushDue) {
        assert!(
            log_end > self.log_end.offset,
            "an append must advance the log end offset"
        );
        self.log_end = Position {
            offset: log_end,
            bytes: self.log_end.bytes + bytes,
        };
        self.insync.appended(self.log_end);
        // When `flush.messages` is reached, Kafka flushes before it acknowledges, regardless of
        // other settings.
        if self.is_due_by_count() {
            self.promised = log_end;
        }
        (self.maybe_increment_high_watermark(), self.flush_due(now))
    }

    fn is_due_by_count(&self) -> bool {
        let unflushed = self.log_end.offset - self.flushed.offset;
        self.policy
            .records_max
            .is_some_and(|max| unflushed as u64 >= max)
    }

    /// The position a flush that starts now will reach.
    pub fn log_end(&self) -> Position {
        self.log_end
    }

    pub fn set_policy(&mut self, policy: FlushPolicy, now: Instant) -> (u64, FlushDue) {
        let commit = |policy: &FlushPolicy| policy.durability == Durability::Commit;
        if commit(&self.policy) && !commit(&policy) {
            self.promised = self.log_end.offset;
        }
        // A timer of the old policy may still fire. It then finds nothing to do, or flushes early.
        self.timer_set &= self.policy.age_max == policy.age_max;
        self.policy = policy;
        let due = if self.flushed == self.log_end {
            FlushDue::No
        } else {
            self.flush_due(now)
        };
        (self.maybe_increment_high_watermark(), due)
    }

    fn flush_due(&mut self, now: Instant) -> FlushDue {
        if self.policy.durability == Durability::Commit || self.is_due_by_count() {
            return if self.want_flush() {
                FlushDue::Now
            } else {
                FlushDue::No
            };
        }
        match self.policy.age_max {
            Some(age) if !self.timer_set && self.phase == FlushPhase::Idle => {
                self.timer_set = true;
                FlushDue::At(now + age)
            }
            _ => FlushDue::No,
        }
    }

    /// Requests an immediate flush of all unflushed data. Returns true if the caller must queue the
    /// partition.
    pub fn hurry(&mut self) -> bool {
        self.flushed != self.log_end && self.want_flush()
    }

    pub fn flushed_position(&self) -> Position {
        self.flushed
    }

    /// Returns the bytes appended since the last flush or truncation.
    pub fn unflushed_bytes(&self) -> u64 {
        self.log_end.bytes.saturating_sub(self.flushed.bytes)
    }

    pub fn flushed_to(&self) -> Offset {
        self.flushed.offset
    }

    /// Whether all records below `end` are flushed. The log may have been truncated since the
    /// caller began to wait for `end`.
    pub fn is_flushed(&self, end: Offset) -> bool {
        self.flushed.offset >= end.min(self.log_end.offset)
    }

    pub fn durability(&self) -> Durability {
        self.policy.durability
    }

    /// True when the caller must put the partition into the flush queue.
    fn want_flush(&mut self) -> bool {
        let (phase, push) = match self.phase {
            FlushPhase::Idle => (FlushPhase::Queued, true),
            FlushPhase::Queued => (FlushPhase::Queued, false),
            FlushPhase::Running | FlushPhase::RunningAgain => (FlushPhase::RunningAgain, false),
        };
        self.phase = phase;
        push
    }

    /// Handles the expiry of a [`FlushDue::At`] timer. Returns true if the caller must queue the
    /// partition.
    pub fn on_timer(&mut self) -> bool {
        self.timer_set = false;
        self.hurry()
    }

    /// Starts the flush of a queued partition. Returns the position that it will reach.
    pub fn flush_begins(&mut self) -> Position {
        assert!(
            self.phase == FlushPhase::Queued,
            "a partition must be queued before it is flushed"
        );
        self.phase = FlushPhase::Running;
        self.log_end
    }

    /// Returns the position that the running flush reaches if it covers all appends so far.
    pub fn flush_extends(&self) -> Position {
        self.log_end
    }

    /// Records a successful flush up to `to`. Returns the bytes that became readable, and the flush
    /// to schedule for later appends.
    pub fn flushed(&mut self, to: Position, now: Instant) -> (u64, FlushDue) {
        let readable = self.synced(to);
        let behind = self.flushed != self.log_end;
        let again = self.phase == FlushPhase::RunningAgain && behind;
        self.phase = FlushPhase::Idle;
        let due = match (again, behind) {
            (true, _) => {
                self.phase = FlushPhase::Queued;
                FlushDue::Now
            }
            (false, true) => self.flush_due(now),
            (false, false) => FlushDue::No,
        };
        (readable, due)
    }

    /// Records that a flush could not be attempted, and returns the retry to schedule. The next
    /// append may request a flush sooner.
    pub fn flush_postponed(&mut self, now: Instant) -> FlushDue {
        self.phase = FlushPhase::Idle;
        self.timer_set = true;
        FlushDue::At(now + POSTPONED)
    }

    /// Defers a flush that the caller was supposed to queue. Returns the timer to schedule instead.
    pub fn flush_deferred(&mut self, now: Instant) -> FlushDue {
        self.phase = FlushPhase::Idle;
        if std::mem::replace(&mut self.timer_set, true) {
            FlushDue::No
        } else {
            FlushDue::At(now + DEFERRED)
        }
    }

    /// Records that a checkpoint could not be attempted, which makes it due again.
    pub fn checkpoint_postponed(&mut self) {
        self.checkpointed_bytes = 0;
    }

    /// Records that everything up to `to` is on disk. Returns the bytes that became readable.
    pub fn synced(&mut self, to: Position) -> u64 {
        if to.offset > self.flushed.offset {
            self.flushed = to;
        }
        self.maybe_increment_high_watermark()
    }

    /// Starts a checkpoint, and returns the position that it covers.
    pub fn checkpoint_begins(&mut self) -> Position {
        self.checkpointed_bytes = self.log_end.bytes;
        self.log_end
    }

    /// Bytes appended since the last checkpoint.
    pub fn unchecked_bytes(&self) -> u64 {
        self.log_end.bytes - self.checkpointed_bytes
    }

    /// The log was truncated to `log_end`. A leader must have resigned before.
    pub fn truncated(&mut self, log_end: Offset) {
        debug_assert!(
            !self.is_led_here(),
            "only a follower may truncate, because a leader's high watermark must not decrease"
        );
        self.end_at(log_end);
    }

    /// Like `truncated`, for any replica at the start of a leader epoch.
    pub fn truncated_before_epoch(&mut self, log_end: Offset) {
        self.end_at(log_end);
        self.epoch_start_offset = log_end;
    }

    fn end_at(&mut self, log_end: Offset) {
        let end = self.log_end.at(log_end);
        self.log_end = end;
        self.flushed = end.at(self.flushed.offset.min(log_end));
        self.promised = self.promised.min(log_end);
        self.insync.truncated(log_end);
        self.high_watermark = end.at(self.high_watermark.offset.min(log_end));
    }

    /// Records that the log was truncated fully and restarts at `offset`.
    pub fn restarted(&mut self, offset: Offset) {
        self.truncated(Offset::ZERO);
        self.start_at(offset);
    }

    /// Like `restarted`, for a leader that has served nothing in its epoch.
    pub fn restarted_as_leader(&mut self, offset: Offset) {
        self.end_at(Offset::ZERO);
        self.start_at(offset);
        self.epoch_start_offset = offset;
    }

    fn start_at(&mut self, offset: Offset) {
        let at = self.log_end.at(offset);
        self.log_end = at;
        self.flushed = at;
        self.high_watermark = at;
    }

    /// Returns the position up to which this replica has stored records as the durability class
    /// requires.
    fn own(&self) -> Position {
        match self.policy.durability {
            Durability::Commit => self.flushed,
            _ if self.flushed.offset < self.promised => self.flushed,
            Durability::Interval | Durability::Memory => self.log_end,
        }
    }

    pub fn kept_here(&self) -> Offset {
        self.own().offset
    }

    /// Advances the leader's high watermark as far as the ISR allows. Returns the bytes that became
    /// readable.
    fn maybe_increment_high_watermark(&mut self) -> u64 {
        if !self.is_led_here() {
            return 0;
        }
        let own = self.own();
        let target = self.insync.isr_high_watermark(own, self.high_watermark);
        if target.offset <= self.high_watermark.offset {
            return 0;
        }
        // The exact size of records from before this leader epoch is unknown, so report at least
        // one byte.
        let bytes = target
            .bytes
            .saturating_sub(self.high_watermark.bytes)
            .max(1);
        self.high_watermark = target;
        assert!(
            self.high_watermark.offset <= self.log_end.offset,
            "the high watermark must not be above the log end offset"
        );
        bytes
    }
}

#[cfg(test)]
mod tests;
