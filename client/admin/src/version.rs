//! One record of a key, with its value in the form in which fields are compared.

use bytes::Bytes;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::record::brief::quoted;
use ottla_client::value_codec::{Fields, ValueCodec};
use ottla_protocol::record::Record;
use ottla_state::topic::{Entry, RecordPosition};

/// The feature level from which brokers name the producers of records, and check keys in an append.
pub(crate) const ORIGINS_LEVEL: i16 = 2;
/// The feature level from which brokers keep the writers of records.
pub(crate) const WRITERS_LEVEL: i16 = ottla_controller::version::Level::WRITERS.0;

pub(crate) struct Version {
    pub(crate) entry: Entry,
    /// The decoded value, or else its bytes. It is `None` for a tombstone.
    pub(crate) json: Option<Bytes>,
    pub(crate) has_schema: bool,
    pub(crate) is_undecodable: bool,
    /// An undo moves a Debezium change event here, and leaves only its row in `json`.
    pub(crate) event: Option<Bytes>,
}

impl Version {
    pub(crate) fn of(entry: Entry, topic: &str, codec: &mut dyn ValueCodec) -> Outcome<Version> {
        let fields = codec.fields(topic, &entry);
        let has_schema = matches!(fields, Fields::Json(_));
        let is_undecodable = matches!(fields, Fields::Undecodable);
        let json =
            match fields {
                Fields::Json(json) => Some(json.into()),
                Fields::NoSchema | Fields::Undecodable => entry.record.value.clone(),
                Fields::Unavailable => {
                    let key = quoted(entry.record.key.as_deref().unwrap_or_default());
                    let what = format!("a value of key {key} cannot be decoded");
                    return Err(Error::new(Reason::InvalidEvent, ErrorKind::Unavailable, what)
                    .why("it seems to have a schema id, and the schema registry does not answer")
                    .hint("--registry names a registry; --no-decode makes such a value one field"));
                }
            };
        Ok(Version {
            entry,
            json,
            has_schema,
            is_undecodable,
            event: None,
        })
    }

    pub(crate) fn position(&self) -> RecordPosition {
        RecordPosition {
            partition: self.entry.partition,
            offset: self.entry.record.offset.0,
        }
    }

    /// Returns the approximate size in memory.
    pub(crate) fn size_bytes(&self) -> usize {
        let decoded = match self.has_schema || self.event.is_some() {
            true => len(&self.json) + len(&self.event),
            false => 0,
        };
        size_of::<Version>() + record_bytes(&self.entry.record) + decoded
    }
}

/// Returns the approximate memory that a record's key, value and headers take.
pub(crate) fn record_bytes(record: &Record) -> usize {
    let headers = record.headers.iter();
    let headers = headers.map(|one| size_of_val(one) + one.0.len() + len(&one.1));
    len(&record.key) + len(&record.value) + headers.sum::<usize>()
}

fn len(bytes: &Option<Bytes>) -> usize {
    bytes.as_ref().map_or(0, Bytes::len)
}
