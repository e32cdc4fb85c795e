//! The error type of the client, and of the services that are built on it.
//!
//! Callers match on [`ErrorKind`] to decide what to do, or on [`Reason`] for one exact cause. The
//! command line turns the kind into an exit code, and HTTP turns it into a status.

mod reason;

use std::fmt;

use ottla_protocol::error::ErrorCode;
use ottla_service::{Failure, FailureKind};
use ottla_store::{MarkerKind, StoreError, StoreErrorKind};

pub use reason::Reason;

pub type Outcome<T = ()> = Result<T, Error>;

/// The class of an error, by what a caller can do about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request is wrong and must be corrected.
    InvalidInput,
    NotFound,
    /// The present state forbids the operation: a name is taken, or a group has members.
    Conflict,
    /// Authentication or authorization failed.
    AccessDenied,
    /// A broker or a store cannot be reached or is not ready. A retry may succeed.
    Unavailable,
    /// Only a part of the work was done.
    Incomplete,
    /// Stored data is damaged or missing.
    Corrupt,
    Other,
}

/// A failure, with up to three sentences for people: what happened, why, and what to do next.
#[derive(Debug, Clone)]
pub struct Error {
    pub reason: Reason,
    pub kind: ErrorKind,
    pub what: String,
    pub why: Option<String>,
    pub hint: Option<String>,
    /// The Kafka error code, if the failure was caused by a broker's error response.
    pub code: Option<ErrorCode>,
}

impl Error {
    pub fn new(reason: Reason, kind: ErrorKind, what: impl Into<String>) -> Self {
        Self {
            reason,
            kind,
            what: what.into(),
            why: None,
            hint: None,
            code: None,
        }
    }

    pub fn invalid_input(what: impl Into<String>) -> Self {
        Self::new(Reason::InvalidArgument, ErrorKind::InvalidInput, what)
    }

    /// Returns what failed and why as one line, without the id and the hint.
    pub fn summary(&self) -> String {
        match &self.why {
            Some(why) => format!("{}: {why}", self.what),
            None => self.what.clone(),
        }
    }

    /// Whether the operation may succeed when it is retried with fresh metadata. A write to a
    /// mirror topic must be retried from the mirror's current end offset, because some of its
    /// batches may have been written.
    pub fn is_retriable(&self) -> bool {
        let is_transient = |code: ErrorCode| code.retriable() && code != ErrorCode::CORRUPT_MESSAGE;
        self.is_unavailable()
            || self.reason == Reason::MirrorEndMismatch
            || self.code.is_some_and(is_transient)
    }

    pub fn is_unavailable(&self) -> bool {
        self.kind == ErrorKind::Unavailable
    }

