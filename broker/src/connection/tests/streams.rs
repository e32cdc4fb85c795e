//! Tests of replication streams, between the production fetcher of a second broker and this
//! broker's connection. They count round trips, requests and visits of partitions.

use ottla_controller::{BrokerReports, Command, Limits, decide};
use ottla_protocol::fetch_stream::{DurableOffset, StreamRequest};
use ottla_protocol::private_tags::STREAM_TAG;
use ottla_protocol::types::LeaderEpoch;
use ottla_replica::clock::Times;
use ottla_replica::fetcher::{FETCH_VERSION, Fetcher};
use ottla_replica::following::FetcherId;
use ottla_replica::testing::TestReplicas;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::second_broker::{LEADER, create_replicated, register_follower};
use super::*;

/// A leader and its follower. The follower's disk syncs only when a test says so.
struct Pair {
    wire: Wire,
    follower: TestReplicas,
    fetcher: Fetcher,
    rng: StdRng,
    sent: Vec<FetchRequest>,
    responses: usize,
}

/// Returns a pair whose stream is open, with the topic `s` in the class `commit`.
fn pair(response_max_bytes: &str) -> Pair {
    let id = FetcherId {
        leader: LEADER,
        index: 0,
    };
    let mut pair = Pair {
        wire: wire_with(&[("min.insync.replicas", "1")]),
        follower: TestReplicas::with_config(&[
            ("node.id", "2"),
            ("replica.fetch.response.max.bytes", response_max_bytes),
        ]),
        fetcher: Fetcher::new(id, ConnectionSignal::new(|| {})),
        rng: StdRng::seed_from_u64(59),
        sent: Vec::new(),
        responses: 0,
    };
    let register = register_follower(&pair.wire.world);
    pair.decide(&register);
    pair.create("s", 1, "commit");
    pair.round_trip();
    pair.round_trip();
    assert_eq!(pair.wire.connection.in_flight(), 16);
    pair
}

impl Pair {
    /// Applies the controller's decision on both brokers.
    fn decide(&mut self, command: &Command) {
        let image = self.wire.world.image();
        let decision = decide(
            &image,
            &Limits::default(),
            &BrokerReports::default(),
            command,
            0,
            &mut self.rng,
        );
        self.wire.world.apply_records(&decision.records);
        self.follower.apply_records(&decision.records);
    }

    fn create(&mut self, name: &str, partitions: i32, durability: &str) {
        self.decide(&create_replicated(name, partitions));
        for broker in [&**self.wire.world, &self.follower] {
            broker.configure(name, "ottla.durability", durability);
        }
    }

    /// Appends a batch of that size on the leader, and syncs it there if its class requires that.
    fn append(&self, topic: &str, size_bytes: usize) {
        let leader = &self.wire.world;
        leader.append(topic, 0, &[&vec![7; size_bytes]]);
        if leader.partition(topic, 0).waits_for_disk() {
            leader.sync(topic, 0);
        }
    }

    /// Sends the follower's requests, and gives it all responses that the leader then has.
    fn round_trip(&mut self) {
        let parts = self.follower.replicas.fetcher_parts();
        let now = self.wire.now;
        let requests = self.fetcher.requests(&parts, now);
        for outgoing in requests.expect("the follower keeps its connection") {
            self.wire.send(FETCH_VERSION, &outgoing.request);
            self.sent.push(outgoing.request);
        }
        // Each credit needs up to two rounds of the connection.
        (0..40).for_each(|_| self.wire.work());
        while let Some(frame) = self.wire.frame() {
            self.responses += 1;
            let (_, response) = decode_response(frame, FETCH_VERSION).unwrap();
            let times = Times { now, now_ms: 1 };
            let lost = self.fetcher.received(&parts, response, times);
            assert_eq!(lost, Ok(Vec::new()));
        }
    }

    fn committed(&self, topic: &str) -> i64 {
        let marks = self.wire.world.partition(topic, 0).marks().unwrap();
        marks.high_watermark.0
    }

    fn received(&self, topic: &str) -> i64 {
        let marks = self.follower.partition(topic, 0).marks().unwrap();
        marks.log_end_offset.0
    }

    /// Replicates and commits one small batch.
    fn write(&mut self, topic: &str) {
        let before = self.committed(topic);
        self.append(topic, 10);
        self.round_trip();
        self.follower.settle();
        self.round_trip();
        assert_eq!(self.committed(topic), before + 1);
    }

    /// Continues the fetcher's session with a report for s-0 that gets no response.
    fn report(&mut self, leader_epoch: i32, offset: i64, last_epoch: i32) {
        let report = DurableOffset {
            topic_id: TopicId(self.wire.world.topic_id("s")),
            partition: 0,
            leader_epoch: LeaderEpoch(leader_epoch),
            offset: Offset(offset),
            last_epoch: LeaderEpoch(last_epoch),
            log_start_offset: Offset::ZERO,
        };
        let tag = StreamRequest {
            is_credit: false,
            reports: vec![report],
        };
        let mut request = self.sent.last().unwrap().clone();
        request.session_epoch += 1;
        let tags = &mut request.unknown_tagged_fields;
        tags.insert(STREAM_TAG as i32, tag.encode().into());
        self.wire.send(FETCH_VERSION, &request);
        self.sent.push(request);
    }
}

