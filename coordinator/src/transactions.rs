//! [`TransactionCoordinator`]: the transactions of the ids that one partition of
//! `__transaction_state` keeps.
//!
//! A transaction ends in two steps. First the log says how ([`State::PrepareCommit`],
//! [`State::PrepareAbort`]); from then on that is certain. The host then writes a marker into every
//! partition of the transaction ([`Ending`]) and says so ([`TransactionCoordinator::ended`]). As
//! with groups a change is first appended and then applied, and an answer counts only when
//! everything appended up to it is committed; markers wait for that, too.
//!
//! Clients of two generations are served. The older one names the partitions before it writes to
//! them, and keeps its epoch until it starts anew. For the newer one (KIP-890) the leaders of the
//! partitions name them, and every transaction has an epoch of its own, so that nothing late can
//! get into the next one.

mod connections;
mod end;
mod init;
pub mod record;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::ProducerId;

use crate::PartitionWriter;
use connections::Connections;
pub use end::{EndTransaction, Generation};
pub use init::InitProducer;
pub use record::{Partitions, State, TransactionRecord, TransactionValue};

/// The topic whose partitions are the coordinators' logs.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// How often it is looked whether ids are past their time.
const EXPIRY_CHECK_MS: i64 = 60 * 60 * 1_000;
/// What a string of a record can hold.
const NAME_MAX_BYTES: usize = 32_767;
/// The largest epoch that a producer gets; the one above it only locks others out.
const EPOCH_MAX: i16 = i16::MAX - 1;

/// A producer id with its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    pub id: ProducerId,
    pub epoch: i16,
}

/// The limits in force, from the broker's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionLimits {
    pub max_timeout_ms: i32,
    pub id_expiration_ms: i64,
}

/// One command's surroundings.
pub struct Scene<'a> {
    /// For timeouts: nobody sets this clock.
    pub now_ms: i64,
    /// For the stamps of decisions, which states compare with append times.
    pub wall_ms: i64,
    pub limits: TransactionLimits,
    pub writer: &'a mut dyn PartitionWriter<TransactionRecord>,
    /// An id that nobody had before; `None`: ask again soon.
    pub new_producer_id: &'a mut dyn FnMut() -> Option<ProducerId>,
}

/// How a transaction ends: what its partitions have to be told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    pub producer: Producer,
    pub committed: bool,
    /// When it was decided: the same for whoever replays the log, and never twice for one producer.
    pub stamp_ms: i64,
    pub generation: Generation,
    pub partitions: Partitions,
}

/// One transactional id.
#[derive(Debug)]
struct Transaction {
    value: TransactionValue,
    /// The epoch before the current one, if its producer may not know yet that it has another.
    last_epoch: Option<i16>,
    connections: Connections,
    /// When its transaction is aborted, if it is open, by the clock of this broker.
    due_ms: i64,
    /// When it last changed, by the same clock.
    changed_ms: i64,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct TransactionCoordinator {
    ids: BTreeMap<Arc<str>, Transaction>,
    /// When open transactions are aborted. Those that ended meanwhile are passed over.
    timeouts: BTreeSet<(i64, Arc<str>)>,
    next_expiry_check_ms: Option<i64>,
}

impl TransactionCoordinator {
    pub fn new() -> TransactionCoordinator {
        TransactionCoordinator::default()
    }

    /// Applies one record of the log.
    pub fn replay(&mut self, record: TransactionRecord) {
        let TransactionRecord { id, value } = record;
        match value {
            Some(value) => {
                let known = self.ids.get(id.as_str());
                let goes_on = |one: &&Transaction| {
                    one.value.state == State::Ongoing && value.state == State::Ongoing
                };
                let due_ms = known.filter(goes_on).map(|one| one.due_ms);
                let same_epoch = known.filter(|one| one.value.producer == value.producer);
                let connections = same_epoch.map(|one| one.connections.clone());
                let transaction = Transaction {
                    last_epoch: None,
                    connections: connections.unwrap_or_default().after(value.state),
                    due_ms: due_ms.unwrap_or_else(|| value.times_out_ms()),
                    changed_ms: value.updated_ms,
                    value,
                };
                self.ids.insert(Arc::from(id), transaction);
            }
            None => {
                self.ids.remove(id.as_str());
            }
        }
    }

