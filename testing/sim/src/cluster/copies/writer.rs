//! A producer with one request in flight, which tells the oracle what it sends and what it is told.
//! It never repeats a batch: after an error it aborts any transaction, and sends new records.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::{self as api, StrBytes};
use ottla_protocol::types::{BrokerId, ProducerId};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::oracle::{Origin, Outcome, Place, Side};
use super::scenario::{Failover, Scenario};
use super::shared::Shared;
use super::site::{BROKERS, Site};
use crate::cluster::requests::{Progress, Sent};
use crate::model::Violation;
use crate::producer::{decode, encode};
use crate::transactor::topic_name;

const TRANSACTIONAL_ID: &str = "writer";
/// The number of keys that a writer has in each partition.
const KEYS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
enum Step {
    Find,
    /// It succeeds only when the markers of the last transaction have been written.
    Init,
    Write(Place),
    End {
        commits: bool,
    },
}

pub(super) struct Writer {
    number: usize,
    places: Vec<Place>,
    pub(super) is_transactional: bool,
    pub(super) side: Side,
    /// It is `None` until the writer has found its coordinator on this side.
    coordinator: Option<BrokerId>,
    producer_id: api::ProducerId,
    producer_epoch: i16,
    sequences: BTreeMap<Place, i32>,
    /// The number of transactions that the writer has begun.
    transactions: u64,
    /// The ids of the records in the request in flight, and in the transaction.
    batch: Vec<i64>,
    written: Vec<i64>,
    /// A stack of the remaining steps: the last element runs next.
    steps: Vec<Step>,
    awaited: Option<Sent>,
    next_at: Duration,
}

impl Writer {
    /// Returns a plain writer for each topic, and a transactional one for all of them together.
    pub(super) fn all_for(scenario: &Scenario) -> Vec<Writer> {
        let mut writers = Vec::new();
        let mut clean = Vec::new();
        for topic in &scenario.topics {
            let places = Vec::from_iter((0..topic.partitions).map(|index| (topic.name, index)));
            if !topic.allows_unclean {
                clean.extend_from_slice(&places);
            }
            writers.push(Writer::new(writers.len(), places, false));
        }
        if scenario.has_transactions {
            writers.push(Writer::new(writers.len(), clean, true));
        }
        writers
    }

