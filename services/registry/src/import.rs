//! The schema rule of imports, for the command line and for HTTP.
//!
//! A key or value is encoded with the first of these that applies: the schema that the user names;
//! the schema that it was decoded with, unless the topic's subject exists and lacks that schema;
//! the latest version of that subject. Bytes that carry a schema id change only for a named schema.

use std::collections::HashMap;
use std::sync::Arc;

use ottla_client::data_format::DataFormat;
use ottla_client::record::Record;
use ottla_client::record::decoded::Json;
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_schema::{Format, Schema};
use serde_json::Value;

use crate::codec::message_of;
use crate::encoder::Encoder;

/// One import looks up at most this many schemas, because any bytes may look like an id.
const SCHEMAS_MAX: usize = 1_000;

/// A schema registry, either in this process or remote.
pub trait Subjects {
    /// Returns the id of the subject's latest version, or `None` if this user sees no such subject.
    fn latest(&mut self, subject: &str) -> Result<Option<i32>, String>;
    /// Whether the schema is a version of the subject.
    fn has(&mut self, subject: &str, id: SchemaId) -> Result<bool, String>;
    fn schema(&mut self, subject: &str, id: SchemaId) -> Result<Arc<Schema>, String>;
}

/// What the rule did with a key or a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The part is unchanged, or has the schema that the user or the input named.
    AsGiven,
    /// The part is encoded with this id, which is the latest version of the topic's subject.
    Latest(i32),
    /// The part is unchanged, and its id is no version of the topic's subject.
    Foreign(SchemaId),
}

/// The rule for the keys or for the values of one topic.
pub struct Rule<S> {
    subjects: S,
    part: Part,
    subject: String,
    named: Option<Encoder>,
    format: Option<DataFormat>,
    /// The option with which the user stores unencoded bytes, for messages.
    no_encode: &'static str,
    latest: Option<Result<Option<i32>, String>>,
    schemas: HashMap<SchemaId, Result<Arc<Schema>, String>>,
}

/// Returns the schema id that a key or value carries, as a prefix or in a header.
pub fn id_of(record: &Record, part: Part) -> Option<SchemaId> {
    let bytes = bytes_of(record, part)?;
    Some(SchemaId::split(header_of(record, part).unwrap_or(bytes))?.0)
}

pub fn bytes_of(record: &Record, part: Part) -> Option<&[u8]> {
    match part {
        Part::Key => record.key.as_deref(),
        Part::Value => record.value.as_deref(),
    }
}

fn header_of(record: &Record, part: Part) -> Option<&[u8]> {
    let mut headers = record.headers.iter();
    headers
        .rfind(|(name, _)| name == part.header().as_bytes())?
        .1
        .as_deref()
}

impl<S: Subjects> Rule<S> {
    pub fn new(
        subjects: S,
        topic: &str,
        part: Part,
        named: Option<Encoder>,
        no_encode: &'static str,
    ) -> Self {
        Rule {
            subjects,
            part,
            subject: part.subject(topic),
            named,
            format: None,
            no_encode,
            latest: None,
            schemas: HashMap::new(),
        }
    }

    /// With a format, the part is never encoded with a schema.
    #[must_use]
    pub fn with_format(self, format: Option<DataFormat>) -> Self {
        Rule { format, ..self }
    }

    /// Returns the encoder for text without a schema id: the named one, or else the latest version
    /// if `uses_subject` is set.
    pub fn encoder(&mut self, uses_subject: bool) -> Result<Option<Encoder>, String> {
        if let Some(named) = &self.named {
            return Ok(Some(Encoder {
                schema: Arc::clone(&named.schema),
                message: named.message.clone(),
                ..*named
            }));
        }
        let latest = if uses_subject && self.format.is_none() {
            self.latest()?
        } else {
            None
        };
        latest
            .map(|id| self.encoder_of(SchemaId::Number(id)))
            .transpose()
    }

    /// Whether the schema is a version of the topic's subject.
    pub fn is_version(&mut self, id: SchemaId) -> Result<bool, String> {
        self.subjects.has(&self.subject, id)
    }

