//! The classic group's side of a conversion to or from a consumer group (`consumer/migrate.rs`).

use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;

use super::{CONSUMER, ClassicContext, Group, Member, State};
use crate::command::Client;

/// A classic member that is transferred between the two group types.
pub(crate) struct ConvertedMember {
    pub(crate) member_id: String,
    pub(crate) instance_id: Option<String>,
    pub(crate) client: Client,
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) session_timeout_ms: i32,
    pub(crate) protocols: Vec<(String, Bytes)>,
    /// The member's metadata for the group's protocol.
    pub(crate) metadata: Bytes,
    pub(crate) assignment: Bytes,
}

impl Group {
    pub(crate) fn generation(&self) -> i32 {
        self.generation
    }

    pub(crate) fn converted_members(&self) -> Vec<ConvertedMember> {
        // No protocol is selected before the first generation.
        let chosen = self.protocol.clone().or_else(|| self.choose_protocol());
        let protocol = chosen.unwrap_or_default();
        let members = self.in_order().into_iter().map(|member| ConvertedMember {
            member_id: member.id.clone(),
            instance_id: member.instance_id.clone(),
            client: member.client.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            session_timeout_ms: member.session_timeout_ms,
            protocols: member.protocols.clone(),
            metadata: member.metadata(&protocol),
            assignment: member.assignment.clone(),
        });
        members.collect()
    }

    /// Fails all waiting requests with REBALANCE_IN_PROGRESS, so that the members rejoin the
    /// converted group.
    pub(crate) fn abandon(&mut self, at: &mut ClassicContext<'_, '_>) {
        for member in self.members.values_mut() {
            member.fail_waiting(at.context, ErrorCode::REBALANCE_IN_PROGRESS);
        }
    }

    /// Builds a Stable group from these members. Returns `None` if they have no protocol in common.
    pub(crate) fn from_converted_members(
        id: &Arc<str>,
        now_ms: i64,
        generation: i32,
        converted_members: Vec<ConvertedMember>,
    ) -> Option<Group> {
        let mut group = Group::new(Arc::clone(id), now_ms);
        group.generation = generation;
        group.protocol_type = Some(CONSUMER.to_owned());
        for member in converted_members {
            group.insert(Member {
                id: member.member_id,
                instance_id: member.instance_id,
                client: member.client,
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                session_timeout_ms: member.session_timeout_ms,
                protocols: member.protocols,
                ..Member::default()
            });
        }
        group.protocol = Some(group.choose_protocol()?);
        group.state = State::Stable;
        group.compute_subscribed();
        Some(group)
    }

    /// Sets each member's assignment to the result of calling `assignment` with its id and
    /// metadata. The result is treated as the durable state, so the caller must write the group's
    /// snapshot.
    pub(crate) fn assign(&mut self, assignment: impl Fn(&str, &Bytes) -> Bytes) {
        let protocol = self.protocol.clone().unwrap_or_default();
        for member in self.members.values_mut() {
            member.assignment = assignment(&member.id, &member.metadata(&protocol));
        }
        self.durable = Some(self.value(self.state_since_ms, &std::collections::BTreeMap::new()));
    }
}
