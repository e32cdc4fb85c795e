//! Tests of share groups. [`World`] connects a group coordinator to a model of the share
//! coordinator, and lets a test run the steps of a [`StateChange`] separately.

mod members;
mod offsets;
mod random;

use std::collections::BTreeMap;

use ottla_coordinator::command::{
    ConsumerHeartbeatReply, Refusal, ShareHeartbeat, ShareHeartbeatStep, StateChange,
};
use ottla_coordinator::context::GroupEvent;
use ottla_coordinator::share_state::StateRequest;
use ottla_coordinator::{CommandContext, GroupConfig, GroupCoordinator, GroupLimits};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{Offset, TopicId};
use uuid::Uuid;

use crate::harness::{Cluster, Log, Partition};

const GROUP: &str = "g";

struct World {
    coordinator: GroupCoordinator,
    log: Log,
    cluster: Cluster,
    limits: GroupLimits,
    config: GroupConfig,
    now_ms: i64,
    ids: u128,
    /// The start offsets at the share coordinator.
    states: BTreeMap<Partition, i64>,
    events: Vec<GroupEvent>,
}

fn heartbeat(member: &str, epoch: i32, topics: Option<&[&str]>) -> ShareHeartbeat {
    ShareHeartbeat {
        group: GROUP.to_owned(),
        member_id: member.to_owned(),
        member_epoch: epoch,
        subscribed_topic_names: topics.map(|names| names.iter().map(|it| it.to_string()).collect()),
        ..ShareHeartbeat::default()
    }
}

/// Returns the partitions in a reply, which must have an assignment.
fn assigned(reply: &ConsumerHeartbeatReply) -> Vec<Partition> {
    let topics = reply
        .assignment
        .as_ref()
        .unwrap_or_else(|| panic!("{reply:?}"));
    let topics = topics.iter();
    topics
        .flat_map(|topic| topic.partitions.iter().map(|it| (topic.topic_id, *it)))
        .collect()
}

