//! Tests of the replica fetcher with responses that the tests write. The tests with a real leader
//! are in `broker/src/connection/tests/streams.rs`.

use bytes::Bytes;
use ottla_controller::record::MetadataRecord;
use ottla_controller::version::{Level, OTTLA_VERSION};
use ottla_protocol::batch::{BatchBuilder, RecordBatch};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::fetch_stream::{StreamPosition, StreamRequest};
use ottla_protocol::messages::fetch_response::{
    EpochEndOffset, FetchableTopicResponse, PartitionData,
};
use ottla_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use ottla_protocol::messages::{FetchRequest, FetchResponse, ListOffsetsResponse};
use ottla_protocol::private_tags::{
    EPOCH_BEFORE_START_TAG, STREAM_POSITION_TAG, STREAM_TAG, TIER_BOUNDARY_TAG,
};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_storage::checkpoint::{LOG_START_OFFSETS, read_offsets};
use ottla_storage::disk::memory::Crash;
use ottla_storage::log::{Log, LogConfig, OpenLog, TierBoundary};

use super::*;
use crate::assignments::assignment;
use crate::clock::Times;
use crate::following::Key;
use crate::partition::{LeaderOffsets, Partition};
use crate::purgatory::{FetchWait, Waiter};
use crate::testing::TestReplicas;
use crate::tier_boundary;

const LEADER: BrokerId = BrokerId(9);
const EPOCH: LeaderEpoch = LeaderEpoch(5);

fn new_fetcher(index: u32) -> Fetcher {
    let id = FetcherId {
        leader: LEADER,
        index,
    };
    Fetcher::new(id, ConnectionSignal::new(|| {}))
}

/// Makes a partition of the topic `t` follow the leader in `epoch`.
fn follow(test: &TestReplicas, index: i32, epoch: LeaderEpoch) -> Arc<Partition> {
    let replicas = &test.replicas;
    let partition = test.partition("t", index);
    let mut role = assignment(
        replicas.node_id,
        &test.image().topics.by_name("t").unwrap().partitions[0],
    );
    role.leader = LEADER;
    role.leader_epoch = epoch;
    role.partition_epoch.0 += 1;
    role.replicas = role.replicas.iter().copied().chain([LEADER]).collect();
    partition.assign(role, test.now);
    replicas.following.set(&partition, Some(LEADER));
    partition
}

/// Partition t-0, followed in `epoch` by a fetcher that has sent its first request.
fn following(test: &TestReplicas, epoch: LeaderEpoch) -> (Arc<Partition>, Fetcher) {
    test.create_topic("t", 1);
    let partition = follow(test, 0, epoch);
    let mut fetcher = new_fetcher(0);
    assert_eq!(ask(test, &mut fetcher, 0).len(), 1);
    (partition, fetcher)
}

/// Like `following`, but the leader has then found the fetch offset out of range.
fn lost(test: &TestReplicas, epoch: LeaderEpoch) -> (Arc<Partition>, Fetcher) {
    let (partition, mut fetcher) = following(test, epoch);
    let data = PartitionData::default().with_error_code(ErrorCode::OFFSET_OUT_OF_RANGE.0);
    assert_eq!(answer(test, &mut fetcher, data), [partition.key()]);
    (partition, fetcher)
}

/// Returns the requests that are due this long after the test's start.
fn ask(test: &TestReplicas, fetcher: &mut Fetcher, after_ms: u64) -> Vec<FetchRequest> {
    let now = test.now + Duration::from_millis(after_ms);
    let requests = fetcher.requests(&test.replicas.fetcher_parts(), now);
    Vec::from_iter(requests.unwrap().into_iter().map(|one| one.request))
}

/// Gives the fetcher a response for t-0, and returns the lost partitions.
fn answer(test: &TestReplicas, fetcher: &mut Fetcher, data: PartitionData) -> Vec<Key> {
    answer_all(test, fetcher, vec![data])
}

