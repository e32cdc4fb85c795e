//! Tests of ShareFetch and ShareAcknowledge on one broker, in which the test decides when the disk
//! and the background task make progress.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use ottla_coordinator::SHARE_STATE_TOPIC;
use ottla_coordinator::share_state::{
    DeliveryState, SharePartitionKey, StateBatch, StateRequest, StateWrite, UNKNOWN_START,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use ottla_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use ottla_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::messages::{
    CreatePartitionsRequest, DeleteTopicsRequest, FindCoordinatorRequest, GroupId,
    ShareAcknowledgeRequest, ShareFetchRequest,
};
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};

use crate::handlers::testing::TestBroker;
use crate::handlers::wire::{text, wire_name};
use crate::request::reply::{Answer, Parked, Reply};

const ACCEPT: i8 = 1;
const REJECT: i8 = 3;
const GROUP_RESOURCE: i8 = 32;

struct Queue {
    broker: TestBroker,
    key: SharePartitionKey,
}

impl Queue {
    fn new(start: Offset) -> Queue {
        Queue::with_partitions(start, 1)
    }

    fn with_partitions(start: Offset, partitions: i32) -> Queue {
        let broker =
            TestBroker::with_config(&[("share.coordinator.state.topic.num.partitions", "1")]);
        broker.create_topic("jobs", partitions);
        let key = SharePartitionKey {
            group: Arc::from("g"),
            topic_id: TopicId(broker.topic_id("jobs")),
            partition: 0,
        };
        let request = FindCoordinatorRequest::default()
            .with_key_type(2)
            .with_coordinator_keys(vec![text(&key)]);
        assert_eq!(broker.call(6, request).coordinators[0].error_code, 0);
        let mut queue = Queue { broker, key };
        // The key ends at partition 0, which the other methods use.
        for partition in (0..partitions).rev() {
            queue.key.partition = partition;
            queue.state(&StateRequest::Create(start));
        }
        queue
    }

    /// Executes a request of the share coordinator, and returns the stored start offset.
    fn state(&self, request: &StateRequest) -> Offset {
        let coordinator = &self.broker.broker.coordinators.share_state;
        let executed = coordinator.execute(&self.key, request, self.broker.now);
        executed.unwrap().result.unwrap().start_offset
    }

    /// Runs the disk and the background tasks, `after` the time of the requests.
    fn work(&self, after: Duration) {
        let broker = &self.broker.broker;
        for _ in 0..6 {
            while broker.replicas.flush.run_one() {}
            broker.coordinators.share_state.run_timers(self.broker.now);
            broker.shares.poll(false, self.broker.now + after);
        }
    }

    fn append(&self, values: &[&[u8]]) {
        self.broker.append("jobs", 0, values);
        self.broker.sync("jobs", 0);
        self.work(Duration::ZERO);
    }

    /// Begins a fetch that finds nothing at once.
    fn fetch(&self, member: &str, epoch: i32) -> Box<dyn Parked<Answer>> {
        self.begin(&self.request(member, epoch, 1))
    }

    fn begin(&self, request: &ShareFetchRequest) -> Box<dyn Parked<Answer>> {
        parked(self.broker.begin(2, request))
    }

    /// Returns a request for one record of the first `partitions`.
    fn request(&self, member: &str, epoch: i32, partitions: i32) -> ShareFetchRequest {
        let partition = |index| FetchPartition::default().with_partition_index(index);
        let topic = FetchTopic::default()
            .with_topic_id(self.key.topic_id.0)
            .with_partitions((0..partitions).map(partition).collect());
        ShareFetchRequest::default()
            .with_group_id(Some(GroupId(text("g"))))
            .with_member_id(Some(text(member)))
            .with_share_session_epoch(epoch)
            .with_max_wait_ms(60_000)
            .with_max_records(1)
            .with_topics(vec![topic])
    }

    /// Returns the error and the acquired offsets of a fetch, or `None` while it waits.
    fn fetched(&self, fetch: &mut dyn Parked<Answer>) -> Option<(ErrorCode, Vec<i64>)> {
        let response = self.broker.resume::<ShareFetchRequest>(2, fetch)?;
        let partition = &response.responses[0].partitions[0];
        let ranges = partition.acquired_records.iter();
        let offsets = ranges.flat_map(|range| range.first_offset..=range.last_offset);
        Some((ErrorCode(partition.error_code), offsets.collect()))
    }

