//! The idempotent producer. It sends many records at once, and returns a delivery result for each.
//!
//! In each iteration it sends one batch for every partition, in a single request per leader, so
//! that the batches share one fsync on the broker. After a retriable error, a batch is resent with
//! the same sequence number. A batch that is rejected because of invalid records is resent without
//! them.

mod delivery;
mod limit;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_protocol::batch::{BatchBuilder, Compression};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::private_tags::{EXPECTED_END_TAG, SEEN_RECORDS_TAG};
use ottla_protocol::types::ProducerId;
use ottla_state::{Seen, query};

pub use delivery::{BATCH_SIZE_BYTES, DeliveryListener, DeliveryResult, can_resend};

use crate::cluster::offsets::At;
use crate::cluster::transactions::Transactions;
use crate::cluster::{Cluster, accepted, name_of, topic_name};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::record::Record;
use crate::retry::Backoff;
use delivery::Delivery;
use limit::BatchLimit;
use verdict::BatchResult;

/// The highest Produce version used. It identifies topics by name, because this client does not
/// track topic ids.
pub(crate) const PRODUCE_VERSION_MAX: i16 = 11;
/// The default time limit of a send. It exceeds the timeout of one attempt, so that there is time
/// to retry after a leader has stopped responding.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long leaders are cached. New partitions of a topic are used after this time.
const METADATA_MAX_AGE: Duration = Duration::from_secs(1);
/// Idle connections are reopened after this time. Brokers close them, and the result of a batch
/// sent on a closed connection is unknown.
const CONNECTIONS_MAX_IDLE: Duration = Duration::from_secs(10);
/// Bounds the sequence number map as topics are created and deleted. Above this size, the producer
/// gets a new id and starts with an empty map.
const SEQUENCES_MAX: usize = 20_000;
const TRANSACTION_MS: i32 = 60_000;

pub struct ProducerConfig {
    pub compression: Compression,
    /// 0, 1, or -1 for all in-sync replicas.
    pub acks: i16,
    /// Whether a missing topic is auto-created, if the cluster allows that.
    pub creates_topics: bool,
    /// The time for all attempts of one send together.
    pub delivery_timeout: Duration,
    /// The timeout in Produce requests: how long the leader may wait for replication.
    pub request_timeout_ms: i32,
    /// If true, the cached leaders are refreshed every second; otherwise only after an error.
    pub expires_metadata: bool,
    /// Whether the producer requests a producer id automatically, and a new one after it has
    /// abandoned a batch. Otherwise it is idempotent only after [`Producer::init_id`] or in a
    /// transaction.
    pub renews_id: bool,
    /// Whether a rejected batch is split even after the timeout, or after an attempt whose result
    /// is unknown.
    pub always_splits: bool,
}

pub struct Producer {
    pub config: ProducerConfig,
    pub cluster: Cluster,
    /// If set, a leader refuses a batch with OFFSET_OUT_OF_RANGE when one of its keys has other
    /// records than these, which are given by partition. It needs feature level 2.
    pub seen: Option<Vec<Seen>>,
    id: Option<(ProducerId, i16)>,
    /// A batch was abandoned, so the broker could mistake the next batch with its sequence number
    /// for a duplicate.
    needs_new_id: bool,
    transaction: Option<Transactions>,
    sequences: BTreeMap<At, i32>,
    /// The leader of each partition by topic, or -1 if there is none.
    leaders: BTreeMap<String, Arc<[i32]>>,
    leaders_since: Instant,
    last_send: Instant,
    batch_limit: Option<BatchLimit>,
}

impl Producer {
    pub fn new(cluster: Cluster) -> Producer {
        Producer {
            config: ProducerConfig {
                compression: Compression::None,
                acks: -1,
                creates_topics: true,
                delivery_timeout: DELIVERY_TIMEOUT,
                request_timeout_ms: cluster.timeout_ms() / 2,
                expires_metadata: true,
                renews_id: true,
                always_splits: false,
            },
            cluster,
            seen: None,
            id: None,
            needs_new_id: true,
            transaction: None,
            sequences: BTreeMap::new(),
            leaders: BTreeMap::new(),
            leaders_since: ottla_platform::now(),
            last_send: ottla_platform::now(),
            batch_limit: None,
        }
    }

