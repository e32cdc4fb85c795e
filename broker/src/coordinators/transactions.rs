//! The transaction coordinator: one [`TransactionCoordinator`] state machine for each partition of
//! `__transaction_state` that this broker leads.
//!
//! A command is answered when its records are committed (`command.rs`). Once the decision to commit
//! or abort a transaction is committed, transaction markers are written to its partitions
//! (`markers.rs`). The EndTxn request writes those that it can, and the timer task does the rest.

pub mod command;
mod markers;
pub mod participants;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_coordinator::transactions::{
    TransactionContext, TransactionLimits, TransactionRecord, TransactionValue,
};
use ottla_coordinator::{TRANSACTIONS_TOPIC, TransactionCoordinator};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::partition::Partition;
use ottla_replica::partition::is_foreign_producer;
use ottla_replica::purgatory::Waiter;
use ottla_state::query::Commit;
use parking_lot::Mutex;

use super::groups::GroupRuntime;
use super::runtime::{Coordinator, CoordinatorRuntime, Entry, LogWriter, Operation, Record, Shard};
use crate::cluster::inter_broker::InterBroker;
use crate::cluster::producer_ids::ProducerIds;
use markers::{MarkerResponse, PendingMarkers};

pub type TransactionRuntime = CoordinatorRuntime<TransactionService>;
type TransactionShard = Shard<TransactionService>;

/// The [`Coordinator`] of transactions.
pub struct TransactionService {
    pub node_id: BrokerId,
    pub producer_ids: Arc<ProducerIds>,
    pub inter_broker: Arc<InterBroker>,
    /// Markers for `__consumer_offsets` are written through the group coordinator.
    pub groups: Arc<GroupRuntime>,
}

/// The work in progress on one shard, by transactional id.
#[derive(Default)]
pub struct Pending {
    markers: BTreeMap<Arc<str>, PendingMarkers>,
    /// Responses of other brokers to WriteTxnMarkers that the timer task has not handled yet.
    responses: Arc<Mutex<Vec<MarkerResponse>>>,
    /// The requests that are waiting for the markers of each transactional id to be written.
    waiting: BTreeMap<Arc<str>, Vec<Arc<Waiter>>>,
    /// Whether an EndTxn request has ended a transaction since the timer task last ran.
    is_busy: bool,
}

impl Pending {
    fn wait(&mut self, id: &Arc<str>, waiter: &Arc<Waiter>) {
        let waiting = self.waiting.entry(Arc::clone(id)).or_default();
        waiting.push(Arc::clone(waiter));
    }
}

impl Coordinator for TransactionService {
    const TOPIC: &str = TRANSACTIONS_TOPIC;
    const DEFERS_TIMERS: bool = false;

    type Machine = TransactionCoordinator;
    type Pending = Pending;
    type Context<'a> = TransactionContext<'a>;
    type Effects = ();

    fn replay(machine: &mut TransactionCoordinator, partition: &Partition, entry: Entry<'_>) {
        let Entry::Record { key, value, .. } = entry else {
            return;
        };
        match TransactionRecord::decode(key, value) {
            Ok(Some(record)) => machine.replay(record),
            Ok(None) => tracing::debug!(?partition, "skipped a record of unknown type"),
            Err(error) => {
                tracing::warn!(?partition, %error, "skipped an invalid transaction record");
            }
        }
    }

    fn finish_loading(
        runtime: &TransactionRuntime,
        machine: &mut TransactionCoordinator,
        end: Offset,
        _elapsed: Duration,
    ) -> Pending {
        machine.finish_loading(runtime.now_ms(runtime.resources.clock.now()));
        let markers = machine.prepared_ids().into_iter().filter_map(|id| {
            let markers = PendingMarkers::new(machine.ending(&id)?, end);
            Some((id, markers))
        });
        Pending {
            markers: markers.collect(),
            ..Pending::default()
        }
    }

    fn key_count(machine: &TransactionCoordinator) -> usize {
        machine.list().count()
    }

    fn on_unloaded(pending: Pending) {
        let waiting = pending.waiting.values().flatten();
        waiting.for_each(|waiter| waiter.fire());
    }

    fn run_command<T>(
        operation: &mut Operation<'_, Self>,
        writer: &mut LogWriter<'_>,
        command: impl FnOnce(&mut TransactionCoordinator, &mut TransactionContext<'_>) -> T,
    ) -> T {
        let runtime = operation.runtime;
        let config = runtime.resources.config.get();
        let mut context = TransactionContext {
            now_ms: runtime.now_ms(operation.now),
            // The wall time is read under the shard's lock, so that a caller of `committing` never
            // sees a commit with an earlier timestamp afterwards.
            wall_ms: runtime.resources.clock.wall_ms(),
            limits: TransactionLimits {
                max_timeout_ms: config.transactions.max_timeout_ms,
                id_expiration_ms: config.transactions.id_expiration_ms,
            },
            writer,
            new_producer_id: &mut || runtime.coordinator.producer_ids.take(),
            is_foreign: &|id| {
                let next_id = runtime.resources.metadata.image().next_producer_id;
                is_foreign_producer(id, next_id) && !runtime.resources.config.get().strict_requests
            },
        };
        command(&mut operation.state.machine, &mut context)
    }

    fn next_deadline_ms(machine: &TransactionCoordinator) -> Option<i64> {
        machine.next_deadline_ms()
    }

    fn on_deadline(operation: &mut Operation<'_, Self>) {
        for id in operation.execute(|machine, context| machine.tick(context)) {
            tracing::info!(%id, "a transaction was aborted because it timed out");
            operation.add_pending_markers(&id);
        }
    }

    fn poll(operation: &mut Operation<'_, Self>) {
        operation.write_all_markers();
    }
}

impl Record for TransactionRecord {
    fn to_bytes(&self) -> (Bytes, Option<Bytes>) {
        self.encode()
    }
}

impl TransactionRuntime {
    /// Visits every transactional id of the loaded shards.
    pub fn for_each(&self, mut visit: impl FnMut(&str, &TransactionValue)) {
        for shard in self.shards() {
            let state = shard.lock();
            state
                .machine
                .list()
                .for_each(|(id, value)| visit(id, value));
        }
    }

    pub fn describe(&self, id: &str) -> Result<TransactionValue, ErrorCode> {
        let topics = &self.resources.metadata.image().topics;
        if topics.by_name(TRANSACTIONS_TOPIC).is_none() {
            return Err(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND);
        }
        let shard = self.shard_for(id)?;
        let value = shard.lock().machine.describe(id).cloned();
        value.ok_or(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)
    }

    /// Returns the committed transactions with records in `topic` whose markers are still pending,
    /// or `None` if the shard of `partition` is not available on this broker. A point-in-time read
    /// (cut) of the topic waits for these transactions.
    pub(crate) fn committing(
        &self,
        partition: &Arc<Partition>,
        topic: &str,
    ) -> Option<Vec<Commit>> {
        let shard = self
            .shard_on(partition)
            .filter(|shard| shard.is_responsive())?;
        let state = shard.lock();
        let ids = state.pending.markers.keys();
        let commits = ids
            .filter_map(|id| state.machine.ending(id))
            .filter(|ending| ending.committed && ending.partitions.iter().any(|one| one.0 == topic))
            .map(|ending| Commit {
                producer_id: ending.producer.id.0,
                epoch: ending.producer.epoch,
                stamp_ms: ending.stamp_ms,
            });
        state.is_active.then(|| commits.collect())
    }
}