#[test]
fn the_class_memory_waits_for_no_sync_and_the_class_commit_for_its_own() {
    let mut pair = pair("10485760");
    pair.create("m", 1, "memory");
    for count in 1..=20 {
        pair.append("s", 10);
        pair.append("m", 10);
        pair.round_trip();
        pair.round_trip();
        assert_eq!((pair.received("s"), pair.committed("s")), (count, 0));
        assert_eq!(pair.committed("m"), count);
    }
    pair.follower.settle();
    pair.round_trip();
    assert_eq!(pair.committed("s"), 20);
}

#[test]
fn thirty_megabytes_to_one_partition_take_three_round_trips() {
    let mut pair = pair("10485760");
    (0..30).for_each(|_| pair.append("s", 1_000_000));
    for _ in 0..3 {
        pair.round_trip();
        pair.follower.settle();
    }
    assert_eq!(pair.committed("s"), 30);
}

#[test]
fn a_follower_whose_disk_is_slow_accepts_one_window() {
    let mut pair = pair("40000");
    (0..40).for_each(|_| pair.append("s", 10_000));
    (0..5).for_each(|_| pair.round_trip());
    assert_eq!((pair.received("s"), pair.committed("s")), (16, 0));
    pair.follower.settle();
    pair.round_trip();
    assert_eq!((pair.received("s"), pair.committed("s")), (32, 16));
}

#[test]
fn a_lone_write_takes_one_request_and_one_response_and_visits_no_idle_partition() {
    let mut pair = pair("10485760");
    let cost = |pair: &mut Pair| {
        (0..3).for_each(|_| pair.write("s"));
        let count = |pair: &Pair| {
            let visits = pair.follower.partition_visits() + pair.wire.world.partition_visits();
            (pair.sent.len(), pair.responses, visits)
        };
        let before = count(pair);
        pair.write("s");
        let after = count(pair);
        assert_eq!((after.0 - before.0, after.1 - before.1), (1, 1));
        after.2 - before.2
    };
    let alone = cost(&mut pair);
    pair.create("idle", 200, "commit");
    pair.round_trip();
    assert!(cost(&mut pair) < alone + 20);
}

#[test]
fn the_latency_of_a_credit_does_not_include_the_wait_for_its_turn() {
    let mut pair = pair("10485760");
    let latencies = |pair: &Pair| {
        let metrics = &pair.wire.world.broker.metrics;
        metrics.latencies_of(ApiKey::Fetch as i16)
    };
    let before = latencies(&pair);
    for _ in 0..10 {
        pair.wire.sleep(500);
        pair.round_trip();
    }
    let mut idle = latencies(&pair);
    idle.subtract(&before);
    assert_eq!(idle.count(), 10);
    assert!((4.9..5.1).contains(&idle.sum_seconds()));
}

#[test]
fn a_new_topic_joins_the_parked_stream_alone() {
    let mut pair = pair("10485760");
    let before = pair.sent.len();
    pair.create("new", 1, "commit");
    pair.write("new");
    let requests = &pair.sent[before..];
    assert!(requests.iter().all(|request| request.session_epoch > 0));
    let listed = requests.iter().flat_map(|request| &request.topics);
    let listed = Vec::from_iter(listed.map(|topic| topic.topic_id));
    assert_eq!(listed, [pair.wire.world.topic_id("new")]);
}

#[test]
fn a_report_counts_only_in_its_leader_epoch_and_for_a_prefix_of_the_log() {
    let mut pair = pair("10485760");
    pair.append("s", 10);
    pair.append("s", 10);
    pair.round_trip();
    let epoch = pair.wire.world.partition("s", 0).leadership().1.0;
    // More reports than a connection may have in flight.
    (0..100).for_each(|_| pair.report(epoch + 1, 2, epoch));
    assert_eq!(pair.committed("s"), 0);
    pair.report(epoch, 1, epoch);
    assert_eq!(pair.committed("s"), 1);
    for (offset, last_epoch) in [(2, epoch + 1), (3, epoch), (3, -1)] {
        pair.report(epoch, offset, last_epoch);
        pair.wire.work();
        assert_eq!(pair.committed("s"), 1, "{offset} after epoch {last_epoch}");
    }
    let frame = pair.wire.frame().unwrap();
    let (_, response) = decode_response::<FetchResponse>(frame, FETCH_VERSION).unwrap();
    let diverging = &response.responses[0].partitions[0].diverging_epoch;
    assert!(diverging.end_offset >= 0, "{response:?}");
}

#[test]
fn a_report_of_another_broker_epoch_closes_the_connection() {
    let mut pair = pair("10485760");
    pair.append("s", 10);
    pair.round_trip();
    pair.sent.last_mut().unwrap().replica_state.replica_epoch += 1;
    let epoch = pair.wire.world.partition("s", 0).leadership().1.0;
    pair.report(epoch, 1, epoch);
    assert_eq!(pair.wire.closed(), Some(CloseReason::BadRequest));
    assert_eq!(pair.committed("s"), 0);
}
