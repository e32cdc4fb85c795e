//! Finds the schema of a key or a value, and decodes it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::record::{Record, RecordRef};
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_protocol::types::Offset;
use ottla_schema::Invalid;
use ottla_schema::typed::{Cell, ConnectReader, Reader, Shape, Values};

use crate::{Error, Options, Schemas};

/// Each cache is emptied when it has this many entries.
const MAX_READERS: usize = 256;
const MAX_UNKNOWN: usize = 65_536;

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
    },
}

pub(crate) struct Decoder<'a> {
    schemas: &'a mut dyn Schemas,
    options: Options,
    /// The readers and the unknown ids, for each [`Part`].
    readers: [HashMap<SchemaId, Reader>; 2],
    unknown: [HashSet<SchemaId>; 2],
    for_keys: BTreeMap<i32, bool>,
    connect: ConnectReader,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(options: Options, schemas: &'a mut dyn Schemas) -> Decoder<'a> {
        Decoder {
            schemas,
            options,
            readers: Default::default(),
            unknown: Default::default(),
            for_keys: BTreeMap::new(),
            connect: ConnectReader::default(),
        }
    }

    pub(crate) fn decode(
        &mut self,
        part: Part,
        input: &Input<'_>,
        values: &mut Values,
    ) -> Result<Decoded, Error> {
        let bytes = match part {
            Part::Key => input.key,
            Part::Value => input.value,
        };
        let Some(bytes) = bytes.filter(|_| !self.options.is_raw) else {
            return Ok(Decoded::Plain);
        };
        let mut headers = input.headers.iter();
        let header = headers.rfind(|(name, _)| *name == part.header().as_bytes());
        let header = header.and_then(|(_, id)| *id);
        let (id, rest) = match SchemaId::split(header.unwrap_or(bytes)) {
            // Every small eight-byte integer starts like id 0.
            None | Some((SchemaId::Number(..=0), _)) => {
                return Ok(self.embedded(part, bytes, values));
            }
            Some(split) => split,
        };
        if !self.readers[part as usize].contains_key(&id) {
            self.look_up(id, part)?;
        }
        let Some(reader) = self.readers[part as usize].get_mut(&id) else {
            return Ok(Decoded::Failed {
                why: format!("the schema {id} is unknown"),
                is_unknown: true,
            });
        };
        if let (Part::Key, SchemaId::Number(number), None) = (part, id, header)
            && bytes.len() == size_of::<i64>()
            && !*(self.for_keys.entry(number)).or_insert_with(|| self.schemas.is_for_keys(number))
        {
            return Ok(Decoded::Plain);
        }
        let read = values.part(part.name(), |values| match header {
            None => reader.read(rest, values),
            Some(_) if rest.is_empty() => reader.read(bytes, values),
            // Protobuf's message indexes follow the id into the header.
            Some(_) => reader.read(&[rest, bytes].concat(), values),
        });
        Ok(match read {
            Ok((shape, cell)) => Decoded::Typed(shape, cell),
            Err(why) => Decoded::Failed {
                why: format!("the value does not fit the schema {id}: {why}"),
                is_unknown: false,
            },
        })
    }

    fn look_up(&mut self, id: SchemaId, part: Part) -> Result<(), Error> {
        let readers = &mut self.readers[part as usize];
        let unknown = &mut self.unknown[part as usize];
        if unknown.contains(&id) {
            return Ok(());
        }
        if readers.len() == MAX_READERS {
            readers.clear();
        }
        if unknown.len() == MAX_UNKNOWN {
            unknown.clear();
        }
        match self.schemas.schema(id, part)? {
            Some(schema) => _ = readers.insert(id, Reader::new(schema)),
            None => _ = unknown.insert(id),
        }
        Ok(())
    }

    /// Decodes the output of Connect's `JsonConverter`.
    fn embedded(&mut self, part: Part, bytes: &[u8], values: &mut Values) -> Decoded {
        if !self.options.unwrap_debezium {
            return Decoded::Plain;
        }
        let read = values.part(part.name(), |values| {
            self.connect.read(bytes, values).transpose()
        });
        match read {
            Ok(None) => Decoded::Plain,
            Ok(Some((shape, cell))) => Decoded::Typed(shape, cell),
            Err(Invalid(why)) => Decoded::Failed {
                why: format!("the value does not fit its schema: {why}"),
                is_unknown: false,
            },
        }
    }
}
