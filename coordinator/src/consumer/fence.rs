//! Removes members from a consumer group: when they leave permanently or temporarily, or when they
//! time out.

use std::collections::{BTreeMap, BTreeSet};

use super::index::increment;
use super::member::{Member, STATIC_LEAVE_EPOCH, member_tombstones};
use super::{ConsumerGroup, GroupContext};
use crate::command::{ConsumerHeartbeat, Refusal};
use crate::records::ConsumerRecord;

impl ConsumerGroup {
    /// Returns the id of the member that a heartbeat with epoch -1 or -2 refers to.
    pub(crate) fn leaving(&self, request: &ConsumerHeartbeat) -> Result<&str, Refusal> {
        let member_id = &request.member_id;
        let member = match &request.instance_id {
            None => self.members.get(member_id.as_str()),
            Some(instance_id) => {
                let known = self.static_member(instance_id);
                Some(self.check_instance(known, member_id, instance_id)?)
            }
        };
        let member = member.ok_or_else(|| self.not_a_member(member_id))?;
        Ok(&member.id)
    }

    /// Returns the records for a static member that leaves temporarily. It keeps its partitions
    /// until it rejoins.
    pub(crate) fn plan_temporary_leave(&self, member_id: &str) -> Vec<ConsumerRecord> {
        let Some(member) = self.members.get(member_id) else {
            return Vec::new();
        };
        let mut member = member.clone();
        member.epoch = STATIC_LEAVE_EPOCH;
        member.revoking.clear();
        // The member that rejoins counts as having owned these partitions since epoch 0.
        for epoch in member
            .assigned
            .values_mut()
            .flat_map(|topic| topic.values_mut())
        {
            *epoch = 0;
        }
        vec![member.current_record()]
    }

    /// Returns the records that remove members and bump the group epoch. Does not iterate over the
    /// remaining members.
    pub(crate) fn plan_fence(
        &self,
        group_context: &mut GroupContext<'_>,
        leaving: &BTreeSet<String>,
    ) -> Vec<ConsumerRecord> {
        let members = leaving
            .iter()
            .filter_map(|id| self.members.get(id.as_str()));
        let members: Vec<&Member> = members.collect();
        let mut records: Vec<ConsumerRecord> = members
            .iter()
            .flat_map(|member| member_tombstones(&member.id))
            .collect();
        let mut names: BTreeMap<&str, usize> = BTreeMap::new();
        let mut regexes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in &members {
            member
                .names
                .iter()
                .for_each(|name| increment(&mut names, name));
            member
                .regex()
                .into_iter()
                .for_each(|regex| increment(&mut regexes, regex));
        }
        // When the last member with a regular expression leaves, the group unsubscribes from the
        // topics that it matched.
        regexes.retain(|regex, count| self.index.regexes.get(*regex) == Some(count));
        let mut matched: BTreeMap<&str, usize> = BTreeMap::new();
        for regex in regexes.keys() {
            records.push(ConsumerRecord::Regex {
                regex: (*regex).to_owned(),
                value: None,
            });
            let topics = self
                .resolved
                .get(*regex)
                .into_iter()
                .flat_map(|value| &value.topics);
            topics.for_each(|topic| increment(&mut matched, topic));
        }
        let gone_of =
            |counts: &BTreeMap<&str, usize>, name: &str| counts.get(name).copied().unwrap_or(0);
        let still_read = self.index.topics.iter().filter(|(name, subscribers)| {
            subscribers.members > gone_of(&names, name)
                || subscribers.regexes > gone_of(&matched, name)
        });
        let names = still_read.map(|(name, _)| name.as_str());
        let hash = group_context.assignment_hash(names);
        let epoch = self.epoch.saturating_add(1);
        records.push(ConsumerRecord::group_epoch(epoch, hash));
        if members.len() == self.members.len() {
            // The target assignment of an empty group is up to date. The timestamp is 0 so that the
            // next member does not wait for the assignment interval.
            records.push(ConsumerRecord::target_epoch(epoch, 0));
        }
        records
    }
}
