//! Indexes derived from a group's members and resolved regular expressions. They are updated
//! incrementally so that a heartbeat does not iterate over all members.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::types::TopicId;

use super::assignment::partitions;
use super::member::Member;

/// The subscriber counts of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SubscriberCounts {
    pub(super) members: usize,
    /// The number of distinct regular expressions that match the topic.
    pub(super) regexes: usize,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    /// The member id of each static member, by instance id.
    pub(super) statics: BTreeMap<String, Arc<str>>,
    pub(super) topics: BTreeMap<String, SubscriberCounts>,
    /// The number of members that subscribe with each regular expression.
    pub(super) regexes: BTreeMap<String, usize>,
    /// The number of members that request each assignor.
    pub(super) assignors: BTreeMap<String, usize>,
    pub(super) classic_members: usize,
    /// The number of classic members that support each protocol.
    pub(super) protocols: BTreeMap<String, usize>,
    /// The owner of each partition, including partitions pending revocation.
    pub(super) owners: BTreeMap<(TopicId, i32), Arc<str>>,
}

pub(super) fn increment<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K) {
    *counts.entry(key).or_default() += 1;
}

pub(super) fn decrement(counts: &mut BTreeMap<String, usize>, key: &str) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

impl Index {
    /// Updates the indexes for a member that changes from `old` to `new`. Only the fields that
    /// differ are reindexed.
    pub(super) fn replace(&mut self, old: Option<&Member>, new: Option<&Member>) {
        let differ = |same: fn(&Member, &Member) -> bool| match (old, new) {
            (Some(old), Some(new)) => !same(old, new),
            _ => true,
        };
        if differ(|old, new| old.names == new.names) {
            self.replace_names(old, new);
        }
        if differ(|old, new| old.regex == new.regex) {
            if let Some(regex) = old.and_then(Member::regex) {
                decrement(&mut self.regexes, regex);
            }
            if let Some(regex) = new.and_then(Member::regex) {
                increment(&mut self.regexes, regex.to_owned());
            }
        }
        if differ(|old, new| old.assignor == new.assignor) {
            if let Some(name) = old.and_then(|member| member.assignor.as_deref()) {
                decrement(&mut self.assignors, name);
            }
            if let Some(name) = new.and_then(|member| member.assignor.clone()) {
                increment(&mut self.assignors, name);
            }
        }
        if differ(|old, new| old.classic == new.classic) {
            self.replace_protocols(old, new);
        }
        if differ(|old, new| old.assigned == new.assigned && old.revoking == new.revoking) {
            self.replace_owned(old, new);
        }
        self.replace_static(old, new);
    }

    fn replace_names(&mut self, old: Option<&Member>, new: Option<&Member>) {
        for name in old.into_iter().flat_map(|member| &member.names) {
            self.remove_subscriber(name, |subscribers| subscribers.members -= 1);
        }
        for name in new.into_iter().flat_map(|member| &member.names) {
            self.topics.entry(name.clone()).or_default().members += 1;
        }
    }

    fn remove_subscriber(&mut self, topic: &str, forget: impl FnOnce(&mut SubscriberCounts)) {
        if let Some(subscribers) = self.topics.get_mut(topic) {
            forget(subscribers);
            if *subscribers == SubscriberCounts::default() {
                self.topics.remove(topic);
            }
        }
    }

    /// Updates the indexes for a regular expression whose matches change from `old` to `new`.
    pub(super) fn replace_matches(&mut self, old: &[String], new: &[String]) {
        for topic in old {
            self.remove_subscriber(topic, |subscribers| subscribers.regexes -= 1);
        }
        for topic in new {
            self.topics.entry(topic.clone()).or_default().regexes += 1;
        }
    }

    fn replace_protocols(&mut self, old: Option<&Member>, new: Option<&Member>) {
        if let Some(classic) = old.and_then(|member| member.classic.as_ref()) {
            self.classic_members -= 1;
            for (name, _) in &classic.protocols {
                decrement(&mut self.protocols, name);
            }
        }
        if let Some(classic) = new.and_then(|member| member.classic.as_ref()) {
            self.classic_members += 1;
            for (name, _) in &classic.protocols {
                increment(&mut self.protocols, name.clone());
            }
        }
    }

    /// Updates the partition owners. A partition that another member has acquired in the meantime
    /// stays with that member.
    fn replace_owned(&mut self, old: Option<&Member>, new: Option<&Member>) {
        if let Some(old) = old {
            for partition in partitions(&old.assigned).chain(partitions(&old.revoking)) {
                if self.owners.get(&partition) == Some(&old.id) {
                    self.owners.remove(&partition);
                }
            }
        }
        if let Some(new) = new {
            for partition in partitions(&new.assigned).chain(partitions(&new.revoking)) {
                self.owners.insert(partition, Arc::clone(&new.id));
            }
        }
    }

    fn replace_static(&mut self, old: Option<&Member>, new: Option<&Member>) {
        if let Some((old, instance_id)) = old.and_then(|m| Some((m, m.instance_id.as_ref()?)))
            && self.statics.get(instance_id) == Some(&old.id)
        {
            self.statics.remove(instance_id);
        }
        if let Some((new, instance_id)) = new.and_then(|m| Some((m, m.instance_id.clone()?))) {
            self.statics.insert(instance_id, Arc::clone(&new.id));
        }
    }
}
