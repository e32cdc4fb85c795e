//! Tests that a coordinator writes nothing to the log after it was closed or its leader epoch has
//! ended.

use ottla_protocol::types::{Offset, TopicId};

use super::*;

fn log_end(shard: &crate::coordinators::groups::GroupShard) -> Offset {
    shard.partition.marks().unwrap().log_end_offset
}

#[test]
fn a_timer_that_was_queued_before_the_coordinator_closed_does_not_run() {
    let test = TestBroker::with_disks(2, NOW);
    test.create_topic("orders", 2);
    test.call(3, FindCoordinatorRequest::default().with_key(text("g")));
    stable(&test);
    let broker = &test.broker;
    let shard = broker.coordinators.groups.shard_for("g").unwrap();
    let before = log_end(&shard);
    let session_is_over = broker.clock.now() + Duration::from_secs(60);
    broker.coordinators.groups.run_timers(session_is_over);
    reload(&test);
    while broker.replicas.flush.run_one() {}
    assert_eq!(log_end(&shard), before);
}

#[test]
fn a_coordinator_of_an_earlier_leader_epoch_cannot_write() {
    let test = broker();
    assert_eq!(committed(&test, commit(&text(""), -1, "orders", 42)), 0);
    let broker = &test.broker;
    let earlier = broker.coordinators.groups.shard_for("g").unwrap();
    test.bump_leader_epochs();
    let before = log_end(&earlier);
    let deleted = [("orders".to_owned(), TopicId(test.topic_id("orders")))];
    broker
        .coordinators
        .groups
        .write(&earlier, test.now, |machine, context| {
            machine.topics_deleted(context, &deleted);
        });
    assert_eq!(log_end(&earlier), before);
    reload(&test);
    assert_eq!(fetched(&test), [("orders".to_owned(), 1, 42)]);
}
