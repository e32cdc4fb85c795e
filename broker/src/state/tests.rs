//! Tests of the query queue, index maintenance and snapshot scheduling. The tests take the place of
//! their threads.

use std::time::Duration;

use ottla_protocol::link::{self, TRUNCATE_PREFIX};
use ottla_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use ottla_protocol::messages::{AlterConfigsRequest, DeleteRecordsRequest, TopicName};
use ottla_protocol::mirror::MIRROR_OF;
use ottla_protocol::types::LeaderEpoch;
use ottla_replica::clock::{Clock as _, RealClock};
use ottla_replica::task::Notifier;
use ottla_state::Offsets;
use ottla_state::query::{Basis, CutPoint, Reply, Request, VERSION, Work};

use super::jobs::Lane;
use super::keeper::{IndexMaintainer, SnapshotScheduler};
use super::*;
use crate::handlers::testing::TestBroker;

const TOPIC: i8 = 2;

struct At(std::time::Instant);

impl Executor for At {
    fn now(&self) -> std::time::Instant {
        self.0
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn sleep(&self, _: Duration) -> bool {
        true
    }
}

fn broker() -> TestBroker {
    let test = TestBroker::new();
    test.create_topic("t", 1);
    test.append("t", 0, &[b"a", b"b", b"c"]);
    test.sync("t", 0);
    test
}

fn query(test: &TestBroker, ask: Query) -> PartitionQuery {
    let topic_id = test.image().topics.by_name("t").unwrap().id;
    PartitionQuery {
        topic_id,
        partition: 0,
        ask,
    }
}

fn digest(test: &TestBroker, via: Via) -> PartitionQuery {
    let basis = Basis {
        start: 0,
        end: 3,
        epoch: 0,
        torn: Offsets::default(),
        partition_count: 1,
        ..Basis::default()
    };
    query(test, Query::State(basis, via, Want::Digest))
}

fn call(test: &TestBroker, work: Work) -> Reply {
    Reply::from_wire(&test.call(VERSION, Request { work, wait_ms: 0 }.to_wire())).unwrap()
}

fn begin(test: &TestBroker, queries: Vec<PartitionQuery>) -> u64 {
    match call(test, Work::New(queries)) {
        Reply::Working { ticket, .. } => ticket,
        other => panic!("{other:?}"),
    }
}

/// Runs up to `most` queries from `lane` and returns how many were run.
fn run(test: &TestBroker, lane: Lane, most: usize) -> usize {
    (0..most)
        .take_while(|_| {
            test.broker
                .states
                .jobs
                .run_one(&test.broker.states, lane, &At(test.now))
        })
        .count()
}

fn is_done(test: &TestBroker, ticket: u64) -> bool {
    matches!(call(test, Work::Ticket(ticket)), Reply::Done(all) if all.iter().all(Result::is_ok))
}

#[test]
fn a_copy_learns_of_a_failback_whose_reused_offsets_have_been_removed() {
    let test = &broker();
    let hides_truncation = || {
        let ask = query(test, Query::CutPosition(CutPoint::Latest));
        let ticket = begin(test, vec![ask]);
        run(test, Lane::Quick, 1);
        let Reply::Done(answers) = call(test, Work::Ticket(ticket)) else {
            panic!("the query has not finished");
        };
        let [Ok(Answer::CutPosition(position))] = &answers[..] else {
            panic!("{answers:?}");
        };
        position.bounds.hides_truncation_after(LeaderEpoch(0))
    };
    let trim = |offset| {
        let topic = DeleteRecordsTopic::default()
            .with_name(TopicName("t".into()))
            .with_partitions(vec![DeleteRecordsPartition::default().with_offset(offset)]);
        let response = test.call(2, DeleteRecordsRequest::default().with_topics(vec![topic]));
        assert_eq!(response.topics[0].partitions[0].low_watermark, offset);
    };
    test.append("t", 0, &[b"diverged"]);
    test.sync("t", 0);
    let id = test.image().topics.by_name("t").unwrap().id;
    test.set_config(TOPIC, "t", MIRROR_OF, &link::frozen_mark("l"));
    let truncation = AlterableConfig::default()
        .with_name(format!("{TRUNCATE_PREFIX}{id}.0").into())
        .with_value(Some("3".into()));
    let link = AlterConfigsResource::default()
        .with_resource_type(link::RESOURCE_TYPE)
        .with_resource_name("l".into())
        .with_configs(vec![truncation]);
    let response = test.call(2, AlterConfigsRequest::default().with_resources(vec![link]));
    assert_eq!(response.responses[0].error_code, 0, "{response:?}");
    test.set_config(TOPIC, "t", MIRROR_OF, "");
    test.append("t", 0, &[b"d", b"e", b"f"]);
    test.sync("t", 0);
    trim(3);
    assert!(!hides_truncation());
    trim(6);
    assert!(hides_truncation());
}

#[test]
fn jobs_take_turns_and_short_questions_pass_long_ones() {
    let test = &broker();
    let large = begin(test, vec![digest(test, Via::Best); 5]);
    let small = begin(test, vec![digest(test, Via::Best)]);
    let short = begin(
        test,
        vec![query(test, Query::CutPosition(CutPoint::Latest))],
    );
    assert_eq!(run(test, Lane::Quick, 99), 7);
    assert!(is_done(test, short) && !is_done(test, small));
    run(test, Lane::Pass, 2);
    assert!(is_done(test, small));
    assert!(matches!(
        call(test, Work::Ticket(large)),
        Reply::Working { done: 1000, .. }
    ));
    assert_eq!(run(test, Lane::Pass, 99), 4);
    assert!(is_done(test, large));
    assert_eq!(test.broker.states.jobs.count(), 0);
}

#[test]
fn the_queue_has_an_end_and_work_that_nobody_asks_after_is_not_done() {
    let test = &broker();
    let one = || vec![digest(test, Via::Best)];
    let tickets: Vec<_> = (0..256).map(|_| begin(test, one())).collect();
    assert!(matches!(
        call(test, Work::New(one())),
        Reply::Refused(Refusal::NotNow(_))
    ));
    test.broker
        .states
        .jobs
        .forget_abandoned(test.broker.clock.now() + Duration::from_secs(3));
    assert_eq!(run(test, Lane::Quick, 999), 0);
    assert!(matches!(
        call(test, Work::Ticket(tickets[0])),
        Reply::Refused(Refusal::NotNow(_))
    ));
    assert!(matches!(
        by_log(
            &test.broker.states,
            &one()[0],
            &|_| false,
            TierWait::Allowed,
            None
        ),
        Err(Refusal::NotNow(_))
    ));
}

#[test]
fn index_and_snapshots_come_and_go_with_the_configuration() {
    let test = &broker();
    let mut indexes = IndexMaintainer::new(Arc::clone(&test.broker.states));
    let mut snapshots = SnapshotScheduler::new(Arc::clone(&test.broker.states));
    let mut after = |key: &str, value: &str| {
        test.set_config(TOPIC, "t", key, value);
        for _ in 0..2 {
            indexes.update(&At(test.now));
            snapshots.update(&At(test.now));
        }
        [Via::Index, Via::Snapshot]
            .map(|via| answer(&test.broker.states, &digest(test, via)).is_ok())
    };
    assert_eq!(after("ottla.state.index", "true"), [true, false]);
    assert_eq!(
        after("ottla.state.snapshot.interval.ms", "3600000"),
        [true, true]
    );
    test.append("t", 0, &[b"not due yet"]);
    test.sync("t", 0);
    assert_eq!(after("ottla.state.index", "false"), [false, true]);
    let listed = answer(&test.broker.states, &query(test, Query::Snapshots));
    assert!(matches!(listed, Ok(Answer::Snapshots(all)) if all.len() == 1));
}

#[test]
fn keepers_without_work_sleep_and_are_woken_when_partitions_have_their_configuration() {
    let test = &broker();
    let mut indexes = IndexMaintainer::new(Arc::clone(&test.broker.states));
    let mut snapshots = SnapshotScheduler::new(Arc::clone(&test.broker.states));
    let sleep = indexes
        .update(&At(test.now))
        .min(snapshots.update(&At(test.now)));
    assert!(sleep >= Duration::from_secs(60), "{sleep:?}");
    let partition = test.broker.replicas.partitions.get("t", 0).unwrap();
    let notifier = std::sync::Arc::new(Notifier::default());
    test.broker
        .metadata
        .subscribe(std::sync::Arc::clone(&notifier));
    let deadline = RealClock.now() + Duration::from_secs(60);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            notifier.wait_until(deadline);
            assert!(RealClock.now() < deadline && partition.config().state_index);
        });
        test.set_config(TOPIC, "t", "ottla.state.index", "true");
    });
    assert!(indexes.update(&At(test.now)) < Duration::from_secs(1));
}
