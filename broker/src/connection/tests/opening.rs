//! Tests of log validation for batches that must be decompressed: the stored result, the responses,
//! and that a connection's batches stay in order while the validation pool works on them.

use ottla_protocol::batch::{Compression, RecordBatch, RecordBatchView};

use super::*;

const TOPIC: i8 = 2;
const HOUR_MS: i64 = 3_600_000;

fn wire_of_topic(keys: &[(&str, &str)]) -> Wire {
    let wire = wire("memory");
    for (key, value) in keys {
        wire.world.set_config(TOPIC, "t", key, value);
    }
    wire
}

/// From here on, validation jobs stay queued until the test runs them.
fn by_hand(wire: &Wire) {
    let is_queued = &wire.world.broker.validation_pool.is_queued;
    is_queued.store(true, std::sync::atomic::Ordering::Relaxed);
}

fn open(wire: &mut Wire) {
    assert!(
        wire.world.broker.validation_pool.run_one(),
        "work was queued"
    );
    wire.work();
}

fn stored(wire: &mut Wire, partition: i32) -> Vec<u8> {
    let response = wire.fetch(11, &fetch(vec![fetch_at(partition, 0)]));
    let records = response.responses[0].partitions[0].records.clone();
    records.unwrap().to_vec()
}

pub(super) fn result(wire: &mut Wire, id: i32) -> (i16, i64) {
    let response: ProduceResponse = wire.answer(id, 9);
    let answer = &response.responses[0].partition_responses[0];
    (answer.error_code, answer.base_offset)
}

#[test]
fn a_topic_stores_batches_in_its_codec_whatever_they_came_in() {
    for (name, codec) in [
        ("uncompressed", Compression::None),
        ("gzip", Compression::Gzip),
        ("snappy", Compression::Snappy),
        ("lz4", Compression::Lz4),
        ("zstd", Compression::Zstd),
    ] {
        let mut wire = wire_of_topic(&[("compression.type", name)]);
        for (n, from) in (0..).zip(Compression::ALL) {
            let sent = batch(&["a", "b"]).compression(from);
            assert_eq!(wire.produce(0, &sent), (0, 2 * n), "{name} {from:?}");
        }
        let bytes = stored(&mut wire, 0);
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let view = RecordBatchView::parse(rest).unwrap();
            assert!(view.crc_is_valid());
            assert_eq!(view.compression(), Ok(codec), "{name}");
            rest = &rest[view.size_bytes()..];
        }
    }
}

#[test]
fn the_key_takes_effect_for_the_next_batch_and_goes_again() {
    let mut wire = wire_of_topic(&[]);
    let sent = batch(&["a"]).compression(Compression::Gzip);
    let codec = |wire: &mut Wire, skip: usize| {
        let bytes = stored(wire, 0);
        let mut rest = &bytes[..];
        for _ in 0..skip {
            rest = &rest[RecordBatchView::parse(rest).unwrap().size_bytes()..];
        }
        RecordBatchView::parse(rest).unwrap().compression().unwrap()
    };
    wire.produce(0, &sent);
    assert_eq!(codec(&mut wire, 0), Compression::Gzip);
    wire.world
        .set_config(TOPIC, "t", "compression.type", "snappy");
    wire.produce(0, &sent);
    assert_eq!(codec(&mut wire, 1), Compression::Snappy);
    wire.world
        .set_config(TOPIC, "t", "compression.type", "producer");
    wire.produce(0, &sent);
    assert_eq!(codec(&mut wire, 2), Compression::Gzip);
}

#[test]
fn a_later_batch_of_the_connection_waits_for_the_one_that_is_opened() {
    let mut wire = wire_of_topic(&[("compression.type", "lz4")]);
    by_hand(&wire);
    let long = batch(&["first"]).compression(Compression::Gzip);
    let first = wire.send(9, &produce(-1, 0, &long));
    // On its own, this batch would be appended immediately.
    let second = wire.send(9, &produce(-1, 0, &batch(&["second"])));
    let third = wire.send(9, &produce(-1, 1, &batch(&["third"])));
    wire.flush();
    assert!(wire.frame().is_none(), "nothing is answered");
    assert!(!wire.connection.wants_read());
    open(&mut wire);
    assert_eq!(result(&mut wire, first), (0, 0));
    assert_eq!(result(&mut wire, second), (0, 1));
    assert_eq!(result(&mut wire, third), (0, 0));
    assert!(wire.connection.wants_read());
}

