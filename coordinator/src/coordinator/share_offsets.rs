//! Changes the stored states of a share group: sets or deletes its offsets, deletes the group, and
//! records the outcome of a [`StateChange`].
//!
//! An administrative change needs a group without members, and keeps members and other such changes
//! out until it has finished.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{Offset, TopicId};

use super::{GroupCoordinator, is_group_id, not_written};
use crate::command::{Refusal, StateChange};
use crate::context::CommandContext;
use crate::records::{GroupRecord, ShareGroupRecord, StatePartitions};
use crate::share_group::ShareGroup;
use crate::share_state::{SharePartitionKey, StateRequest};

impl GroupCoordinator {
    /// Returns the partitions for which a share group has a state. An unknown group has none.
    pub fn share_partitions(&self, group: &str) -> Vec<(TopicId, Vec<i32>)> {
        let topics = self.shares.get(group).into_iter();
        let topics = topics.flat_map(|group| &group.states.initialized);
        let topics = topics.map(|(id, named)| (*id, named.partitions.iter().copied().collect()));
        topics.collect()
    }

    /// Begins to set the start offsets of existing partitions, and creates a missing group. The
    /// change has one request for each of `starts`, in the same order.
    pub fn alter_share_offsets(
        &mut self,
        context: &mut CommandContext<'_>,
        group: &str,
        starts: &BTreeMap<(TopicId, i32), Offset>,
    ) -> Result<StateChange, Refusal> {
        let topics = BTreeSet::from_iter(starts.keys().map(|(id, _)| *id));
        let mut states = self.states_to_change(group, &topics, context.now_ms)?;
        for id in topics {
            if let Some(topic) = context.topics.by_id(id) {
                let named = starts.range((id, i32::MIN)..=(id, i32::MAX));
                states.add_topic(&topic, named.map(|((_, index), _)| *index));
            }
        }
        let starts = starts.iter();
        let requests =
            starts.map(|((id, index), start)| (*id, *index, StateRequest::Reset(*start)));
        self.begin_change(context, group, states, requests.collect())
    }

    /// Begins to delete the offsets of topics. The change has no request for a topic that the group
    /// does not know.
    pub fn delete_share_offsets(
        &mut self,
        context: &mut CommandContext<'_>,
        group: &str,
        topics: &BTreeSet<TopicId>,
    ) -> Result<StateChange, Refusal> {
        let mut states = self.states_to_change(group, topics, context.now_ms)?;
        self.share_group(group)?;
        let mut requests = Vec::new();
        for id in topics {
            let partitions = states.set_deleting(context.topics, *id).into_iter();
            requests.extend(partitions.map(|index| (*id, index, StateRequest::Delete)));
        }
        let change = self.begin_change(context, group, states, requests)?;
        if let Some(group) = self.shares.get_mut(group) {
            group.changes.expect_deletes(context.now_ms);
        }
        Ok(change)
    }

    /// Begins to delete a share group. The group stays until all its states are deleted, so that a
    /// deletion that fails can be repeated.
    pub fn delete_share_group(
        &mut self,
        context: &mut CommandContext<'_>,
        group: &str,
    ) -> Result<StateChange, Refusal> {
        let topics = self.share_group(group)?.states.topic_ids();
        Ok(StateChange {
            deletes_group: true,
            ..self.delete_share_offsets(context, group, &topics)?
        })
    }

    /// Returns the states of a group if its `topics` may be changed now. A missing group has none.
    fn states_to_change(
        &mut self,
        id: &str,
        topics: &BTreeSet<TopicId>,
        now_ms: i64,
    ) -> Result<StatePartitions, Refusal> {
        if !is_group_id(id) {
            return Err(Refusal::new(
                ErrorCode::INVALID_GROUP_ID,
                "The group id is invalid.",
            ));
        }
        self.check_share_available(id, now_ms)?;
        match self.shares.get(id) {
            Some(group) if !group.is_empty() => Err(Refusal::new(
                ErrorCode::NON_EMPTY_GROUP,
                "The group is not empty.",
            )),
            Some(group) if topics.iter().any(|topic| group.is_deleting(*topic, now_ms)) => {
                let message = format!("The offsets of group {id} are being deleted.");
                Err(Refusal::new(
                    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
                    message,
                ))
            }
            group => Ok(group.map(|it| it.states.clone()).unwrap_or_default()),
        }
    }