impl World {
    /// Returns a world with these topics, and without an assignment interval.
    fn new(topics: &[(&'static str, i32)]) -> World {
        let mut world = World {
            coordinator: GroupCoordinator::new(),
            log: Log::default(),
            cluster: Cluster::default(),
            limits: GroupLimits::default(),
            config: GroupConfig::default(),
            now_ms: 1_000,
            ids: 0,
            states: BTreeMap::new(),
            events: Vec::new(),
        };
        world.limits.share.timing.assignment_interval_ms = 0;
        world.coordinator.finish_loading(world.now_ms);
        for (name, partitions) in topics {
            world.cluster.change(name, *partitions);
        }
        world
    }

    fn id(&self, topic: &str) -> TopicId {
        self.cluster.topics[topic].0
    }

    /// Runs one command, and checks that the log matches the coordinator afterwards.
    fn run<R>(
        &mut self,
        command: impl FnOnce(&mut GroupCoordinator, &mut CommandContext<'_>) -> R,
    ) -> R {
        let mut new_id = || {
            self.ids += 1;
            Uuid::from_u128(self.ids)
        };
        let configs = |_: &str| self.config.clone();
        let context = CommandContext::new(self.now_ms, &self.limits, &mut self.log, &mut new_id);
        let mut context = context.with_topics(&self.cluster).with_configs(&configs);
        let result = command(&mut self.coordinator, &mut context);
        self.events.append(&mut context.events);
        self.coordinator.check_invariants();
        assert_eq!(self.coordinator.snapshot(), self.log.replica.snapshot());
        result
    }

    fn advance(&mut self, by_ms: i64) {
        let end_ms = self.now_ms + by_ms;
        while let Some(at_ms) = self
            .coordinator
            .next_deadline_ms()
            .filter(|at| *at <= end_ms)
        {
            self.now_ms = self.now_ms.max(at_ms);
            self.run(GroupCoordinator::tick);
        }
        self.now_ms = end_ms;
    }

    /// Replaces the coordinator with one that is loaded from the compacted log.
    fn fail_over(&mut self) {
        self.coordinator = self.log.compacted(self.log.records.len(), false);
        self.coordinator.finish_loading(self.now_ms);
        self.advance(0);
    }

    /// Executes one request at the share coordinator.
    fn send(&mut self, change: &StateChange, index: usize) {
        let (key, request) = &change.requests[index];
        let partition = (key.topic_id, key.partition);
        match request {
            StateRequest::Create(start) => drop(self.states.entry(partition).or_insert(start.0)),
            StateRequest::Reset(start) => drop(self.states.insert(partition, start.0)),
            StateRequest::Delete => drop(self.states.remove(&partition)),
            other => panic!("{other:?}"),
        }
    }

    /// Executes the requests of a change. Those for which `fails` is true do not arrive.
    fn send_all(
        &mut self,
        change: &StateChange,
        mut fails: impl FnMut(usize) -> bool,
    ) -> Vec<bool> {
        let succeeded = Vec::from_iter((0..change.requests.len()).map(|index| !fails(index)));
        for index in (0..succeeded.len()).filter(|index| succeeded[*index]) {
            self.send(change, index);
        }
        succeeded
    }

    fn finish(&mut self, change: &StateChange, succeeded: &[bool]) -> Result<(), ErrorCode> {
        self.run(|machine, context| machine.finish_state_change(context, change, succeeded))
    }

    fn complete(&mut self, change: &StateChange) -> Result<(), ErrorCode> {
        let succeeded = self.send_all(change, |_| false);
        self.finish(change, &succeeded)
    }

    fn begin_heartbeat(&mut self, request: &ShareHeartbeat) -> ShareHeartbeatStep {
        self.run(|machine, context| machine.share_heartbeat(context, request))
    }

    /// Begins a heartbeat that has to initialize partitions.
    fn begin_initializing(&mut self, request: &ShareHeartbeat) -> StateChange {
        match self.begin_heartbeat(request) {
            ShareHeartbeatStep::Initialize(change) => change,
            ShareHeartbeatStep::Reply(reply) => panic!("{reply:?}"),
        }
    }

    fn resume(&mut self, request: &ShareHeartbeat) -> ConsumerHeartbeatReply {
        self.run(|machine, context| machine.resume_share_heartbeat(context, request))
    }

    /// Runs all steps of a heartbeat.
    fn beat(
        &mut self,
        member: &str,
        epoch: i32,
        topics: Option<&[&str]>,
    ) -> ConsumerHeartbeatReply {
        let request = heartbeat(member, epoch, topics);
        match self.begin_heartbeat(&request) {
            ShareHeartbeatStep::Reply(reply) => reply,
            ShareHeartbeatStep::Initialize(change) => {
                self.complete(&change).unwrap();
                self.resume(&request)
            }
        }
    }

    fn join(&mut self, member: &str, topics: &[&str]) -> ConsumerHeartbeatReply {
        self.beat(member, 0, Some(topics))
    }

    fn leave(&mut self, member: &str) {
        assert_eq!(self.beat(member, -1, None).member_epoch, -1);
    }

    fn alter(&mut self, partition: Partition, start: i64) -> Result<StateChange, Refusal> {
        let starts = BTreeMap::from([(partition, Offset(start))]);
        self.run(|machine, context| machine.alter_share_offsets(context, GROUP, &starts))
    }

    fn delete_offsets(&mut self, id: TopicId) -> Result<StateChange, Refusal> {
        self.run(|machine, context| machine.delete_share_offsets(context, GROUP, &[id].into()))
    }

    fn delete_group(&mut self) -> Result<StateChange, Refusal> {
        self.run(|machine, context| machine.delete_share_group(context, GROUP))
    }

    /// Returns the start offsets of a topic's partitions, with `None` for a missing state.
    fn starts(&self, topic: &str) -> Vec<Option<i64>> {
        let partitions = self.cluster.partitions(topic).into_iter();
        partitions.map(|it| self.states.get(&it).copied()).collect()
    }

    fn member_count(&self) -> usize {
        let described = self.coordinator.describe_share(&self.cluster, GROUP);
        described.map_or(0, |group| group.members.len())
    }
}