fn answer_all(test: &TestReplicas, fetcher: &mut Fetcher, all: Vec<PartitionData>) -> Vec<Key> {
    let topic = FetchableTopicResponse::default()
        .with_topic_id(test.topic_id("t"))
        .with_partitions(all);
    let response = FetchResponse::default()
        .with_session_id(1)
        .with_responses(vec![topic]);
    let times = Times {
        now: test.now,
        now_ms: 1,
    };
    let parts = test.replicas.fetcher_parts();
    fetcher.received(&parts, response, times).unwrap()
}

fn record_at(offset: i64) -> PartitionData {
    let records = Bytes::copy_from_slice(one_record(Offset(offset), EPOCH).bytes());
    PartitionData::default().with_records(Some(records))
}

/// Returns the record at `offset`, as a stream sends it for that listing.
fn streamed(listed_in: i32, offset: i64) -> PartitionData {
    let position = StreamPosition {
        listed_in,
        offset: Offset(offset),
    };
    let position = Bytes::copy_from_slice(&position.encode());
    record_at(offset).with_unknown_tagged_field(STREAM_POSITION_TAG, position)
}

fn stream_of(request: &FetchRequest) -> Option<StreamRequest> {
    let tag = request.unknown_tagged_fields.get(&(STREAM_TAG as i32))?;
    Some(StreamRequest::decode(tag).unwrap())
}

/// Returns the offsets that the requests list, and those that they report.
fn offsets(requests: &[FetchRequest]) -> (Vec<i64>, Vec<i64>) {
    let topics = requests.iter().flat_map(|request| &request.topics);
    let listed = topics.flat_map(|topic| &topic.partitions);
    let reports = requests
        .iter()
        .filter_map(stream_of)
        .flat_map(|it| it.reports);
    (
        Vec::from_iter(listed.map(|asked| asked.fetch_offset)),
        Vec::from_iter(reports.map(|report| report.offset.0)),
    )
}

fn end(partition: &Partition) -> i64 {
    partition.marks().unwrap().log_end_offset.0
}

fn one_record(offset: Offset, epoch: LeaderEpoch) -> RecordBatch {
    let mut batch = BatchBuilder::new();
    batch.append(1, None, None, &[]);
    let mut batch = batch.build().unwrap();
    batch.stamp(offset, epoch);
    batch
}

#[test]
fn a_leader_that_does_not_confirm_the_stream_gets_one_fetch_after_each_sync() {
    let test = TestReplicas::with_config(&[]);
    let (_, mut fetcher) = following(&test, EPOCH);
    assert!(ask(&test, &mut fetcher, 0).is_empty());
    answer(&test, &mut fetcher, record_at(0));
    assert!(ask(&test, &mut fetcher, 0).is_empty());
    test.settle();
    let requests = ask(&test, &mut fetcher, 0);
    assert_eq!(offsets(&requests), (vec![1], vec![]));
    assert!(requests.len() == 1 && stream_of(&requests[0]).is_none());
}

#[test]
fn a_stream_is_offered_only_from_its_feature_level() {
    let test = TestReplicas::with_config(&[]);
    let finalize = |level: Level| {
        test.apply_records(&[MetadataRecord::Feature {
            name: OTTLA_VERSION.into(),
            level: level.0,
            epoch: 9,
        }]);
    };
    finalize(Level::JOURNAL);
    test.create_topic("t", 1);
    follow(&test, 0, EPOCH);
    let mut fetcher = new_fetcher(0);
    assert!(stream_of(&ask(&test, &mut fetcher, 0)[0]).is_none());
    answer(&test, &mut fetcher, PartitionData::default());
    finalize(Level::STREAMS);
    assert!(stream_of(&ask(&test, &mut fetcher, 0)[0]).is_some());
}

