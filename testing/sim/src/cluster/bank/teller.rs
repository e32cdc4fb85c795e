//! A transactional producer that writes one transfer at a time, each with the teller's two
//! counters.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::{self as api, StrBytes};
use ottla_protocol::types::{BrokerId, ProducerId};
use ottla_replica::clock::Clock as _;
use rand::RngExt;

use super::World;
use super::books::{Books, Transfer};
use crate::cluster::requests::{Progress, Sent};
use crate::model::Violation;
use crate::producer::{decode, encode};
use crate::transactor::topic_name;

type Place = (&'static str, usize);

#[derive(Clone, Copy)]
enum Step {
    Find,
    Init,
    /// Writes a key and its numeric value.
    Write(Place, [u8; 2], i64),
    End {
        commits: bool,
    },
}

pub(super) struct Teller {
    number: u8,
    coordinator: BrokerId,
    producer: (api::ProducerId, i16),
    sequences: BTreeMap<Place, i32>,
    /// The current transfer, kept until its commit is acknowledged.
    transfer: Option<Transfer>,
    /// A stack of the remaining steps: the last element runs next.
    steps: Vec<Step>,
    awaited: Option<Sent>,
}

impl Teller {
    pub(super) fn new(number: u8) -> Teller {
        Teller {
            number,
            coordinator: BrokerId::NONE,
            producer: Default::default(),
            sequences: BTreeMap::new(),
            transfer: None,
            steps: vec![Step::Init, Step::Find],
            awaited: None,
        }
    }

    pub(super) fn act(&mut self, world: &mut World, books: &mut Books) -> Result<(), Violation> {
        if self.steps.is_empty() {
            self.plan(world, books);
        }
        if let (None, Some(&step)) = (&self.awaited, self.steps.last()) {
            self.awaited = self.send(step, world);
            if self.awaited.is_none() {
                self.reinitialize();
            }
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
        self.steps = vec![Step::Init, Step::Find];
    }

    fn plan(&mut self, world: &mut World, books: &mut Books) {
        self.transfer = match self.transfer {
            Some(failed) => books.again(failed),
            None => books.begin(&mut world.rng, world.clock.wall_ms()),
        };
        let Some(Transfer { balances, attempt }) = self.transfer else {
            return;
        };
        let commits = world.rng.random_bool(0.9);
        let topics = books.topics;
        self.steps = vec![
            Step::End { commits },
            Step::Write((topics[0], 0), [b'l', self.number], attempt),
            Step::Write((topics[topics.len() - 1], 1), [b'r', self.number], attempt),
        ];
        for (account, balance) in balances {
            let at = usize::from(account);
            let topic = topics[usize::from(account) % topics.len()];
            let partition = at / topics.len() % world.known.get(topic).map_or(1, Vec::len);
            // Aborted transfers write wrong balances, so the sum is wrong if they ever become
            // visible.
            let balance = balance + i64::from(!commits);
            self.steps
                .push(Step::Write((topic, partition), [b'a', account], balance));
        }
    }

    fn send(&mut self, step: Step, world: &mut World) -> Option<Sent> {
        let id = api::TransactionalId(StrBytes::from_string(format!("teller-{}", self.number)));
        let (broker, frame) = match step {
            Step::Find => {
                let request = api::FindCoordinatorRequest::default();
                let at = world.victim();
                (
                    world.machines[at].id,
                    encode(1, 3, &request.with_key(id.0).with_key_type(1)),
                )
            }
            Step::Init => {
                let request = api::InitProducerIdRequest::default().with_transactional_id(Some(id));
                (
                    self.coordinator,
                    encode(1, 4, &request.with_transaction_timeout_ms(5_000)),
                )
            }
            Step::Write(place, key, number) => {
                let leader = world.known.get(place.0)?.get(place.1)?.leader;
                let request = self.produce(place, key, number, world.clock.wall_ms())?;
                (
                    leader,
                    encode(1, 12, &request.with_transactional_id(Some(id))),
                )
            }
            Step::End { commits } => {
                let request = api::EndTxnRequest::default()
                    .with_transactional_id(id)
                    .with_producer_id(self.producer.0)
                    .with_producer_epoch(self.producer.1);
                (
                    self.coordinator,
                    encode(1, 5, &request.with_committed(commits)),
                )
            }
        };
        Sent::to(world, broker, &frame)
    }

    fn produce(
        &self,
        place: Place,
        key: [u8; 2],
        number: i64,
        now_ms: i64,
    ) -> Option<api::ProduceRequest> {
        let (id, epoch) = self.producer;
        let sequence = self.sequences.get(&place);
        let batch =
            BatchBuilder::new().producer(ProducerId(id.0), epoch, sequence.copied().unwrap_or(0));
        let mut batch = batch.transactional(true);
        let value = number.to_be_bytes();
        let attempt = self.transfer?.attempt.to_be_bytes();
        let value = (number != 0).then_some(&value[..]);
        batch.append(now_ms, Some(&key), value, &[(b"attempt", Some(&attempt))]);
        let partition = PartitionProduceData::default()
            .with_index(place.1 as i32)
            .with_records(Some(Bytes::copy_from_slice(batch.build().ok()?.bytes())));
        let topic = TopicProduceData::default()
            .with_name(topic_name(place.0))
            .with_partition_data(vec![partition]);
        let request = api::ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(1_000);
        Some(request.with_topic_data(vec![topic]))
    }

    fn read(&mut self, frame: Bytes) -> Result<ErrorCode, Violation> {
        let (code, producer) = match self.steps.last() {
            None | Some(Step::Find) => {
                let (_, answer) = decode::<api::FindCoordinatorResponse>(frame, 3)?;
                self.coordinator = BrokerId(answer.node_id.0);
                (answer.error_code, None)
            }
            Some(Step::Init) => {
                let (_, answer) = decode::<api::InitProducerIdResponse>(frame, 4)?;
                (
                    answer.error_code,
                    Some((answer.producer_id, answer.producer_epoch)),
                )
            }
            Some(Step::Write(place, ..)) => {
                let (_, answer) = decode::<api::ProduceResponse>(frame, 12)?;
                let code = answer.responses[0].partition_responses[0].error_code;
                *self.sequences.entry(*place).or_default() += i32::from(code == 0);
                (code, None)
            }
            Some(Step::End { commits }) => {
                let (_, answer) = decode::<api::EndTxnResponse>(frame, 5)?;
                self.transfer
                    .take_if(|_| *commits && answer.error_code == 0);
                (
                    answer.error_code,
                    Some((answer.producer_id, answer.producer_epoch)),
                )
            }
        };
        if let Some(producer) = producer.filter(|_| code == 0) {
            self.producer = producer;
            self.sequences = BTreeMap::new();
        }
        Ok(ErrorCode(code))
    }
}
