//! An idempotent producer that takes many records at once and says what became of each.
//!
//! A round sends one batch of every partition, in one request to each leader, so that they share a
//! sync. A batch that may pass is sent again with its sequence number; one that is refused for what
//! is in it is halved until the records at fault stand alone.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use ottla_protocol::batch::{BatchBuilder, Compression};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::private_tags::EXPECTED_END_TAG;
use ottla_protocol::types::ProducerId;
use ottla_state::placement::partition_of_key;

use crate::cluster::offsets::At;
use crate::cluster::transactions::Transactions;
use crate::cluster::{Cluster, said, topic_name};
use crate::fault::{Exit, Fault, Outcome};
use crate::record::Record;
use crate::values::epoch_ms;

/// Half of what a topic takes by default.
pub const BATCH_SIZE_BYTES: usize = 512 * 1024;
/// Topic-name based versions only: this client does not track topic ids.
pub const PRODUCE_VERSION_MAX: i16 = 11;
/// Answers that speak of records, not of the partition: the others may still be written.
pub const ABOUT_RECORDS: [ErrorCode; 4] = [
    ErrorCode::MESSAGE_TOO_LARGE,
    ErrorCode::RECORD_LIST_TOO_LARGE,
    ErrorCode::INVALID_TIMESTAMP,
    ErrorCode::INVALID_RECORD,
];
/// Of the answers that may pass, those that come before anything is appended.
const BEFORE_APPEND: [ErrorCode; 3] = [
    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode::LEADER_NOT_AVAILABLE,
    ErrorCode::NOT_ENOUGH_REPLICAS,
];
/// For all attempts together; longer than one may take, since a frozen leader answers none.
const PATIENCE: Duration = Duration::from_secs(15);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// New partitions of a topic are used after so long.
const LEADERS_KEPT: Duration = Duration::from_secs(1);
/// Brokers close idle connections, and a batch that meets a closed one has an unknown fate.
const CONNECTIONS_KEPT: Duration = Duration::from_secs(10);
/// Topics come and go: with more sequence numbers than these, a new producer id begins with none.
const SEQUENCES_MAX: usize = 20_000;
const TRANSACTION_MS: i32 = 60_000;

/// What became of a record.
#[derive(Debug, Clone)]
pub enum Fate {
    Stored {
        partition: i32,
        offset: i64,
    },
    /// It is not in the log.
    Refused(Arc<Fault>),
    /// It was sent, and nobody said in time whether it is in the log.
    Unknown(Arc<Fault>),
}

/// The batches that are still to go to one partition, each as the places of its records.
#[derive(Default)]
struct Queue {
    batches: VecDeque<Vec<usize>>,
    last_size_bytes: usize,
    first_may_be_stored: bool,
}

/// One call of [`Producer::send`].
struct Delivery<'a> {
    topic: &'a str,
    records: &'a [Record],
    now_ms: i64,
    give_up_at: Instant,
    queues: BTreeMap<i32, Queue>,
    fates: Vec<Option<Fate>>,
}

pub struct Producer {
    pub compression: Compression,
    cluster: Cluster,
    id: Option<(ProducerId, i16)>,
    /// A batch was given up, which the next one with its sequence number would be taken for.
    needs_new_id: bool,
    transaction: Option<Transactions>,
    sequences: BTreeMap<At, i32>,
    /// Of each topic's partitions; -1: none.
    leaders: BTreeMap<String, Arc<[i32]>>,
    leaders_since: Instant,
}

impl Producer {
    pub fn new(cluster: Cluster) -> Producer {
        Producer {
            compression: Compression::None,
            cluster,
            id: None,
            needs_new_id: true,
            transaction: None,
            sequences: BTreeMap::new(),
            leaders: BTreeMap::new(),
            leaders_since: Instant::now(),
        }
    }

    /// All that it sends is one transaction, which is aborted unless it ends within `timeout_ms`.
    pub fn transactional(mut cluster: Cluster, id: &str, timeout_ms: i32) -> Outcome<Producer> {
        let transaction = Transactions::start(&mut cluster, id, timeout_ms)?;
        Ok(Producer {
            id: Some((transaction.producer_id, transaction.epoch)),
            needs_new_id: false,
            transaction: Some(transaction),
            ..Producer::new(cluster)
        })
    }

    pub fn end_transaction(mut self, commit: bool) -> Outcome {
        let end = |mut open: Transactions| open.end(&mut self.cluster, commit);
        self.transaction.map_or(Ok(()), end)
    }

