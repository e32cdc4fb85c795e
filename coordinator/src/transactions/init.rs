//! InitProducerId for transactional producers. The previous producer with the same transactional id
//! is fenced, and its open transaction is aborted first.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::ProducerId;

use super::{
    EPOCH_MAX, Generation, NAME_MAX_BYTES, Partitions, Producer, State, TransactionContext,
    TransactionCoordinator, TransactionValue,
};

/// The request of a producer that starts, or that reinitializes after an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitProducer {
    pub transactional_id: String,
    pub timeout_ms: i32,
    /// The producer's current id and epoch. `None` for a producer that has just started.
    pub had: Option<Producer>,
}

impl TransactionCoordinator {
    /// Returns the new producer id and epoch. CONCURRENT_TRANSACTIONS means that the previous
    /// transaction is still being completed.
    pub fn init_producer(
        &mut self,
        context: &mut TransactionContext<'_>,
        request: &InitProducer,
    ) -> Result<Producer, ErrorCode> {
        let id = request.transactional_id.as_str();
        if !(1..=NAME_MAX_BYTES).contains(&id.len()) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        if !(1..=context.limits.max_timeout_ms).contains(&request.timeout_ms) {
            return Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT);
        }
        let Some(transaction) = self.ids.get(id) else {
            let first = new_producer(context)?;
            return self.start_epoch(context, request, first, ProducerId::NONE, None);
        };
        let value = &transaction.value;
        let last_epoch = transaction.last_epoch;
        let state = value.state;
        let current = value.producer;
        let previous = value.previous_producer_id;
        let is_retry = match request.had {
            None => false,
            Some(had) if had == current => false,
            // The producer missed the response with its new epoch.
            Some(had) if had.id == current.id && Some(had.epoch) == last_epoch => true,
            Some(had) if had.id == previous && had.epoch >= EPOCH_MAX && current.epoch == 0 => true,
            Some(_) => return Err(ErrorCode::PRODUCER_FENCED),
        };
        match state {
            State::PrepareCommit | State::PrepareAbort => {
                return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
            }
            State::Ongoing if is_retry => return Err(ErrorCode::PRODUCER_FENCED),
            State::Ongoing => {
                self.abort_and_fence(context, id)?;
                return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
            }
            State::Empty | State::CompleteCommit | State::CompleteAbort | State::Dead => {}
        }
        if current.epoch >= EPOCH_MAX {
            let first = new_producer(context)?;
            return self.start_epoch(context, request, first, current.id, None);
        }
        if is_retry {
            return Ok(current);
        }
        let next = Producer {
            epoch: current.epoch + 1,
            ..current
        };
        let last_epoch = request.had.map(|had| had.epoch);
        self.start_epoch(context, request, next, previous, last_epoch)
    }

    pub(super) fn start_epoch(
        &mut self,
        context: &mut TransactionContext<'_>,
        request: &InitProducer,
        producer: Producer,
        previous_producer_id: ProducerId,
        last_epoch: Option<i16>,
    ) -> Result<Producer, ErrorCode> {
        let id = request.transactional_id.as_str();
        let value = TransactionValue {
            producer,
            previous_producer_id,
            next_producer_id: ProducerId::NONE,
            timeout_ms: request.timeout_ms,
            state: State::Empty,
            partitions: Partitions::default(),
            updated_ms: context.now_ms,
            started_ms: -1,
            generation: Generation::Explicit,
        };
        self.write(context, id, value)?;
        self.set_last_epoch(id, last_epoch);
        Ok(producer)
    }

    /// Aborts the open transaction of `id` and bumps the epoch, which fences its producer.
    pub(super) fn abort_and_fence(
        &mut self,
        context: &mut TransactionContext<'_>,
        id: &str,
    ) -> Result<(), ErrorCode> {
        let Some(transaction) = self.ids.get(id) else {
            return Ok(());
        };
        let mut next = transaction.value.clone();
        let last_epoch = next.producer.epoch;
        next.state = State::PrepareAbort;
        next.producer.epoch = last_epoch.saturating_add(1);
        self.write(context, id, next)?;
        self.set_last_epoch(id, Some(last_epoch));
        Ok(())
    }
}

pub(super) fn new_producer(context: &mut TransactionContext<'_>) -> Result<Producer, ErrorCode> {
    let id = (context.new_producer_id)().ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?;
    Ok(Producer { id, epoch: 0 })
}
