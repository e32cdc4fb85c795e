//! Tests of the content and the size limits of group samples.
#![allow(clippy::unwrap_used)]

use ottla_metrics::GroupBounds;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::{
    FindCoordinatorRequest, GroupId, OffsetCommitRequest, StrBytes, TopicName,
};
use ottla_protocol::{BatchBuilder, Offset, ProducerId};
use ottla_replica::clock::Times;

use super::groups;
use crate::handlers::testing::TestBroker;

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Commits offsets for both partitions of topic "a" in a group without members.
fn commit(broker: &TestBroker, group: &str, offsets: [i64; 2]) {
    let partitions = (0..).zip(offsets).map(|(index, offset)| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_offset(offset)
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text("a")))
        .with_partitions(partitions.collect());
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    let response = broker.call(8, request);
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
}

/// Creates a broker with three groups. The records of partition 0 have timestamps in 1970.
fn broker() -> TestBroker {
    let broker = TestBroker::new();
    broker.create_topic("a", 2);
    broker.call(3, FindCoordinatorRequest::default().with_key(text("g")));
    for _ in 0..4 {
        broker.append("a", 0, &[b"x", b"y"]);
    }
    broker.sync("a", 0);
    for group in ["g0", "g1", "g2"] {
        commit(&broker, group, [3, 0]);
    }
    broker
}

#[test]
fn groups_beyond_the_bound_are_counted_and_left_out() {
    let broker = broker();
    let look = |groups, offsets| groups::sample(&broker.broker, GroupBounds { groups, offsets });
    let all = look(9, 99);
    assert_eq!((all.shown.len(), all.left_out, all.in_detail), (3, 0, true));
    assert_eq!(all.by_state[&("classic", "Empty")], 3);
    let offsets: Vec<_> = all.shown[1]
        .offsets
        .iter()
        .map(|o| (o.committed, o.lag))
        .collect();
    assert_eq!(offsets, [(3, Some(5)), (0, Some(0))]);
    let seconds = all.shown[1].offsets[0].lag_seconds.unwrap();
    assert!(seconds > 1e9, "{seconds}");
    let some = look(2, 3);
    assert_eq!(
        (some.shown.len(), some.left_out, some.in_detail),
        (2, 1, false)
    );
    assert!(some.shown[0].offsets[0].lag_seconds >= Some(seconds));
    assert_eq!(broker.broker.metrics.snapshot().groups.commits, 6);
}

/// Returns the lag of partition 0 in records and in seconds.
fn lags(broker: &TestBroker) -> (Option<i64>, Option<f64>) {
    let bounds = GroupBounds {
        groups: 9,
        offsets: 99,
    };
    let sample = groups::sample(&broker.broker, bounds);
    let offset = &sample.shown[0].offsets[0];
    (offset.lag, offset.lag_seconds)
}

#[test]
fn lag_counts_what_is_left_to_read_and_is_none_where_nothing_is() {
    let broker = broker();
    let partition = broker.broker.replicas.partitions.get("a", 0).unwrap();
    partition.delete_records(Some(Offset(6))).unwrap();
    assert_eq!(lags(&broker).0, Some(2));
    partition.delete_records(None).unwrap();
    assert_eq!(lags(&broker), (Some(0), Some(0.0)));
    // A transaction marker occupies an offset but is never delivered to consumers.
    let mut marker = BatchBuilder::new()
        .transactional(true)
        .control(true)
        .producer(ProducerId(5), 0, -1);
    marker.append(1, Some(&[0, 0, 0, 1]), Some(&[0; 6]), &[]);
    let times = Times {
        now: broker.broker.clock.now(),
        now_ms: 1,
    };
    let appended = partition.append_own(marker.build().unwrap(), times);
    assert_eq!(appended.unwrap().commit_condition.end, Offset(9));
    broker.sync("a", 0);
    assert_eq!(lags(&broker), (Some(0), Some(0.0)));
    broker.append("a", 0, &[b"x"]);
    broker.sync("a", 0);
    assert_eq!(lags(&broker).0, Some(2));
}
