//! ConsumerGroupHeartbeat of a member that joins or stays in the group. The member is updated, the
//! group epoch is bumped if the subscriptions have changed, a target assignment is computed for the
//! new epoch, and the member is reconciled one step towards it.

use ottla_protocol::error::ErrorCode;

use super::assignment::{holds_all, target_record, without_epochs};
use super::member::{Member, STATIC_LEAVE_EPOCH, member_tombstones};
use super::reconcile::Goal;
use super::subscribe::{Draft, RegexChange};
use super::{ConsumerGroup, GroupContext};
use crate::command::{ConsumerHeartbeat, ConsumerHeartbeatReply, Refusal, TopicPartitions};
use crate::records::ConsumerRecord;
use crate::timers::Timers;

/// The outcome of a heartbeat. It takes effect once its records are written.
pub(crate) struct Plan {
    pub(crate) records: Vec<ConsumerRecord>,
    pub(crate) reply: ConsumerHeartbeatReply,
    pub(crate) member_id: String,
    /// The member's assignment changed, so its revocation timer must be updated.
    moved: bool,
    session_timeout_ms: i32,
    /// The metadata version against which the metadata hash was checked, if it was checked.
    compared: Option<u64>,
    /// The new group epoch, if it was bumped.
    pub(crate) bumped: Option<i32>,
}

impl ConsumerGroup {
    pub(crate) fn plan_heartbeat(
        &self,
        group_context: &mut GroupContext<'_>,
        request: &ConsumerHeartbeat,
        member_id: &str,
    ) -> Result<Plan, Refusal> {
        self.check_size(group_context, member_id, request.instance_id.as_deref())?;
        let mut draft = match &request.instance_id {
            None => self.dynamic_draft(request, member_id)?,
            Some(instance_id) => {
                let is_strict = group_context.limits.is_strict;
                self.static_draft(request, member_id, instance_id, is_strict)?
            }
        };
        draft.member.update_from_heartbeat(request);
        let names_changed = draft.put_member();
        let regex = draft.put_regex()?;
        draft.put_epoch(
            group_context,
            names_changed || regex == RegexChange::Resolved,
        );
        let (target_epoch, target) = draft.put_target(group_context);
        let goal = Goal {
            epoch: target_epoch,
            target: &target,
            owned: request.owned.as_deref(),
            subscription_changed: names_changed || regex != RegexChange::No,
            topics: group_context.topics,
        };
        let moved = draft.put_current(&goal)?;
        Ok(draft.plan(group_context, request, moved))
    }

    /// A full group still admits its members, and a static member under a new member id.
    pub(super) fn check_size(
        &self,
        group_context: &GroupContext<'_>,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), Refusal> {
        let max_size = group_context.limits.consumer.max_size;
        if self.members.len() < max_size
            || self.has_member(member_id)
            || instance_id.is_some_and(|id| self.static_member(id).is_some())
        {
            return Ok(());
        }
        let message =
            format!("The consumer group has reached its maximum capacity of {max_size} members.");
        Err(Refusal::new(ErrorCode::GROUP_MAX_SIZE_REACHED, message))
    }

    fn dynamic_draft(
        &self,
        request: &ConsumerHeartbeat,
        member_id: &str,
    ) -> Result<Draft<'_>, Refusal> {
        let member = match self.members.get(member_id) {
            Some(member) => member.clone(),
            None if request.member_epoch == 0 => Member::new(member_id),
            None => return Err(self.not_a_member(member_id)),
        };
        member.check_epoch(request)?;
        Ok(Draft::new(self, member))
    }

    fn static_draft(
        &self,
        request: &ConsumerHeartbeat,
        member_id: &str,
        instance_id: &str,
        is_strict: bool,
    ) -> Result<Draft<'_>, Refusal> {
        let known = self.static_member(instance_id);
        if request.member_epoch != 0 {
            let known = self.check_instance(known, member_id, instance_id)?;
            known.check_epoch(request)?;
            return Ok(Draft::new(self, known.clone()));
        }
        let Some(known) = known else {
            let member = self.members.get(member_id).cloned();
            let member = member.unwrap_or_else(|| Member::new(member_id));
            return Ok(Draft::new(self, member));
        };
        if known.classic.is_none() && known.epoch != STATIC_LEAVE_EPOCH {
            // The member missed the response to its first heartbeat and is retrying. Kafka rejects
            // this retry although the member id is the same.
            if *known.id == *member_id && !is_strict {
                return Ok(Draft::new(self, known.clone()));
            }
            let message = format!(
                "Static member {member_id} with instance id {instance_id} cannot join the group \
                 because the instance id is owned by {} member.",
                known.id
            );
            return Err(Refusal::new(ErrorCode::UNRELEASED_INSTANCE_ID, message));
        }
        Ok(self.replacing(known, member_id))
    }

    /// Returns a draft for a static member that rejoins with a new member id.
    pub(super) fn replacing(&self, known: &Member, member_id: &str) -> Draft<'_> {
        let member = known.renamed(member_id);
        let target = self.targets.get(&*known.id).cloned().unwrap_or_default();
        let mut draft = Draft::new(self, member);
        draft.replaced = Some(known.id.to_string());
        draft.records.extend(member_tombstones(&known.id));
        draft.records.push(draft.member.record());
        draft.records.push(target_record(member_id, &target));
        draft.records.push(draft.member.current_record());
        draft
    }

    pub(super) fn not_a_member(&self, member_id: &str) -> Refusal {
        let message = format!("Member {member_id} is not a member of group {}.", self.id);
        Refusal::new(ErrorCode::UNKNOWN_MEMBER_ID, message)
    }

    /// Checks that the static member exists and has the given member id.
    pub(super) fn check_instance<'m>(
        &self,
        known: Option<&'m Member>,
        member_id: &str,
        instance_id: &str,
    ) -> Result<&'m Member, Refusal> {
        let Some(known) = known else {
            let message = format!("Instance id {instance_id} is unknown.");
            return Err(Refusal::new(ErrorCode::UNKNOWN_MEMBER_ID, message));
        };
        if *known.id != *member_id {
            let message = format!(
                "Static member {member_id} with instance id {instance_id} was fenced by member {}.",
                known.id
            );
            return Err(Refusal::new(ErrorCode::FENCED_INSTANCE_ID, message));
        }
        Ok(known)
    }

    /// Updates the timers and in-memory state after the records of `plan` have been written and
    /// applied.
    pub(crate) fn finish_heartbeat(&mut self, timers: &mut Timers, plan: &Plan, now_ms: i64) {
        if plan.compared.is_some() {
            self.seen_topics = plan.compared;
        }
        if plan.moved {
            self.watch_revocation(timers, &plan.member_id, now_ms);
        }
        let until_ms = now_ms.saturating_add(i64::from(plan.session_timeout_ms));
        self.renew_session(timers, &plan.member_id, until_ms);
        self.forget_classic(&plan.member_id);
    }
}