    /// Sends the records in one transaction: readers of committed records see all or none. With an
    /// error it is none.
    pub fn transact(
        cluster: Cluster,
        id: &str,
        topic: &str,
        records: &[Record],
    ) -> Outcome<Vec<Fate>> {
        let mut producer = Producer::transactional(cluster, id, TRANSACTION_MS)?;
        let sent = producer.send(topic, records).and_then(|fates| {
            for fate in &fates {
                if let Fate::Refused(fault) | Fate::Unknown(fault) = fate {
                    return Err(Fault::clone(fault));
                }
            }
            Ok(fates)
        });
        match (producer.end_transaction(sent.is_ok()), sent) {
            // An abort that fails is made up for by the timeout, or by the next one with this id.
            (_, Err(fault)) => Err(fault),
            (Ok(()), fates) => fates,
            (Err(fault), _) if fault.exit == Exit::Conflict => Err(fault),
            (Err(fault), _) => Ok(vec![Fate::Unknown(Arc::new(fault)); records.len()]),
        }
    }

    /// The fate of each record, with `acks=all`. With an error nothing was sent.
    pub fn send(&mut self, topic: &str, records: &[Record]) -> Outcome<Vec<Fate>> {
        let give_up_at = Instant::now() + PATIENCE;
        if self.leaders_since.elapsed() > CONNECTIONS_KEPT {
            self.cluster.hang_up();
        }
        let mut leaders = patiently(give_up_at, || self.leaders_of(topic))?;
        if self.needs_new_id || self.sequences.len() > SEQUENCES_MAX {
            self.id = Some(patiently(give_up_at, || self.cluster.new_producer_id())?);
            self.sequences.clear();
            self.needs_new_id = false;
        }
        let mut delivery = Delivery::plan(topic, records, &leaders, give_up_at);
        if let Some(transaction) = &mut self.transaction {
            for partition in delivery.queues.keys() {
                transaction.add(&mut self.cluster, &(topic.to_owned(), *partition))?;
            }
        }
        while !delivery.queues.is_empty() {
            let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
            for partition in delivery.queues.keys() {
                let leader = leaders.get(*partition as usize).copied().unwrap_or(-1);
                by_leader.entry(leader).or_default().push(*partition);
            }
            let mut must_wait = false;
            for (leader, partitions) in by_leader {
                let answer = self.ask(leader, &partitions, &delivery);
                for partition in partitions {
                    let verdict = verdict(&answer, topic, partition);
                    must_wait |= !self.settle(&mut delivery, partition, verdict);
                }
            }
            if must_wait {
                std::thread::sleep(RETRY_BACKOFF);
                self.leaders.clear();
                leaders = self.leaders_of(topic).unwrap_or(leaders);
            }
        }
        let known = |fate: Option<Fate>| fate.expect("a record leaves its queue with a fate");
        Ok(delivery.fates.into_iter().map(known).collect())
    }

