//! Decodes the records that a fold or a filter reads. A record whose schema is unavailable is an
//! error here, because skipping it would give a wrong result.

use ottla_client::error::{Error, ErrorKind, Reason};
use ottla_client::record::brief::quoted;
use ottla_client::record::decoded::Decoded;
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_state::topic::Entry;

/// Decodes the key and the value of a record with their schemas, as far as it can.
pub type Decode = Box<dyn FnMut(&Entry) -> Decoded + Send>;

/// Decodes those of `parts` that have a schema id. Other parts cause no request to the registry.
pub(super) fn decoded(
    entry: &Entry,
    parts: &[Part],
    decode: &mut Decode,
) -> Result<Decoded, String> {
    let id_of = |part| schema_id(entry, part).filter(|_| parts.contains(&part));
    let key_id = id_of(Part::Key);
    let value_id = id_of(Part::Value);
    if key_id.is_none() && value_id.is_none() {
        return Ok(Decoded::default());
    }
    let mut wanted = entry.clone();
    let record = &mut wanted.record;
    record.key.take_if(|_| key_id.is_none());
    record.value.take_if(|_| value_id.is_none());
    let decoded = decode(&wanted);
    let lacking = |id: Option<SchemaId>, json: &Option<_>| id.filter(|_| json.is_none());
    match lacking(key_id, &decoded.key).or_else(|| lacking(value_id, &decoded.value)) {
        None => Ok(decoded),
        Some(id) => Err(format!(
            "it refers to schema {id}, which is unavailable or does not fit its bytes"
        )),
    }
}

fn schema_id(Entry { record, .. }: &Entry, part: Part) -> Option<SchemaId> {
    let bytes = match part {
        Part::Key => record.key.as_deref()?,
        Part::Value => record.value.as_deref()?,
    };
    let mut headers = record.headers.iter();
    let header = headers.rfind(|(name, _)| name == part.header());
    let (id, _) = SchemaId::split(header.and_then(|(_, id)| id.as_deref()).unwrap_or(bytes))?;
    // Every small eight-byte integer starts like id 0.
    (!matches!(id, SchemaId::Number(..=0))).then_some(id)
}

/// Builds the error for a record that cannot be `treated`, such as "folded".
pub(super) fn invalid(Entry { partition, record }: &Entry, treated: &str, why: String) -> Error {
    let key = quoted(record.key.as_deref().unwrap_or_default());
    let what = format!(
        "the record of key {key} in partition {partition}, offset {}, cannot be {treated}",
        record.offset
    );
    Error::new(Reason::InvalidEvent, ErrorKind::Other, what)
        .why(why)
        .hint("`ottla state history TOPIC KEY` shows the record; try an earlier cut or other keys")
}
