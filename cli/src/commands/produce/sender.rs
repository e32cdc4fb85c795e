//! Buffers a command's input records per partition, sends them with the producer, and reports the
//! line number of each record that could not be produced.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::{Error, Reason};
use ottla_client::producer::{
    BATCH_SIZE_BYTES, DeliveryListener, DeliveryResult, Producer, ProducerConfig, can_resend,
};
use ottla_client::record::{OVERHEAD_BYTES, Record};
use ottla_protocol::error::ErrorCode;
use rand::RngExt;
use rand::rngs::StdRng;

use super::tally::Tally;
use super::{Acks, Codec, Partitioner};
use crate::fault::Outcome;
use crate::output::notice;

pub(super) const BATCH_HEADER_BYTES: usize = 61;
const INIT_PRODUCER_ID: i16 = 22;
/// The transaction timeout: the maximum that brokers allow by default.
pub(in crate::commands) const TRANSACTION_MS: i32 = 900_000;
/// Errors that mean that the partition is currently unavailable, because its leader or its disk is
/// offline, and that the batch was not written.
const UNAVAILABLE_ERRORS: [ErrorCode; 4] = [
    ErrorCode::LEADER_NOT_AVAILABLE,
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::KAFKA_STORAGE_ERROR,
];

pub(in crate::commands) struct SenderOptions {
    pub(in crate::commands) topic: String,
    pub(in crate::commands) codec: Codec,
    pub(in crate::commands) acks: Acks,
    pub(in crate::commands) partitioner: Partitioner,
    pub(in crate::commands) create_missing: bool,
    /// If set, all records belong to a transaction with this id, until [`Sender::end_transaction`].
    pub(in crate::commands) transactional_id: Option<String>,
}

impl SenderOptions {
    /// Returns the default options: no compression, acks=all, and the topic must exist.
    pub(in crate::commands) fn to(topic: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            codec: Codec::None,
            acks: Acks::All,
            partitioner: Partitioner::Murmur2,
            create_missing: false,
            transactional_id: None,
        }
    }
}

/// Statistics of the records written to one partition.
#[derive(Debug, Default, Clone, Copy)]
pub(in crate::commands) struct Written {
    pub(in crate::commands) records: u64,
    /// `None` with acks=0, which gets no response.
    pub(in crate::commands) last_offset: Option<i64>,
}

#[derive(Default)]
struct Pending {
    records: Vec<Record>,
    /// The line number of each record.
    lines: Vec<u64>,
    size_bytes: usize,
}

pub(in crate::commands) struct Sender {
    producer: Producer,
    topic: String,
    partition_count: i32,
    partitioner: Partitioner,
    /// The batch size: a partition's buffered records are sent when they reach this many bytes.
    batch_size_bytes: usize,
    /// The size of the largest batch that the topic accepts.
    pub(super) limit_bytes: usize,
    pending: BTreeMap<i32, Pending>,
    /// The partition that receives records without a key, until its batch is sent.
    sticky_partition: i32,
    /// Partitions that stayed unavailable until the timeout. They are not waited for again.
    unavailable: BTreeSet<i32>,
    /// Whether the last send found its partition unavailable. Records that may go to any partition
    /// then get one attempt on each, because all partitions of the topic may be unavailable.
    is_rerouting: bool,
    written: BTreeMap<i32, Written>,
    /// The total size of the keys, values and headers sent.
    payload_bytes: u64,
    pub(in crate::commands) tally: Tally,
}

