//! The leader's tracking of its followers: their log end offsets, ISR shrinking and expansion, and
//! the resulting high watermark.
//!
//! A follower names the offset below which it has all records (in the durability class `commit`, on
//! disk) in its fetches, or in the reports of its stream. The high watermark is the minimum over
//! the *maximal* ISR: the members in the metadata plus those that are proposed. It does not advance
//! while the ISR is smaller than `min.insync.replicas`. A partition with a single replica has no
//! followers to wait for.
//!
//! A follower leaves the ISR when it has lagged for `replica.lag.time.max.ms`. It leaves earlier
//! only if it is *stalled* and the others are enough to commit the writes that wait for it. A gap
//! in its fetches does not show a stall, because a busy link causes that too. It must also have
//! withdrawn the partition from its session, or be unresponsive to the voters.
//!
//! The fetches of a follower at the log end do not visit the partition, which reads their times
//! from the clock of the follower's session (`replica/src/partition/fetch_clock.rs`).
//!
//! Delayed fetches are credited in bytes, so the ends of the batches above the high watermark are
//! kept as both offset and byte position. If there are very many, only some are kept, which merely
//! wakes a delayed fetch a little early or late.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::command::IsrChange;
use ottla_controller::record::{BrokerEpoch, DeletedRecords, LogTruncation, PartitionEpoch};
use ottla_controller::tier::TierState;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId};
use ottla_storage::lazy::{Empty, Lazy};

use super::fetch_clock::{FetchClock, FetchTimes, SILENCE};
use super::state::Position;
use crate::trust::Trust;

const ENDS_MAX: usize = 4_096;

/// A partition's leader, ISR and replicas from the metadata, as seen by one of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    pub me: BrokerId,
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    pub replicas: Arc<[BrokerId]>,
    /// How many of `replicas` do not count when `min.insync.replicas` is capped at their number,
    /// because a move is adding them.
    pub uncounted: usize,
    /// It shares the allocation of `replicas` if the lists are equal.
    pub isr: Arc<[BrokerId]>,
    /// The eligible leader replicas, which have all committed records. While there are any, the
    /// high watermark does not advance.
    pub elr: Vec<BrokerId>,
    /// A replica whose log is not proven current must not lead, because its followers would have to
    /// truncate the records it lacks.
    pub trust: Trust,
    /// The state of the remote tier. It arrives with the role, so that no leader appends before it
    /// has compared its log with the tier. The partition takes it out of the assignment.
    pub tier: Option<Arc<TierState>>,
    /// What DeleteRecords has removed. It also arrives with the role, so that no leader serves
    /// records whose deletion it has missed.
    pub deleted_records: Option<Box<DeletedRecords>>,
    /// What a failback has removed from the end of the log.
    pub truncation: Option<Box<LogTruncation>>,
}

impl Assignment {
    pub fn is_led_here(&self) -> bool {
        self.leader == self.me && self.trust == Trust::Proven
    }

    /// Whether the metadata relies on this replica more than the trust in its log justifies.
    pub fn is_doubted(&self) -> bool {
        match self.trust {
            Trust::Proven => false,
            Trust::Unproven => self.leader == self.me,
            Trust::Suspect => self.is_relied_on(),
        }
    }

    /// Whether this log must be proven current: the partition is replicated and this replica is in
    /// the ISR or ELR.
    pub fn needs_proof(&self) -> bool {
        self.replicas.len() > 1 && (self.isr.contains(&self.me) || self.elr.contains(&self.me))
    }

    /// Returns the trust in this replica after the assignment changes to `next`.
    fn trust_in(&self, next: &Assignment) -> Trust {
        let was_compared = self.isr.is_empty() && !next.isr.is_empty();
        // An election can also add this replica to the ISR. Only an ISR expansion by another leader
        // proves its log.
        let is_followed = ![self.me, BrokerId::NONE].contains(&next.leader);
        let has_caught_up =
            is_followed && !self.isr.contains(&self.me) && next.isr.contains(&self.me);
        if was_compared || has_caught_up || !next.needs_proof() {
            Trust::Proven
        } else {
            self.trust
        }
    }

