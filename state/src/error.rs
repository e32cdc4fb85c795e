//! The errors of state queries: for one replica, and for a whole topic.

use serde::{Deserialize, Serialize};

use crate::archive::MissingCut;
use crate::cut::time_text;
use crate::topic::Window;

/// The error that a broker returns for a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// A retry may succeed, a little later or on a new leader.
    #[error("{0}")]
    NotNow(String),
    #[error("compaction or retention has removed records of the cut")]
    Removed,
    #[error("the log was truncated below the cut, and holds other records there now")]
    Truncated,
    #[error("there is no snapshot or index for this cut")]
    NoShortcut,
    #[error("the snapshot cannot be read: {0}")]
    BadSnapshot(String),
    #[error("the index of keys failed: {0}")]
    BadIndex(String),
    #[error("not authorized: this needs {0}")]
    NotAuthorized(String),
    #[error("{0}")]
    Failed(String),
}

#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("topic \"{0}\" does not exist")]
    UnknownTopic(String),
    #[error(
        "this state of \"{topic}\" cannot be rebuilt: the oldest cut is {} (offsets {})",
        time_text(window.from_ms),
        window.from
    )]
    OutsideWindow { topic: String, window: Window },
    #[error("this state of \"{topic}\" cannot be rebuilt from the archive: {}", lack.why)]
    NotArchived {
        topic: String,
        lack: Box<MissingCut>,
    },
    #[error(
        "{} lies in the future: the broker's time is {}",
        time_text(*time_ms),
        time_text(*now_ms)
    )]
    Future { time_ms: i64, now_ms: i64 },
    #[error("offset {offset} lies beyond the end of partition {partition}, which is {end}")]
    BeyondEnd {
        partition: i32,
        offset: i64,
        end: i64,
    },
    #[error("the cut names {named} partitions, and the topic has {count}")]
    Partitions { named: usize, count: usize },
    #[error("partition {partition} of \"{topic}\": {refusal}")]
    Refused {
        topic: String,
        partition: i32,
        refusal: Refusal,
    },
    #[error("the broker cannot rebuild states")]
    NotServed,
    #[error("a broker's answer cannot be read: {0}")]
    Garbled(String),
    /// The broker did not respond. The request is retried for a while.
    #[error("{0}")]
    Unreachable(String),
    #[error("the operation was cancelled")]
    GivenUp,
    /// An error from the implementation of [`crate::Brokers`].
    #[error(transparent)]
    Client(Box<dyn std::error::Error + Send + Sync>),
}

impl StateError {
    pub(crate) fn garbled(why: impl ToString) -> StateError {
        StateError::Garbled(why.to_string())
    }
}
