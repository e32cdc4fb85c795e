//! Keeps a delayed request of an older client out of that client's next transaction.
//!
//! Before KIP-890, one epoch covers many transactions, whose requests are indistinguishable. A
//! client that times out resends its request on a new connection and continues. If the broker reads
//! the first copy after that, the copy would start or end the next transaction.
//!
//! An older connection does not prove that a request is stale, because clients such as Flink keep
//! connection pools. The request therefore gets a retriable error. A client that still uses the
//! connection retries and is served, while no retry arrives on an abandoned connection. The first
//! transaction of an epoch has no predecessor and is served immediately. This state is not written
//! to the log.

use std::collections::BTreeSet;

use ottla_protocol::error::ErrorCode;

use super::{EndTransaction, Generation, Producer, State, TransactionCoordinator};

/// The maximum number of connections per producer on which a retry is awaited.
const RETRIES_MAX: usize = 16;

/// The connections of one producer epoch. Later connections have larger numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct Connections {
    /// No transaction of this epoch has ended yet. False if that is unknown.
    is_first_transaction: bool,
    /// The connection of the last request that was served.
    current: u64,
    /// The older connections on which a retriable error was returned.
    awaiting_retry: BTreeSet<u64>,
}

impl Connections {
    /// Returns the connection state after a record with `state` has been applied.
    pub(super) fn after(mut self, state: State) -> Connections {
        self.is_first_transaction = match state {
            State::Empty => true,
            State::Ongoing => self.is_first_transaction,
            _ => false,
        };
        self
    }

    fn check(&mut self, connection: u64) -> Result<(), ErrorCode> {
        if self.is_first_transaction || connection >= self.current {
            self.current = self.current.max(connection);
            return Ok(());
        }
        if self.awaiting_retry.remove(&connection) {
            self.current = connection;
            return Ok(());
        }
        if self.awaiting_retry.len() >= RETRIES_MAX {
            self.awaiting_retry.pop_first();
        }
        self.awaiting_retry.insert(connection);
        Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }
}

impl TransactionCoordinator {
    /// Whether a request that adds to a transaction may be served on this connection now.
    pub fn check_connection(
        &mut self,
        id: &str,
        producer: Producer,
        connection: u64,
    ) -> Result<(), ErrorCode> {
        match self.ids.get_mut(id) {
            Some(one) if one.value.producer == producer => one.connections.check(connection),
            // The command itself refuses an unknown or fenced producer.
            _ => Ok(()),
        }
    }

    /// Like `check_connection`, for EndTxn. That request changes nothing unless a transaction is
    /// open.
    pub fn check_connection_to_end(
        &mut self,
        request: &EndTransaction,
        connection: u64,
    ) -> Result<(), ErrorCode> {
        let id = request.transactional_id.as_str();
        let Some(one) = self.ids.get(id) else {
            return Ok(());
        };
        let is_harmless = one.value.state != State::Ongoing && connection < one.connections.current;
        if is_harmless || request.generation == Generation::Implicit {
            return Ok(());
        }
        self.check_connection(id, request.producer, connection)
    }
}