    /// Whether the controller could elect this replica without comparing logs.
    pub fn is_relied_on(&self) -> bool {
        let is_eligible = !self.isr.is_empty() && self.elr.contains(&self.me);
        self.replicas.len() > 1 && (is_eligible || self.isr.contains(&self.me))
    }
}

/// What one check of the ISRs knows, besides the state of each partition.
#[derive(Debug, Clone)]
pub struct IsrCheck {
    pub now: Instant,
    /// The broker epochs of the live brokers.
    pub registrations: BTreeMap<BrokerId, BrokerEpoch>,
    /// `replica.lag.time.max.ms`.
    pub lag_max: Duration,
    /// The brokers that the voters do not hear, or that can write to no disk.
    pub unresponsive: BTreeSet<BrokerId>,
    /// False just after a pause of this broker, when fetches may still wait in its sockets.
    pub may_shrink: bool,
}

/// A follower is not considered stalled before it has been silent for this long.
pub const FOLLOWER_STALL: Duration = Duration::from_secs(2);
/// How long a leader waits for a responsive follower's first fetch, and for the controller to
/// clear the ELR.
const RESPONSE_WAIT: Duration = Duration::from_secs(9);

/// Compaction waits for a follower that has made progress within this time. It must exceed
/// `COPY_PAUSE_MAX` in `fetcher.rs`, the time for which followers rely on this.
const COPY_HOLD: Duration = Duration::from_secs(15);

/// The state of a follower, as derived from its fetches.
#[derive(Debug)]
struct FollowerState {
    /// The broker epoch in its fetches.
    epoch: BrokerEpoch,
    /// The offset that it is credited with.
    end: Offset,
    /// The times of the fetches that have visited this partition; see [`FollowerState::times`].
    visited: FetchTimes,
    /// The clock of its fetch session. It is set only while `end` is the leader's log end offset.
    clock: Option<Arc<FetchClock>>,
    /// The time of its first fetch at `end`.
    moved_at: Instant,
    /// The last time at which a visit found it caught up with the leader's log end.
    found_caught_up_at: Instant,
    /// The leader's log end offset at the follower's last fetch.
    leader_end_at_fetch: Offset,
    /// The time of that fetch. A stream keeps both until the follower has reached that offset,
    /// because under load each of its reports is several requests behind the log end.
    leader_end_seen_at: Instant,
    /// The last time at which a stream reached that offset. Its lag counts from then, because
    /// `found_caught_up_at` would make it up to twice the real one.
    reached_at: Option<Instant>,
    /// Whether it has removed the partition from its session since its last fetch.
    has_withdrawn: bool,
}

impl FollowerState {
    /// Returns the times of its fetches, including those that had no need to visit this partition.
    fn times(&self) -> FetchTimes {
        let of_session = self.clock.as_ref().map(|clock| clock.times());
        let later = of_session.filter(|times| times.fetched_at > self.visited.fetched_at);
        later.unwrap_or(self.visited)
    }

    /// Returns the last time at which it was caught up with the leader's log end.
    fn caught_up_at(&self) -> Instant {
        match self.clock {
            Some(_) => self.times().fetched_at,
            None => self.found_caught_up_at,
        }
    }

    /// Keeps what the session's clock has proved so far, and stops using the clock.
    fn detach_clock(&mut self) {
        if self.clock.is_some() {
            self.visited = self.times();
            self.found_caught_up_at = self.visited.fetched_at;
            self.clock = None;
        }
    }
}

/// The part of [`InSync`] that a partition with a single replica does not use.
#[derive(Debug, Default)]
struct LeaderState {
    /// The ISR that was proposed to the controller and is not yet confirmed.
    proposed: Option<Vec<BrokerId>>,
    /// The pending proposal, if its response was lost and it must be sent again.
    unanswered: Option<IsrChange>,
    followers: BTreeMap<BrokerId, FollowerState>,
    /// The followers' log start offsets. An offset of 0 is recorded only if followers serve
    /// consumers.
    log_starts: BTreeMap<BrokerId, Offset>,
    /// The end positions of the batches above the high watermark.
    ends: VecDeque<Position>,
    /// The time since which this leader has been trying to have the ELR cleared.
    clearing_elr_since: Option<Instant>,
}

