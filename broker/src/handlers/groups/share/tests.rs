//! Tests of the share group handlers together with the share coordinator, on one broker.
#![allow(clippy::unwrap_used)]

use ottla_coordinator::SHARE_STATE_TOPIC;
use ottla_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use ottla_protocol::messages::delete_share_group_offsets_request as deletion;
use ottla_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use ottla_protocol::messages::update_features_request::FeatureUpdateKey;
use ottla_protocol::messages::{
    AlterShareGroupOffsetsRequest, DeleteGroupsRequest, DeleteShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequest, FindCoordinatorRequest, ListGroupsRequest,
    ShareGroupDescribeRequest, ShareGroupHeartbeatRequest, UpdateFeaturesRequest,
};
use ottla_protocol::types::TopicId;

use crate::handlers::groups::group_id;
use crate::handlers::testing::TestBroker;
use crate::handlers::wire::{text, wire_name};

/// Returns a broker with the topic `jobs`, whose partition 0 has three records.
fn broker() -> TestBroker {
    let broker = TestBroker::with_config(&[
        ("offsets.topic.num.partitions", "1"),
        ("share.coordinator.state.topic.num.partitions", "2"),
    ]);
    broker.create_topic("jobs", 2);
    broker.append("jobs", 0, &[b"a", b"b", b"c"]);
    broker.sync("jobs", 0);
    broker.call(3, FindCoordinatorRequest::default().with_key(text("g")));
    broker
}

fn create_state_topic(broker: &TestBroker) {
    let key = text(format!("g:{}:0", TopicId(broker.topic_id("jobs"))));
    let request = FindCoordinatorRequest::default().with_key_type(2);
    broker.call(6, request.with_coordinator_keys(vec![key]));
}

fn heartbeat(epoch: i32) -> ShareGroupHeartbeatRequest {
    ShareGroupHeartbeatRequest::default()
        .with_group_id(group_id("g"))
        .with_member_id(text("m"))
        .with_member_epoch(epoch)
        .with_rack_id(None)
        .with_subscribed_topic_names(Some(vec![wire_name("jobs")]))
}

fn alter(starts: &[(i32, i64)]) -> AlterShareGroupOffsetsRequest {
    let partitions = starts.iter().map(|(index, start)| {
        AlterShareGroupOffsetsRequestPartition::default()
            .with_partition_index(*index)
            .with_start_offset(*start)
    });
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(wire_name("jobs"))
        .with_partitions(partitions.collect());
    AlterShareGroupOffsetsRequest::default()
        .with_group_id(group_id("g"))
        .with_topics(vec![topic])
}

/// Returns the start offset and the lag of the partitions 0 and 1.
fn offsets(broker: &TestBroker) -> Vec<(i64, i64)> {
    let topic = DescribeShareGroupOffsetsRequestTopic::default()
        .with_topic_name(wire_name("jobs"))
        .with_partitions(vec![0, 1]);
    let group = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(group_id("g"))
        .with_topics(Some(vec![topic]));
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let response = broker.call(1, request);
    let partitions = response.groups[0].topics[0].partitions.iter();
    partitions.map(|it| (it.start_offset, it.lag)).collect()
}

fn delete_group(broker: &TestBroker) -> i16 {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![group_id("g")]);
    broker.call(2, request).results[0].error_code
}

#[test]
fn a_join_is_answered_with_partitions_and_deleting_the_group_deletes_their_states() {
    let broker = broker();
    assert_eq!(offsets(&broker), [(-1, -1); 2]);
    assert!(broker.image().topics.by_name(SHARE_STATE_TOPIC).is_none());
    create_state_topic(&broker);
    let altered = broker.call(0, alter(&[(0, 1), (9, 1)]));
    let errors = altered.responses[0]
        .partitions
        .iter()
        .map(|it| it.error_code);
    assert_eq!(Vec::from_iter(errors), [0, 3]);
    let joined = broker.call(1, heartbeat(0));
    assert_eq!(
        joined.assignment.unwrap().topic_partitions[0].partitions,
        [0, 1]
    );
    assert_eq!(offsets(&broker), [(1, 2), (0, 0)]);
    let request = ShareGroupDescribeRequest::default().with_group_ids(vec![group_id("g")]);
    let described = broker.call(1, request).groups.remove(0);
    assert_eq!(
        (&*described.group_state, described.members.len()),
        ("Stable", 1)
    );
    assert_eq!(broker.call(0, alter(&[(0, 0)])).error_code, 68);
    assert_eq!(delete_group(&broker), 68);
    assert_eq!(broker.call(1, heartbeat(-1)).member_epoch, -1);
    assert_eq!(delete_group(&broker), 0);
    assert_eq!(offsets(&broker), [(-1, -1); 2]);
    assert_eq!(broker.call(5, ListGroupsRequest::default()).groups, []);
}

#[test]
fn offsets_are_deleted_by_topic() {
    let broker = broker();
    create_state_topic(&broker);
    broker.call(0, alter(&[(0, 3), (1, 0)]));
    assert_eq!(offsets(&broker), [(3, 0), (0, 0)]);
    let topic = |name| {
        deletion::DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(wire_name(name))
    };
    let request = DeleteShareGroupOffsetsRequest::default()
        .with_group_id(group_id("g"))
        .with_topics(vec![topic("jobs"), topic("missing")]);
    for expected in [[0, 3], [3, 3]] {
        let topics = broker.call(0, request.clone()).responses;
        assert_eq!(
            Vec::from_iter(topics.iter().map(|it| it.error_code)),
            expected
        );
        assert_eq!(offsets(&broker), [(-1, -1); 2]);
    }
}

#[test]
fn nothing_is_served_while_the_feature_is_off() {
    let broker = broker();
    let off = FeatureUpdateKey::default()
        .with_feature(text("share.version"))
        .with_upgrade_type(2);
    let request = UpdateFeaturesRequest::default().with_feature_updates(vec![off]);
    assert_eq!(broker.call(2, request).error_code, 0);
    let describe = ShareGroupDescribeRequest::default().with_group_ids(vec![group_id("g")]);
    let offsets = DescribeShareGroupOffsetsRequest::default().with_groups(vec![Default::default()]);
    let errors = [
        broker.call(1, heartbeat(0)).error_code,
        broker.call(1, describe).groups[0].error_code,
        broker.call(1, offsets).groups[0].error_code,
        broker.call(0, alter(&[(0, 0)])).error_code,
        broker
            .call(0, DeleteShareGroupOffsetsRequest::default())
            .error_code,
    ];
    assert_eq!(errors, [35; 5]);
}
