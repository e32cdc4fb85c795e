//! Tests of protocol behaviour that particular clients depend on.
//! `docs/contributing/client-rules.md` lists each rule with its test.

use ottla_protocol::batch::Compression;

use super::*;

const TOPIC: i8 = 2;

/// Creates a broker whose topic has one config key set.
fn wire_of_topic(key: &str, value: &str) -> Wire {
    let wire = wire("memory");
    wire.world.set_config(TOPIC, "t", key, value);
    wire
}

fn zstd() -> Bytes {
    records(&batch(&["a"]).compression(Compression::Zstd))
}

#[test]
fn a_client_without_a_name_is_served() {
    let mut wire = wire("memory");
    wire.send_bytes(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 5, 0xff, 0xff]);
    let response: ApiVersionsResponse = wire.answer(5, 0);
    assert_eq!(response.error_code, 0, "null");
    wire.send_bytes(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 6, 0, 0]);
    let response: ApiVersionsResponse = wire.answer(6, 0);
    assert_eq!(response.error_code, 0, "empty");
}

#[test]
fn bytes_after_a_request_are_ignored_and_the_connection_goes_on() {
    let mut wire = wire("memory");
    // A Metadata v13 request as librdkafka 2.16 sends it: an empty tagged header, null topics and
    // three extra bytes.
    let mut frame = BytesMut::new();
    frame.put_slice(&[0, 0, 0, 18, 0, 3, 0, 13, 0, 0, 0, 9, 0xff, 0xff, 0]);
    frame.put_slice(&[0, 0, 0, 0, 1, 0, 0]);
    wire.send_bytes(&frame);
    let response: MetadataResponse = wire.answer(9, 13);
    assert_eq!(response.topics.len(), 1, "all topics");
    let response = wire.call(0, &ApiVersionsRequest::default());
    assert_eq!(response.error_code, 0);
}

#[test]
fn zstd_is_taken_from_clients_that_know_it_and_read_by_whoever_can() {
    let mut wire = wire("memory");
    let response = wire.call(6, &produce_bytes(-1, 0, Some(zstd())));
    assert_eq!(response.responses[0].partition_responses[0].error_code, 76);
    let response = wire.call(7, &produce_bytes(-1, 0, Some(zstd())));
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    let mut wire = wire_of_topic("compression.type", "zstd");
    wire.produce(0, &batch(&["a"]));
    for version in 4..=12 {
        let (code, size) = found(&wire.fetch(version, &fetch(vec![fetch_at(0, 0)])), 0);
        assert!(code == 0 && size > 0, "version {version}: {code}");
    }
}

#[test]
fn a_client_that_begins_with_sasl_is_told_and_may_go_on() {
    let mut wire = wire("memory");
    let response = wire.call(1, &SaslHandshakeRequest::default());
    assert_eq!(response.error_code, 34);
    assert_eq!(wire.produce(0, &batch(&["a"])), (0, 0));
}

#[test]
fn a_transactional_batch_needs_a_transactional_id() {
    let mut wire = wire("memory");
    let sent = batch(&["a"]).producer(ProducerId(5), 0, 0);
    let request = produce(-1, 0, &sent.clone().transactional(true));
    let response = wire.call(9, &request);
    let answer = &response.responses[0].partition_responses[0];
    assert_eq!((answer.error_code, answer.base_offset), (53, -1));
    let id = TransactionalId(StrBytes::from_static_str("tx"));
    let named = request.with_transactional_id(Some(id));
    let response = wire.call(9, &named);
    // The coordinator does not know the transactional id.
    assert_eq!(response.responses[0].partition_responses[0].error_code, 49);
    assert_eq!(wire.produce(0, &sent), (0, 0), "nothing was written");
}

#[test]
fn a_batch_above_the_limit_of_its_topic_is_too_large() {
    let mut wire = wire_of_topic("max.message.bytes", "200");
    assert_eq!(wire.produce(0, &batch(&["x"; 1])), (0, 0));
    let large = "x".repeat(200);
    assert_eq!(wire.produce(0, &batch(&[&large])), (10, -1));
    assert_eq!(
        wire.produce(0, &batch(&["y"])),
        (0, 1),
        "nothing was written"
    );
}

#[test]
fn a_record_without_a_key_is_named_when_its_topic_is_compacted() {
    let mut wire = wire_of_topic("cleanup.policy", "compact");
    let mut mixed = BatchBuilder::new();
    mixed.append(1_000, Some(b"k"), Some(b"v"), &[]);
    mixed.append(1_001, None, Some(b"v"), &[]);
    let response = wire.call(8, &produce(-1, 0, &mixed));
    let answer = &response.responses[0].partition_responses[0];
    assert_eq!(answer.error_code, 87);
    let blamed: Vec<i32> = answer.record_errors.iter().map(|e| e.batch_index).collect();
    assert_eq!(blamed, [1]);
}

#[test]
fn an_answer_tells_the_append_time_only_where_the_broker_gives_it() {
    let mut wire = wire("memory");
    let response = wire.call(5, &produce(-1, 0, &batch(&["a"])));
    let answer = &response.responses[0].partition_responses[0];
    assert_eq!(
        (answer.log_append_time_ms, answer.log_start_offset),
        (-1, 0)
    );
    let mut wire = wire_of_topic("message.timestamp.type", "LogAppendTime");
    let response = wire.call(5, &produce(-1, 0, &batch(&["a"])));
    let answer = &response.responses[0].partition_responses[0];
    assert!(answer.log_append_time_ms > 1_001, "not the client's time");
}

#[test]
fn the_sequence_counts_only_with_a_producer_id() {
    let mut wire = wire("memory");
    for base_offset in [0, 1, 2] {
        let batch = batch(&["a"]).producer(ProducerId::NONE, -1, 0);
        assert_eq!(wire.produce(0, &batch), (0, base_offset));
    }
}

#[test]
fn a_fetch_inside_a_batch_gets_the_whole_batch() {
    let mut wire = wire("memory");
    wire.produce(0, &batch(&["a", "b", "c"]));
    let whole = records(&batch(&["a", "b", "c"])).len();
    let response = wire.fetch(11, &fetch(vec![fetch_at(0, 2)]));
    assert_eq!(found(&response, 0), (0, whole));
    let preferred = response.responses[0].partitions[0].preferred_read_replica;
    assert_eq!(i32::from(preferred), -1, "no other replica is better");
}

#[test]
fn nobody_waits_for_more_bytes_while_there_are_records_left() {
    let mut wire = wire("memory");
    let partition = wire.world.broker.replicas.partitions.get("t", 0).unwrap();
    for n in 0..6 {
        assert_eq!(wire.produce(0, &batch(&["a"])), (0, n));
        partition.seal_active_segment(1).unwrap();
    }
    let request = |from| {
        let request = fetch(vec![fetch_at(0, from)]);
        request.with_min_bytes(1 << 20).with_max_wait_ms(500)
    };
    // The response spans several segments.
    let response = wire.fetch(11, &request(0));
    assert!(found(&response, 0).1 > 0);
    let id = wire.send(11, &request(5));
    wire.sleep(499);
    assert!(wire.frame().is_none(), "nothing is behind the last one");
    wire.sleep(1);
    wire.answer::<FetchResponse>(id, 11);
}