impl Empty for LeaderState {
    const EMPTY: &'static Self = &LeaderState {
        proposed: None,
        unanswered: None,
        followers: BTreeMap::new(),
        log_starts: BTreeMap::new(),
        ends: VecDeque::new(),
        clearing_elr_since: None,
    };
}

#[derive(Debug)]
pub(super) struct InSync {
    assignment: Assignment,
    leader: Lazy<LeaderState>,
    min_isr: usize,
    led_since: Option<Instant>,
    /// Whether the controller has kept the ELR for so long that writes no longer wait for it.
    is_elr_overdue: bool,
    /// Whether this leader has accepted a write in this epoch that does not wait for the followers.
    pub(super) has_acknowledged_alone: bool,
}

impl InSync {
    pub(super) fn new(assignment: Assignment) -> InSync {
        InSync {
            assignment,
            leader: Lazy::default(),
            min_isr: 1,
            led_since: None,
            is_elr_overdue: false,
            has_acknowledged_alone: false,
        }
    }

    pub(super) fn assignment(&self) -> &Assignment {
        &self.assignment
    }

    /// Marks this replica as suspect, because a follower has shown that it lacks committed records.
    pub(super) fn distrust(&mut self) {
        self.assignment.trust = Trust::Suspect;
    }

    /// Returns the lowest fetch offset of the followers outside the ISR that are catching up.
    pub(super) fn copied_to(&self, now: Instant) -> Option<Offset> {
        let is_copying = |(id, known): &(&BrokerId, &FollowerState)| {
            !self.assignment.isr.contains(id) && now < known.moved_at + COPY_HOLD
        };
        let copying = self.leader.followers.iter().filter(is_copying);
        copying.map(|(_, known)| known.end).min()
    }

    pub(super) fn is_replicated(&self) -> bool {
        self.assignment.replicas.len() > 1
    }

    /// Sets `min.insync.replicas`.
    pub(super) fn set_min_isr(&mut self, wanted: usize) {
        self.min_isr = wanted;
    }

    /// Whether the ISR is large enough for a write with `acks=all`. If there is an ELR all the
    /// same, the write waits until the controller has cleared it at this leader's request.
    pub(super) fn is_enough(&self) -> bool {
        self.has_min_isr() && !self.is_elr_overdue
    }

    /// Whether the high watermark is stuck until the controller removes a silent or lagging
    /// follower.
    pub(super) fn waits_for_controller(&self, now: Instant) -> bool {
        let proposed = self.leader.proposed.as_ref();
        self.assignment.isr.iter().any(|id| {
            proposed.is_some_and(|proposed| !proposed.contains(id))
                || self.silence_of(*id, now) >= FOLLOWER_STALL
        })
    }

    /// Returns `min.insync.replicas`, capped at the number of replicas.
    fn min_isr(&self) -> usize {
        let cap = self.assignment.replicas.len() - self.assignment.uncounted;
        self.min_isr.min(cap)
    }

    fn has_min_isr(&self) -> bool {
        self.assignment.isr.len() >= self.min_isr()
    }

    /// Applies a new assignment from the metadata. Follower state from an earlier leader epoch is
    /// discarded.
    pub(super) fn assign(&mut self, mut assignment: Assignment, now: Instant) {
        assignment.trust = self.assignment.trust_in(&assignment);
        if assignment.leader_epoch != self.assignment.leader_epoch {
            if let Some(leader) = self.leader.allocated() {
                leader.followers.clear();
            }
            self.has_acknowledged_alone = false;
            self.led_since = Some(now);
        }
        if assignment.partition_epoch != self.assignment.partition_epoch
            && let Some(leader) = self.leader.allocated()
        {
            leader.proposed = None;
            leader.unanswered = None;
        }
        if assignment.elr.is_empty() || !assignment.is_led_here() {
            if let Some(leader) = self.leader.allocated() {
                leader.clearing_elr_since = None;
            }
            self.is_elr_overdue = false;
        }
        self.assignment = assignment;
    }

    /// Records the end position of an appended batch.
    pub(super) fn appended(&mut self, end: Position) {
        self.detach_clocks();
        if !self.is_replicated() {
            return;
        }
        self.leader.ends.push_back(end);
        if self.leader.ends.len() > ENDS_MAX {
            let mut at = 0;
            self.leader.ends.retain(|_| {
                at += 1;
                at % 2 == 0
            });
        }
    }

