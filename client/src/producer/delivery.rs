//! Tracks one call of `Producer::send`: the batches that remain to be sent, and the delivery result
//! of each record.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_state::placement::partition_of_key;

use super::verdict::Rejection;
use crate::error::Error;
use crate::record::Record;

/// The maximum size of a batch: half of a topic's default `max.message.bytes`.
pub const BATCH_SIZE_BYTES: usize = 512 * 1024;
/// The retriable errors that a broker returns before it appends anything.
const BEFORE_APPEND: [ErrorCode; 3] = [
    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode::LEADER_NOT_AVAILABLE,
    ErrorCode::NOT_ENOUGH_REPLICAS,
];

/// The delivery result of a record.
#[derive(Debug, Clone)]
pub enum DeliveryResult {
    /// With `acks=0` the record was only sent, and the offset is -1.
    Stored { partition: i32, offset: i64 },
    /// The record is not in the log.
    Refused(Arc<Error>),
    /// The record was sent, but no response arrived in time, so it may or may not be in the log.
    Unknown(Arc<Error>),
}

/// Receives the rejected records and the failed attempts of a send as they occur.
pub trait DeliveryListener {
    /// Called when the record at `index` is rejected. The other records are still sent.
    fn on_rejected(&mut self, _index: usize, _why: &str) {}

    /// Called when an attempt to send a batch has failed. Returning false stops the retries, and
    /// fails all remaining records of the batch's partition.
    fn on_failure(&mut self, _error: &Error) -> bool {
        true
    }
}

impl DeliveryListener for () {}

/// Whether a batch that failed with `error` may succeed if it is resent.
pub fn can_resend(error: &Error) -> bool {
    error
        .code
        .map_or_else(|| error.is_unavailable(), ErrorCode::retriable)
}

/// The batches that remain to be sent to one partition, each as the indexes of its records.
#[derive(Default)]
pub(super) struct Queue {
    pub(super) batches: VecDeque<Vec<usize>>,
    last_size_bytes: usize,
    pub(super) first_may_be_stored: bool,
}

pub(super) struct Delivery<'a> {
    pub(super) topic: &'a str,
    pub(super) records: &'a [Record],
    pub(super) now_ms: i64,
    pub(super) queues: BTreeMap<i32, Queue>,
    pub(super) listener: &'a mut dyn DeliveryListener,
    delivery_results: Vec<Option<DeliveryResult>>,
}

impl<'a> Delivery<'a> {
    /// Groups the records into batches. All records go to the partition `target` if it is given;
    /// otherwise each goes to its explicit partition, or to the partition of its key.
    pub(super) fn plan(
        topic: &'a str,
        target: Option<i32>,
        records: &'a [Record],
        leaders: &[i32],
        listener: &'a mut dyn DeliveryListener,
    ) -> Self {
        let now_ms = ottla_platform::wall_ms();
        let count = leaders.len() as i32;
        // Records without a key all go to one partition, chosen from the current time, so that they
        // stay in order.
        let drawn = partition_of_key(&now_ms.to_be_bytes(), count);
        let mut from_drawn = (drawn..count).chain(0..drawn);
        let any = from_drawn
            .find(|one| leaders[*one as usize] >= 0)
            .unwrap_or(drawn);
        let mut delivery_results = vec![None; records.len()];
        let mut queues: BTreeMap<i32, Queue> = BTreeMap::new();
        for (index, record) in records.iter().enumerate() {
            let partition = match (target.unwrap_or(record.partition), &record.key) {
                (named @ 0.., _) => named,
                (_, Some(key)) => partition_of_key(key, count),
                (_, None) => any,
            };
            if partition >= count {
                let error = Error::no_partition(topic, partition, leaders.len());
                listener.on_rejected(index, &error.what);
                delivery_results[index] = Some(DeliveryResult::Refused(Arc::new(error)));
                continue;
            }
            let queue = queues.entry(partition).or_default();
            queue.last_size_bytes += record.size_bytes();
            match queue.batches.back_mut() {
                Some(last) if queue.last_size_bytes <= BATCH_SIZE_BYTES => last.push(index),
                _ => {
                    queue.batches.push_back(vec![index]);
                    queue.last_size_bytes = record.size_bytes();
                }
            }
        }
        Delivery {
            topic,
            records,
            now_ms,
            queues,
            listener,
            delivery_results,
        }
    }

    /// Records that the first batch of `partition` was appended at `base_offset`. Returns its
    /// number of records.
    pub(super) fn stored(&mut self, partition: i32, base_offset: i64) -> usize {
        let batch = self.take_first(partition);
        self.queue(partition).first_may_be_stored = false;
        for (offset, index) in (base_offset..).zip(&batch) {
            let offset = if base_offset < 0 { -1 } else { offset };
            self.delivery_results[*index] = Some(DeliveryResult::Stored { partition, offset });
        }
        batch.len()
    }

    /// Removes the records that the broker rejected from the partition's first batch. If the broker
    /// identified none, splits the batch in half, so that repeated splits isolate the invalid
    /// record.
    pub(super) fn split(&mut self, partition: i32, rejection: &Rejection) {
        let mut batch = self.take_first(partition);
        let is_alone = batch.len() == 1;
        if !is_alone && rejection.records.range(..batch.len()).next().is_none() {
            let batches = &mut self.queue(partition).batches;
            batches.push_front(batch.split_off(batch.len() / 2));
            batches.push_front(batch);
            return;
        }
        let mut good = Vec::new();
        for (position, index) in batch.into_iter().enumerate() {
            if is_alone || rejection.records.contains_key(&position) {
                let why = rejection.message_of(position).unwrap_or(&rejection.why);
                self.listener.on_rejected(index, why);
                self.delivery_results[index] = Some(DeliveryResult::Refused(Arc::new(
                    rejection.error_of(position),
                )));
            } else {
                good.push(index);
            }
        }
        if !good.is_empty() {
            self.queue(partition).batches.push_front(good);
        }
    }

    /// Records a failed attempt to send the partition's first batch, and returns whether to retry.
    /// If `may_retry` is false or the error is not retriable, all remaining records of the
    /// partition fail.
    pub(super) fn failed(&mut self, partition: i32, error: Error, may_retry: bool) -> bool {
        let is_before_append = error.code.is_some_and(|code| BEFORE_APPEND.contains(&code));
        self.queue(partition).first_may_be_stored |= can_resend(&error) && !is_before_append;
        if may_retry && can_resend(&error) {
            return true;
        }
        let queue = std::mem::take(self.queue(partition));
        let error = Arc::new(error);
        for (number, batch) in queue.batches.into_iter().enumerate() {
            let is_unknown = number == 0 && queue.first_may_be_stored;
            let delivery_result = if is_unknown {
                DeliveryResult::Unknown
            } else {
                DeliveryResult::Refused
            };
            for index in batch {
                self.delivery_results[index] = Some(delivery_result(Arc::clone(&error)));
            }
        }
        false
    }

    pub(super) fn into_results(self) -> Vec<DeliveryResult> {
        let known = |delivery_result: Option<DeliveryResult>| {
            delivery_result.expect("every record has a delivery result when it leaves its queue")
        };
        self.delivery_results.into_iter().map(known).collect()
    }

    fn queue(&mut self, partition: i32) -> &mut Queue {
        self.queues
            .get_mut(&partition)
            .expect("every partition of a send has a queue")
    }

    fn take_first(&mut self, partition: i32) -> Vec<usize> {
        self.queue(partition)
            .batches
            .pop_front()
            .expect("the queue still holds the batch that was just sent")
    }
}
