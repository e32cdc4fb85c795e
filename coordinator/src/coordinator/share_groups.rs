//! Executes the commands of share group members. Each one looks up the group, plans the change,
//! writes the records, and then updates the timers.

use std::sync::Arc;

use ottla_protocol::error::ErrorCode;

use super::{GroupCoordinator, not_written};
use crate::command::{
    ConsumerHeartbeatReply, DescribedShareGroup, GroupType, Refusal, ShareHeartbeat,
    ShareHeartbeatStep, StateChange,
};
use crate::consumer::GroupContext;
use crate::context::{CommandContext, GroupEvent, RebalanceCause, RemovalCause};
use crate::records::ShareGroupRecord;
use crate::share_group::{LEAVE_EPOCH, ShareGroup, check_heartbeat};
use crate::share_state::{SharePartitionKey, StateRequest};
use crate::timers::{Kind, RETRY_MS};
use crate::topics::Topics;

/// How much longer the session of a member lasts while its heartbeat waits for an initialization.
const INITIALIZATION_MS: i64 = 10_000;

impl GroupCoordinator {
    pub(super) fn replay_share(&mut self, group: &str, record: &ShareGroupRecord) {
        if *record == ShareGroupRecord::GroupEpoch(None) {
            self.shares.remove(group);
        } else if let Some(known) = self.shares.get_mut(group) {
            known.apply(record);
        } else if !record.is_tombstone() {
            self.remove_group(group);
            let mut known = ShareGroup::new(Arc::from(group));
            known.apply(record);
            self.shares.insert(Arc::clone(&known.id), known);
        }
    }

    pub(super) fn finish_loading_shares(&mut self, now_ms: i64) {
        for group in self.shares.values_mut() {
            // The previous coordinator may still be sending the requests of a deletion.
            group.changes.expect_deletes(now_ms);
            // The sessions start at the next tick, which has the configured timeouts.
            if !group.is_empty() {
                self.timers.add(now_ms, &group.id, Kind::Loaded);
            }
        }
    }

    /// Handles ShareGroupHeartbeat (KIP-932): a member joins, renews its session, changes its
    /// subscription, or leaves.
    pub fn share_heartbeat(
        &mut self,
        context: &mut CommandContext<'_>,
        request: &ShareHeartbeat,
    ) -> ShareHeartbeatStep {
        let step = check_heartbeat(request).and_then(|()| match request.member_epoch {
            LEAVE_EPOCH => self.share_leave(context, request),
            _ => self.share_live(context, request, false),
        });
        step.unwrap_or_else(|refusal| ShareHeartbeatStep::Reply(refusal.into()))
    }

    /// Answers a heartbeat whose initialization has ended, with or without success.
    pub fn resume_share_heartbeat(
        &mut self,
        context: &mut CommandContext<'_>,
        request: &ShareHeartbeat,
    ) -> ConsumerHeartbeatReply {
        // A member that has left in the meantime must not join again.
        let is_member = self.check_share_member(request);
        match is_member.and_then(|()| self.share_live(context, request, true)) {
            Ok(ShareHeartbeatStep::Reply(reply)) => reply,
            Ok(ShareHeartbeatStep::Initialize(_)) => {
                unreachable!("a resumed heartbeat does not initialize")
            }
            Err(refusal) => refusal.into(),
        }
    }

    fn check_share_member(&self, request: &ShareHeartbeat) -> Result<(), Refusal> {
        let group = self.share_group(&request.group)?;
        if !group.has_member(&request.member_id) {
            return Err(group.not_a_member(&request.member_id));
        }
        Ok(())
    }

    pub(super) fn share_group(&self, id: &str) -> Result<&ShareGroup, Refusal> {
        let group = self.shares.get(id);
        group.ok_or_else(|| self.not_of_type(id, GroupType::Share))
    }

    /// Checks that a share group with this id exists or can be created, and that no administrative
    /// change of it is in progress.
    pub(super) fn check_share_available(&mut self, id: &str, now_ms: i64) -> Result<(), Refusal> {
        if let Some(group) = self.shares.get_mut(id) {
            if group.changes.is_locked(now_ms) {
                // Members and admin clients retry after this error.
                let message = format!("The offsets of group {id} are being changed.");
                return Err(Refusal::new(
                    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
                    message,
                ));
            }
        } else if self.knows(id) || self.has_offsets(id) {
            return Err(super::wrong_type(id, GroupType::Share));
        }
        Ok(())
    }

