//! Tests of a leader and a transaction coordinator that may have been replaced without knowing it.

use std::time::Duration;

use ottla_coordinator::TRANSACTIONS_TOPIC;
use ottla_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, FindCoordinatorRequest, GroupId,
    TransactionalId,
};

use super::*;

/// Returns a second client of the follower's leader. That leader's lease has just ended, and the
/// grace period lasts five seconds.
fn client_without_lease(follower: &Fetching) -> Wire {
    let world = &follower.wire.world;
    world.replicas.lease.set_grace(Duration::from_secs(5));
    world.replicas.lease.lasts_until(Some(follower.wire.now));
    wire_to(world, ConnectionSignal::new(|| {}))
}

fn send_with_acks_1(wire: &mut Wire) -> i32 {
    let mut request = produce(1, 0, &batch(&["a"])).with_timeout_ms(30_000);
    request.topic_data[0].name = name("s");
    let id = wire.send(9, &request);
    wire.work();
    id
}

fn produce_error(wire: &mut Wire, id: i32) -> i16 {
    wire.work();
    let response: ProduceResponse = wire.answer(id, 9);
    response.responses[0].partition_responses[0].error_code
}

#[test]
fn in_the_grace_period_acks_1_waits_for_the_followers() {
    let mut follower = follower(1);
    let mut client = client_without_lease(&follower);
    let id = send_with_acks_1(&mut client);
    assert!(client.frame().is_none());
    follower.fetch(&[(0, 1)]);
    assert_eq!(produce_error(&mut client, id), 0);
}

#[test]
fn after_the_grace_period_acks_1_is_sent_to_another_leader() {
    let follower = follower(1);
    let mut client = client_without_lease(&follower);
    let waiting = send_with_acks_1(&mut client);
    client.sleep(4_500);
    assert!(client.frame().is_none());
    client.sleep(500);
    assert_eq!(produce_error(&mut client, waiting), 6);
    let late = send_with_acks_1(&mut client);
    assert_eq!(produce_error(&mut client, late), 6);
    let marks = client.world.partition("s", 0).marks().unwrap();
    assert_eq!(marks.log_end_offset, Offset(1));
}

/// Sends a request of a producer that the coordinator does not know, to a coordinator whose
/// follower does not fetch.
fn unknown_producer_adds_offsets(has_lease: bool) -> (Wire, i32) {
    let mut wire = wire_with(&[("min.insync.replicas", "1")]);
    let text = StrBytes::from_static_str;
    wire.call(3, &FindCoordinatorRequest::default().with_key(text("g")));
    submit(&wire.world, register_follower(&wire.world));
    submit(&wire.world, create_replicated(TRANSACTIONS_TOPIC, 1));
    let lease_end = (!has_lease).then_some(wire.now);
    wire.world.replicas.lease.lasts_until(lease_end);
    let request = AddOffsetsToTxnRequest::default()
        .with_transactional_id(TransactionalId(text("tx")))
        .with_group_id(GroupId(text("g")));
    let id = wire.send(3, &request);
    wire.work();
    (wire, id)
}

#[test]
fn a_transaction_coordinator_without_a_lease_gives_no_fatal_error() {
    let (mut wire, id) = unknown_producer_adds_offsets(false);
    let response: AddOffsetsToTxnResponse = wire.answer(id, 3);
    assert_eq!(response.error_code, 16);
}

#[test]
fn a_fatal_error_waits_up_to_a_second_for_the_coordinators_followers() {
    let (mut wire, id) = unknown_producer_adds_offsets(true);
    wire.sleep(980);
    assert!(wire.frame().is_none());
    wire.sleep(20);
    let response: AddOffsetsToTxnResponse = wire.answer(id, 3);
    assert_eq!(response.error_code, 49);
}
