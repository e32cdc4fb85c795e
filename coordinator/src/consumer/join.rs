//! JoinGroup on a consumer group: a classic member joins, or rejoins at the coordinator's request.
//! The reply is immediate, and its generation is the member epoch.

use ottla_protocol::error::ErrorCode;

use super::embedded::{self, Named};
use super::member::Member;
use super::reconcile::Goal;
use super::subscribe::{Draft, RegexChange};
use super::{ConsumerGroup, GroupContext};
use crate::command::{JoinGroup, JoinReply, TopicPartitions};
use crate::context::MigrationPolicy;
use crate::records::{ClassicValue, ConsumerRecord};
use crate::timers::Timers;
use crate::topics::Topics;

/// The outcome of a JoinGroup. It takes effect once its records are written.
pub(crate) struct JoinPlan {
    pub(crate) records: Vec<ConsumerRecord>,
    pub(crate) reply: JoinReply,
    pub(crate) member_id: String,
    session_timeout_ms: i32,
    rebalance_timeout_ms: i32,
    compared: Option<u64>,
    pub(crate) bumped: Option<i32>,
    /// Set if the join replaces the last member of the consumer protocol, which downgrades the
    /// group to a classic group.
    pub(crate) downgrade: Option<Downgrade>,
}

pub(crate) struct Downgrade {
    /// The id of the member that the joining member replaces.
    pub(crate) replaced: String,
    pub(super) joining: Member,
    /// The target assignment is out of date, so all members must rejoin.
    pub(crate) rebalance: bool,
}

impl ConsumerGroup {
    /// Plans a JoinGroup. `member_id` is the id from the request, or a newly generated one.
    pub(crate) fn plan_join(
        &self,
        group_context: &mut GroupContext<'_>,
        request: &JoinGroup,
        member_id: &str,
    ) -> Result<JoinPlan, ErrorCode> {
        if group_context.limits.consumer.migration_policy == MigrationPolicy::Disabled {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        self.check_size(group_context, member_id, request.instance_id.as_deref())
            .map_err(|refusal| refusal.error)?;
        let metadata = self.check_protocols(request)?;
        if request.requires_known_member_id
            && request.member_id.is_empty()
            && request.instance_id.is_none()
        {
            return Err(ErrorCode::MEMBER_ID_REQUIRED);
        }
        // Kafka returns an unknown error for a malformed subscription.
        let subscription =
            embedded::subscription(metadata).ok_or(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)?;
        let mut draft = self.classic_draft(request, member_id)?;
        draft.member.update_from_join(request, &subscription);
        let names_changed = draft.put_member();
        let regex = draft.put_regex().map_err(|refusal| refusal.error)?;
        let changed = names_changed || regex != RegexChange::No;
        draft.put_epoch(group_context, changed);
        let owned = owned_of(&subscription.owned, group_context.topics);
        let replaced = draft.replaced.clone();
        let downgrade = replaced.filter(|old| self.downgrades_with(group_context, old));
        let (target_epoch, target) = match &downgrade {
            // All members will rejoin, so this member's current assignment does not matter.
            Some(_) if self.target_epoch < draft.epoch => (self.target_epoch, None),
            Some(_) => (self.target_epoch, Some(self.target_of(&draft.member))),
            None => {
                let (epoch, target) = draft.put_target(group_context);
                (epoch, Some(target))
            }
        };
        if let Some(target) = &target {
            let goal = Goal {
                epoch: target_epoch,
                target,
                owned: Some(&owned),
                subscription_changed: changed,
                topics: group_context.topics,
            };
            draft.put_current(&goal).map_err(|refusal| refusal.error)?;
        }
        Ok(draft.join_plan(group_context, request, downgrade))
    }

    /// Returns the member's subscription, if the member shares a protocol with all classic members
    /// of the group.
    fn check_protocols<'r>(&self, request: &'r JoinGroup) -> Result<&'r bytes::Bytes, ErrorCode> {
        let error = ErrorCode::INCONSISTENT_GROUP_PROTOCOL;
        let all_know = |name: &str| {
            let known = self.index.protocols.get(name).copied().unwrap_or(0);
            known == self.index.classic_members
        };
        let suits = request.protocol_type == crate::group::CONSUMER
            && request.protocols.iter().any(|(name, _)| all_know(name));
        let first = request.protocols.first().filter(|_| suits).ok_or(error)?;
        Ok(&first.1)
    }

    fn classic_draft(&self, request: &JoinGroup, member_id: &str) -> Result<Draft<'_>, ErrorCode> {
        let Some(instance_id) = &request.instance_id else {
            let member = self.members.get(member_id).cloned();
            let member = member.unwrap_or_else(|| Member::new(member_id));
            return Ok(Draft::new(self, member));
        };
        let known = self.static_member(instance_id);
        if !request.member_id.is_empty() {
            let known = self.check_instance(known, member_id, instance_id);
            let known = known.map_err(|refusal| refusal.error)?;
            return Ok(Draft::new(self, known.clone()));
        }
        Ok(match known {
            Some(known) => self.replacing(known, member_id),
            None => Draft::new(self, Member::new(member_id)),
        })
    }

    /// Updates the timers and in-memory state after the records of `plan` have been written and
    /// applied. Called only if the group is still a consumer group.
    pub(crate) fn finish_join(&mut self, timers: &mut Timers, plan: &JoinPlan, now_ms: i64) {
        if plan.compared.is_some() {
            self.seen_topics = plan.compared;
        }
        let until_ms = now_ms.saturating_add(i64::from(plan.session_timeout_ms));
        self.renew_session(timers, &plan.member_id, until_ms);
        self.expect_sync(timers, &plan.member_id, now_ms, plan.rebalance_timeout_ms);
    }
}