#[test]
fn other_connections_go_on_while_a_batch_is_opened() {
    let mut wire = wire_of_topic(&[("compression.type", "lz4")]);
    by_hand(&wire);
    let long = batch(&["first"]).compression(Compression::Gzip);
    let first = wire.send(9, &produce(-1, 0, &long));
    let mut other = Wire {
        connection: connect(&wire.world),
        now: wire.now,
        next_id: 0,
        received: Vec::new(),
        world: wire.world,
    };
    assert_eq!(other.produce(0, &batch(&["second"])), (0, 0));
    wire.world = other.world;
    open(&mut wire);
    assert_eq!(result(&mut wire, first), (0, 1));
}

#[test]
fn a_commit_that_waits_for_the_disk_is_told_after_the_opening() {
    let mut wire = wire("commit");
    wire.world
        .set_config(TOPIC, "t", "compression.type", "zstd");
    by_hand(&wire);
    let long = batch(&["first"]).compression(Compression::Gzip);
    let first = wire.send(9, &produce(-1, 0, &long));
    open(&mut wire);
    assert!(wire.frame().is_none(), "the disk has not confirmed it");
    wire.flush();
    assert_eq!(result(&mut wire, first), (0, 0));
}

/// Builds a request with a batch for partition 0 that needs the validation pool and a trivial batch
/// for partition 1.
fn long_and_short() -> ProduceRequest {
    let long = records(&batch(&["long"]).compression(Compression::Gzip));
    let partitions = [(0, long), (1, records(&batch(&["short"])))];
    let partitions = partitions.map(|(index, records)| {
        PartitionProduceData::default()
            .with_index(index)
            .with_records(Some(records))
    });
    let topic = TopicProduceData::default()
        .with_name(name("t"))
        .with_partition_data(partitions.to_vec());
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(TIMEOUT_MS)
        .with_topic_data(vec![topic])
}

fn both_are_stored(wire: &mut Wire, id: i32) {
    let response: ProduceResponse = wire.answer(id, 9);
    for answer in &response.responses[0].partition_responses {
        assert_eq!((answer.error_code, answer.base_offset), (0, 0));
    }
}

#[test]
fn a_request_over_several_partitions_is_answered_when_all_are_done() {
    let mut wire = wire("commit");
    wire.world
        .set_config(TOPIC, "t", "compression.type", "zstd");
    by_hand(&wire);
    let id = wire.send(9, &long_and_short());
    wire.flush();
    assert!(wire.frame().is_none());
    open(&mut wire);
    assert!(wire.frame().is_none());
    wire.flush();
    both_are_stored(&mut wire, id);
}

#[test]
fn a_partition_that_could_not_be_asked_as_its_disk_hung_is_asked_again() {
    let mut wire = wire("commit");
    wire.world
        .set_config(TOPIC, "t", "compression.type", "zstd");
    by_hand(&wire);
    let id = wire.send(9, &long_and_short());
    wire.flush();
    let partition = wire.world.broker.replicas.partitions.get("t", 1).unwrap();
    partition.log_dir().hang.bound(1, Duration::from_millis(20));
    partition.with_lock(|| {
        open(&mut wire);
        wire.flush();
    });
    wire.sleep(499);
    assert!(wire.frame().is_none(), "nobody told it");
    wire.sleep(1);
    both_are_stored(&mut wire, id);
}

#[test]
fn a_partition_that_could_not_be_told_who_waits_is_asked_until_it_is_done() {
    let mut wire = wire("commit");
    by_hand(&wire);
    // Only the short batch is appended, so that nothing else wakes the connection.
    let mut request = long_and_short();
    let long = &mut request.topic_data[0].partition_data[0].records;
    let mut bytes = BytesMut::from(&long.take().unwrap()[..]);
    bytes[61..].fill(1);
    let garbage = RecordBatch::with_new_crc(bytes).unwrap();
    *long = Some(garbage.freeze());
    let id = wire.send(9, &request);
    let partition = wire.world.broker.replicas.partitions.get("t", 1).unwrap();
    partition.log_dir().hang.bound(1, Duration::from_millis(20));
    partition.with_lock(|| open(&mut wire));
    // The disk responds again but has not synced yet.
    wire.sleep(500);
    assert!(wire.frame().is_none());
    wire.flush();
    wire.sleep(500);
    let response: ProduceResponse = wire.answer(id, 9);
    let answers = response.responses[0].partition_responses.iter();
    assert_eq!(
        answers.map(|one| one.error_code).collect::<Vec<_>>(),
        [87, 0]
    );
}

