//! The controller commands that give the test's broker a follower.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_controller::Command;
use ottla_controller::command::{CreateTopics, NewTopic, RegisterBroker, TopicDefaults};
use ottla_protocol::types::BrokerId;

use crate::handlers::testing::TestBroker;

pub(super) const LEADER: BrokerId = BrokerId(1);
pub(super) const FOLLOWER: BrokerId = BrokerId(2);

/// Registers the follower with the leader's endpoints and features.
pub(super) fn register_follower(world: &TestBroker) -> Command {
    let image = world.image();
    let leader = image.brokers.get(LEADER).unwrap();
    Command::RegisterBroker(RegisterBroker {
        broker_id: FOLLOWER,
        cluster_id: None,
        incarnation_id: uuid::Uuid::from_u128(2),
        endpoints: leader.endpoints.clone(),
        features: leader.features.clone(),
        rack: None,
        log_dirs: Vec::new(),
    })
}

/// Creates a topic whose partitions are all on the leader and the follower.
pub(super) fn create_replicated(name: &str, partitions: i32) -> Command {
    let topic = NewTopic {
        name: Arc::from(name),
        partitions: -1,
        replication_factor: -1,
        assignments: Vec::from_iter((0..partitions).map(|at| (at, vec![LEADER, FOLLOWER]))),
        configs: BTreeMap::new(),
    };
    Command::CreateTopics(CreateTopics {
        topics: vec![topic],
        defaults: TopicDefaults {
            partitions: 1,
            replication_factor: 1,
        },
        validate_only: false,
    })
}
