//! What a partition's replica decides, without a log, a lock or a clock: how far readers may see,
//! and when a flush is due.
//!
//! What this broker has is the flushed end for durability class `commit` and the log end for the
//! others. A leader's high watermark is there, or where its followers are (`insync.rs`); it never
//! goes back. A follower's is what its leader says, as far as it has that. Beside each offset the
//! machine keeps the number of bytes appended up to it since the start, so that an advance can be
//! told to waiting fetches in bytes. A change of the class takes effect with the next append;
//! whoever waits for a flush goes on waiting for it.

use std::time::{Duration, Instant};

use ottla_protocol::types::{LeaderEpoch, Offset};

use ottla_config::Durability;
use ottla_protocol::types::BrokerId;

use super::insync::{Assignment, InSync};

/// How long a flush waits that found no descriptor.
const POSTPONED: Duration = Duration::from_millis(200);
/// How long one waits that nobody waits for.
const PUT_OFF: Duration = Duration::from_millis(20);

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

/// What the caller has to arrange after an append.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FlushDue {
    /// Nothing new to arrange.
    #[default]
    No,
    /// Put the partition into the flush queue.
    Now,
    /// Put it there at this time.
    At(Instant),
}

/// Where the partition is with the flusher; it is in the queue at most once and flushed by at most
/// one thread.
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
    /// As the leader said last.
    told: Offset,
    /// Nobody sees what is below before its flush: it was appended in class `commit`, also when
    /// the class has changed since, or when `flush.messages` was reached.
    promised: Offset,
    phase: FlushPhase,
    timer_set: bool,
    /// Bytes appended before the last checkpoint began.
    checkpointed_bytes: u64,
}

impl PartitionState {
    /// `end` is flushed: whoever opens a log flushes what recovery found before serving it.
    pub fn new(policy: FlushPolicy, leader_epoch: LeaderEpoch, end: Offset) -> PartitionState {
        let alone = Assignment::alone(BrokerId(0), leader_epoch);
        PartitionState::assigned(policy, alone, end, end)
    }

