//! Typed decoding, for columnar output. A schema of any format becomes a [`Shape`], and a record
//! becomes [`Cell`]s of that shape in a reusable buffer. What has no shape, such as a recursive
//! type, becomes JSON text.

pub(crate) mod connect;
mod datum;
pub(crate) mod documents;
mod inferred;
pub(crate) mod leaf;
mod values;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Invalid, Parsed, Schema, avro, protobuf};
pub use connect::ConnectReader;
pub use datum::Datum;
pub use inferred::{Inferred, InferringReader};
pub use values::{Cell, Pair, Tolerance, Values};

/// Types that are nested more deeply become JSON text.
const MAX_DEPTH: usize = 16;
/// After a schema has expanded to this many types, further nested types become JSON text. A short
/// schema can expand exponentially.
const MAX_TYPES: usize = 1_500;

/// The type of a single value. Dates are days, and times are microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Primitive {
    Boolean,
    Int,
    Long,
    Float,
    Double,
    /// The precision, which is at most 38, and the scale.
    Decimal(u8, u8),
    Date,
    Time,
    Timestamp,
    TimestampTz,
    String,
    Json,
    Uuid,
    Binary,
}

/// The type of a value. Every value except a map's key may be null.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Shape {
    Primitive(Primitive),
    /// A struct has at least one member.
    Struct(Vec<Member>),
    List(Box<Shape>),
    Map(Primitive, Box<Shape>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    pub identity: Identity,
    /// The identities that other versions of the schema may have for this member.
    pub aliases: Vec<Identity>,
    pub shape: Shape,
    /// The value for records of versions that lack this member.
    pub default: Datum,
    /// The name of the logical type. It may change while the shape stays the same. An enum of
    /// Debezium or Protobuf is followed by `=` and its values, which are separated by commas.
    pub logical: Option<String>,
}

/// What makes members of two versions of a schema the same member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Identity {
    Name(String),
    /// The name of a Protobuf message and a field number.
    Number(String, u32),
    /// A member that the caller adds. No schema has one.
    Added(String),
    /// The id of the column from which the caller has read the member.
    Column(i32),
}

impl Member {
    pub fn named(name: &str, shape: Shape) -> Member {
        Member {
            name: name.to_owned(),
            identity: Identity::Name(name.to_owned()),
            aliases: Vec::new(),
            shape,
            default: Datum::Null,
            logical: None,
        }
    }
}

/// Bounds the expansion of a schema. `T` identifies a type of that schema.
pub(crate) struct Expansion<T> {
    open: Vec<T>,
    types: usize,
}

impl<T: PartialEq> Expansion<T> {
    pub(crate) fn new() -> Expansion<T> {
        Expansion {
            open: Vec::new(),
            types: 0,
        }
    }

    pub(crate) fn count(&mut self) {
        self.types += 1;
    }

    /// Runs `expand` for a nested type. Returns `None` if the type is recursive or beyond a limit.
    pub(crate) fn within<R>(
        &mut self,
        nested: T,
        expand: impl FnOnce(&mut Self) -> Option<R>,
    ) -> Option<R> {
        if self.open.len() >= MAX_DEPTH || self.types > MAX_TYPES || self.open.contains(&nested) {
            return None;
        }
        self.open.push(nested);
        let expanded = expand(self);
        self.open.pop();
        expanded
    }
}

/// Decodes the records of one schema.
pub struct Reader {
    schema: Arc<Schema>,
    plan: Plan,
}

enum Plan {
    Avro(Arc<Shape>, avro::typed::Read),
    Json(Arc<Shape>, documents::Read),
    Protobuf(protobuf::typed::Messages),
}

impl Reader {
    pub fn new(schema: Arc<Schema>) -> Reader {
        let plan = match &schema.0 {
            Parsed::Avro(avro) => {
                let (shape, read) = avro.plan();
                Plan::Avro(shape.into(), read)
            }
            Parsed::Json(json) => {
                let (shape, read) = json.plan();
                Plan::Json(shape.into(), read)
            }
            Parsed::Protobuf(_) => Plan::Protobuf(Default::default()),
        };
        Reader { schema, plan }
    }

    /// Returns the shape of the records. For Protobuf, `message` defaults to the first message.
    pub fn shape(&mut self, message: Option<&str>) -> Result<Arc<Shape>, Invalid> {
        if let Plan::Avro(shape, _) | Plan::Json(shape, _) = &self.plan {
            return Ok(Arc::clone(shape));
        }
        let empty = self.schema.value_prefix(message)?;
        let mut values = Values::default();
        values.clear(empty.len());
        Ok(self.read(&empty, &mut values)?.0)
    }

    /// Decodes the bytes that follow the schema id. Records of the same type return the same `Arc`.
    pub fn read(
        &mut self,
        payload: &[u8],
        values: &mut Values,
    ) -> Result<(Arc<Shape>, Cell), Invalid> {
        match (&mut self.plan, &self.schema.0) {
            (Plan::Avro(shape, read), Parsed::Avro(avro)) => {
                Ok((Arc::clone(shape), avro.read(read, payload, values)?))
            }
            (Plan::Json(shape, read), _) => Ok((Arc::clone(shape), read.text(payload, values)?)),
            (Plan::Protobuf(messages), Parsed::Protobuf(file)) => {
                messages.read(file, payload, values)
            }
            _ => unreachable!("the plan was made for this schema"),
        }
    }
}
