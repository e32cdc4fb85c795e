//! The records of `_schemas`. Keys are written byte for byte as Confluent's registry writes them,
//! because compaction compares bytes. When read, keys may have any property order and any `magic`,
//! as written by older Confluent versions, Karapace and Redpanda.

use std::sync::Arc;

use bytes::Bytes;
use ottla_schema::Format;
use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::bodies::{Content, Level, Mode, Settings, or_default};
use crate::stored::Stored;
use crate::subject::Subject;

/// An encoded record: a key and its value, which is `None` for a tombstone.
pub type Encoded = (Bytes, Option<Bytes>);

/// The change that a record makes. A value of `None` is a tombstone.
#[derive(Debug)]
pub(crate) enum Change {
    Schema(Subject, i32, Option<Entry>),
    Config(Subject, Option<Box<Configured>>),
    Mode(Subject, Option<Mode>),
    /// Soft-deletes the subject's versions up to and including this one.
    DeleteSubject(Subject, i32),
    /// Permanently removes the soft-deleted versions.
    ClearSubject(Subject),
    Context {
        name: Arc<str>,
        exists: bool,
    },
    /// The highest id that a context ever had. It is stored as a NOOP record, which other
    /// registries ignore.
    MaxId(Arc<str>, i32),
}

/// A version of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub id: i32,
    pub deleted: bool,
    pub stored: Arc<Stored>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Configured {
    #[serde(rename = "compatibilityLevel", skip_serializing_if = "Option::is_none")]
    pub level: Option<Level>,
    #[serde(flatten)]
    pub settings: Settings,
    /// Properties that only another registry understands. They are preserved on every change.
    #[serde(flatten)]
    pub others: Map<String, Value>,
}

#[derive(Deserialize)]
struct Key {
    keytype: String,
    subject: Option<String>,
    version: Option<i32>,
    context: Option<Arc<str>>,
    #[serde(rename = "maxIdOf")]
    max_id_of: Option<Arc<str>>,
    seq: Option<i64>,
}

#[derive(Deserialize)]
struct SchemaValue {
    id: i32,
    #[serde(default, deserialize_with = "or_default")]
    deleted: bool,
    #[serde(flatten)]
    content: Content,
}

/// A decoded record.
#[derive(Debug)]
pub struct Record {
    pub(crate) change: Change,
    /// The record's key, if it differs from our encoding of the same key.
    pub(crate) spelling: Option<Bytes>,
    /// Redpanda's sequence number: the offset that the writer expected the record to get.
    pub(crate) seq: Option<i64>,
}

impl Record {
    /// Decodes a record. Returns `None` if it does not affect schemas.
    pub fn decode(bytes: &[u8], value: Option<&[u8]>) -> serde_json::Result<Option<Record>> {
        let key: Key = serde_json::from_slice(bytes)?;
        let value: Option<Value> = match value {
            None | Some([]) => None,
            Some(value) => serde_json::from_slice(value)?,
        };
        let seq = key.seq.filter(|_| value.is_some());
        Ok(Change::decode(key, value)?.map(|change| Record {
            spelling: (change.key() != bytes).then(|| Bytes::copy_from_slice(bytes)),
            change,
            seq,
        }))
    }
}

impl Change {
    fn decode(key: Key, value: Option<Value>) -> serde_json::Result<Option<Change>> {
        let missing = serde_json::Error::missing_field;
        let subject = Subject::or_default_context(key.subject.as_deref());
        Ok(Some(match (key.keytype.as_str(), value) {
            ("SCHEMA", value) => {
                let version = key.version.ok_or_else(|| missing("version"))?;
                Change::Schema(subject, version, value.map(Entry::decode).transpose()?)
            }
            ("CONFIG", value) => Change::Config(subject, value.map(Box::deserialize).transpose()?),
            ("MODE", value) => {
                let mode = value.map(|value| Mode::deserialize(&value["mode"]));
                Change::Mode(subject, mode.transpose()?)
            }
            ("DELETE_SUBJECT", Some(value)) => {
                let last = Option::<i32>::deserialize(&value["version"])?;
                Change::DeleteSubject(subject, last.filter(|last| *last > 0).unwrap_or(i32::MAX))
            }
            ("CLEAR_SUBJECT", Some(_)) => Change::ClearSubject(subject),
            ("CONTEXT", value) => Change::Context {
                name: key.context.ok_or_else(|| missing("context"))?,
                exists: value.is_some(),
            },
            ("NOOP", Some(value)) => match key.max_id_of {
                Some(context) => Change::MaxId(context, i32::deserialize(&value["id"])?),
                None => return Ok(None),
            },
            ("ASSOC", _) | (_, None) => return Ok(None),
            (other, _) => {
                return Err(serde_json::Error::custom(format!(
                    "unknown keytype {other:.40}"
                )));
            }
        }))
    }

