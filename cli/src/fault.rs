//! How a command fails: a message, an error id and an exit code.
//!
//! The ids are explained in `commands/error/ids.txt`, the exit codes in `docs/reference/cli.md`.

use std::fmt;

use ottla_client::error::{Error, ErrorKind, write_report};
use ottla_protocol::error::ErrorCode;
use ottla_state::StateError;

/// Process exit codes; programs may rely on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    Failed = 1,
    Usage = 2,
    NotFound = 3,
    Conflict = 4,
    Auth = 5,
    Unreachable = 6,
    Partial = 7,
    Unhealthy = 8,
}

/// The failure of a command: what happened and, optionally, why and what to do next.
#[derive(Debug, Clone)]
pub(crate) struct Fault {
    /// Stable id, `E1101` and so on.
    pub(crate) id: &'static str,
    pub(crate) exit: Exit,
    pub(crate) what: String,
    pub(crate) why: Option<String>,
    pub(crate) hint: Option<String>,
    /// The Kafka error code, if the failure was caused by a broker's error response.
    pub(crate) code: Option<ErrorCode>,
    /// The failure has already been reported, so it is not printed again on exit.
    pub(crate) is_reported: bool,
    /// Further failures of the same command, which are printed before this one.
    pub(crate) others: Box<[Fault]>,
}

impl Fault {
    pub(crate) fn new(id: &'static str, exit: Exit, what: impl Into<String>) -> Self {
        Self {
            id,
            exit,
            what: what.into(),
            why: None,
            hint: None,
            code: None,
            is_reported: false,
            others: Box::default(),
        }
    }

    pub(crate) fn usage(what: impl Into<String>) -> Self {
        Self::new("E1001", Exit::Usage, what)
    }

    /// See [`Error::broker`].
    pub(crate) fn broker(doing: &str, code: i16, message: Option<&str>) -> Self {
        Error::broker(doing, code, message).into()
    }

    #[must_use]
    pub(crate) fn why(mut self, why: impl Into<String>) -> Self {
        self.why = Some(why.into());
        self
    }

    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Marks the failure as already reported, so that it only determines the exit code.
    #[must_use]
    pub(crate) fn told(mut self) -> Self {
        self.is_reported = true;
        self
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        let exit = match error.kind {
            ErrorKind::Other => Exit::Failed,
            ErrorKind::InvalidInput => Exit::Usage,
            ErrorKind::NotFound => Exit::NotFound,
            ErrorKind::Conflict => Exit::Conflict,
            ErrorKind::AccessDenied => Exit::Auth,
            ErrorKind::Unavailable => Exit::Unreachable,
            ErrorKind::Incomplete => Exit::Partial,
            ErrorKind::Corrupt => Exit::Unhealthy,
        };
        Self {
            why: error.why,
            hint: error.hint,
            code: error.code,
            ..Self::new(error.reason.id(), exit, error.what)
        }
    }
}

impl From<StateError> for Fault {
    fn from(error: StateError) -> Self {
        Error::from(error).into()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_report(
            out,
            self.id,
            &self.what,
            self.why.as_deref(),
            self.hint.as_deref(),
        )
    }
}

/// The result of every command.
pub(crate) type Outcome<T = ()> = Result<T, Fault>;
