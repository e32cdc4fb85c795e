//! Tests what the broker adds to the state machine of streams groups: its switches, the group's own
//! configuration, and the creation of internal topics.

use ottla_protocol::messages::streams_group_heartbeat_request::{
    KeyValue, Subtopology, TopicInfo, Topology,
};

use super::*;

fn broker_with(pairs: &[(&str, &str)]) -> TestBroker {
    let at_once = ("group.streams.initial.rebalance.delay.ms", "0");
    let broker = TestBroker::with_config(&[NOW, &[at_once], pairs].concat());
    broker.create_topic("orders", 4);
    broker.call(3, FindCoordinatorRequest::default().with_key(text("g")));
    broker
}

/// Returns a join whose topology reads `orders` and has a changelog with this cleanup policy.
fn joining(cleanup_policy: &str) -> StreamsGroupHeartbeatRequest {
    let policy = KeyValue::default()
        .with_key(text("cleanup.policy"))
        .with_value(text(cleanup_policy));
    let changelog = TopicInfo::default()
        .with_name(TopicName(text("log")))
        .with_topic_configs(vec![policy]);
    let part = Subtopology::default()
        .with_source_topics(vec![TopicName(text("orders"))])
        .with_state_changelog_topics(vec![changelog]);
    StreamsGroupHeartbeatRequest::default()
        .with_group_id(group("g"))
        .with_member_id(text("m"))
        .with_rebalance_timeout_ms(60_000)
        .with_topology(Some(Topology::default().with_subtopologies(vec![part])))
        .with_active_tasks(Some(Vec::new()))
        .with_standby_tasks(Some(Vec::new()))
        .with_warmup_tasks(Some(Vec::new()))
}

#[test]
fn a_changelog_topic_is_created_and_its_group_survives_the_coordinator() {
    let broker = broker_with(&[("group.streams.assignment.interval.ms", "0")]);
    let first = broker.call(1, joining("compact"));
    assert_eq!(first.status.unwrap()[0].status_code, 3);
    let second = broker.call(1, joining("compact"));
    assert_eq!(second.status, Some(Vec::new()));
    assert_eq!(
        second.active_tasks.as_ref().unwrap()[0].partitions,
        [0, 1, 2, 3]
    );
    reload(&broker);
    assert_eq!(broker.call(1, joining("compact")), second);
}

#[test]
fn the_status_explains_why_an_internal_topic_is_refused() {
    let broker = broker_with(&[]);
    for _ in 0..2 {
        let status = broker.call(1, joining("sometimes")).status.unwrap();
        let detail = &status[0].status_detail;
        assert!(detail.contains("log cannot be created"), "{detail}");
        assert!(detail.contains("cleanup.policy"), "{detail}");
    }
}

#[test]
fn streams_groups_are_refused_where_they_are_switched_off() {
    let errors = |broker: &TestBroker| {
        let joined = broker.call(1, joining("compact"));
        let request = StreamsGroupDescribeRequest::default().with_group_ids(vec![group("g")]);
        (
            joined.error_code,
            broker.call(1, request).groups[0].error_code,
        )
    };
    let others = [("group.coordinator.rebalance.protocols", "classic,consumer")];
    assert_eq!(errors(&broker_with(&others)), (35, 35));
    let broker = broker_with(&[]);
    assert_eq!(errors(&broker), (0, 0));
    let off = update_features_request::FeatureUpdateKey::default()
        .with_feature(text("streams.version"))
        .with_upgrade_type(2);
    let request = UpdateFeaturesRequest::default().with_feature_updates(vec![off]);
    assert_eq!(broker.call(2, request).error_code, 0);
    assert_eq!(errors(&broker), (35, 35));
}
