//! A client that writes keyed records and tombstones, without transactions or with either version
//! of the transaction protocol. It starts over after any error, because the model reads the outcome
//! from the logs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_coordinator::TRANSACTIONS_TOPIC;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::{self as api, StrBytes};
use ottla_protocol::types::ProducerId;
use ottla_replica::clock::Clock as _;
use rand::RngExt;
use rand::rngs::StdRng;

use super::reference::ReferenceModel;
use super::writer_names::client_id_of;
use super::{KEYS, PARTITIONS, TIMESTAMP_ERROR_MS, TOPICS, TopicPartition, World};
use crate::cluster::requests::{Progress, Sent};
use crate::model::Violation;
use crate::producer::{decode, encode};
use crate::transactor::topic_name;

#[derive(Clone, Copy)]
enum Step {
    Find,
    Init,
    Add(TopicPartition),
    Write(TopicPartition),
    End,
    DeleteRecords(TopicPartition),
}

#[derive(Default)]
pub(super) struct Writer {
    id: Option<api::TransactionalId>,
    /// Whether this writer uses transaction protocol version 2: partitions are added implicitly,
    /// and each transaction has its own producer epoch.
    is_new: bool,
    /// Records written with `acks=1` may be lost with their leader.
    acks: i16,
    producer: Option<(api::ProducerId, i16)>,
    sequences: BTreeMap<TopicPartition, i32>,
    /// The number of the current transaction, which every record carries in a header.
    number: usize,
    /// A stack of the remaining steps: the last element runs next.
    steps: Vec<Step>,
    record_count: i32,
    awaited: Option<Sent>,
}

impl Writer {
    /// Creates the writer with this number. Writers 0 and 1 are not transactional.
    pub(super) fn new(number: u32) -> Writer {
        let id = api::TransactionalId(StrBytes::from_string(format!("writer-{number}")));
        Writer {
            id: (number >= 2).then_some(id),
            is_new: number % 2 == 1,
            acks: if number == 0 { 1 } else { -1 },
            ..Writer::default()
        }
    }

    pub(super) fn act(
        &mut self,
        world: &mut World,
        reference: &mut ReferenceModel,
        scatters: bool,
    ) -> Result<(), Violation> {
        if self.awaited.is_none()
            && world
                .rng
                .random_ratio(1, if self.id.is_some() { 2 } else { 8 })
        {
            if self.steps.is_empty() {
                self.plan(&mut world.rng, reference);
            }
            self.awaited = self.send(world, reference, scatters);
        }
        match self.awaited.as_mut().map(|sent| sent.poll(world)) {
            None | Some(Progress::Waiting) => return Ok(()),
            Some(Progress::Answered(frame)) => match self.read(frame)? {
                ErrorCode::NONE => drop(self.steps.pop()),
                ErrorCode::CONCURRENT_TRANSACTIONS => {}
                _ => self.reinitialize(),
            },
            Some(Progress::Lost) => self.reinitialize(),
        }
        self.awaited = None;
        Ok(())
    }

    fn reinitialize(&mut self) {
        self.producer = None;
        self.steps = Vec::new();
    }

    fn plan(&mut self, rng: &mut StdRng, reference: &mut ReferenceModel) {
        let any = |rng: &mut StdRng| (rng.random_range(0..2), rng.random_range(0..PARTITIONS));
        self.steps = match (&self.id, self.producer) {
            (None, _) if rng.random_ratio(1, 300) => vec![Step::DeleteRecords((1, any(rng).1))],
            (None, _) => vec![Step::Write(any(rng))],
            (Some(_), None) => vec![Step::Init, Step::Find],
            (Some(_), Some(_)) => {
                let mut steps = vec![Step::End];
                let mut topic_partitions = BTreeSet::new();
                for _ in 0..rng.random_range(1..=5) {
                    let tp = any(rng);
                    topic_partitions.insert(tp);
                    steps.push(Step::Write(tp));
                    steps.extend((!self.is_new).then_some(Step::Add(tp)));
                }
                self.number = reference.begin_transaction(topic_partitions);
                steps
            }
        };
    }

    /// Returns the API versions of Produce and EndTxn.
    fn versions(&self) -> (i16, i16) {
        if self.is_new { (12, 5) } else { (9, 3) }
    }

    fn send(
        &mut self,
        world: &mut World,
        reference: &ReferenceModel,
        scatters: bool,
    ) -> Option<Sent> {
        let step = *self.steps.last()?;
        let frame = self.request(step, world, reference, scatters);
        let machine = match step {
            Step::Find => world.leader_machine(TOPICS[0], 0),
            Step::Write(tp) | Step::DeleteRecords(tp) => world.leader_machine(TOPICS[tp.0], tp.1),
            _ => world.leader_machine(TRANSACTIONS_TOPIC, 0),
        }?;
        Sent::to(world, machine.id, &frame)
    }

