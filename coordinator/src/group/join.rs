//! JoinGroup for new members, pending members, and members that rejoin.

use ottla_protocol::error::ErrorCode;

use super::{ClassicContext, Group, Member, State};
use crate::command::JoinGroup;
use crate::context::{Answer, RebalanceCause, Token};
use crate::coordinator::PREFIX_MAX_BYTES;
use crate::timers::Kind;

/// The timeout for a new member. It may not know its id yet, so it cannot send heartbeats while it
/// waits.
pub(super) const NEW_MEMBER_TIMEOUT_MS: i64 = 5 * 60 * 1_000;

impl Group {
    pub(crate) fn join(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        token: Token,
        request: JoinGroup,
    ) {
        let refused = if !self.accepts(&request.member_id, at.context.limits.max_size) {
            self.reject_member(at, &request.member_id);
            Some(ErrorCode::GROUP_MAX_SIZE_REACHED)
        } else if !self.supports(&request.protocol_type, &request.protocols) {
            Some(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)
        } else {
            None
        };
        if let Some(error) = refused {
            return at.context.fail_join(token, error, &request.member_id);
        }
        if request.member_id.is_empty() {
            self.join_new(at, token, &request);
        } else {
            self.join_known(at, token, &request);
        }
    }

    /// Returns true if the group has room for the member or already counts it.
    fn accepts(&self, member_id: &str, max_size: usize) -> bool {
        let known = self.members.get(member_id);
        match self.state {
            State::Empty => max_size > 0,
            State::Preparing => {
                known.is_some_and(|member| member.awaiting_join.is_some())
                    || self.waiting_joins < max_size
            }
            State::Completing | State::Stable => known.is_some() || self.members.len() < max_size,
        }
    }

    /// Removes a member that was rejected because the group is full, so that the join phase no
    /// longer waits for it.
    fn reject_member(&mut self, at: &mut ClassicContext<'_, '_>, member_id: &str) {
        self.pending.remove(member_id);
        self.remove(at, member_id);
        self.end_join_phase_if_complete(at);
    }

    fn join_new(&mut self, at: &mut ClassicContext<'_, '_>, token: Token, request: &JoinGroup) {
        let name = request.instance_id.as_ref().unwrap_or(&request.client.id);
        let end = name.floor_char_boundary(PREFIX_MAX_BYTES);
        let prefix = &name[..end];
        let member_id = format!("{prefix}-{}", (at.context.new_id)());
        if let Some(instance_id) = &request.instance_id {
            return match self.static_members.get(instance_id).cloned() {
                Some(old_id) => self.replace_static(at, token, request, &old_id, member_id),
                None => self.add(at, token, request, member_id),
            };
        }
        if !request.requires_known_member_id {
            return self.add(at, token, request, member_id);
        }
        let lapses_ms = at.now_ms() + i64::from(request.session_timeout_ms);
        self.pending.insert(member_id.clone(), lapses_ms);
        at.timers
            .add(lapses_ms, &self.id, Kind::Pending(member_id.clone()));
        at.context
            .fail_join(token, ErrorCode::MEMBER_ID_REQUIRED, &member_id);
    }

    fn join_known(&mut self, at: &mut ClassicContext<'_, '_>, token: Token, request: &JoinGroup) {
        let member_id = &request.member_id;
        if self.pending.contains_key(member_id) && request.instance_id.is_none() {
            self.pending.remove(member_id);
            return self.add(at, token, request, member_id.clone());
        }
        if let Err(error) = self.check_member(member_id, request.instance_id.as_deref()) {
            return at.context.fail_join(token, error, member_id);
        }
        let member = &self.members[member_id];
        let unchanged = member.protocols == request.protocols;
        let leads = self.leader.as_ref() == Some(member_id);
        let why = request.reason.as_deref().unwrap_or("not given");
        match self.state {
            State::Preparing => {
                self.update(at, token, request);
                self.end_join_phase_if_complete(at);
            }
            State::Stable if leads => {
                self.update(at, token, request);
                let reason = format!("the leader {member_id} joins again (client reason: {why})");
                self.rebalance(at, RebalanceCause::LeaderRejoined, &reason);
            }
            State::Completing | State::Stable if unchanged => {
                let reply = self.join_reply(member_id);
                at.context.answer(token, Answer::Join(reply));
            }
            State::Completing | State::Stable => {
                self.update(at, token, request);
                let reason = format!("{member_id} changed its subscription (client reason: {why})");
                self.rebalance(at, RebalanceCause::SubscriptionChanged, &reason);
            }
            State::Empty => {
                at.context
                    .fail_join(token, ErrorCode::UNKNOWN_MEMBER_ID, member_id);
            }
        }
    }

    /// Adds a new member, which waits for the next generation.
    fn add(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        token: Token,
        request: &JoinGroup,
        member_id: String,
    ) {
        if self.members.is_empty() {
            self.protocol_type = Some(request.protocol_type.clone());
        }
        let mut member = Member::join(member_id.clone(), request, token);
        member.arm(&self.id, at.now_ms() + NEW_MEMBER_TIMEOUT_MS, at.timers);
        self.insert(member);
        // The member that starts the initial delay does not extend it, because there is no join
        // phase yet.
        self.note_new_member();
        let why = request.reason.as_deref().unwrap_or("not given");
        let reason = format!("{member_id} joins (client reason: {why})");
        self.rebalance(at, RebalanceCause::MemberJoined, &reason);
    }

    /// Updates a known member from its JoinGroup request. The member waits for the next generation.
    pub(super) fn update(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        token: Token,
        request: &JoinGroup,
    ) {
        let Some(mut member) = self.members.remove(&request.member_id) else {
            return;
        };
        self.count_protocols(&member.protocols, false);
        member.protocols.clone_from(&request.protocols);
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
        member.session_timeout_ms = request.session_timeout_ms;
        self.count_protocols(&member.protocols, true);
        match member.awaiting_join.replace(token) {
            None => self.waiting_joins += 1,
            // The member has abandoned its earlier request, so fail that request.
            Some(given_up) => {
                let error = ErrorCode::REBALANCE_IN_PROGRESS;
                at.context.fail_join(given_up, error, &member.id);
            }
        }
        self.members.insert(member.id.clone(), member);
    }
}