    /// Creates a producer that sends all records in one transaction. The transaction is aborted
    /// unless it ends within `timeout_ms`.
    pub fn transactional(cluster: Cluster, id: &str, timeout_ms: i32) -> Outcome<Producer> {
        let mut producer = Producer::new(cluster);
        producer.init_transactions(id, timeout_ms)?;
        Ok(producer)
    }

    /// Gets a new producer id, with which all sequence numbers begin at 0.
    pub fn init_id(&mut self) -> Outcome {
        self.id = Some(self.cluster.new_producer_id()?);
        self.sequences.clear();
        self.needs_new_id = false;
        Ok(())
    }

    /// Makes the producer transactional. It must not have sent anything yet.
    pub fn init_transactions(&mut self, id: &str, timeout_ms: i32) -> Outcome {
        let transaction = Transactions::start(&mut self.cluster, id, timeout_ms)?;
        self.id = Some((transaction.producer_id, transaction.epoch));
        self.transaction = Some(transaction);
        self.config.renews_id = false;
        Ok(())
    }

    pub fn send_offsets_to_transaction(
        &mut self,
        group: &str,
        offsets: &BTreeMap<At, (i64, String)>,
    ) -> Outcome {
        match &mut self.transaction {
            Some(open) => open.commit_offsets(&mut self.cluster, group, offsets),
            None => Ok(()),
        }
    }

    /// Commits or aborts the current transaction. The next send begins another transaction.
    pub fn end_transaction(&mut self, commit: bool) -> Outcome {
        match &mut self.transaction {
            Some(open) => open.end(&mut self.cluster, commit),
            None => Ok(()),
        }
    }

    /// Sends the records in one transaction, so that read_committed consumers see all of them or
    /// none. An error means that none were committed.
    pub fn transact(
        cluster: Cluster,
        id: &str,
        topic: &str,
        records: &[Record],
    ) -> Outcome<Vec<DeliveryResult>> {
        let mut producer = Producer::transactional(cluster, id, TRANSACTION_MS)?;
        let sent = producer.send(topic, records).and_then(|delivery_results| {
            for delivery_result in &delivery_results {
                if let DeliveryResult::Refused(fault) | DeliveryResult::Unknown(fault) =
                    delivery_result
                {
                    return Err(Error::clone(fault));
                }
            }
            Ok(delivery_results)
        });
        match (producer.end_transaction(sent.is_ok()), sent) {
            // If the abort fails, the transaction is aborted by its timeout or by the next producer
            // with this id.
            (_, Err(fault)) => Err(fault),
            (Ok(()), delivery_results) => delivery_results,
            (Err(fault), _) if fault.kind == ErrorKind::Conflict => Err(fault),
            (Err(fault), _) => Ok(vec![
                DeliveryResult::Unknown(Arc::new(fault));
                records.len()
            ]),
        }
    }

    /// Sends the records, and returns the delivery result of each. An error means that no record
    /// was sent.
    pub fn send(&mut self, topic: &str, records: &[Record]) -> Outcome<Vec<DeliveryResult>> {
        self.send_to(topic, None, records, &mut ())
    }