    /// The log is replayed: from now on time counts. The clock of whoever wrote it may have been
    /// ahead, but nothing is open for longer than its timeout from now on.
    pub fn finish_loading(&mut self, now_ms: i64) {
        let open = self.ids.iter_mut();
        let open = open.filter(|(_, one)| one.value.state == State::Ongoing);
        self.timeouts = open
            .map(|(id, one)| {
                let latest_ms = now_ms.saturating_add(i64::from(one.value.timeout_ms));
                one.due_ms = one.due_ms.min(latest_ms);
                (one.due_ms, Arc::clone(id))
            })
            .collect();
        self.next_expiry_check_ms = Some(now_ms.saturating_add(EXPIRY_CHECK_MS));
    }

    /// What the log must say for an equal coordinator.
    pub fn snapshot(&self) -> Vec<TransactionRecord> {
        let ids = self.ids.iter().map(|(id, one)| TransactionRecord {
            id: id.to_string(),
            value: Some(one.value.clone()),
        });
        ids.collect()
    }

    /// Ids whose partitions have to be told how their transaction ended.
    pub fn endings(&self) -> Vec<Arc<str>> {
        let ids = self
            .ids
            .iter()
            .filter(|(_, one)| one.value.state.is_prepared());
        ids.map(|(id, _)| Arc::clone(id)).collect()
    }

    pub fn ending(&self, id: &str) -> Option<Ending> {
        let value = &self.ids.get(id)?.value;
        value.state.is_prepared().then(|| Ending {
            producer: value.producer,
            committed: value.state == State::PrepareCommit,
            stamp_ms: value.updated_ms,
            generation: value.generation,
            partitions: value.partitions.clone(),
        })
    }

    pub fn next_deadline_ms(&self) -> Option<i64> {
        let timeout = self.timeouts.first().map(|(at_ms, _)| *at_ms);
        let expiry = self.next_expiry_check_ms.filter(|_| !self.ids.is_empty());
        [timeout, expiry].into_iter().flatten().min()
    }

    /// Aborts what is open for too long, and forgets ids past their time. Returns the ids whose
    /// partitions have to be told.
    pub fn tick(&mut self, scene: &mut Scene<'_>) -> Vec<Arc<str>> {
        let mut aborted = Vec::new();
        while let Some((at_ms, id)) = self.timeouts.first().cloned() {
            if at_ms > scene.now_ms {
                break;
            }
            let is_due = self
                .ids
                .get(&id)
                .is_some_and(|one| one.value.state == State::Ongoing && one.due_ms <= scene.now_ms);
            // Its log takes nothing now: later.
            if is_due && self.lock_out(scene, &id).is_err() {
                self.timeouts.remove(&(at_ms, Arc::clone(&id)));
                self.timeouts.insert((scene.now_ms + 1_000, id));
                continue;
            }
            self.timeouts.remove(&(at_ms, Arc::clone(&id)));
            if is_due {
                aborted.push(id);
            }
        }
        if self
            .next_expiry_check_ms
            .is_some_and(|at_ms| at_ms <= scene.now_ms)
        {
            self.next_expiry_check_ms = Some(scene.now_ms.saturating_add(EXPIRY_CHECK_MS));
            self.expire(scene);
        }
        aborted
    }

    fn expire(&mut self, scene: &mut Scene<'_>) {
        let oldest_ms = scene.now_ms.saturating_sub(scene.limits.id_expiration_ms);
        let old = self
            .ids
            .iter()
            .filter(|(_, one)| one.value.state.is_at_rest() && one.changed_ms <= oldest_ms);
        let old: Vec<_> = old.map(|(id, _)| id.to_string()).collect();
        for id in old {
            let record = TransactionRecord { id, value: None };
            if scene.writer.append(std::slice::from_ref(&record)).is_err() {
                return;
            }
            self.replay(record);
        }
    }