#[test]
fn a_response_starts_one_commit_however_soon_the_journal_runs() {
    let test = TestReplicas::with_config(&[]);
    test.create_topic("t", 8);
    let all = Vec::from_iter((0..8).map(|index| follow(&test, index, EPOCH)));
    let mut fetcher = new_fetcher(0);
    ask(&test, &mut fetcher, 0);
    answer(&test, &mut fetcher, streamed(0, 0));
    test.settle();
    ask(&test, &mut fetcher, 0);
    // The first partition's new high watermark wakes a consumer, which lets the flusher run.
    let flush = Arc::clone(&test.replicas.flush);
    let signal = ConnectionSignal::new(move || while flush.run_one() {});
    let wait = FetchWait::new(Waiter::new(&signal), 1);
    all[0].watch(&wait, all[0].changes());
    let first = streamed(0, 1).with_high_watermark(1);
    let others = (1..8).map(|index| streamed(0, 0).with_partition_index(index));
    let syncs = || test.replicas.metrics.snapshot().flushes.count();
    let before = syncs();
    answer_all(
        &test,
        &mut fetcher,
        Vec::from_iter([first].into_iter().chain(others)),
    );
    assert!(wait.waiter().fired());
    assert_eq!(syncs() - before, 1);
    let (_, reported) = offsets(&ask(&test, &mut fetcher, 0));
    assert_eq!(reported, [2, 1, 1, 1, 1, 1, 1, 1]);
}

#[test]
fn a_truncation_discards_the_window_and_the_pending_report() {
    let test = TestReplicas::with_config(&[]);
    let (partition, mut fetcher) = following(&test, EPOCH);
    answer(&test, &mut fetcher, streamed(0, 0));
    ask(&test, &mut fetcher, 0);
    answer(&test, &mut fetcher, streamed(0, 1));
    let end_of_epoch = EpochEndOffset::default()
        .with_epoch(EPOCH.0)
        .with_end_offset(1);
    let diverging = streamed(0, 2)
        .with_records(None)
        .with_diverging_epoch(end_of_epoch);
    answer(&test, &mut fetcher, diverging);
    assert_eq!(end(&partition), 1);
    test.settle();
    let requests = ask(&test, &mut fetcher, 200);
    assert_eq!(offsets(&requests), (vec![1], vec![]));
    answer(&test, &mut fetcher, streamed(0, 1));
    assert_eq!(
        end(&partition),
        1,
        "the response belongs to the old listing"
    );
    answer(&test, &mut fetcher, streamed(requests[0].session_epoch, 1));
    assert_eq!(end(&partition), 2);
}

#[test]
fn a_new_partition_ends_the_parked_offer_to_a_leader_without_room_for_a_session() {
    let test = TestReplicas::with_config(&[]);
    let parts = test.replicas.fetcher_parts();
    test.create_topic("t", 3);
    follow(&test, 0, EPOCH);
    let mut fetcher = new_fetcher(0);
    assert_eq!(ask(&test, &mut fetcher, 0)[0].max_wait_ms, 0);
    follow(&test, 1, EPOCH);
    assert!(ask(&test, &mut fetcher, 0).is_empty());
    let times = Times {
        now: test.now,
        now_ms: 1,
    };
    let without_session = FetchResponse::default();
    fetcher.received(&parts, without_session, times).unwrap();
    assert!(ask(&test, &mut fetcher, 0)[0].max_wait_ms > 0);
    follow(&test, 2, EPOCH);
    assert_eq!(fetcher.requests(&parts, test.now).err(), Some(Reconnect));
}

#[test]
fn a_new_connection_lists_only_what_is_durable() {
    let test = TestReplicas::with_config(&[]);
    let (_, mut fetcher) = following(&test, EPOCH);
    answer(&test, &mut fetcher, streamed(0, 0));
    let mut next = new_fetcher(0);
    assert!(ask(&test, &mut next, 0).is_empty());
    test.settle();
    assert_eq!(offsets(&ask(&test, &mut next, 0)), (vec![1], vec![]));
}

#[test]
fn a_new_leader_epoch_discards_the_window_and_the_pending_report() {
    let test = TestReplicas::with_config(&[]);
    let (partition, mut fetcher) = following(&test, EPOCH);
    answer(&test, &mut fetcher, streamed(0, 0));
    assert_eq!(offsets(&ask(&test, &mut fetcher, 0)), (vec![], vec![]));
    follow(&test, 0, LeaderEpoch(6));
    assert_eq!(offsets(&ask(&test, &mut fetcher, 0)), (vec![], vec![]));
    test.settle();
    let requests = ask(&test, &mut fetcher, 0);
    assert_eq!(offsets(&requests), (vec![1], vec![]));
    answer(&test, &mut fetcher, streamed(0, 1));
    assert_eq!(end(&partition), 1);
    answer(&test, &mut fetcher, streamed(requests[0].session_epoch, 1));
    assert_eq!(end(&partition), 2);
}

