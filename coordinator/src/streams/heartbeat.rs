//! StreamsGroupHeartbeat of a member that joins or stays in the group. The member is updated, the
//! group epoch is bumped if an input of the assignment has changed, a target assignment is computed
//! for the new epoch, and the member is reconciled one step towards it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::error::ErrorCode;

use super::layout::Layout;
use super::member::{Member, target_record, tombstones};
use super::reconcile::{Goal, reconcile};
use super::validate::invalid;
use super::{NOT_VALIDATED, StreamsGroup};
use crate::command::{
    ByTask, Refusal, StreamsHeartbeat, StreamsHeartbeatReply, StreamsMemberMetadata, Subtopology,
    Topology,
};
use crate::consumer::{STATIC_LEAVE_EPOCH, TopicHashes};
use crate::context::{RebalanceCause, StreamsSettings};
use crate::records::{StreamsEpochValue, StreamsRecord};
use crate::timers::Timers;
use crate::topics::Topics;

/// A heartbeat, and the part of the command's context that it needs.
pub(crate) struct Heartbeat<'a> {
    pub(crate) request: &'a StreamsHeartbeat,
    pub(crate) now_ms: i64,
    pub(crate) settings: &'a StreamsSettings,
    pub(crate) max_size: usize,
    pub(crate) topics: &'a dyn Topics,
}

/// The outcome of a heartbeat. It takes effect once its records are written.
pub(crate) struct Plan {
    pub(crate) records: Vec<StreamsRecord>,
    /// The new group epoch and its cause, if the epoch was bumped.
    pub(crate) bumped: Option<(i32, RebalanceCause)>,
    pub(super) layout: Arc<Layout>,
    /// Why the target assignment is behind the group epoch, if it is.
    pub(super) delayed_by: Option<&'static str>,
    initial_delay_ms: Range<i64>,
    is_reconciled_further: bool,
    has_new_tasks: bool,
    has_new_endpoints: bool,
}

impl StreamsGroup {
    pub(crate) fn plan_heartbeat(
        &self,
        heartbeat: &Heartbeat<'_>,
        hashes: &mut TopicHashes,
    ) -> Result<Plan, Refusal> {
        let request = heartbeat.request;
        let id = request.member_id.as_str();
        let sender = self.sender(request)?;
        if sender.is_none() && self.members.len() >= heartbeat.max_size {
            let message = format!("The streams group is full: {} members.", self.members.len());
            return Err(Refusal::new(ErrorCode::GROUP_MAX_SIZE_REACHED, message));
        }
        let former_id = sender.map_or(id, |(former_id, _)| former_id.as_str());
        let before = sender.map(|(_, member)| member);
        let (mut member, mut records) = self.updated_member(request, sender);
        let topology = self.topology_for(request, &mut records)?;
        let (layout, metadata_hash) = self.layout_for(topology, heartbeat.topics, hashes)?;
        if layout.problem.is_none() {
            check_owned(request, &layout)?;
        }

        let mut epoch = StreamsEpochValue {
            epoch: self.epoch.epoch,
            metadata_hash,
            validated_topology_epoch: match layout.problem {
                None => topology.epoch,
                Some(_) => NOT_VALIDATED,
            },
            assignment_configs: super::target::assignment_configs(heartbeat.settings),
        };
        let cause = match before {
            None => Some(RebalanceCause::MemberJoined),
            Some(before) if needs_new_epoch(request, &before.metadata, &member.metadata) => {
                Some(RebalanceCause::SubscriptionChanged)
            }
            Some(_) => (epoch != self.epoch).then_some(RebalanceCause::TopicsChanged),
        };
        if cause.is_some() {
            epoch.epoch = epoch.epoch.saturating_add(1);
            records.push(StreamsRecord::GroupEpoch(Some(epoch.clone())));
        }

        let now_ms = heartbeat.now_ms;
        let delay_ms = heartbeat.settings.initial_delay_ms;
        let initial_delay_ms = if self.is_empty() && !self.initial_delay_ms.contains(&now_ms) {
            now_ms..now_ms.saturating_add(i64::from(delay_ms))
        } else {
            self.initial_delay_ms.clone()
        };
        let mut target_epoch = self.target_epoch.epoch;
        let mut new_target = None;
        let mut delayed_by = None;
        if target_epoch < epoch.epoch {
            delayed_by = self.assignment_delay(heartbeat, &initial_delay_ms);
            if delayed_by.is_none() {
                let (changes, target) =
                    self.plan_targets(heartbeat, &layout, former_id, &member, epoch.epoch);
                records.extend(changes);
                target_epoch = epoch.epoch;
                new_target = Some(target);
            }
        }

        let nothing = Default::default();
        let target = new_target.as_ref().or_else(|| self.targets.get(former_id));
        let goal = Goal {
            epoch: target_epoch,
            target: target.unwrap_or(&nothing),
            owned: request.owned.as_ref(),
        };
        let others = self.members.iter().filter(|(id, _)| *id != former_id);
        let next = reconcile(&member, others.map(|(_, other)| other), &goal);
        let is_reconciled_further = next.is_some();
        let assigned = &member.current.assigned;
        let has_new_tasks = next.as_ref().is_some_and(|it| it.assigned != *assigned);
        if let Some(next) = next {
            member.current = next;
            records.push(member.current_record(id));
        }
        let endpoint = member.metadata.endpoint.as_ref();
        Ok(Plan {
            records,
            bumped: cause.map(|cause| (epoch.epoch, cause)),
            layout,
            delayed_by,
            initial_delay_ms,
            is_reconciled_further,
            has_new_tasks,
            has_new_endpoints: (has_new_tasks && endpoint.is_some())
                || endpoint != before.and_then(|it| it.metadata.endpoint.as_ref()),
        })
    }

