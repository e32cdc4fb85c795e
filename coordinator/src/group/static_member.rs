//! Static members (KIP-345): an instance that rejoins with a new member id replaces its old member.
//! If the group is Stable and the member is unchanged, there is no rebalance.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;

use super::subscription::topics_of_all;
use super::{ClassicContext, Group, State};
use crate::command::{Client, JoinGroup};
use crate::context::{Answer, RebalanceCause, Token};

/// The member properties that a JoinGroup request sets.
struct JoinProperties {
    protocols: Vec<(String, Bytes)>,
    client: Client,
    rebalance_timeout_ms: i32,
    session_timeout_ms: i32,
}

impl JoinProperties {
    fn of(request: &JoinGroup) -> JoinProperties {
        JoinProperties {
            protocols: request.protocols.clone(),
            client: request.client.clone(),
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            session_timeout_ms: request.session_timeout_ms,
        }
    }
}

impl Group {
    pub(super) fn replace_static(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        token: Token,
        request: &JoinGroup,
        old_id: &str,
        new_id: String,
    ) {
        self.fence(at, old_id);
        self.rename(old_id, &new_id);
        let before = self.swap_properties(&new_id, JoinProperties::of(request));
        if self.state == State::Stable && self.can_skip_rebalance(&new_id, &before) {
            return self.resume_static(at, token, request, old_id, &new_id, before);
        }
        let request = JoinGroup {
            member_id: new_id.clone(),
            ..request.clone()
        };
        self.renew_session(at, &new_id);
        self.update(at, token, &request);
        let instance = request.instance_id.as_deref().unwrap_or_default();
        self.rebalance(
            at,
            RebalanceCause::SubscriptionChanged,
            &format!("the static member {instance} rejoined with a new member id"),
        );
    }

    /// Returns true if the current generation is still valid for the member: the same protocol
    /// would be selected, and its subscribed topics are unchanged. The rest of its metadata, such
    /// as its owned partitions, is ignored because it always differs after a restart.
    fn can_skip_rebalance(&self, member_id: &str, before: &JoinProperties) -> bool {
        let (Some(protocol), Some(member)) = (&self.protocol, self.members.get(member_id)) else {
            return false;
        };
        let metadata = |of: &[(String, Bytes)]| {
            let found = of.iter().find(|(name, _)| name == protocol);
            found.map(|(_, metadata)| metadata.clone())
        };
        let was = metadata(&before.protocols);
        let is = metadata(&member.protocols);
        let topics = |metadata: &Option<Bytes>| {
            let consumes = self.protocol_type.as_deref() == Some(super::CONSUMER);
            topics_of_all(metadata.clone().filter(|_| consumes).into_iter())
                .filter(|_| consumes && metadata.is_some())
        };
        self.choose_protocol().as_ref() == Some(protocol)
            && (was == is || (topics(&was).is_some() && topics(&was) == topics(&is)))
    }

    /// Replaces the member's properties and returns the old ones.
    fn swap_properties(&mut self, member_id: &str, terms: JoinProperties) -> JoinProperties {
        let Some(mut member) = self.members.remove(member_id) else {
            return terms;
        };
        self.count_protocols(&member.protocols, false);
        let before = JoinProperties {
            protocols: std::mem::replace(&mut member.protocols, terms.protocols),
            client: std::mem::replace(&mut member.client, terms.client),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            session_timeout_ms: member.session_timeout_ms,
        };
        member.rebalance_timeout_ms = terms.rebalance_timeout_ms;
        member.session_timeout_ms = terms.session_timeout_ms;
        self.count_protocols(&member.protocols, true);
        self.members.insert(member_id.to_owned(), member);
        before
    }

    /// Fails the old member id's waiting requests with FENCED_INSTANCE_ID, so that the older of two
    /// processes stops.
    fn fence(&mut self, at: &mut ClassicContext<'_, '_>, old_id: &str) {
        let Some(member) = self.members.get_mut(old_id) else {
            return;
        };
        self.waiting_joins -= usize::from(member.awaiting_join.is_some());
        member.fail_waiting(at.context, ErrorCode::FENCED_INSTANCE_ID);
    }

    fn rename(&mut self, old_id: &str, new_id: &str) {
        let Some(mut member) = self.members.remove(old_id) else {
            return;
        };
        member.rename(new_id.to_owned());
        if let Some(instance_id) = &member.instance_id {
            self.static_members
                .insert(instance_id.clone(), new_id.to_owned());
        }
        self.members.insert(new_id.to_owned(), member);
        if self.leader.as_deref() == Some(old_id) {
            self.leader = Some(new_id.to_owned());
        }
        if self.pending_sync.remove(old_id) {
            self.pending_sync.insert(new_id.to_owned());
        }
    }

    /// Continues the current generation with the new member id. If the append fails, the old id is
    /// restored.
    fn resume_static(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        token: Token,
        request: &JoinGroup,
        old_id: &str,
        new_id: &str,
        before: JoinProperties,
    ) {
        if let Err(error) = self.append(at.context.writer, at.context.now_ms, &BTreeMap::new()) {
            self.swap_properties(new_id, before);
            self.rename(new_id, old_id);
            self.renew_session(at, old_id);
            return at.context.fail_join(token, error, "");
        }
        self.state_since_ms = at.now_ms();
        self.compute_subscribed();
        self.renew_session(at, new_id);
        let mut reply = self.join_reply(new_id);
        let leads = self.leader.as_deref() == Some(new_id);
        if leads && request.supports_skipping_assignment {
            reply.skip_assignment = true;
        } else if leads {
            // An old client would compute a new assignment if it saw itself as the leader, so
            // report its old member id as the leader.
            old_id.clone_into(&mut reply.leader);
            reply.members.clear();
        }
        at.context.answer(token, Answer::Join(reply));
    }
}