    fn new(number: usize, places: Vec<Place>, is_transactional: bool) -> Writer {
        Writer {
            number,
            places,
            is_transactional,
            side: Side::East,
            coordinator: None,
            producer_id: api::ProducerId(-1),
            producer_epoch: -1,
            sequences: BTreeMap::new(),
            transactions: 0,
            batch: Vec::new(),
            written: Vec::new(),
            steps: Vec::new(),
            awaited: None,
            next_at: Duration::ZERO,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.steps.is_empty()
    }

    pub(super) fn act(
        &mut self,
        sites: &[Site],
        shared: &Shared,
        rng: &mut StdRng,
    ) -> Result<(), Violation> {
        let now = shared.clock.elapsed();
        if now < self.next_at {
            return Ok(());
        }
        if self.steps.is_empty() {
            self.plan(shared, rng);
        }
        let Some(&step) = self.steps.last() else {
            return Ok(());
        };
        let site = &sites[self.side as usize];
        if self.awaited.is_none() {
            self.awaited = self.send(step, site, shared, rng);
        }
        let code = match self.awaited.as_mut().map(|sent| sent.poll(&site.world)) {
            Some(Progress::Waiting) => return Ok(()),
            Some(Progress::Answered(frame)) => self.read(step, frame, shared)?,
            Some(Progress::Lost) | None => ErrorCode::REQUEST_TIMED_OUT,
        };
        self.awaited = None;
        if code == ErrorCode::NONE {
            self.steps.pop();
            if matches!(step, Step::Write(_)) {
                self.next_at = now + Duration::from_millis(rng.random_range(50..300));
            }
            return Ok(());
        }
        self.next_at = now + RETRY_DELAY;
        if !self.is_transactional {
            self.steps.clear();
        } else if code != ErrorCode::CONCURRENT_TRANSACTIONS || matches!(step, Step::Write(_)) {
            self.steps = vec![Step::Init, Step::Find];
        }
        Ok(())
    }

    fn plan(&mut self, shared: &Shared, rng: &mut StdRng) {
        let control = shared.control.lock();
        if control.holds_producers || (control.holds_transactions && self.is_transactional) {
            return;
        }
        if self.side != control.source {
            self.side = control.source;
            self.coordinator = None;
        }
        let mut batches = 1;
        if self.is_transactional {
            if self.coordinator.is_none() {
                self.steps = vec![Step::Init, Step::Find];
                return;
            }
            self.transactions += 1;
            let commits = rng.random_ratio(2, 3);
            self.steps = vec![Step::Init, Step::End { commits }];
            batches = rng.random_range(1..=5);
        }
        for _ in 0..batches {
            let place = self.places[rng.random_range(0..self.places.len())];
            self.steps.push(Step::Write(place));
        }
    }

    fn send(&mut self, step: Step, site: &Site, shared: &Shared, rng: &mut StdRng) -> Option<Sent> {
        let id = api::TransactionalId(StrBytes::from_static_str(TRANSACTIONAL_ID));
        let (broker, frame) = match step {
            Step::Find => {
                let request = api::FindCoordinatorRequest::default().with_key_type(1);
                let any = BrokerId(rng.random_range(1..=BROKERS));
                (any, encode(1, 3, &request.with_key(id.0)))
            }
            Step::Init => {
                let request = api::InitProducerIdRequest::default()
                    .with_transactional_id(Some(id))
                    .with_transaction_timeout_ms(5_000);
                (self.coordinator?, encode(1, 4, &request))
            }
            Step::Write(place) => {
                let leader = site.leader(place).filter(|id| *id != BrokerId::NONE)?;
                let partition = PartitionProduceData::default()
                    .with_index(place.1)
                    .with_records(Some(self.build(place, shared, rng)));
                let topic = TopicProduceData::default()
                    .with_name(topic_name(place.0))
                    .with_partition_data(vec![partition]);
                let request = api::ProduceRequest::default()
                    .with_transactional_id(self.is_transactional.then_some(id))
                    .with_acks(-1)
                    .with_timeout_ms(1_000)
                    .with_topic_data(vec![topic]);
                (leader, encode(1, 12, &request))
            }
            Step::End { commits } => {
                if commits {
                    let mut oracle = shared.oracle.lock();
                    oracle.ledger.decide(&self.written, Outcome::Unknown);
                }
                let request = api::EndTxnRequest::default()
                    .with_transactional_id(id)
                    .with_producer_id(self.producer_id)
                    .with_producer_epoch(self.producer_epoch)
                    .with_committed(commits);
                (self.coordinator?, encode(1, 5, &request))
            }
        };
        Sent::to(&site.world, broker, &frame)
    }

    fn build(&mut self, place: Place, shared: &Shared, rng: &mut StdRng) -> Bytes {
        let mut batch = BatchBuilder::new();
        if self.is_transactional {
            let sequence = self.sequences.get(&place).copied().unwrap_or(0);
            batch = batch
                .producer(
                    ProducerId(self.producer_id.0),
                    self.producer_epoch,
                    sequence,
                )
                .transactional(true);
        }
        let origin = Origin {
            side: self.side,
            writer: self.number,
            transaction: self.is_transactional.then_some(self.transactions),
        };
        let now_ms = shared.now_ms();
        let mut oracle = shared.oracle.lock();
        self.batch.clear();
        // Without ACLs, a fence lets the smallest records pass.
        let is_fenced = shared.scenario.failover == Some(Failover::Fenced);
        let padding: &[(&[u8], _)] = if is_fenced {
            &[(b"padding-header", None)]
        } else {
            &[]
        };
        for _ in 0..rng.random_range(1..=3) {
            let key = rng.random_range(0..KEYS);
            let is_tombstone = rng.random_ratio(1, 6);
            let record = oracle.ledger.send(origin, place, key, is_tombstone, now_ms);
            let value = record.value.as_ref().map(String::as_bytes);
            batch.append(record.id, Some(record.key.as_bytes()), value, padding);
            self.batch.push(record.id);
        }
        let batch = batch.build().expect("a small batch can be built");
        Bytes::copy_from_slice(batch.bytes())
    }

    fn read(&mut self, step: Step, frame: Bytes, shared: &Shared) -> Result<ErrorCode, Violation> {
        let now_ms = shared.now_ms();
        let mut oracle = shared.oracle.lock();
        let ledger = &mut oracle.ledger;
        let code = match step {
            Step::Find => {
                let (_, answer) = decode::<api::FindCoordinatorResponse>(frame, 3)?;
                self.coordinator = Some(BrokerId(answer.node_id.0));
                answer.error_code
            }
            Step::Init => {
                let (_, answer) = decode::<api::InitProducerIdResponse>(frame, 4)?;
                if answer.error_code == 0 {
                    self.producer_id = answer.producer_id;
                    self.producer_epoch = answer.producer_epoch;
                    self.sequences.clear();
                    ledger.settle(&std::mem::take(&mut self.written), now_ms);
                }
                answer.error_code
            }
            Step::Write(place) => {
                let (_, answer) = decode::<api::ProduceResponse>(frame, 12)?;
                let answer = &answer.responses[0].partition_responses[0];
                if answer.error_code == 0 {
                    ledger.acknowledge(&self.batch, answer.base_offset, now_ms);
                    shared.count("records acknowledged", self.batch.len() as u64);
                    if self.is_transactional {
                        *self.sequences.entry(place).or_default() += self.batch.len() as i32;
                        self.written.append(&mut self.batch);
                    }
                }
                answer.error_code
            }
            Step::End { commits } => {
                let (_, answer) = decode::<api::EndTxnResponse>(frame, 5)?;
                if answer.error_code == 0 && commits {
                    ledger.decide(&self.written, Outcome::Committed);
                    shared.count("transactions committed", 1);
                } else if answer.error_code == 0 {
                    shared.count("transactions aborted", 1);
                }
                answer.error_code
            }
        };
        Ok(ErrorCode(code))
    }
}