#[test]
fn without_acks_a_bad_batch_ends_the_connection_after_it_was_opened() {
    let mut wire = wire_of_topic(&[("cleanup.policy", "compact")]);
    by_hand(&wire);
    let keyless = batch(&["x"]).compression(Compression::Gzip);
    wire.send(9, &produce(0, 0, &keyless));
    assert_eq!(wire.closed(), None);
    open(&mut wire);
    assert_eq!(wire.closed(), Some(CloseReason::ProduceFailedWithoutAcks));
    let mut wire = wire_of_topic(&[("compression.type", "gzip")]);
    by_hand(&wire);
    wire.send(
        9,
        &produce(0, 0, &batch(&["x"]).compression(Compression::Lz4)),
    );
    open(&mut wire);
    assert_eq!(wire.closed(), None);
    assert!(wire.frame().is_none(), "no answer is expected");
    assert_eq!(wire.produce(0, &batch(&["y"])), (0, 1));
}

#[test]
fn an_opened_batch_of_a_client_that_has_gone_is_forgotten() {
    let mut wire = wire_of_topic(&[("compression.type", "gzip")]);
    by_hand(&wire);
    let long = batch(&["gone"]).compression(Compression::Lz4);
    wire.send(9, &produce(-1, 0, &long));
    wire.connection = connect(&wire.world);
    assert!(wire.world.broker.validation_pool.run_one());
    assert_eq!(wire.produce(0, &batch(&["y"])), (0, 0));
}

#[test]
fn every_bad_record_is_named_with_its_reason() {
    let mut wire = wire_of_topic(&[("cleanup.policy", "compact")]);
    let mut mixed = BatchBuilder::new().compression(Compression::Zstd);
    for key in [Some(&b"k"[..]), None, Some(b"k"), None] {
        mixed.append(1_000, key, Some(b"v"), &[]);
    }
    let id = wire.send(9, &produce(-1, 0, &mixed));
    wire.flush();
    let response: ProduceResponse = wire.answer(id, 9);
    let answer = &response.responses[0].partition_responses[0];
    assert_eq!((answer.error_code, answer.base_offset), (87, -1));
    let errors = answer.record_errors.iter();
    let errors: Vec<(i32, &str)> = errors
        .map(|e| {
            (
                e.batch_index,
                e.batch_index_error_message.as_deref().unwrap(),
            )
        })
        .collect();
    let why = "a compacted topic cannot accept a record without a key";
    assert_eq!(errors, [(1, why), (3, why)]);
    assert!(answer.error_message.as_ref().unwrap().contains("2 records"));
}

#[test]
fn records_are_looked_at_unless_they_are_compressed_by_known_software() {
    let mut wire = wire_of_topic(&[]);
    let mut sent = BatchBuilder::new().compression(Compression::Snappy);
    sent.append(1_000, None, Some(b"v"), &[]);
    sent.append(i64::MAX / 2, None, Some(b"v"), &[]);
    let sent = sent.max_timestamp(1_000);
    let id = wire.send(9, &produce(-1, 0, &sent));
    wire.flush();
    let response: ProduceResponse = wire.answer(id, 9);
    let answer = &response.responses[0].partition_responses[0];
    assert_eq!(answer.error_code, 32);
    assert_eq!(answer.record_errors.len(), 1);
    assert_eq!(answer.record_errors[0].batch_index, 1);
    for (name, validation, error) in [
        ("kafkajs", "header", 32),
        ("librdkafka", "header", 0),
        ("librdkafka", "strict", 32),
    ] {
        wire.world
            .set_config(TOPIC, "t", "ottla.validation", validation);
        let named = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str(name))
            .with_client_software_version(StrBytes::from_static_str("2.16.0"));
        let id = wire.send(3, &named);
        wire.answer::<ApiVersionsResponse>(id, 3);
        assert_eq!(wire.produce(0, &sent).0, error, "{name} {validation}");
        let plain = sent.clone().compression(Compression::None);
        assert_eq!(wire.produce(0, &plain).0, 32, "{name} {validation}");
    }
}

