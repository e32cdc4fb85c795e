//! Classic protocol requests to consumer groups, and conversions between the two group types.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;

use super::GroupCoordinator;
use crate::command::{JoinGroup, JoinReply};
use crate::consumer::GroupContext;
use crate::context::{CommandContext, GroupEvent, RebalanceCause};
use crate::group::{ClassicContext, Group};
use crate::records::GroupRecord;

impl GroupCoordinator {
    /// Appends and applies records that may convert a classic group to another type. The
    /// classic group's waiting JoinGroup and SyncGroup requests are answered.
    pub(super) fn write_converting(
        &mut self,
        context: &mut CommandContext<'_>,
        id: &Arc<str>,
        records: &[GroupRecord],
    ) -> Result<(), ErrorCode> {
        if records.is_empty() {
            return Ok(());
        }
        context.writer.append(records)?;
        if let Some(mut classic) = self.groups.remove(id) {
            let had_members = !classic.is_empty();
            classic.abandon(&mut ClassicContext::new(context, &mut self.timers));
            if had_members {
                context.events.push(GroupEvent::Converted {
                    group: id.to_string(),
                    to: "consumer",
                });
            }
        }
        for record in records {
            self.replay(record);
        }
        if let Some(group) = self.consumers.get_mut(id) {
            group.watch_classic(&mut self.timers, context.now_ms);
        }
        Ok(())
    }

    /// Replaces the consumer group with the classic `group`. If `rebalance` is given, all members
    /// must rejoin.
    pub(super) fn become_classic(
        &mut self,
        context: &mut CommandContext<'_>,
        id: &Arc<str>,
        mut group: Group,
        records: &[GroupRecord],
        rebalance: Option<(RebalanceCause, &str)>,
    ) -> Result<(), ErrorCode> {
        self.write(context, records)?;
        context.events.push(GroupEvent::Converted {
            group: id.to_string(),
            to: "classic",
        });
        group.finish_loading(context.now_ms, &mut self.timers);
        if let Some((cause, reason)) = rebalance {
            let mut at = ClassicContext::new(context, &mut self.timers);
            group.rebalance(&mut at, cause, reason);
        }
        // Replace the group that was built from the record, which stores only one protocol per
        // member.
        self.groups.insert(Arc::clone(id), group);
        Ok(())
    }

    /// Handles JoinGroup for a consumer group that has members.
    pub(super) fn join_consumer(
        &mut self,
        context: &mut CommandContext<'_>,
        request: &JoinGroup,
    ) -> JoinReply {
        let member_id = if request.member_id.is_empty() {
            TopicId((context.new_id)()).to_string()
        } else {
            request.member_id.clone()
        };
        match self.try_join_consumer(context, request, &member_id) {
            Ok(reply) => reply,
            Err(error) if error == ErrorCode::MEMBER_ID_REQUIRED => {
                JoinReply::error(error, member_id)
            }
            Err(error @ ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => {
                JoinReply::error(error, String::new())
            }
            Err(error) => JoinReply::error(error, request.member_id.clone()),
        }
    }

    fn try_join_consumer(
        &mut self,
        context: &mut CommandContext<'_>,
        request: &JoinGroup,
        member_id: &str,
    ) -> Result<JoinReply, ErrorCode> {
        let id: Arc<str> = Arc::from(request.group.as_str());
        let group = self
            .consumers
            .get(&id)
            .ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let mut group_context = GroupContext::of(context, &id, &mut self.hashes);
        let plan = group.plan_join(&mut group_context, request, member_id)?;
        let mut records = group.named(plan.records.clone());
        let leaving = BTreeSet::new();
        let converted = plan.downgrade.as_ref().and_then(|downgrade| {
            let (classic, gone) = group.to_classic(context, &leaving, Some(downgrade))?;
            Some((classic, gone, downgrade.rebalance))
        });
        if let Some((classic, gone, rebalance)) = converted {
            records.extend(gone);
            let reason = rebalance.then_some((
                RebalanceCause::SubscriptionChanged,
                "downgraded to a classic group with changed subscriptions",
            ));
            self.become_classic(context, &id, classic, &records, reason)?;
            return Ok(plan.reply);
        }
        self.write(context, &records)?;
        if let Some(group) = self.consumers.get_mut(&id) {
            group.finish_join(&mut self.timers, &plan, context.now_ms);
        }
        if let Some(epoch) = plan.bumped {
            let reason = format!("{member_id} joins with the classic protocol (epoch {epoch})");
            context.note_rebalance(&id, RebalanceCause::MemberJoined, &reason);
        }
        Ok(plan.reply)
    }
}
