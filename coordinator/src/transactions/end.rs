//! EndTxn: commits or aborts a transaction, and responds safely to late or retried requests.

use ottla_protocol::error::ErrorCode;

use super::init::new_producer;
use super::{EPOCH_MAX, Partitions, Producer, Scene, State, TransactionCoordinator};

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
enum Speaks {
    /// The request has the current producer id and epoch.
    Now,
    /// The request is a retry from a producer that has not learned of its new epoch yet.
    Again,
}

impl TransactionCoordinator {
    /// Handles EndTxn. Returns the producer id and epoch to use next. The outcome is final once the
    /// appended record is committed.
    pub fn end(
        &mut self,
        scene: &mut Scene<'_>,
        request: &EndTransaction,
    ) -> Result<Producer, ErrorCode> {
        let id = request.transactional_id.as_str();
        let speaks = match request.generation {
            Generation::Explicit => {
                self.of(id, request.producer)?;
                Speaks::Now
            }
            Generation::Implicit => self.who_speaks(id, request.producer)?,
        };
        let Some(transaction) = self.ids.get(id) else {
            return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        };
        let (state, current) = (transaction.value.state, transaction.value.producer);
        let is_implicit = request.generation == Generation::Implicit;
        let done = match state {
            State::CompleteCommit => Some(true),
            State::CompleteAbort => Some(false),
            _ => None,
        };
        match state {
            State::Ongoing => self.prepare(scene, request),
            State::PrepareCommit | State::PrepareAbort => {
                let is_same = (state == State::PrepareCommit) == request.commit;
                Err(match (is_same, is_implicit && speaks == Speaks::Now) {
                    (_, true) => ErrorCode::PRODUCER_FENCED,
                    (true, _) => ErrorCode::CONCURRENT_TRANSACTIONS,
                    (false, _) => ErrorCode::INVALID_TXN_STATE,
                })
            }
            _ if is_implicit && speaks == Speaks::Now && !request.commit => {
                self.abort_nothing(scene, id)
            }
            _ if is_implicit && speaks == Speaks::Now => Err(ErrorCode::INVALID_TXN_STATE),
            State::Empty if is_implicit => Err(ErrorCode::PRODUCER_FENCED),
            _ if done == Some(request.commit) => Ok(current),
            _ => Err(ErrorCode::INVALID_TXN_STATE),
        }
    }

    fn who_speaks(&self, id: &str, producer: Producer) -> Result<Speaks, ErrorCode> {
        let found = self.ids.get(id);
        let found = found.ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        let value = &found.value;
        let current = value.producer;
        if producer == current {
            return Ok(Speaks::Now);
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
            return Ok(Speaks::Again);
        }
        match producer.id == current.id || producer.id == value.previous_producer_id {
            true => Err(ErrorCode::PRODUCER_FENCED),
            false => Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
        }
    }

    fn prepare(
        &mut self,
        scene: &mut Scene<'_>,
        request: &EndTransaction,
    ) -> Result<Producer, ErrorCode> {
        let id = request.transactional_id.as_str();
        let Some(transaction) = self.ids.get(id) else {
            return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        };
        let mut next = transaction.value.clone();
        let last_epoch = next.producer.epoch;
        next.state = match request.commit {
            true => State::PrepareCommit,
            false => State::PrepareAbort,
        };
        next.generation = request.generation;
        if request.generation == Generation::Explicit {
            let producer = next.producer;
            self.write(scene, id, next)?;
            return Ok(producer);
        }
        next.producer.epoch = last_epoch.saturating_add(1);
        let mut goes_on_as = next.producer;
        if last_epoch >= EPOCH_MAX {
            goes_on_as = new_producer(scene)?;
            next.next_producer_id = goes_on_as.id;
        }
        self.write(scene, id, next)?;
        self.remember(id, Some(last_epoch));
        Ok(goes_on_as)
    }

    /// Aborts when no transaction is open. A write from the producer may still be in flight, so the
    /// epoch is bumped to fence it.
    fn abort_nothing(&mut self, scene: &mut Scene<'_>, id: &str) -> Result<Producer, ErrorCode> {
        let Some(transaction) = self.ids.get(id) else {
            return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        };
        let mut next = transaction.value.clone();
        let last = next.producer;
        if last.epoch >= EPOCH_MAX {
            next.producer = new_producer(scene)?;
            next.previous_producer_id = last.id;
        } else {
            next.producer.epoch += 1;
        }
        let producer = next.producer;
        next.state = State::CompleteAbort;
        next.partitions = Partitions::default();
        self.write(scene, id, next)?;
        self.remember(id, Some(last.epoch));
        Ok(producer)
    }
}
