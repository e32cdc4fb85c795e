//! Appends records to a cluster that has no mirrors, such as Apache Kafka, with the requests of an
//! idempotent producer.
//!
//! Such a cluster chooses the offsets, so the caller gets each one and can check it. Unlike
//! [`crate::producer::Producer`], this writer never skips a record that the broker rejects, because
//! that would move all later records.

mod ends;
mod gaps;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_protocol::batch::{BatchBuilder, Compression};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::types::ProducerId;

pub use ends::{End, log_ends};
pub use gaps::{GapFiller, may_write_markers};

use crate::cluster::offsets::{At, Leaders, by_leader, by_topic};
use crate::cluster::{Cluster, error_text};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::producer::{BATCH_SIZE_BYTES, PRODUCE_VERSION_MAX, built, can_resend, sequence_after};
use crate::record::Record;
use crate::retry::Backoff;

/// The size of all batches of one call. Only a single batch may exceed it.
const BYTES_PER_CALL: usize = 16 << 20;
/// A failure is retried for this many times the client's timeout, which outlasts an election.
const RETRY_TIMEOUT_FACTOR: u32 = 3;

/// A batch that the broker has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    pub base_offset: i64,
    pub records: usize,
}

/// After an error the writer must not be used again: a batch may or may not have been stored.
pub struct PlainWriter {
    /// The codec for each topic. Batches of other topics are not compressed.
    pub compressions: BTreeMap<String, Compression>,
    id: (ProducerId, i16),
    transactional_id: Option<api::TransactionalId>,
    sequences: BTreeMap<At, i32>,
    leaders: Leaders,
    /// The batch sizes of the topics that have rejected a larger batch.
    batch_bytes: BTreeMap<String, usize>,
}

struct Batch {
    bytes: Bytes,
    records: usize,
    uncompressed_bytes: usize,
}

impl PlainWriter {
    pub fn start(cluster: &mut Cluster) -> Outcome<PlainWriter> {
        Ok(PlainWriter::with_id(cluster.new_producer_id()?, None))
    }

    fn with_id(id: (ProducerId, i16), transactional_id: Option<api::TransactionalId>) -> Self {
        PlainWriter {
            compressions: BTreeMap::new(),
            id,
            transactional_id,
            sequences: BTreeMap::new(),
            leaders: Leaders::new(),
            batch_bytes: BTreeMap::new(),
        }
    }

    /// Appends all records in order. Returns their offsets.
    pub fn append(
        &mut self,
        cluster: &mut Cluster,
        records: &BTreeMap<At, &[Record]>,
    ) -> Outcome<BTreeMap<At, Vec<i64>>> {
        let mut left = records.clone();
        let mut offsets = BTreeMap::<At, Vec<i64>>::new();
        loop {
            left.retain(|_, records| !records.is_empty());
            if left.is_empty() {
                return Ok(offsets);
            }
            for (at, batch) in self.append_first_batches(cluster, &left)? {
                left.entry(at.clone())
                    .and_modify(|records| *records = &records[batch.records..]);
                let all = (batch.base_offset..).take(batch.records);
                offsets.entry(at).or_default().extend(all);
            }
        }
    }

    /// Appends at most one batch to each partition, made of its first records. The caller repeats
    /// the call for the other records and partitions.
    pub fn append_first_batches(
        &mut self,
        cluster: &mut Cluster,
        records: &BTreeMap<At, &[Record]>,
    ) -> Outcome<BTreeMap<At, Appended>> {
        let mut batches = BTreeMap::new();
        let mut size_bytes = 0;
        for (at, records) in records.iter().filter(|(_, it)| !it.is_empty()) {
            if size_bytes < BYTES_PER_CALL {
                let batch = self.first_batch(at, records)?;
                size_bytes += batch.bytes.len();
                batches.insert(at.clone(), batch);
            }
        }
        let mut appended = BTreeMap::new();
        let mut backoff = Backoff::within(cluster.timeout() * RETRY_TIMEOUT_FACTOR);
        loop {
            let mut failure = None;
            for (at, answer) in self.send(cluster, &batches) {
                match answer {
                    Ok(base_offset) => {
                        let records = batches[&at].records;
                        let sequence = self.sequences.entry(at.clone()).or_default();
                        *sequence = sequence_after(*sequence, records);
                        let batch = Appended {
                            base_offset,
                            records,
                        };
                        appended.insert(at.clone(), batch);
                    }
                    Err(error) if can_resend(&error) => {
                        failure = Some(error);
                        continue;
                    }
                    Err(error)
                        if is_too_large(&error)
                            && self.shrink(&at, records[&at], &batches[&at]) => {}
                    Err(error) => return Err(cluster.lacking(error, "WRITE", &at.0)),
                }
                batches.remove(&at);
            }
            match failure {
                None => return Ok(appended),
                Some(error) if !backoff.wait() => return Err(error),
                Some(_) => self.leaders.clear(),
            }
        }
    }

