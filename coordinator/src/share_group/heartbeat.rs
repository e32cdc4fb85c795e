//! Plans the records for a ShareGroupHeartbeat. The member is updated, the group epoch is bumped if
//! the subscriptions or the topics have changed, a target assignment is computed for the new epoch,
//! and the member takes its part of it.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::error::ErrorCode;

use super::ShareGroup;
use super::assignor::{self, Subscribed};
use super::states::real_topic;
use crate::command::{ConsumerHeartbeatReply, Refusal, ShareHeartbeat, TopicPartitions};
use crate::consumer::{GroupContext, assignment_delay_ms};
use crate::records::{
    GroupEpochValue, ShareCurrentValue, ShareGroupRecord, ShareMemberValue, TargetEpochValue,
};
use crate::topics::Topics;

pub(crate) const LEAVE_EPOCH: i32 = -1;
const MEMBER_ID_CHARS_MAX: usize = 36;
/// The heartbeat interval of a member that waits for partitions to be initialized.
const INITIALIZING_INTERVAL_MS: i64 = 500;
/// The shortest heartbeat interval of a member that waits for the next assignment.
const ASSIGNING_INTERVAL_MIN_MS: i64 = 50;

/// The subscribed topic names of each member.
type Subscriptions<'a> = BTreeMap<&'a str, &'a [String]>;

/// Validates a request on its own, before the group is looked up.
pub(crate) fn check_heartbeat(request: &ShareHeartbeat) -> Result<(), Refusal> {
    let names = request.subscribed_topic_names.as_deref();
    let rack_id = request.rack_id.as_deref();
    let message = if request.member_id.trim().is_empty() {
        "MemberId can't be empty."
    } else if request.member_id.encode_utf16().count() > MEMBER_ID_CHARS_MAX {
        "MemberId is longer than 36 characters."
    } else if request.group.trim().is_empty() {
        "GroupId can't be empty."
    } else if request.group.len() > i16::MAX as usize {
        "GroupId is longer than 32767 bytes."
    } else if rack_id.is_some_and(|rack_id| rack_id.trim().is_empty()) {
        "RackId can't be empty."
    } else if request.member_epoch == 0 && names.is_none_or(<[String]>::is_empty) {
        "SubscribedTopicNames must be set in first request."
    } else if request.member_epoch < LEAVE_EPOCH {
        "MemberEpoch is invalid."
    } else {
        return Ok(());
    };
    Err(Refusal::new(ErrorCode::INVALID_REQUEST, message))
}

/// The outcome of a heartbeat. It takes effect once its records are written.
pub(crate) struct Plan {
    pub(crate) records: Vec<ShareGroupRecord>,
    pub(crate) member: ShareMemberValue,
    pub(crate) is_subscription_changed: bool,
    /// The group epoch after the heartbeat.
    pub(crate) epoch: i32,
    pub(crate) is_bumped: bool,
}

impl ShareGroup {
    /// Validates the member and its epoch, and plans the changes of its metadata and of the group
    /// epoch.
    pub(crate) fn plan_heartbeat(
        &self,
        context: &mut GroupContext<'_>,
        request: &ShareHeartbeat,
    ) -> Result<Plan, Refusal> {
        self.check_member(context.limits.share.max_size, request)?;
        let known = self.members.get(&request.member_id).map(|it| &it.metadata);
        let mut member = known.cloned().unwrap_or_default();
        member.client.clone_from(&request.client);
        if request.rack_id.is_some() {
            member.rack_id.clone_from(&request.rack_id);
        }
        let mut is_subscription_changed = false;
        if let Some(names) = &request.subscribed_topic_names {
            let names = BTreeSet::from_iter(names);
            if names != BTreeSet::from_iter(&member.subscribed_topic_names) {
                is_subscription_changed = true;
                member.subscribed_topic_names = names.into_iter().cloned().collect();
            }
        }
        let mut records = Vec::new();
        if known != Some(&member) {
            records.push(ShareGroupRecord::Member {
                member_id: request.member_id.clone(),
                value: Some(member.clone()),
            });
        }
        let mut epoch = self.epoch.epoch;
        if is_subscription_changed || self.seen_topics != Some(context.topics.version()) {
            let subscriptions = self.subscriptions_with(&request.member_id, &member);
            let metadata_hash = metadata_hash(context, &subscriptions);
            if is_subscription_changed
                || metadata_hash != self.epoch.metadata_hash
                || self.is_target_outdated(context.topics, &subscriptions)
            {
                epoch = epoch.saturating_add(1);
                records.push(ShareGroupRecord::GroupEpoch(Some(GroupEpochValue {
                    epoch,
                    metadata_hash,
                })));
            }
        }
        Ok(Plan {
            records,
            member,
            is_subscription_changed,
            epoch,
            is_bumped: epoch != self.epoch.epoch,
        })
    }