    /// Builds the error for a partition that does not exist, in a topic with `count` partitions.
    pub fn no_partition(topic: &str, partition: i32, count: usize) -> Self {
        let what = format!("topic \"{topic}\" has no partition {partition}");
        Self::new(Reason::UnknownTopicOrPartition, ErrorKind::NotFound, what)
            .why(format!("the topic has {count}, numbered from 0"))
            .code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    #[must_use]
    pub fn why(mut self, why: impl Into<String>) -> Self {
        self.why = Some(why.into());
        self
    }

    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    #[must_use]
    pub fn code(mut self, code: ErrorCode) -> Self {
        self.code = Some(code);
        self
    }

    /// Builds the error for a Kafka error `code` in a broker's response. `doing` describes the
    /// operation, and `message` is the broker's error message, if it sent one.
    pub fn broker(doing: &str, code: i16, message: Option<&str>) -> Self {
        let error = ErrorCode(code);
        let new = |reason, kind| Self::new(reason, kind, format!("{doing}: {}", error.name()));
        let failure = match error {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID => {
                new(Reason::UnknownTopicOrPartition, ErrorKind::NotFound)
                    .hint("`ottla topic list` shows the existing topics")
            }
            ErrorCode::GROUP_ID_NOT_FOUND => new(Reason::UnknownGroup, ErrorKind::NotFound)
                .hint("`ottla group list` shows the existing groups"),
            ErrorCode::TOPIC_ALREADY_EXISTS => new(Reason::TopicExists, ErrorKind::Conflict)
                .hint("add --if-not-exists to accept an existing topic"),
            ErrorCode::TOPIC_AUTHORIZATION_FAILED
            | ErrorCode::GROUP_AUTHORIZATION_FAILED
            | ErrorCode::CLUSTER_AUTHORIZATION_FAILED
            | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            | ErrorCode::SASL_AUTHENTICATION_FAILED => {
                new(Reason::NotAuthorized, ErrorKind::AccessDenied)
            }
            ErrorCode::REQUEST_TIMED_OUT => new(Reason::TimedOut, ErrorKind::Unavailable)
                .hint("the change may still take effect; check the result, or raise --timeout"),
            // These errors are transient, and the caller has already retried until its timeout.
            ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_COORDINATOR => new(Reason::TimedOut, ErrorKind::Unavailable)
                .hint("the brokers may have just started; try again, or raise --timeout"),
            ErrorCode::INVALID_REPLICATION_FACTOR => {
                new(Reason::InvalidReplicationFactor, ErrorKind::Other)
                    .hint("omit --replication-factor, or start more brokers")
            }
            ErrorCode::INVALID_TOPIC_EXCEPTION
            | ErrorCode::INVALID_PARTITIONS
            | ErrorCode::INVALID_CONFIG => new(Reason::InvalidSetting, ErrorKind::InvalidInput),
            _ => new(Reason::BrokerError, ErrorKind::Other),
        };
        let why = message.map_or_else(|| format!("Kafka error code {code}"), str::to_owned);
        failure.why(why).code(error)
    }

    /// Builds the error for an operation on a partition that has no leader.
    pub fn leader_not_available(doing: &str) -> Self {
        Self::broker(doing, ErrorCode::LEADER_NOT_AVAILABLE.0, None)
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        let (reason, kind) = match error.kind {
            StoreErrorKind::InvalidUrl => (Reason::InvalidArchiveUrl, ErrorKind::InvalidInput),
            StoreErrorKind::Denied => (Reason::StoreAccessDenied, ErrorKind::AccessDenied),
            StoreErrorKind::Unavailable | StoreErrorKind::TimedOut | StoreErrorKind::Cancelled => {
                (Reason::StoreFailed, ErrorKind::Unavailable)
            }
            StoreErrorKind::Io | StoreErrorKind::Refused => (Reason::StoreFailed, ErrorKind::Other),
            StoreErrorKind::MarkerMissing(MarkerKind::Archive) => {
                (Reason::ArchiveMarkerMissing, ErrorKind::Conflict)
            }
            StoreErrorKind::MarkerMissing(MarkerKind::Tables) => {
                (Reason::TableMarkerMissing, ErrorKind::Conflict)
            }
        };
        Error {
            why: error.why,
            hint: error.hint,
            ..Error::new(reason, kind, error.what)
        }
    }
}

/// An error counts as permanent only if its service says so.
impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let kind = match error.reason {
            Reason::StoreFailed
            | Reason::StoreAccessDenied
            | Reason::ArchiveMarkerMissing
            | Reason::TableMarkerMissing => FailureKind::Store,
            _ => FailureKind::Transient,
        };
        Failure {
            kind,
            id: error.reason.id(),
            cause: error.summary(),
            hint: error.hint,
        }
    }
}

impl std::error::Error for Error {}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_report(
            out,
            self.reason.id(),
            &self.what,
            self.why.as_deref(),
            self.hint.as_deref(),
        )
    }
}

/// Formats an error as `error[ID]: what`, followed by optional `why:` and `hint:` lines.
pub fn write_report(
    out: &mut fmt::Formatter<'_>,
    id: &str,
    what: &str,
    why: Option<&str>,
    hint: Option<&str>,
) -> fmt::Result {
    write!(out, "error[{id}]: {what}")?;
    if let Some(why) = why {
        write!(out, "\n  why:  {}", why.replace('\n', "\n        "))?;
    }
    if let Some(hint) = hint {
        write!(out, "\n  hint: {hint}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ottla_store::Marker;
    use ottla_store::fake::{Fake, Fault};

    use super::*;

    #[test]
    fn the_errors_of_a_store_keep_their_ids_and_count_as_failures_of_the_store() {
        let fake = Fake::immediate("/fake");
        let store = fake.store("test");
        fake.lock().faults.outage = Some(("delete", Fault::Fails));
        let cases = [
            (store.delete("a"), "E2041"),
            (Marker::archive("1").check(&store), "E2060"),
            (Marker::tables("1").check(&store), "E2112"),
        ];
        for (result, id) in cases {
            let error = result.unwrap_err();
            let failure = Failure::from(Error::from(error.clone()));
            assert_eq!(failure.kind, FailureKind::Store);
            assert_eq!(failure.id, id);
            assert_eq!(failure.cause, error.to_string());
            assert_eq!(failure.hint, error.hint);
        }
    }
}
