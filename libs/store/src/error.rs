//! The errors of a store.

use std::fmt;

pub type StoreResult<T = ()> = Result<T, StoreError>;

/// The cause of an error. Unless it is `InvalidUrl`, a write that failed may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreErrorKind {
    /// The URL or one of its options must be corrected.
    InvalidUrl,
    /// The credentials are missing or were rejected.
    Denied,
    /// A bucket cannot be reached, or has answered with an error.
    Unavailable,
    /// The file system of a directory has returned an error.
    Io,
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
    /// The caller of a request adds `what`.
    pub(crate) fn new(kind: StoreErrorKind, why: impl Into<String>) -> StoreError {
        StoreError {
            kind,
            what: String::new(),
            why: Some(why.into()),
            hint: None,
        }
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