    /// Opens a session and returns its first records.
    fn open(&self, member: &str) -> Vec<i64> {
        let mut fetch = self.fetch(member, 0);
        self.work(Duration::ZERO);
        self.fetched(&mut *fetch).unwrap().1
    }

    fn acknowledge(
        &self,
        member: &str,
        epoch: i32,
        offset: i64,
        kind: i8,
    ) -> Box<dyn Parked<Answer>> {
        let batch = AcknowledgementBatch {
            first_offset: offset,
            last_offset: offset,
            acknowledge_types: vec![kind],
        };
        let partition = AcknowledgePartition::default().with_acknowledgement_batches(vec![batch]);
        let topic = AcknowledgeTopic::default()
            .with_topic_id(self.key.topic_id.0)
            .with_partitions(vec![partition]);
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(GroupId(text("g"))))
            .with_member_id(Some(text(member)))
            .with_share_session_epoch(epoch)
            .with_topics(vec![topic]);
        parked(self.broker.begin(2, &request))
    }

    fn dead_letter_count(&self) -> i64 {
        let marks = self.broker.partition("dlq.jobs", 0).marks().unwrap();
        marks.high_watermark.0
    }

    fn acknowledged(&self, request: &mut dyn Parked<Answer>) -> Option<ErrorCode> {
        let response = self.broker.resume::<ShareAcknowledgeRequest>(2, request)?;
        Some(ErrorCode(response.responses[0].partitions[0].error_code))
    }
}

fn parked(reply: Reply<Answer>) -> Box<dyn Parked<Answer>> {
    match reply {
        Reply::Parked(parked) => parked,
        _ => panic!("the request was answered at once"),
    }
}

#[test]
fn an_acknowledgement_and_its_repetition_are_confirmed_only_after_the_sync() {
    let queue = Queue::new(Offset(0));
    queue.append(&[b"a"]);
    assert_eq!(queue.open("m"), [0]);
    let mut requests = [1, 2].map(|epoch| queue.acknowledge("m", epoch, 0, ACCEPT));
    queue.broker.broker.shares.poll(true, queue.broker.now);
    for request in &mut requests {
        assert_eq!(queue.acknowledged(&mut **request), None);
    }
    queue.work(Duration::ZERO);
    for request in &mut requests {
        assert_eq!(queue.acknowledged(&mut **request), Some(ErrorCode::NONE));
    }
}

#[test]
fn the_latest_offset_is_stored_by_the_first_fetch() {
    let queue = Queue::new(UNKNOWN_START);
    queue.append(&[b"a", b"b"]);
    let _fetch = queue.fetch("m", 0);
    queue.work(Duration::ZERO);
    assert_eq!(queue.state(&StateRequest::Summary), Offset(2));
}

#[test]
fn a_record_wakes_one_fetch_and_a_fetch_that_ends_wakes_the_next() {
    let queue = Queue::new(Offset(0));
    let [mut first, mut second, mut third] = ["a", "b", "c"].map(|member| queue.fetch(member, 0));
    queue.work(Duration::ZERO);
    for fetch in [&mut first, &mut second, &mut third] {
        assert_eq!(queue.fetched(&mut **fetch), None);
    }
    queue.append(&[b"a"]);
    assert!(first.waiter().fired() && !second.waiter().fired());
    drop(first);
    assert_eq!(
        queue.fetched(&mut *second),
        Some((ErrorCode::NONE, vec![0]))
    );
    assert!(!third.waiter().fired());
}

#[test]
fn a_reset_takes_effect_although_an_old_session_is_still_open() {
    let queue = Queue::new(Offset(1));
    queue.append(&[b"a"]);
    queue.append(&[b"b"]);
    assert_eq!(queue.open("old"), [1]);
    queue.state(&StateRequest::Reset(Offset(0)));
    let mut fetch = queue.fetch("new", 0);
    queue.work(Duration::ZERO);
    let moved = (ErrorCode::NOT_LEADER_OR_FOLLOWER, Vec::new());
    assert_eq!(queue.fetched(&mut *fetch), Some(moved));
    assert_eq!(queue.open("new"), [0]);
}

