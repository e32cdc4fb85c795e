//! End-to-end tests of transactions, with both the older and the newer transaction protocol.
#![allow(clippy::unwrap_used)]

mod flink;
mod sequences;

use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_coordinator::command::{CommitOffsets, MemberRef};
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use ottla_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use ottla_protocol::messages::*;
use ottla_replica::partition::Guard;

use super::Producer;
use crate::handlers::testing::TestBroker;
use crate::handlers::wire::{text, wire_name};
use crate::request::reply::Reply;

/// The Produce version used by clients of each transaction protocol.
const OLD: i16 = 9;
const NEW: i16 = 12;

struct Client {
    broker: TestBroker,
}

fn id() -> TransactionalId {
    TransactionalId(text("tx"))
}

fn group() -> GroupId {
    GroupId(text("g"))
}

fn wire_id(producer: Producer) -> ProducerId {
    ProducerId(producer.id.0)
}

impl Client {
    fn new() -> Client {
        let broker = TestBroker::with_config(&[
            ("transaction.state.log.num.partitions", "3"),
            ("offsets.topic.num.partitions", "3"),
        ]);
        broker.create_topic("t", 2);
        let request = FindCoordinatorRequest::default()
            .with_key(text("tx"))
            .with_key_type(1);
        assert_eq!(broker.call(3, request).error_code, 0);
        Client { broker }
    }

    /// Sends subsequent requests on this connection. Later connections have larger ids.
    fn on(&self, connection: u64) -> &Client {
        self.broker.connection.store(connection, Ordering::Relaxed);
        self
    }

    fn init(&self) -> Producer {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(id()))
            .with_transaction_timeout_ms(10_000);
        let response = self.broker.call(4, request);
        assert_eq!(response.error_code, 0);
        super::producer(response.producer_id, response.producer_epoch)
    }

    fn add(&self, producer: Producer, topics: &[&str]) -> Vec<i16> {
        let topics = topics.iter().map(|name| {
            AddPartitionsToTxnTopic::default()
                .with_name(wire_name(name))
                .with_partitions(vec![0])
        });
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(id())
            .with_v3_and_below_producer_id(wire_id(producer))
            .with_v3_and_below_producer_epoch(producer.epoch)
            .with_v3_and_below_topics(topics.collect());
        let response = self.broker.call(3, request);
        let topics = response.results_by_topic_v3_and_below.iter();
        let partitions = topics.flat_map(|topic| &topic.results_by_partition);
        partitions.map(|one| one.partition_error_code).collect()
    }

    /// Produces one record to `t-0` and returns the error code.
    fn produce(&self, version: i16, producer: Producer, sequence: i32) -> i16 {
        self.produce_value(version, producer, sequence, b"v")
    }

    fn produce_value(&self, version: i16, producer: Producer, sequence: i32, value: &[u8]) -> i16 {
        let mut batch = BatchBuilder::new()
            .producer(producer.id, producer.epoch, sequence)
            .transactional(true);
        batch.append(1_000, None, Some(value), &[]);
        let records = batch.build().unwrap().bytes().to_vec();
        let partition = PartitionProduceData::default().with_records(Some(records.into()));
        let topic = TopicProduceData::default()
            .with_name(wire_name("t"))
            .with_partition_data(vec![partition]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(id()))
            .with_acks(-1)
            .with_timeout_ms(1_000)
            .with_topic_data(vec![topic]);
        let response = self.broker.call(version, request);
        response.responses[0].partition_responses[0].error_code
    }

    fn end(&self, version: i16, producer: Producer, commit: bool) -> Result<Producer, i16> {
        let request = EndTxnRequest::default()
            .with_transactional_id(id())
            .with_producer_id(wire_id(producer))
            .with_producer_epoch(producer.epoch)
            .with_committed(commit);
        let response = self.broker.call(version, request);
        match response.error_code {
            0 => Ok(super::producer(
                response.producer_id,
                response.producer_epoch,
            )),
            error => Err(error),
        }
    }

    /// Returns the end offset visible under read_committed and under read_uncommitted.
    fn seen(&self) -> [i64; 2] {
        [1, 0].map(|isolation| {
            let partition = ListOffsetsPartition::default().with_timestamp(-1);
            let topic = ListOffsetsTopic::default()
                .with_name(wire_name("t"))
                .with_partitions(vec![partition]);
            let request = ListOffsetsRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_isolation_level(isolation)
                .with_topics(vec![topic]);
            let response = self.broker.call(6, request);
            response.topics[0].partitions[0].offset
        })
    }

    fn add_offsets(&self, producer: Producer) -> i16 {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(id())
            .with_producer_id(wire_id(producer))
            .with_producer_epoch(producer.epoch)
            .with_group_id(group());
        self.broker.call(3, request).error_code
    }

    fn commit_offset(&self, version: i16, producer: Producer, offset: i64) -> i16 {
        let response = self.broker.call(version, Client::offset(producer, offset));
        response.topics[0].partitions[0].error_code
    }

    fn offset(producer: Producer, offset: i64) -> TxnOffsetCommitRequest {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(wire_name("t"))
            .with_partitions(vec![partition]);
        TxnOffsetCommitRequest::default()
            .with_transactional_id(id())
            .with_group_id(group())
            .with_producer_id(wire_id(producer))
            .with_producer_epoch(producer.epoch)
            .with_topics(vec![topic])
    }

    fn committed(&self, only_stable: bool) -> (i16, i64) {
        let topic = OffsetFetchRequestTopics::default()
            .with_name(wire_name("t"))
            .with_partition_indexes(vec![0]);
        let asked = OffsetFetchRequestGroup::default()
            .with_group_id(group())
            .with_topics(Some(vec![topic]));
        let request = OffsetFetchRequest::default()
            .with_require_stable(only_stable)
            .with_groups(vec![asked]);
        let response = self.broker.call(8, request);
        let partition = &response.groups[0].topics[0].partitions[0];
        (partition.error_code, partition.committed_offset)
    }
}