    /// Like [`Producer::send`], with a listener. All records go to `partition`, if one is given.
    pub fn send_to(
        &mut self,
        topic: &str,
        partition: Option<i32>,
        records: &[Record],
        listener: &mut dyn DeliveryListener,
    ) -> Outcome<Vec<DeliveryResult>> {
        let mut backoff = Backoff::within(self.config.delivery_timeout);
        let last_send = std::mem::replace(&mut self.last_send, ottla_platform::now());
        if ottla_platform::elapsed(last_send) > CONNECTIONS_MAX_IDLE {
            self.cluster.close_connections();
        }
        let mut leaders = backoff
            .clone()
            .retry(Error::is_unavailable, || self.leaders_of(topic))?;
        if self.config.renews_id && (self.needs_new_id || self.sequences.len() > SEQUENCES_MAX) {
            backoff
                .clone()
                .retry(Error::is_unavailable, || self.init_id())?;
        }
        let mut delivery = Delivery::plan(topic, partition, records, &leaders, listener);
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
                for (partition, verdict) in self.send_first_batches(leader, &partitions, &delivery)
                {
                    must_wait |=
                        self.settle(&mut delivery, partition, verdict, backoff.is_expired());
                }
            }
            delivery.queues.retain(|_, queue| !queue.batches.is_empty());
            if must_wait {
                backoff.wait();
                self.leaders.clear();
                // A broker that restarts is unreachable for a moment, so the old leaders are kept.
                leaders = self.leaders_of(topic).unwrap_or(leaders);
                if !self.config.expires_metadata {
                    self.leaders.insert(topic.to_owned(), Arc::clone(&leaders));
                }
            }
        }
        Ok(delivery.into_results())
    }

    /// Waits until the topic exists and every partition has a leader. After the timeout, one
    /// leader is enough. Returns the number of partitions.
    pub fn wait_for_leaders(&mut self, topic: &str) -> Outcome<i32> {
        let mut backoff = Backoff::within(self.cluster.timeout());
        let creates = self.config.creates_topics;
        loop {
            let topics = self
                .cluster
                .metadata(Some(&[topic.to_owned()]), creates)?
                .topics;
            let Some(mut found) = topics.into_iter().find(|one| name_of(one) == topic) else {
                return Err(self.cluster.unknown_topic(topic));
            };
            found.partitions.sort_by_key(|one| one.partition_index);
            let leaders: Arc<[i32]> = found.partitions.iter().map(|one| one.leader_id.0).collect();
            let led = leaders.iter().filter(|leader| **leader >= 0).count();
            let is_late = backoff.is_expired();
            let code = match ErrorCode(found.error_code) {
                ErrorCode::NONE if led > 0 && (led == leaders.len() || is_late) => {
                    self.leaders.insert(topic.to_owned(), leaders);
                    return Ok(found.partitions.len() as i32);
                }
                ErrorCode::NONE => ErrorCode::LEADER_NOT_AVAILABLE,
                code => code,
            };
            if code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
                if is_late || !creates || !self.cluster.makes_missing_topics() {
                    return Err(self.cluster.unknown_topic(topic));
                }
            } else if is_late || code != ErrorCode::LEADER_NOT_AVAILABLE {
                return Err(Error::broker(&format!("topic \"{topic}\""), code.0, None));
            }
            backoff.wait();
        }
    }

    /// Fetches the size limits of `topic` and its broker, so that the producer rejects larger
    /// batches without sending them. Returns the limit in bytes, if the cluster reports it.
    pub fn limit_batches_to(&mut self, topic: &str) -> Option<usize> {
        let leader = *self
            .leaders_of(topic)
            .ok()?
            .iter()
            .find(|leader| **leader >= 0)?;
        self.batch_limit = BatchLimit::fetch(&mut self.cluster, topic, leader);
        self.batch_limit.as_ref().map(|limit| limit.size_bytes)
    }

    /// Returns the leaders of a topic. A missing topic is auto-created if the cluster allows that.
    fn leaders_of(&mut self, topic: &str) -> Outcome<Arc<[i32]>> {
        if self.config.expires_metadata
            && ottla_platform::elapsed(self.leaders_since) > METADATA_MAX_AGE
        {
            self.leaders.clear();
            self.leaders_since = ottla_platform::now();
        }
        if let Some(known) = self.leaders.get(topic) {
            return Ok(Arc::clone(known));
        }
        let response = self
            .cluster
            .metadata(Some(&[topic.to_owned()]), self.config.creates_topics)?;
        let mut described = response.topics.into_iter().next().unwrap_or_default();
        let refused = |code: ErrorCode| Error::broker(&format!("topic \"{topic}\""), code.0, None);
        match ErrorCode(described.error_code) {
            _ if described.is_internal => {
                let why = "the topic is internal: only the brokers may write to it";
                return Err(refused(ErrorCode::INVALID_TOPIC_EXCEPTION).why(why));
            }
            ErrorCode::NONE if !described.partitions.is_empty() => {}
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION if !self.cluster.makes_missing_topics() => {
                return Err(self.cluster.unknown_topic(topic));
            }
            ErrorCode::NONE | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
                return Err(refused(ErrorCode::LEADER_NOT_AVAILABLE));
            }
            code => return Err(refused(code)),
        }
        described.partitions.sort_by_key(|one| one.partition_index);
        let leaders: Arc<[i32]> = described
            .partitions
            .iter()
            .map(|one| one.leader_id.0)
            .collect();
        self.leaders.insert(topic.to_owned(), Arc::clone(&leaders));
        Ok(leaders)
    }

    /// Sends the first batch of each of these partitions in one request.
    fn send_first_batches(
        &mut self,
        leader: i32,
        partitions: &[i32],
        delivery: &Delivery<'_>,
    ) -> Vec<(i32, BatchResult)> {
        let topic = delivery.topic;
        let mut verdicts = Vec::new();
        let mut data = TopicProduceData::default().with_name(topic_name(topic));
        for &partition in partitions {
            match self.first_batch(delivery, partition) {
                Err(verdict) => verdicts.push((partition, *verdict)),
                Ok(_) if leader < 0 => {
                    let what = format!("partition {partition} of \"{topic}\" has no leader");
                    let error = Error::new(Reason::NoLeader, ErrorKind::Unavailable, what);
                    verdicts.push((partition, BatchResult::NotSent(error)));
                }
                Ok(batch) => {
                    let one = PartitionProduceData::default().with_index(partition);
                    data.partition_data.push(one.with_records(Some(batch)));
                }
            }
        }
        let sent = Vec::from_iter(data.partition_data.iter().map(|one| one.index));
        if sent.is_empty() {
            return verdicts;
        }
        let mut request = api::ProduceRequest::default()
            .with_acks(self.config.acks)
            .with_transactional_id(self.transaction.as_ref().map(Transactions::wire_id))
            .with_timeout_ms(self.config.request_timeout_ms)
            .with_topic_data(vec![data]);
        if let Some(seen) = &self.seen {
            let of_partition = |index: &i32| Some((*index, seen.get(*index as usize)?));
            let tag = query::encode(
                &BTreeMap::from_iter(sent.iter().filter_map(of_partition)),
                0,
            );
            request = request.with_unknown_tagged_field(SEEN_RECORDS_TAG as i32, tag);
        }
        let connected = self.cluster.connection(leader).map(|_| ());
        let exchanged = connected.map(|()| self.exchange(leader, &request));
        verdicts.extend(sent.into_iter().map(|partition| {
            let verdict = match &exchanged {
                Ok(Ok(Some(response))) => BatchResult::of(response, topic, partition),
                Ok(Ok(None)) => BatchResult::Stored(-1),
                Ok(Err(error)) => BatchResult::Failed(error.clone()),
                Err(error) => BatchResult::NotSent(error.clone()),
            };
            (partition, verdict)
        }));
        verdicts
    }

    /// Sends a Produce request to `leader`. Returns `None` with `acks=0`, which gets no response.
    fn exchange(
        &mut self,
        leader: i32,
        request: &api::ProduceRequest,
    ) -> Outcome<Option<api::ProduceResponse>> {
        self.cluster.on_connection(leader, |connection| {
            let version = connection.version_of::<api::ProduceRequest>(PRODUCE_VERSION_MAX)?;
            if request.acks == 0 {
                return connection.send_oneway(version, request).map(|()| None);
            }
            connection.call(version, request).map(Some)
        })
    }

    fn first_batch(
        &self,
        delivery: &Delivery<'_>,
        partition: i32,
    ) -> Result<Bytes, Box<BatchResult>> {
        let mut batch = BatchBuilder::new().compression(self.config.compression);
        if let Some((id, epoch)) = self.id {
            let sequence = self.sequences.get(&(delivery.topic.to_owned(), partition));
            batch = batch
                .producer(id, epoch, sequence.copied().unwrap_or(0))
                .transactional(self.transaction.is_some());
        }
        for index in &delivery.queues[&partition].batches[0] {
            delivery.records[*index].append_to(&mut batch, delivery.now_ms);
        }
        let batch = built(&batch).map_err(BatchResult::Failed)?;
        match self
            .batch_limit
            .as_ref()
            .and_then(|limit| limit.violation(batch.len()))
        {
            Some(why) => Err(BatchResult::too_large(delivery.topic, partition, why).into()),
            None => Ok(batch),
        }
    }

    /// Handles the result of sending a partition's first batch. Returns whether that batch must be
    /// resent after a delay.
    fn settle(
        &mut self,
        delivery: &mut Delivery<'_>,
        partition: i32,
        verdict: BatchResult,
        is_late: bool,
    ) -> bool {
        let is_safe_to_split = !delivery.queues[&partition].first_may_be_stored && !is_late;
        let was_sent = !matches!(verdict, BatchResult::NotSent(_));
        let mut error = match verdict {
            BatchResult::Stored(base_offset) => {
                let count = delivery.stored(partition, base_offset);
                let at = (delivery.topic.to_owned(), partition);
                let sequence = self.sequences.entry(at).or_default();
                *sequence = sequence_after(*sequence, count);
                return false;
            }
            BatchResult::Rejected(rejection) if is_safe_to_split || self.config.always_splits => {
                delivery.split(partition, &rejection);
                return false;
            }
            BatchResult::Rejected(rejection) => rejection.first_error(),
            BatchResult::NotSent(error) | BatchResult::Failed(error) => error,
        };
        let may_retry = delivery.listener.on_failure(&error) && !is_late;
        if !was_sent {
            // Report LEADER_NOT_AVAILABLE, which is retriable and implies that nothing was
            // appended.
            let has_leader = error.reason != Reason::NoLeader;
            let why = if has_leader {
                &error.what
            } else {
                "the partition has no leader"
            };
            error = Error::broker("producing", ErrorCode::LEADER_NOT_AVAILABLE.0, Some(why));
        }
        let is_retried = delivery.failed(partition, error, may_retry);
        self.needs_new_id |= !is_retried;
        is_retried
    }
}