#[test]
fn records_that_were_not_read_from_the_log_end_are_not_appended() {
    let test = TestReplicas::with_config(&[]);
    let (partition, mut fetcher) = following(&test, EPOCH);
    answer(&test, &mut fetcher, streamed(0, 0));
    test.settle();
    assert_eq!(offsets(&ask(&test, &mut fetcher, 0)), (vec![], vec![1]));
    answer(&test, &mut fetcher, streamed(0, 2));
    answer(&test, &mut fetcher, streamed(0, 1));
    assert_eq!(end(&partition), 1);
    assert_eq!(offsets(&ask(&test, &mut fetcher, 0)), (vec![1], vec![]));
}

#[test]
fn a_partition_leaves_the_stream_while_its_sync_is_overdue() {
    let test = TestReplicas::with_config(&[]);
    let (_, mut fetcher) = following(&test, EPOCH);
    answer(&test, &mut fetcher, streamed(0, 0));
    assert_eq!(ask(&test, &mut fetcher, 0).len(), 16);
    assert!(ask(&test, &mut fetcher, 700).is_empty());
    let requests = ask(&test, &mut fetcher, 1_000);
    assert_eq!(requests[0].forgotten_topics_data[0].partitions, [0]);
    assert!(ask(&test, &mut fetcher, 2_000).is_empty());
    test.settle();
    assert_eq!(offsets(&ask(&test, &mut fetcher, 3_000)), (vec![1], vec![]));
}

#[test]
fn a_fetcher_is_counted_in_its_state_while_it_has_a_partition() {
    for (response, expected) in [(streamed(0, 0), "streaming"), (record_at(0), "fetching")] {
        let test = TestReplicas::with_config(&[]);
        let counts = || Vec::from_iter(test.replicas.following.fetchers_by_state());
        let (partition, mut fetcher) = following(&test, EPOCH);
        assert_eq!(counts(), [((LEADER.0, "connecting"), 1)]);
        answer(&test, &mut fetcher, response);
        ask(&test, &mut fetcher, 0);
        assert_eq!(counts(), [((LEADER.0, expected), 1)]);
        fetcher.reconnected();
        ask(&test, &mut fetcher, 0);
        assert_eq!(counts(), [((LEADER.0, "connecting"), 1)]);
        test.replicas.following.set(&partition, None);
        assert!(counts().is_empty());
    }
}

#[test]
fn the_fetchers_divide_one_memory_budget() {
    // Returns the bytes that one fetcher allows in a plain fetch, and in all credits of a stream.
    let allowed = |memory_bytes: &str, leaders: i32| {
        let test = TestReplicas::with_config(&[("ottla.memory.bytes", memory_bytes)]);
        test.create_topic("t", leaders + 1);
        follow(&test, 0, EPOCH);
        let following = &test.replicas.following;
        for index in 1..=leaders {
            following.set(&test.partition("t", index), Some(BrokerId(10 + index)));
        }
        // A fetcher without partitions needs no window.
        following.set(&test.partition("t", leaders), None);
        let mut fetcher = new_fetcher(0);
        let plain = ask(&test, &mut fetcher, 0)[0].max_bytes;
        answer(&test, &mut fetcher, streamed(0, 0));
        let credits = ask(&test, &mut fetcher, 0);
        (plain, credits.iter().map(|it| it.max_bytes).sum::<i32>())
    };
    assert_eq!(allowed("268435456", 1), (4 << 20, 16 << 20));
    assert_eq!(allowed("268435456", 8), (2 << 20, 2 << 20));
    assert_eq!(allowed("8589934592", 8), (10 << 20, 40 << 20));
}