    pub(crate) fn key(&self) -> Bytes {
        let named = |subject: &Subject| match subject.to_string().as_str() {
            "" => String::new(),
            text => format!(r#","subject":{}"#, quoted(text)),
        };
        let (keytype, middle) = match self {
            Change::Schema(subject, version, _) => (
                "SCHEMA",
                format!(r#"{},"version":{version}"#, named(subject)),
            ),
            Change::Config(subject, _) => ("CONFIG", named(subject)),
            Change::Mode(subject, _) => ("MODE", named(subject)),
            Change::DeleteSubject(subject, _) => ("DELETE_SUBJECT", named(subject)),
            Change::ClearSubject(subject) => ("CLEAR_SUBJECT", named(subject)),
            Change::Context { name, .. } => (
                "CONTEXT",
                format!(r#","tenant":"default","context":{}"#, quoted(name)),
            ),
            Change::MaxId(context, _) => ("NOOP", format!(r#","maxIdOf":{}"#, quoted(context))),
        };
        let magic = u8::from(keytype == "SCHEMA");
        format!(r#"{{"keytype":"{keytype}"{middle},"magic":{magic}}}"#).into()
    }

    pub(crate) fn value(&self) -> Option<Bytes> {
        let (subject, mut value) = match self {
            Change::Schema(subject, version, entry) => {
                (Some(subject), entry.as_ref()?.encode(*version))
            }
            Change::Config(subject, config) => (Some(subject), json!(config.as_ref()?)),
            Change::Mode(subject, mode) => (Some(subject), json!({"mode": (*mode)?})),
            Change::DeleteSubject(subject, last) => (Some(subject), json!({"version": last})),
            Change::ClearSubject(subject) => (Some(subject), json!({})),
            Change::Context { exists: false, .. } => return None,
            Change::Context { name, .. } => (None, json!({"tenant": "default", "context": name})),
            Change::MaxId(_, id) => (None, json!({"id": id})),
        };
        if let Some(subject) = subject
            .map(Subject::to_string)
            .filter(|text| !text.is_empty())
        {
            value["subject"] = subject.into();
        }
        Some(value.to_string().into())
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        matches!(
            self,
            Change::Schema(_, _, None)
                | Change::Config(_, None)
                | Change::Mode(_, None)
                | Change::Context { exists: false, .. }
        )
    }
}

impl Entry {
    fn decode(value: Value) -> serde_json::Result<Entry> {
        let SchemaValue {
            id,
            deleted,
            content,
        } = SchemaValue::deserialize(value)?;
        Ok(Entry {
            id,
            deleted,
            stored: Stored::new(content).into(),
        })
    }

    fn encode(&self, version: i32) -> Value {
        let content = &self.stored.content;
        let mut value = json!(content);
        if let (Format::Avro, Some(properties)) = (content.schema_type, value.as_object_mut()) {
            properties.remove("schemaType");
        }
        value["version"] = version.into();
        value["id"] = self.id.into();
        value["deleted"] = self.deleted.into();
        value
    }
}

/// Quotes a string as Java's Jackson does: characters beyond 16 bits become a pair of escapes.
fn quoted(text: &str) -> String {
    let mut out = String::new();
    for character in Value::from(text).to_string().chars() {
        match character.encode_utf16(&mut [0; 2]) {
            [high, low] => out += &format!("\\u{high:04X}\\u{low:04X}"),
            _ => out.push(character),
        }
    }
    out
}
