//! Loads the share partitions that have work to do although no member fetches.
//!
//! After a restart or a change of leader, a share partition is not loaded until a member fetches.
//! The share coordinator therefore reports the share partitions whose stored state has records that
//! wait for a dead letter, or was not compared with the current leader's log. This task asks their
//! leaders to load them.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use ottla_coordinator::share_state::SharePartitionKey;
use ottla_protocol::messages::read_share_group_state_request::{PartitionData, ReadStateData};
use ottla_protocol::messages::{ReadShareGroupStateRequest, StrBytes};
use ottla_protocol::private_tags::RESUME_TAG;
use ottla_protocol::types::BrokerId;
use ottla_replica::task::{self, Task};

use super::Shares;
use super::partition::SharePartition;
use crate::cluster::inter_broker::Channel;
use crate::coordinators::share_state::ShareStateRuntime;

impl Shares {
    /// Returns the task that passes the reports of `coordinator` on to the partition leaders.
    pub fn resume_task(self: Arc<Self>, coordinator: &ShareStateRuntime) -> impl Task + use<> {
        let reports = Arc::clone(coordinator.unfinished());
        task::from_fn(Some(Arc::clone(&reports.notifier)), move |executor| {
            for key in reports.take() {
                self.ask_leader(&key, executor.now());
            }
            None
        })
    }

    /// Nothing is retried here, because the coordinator repeats its report.
    fn ask_leader(&self, key: &SharePartitionKey, now: Instant) {
        let image = self.context.resources.metadata.image();
        let partition = image.topics.partition(key.topic_id, key.partition);
        let leader = partition.map_or(BrokerId::NONE, |partition| partition.leader);
        let inter_broker = &self.context.inter_broker;
        if leader == inter_broker.node_id {
            self.resume(key, now);
        } else if leader != BrokerId::NONE {
            let topic = ReadStateData::default()
                .with_topic_id(key.topic_id.0)
                .with_partitions(vec![PartitionData::default().with_partition(key.partition)]);
            let request = ReadShareGroupStateRequest::default()
                .with_group_id(StrBytes::from_string(key.group.to_string()))
                .with_topics(vec![topic])
                .with_unknown_tagged_field(RESUME_TAG, Bytes::new());
            inter_broker.send(leader, Channel::ShareState, &request, drop);
        }
    }

    /// Loads a share partition without a member, if this broker leads it and has not loaded it.
    pub(crate) fn resume(&self, key: &SharePartitionKey, now: Instant) {
        let topic = self.context.resources.partitions.topic_by_id(key.topic_id);
        let topic = topic.filter(|topic| !topic.is_hidden());
        let log = topic.as_ref().and_then(|it| it.partition(key.partition));
        let Some(log) = log.filter(|log| log.is_led_here()) else {
            return;
        };
        let mut partitions = self.partitions.lock();
        if let Some(known) = partitions.get(key) {
            known.confirm_state(now);
        } else {
            let new = SharePartition::new(&self.context, key, log, None);
            partitions.insert(key.clone(), Arc::new(new));
            self.context.woken.add(key);
        }
    }
}
