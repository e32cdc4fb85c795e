//! What a leader knows of the replicas of its partition: who is in sync, how far each follower is,
//! and so how far readers may see.
//!
//! A follower says with each fetch up to where it has everything (in class `commit`: on its disk).
//! The high watermark is the least of what the members of the *maximal* ISR have: those the
//! metadata names and those that are proposed. It stands still while fewer replicas than
//! `min.insync.replicas` are in sync. A partition with one replica has nobody to ask.
//!
//! Beside offsets readers are told bytes, so the ends of batches above the high watermark are kept
//! with both; of very many only some, which costs a waiting fetch an earlier or later look.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use ottla_controller::command::IsrChange;
use ottla_controller::record::{BrokerEpoch, PartitionEpoch};
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId};

use super::state::Position;
use crate::trust::Trust;

const ENDS_MAX: usize = 4_096;

/// A partition as the metadata has it, seen from one of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    pub me: BrokerId,
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    pub replicas: Vec<BrokerId>,
    pub isr: Vec<BrokerId>,
    /// Others that may lead because they have everything committed: nothing more is, meanwhile.
    pub elr: Vec<BrokerId>,
    /// A replica whose log is not proven current must not lead: its followers would have to cut
    /// off what it lacks.
    pub trust: Trust,
}

impl Assignment {
    /// The only replica, which leads.
    pub fn alone(me: BrokerId, leader_epoch: LeaderEpoch) -> Assignment {
        Assignment {
            me,
            leader: me,
            leader_epoch,
            partition_epoch: PartitionEpoch(0),
            replicas: vec![me],
            isr: vec![me],
            elr: Vec::new(),
            trust: Trust::Proven,
        }
    }

    pub fn is_led_here(&self) -> bool {
        self.leader == self.me && self.trust == Trust::Proven
    }

    /// The metadata relies on this replica more than its log allows.
    pub fn is_doubted(&self) -> bool {
        match self.trust {
            Trust::Proven => false,
            Trust::Unproven => self.leader == self.me,
            Trust::Suspect => self.is_relied_on(),
        }
    }

    /// Whether the state of the log matters: others count on it, or will after a comparison.
    pub fn needs_proof(&self) -> bool {
        self.replicas.len() > 1 && (self.isr.contains(&self.me) || self.elr.contains(&self.me))
    }

    /// The trust in this replica when `next` follows this assignment.
    fn trust_in(&self, next: &Assignment) -> Trust {
        let was_compared = self.isr.is_empty() && !next.isr.is_empty();
        // An election can also put it into the ISR; only another leader has seen its log.
        let is_followed = ![self.me, BrokerId::NONE].contains(&next.leader);
        let has_caught_up =
            is_followed && !self.isr.contains(&self.me) && next.isr.contains(&self.me);
        match was_compared || has_caught_up || !next.needs_proof() {
            true => Trust::Proven,
            false => self.trust,
        }
    }

    /// The controller would let this replica lead others without a look at its log.
    pub fn is_relied_on(&self) -> bool {
        let is_eligible = !self.isr.is_empty() && self.elr.contains(&self.me);
        self.replicas.len() > 1 && (is_eligible || self.isr.contains(&self.me))
    }
}

/// How long a follower may be silent, and how long behind, before it is no longer in sync.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    pub silent: Duration,
    pub behind: Duration,
}

/// Longer than a fetch is parked by default, and shorter than it takes to replace a leader.
const SILENCE: Duration = Duration::from_millis(750);
/// Compaction waits for a follower that has got further within this time. It must be longer than
/// `COPY_PAUSE_MAX` of `fetcher.rs`, for which followers count on that.
const COPY_HOLD: Duration = Duration::from_secs(15);
const DOUBT: Duration = Duration::from_millis(200);