    /// Encodes this rule's part of the record. Without `uses_subject`, text that names no schema is
    /// not encoded with the topic's subject.
    pub fn apply(&mut self, record: &mut Record, uses_subject: bool) -> Result<Applied, String> {
        let decoded = match self.part {
            Part::Key => record.decoded.key.take(),
            Part::Value => record.decoded.value.take(),
        };
        let Some(bytes) = bytes_of(record, self.part) else {
            return Ok(Applied::AsGiven);
        };
        let exported = decoded.as_ref().filter(|_| self.named.is_none());
        let exported = exported.and_then(|it| it.schema_id.as_str()?.parse().ok());
        if let Some(format) = self.format.or(exported) {
            let text = decoded.as_ref().map_or(bytes, |it| it.text.as_bytes());
            // A key that was not edited keeps its bytes, which may have line breaks or be a NaN.
            let is_unedited = self.part == Part::Key
                && text != bytes
                && format.decode(bytes).is_some_and(|it| it.as_bytes() == text);
            if !is_unedited {
                let name = self.part.name();
                let encoded = format
                    .encode(text)
                    .map_err(|why| format!("the {name} {why}"))?;
                self.set(record, encoded);
            }
            return Ok(Applied::AsGiven);
        }
        if let Some(json) = decoded {
            return self.encode_again(record, &json);
        }
        let Some(id) = id_of(record, self.part) else {
            let Some(encoder) = self.encoder(uses_subject)? else {
                return Ok(Applied::AsGiven);
            };
            let encoded = encoder.encode(bytes).map_err(|why| match self.named {
                Some(_) => why,
                None => format!(
                    "{why}; that schema is the latest of {}, and {} stores the bytes as they are",
                    self.subject, self.no_encode
                ),
            })?;
            self.set(record, encoded);
            return Ok(self.applied(&encoder));
        };
        let Some(encoder) = self.encoder(false)? else {
            let is_foreign = uses_subject && self.is_foreign(id)?;
            return Ok(if is_foreign {
                Applied::Foreign(id)
            } else {
                Applied::AsGiven
            });
        };
        // Text that is still to be encoded may come with the id header of the record it was from.
        let is_json = header_of(record, self.part).is_some()
            && serde_json::from_slice::<Value>(bytes).is_ok_and(|it| it.is_object());
        if is_json {
            let text = String::from_utf8_lossy(bytes).into_owned();
            return self.convert(record, encoder, &text, None);
        }
        if id == SchemaId::Number(encoder.id) {
            return Ok(Applied::AsGiven);
        }
        let (text, message) = self.decode(record)?;
        self.convert(record, encoder, &text, message)
    }

    fn encode_again(&mut self, record: &mut Record, json: &Json) -> Result<Applied, String> {
        let id = match &json.schema_id {
            Value::String(guid) => guid.parse().ok().map(SchemaId::Guid),
            other => other
                .as_i64()
                .and_then(|id| id.try_into().ok())
                .map(SchemaId::Number),
        };
        let id = id.ok_or_else(|| format!("{} is not a schema id", json.schema_id))?;
        let stored = (self.part == Part::Key).then(|| self.decode(record).ok());
        let (stored_text, stored_message) = stored.flatten().unzip();
        let mut message = json.message.clone().or_else(|| stored_message.flatten());
        let is_own = match &self.named {
            Some(named) => {
                message = named.message.clone().or(message);
                id == SchemaId::Number(named.id)
            }
            None => !self.is_foreign(id)?,
        };
        if !is_own && let Some(encoder) = self.encoder(true)? {
            return self.convert(record, encoder, &json.text, message);
        }
        let encoder = Encoder {
            message,
            ..self.encoder_of(id)?
        };
        let encoded = encoder.encode(json.text.as_bytes());
        let encoded =
            encoded.map_err(|why| why.replacen("schema 0:", &format!("schema {id}:"), 1))?;
        // Serializers write equal keys with different bytes, so an unedited key keeps its own.
        if stored_text.is_some_and(|text| encoder.encode(text.as_bytes()).as_ref() == Ok(&encoded))
        {
            return Ok(Applied::AsGiven);
        }
        if header_of(record, self.part).is_some() && id_of(record, self.part) == Some(id) {
            self.set(record, encoder.encode_bare(json.text.as_bytes())?);
            return Ok(Applied::AsGiven);
        }
        let encoded = match (id, SchemaId::split(&encoded)) {
            (SchemaId::Guid(guid), Some((_, rest))) => [&[1], &guid.as_bytes()[..], rest].concat(),
            _ => encoded,
        };
        self.set_prefixed(record, encoded);
        Ok(Applied::AsGiven)
    }

