//! [`TransactionCoordinator`]: manages the transactional ids stored in one partition of
//! `__transaction_state`.
//!
//! A transaction ends in two steps. First the decision is written to the log
//! ([`State::PrepareCommit`], [`State::PrepareAbort`]), which makes it final. The broker then
//! writes a transaction marker to every partition of the transaction ([`PendingMarkers`]) and calls
//! [`TransactionCoordinator::ended`]. As with groups, a change is first appended and then applied.
//! Replies and markers must wait until all records appended before them are committed.
//!
//! Two generations of clients are supported. An older client adds partitions to the transaction
//! before it writes to them, and keeps its epoch until it initializes again. For a newer client
//! (KIP-890) the partition leaders add the partitions, and every transaction has its own epoch, so
//! that a late request cannot become part of the next transaction.

mod connections;
mod end;
mod init;
mod newcomers;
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

/// The interval between checks for expired transactional ids.
const EXPIRY_CHECK_MS: i64 = 60 * 60 * 1_000;
/// The maximum length of a string in a record.
const NAME_MAX_BYTES: usize = 32_767;
/// The highest epoch that a producer receives. The epoch above it is reserved for fencing.
const EPOCH_MAX: i16 = i16::MAX - 1;

/// A producer id with its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    pub id: ProducerId,
    pub epoch: i16,
}

/// The transaction limits from the broker's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionLimits {
    pub max_timeout_ms: i32,
    pub id_expiration_ms: i64,
}

/// The time, limits and services that the broker provides for one command.
pub struct TransactionContext<'a> {
    /// The time for timeouts, from a clock that is never adjusted.
    pub now_ms: i64,
    /// The wall-clock time, for the timestamps of commit and abort decisions. State queries compare
    /// these with append times.
    pub wall_ms: i64,
    pub limits: TransactionLimits,
    pub writer: &'a mut dyn PartitionWriter<TransactionRecord>,
    /// Allocates an unused producer id. `None` means that none is available yet and the client
    /// should retry.
    pub new_producer_id: &'a mut dyn FnMut() -> Option<ProducerId>,
    /// Whether another cluster has issued a producer id, whose place this one has taken.
    pub is_foreign: &'a dyn Fn(ProducerId) -> bool,
}

/// The transaction markers to write for a transaction that is being committed or aborted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingMarkers {
    pub producer: Producer,
    pub committed: bool,
    /// The timestamp of the commit or abort decision. It is the same after a replay of the log, and
    /// unique for a producer id and epoch.
    pub stamp_ms: i64,
    pub generation: Generation,
    pub partitions: Partitions,
}

/// The state of one transactional id.
#[derive(Debug)]
struct Transaction {
    value: TransactionValue,
    /// The previous epoch, if the producer may not have learned of the current one yet.
    last_epoch: Option<i16>,
    connections: Connections,
    /// When the open transaction times out, by this broker's clock.
    due_ms: i64,
    /// When the state last changed, by this broker's clock.
    changed_ms: i64,
}

/// The coordinator of the transactional ids in one partition of `__transaction_state`. See the
/// module's documentation.
#[derive(Debug, Default)]
pub struct TransactionCoordinator {
    ids: BTreeMap<Arc<str>, Transaction>,
    /// The timeouts of open transactions. Entries for transactions that have since ended are
    /// skipped.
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
                let stays_open = |one: &&Transaction| {
                    one.value.state == State::Ongoing && value.state == State::Ongoing
                };
                let due_ms = known.filter(stays_open).map(|one| one.due_ms);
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

    /// Called after the log has been replayed. Starts the timeouts. The previous coordinator's
    /// clock may have been ahead, so each deadline is capped at the transaction's timeout from now.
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

    /// Returns the records that recreate this coordinator when replayed.
    pub fn snapshot(&self) -> Vec<TransactionRecord> {
        let ids = self.ids.iter().map(|(id, one)| TransactionRecord {
            id: id.to_string(),
            value: Some(one.value.clone()),
        });
        ids.collect()
    }

    /// Returns the transactional ids whose transaction markers still have to be written.
    pub fn prepared_ids(&self) -> Vec<Arc<str>> {
        let ids = self
            .ids
            .iter()
            .filter(|(_, one)| one.value.state.is_prepared());
        ids.map(|(id, _)| Arc::clone(id)).collect()
    }

