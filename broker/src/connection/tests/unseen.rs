//! Tests of the conditional append by keys.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use ottla_protocol::batch::Compression;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::private_tags::SEEN_RECORDS_TAG;
use ottla_state::{Seen, query};

use super::*;

const REFUSED: (i16, i64) = (ErrorCode::OFFSET_OUT_OF_RANGE.0, -1);

fn keyed(keys: &[&str]) -> BatchBuilder {
    let mut batch = BatchBuilder::new();
    for key in keys {
        batch.append(1_000, Some(key.as_bytes()), Some(b"value"), &[]);
    }
    batch
}

fn send_if(wire: &mut Wire, batch: &BatchBuilder, end: i64, undecided: &[i64]) -> i32 {
    let undecided = undecided.iter().copied().collect();
    let tag = query::encode(&BTreeMap::from([(0, Seen { end, undecided })]), 0);
    let request = produce(-1, 0, batch).with_unknown_tagged_field(SEEN_RECORDS_TAG as i32, tag);
    wire.send(9, &request)
}

fn outcome(wire: &mut Wire, id: i32) -> (i16, i64) {
    wire.work();
    let response: ProduceResponse = wire.answer(id, 9);
    let partition = &response.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}

#[test]
fn only_a_newer_or_undecided_record_of_its_keys_stops_a_batch() {
    let mut wire = wire("memory");
    wire.produce(0, &keyed(&["a", "b"]));
    wire.produce(0, &keyed(&["c", "d"]).compression(Compression::Gzip));
    for (keys, end, undecided, expected) in [
        (["a", "d"], 3, &[][..], REFUSED),
        (["a", "b"], 4, &[1], REFUSED),
        (["x", "y"], 5, &[], REFUSED),
        (["a", "c"], 3, &[1], (0, 4)),
        (["a", "c"], 3, &[1], REFUSED),
    ] {
        let id = send_if(&mut wire, &keyed(&keys), end, undecided);
        assert_eq!(outcome(&mut wire, id), expected, "{keys:?} after {end}");
    }
}

#[test]
fn a_record_that_arrives_between_the_scan_and_the_append_is_found() {
    for (key, expected) in [("a", REFUSED), ("b", (0, 1))] {
        let mut wire = wire("memory");
        let world = Arc::clone(&wire.world);
        world.broker.validation_pool.is_queued.store(true, Relaxed);
        let id = send_if(&mut wire, &keyed(&["a"]), 0, &[]);
        assert!(world.broker.validation_pool.run_one());
        wire_to(&world, ConnectionSignal::new(|| {})).produce(0, &keyed(&[key]));
        assert_eq!(outcome(&mut wire, id), expected);
    }
}

#[test]
fn a_batch_that_is_sent_again_does_not_stop_itself() {
    let mut wire = wire("memory");
    let batch = keyed(&["a"]).producer(ProducerId(7), 0, 0);
    for _ in 0..2 {
        let id = send_if(&mut wire, &batch, 0, &[]);
        assert_eq!(outcome(&mut wire, id), (0, 0));
    }
}

#[test]
fn a_condition_that_cannot_be_read_is_not_ignored() {
    let mut wire = wire("memory");
    let request = produce(-1, 0, &keyed(&["a"]))
        .with_unknown_tagged_field(SEEN_RECORDS_TAG as i32, Bytes::from_static(b"\x81"));
    let id = wire.send(9, &request);
    assert_eq!(outcome(&mut wire, id), (ErrorCode::INVALID_REQUEST.0, -1));
}
