//! The interface through which a coordinator appends records to its partition.

use ottla_protocol::error::ErrorCode;

use crate::transactions::Producer;

/// Appends records of type `R` to the partition of one coordinator shard.
pub trait PartitionWriter<R> {
    /// Appends all records atomically and in order, or none of them. The error is one that clients
    /// of a coordinator understand; UNKNOWN_SERVER_ERROR means that the records are too large.
    fn append(&mut self, records: &[R]) -> Result<(), ErrorCode>;

    /// Appends the records as part of the open transaction of `producer`.
    fn append_in(&mut self, _producer: Producer, _records: &[R]) -> Result<(), ErrorCode> {
        Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }
}
