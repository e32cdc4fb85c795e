//! Executes consumer group commands. Each one looks up the group, plans the change, writes the
//! records, and then updates the timers.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;

use super::types::must_rejoin;
use super::{GroupCoordinator, not_written, wrong_type};
use crate::command::{
    ConsumerHeartbeat, ConsumerHeartbeatReply, DescribedConsumerGroup, GroupType, LeaveGroup,
    LeftMember, Refusal,
};
use crate::consumer::{ConsumerGroup, GroupContext, STATIC_LEAVE_EPOCH, check_heartbeat};
use crate::context::{
    CommandContext, ConsumerLimits, GroupEvent, GroupLimits, RebalanceCause, RemovalCause,
};
use crate::group::Group;
use crate::records::ConsumerRecord;
use crate::timers::Kind;
use crate::topics::Topics;

const SUBSCRIPTION_OR_TOPICS: &str = "changed its subscription, or the topics have changed";

impl GroupCoordinator {
    pub(super) fn replay_consumer(&mut self, group: &str, record: &ConsumerRecord) {
        if *record == ConsumerRecord::GroupEpoch(None) {
            self.consumers.remove(group);
            return;
        }
        if let Some(known) = self.consumers.get_mut(group) {
            return known.apply(record);
        }
        if record.is_tombstone() {
            return;
        }
        self.remove_group(group);
        let id: Arc<str> = Arc::from(group);
        let mut known = ConsumerGroup::new(Arc::clone(&id));
        known.apply(record);
        self.consumers.insert(id, known);
    }

    pub(super) fn finish_loading_consumers(&mut self, now_ms: i64) {
        // The default timeout is a placeholder. The `Loaded` timer replaces it at the next tick,
        // which has the configured limits.
        let timeout_ms = ConsumerLimits::default().session_timeout_ms;
        for group in self.consumers.values_mut() {
            group.finish_loading(&mut self.timers, now_ms, timeout_ms);
            self.timers.add(now_ms, &group.id, Kind::Loaded);
        }
    }

    /// Handles ConsumerGroupHeartbeat (KIP-848): a member joins, renews its session, acknowledges
    /// an assignment, or leaves.
    pub fn consumer_heartbeat(
        &mut self,
        context: &mut CommandContext<'_>,
        request: ConsumerHeartbeat,
    ) -> ConsumerHeartbeatReply {
        let reply = match check_heartbeat(&request, &context.limits.consumer) {
            Ok(()) if request.member_epoch < 0 => self.consumer_leave(context, &request),
            Ok(()) => self.consumer_live(context, request),
            Err(refusal) => Err(refusal),
        };
        reply.unwrap_or_else(ConsumerHeartbeatReply::from)
    }

    fn consumer_live(
        &mut self,
        context: &mut CommandContext<'_>,
        request: ConsumerHeartbeat,
    ) -> Result<ConsumerHeartbeatReply, Refusal> {
        let id: Arc<str> = Arc::from(request.group.as_str());
        let member_id = if request.member_id.is_empty() {
            TopicId((context.new_id)()).to_string()
        } else {
            request.member_id.clone()
        };
        let mut group_context = GroupContext::of(context, &id, &mut self.hashes);
        let mut made = None;
        let mut records = Vec::new();
        let group = match self.consumers.get(&id) {
            Some(group) => group,
            None => {
                if self.shares.contains_key(&id) || self.streams.contains_key(&id) {
                    return Err(wrong_type(&id, GroupType::Consumer));
                }
                if request.member_epoch != 0 {
                    return Err(must_rejoin(context.limits, &id, &member_id));
                }
                let (group, conversion) = match self.groups.get(&id) {
                    Some(classic) if !classic.is_empty() => {
                        ConsumerGroup::of_classic(classic, &mut group_context)?
                    }
                    other => (
                        ConsumerGroup::new(Arc::clone(&id)),
                        other.map(Group::tombstone_record).into_iter().collect(),
                    ),
                };
                records = conversion;
                made.insert(group)
            }
        };
        let plan = group.plan_heartbeat(&mut group_context, &request, &member_id)?;
        records.extend(group.named(plan.records.clone()));
        self.write_converting(context, &id, &records)
            .map_err(not_written)?;
        if let Some(group) = self.consumers.get_mut(&id) {
            group.finish_heartbeat(&mut self.timers, &plan, context.now_ms);
        }
        if let Some(epoch) = plan.bumped {
            let changed = request.subscribed_topic_names.is_some()
                || request.subscribed_topic_regex.is_some();
            let (cause, why) = match (request.member_epoch, changed) {
                (0, _) => (RebalanceCause::MemberJoined, "joins"),
                (_, true) => (RebalanceCause::SubscriptionChanged, SUBSCRIPTION_OR_TOPICS),
                (_, false) => (RebalanceCause::TopicsChanged, SUBSCRIPTION_OR_TOPICS),
            };
            let reason = format!("{member_id} {why} (epoch {epoch})");
            context.note_rebalance(&id, cause, &reason);
        }
        self.refresh_regexes(context, &id);
        Ok(plan.reply)
    }