    /// Notes that the records of a plan for this metadata version have been applied.
    pub(crate) fn finish_heartbeat(&mut self, topics: &dyn Topics) {
        self.seen_topics = Some(topics.version());
    }

    fn check_member(&self, max_size: usize, request: &ShareHeartbeat) -> Result<(), Refusal> {
        let epoch = request.member_epoch;
        let Some(member) = self.members.get(&request.member_id) else {
            if self.members.len() >= max_size {
                let message = format!(
                    "The share group has reached its maximum capacity of {max_size} members."
                );
                return Err(Refusal::new(ErrorCode::GROUP_MAX_SIZE_REACHED, message));
            }
            return match epoch {
                0 => Ok(()),
                _ => Err(self.not_a_member(&request.member_id)),
            };
        };
        let known = member.current.epoch;
        // A member with the previous epoch has missed the last response.
        if epoch == 0 || epoch == known || epoch == member.current.previous_epoch {
            return Ok(());
        }
        let side = if epoch > known { "greater" } else { "smaller" };
        let message = format!(
            "The share group member has a {side} member epoch ({epoch}) than the one known by the \
             group coordinator ({known}). The member must abandon all its partitions and rejoin."
        );
        Err(Refusal::new(ErrorCode::FENCED_MEMBER_EPOCH, message))
    }

    pub(crate) fn not_a_member(&self, member_id: &str) -> Refusal {
        let message = format!("Member {member_id} is not a member of group {}.", self.id);
        Refusal::new(ErrorCode::UNKNOWN_MEMBER_ID, message)
    }

    /// Adds the records for the target assignment and the member's assignment to `plan`, and
    /// returns the reply. With `is_urgent`, the assignment interval does not apply.
    pub(crate) fn plan_assignment(
        &self,
        context: &GroupContext<'_>,
        request: &ShareHeartbeat,
        plan: &mut Plan,
        is_urgent: bool,
    ) -> ConsumerHeartbeatReply {
        let member_id = &request.member_id;
        let timing = context.config.share.or(context.limits.share.timing);
        let mut interval_ms = i64::from(timing.heartbeat_interval_ms);
        let mut epoch = self.target_epoch.epoch;
        let mut assigned = self.targets.get(member_id).cloned().unwrap_or_default();
        if epoch < plan.epoch {
            let last_ms = self.target_epoch.timestamp_ms;
            let delay_ms =
                assignment_delay_ms(last_ms, timing.assignment_interval_ms, context.now_ms);
            if delay_ms == 0 || is_urgent {
                epoch = plan.epoch;
                assigned = self.plan_target(context, member_id, plan);
            } else {
                interval_ms = interval_ms.min(delay_ms.max(ASSIGNING_INTERVAL_MIN_MS));
            }
        }
        let names = &plan.member.subscribed_topic_names;
        let subscribed =
            Vec::from_iter(names.iter().filter_map(|it| real_topic(context.topics, it)));
        if !subscribed.iter().all(|it| self.states.is_initialized(it)) {
            interval_ms = interval_ms.min(INITIALIZING_INTERVAL_MS);
        }
        // A target that waits for the assignment interval may have topics that the member has left.
        let subscribed = BTreeSet::from_iter(subscribed.iter().map(|topic| topic.id));
        assigned.retain(|topic| subscribed.contains(&topic.topic_id));

        let none = ShareCurrentValue::default();
        let before = self.members.get(member_id).map_or(&none, |it| &it.current);
        let is_changed = assigned != before.assigned;
        if is_changed || epoch != before.epoch {
            let previous_epoch = if epoch == before.epoch {
                before.previous_epoch
            } else {
                before.epoch
            };
            plan.records.push(ShareGroupRecord::Current {
                member_id: member_id.clone(),
                value: Some(ShareCurrentValue {
                    epoch,
                    previous_epoch,
                    assigned: assigned.clone(),
                }),
            });
        }
        let sends_assignment = is_changed
            || request.subscribed_topic_names.is_some()
            || request.member_epoch != before.epoch;
        ConsumerHeartbeatReply {
            error: ErrorCode::NONE,
            message: None,
            member_id: Some(member_id.clone()),
            member_epoch: epoch,
            heartbeat_interval_ms: i32::try_from(interval_ms).unwrap_or(i32::MAX),
            assignment: sends_assignment.then_some(assigned),
        }
    }

