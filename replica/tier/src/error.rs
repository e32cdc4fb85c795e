//! The errors of tiered storage.

use std::sync::Arc;

use ottla_replica::partition::{Partition, PartitionError};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    /// The store has failed or has not answered. A later attempt may succeed.
    #[error("{0}")]
    Store(Arc<str>),
    /// The store works, but it lacks an object or has damaged it. The text names the object.
    #[error("{0}")]
    Damaged(Arc<str>),
    /// The local log cannot be read or changed.
    #[error("{0}")]
    Log(Arc<str>),
    /// The partition has a new leader or a new state, or the controller has not answered.
    #[error("{0}")]
    Superseded(Arc<str>),
}

impl TierError {
    pub(crate) fn damaged(path: &str, flaw: &str) -> TierError {
        TierError::Damaged(format!("the object {path} {flaw}").into())
    }

    pub(crate) fn superseded(why: impl ToString) -> TierError {
        TierError::Superseded(why.to_string().into())
    }

    /// Turns damage into a temporary error while the metadata of `partition` is old, because such a
    /// broker may ask for objects that have been replaced or deleted.
    #[must_use]
    pub fn unless_stale(self, partition: &Partition) -> TierError {
        match self {
            TierError::Damaged(why) if !partition.has_recent_metadata() => {
                TierError::Superseded(why)
            }
            other => other,
        }
    }
}

impl From<PartitionError> for TierError {
    fn from(error: PartitionError) -> TierError {
        match error {
            PartitionError::Read(ottla_storage::log::ReadError::OffsetOutOfRange { .. }) => {
                TierError::superseded(error)
            }
            PartitionError::Read(_) | PartitionError::Log(_) => {
                TierError::Log(error.to_string().into())
            }
            _ => TierError::superseded(error),
        }
    }
}
