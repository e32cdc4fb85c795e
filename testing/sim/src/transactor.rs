//! A simulated transactional producer. Each transaction writes a unique number to two topics and
//! commits it as a group's offset. The reported outcome is recorded in a [`Ledger`]. At the end of
//! the run, both topics and the offset must agree with the ledger and with each other.
//!
//! Several producers share one transactional ID, so they repeatedly fence each other. A fenced
//! producer reinitialises after a pause. A *lone* producer has an ID of its own and commits only
//! offsets. Nobody fences it, so a fatal error fails the run.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_coordinator::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{self as api, Request, Response, StrBytes};
use ottla_protocol::types::ProducerId;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::clock::WALL_BASE_MS;
use crate::link::Link;
use crate::model::Violation;
use crate::producer::{decode, encode};

/// The topics to which every transaction writes.
pub(crate) const TOPICS: [&str; 2] = ["ledger-0", "ledger-1"];
pub(crate) const GROUP: &str = "ledger";
const ID: &str = "ledger";
const TIMEOUT_MS: i32 = 10_000;
/// The transactional ID and the group of the lone producer.
const LONE: &str = "lone";
/// Its transactions outlast every fault.
const LONE_TIMEOUT_MS: i32 = 900_000;
const LONE_PAUSE: Duration = Duration::from_millis(100);
/// The transient coordinator errors that real clients retry.
const COORDINATOR_ERRORS: [ErrorCode; 5] = [
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::COORDINATOR_NOT_AVAILABLE,
    ErrorCode::NOT_COORDINATOR,
    ErrorCode::CONCURRENT_TRANSACTIONS,
    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
];

/// The outcome of a transaction as reported to its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnOutcome {
    Committed,
    Aborted,
    /// The outcome is unknown: committed or aborted, but atomically.
    Nothing,
}

/// The outcomes of all transactions, by transaction number.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    next: i64,
    pub(crate) told: BTreeMap<i64, TxnOutcome>,
}

impl Ledger {
    pub(crate) fn committed(&self) -> u64 {
        let committed = self
            .told
            .values()
            .filter(|told| **told == TxnOutcome::Committed);
        committed.count() as u64
    }

