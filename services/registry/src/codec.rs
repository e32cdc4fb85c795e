//! Decodes records to JSON, for the command line and for HTTP. It uses the formats that the user
//! has named, and otherwise the schemas that the records refer to.
//!
//! Any bytes may look like a schema id, so decoding never fails: data that does not decode is left
//! unchanged. Each schema is requested once, and unsuccessful lookups are rate limited.

mod values;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::data_format::Formats;
use ottla_client::record::Record;
use ottla_client::record::decoded::{Decoded, Json};
use ottla_client::row::{Headers, Row};
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_schema::{Format, Schema};

const SCHEMAS_MAX: usize = 2_000;
/// After this many unknown ids, no further ids are looked up until the failures expire.
const UNKNOWN_MAX: usize = 32;
const FORGET_AFTER: Duration = Duration::from_secs(30);
/// The limit on decoded JSON per portion (the records that a caller holds at once). A few encoded
/// bytes can expand to a large amount of JSON.
const PORTION_BYTES: usize = 64 << 20;
const PORTION_TIME: Duration = Duration::from_secs(10);

/// The reason why a schema lookup failed.
pub enum Missing {
    /// This id is unknown.
    Schema,
    /// The registry is unavailable, so no id can be looked up.
    Registry,
}

/// A schema registry, either in this process or remote.
pub trait Source: Send {
    /// Looks up a schema. Each context has its own ids, so the lookup uses the context in which
    /// `subject` has this id.
    fn schema(&mut self, id: SchemaId, subject: &str) -> Result<Arc<Schema>, Missing>;
    /// Returns the subjects that use the id, or an empty list if they are unavailable.
    fn subjects(&mut self, id: i32, subject: &str) -> Vec<String>;
}

struct CachedSchema {
    schema: Arc<Schema>,
    /// The schema's subjects, fetched only when needed.
    subjects: Option<Vec<String>>,
}

#[derive(Default)]
struct FailedLookups {
    last: Option<Instant>,
    is_unavailable: bool,
    /// The unknown ids, separately for each [`Part`]: keys that only look like ids must not prevent
    /// values from being decoded.
    ids: [HashSet<SchemaId>; 2],
}

/// Decodes records. The default decoder has no source and decodes nothing.
#[derive(Default)]
pub struct Decoder {
    source: Option<Box<dyn Source>>,
    formats: Formats,
    is_quoted: bool,
    has_defaults: bool,
    /// The schema cache, keyed by topic and [`Part`].
    known: HashMap<String, [HashMap<SchemaId, CachedSchema>; 2]>,
    failed: FailedLookups,
    /// The start time of the current portion, and the bytes of JSON decoded since.
    portion: Option<(Instant, usize)>,
}

impl Decoder {
    pub fn new(source: impl Source + 'static) -> Decoder {
        Decoder {
            source: Some(Box::new(source)),
            ..Decoder::default()
        }
    }

    /// A part with a format is never decoded with a schema.
    #[must_use]
    pub fn with_formats(self, formats: Formats) -> Decoder {
        Decoder { formats, ..self }
    }

    fn is_enabled(&self) -> bool {
        self.source.is_some() || self.formats != Formats::default()
    }

    /// See [`Json::is_quoted`].
    #[must_use]
    pub fn quoted(self, is_quoted: bool) -> Decoder {
        Decoder { is_quoted, ..self }
    }

    /// See [`Schema::decode_with_defaults`].
    #[must_use]
    pub fn with_defaults(self, has_defaults: bool) -> Decoder {
        Decoder {
            has_defaults,
            ..self
        }
    }

    /// Starts a new portion, for callers that hold many records at once. Records beyond the memory
    /// and time limits of one portion are left undecoded.
    pub fn begin_portion(&mut self) {
        self.portion = self.source.is_some().then(|| (Instant::now(), 0));
    }

    fn is_spent(&self) -> bool {
        self.portion.is_some_and(|(began, size_bytes)| {
            size_bytes > PORTION_BYTES || began.elapsed() > PORTION_TIME
        })
    }

    /// Decodes one portion of `records`. Records beyond the portion's limits stay in the iterator.
    pub fn portion(
        &mut self,
        records: &mut impl Iterator<Item = Record>,
    ) -> impl Iterator<Item = Record> {
        self.begin_portion();
        std::iter::from_fn(move || {
            let mut record = (!self.is_spent()).then(|| records.next())??;
            let headers = record.headers.iter();
            let headers = headers.map(|(name, value)| (&name[..], value.as_deref()));
            let parts = [record.key.as_deref(), record.value.as_deref()];
            record.decoded = self.decode(&record.topic, parts, headers);
            Some(record)
        })
    }