impl Member {
    /// Validates the member epoch of a heartbeat. The previous epoch is accepted if the member owns
    /// only partitions that are assigned to it: it has merely missed the last response.
    fn check_epoch(&self, request: &ConsumerHeartbeat) -> Result<(), Refusal> {
        let epoch = request.member_epoch;
        if epoch == 0 || epoch == self.epoch {
            return Ok(());
        }
        let owned: Option<&[TopicPartitions]> = request.owned.as_deref();
        let may_lag = epoch == self.previous_epoch
            && owned.is_some_and(|owned| holds_all(&self.assigned, owned));
        if epoch < self.epoch && may_lag {
            return Ok(());
        }
        let side = if epoch > self.epoch {
            "greater"
        } else {
            "smaller"
        };
        let message = format!(
            "The consumer group member has a {side} member epoch ({epoch}) than the one known by \
             the group coordinator ({}). The member must abandon all its partitions and rejoin.",
            self.epoch
        );
        Err(Refusal::new(ErrorCode::FENCED_MEMBER_EPOCH, message))
    }

    /// Updates the member from a heartbeat. Fields that the heartbeat omits keep their values.
    fn update_from_heartbeat(&mut self, request: &ConsumerHeartbeat) {
        if request.instance_id.is_some() {
            self.instance_id.clone_from(&request.instance_id);
        }
        if request.rack_id.is_some() {
            self.rack_id.clone_from(&request.rack_id);
        }
        if request.rebalance_timeout_ms != -1 {
            self.rebalance_timeout_ms = request.rebalance_timeout_ms;
        }
        // A joining member sends all its settings, so there no assignor means the default.
        if request.server_assignor.is_some() || request.member_epoch == 0 {
            self.assignor.clone_from(&request.server_assignor);
        }
        if let Some(names) = &request.subscribed_topic_names {
            self.names = names.iter().cloned().collect();
        }
        if let Some(regex) = &request.subscribed_topic_regex {
            self.regex.clone_from(regex);
        }
        self.client.clone_from(&request.client);
        self.classic = None;
    }
}

impl Draft<'_> {
    /// Reconciles the member one step towards the goal. Returns true if the member changed.
    pub(super) fn put_current(&mut self, goal: &Goal<'_>) -> Result<bool, Refusal> {
        if !goal.subscription_changed && self.member.is_reconciled_to(goal.epoch) {
            return Ok(false);
        }
        let next = self.group.reconcile(&self.member, goal)?;
        if next == self.member {
            return Ok(false);
        }
        self.records.push(next.current_record());
        self.member = next;
        Ok(true)
    }

    fn plan(
        self,
        group_context: &GroupContext<'_>,
        request: &ConsumerHeartbeat,
        moved: bool,
    ) -> Plan {
        let is_full_request = request.rebalance_timeout_ms != -1
            && request.owned.is_some()
            && (request.subscribed_topic_names.is_some()
                || request.subscribed_topic_regex.is_some());
        let assignment = (request.member_epoch == 0
            || is_full_request
            || self.member.assigned != self.base.assigned)
            .then(|| without_epochs(&self.member.assigned));
        Plan {
            reply: ConsumerHeartbeatReply {
                error: ErrorCode::NONE,
                message: None,
                member_id: Some(self.member.id.to_string()),
                member_epoch: self.member.epoch,
                heartbeat_interval_ms: group_context.heartbeat_interval_ms(),
                assignment,
            },
            member_id: self.member.id.to_string(),
            moved: moved || self.replaced.is_some(),
            session_timeout_ms: group_context.session_timeout_ms(),
            compared: self.compared.then(|| group_context.topics.version()),
            bumped: (self.epoch != self.group.epoch).then_some(self.epoch),
            records: self.records,
        }
    }
}
