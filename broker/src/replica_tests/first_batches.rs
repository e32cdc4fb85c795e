//! Tests of the sequence number with which an idempotent producer may begin in an empty partition.

use bytes::Bytes;
use ottla_controller::MetadataRecord;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::{InitProducerIdRequest, ProduceRequest};
use ottla_protocol::mirror::MIRROR_OF;
use ottla_protocol::types::{ProducerId, TopicId};
use ottla_storage::disk::memory::Crash;

use crate::handlers::testing::TestBroker;
use crate::handlers::wire::wire_name;

const UNKNOWN_TOPIC: i16 = 3;
const RETRY: i16 = 19;
const POLICY_VIOLATION: i16 = 44;
const OUT_OF_ORDER: i16 = 45;
const TOPIC: i8 = 2;

fn new_producer(test: &TestBroker) -> i64 {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    test.call(4, request).producer_id.0
}

/// Sends one record to `t`, and returns the error code.
fn send(test: &TestBroker, producer: i64, sequence: i32) -> i16 {
    let mut batch = BatchBuilder::new().producer(ProducerId(producer), 0, sequence);
    batch.append(1, None, Some(b"v"), &[]);
    let records = Bytes::copy_from_slice(batch.build().unwrap().bytes());
    let partition = PartitionProduceData::default().with_records(Some(records));
    let topic = TopicProduceData::default()
        .with_name(wire_name("t"))
        .with_partition_data(vec![partition]);
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(1_000)
        .with_topic_data(vec![topic]);
    test.call(9, request).responses[0].partition_responses[0].error_code
}

/// Returns a broker whose topic `t` was deleted, and a producer that had written one record to it.
fn after_a_deletion() -> (TestBroker, i64) {
    let test = TestBroker::new();
    test.create_topic("t", 1);
    let producer = new_producer(&test);
    assert_eq!(send(&test, producer, 0), 0);
    let topic_id = TopicId(test.topic_id("t"));
    test.apply_records(&[MetadataRecord::RemoveTopic { topic_id }]);
    (test, producer)
}

#[test]
fn on_a_new_partition_a_producer_of_this_cluster_begins_with_sequence_zero() {
    let test = TestBroker::new();
    test.create_topic("t", 1);
    let [first, second, third] = [(); 3].map(|()| new_producer(&test));
    assert_eq!([1, 1].map(|it| send(&test, first, it)), [OUT_OF_ORDER; 2]);
    assert_eq!(send(&test, second, 0), 0);
    assert_eq!(send(&test, first, 2), OUT_OF_ORDER, "it is still behind");
    assert_eq!(send(&test, first, 0), 0);
    assert_eq!(send(&test, third, 5), 0, "it may have expired");
}

#[test]
fn a_producer_of_another_cluster_continues_its_sequence() {
    for foreign in [7, 1 << 52] {
        let test = TestBroker::new();
        let next_producer_id = ProducerId(1 << 50);
        test.apply_records(&[MetadataRecord::ProducerIds { next_producer_id }]);
        test.create_topic("t", 1);
        let errors = [3, 5, 4].map(|sequence| send(&test, foreign, sequence));
        assert_eq!(errors, [0, OUT_OF_ORDER, 0], "{foreign}");
    }
}

#[test]
fn a_producer_continues_in_a_recreated_topic_after_a_restart_with_its_oldest_batch() {
    let (test, producer) = after_a_deletion();
    test.create_topic("t", 1);
    test.disk.crash(Crash::Process);
    let test = TestBroker::recovered(&test.disks, test.image());
    // Another broker has rejected sequence 1, so sequences 2 and 3 arrive first.
    let errors = [2, 3, 1, 2, 3, 1, 2, 3].map(|sequence| send(&test, producer, sequence));
    assert_eq!(errors, [RETRY, RETRY, RETRY, RETRY, RETRY, 0, 0, 0]);
}

#[test]
fn a_second_batch_does_not_overtake_a_first_that_arrived_before_its_topic() {
    for has_other_records in [false, true] {
        let (test, producer) = after_a_deletion();
        assert_eq!(send(&test, producer, 1), UNKNOWN_TOPIC);
        test.create_topic("t", 1);
        if has_other_records {
            test.append("t", 0, &[b"other"]);
            test.sync("t", 0);
        }
        let errors = [2, 2, 1, 2].map(|sequence| send(&test, producer, sequence));
        assert_eq!(errors, [RETRY, RETRY, 0, 0], "{has_other_records}");
    }
}

#[test]
fn a_producer_retries_during_a_restore_and_then_continues_in_order() {
    let (test, producer) = after_a_deletion();
    test.create_topic("t", 1);
    test.set_config(TOPIC, "t", MIRROR_OF, "link:x");
    assert_eq!(send(&test, producer, 1), POLICY_VIOLATION);
    test.set_config(TOPIC, "t", MIRROR_OF, "restore:x");
    assert_eq!([1, 2].map(|it| send(&test, producer, it)), [RETRY; 2]);
    test.set_config(TOPIC, "t", MIRROR_OF, "");
    let errors = [2, 1, 2].map(|sequence| send(&test, producer, sequence));
    assert_eq!(errors, [OUT_OF_ORDER, 0, 0]);
}