    pub fn ending(&self, id: &str) -> Option<PendingMarkers> {
        let value = &self.ids.get(id)?.value;
        value.state.is_prepared().then(|| PendingMarkers {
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

    /// Aborts transactions that have timed out, and removes expired transactional ids. Returns the
    /// ids of the aborted transactions, whose markers must be written.
    pub fn tick(&mut self, context: &mut TransactionContext<'_>) -> Vec<Arc<str>> {
        let mut aborted = Vec::new();
        while let Some((at_ms, id)) = self.timeouts.first().cloned() {
            if at_ms > context.now_ms {
                break;
            }
            let is_due = self.ids.get(&id).is_some_and(|one| {
                one.value.state == State::Ongoing && one.due_ms <= context.now_ms
            });
            // If the abort cannot be appended to the log, retry in a second.
            if is_due && self.abort_and_fence(context, &id).is_err() {
                self.timeouts.remove(&(at_ms, Arc::clone(&id)));
                self.timeouts.insert((context.now_ms + 1_000, id));
                continue;
            }
            self.timeouts.remove(&(at_ms, Arc::clone(&id)));
            if is_due {
                aborted.push(id);
            }
        }
        if self
            .next_expiry_check_ms
            .is_some_and(|at_ms| at_ms <= context.now_ms)
        {
            self.next_expiry_check_ms = Some(context.now_ms.saturating_add(EXPIRY_CHECK_MS));
            self.expire(context);
        }
        aborted
    }

    fn expire(&mut self, context: &mut TransactionContext<'_>) {
        let oldest_ms = context
            .now_ms
            .saturating_sub(context.limits.id_expiration_ms);
        let old = self
            .ids
            .iter()
            .filter(|(_, one)| one.value.state.is_at_rest() && one.changed_ms <= oldest_ms);
        let old: Vec<_> = old.map(|(id, _)| id.to_string()).collect();
        for id in old {
            let record = TransactionRecord { id, value: None };
            if context
                .writer
                .append(std::slice::from_ref(&record))
                .is_err()
            {
                return;
            }
            self.replay(record);
        }
    }

    /// Adds partitions that a producer is about to write to its transaction. The first partition
    /// starts the transaction.
    pub fn add_partitions(
        &mut self,
        context: &mut TransactionContext<'_>,
        id: &str,
        producer: Producer,
        generation: Generation,
        partitions: &Partitions,
    ) -> Result<(), ErrorCode> {
        if self.is_newcomer(context, id, producer, generation) {
            return Err(ErrorCode::TRANSACTION_ABORTABLE);
        }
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
            next.started_ms = context.now_ms;
            next.generation = generation;
        }
        next.state = State::Ongoing;
        next.partitions.add(partitions);
        self.write(context, id, next)
    }

    /// Checks that all of `partitions` are part of the open transaction.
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
        if value.state == State::Ongoing && value.partitions.contains_all(partitions) {
            Ok(())
        } else {
            Err(ErrorCode::TRANSACTION_ABORTABLE)
        }
    }

    /// Completes a transaction after all its markers have been written. Returns `false` if this
    /// producer has no prepared transaction to complete.
    pub fn ended(
        &mut self,
        context: &mut TransactionContext<'_>,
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
        self.write(context, id, next)?;
        self.set_last_epoch(id, last_epoch);
        Ok(true)
    }

    pub fn describe(&self, id: &str) -> Option<&TransactionValue> {
        self.ids.get(id).map(|one| &one.value)
    }

    pub fn list(&self) -> impl Iterator<Item = (&str, &TransactionValue)> {
        self.ids.iter().map(|(id, one)| (&**id, &one.value))
    }

    /// Returns the state of `id`, after checking that `producer` has its current producer id and
    /// epoch.
    fn of(&self, id: &str, producer: Producer) -> Result<&Transaction, ErrorCode> {
        if id.is_empty() {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let found = self.ids.get(id);
        let found = found.filter(|one| one.value.producer.id == producer.id);
        let found = found.ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        if found.value.producer.epoch == producer.epoch {
            Ok(found)
        } else {
            Err(ErrorCode::PRODUCER_FENCED)
        }
    }

    /// Appends the new state and then applies it. Nothing is applied if the append fails.
    fn write(
        &mut self,
        context: &mut TransactionContext<'_>,
        id: &str,
        mut value: TransactionValue,
    ) -> Result<(), ErrorCode> {
        // Within an epoch, each decision gets a later timestamp than the previous record, even if
        // the clock goes back.
        let before = self
            .describe(id)
            .filter(|before| before.producer == value.producer);
        let step_ms = i64::from(value.state.is_prepared());
        let least_ms = before.map_or(i64::MIN, |before| before.updated_ms.saturating_add(step_ms));
        value.updated_ms = context.wall_ms.max(least_ms);
        let is_open = value.state == State::Ongoing;
        let record = TransactionRecord {
            id: id.to_owned(),
            value: Some(value),
        };
        context.writer.append(std::slice::from_ref(&record))?;
        self.replay(record);
        if let Some(transaction) = self.ids.get_mut(id) {
            transaction.changed_ms = context.now_ms;
        }
        if is_open && let Some((id, transaction)) = self.ids.get_key_value(id) {
            self.timeouts.insert((transaction.due_ms, Arc::clone(id)));
        }
        Ok(())
    }

    fn set_last_epoch(&mut self, id: &str, last_epoch: Option<i16>) {
        if let Some(transaction) = self.ids.get_mut(id) {
            transaction.last_epoch = last_epoch;
        }
    }
}