    pub(super) fn truncated(&mut self, end: Offset) {
        self.detach_clocks();
        self.leader.ends.retain(|known| known.offset <= end);
    }

    /// Returns the high watermark that the maximal ISR allows, given the leader's own position
    /// `own`. It is never below `now`, the current one.
    pub(super) fn isr_high_watermark(&mut self, own: Position, now: Position) -> Position {
        if !self.is_replicated() {
            return own;
        }
        if !self.has_min_isr() || !self.assignment.elr.is_empty() {
            return now;
        }
        let mut least = own.offset;
        let proposed = self.leader.proposed.iter().flatten();
        for id in self.assignment.isr.iter().chain(proposed) {
            if *id != self.assignment.me {
                let follower = self.leader.followers.get(id);
                least = least.min(follower.map_or(Offset::ZERO, |follower| follower.end));
            }
        }
        if least <= now.offset {
            return now;
        }
        if least == own.offset {
            self.leader.ends.retain(|end| end.offset > own.offset);
            return own;
        }
        let mut bytes = now.bytes;
        while let Some(end) = self.leader.ends.pop_front_if(|end| end.offset <= least) {
            bytes = bytes.max(end.bytes);
        }
        Position {
            offset: least,
            bytes,
        }
    }

    /// Updates a follower's state from a fetch at offset `end`.
    pub(super) fn update_follower_state(
        &mut self,
        follower: &super::Follower,
        end: Offset,
        log_end: Offset,
    ) {
        let id = follower.id;
        let epoch = follower.epoch;
        let now = follower.asked_at;
        if id == self.assignment.me || !self.assignment.replicas.contains(&id) {
            return;
        }
        let known = self.leader.followers.get_mut(&id);
        let Some(known) = known.filter(|known| known.epoch == epoch) else {
            let behind_since = self.led_since.filter(|_| end < log_end);
            let first = FollowerState {
                epoch,
                end,
                visited: FetchTimes::first(now),
                clock: None,
                moved_at: now,
                found_caught_up_at: behind_since.unwrap_or(now),
                leader_end_at_fetch: log_end,
                leader_end_seen_at: now,
                reached_at: None,
                has_withdrawn: false,
            };
            self.leader.followers.insert(id, first);
            return;
        };
        if end != known.end {
            known.detach_clock();
            known.end = end;
            known.moved_at = now;
        }
        let before = known.times();
        let is_stream = follower.progress != super::Progress::FetchOffset;
        let has_reached = end >= known.leader_end_at_fetch;
        if end >= log_end {
            known.found_caught_up_at = now;
        } else if has_reached {
            // The follower has reached the leader's log end as of an earlier fetch.
            let seen_at = if is_stream {
                known.leader_end_seen_at
            } else {
                before.fetched_at
            };
            known.found_caught_up_at = known.found_caught_up_at.max(seen_at);
        }
        if is_stream && has_reached {
            known.reached_at = Some(now);
        }
        // A request from before the withdrawal may be read again after it.
        known.has_withdrawn &= now <= before.fetched_at;
        known.visited = before.next(now);
        if has_reached || end >= log_end || !is_stream {
            known.leader_end_at_fetch = log_end;
            known.leader_end_seen_at = now;
        }
    }

    /// Records that a follower has removed the partition from its fetch session.
    pub(super) fn note_withdrawal(&mut self, follower: BrokerId) {
        let leader = self.leader.allocated();
        if let Some(known) = leader.and_then(|leader| leader.followers.get_mut(&follower)) {
            known.has_withdrawn = true;
        }
    }

    /// Returns the offset with which the follower is credited.
    pub(super) fn end_of(&self, follower: BrokerId) -> Option<Offset> {
        self.leader.followers.get(&follower).map(|known| known.end)
    }

    /// Returns the clock of the session whose requests count as the follower's fetches.
    pub(super) fn clock_of(&self, follower: BrokerId) -> Option<&Arc<FetchClock>> {
        self.leader.followers.get(&follower)?.clock.as_ref()
    }