    /// A topic that does not exist is made, where the cluster does that.
    fn leaders_of(&mut self, topic: &str) -> Outcome<Arc<[i32]>> {
        if self.leaders_since.elapsed() > LEADERS_KEPT {
            self.leaders.clear();
            self.leaders_since = Instant::now();
        }
        if let Some(known) = self.leaders.get(topic) {
            return Ok(Arc::clone(known));
        }
        let response = self.cluster.metadata(Some(&[topic.to_owned()]), true)?;
        let mut told = response.topics.into_iter().next().unwrap_or_default();
        let refused = |code: ErrorCode| Fault::broker(&format!("topic \"{topic}\""), code.0, None);
        match ErrorCode(told.error_code) {
            _ if told.is_internal => {
                let why = "only the cluster itself writes to it";
                return Err(refused(ErrorCode::INVALID_TOPIC_EXCEPTION).why(why));
            }
            ErrorCode::NONE if !told.partitions.is_empty() => {}
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION if !self.cluster.makes_missing_topics() => {
                return Err(self.cluster.unknown_topic(topic));
            }
            ErrorCode::NONE | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
                return Err(refused(ErrorCode::LEADER_NOT_AVAILABLE));
            }
            code => return Err(refused(code)),
        }
        told.partitions.sort_by_key(|one| one.partition_index);
        let leaders: Arc<[i32]> = told.partitions.iter().map(|one| one.leader_id.0).collect();
        self.leaders.insert(topic.to_owned(), Arc::clone(&leaders));
        Ok(leaders)
    }

    /// Sends the first batch of each of these partitions.
    fn ask(
        &mut self,
        leader: i32,
        partitions: &[i32],
        delivery: &Delivery<'_>,
    ) -> Outcome<api::ProduceResponse> {
        let no_leader =
            |why: &str| Fault::broker("producing", ErrorCode::LEADER_NOT_AVAILABLE.0, Some(why));
        if leader < 0 {
            return Err(no_leader("the partition has no leader"));
        }
        self.cluster
            .connection(leader)
            .map_err(|fault| no_leader(&fault.what))?;
        let mut data = TopicProduceData::default().with_name(topic_name(delivery.topic));
        for partition in partitions {
            let batch = self.first_batch(delivery, *partition)?;
            let one = PartitionProduceData::default().with_index(*partition);
            data.partition_data.push(one.with_records(Some(batch)));
        }
        let request = api::ProduceRequest::default()
            .with_acks(-1)
            .with_transactional_id(self.transaction.as_ref().map(Transactions::wire_id))
            .with_timeout_ms(self.cluster.timeout_ms() / 2)
            .with_topic_data(vec![data]);
        self.cluster
            .on_broker(leader, PRODUCE_VERSION_MAX, |_version| request)
    }

    fn first_batch(&self, delivery: &Delivery<'_>, partition: i32) -> Outcome<Bytes> {
        let (id, epoch) = self.id.expect("a delivery begins with an id");
        let sequence = self.sequences.get(&(delivery.topic.to_owned(), partition));
        let mut batch = BatchBuilder::new()
            .compression(self.compression)
            .producer(id, epoch, sequence.copied().unwrap_or(0))
            .transactional(self.transaction.is_some());
        for place in &delivery.queues[&partition].batches[0] {
            delivery.records[*place].append_to(&mut batch, delivery.now_ms);
        }
        built(&batch)
    }

    /// Takes the verdict on a partition's first batch; false: it is to be sent again in a moment.
    fn settle(
        &mut self,
        delivery: &mut Delivery<'_>,
        partition: i32,
        verdict: Outcome<i64>,
    ) -> bool {
        let queue = delivery.queues.get_mut(&partition).expect("it was sent");
        let mut batch = queue.batches.pop_front().expect("no queue is empty");
        let is_late = Instant::now() >= delivery.give_up_at;
        match verdict {
            Ok(base_offset) => {
                let at = (delivery.topic.to_owned(), partition);
                let sequence = self.sequences.entry(at).or_default();
                *sequence = sequence_after(*sequence, batch.len());
                for (offset, place) in (base_offset..).zip(batch) {
                    delivery.fates[place] = Some(Fate::Stored { partition, offset });
                }
                queue.first_may_be_stored = false;
            }
            Err(fault)
                if is_among(&fault, &ABOUT_RECORDS) && !queue.first_may_be_stored && !is_late =>
            {
                match batch[..] {
                    [place] => delivery.fates[place] = Some(Fate::Refused(Arc::new(fault))),
                    _ => {
                        queue.batches.push_front(batch.split_off(batch.len() / 2));
                        queue.batches.push_front(batch);
                    }
                }
            }
            Err(fault) => {
                let may_pass = fault
                    .code
                    .map_or(fault.exit == Exit::Unreachable, ErrorCode::retriable);
                queue.first_may_be_stored |= may_pass && !is_among(&fault, &BEFORE_APPEND);
                if may_pass && !is_late {
                    queue.batches.push_front(batch);
                    return false;
                }
                self.needs_new_id = true;
                let fault = Arc::new(fault);
                for place in queue.batches.drain(..).flatten() {
                    delivery.fates[place] = Some(Fate::Refused(Arc::clone(&fault)));
                }
                let fate = match queue.first_may_be_stored {
                    true => Fate::Unknown(fault),
                    false => Fate::Refused(fault),
                };
                for place in batch {
                    delivery.fates[place] = Some(fate.clone());
                }
            }
        }
        if queue.batches.is_empty() {
            delivery.queues.remove(&partition);
        }
        true
    }
}

impl<'a> Delivery<'a> {
    fn plan(topic: &'a str, records: &'a [Record], leaders: &[i32], give_up_at: Instant) -> Self {
        let now_ms = epoch_ms(SystemTime::now());
        let count = leaders.len() as i32;
        // Records without a key stay together and in order, in a partition that the clock draws.
        let drawn = partition_of_key(&now_ms.to_be_bytes(), count);
        let mut from_drawn = (drawn..count).chain(0..drawn);
        let any = from_drawn
            .find(|one| leaders[*one as usize] >= 0)
            .unwrap_or(drawn);
        let mut fates = vec![None; records.len()];
        let mut queues: BTreeMap<i32, Queue> = BTreeMap::new();
        for (place, record) in records.iter().enumerate() {
            let partition = match (record.partition, &record.key) {
                (named @ 0.., _) => named,
                (_, Some(key)) => partition_of_key(key, count),
                (_, None) => any,
            };
            if partition >= count {
                let fault = Fault::no_partition(topic, partition, leaders.len());
                fates[place] = Some(Fate::Refused(Arc::new(fault)));
                continue;
            }
            let queue = queues.entry(partition).or_default();
            queue.last_size_bytes += record.size_bytes();
            match queue.batches.back_mut() {
                Some(last) if queue.last_size_bytes <= BATCH_SIZE_BYTES => last.push(place),
                _ => {
                    queue.batches.push_back(vec![place]);
                    queue.last_size_bytes = record.size_bytes();
                }
            }
        }
        Delivery {
            topic,
            records,
            now_ms,
            give_up_at,
            queues,
            fates,
        }
    }
}

