//! The shape of a Protobuf message, and the decoding of its records into cells.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::prost::encoding::{self, DecodeContext, WireType};
use prost_reflect::{DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MapKey};
use prost_reflect::{MessageDescriptor, Value};

use super::{Protobuf, catching_panics, record, refuse, to_json};
use crate::Invalid;
use crate::avro::PathError;
use crate::typed::leaf::{Compound, Leaf};
use crate::typed::{Cell, Datum, Expansion, Identity, Member, Primitive, Shape, Values};

const MAX_CACHED_MESSAGES: usize = 64;
/// The messages of `google.protobuf` whose JSON is more useful than their fields.
const AS_JSON: [&str; 4] = ["Any", "Struct", "Value", "ListValue"];

enum Read {
    /// A scalar, by its wire encoding.
    Scalar(Kind, Leaf),
    Enum(EnumDescriptor),
    Message(Message, Option<Compound>),
    Json(MessageDescriptor),
}

/// The fields in the order of their numbers. Groups are left out, and so are read as unknown.
struct Message(Vec<Field>);

struct Field {
    number: u32,
    name: String,
    place: usize,
    count: Count,
    read: Read,
}

#[derive(Clone, Copy, PartialEq)]
enum Count {
    /// An absent field is null.
    Optional,
    /// An absent field has its type's default.
    Implicit,
    Repeated,
    /// The field's message has the key and the value.
    Map,
}

/// The plans of the messages that records have used, by their indexes.
#[derive(Default)]
pub(crate) struct Messages(HashMap<Vec<usize>, (Arc<Shape>, Read)>);

impl Messages {
    pub(crate) fn read(
        &mut self,
        of: &Protobuf,
        payload: &[u8],
        values: &mut Values,
    ) -> Result<(Arc<Shape>, Cell), Invalid> {
        let before = values.unmapped_count();
        let mut rest = payload;
        let indexed = match record::indexes(&mut rest) {
            Some(indexes) => self.read_message(of, indexes, rest, values),
            None => refuse("the record does not begin with the indexes of a Protobuf message"),
        };
        indexed.or_else(|why| {
            // The kafkajs serializer writes no indexes, and uses the first message by default.
            values.forget_unmapped(before);
            let bare = self.read_message(of, vec![0], payload, values).ok();
            bare.filter(|_| values.unmapped_count() == before)
                .ok_or(why)
        })
    }

    fn read_message(
        &mut self,
        of: &Protobuf,
        indexes: Vec<usize>,
        bytes: &[u8],
        values: &mut Values,
    ) -> Result<(Arc<Shape>, Cell), Invalid> {
        if !self.0.contains_key(&indexes) {
            let at = |count_maps| record::at(&of.file, &indexes, count_maps);
            let Some(message) = at(true).or_else(|| at(false)) else {
                return refuse(format!(
                    "the schema has no message at the record's indexes {indexes:?}"
                ));
            };
            if self.0.len() == MAX_CACHED_MESSAGES {
                self.0.clear();
            }
            let (shape, read) =
                catching_panics(|| Ok(plan_message(&message, None, &mut Expansion::new())))?;
            self.0.insert(indexes.clone(), (shape.into(), read));
        }
        let (shape, read) = &self.0[&indexes];
        let cell = read.delimited(bytes, Cell::Null, values)?;
        values.check_size()?;
        Ok((Arc::clone(shape), cell))
    }
}

impl Protobuf {
    pub(crate) fn indexes_of(&self, message: Option<&str>) -> Result<Vec<u8>, Invalid> {
        record::named(&self.file, message).map(|it| record::encoded_indexes(&it))
    }
}

type Planned = (Shape, Read);

fn plan_message(
    message: &MessageDescriptor,
    decimal: Option<Leaf>,
    expansion: &mut Expansion<MessageDescriptor>,
) -> Planned {
    let well_known = message.full_name().strip_prefix("google.protobuf.");
    let planned = expansion.within(message.clone(), |expansion| {
        if well_known.is_some_and(|name| AS_JSON.contains(&name)) {
            return None;
        }
        let (members, fields) = plan_fields(message, expansion);
        let compound = Compound::of(message.full_name(), &members, decimal);
        let shape = compound.map_or(Shape::Struct(members), Compound::shape);
        (!fields.0.is_empty()).then_some((shape, Read::Message(fields, compound)))
    });
    let json = Shape::Primitive(Primitive::Json);
    planned.unwrap_or_else(|| (json, Read::Json(message.clone())))
}