    fn first_batch(&self, at: &At, records: &[Record]) -> Outcome<Batch> {
        let limit = self.batch_bytes.get(&at.0).unwrap_or(&BATCH_SIZE_BYTES);
        let sequence = self.sequences.get(at).copied().unwrap_or(0);
        let mut builder = BatchBuilder::new()
            .compression(self.compressions.get(&at.0).copied().unwrap_or_default())
            .producer(self.id.0, self.id.1, sequence)
            .transactional(self.transactional_id.is_some());
        let now_ms = ottla_platform::wall_ms();
        let (mut count, mut size_bytes) = (0, 0);
        for record in records {
            if count > 0 && size_bytes + record.size_bytes() > *limit {
                break;
            }
            record.append_to(&mut builder, now_ms);
            count += 1;
            size_bytes += record.size_bytes();
        }
        Ok(Batch {
            bytes: built(&builder)?,
            records: count,
            uncompressed_bytes: size_bytes,
        })
    }

    /// Makes the topic's next batch smaller than `rejected`. Returns false if that is impossible.
    fn shrink(&mut self, at: &At, records: &[Record], rejected: &Batch) -> bool {
        if rejected.records > 1 {
            self.batch_bytes
                .insert(at.0.clone(), rejected.uncompressed_bytes / 2);
            return true;
        }
        // The record's first producer has used the codec with which it fits, or none.
        for codec in Compression::ALL {
            self.compressions.insert(at.0.clone(), codec);
            let again = self.first_batch(at, &records[..1]);
            if again.is_ok_and(|it| it.bytes.len() < rejected.bytes.len()) {
                return true;
            }
        }
        false
    }

    /// Makes one attempt for each batch. Returns its base offset or its error.
    fn send(
        &mut self,
        cluster: &mut Cluster,
        batches: &BTreeMap<At, Batch>,
    ) -> BTreeMap<At, Outcome<i64>> {
        refresh(cluster, &mut self.leaders, batches.keys());
        let no_leader = |at| Err(Error::leader_not_available(&producing_to(at)));
        let mut answers = BTreeMap::from_iter(batches.keys().map(|at| (at.clone(), no_leader(at))));
        for (leader, some) in by_leader(&self.leaders, batches.iter()) {
            if leader < 0 {
                continue;
            }
            let topics = by_topic(some.iter().copied(), |index, batch| {
                PartitionProduceData::default()
                    .with_index(index)
                    .with_records(Some(batch.bytes.clone()))
            });
            let topics = topics.map(|(name, partitions)| {
                TopicProduceData::default()
                    .with_name(name)
                    .with_partition_data(partitions)
            });
            let request = api::ProduceRequest::default()
                .with_acks(-1)
                .with_transactional_id(self.transactional_id.clone())
                .with_timeout_ms(cluster.timeout_ms() / 2)
                .with_topic_data(topics.collect());
            match cluster.on_broker(leader, PRODUCE_VERSION_MAX, |_version| request) {
                Ok(response) => note_answers(&response, &mut answers),
                Err(error) => {
                    answers.extend(some.iter().map(|one| (one.0.clone(), Err(error.clone()))));
                }
            }
        }
        answers
    }
}

fn note_answers(response: &api::ProduceResponse, answers: &mut BTreeMap<At, Outcome<i64>>) {
    for topic in &response.responses {
        for one in &topic.partition_responses {
            let at = (topic.name.0.to_string(), one.index);
            let message = error_text(one.error_message.as_ref());
            let answer = match one.error_code {
                0 => Ok(one.base_offset),
                code => Err(Error::broker(&producing_to(&at), code, message)),
            };
            answers.entry(at).and_modify(|known| *known = answer);
        }
    }
}

/// Looks up the leaders that are not known. After a failure they are still missing.
fn refresh<'a>(cluster: &mut Cluster, leaders: &mut Leaders, needed: impl Iterator<Item = &'a At>) {
    let missing = needed.filter(|at| !leaders.contains_key(*at));
    let topics = BTreeSet::from_iter(missing.map(|at| at.0.clone()));
    leaders.extend(cluster.leaders(&topics).unwrap_or_default());
}

fn is_too_large(error: &Error) -> bool {
    matches!(
        error.code,
        Some(ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE)
    )
}

fn producing_to((topic, partition): &At) -> String {
    format!("producing to \"{topic}\" partition {partition}")
}

/// Returns the error for a log that this writer has left at `expected`, and that ends at `found`.
pub fn other_writer((topic, partition): &At, expected: i64, found: i64) -> Error {
    let what = format!("another producer has written to \"{topic}\" partition {partition}");
    Error::new(Reason::LogMoved, ErrorKind::Conflict, what).why(format!(
        "the log should have ended at offset {expected}, but ended at {found}"
    ))
}