    /// Checks the final state against the ledger. `contents` has the numbers that consumers see in
    /// each topic, and `offset` is the group's committed offset.
    pub(crate) fn verify(
        &self,
        contents: [&[i64]; 2],
        offset: Option<i64>,
    ) -> Result<(), Violation> {
        let wrong = |what: String| Err(Violation::Answer { what });
        if contents[0] != contents[1] {
            let differ = contents[0]
                .iter()
                .zip(contents[1])
                .find(|(one, other)| one != other);
            return wrong(format!("a torn transaction: {differ:?}"));
        }
        for (number, told) in &self.told {
            let is_there = contents[0].contains(number);
            if (*told == TxnOutcome::Committed && !is_there)
                || (*told == TxnOutcome::Aborted && is_there)
            {
                return wrong(format!(
                    "transaction {number} was told {told:?}: {is_there}"
                ));
            }
        }
        if let Some(twice) = contents[0].windows(2).find(|two| two[0] >= two[1]) {
            return wrong(format!("transactions twice or out of order: {twice:?}"));
        }
        match contents[0].last().copied() == offset {
            true => Ok(()),
            false => wrong(format!("offset {offset:?} beside {:?}", contents[0].last())),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Find,
    Init,
    /// AddPartitionsToTxn, only in transaction protocol version 1.
    Add,
    AddOffsets,
    Write(usize),
    Offset,
    End,
}

#[derive(Debug)]
pub(crate) struct Transactor {
    /// Whether this producer uses transaction protocol version 2: partitions are added implicitly,
    /// and each transaction has its own producer epoch.
    is_new: bool,
    is_lone: bool,
    /// An injected defect: offsets are committed outside the transaction.
    pub(crate) commits_beside: bool,
    producer: Option<(i64, i16)>,
    sequences: [i32; 2],
    step: Step,
    number: i64,
    commits: bool,
    /// Whether EndTxn was sent, and so may have taken effect.
    may_have_ended: bool,
    /// Whether the last request got no response. The broker may still read it.
    is_interrupted: bool,
    /// Whether the producer reinitialises with the next epoch after it has aborted.
    starts_over: bool,
    awaited: Option<i32>,
    next_correlation_id: i32,
    rests_until: Duration,
    retired: bool,
}

impl Transactor {
    pub(crate) fn new(is_new: bool) -> Transactor {
        Transactor {
            is_new,
            is_lone: false,
            commits_beside: false,
            producer: None,
            sequences: [0; 2],
            step: Step::Find,
            number: 0,
            commits: true,
            may_have_ended: false,
            is_interrupted: false,
            starts_over: false,
            awaited: None,
            next_correlation_id: 1,
            rests_until: Duration::ZERO,
            retired: false,
        }
    }

    pub(crate) fn lone() -> Transactor {
        Transactor {
            is_lone: true,
            ..Transactor::new(false)
        }
    }

    fn id(&self) -> StrBytes {
        StrBytes::from_static_str(if self.is_lone { LONE } else { ID })
    }

    fn group(&self) -> api::GroupId {
        let name = if self.is_lone { LONE } else { GROUP };
        api::GroupId(StrBytes::from_static_str(name))
    }

    pub(crate) fn retire(&mut self) {
        self.retired = true;
    }

    /// Whether the producer is retired and between two transactions.
    pub(crate) fn is_done(&self) -> bool {
        self.retired && self.awaited.is_none() && matches!(self.step, Step::Find | Step::Init)
    }

    /// Returns the topic whose leader must get the next request, or `None` if any broker will do.
    pub(crate) fn asks_leader_of(&self) -> Option<&'static str> {
        match self.step {
            Step::Find => None,
            Step::Write(at) => Some(TOPICS[at]),
            Step::Offset => Some(OFFSETS_TOPIC),
            _ => Some(TRANSACTIONS_TOPIC),
        }
    }

    /// Handles a lost connection. The request in flight will be retried.
    pub(crate) fn disconnected(&mut self) {
        self.is_interrupted |= self.awaited.take().is_some();
    }

    /// Whether the current request can safely arrive late. If two transactions share a producer
    /// epoch, a late offset commit, or a late batch that was never written, becomes part of the
    /// next transaction, in Kafka too. Transaction protocol version 2 closes this gap.
    pub(crate) fn may_be_late(&self) -> bool {
        match self.step {
            // A late InitProducerId would fence the producer itself.
            Step::Init => !self.is_lone,
            Step::Offset => self.is_new,
            Step::Write(_) => !self.keeps_epoch_after_abort(),
            _ => true,
        }
    }

    /// Whether the producer keeps its epoch after an abort, as librdkafka does. The next
    /// transaction then reuses the sequence number of the unacknowledged batch.
    fn keeps_epoch_after_abort(&self) -> bool {
        !self.is_new && self.number % 2 == 0
    }

    pub(crate) fn waits(&self) -> bool {
        self.awaited.is_some()
    }

    pub(crate) fn act(
        &mut self,
        link: &mut Link,
        now: Duration,
        ledger: &mut Ledger,
        rng: &mut StdRng,
    ) {
        if self.awaited.is_some() || now < self.rests_until || self.is_done() {
            return;
        }
        if matches!(self.step, Step::Add | Step::Write(0)) && self.number == 0 {
            ledger.next += 1;
            self.number = ledger.next;
            self.commits = rng.random_bool(0.7);
            self.may_have_ended = false;
        }
        // A producer that does not know whether its record was written either resends it or aborts.
        let is_lost = std::mem::take(&mut self.is_interrupted);
        if is_lost && matches!(self.step, Step::Write(_)) && rng.random_bool(0.5) {
            self.step = Step::End;
            self.commits = false;
            self.starts_over = !self.keeps_epoch_after_abort();
        }
        tracing::debug!("{} ms: {self:?} sends", now.as_millis());
        let frame = self.request();
        link.send(&frame);
        self.awaited = Some(self.next_correlation_id);
        self.next_correlation_id += 1;
        self.may_have_ended |= self.step == Step::End;
    }

    fn frame<R: Request>(&self, version: i16, request: &R) -> Bytes {
        encode(self.next_correlation_id, version, request)
    }

    fn request(&self) -> Bytes {
        let id = || api::TransactionalId(self.id());
        let (producer, epoch) = self.producer.unwrap_or((-1, -1));
        let producer = api::ProducerId(producer);
        match self.step {
            Step::Find => self.frame(
                3,
                &api::FindCoordinatorRequest::default()
                    .with_key(self.id())
                    .with_key_type(1),
            ),
            Step::Init => self.frame(
                4,
                &api::InitProducerIdRequest::default()
                    .with_transactional_id(Some(id()))
                    .with_transaction_timeout_ms(match self.is_lone {
                        true => LONE_TIMEOUT_MS,
                        false => TIMEOUT_MS,
                    }),
            ),
            Step::Add => {
                let topics = TOPICS.map(|topic| {
                    api::add_partitions_to_txn_request::AddPartitionsToTxnTopic::default()
                        .with_name(topic_name(topic))
                        .with_partitions(vec![0])
                });
                let request = api::AddPartitionsToTxnRequest::default()
                    .with_v3_and_below_transactional_id(id())
                    .with_v3_and_below_producer_id(producer)
                    .with_v3_and_below_producer_epoch(epoch)
                    .with_v3_and_below_topics(topics.to_vec());
                self.frame(3, &request)
            }
            Step::AddOffsets => {
                let request = api::AddOffsetsToTxnRequest::default()
                    .with_transactional_id(id())
                    .with_producer_id(producer)
                    .with_producer_epoch(epoch)
                    .with_group_id(self.group());
                self.frame(3, &request)
            }
            Step::Write(at) => self.produce(at),
            Step::Offset => self.offset(producer, epoch),
            Step::End => {
                let request = api::EndTxnRequest::default()
                    .with_transactional_id(id())
                    .with_producer_id(producer)
                    .with_producer_epoch(epoch)
                    .with_committed(self.commits);
                self.frame(self.end_version(), &request)
            }
        }
    }

    fn end_version(&self) -> i16 {
        if self.is_new { 5 } else { 3 }
    }

    fn produce_version(&self) -> i16 {
        if self.is_new { 12 } else { 9 }
    }

    fn produce(&self, at: usize) -> Bytes {
        let (id, epoch) = self.producer.unwrap_or((-1, -1));
        let mut batch = BatchBuilder::new()
            .producer(ProducerId(id), epoch, self.sequences[at])
            .transactional(true);
        batch.append(WALL_BASE_MS, None, Some(&self.number.to_be_bytes()), &[]);
        let records = batch
            .build()
            .map(|batch| Bytes::copy_from_slice(batch.bytes()));
        let partition =
            api::produce_request::PartitionProduceData::default().with_records(records.ok());
        let topic = api::produce_request::TopicProduceData::default()
            .with_name(topic_name(TOPICS[at]))
            .with_partition_data(vec![partition]);
        let request = api::ProduceRequest::default()
            .with_transactional_id(Some(api::TransactionalId(self.id())))
            .with_acks(-1)
            .with_timeout_ms(1_000)
            .with_topic_data(vec![topic]);
        self.frame(self.produce_version(), &request)
    }

    fn offset(&self, producer: api::ProducerId, epoch: i16) -> Bytes {
        if self.commits_beside {
            let partition = api::offset_commit_request::OffsetCommitRequestPartition::default()
                .with_committed_offset(self.number);
            let topic = api::offset_commit_request::OffsetCommitRequestTopic {
                name: topic_name(TOPICS[0]),
                partitions: vec![partition],
                ..Default::default()
            };
            let request = api::OffsetCommitRequest {
                group_id: self.group(),
                generation_id_or_member_epoch: -1,
                topics: vec![topic],
                ..Default::default()
            };
            return self.frame(8, &request);
        }
        let partition = api::txn_offset_commit_request::TxnOffsetCommitRequestPartition::default()
            .with_committed_offset(self.number);
        let topic = api::txn_offset_commit_request::TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(TOPICS[0]))
            .with_partitions(vec![partition]);
        let request = api::TxnOffsetCommitRequest::default()
            .with_transactional_id(api::TransactionalId(self.id()))
            .with_group_id(self.group())
            .with_producer_id(producer)
            .with_producer_epoch(epoch)
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);
        self.frame(if self.is_new { 5 } else { 3 }, &request)
    }

    pub(crate) fn receive(
        &mut self,
        frame: Bytes,
        now: Duration,
        ledger: &mut Ledger,
        rng: &mut StdRng,
    ) -> Result<(), Violation> {
        let (error, next_producer) = self.read(frame)?;
        let error = ErrorCode(error);
        tracing::debug!("{} ms: {self:?} gets {error:?}", now.as_millis());
        if error.is_ok() && self.is_lone {
            self.go_on_alone(next_producer, now);
        } else if error.is_ok() {
            self.go_on(next_producer, ledger);
        } else if error.retriable() && error != ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER {
            if !matches!(self.step, Step::Write(_)) && !COORDINATOR_ERRORS.contains(&error) {
                let what = format!("a coordinator answered {:?} with {error:?}", self.step);
                return Err(Violation::Answer { what });
            }
            self.rests_until = now + Duration::from_millis(rng.random_range(1..100));
        } else if self.is_lone {
            let what = format!("a correct producer got {error:?} for {:?}", self.step);
            return Err(Violation::Answer { what });
        } else {
            self.give_up(ledger);
            self.rests_until = now + Duration::from_millis(rng.random_range(100..4_000));
        }
        Ok(())
    }

    /// Decodes a response into its error code and, if present, the new producer ID and epoch.
    fn read(&mut self, frame: Bytes) -> Result<(i16, Option<(i64, i16)>), Violation> {
        let mut next_producer = None;
        let error = match self.step {
            Step::Find => {
                self.answer::<api::FindCoordinatorResponse>(frame, 3)?
                    .error_code
            }
            Step::Init => {
                let response = self.answer::<api::InitProducerIdResponse>(frame, 4)?;
                next_producer = Some((response.producer_id.0, response.producer_epoch));
                response.error_code
            }
            Step::Add => {
                let response = self.answer::<api::AddPartitionsToTxnResponse>(frame, 3)?;
                let topics = response.results_by_topic_v3_and_below.iter();
                let partitions = topics.flat_map(|topic| &topic.results_by_partition);
                first(partitions.map(|one| one.partition_error_code))
            }
            Step::AddOffsets => {
                self.answer::<api::AddOffsetsToTxnResponse>(frame, 3)?
                    .error_code
            }
            Step::Write(_) => {
                let response =
                    self.answer::<api::ProduceResponse>(frame, self.produce_version())?;
                let partitions = response
                    .responses
                    .iter()
                    .flat_map(|topic| &topic.partition_responses);
                first(partitions.map(|one| one.error_code))
            }
            Step::Offset if self.commits_beside => {
                let response = self.answer::<api::OffsetCommitResponse>(frame, 8)?;
                let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                first(partitions.map(|one| one.error_code))
            }
            Step::Offset => {
                let version = if self.is_new { 5 } else { 3 };
                let response = self.answer::<api::TxnOffsetCommitResponse>(frame, version)?;
                let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                first(partitions.map(|one| one.error_code))
            }
            Step::End => {
                let response = self.answer::<api::EndTxnResponse>(frame, self.end_version())?;
                next_producer = self
                    .is_new
                    .then_some((response.producer_id.0, response.producer_epoch));
                response.error_code
            }
        };
        Ok((error, next_producer))
    }

    fn answer<R: Response>(&mut self, frame: Bytes, version: i16) -> Result<R, Violation> {
        let (id, response) = decode::<R>(frame, version)?;
        match self.awaited.take() == Some(id) {
            true => Ok(response),
            false => Err(Violation::Answer {
                what: "an answer to another request".to_owned(),
            }),
        }
    }

    fn go_on_alone(&mut self, producer: Option<(i64, i16)>, now: Duration) {
        self.producer = producer.or(self.producer);
        self.step = match self.step {
            Step::Find => Step::Init,
            Step::AddOffsets => Step::Offset,
            Step::Offset => Step::End,
            _ if self.retired => Step::Init,
            _ => {
                self.rests_until = now + LONE_PAUSE;
                Step::AddOffsets
            }
        };
    }

    fn go_on(&mut self, producer: Option<(i64, i16)>, ledger: &mut Ledger) {
        let begins = if self.is_new {
            Step::Write(0)
        } else {
            Step::Add
        };
        self.step = match self.step {
            Step::Find => Step::Init,
            Step::Init => {
                self.producer = producer;
                self.sequences = [0; 2];
                self.number = 0;
                begins
            }
            Step::Add => Step::AddOffsets,
            Step::AddOffsets => Step::Write(0),
            Step::Write(at) => {
                self.sequences[at] += 1;
                if at == 0 {
                    Step::Write(1)
                } else {
                    Step::Offset
                }
            }
            Step::Offset => Step::End,
            Step::End => {
                let told = if self.commits {
                    TxnOutcome::Committed
                } else {
                    TxnOutcome::Aborted
                };
                ledger.told.insert(self.number, told);
                self.number = 0;
                if producer.is_some() {
                    self.producer = producer;
                    self.sequences = [0; 2];
                }
                match self.retired | std::mem::take(&mut self.starts_over) {
                    true => Step::Init,
                    false => begins,
                }
            }
        };
    }

    /// Handles fencing or another fatal error: the producer reinitialises, and leaves its open
    /// transaction for the coordinator to end.
    fn give_up(&mut self, ledger: &mut Ledger) {
        if self.number > 0 {
            let told = match self.may_have_ended && self.commits {
                true => TxnOutcome::Nothing,
                false => TxnOutcome::Aborted,
            };
            ledger.told.insert(self.number, told);
        }
        self.number = 0;
        self.starts_over = false;
        self.step = Step::Init;
    }
}

fn first(mut codes: impl Iterator<Item = i16>) -> i16 {
    codes.find(|code| *code != 0).unwrap_or(0)
}

pub(crate) fn topic_name(name: &'static str) -> api::TopicName {
    api::TopicName(StrBytes::from_static_str(name))
}