fn plan_fields(
    message: &MessageDescriptor,
    expansion: &mut Expansion<MessageDescriptor>,
) -> (Vec<Member>, Message) {
    let mut members = Vec::new();
    let mut fields = Vec::new();
    for field in message.fields().filter(|field| !field.is_group()) {
        expansion.count();
        let (shape, read, count) = plan_field(&field, expansion);
        let values = &mut Values::default();
        let default = (count == Count::Implicit)
            .then(|| read.default(values).ok())
            .flatten();
        let default = Datum::of(&shape, default.unwrap_or(Cell::Null), values);
        fields.push(Field {
            number: field.number(),
            name: field.name().to_owned(),
            place: members.len(),
            count,
            read,
        });
        let logical = field.kind().as_enum().map(|of| {
            let values = of
                .values()
                .map(|it| format!("{}:{}", it.number(), it.name()));
            format!("enum={}", Vec::from_iter(values).join(","))
        });
        members.push(Member {
            logical,
            identity: Identity::Number(message.name().to_owned(), field.number()),
            aliases: vec![Identity::Name(field.name().to_owned())],
            default,
            ..Member::named(field.name(), shape)
        });
    }
    fields.sort_unstable_by_key(|field| field.number);
    (members, Message(fields))
}

fn plan_field(
    field: &FieldDescriptor,
    expansion: &mut Expansion<MessageDescriptor>,
) -> (Shape, Read, Count) {
    let name = parameter(field, "connect.name");
    let scalar = |leaf: Leaf| (leaf.shape(), Read::Scalar(field.kind(), leaf));
    let (shape, read) = match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let (mut members, mut entry) = plan_fields(&entry, expansion);
            for field in &mut entry.0 {
                field.count = Count::Implicit;
            }
            let mut next = || members.pop().map(|member| member.shape);
            if let (Some(value), Some(Shape::Primitive(key))) = (next(), next()) {
                let read = Read::Message(entry, None);
                return (Shape::Map(key, value.into()), read, Count::Map);
            }
            scalar(Primitive::Binary.into())
        }
        Kind::Message(message) => {
            let number = |name| parameter(field, name)?.parse().ok();
            let decimal = number("scale").map(|it| Leaf::of_decimal(number("precision"), it));
            plan_message(&message, decimal, expansion)
        }
        Kind::Enum(of) => (Shape::Primitive(Primitive::String), Read::Enum(of)),
        Kind::Bool => scalar(Primitive::Boolean.into()),
        Kind::Float => scalar(Primitive::Float.into()),
        Kind::Double => scalar(Primitive::Double.into()),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
            scalar(Leaf::of_integer(name.as_deref(), Primitive::Int))
        }
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint32 | Kind::Fixed32 => {
            scalar(Leaf::of_integer(name.as_deref(), Primitive::Long))
        }
        Kind::Uint64 | Kind::Fixed64 => scalar(Primitive::Decimal(20, 0).into()),
        Kind::String => scalar(Leaf::of_string(name.as_deref())),
        Kind::Bytes => scalar(Primitive::Binary.into()),
    };
    if field.is_list() || field.is_map() {
        (Shape::List(shape.into()), read, Count::Repeated)
    } else if field.supports_presence() {
        (shape, read, Count::Optional)
    } else {
        (shape, read, Count::Implicit)
    }
}

/// Returns an entry of the option `(confluent.field_meta).params`.
fn parameter(field: &FieldDescriptor, name: &str) -> Option<String> {
    let options = field.options();
    let mut extensions = options.extensions();
    let (_, meta) = extensions.find(|(it, _)| it.full_name() == "confluent.field_meta")?;
    let params = meta.as_message()?.get_field_by_name("params")?;
    let value = params.as_map()?.get(&MapKey::String(name.to_owned()))?;
    value.as_str().map(str::to_owned)
}

fn broken(error: impl ToString) -> PathError {
    error.to_string().into()
}

