//! Non-fatal notices about a configuration: unknown and removed keys, keys without effect, Java
//! class names, clamped replication factors, and risky settings. The server logs them at startup,
//! and `ottla config check` lists them per key.

use std::fmt;

use super::source::Origin;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    UnknownKey {
        key: String,
        origin: Origin,
        suggestion: Option<&'static str>,
    },
    /// A key that was removed in Kafka 4 but still appears in configuration files.
    RemovedKey {
        key: String,
        origin: Origin,
        why: &'static str,
    },
    WithoutEffect {
        key: &'static str,
        origin: Origin,
        why: &'static str,
    },
    /// The value names a Java class. `meaning` explains what Ottla does instead.
    JavaClass {
        key: &'static str,
        origin: Origin,
        class: String,
        meaning: &'static str,
    },
    /// The key appears twice in one file. As in Kafka, the later value wins.
    SetTwice {
        key: String,
        origin: Origin,
        earlier: Origin,
    },
    /// The line is not UTF-8.
    Latin1 { key: String, origin: Origin },
    /// The value is quoted or is followed by a comment.
    Verbatim { key: String, origin: Origin },
    Clamped {
        key: &'static str,
        wanted: i32,
        brokers: usize,
    },
    /// The listener has no authentication, so any client that can connect may read and write
    /// everything.
    Unauthenticated {
        key: &'static str,
        listener: String,
        origin: Origin,
    },
    Dangerous {
        key: &'static str,
        origin: Origin,
        why: &'static str,
    },
}

impl Notice {
    pub fn key(&self) -> &str {
        match self {
            Notice::UnknownKey { key, .. }
            | Notice::RemovedKey { key, .. }
            | Notice::SetTwice { key, .. }
            | Notice::Verbatim { key, .. }
            | Notice::Latin1 { key, .. } => key,
            Notice::WithoutEffect { key, .. }
            | Notice::JavaClass { key, .. }
            | Notice::Clamped { key, .. }
            | Notice::Unauthenticated { key, .. }
            | Notice::Dangerous { key, .. } => key,
        }
    }

    /// Returns true if the server logs this notice as a warning rather than as information.
    pub fn is_warning(&self) -> bool {
        !matches!(
            self,
            Notice::WithoutEffect { .. } | Notice::JavaClass { .. }
        )
    }

    pub fn origin(&self) -> Option<&Origin> {
        match self {
            Notice::UnknownKey { origin, .. }
            | Notice::RemovedKey { origin, .. }
            | Notice::WithoutEffect { origin, .. }
            | Notice::JavaClass { origin, .. }
            | Notice::SetTwice { origin, .. }
            | Notice::Latin1 { origin, .. }
            | Notice::Verbatim { origin, .. }
            | Notice::Unauthenticated { origin, .. }
            | Notice::Dangerous { origin, .. } => Some(origin),
            Notice::Clamped { .. } => None,
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(origin) = self.origin() {
            write!(f, "{origin}: ")?;
        }
        match self {
            Notice::UnknownKey {
                key, suggestion, ..
            } => {
                write!(f, "{key} is not a known key and is ignored")?;
                match suggestion {
                    Some(name) => write!(f, "; did you mean {name}?"),
                    None => Ok(()),
                }
            }
            Notice::RemovedKey { key, why, .. } => {
                write!(f, "{key} no longer exists in Kafka 4 and is ignored: {why}")
            }
            Notice::WithoutEffect { key, why, .. } => write!(f, "{key} has no effect: {why}"),
            Notice::JavaClass {
                key,
                class,
                meaning,
                ..
            } => {
                write!(f, "{key} names the Java class {class}: {meaning}")
            }
            Notice::SetTwice { key, earlier, .. } => {
                write!(f, "{key} is set again; the value at {earlier} is ignored")
            }
            Notice::Latin1 { key, .. } => write!(
                f,
                "{key}: the line is not UTF-8 and is read as Latin-1, as in Java; save the file \
                 as UTF-8 if characters are garbled"
            ),
            Notice::Verbatim { key, .. } => write!(
                f,
                "{key}: quotes, and a # after the value, are part of the value, as in Kafka"
            ),
            Notice::Clamped {
                key,
                wanted,
                brokers,
            } => write!(
                f,
                "{key} is {wanted}, but only {brokers} broker can hold replicas: internal topics \
                 are created with {brokers}"
            ),
            Notice::Unauthenticated { key, listener, .. } => write!(
                f,
                "{key}: {listener} is reachable from other machines without authentication: any \
                 client that connects may read, write and delete everything"
            ),
            Notice::Dangerous { key, why, .. } => write!(f, "{key}: {why}"),
        }
    }
}
