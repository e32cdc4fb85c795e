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
    /// This column of the same type followed it and has disappeared, or had its position.
    MaybeReplaced(Arc<str>),
    Moved,
    Returned,
    SchemaUnknown,
    TypeChanged,
    KeyChanged,
    Split,
    Unfit,
    Unavailable,
    TooManyVersions,
    TruncateIgnored,
    DeletesMayBeLost,
    RegistryChanged,
    NotInSnapshot,
    NoKey,
    NoPrimaryKey,
    KeyRenamed,
    KeysShared,
    SourceRenamed,
    ParentInSnapshot,
    Undeclared,
    InsertBeforeDelete,
    ChangeWithoutRow,
    HintTooLate,
    MaybeUnchanged,
    Retyped,
    KeyRetyped,
}

impl Cause {
    /// Whether the doubt stays with a large value through updates that do not send it again.
    pub fn stays_with_value(&self) -> bool {
        matches!(
            self,
            Cause::MaybeReplaced(_) | Cause::Moved | Cause::TypeChanged | Cause::HintTooLate
        )
    }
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
        matches!(
            self.cause,
            Cause::Added
                | Cause::MaybeReplaced(_)
                | Cause::Returned
                | Cause::MaybeUnchanged
                | Cause::NoKey
                | Cause::ChangeWithoutRow
        )
    }

    /// Whether each commit finds the doubt anew in [`History`](crate::History).
    pub fn follows_from_history(&self) -> bool {
        matches!(
            self.cause,
            Cause::KeyChanged
                | Cause::KeyRenamed
                | Cause::KeyRetyped
                | Cause::KeysShared
                | Cause::NoKey
                | Cause::NoPrimaryKey
                | Cause::NotInSnapshot
                | Cause::InsertBeforeDelete
                | Cause::ChangeWithoutRow
                | Cause::ParentInSnapshot
                | Cause::SourceRenamed
                | Cause::TruncateIgnored
        )
    }

    /// Returns the cause and the remedy.
    pub fn explanation(&self) -> String {
        let column = &self.column;
        if let Cause::MaybeRenamed(old) | Cause::MaybeReplaced(old) = &self.cause {
            return format!(
                "column {column} may be the former column {old}; if so, add {old}:{column} to \
                 ottla.table.renames"
            );
        }
        let remedy = match self.cause {
            Cause::Retyped => "read both columns in queries",
            Cause::Split => "run `ottla table rebuild`",
            Cause::Unfit | Cause::Undeclared => {
                "read those values from _kafka_unmapped, or change them at the source"
            }
            Cause::Unavailable | Cause::MaybeUnchanged => {
                "set REPLICA IDENTITY FULL, and send the rows again"
            }
            Cause::SchemaUnknown => "register it for this topic with its id, and rebuild the table",
            Cause::ChangeWithoutRow => {
                "if so, use REPLICA IDENTITY DEFAULT or FULL, and take a snapshot into a new topic"
            }
            Cause::TruncateIgnored => "give each table its own topic",
            Cause::NoKey | Cause::NoPrimaryKey => "ottla.table=log keeps every record",
            Cause::NotInSnapshot => "send tombstones for the keys that the source no longer has",
            Cause::KeyRenamed | Cause::KeyRetyped => {
                "if they are the same keys, send tombstones for their old forms"
            }
            Cause::ParentInSnapshot => "if so, capture only one of them, into a new topic",
            Cause::KeysShared => "unless their keys never overlap, give each table its own topic",
            Cause::SourceRenamed => "if it is the same table, take a new snapshot into a new topic",
            Cause::KeyChanged | Cause::TooManyVersions | Cause::DeletesMayBeLost => {
                "take a new snapshot into a new topic"
            }
            _ => "have the source send the rows again, as a new snapshot does",
        };
        let cause = match self.cause {
            Cause::Added | Cause::MaybeRenamed(_) | Cause::MaybeReplaced(_) => {
                "was added, and older rows have the default of its schema, or NULL"
            }
            Cause::ComputedDefault => {
                "was added with a computed default, and is NULL in older rows"
            }
            Cause::Moved => "has moved, so it may have been dropped and added again",
            Cause::Returned => "was dropped and added again, but older records keep their values",
            Cause::TypeChanged => {
                "has another type, and the source may have converted older rows differently"
            }
            Cause::Split => "has its values in two columns since its name or type changed",
            Cause::Unfit => "is NULL where its type cannot hold the value",
            Cause::Unavailable => "is NULL where no event has its large value",
            Cause::MaybeUnchanged => {
                "is NULL after an update, which Debezium also sends for an unchanged large array"
            }
            Cause::Retyped => {
                "has another type in the subject, so a rebuild has moved values to a second column"
            }
            Cause::KeyRetyped => {
                "in its new schema, the same key may decode to other values, which doubles rows"
            }
            Cause::HintTooLate => {
                "may have large values of another column, whose events were gone before the hint"
            }
            Cause::SchemaUnknown => {
                "a schema is unknown, so its rows may miss migrations and changes of their keys"
            }
            Cause::KeyChanged => {
                "the primary key has changed, or its encoding, so rows may be doubled or missing"
            }
            Cause::KeysShared => {
                "several tables have keys without schemas, and equal keys share one row"
            }
            Cause::SourceRenamed => {
                "a table or its connector may have been renamed, which doubles its rows"
            }
            Cause::TooManyVersions => "the topic has too many schemas to follow its migrations",
            Cause::TruncateIgnored => {
                "a TRUNCATE is not applied, because the topic has the events of several tables"
            }
            Cause::DeletesMayBeLost => {
                "the topic may have removed deletes and kept the records that they deleted"
            }
            Cause::NotInSnapshot => {
                "a new snapshot has not sent some older rows, so the source may have deleted them"
            }
            Cause::ParentInSnapshot => {
                "a snapshot may have read both a table and its partitions, which doubles the rows"
            }
            Cause::Undeclared => "is NULL where a record has it, but that record's schema does not",
            Cause::InsertBeforeDelete => {
                "a key was inserted before its old row was deleted, as a DEFERRABLE key allows, so \
                 the new row is missing"
            }
            Cause::ChangeWithoutRow => {
                "an update or a delete was for a key that had no row, so the snapshot may be \
                 incomplete, or the events may lack the old key"
            }
            Cause::NoKey => "records without a key have no row",
            Cause::NoPrimaryKey => "the source has no primary key, so its events have no row",
            Cause::KeyRenamed => {
                "a key's type or field may have been renamed without an alias, which doubles rows"
            }
            Cause::RegistryChanged => {
                "the registry has given a schema's id to another one, and records may use either"
            }
        };
        match &**column {
            "*" => format!("{cause}; {remedy}"),
            _ => format!("column {column} {cause}; {remedy}"),
        }
    }
}
