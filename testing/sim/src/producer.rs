//! A simulated idempotent producer, with several batches in flight, that retries like a real
//! client.
//!
//! A partition's batches are sent in sequence number order. After a broken connection or a
//! retriable error, all unacknowledged batches are resent with the same sequence numbers. If the
//! broker has lost the producer's sequence with the tail of a log, the producer gets a new ID, and
//! its unacknowledged batches count as "maybe written".

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use ottla_protocol::batch::{BatchBuilder, Compression};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{self as api, StrBytes};
use ottla_protocol::types::ProducerId;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::clock::WALL_BASE_MS;
use crate::link::Link;
use crate::model::{Model, Value, Violation};

const PRODUCE_VERSION: i16 = 9;
const INIT_VERSION: i16 = 4;
/// The maximum number of in-flight requests of an idempotent producer.
const IN_FLIGHT_MAX: usize = 5;

struct Batch {
    values: Vec<Value>,
    base_sequence: i32,
    sent: bool,
}

#[derive(Default)]
struct PartitionQueue {
    next_sequence: i32,
    unconfirmed: VecDeque<Batch>,
    /// Set after a batch has failed: wait for the responses in flight before resending.
    draining: bool,
}

enum Awaited {
    ProducerId,
    Produce(Sent),
    /// The response is ignored, because the producer has started over since the request.
    Nothing,
}

struct Sent {
    topic: String,
    partition: i32,
    base_sequence: i32,
    values: Vec<Value>,
}

pub(crate) struct Producer {
    number: u32,
    pub(crate) id: Option<(ProducerId, i16)>,
    lanes: BTreeMap<(String, i32), PartitionQueue>,
    awaited: VecDeque<(i32, Awaited)>,
    next_correlation_id: i32,
    next_value: u32,
    topics: Vec<(String, i32)>,
    retired: bool,
    pub(crate) acks: i16,
    /// Whether the model requires this producer's acknowledged records to survive every fault.
    pub(crate) counts_on_acks: bool,
    /// The number of acknowledged batches, for the liveness check.
    pub(crate) confirmed: u64,
    /// Set after an error response: the client should try another broker.
    pub(crate) has_failed: bool,
}

impl Producer {
    pub(crate) fn new(number: u32, acks: i16) -> Producer {
        Producer {
            number,
            id: None,
            lanes: BTreeMap::new(),
            awaited: VecDeque::new(),
            next_correlation_id: 1,
            next_value: 1,
            topics: Vec::new(),
            retired: false,
            acks,
            counts_on_acks: true,
            confirmed: 0,
            has_failed: false,
        }
    }

    /// Whether no request is in flight and all batches are acknowledged.
    pub(crate) fn is_done(&self) -> bool {
        self.awaited.is_empty() && self.lanes.values().all(|lane| lane.unconfirmed.is_empty())
    }

    /// Handles a lost connection: the responses in flight are lost, and all unacknowledged batches
    /// will be resent.
    pub(crate) fn disconnected(&mut self) {
        self.awaited.clear();
        self.lanes
            .values_mut()
            .for_each(PartitionQueue::send_all_again);
    }

    /// Drops a deleted topic and its unacknowledged batches.
    pub(crate) fn topic_deleted(&mut self, topic: &str) {
        self.topics.retain(|(name, _)| name != topic);
        self.lanes.retain(|(name, _), _| name != topic);
    }

    pub(crate) fn topic_created(&mut self, topic: &str, partitions: i32) {
        self.topics.push((topic.to_owned(), partitions));
    }

    /// Stops the producer from creating new batches.
    pub(crate) fn retire(&mut self) {
        self.retired = true;
    }

    /// Randomly creates a batch, then sends the batches that are ready.
    pub(crate) fn act(&mut self, link: &mut Link, rng: &mut StdRng) {
        if !self.retired && !self.topics.is_empty() && rng.random_bool(0.5) {
            let at = rng.random_range(0..self.topics.len());
            let (topic, partitions) = self.topics[at].clone();
            let partition = rng.random_range(0..partitions);
            self.add(&topic, partition, rng);
        }
        self.pump(link, rng);
    }