    /// Starts to use the clock of a follower's session. Returns false unless the follower is in the
    /// ISR and at `log_end`. A follower outside the ISR must keep visiting, so that it can join.
    pub(super) fn attach_clock(
        &mut self,
        follower: &super::Follower,
        clock: &Arc<FetchClock>,
        log_end: Offset,
    ) -> bool {
        let Some(known) = self.leader.followers.get_mut(&follower.id) else {
            return false;
        };
        // A new session does not know of the silence that came before it.
        let is_idle = self.assignment.isr.contains(&follower.id)
            && known.epoch == follower.epoch
            && known.end == log_end
            && known.leader_end_at_fetch == log_end
            && clock.times().has_doubts_of(&known.times());
        if is_idle {
            known.detach_clock();
            known.clock = Some(Arc::clone(clock));
        }
        is_idle
    }

    /// Stops using this clock for the follower. Another session's clock stays.
    pub(super) fn detach_clock(&mut self, follower: BrokerId, clock: &Arc<FetchClock>) {
        if let Some(known) = self.leader.followers.get_mut(&follower)
            && known
                .clock
                .as_ref()
                .is_some_and(|its| Arc::ptr_eq(its, clock))
        {
            known.detach_clock();
        }
    }

    /// Stops using all clocks, because the log end offset has changed.
    fn detach_clocks(&mut self) {
        if let Some(leader) = self.leader.allocated() {
            for known in leader.followers.values_mut() {
                known.detach_clock();
            }
        }
    }

    /// Whether [`InSync::maybe_shrink_or_expand_isr`] may have something to do although no follower
    /// joins the ISR and no session falls silent.
    pub(super) fn needs_check(&self) -> bool {
        let is_idle = |id: &BrokerId| self.clock_of(*id).is_some_and(|clock| !clock.is_silent());
        let may_clear_elr = !self.assignment.elr.is_empty() && self.has_min_isr();
        self.leader.proposed.is_some()
            || self.leader.unanswered.is_some()
            || (self.assignment.is_led_here()
                && (may_clear_elr || !self.in_sync_followers().all(is_idle)))
    }

    /// Whether the ISR can be expanded with this follower: it has reached both the high watermark
    /// and `began`, the start offset of the leader epoch.
    pub(super) fn can_expand_isr(
        &self,
        id: BrokerId,
        high_watermark: Offset,
        began: Offset,
    ) -> bool {
        let assignment = &self.assignment;
        let follower = self.leader.followers.get(&id);
        self.leader.proposed.is_none()
            && assignment.replicas.contains(&id)
            && !assignment.isr.contains(&id)
            && follower.is_some_and(|known| known.end >= high_watermark.max(began))
    }