fn take<'a>(rest: &mut &'a [u8], length: u64) -> Result<&'a [u8], PathError> {
    let taken = usize::try_from(length).ok();
    let taken = taken.and_then(|length| rest.split_off(..length));
    Ok(taken.ok_or("the bytes end before the value does")?)
}

fn delimited<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], PathError> {
    let length = encoding::decode_varint(rest).map_err(broken)?;
    take(rest, length)
}

impl Read {
    fn wire_type(&self) -> WireType {
        match self {
            Read::Scalar(Kind::Float | Kind::Fixed32 | Kind::Sfixed32, _) => WireType::ThirtyTwoBit,
            Read::Scalar(Kind::Double | Kind::Fixed64 | Kind::Sfixed64, _) => {
                WireType::SixtyFourBit
            }
            Read::Scalar(Kind::String | Kind::Bytes | Kind::Message(_), _)
            | Read::Message(..)
            | Read::Json(_) => WireType::LengthDelimited,
            _ => WireType::Varint,
        }
    }

    /// Reads one value. `earlier` is the value that the field already has.
    fn next(
        &self,
        rest: &mut &[u8],
        earlier: Cell,
        values: &mut Values,
    ) -> Result<Cell, PathError> {
        let little_endian = |bytes: &[u8]| bytes.iter().rfold(0, |n, b| n << 8 | u64::from(*b));
        let bits = match self.wire_type() {
            WireType::Varint => encoding::decode_varint(rest).map_err(broken)?,
            WireType::ThirtyTwoBit => little_endian(take(rest, 4)?),
            WireType::SixtyFourBit => little_endian(take(rest, 8)?),
            _ => return self.delimited(delimited(rest)?, earlier, values),
        };
        self.number(bits, values)
    }

    fn default(&self, values: &mut Values) -> Result<Cell, PathError> {
        match self {
            // An empty string is no timestamp.
            Read::Scalar(Kind::String, leaf) if leaf.of != Primitive::String => Ok(Cell::Null),
            _ if self.wire_type() == WireType::LengthDelimited => {
                self.delimited(&[], Cell::Null, values)
            }
            _ => self.number(0, values),
        }
    }

    fn number(&self, bits: u64, values: &mut Values) -> Result<Cell, PathError> {
        match self {
            Read::Enum(of) => Ok(match of.get_value(bits as i32) {
                Some(value) => values.put(value.name().as_bytes()),
                None => values.put((bits as i32).to_string().as_bytes()),
            }),
            Read::Scalar(Kind::Bool, _) => Ok(Cell::boolean(bits != 0)),
            Read::Scalar(Kind::Float, _) => Ok(Cell::real(f32::from_bits(bits as u32).into())),
            Read::Scalar(Kind::Double, _) => Ok(Cell::Real(bits)),
            Read::Scalar(Kind::Uint64 | Kind::Fixed64, _) => Ok(values.put_decimal(bits.into())),
            Read::Scalar(Kind::Sint32 | Kind::Sint64, leaf) => {
                leaf.integer((bits >> 1) as i64 ^ -((bits & 1) as i64), values)
            }
            // Some encoders write a negative int32 without extending its sign.
            Read::Scalar(Kind::Int32 | Kind::Sfixed32, leaf) if bits >> 32 == 0 => {
                leaf.integer((bits as i32).into(), values)
            }
            Read::Scalar(_, leaf) => leaf.integer(bits as i64, values),
            _ => Err("a message is not a number".into()),
        }
    }

    fn delimited(
        &self,
        bytes: &[u8],
        earlier: Cell,
        values: &mut Values,
    ) -> Result<Cell, PathError> {
        match self {
            Read::Scalar(Kind::String, leaf) => {
                let text = str::from_utf8(bytes).map_err(|_| "a string is not UTF-8")?;
                leaf.text(text, values)
            }
            Read::Scalar(..) | Read::Enum(_) => Ok(values.put(bytes)),
            Read::Message(message, None) => message.read(bytes, earlier, values),
            _ if earlier != Cell::Null => Err("the field occurs twice".into()),
            Read::Message(message, Some(compound)) => {
                compound.convert(message.read(bytes, earlier, values)?, values)
            }
            Read::Json(of) => {
                let json = catching_panics(|| {
                    let message = DynamicMessage::decode(of.clone(), bytes);
                    let message = message.map_err(|why| Invalid(why.to_string()))?;
                    let text = to_json::line(&message)?;
                    Ok((text, has_unknown(&Value::Message(message))))
                });
                let (text, has_unknown) = json.map_err(broken)?;
                if has_unknown {
                    values.leave(None, format!("\"{}\"", BASE64_STANDARD.encode(bytes)));
                }
                Ok(values.put(text.as_bytes()))
            }
        }
    }
}

