//! Tests that coordinators load the same state from a compacted `__consumer_offsets`.

use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use ottla_protocol::messages::*;
use ottla_storage::disk::Disk as _;

use crate::handlers::testing::TestBroker;

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn commit(test: &TestBroker, group: &str, offset: i64) {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text("orders")))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![topic]);
    let answer = test.call(8, request);
    assert_eq!(answer.topics[0].partitions[0].error_code, 0);
}

fn committed(test: &TestBroker, group: &str) -> i64 {
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(None);
    let answer = test.call(8, OffsetFetchRequest::default().with_groups(vec![group]));
    answer.groups[0].topics[0].partitions[0].committed_offset
}

#[test]
fn many_commits_shrink_and_a_coordinator_loads_the_same_offsets_from_what_is_left() {
    const GROUPS: [&str; 3] = ["a", "b", "c"];
    let test = TestBroker::with_config(&[
        ("offsets.topic.num.partitions", "1"),
        ("log.segment.delete.delay.ms", "0"),
    ]);
    test.create_topic("orders", 1);
    test.call(3, FindCoordinatorRequest::default().with_key(text("a")));
    for offset in 0..200 {
        for group in GROUPS {
            commit(&test, group, offset);
        }
    }
    test.settle();
    let offsets = test.partition("__consumer_offsets", 0);
    assert!(offsets.config().cleanup_policy.compact);
    let before = offsets.size_bytes();
    let asked = test
        .broker
        .replicas
        .cleaner
        .compact_topic("__consumer_offsets");
    assert_eq!(asked, Ok(1));
    test.run_cleaner();
    test.settle();
    let after = offsets.size_bytes();
    assert!(after * 50 < before, "{before} bytes became {after}");
    assert_eq!(test.values("__consumer_offsets", 0).len(), GROUPS.len());
    // A new leader epoch reloads the coordinator from the log.
    test.bump_leader_epochs();
    test.settle();
    for group in GROUPS {
        assert_eq!(committed(&test, group), 199);
    }
    // The reloaded coordinator accepts further commits.
    commit(&test, "a", 7);
    assert_eq!(committed(&test, "a"), 7);
    let names = test.disk.list("__consumer_offsets-0").unwrap();
    assert!(!names.iter().any(|entry| entry.name.ends_with(".cleaned")));
}