/// In a new cluster, the coordinator can answer InitProducerId before a partition leader has learnt
/// that `__transaction_state` exists.
#[test]
fn a_leader_that_does_not_know_the_coordinator_yet_lets_the_producer_retry() {
    let broker = TestBroker::new();
    broker.create_topic("t", 1);
    broker.silence_controller();
    let client = Client { broker };
    let producer = super::producer(ProducerId(7), 0);
    for version in [OLD, NEW] {
        let error = client.produce(version, producer, 0);
        assert_eq!(ErrorCode(error), ErrorCode::NOT_ENOUGH_REPLICAS);
    }
    assert_eq!(client.seen(), [0, 0]);
}

#[test]
fn a_producer_of_another_cluster_aborts_its_transaction_and_continues_with_a_new_id() {
    let broker = TestBroker::new();
    broker.create_topic("t", 1);
    let client = Client { broker };
    let foreign = super::producer(ProducerId(7), 5);
    let abortable = ErrorCode::TRANSACTION_ABORTABLE.0;
    let unknown = ErrorCode::INVALID_PRODUCER_ID_MAPPING.0;
    assert_eq!(client.produce(NEW, foreign, 3), abortable);
    assert_eq!(client.produce(OLD, foreign, 3), unknown);
    let mut offsets = Client::offset(foreign, 1);
    offsets.topics[0].topic_id = uuid::Uuid::from_u128(9);
    let response = client.broker.call(6, offsets);
    assert_eq!(response.topics[0].partitions[0].error_code, abortable);
    let committed = client.end(5, foreign, true);
    assert_eq!(committed, Err(unknown), "its cluster may have committed");
    let next = client.end(5, foreign, false).unwrap();
    assert_ne!(next.id, foreign.id);
    assert_eq!(client.end(5, foreign, false), Ok(next), "a retry");
    let zombie = super::producer(ProducerId(7), 4);
    assert_eq!(
        client.end(5, zombie, false),
        Err(ErrorCode::PRODUCER_FENCED.0)
    );
    assert_eq!(client.produce(NEW, foreign, 4), unknown, "a late batch");
    assert_eq!(client.produce(NEW, next, 0), 0);
    client.end(5, next, true).unwrap();
    assert_eq!(client.seen(), [2, 2]);
}

