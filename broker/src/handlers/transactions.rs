//! Handlers for the APIs of transactional producers, for transaction markers, and for inspecting
//! transactions.

mod add_offsets;
pub(crate) mod add_partitions;
mod describe;
mod end;
pub(crate) mod markers;

pub use add_offsets::handle as add_offsets;
pub use add_partitions::handle as add_partitions;
pub use describe::{describe, list};
pub use end::handle as end;
pub use markers::handle as write_markers;

use ottla_coordinator::transactions::Producer;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::ProducerId as WireProducerId;
use ottla_protocol::types::ProducerId;

/// The first version of the transaction coordinator APIs that supports PRODUCER_FENCED.
const FENCED_FROM: i16 = 2;

fn producer(id: WireProducerId, epoch: i16) -> Producer {
    let id = ProducerId(id.0);
    Producer { id, epoch }
}

/// Maps an error code to one that the client's version understands.
fn error_for_version(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::PRODUCER_FENCED if version < FENCED_FROM => ErrorCode::INVALID_PRODUCER_EPOCH,
        error => error,
    }
}

#[cfg(test)]
mod tests;