    /// Resolves the group's regular expressions if that is due. Kafka resolves them asynchronously,
    /// so the heartbeat that adds an expression is answered without the result. Here they are
    /// resolved within the same command, after the reply has been built.
    fn refresh_regexes(&mut self, context: &mut CommandContext<'_>, id: &Arc<str>) {
        let interval_ms = context.limits.consumer.regex_refresh_interval_ms;
        let version = context.topics.version();
        let Some(group) = self.consumers.get(id) else {
            return;
        };
        if !group.wants_refresh(context.now_ms, version, interval_ms) {
            return;
        }
        let mut group_context = GroupContext::of(context, id, &mut self.hashes);
        let records = group.plan_refresh(&mut group_context);
        let bumped = records.iter().find_map(|record| match record {
            ConsumerRecord::GroupEpoch(Some(value)) => Some(value.epoch),
            _ => None,
        });
        let records = group.named(records);
        // If the write fails, the next heartbeat resolves the expressions again.
        if self.write(context, &records).is_err() {
            return;
        }
        if let Some(group) = self.consumers.get_mut(id) {
            group.refreshed(context.now_ms, version);
        }
        if let Some(epoch) = bumped {
            let reason = format!("the regex subscriptions match different topics (epoch {epoch})");
            context.note_rebalance(id, RebalanceCause::TopicsChanged, &reason);
        }
    }

    fn consumer_leave(
        &mut self,
        context: &mut CommandContext<'_>,
        request: &ConsumerHeartbeat,
    ) -> Result<ConsumerHeartbeatReply, Refusal> {
        let id: Arc<str> = Arc::from(request.group.as_str());
        let Some(group) = self.consumers.get(&id) else {
            return Err(self.not_of_type(&id, GroupType::Consumer));
        };
        let member_id = group.leaving(request)?.to_owned();
        if request.member_epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_some() {
            let records = group.named(group.plan_temporary_leave(&member_id));
            self.write(context, &records).map_err(not_written)?;
        } else {
            let leaving = BTreeSet::from([member_id.clone()]);
            let reason = format!("{member_id} leaves");
            self.fence(context, &id, &leaving, RebalanceCause::MemberLeft, &reason)
                .map_err(not_written)?;
        }
        Ok(ConsumerHeartbeatReply {
            error: ErrorCode::NONE,
            message: None,
            member_id: Some(member_id),
            member_epoch: request.member_epoch,
            heartbeat_interval_ms: 0,
            assignment: None,
        })
    }

    /// Removes members from a consumer group. The remaining members may be downgraded to a classic
    /// group.
    pub(super) fn fence(
        &mut self,
        context: &mut CommandContext<'_>,
        id: &Arc<str>,
        leaving: &BTreeSet<String>,
        cause: RebalanceCause,
        reason: &str,
    ) -> Result<(), ErrorCode> {
        let Some(group) = self.consumers.get(id).filter(|_| !leaving.is_empty()) else {
            return Ok(());
        };
        if group.downgrades_without(context.limits, leaving)
            && let Some((classic, records)) = group.to_classic(context, leaving, None)
        {
            let reason = format!("downgraded to a classic group: {reason}");
            return self.become_classic(context, id, classic, &records, Some((cause, &reason)));
        }
        let mut group_context = GroupContext::of(context, id, &mut self.hashes);
        let records = group.named(group.plan_fence(&mut group_context, leaving));
        self.write(context, &records)?;
        context.note_rebalance(id, cause, reason);
        Ok(())
    }

    /// Handles LeaveGroup for a consumer group. It can also remove members of the consumer
    /// protocol.
    pub(super) fn leave_consumer(
        &mut self,
        context: &mut CommandContext<'_>,
        request: LeaveGroup,
    ) -> Result<Vec<LeftMember>, ErrorCode> {
        let id: Arc<str> = Arc::from(request.group.as_str());
        let Some(group) = self.consumers.get(&id) else {
            return Err(ErrorCode::UNKNOWN_MEMBER_ID);
        };
        let (left, leaving) = group.leaving_classic(request.members);
        let who: Vec<&str> = leaving.iter().map(String::as_str).collect();
        let reason = format!("{} leaves", who.join(", "));
        self.fence(context, &id, &leaving, RebalanceCause::MemberLeft, &reason)?;
        Ok(left)
    }

    pub(super) fn consumer_timer_fired(
        &mut self,
        context: &mut CommandContext<'_>,
        id: &Arc<str>,
        at_ms: i64,
        kind: Kind,
    ) {
        let timeout_ms = GroupContext::of(context, id, &mut self.hashes).session_timeout_ms();
        let Some(group) = self.consumers.get_mut(id) else {
            return;
        };
        if kind == Kind::Loaded {
            return group.finish_loading(&mut self.timers, context.now_ms, timeout_ms);
        }
        let overdue = group.overdue(&mut self.timers, at_ms, context.now_ms, &kind);
        let Some((member_id, reason)) = overdue else {
            return;
        };
        let leaving = BTreeSet::from([member_id.clone()]);
        let why = format!("{member_id} is removed: {reason}");
        let cause = match kind {
            Kind::MemberSession(_) => RemovalCause::Session,
            Kind::MemberSync(_) => RemovalCause::Sync,
            _ => RemovalCause::Rebalance,
        };
        let fenced = self.fence(context, id, &leaving, RebalanceCause::MemberRemoved, &why);
        if fenced.is_err() {
            if let Some(group) = self.consumers.get_mut(id) {
                group.try_again(&mut self.timers, context.now_ms, kind);
            }
            return;
        }
        context.events.push(GroupEvent::MemberExpired {
            group: id.to_string(),
            member: member_id,
            cause,
            reason,
        });
    }

    /// Describes a consumer group, taking topic names from `topics`. Fails with GROUP_ID_NOT_FOUND
    /// (69) if the group is unknown or has another type.
    pub fn describe_consumer(
        &self,
        topics: &dyn Topics,
        limits: &GroupLimits,
        group: &str,
    ) -> Result<DescribedConsumerGroup, Refusal> {
        match self.consumers.get(group) {
            Some(known) => Ok(known.described(topics, limits)),
            None => Err(self.not_of_type(group, GroupType::Consumer)),
        }
    }
}
