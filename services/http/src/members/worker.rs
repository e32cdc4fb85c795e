//! An HTTP worker: a member of a share group that takes the records of one topic for any number of
//! HTTP clients.
//!
//! Each delivery has its own [`Receipt`]. A client whose lock has expired therefore cannot
//! acknowledge the delivery of the same record to another client of the same worker.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use ottla_client::cluster::Cluster;
use ottla_client::group::offsets::OffsetKind;
use ottla_client::group::plan::Target;
use ottla_client::group::seek;
use ottla_client::record::Record;
use ottla_client::share::{AcknowledgeType, Acknowledgement, FetchLimits, ShareConsumer};
use ottla_protocol::error::ErrorCode;
use ottla_registry::codec::Decoder;
use rand::RngExt;
use rand::rngs::StdRng;

use super::Membership;
use crate::problem::{Answer, Problem};
use crate::scan::PORTION;
use crate::session::UserSession;
use crate::state::TIMEOUT;

/// A worker that holds no record leaves after this long without a request. The time is short,
/// because the partitions that are assigned only to this worker wait for it.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The topic from which a worker takes records.
pub(crate) struct Queue {
    pub(crate) topic: String,
    /// Where the group begins if it has no start offsets in the topic.
    pub(crate) from: Option<Target>,
    /// Only one request at a time waits for records. Otherwise an acknowledgement would have to
    /// wait for a fetch of every waiting request.
    pub(crate) turn: tokio::sync::Mutex<()>,
}

/// Identifies one delivery of a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Receipt {
    partition: i32,
    offset: i64,
    /// A random number for the fetch that acquired the record, so that a receipt of an earlier
    /// worker or process matches no later delivery.
    fetch: u32,
}

impl Receipt {
    pub(crate) fn parse(text: &str) -> Option<Receipt> {
        let mut parts = text.splitn(3, '-');
        Some(Receipt {
            partition: parts.next()?.parse().ok()?,
            offset: parts.next()?.parse().ok()?,
            fetch: parts.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.partition, self.offset, self.fetch)
    }
}

/// A record that the worker has acquired.
pub(crate) struct Delivery {
    pub(crate) record: Record,
    pub(crate) receipt: Receipt,
    /// The lock lasts at least until this time.
    pub(crate) locked_until: Instant,
}

struct Lock {
    fetch: u32,
    until: Instant,
}

/// The state of a worker while it is a member of its group.
pub(crate) struct WorkerState {
    consumer: ShareConsumer,
    topic: String,
    /// The latest delivery of each unacknowledged record, by partition and offset.
    locks: BTreeMap<(i32, i64), Lock>,
    /// The records that no response has carried yet. The next request gets them, so that they do
    /// not use up a delivery attempt.
    unsent: VecDeque<Delivery>,
}

impl WorkerState {
    /// Returns at most `most` records, and waits at most `wait` for the first one.
    pub(crate) fn take(
        &mut self,
        most: usize,
        wait: Duration,
        decoder: &mut Decoder,
    ) -> Answer<Vec<Delivery>> {
        if self.unsent.is_empty() {
            self.fetch(most, wait)?;
        }
        let mut rest = Vec::new();
        let unsent = std::iter::from_fn(|| self.unsent.pop_front());
        let mut records = unsent.take(most).map(|delivery| {
            rest.push((delivery.receipt, delivery.locked_until));
            delivery.record
        });
        let decoded = Vec::from_iter(decoder.portion(&mut records));
        let delivery = |(record, (receipt, locked_until))| Delivery {
            record,
            receipt,
            locked_until,
        };
        Ok(decoded.into_iter().zip(rest).map(delivery).collect())
    }

    /// Takes back the records of a request whose client has disconnected.
    pub(crate) fn put_back(&mut self, deliveries: Vec<Delivery>) {
        for delivery in deliveries.into_iter().rev() {
            self.unsent.push_front(delivery);
        }
    }

    fn fetch(&mut self, records: usize, wait: Duration) -> Answer<()> {
        let began = Instant::now();
        let fetched = self.consumer.fetch(FetchLimits {
            records,
            size_bytes: PORTION.size_bytes,
            wait,
        })?;
        let fetch = rand::make_rng::<StdRng>().random();
        let until = began + self.lock_duration();
        for record in fetched {
            let partition = record.partition;
            let offset = record.offset;
            self.locks
                .insert((partition, offset), Lock { fetch, until });
            self.unsent.push_back(Delivery {
                record,
                receipt: Receipt {
                    partition,
                    offset,
                    fetch,
                },
                locked_until: until,
            });
        }
        Ok(())
    }

    fn lock_duration(&self) -> Duration {
        self.consumer.lock_duration().unwrap_or_default()
    }

