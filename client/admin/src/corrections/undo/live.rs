//! Appends the corrections of a live undo in small batches, without a transaction.
//!
//! A leader refuses a batch if one of its keys has a record that the undo has not read. The undo
//! then reads the topic's tail, merges the keys that were written, and tries again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, Outcome};
use ottla_client::producer::{DeliveryResult, Producer, can_resend};
use ottla_client::record::Record;
use ottla_protocol::batch::Compression;
use ottla_protocol::error::ErrorCode;
use ottla_state::topic::RecordPosition;
use ottla_state::{Brokers, StateError};

use super::live_keys::LiveKeys;
use super::tail::Tail;
use crate::writer::about;

/// The limits of a batch. The producer does not split a batch of this size.
const BATCH_KEYS_MAX: usize = 2_000;
const BATCH_BYTES_MAX: usize = 256 << 10;
const ROUND_BYTES_MAX: usize = 4 << 20;
/// The remaining keys are given up if none was corrected in this time, and in this many rounds.
const PATIENCE: Duration = Duration::from_secs(5);
const PATIENT_ROUNDS: u32 = 20;
/// This time is enough even if the rounds are slow.
const PATIENCE_MAX: Duration = Duration::from_secs(60);
/// How long the undo waits for a partition that cannot be read or written.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);
/// While the undo merges more records than this, so many others arrive that it reads again.
const FRESH_RECORDS_MAX: u64 = 100;
const CATCH_UPS_MAX: usize = 4;

/// The producer of a live undo.
pub struct Live {
    producer: Producer,
    /// The number of keys whose corrections are known to be in the log.
    pub(super) corrected: u64,
    has_sent: bool,
}

/// The keys of one partition that are not done.
struct Queue {
    keys: VecDeque<usize>,
    /// This is halved when a batch is refused, and doubled when one is accepted.
    batch_keys: usize,
}

/// Keys that are taken from a queue, each with the number of its records at that time.
type Batch = Vec<(usize, u32)>;

impl Queue {
    /// Takes the keys of the next batch, and plans them.
    fn take(&mut self, keys: &mut LiveKeys<'_>, round_bytes: &mut usize) -> Batch {
        let mut batch = Batch::new();
        let mut size_bytes = 0;
        for _ in 0..self.keys.len() {
            let is_full = batch.len() == self.batch_keys || size_bytes >= BATCH_BYTES_MAX;
            let Some(at) = self.keys.pop_front_if(|_| !is_full) else {
                break;
            };
            match keys.ready(at).and_then(|plan| plan.record()) {
                Some(record) => {
                    size_bytes += record.size_bytes();
                    batch.push((at, keys.records_of(at)));
                }
                None => self.keys.extend(Some(at).filter(|at| !keys.is_done(*at))),
            }
        }
        *round_bytes += size_bytes;
        batch
    }

    /// Returns the keys that are not done. Those that were written meanwhile wait for the others.
    fn put_back(&mut self, batch: Batch, keys: &LiveKeys<'_>) {
        let count = batch.len();
        let left = Vec::from_iter(batch.into_iter().filter(|it| !keys.is_done(it.0)));
        if left.len() == count && count > 0 {
            self.batch_keys = (count / 2).max(1);
        } else if count == self.batch_keys {
            self.batch_keys = (count * 2).min(BATCH_KEYS_MAX);
        }
        for (at, records) in left.into_iter().rev() {
            match keys.records_of(at) == records && count > 1 {
                true => self.keys.push_front(at),
                false => self.keys.push_back(at),
            }
        }
    }
}

impl Live {
    pub(super) fn new(cluster: Cluster, compression: Compression) -> Live {
        let mut producer = Producer::new(cluster);
        producer.config.compression = compression;
        producer.config.creates_topics = false;
        // It needs no producer id: the condition refuses a batch that is already in the log.
        producer.config.renews_id = false;
        Live {
            producer,
            corrected: 0,
            has_sent: false,
        }
    }

    /// Says what an undo that has failed may have left in the log.
    pub(super) fn left_behind(&self) -> Option<String> {
        self.has_sent.then(|| {
            format!(
                "the corrections that were appended stay ({} confirmed); the same undo again \
                 corrects the other keys",
                self.corrected
            )
        })
    }

