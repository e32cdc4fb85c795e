//! Tests of the errors for invalid assignments. The reassignment process itself is tested with the
//! controller.
#![allow(clippy::unwrap_used)]

use ottla_controller::Command;
use ottla_controller::command::RegisterBroker;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, ListPartitionReassignmentsRequest, StrBytes,
    TopicName,
};
use ottla_protocol::private_tags::EXPECTED_REPLICAS_TAG;
use ottla_protocol::types;

use crate::handlers::testing::TestBroker;

#[test]
fn a_partition_is_assigned_only_to_brokers_that_are_there() {
    let broker = TestBroker::new();
    broker.create_topic("a", 1);
    let table: &[(&str, i32, Option<&[i32]>, i16)] = &[
        ("a", 0, Some(&[1]), 0),
        ("a", 0, None, 85),
        ("a", 0, Some(&[]), 39),
        ("a", 0, Some(&[1, 1]), 39),
        ("a", 0, Some(&[2]), 39),
        ("a", 0, Some(&[1, 2]), 39),
        ("a", 1, Some(&[1]), 3),
        ("none", 0, None, 3),
    ];
    for version in [0, 1] {
        for (topic, partition, replicas, code) in table {
            let replicas = replicas.map(|ids| ids.iter().copied().map(BrokerId).collect());
            let partition = ReassignablePartition::default()
                .with_partition_index(*partition)
                .with_replicas(replicas);
            let topic = ReassignableTopic::default()
                .with_name(TopicName(StrBytes::from_string((*topic).to_owned())))
                .with_partitions(vec![partition]);
            let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
            let response = broker.call(version, request);
            assert_eq!(response.error_code, 0);
            let told = &response.responses[0].partitions[0];
            assert_eq!(told.error_code, *code);
            assert_eq!(told.error_message.is_some(), *code != 0);
        }
    }
}

#[test]
fn no_reassignment_is_ever_under_way() {
    let broker = TestBroker::new();
    broker.create_topic("a", 1);
    let response = broker.call(
        0,
        ListPartitionReassignmentsRequest::default().with_topics(None),
    );
    assert_eq!((response.error_code, response.topics.len()), (0, 0));
}

#[test]
fn the_second_of_two_plans_from_the_same_replicas_is_refused() {
    let test = TestBroker::new();
    test.create_topic("a", 1);
    let first = test.image().brokers.iter().next().unwrap().clone();
    for id in [2, 3] {
        let register = Command::RegisterBroker(RegisterBroker {
            broker_id: types::BrokerId(id),
            cluster_id: None,
            incarnation_id: first.incarnation_id,
            endpoints: first.endpoints.clone(),
            features: first.features.clone(),
            rack: None,
            log_dirs: Vec::new(),
        });
        test.broker.controller.submit(register, Box::new(drop));
    }
    // Returns the error and the partition's target.
    let submit = |from: &[i32], to: &[i32]| {
        let expected = from.iter().flat_map(|id| id.to_be_bytes()).collect();
        let partition = ReassignablePartition::default()
            .with_replicas(Some(to.iter().copied().map(BrokerId).collect()))
            .with_unknown_tagged_field(EXPECTED_REPLICAS_TAG, expected);
        let topic = ReassignableTopic::default()
            .with_name(TopicName(StrBytes::from_static_str("a")))
            .with_partitions(vec![partition]);
        let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
        let error = ErrorCode(test.call(0, request).responses[0].partitions[0].error_code);
        let target = test.image().topics.by_name("a").unwrap().partitions[0].target_replicas();
        (error, Vec::from_iter(target.iter().map(|id| id.0)))
    };
    assert_eq!(submit(&[1], &[1, 2]), (ErrorCode::NONE, vec![1, 2]));
    let refused = (ErrorCode::REASSIGNMENT_IN_PROGRESS, vec![1, 2]);
    assert_eq!(submit(&[1], &[3]), refused);
    assert_eq!(
        submit(&[1], &[1, 2]),
        (ErrorCode::NONE, vec![1, 2]),
        "a retry"
    );
    assert_eq!(submit(&[1, 2], &[1, 3]), (ErrorCode::NONE, vec![1, 3]));
}
