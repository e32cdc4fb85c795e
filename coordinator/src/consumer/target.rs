//! The target assignment of a group. It is recomputed when the group epoch is ahead of the target
//! epoch and the assignment interval has elapsed.

use std::collections::BTreeMap;

use super::assignment::{Target, target_record};
use super::assignor::{Assignor, Subscriber, Subscription};
use super::index::{decrement, increment};
use super::member::Member;
use super::subscribe::Draft;
use super::{ConsumerGroup, GroupContext};
use crate::records::ConsumerRecord;
use crate::topics::Topics;

impl ConsumerGroup {
    /// Returns a member's target assignment. A static member inherits the target of its previous
    /// member id.
    pub(super) fn target_of(&self, member: &Member) -> Target {
        let id = match &member.instance_id {
            None => Some(&*member.id),
            Some(instance_id) => self.index.statics.get(instance_id).map(|id| &**id),
        };
        id.and_then(|id| self.targets.get(id))
            .cloned()
            .unwrap_or_default()
    }
}

/// Returns the time until a group that was last assigned at `last_ms` may be assigned again, or 0
/// if it may be assigned now. Assigning more often would only move partitions back and forth.
pub(crate) fn assignment_delay_ms(last_ms: i64, interval_ms: i32, now_ms: i64) -> i64 {
    // If the clock was set back, do not wait for it to catch up, unlike Kafka.
    if last_ms == 0 || now_ms < last_ms {
        return 0;
    }
    let due_ms = last_ms.saturating_add(i64::from(interval_ms));
    due_ms.saturating_sub(now_ms).max(0)
}

impl Draft<'_> {
    /// Recomputes the target assignment if it is due. Returns the resulting target epoch and the
    /// member's target.
    pub(super) fn put_target(&mut self, group_context: &GroupContext<'_>) -> (i32, Target) {
        let group = self.group;
        let interval_ms = group_context.assignment_interval_ms();
        let delay_ms =
            assignment_delay_ms(group.target_timestamp_ms, interval_ms, group_context.now_ms);
        if group.target_epoch >= self.epoch || delay_ms > 0 {
            return (group.target_epoch, group.target_of(&self.member));
        }
        let targets = self.assign(self.assignor(group_context), group_context.topics);
        let mut mine = Target::new();
        for (member_id, target) in targets {
            if *member_id == *self.member.id {
                mine.clone_from(&target);
            }
            // The target of a member that replaces another exists only in the pending records, not
            // yet in `group.targets`.
            if group.targets.get(&member_id) != Some(&target) {
                self.records.push(target_record(&member_id, &target));
            }
        }
        let record = ConsumerRecord::target_epoch(self.epoch, group_context.now_ms);
        self.records.push(record);
        (self.epoch, mine)
    }

    /// Returns the assignor that the group prefers after the command.
    fn assignor(&self, group_context: &GroupContext<'_>) -> Assignor {
        let mut asked = self.group.index.assignors.clone();
        if let Some(name) = self.base.assignor.as_deref().filter(|_| self.is_counted()) {
            decrement(&mut asked, name);
        }
        if let Some(name) = self.member.assignor.clone() {
            increment(&mut asked, name);
        }
        Assignor::preferred(&asked, &group_context.limits.consumer)
    }

    /// Whether the command changes an input of the assignment other than the subscriptions: the
    /// group's assignor, or an instance id, by which the range assignor orders the members.
    pub(super) fn changes_assignor_input(&self, group_context: &GroupContext<'_>) -> bool {
        let before =
            || Assignor::preferred(&self.group.index.assignors, &group_context.limits.consumer);
        (self.member.assignor != self.base.assignor && self.assignor(group_context) != before())
            || (self.member.instance_id != self.base.instance_id && self.is_counted())
    }

    /// Returns true if the group's index includes the member in its state before the command.
    pub(super) fn is_counted(&self) -> bool {
        self.group.has_member(&self.base.id) || self.replaced.is_some()
    }

    fn assign(&self, assignor: Assignor, topics: &dyn Topics) -> Vec<(String, Target)> {
        let group = self.group;
        let leaves = |id: &str| *id == *self.member.id || self.replaced.as_deref() == Some(id);
        let others = group.members.values().filter(|member| !leaves(&member.id));
        let mine = self.replaced.as_deref().unwrap_or(&self.member.id);
        let mut subscriptions = Subscriptions::default();
        let mut subscribers: Vec<Subscriber<'_>> = others
            .chain([&self.member])
            .map(|member| Subscriber {
                id: &member.id,
                instance_id: member.instance_id.as_deref(),
                subscription: subscriptions.of(group, topics, member),
                before: group.targets.get(if member.id == self.member.id {
                    mine
                } else {
                    &member.id
                }),
            })
            .collect();
        subscribers.sort_by_key(|subscriber| subscriber.id);
        let targets = assignor.assign(&subscribers, &subscriptions.all);
        let ids = subscribers
            .iter()
            .map(|subscriber| subscriber.id.to_owned());
        ids.zip(targets).collect()
    }
}

/// The distinct subscriptions of the members.
#[derive(Default)]
struct Subscriptions<'a> {
    all: Vec<Subscription>,
    by_subscription: BTreeMap<(&'a std::collections::BTreeSet<String>, &'a str), usize>,
}

impl<'a> Subscriptions<'a> {
    fn of(&mut self, group: &ConsumerGroup, topics: &dyn Topics, member: &'a Member) -> usize {
        let words = (&member.names, member.regex.as_str());
        if let Some(known) = self.by_subscription.get(&words) {
            return *known;
        }
        let resolved = member.regex().and_then(|regex| group.resolved.get(regex));
        let matched = resolved.into_iter().flat_map(|value| &value.topics);
        let names = member.names.iter().chain(matched);
        let found = names.filter_map(|name| topics.by_name(name));
        let mut reads: Subscription = found.map(|topic| (topic.id, topic.partitions)).collect();
        reads.sort_unstable();
        reads.dedup();
        let same = self.all.iter().position(|known| *known == reads);
        let at = same.unwrap_or_else(|| {
            self.all.push(reads);
            self.all.len() - 1
        });
        self.by_subscription.insert(words, at);
        at
    }
}