    /// Adds the records of a new target assignment to `plan`, and returns the member's target.
    fn plan_target(
        &self,
        context: &GroupContext<'_>,
        member_id: &str,
        plan: &mut Plan,
    ) -> Vec<TopicPartitions> {
        let subscriptions = self.subscriptions_with(member_id, &plan.member);
        let before = subscriptions.keys().map(|id| self.targets.get(*id));
        let before = Vec::from_iter(before.map(|it| it.map_or(&[][..], Vec::as_slice)));
        let targets = assignor::assign(&before, &self.assignable(context.topics, &subscriptions));
        let mut mine = Vec::new();
        for (id, target) in subscriptions.into_keys().zip(targets) {
            if id == member_id {
                mine.clone_from(&target);
            }
            if self.targets.get(id) != Some(&target) {
                plan.records.push(ShareGroupRecord::Target {
                    member_id: id.to_owned(),
                    value: Some(target),
                });
            }
        }
        plan.records.push(target_epoch(plan.epoch, context.now_ms));
        mine
    }

    /// Returns the records that remove a member and bump the group epoch.
    pub(crate) fn plan_removal(
        &self,
        context: &mut GroupContext<'_>,
        member_id: &str,
    ) -> Vec<ShareGroupRecord> {
        let mut subscriptions = self.subscriptions();
        subscriptions.remove(member_id);
        let epoch = self.epoch.epoch.saturating_add(1);
        let mut records = vec![
            ShareGroupRecord::Current {
                member_id: member_id.to_owned(),
                value: None,
            },
            ShareGroupRecord::Target {
                member_id: member_id.to_owned(),
                value: None,
            },
            ShareGroupRecord::Member {
                member_id: member_id.to_owned(),
                value: None,
            },
            ShareGroupRecord::GroupEpoch(Some(GroupEpochValue {
                epoch,
                metadata_hash: metadata_hash(context, &subscriptions),
            })),
        ];
        if subscriptions.is_empty() {
            // The timestamp is 0 so that the next member does not wait for the assignment interval.
            records.push(target_epoch(epoch, 0));
        }
        records
    }

    fn subscriptions(&self) -> Subscriptions<'_> {
        let members = self.members.iter();
        members
            .map(|(id, member)| (id.as_str(), &member.metadata.subscribed_topic_names[..]))
            .collect()
    }

    fn subscriptions_with<'a>(
        &'a self,
        member_id: &'a str,
        member: &'a ShareMemberValue,
    ) -> Subscriptions<'a> {
        let mut subscriptions = self.subscriptions();
        subscriptions.insert(member_id, &member.subscribed_topic_names);
        subscriptions
    }

    /// Returns the initialized partitions of the subscribed topics that exist.
    fn assignable(
        &self,
        topics: &dyn Topics,
        subscriptions: &Subscriptions<'_>,
    ) -> Vec<Subscribed<'_>> {
        let mut subscribers: BTreeMap<&str, BTreeSet<usize>> = BTreeMap::new();
        for (member, names) in subscriptions.values().enumerate() {
            for name in *names {
                subscribers.entry(name).or_default().insert(member);
            }
        }
        let found = subscribers.into_iter().filter_map(|(name, members)| {
            let id = real_topic(topics, name)?.id;
            Some(Subscribed {
                id,
                partitions: &self.states.initialized.get(&id)?.partitions,
                members: members.into_iter().collect(),
            })
        });
        found.collect()
    }

    /// Whether the target assignment is that of the group epoch, although other partitions have
    /// become assignable since it was computed.
    fn is_target_outdated(&self, topics: &dyn Topics, subscriptions: &Subscriptions<'_>) -> bool {
        if self.target_epoch.epoch < self.epoch.epoch {
            return false;
        }
        let assignable = self.assignable(topics, subscriptions).into_iter();
        let assignable = assignable.flat_map(|it| it.partitions.iter().map(move |p| (it.id, *p)));
        let targets = self.targets.values();
        let assigned = targets.flat_map(|target| assignor::partitions(target));
        BTreeSet::from_iter(assignable) != BTreeSet::from_iter(assigned)
    }
}

fn metadata_hash(context: &mut GroupContext<'_>, subscriptions: &Subscriptions<'_>) -> i64 {
    let names = subscriptions.values().copied().flatten();
    let names = BTreeSet::from_iter(names.map(String::as_str));
    context.hashes.of_group(context.topics, names.into_iter())
}

fn target_epoch(epoch: i32, timestamp_ms: i64) -> ShareGroupRecord {
    ShareGroupRecord::TargetEpoch(Some(TargetEpochValue {
        epoch,
        timestamp_ms,
    }))
}