/// Another producer may have used the transactional id before it expired.
#[test]
fn a_producer_of_this_cluster_whose_transactional_id_is_unknown_gets_a_fatal_error() {
    let client = Client::new();
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let own = super::producer(client.broker.call(4, request).producer_id, 0);
    let unknown = ErrorCode::INVALID_PRODUCER_ID_MAPPING.0;
    assert_eq!(client.produce(NEW, own, 0), unknown);
    assert_eq!(client.end(5, own, false), Err(unknown));
}

#[test]
fn a_client_that_names_its_partitions_commits_and_aborts() {
    let client = Client::new();
    let producer = client.init();
    assert_eq!(client.produce(OLD, producer, 0), 48, "not named");
    assert_eq!(client.add(producer, &["t", "none"]), [55, 3]);
    assert_eq!(client.add(producer, &["t"]), [0]);
    assert_eq!(client.produce(OLD, producer, 0), 0);
    assert_eq!(client.produce(OLD, producer, 1), 0);
    assert_eq!(client.seen(), [0, 2]);
    assert!(client.end(3, producer, true).is_ok());
    assert_eq!(client.seen(), [3, 3], "with the marker");
    assert_eq!(client.produce(OLD, producer, 2), 48, "it is over");
    assert_eq!(client.add(producer, &["t"]), [0]);
    assert_eq!(client.produce(OLD, producer, 2), 0);
    assert!(client.end(3, producer, false).is_ok());
    assert_eq!(client.seen(), [5, 5]);
    assert_eq!(client.end(3, producer, true), Err(48));
}

#[test]
fn partitions_join_as_they_are_written_to_and_what_is_late_is_refused() {
    let client = Client::new();
    let first = client.init();
    assert_eq!(client.produce(NEW, first, 0), 0);
    assert_eq!(client.produce(NEW, first, 1), 0);
    let second = client.end(5, first, true).unwrap();
    assert_eq!((second.id, second.epoch), (first.id, first.epoch + 1));
    assert_eq!(client.end(5, first, true), Ok(second), "asked again");
    assert_eq!(client.produce(NEW, first, 2), 47, "too late");
    assert_eq!(client.seen(), [3, 3]);
    assert_eq!(client.produce(NEW, second, 0), 0);
    let other = client.init();
    assert_eq!(client.seen(), [5, 5], "aborted for the other instance");
    assert_eq!(client.produce(NEW, second, 1), 47);
    assert_eq!(client.end(5, second, true), Err(90));
    assert_eq!(client.produce(NEW, other, 0), 0);
}

#[test]
fn offsets_are_seen_when_their_transaction_is_committed() {
    for (version, end) in [(3, 3), (5, 5)] {
        let client = Client::new();
        let mut producer = client.init();
        if version < 5 {
            assert_eq!(client.commit_offset(version, producer, 7), 48);
        }
        for (offset, commit, expected) in [(7, true, 7), (9, false, 7), (11, true, 11)] {
            if version < 5 {
                assert_eq!(client.add_offsets(producer), 0);
            }
            let before = client.committed(false);
            assert_eq!(client.commit_offset(version, producer, offset), 0);
            assert_eq!(client.committed(false), before);
            assert_eq!(client.committed(true), (88, -1));
            let next = client.end(end, producer, commit).unwrap();
            if version >= 5 {
                producer = next;
            }
            assert_eq!(client.committed(true), (0, expected));
        }
    }
}

#[test]
fn a_producer_that_is_gone_blocks_readers_no_longer_than_its_timeout() {
    let client = Client::new();
    let producer = client.init();
    assert_eq!(client.produce(NEW, producer, 0), 0);
    assert_eq!(client.seen(), [0, 1]);
    let broker = &client.broker.broker;
    let later = |ms| client.broker.now + Duration::from_millis(ms);
    broker.coordinators.transactions.run_timers(later(9_000));
    assert_eq!(client.seen(), [0, 1]);
    for _ in 0..3 {
        broker.coordinators.transactions.run_timers(later(10_100));
        while broker.replicas.flush.run_one() {}
    }
    assert_eq!(client.seen(), [2, 2]);
}