fn has_unknown(value: &Value) -> bool {
    match value {
        Value::Message(message) => {
            message.unknown_fields().next().is_some()
                || message.fields().any(|(_, value)| has_unknown(value))
        }
        Value::List(values) => values.iter().any(has_unknown),
        Value::Map(entries) => entries.values().any(has_unknown),
        _ => false,
    }
}

impl Message {
    /// Reads a message. If the field had a value, the message is merged into it.
    fn read(&self, mut rest: &[u8], earlier: Cell, values: &mut Values) -> Result<Cell, PathError> {
        let first = match earlier {
            Cell::Struct(first) => first,
            _ => values.reserve(self.0.len()),
        };
        let mut unknown = BTreeMap::<u32, Vec<u8>>::new();
        while !rest.is_empty() {
            let start = rest;
            let (number, wire_type) = encoding::decode_key(&mut rest).map_err(broken)?;
            let Ok(index) = self.0.binary_search_by_key(&number, |field| field.number) else {
                encoding::skip_field(wire_type, number, &mut rest, DecodeContext::default())
                    .map_err(broken)?;
                let field = &start[..start.len() - rest.len()];
                unknown.entry(number).or_default().extend(field);
                continue;
            };
            let field = &self.0[index];
            let slot = first + field.place;
            let cell = values.at(&field.name, |values| {
                field.read(wire_type, &mut rest, values.get(slot), values)
            })?;
            values.set(slot, cell);
        }
        for (number, bytes) in unknown {
            let json = format!("\"{}\"", BASE64_STANDARD.encode(bytes));
            values.leave(Some(&format!("#{number}")), json);
        }
        for field in &self.0 {
            let slot = first + field.place;
            let cell = match (values.get(slot), field.count) {
                (Cell::Null, Count::Repeated | Count::Map) => Cell::NO_ITEMS,
                (Cell::Null, Count::Implicit) => field.read.default(values)?,
                (_, Count::Map) if earlier != Cell::Null => {
                    return Err("a message with a map occurs twice".into());
                }
                (map, Count::Map) => values.without_repeated_keys(map),
                _ => continue,
            };
            values.set(slot, cell);
        }
        values.check_size()?;
        Ok(Cell::Struct(first))
    }
}

impl Field {
    /// Reads one occurrence, and returns the field's new value.
    fn read(
        &self,
        wire_type: WireType,
        rest: &mut &[u8],
        mut cell: Cell,
        values: &mut Values,
    ) -> Result<Cell, PathError> {
        let is_packed = wire_type != self.read.wire_type();
        if is_packed && (self.count, wire_type) != (Count::Repeated, WireType::LengthDelimited) {
            return Err(format!("the field has the wrong wire type {wire_type:?}").into());
        }
        let mut append = |rest: &mut &[u8], values: &mut Values| {
            values.check_size()?;
            let item = self.read.next(rest, Cell::Null, values)?;
            if self.count == Count::Map {
                if values.member(item, 0) == Cell::Null {
                    return Err("an entry has no key".into());
                }
                let slot = values.append(&mut cell, 2);
                values.set(slot, values.member(item, 0));
                values.set(slot + 1, values.member(item, 1));
            } else {
                let slot = values.append(&mut cell, 1);
                values.set(slot, item);
            }
            Ok::<_, PathError>(())
        };
        match self.count {
            Count::Optional | Count::Implicit => return self.read.next(rest, cell, values),
            _ if is_packed => {
                let mut packed = delimited(rest)?;
                while !packed.is_empty() {
                    append(&mut packed, values)?;
                }
            }
            _ => append(rest, values)?,
        }
        Ok(cell)
    }
}