#[test]
fn what_nobody_can_read_is_refused_and_the_cause_is_named() {
    let mut wire = wire("memory");
    for codec in Compression::ALL {
        let mut bytes = batch(&["value"])
            .compression(codec)
            .build()
            .unwrap()
            .into_bytes_mut();
        (1..).zip(&mut bytes[61..]).for_each(|(n, byte)| *byte = n);
        let garbage = RecordBatch::with_new_crc(bytes).unwrap();
        let id = wire.send(9, &produce_bytes(-1, 0, Some(garbage.freeze())));
        wire.flush();
        let response: ProduceResponse = wire.answer(id, 9);
        let answer = &response.responses[0].partition_responses[0];
        assert_eq!(
            (answer.error_code, answer.base_offset),
            (87, -1),
            "{codec:?}"
        );
        let message = answer.error_message.as_deref().unwrap();
        assert!(
            message.starts_with("invalid record batch: record 0: "),
            "{message}"
        );
        assert_eq!(answer.record_errors[0].batch_index, 0);
    }
    assert_eq!(
        wire.produce(0, &batch(&["good"])),
        (0, 0),
        "nothing was stored"
    );
    // The first rejection was logged, and the others were only counted.
    let broker = &wire.world.broker;
    let later = broker.clock.now() + crate::observe::log_rate_limiter::INTERVAL;
    assert_eq!(broker.refused.admit(later), Some(4));
}

#[test]
fn records_of_known_software_are_looked_at_where_a_topic_limits_their_age() {
    let mut wire = wire_of_topic(&[("message.timestamp.before.max.ms", "3600000")]);
    let named = ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("librdkafka"))
        .with_client_software_version(StrBytes::from_static_str("2.16.0"));
    let id = wire.send(3, &named);
    wire.answer::<ApiVersionsResponse>(id, 3);
    // The batch header has the timestamps of only the first and the newest record.
    let now_ms = wire.world.broker.clock.wall_ms();
    for (age_ms, error) in [(HOUR_MS / 2, 0), (2 * HOUR_MS, 32)] {
        let mut sent = BatchBuilder::new().compression(Compression::Lz4);
        for time in [now_ms, now_ms - age_ms, now_ms] {
            sent.append(time, None, Some(b"v"), &[]);
        }
        assert_eq!(wire.produce(0, &sent).0, error, "{age_ms}");
    }
}

#[test]
fn a_batch_that_expands_too_far_is_an_invalid_record() {
    let world = &[
        ("ottla.decompression.max.bytes", "1000"),
        ("ottla.decompression.max.ratio", "2"),
        ("ottla.durability", "memory"),
    ];
    let mut wire = wire_with(world);
    wire.world
        .set_config(TOPIC, "t", "compression.type", "uncompressed");
    let bomb = batch(&[&"x".repeat(5_000)]);
    for codec in &Compression::ALL[1..] {
        let sent = bomb.clone().compression(*codec);
        assert_eq!(wire.produce(0, &sent), (87, -1), "{codec:?}");
    }
    assert_eq!(wire.produce(0, &bomb), (0, 0), "as it is, it is no bomb");
}

#[test]
fn a_request_counts_against_the_memory_budget_until_it_is_validated() {
    let mut wire = wire_of_topic(&[("compression.type", "gzip")]);
    by_hand(&wire);
    let memory = Arc::clone(&wire.world.broker.request_memory);
    let value = "x".repeat(200_000);
    let frame = encode_request(1, "test", 9, &produce(1, 0, &batch(&[&value]))).unwrap();
    wire.send_bytes(&frame[..5_000]);
    wire.send_bytes(&frame[5_000..]);
    wire.connection.release_buffers();
    assert!(memory.claimed_bytes() > 200_000);
    open(&mut wire);
    assert_eq!(result(&mut wire, 1), (0, 0));
    assert_eq!(memory.claimed_bytes(), 0);
}
