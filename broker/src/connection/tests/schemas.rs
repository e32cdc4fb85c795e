//! Tests of the Produce features that the schema registry needs: schema id validation and
//! conditional appends.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use ottla_protocol::batch::Compression;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::private_tags::EXPECTED_END_TAG;
use ottla_protocol::schema_id::SchemaId;
use ottla_protocol::types::ProducerId;

use super::opening::result;
const TOPIC: i8 = 2;
use super::*;
use crate::services::schemas::Catalog;

const OF_VALUES: &str = "\0\0\0\0\x01";
const OF_KEYS: &str = "\0\0\0\0\x02";
const JUST_REGISTERED: &str = "\0\0\0\0\x03";

#[derive(Default)]
struct Behind {
    has_caught_up: AtomicBool,
    is_cut_off: AtomicBool,
}

impl Catalog for Behind {
    fn belongs(&self, id: SchemaId, subject: &str) -> Option<bool> {
        match id {
            SchemaId::Number(1) => Some(subject == "t-value"),
            SchemaId::Number(2) => Some(subject == "t-key"),
            SchemaId::Number(3) => self.has_caught_up.load(SeqCst).then_some(true),
            _ => None,
        }
    }

    fn belongs_by_record(&self, id: SchemaId, prefix: &str, may_parse: bool) -> Option<bool> {
        may_parse.then_some(id == SchemaId::Number(1) && prefix == "t-")
    }

    fn catch_up(&self) -> Result<(), String> {
        if self.is_cut_off.load(SeqCst) {
            return Err("no leader".to_owned());
        }
        self.has_caught_up.store(true, SeqCst);
        Ok(())
    }
}

fn validating() -> (Wire, Arc<Behind>) {
    let keys = [
        "confluent.key.schema.validation",
        "confluent.value.schema.validation",
    ];
    with_registry(&keys.map(|key| (key, "true")))
}

/// A connection to a broker that has a schema registry, and a topic with these keys.
fn with_registry(keys: &[(&str, &str)]) -> (Wire, Arc<Behind>) {
    let catalog = Arc::<Behind>::default();
    let services = crate::services::Services {
        schema_registry: Some(catalog.clone()),
        ..Default::default()
    };
    let config = [("ottla.durability", "memory")];
    let world = Arc::new(TestBroker::with_services(1, &config, services));
    world.create_topic("t", 2);
    for (key, value) in keys {
        world.set_config(TOPIC, "t", key, value);
    }
    let wire = wire_to(&world, ConnectionSignal::new(|| {}));
    (wire, catalog)
}

#[test]
fn records_without_a_schema_of_their_subject_are_named_in_every_codec() {
    for codec in Compression::ALL {
        let (mut wire, _) = validating();
        let mut sent = batch(&[OF_VALUES, "plain", OF_KEYS, "\0\0\0\0\x09"]).compression(codec);
        sent.append(1, Some(OF_VALUES.as_bytes()), None, &[]);
        let id = wire.send(9, &produce(-1, 0, &sent));
        let response: ProduceResponse = wire.answer(id, 9);
        let answer = &response.responses[0].partition_responses[0];
        assert_eq!(ErrorCode(answer.error_code), ErrorCode::INVALID_RECORD);
        let reasons = [
            "no schema id",
            "not registered under t-value",
            "not in the registry",
            "under t-key",
        ];
        assert_eq!(answer.record_errors.len(), reasons.len());
        for ((place, why), named) in (1..).zip(reasons).zip(&answer.record_errors) {
            assert_eq!(named.batch_index, place);
            assert!(
                named
                    .batch_index_error_message
                    .as_ref()
                    .unwrap()
                    .contains(why)
            );
        }
        let mut good = batch(&[OF_VALUES]).compression(codec);
        good.append(1, Some(OF_KEYS.as_bytes()), None, &[]);
        assert_eq!(wire.produce(0, &good), (0, 0));
    }
}

#[test]
fn a_subject_that_is_named_by_record_is_looked_up_where_schemas_may_be_parsed() {
    let strategy = "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy";
    let (mut wire, _) = with_registry(&[
        ("confluent.value.schema.validation", "true"),
        ("confluent.value.subject.name.strategy", strategy),
    ]);
    assert_eq!(wire.produce(0, &batch(&[OF_VALUES])), (0, 0));
    let (refusal, _) = wire.produce(0, &batch(&[OF_KEYS]));
    assert_eq!(ErrorCode(refusal), ErrorCode::INVALID_RECORD);
}

#[test]
fn a_schema_that_another_node_has_just_registered_is_waited_for_in_order() {
    let (mut wire, _) = validating();
    let is_queued = &wire.world.broker.schemas.is_queued;
    is_queued.store(true, std::sync::atomic::Ordering::Relaxed);
    let first = wire.send(9, &produce(-1, 0, &batch(&[JUST_REGISTERED])));
    let second = wire.send(9, &produce(-1, 0, &batch(&[OF_VALUES])));
    assert!(wire.frame().is_none());
    wire.world.broker.schemas.complete_lookups();
    wire.work();
    assert_eq!(result(&mut wire, first), (0, 0));
    assert_eq!(result(&mut wire, second), (0, 1));
}

#[test]
fn a_batch_that_is_put_off_for_the_registry_is_not_overtaken() {
    let (mut wire, catalog) = validating();
    let numbered = |value, sequence| batch(&[value]).producer(ProducerId(7), 0, sequence);
    let (first, second) = (numbered(JUST_REGISTERED, 0), numbered(OF_VALUES, 1));
    assert_eq!(wire.produce(0, &batch(&[OF_VALUES])), (0, 0));
    catalog.is_cut_off.store(true, SeqCst);
    assert!(ErrorCode(wire.produce(0, &first).0).retriable());
    assert_ne!(wire.produce(0, &second).0, 0);
    catalog.is_cut_off.store(false, SeqCst);
    assert_eq!(wire.produce(0, &first), (0, 1));
    assert_eq!(wire.produce(0, &second), (0, 2));
}

#[test]
fn of_two_appends_that_expect_the_same_end_one_is_stored() {
    let mut wire = wire("memory");
    let elsewhere = (ErrorCode::OFFSET_OUT_OF_RANGE.0, -1);
    for (end, expected) in [(0_i64, (0, 0)), (0, elsewhere), (3, elsewhere), (2, (0, 2))] {
        let request = produce(-1, 0, &batch(&["a", "b"]))
            .with_unknown_tagged_field(EXPECTED_END_TAG as i32, end.to_be_bytes().to_vec().into());
        let id = wire.send(9, &request);
        assert_eq!(result(&mut wire, id), expected);
    }
}
