//! One interface to Avro, Protobuf and JSON Schema: parsing schemas, checking compatibility, and
//! converting records to and from JSON. This crate never reads a file or uses the network, whatever
//! a schema refers to.

mod avro;
mod json;
mod protobuf;
mod tags;
mod tree;
pub mod typed;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use protobuf::{catch_panic, is_catching_panics};
pub use tags::{EntityKind, Tagged};

/// The maximum number of reasons that a comparison reports.
const MAX_REASONS: usize = 100;

/// The schema formats, named as in `schemaType`.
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

/// The reason why a text is not a valid schema, or why a record does not match its schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

/// One reason why a reader cannot read, or would misinterpret, a writer's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incompatibility {
    /// The name of the violated rule, such as `READER_FIELD_MISSING_DEFAULT_VALUE`.
    pub rule: &'static str,
    /// The path of the field from the top of the schema.
    pub path: String,
    /// The explanation. It refers to "the reader" and "the writer", because either may be the newer
    /// schema.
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

pub struct Schema(Parsed, Texts);

/// Everything from which a schema was parsed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Texts {
    format: Format,
    text: String,
    /// The names and texts of the references.
    referenced: Vec<(String, String)>,
}

impl Texts {
    pub fn parse(&self) -> Result<Schema, Invalid> {
        let all = self.referenced.iter();
        let referenced = Vec::from_iter(all.map(|(name, text)| Referenced { name, text }));
        Schema::parse(self.format, &self.text, &referenced)
    }
}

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
    /// Parses a schema. `referenced` must contain all direct and indirect references, each once, in
    /// dependency order.
    pub fn parse(
        format: Format,
        text: &str,
        referenced: &[Referenced<'_>],
    ) -> Result<Schema, Invalid> {
        let text = text.trim_start_matches('\u{feff}');
        let parsed = match format {
            Format::Avro => Parsed::Avro(avro::Avro::parse(text, referenced)?.into()),
            Format::Json => Parsed::Json(json::Json::parse(text, referenced)?.into()),
            Format::Protobuf => {
                Parsed::Protobuf(protobuf::Protobuf::parse(text, referenced)?.into())
            }
        };
        let owned = |it: &Referenced<'_>| (it.name.to_owned(), it.text.to_owned());
        let texts = Texts {
            format,
            text: text.to_owned(),
            referenced: referenced.iter().map(owned).collect(),
        };
        Ok(Schema(parsed, texts))
    }

    pub fn texts(&self) -> &Texts {
        &self.1
    }

    /// Returns the bytes that a serializer writes between the schema id and a value. For Protobuf,
    /// `message` selects the message, and defaults to the first one.
    pub fn value_prefix(&self, message: Option<&str>) -> Result<Vec<u8>, Invalid> {
        match &self.0 {
            Parsed::Protobuf(one) => one.indexes_of(message),
            _ => Ok(Vec::new()),
        }
    }

    pub fn format(&self) -> Format {
        match self.0 {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Json(_) => Format::Json,
            Parsed::Protobuf(_) => Format::Protobuf,
        }
    }

    /// Returns the text that a registry stores. Texts that differ only in formatting have the same
    /// canonical form.
    pub fn canonical(&self) -> String {
        of_format!(self, one => one.canonical())
    }

    /// Returns the form for `normalize=true`, which also ignores ordering that has no meaning.
    pub fn normalized(&self) -> String {
        of_format!(self, one => one.normalized())
    }

    /// Returns a text for comparison only, which need not be a valid schema. It is the same for a
    /// schema and for the way Confluent's libraries print it.
    pub fn comparable(&self, normalize: bool) -> String {
        match (&self.0, normalize) {
            (Parsed::Json(one), _) => one.comparable(normalize),
            (_, true) => self.normalized(),
            (Parsed::Protobuf(one), false) => one.comparable(),
            (Parsed::Avro(one), false) => one.canonical(),
        }
    }

    /// Returns the names that serializers can derive a subject from: Avro's full name, the full
    /// names of Protobuf's messages, or the `title` of a JSON Schema.
    pub fn record_names(&self) -> Vec<String> {
        of_format!(self, one => one.record_names())
    }

    /// Returns the first of [`Schema::record_names`], or the name that it had before a rename.
    pub fn original_name(&self) -> Option<String> {
        let alias = match &self.0 {
            Parsed::Avro(one) => one.first_alias(),
            _ => None,
        };
        alias.or_else(|| self.record_names().into_iter().next())
    }

    /// Returns the field names of the schema's top-level records.
    pub fn top_level_fields(&self) -> Vec<String> {
        of_format!(self, one => one.top_level_fields())
    }

    /// Rejects an Avro field whose default does not match its type. `parse` accepts such a field.
    pub fn check_defaults(&self) -> Result<(), Invalid> {
        match &self.0 {
            Parsed::Avro(one) => one.check_defaults(),
            _ => Ok(()),
        }
    }

    fn retag(&self, visit: &mut tags::Visit<'_>) -> Result<String, Invalid> {
        of_format!(self, one => one.retag(visit))
    }

    /// Returns the schema in the form that the `format` parameter requests, or `None` if this
    /// schema type has no such form.
    pub fn formatted(&self, format: &str) -> Option<String> {
        match (&self.0, format) {
            (Parsed::Avro(one), "resolved") => Some(one.resolved()),
            (Parsed::Protobuf(one), "serialized") => Some(one.serialized()),
            _ => None,
        }
    }

    /// Returns the incompatibilities. The list is empty if this schema can read everything written
    /// with `writer`.
    pub fn cannot_read(&self, writer: &Schema) -> Vec<Incompatibility> {
        self.compare(writer, false).reasons
    }

    /// Like `cannot_read`, but JSON objects may gain and lose properties, whether they are open or
    /// closed.
    pub fn cannot_read_leniently(&self, writer: &Schema) -> Vec<Incompatibility> {
        self.compare(writer, true).reasons
    }

    /// Returns warnings about changes that are compatible, but may cause a different value to be
    /// read than was written.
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

    /// Decodes the bytes that follow the schema id in a record to one line of JSON. For Protobuf,
    /// those bytes start with the message indexes.
    pub fn decode(&self, payload: &[u8]) -> Result<String, Invalid> {
        of_format!(self, one => one.decode(payload))
    }

    /// Like [`Schema::decode`], for computing with the fields. It includes the Protobuf scalars
    /// that are omitted because they have their default, such as 0 or `false`. In Avro, Connect's
    /// `Decimal` is a number also without a `logicalType`.
    pub fn decode_with_defaults(&self, payload: &[u8]) -> Result<String, Invalid> {
        match &self.0 {
            Parsed::Protobuf(one) => one.decode_with_defaults(payload),
            Parsed::Avro(one) => one.decode_as(payload, true),
            Parsed::Json(one) => one.decode(payload),
        }
    }

    /// Like [`Schema::decode`], for [`Schema::encode_like`]. It includes Protobuf's defaults and
    /// empty maps, and fails if a message has unknown fields, because the JSON would lose them.
    pub fn decode_for_editing(&self, payload: &[u8]) -> Result<String, Invalid> {
        match &self.0 {
            Parsed::Protobuf(one) => one.decode_for_editing(payload),
            _ => self.decode(payload),
        }
    }

    /// Encodes a changed version of the payload `like`.
    pub fn encode_like(&self, like: &[u8], json: &str) -> Result<Vec<u8>, Invalid> {
        match &self.0 {
            Parsed::Protobuf(one) => one.encode_like(like, json),
            _ => self.encode(json, None),
        }
    }

    /// Encodes JSON as the bytes that follow the schema id. For Protobuf, `message` selects the
    /// message, and defaults to the first one.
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

/// Returns at most the first `max_chars` characters of `text`, with `...` if there were more.
fn truncated(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}