#[test]
fn a_rejected_record_waits_for_its_dead_letter_and_a_large_one_loses_only_its_copy() {
    let queue = Queue::new(Offset(0));
    for (key, value) in [("topic.name", "dlq.jobs"), ("copy.record.enable", "true")] {
        let key = format!("errors.deadletterqueue.{key}");
        queue.broker.set_config(GROUP_RESOURCE, "g", &key, value);
    }
    for value in [&b"small"[..], &[b'x'; 5_000], b"last"] {
        queue.append(&[value]);
    }
    let fetches = ["a", "b", "c"].map(|member| (member, queue.fetch(member, 0)));
    queue.work(Duration::ZERO);
    for (offset, (member, mut fetch)) in (0..).zip(fetches) {
        assert_eq!(queue.fetched(&mut *fetch).unwrap().1, [offset]);
        let mut request = queue.acknowledge(member, 1, offset, REJECT);
        queue.work(Duration::ZERO);
        assert_eq!(queue.acknowledged(&mut *request), Some(ErrorCode::NONE));
    }
    let retry = |seconds| {
        let after = Duration::from_secs(seconds);
        queue
            .broker
            .broker
            .shares
            .poll(true, queue.broker.now + after);
        queue.work(after);
        queue.state(&StateRequest::Summary)
    };
    assert_eq!(retry(1), Offset(0));
    queue.broker.create_topic("dlq.jobs", 1);
    queue
        .broker
        .configure("dlq.jobs", "max.message.bytes", "1000");
    assert_eq!(retry(2), Offset(0));
    queue
        .broker
        .configure("dlq.jobs", "errors.deadletterqueue.group.enable", "true");
    queue
        .broker
        .configure("dlq.jobs", "cleanup.policy", "compact");
    assert_eq!(retry(3), Offset(0));
    queue
        .broker
        .configure("dlq.jobs", "cleanup.policy", "delete");
    assert_eq!(retry(4), Offset(3));
    assert_eq!(queue.dead_letter_count(), 3);
}

#[test]
fn the_state_topic_is_cut_after_a_checkpoint() {
    let queue = Queue::new(Offset(0));
    for start in 0..10_050 {
        queue.state(&StateRequest::Reset(Offset(start)));
    }
    queue.work(Duration::ZERO);
    let log = queue.broker.partition(SHARE_STATE_TOPIC, 0);
    let marks = log.marks().unwrap();
    assert_eq!(marks.log_end_offset - marks.log_start_offset, 1);
    let loaded = queue
        .broker
        .broker
        .coordinators
        .share_state
        .replay_log(&log);
    assert_eq!(
        loaded.unwrap().states()[&queue.key].start_offset,
        Offset(10_049)
    );
}

#[test]
fn a_stored_rejection_gets_its_dead_letter_although_nobody_fetches() {
    let queue = Queue::new(Offset(0));
    let broker = &queue.broker;
    broker.set_config(
        GROUP_RESOURCE,
        "g",
        "errors.deadletterqueue.topic.name",
        "dlq.jobs",
    );
    broker.create_topic("dlq.jobs", 1);
    broker.configure("dlq.jobs", "errors.deadletterqueue.group.enable", "true");
    queue.append(&[b"a"]);
    // An earlier leader has stored the rejection.
    queue.state(&StateRequest::Write(StateWrite {
        state_epoch: 1,
        leader_epoch: LeaderEpoch(0),
        start_offset: Offset(0),
        batches: vec![StateBatch {
            first_offset: Offset(0),
            last_offset: Offset(0),
            state: DeliveryState::Archiving,
            delivery_count: 1,
        }],
    }));
    let coordinator = &broker.broker.coordinators.share_state;
    let due = coordinator.run_timers(broker.now).unwrap();
    coordinator.run_timers(due);
    let mut task = Arc::clone(&broker.broker.shares).resume_task(coordinator);
    ottla_replica::testing::run_at(&mut task, broker.now);
    queue.work(Duration::ZERO);
    assert_eq!(queue.dead_letter_count(), 1);
    assert_eq!(queue.state(&StateRequest::Summary), Offset(1));
}

#[test]
fn the_state_topic_can_be_neither_grown_nor_deleted() {
    let broker = Queue::new(Offset(0)).broker;
    let name = wire_name(SHARE_STATE_TOPIC);
    let more = CreatePartitionsTopic::default()
        .with_name(name.clone())
        .with_count(2);
    let grown = broker.call(
        3,
        CreatePartitionsRequest::default().with_topics(vec![more]),
    );
    let deleted = broker.call(
        5,
        DeleteTopicsRequest::default().with_topic_names(vec![name]),
    );
    let codes = [grown.results[0].error_code, deleted.responses[0].error_code];
    assert_eq!(codes.map(ErrorCode), [ErrorCode::INVALID_REQUEST; 2]);
    let image = broker.image();
    assert_eq!(
        image
            .topics
            .by_name(SHARE_STATE_TOPIC)
            .unwrap()
            .partitions
            .len(),
        1
    );
}