    /// The same for one of several replicas, which knows that `committed` is on all in sync.
    pub fn assigned(
        policy: FlushPolicy,
        assignment: Assignment,
        end: Offset,
        committed: Offset,
    ) -> PartitionState {
        let leader_epoch = assignment.leader_epoch;
        let insync = InSync::new(assignment);
        let high_watermark = Position {
            offset: match insync.is_replicated() {
                true => committed.min(end),
                false => end,
            },
            bytes: 0,
        };
        let end = Position {
            offset: end,
            bytes: 0,
        };
        PartitionState {
            policy,
            insync,
            leader_epoch,
            epoch_start_offset: end.offset,
            log_end: end,
            flushed: end,
            high_watermark,
            told: Offset::ZERO,
            promised: end.offset,
            phase: FlushPhase::Idle,
            timer_set: false,
            checkpointed_bytes: 0,
        }
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// Where the current leadership began.
    pub fn epoch_start_offset(&self) -> Offset {
        self.epoch_start_offset
    }

    pub fn high_watermark(&self) -> Offset {
        debug_assert!(
            self.high_watermark.offset <= self.log_end.offset,
            "the high watermark is not above the log end: {self:?}"
        );
        self.high_watermark.offset
    }

    pub fn is_led_here(&self) -> bool {
        self.insync.assignment().is_led_here()
    }

    /// News of the metadata; older ones are passed over. Returns the bytes that became readable and
    /// whether another leadership began.
    pub fn assign(&mut self, assignment: Assignment, now: Instant) -> (u64, bool) {
        let known = self.insync.assignment();
        let order = (assignment.leader_epoch, assignment.partition_epoch);
        if order < (known.leader_epoch, known.partition_epoch) {
            return (0, false);
        }
        debug_assert!(
            assignment.leader_epoch >= self.leader_epoch,
            "the leader epoch never goes back"
        );
        let begins = assignment.leader_epoch > self.leader_epoch;
        if begins {
            self.leader_epoch = assignment.leader_epoch;
            self.epoch_start_offset = self.log_end.offset;
        }
        self.insync.assign(assignment, now);
        (self.maybe_increment_high_watermark(), begins)
    }

    /// The leader says that so much is committed.
    pub fn update_follower_high_watermark(&mut self, committed: Offset) {
        self.told = committed;
        let offset = committed.min(self.log_end.offset);
        if !self.is_led_here() && offset > self.high_watermark.offset {
            self.high_watermark.offset = offset;
        }
    }

    /// How many committed records of its leader a follower does not have yet.
    pub fn behind(&self) -> i64 {
        match self.is_led_here() {
            true => 0,
            false => (self.told.0 - self.log_end.offset.0).max(0),
        }
    }

    /// A follower may have moved: the bytes that became readable.
    pub fn followers_moved(&mut self) -> u64 {
        self.maybe_increment_high_watermark()
    }

    /// Data was written up to `log_end`. Returns the bytes that became readable and what to arrange
    /// about flushing.
    pub fn appended(&mut self, log_end: Offset, bytes: u64, now: Instant) -> (u64, FlushDue) {
        assert!(log_end > self.log_end.offset, "an append moves the log end");
        self.log_end = Position {
            offset: log_end,
            bytes: self.log_end.bytes + bytes,
        };
        self.insync.appended(self.log_end);
        // Kafka flushes such records before it answers for them, whatever it does with others.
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
        // A timer of the old policy may ring as well: it finds nothing to do, or flushes early.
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

    /// Somebody wants to know that everything is on the disk; true when the partition must be
    /// queued.
    pub fn hurry(&mut self) -> bool {
        self.flushed != self.log_end && self.want_flush()
    }

    pub fn flushed_position(&self) -> Position {
        self.flushed
    }

    pub fn flushed_to(&self) -> Offset {
        self.flushed.offset
    }

    /// Whether all that the log has below `end` is on the disk. The log may have been truncated
    /// since somebody began to wait for `end`.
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

    /// The timer of [`FlushDue::At`] rang; true when the partition must be queued.
    pub fn timer_rang(&mut self) -> bool {
        self.timer_set = false;
        self.flushed != self.log_end && self.want_flush()
    }

    /// The flusher took the partition from the queue.
    pub fn flush_begins(&mut self) -> Position {
        assert!(
            self.phase == FlushPhase::Queued,
            "only a queued partition is flushed"
        );
        self.phase = FlushPhase::Running;
        self.log_end
    }

    /// A flush up to `to` succeeded. Returns the bytes that became readable and what to arrange
    /// for what was appended meanwhile.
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

    /// A flush could not be tried. Returns what to arrange: the next append may want it sooner.
    pub fn flush_postponed(&mut self, now: Instant) -> FlushDue {
        self.phase = FlushPhase::Idle;
        self.timer_set = true;
        FlushDue::At(now + POSTPONED)
    }

    /// The caller was to queue the partition, and does not. Returns what to arrange instead.
    pub fn flush_put_off(&mut self, now: Instant) -> FlushDue {
        self.phase = FlushPhase::Idle;
        match std::mem::replace(&mut self.timer_set, true) {
            true => FlushDue::No,
            false => FlushDue::At(now + PUT_OFF),
        }
    }

    /// A checkpoint could not be tried: it is due again.
    pub fn checkpoint_postponed(&mut self) {
        self.checkpointed_bytes = 0;
    }

    /// Everything up to `to` is on the disk. Returns the bytes that became readable.
    pub fn synced(&mut self, to: Position) -> u64 {
        if to.offset > self.flushed.offset {
            self.flushed = to;
        }
        self.maybe_increment_high_watermark()
    }

    /// A checkpoint is taken; it covers the position returned.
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
            "only a follower truncates: a leader's high watermark never goes back"
        );
        let end = Position {
            offset: log_end,
            bytes: self.log_end.bytes,
        };
        self.log_end = end;
        self.flushed = Position {
            offset: self.flushed.offset.min(log_end),
            bytes: end.bytes,
        };
        self.promised = self.promised.min(log_end);
        self.insync.truncated(log_end);
        self.high_watermark = Position {
            offset: self.high_watermark.offset.min(log_end),
            bytes: end.bytes,
        };
    }

    /// The log was emptied and goes on at `offset`.
    pub fn restarted(&mut self, offset: Offset) {
        self.truncated(Offset::ZERO);
        let at = Position {
            offset,
            bytes: self.log_end.bytes,
        };
        (self.log_end, self.flushed, self.high_watermark) = (at, at, at);
    }

    /// What this replica keeps, by the rules of the topic's class.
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

    /// Moves the high watermark to where the rules allow it; returns the bytes it passed.
    fn maybe_increment_high_watermark(&mut self) -> u64 {
        if !self.is_led_here() {
            return 0;
        }
        let own = self.own();
        let target = self.insync.isr_high_watermark(own, self.high_watermark);
        if target.offset <= self.high_watermark.offset {
            return 0;
        }
        // How many bytes is not known exactly of what was there before this leadership.
        let bytes = target
            .bytes
            .saturating_sub(self.high_watermark.bytes)
            .max(1);
        self.high_watermark = target;
        assert!(
            self.high_watermark.offset <= self.log_end.offset,
            "only records in the log are committed"
        );
        bytes
    }
}

#[cfg(test)]
mod tests;