    /// Acknowledges deliveries, and returns their results in the same order. The result of a
    /// renewal is the new end of the lock.
    pub(crate) fn acknowledge(
        &mut self,
        asked: &[(Receipt, AcknowledgeType)],
    ) -> Vec<Answer<Option<Instant>>> {
        let mut results = Vec::from_iter(asked.iter().map(|(receipt, _)| Err(not_held(*receipt))));
        let is_latest = |receipt: &Receipt| {
            let lock = self.locks.get(&(receipt.partition, receipt.offset));
            lock.is_some_and(|lock| lock.fetch == receipt.fetch)
        };
        let held = asked.iter().zip(&mut results);
        let held = Vec::from_iter(held.filter(|((receipt, _), _)| is_latest(receipt)));
        let sent = held.iter().map(|((receipt, kind), _)| Acknowledgement {
            topic: self.topic.clone(),
            partition: receipt.partition,
            offset: receipt.offset,
            kind: *kind,
        });
        let sent = Vec::from_iter(sent);
        let began = Instant::now();
        let outcomes = self.consumer.acknowledge(&sent);
        let until = began + self.lock_duration();
        for (((receipt, kind), result), outcome) in held.into_iter().zip(outcomes) {
            let at = (receipt.partition, receipt.offset);
            *result = match (outcome, kind) {
                (Err(error), _) => Err(error.into()),
                (Ok(()), AcknowledgeType::Renew) => {
                    let fetch = receipt.fetch;
                    self.locks.insert(at, Lock { fetch, until });
                    Ok(Some(until))
                }
                (Ok(()), _) => {
                    self.locks.remove(&at);
                    Ok(None)
                }
            };
        }
        results
    }

    /// Fails unless this worker still holds the delivery that the receipt belongs to.
    pub(crate) fn check(&self, receipt: Receipt) -> Answer<()> {
        match self.locks.get(&(receipt.partition, receipt.offset)) {
            Some(lock) if lock.fetch == receipt.fetch && Instant::now() < lock.until => Ok(()),
            _ => Err(not_held(receipt)),
        }
    }
}

impl Membership for Queue {
    const NOUN: &str = "worker";

    type State = WorkerState;

    fn join(&self, node: &UserSession, group: &str, id: &str) -> Answer<WorkerState> {
        let mut cluster = node.connect(id, TIMEOUT)?;
        if let Some(from) = &self.from {
            begin_at(&mut cluster, group, &self.topic, from)?;
        }
        Ok(WorkerState {
            consumer: ShareConsumer::join(cluster, group, std::slice::from_ref(&self.topic))?,
            topic: self.topic.clone(),
            locks: BTreeMap::new(),
            unsent: VecDeque::new(),
        })
    }

    /// Forgets expired locks, and releases the unsent records once half of their lock has passed.
    fn maintain(state: &mut WorkerState) -> Answer<bool> {
        let now = Instant::now();
        state.locks.retain(|_, lock| now < lock.until);
        let late = now + state.lock_duration() / 2;
        if state.unsent.iter().any(|one| one.locked_until <= late) {
            let unsent = state.unsent.drain(..);
            let unsent = Vec::from_iter(unsent.map(|one| (one.receipt, AcknowledgeType::Release)));
            // A record that cannot be released becomes available when its lock expires.
            state.acknowledge(&unsent);
        }
        Ok(true)
    }

    fn is_abandoned(&self, state: &WorkerState, idle: Duration) -> bool {
        idle >= IDLE_MAX && state.locks.is_empty()
    }

    fn leave(state: WorkerState) {
        // The leaders also release the records when the connections end.
        let _ = state.consumer.close();
    }

    fn absent(group: &str, id: &str) -> Problem {
        Problem::new(
            StatusCode::NOT_FOUND,
            "E1606",
            format!("worker \"{id}\" never joined group \"{group}\" on this broker, or has left"),
            "take records again, and acknowledge them on the same broker before their locks expire",
        )
    }
}

/// Sets the start offsets of a group that has none in `topic`.
fn begin_at(cluster: &mut Cluster, group: &str, topic: &str, from: &Target) -> Answer<()> {
    let has_begun = |cluster: &mut Cluster| -> Answer<bool> {
        let starts = OffsetKind::ShareStart.read(cluster, group)?;
        Ok(starts.keys().any(|at| at.0 == topic))
    };
    let metadata = cluster.existing_topics(&[topic.to_owned()])?;
    if has_begun(cluster)? {
        return Ok(());
    }
    let partitions = metadata.iter().flat_map(|one| &one.partitions);
    let partitions = partitions.map(|one| (topic.to_owned(), one.partition_index));
    let moves = seek::plan(
        cluster,
        from,
        &BTreeSet::from_iter(partitions),
        &BTreeMap::new(),
    )?;
    match seek::commit(cluster, group, OffsetKind::ShareStart, &moves) {
        // The group has another type, which the attempt to join reports more clearly.
        Err(error) if error.code == Some(ErrorCode::GROUP_ID_NOT_FOUND) => Ok(()),
        // Another worker may have been faster.
        Err(error) if !has_begun(cluster)? => Err(error.into()),
        _ => Ok(()),
    }
}

fn not_held(receipt: Receipt) -> Problem {
    Problem::new(
        StatusCode::CONFLICT,
        "E1236",
        format!("the delivery {receipt} is already acknowledged, or its lock has expired"),
        "acknowledge or renew a record before its lock expires",
    )
}