    /// Partitions that a producer is about to write to become part of its transaction, which begins
    /// with the first.
    pub fn add_partitions(
        &mut self,
        scene: &mut Scene<'_>,
        id: &str,
        producer: Producer,
        (generation, partitions): (Generation, &Partitions),
    ) -> Result<(), ErrorCode> {
        let value = &self.of(id, producer)?.value;
        if value.state.is_prepared() {
            return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
        }
        let is_open = value.state == State::Ongoing;
        if is_open && value.partitions.contains_all(partitions) {
            return Ok(());
        }
        let mut next = value.clone();
        if !is_open {
            next.partitions = Partitions::default();
            next.started_ms = scene.now_ms;
            next.generation = generation;
        }
        next.state = State::Ongoing;
        next.partitions.add(partitions);
        self.write(scene, id, next)
    }

    /// Whether all of them are part of the open transaction.
    pub fn verify(
        &self,
        id: &str,
        producer: Producer,
        partitions: &Partitions,
    ) -> Result<(), ErrorCode> {
        let value = &self.of(id, producer)?.value;
        if value.state.is_prepared() {
            return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
        }
        match value.state == State::Ongoing && value.partitions.contains_all(partitions) {
            true => Ok(()),
            false => Err(ErrorCode::TRANSACTION_ABORTABLE),
        }
    }

    /// All partitions of a transaction were told how it ended; `false` when that is not news.
    pub fn ended(
        &mut self,
        scene: &mut Scene<'_>,
        id: &str,
        producer: Producer,
    ) -> Result<bool, ErrorCode> {
        let Some(transaction) = self.ids.get(id) else {
            return Ok(false);
        };
        let value = &transaction.value;
        if !value.state.is_prepared() || value.producer != producer {
            return Ok(false);
        }
        let last_epoch = transaction.last_epoch;
        let mut next = value.clone();
        next.state = match value.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        };
        next.partitions = Partitions::default();
        if value.next_producer_id.is_some() {
            next.previous_producer_id = value.producer.id;
            next.producer = Producer {
                id: value.next_producer_id,
                epoch: 0,
            };
            next.next_producer_id = ProducerId::NONE;
        }
        self.write(scene, id, next)?;
        self.remember(id, last_epoch);
        Ok(true)
    }

    pub fn describe(&self, id: &str) -> Option<&TransactionValue> {
        self.ids.get(id).map(|one| &one.value)
    }

    pub fn list(&self) -> impl Iterator<Item = (&str, &TransactionValue)> {
        self.ids.iter().map(|(id, one)| (&**id, &one.value))
    }

    /// The transaction of this producer and no other.
    fn of(&self, id: &str, producer: Producer) -> Result<&Transaction, ErrorCode> {
        if id.is_empty() {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let found = self.ids.get(id);
        let found = found.filter(|one| one.value.producer.id == producer.id);
        let found = found.ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        match found.value.producer.epoch == producer.epoch {
            true => Ok(found),
            false => Err(ErrorCode::PRODUCER_FENCED),
        }
    }

    /// Appends and then applies; nothing is applied that was not appended.
    fn write(
        &mut self,
        scene: &mut Scene<'_>,
        id: &str,
        mut value: TransactionValue,
    ) -> Result<(), ErrorCode> {
        // Within an epoch each decision is later than the one before, whatever the clocks say.
        let before = self
            .describe(id)
            .filter(|before| before.producer == value.producer);
        let step_ms = i64::from(value.state.is_prepared());
        let least_ms = before.map_or(i64::MIN, |before| before.updated_ms.saturating_add(step_ms));
        value.updated_ms = scene.wall_ms.max(least_ms);
        let is_open = value.state == State::Ongoing;
        let record = TransactionRecord {
            id: id.to_owned(),
            value: Some(value),
        };
        scene.writer.append(std::slice::from_ref(&record))?;
        self.replay(record);
        if let Some(transaction) = self.ids.get_mut(id) {
            transaction.changed_ms = scene.now_ms;
        }
        if is_open && let Some((id, transaction)) = self.ids.get_key_value(id) {
            self.timeouts.insert((transaction.due_ms, Arc::clone(id)));
        }
        Ok(())
    }

    fn remember(&mut self, id: &str, last_epoch: Option<i16>) {
        if let Some(transaction) = self.ids.get_mut(id) {
            transaction.last_epoch = last_epoch;
        }
    }
}
