//! What a command says when it fails: what happened, why, and what to type next.
//!
//! Owns the exit codes (documented in `docs/reference/cli.md`) and the stable ids of client-side
//! errors. The command line prints a [`Fault`], HTTP answers with it.

use std::fmt;

use ottla_protocol::error::ErrorCode;

/// Process exit codes; programs may rely on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Failed = 1,
    Usage = 2,
    NotFound = 3,
    Conflict = 4,
    Auth = 5,
    Unreachable = 6,
    Partial = 7,
    Unhealthy = 8,
}

/// A failure, told in up to three sentences.
#[derive(Debug, Clone)]
pub struct Fault {
    /// Stable id, `E1101` and so on.
    pub id: &'static str,
    pub exit: Exit,
    pub what: String,
    pub why: Option<String>,
    pub hint: Option<String>,
    /// What a broker answered, where that is the cause.
    pub code: Option<ErrorCode>,
    /// It is said already.
    pub is_told: bool,
    /// What else failed in the same command.
    pub others: Box<[Fault]>,
}

impl Fault {
    pub fn new(id: &'static str, exit: Exit, what: impl Into<String>) -> Self {
        Self {
            id,
            exit,
            what: what.into(),
            why: None,
            hint: None,
            code: None,
            is_told: false,
            others: Box::default(),
        }
    }

    pub fn usage(what: impl Into<String>) -> Self {
        Self::new("E1001", Exit::Usage, what)
    }

    /// The topic has only `count` partitions.
    pub fn no_partition(topic: &str, partition: i32, count: usize) -> Self {
        let what = format!("topic \"{topic}\" has no partition {partition}");
        Self::new("E1204", Exit::NotFound, what)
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

    /// Only its exit code is left to give.
    #[must_use]
    pub fn told(mut self) -> Self {
        self.is_told = true;
        self
    }

    /// An error code that a broker answered to `doing`, with its own message where it sent one.
    pub fn broker(doing: &str, code: i16, message: Option<&str>) -> Self {
        let error = ErrorCode(code);
        let (id, exit, hint) = match error {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID => (
                "E1204",
                Exit::NotFound,
                Some("`ottla topic list` shows what exists"),
            ),
            ErrorCode::GROUP_ID_NOT_FOUND => (
                "E1209",
                Exit::NotFound,
                Some("`ottla group list` shows what exists"),
            ),
            ErrorCode::TOPIC_ALREADY_EXISTS => (
                "E1205",
                Exit::Conflict,
                Some("add --if-not-exists when an existing topic is fine"),
            ),
            ErrorCode::TOPIC_AUTHORIZATION_FAILED
            | ErrorCode::GROUP_AUTHORIZATION_FAILED
            | ErrorCode::CLUSTER_AUTHORIZATION_FAILED
            | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            | ErrorCode::SASL_AUTHENTICATION_FAILED => ("E1206", Exit::Auth, None),
            ErrorCode::REQUEST_TIMED_OUT => (
                "E1207",
                Exit::Unreachable,
                Some("the change may still happen; look again, or raise --timeout"),
            ),
            // All of them pass, and were waited for.
            ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_COORDINATOR => (
                "E1207",
                Exit::Unreachable,
                Some("the brokers may have just started; try again, or raise --timeout"),
            ),
            ErrorCode::INVALID_REPLICATION_FACTOR => (
                "E1208",
                Exit::Failed,
                Some("leave --replication-factor out, or start more brokers"),
            ),
            ErrorCode::INVALID_TOPIC_EXCEPTION
            | ErrorCode::INVALID_PARTITIONS
            | ErrorCode::INVALID_CONFIG => ("E1214", Exit::Usage, None),
            _ => ("E1200", Exit::Failed, None),
        };
        let mut fault = Self::new(id, exit, format!("{doing}: {}", error.name()));
        fault.why = message
            .map(str::to_owned)
            .or_else(|| Some(format!("Kafka error code {code}")));
        fault.code = Some(error);
        fault.hint = hint.map(str::to_owned);
        fault
    }
}

impl std::error::Error for Fault {}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "error[{}]: {}", self.id, self.what)?;
        if let Some(why) = &self.why {
            write!(out, "\n  why:  {}", why.replace('\n', "\n        "))?;
        }
        if let Some(hint) = &self.hint {
            write!(out, "\n  hint: {hint}")?;
        }
        Ok(())
    }
}

/// The result of every command.
pub type Outcome<T = ()> = Result<T, Fault>;