    /// Returns the sender as the request describes it, and the records that store the change.
    fn updated_member(
        &self,
        request: &StreamsHeartbeat,
        sender: Option<(&String, &Member)>,
    ) -> (Member, Vec<StreamsRecord>) {
        let id = &request.member_id;
        let Some((former_id, before)) = sender else {
            let metadata = updated(StreamsMemberMetadata::default(), request);
            let member = Member::draft(metadata, Default::default());
            let records = vec![member.record(id)];
            return (member, records);
        };
        let metadata = updated(before.metadata.clone(), request);
        let mut member = Member::draft(metadata, before.current.clone());
        let mut records = Vec::new();
        if before.current.epoch == STATIC_LEAVE_EPOCH {
            // A static member returns, and takes over the tasks and the target of its former id.
            member.current.epoch = 0;
            member.current.previous_epoch = 0;
            records.extend(tombstones(former_id));
            records.push(member.record(id));
            records.extend(self.targets.get(former_id).map(|it| target_record(id, it)));
            records.push(member.current_record(id));
        } else if member.metadata != before.metadata {
            records.push(member.record(id));
        }
        (member, records)
    }

    /// Returns the group's topology. The first member's topology is stored, and cannot change.
    fn topology_for<'a>(
        &'a self,
        request: &'a StreamsHeartbeat,
        records: &mut Vec<StreamsRecord>,
    ) -> Result<&'a Topology, Refusal> {
        fn by_id(topology: &Topology) -> (i32, BTreeMap<&String, &Subtopology>) {
            let parts = topology.subtopologies.iter().map(|part| (&part.id, part));
            (topology.epoch, parts.collect())
        }
        match (&self.topology, &request.topology) {
            (Some(stored), Some(sent))
                if sent.epoch >= stored.epoch && by_id(sent) != by_id(stored) =>
            {
                Err(invalid(
                    "The topology differs from the one that the group was created with. Use a new \
                     application id, or delete the group first.",
                ))
            }
            (Some(stored), _) => Ok(stored),
            (None, Some(sent)) => {
                records.push(StreamsRecord::Topology(Some(sent.clone())));
                Ok(sent)
            }
            // The topology's record was damaged. The member sends it again when it rejoins.
            (None, None) => Err(self.not_a_member(&request.member_id)),
        }
    }

    /// Returns the layout and the hash of the topics' metadata. Both are computed once for each
    /// metadata version.
    fn layout_for(
        &self,
        topology: &Topology,
        topics: &dyn Topics,
        hashes: &mut TopicHashes,
    ) -> Result<(Arc<Layout>, i64), Refusal> {
        if let Some((version, layout)) = &self.layout
            && *version == topics.version()
        {
            return Ok((Arc::clone(layout), self.epoch.metadata_hash));
        }
        let layout = Layout::of(topology, topics)?;
        let parts = topology.subtopologies.iter();
        let names: BTreeSet<&str> = parts.flat_map(Subtopology::required_topics).collect();
        Ok((Arc::new(layout), hashes.of_group(topics, names.into_iter())))
    }

    /// Updates the timers and the in-memory state after the records of `plan` have been written and
    /// applied, and returns the reply.
    pub(crate) fn finish_heartbeat(
        &mut self,
        timers: &mut Timers,
        heartbeat: &Heartbeat<'_>,
        plan: &Plan,
    ) -> Result<StreamsHeartbeatReply, Refusal> {
        let request = heartbeat.request;
        let now_ms = heartbeat.now_ms;
        let id = request.member_id.as_str();
        let timing = &heartbeat.settings.timing;
        self.layout = Some((heartbeat.topics.version(), Arc::clone(&plan.layout)));
        self.initial_delay_ms = plan.initial_delay_ms.clone();
        let until_ms = now_ms.saturating_add(i64::from(timing.session_timeout_ms));
        self.renew_session(timers, id, until_ms);
        if plan.is_reconciled_further {
            self.watch_revocation(timers, id, now_ms);
        }
        if plan.has_new_endpoints {
            self.endpoints_changed();
        }
        if request.shutdown_application {
            self.request_shutdown(id);
        }
        if let Some(member) = self.members.get_mut(id) {
            for (kept, sent) in [
                (&mut member.task_offsets, &request.task_offsets),
                (&mut member.task_end_offsets, &request.task_end_offsets),
            ] {
                if let Some(sent) = sent {
                    *kept = of_known_tasks(sent, &plan.layout);
                }
            }
        }
        let member = self.members.get(id).ok_or_else(|| self.not_a_member(id))?;
        let sends_tasks = request.member_epoch == 0 || plan.has_new_tasks;
        let sends_endpoints = request.endpoint_epoch != self.endpoint_epoch;
        Ok(StreamsHeartbeatReply {
            member_epoch: member.current.epoch,
            heartbeat_interval_ms: timing.heartbeat_interval_ms,
            statuses: self.statuses(member, plan, heartbeat.settings),
            tasks: sends_tasks.then(|| member.current.assigned.clone()),
            endpoint_epoch: self.endpoint_epoch,
            endpoints: sends_endpoints.then(|| self.endpoints(&plan.layout)),
            missing_topics: plan.layout.missing.clone(),
        })
    }
}

