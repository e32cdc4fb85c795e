//! Tests of views through the handlers, with the test taking the place of the view threads. They
//! check the responses while work is pending, and the limits on pending work.

use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_protocol::messages::{FetchRequest, OffsetForLeaderEpochRequest};
use ottla_state::{Cut, StateError};

use super::*;
use crate::handlers::testing::TestBroker;
use crate::handlers::wire::wire_name;

/// Returns a broker with three records in `t`, and the list of view work that has not been run.
fn broker() -> (TestBroker, Arc<Views>) {
    let test = TestBroker::new();
    test.create_topic("t", 1);
    test.append("t", 0, &[b"a", b"b", b"c"]);
    test.sync("t", 0);
    let views = Arc::clone(&test.broker.views);
    (test, views)
}

fn view(test: &TestBroker, end: usize) -> Arc<View> {
    let (image, name) = (test.image(), format!("t@offsets.0-{end}"));
    test.broker
        .views
        .by_name(&image, &name)
        .unwrap()
        .view
        .unwrap()
}

fn fetch(ids: &[TopicId], offset: i64) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_fetch_offset(offset)
        .with_partition_max_bytes(1 << 20);
    let topic = |id: &TopicId| {
        FetchTopic::default()
            .with_topic_id(id.0)
            .with_partitions(vec![partition.clone()])
    };
    FetchRequest::default()
        .with_max_wait_ms(500)
        .with_min_bytes(1)
        .with_topics(ids.iter().map(topic).collect())
}

#[test]
fn a_fetch_waits_its_time_for_a_view_holds_up_no_topic_and_hears_of_a_refusal_at_once() {
    let (test, _work) = broker();
    let view = view(&test, 2);
    let request = fetch(&[view.id], 0);
    let waited = || test.call_until_timeout(13, request.clone()).responses[0].partitions[0].clone();
    assert_eq!(waited().error_code, NOT_YET.0);
    view.end_check(Ok(Cut(vec![2])), test.now);
    let empty = waited();
    assert_eq!(
        (
            empty.error_code,
            empty.high_watermark,
            empty.last_stable_offset
        ),
        (0, 2, 2)
    );
    assert!(empty.records.unwrap().is_empty());

    let mixed = test.call(13, fetch(&[view.id, view.topic_id], 0));
    assert!(
        !mixed.responses[1].partitions[0]
            .records
            .as_ref()
            .unwrap()
            .is_empty()
    );
    let beyond = test.call(13, fetch(&[view.id], 3));
    assert_eq!(beyond.responses[0].partitions[0].error_code, 1);

    let later = test.now + Duration::from_secs(3600);
    assert!(!view.is_wanted(Duration::from_secs(5), later));
    let Reply::Parked(mut parked) = test.begin(13, &request) else {
        panic!("it does not wait")
    };
    assert!(view.is_wanted(Duration::from_secs(5), later));
    view.fail(&StateError::NotServed, later);
    let refused = test.resume::<FetchRequest>(13, &mut *parked).unwrap();
    assert_eq!(refused.responses[0].partitions[0].error_code, REFUSED.0);
}

#[test]
fn every_leader_epoch_of_a_view_ends_at_its_cut() {
    let (test, _work) = broker();
    let view = view(&test, 2);
    let topic = OffsetForLeaderTopic::default()
        .with_topic(wire_name(&view.name))
        .with_partitions(vec![OffsetForLeaderPartition::default()]);
    let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
    let Reply::Parked(mut parked) = test.begin(4, &request) else {
        panic!("it does not wait for the cut")
    };
    view.end_check(Ok(Cut(vec![2])), test.now);
    let told = test
        .resume::<OffsetForLeaderEpochRequest>(4, &mut *parked)
        .unwrap();
    let told = &told.topics[0].partitions[0];
    assert_eq!(
        (told.error_code, told.leader_epoch, told.end_offset),
        (0, 0, 2)
    );
}

#[test]
fn names_checks_and_states_are_bounded_and_a_view_in_use_stays() {
    let (test, work) = broker();
    let (views, image) = (&test.broker.views, test.image());
    let (unused, used) = (view(&test, 0).id, view(&test, 1));
    for end in 2..3 * GENERATION_BYTES / used.size_bytes {
        let view = view(&test, end);
        views.check(&view, test.now);
        views.state(&view, test.now);
        assert!(views.by_id(&image, used.id).is_some());
    }
    assert!(views.by_id(&image, unused).is_none());
    assert_eq!(views.busy.lock().to_check.len(), CHECKS_WAITING_MAX);
    assert_eq!(
        work.pending.lock().drain(..).count(),
        CHECKERS_MAX + STATES_MAX
    );
    // The slots are free again, and two readers share one state.
    views.state(&used, test.now);
    views.state(&used, test.now);
    assert_eq!(work.pending.lock().len(), 1);
}