/// A follower as its fetches show it.
#[derive(Debug, Clone, Copy)]
struct Known {
    /// Of the registration under which it fetches.
    epoch: BrokerEpoch,
    end: Offset,
    fetched_at: Instant,
    /// When it first asked for `end`.
    moved_at: Instant,
    /// It still followed then. What arrives after a silence may have waited in a socket while this
    /// broker was frozen and replaced, and proves nothing before `doubted_until`.
    followed_at: Instant,
    doubted_until: Instant,
    /// It had everything that was there then.
    caught_up_at: Instant,
    /// The log end at its last fetch.
    end_then: Offset,
}

#[derive(Debug)]
pub(super) struct InSync {
    assignment: Assignment,
    /// Asked for and not answered yet.
    proposed: Option<Vec<BrokerId>>,
    /// That proposal, if its answer was lost: it is made again.
    unanswered: Option<IsrChange>,
    followers: BTreeMap<BrokerId, Known>,
    min_isr: usize,
    /// Ends of batches above the high watermark.
    ends: VecDeque<Position>,
    led_since: Option<Instant>,
    /// This leadership has taken a write that did not wait for the followers.
    pub(super) has_acknowledged_alone: bool,
}

impl InSync {
    pub(super) fn new(assignment: Assignment) -> InSync {
        InSync {
            assignment,
            proposed: None,
            unanswered: None,
            followers: BTreeMap::new(),
            min_isr: 1,
            ends: VecDeque::new(),
            led_since: None,
            has_acknowledged_alone: false,
        }
    }

    pub(super) fn assignment(&self) -> &Assignment {
        &self.assignment
    }

    /// A follower has shown that this replica lacks committed records.
    pub(super) fn distrust(&mut self) {
        self.assignment.trust = Trust::Suspect;
    }

    /// The lowest offset at which a follower is copying now.
    pub(super) fn copied_to(&self, now: Instant) -> Option<Offset> {
        let is_copying = |(id, known): &(&BrokerId, &Known)| {
            !self.assignment.isr.contains(id) && now < known.moved_at + COPY_HOLD
        };
        let copying = self.followers.iter().filter(is_copying);
        copying.map(|(_, known)| known.end).min()
    }

    pub(super) fn is_replicated(&self) -> bool {
        self.assignment.replicas.len() > 1
    }

    /// What `min.insync.replicas` says.
    pub(super) fn set_min_isr(&mut self, wanted: usize) {
        self.min_isr = wanted;
    }

    /// Whether enough replicas are in sync for a write that wants all of them.
    pub(super) fn is_enough(&self) -> bool {
        self.has_min_isr() && self.assignment.elr.is_empty()
    }

    /// Nothing is committed until the controller takes a silent or slow follower out of the ISR.
    pub(super) fn waits_to_shrink(&self) -> bool {
        let isr = &self.assignment.isr;
        self.proposed
            .as_ref()
            .is_some_and(|proposed| isr.iter().any(|id| !proposed.contains(id)))
    }

    fn has_min_isr(&self) -> bool {
        let min = self.min_isr.min(self.assignment.replicas.len());
        self.assignment.isr.len() >= min
    }

    /// News of the metadata. What followers had told an earlier leadership does not count.
    pub(super) fn assign(&mut self, mut assignment: Assignment, now: Instant) {
        assignment.trust = self.assignment.trust_in(&assignment);
        if assignment.leader_epoch != self.assignment.leader_epoch {
            self.followers.clear();
            self.has_acknowledged_alone = false;
            self.led_since = Some(now);
        }
        if assignment.partition_epoch != self.assignment.partition_epoch {
            (self.proposed, self.unanswered) = (None, None);
        }
        self.assignment = assignment;
    }

    /// A batch ends here.
    pub(super) fn appended(&mut self, end: Position) {
        if !self.is_replicated() {
            return;
        }
        self.ends.push_back(end);
        if self.ends.len() > ENDS_MAX {
            let mut at = 0;
            self.ends.retain(|_| {
                at += 1;
                at % 2 == 0
            });
        }
    }

    pub(super) fn truncated(&mut self, end: Offset) {
        self.ends.retain(|known| known.offset <= end);
    }

