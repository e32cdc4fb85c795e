//! The error of the client, and of the services that are built on it.
//!
//! Callers match on [`ErrorKind`] to decide what to do, or on [`Reason`] for one exact cause. The
//! command line turns the kind into an exit code, and HTTP turns it into a status.

mod reason;

use std::fmt;

use ottla_protocol::error::ErrorCode;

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
    /// What a broker answered, where that is the cause.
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

    /// Whether the operation may succeed when it is repeated with fresh metadata. A write to a
    /// mirror must be repeated from where the mirror ends now, as a part may have been written.
    pub fn is_retriable(&self) -> bool {
        let is_transient = |code: ErrorCode| code.retriable() && code != ErrorCode::CORRUPT_MESSAGE;
        self.is_unavailable()
            || self.reason == Reason::MirrorEndMismatch
            || self.code.is_some_and(is_transient)
    }

    pub fn is_unavailable(&self) -> bool {
        self.kind == ErrorKind::Unavailable
    }

    /// The topic has only `count` partitions.
    pub fn no_partition(topic: &str, partition: i32, count: usize) -> Self {
        let what = format!("topic \"{topic}\" has no partition {partition}");
        Self::new(Reason::UnknownTopicOrPartition, ErrorKind::NotFound, what)
            .why(format!("it has {count}, numbered from 0"))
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

    /// An error code that a broker answered to `doing`, with its own message where it sent one.
    pub fn broker(doing: &str, code: i16, message: Option<&str>) -> Self {
        let error = ErrorCode(code);
        let (reason, kind, hint) = match error {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID => (
                Reason::UnknownTopicOrPartition,
                ErrorKind::NotFound,
                Some("`ottla topic list` shows what exists"),
            ),
            ErrorCode::GROUP_ID_NOT_FOUND => (
                Reason::UnknownGroup,
                ErrorKind::NotFound,
                Some("`ottla group list` shows what exists"),
            ),
            ErrorCode::TOPIC_ALREADY_EXISTS => (
                Reason::TopicExists,
                ErrorKind::Conflict,
                Some("add --if-not-exists when an existing topic is fine"),
            ),
            ErrorCode::TOPIC_AUTHORIZATION_FAILED
            | ErrorCode::GROUP_AUTHORIZATION_FAILED
            | ErrorCode::CLUSTER_AUTHORIZATION_FAILED
            | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            | ErrorCode::SASL_AUTHENTICATION_FAILED => {
                (Reason::NotAuthorized, ErrorKind::AccessDenied, None)
            }
            ErrorCode::REQUEST_TIMED_OUT => (
                Reason::TimedOut,
                ErrorKind::Unavailable,
                Some("the change may still happen; look again, or raise --timeout"),
            ),
            // All of them pass, and were waited for.
            ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_COORDINATOR => (
                Reason::TimedOut,
                ErrorKind::Unavailable,
                Some("the brokers may have just started; try again, or raise --timeout"),
            ),
            ErrorCode::INVALID_REPLICATION_FACTOR => (
                Reason::InvalidReplicationFactor,
                ErrorKind::Other,
                Some("leave --replication-factor out, or start more brokers"),
            ),
            ErrorCode::INVALID_TOPIC_EXCEPTION
            | ErrorCode::INVALID_PARTITIONS
            | ErrorCode::INVALID_CONFIG => (Reason::InvalidSetting, ErrorKind::InvalidInput, None),
            _ => (Reason::BrokerError, ErrorKind::Other, None),
        };
        let mut failure = Self::new(reason, kind, format!("{doing}: {}", error.name()));
        failure.why = message
            .map(str::to_owned)
            .or_else(|| Some(format!("Kafka error code {code}")));
        failure.code = Some(error);
        failure.hint = hint.map(str::to_owned);
        failure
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

/// Writes an error in the layout that all of Ottla's errors have.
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