    fn request(
        &mut self,
        step: Step,
        world: &mut World,
        reference: &ReferenceModel,
        scatters: bool,
    ) -> Bytes {
        let id = self.id.clone().unwrap_or_default();
        let rng = &mut world.rng;
        let (producer, epoch) = self.producer.unwrap_or_default();
        match step {
            Step::Write(tp) => self.produce(tp, world, scatters),
            Step::Find => {
                let request = api::FindCoordinatorRequest::default().with_key(id.0);
                encode(1, 3, &request.with_key_type(1))
            }
            Step::Init => {
                let request = api::InitProducerIdRequest::default().with_transactional_id(Some(id));
                encode(1, 4, &request.with_transaction_timeout_ms(5_000))
            }
            Step::Add(tp) => {
                let topic = AddPartitionsToTxnTopic::default()
                    .with_name(topic_name(TOPICS[tp.0]))
                    .with_partitions(vec![tp.1 as i32]);
                let request = api::AddPartitionsToTxnRequest::default()
                    .with_v3_and_below_transactional_id(id)
                    .with_v3_and_below_producer_id(producer)
                    .with_v3_and_below_producer_epoch(epoch);
                encode(1, 3, &request.with_v3_and_below_topics(vec![topic]))
            }
            Step::DeleteRecords(tp) => {
                let partition = DeleteRecordsPartition::default()
                    .with_partition_index(tp.1 as i32)
                    .with_offset((reference.end(tp) - rng.random_range(0..40)).max(0));
                let topic = DeleteRecordsTopic::default()
                    .with_name(topic_name(TOPICS[tp.0]))
                    .with_partitions(vec![partition]);
                let request = api::DeleteRecordsRequest::default();
                encode(1, 2, &request.with_topics(vec![topic]))
            }
            Step::End => {
                let request = api::EndTxnRequest::default()
                    .with_transactional_id(id)
                    .with_producer_id(producer)
                    .with_producer_epoch(epoch)
                    .with_committed(rng.random_bool(0.8));
                encode(1, self.versions().1, &request)
            }
        }
    }

    fn produce(&mut self, tp: TopicPartition, world: &mut World, scatters: bool) -> Bytes {
        let mut batch = BatchBuilder::new();
        let rng = &mut world.rng;
        if let Some((id, epoch)) = self.producer {
            let sequence = self.sequences.get(&tp).copied().unwrap_or(0);
            batch = batch
                .producer(ProducerId(id.0), epoch, sequence)
                .transactional(true);
        }
        self.record_count = rng.random_range(1..=3);
        for _ in 0..self.record_count {
            // Some keys are rarely written, so that their records survive many compactions.
            let mut key = (0..3).map(|_| rng.random_range(0..KEYS)).min().unwrap_or(0);
            if !scatters {
                key = key - key % PARTITIONS as u8 + tp.1 as u8;
            }
            let value: [u8; 4] = rng.random();
            let value = rng
                .random_bool(0.8)
                .then(|| &value[..rng.random_range(0..=4)]);
            let timestamp =
                world.clock.wall_ms() + rng.random_range(-TIMESTAMP_ERROR_MS..TIMESTAMP_ERROR_MS);
            let number = self.number.to_be_bytes();
            batch.append(timestamp, Some(&[key]), value, &[(b"in", Some(&number))]);
        }
        let batch = batch.build();
        let client_id = batch.as_ref().map(|batch| client_id_of(batch.header()));
        let client_id = client_id.unwrap_or_default();
        let records = batch.map(|batch| Bytes::copy_from_slice(batch.bytes()));
        let partition = PartitionProduceData::default()
            .with_index(tp.1 as i32)
            .with_records(records.ok());
        let topic = TopicProduceData::default()
            .with_name(topic_name(TOPICS[tp.0]))
            .with_partition_data(vec![partition]);
        let request = api::ProduceRequest::default()
            .with_transactional_id(self.id.clone())
            .with_acks(self.acks)
            .with_timeout_ms(1_000)
            .with_topic_data(vec![topic]);
        api::encode_request(1, &client_id, self.versions().0, &request)
            .expect("the request is valid")
    }

    fn read(&mut self, frame: Bytes) -> Result<ErrorCode, Violation> {
        let mut next = None;
        let code = match self.steps.last() {
            None | Some(Step::DeleteRecords(_)) => 0,
            Some(Step::Find) => {
                decode::<api::FindCoordinatorResponse>(frame, 3)?
                    .1
                    .error_code
            }
            Some(Step::Init) => {
                let (_, answer) = decode::<api::InitProducerIdResponse>(frame, 4)?;
                next = Some((answer.producer_id, answer.producer_epoch));
                answer.error_code
            }
            Some(Step::Add(_)) => {
                let (_, answer) = decode::<api::AddPartitionsToTxnResponse>(frame, 3)?;
                answer.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            }
            Some(Step::Write(tp)) => {
                let (_, answer) = decode::<api::ProduceResponse>(frame, self.versions().0)?;
                let code = answer.responses[0].partition_responses[0].error_code;
                if code == 0 {
                    *self.sequences.entry(*tp).or_default() += self.record_count;
                }
                code
            }
            Some(Step::End) => {
                let (_, answer) = decode::<api::EndTxnResponse>(frame, self.versions().1)?;
                next = self
                    .is_new
                    .then_some((answer.producer_id, answer.producer_epoch));
                answer.error_code
            }
        };
        if code == 0 && next.is_some() {
            self.producer = next;
            self.sequences = BTreeMap::new();
        }
        Ok(ErrorCode(code))
    }
}