    /// Corrects the keys, until all are done or only busy ones remain.
    pub(super) fn correct(
        &mut self,
        brokers: &mut dyn Brokers,
        topic: &str,
        tail: &mut Tail,
        keys: &mut LiveKeys<'_>,
    ) -> Outcome {
        let mut by_partition = BTreeMap::<i32, VecDeque<usize>>::new();
        let all = keys.by_activity();
        let total = all.len() as u64;
        for (at, partition) in all {
            by_partition.entry(partition).or_default().push_back(at);
        }
        let queues = by_partition.into_values().map(|keys| Queue {
            keys,
            batch_keys: BATCH_KEYS_MAX,
        });
        let mut queues = VecDeque::from_iter(queues);
        let (mut progress_at, mut idle_rounds) = (brokers.now(), 0);
        let mut reached_at = brokers.now();
        let mut is_caught_up = false;
        while !is_caught_up || keys.done < total {
            if !brokers.progress(keys.done, total) {
                return Err(StateError::GivenUp.into());
            }
            let done = keys.done;
            match self.round(brokers, topic, tail, keys, &mut queues) {
                Ok(has_sent) => {
                    reached_at = brokers.now();
                    is_caught_up = !has_sent;
                    if !has_sent && keys.done < total {
                        brokers.pause(PAUSE);
                    }
                }
                Err(error) if can_resend(&error) && brokers.now() < reached_at + OUTAGE_MAX => {
                    brokers.pause(PAUSE);
                    progress_at = brokers.now();
                }
                Err(error) => return Err(error),
            }
            idle_rounds += 1;
            let patience = match idle_rounds >= PATIENT_ROUNDS {
                true => PATIENCE,
                false => PATIENCE_MAX,
            };
            if keys.done > done {
                (progress_at, idle_rounds) = (brokers.now(), 0);
            } else if brokers.now() >= progress_at + patience {
                keys.leave_all();
            }
        }
        Ok(())
    }

    /// Reads the tail, and sends one batch to each partition. Returns whether it has sent any.
    fn round(
        &mut self,
        brokers: &mut dyn Brokers,
        topic: &str,
        tail: &mut Tail,
        keys: &mut LiveKeys<'_>,
        queues: &mut VecDeque<Queue>,
    ) -> Outcome<bool> {
        // The plans are made first, so that little time passes between the read and the append.
        let mut round_bytes = 0;
        let mut batches = Vec::new();
        for queue in queues.iter_mut() {
            if round_bytes < ROUND_BYTES_MAX {
                batches.push(queue.take(keys, &mut round_bytes));
            }
        }
        let outcome = catch_up(brokers, tail, keys).and_then(|()| {
            let mut records = Vec::new();
            let mut owners = Vec::new();
            let sent = batches.iter().flat_map(|batch| quietest(batch, keys));
            for at in Vec::from_iter(sent) {
                records.extend(keys.ready(at).into_iter().flat_map(|plan| plan.records()));
                owners.resize(records.len(), at);
            }
            if records.is_empty() {
                return Ok(false);
            }
            self.send(topic, tail, keys, &records, &owners)
                .map(|()| true)
        });
        let count = batches.len();
        for (queue, batch) in queues.iter_mut().zip(batches) {
            queue.put_back(batch, keys);
        }
        queues.rotate_left(count);
        queues.retain(|queue| !queue.keys.is_empty());
        outcome
    }

    /// Sends records, each of which belongs to the key at the same index of `owners`.
    fn send(
        &mut self,
        topic: &str,
        tail: &mut Tail,
        keys: &mut LiveKeys<'_>,
        records: &[Record],
        owners: &[usize],
    ) -> Outcome {
        self.has_sent = true;
        self.producer.seen = Some(tail.seen());
        let results = self.producer.send(topic, records)?;
        let mut failure: Option<Error> = None;
        for ((result, record), &at) in results.into_iter().zip(records).zip(owners) {
            match result {
                DeliveryResult::Stored { partition, offset } => {
                    tail.skip(RecordPosition { partition, offset });
                    keys.stored(at, RecordPosition { partition, offset });
                }
                // If the record is in the log all the same, the tail shows that.
                DeliveryResult::Refused(error) | DeliveryResult::Unknown(error) => match error.code
                {
                    Some(ErrorCode::OFFSET_OUT_OF_RANGE) => {}
                    Some(ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::INVALID_RECORD) => {
                        keys.rejected(at, error.summary());
                    }
                    _ => failure = failure.or_else(|| Some(about(record, &error))),
                },
            }
        }
        failure.map_or(Ok(()), Err)
    }
}

/// Returns the keys that were not written since they were taken, or else all. One that was written
/// is likely to be written again, and the leader would then refuse the whole batch.
fn quietest(batch: &Batch, keys: &LiveKeys<'_>) -> Vec<usize> {
    let is_quiet = |&&(at, records): &&(usize, u32)| keys.records_of(at) == records;
    let has_quiet = batch.iter().any(|it| is_quiet(&it));
    let sent = batch.iter().filter(|it| !has_quiet || is_quiet(it));
    sent.map(|(at, _)| *at).collect()
}

fn catch_up(brokers: &mut dyn Brokers, tail: &mut Tail, keys: &mut LiveKeys<'_>) -> Outcome {
    let mut last_count = u64::MAX;
    for _ in 0..CATCH_UPS_MAX {
        keys.begin_read();
        let count = tail.catch_up(brokers, keys)?;
        if count <= FRESH_RECORDS_MAX || count >= last_count {
            break;
        }
        last_count = count;
    }
    Ok(())
}