    /// Encodes the JSON of a part that had another schema.
    fn convert(
        &self,
        record: &mut Record,
        mut encoder: Encoder,
        json: &str,
        message: Option<String>,
    ) -> Result<Applied, String> {
        if encoder.schema.format() == Format::Protobuf {
            encoder.message = encoder.message.or(message);
        }
        self.set_prefixed(record, encoder.encode(json.as_bytes())?);
        Ok(self.applied(&encoder))
    }

    /// Returns the JSON and the Protobuf message type of an encoded part.
    fn decode(&mut self, record: &Record) -> Result<(String, Option<String>), String> {
        let name = self.part.name();
        let whole = [header_of(record, self.part), bytes_of(record, self.part)];
        let whole = whole.map(Option::unwrap_or_default).concat();
        let (id, payload) = SchemaId::split(&whole).ok_or("the schema id is missing")?;
        let schema = self.encoder_of(id)?.schema;
        let text = schema.decode(payload);
        let text =
            text.map_err(|why| format!("schema {id} cannot decode the {name}: {}", why.0))?;
        Ok((text, message_of(&schema, payload)))
    }

    fn applied(&self, encoder: &Encoder) -> Applied {
        match self.named {
            Some(_) => Applied::AsGiven,
            None => Applied::Latest(encoder.id),
        }
    }

    fn set(&self, record: &mut Record, bytes: Vec<u8>) {
        match self.part {
            Part::Key => record.key = Some(bytes),
            Part::Value => record.value = Some(bytes),
        }
    }

    /// Also removes the id header, which readers would prefer to the prefix.
    fn set_prefixed(&self, record: &mut Record, bytes: Vec<u8>) {
        let header = self.part.header().as_bytes();
        record
            .headers
            .retain(|(name, id)| name != header || id.is_none());
        self.set(record, bytes);
    }

    fn is_foreign(&mut self, id: SchemaId) -> Result<bool, String> {
        Ok(match self.latest()? {
            Some(latest) => id != SchemaId::Number(latest) && !self.is_version(id)?,
            None => false,
        })
    }

    fn latest(&mut self) -> Result<Option<i32>, String> {
        self.latest
            .get_or_insert_with(|| self.subjects.latest(&self.subject))
            .clone()
    }

    /// The encoder for a GUID has the id 0.
    fn encoder_of(&mut self, id: SchemaId) -> Result<Encoder, String> {
        if let Some(named) = &self.named
            && id == SchemaId::Number(named.id)
        {
            self.schemas.insert(id, Ok(Arc::clone(&named.schema)));
        }
        if self.schemas.len() >= SCHEMAS_MAX && !self.schemas.contains_key(&id) {
            return Err(format!("the input names more than {SCHEMAS_MAX} schemas"));
        }
        let schema = self
            .schemas
            .entry(id)
            .or_insert_with(|| self.subjects.schema(&self.subject, id));
        let name = self.part.name();
        Ok(Encoder {
            part: self.part,
            id: match id {
                SchemaId::Number(number) => number,
                SchemaId::Guid(_) => 0,
            },
            schema: schema
                .clone()
                .map_err(|why| format!("the {name} needs schema {id}: {why}"))?,
            message: None,
        })
    }
}
