//! The reasons for which a column may differ from the database or application that it comes from.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_state::Offsets;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Doubt {
    /// The field's name, or `*` if whole rows may differ.
    pub column: Arc<str>,
    pub cause: Cause,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    Added,
    ComputedDefault,
    /// The column appeared when this one disappeared.
    MaybeRenamed(Arc<str>),
    /// This column of the same type, which followed it, has disappeared.
    MaybeReplaced(Arc<str>),
    Moved,
    TypeChanged,
    KeyChanged,
    Split,
    Unfit,
    Unavailable,
    TooManyVersions,
    TruncateIgnored,
    DeletesMayBeLost,
    RegistryChanged,
}

/// The rows with one doubt.
#[derive(Clone, Debug, Default)]
pub struct Doubted {
    /// The newest timestamp of a record that has caused the doubt.
    pub time_ms: i64,
    pub offsets: BTreeMap<i32, Offsets>,
}

impl Doubt {
    pub(crate) fn new(column: &str, cause: Cause) -> Doubt {
        Doubt {
            column: column.into(),
            cause,
        }
    }

    pub fn of_rows(cause: Cause) -> Doubt {
        Doubt::new("*", cause)
    }

    /// Whether the table has what the usual statement gives, and only lacks the proof.
    pub fn is_assumption(&self) -> bool {
        matches!(self.cause, Cause::Added | Cause::MaybeReplaced(_))
    }

    /// Returns the cause and the remedy.
    pub fn explanation(&self) -> String {
        const RESEND: &str = "have the source send the rows again, as a new snapshot does";
        const START_ANEW: &str = "take a new snapshot into a new topic";
        let column = &self.column;
        let (cause, remedy) = match &self.cause {
            Cause::MaybeRenamed(old) | Cause::MaybeReplaced(old) => {
                return format!(
                    "column {column} may be the former column {old}, which has disappeared; if so, \
                     add {old}:{column} to ottla.table.renames"
                );
            }
            Cause::Added => (
                "was added, and older rows have the default of its schema, or NULL",
                RESEND,
            ),
            Cause::ComputedDefault => (
                "was added with a computed default, and is NULL in older rows",
                RESEND,
            ),
            Cause::Moved => (
                "has moved, so it may have been dropped and added again",
                RESEND,
            ),
            Cause::TypeChanged => (
                "has another type, and the database may have converted older rows differently",
                RESEND,
            ),
            Cause::Split => (
                "has its values in two columns since its name or type changed",
                "run `ottla table rebuild`",
            ),
            Cause::Unfit => (
                "is NULL where its type cannot hold the value",
                "read those values from _kafka_unmapped, or change them at the source",
            ),
            Cause::Unavailable => (
                "is NULL where no event has its large value",
                "set REPLICA IDENTITY FULL, and have the source send the rows again",
            ),
            Cause::KeyChanged => (
                "the primary key has changed, so older rows may be doubled or replaced",
                START_ANEW,
            ),
            Cause::TooManyVersions => (
                "the topic has too many schemas, so migrations are not followed",
                START_ANEW,
            ),
            Cause::TruncateIgnored => (
                "a TRUNCATE is not applied, because the topic has the events of several tables",
                "give each table its own topic",
            ),
            Cause::DeletesMayBeLost => (
                "keys have changed their bytes or partition, and compaction may have removed deletes",
                START_ANEW,
            ),
            Cause::RegistryChanged => (
                "the registry has given a schema's id to another one, and some records may use either",
                RESEND,
            ),
        };
        match &**column {
            "*" => format!("{cause}; {remedy}"),
            _ => format!("column {column} {cause}; {remedy}"),
        }
    }
}