    /// Up to where everybody in sync has what this leader has up to `own`; never less than `now`.
    pub(super) fn isr_high_watermark(&mut self, own: Position, now: Position) -> Position {
        if !self.is_replicated() {
            return own;
        }
        if !self.is_enough() {
            return now;
        }
        let mut least = own.offset;
        let proposed = self.proposed.iter().flatten();
        for id in self.assignment.isr.iter().chain(proposed) {
            if *id != self.assignment.me {
                let follower = self.followers.get(id);
                least = least.min(follower.map_or(Offset::ZERO, |follower| follower.end));
            }
        }
        if least <= now.offset {
            return now;
        }
        if least == own.offset {
            self.ends.retain(|end| end.offset > own.offset);
            return own;
        }
        let mut bytes = now.bytes;
        while let Some(end) = self.ends.pop_front_if(|end| end.offset <= least) {
            bytes = bytes.max(end.bytes);
        }
        Position {
            offset: least,
            bytes,
        }
    }

    /// A follower has everything below `end`.
    pub(super) fn update_follower_state(
        &mut self,
        follower: &super::Follower,
        end: Offset,
        log_end: Offset,
    ) {
        let (id, epoch, now) = (follower.id, follower.epoch, follower.asked_at);
        if id == self.assignment.me || !self.assignment.replicas.contains(&id) {
            return;
        }
        let before = self.followers.get(&id).filter(|known| known.epoch == epoch);
        let caught_up_at = match before {
            _ if end >= log_end => now,
            // It has what was there when it asked last.
            Some(before) if end >= before.end_then => before.fetched_at.max(before.caught_up_at),
            Some(before) => before.caught_up_at,
            None => self.led_since.unwrap_or(now),
        };
        let (followed_at, doubted_until) = match before {
            Some(before) if now > before.fetched_at + SILENCE => (before.fetched_at, now + DOUBT),
            Some(before) if now < before.doubted_until => {
                (before.followed_at, before.doubted_until)
            }
            _ => (now, now),
        };
        let follower = Known {
            followed_at,
            doubted_until,
            epoch,
            end,
            fetched_at: now,
            moved_at: before
                .filter(|one| one.end == end)
                .map_or(now, |one| one.moved_at),
            caught_up_at,
            end_then: log_end,
        };
        self.followers.insert(id, follower);
    }

    /// Whether a follower that is not in sync has become so: it has all that readers see and all
    /// that was there when this leadership began.
    pub(super) fn can_expand_isr(
        &self,
        id: BrokerId,
        high_watermark: Offset,
        began: Offset,
    ) -> bool {
        let assignment = &self.assignment;
        let follower = self.followers.get(&id);
        self.proposed.is_none()
            && assignment.replicas.contains(&id)
            && !assignment.isr.contains(&id)
            && follower.is_some_and(|known| known.end >= high_watermark.max(began))
    }

    /// The ISR as it should be; `None` while it is, or while another is being proposed.
    pub(super) fn maybe_shrink_or_expand_isr(
        &mut self,
        topic_id: TopicId,
        partition: i32,
        (high_watermark, began): (Offset, Offset),
        registrations: &BTreeMap<BrokerId, BrokerEpoch>,
        patience: Patience,
        now: Instant,
    ) -> Option<IsrChange> {
        if self.proposed.is_some() || !self.assignment.is_led_here() || !self.is_replicated() {
            return self.unanswered.take();
        }
        let Assignment {
            me, isr, replicas, ..
        } = &self.assignment;
        debug_assert!(isr.contains(me), "the leader {me} is in its ISR {isr:?}");
        debug_assert!(
            isr.iter().all(|id| replicas.contains(id)),
            "the ISR {isr:?} is a subset of the replicas {replicas:?}"
        );
        let is_in = |id: &BrokerId| self.assignment.isr.contains(id);
        let joins = |id: &BrokerId| {
            // Where nothing is written, one that has fallen silent still has everything.
            let is_there = |known: &Known| {
                Some(&known.epoch) == registrations.get(id)
                    && now.saturating_duration_since(known.fetched_at) < patience.silent
            };
            self.can_expand_isr(*id, high_watermark, began)
                && self.followers.get(id).is_some_and(is_there)
        };
        let replicas = self.assignment.replicas.iter().copied();
        let isr: Vec<BrokerId> = replicas
            .filter(|id| (is_in(id) && self.is_in_sync(*id, patience, now)) || joins(id))
            .collect();
        debug_assert!(isr.contains(me), "a leader never proposes to remove itself");
        if self.is_settled(&isr) {
            return None;
        }
        // Members that have not fetched yet are named as they are registered.
        let epoch = |id: &BrokerId| {
            let fetches = self.followers.get(id).map(|known| known.epoch);
            fetches.or_else(|| registrations.get(id).copied())
        };
        let named: Option<Vec<_>> = isr.iter().map(|id| Some((*id, epoch(id)?))).collect();
        let change = IsrChange {
            topic_id,
            partition,
            leader_epoch: self.assignment.leader_epoch,
            partition_epoch: self.assignment.partition_epoch,
            isr: named?,
        };
        self.proposed = Some(isr);
        Some(change)
    }