    /// Returns an ISR change that shrinks the ISR by lagging followers and expands it by those that
    /// have caught up. Returns `None` if no change is needed or one is already in flight. `own` is
    /// the leader's own position.
    pub(super) fn maybe_shrink_or_expand_isr(
        &mut self,
        key: (TopicId, i32),
        high_watermark: Offset,
        began: Offset,
        own: Offset,
        check: &IsrCheck,
    ) -> Option<IsrChange> {
        let IsrCheck {
            now, registrations, ..
        } = check;
        if self.assignment.is_led_here() && !self.assignment.elr.is_empty() && self.has_min_isr() {
            let since = *self.leader.clearing_elr_since.get_or_insert(*now);
            self.is_elr_overdue = *now >= since + RESPONSE_WAIT;
        }
        if self.leader.proposed.is_some() || !self.assignment.is_led_here() || !self.is_replicated()
        {
            return self.leader.allocated()?.unanswered.take();
        }
        // A partition that was created or opened in this leader epoch has not seen it begin.
        self.led_since.get_or_insert(*now);
        let Assignment {
            me, isr, replicas, ..
        } = &self.assignment;
        debug_assert!(
            isr.contains(me),
            "the leader {me} must be in its ISR {isr:?}"
        );
        debug_assert!(
            isr.iter().all(|id| replicas.contains(id)),
            "the ISR {isr:?} must be a subset of the replicas {replicas:?}"
        );
        let is_in = |id: &BrokerId| self.assignment.isr.contains(id);
        let joins = |id: &BrokerId| {
            // On an idle partition a follower that has stopped fetching still looks caught up, so
            // require a recent fetch.
            let is_fetching = |known: &FollowerState| {
                Some(&known.epoch) == registrations.get(id)
                    && self.silence_of(*id, *now) < check.lag_max
                    && !self.is_stalled(*id, check)
            };
            self.can_expand_isr(*id, high_watermark, began)
                && self.leader.followers.get(id).is_some_and(is_fetching)
        };
        let replicas = self.assignment.replicas.iter().copied();
        let mut isr: Vec<BrokerId> = replicas
            .filter(|id| (is_in(id) && !self.is_lagging(*id, check)) || joins(id))
            .collect();
        self.remove_stalled(&mut isr, high_watermark, own, check);
        debug_assert!(
            isr.contains(me),
            "a leader must not propose to remove itself from the ISR"
        );
        if self.is_settled(&isr) {
            return None;
        }
        // For members that have not fetched yet, use the broker epoch of their registration.
        let epoch = |id: &BrokerId| {
            let fetches = self.leader.followers.get(id).map(|known| known.epoch);
            fetches.or_else(|| registrations.get(id).copied())
        };
        let named: Option<Vec<_>> = isr.iter().map(|id| Some((*id, epoch(id)?))).collect();
        let change = IsrChange {
            topic_id: key.0,
            partition: key.1,
            leader_epoch: self.assignment.leader_epoch,
            partition_epoch: self.assignment.partition_epoch,
            isr: named?,
        };
        self.leader.proposed = Some(isr);
        Some(change)
    }

