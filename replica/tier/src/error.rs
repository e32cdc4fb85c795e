//! The errors of tiered storage.

use std::sync::Arc;

use ottla_replica::partition::PartitionError;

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