#[test]
fn a_commit_tells_its_partitions_itself_and_a_round_does_when_its_client_is_gone() {
    for is_gone in [false, true] {
        let client = Client::new();
        let producer = client.init();
        assert_eq!(client.produce(NEW, producer, 0), 0);
        let (broker, now) = (&client.broker.broker, client.broker.now);
        let request = EndTxnRequest::default()
            .with_transactional_id(id())
            .with_producer_id(wire_id(producer))
            .with_producer_epoch(producer.epoch)
            .with_committed(true);
        let Reply::Parked(mut parked) = client.broker.begin(5, &request) else {
            panic!("it waits for the coordinator's disk");
        };
        let next = broker.coordinators.transactions.run_timers(now).unwrap();
        assert!(next <= now + Duration::from_millis(20));
        assert_eq!(client.seen(), [0, 1]);
        for is_synced in [false, true] {
            while broker.replicas.flush.run_one() {}
            match is_gone {
                true => drop(broker.coordinators.transactions.run_timers(next)),
                false => assert_eq!(parked.resume(now).is_some(), is_synced),
            }
        }
        assert_eq!(client.seen(), [2, 2]);
        assert!(
            broker.replicas.flush.is_empty(),
            "the last record asks for no sync"
        );
    }
}

#[test]
fn an_operator_ends_what_hangs_and_the_coordinator_shows_what_is_open() {
    let client = Client::new();
    let producer = client.init();
    assert_eq!(client.produce(NEW, producer, 0), 0);
    let ids = vec![id(), TransactionalId(text("none"))];
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
    let states = client.broker.call(0, request).transaction_states;
    assert_eq!(&*states[0].transaction_state, "Ongoing");
    assert_eq!(&*states[0].topics[0].topic.0, "t");
    assert_eq!(states[1].error_code, 105);
    for (pattern, states, found) in [
        ("t.*", "Ongoing", 1),
        ("t", "Ongoing", 0),
        ("tx", "CompleteCommit", 0),
    ] {
        let request = ListTransactionsRequest::default()
            .with_transactional_id_pattern(Some(text(pattern)))
            .with_state_filters(vec![text(states)]);
        let response = client.broker.call(2, request);
        assert_eq!(response.transaction_states.len(), found, "{pattern}");
    }
    let marker = |epoch| {
        let topic = WritableTxnMarkerTopic::default()
            .with_name(wire_name("t"))
            .with_partition_indexes(vec![0]);
        let marker = WritableTxnMarker::default()
            .with_producer_id(wire_id(producer))
            .with_producer_epoch(epoch)
            .with_topics(vec![topic]);
        let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
        let response = client.broker.call(1, request);
        response.markers[0].topics[0].partitions[0].error_code
    };
    assert_eq!(marker(producer.epoch - 1), 47);
    assert_eq!(marker(producer.epoch), 0);
    assert_eq!(client.seen(), [2, 2]);
}

#[test]
fn who_waits_for_committed_records_is_woken_by_the_end_of_their_transaction() {
    let client = Client::new();
    let producer = client.init();
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(wire_name("t"))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_wait_ms(60_000)
        .with_min_bytes(500)
        .with_max_bytes(1 << 20)
        .with_isolation_level(1)
        .with_topics(vec![topic]);
    let Reply::Parked(mut waiting) = client.broker.begin(11, &request) else {
        panic!("there is nothing yet");
    };
    assert_eq!(client.produce_value(NEW, producer, 0, &[b'x'; 600]), 0);
    let early = client.broker.resume::<FetchRequest>(11, waiting.as_mut());
    assert!(early.is_none(), "it is not committed");
    client.end(5, producer, true).unwrap();
    let answer = client.broker.resume::<FetchRequest>(11, waiting.as_mut());
    let records = &answer.unwrap().responses[0].partitions[0].records;
    assert!(records.as_ref().unwrap().len() > 600);
}