impl Sender {
    pub(in crate::commands) fn start(
        cluster: Cluster,
        options: SenderOptions,
        tally: Tally,
    ) -> Outcome<Self> {
        let topic = options.topic;
        let mut producer = Producer::new(cluster);
        producer.config = ProducerConfig {
            compression: options.codec.into(),
            acks: match options.acks {
                Acks::None => 0,
                Acks::Leader => 1,
                Acks::All => -1,
            },
            creates_topics: options.create_missing,
            delivery_timeout: producer.cluster.timeout() * 3,
            request_timeout_ms: producer.cluster.timeout_ms(),
            expires_metadata: false,
            // The command ends at the first batch whose result is unknown.
            renews_id: false,
            always_splits: true,
        };
        let partition_count = find_topic(&mut producer, &topic)?;
        let limit_bytes = producer.limit_batches_to(&topic).unwrap_or(usize::MAX);
        if let Some(id) = &options.transactional_id {
            let started = producer.init_transactions(id, TRANSACTION_MS);
            started.map_err(|error| producer.cluster.lacking(error, "WRITE", id))?;
        } else if options.acks == Acks::All && producer.cluster.serves(INIT_PRODUCER_ID) {
            // A user who may write to no topic gets no producer id.
            producer.init_id().map_err(|mut error| {
                if error.code == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) {
                    error.code = Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
                }
                producer.cluster.lacking(error, "WRITE", &topic)
            })?;
        }
        Ok(Self {
            producer,
            topic,
            partition_count,
            partitioner: options.partitioner,
            batch_size_bytes: limit_bytes
                .saturating_sub(BATCH_HEADER_BYTES)
                .min(BATCH_SIZE_BYTES),
            limit_bytes,
            pending: BTreeMap::new(),
            sticky_partition: rand::make_rng::<StdRng>().random_range(0..partition_count),
            unavailable: BTreeSet::new(),
            is_rerouting: false,
            written: BTreeMap::new(),
            payload_bytes: 0,
            tally,
        })
    }

    /// Commits or aborts the current transaction, after adding the given group offsets to it.
    pub(in crate::commands) fn end_transaction(
        &mut self,
        commit: bool,
        offsets: Option<(&str, &BTreeMap<At, i64>)>,
    ) -> Outcome {
        if let Some((group, offsets)) = offsets {
            let plain = |(at, offset): (&At, &i64)| (at.clone(), (*offset, String::new()));
            let offsets = offsets.iter().map(plain).collect();
            self.producer.send_offsets_to_transaction(group, &offsets)?;
        }
        Ok(self.producer.end_transaction(commit)?)
    }

    pub(super) fn cluster(&mut self) -> &mut Cluster {
        &mut self.producer.cluster
    }

    pub(in crate::commands) fn topic(&self) -> &str {
        &self.topic
    }

    pub(in crate::commands) fn written(&self) -> impl Iterator<Item = (i32, Written)> + '_ {
        self.written
            .iter()
            .map(|(partition, written)| (*partition, *written))
    }

    pub(in crate::commands) fn partition_count(&self) -> i32 {
        self.partition_count
    }

    /// Returns the number of records written.
    pub(in crate::commands) fn produced(&self) -> u64 {
        self.written.values().map(|written| written.records).sum()
    }

    /// Whether the input contained no lines at all.
    pub(in crate::commands) fn is_untouched(&self) -> bool {
        self.written.is_empty() && self.pending.is_empty() && self.tally.is_empty()
    }

    /// Returns the number of the first line that is still pending after a failed send.
    pub(in crate::commands) fn first_unconfirmed(&self) -> Option<u64> {
        let waiting = self.pending.values().flat_map(|pending| &pending.lines);
        waiting.min().copied()
    }

    /// Fails if the topic does not have this partition.
    pub(in crate::commands) fn check_partition(&self, partition: i32) -> Result<(), String> {
        if partition < self.partition_count {
            return Ok(());
        }
        let topic = &self.topic;
        let count = self.partition_count;
        Err(format!(
            "topic \"{topic}\" has no partition {partition}: it has {count}, numbered from 0"
        ))
    }

    /// Buffers the record from line `number`, and sends its batch when that is full.
    pub(in crate::commands) fn add(&mut self, number: u64, record: Record) -> Outcome {
        let partition = match (record.partition, &record.key) {
            (partition, _) if partition >= 0 => partition,
            (_, Some(key)) => self.partitioner.partition_of(key, self.partition_count),
            (_, None) => self.sticky_partition,
        };
        if let Err(why) = self.check_partition(partition) {
            self.tally.refuse(number, &why);
            return Ok(());
        }
        let batch_size_bytes = self.batch_size_bytes;
        let size_bytes = record.size_bytes();
        let waiting = self.pending.get(&partition);
        if waiting.is_some_and(|waiting| waiting.size_bytes + size_bytes > batch_size_bytes) {
            self.send(partition)?;
        }
        let pending = self.pending.entry(partition).or_default();
        pending.push(number, record);
        if pending.size_bytes >= batch_size_bytes {
            self.send(partition)?;
        }
        Ok(())
    }

    pub(in crate::commands) fn flush(&mut self) -> Outcome {
        while let Some(partition) = self.pending.keys().next().copied() {
            self.send(partition)?;
        }
        Ok(())
    }

    fn send(&mut self, partition: i32) -> Outcome {
        let Some(pending) = self.pending.remove(&partition) else {
            return Ok(());
        };
        let payload_bytes = pending.size_bytes - OVERHEAD_BYTES * pending.records.len();
        let is_rerouted = self.is_rerouting && pending.records.iter().all(is_movable);
        let mut attempts = Attempts {
            tally: &mut self.tally,
            lines: &pending.lines,
            has_waited: is_rerouted || self.unavailable.contains(&partition),
            rejected: BTreeSet::new(),
            may_be_written: false,
            is_announced: false,
            last_error: None,
        };
        let sent = self.producer.send_to(
            &self.topic,
            Some(partition),
            &pending.records,
            &mut attempts,
        );
        let Attempts {
            rejected,
            may_be_written,
            last_error,
            ..
        } = attempts;
        let delivery_results = match sent {
            Ok(delivery_results) => delivery_results,
            Err(error) => {
                self.pending.insert(partition, pending);
                return Err(error.into());
            }
        };
        let mut unsent = Pending::default();
        for (index, (record, delivery_result)) in pending
            .records
            .into_iter()
            .zip(delivery_results)
            .enumerate()
        {
            match delivery_result {
                DeliveryResult::Stored { offset, .. } => self.count(partition, offset),
                _ if rejected.contains(&index) => {}
                _ => unsent.push(pending.lines[index], record),
            }
        }
        let mut movable = Vec::new();
        match last_error.filter(|_| !unsent.records.is_empty()) {
            None => {
                self.unavailable.remove(&partition);
                self.is_rerouting = false;
            }
            Some(error) if may_be_written => {
                self.pending.insert(partition, unsent);
                if error.code == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) {
                    return Err(self
                        .producer
                        .cluster
                        .lacking(error, "WRITE", &self.topic)
                        .into());
                }
                return Err(error.into());
            }
            Some(error) => {
                self.unavailable.insert(partition);
                self.is_rerouting = true;
                movable = self.reroute(unsent, &error.why.unwrap_or(error.what));
            }
        }
        if partition == self.sticky_partition {
            let next = (1..self.partition_count).map(|step| partition + step);
            let mut next = next.map(|next| next % self.partition_count);
            let next = next.find(|next| !self.unavailable.contains(next));
            self.sticky_partition = next.unwrap_or(partition);
        }
        self.payload_bytes += payload_bytes as u64;
        self.tally.progress(self.produced(), self.payload_bytes);
        movable
            .into_iter()
            .try_for_each(|(number, record)| self.add(number, record))
    }

    /// Returns those records of an unavailable partition that may go to any other one, and reports
    /// the rest as not produced.
    fn reroute(&mut self, unsent: Pending, why: &str) -> Vec<(u64, Record)> {
        let is_any_left = (0..self.partition_count).any(|one| !self.unavailable.contains(&one));
        let mut movable = Vec::new();
        for (number, record) in unsent.lines.into_iter().zip(unsent.records) {
            if is_any_left && is_movable(&record) {
                movable.push((number, record));
            } else {
                self.tally.refuse(number, why);
            }
        }
        movable
    }

    fn count(&mut self, partition: i32, offset: i64) {
        let written = self.written.entry(partition).or_default();
        if let Some(last) = written.last_offset.filter(|last| offset <= *last) {
            self.tally.lost(partition, offset, last);
        }
        written.records += 1;
        written.last_offset = (offset >= 0).then_some(offset);
    }
}

