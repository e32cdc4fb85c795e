//! Keeps a late request of an older client out of its next transaction.
//!
//! Before KIP-890 one epoch serves many transactions, and their requests are all alike. A client
//! that times out sends its request again on a new connection and goes on. If the first copy is
//! read after that, it would open or end the next transaction.
//!
//! An older connection does not prove that a request is late: clients such as Flink keep pools of
//! them. So the request gets an error that clients retry. A client that is still on the connection
//! repeats the request and is served; on an abandoned connection nobody does. The first transaction
//! of an epoch has no earlier one, and is served at once. Nothing here is written to the log.

use std::collections::BTreeSet;

use ottla_protocol::error::ErrorCode;

use super::{EndTransaction, Generation, Producer, State, TransactionCoordinator};

/// How many connections of one producer can wait for their retry.
const RETRIES_MAX: usize = 16;

/// The connections of one producer epoch. Later connections have larger numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct Connections {
    /// No transaction of this epoch has ended yet; false when that is not known.
    is_first_transaction: bool,
    /// The connection of the last request that was served.
    current: u64,
    /// Older connections whose client was told to retry.
    told_to_retry: BTreeSet<u64>,
}

impl Connections {
    /// The same after a record with this state.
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
        if self.told_to_retry.remove(&connection) {
            self.current = connection;
            return Ok(());
        }
        if self.told_to_retry.len() >= RETRIES_MAX {
            self.told_to_retry.pop_first();
        }
        self.told_to_retry.insert(connection);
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

    /// The same for EndTxn, which changes nothing unless a transaction is open.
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
