//! A member of a classic group.

use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;

use crate::command::{Client, JoinGroup};
use crate::context::{CommandContext, Token};
use crate::records::MemberValue;
use crate::timers::{Kind, Timers};

#[derive(Debug, Default)]
pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) instance_id: Option<String>,
    pub(super) client: Client,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) session_timeout_ms: i32,
    /// The supported protocols, in the member's order of preference.
    pub(super) protocols: Vec<(String, Bytes)>,
    pub(super) assignment: Bytes,
    pub(super) awaiting_join: Option<Token>,
    pub(super) awaiting_sync: Option<Token>,
    /// The member has not completed a join yet, so a waiting request does not keep its session
    /// alive.
    pub(super) is_new: bool,
    pub(super) arrival: u64,
    /// When the member's session expires unless it is renewed.
    pub(super) deadline_ms: i64,
    /// When the timer that checks `deadline_ms` fires.
    pub(super) armed_ms: Option<i64>,
}

impl Member {
    pub(super) fn join(id: String, request: &JoinGroup, token: Token) -> Member {
        Member {
            id,
            instance_id: request.instance_id.clone(),
            client: request.client.clone(),
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            session_timeout_ms: request.session_timeout_ms,
            protocols: request.protocols.clone(),
            awaiting_join: Some(token),
            is_new: true,
            ..Member::default()
        }
    }

    pub(super) fn load(value: &MemberValue, protocol: String) -> Member {
        Member {
            id: value.member_id.clone(),
            instance_id: value.instance_id.clone(),
            client: Client {
                id: value.client_id.clone(),
                host: value.client_host.clone(),
            },
            rebalance_timeout_ms: value.rebalance_timeout_ms,
            session_timeout_ms: value.session_timeout_ms,
            protocols: vec![(protocol, value.subscription.clone())],
            assignment: value.assignment.clone(),
            ..Member::default()
        }
    }

    pub(super) fn value(&self, protocol: &str, assignment: Bytes) -> MemberValue {
        MemberValue {
            member_id: self.id.clone(),
            instance_id: self.instance_id.clone(),
            client_id: self.client.id.clone(),
            client_host: self.client.host.clone(),
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            session_timeout_ms: self.session_timeout_ms,
            subscription: self.metadata(protocol),
            assignment,
        }
    }

    /// Returns the member's metadata for `protocol`, or empty bytes if it does not support that
    /// protocol.
    pub(super) fn metadata(&self, protocol: &str) -> Bytes {
        self.protocols
            .iter()
            .find(|(name, _)| name == protocol)
            .map(|(_, metadata)| metadata.clone())
            .unwrap_or_default()
    }

    /// Sets the session deadline, and adds a timer unless one already fires by then.
    pub(super) fn arm(&mut self, group: &Arc<str>, deadline_ms: i64, timers: &mut Timers) {
        self.deadline_ms = deadline_ms;
        if self.armed_ms.is_none_or(|armed_ms| deadline_ms < armed_ms) {
            timers.add(deadline_ms, group, Kind::Session(self.id.clone()));
            self.armed_ms = Some(deadline_ms);
        }
    }

    /// Handles the timer that was set for `at_ms`. Returns true if the member's session has
    /// expired.
    pub(super) fn is_lost(
        &mut self,
        group: &Arc<str>,
        at_ms: i64,
        now_ms: i64,
        timers: &mut Timers,
    ) -> bool {
        if self.armed_ms != Some(at_ms) {
            return false;
        }
        self.armed_ms = None;
        let waits = self.awaiting_join.is_some() || self.awaiting_sync.is_some();
        if waits && !self.is_new {
            return false;
        }
        if self.deadline_ms > now_ms {
            self.arm(group, self.deadline_ms, timers);
            return false;
        }
        true
    }

    /// Returns true if the member has a session timer, or a waiting request that keeps its session
    /// alive.
    pub(super) fn is_watched(&self) -> bool {
        let waits = self.awaiting_join.is_some() || self.awaiting_sync.is_some();
        self.armed_ms.is_some() || (waits && !self.is_new)
    }

    /// Fails the member's waiting JoinGroup and SyncGroup requests with `error`.
    pub(super) fn fail_waiting(&mut self, context: &mut CommandContext<'_>, error: ErrorCode) {
        if let Some(token) = self.awaiting_join.take() {
            context.fail_join(token, error, &self.id);
        }
        if let Some(token) = self.awaiting_sync.take() {
            context.fail_sync(token, error);
        }
    }

    /// Changes the id of a static member that rejoined with a new member id.
    pub(super) fn rename(&mut self, id: String) {
        self.id = id;
        // The existing timer refers to the old id.
        self.armed_ms = None;
    }
}