    fn share_live(
        &mut self,
        context: &mut CommandContext<'_>,
        request: &ShareHeartbeat,
        is_resumed: bool,
    ) -> Result<ShareHeartbeatStep, Refusal> {
        let id = &*request.group;
        let member_id = &request.member_id;
        let now_ms = context.now_ms;
        self.check_share_available(id, now_ms)?;
        let new;
        let group = match self.shares.get(id) {
            Some(group) => group,
            None if request.member_epoch == 0 => {
                new = ShareGroup::new(Arc::from(id));
                &new
            }
            None => {
                let message = format!("Share group {id} not found.");
                return Err(Refusal::new(ErrorCode::GROUP_ID_NOT_FOUND, message));
            }
        };
        let mut group_context = GroupContext::of(context, id, &mut self.hashes);
        let timing = group_context.config.share.or(context.limits.share.timing);
        let mut plan = group.plan_heartbeat(&mut group_context, request)?;
        let names = &plan.member.subscribed_topic_names;
        let uninitialized = group.uninitialized(context.topics, names, now_ms);
        let mut session_ms = i64::from(timing.session_timeout_ms);
        let mut requests = Vec::new();
        let mut reply = None;
        if is_resumed || uninitialized.is_empty() {
            reply = Some(group.plan_assignment(&group_context, request, &mut plan, is_resumed));
        } else {
            // The member keeps its epoch for now, so it moves by one epoch for each response.
            session_ms += INITIALIZATION_MS;
            let mut states = group.states.clone();
            for topic in &uninitialized {
                states.add_topic(topic, 0..topic.partitions);
                requests.extend(states.missing(topic).into_iter().map(|(partition, start)| {
                    let key = SharePartitionKey {
                        group: Arc::clone(&group.id),
                        topic_id: topic.id,
                        partition,
                    };
                    (key, StateRequest::Create(start))
                }));
            }
            if states != group.states {
                plan.records.push(ShareGroupRecord::States(Some(states)));
            }
        }
        let records = group.named(plan.records);
        self.write(context, &records).map_err(not_written)?;
        if plan.is_bumped {
            let (cause, why) = match (plan.is_subscription_changed, request.member_epoch) {
                (true, 0) => (RebalanceCause::MemberJoined, "joins"),
                (true, _) => (
                    RebalanceCause::SubscriptionChanged,
                    "changed its subscription",
                ),
                (false, _) => (RebalanceCause::TopicsChanged, "found changed topics"),
            };
            let reason = format!("{member_id} {why} (epoch {})", plan.epoch);
            context.note_rebalance(id, cause, &reason);
        }
        let group = self.shares.get_mut(id);
        let group = group.expect("the records of a join create the group");
        group.finish_heartbeat(context.topics);
        group.renew_session(
            &mut self.timers,
            member_id,
            now_ms.saturating_add(session_ms),
        );
        Ok(match reply {
            Some(reply) => ShareHeartbeatStep::Reply(reply),
            None => ShareHeartbeatStep::Initialize(StateChange {
                group: Arc::clone(&group.id),
                requests,
                version: group.changes.version(&mut *context.new_id),
                deletes_group: false,
            }),
        })
    }

    fn share_leave(
        &mut self,
        context: &mut CommandContext<'_>,
        request: &ShareHeartbeat,
    ) -> Result<ShareHeartbeatStep, Refusal> {
        self.check_share_member(request)?;
        let id = &request.group;
        let member_id = &request.member_id;
        self.remove_share_member(context, id, member_id)?;
        context.note_rebalance(
            id,
            RebalanceCause::MemberLeft,
            &format!("{member_id} leaves"),
        );
        Ok(ShareHeartbeatStep::Reply(ConsumerHeartbeatReply {
            error: ErrorCode::NONE,
            message: None,
            member_id: Some(member_id.clone()),
            member_epoch: LEAVE_EPOCH,
            heartbeat_interval_ms: 0,
            assignment: None,
        }))
    }

    fn remove_share_member(
        &mut self,
        context: &mut CommandContext<'_>,
        id: &str,
        member_id: &str,
    ) -> Result<(), Refusal> {
        let Some(group) = self.shares.get(id) else {
            return Ok(());
        };
        let mut group_context = GroupContext::of(context, id, &mut self.hashes);
        let records = group.named(group.plan_removal(&mut group_context, member_id));
        self.write(context, &records).map_err(not_written)
    }

    pub(super) fn share_timer_fired(
        &mut self,
        context: &mut CommandContext<'_>,
        id: &Arc<str>,
        at_ms: i64,
        kind: Kind,
    ) {
        let now_ms = context.now_ms;
        let Some(group) = self.shares.get_mut(id) else {
            return;
        };
        let member_id = match kind {
            Kind::MemberSession(member_id) => member_id,
            Kind::Loaded => {
                let timing = (context.configs)(id).share.or(context.limits.share.timing);
                let until_ms = now_ms.saturating_add(i64::from(timing.session_timeout_ms));
                return group.start_sessions(&mut self.timers, until_ms);
            }
            _ => return,
        };
        if !group.has_expired(&mut self.timers, &member_id, at_ms, now_ms) {
            return;
        }
        if self.remove_share_member(context, id, &member_id).is_err() {
            if let Some(group) = self.shares.get_mut(id) {
                let retry_ms = now_ms.saturating_add(RETRY_MS);
                group.renew_session(&mut self.timers, &member_id, retry_ms);
            }
            return;
        }
        let reason = RemovalCause::Session.reason();
        let why = format!("{member_id} is removed: {reason}");
        context.note_rebalance(id, RebalanceCause::MemberRemoved, &why);
        context.events.push(GroupEvent::MemberExpired {
            group: id.to_string(),
            member: member_id,
            cause: RemovalCause::Session,
            reason,
        });
    }

    /// Describes a share group, taking topic names from `topics`. Fails with GROUP_ID_NOT_FOUND
    /// (69) if the group is unknown or has another type.
    pub fn describe_share(
        &self,
        topics: &dyn Topics,
        group: &str,
    ) -> Result<DescribedShareGroup, Refusal> {
        Ok(self.share_group(group)?.described(topics))
    }
}