/// Applies a heartbeat to a member's metadata. Fields that the heartbeat omits keep their values.
fn updated(old: StreamsMemberMetadata, request: &StreamsHeartbeat) -> StreamsMemberMetadata {
    let topology = request.topology.as_ref();
    let tags = request.client_tags.clone().map(BTreeMap::from_iter);
    let kept_endpoint = old.endpoint.filter(|_| request.member_epoch != 0);
    StreamsMemberMetadata {
        instance_id: request.instance_id.clone().or(old.instance_id),
        rack_id: request.rack_id.clone().or(old.rack_id),
        client: request.client.clone(),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => old.rebalance_timeout_ms,
            sent => sent,
        },
        topology_epoch: topology.map_or(old.topology_epoch, |topology| topology.epoch),
        process_id: request.process_id.clone().unwrap_or(old.process_id),
        endpoint: request.endpoint.clone().or(kept_endpoint),
        client_tags: tags.map_or(old.client_tags, Vec::from_iter),
    }
}

/// A static member may restart at another address without causing a rebalance.
fn needs_new_epoch(
    request: &StreamsHeartbeat,
    old: &StreamsMemberMetadata,
    new: &StreamsMemberMetadata,
) -> bool {
    if request.instance_id.is_none() {
        return old != new;
    }
    old.topology_epoch != new.topology_epoch
        || old.rack_id != new.rack_id
        || old.client_tags != new.client_tags
        || old.process_id != new.process_id
}

fn check_owned(request: &StreamsHeartbeat, layout: &Layout) -> Result<(), Refusal> {
    let sets = request.owned.iter().flat_map(|owned| owned.roles());
    match sets
        .flat_map(|it| it.iter())
        .find(|it| !layout.has_task(*it))
    {
        Some((id, partition)) => Err(invalid(format!(
            "The topology has no task {id:.255}_{partition}."
        ))),
        None => Ok(()),
    }
}

/// Drops the offsets of tasks that do not exist, so that a member's memory is bounded.
fn of_known_tasks(offsets: &ByTask<i64>, layout: &Layout) -> ByTask<i64> {
    let known = offsets.iter().filter_map(|(id, offsets)| {
        let offsets = offsets.range(0..layout.parts.get(id)?.tasks);
        Some((id.clone(), offsets.map(|(at, sum)| (*at, *sum)).collect()))
    });
    known.collect()
}
