//! The schema id of a record, as Confluent's serializers write it: as a prefix of the key or value,
//! or in a header.

use std::fmt;

use uuid::Uuid;

/// The topic in which the schema registry stores its schemas.
pub const SCHEMAS_TOPIC: &str = "_schemas";

const NUMBER_MAGIC: u8 = 0;
const GUID_MAGIC: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SchemaId {
    Number(i32),
    Guid(Uuid),
}

impl SchemaId {
    /// Splits `bytes` into the leading schema id and the rest.
    pub fn split(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
        match bytes.split_first()? {
            (&NUMBER_MAGIC, rest) => {
                let (id, rest) = rest.split_first_chunk()?;
                Some((SchemaId::Number(i32::from_be_bytes(*id)), rest))
            }
            (&GUID_MAGIC, rest) => {
                let (id, rest) = rest.split_first_chunk()?;
                Some((SchemaId::Guid(Uuid::from_bytes(*id)), rest))
            }
            _ => None,
        }
    }

    pub fn prefix(id: i32) -> [u8; 5] {
        let [a, b, c, d] = id.to_be_bytes();
        [NUMBER_MAGIC, a, b, c, d]
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaId::Number(id) => id.fmt(f),
            SchemaId::Guid(id) => id.fmt(f),
        }
    }
}

/// The key or the value of a record. Each has its own schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Key,
    Value,
}

impl Part {
    pub fn name(self) -> &'static str {
        match self {
            Part::Key => "key",
            Part::Value => "value",
        }
    }

    /// Returns the name of the schema id header. Readers use the last header with this name, and
    /// the prefix of the bytes only if there is no such header.
    pub fn header(self) -> &'static str {
        match self {
            Part::Key => "__key_schema_id",
            Part::Value => "__value_schema_id",
        }
    }

    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }
}
