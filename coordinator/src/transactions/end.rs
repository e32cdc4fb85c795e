//! EndTxn: commits or aborts a transaction, and responds safely to late or retried requests.

use ottla_protocol::error::ErrorCode;

use super::init::new_producer;
use super::{
    EPOCH_MAX, Partitions, Producer, State, TransactionContext, TransactionCoordinator,
    TransactionValue,
};

/// The transaction protocol that a client uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Generation {
    /// The client adds partitions before it writes to them, and one epoch covers many transactions.
    #[default]
    Explicit,
    /// KIP-890: partitions are added when the client writes to them, and each transaction has its
    /// own epoch.
    Implicit,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndTransaction {
    pub transactional_id: String,
    pub producer: Producer,
    pub commit: bool,
    pub generation: Generation,
}

/// How the epoch of a request relates to the one in the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestEpoch {
    /// The request has the current producer id and epoch.
    Current,
    /// The request is a retry from a producer that has not learned of its new epoch yet.
    Previous,
}

impl TransactionCoordinator {
    /// Handles EndTxn. Returns the producer id and epoch to use next. The outcome is final once the
    /// appended record is committed.
    pub fn end(
        &mut self,
        context: &mut TransactionContext<'_>,
        request: &EndTransaction,
    ) -> Result<Producer, ErrorCode> {
        let id = request.transactional_id.as_str();
        if !request.commit {
            if self.is_newcomer(context, id, request.producer, request.generation) {
                return self.admit_newcomer(context, id, request.producer);
            }
            if let Some(admitted) = self.admitted_as(id, request.producer) {
                return Ok(admitted);
            }
        }
        let request_epoch = match request.generation {
            Generation::Explicit => {
                self.of(id, request.producer)?;
                RequestEpoch::Current
            }
            Generation::Implicit => self.classify_epoch(id, request.producer)?,
        };
        let Some(transaction) = self.ids.get(id) else {
            return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        };
        let state = transaction.value.state;
        let current = transaction.value.producer;
        let is_implicit = request.generation == Generation::Implicit;
        let is_implicit_and_current = is_implicit && request_epoch == RequestEpoch::Current;
        let done = match state {
            State::CompleteCommit => Some(true),
            State::CompleteAbort => Some(false),
            _ => None,
        };
        match state {
            State::Ongoing => self.prepare(context, request, transaction.value.clone()),
            State::PrepareCommit | State::PrepareAbort if is_implicit_and_current => {
                Err(ErrorCode::PRODUCER_FENCED)
            }
            State::PrepareCommit if request.commit => Err(ErrorCode::CONCURRENT_TRANSACTIONS),
            State::PrepareAbort if !request.commit => Err(ErrorCode::CONCURRENT_TRANSACTIONS),
            State::PrepareCommit | State::PrepareAbort => Err(ErrorCode::INVALID_TXN_STATE),
            _ if is_implicit_and_current && !request.commit => {
                self.abort_empty(context, id, transaction.value.clone())
            }
            _ if is_implicit_and_current => Err(ErrorCode::INVALID_TXN_STATE),
            State::Empty if is_implicit => Err(ErrorCode::PRODUCER_FENCED),
            _ if done == Some(request.commit) => Ok(current),
            _ => Err(ErrorCode::INVALID_TXN_STATE),
        }
    }

    fn classify_epoch(&self, id: &str, producer: Producer) -> Result<RequestEpoch, ErrorCode> {
        let found = self.ids.get(id);
        let found = found.ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        let value = &found.value;
        let current = value.producer;
        if producer == current {
            return Ok(RequestEpoch::Current);
        }
        let is_before =
            producer.id == current.id && producer.epoch.checked_add(1) == Some(current.epoch);
        // The epochs of the previous producer id were exhausted, and the producer was given a new
        // id.
        let had_last_of_id = producer.id == value.previous_producer_id
            && producer.epoch >= EPOCH_MAX
            && current.epoch == 0;
        let may_repeat = value.state != State::Ongoing;
        if may_repeat && (is_before || had_last_of_id) {
            return Ok(RequestEpoch::Previous);
        }
        if producer.id == current.id || producer.id == value.previous_producer_id {
            Err(ErrorCode::PRODUCER_FENCED)
        } else {
            Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING)
        }
    }

    fn prepare(
        &mut self,
        context: &mut TransactionContext<'_>,
        request: &EndTransaction,
        mut next: TransactionValue,
    ) -> Result<Producer, ErrorCode> {
        let id = request.transactional_id.as_str();
        let last_epoch = next.producer.epoch;
        next.state = if request.commit {
            State::PrepareCommit
        } else {
            State::PrepareAbort
        };
        next.generation = request.generation;
        if request.generation == Generation::Explicit {
            let producer = next.producer;
            self.write(context, id, next)?;
            return Ok(producer);
        }
        next.producer.epoch = last_epoch.saturating_add(1);
        let mut next_producer = next.producer;
        if last_epoch >= EPOCH_MAX {
            next_producer = new_producer(context)?;
            next.next_producer_id = next_producer.id;
        }
        self.write(context, id, next)?;
        self.set_last_epoch(id, Some(last_epoch));
        Ok(next_producer)
    }

    /// Aborts when no transaction is open. A write from the producer may still be in flight, so the
    /// epoch is bumped to fence it.
    fn abort_empty(
        &mut self,
        context: &mut TransactionContext<'_>,
        id: &str,
        mut next: TransactionValue,
    ) -> Result<Producer, ErrorCode> {
        let last = next.producer;
        if last.epoch >= EPOCH_MAX {
            next.producer = new_producer(context)?;
            next.previous_producer_id = last.id;
        } else {
            next.producer.epoch += 1;
        }
        let producer = next.producer;
        next.state = State::CompleteAbort;
        next.partitions = Partitions::default();
        self.write(context, id, next)?;
        self.set_last_epoch(id, Some(last.epoch));
        Ok(producer)
    }
}