/// Creates two partitions with one record each, which only a read from the disk can return.
fn cold_queue() -> Queue {
    let queue = Queue::with_partitions(Offset(0), 2);
    for partition in [0, 1] {
        queue.broker.append("jobs", partition, &[b"a"]);
        queue.broker.sync("jobs", partition);
    }
    queue.broker.broker.replicas.cold_reads.serve();
    queue.broker.disk.set_resident(false);
    queue
}

impl Queue {
    /// Begins a fetch of both partitions, and lets it start their reads.
    fn fetch_cold(&self, member: &str, records: i32) -> Box<dyn Parked<Answer>> {
        let mut fetch = self.begin(&self.request(member, 0, 2).with_max_records(records));
        self.work(Duration::ZERO);
        assert_eq!(self.partitions_with_records(&mut *fetch), None);
        fetch
    }

    fn finish_one_read(&self) {
        assert!(self.broker.broker.replicas.cold_reads.run_one());
        self.work(Duration::ZERO);
    }

    /// Returns `None` while the fetch waits.
    fn partitions_with_records(&self, fetch: &mut dyn Parked<Answer>) -> Option<Vec<i32>> {
        let response = self.broker.resume::<ShareFetchRequest>(2, fetch)?;
        let partitions = response.responses[0].partitions.iter();
        let filled = partitions.filter(|it| !it.acquired_records.is_empty());
        Some(filled.map(|it| it.partition_index).collect())
    }
}

#[test]
fn a_fetch_waits_for_the_disk_reads_that_it_has_started() {
    let queue = cold_queue();
    let mut fetch = queue.fetch_cold("m", 10);
    queue.finish_one_read();
    assert_eq!(queue.partitions_with_records(&mut *fetch), None);
    queue.finish_one_read();
    assert_eq!(queue.partitions_with_records(&mut *fetch), Some(vec![0, 1]));
}

#[test]
fn a_full_fetch_waits_for_no_disk_read() {
    let queue = cold_queue();
    let mut fetch = queue.fetch_cold("m", 1);
    queue.finish_one_read();
    assert_eq!(queue.partitions_with_records(&mut *fetch), Some(vec![0]));
}

#[test]
fn a_fetch_ends_when_another_member_has_taken_the_records_of_its_read() {
    let queue = cold_queue();
    let mut first = queue.fetch_cold("a", 10);
    let mut second = queue.fetch_cold("b", 10);
    queue.finish_one_read();
    assert_eq!(queue.partitions_with_records(&mut *first), None);
    assert!(queue.broker.broker.replicas.cold_reads.run_one());
    second.waiter().fire();
    assert_eq!(queue.partitions_with_records(&mut *second), Some(vec![1]));
    assert_eq!(queue.partitions_with_records(&mut *first), Some(vec![0]));
}

#[test]
fn a_stalled_read_delays_only_one_fetch_with_records_and_only_briefly() {
    let queue = cold_queue();
    let mut fetch = queue.fetch_cold("m", 10);
    queue.finish_one_read();
    assert_eq!(queue.partitions_with_records(&mut *fetch), None);
    let deadline = queue.broker.now + Duration::from_millis(500);
    assert_eq!(fetch.deadline(), Some(deadline));
    assert!(fetch.resume(deadline).is_some());

    queue.broker.disk.set_resident(true);
    let mut next = queue.begin(&queue.request("m", 1, 2).with_max_records(10));
    queue.append(&[b"b"]);
    assert_eq!(queue.partitions_with_records(&mut *next), Some(vec![0]));
}

#[test]
fn a_fetch_that_waits_for_more_bytes_reads_again_only_after_an_append() {
    let queue = cold_queue();
    let mut fetch = queue.begin(&queue.request("m", 0, 1).with_min_bytes(100));
    queue.work(Duration::ZERO);
    assert_eq!(queue.fetched(&mut *fetch), None);
    queue.finish_one_read();
    for _ in 0..2 {
        assert_eq!(queue.fetched(&mut *fetch), None);
        assert!(!queue.broker.broker.replicas.cold_reads.run_one());
    }
    queue.append(&[b"b"]);
    assert_eq!(queue.fetched(&mut *fetch), None);
    queue.finish_one_read();
    assert_eq!(queue.partitions_with_records(&mut *fetch), Some(vec![0]));
}