#[test]
fn the_partitions_of_a_leader_are_spread_over_its_fetchers() {
    let test = TestReplicas::with_config(&[("num.replica.fetchers", "0")]);
    assert_eq!(test.replicas.live_config.get().replication.fetchers, 1);
    test.create_topic("t", 8);
    for index in 0..8 {
        follow(&test, index, EPOCH);
    }
    test.replicas.following.spread_over(2);
    assert_eq!(test.replicas.following.take_changed().len(), 2);
    let mut all = Vec::new();
    for index in 0..2 {
        let requests = ask(&test, &mut new_fetcher(index), 0);
        all.extend(
            requests[0].topics[0]
                .partitions
                .iter()
                .map(|it| it.partition),
        );
    }
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(0..8));
}

#[test]
fn a_fetcher_does_not_wait_for_the_flush_of_records_that_were_truncated() {
    let test = TestReplicas::with_config(&[]);
    let (partition, mut fetcher) = following(&test, EPOCH);
    answer(&test, &mut fetcher, record_at(0));
    assert!(ask(&test, &mut fetcher, 0).is_empty());
    // The fetcher for the next leader would truncate like this.
    partition
        .truncate_fully_and_start_at(EPOCH, Offset(0))
        .unwrap();
    test.settle();
    assert_eq!(offsets(&ask(&test, &mut fetcher, 200)), (vec![0], vec![]));
}

#[test]
fn a_replica_checkpoints_the_log_start_when_it_restarts_at_its_leaders_tier() {
    let test = TestReplicas::with_config(&[]);
    let epoch = LeaderEpoch(5);
    let (partition, mut fetcher) = lost(&test, epoch);
    let mut boundary = TierBoundary {
        log_start: Offset(100),
        ..TierBoundary::default()
    };
    boundary.epochs.assign(epoch, Offset(100));
    let start = ListOffsetsPartitionResponse::default()
        .with_offset(400)
        .with_unknown_tagged_field(TIER_BOUNDARY_TAG, tier_boundary::encode(&boundary));
    let topic = ListOffsetsTopicResponse::default().with_partitions(vec![start]);
    fetcher.on_log_start_response(
        &test.replicas.fetcher_parts(),
        (partition.topic_id, 0),
        ListOffsetsResponse::default().with_topics(vec![topic]),
    );
    assert_eq!(partition.leader_epochs().unwrap(), boundary.epochs);
    let saved = read_offsets(&*test.disks[0], LOG_START_OFFSETS).unwrap();
    assert_eq!(Vec::from_iter(saved.unwrap().into_values()), [Offset(100)]);
}

#[test]
fn a_replica_that_begins_anew_inherits_only_the_epoch_before_its_own_start() {
    for (start, expected) in [(400, Some(LeaderEpoch(3))), (410, None)] {
        let test = TestReplicas::with_config(&[]);
        let (partition, mut fetcher) = lost(&test, LeaderEpoch(5));
        let before = tier_boundary::encode_epoch_before(Offset(start), LeaderEpoch(3));
        let answer = ListOffsetsPartitionResponse::default()
            .with_offset(400)
            .with_unknown_tagged_field(EPOCH_BEFORE_START_TAG, before);
        let topic = ListOffsetsTopicResponse::default().with_partitions(vec![answer]);
        fetcher.on_log_start_response(
            &test.replicas.fetcher_parts(),
            (partition.topic_id, 0),
            ListOffsetsResponse::default().with_topics(vec![topic]),
        );
        assert_eq!(partition.marks().unwrap().log_start_offset, Offset(400));
        assert_eq!(partition.epoch_before(Offset(400)).unwrap(), expected);
    }
}

/// Makes the leader answer that its log starts at `offset`.
fn restart_at(test: &TestReplicas, fetcher: &mut Fetcher, offset: i64) {
    let start = ListOffsetsPartitionResponse::default().with_offset(offset);
    let topic = ListOffsetsTopicResponse::default().with_partitions(vec![start]);
    fetcher.on_log_start_response(
        &test.replicas.fetcher_parts(),
        (test.partition("t", 0).topic_id, 0),
        ListOffsetsResponse::default().with_topics(vec![topic]),
    );
}

