//! Tests of the rules of tiered storage in CreateTopics and both APIs that change configuration.

use ottla_controller::record::MetadataRecord;
use ottla_controller::tier::{TierIndex, TierState};
use ottla_controller::version::OTTLA_VERSION;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ottla_protocol::messages::{CreateTopicsRequest, TopicName};
use ottla_protocol::types::TopicId;

use super::*;

const ENABLE: &str = "remote.storage.enable";
const ARCHIVE_ID: &str = "ottla.archive.id";
const SYSTEM: (&str, &str) = ("remote.log.storage.system.enable", "true");
const URL: (&str, &str) = ("ottla.archive.url", "file:///archive");

/// Creates the topic `a`, and returns the message if its configuration is refused.
fn create(broker: &TestBroker, configs: &[(&str, &str)]) -> Option<String> {
    let configs = configs.iter().map(|(key, value)| {
        CreatableTopicConfig::default()
            .with_name(text(key))
            .with_value(Some(text(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(TopicName(text("a")))
        .with_num_partitions(1)
        .with_replication_factor(1)
        .with_configs(configs.collect());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    let result = broker
        .call(7, request.with_timeout_ms(1_000))
        .topics
        .remove(0);
    let message = result.error_message.map(|message| message.to_string());
    assert_eq!(result.error_code, if message.is_some() { 40 } else { 0 });
    message
}

fn tiered() -> TestBroker {
    let broker = TestBroker::with_config(&[SYSTEM, URL]);
    assert_eq!(create(&broker, &[(ENABLE, "true")]), None);
    broker
}

fn set_root(broker: &TestBroker, version: u64, root: Option<&str>) {
    let index = TierIndex {
        version,
        root: root.map(Arc::from),
        ..TierIndex::default()
    };
    broker.apply_records(&[MetadataRecord::Tier {
        topic_id: TopicId(broker.topic_id("a")),
        partition: 0,
        state: TierState {
            index,
            ..TierState::default()
        },
    }]);
}

fn replace(broker: &TestBroker, kind: i8, name: &str, pairs: &[Pair<'_>]) -> i16 {
    broker.call(2, replacing(&[(kind, name, pairs)])).responses[0].error_code
}

#[test]
fn the_refusal_of_a_tiered_topic_names_what_the_cluster_lacks() {
    let old = TestBroker::with_config(&[SYSTEM, URL]);
    old.apply_records(&[MetadataRecord::Feature {
        name: OTTLA_VERSION.into(),
        level: 0,
        epoch: 100,
    }]);
    let compacting = [SYSTEM, URL, ("log.cleanup.policy", "compact")];
    let table = [
        (TestBroker::with_config(&[URL]), SYSTEM.0),
        (TestBroker::with_config(&[SYSTEM]), URL.0),
        (TestBroker::with_config(&compacting), "compacted"),
        (old, "--finalize"),
    ];
    for (broker, words) in table {
        let message = create(&broker, &[(ENABLE, "true")]).unwrap();
        assert!(message.contains(words), "{message}");
        assert_eq!(create(&broker, &[]), None);
        assert_eq!(
            alter(&broker, TOPIC, "a", &[(ENABLE, SET, Some("true"))]),
            40
        );
        assert_eq!(replace(&broker, TOPIC, "a", &[(ENABLE, Some("true"))]), 40);
    }
}

#[test]
fn a_tiered_topic_is_never_compacted_or_turned_off_by_accident() {
    let broker = tiered();
    let refused = [
        ("cleanup.policy", APPEND, Some("compact")),
        ("local.retention.ms", SET, Some("-1")),
        (ENABLE, SET, Some("false")),
        (ENABLE, DELETE, None),
    ];
    for op in refused {
        assert_eq!(alter(&broker, TOPIC, "a", &[op]), 40, "{op:?}");
    }
    let only_retention = [("retention.ms", Some("5"))];
    assert_eq!(replace(&broker, TOPIC, "a", &only_retention), 40);
    assert_eq!(stored(&broker, &topic()), map(&[(ENABLE, "true")]));
    let confirmed = [("remote.log.delete.on.disable", Some("true"))];
    assert_eq!(replace(&broker, TOPIC, "a", &confirmed), 0);
}

#[test]
fn the_defaults_of_the_brokers_count() {
    let broker = tiered();
    let compact = [("log.cleanup.policy", SET, Some("compact"))];
    assert_eq!(alter(&broker, BROKER, "", &compact), 40);
    assert_eq!(alter(&broker, BROKER, "1", &compact), 40);
    broker.set_config(TOPIC, "a", "cleanup.policy", "delete");
    assert_eq!(alter(&broker, BROKER, "", &compact), 0);
    let inherit = [("cleanup.policy", DELETE, None)];
    assert_eq!(alter(&broker, TOPIC, "a", &inherit), 40);

    broker.set_config(BROKER, "", "log.retention.ms", "5");
    let local = [("local.retention.ms", SET, Some("6"))];
    assert_eq!(alter(&broker, TOPIC, "a", &local), 40);
}

#[test]
fn a_key_that_an_earlier_release_stored_blocks_no_change() {
    let broker = TestBroker::new();
    broker.create_topic("a", 1);
    broker.configure("a", ENABLE, "true");
    broker.set_config(BROKER, "", "log.cleanup.policy", "compact");
    broker.set_config(TOPIC, "a", "local.retention.ms", "-1");
    let again = [(ENABLE, Some("true")), ("retention.ms", Some("5"))];
    assert_eq!(replace(&broker, TOPIC, "a", &again), 0);
    assert_eq!(alter(&broker, TOPIC, "a", &[(ENABLE, DELETE, None)]), 0);
}

#[test]
fn the_id_of_the_archive_stays_while_a_partition_has_a_tier() {
    let broker = tiered();
    set_root(&broker, 1, Some("root"));
    broker.set_config(BROKER, "", ARCHIVE_ID, "1-1");
    let reset = [(ARCHIVE_ID, DELETE, None)];
    assert_eq!(alter(&broker, BROKER, "", &reset), 40);
    for name in ["", "1"] {
        let other = [(ARCHIVE_ID, SET, Some("2-1"))];
        assert_eq!(alter(&broker, BROKER, name, &other), 40);
        broker.set_config(BROKER, name, "log.retention.ms", "5");
    }
    assert_eq!(replace(&broker, BROKER, "", &[]), 0);
    let defaults = stored(&broker, &ConfigResource::BrokerDefault);
    assert_eq!(defaults, map(&[(ARCHIVE_ID, "1-1")]));
    set_root(&broker, 2, None);
    assert_eq!(alter(&broker, BROKER, "", &reset), 0);
}
