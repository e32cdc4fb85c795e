//! Handles batches that start a transaction in their partition. Before they are appended, the
//! transaction coordinator adds or verifies the partitions, in one call for the whole request.

use std::sync::Arc;
use std::time::Instant;

use ottla_coordinator::transactions::{Generation, Partitions, Producer};
use ottla_protocol::batch::{BatchHeader, RecordBatch};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::clock::Times;
use ottla_replica::partition::{Guard, Partition, TransactionStatus};
use ottla_replica::purgatory::{LazyWait, Waiter};

use super::{Outcome, Produce, Refused};
use crate::coordinators::transactions::participants::{Joining, produce_error};
use crate::handlers::groups::find_coordinator::ensure_transactions_topic;
use crate::request::reply::Reply;

/// The first Produce version that implicitly adds partitions to the transaction.
const IMPLICIT_FROM: i16 = 12;
/// The first version whose clients understand TRANSACTION_ABORTABLE.
const ABORTABLE_FROM: i16 = 11;

/// A batch that starts a transaction in its partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct TransactionStart {
    header: BatchHeader,
    /// The offset of the producer's last transaction marker at the time of the call to the
    /// coordinator.
    last_marker: Option<Offset>,
}

impl TransactionStart {
    /// Returns `None` for a batch that starts no transaction or that will be rejected anyway.
    pub(super) fn of(partition: &Partition, header: &BatchHeader) -> Option<TransactionStart> {
        if !header.is_transactional() {
            return None;
        }
        match partition.transaction_status(header.producer_id, header.producer_epoch) {
            Ok(TransactionStatus::Begins(last_marker)) => Some(TransactionStart {
                header: *header,
                last_marker,
            }),
            _ => None,
        }
    }

    fn producer(&self) -> Producer {
        Producer {
            id: self.header.producer_id,
            epoch: self.header.producer_epoch,
        }
    }
}

impl Produce {
    fn generation(&self) -> Generation {
        match self.version {
            IMPLICIT_FROM.. => Generation::Implicit,
            _ => Generation::Explicit,
        }
    }

    /// Asks the coordinator to add or verify all partitions in `txn_starts`.
    pub(super) fn join(
        &self,
        waiter: &Arc<Waiter>,
        now: Instant,
        txn_starts: &[(&Partition, TransactionStart)],
    ) -> Reply<Result<(), ErrorCode>> {
        let (Some((_, first)), Some(id)) = (txn_starts.first(), &self.transactional_id) else {
            return Reply::Now(Ok(()));
        };
        let generation = self.generation();
        let verifies = self.broker.live_config().transactions.verifies;
        if generation == Generation::Explicit && !verifies {
            return Reply::Now(Ok(()));
        }
        // All batches of a request must come from the same producer.
        if txn_starts
            .iter()
            .any(|(_, one)| one.producer() != first.producer())
        {
            return Reply::Now(Err(ErrorCode::INVALID_TXN_STATE));
        }
        let mut partitions = Partitions::default();
        for (partition, _) in txn_starts {
            partitions.add(&Partitions::one(&partition.topic, partition.index));
        }
        let joining = Joining {
            transactional_id: id.clone(),
            producer: first.producer(),
            generation,
            partitions,
        };
        ensure_transactions_topic(&self.broker.topics());
        let transactions = &self.broker.coordinators.transactions;
        transactions.add_or_verify(waiter, now, joining)
    }

    /// Returns the first batch of a transaction if the coordinator has accepted its partition and
    /// the batch is valid. Otherwise notifies the partition that the batch will not be appended.
    pub(super) fn check_joined(
        &self,
        partition: &Partition,
        txn_start: TransactionStart,
        joined: Result<(), ErrorCode>,
        validated: Result<RecordBatch, Refused>,
    ) -> Result<RecordBatch, Refused> {
        let knows_abortable = self.version >= ABORTABLE_FROM;
        joined
            .map_err(|error| Refused::Transaction(produce_error(error, knows_abortable)))
            .and(validated)
            .inspect_err(|_| partition.put_off(&txn_start.header))
    }

    pub(super) fn guard(&self, txn_start: TransactionStart) -> Guard {
        match self.generation() {
            Generation::Explicit => Guard::Marker(txn_start.last_marker),
            Generation::Implicit => Guard::Epoch,
        }
    }

    /// Appends the first batch of a transaction.
    pub(super) fn append_first(
        &self,
        partition: &Arc<Partition>,
        index: i32,
        txn_start: TransactionStart,
        batch: RecordBatch,
        times: Times,
        wait: &mut LazyWait<'_>,
    ) -> Outcome {
        let commit = (self.acks != 0).then_some(&mut *wait);
        let guard = self.guard(txn_start);
        let appended =
            partition.append_participant(self.writer.as_ref(), batch, times, commit, guard);
        self.appended(partition, index, appended, wait)
    }
}