/// The client timed out, repeated the request on a new connection, and continued.
#[test]
fn what_was_said_on_a_connection_that_was_given_up_does_not_end_the_next_transaction() {
    let client = Client::new();
    let producer = client.init();
    assert_eq!(client.add(producer, &["t"]), [0]);
    assert_eq!(client.produce(OLD, producer, 0), 0);
    assert!(client.on(3).end(3, producer, true).is_ok());
    assert_eq!(client.on(0).add(producer, &["t"]), [14], "it comes late");
    assert_eq!(client.on(1).add_offsets(producer), 14);
    assert_eq!(client.on(3).add(producer, &["t"]), [0]);
    assert_eq!(client.produce(OLD, producer, 1), 0);
    assert_eq!(client.on(2).end(3, producer, true), Err(14));
    assert_eq!(client.seen(), [2, 3]);
    assert!(client.on(3).end(3, producer, false).is_ok());
}

#[test]
fn a_client_that_returns_to_an_older_connection_is_served_when_it_retries() {
    let client = Client::new();
    let producer = client.on(5).init();
    assert_eq!(client.add(producer, &["t"]), [0]);
    assert!(client.end(3, producer, true).is_ok());
    assert_eq!(client.on(1).add(producer, &["t"]), [14]);
    assert_eq!(client.on(2).add(producer, &["t"]), [14]);
    assert_eq!(client.on(1).add(producer, &["t"]), [0]);
    assert_eq!(client.produce(OLD, producer, 0), 0);
    assert!(client.end(3, producer, true).is_ok());
    assert_eq!(client.seen(), [3, 3]);
}

#[test]
fn a_fenced_producer_on_a_newer_connection_does_not_delay_its_successor() {
    let client = Client::new();
    let (fenced, producer) = (client.init(), client.init());
    for _ in 0..2 {
        assert_eq!(client.on(9).add(fenced, &["t"]), [90]);
        assert_eq!(client.on(1).add(producer, &["t"]), [0]);
        assert!(client.end(3, producer, true).is_ok());
    }
}

#[test]
fn offsets_whose_partition_changes_its_leader_get_the_error_of_a_coordinator() {
    let client = Client::new();
    let producer = client.init();
    assert_eq!(client.add_offsets(producer), 0);
    let Reply::Parked(mut parked) = client.broker.begin(3, &Client::offset(producer, 7)) else {
        panic!("it waits for the disk");
    };
    client.broker.bump_leader_epochs();
    let broker = &client.broker;
    let response = broker.resume::<TxnOffsetCommitRequest>(3, parked.as_mut());
    assert_eq!(response.unwrap().topics[0].partitions[0].error_code, 16);
}

#[test]
fn a_producer_is_told_to_retry_while_the_controller_gives_no_ids() {
    let client = Client::new();
    client.broker.silence_controller();
    for id in [None, Some(id())] {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(id)
            .with_transaction_timeout_ms(10_000);
        assert_eq!(client.broker.call_until_timeout(4, request).error_code, 14);
    }
}

/// The transaction ends between the check with its coordinator and the offset commit.
#[test]
fn offsets_that_come_after_the_end_do_not_get_into_the_next_transaction() {
    let client = Client::new();
    let producer = client.init();
    assert_eq!(client.add_offsets(producer), 0);
    assert_eq!(client.commit_offset(3, producer, 7), 0);
    let broker = &client.broker.broker;
    let shard = broker.coordinators.groups.shard_for("g").unwrap();
    let guard = || Guard::Marker(shard.last_marker(producer).unwrap());
    let commit = |guard| {
        let command = CommitOffsets {
            group: "g".to_owned(),
            member: MemberRef {
                generation: -1,
                ..MemberRef::default()
            },
            knows_member_epochs: true,
            retention_ms: None,
            offsets: Vec::new(),
        };
        let groups = &broker.coordinators.groups;
        groups
            .commit_in_transaction(&shard, broker.clock.now(), producer, guard, command)
            .result
    };
    let before = guard();
    assert!(commit(before).is_ok());
    assert!(client.end(3, producer, true).is_ok());
    assert_eq!(commit(before), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert!(commit(guard()).is_ok());
    assert!(commit(Guard::Epoch).is_ok());
}