/// Whether the record may go to any partition.
fn is_movable(record: &Record) -> bool {
    record.key.is_none() && record.partition < 0
}

impl Pending {
    fn push(&mut self, line: u64, record: Record) {
        self.size_bytes += record.size_bytes();
        self.lines.push(line);
        self.records.push(record);
    }
}

/// Observes the producer's attempts to send the pending records of one partition.
struct Attempts<'a> {
    tally: &'a mut Tally,
    lines: &'a [u64],
    /// An earlier send has waited until its timeout, so an unavailable partition is not retried.
    has_waited: bool,
    rejected: BTreeSet<usize>,
    /// The records may have been written: an attempt failed with an error other than
    /// `UNAVAILABLE_ERRORS` or a missing leader.
    may_be_written: bool,
    is_announced: bool,
    last_error: Option<Error>,
}

impl DeliveryListener for Attempts<'_> {
    fn on_rejected(&mut self, index: usize, why: &str) {
        self.rejected.insert(index);
        self.tally.refuse(self.lines[index], why);
    }

    fn on_failure(&mut self, error: &Error) -> bool {
        let is_partition_unavailable = error.reason == Reason::NoLeader
            || error
                .code
                .is_some_and(|code| UNAVAILABLE_ERRORS.contains(&code));
        self.may_be_written |= !is_partition_unavailable;
        self.last_error = Some(error.clone());
        let retries = can_resend(error) && (self.may_be_written || !self.has_waited);
        let lasting_cause = match error.code {
            Some(ErrorCode::NOT_ENOUGH_REPLICAS) => error.why.as_ref().or(Some(&error.what)),
            _ => error.is_unavailable().then_some(&error.what),
        };
        if let Some(cause) = lasting_cause.filter(|_| retries && !self.is_announced) {
            self.tally.clear();
            notice!("{cause}; trying again");
            self.is_announced = true;
        }
        retries
    }
}

/// Returns the topic's number of partitions. If the topic has to be auto-created, prints a notice,
/// because its name may be a typo.
fn find_topic(producer: &mut Producer, name: &str) -> Outcome<i32> {
    let is_missing = |error: &Error| error.reason == Reason::UnknownTopicOrPartition;
    let suggestion = |error: &Error| {
        error
            .hint
            .clone()
            .filter(|hint| hint.starts_with("did you mean"))
    };
    let missing = producer
        .cluster
        .existing_topics(&[name.to_owned()])
        .err()
        .filter(is_missing);
    // The topic was reported as missing, so the user has DESCRIBE permission on it.
    let operation = if missing.is_some() { "CREATE" } else { "WRITE" };
    let partition_count = producer.wait_for_leaders(name).map_err(|error| {
        if is_missing(&error) && suggestion(&error).is_none() {
            return error.hint(format!("`ottla topic create {name}` creates it"));
        }
        producer.cluster.lacking(error, operation, name)
    })?;
    if let Some(error) = missing {
        let meant = suggestion(&error).map_or_else(String::new, |hint| format!("; {hint}"));
        notice!("topic \"{name}\" is new{meant}");
    }
    Ok(partition_count)
}
