//! Finds the schema of a key or a value, and decodes it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::record::{Record, RecordRef};
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_protocol::types::Offset;
use ottla_schema::typed::{Cell, ConnectReader, InferringReader, Reader, Shape, Values};
use ottla_schema::{Format, Invalid};

use crate::kept::{Found, NAMED, works_without_id};
use crate::{Error, History, Options, Rules, Schemas};

/// Each cache is emptied when it has this many entries.
const MAX_READERS: usize = 256;
const MAX_UNKNOWN: usize = 65_536;

const FOREIGN: &str = "is registered only for other topics, so the id may be from another \
                       registry; if it is the right schema, register it for this topic";

/// A record with its partition.
pub struct Input<'r> {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) timestamp_ms: i64,
    pub(crate) key: Option<&'r [u8]>,
    pub(crate) value: Option<&'r [u8]>,
    pub(crate) headers: Vec<(&'r [u8], Option<&'r [u8]>)>,
}

impl<'r> Input<'r> {
    pub fn of(partition: i32, record: &RecordRef<'r>) -> Input<'r> {
        Input {
            partition,
            offset: record.offset.0,
            timestamp_ms: record.timestamp,
            key: record.key(),
            value: record.value(),
            headers: record.headers().collect(),
        }
    }

    pub fn of_owned(partition: i32, record: &'r Record) -> Input<'r> {
        let headers = record.headers.iter();
        Input {
            partition,
            offset: record.offset.0,
            timestamp_ms: record.timestamp,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: Vec::from_iter(headers.map(|(name, value)| (&name[..], value.as_deref()))),
        }
    }

    pub(crate) fn to_record(&self) -> Record {
        let copy = Bytes::copy_from_slice;
        let headers = self.headers.iter();
        Record {
            offset: Offset(self.offset),
            timestamp: self.timestamp_ms,
            key: self.key.map(copy),
            value: self.value.map(copy),
            headers: Vec::from_iter(headers.map(|(name, value)| (copy(name), value.map(copy)))),
        }
    }

    pub(crate) fn size_bytes(&self) -> usize {
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let headers = self.headers.iter();
        let headers = headers.map(|(name, value)| name.len() + length(*value));
        length(self.key) + length(self.value) + headers.sum::<usize>()
    }
}

pub(crate) enum Decoded {
    /// The bytes are null, or refer to no schema.
    Plain,
    Typed(Arc<Shape>, Cell),
    /// The bytes seem to refer to a schema, but cannot be decoded for this reason.
    Failed {
        why: String,
        is_unknown: bool,
        /// The registry has the id, but only for other topics.
        is_foreign: bool,
    },
}

/// An id, and the generation of the registry in which a record uses it.
type Reference = (SchemaId, usize);

/// A key or a value that refers to a schema.
#[derive(Clone, Copy)]
struct Encoded<'r> {
    part: Part,
    bytes: &'r [u8],
    /// The header that has the id, if the bytes do not begin with it.
    header: Option<&'r [u8]>,
    /// What follows the id.
    rest: &'r [u8],
}

struct Known {
    reader: Reader,
    found: Found,
    /// The full name of the record type, or of the first Protobuf message.
    name: String,
    /// What a value without an id lacks before its bytes.
    prefix: Vec<u8>,
}

pub(crate) struct Decoder<'a> {
    schemas: &'a mut dyn Schemas,
    is_raw: bool,
    /// A log table leaves its rows as they are when the named subject gets a new version.
    tries_newest_named: bool,
    pub(crate) reads_embedded: bool,
    /// The schemas, and the reasons why others cannot be used, for each [`Part`].
    known: [BTreeMap<Reference, Known>; 2],
    unknown: [BTreeMap<Reference, &'static str>; 2],
    /// The schemas of the last key and value, unless they were embedded or inferred.
    last: [Option<Reference>; 2],
    connect: [ConnectReader; 2],
    pub(crate) inferring: InferringReader,
    /// Whether the shape of the last value was inferred.
    pub(crate) is_inferred: bool,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(options: Options, rules: Rules, schemas: &'a mut dyn Schemas) -> Decoder<'a> {
        let mut inferring = InferringReader::default();
        inferring.expects_events = options.unwrap_debezium;
        Decoder {
            schemas,
            is_raw: options.is_raw,
            tries_newest_named: !options.is_log,
            reads_embedded: options.unwrap_debezium || rules == Rules::Full,
            known: Default::default(),
            unknown: Default::default(),
            last: [None; 2],
            connect: Default::default(),
            inferring,
            is_inferred: false,
        }
    }

    fn last(&self, part: Part) -> Option<(SchemaId, &Known)> {
        let reference = self.last[part as usize]?;
        Some((reference.0, self.known[part as usize].get(&reference)?))
    }

    /// Returns the id of the last key's schema.
    pub(crate) fn key_id(&self) -> Option<SchemaId> {
        self.last[Part::Key as usize].map(|it| it.0)
    }

    /// Whether a null in the last key is a value. In the other formats, the field may be absent.
    pub(crate) fn is_key_in_avro(&self) -> bool {
        self.last(Part::Key)
            .is_some_and(|it| it.1.found.schema.format() == Format::Avro)
    }

    /// Returns the name of the last key's or value's type. In Debezium's keys, it names the table.
    pub(crate) fn full_name(&self, part: Part) -> &str {
        match self.last(part) {
            // Confluent's converter gives this name to a struct that has none.
            Some((_, known)) if known.name.ends_with("ConnectDefault") => "",
            Some((_, known)) => &known.name,
            None => &self.connect[part as usize].name,
        }
    }

    /// Returns that name without its namespace. Protobuf has the message's name in its members.
    pub(crate) fn simple_name(&self, part: Part) -> &str {
        let is_protobuf = self
            .last(part)
            .is_some_and(|it| it.1.found.schema.format() == Format::Protobuf);
        self.full_name(part)
            .rsplit('.')
            .next()
            .filter(|_| !is_protobuf)
            .unwrap_or_default()
    }

    /// Whether the last value was Protobuf without an id, which also fits many wrong messages.
    pub(crate) fn may_be_misread(&self) -> bool {
        self.last(Part::Value)
            .is_some_and(|(id, it)| id == NAMED && it.found.schema.format() == Format::Protobuf)
    }

    /// Returns the rank of the last key's or value's schema. A newer schema has a higher rank.
    pub(crate) fn rank(&self, part: Part) -> Option<u64> {
        match self.last(part)? {
            (SchemaId::Number(id), known) => {
                let (id, place) = known.found.follows.unwrap_or((id, 0));
                Some(
                    (known.found.since_generation as u64) << 48
                        | (id as u64) << 16
                        | u64::from(place),
                )
            }
            (SchemaId::Guid(_), _) => None,
        }
    }

    pub(crate) fn decode(
        &mut self,
        part: Part,
        input: &Input<'_>,
        history: &mut History,
        values: &mut Values,
    ) -> Result<Decoded, Error> {
        let bytes = match part {
            Part::Key => input.key,
            Part::Value => input.value,
        };
        self.last[part as usize] = None;
        self.is_inferred &= part == Part::Key;
        let Some(bytes) = bytes.filter(|_| !self.is_raw) else {
            return Ok(Decoded::Plain);
        };
        let mut headers = input.headers.iter();
        let header = headers.rfind(|(name, _)| *name == part.header().as_bytes());
        let header = header.and_then(|(_, id)| *id);
        let (id, rest) = match SchemaId::split(header.unwrap_or(bytes)) {
            // Every small eight-byte integer starts like id 0.
            None | Some((SchemaId::Number(..=0), _)) => {
                match self.described(part, bytes, history, values) {
                    Decoded::Plain if part == Part::Value && history.hints.subject.is_some() => {
                        (NAMED, bytes)
                    }
                    decoded => return Ok(decoded),
                }
            }
            Some(split) => split,
        };
        let encoded = Encoded {
            part,
            bytes,
            header,
            rest,
        };
        let own = (
            id,
            history.schemas.generation(input.partition, input.offset),
        );
        let newest = (id, history.schemas.newest_generation());
        if id == NAMED && own != newest && self.tries_newest_named {
            return self.read_with_either([own, newest], encoded, history, values);
        }
        self.read(own, encoded, history, values)
    }

    /// Producers may send a field before the named subject declares it. The second schema is used
    /// if it leaves less of the value without a column.
    fn read_with_either(
        &mut self,
        [own, newest]: [Reference; 2],
        encoded: Encoded<'_>,
        history: &mut History,
        values: &mut Values,
    ) -> Result<Decoded, Error> {
        let before = values.unmapped_count();
        let mut attempt = |reference| {
            values.forget_unmapped(before);
            let decoded = self.read(reference, encoded, history, values)?;
            Ok::<_, Error>(match decoded {
                Decoded::Typed(..) => (decoded, values.unmapped_count() - before),
                _ => (decoded, usize::MAX),
            })
        };
        let (decoded, unmapped) = attempt(own)?;
        if unmapped == 0 {
            return Ok(decoded);
        }
        match attempt(newest)? {
            (decoded, fewer) if fewer < unmapped => Ok(decoded),
            _ => Ok(attempt(own)?.0),
        }
    }

    #[inline]
    fn read(
        &mut self,
        reference: Reference,
        Encoded {
            part,
            bytes,
            header,
            rest,
        }: Encoded<'_>,
        history: &mut History,
        values: &mut Values,
    ) -> Result<Decoded, Error> {
        let id = reference.0;
        if !self.known[part as usize].contains_key(&reference) {
            self.look_up(reference, part, history)?;
        }
        let name = || match id {
            NAMED => "in ottla.table.value.subject".to_owned(),
            id => id.to_string(),
        };
        let Some(Known {
            reader,
            found,
            prefix,
            ..
        }) = self.known[part as usize].get_mut(&reference)
        else {
            let cause = self.unknown[part as usize][&reference];
            return Ok(Decoded::Failed {
                why: format!("the schema {} {cause}", name()),
                is_unknown: true,
                is_foreign: cause == FOREIGN,
            });
        };
        if part == Part::Key
            && header.is_none()
            && bytes.len() == size_of::<i64>()
            && !found.is_for_keys
        {
            return Ok(Decoded::Plain);
        }
        self.last[part as usize] = Some(reference);
        let read = values.part(part.name(), |values| match header {
            _ if id == NAMED => reader.read(&[prefix, bytes].concat(), values),
            None => reader.read(rest, values),
            Some(_) if rest.is_empty() => reader.read(bytes, values),
            // Protobuf's message indexes follow the id into the header.
            Some(_) => reader.read(&[rest, bytes].concat(), values),
        });
        Ok(match read {
            Ok((shape, cell)) => Decoded::Typed(shape, cell),
            Err(why) => Decoded::Failed {
                why: format!("the value does not fit the schema {}: {why}", name()),
                is_unknown: false,
                is_foreign: false,
            },
        })
    }

    /// Adds a reference to the known or to the unknown ones.
    fn look_up(
        &mut self,
        reference: Reference,
        part: Part,
        history: &mut History,
    ) -> Result<(), Error> {
        let at = part as usize;
        if self.unknown[at].contains_key(&reference) {
            return Ok(());
        }
        if self.known[at].len() == MAX_READERS {
            self.known[at].clear();
        }
        if self.unknown[at].len() == MAX_UNKNOWN {
            self.unknown[at].clear();
        }
        match self.find(reference, part, history)? {
            Ok(found) => {
                let schema = &found.schema;
                let known = Known {
                    reader: Reader::new(Arc::clone(schema)),
                    name: schema.original_name().unwrap_or_default(),
                    prefix: schema
                        .value_prefix(history.hints.message.as_deref())
                        .unwrap_or_default(),
                    found,
                };
                self.known[at].insert(reference, known);
            }
            Err(why) => _ = self.unknown[at].insert(reference, why),
        }
        Ok(())
    }

    fn find(
        &mut self,
        (id, generation): Reference,
        part: Part,
        history: &mut History,
    ) -> Result<Result<Found, &'static str>, Error> {
        if let Some(kept) = history.schemas.get(id, part, generation)? {
            let is_usable = id != NAMED || works_without_id(&kept.schema);
            return Ok(is_usable
                .then_some(kept)
                .ok_or("is in Avro, whose values need an id"));
        }
        let Some(schema) = self.schemas.schema(id, part)? else {
            return Ok(Err("is unknown"));
        };
        let mut found = Found {
            schema,
            since_generation: 0,
            is_for_keys: false,
            follows: None,
        };
        if let SchemaId::Number(number) = id {
            let named = history.hints.subject.as_deref();
            if history.rules == Rules::Full && self.schemas.is_foreign(number, part, named) {
                return Ok(Err(FOREIGN));
            }
            found.is_for_keys = part == Part::Key && self.schemas.is_for_keys(number);
            let earlier = self.schemas.earlier_ids(number, part)?;
            let highest = earlier.iter().copied().max().filter(|it| *it > number);
            found.follows = highest.map(|it| (it, earlier.len().try_into().unwrap_or(u16::MAX)));
        }
        if history.rules != Rules::Basic {
            history.schemas.keep(id, part, &found);
        }
        Ok(Ok(found))
    }

    /// Decodes JSON that has its schema with it, as Connect's `JsonConverter` writes it, or whose
    /// shape is to be inferred.
    fn described(
        &mut self,
        part: Part,
        bytes: &[u8],
        history: &mut History,
        values: &mut Values,
    ) -> Decoded {
        let infers = part == Part::Value && history.hints.infers && history.hints.subject.is_none();
        let read = values.part(part.name(), |values| {
            let mut read = self
                .reads_embedded
                .then(|| self.connect[part as usize].read(bytes, values))
                .flatten();
            if read.is_none() && infers {
                self.is_inferred = true;
                let renames = &history.hints.renames;
                read = self
                    .inferring
                    .read(&mut history.inferred, renames, bytes, values);
            }
            read.transpose()
        });
        match read {
            Ok(None) => Decoded::Plain,
            Ok(Some((shape, cell))) => Decoded::Typed(shape, cell),
            Err(Invalid(why)) => Decoded::Failed {
                why: format!("the value does not fit its schema: {why}"),
                is_unknown: false,
                is_foreign: false,
            },
        }
    }
}
