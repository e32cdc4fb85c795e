//! How a record names its schema, as Confluent's serializers write it: before the key or value, or
//! in a header.

use std::fmt;

use uuid::Uuid;

/// Where the registry keeps what the ids mean.
pub const SCHEMAS_TOPIC: &str = "_schemas";

const NUMBER_MAGIC: u8 = 0;
const GUID_MAGIC: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SchemaId {
    Number(i32),
    Guid(Uuid),
}

impl SchemaId {
    /// The id that `bytes` begin with, and what follows it.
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

/// Of a record; each has its own schema.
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

    /// Readers look for the id in the last header of this name, and only without one in the bytes.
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
