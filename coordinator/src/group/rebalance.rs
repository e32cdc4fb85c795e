//! The join phase of a rebalance: how it starts, how long it waits, and how it ends.

use std::collections::BTreeMap;

use ottla_protocol::error::ErrorCode;

use super::{ClassicContext, Group, Initial, JoinPhase, State};
use crate::command::{JoinReply, JoinedMember};
use crate::context::{Answer, GroupEvent, RebalanceCause, RemovalCause};
use crate::timers::Kind;

/// The minimum wait for absent static members. Clients choose the rebalance timeout and may choose
/// 0, which must not cause a busy loop when all members are absent.
const ABSENT_WAIT_MIN_MS: i64 = 1_000;

impl Group {
    /// Starts a rebalance after a change to the group. If the join phase is already running, checks
    /// whether the change completes it.
    pub(crate) fn rebalance(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        cause: RebalanceCause,
        reason: &str,
    ) {
        if self.state == State::Preparing {
            self.end_join_phase_if_complete(at);
        } else {
            self.begin_join_phase(at, cause, reason);
        }
    }

    fn begin_join_phase(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        cause: RebalanceCause,
        reason: &str,
    ) {
        if self.state == State::Completing {
            self.refuse_waiting_syncs(at, ErrorCode::REBALANCE_IN_PROGRESS);
        }
        at.context.note_rebalance(&self.id, cause, reason);
        self.sync_deadline_ms = None;
        self.pending_sync.clear();
        let timeout_ms = self.rebalance_timeout_ms();
        let delay_ms = i64::from(at.context.limits.initial_rebalance_delay_ms.max(0));
        let initial = (self.state == State::Empty && delay_ms > 0).then(|| Initial {
            remaining_ms: (timeout_ms - delay_ms).max(0),
            new_member: false,
        });
        let wait_ms = if initial.is_some() {
            delay_ms
        } else {
            timeout_ms
        };
        self.state = State::Preparing;
        self.wait_for_joins(at, wait_ms, initial);
        self.end_join_phase_if_complete(at);
    }

    fn wait_for_joins(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        wait_ms: i64,
        initial: Option<Initial>,
    ) {
        let deadline_ms = at.now_ms() + wait_ms;
        self.join_phase = Some(JoinPhase {
            deadline_ms,
            initial,
        });
        at.timers.add(deadline_ms, &self.id, Kind::Join);
    }

    fn rebalance_timeout_ms(&self) -> i64 {
        let timeouts = self.members.values().map(|m| m.rebalance_timeout_ms);
        i64::from(timeouts.max().unwrap_or(0).max(0))
    }

    /// Notes that a member has joined during the initial rebalance delay, which extends the delay.
    pub(super) fn note_new_member(&mut self) {
        if let Some(JoinPhase {
            initial: Some(initial),
            ..
        }) = &mut self.join_phase
        {
            initial.new_member = true;
        }
    }

    pub(super) fn end_join_phase_if_complete(&mut self, at: &mut ClassicContext<'_, '_>) {
        let Some(phase) = &self.join_phase else {
            return;
        };
        let all = self.waiting_joins == self.members.len() && self.pending.is_empty();
        // During the initial delay, keep waiting for more members unless the group has no members
        // left.
        if all && (phase.initial.is_none() || self.members.is_empty()) {
            self.end_join_phase(at);
        }
    }

    pub(crate) fn join_timer_fired(&mut self, at: &mut ClassicContext<'_, '_>) {
        let now_ms = at.now_ms();
        let Some(phase) = self.join_phase.as_mut().filter(|p| p.deadline_ms <= now_ms) else {
            return;
        };
        if let Some(initial) = &phase.initial
            && initial.new_member
            && initial.remaining_ms > 0
        {
            let delay_ms = i64::from(at.context.limits.initial_rebalance_delay_ms.max(0));
            let extend_ms = delay_ms.min(initial.remaining_ms);
            let next = Initial {
                remaining_ms: (initial.remaining_ms - delay_ms).max(0),
                new_member: false,
            };
            self.wait_for_joins(at, extend_ms, Some(next));
            return;
        }
        self.end_join_phase(at);
    }

