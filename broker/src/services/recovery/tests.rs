//! Tests which clusters wait for a restore, and what their clients are told.
#![allow(clippy::unwrap_used)]

use ottla_protocol::messages as api;
use ottla_protocol::messages::metadata_request::MetadataRequestTopic;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use ottla_protocol::owner::{ENDED, RESOURCE_TYPE};

use super::*;
use crate::handlers::testing::TestBroker;
use crate::handlers::wire::{text, wire_name};

const TOPIC: i8 = 2;

fn with_archive() -> TestBroker {
    TestBroker::with_config(&[("ottla.archive.url", "/vault")])
}

fn wait_of(test: &TestBroker) -> Option<Wait> {
    wait(&test.broker.config, &test.image())
}

fn create(test: &TestBroker, name: &str) -> ErrorCode {
    let topic = api::create_topics_request::CreatableTopic::default()
        .with_name(wire_name(name))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let request = api::CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(1000);
    ErrorCode(test.call(7, request).topics[0].error_code)
}

fn auto_create(test: &TestBroker) -> ErrorCode {
    let topic = MetadataRequestTopic::default().with_name(Some(wire_name("orders")));
    let request = api::MetadataRequest::default()
        .with_topics(Some(vec![topic]))
        .with_allow_auto_topic_creation(true);
    ErrorCode(test.call(12, request).topics[0].error_code)
}

#[test]
fn only_an_empty_cluster_with_an_archive_waits() {
    assert_eq!(wait_of(&TestBroker::new()), None);
    let test = with_archive();
    assert_eq!(wait_of(&test), Some(Wait::ForArchive));
    assert_eq!(create(&test, "t"), ErrorCode::NONE);
    assert_eq!(wait_of(&test), None);
    test.set_config(TOPIC, "t", MIRROR_OF, "restore:x");
    assert_eq!(wait_of(&test), Some(Wait::ForArchive));
}

#[test]
fn clients_create_no_topic_until_the_cluster_is_released() {
    let test = with_archive();
    assert_eq!(auto_create(&test), ErrorCode::LEADER_NOT_AVAILABLE);
    assert!(create(&test, "_schemas").retriable());
    assert_eq!(test.image().topics.iter().count(), 0);
    test.set_config(RESOURCE_TYPE, ARCHIVE, RECOVERY, ENDED);
    auto_create(&test);
    assert!(test.image().topics.by_name("orders").is_some());
}

#[test]
fn groups_get_retriable_errors_and_old_members_lose_their_partitions() {
    let test = with_archive();
    let group = || api::GroupId(text("g"));
    for (epoch, expected) in [(0, RETRY), (3, ErrorCode::UNKNOWN_MEMBER_ID)] {
        let request = api::ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group())
            .with_member_epoch(epoch);
        assert_eq!(test.call(1, request).error_code, expected.0);
        let request = api::ShareGroupHeartbeatRequest::default()
            .with_group_id(group())
            .with_member_epoch(epoch);
        assert_eq!(test.call(1, request).error_code, expected.0);
    }
    let topic = OffsetCommitRequestTopic::default()
        .with_name(wire_name("orders"))
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let request = api::OffsetCommitRequest::default()
        .with_group_id(group())
        .with_topics(vec![topic]);
    let response = test.call(8, request);
    assert_eq!(response.topics[0].partitions[0].error_code, RETRY.0);
    let topic = OffsetFetchRequestTopic::default()
        .with_name(wire_name("orders"))
        .with_partition_indexes(vec![0]);
    let request = api::OffsetFetchRequest::default()
        .with_group_id(group())
        .with_topics(Some(vec![topic]));
    assert_eq!(test.call(7, request).error_code, RETRY.0);
}
