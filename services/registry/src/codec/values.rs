//! Decodes values and encodes them again, for the commands that change single fields.

use ottla_client::data_format::DataFormat;
use ottla_client::record::decoded::Decoded;
use ottla_client::row;
use ottla_client::value_codec::{Fields, ValueCodec};
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_state::topic::Entry;

use super::Decoder;

/// A value with a schema id, which is in its first bytes or in a header.
struct Framed<'a> {
    id: SchemaId,
    /// The bytes of the id, if the value begins with them.
    prefix: &'a [u8],
    payload: Vec<u8>,
    /// The number of the payload's first bytes that are in the header.
    header_bytes: usize,
}

impl Framed<'_> {
    fn of(Entry { record, .. }: &Entry) -> Option<Framed<'_>> {
        let value = record.value.as_deref()?;
        let mut headers = record.headers.iter();
        let header = headers.rfind(|(name, _)| name == Part::Value.header());
        let header = header.and_then(|(_, id)| id.as_deref());
        let (id, rest) = SchemaId::split(header.unwrap_or(value))?;
        let (in_header, (prefix, in_value)) = match header {
            Some(_) => (rest, value.split_at(0)),
            None => (&rest[..0], value.split_at(value.len() - rest.len())),
        };
        // Every small eight-byte integer starts like id 0.
        (!matches!(id, SchemaId::Number(..=0))).then(|| Framed {
            id,
            prefix,
            payload: [in_header, in_value].concat(),
            header_bytes: in_header.len(),
        })
    }
}

impl ValueCodec for Decoder {
    fn decoded(&mut self, topic: &str, entry: &Entry) -> Decoded {
        self.row(topic, || row::of_entry(entry)).decoded
    }

    fn fields(&mut self, topic: &str, entry: &Entry) -> Fields {
        if let Some((format, value)) = self.formats.value.zip(entry.record.value.as_deref()) {
            if format.is_plain_text() || format == DataFormat::Json {
                return Fields::NoSchema;
            }
            let json = format.decode(value);
            return json.map_or(Fields::Undecodable, Fields::Json);
        }
        let Some(framed) = Framed::of(entry).filter(|_| self.source.is_some()) else {
            return Fields::NoSchema;
        };
        let json = match self.schema(topic, framed.id, Part::Value) {
            Some(schema) => schema.decode_for_editing(&framed.payload),
            None if self.failed.is_unavailable => return Fields::Unavailable,
            None => return Fields::Undecodable,
        };
        json.map_or(Fields::Undecodable, Fields::Json)
    }

    fn encode_like(&mut self, topic: &str, like: &Entry, json: &str) -> Result<Vec<u8>, String> {
        if let Some(format) = self.formats.value {
            return format.encode(json.as_bytes());
        }
        let framed = Framed::of(like).ok_or("the value has no schema id")?;
        let schema = self.schema(topic, framed.id, Part::Value);
        let schema = schema.ok_or_else(|| format!("schema {} is unavailable", framed.id))?;
        let payload = schema.encode_like(&framed.payload, json);
        let payload = payload.map_err(|why| format!("schema {}: {why}", framed.id))?;
        let in_value = payload.strip_prefix(&framed.payload[..framed.header_bytes]);
        let in_value = in_value.ok_or("the header with the schema id has other bytes too")?;
        Ok([framed.prefix, in_value].concat())
    }
}