fn is_among(fault: &Fault, codes: &[ErrorCode]) -> bool {
    fault.code.is_some_and(|code| codes.contains(&code))
}

/// The base offset of the partition's batch.
fn verdict(answer: &Outcome<api::ProduceResponse>, topic: &str, partition: i32) -> Outcome<i64> {
    let topics = &answer.as_ref().map_err(Fault::clone)?.responses;
    let mut answered = topics.iter().flat_map(|topic| &topic.partition_responses);
    let (code, message) = match answered.find(|one| one.index == partition) {
        Some(one) if one.error_code == 0 => return Ok(one.base_offset),
        Some(one) => {
            let of_record = one.record_errors.first();
            let of_record = of_record.and_then(|named| named.batch_index_error_message.as_ref());
            (
                one.error_code,
                said(of_record.or(one.error_message.as_ref())),
            )
        }
        None => (
            ErrorCode::NETWORK_EXCEPTION.0,
            Some("the answer leaves it out"),
        ),
    };
    let doing = format!("producing to \"{topic}\" partition {partition}");
    Err(Fault::broker(&doing, code, message))
}

pub fn built(batch: &BatchBuilder) -> Outcome<Bytes> {
    let batch = batch.build().map_err(|error| {
        Fault::new("E1306", Exit::Failed, "a batch cannot be built").why(error.to_string())
    })?;
    Ok(batch.freeze())
}

/// After `i32::MAX` comes 0.
pub fn sequence_after(sequence: i32, records: usize) -> i32 {
    ((i64::from(sequence) + records as i64) % (1 << 31)) as i32
}

/// Tries again while a broker is out of reach or not ready.
fn patiently<T>(give_up_at: Instant, mut attempt: impl FnMut() -> Outcome<T>) -> Outcome<T> {
    loop {
        match attempt() {
            Err(fault) if fault.exit == Exit::Unreachable && Instant::now() < give_up_at => {
                std::thread::sleep(RETRY_BACKOFF);
            }
            outcome => return outcome,
        }
    }
}

impl Cluster {
    /// Appends keys and values as one batch, if the log of an Ottla broker ends at `expected_end`.
    /// `false`: it ends elsewhere, and nothing was stored. After an error they may be stored.
    pub fn append_at(
        &mut self,
        topic: &str,
        partition: i32,
        expected_end: i64,
        records: &[(Bytes, Option<Bytes>)],
    ) -> Outcome<bool> {
        let told = self.metadata(Some(&[topic.to_owned()]), false)?;
        let mut told = told.topics.iter().flat_map(|topic| &topic.partitions);
        let Some(led) = told.find(|one| one.partition_index == partition && one.leader_id.0 >= 0)
        else {
            return Err(Fault::broker(
                "producing",
                ErrorCode::LEADER_NOT_AVAILABLE.0,
                None,
            ));
        };
        let (mut batch, now_ms) = (BatchBuilder::new(), epoch_ms(SystemTime::now()));
        for (key, value) in records {
            batch.append(now_ms, Some(key), value.as_deref(), &[]);
        }
        let one = PartitionProduceData::default().with_index(partition);
        let data = TopicProduceData::default()
            .with_name(topic_name(topic))
            .with_partition_data(vec![one.with_records(Some(built(&batch)?))]);
        let condition = Bytes::copy_from_slice(&expected_end.to_be_bytes());
        let request = api::ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(self.timeout_ms() / 2)
            .with_topic_data(vec![data])
            .with_unknown_tagged_field(EXPECTED_END_TAG as i32, condition);
        let answer = self.on_broker(led.leader_id.0, PRODUCE_VERSION_MAX, |_version| request);
        match verdict(&answer, topic, partition) {
            Err(fault) if fault.code == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => Ok(false),
            stored => stored.map(|_| true),
        }
    }

    /// A broker that has just started may have none to give yet.
    pub fn new_producer_id(&mut self) -> Outcome<(ProducerId, i16)> {
        patiently(Instant::now() + self.timeout(), || {
            let response = self.any(|_version| {
                api::InitProducerIdRequest::default()
                    .with_transactional_id(None)
                    .with_transaction_timeout_ms(TRANSACTION_MS)
            })?;
            match response.error_code {
                0 => Ok((ProducerId(response.producer_id.0), response.producer_epoch)),
                code => Err(Fault::broker("asking for a producer id", code, None)),
            }
        })
    }
}