    /// Queues a batch of new records for a partition.
    fn add(&mut self, topic: &str, partition: i32, rng: &mut StdRng) {
        let count = rng.random_range(1..=4);
        let lane = self.lanes.entry((topic.to_owned(), partition)).or_default();
        if lane.unconfirmed.len() >= IN_FLIGHT_MAX {
            return;
        }
        let values: Vec<Value> = (0..count)
            .map(|_| {
                let value = u64::from(self.number) << 32 | u64::from(self.next_value);
                self.next_value += 1;
                value
            })
            .collect();
        let base_sequence = lane.next_sequence;
        lane.next_sequence += count;
        lane.unconfirmed.push_back(Batch {
            values,
            base_sequence,
            sent: false,
        });
    }

    /// Sends queued batches up to the in-flight limit, after first requesting a producer ID if
    /// needed.
    fn pump(&mut self, link: &mut Link, rng: &mut StdRng) {
        let Some((producer_id, epoch)) = self.id else {
            if self.awaited.is_empty() {
                self.ask_for_id(link);
            }
            return;
        };
        let mut frames = Vec::new();
        for ((topic, partition), lane) in &mut self.lanes {
            let on_their_way = self
                .awaited
                .iter()
                .any(|(_, awaited)| awaited.is_to(topic, *partition));
            lane.draining &= on_their_way;
            if lane.draining {
                continue;
            }
            for batch in lane.unconfirmed.iter_mut().filter(|batch| !batch.sent) {
                if self.awaited.len() >= IN_FLIGHT_MAX {
                    break;
                }
                batch.sent = true;
                let records = records_of(batch, producer_id, epoch, rng);
                let correlation_id = self.next_correlation_id;
                self.next_correlation_id += 1;
                let request = produce_request(topic, *partition, self.acks, records);
                frames.push(encode(correlation_id, PRODUCE_VERSION, &request));
                let sent = Sent {
                    topic: topic.clone(),
                    partition: *partition,
                    base_sequence: batch.base_sequence,
                    values: batch.values.clone(),
                };
                self.awaited
                    .push_back((correlation_id, Awaited::Produce(sent)));
            }
        }
        frames.iter().for_each(|frame| link.send(frame));
    }

    fn ask_for_id(&mut self, link: &mut Link) {
        let mut request = api::InitProducerIdRequest::default();
        request.transactional_id = None;
        request.transaction_timeout_ms = 60_000;
        let correlation_id = self.next_correlation_id;
        self.next_correlation_id += 1;
        link.send(&encode(correlation_id, INIT_VERSION, &request));
        self.awaited
            .push_back((correlation_id, Awaited::ProducerId));
    }

    /// Handles one response.
    pub(crate) fn receive(&mut self, frame: Bytes, model: &mut Model) -> Result<(), Violation> {
        let Some((correlation_id, awaited)) = self.awaited.pop_front() else {
            return Err(Violation::Answer {
                what: "a reply that nobody asked for".into(),
            });
        };
        if frame.get(..4) != Some(&correlation_id.to_be_bytes()[..]) {
            return Err(Violation::Answer {
                what: "replies are out of order".into(),
            });
        }
        match awaited {
            Awaited::ProducerId => {
                let (_, response) = decode::<api::InitProducerIdResponse>(frame, INIT_VERSION)?;
                if response.error_code == 0 {
                    self.id = Some((ProducerId(response.producer_id.0), response.producer_epoch));
                }
                self.has_failed |= response.error_code != 0;
                Ok(())
            }
            Awaited::Nothing => Ok(()),
            Awaited::Produce(sent) => {
                let (_, response) = decode::<api::ProduceResponse>(frame, PRODUCE_VERSION)?;
                let topic = response.responses.first();
                let Some(answered) = topic.and_then(|topic| topic.partition_responses.first())
                else {
                    return Err(Violation::Answer {
                        what: "an empty produce reply".into(),
                    });
                };
                self.answered(&sent, answered.error_code, answered.base_offset, model)
            }
        }
    }