    /// Builds a row and decodes it. `make` is called twice, because the headers of a row can be
    /// read only once.
    pub fn row<'a, H: Headers<'a>>(
        &mut self,
        topic: &str,
        make: impl Fn() -> Row<'a, H>,
    ) -> Row<'a, H> {
        let mut row = make();
        if self.is_enabled() {
            row.decoded = self.of_row(topic, make());
        }
        row
    }

    fn of_row<'a>(&mut self, topic: &str, row: Row<'a, impl Headers<'a>>) -> Decoded {
        if self.is_spent() {
            Decoded::default()
        } else {
            self.decode(topic, [Some(row.key), row.value], row.headers)
        }
    }

    /// Decodes the old and the new record of a change.
    pub fn sides<'a>(
        &mut self,
        topic: &str,
        rows: [Option<Row<'a, impl Headers<'a>>>; 2],
    ) -> [Decoded; 2] {
        rows.map(|row| row.map(|row| self.of_row(topic, row)).unwrap_or_default())
    }

    fn decode<'a>(
        &mut self,
        topic: &str,
        [key, value]: [Option<&[u8]>; 2],
        headers: impl Headers<'a>,
    ) -> Decoded {
        if !self.is_enabled() {
            return Decoded::default();
        }
        let mut of_key = None;
        let mut of_value = None;
        for (name, id) in headers {
            if name == Part::Key.header().as_bytes() {
                of_key = id;
            } else if name == Part::Value.header().as_bytes() {
                of_value = id;
            }
        }
        let decoded = Decoded {
            key: key.and_then(|key| self.part(topic, Part::Key, key, of_key)),
            value: value.and_then(|value| self.part(topic, Part::Value, value, of_value)),
        };
        if let Some((_, size_bytes)) = &mut self.portion {
            *size_bytes += decoded.size_bytes();
        }
        decoded
    }

    fn part(
        &mut self,
        topic: &str,
        part: Part,
        bytes: &[u8],
        header: Option<&[u8]>,
    ) -> Option<Box<Json>> {
        if let Some(format) = self.formats.of(part) {
            return format.shown(bytes, self.is_quoted).map(Box::new);
        }
        let (id, rest) = SchemaId::split(header.unwrap_or(bytes))?;
        let schema = self.schema(topic, id, part)?;
        let decode = if self.has_defaults {
            Schema::decode_with_defaults
        } else {
            Schema::decode
        };
        let text = match header {
            // Protobuf's message indexes follow the id, so with the id in a header they are in the
            // header too.
            Some(_) => decode(&schema, &[rest, bytes].concat()).ok()?,
            None => decode(&schema, rest).ok()?,
        };
        let may_be_long = header.is_none() && bytes.len() == size_of::<i64>();
        if let (Part::Key, SchemaId::Number(number)) = (part, id)
            && may_be_long
            && !self.is_for_keys_of(topic, number)?
        {
            return None;
        }
        Some(Box::new(Json {
            schema_id: match id {
                SchemaId::Number(number) => number.into(),
                SchemaId::Guid(guid) => guid.to_string().into(),
            },
            message: message_of(&schema, rest),
            text,
            is_quoted: self.is_quoted,
        }))
    }

    fn schema(&mut self, topic: &str, id: SchemaId, part: Part) -> Option<Arc<Schema>> {
        let of_topic = self.known.get(topic);
        if let Some(known) = of_topic.and_then(|parts| parts[part as usize].get(&id)) {
            return Some(Arc::clone(&known.schema));
        }
        // Every small eight-byte integer starts like id 0.
        if matches!(id, SchemaId::Number(..=0)) {
            return None;
        }
        if self
            .failed
            .last
            .is_some_and(|last| last.elapsed() > FORGET_AFTER)
        {
            self.failed = FailedLookups::default();
        }
        let unknown = &mut self.failed.ids[part as usize];
        if self.failed.is_unavailable || unknown.len() >= UNKNOWN_MAX || unknown.contains(&id) {
            return None;
        }
        match self.source.as_mut()?.schema(id, &subject_of(topic, part)) {
            Ok(schema) => {
                let counts = self.known.values().flatten().map(HashMap::len);
                if counts.sum::<usize>() >= SCHEMAS_MAX {
                    self.known.clear();
                }
                let known = CachedSchema {
                    schema: Arc::clone(&schema),
                    subjects: None,
                };
                self.known.entry(topic.to_owned()).or_default()[part as usize].insert(id, known);
                Some(schema)
            }
            Err(missing) => {
                unknown.insert(id);
                self.failed.is_unavailable = matches!(missing, Missing::Registry);
                self.failed.last = Some(Instant::now());
                None
            }
        }
    }

    /// Returns whether the schema is plausibly a key schema of this topic. The long 16,777,216
    /// parses as id 1 followed by three bytes, which a small schema may accept. A schema is
    /// therefore ignored if its subjects show that it is for values or for another topic.
    fn is_for_keys_of(&mut self, topic: &str, number: i32) -> Option<bool> {
        let source = self.source.as_mut()?;
        let known =
            self.known.get_mut(topic)?[Part::Key as usize].get_mut(&SchemaId::Number(number))?;
        let subjects = known
            .subjects
            .get_or_insert_with(|| source.subjects(number, &subject_of(topic, Part::Key)));
        Some(may_be_for_keys_of(topic, subjects))
    }
}

/// Returns the Protobuf message type that the bytes after a schema id select, unless it is the
/// first in the schema.
pub(crate) fn message_of(schema: &Schema, payload: &[u8]) -> Option<String> {
    if schema.format() != Format::Protobuf || payload.first() == Some(&0) {
        return None;
    }
    let mut names = schema.record_names().into_iter();
    names.find(|name| {
        schema
            .value_prefix(Some(name))
            .is_ok_and(|it| payload.starts_with(&it))
    })
}

/// Returns whether a schema with these subjects may be a key schema of the topic.
pub fn may_be_for_keys_of(topic: &str, subjects: &[String]) -> bool {
    subjects
        .iter()
        .any(|subject| match subject.strip_suffix("-key") {
            Some(of) => of.rsplit(':').next() == Some(topic),
            None => !subject.ends_with("-value"),
        })
}

/// Returns the subject for a topic's keys or values. A view uses the subjects of its underlying
/// topic.
pub fn subject_of(topic: &str, part: Part) -> String {
    part.subject(topic.split('@').next().unwrap_or(topic))
}
