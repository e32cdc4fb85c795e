//! The errors of a store.

use std::fmt;

use crate::MarkerKind;

pub type StoreResult<T = ()> = Result<T, StoreError>;

/// The cause of an error. Whatever it is, a write that has failed may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreErrorKind {
    /// The URL or one of its options must be corrected.
    InvalidUrl,
    /// The credentials are missing or were rejected.
    Denied,
    /// A bucket cannot be reached, or has answered with an error.
    Unavailable,
    /// A bucket accepts the credentials, but refuses the request until an operator changes
    /// something, such as an object's storage class.
    Refused,
    /// The file system of a directory has returned an error.
    Io,
    TimedOut,
    /// The caller's session has been cancelled.
    Cancelled,
    /// The store works, but it is not the one that the cluster has initialized.
    MarkerMissing(MarkerKind),
}

/// A failure, with up to three sentences for people: what happened, why, and what to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreError {
    pub kind: StoreErrorKind,
    pub what: String,
    pub why: Option<String>,
    pub hint: Option<String>,
}

impl StoreError {
    /// A call replaces `what` with its operation and its path.
    pub(crate) fn new(kind: StoreErrorKind, why: impl Into<String>) -> StoreError {
        StoreError {
            kind,
            what: "cannot use the store".to_owned(),
            why: Some(why.into()),
            hint: None,
        }
    }

    pub(crate) fn timed_out() -> StoreError {
        StoreError::new(StoreErrorKind::TimedOut, "the store's response timed out")
    }

    pub(crate) fn hint(self, hint: impl Into<String>) -> StoreError {
        StoreError {
            hint: Some(hint.into()),
            ..self
        }
    }
}

impl std::error::Error for StoreError {}

/// Writes what failed and why as one line.
impl fmt::Display for StoreError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.why {
            Some(why) => write!(out, "{}: {why}", self.what),
            None => out.write_str(&self.what),
        }
    }
}
