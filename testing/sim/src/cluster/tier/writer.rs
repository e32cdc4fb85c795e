//! A producer with one request in flight. It is idempotent and repeats a batch until the batch is
//! acknowledged, or it is transactional and starts over after an error.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use ottla_protocol::batch::{BatchBuilder, RecordBatch};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::{self as api, StrBytes};
use ottla_protocol::types::{BrokerId, LeaderEpoch, ProducerId};
use ottla_replica::clock::Clock as _;
use rand::RngExt;

use super::World;
use super::log::Log;
use crate::cluster::requests::{Progress, Sent};
use crate::model::Violation;
use crate::producer::{decode, encode};
use crate::transactor::topic_name;

/// The maximum error of a record's timestamp, so that timestamps do not ascend with offsets.
const TIMESTAMP_ERROR_MS: i64 = 150;

#[derive(Clone, Copy)]
enum Step {
    Find,
    Init,
    /// Writes a batch to the log with this index.
    Write(usize),
    End(bool),
}

pub(super) struct Transactions {
    pub(super) id: &'static str,
    pub(super) batches: RangeInclusive<usize>,
    pub(super) commit_chance: f64,
}

pub(super) struct Writer {
    /// The indexes of the logs that it writes to.
    logs: Vec<usize>,
    transactions: Option<Transactions>,
    /// A retired writer finishes its batch or transaction, and begins no other.
    pub(super) is_retired: bool,
    coordinator: BrokerId,
    producer: (api::ProducerId, i16),
    sequences: BTreeMap<usize, i32>,
    batch: Option<RecordBatch>,
    /// A stack of the remaining steps: the last element runs next.
    steps: Vec<Step>,
    /// The request in flight, and the leader epoch of the log that it writes to.
    awaited: Option<(Sent, LeaderEpoch)>,
}

impl Writer {
    pub(super) fn new(logs: Vec<usize>, transactions: Option<Transactions>) -> Writer {
        let mut writer = Writer {
            logs,
            transactions,
            is_retired: false,
            coordinator: BrokerId::NONE,
            producer: Default::default(),
            sequences: BTreeMap::new(),
            batch: None,
            steps: Vec::new(),
            awaited: None,
        };
        writer.start_over();
        writer
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_retired && self.steps.is_empty()
    }

    fn start_over(&mut self) {
        self.steps = vec![Step::Init];
        self.batch = None;
        if self.transactions.is_some() {
            self.steps.push(Step::Find);
        }
    }

    pub(super) fn act(&mut self, world: &mut World, logs: &mut [Log]) -> Result<(), Violation> {
        if self.steps.is_empty() && !self.is_retired {
            self.plan(world, logs);
        }
        let Some(&step) = self.steps.last() else {
            return Ok(());
        };
        if self.awaited.is_none() && world.rng.random_ratio(2, 3) {
            return Ok(());
        }
        if self.awaited.is_none() {
            self.awaited = self.send(step, world, logs);
        }
        let polled = self.awaited.as_mut();
        let code = match polled.map(|(sent, epoch)| (sent.poll(world), *epoch)) {
            Some((Progress::Waiting, _)) => return Ok(()),
            Some((Progress::Answered(frame), epoch)) => self.read(step, epoch, frame, logs)?,
            Some((Progress::Lost, _)) | None => ErrorCode::REQUEST_TIMED_OUT,
        };
        self.awaited = None;
        let is_deleted = matches!(step, Step::Write(at) if logs[at].is_deleted);
        match code {
            ErrorCode::NONE => drop(self.steps.pop()),
            ErrorCode::CONCURRENT_TRANSACTIONS => {}
            _ if code.retriable() && self.transactions.is_none() && !is_deleted => {}
            _ => self.start_over(),
        }
        Ok(())
    }

    fn plan(&mut self, world: &mut World, logs: &[Log]) {
        self.logs.retain(|at| !logs[*at].is_deleted);
        if self.logs.is_empty() {
            return;
        }
        let rng = &mut world.rng;
        let mut count = 1;
        if let Some(transactions) = &self.transactions {
            let commits = rng.random_bool(transactions.commit_chance);
            self.steps.push(Step::End(commits));
            count = rng.random_range(transactions.batches.clone());
        }
        for _ in 0..count {
            let at = self.logs[rng.random_range(0..self.logs.len())];
            self.steps.push(Step::Write(at));
        }
    }