pub(crate) fn built(batch: &BatchBuilder) -> Outcome<Bytes> {
    let batch = batch.build().map_err(|error| {
        let what = "cannot build a record batch";
        Error::new(Reason::BatchBuildFailed, ErrorKind::Other, what).why(error.to_string())
    })?;
    Ok(batch.freeze())
}

/// Returns the next sequence number, which wraps from `i32::MAX` to 0.
pub(crate) fn sequence_after(sequence: i32, records: usize) -> i32 {
    ((i64::from(sequence) + records as i64) % (1 << 31)) as i32
}

impl Cluster {
    /// Appends keys and values as one batch if the log ends at `expected_end` (Ottla brokers only).
    /// Returns `false`, and stores nothing, if the log ends elsewhere. After an error, the records
    /// may or may not be stored.
    pub fn append_at(
        &mut self,
        topic: &str,
        partition: i32,
        expected_end: i64,
        records: &[(Bytes, Option<Bytes>)],
    ) -> Outcome<bool> {
        let described = self.metadata(Some(&[topic.to_owned()]), false)?;
        let mut described = described.topics.iter().flat_map(|topic| &topic.partitions);
        let Some(led) =
            described.find(|one| one.partition_index == partition && one.leader_id.0 >= 0)
        else {
            return Err(Error::leader_not_available("producing"));
        };
        let mut batch = BatchBuilder::new();
        let now_ms = ottla_platform::wall_ms();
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
        match BatchResult::of(&answer?, topic, partition) {
            BatchResult::Stored(_) => Ok(true),
            BatchResult::Failed(error) if error.code == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => {
                Ok(false)
            }
            BatchResult::Rejected(rejection) => Err(rejection.first_error()),
            BatchResult::NotSent(error) | BatchResult::Failed(error) => Err(error),
        }
    }

    /// Gets a producer id, with retries, because a broker that has just started may not have ids to
    /// allocate yet.
    pub fn new_producer_id(&mut self) -> Outcome<(ProducerId, i16)> {
        Backoff::within(self.timeout()).retry(Error::is_unavailable, || {
            let response = self.any(|_version| {
                api::InitProducerIdRequest::default()
                    .with_transactional_id(None)
                    .with_transaction_timeout_ms(TRANSACTION_MS)
            })?;
            accepted("requesting a producer id", response.error_code, None)?;
            Ok((ProducerId(response.producer_id.0), response.producer_epoch))
        })
    }
}
