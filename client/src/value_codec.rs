//! The access to schemas for code that changes single fields of values. The schema registry
//! implements it.

use ottla_state::topic::Entry;

use crate::record::decoded::Decoded;

/// What a schema registry makes of a record's value.
pub enum Fields {
    /// The value has no schema id and no binary format.
    NoSchema,
    /// The value as JSON, in the form that [`ValueCodec::encode_like`] takes.
    Json(String),
    /// The value seems to have a schema id, but no such schema decodes all of it. Or it does not
    /// have the format that the user has named.
    Undecodable,
    /// The registry cannot be asked.
    Unavailable,
}

pub trait ValueCodec: Send {
    /// Decodes a record for a filter or for display, as far as that is possible.
    fn decoded(&mut self, topic: &str, entry: &Entry) -> Decoded;
    fn fields(&mut self, topic: &str, entry: &Entry) -> Fields;
    /// Encodes `json` in the named format, or with the schema and the framing of `like`'s value.
    fn encode_like(&mut self, topic: &str, like: &Entry, json: &str) -> Result<Vec<u8>, String>;
}