    fn send(&mut self, step: Step, world: &mut World, logs: &[Log]) -> Option<(Sent, LeaderEpoch)> {
        let id = self.transactions.as_ref();
        let id = id.map(|it| api::TransactionalId(StrBytes::from_static_str(it.id)));
        let any = world.victim();
        let mut epoch = LeaderEpoch::NONE;
        let any = world.machines[any].id;
        let (broker, frame) = match step {
            Step::Find => {
                let request = api::FindCoordinatorRequest::default().with_key_type(1);
                (any, encode(1, 3, &request.with_key(id?.0)))
            }
            Step::Init => {
                let broker = if id.is_some() { self.coordinator } else { any };
                let request = api::InitProducerIdRequest::default()
                    .with_transactional_id(id)
                    .with_transaction_timeout_ms(10_000);
                (broker, encode(1, 4, &request))
            }
            Step::Write(at) => {
                if self.batch.is_none() {
                    self.batch = Some(self.build(at, world));
                }
                let records = Bytes::copy_from_slice(self.batch.as_ref()?.bytes());
                let partition = PartitionProduceData::default().with_records(Some(records));
                let topic = TopicProduceData::default()
                    .with_name(topic_name(logs[at].name))
                    .with_partition_data(vec![partition]);
                let request = api::ProduceRequest::default()
                    .with_transactional_id(id)
                    .with_acks(-1)
                    .with_timeout_ms(1_000)
                    .with_topic_data(vec![topic]);
                epoch = logs[at].epoch;
                (logs[at].leader, encode(1, 12, &request))
            }
            Step::End(commits) => {
                let request = api::EndTxnRequest::default()
                    .with_transactional_id(id?)
                    .with_producer_id(self.producer.0)
                    .with_producer_epoch(self.producer.1)
                    .with_committed(commits);
                (self.coordinator, encode(1, 5, &request))
            }
        };
        Some((Sent::to(world, broker, &frame)?, epoch))
    }

    /// Builds a batch. Most records have the same key, so compaction leaves long gaps.
    fn build(&self, at: usize, world: &mut World) -> RecordBatch {
        let (id, epoch) = self.producer;
        let rng = &mut world.rng;
        let sequence = self.sequences.get(&at).copied().unwrap_or(0);
        let mut batch = BatchBuilder::new()
            .producer(ProducerId(id.0), epoch, sequence)
            .transactional(self.transactions.is_some());
        for _ in 0..rng.random_range(1..=4) {
            let timestamp = world.clock.wall_ms() - rng.random_range(0..TIMESTAMP_ERROR_MS);
            let value: [u8; 32] = rng.random();
            let key = if rng.random_ratio(1, 30) {
                &value[..8]
            } else {
                &b"key"[..]
            };
            batch.append(timestamp, Some(key), Some(&value[..]), &[]);
        }
        batch.build().expect("a small batch can be built")
    }

    fn read(
        &mut self,
        step: Step,
        epoch: LeaderEpoch,
        frame: Bytes,
        logs: &mut [Log],
    ) -> Result<ErrorCode, Violation> {
        let (code, producer) = match step {
            Step::Find => {
                let (_, answer) = decode::<api::FindCoordinatorResponse>(frame, 3)?;
                self.coordinator = BrokerId(answer.node_id.0);
                return Ok(ErrorCode(answer.error_code));
            }
            Step::Write(at) => {
                let (_, answer) = decode::<api::ProduceResponse>(frame, 12)?;
                let answer = &answer.responses[0].partition_responses[0];
                let log = &mut logs[at];
                if let Some(batch) = self.batch.take_if(|_| answer.error_code == 0) {
                    *self.sequences.entry(at).or_default() += batch.header().record_count;
                    if epoch == log.epoch || !log.rules.is_unclean {
                        let crc = batch.header().crc;
                        log.acknowledged.insert(answer.base_offset, crc);
                    }
                }
                return Ok(ErrorCode(answer.error_code));
            }
            Step::Init => {
                let (_, it) = decode::<api::InitProducerIdResponse>(frame, 4)?;
                (it.error_code, (it.producer_id, it.producer_epoch))
            }
            Step::End(_) => {
                let (_, it) = decode::<api::EndTxnResponse>(frame, 5)?;
                (it.error_code, (it.producer_id, it.producer_epoch))
            }
        };
        if code == 0 {
            self.producer = producer;
            self.sequences = BTreeMap::new();
        }
        Ok(ErrorCode(code))
    }
}
