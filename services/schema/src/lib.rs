//! Avro, Protobuf and JSON Schema behind one door: what a schema is, which schemas can read each
//! other's data, and records as JSON and back. Nothing here reads a file or the network, whatever a
//! schema refers to.

mod avro;
mod json;
mod protobuf;
mod tags;
mod tree;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use protobuf::is_catching_panics;
pub use tags::{EntityKind, Tagged};

/// A comparison names no more than so many.
const MAX_REASONS: usize = 100;

/// By the names of `schemaType`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    #[default]
    Avro,
    Json,
    Protobuf,
}

impl Format {
    pub const ALL: [Format; 3] = [Format::Json, Format::Protobuf, Format::Avro];

    pub fn name(self) -> &'static str {
        match self {
            Format::Avro => "AVRO",
            Format::Json => "JSON",
            Format::Protobuf => "PROTOBUF",
        }
    }
}

/// A schema that another one refers to.
#[derive(Clone, Copy, Debug)]
pub struct Referenced<'a> {
    /// Avro's full name, the path of an `import`, or the URL of a `$ref`.
    pub name: &'a str,
    pub text: &'a str,
}

/// Why a text is no schema, or a record does not fit one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

/// One reason why a reader cannot read, or misreads, what a writer wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incompatibility {
    /// Such as `READER_FIELD_MISSING_DEFAULT_VALUE`.
    pub rule: &'static str,
    /// The field, by its names from the top.
    pub path: String,
    /// It speaks of "the reader" and "the writer": either may be the newer schema.
    pub reason: String,
}

impl fmt::Display for Incompatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}: {}", self.rule, self.path, self.reason)
    }
}

#[derive(Default)]
struct Findings {
    reasons: Vec<Incompatibility>,
    warnings: Vec<Incompatibility>,
}

pub struct Schema(Parsed);

enum Parsed {
    Avro(Box<avro::Avro>),
    Json(Box<json::Json>),
    Protobuf(Box<protobuf::Protobuf>),
}

macro_rules! of_format {
    ($schema:expr, $one:ident => $then:expr) => {
        match &$schema.0 {
            Parsed::Avro($one) => $then,
            Parsed::Json($one) => $then,
            Parsed::Protobuf($one) => $then,
        }
    };
}

impl Schema {
    /// `referenced` has all that it needs, directly or not: each once, after what that needs.
    pub fn parse(
        format: Format,
        text: &str,
        referenced: &[Referenced<'_>],
    ) -> Result<Schema, Invalid> {
        let text = text.trim_start_matches('\u{feff}');
        Ok(Schema(match format {
            Format::Avro => Parsed::Avro(avro::Avro::parse(text, referenced)?.into()),
            Format::Json => Parsed::Json(json::Json::parse(text, referenced)?.into()),
            Format::Protobuf => {
                Parsed::Protobuf(protobuf::Protobuf::parse(text, referenced)?.into())
            }
        }))
    }

    pub fn format(&self) -> Format {
        match self.0 {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Json(_) => Format::Json,
            Parsed::Protobuf(_) => Format::Protobuf,
        }
    }

    /// What a registry stores. Texts that differ only in their layout have the same one.
    pub fn canonical(&self) -> String {
        of_format!(self, one => one.canonical())
    }

    /// For `normalize=true`: also the same where only an order without meaning differs.
    pub fn normalized(&self) -> String {
        of_format!(self, one => one.normalized())
    }

    /// No schema, only a text to compare: it is also the same for a schema and for what Confluent's
    /// libraries print of it.
    pub fn comparable(&self, normalize: bool) -> String {
        match (&self.0, normalize) {
            (Parsed::Json(one), _) => one.comparable(normalize),
            (_, true) => self.normalized(),
            (Parsed::Protobuf(one), false) => one.comparable(),
            (Parsed::Avro(one), false) => one.canonical(),
        }
    }

    /// What serializers can name a subject after: Avro's full name, the full names of Protobuf's
    /// messages, the `title` of a JSON Schema.
    pub fn record_names(&self) -> Vec<String> {
        of_format!(self, one => one.record_names())
    }

    /// The names of the fields of its outermost records.
    pub fn top_level_fields(&self) -> Vec<String> {
        of_format!(self, one => one.top_level_fields())
    }

    /// Refuses an Avro field whose default does not fit its type, which `parse` takes.
    pub fn check_defaults(&self) -> Result<(), Invalid> {
        match &self.0 {
            Parsed::Avro(one) => one.check_defaults(),
            _ => Ok(()),
        }
    }

    fn retag(&self, visit: &mut tags::Visit<'_>) -> Result<String, Invalid> {
        of_format!(self, one => one.retag(visit))
    }

    /// As the parameter `format` asks for it; `None` if this kind of schema has no such form.
    pub fn formatted(&self, format: &str) -> Option<String> {
        match (&self.0, format) {
            (Parsed::Avro(one), "resolved") => Some(one.resolved()),
            (Parsed::Protobuf(one), "serialized") => Some(one.serialized()),
            _ => None,
        }
    }

    /// Empty if all that is written with `writer` can be read with this one.
    pub fn cannot_read(&self, writer: &Schema) -> Vec<Incompatibility> {
        self.compare(writer, false).reasons
    }

    /// The same, but JSON objects may gain and lose properties whether they are open or closed.
    pub fn cannot_read_leniently(&self, writer: &Schema) -> Vec<Incompatibility> {
        self.compare(writer, true).reasons
    }

    /// What is compatible, and yet may be read as another value than was written.
    pub fn misreads(&self, writer: &Schema) -> Vec<Incompatibility> {
        self.compare(writer, false).warnings
    }

    fn compare(&self, writer: &Schema, is_lenient: bool) -> Findings {
        let reasons = match (&self.0, &writer.0) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => return reader.compare(writer),
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => return reader.compare(writer),
            (Parsed::Json(reader), Parsed::Json(writer)) => reader.cannot_read(writer, is_lenient),
            _ => vec![Incompatibility {
                rule: "SCHEMA_TYPE_CHANGED",
                path: "/".to_owned(),
                reason: format!(
                    "the reader is {}, the writer {}",
                    self.format().name(),
                    writer.format().name()
                ),
            }],
        };
        Findings {
            reasons,
            warnings: Vec::new(),
        }
    }

    /// What follows the schema's id in a record, as one line of JSON. Protobuf's begins with the
    /// indexes of its message.
    pub fn decode(&self, payload: &[u8]) -> Result<String, Invalid> {
        of_format!(self, one => one.decode(payload))
    }

    /// The way back. `message` names one of a Protobuf file; without it, the first.
    pub fn encode(&self, json: &str, message: Option<&str>) -> Result<Vec<u8>, Invalid> {
        match (&self.0, message) {
            (Parsed::Protobuf(one), _) => one.encode(json, message),
            (_, Some(_)) => Err(Invalid(
                "only Protobuf has messages to choose from".to_owned(),
            )),
            (Parsed::Avro(one), None) => one.encode(json),
            (Parsed::Json(one), None) => one.encode(json),
        }
    }
}