    fn is_in_sync(&self, id: BrokerId, patience: Patience, now: Instant) -> bool {
        let since = |at: Instant| now.saturating_duration_since(at);
        match self.followers.get(&id) {
            _ if id == self.assignment.me => true,
            Some(known) => {
                since(known.fetched_at) < patience.silent
                    && since(known.caught_up_at) < patience.behind
            }
            None => self
                .led_since
                .is_none_or(|began| since(began) < patience.silent),
        }
    }

    /// The same members, and nothing else to tell the controller: after `min.insync.replicas` was
    /// lowered nobody else has to be eligible any more.
    fn is_settled(&self, isr: &[BrokerId]) -> bool {
        let known = &self.assignment.isr;
        let is_same = known.len() == isr.len() && known.iter().all(|id| isr.contains(id));
        is_same && (self.assignment.elr.is_empty() || !self.has_min_isr())
    }

    /// The proposal was refused and will not take effect.
    pub(super) fn refused(&mut self, partition_epoch: PartitionEpoch) {
        if self.assignment.partition_epoch == partition_epoch {
            self.proposed = None;
        }
    }

    /// The proposal may have taken effect, or yet may. So whom it adds goes on holding the high
    /// watermark, until the controller has answered the same proposal.
    pub(super) fn unanswered(&mut self, change: &IsrChange) {
        let adds = |(id, _): &(BrokerId, BrokerEpoch)| !self.assignment.isr.contains(id);
        match self.assignment.partition_epoch == change.partition_epoch {
            true if change.isr.iter().any(adds) => self.unanswered = Some(change.clone()),
            _ => self.refused(change.partition_epoch),
        }
    }

    /// Whether all followers in sync have fetched within `span`. A successor would be one of them,
    /// and stops fetching before it leads.
    pub(super) fn is_followed_within(&self, span: Duration, now: Instant) -> bool {
        let has_fetched = |known: &Known| now.saturating_duration_since(known.followed_at) < span;
        let mut others = self
            .assignment
            .isr
            .iter()
            .filter(|id| **id != self.assignment.me);
        others.all(|id| self.followers.get(id).is_some_and(has_fetched))
    }

    /// Whether a follower in sync has stopped fetching here.
    pub(super) fn is_deserted(&self, now: Instant) -> bool {
        !self.is_followed_within(4 * SILENCE, now)
    }

    /// Whether all who could lead instead still fetch here.
    pub(super) fn is_followed(&self, now: Instant) -> bool {
        self.assignment.elr.is_empty() && self.is_followed_within(SILENCE, now)
    }

    /// For how long each follower has not had everything.
    pub(super) fn lags(&self, log_end: Offset, now: Instant) -> Vec<(BrokerId, Duration)> {
        let others = self.assignment.replicas.iter().copied();
        let others = others.filter(|id| *id != self.assignment.me);
        let lag = |replica: BrokerId| {
            let since = match self.followers.get(&replica) {
                Some(known) if known.end >= log_end => now,
                Some(known) => known.caught_up_at,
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