/// Replaces topic names with topic ids, and omits topics that do not exist.
fn owned_of(named: &Named, topics: &dyn Topics) -> Vec<TopicPartitions> {
    let known = named.iter().filter_map(|(name, partitions)| {
        Some(TopicPartitions {
            topic_id: topics.by_name(name)?.id,
            partitions: partitions.clone(),
        })
    });
    known.collect()
}

impl Member {
    fn update_from_join(&mut self, request: &JoinGroup, subscription: &embedded::Subscription) {
        if request.instance_id.is_some() {
            self.instance_id.clone_from(&request.instance_id);
        }
        if subscription.rack_id.is_some() {
            self.rack_id.clone_from(&subscription.rack_id);
        }
        if request.rebalance_timeout_ms != -1 {
            self.rebalance_timeout_ms = request.rebalance_timeout_ms;
        }
        self.names = subscription.topics.iter().cloned().collect();
        // The classic protocol has no regex subscriptions.
        self.regex.clear();
        self.client.clone_from(&request.client);
        self.classic = Some(ClassicValue {
            session_timeout_ms: request.session_timeout_ms,
            protocols: request.protocols.clone(),
        });
    }
}

impl Draft<'_> {
    fn join_plan(
        self,
        group_context: &GroupContext<'_>,
        request: &JoinGroup,
        downgrade: Option<String>,
    ) -> JoinPlan {
        let protocol_name = self
            .member
            .preferred_protocol()
            .map(|(name, _)| name.clone());
        let reply = JoinReply {
            error: ErrorCode::NONE,
            generation: self.member.epoch,
            protocol_type: Some(crate::group::CONSUMER.to_owned()),
            protocol_name,
            leader: String::new(),
            skip_assignment: false,
            member_id: self.member.id.to_string(),
            members: Vec::new(),
        };
        JoinPlan {
            reply,
            member_id: self.member.id.to_string(),
            session_timeout_ms: request.session_timeout_ms,
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            compared: self.compared.then(|| group_context.topics.version()),
            bumped: (self.epoch != self.group.epoch).then_some(self.epoch),
            downgrade: downgrade.map(|replaced| Downgrade {
                replaced,
                rebalance: self.group.target_epoch < self.epoch,
                joining: self.member,
            }),
            records: self.records,
        }
    }
}