#[test]
fn a_fetcher_that_is_closed_checkpoints_the_log_start_that_it_has_changed() {
    let test = TestReplicas::with_config(&[]);
    let (_, mut fetcher) = lost(&test, EPOCH);
    restart_at(&test, &mut fetcher, 400);
    fetcher.close(&test.replicas.fetcher_parts());
    let saved = read_offsets(&*test.disks[0], LOG_START_OFFSETS).unwrap();
    assert_eq!(Vec::from_iter(saved.unwrap().into_values()), [Offset(400)]);
}

#[test]
fn an_empty_replica_restarts_at_the_start_of_a_leader_that_has_written_below_its_own() {
    let test = TestReplicas::with_config(&[]);
    let epoch = LeaderEpoch(5);
    let (partition, mut fetcher) = lost(&test, epoch);
    let next_position = |fetcher: &mut Fetcher| {
        let request = ask(&test, fetcher, 0).remove(0);
        let asked = &request.topics[0].partitions[0];
        (asked.fetch_offset, asked.last_fetched_epoch)
    };
    let saved_starts = || {
        let saved = read_offsets(&*test.disks[0], LOG_START_OFFSETS).unwrap();
        Vec::from_iter(saved.unwrap().into_values())
    };
    restart_at(&test, &mut fetcher, 400);
    partition
        .inherit_epoch_before(epoch, Offset(400), LeaderEpoch(3))
        .unwrap();
    assert_eq!(next_position(&mut fetcher), (400, -1));
    assert_eq!(saved_starts(), [Offset(400)]);

    let mut fetcher = new_fetcher(0);
    assert_eq!(next_position(&mut fetcher), (400, 3));
    let diverging = EpochEndOffset::default().with_epoch(3).with_end_offset(200);
    let data = PartitionData::default().with_diverging_epoch(diverging);
    assert_eq!(answer(&test, &mut fetcher, data), [partition.key()]);
    restart_at(&test, &mut fetcher, 100);
    assert_eq!(saved_starts(), [Offset(100)]);
    assert_eq!(next_position(&mut fetcher), (100, -1));
}

#[test]
fn a_replica_that_began_anew_keeps_what_it_has_synced_since() {
    let test = TestReplicas::with_config(&[]);
    let epoch = LeaderEpoch(5);
    let (partition, mut fetcher) = lost(&test, epoch);
    let replicas = &test.replicas;
    let now = test.replicas.clock.now();
    let start = ListOffsetsPartitionResponse::default().with_offset(400);
    let topic = ListOffsetsTopicResponse::default().with_partitions(vec![start]);
    fetcher.on_log_start_response(
        &replicas.fetcher_parts(),
        (partition.topic_id, 0),
        ListOffsetsResponse::default().with_topics(vec![topic]),
    );
    assert_eq!(ask(&test, &mut fetcher, 0).len(), 1);
    let batch = one_record(Offset(400), epoch);
    let marks = LeaderOffsets {
        high_watermark: Offset(400),
        log_start_offset: Offset(400),
        append_metadata: None,
        removals: None,
    };
    partition
        .append_as_follower(epoch, vec![batch], marks, Times { now, now_ms: 1 })
        .unwrap();
    test.sync("t", 0);

    let disk = Arc::clone(&test.disks[0]);
    disk.crash(Crash::PowerLossOfAllUnsynced);
    ottla_storage::journal::replay(&*disk).unwrap();
    let saved = read_offsets(&*disk, LOG_START_OFFSETS)
        .unwrap()
        .unwrap_or_default();
    let open = OpenLog {
        recovery_point: Offset::ZERO,
        log_start_offset: saved.into_values().next().unwrap_or_default(),
        clean: false,
        synced: false,
    };
    let (log, _) = Log::open(disk, "t-0", LogConfig::default(), open, 0).unwrap();
    assert_eq!(
        (log.local_log_start_offset().0, log.log_end_offset().0),
        (400, 401)
    );
}
