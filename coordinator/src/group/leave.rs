//! Removes members on LeaveGroup or session timeout, and expires pending member ids that were never
//! used.

use ottla_protocol::error::ErrorCode;

use super::{ClassicContext, Group};
use crate::command::{LeavingMember, LeftMember};
use crate::context::{GroupEvent, RebalanceCause, RemovalCause};

impl Group {
    /// Handles LeaveGroup. Returns a result for each member, and starts a single rebalance for all
    /// of them.
    pub(crate) fn leave(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        leaving: Vec<LeavingMember>,
    ) -> Vec<LeftMember> {
        let mut gone = Vec::new();
        let members_before = self.members.len();
        let left = leaving.into_iter().map(|member| {
            let error = match self.leave_one(at, &member) {
                Ok(()) => {
                    let why = member.reason.as_deref().unwrap_or("not given");
                    let who = member.instance_id.as_ref().unwrap_or(&member.member_id);
                    gone.push(format!("{who} leaves (client reason: {why})"));
                    ErrorCode::NONE
                }
                Err(error) => error,
            };
            member.into_result(error)
        });
        let left: Vec<LeftMember> = left.collect();
        if self.members.len() < members_before {
            self.rebalance_after_leave(at, RebalanceCause::MemberLeft, &gone.join(", "));
        } else {
            // At most pending member ids were removed, which needs no rebalance.
            self.end_join_phase_if_complete(at);
        }
        left
    }

    fn leave_one(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        leaving: &LeavingMember,
    ) -> Result<(), ErrorCode> {
        let member_id = match &leaving.instance_id {
            Some(instance_id) if leaving.member_id.is_empty() => self
                .static_members
                .get(instance_id)
                .ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?
                .clone(),
            _ => leaving.member_id.clone(),
        };
        if leaving.instance_id.is_none() && self.pending.remove(&member_id).is_some() {
            return Ok(());
        }
        self.check_member(&member_id, leaving.instance_id.as_deref())?;
        self.remove(at, &member_id);
        Ok(())
    }

    /// Starts a rebalance after members have left, unless the group is Empty.
    fn rebalance_after_leave(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        cause: RebalanceCause,
        reason: &str,
    ) {
        if self.state != super::State::Empty {
            self.rebalance(at, cause, reason);
        }
    }

    /// Removes a member, and fails its waiting JoinGroup or SyncGroup request.
    pub(super) fn remove(&mut self, at: &mut ClassicContext<'_, '_>, member_id: &str) {
        let Some(mut member) = self.members.remove(member_id) else {
            return;
        };
        self.count_protocols(&member.protocols, false);
        self.pending_sync.remove(member_id);
        if let Some(instance_id) = &member.instance_id {
            self.static_members.remove(instance_id);
        }
        if self.leader.as_deref() == Some(member_id) {
            let first = self.members.values().min_by_key(|member| member.arrival);
            self.leader = first.map(|member| member.id.clone());
        }
        self.waiting_joins -= usize::from(member.awaiting_join.is_some());
        member.fail_waiting(at.context, ErrorCode::UNKNOWN_MEMBER_ID);
    }

    /// Removes a member that has missed a deadline, and reports the removal as an event.
    pub(super) fn expire_member(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        member_id: &str,
        cause: RemovalCause,
    ) {
        self.remove(at, member_id);
        at.context.events.push(GroupEvent::MemberExpired {
            group: self.id.to_string(),
            member: member_id.to_owned(),
            cause,
            reason: cause.reason(),
        });
    }

    pub(crate) fn session_timer_fired(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        at_ms: i64,
        member_id: &str,
    ) {
        let lost = self
            .members
            .get_mut(member_id)
            .is_some_and(|member| member.is_lost(&self.id, at_ms, at.now_ms(), at.timers));
        if !lost {
            return;
        }
        self.expire_member(at, member_id, RemovalCause::Session);
        let reason = format!("{member_id} was removed because its session timed out");
        self.rebalance_after_leave(at, RebalanceCause::MemberRemoved, &reason);
    }

    pub(crate) fn pending_timer_fired(&mut self, at: &mut ClassicContext<'_, '_>, member_id: &str) {
        let now_ms = at.now_ms();
        if self
            .pending
            .get(member_id)
            .is_some_and(|lapses| *lapses <= now_ms)
        {
            self.pending.remove(member_id);
            self.end_join_phase_if_complete(at);
        }
    }
}