    /// Ends the join phase and starts the next generation, without the dynamic members that did not
    /// rejoin.
    fn end_join_phase(&mut self, at: &mut ClassicContext<'_, '_>) {
        self.remove_absent(at);
        if !self.members.is_empty() && !self.ensure_joined_leader() {
            // Only absent static members remain, so keep waiting for them.
            let wait_ms = self.rebalance_timeout_ms().max(ABSENT_WAIT_MIN_MS);
            self.wait_for_joins(at, wait_ms, None);
            return;
        }
        self.join_phase = None;
        self.generation += 1;
        if self.members.is_empty() {
            self.become_empty(at);
        } else {
            self.begin_sync_phase(at);
        }
        at.context.events.push(GroupEvent::GenerationCompleted {
            group: self.id.to_string(),
            generation: self.generation,
            members: self.members.len(),
        });
    }

    fn remove_absent(&mut self, at: &mut ClassicContext<'_, '_>) {
        let absent: Vec<String> = self
            .members
            .values()
            .filter(|member| member.awaiting_join.is_none() && member.instance_id.is_none())
            .map(|member| member.id.clone())
            .collect();
        for member_id in absent {
            self.expire_member(at, &member_id, RemovalCause::Rebalance);
        }
    }

    /// Ensures that the leader is a member that has joined, electing a new leader if necessary.
    /// Returns false if no member has joined.
    fn ensure_joined_leader(&mut self) -> bool {
        let leader = self.leader.as_ref().and_then(|id| self.members.get(id));
        if leader.is_some_and(|leader| leader.awaiting_join.is_some()) {
            return true;
        }
        let joined = self
            .members
            .values()
            .filter(|member| member.awaiting_join.is_some());
        let Some(first) = joined.min_by_key(|member| member.arrival) else {
            return false;
        };
        self.leader = Some(first.id.clone());
        true
    }

    fn become_empty(&mut self, at: &mut ClassicContext<'_, '_>) {
        self.state = State::Empty;
        self.protocol = None;
        self.leader = None;
        self.subscribed = None;
        self.state_since_ms = at.now_ms();
        // If the append fails, it is retried at the next offset expiry check. A restart before then
        // loads the previous generation, whose members time out and are removed again.
        let _ = self.append(at.context.writer, at.context.now_ms, &BTreeMap::new());
    }

    fn begin_sync_phase(&mut self, at: &mut ClassicContext<'_, '_>) {
        self.state = State::Completing;
        self.protocol = self.choose_protocol();
        self.compute_subscribed();
        let now_ms = at.now_ms();
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in &ids {
            let reply = self.join_reply(id);
            let Some(member) = self.members.get_mut(id) else {
                continue;
            };
            let Some(token) = member.awaiting_join.take() else {
                continue;
            };
            self.waiting_joins -= 1;
            member.is_new = false;
            let deadline_ms = now_ms + i64::from(member.session_timeout_ms);
            member.arm(&self.id, deadline_ms, at.timers);
            at.context.answer(token, Answer::Join(reply));
        }
        self.pending_sync = ids.into_iter().collect();
        let deadline_ms = now_ms + self.rebalance_timeout_ms();
        self.sync_deadline_ms = Some(deadline_ms);
        at.timers.add(deadline_ms, &self.id, Kind::Sync);
    }

    /// Builds a member's JoinGroup reply for the current generation.
    pub(super) fn join_reply(&self, member_id: &str) -> JoinReply {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        let leads = self.leader.as_deref() == Some(member_id);
        let joined = |member: &super::Member| JoinedMember {
            member_id: member.id.clone(),
            instance_id: member.instance_id.clone(),
            metadata: member.metadata(protocol),
        };
        JoinReply {
            error: ErrorCode::NONE,
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            skip_assignment: false,
            member_id: member_id.to_owned(),
            members: if leads {
                self.in_order().into_iter().map(joined).collect()
            } else {
                Vec::new()
            },
        }
    }

    pub(super) fn refuse_waiting_syncs(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        error: ErrorCode,
    ) {
        let now_ms = at.now_ms();
        for member in self.members.values_mut() {
            member.assignment.clear();
            if let Some(token) = member.awaiting_sync.take() {
                let deadline_ms = now_ms + i64::from(member.session_timeout_ms);
                member.arm(&self.id, deadline_ms, at.timers);
                at.context.fail_sync(token, error);
            }
        }
    }
}