    fn begin_change(
        &mut self,
        context: &mut CommandContext<'_>,
        id: &str,
        states: StatePartitions,
        requests: Vec<(TopicId, i32, StateRequest)>,
    ) -> Result<StateChange, Refusal> {
        let id: Arc<str> = Arc::from(id);
        if !self.shares.contains_key(&id) {
            let record = GroupRecord::Share {
                group: id.to_string(),
                record: ShareGroup::creation_record(),
            };
            self.write(context, &[record]).map_err(not_written)?;
        }
        self.write_states(context, &id, states)
            .map_err(not_written)?;
        let version = (context.new_id)();
        if let Some(group) = self.shares.get_mut(&id) {
            group.changes.lock(version, context.now_ms);
        }
        let requests = requests.into_iter().map(|(topic_id, partition, request)| {
            let key = SharePartitionKey {
                group: Arc::clone(&id),
                topic_id,
                partition,
            };
            (key, request)
        });
        Ok(StateChange {
            requests: requests.collect(),
            group: id,
            version,
            deletes_group: false,
        })
    }

    /// Records the outcome of a change. `succeeded` has one entry for each request. Fails with a
    /// retriable error if the change has taken so long that the group has moved on.
    pub fn finish_state_change(
        &mut self,
        context: &mut CommandContext<'_>,
        change: &StateChange,
        succeeded: &[bool],
    ) -> Result<(), ErrorCode> {
        let group = self.shares.get_mut(&change.group);
        let group = group.ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
        let is_current = group.changes.finish(change.version);
        if is_current && change.deletes_group && !succeeded.contains(&false) {
            let records = group.tombstone_records();
            return self.write(context, &records);
        }
        let mut states = group.states.clone();
        let mut deleted = BTreeSet::new();
        let mut kept = BTreeSet::new();
        for ((key, request), has_succeeded) in change.requests.iter().zip(succeeded) {
            match (request, is_current, has_succeeded) {
                (StateRequest::Delete, true, true) => drop(deleted.insert(key.topic_id)),
                (StateRequest::Delete, true, false) => drop(kept.insert(key.topic_id)),
                // The late request may have deleted a state that was created after the deletion
                // had been given up.
                (StateRequest::Delete, false, _) => {
                    group.changes.supersede();
                    states.set_initializing(key.topic_id, key.partition);
                }
                (_, true, true) => states.set_initialized(key.topic_id, key.partition),
                _ => {}
            }
        }
        deleted.difference(&kept).for_each(|id| states.forget(*id));
        self.write_states(context, &change.group, states)?;
        is_current
            .then_some(())
            .ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }

    /// Removes the topics that no longer exist from all share groups. The share coordinator deletes
    /// their states by itself.
    pub(super) fn forget_share_topics(
        &mut self,
        context: &mut CommandContext<'_>,
        is_gone: impl Fn(TopicId) -> bool,
    ) {
        let changed = self.shares.values().filter_map(|group| {
            let mut gone = group.states.topic_ids();
            gone.retain(|id| is_gone(*id));
            let mut states = (!gone.is_empty()).then(|| group.states.clone())?;
            gone.into_iter().for_each(|id| states.forget(id));
            Some((Arc::clone(&group.id), states))
        });
        for (id, states) in Vec::from_iter(changed) {
            // If the write fails, the next expiry check repeats it.
            let _ = self.write_states(context, &id, states);
        }
    }

    fn write_states(
        &mut self,
        context: &mut CommandContext<'_>,
        id: &str,
        states: StatePartitions,
    ) -> Result<(), ErrorCode> {
        let Some(group) = self.shares.get(id).filter(|group| group.states != states) else {
            return Ok(());
        };
        let records = group.named(vec![ShareGroupRecord::States(Some(states))]);
        self.write(context, &records)
    }
}