    fn answered(
        &mut self,
        sent: &Sent,
        code: i16,
        base_offset: i64,
        model: &mut Model,
    ) -> Result<(), Violation> {
        let Some(lane) = self.lanes.get_mut(&(sent.topic.clone(), sent.partition)) else {
            return Ok(());
        };
        if code == 0 {
            lane.unconfirmed
                .retain(|batch| batch.base_sequence != sent.base_sequence);
            self.confirmed += 1;
            if !self.counts_on_acks {
                return Ok(());
            }
            return model.ack(&sent.topic, sent.partition, base_offset, &sent.values);
        }
        self.has_failed = true;
        let is_first = lane
            .unconfirmed
            .front()
            .is_some_and(|batch| batch.base_sequence == sent.base_sequence);
        let expected = code == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER.0;
        let is_doubtful = self.counts_on_acks && model.may_be_of_former_leader(ErrorCode(code));
        if expected && is_first && !lane.draining && !is_doubtful {
            if self.counts_on_acks && !model.has_lost_a_tail(&sent.topic) {
                let what = format!("{}-{} forgot a sequence", sent.topic, sent.partition);
                return Err(Violation::Answer { what });
            }
            self.start_over();
            return Ok(());
        }
        if !expected && !ErrorCode(code).retriable() {
            let what = format!("produce to {}-{}: error {code}", sent.topic, sent.partition);
            return Err(Violation::Answer { what });
        }
        lane.send_all_again();
        lane.draining = true;
        Ok(())
    }

    /// Starts over with a new producer ID. Unacknowledged batches, which may or may not have been
    /// written, are dropped.
    fn start_over(&mut self) {
        self.id = None;
        self.lanes.clear();
        self.awaited
            .iter_mut()
            .for_each(|(_, awaited)| *awaited = Awaited::Nothing);
    }
}

impl PartitionQueue {
    fn send_all_again(&mut self) {
        self.unconfirmed
            .iter_mut()
            .for_each(|batch| batch.sent = false);
    }
}

impl Awaited {
    fn is_to(&self, topic: &str, partition: i32) -> bool {
        matches!(self, Awaited::Produce(sent) if sent.topic == topic && sent.partition == partition)
    }
}

fn records_of(batch: &Batch, id: ProducerId, epoch: i16, rng: &mut StdRng) -> Bytes {
    let codec = [Compression::None, Compression::None, Compression::Lz4][rng.random_range(0..3)];
    let mut builder =
        BatchBuilder::new()
            .compression(codec)
            .producer(id, epoch, batch.base_sequence);
    for value in &batch.values {
        builder.append(WALL_BASE_MS, None, Some(&value.to_be_bytes()), &[]);
    }
    builder
        .build()
        .expect("a small batch can be built")
        .freeze()
}

pub(crate) fn produce_request(
    topic: &str,
    partition: i32,
    acks: i16,
    records: Bytes,
) -> api::ProduceRequest {
    let mut data = api::produce_request::PartitionProduceData::default();
    data.index = partition;
    data.records = Some(records);
    let mut topic_data = api::produce_request::TopicProduceData::default();
    topic_data.name = api::TopicName(StrBytes::from_string(topic.to_owned()));
    topic_data.partition_data = vec![data];
    let mut request = api::ProduceRequest::default();
    request.acks = acks;
    request.timeout_ms = 10_000;
    request.topic_data = vec![topic_data];
    request
}

/// Encodes a request frame for a simulated client.
pub(crate) fn encode<R: api::Request>(correlation_id: i32, version: i16, request: &R) -> Bytes {
    api::encode_request(correlation_id, "sim", version, request).expect("requests of ours encode")
}

/// Decodes a response. A decoding error is a violation.
pub(crate) fn decode<R: api::Response>(frame: Bytes, version: i16) -> Result<(i32, R), Violation> {
    api::decode_response(frame, version).map_err(|error| Violation::Answer {
        what: format!("unreadable reply: {error}"),
    })
}