    /// Returns the time since a replica's last fetch, or since the start of the leader epoch.
    fn silence_of(&self, id: BrokerId, now: Instant) -> Duration {
        let known = self.leader.followers.get(&id);
        let since = known
            .map(|known| known.times().fetched_at)
            .or(self.led_since);
        let since = since.filter(|_| id != self.assignment.me);
        since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    fn is_lagging(&self, id: BrokerId, check: &IsrCheck) -> bool {
        let lag = match self.leader.followers.get(&id) {
            Some(known) => {
                let since = known.caught_up_at();
                let since = known.reached_at.map_or(since, |reached| reached.max(since));
                check.now.saturating_duration_since(since)
            }
            None => self.silence_of(id, check.now),
        };
        check.may_shrink && lag >= check.lag_max
    }

    fn is_stalled(&self, id: BrokerId, check: &IsrCheck) -> bool {
        let silence = self.silence_of(id, check.now);
        let has_stopped = match self.leader.followers.get(&id) {
            Some(known) => known.has_withdrawn,
            None => silence >= RESPONSE_WAIT,
        };
        silence >= FOLLOWER_STALL && (has_stopped || check.unresponsive.contains(&id))
    }

    /// Removes the stalled followers that hold up the high watermark, if it then advances.
    fn remove_stalled(
        &self,
        isr: &mut Vec<BrokerId>,
        high_watermark: Offset,
        own: Offset,
        check: &IsrCheck,
    ) {
        let end_of = |id: BrokerId| match self.end_of(id) {
            _ if id == self.assignment.me => own,
            end => end.unwrap_or(Offset::ZERO),
        };
        let others = isr.iter().filter(|id| !self.is_stalled(**id, check));
        let reachable = others.clone().map(|id| end_of(*id)).min().unwrap_or(own);
        if check.may_shrink && others.count() >= self.min_isr() && reachable > high_watermark {
            isr.retain(|id| end_of(*id) >= reachable);
        }
    }

    /// Whether proposing `isr` is unnecessary. An unchanged ISR is still proposed if the ELR can be
    /// cleared, as after a restart of a follower or after `min.insync.replicas` was lowered.
    fn is_settled(&self, isr: &[BrokerId]) -> bool {
        let known = &self.assignment.isr;
        let is_same = known.len() == isr.len() && known.iter().all(|id| isr.contains(id));
        is_same && (self.assignment.elr.is_empty() || !self.has_min_isr())
    }

    /// Drops the pending proposal, which the controller has rejected. The controller also rejects
    /// every late copy of a rejected expansion.
    pub(super) fn refused(&mut self, partition_epoch: PartitionEpoch) {
        if self.assignment.partition_epoch == partition_epoch {
            self.leader.proposed = None;
        }
    }

    /// Handles a proposal with an unknown outcome. It may have taken effect or may still do so, so
    /// the replicas it adds keep limiting the high watermark until the controller answers a retry.
    pub(super) fn unanswered(&mut self, change: &IsrChange) {
        let adds = |(id, _): &(BrokerId, BrokerEpoch)| !self.assignment.isr.contains(id);
        match self.assignment.partition_epoch == change.partition_epoch {
            true if change.isr.iter().any(adds) => self.leader.unanswered = Some(change.clone()),
            _ => self.refused(change.partition_epoch),
        }
    }

    /// Whether all in-sync followers have fetched within `span`. A new leader would be one of them,
    /// and would stop fetching before it leads.
    pub(super) fn is_followed_within(&self, span: Duration, now: Instant) -> bool {
        let has_fetched =
            |known: &FollowerState| now.saturating_duration_since(known.times().followed_at) < span;
        let mut others = self
            .assignment
            .isr
            .iter()
            .filter(|id| **id != self.assignment.me);
        others.all(|id| self.leader.followers.get(id).is_some_and(has_fetched))
    }

    /// Whether an in-sync follower has stopped fetching from this leader.
    pub(super) fn has_silent_follower(&self, now: Instant) -> bool {
        !self.is_followed_within(4 * SILENCE, now)
    }

    /// Whether every replica that could replace this leader is still fetching from it.
    pub(super) fn is_followed(&self, now: Instant) -> bool {
        self.assignment.elr.is_empty() && self.is_followed_within(SILENCE, now)
    }

    pub(super) fn note_log_start(&mut self, follower: BrokerId, start: Offset) {
        if self.assignment.replicas.contains(&follower) {
            self.leader.log_starts.insert(follower, start);
        }
    }

    /// Returns the followers that are in the ISR or proposed for it.
    fn in_sync_followers(&self) -> impl Iterator<Item = &BrokerId> {
        let members = self
            .assignment
            .isr
            .iter()
            .chain(self.leader.proposed.iter().flatten());
        members.filter(|id| **id != self.assignment.me)
    }

    /// Whether all in-sync followers have fetched in this leader epoch without a divergence.
    pub(super) fn is_log_accepted(&self) -> bool {
        self.in_sync_followers()
            .all(|id| self.leader.followers.contains_key(id))
    }

    /// Whether the logs of all in-sync followers start at or after `offset`.
    pub(super) fn do_followers_start_at(&self, offset: Offset) -> bool {
        let start = |id| self.leader.log_starts.get(id).copied().unwrap_or_default();
        self.in_sync_followers().all(|id| start(id) >= offset)
    }

    /// Returns the in-sync follower among `candidates` that has `offset` and, like Kafka's
    /// `RackAwareReplicaSelector`, the longest log.
    pub(super) fn best_for_reading(
        &self,
        candidates: &[BrokerId],
        offset: Offset,
        now: Instant,
    ) -> Option<BrokerId> {
        let in_sync = self
            .assignment
            .isr
            .iter()
            .filter(|id| candidates.contains(id));
        let suitable = in_sync.filter_map(|id| {
            let known = self.leader.followers.get(id)?;
            let has_offset = (*self.leader.log_starts.get(id)?..=known.end).contains(&offset);
            let is_fetching = now < known.times().fetched_at + 4 * SILENCE;
            (has_offset && is_fetching).then_some((known.end, known.caught_up_at(), *id))
        });
        suitable.max().map(|(.., id)| id)
    }

    /// Returns, for each follower, the time since it was last caught up.
    pub(super) fn lags(&self, log_end: Offset, now: Instant) -> Vec<(BrokerId, Duration)> {
        let others = self.assignment.replicas.iter().copied();
        let others = others.filter(|id| *id != self.assignment.me);
        let lag = |replica: BrokerId| {
            let since = match self.leader.followers.get(&replica) {
                Some(known) if known.end >= log_end => now,
                Some(known) => known.caught_up_at(),
                None => self.led_since.unwrap_or(now),
            };
            (replica, now.saturating_duration_since(since))
        };
        others.map(lag).collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
