//! The shape of an Avro schema, and the decoding of its records into cells.

use super::decode::Decoder;
use super::encode::Encoder;
use super::{Avro, Field, Id, Kind, Logical, PathError, Record, Type};
use crate::Invalid;
use crate::tree::Tree;
use crate::typed::leaf::{CONNECT_DECIMAL, CONNECT_PRECISION, Compound, Leaf};
use crate::typed::{Cell, Datum, Expansion, Identity, Member, Primitive, Shape, Values, connect};

pub(crate) enum Read {
    Null,
    Boolean,
    Integer(Leaf),
    Float,
    Double,
    String(Leaf),
    /// Bytes, with their size if it is fixed.
    Bytes(Leaf, Option<usize>),
    Enum(Id),
    Array(Box<Read>),
    Map(Box<Read>),
    /// The fields without those of the type `null`, which have neither bytes nor a member.
    Record(Vec<(String, Read)>, Option<Compound>),
    /// A union with at most one branch besides `null`.
    Optional(Vec<Read>),
    /// Another union is a struct. Each branch but `null` has a member.
    Union(Vec<Option<(usize, Read)>>, usize),
    Json(Id),
}

type Planned = (Shape, Read);

impl Avro {
    pub(crate) fn plan(&self) -> Planned {
        self.plan_type(self.root, &mut Expansion::new())
    }

    fn plan_type(&self, id: Id, expansion: &mut Expansion<Id>) -> Planned {
        let one = &self.types[id];
        if !matches!(one.kind, Kind::Union(_)) {
            expansion.count();
        }
        let meaning = one.meaning.as_deref();
        let plain = |primitive, read| (Shape::Primitive(primitive), read);
        let with = |leaf: Leaf, read: fn(Leaf) -> Read| (leaf.shape(), read(leaf));
        let bytes = |size| (binary(one).shape(), Read::Bytes(binary(one), size));
        match &one.kind {
            Kind::Null => plain(Primitive::String, Read::Null),
            Kind::Boolean => plain(Primitive::Boolean, Read::Boolean),
            Kind::Int => with(Leaf::of_integer(meaning, Primitive::Int), Read::Integer),
            Kind::Long => with(Leaf::of_integer(meaning, Primitive::Long), Read::Integer),
            Kind::Float => plain(Primitive::Float, Read::Float),
            Kind::Double => plain(Primitive::Double, Read::Double),
            Kind::String => with(Leaf::of_string(meaning), Read::String),
            Kind::Bytes => bytes(None),
            Kind::Fixed(size) => bytes(Some(*size)),
            Kind::Enum(_) => plain(Primitive::String, Read::Enum(id)),
            Kind::Union(union) if self.not_null(&union.branches).nth(1).is_none() => {
                let mut shape = Shape::Primitive(Primitive::String);
                let reads = union.branches.iter().map(|id| {
                    if self.is_null(*id) {
                        return Read::Null;
                    }
                    let read;
                    (shape, read) = self.plan_type(*id, expansion);
                    read
                });
                let read = Read::Optional(reads.collect());
                (shape, read)
            }
            _ => expansion
                .within(id, |expansion| self.plan_nested(one, expansion))
                .unwrap_or_else(|| plain(Primitive::Json, Read::Json(id))),
        }
    }

    fn is_null(&self, id: Id) -> bool {
        matches!(self.types[id].kind, Kind::Null)
    }

    fn not_null(&self, ids: &[Id]) -> impl Iterator<Item = Id> {
        ids.iter().copied().filter(|id| !self.is_null(*id))
    }

    fn plan_nested(&self, one: &Type, expansion: &mut Expansion<Id>) -> Option<Planned> {
        match &one.kind {
            Kind::Array(items) => {
                let (shape, read) = self.plan_type(*items, expansion);
                Some((Shape::List(shape.into()), Read::Array(read.into())))
            }
            Kind::Map(values) => {
                let (shape, read) = self.plan_type(*values, expansion);
                let shape = Shape::Map(Primitive::String, shape.into());
                Some((shape, Read::Map(read.into())))
            }
            Kind::Record(record) => self.plan_record(one, record, expansion),
            Kind::Union(union) => {
                let mut members = Vec::new();
                let reads = union.branches.iter().map(|id| {
                    let branch = (!self.is_null(*id)).then(|| &self.types[*id])?;
                    let (shape, read) = self.plan_type(*id, expansion);
                    let aliases = branch.aliases.iter();
                    members.push(Member {
                        identity: Identity::Name(branch.name.to_string()),
                        aliases: aliases.map(|it| Identity::Name(it.to_string())).collect(),
                        ..Member::named(&branch.name.simple, shape)
                    });
                    Some((members.len() - 1, read))
                });
                let read = Read::Union(reads.collect(), members.len());
                Some((Shape::Struct(members), read))
            }
            _ => None,
        }
    }

    fn plan_record(
        &self,
        one: &Type,
        record: &Record,
        expansion: &mut Expansion<Id>,
    ) -> Option<Planned> {
        let mut members = Vec::new();
        let mut reads = Vec::new();
        for field in record.fields.iter().filter(|field| !self.is_null(field.of)) {
            let (shape, read) = self.plan_type(field.of, expansion);
            members.push(Member {
                aliases: field.aliases.iter().cloned().map(Identity::Name).collect(),
                default: self.default_of(field, &shape, &read).unwrap_or_default(),
                logical: self.logical_name(field.of),
                ..Member::named(&field.name, shape)
            });
            reads.push((field.name.clone(), read));
        }
        let compound = Compound::of(&one.name.to_string(), &members, None);
        let shape = compound.map_or(Shape::Struct(members), Compound::shape);
        (!reads.is_empty()).then_some((shape, Read::Record(reads, compound)))
    }

    fn default_of(&self, field: &Field, shape: &Shape, read: &Read) -> Option<Datum> {
        field.default.as_ref().filter(|it| **it != Tree::Null)?;
        let bytes = Encoder::small_default(self, field)?;
        let mut values = Values::default();
        values.clear(bytes.len());
        let cell = Decoder::new(&self.types, &bytes).cell(read, &mut values);
        Some(Datum::of(shape, cell.ok()?, &values))
    }

    fn logical_name(&self, id: Id) -> Option<String> {
        let id = match &self.types[id].kind {
            Kind::Union(union) => self.not_null(&union.branches).next()?,
            _ => id,
        };
        let one = &self.types[id];
        let parameters = one
            .properties
            .iter()
            .find(|it| it.0 == "connect.parameters");
        Some(connect::logical_name(
            one.meaning.as_ref()?,
            parameters.map(|it| &it.1),
        ))
    }

    pub(crate) fn read(
        &self,
        read: &Read,
        payload: &[u8],
        values: &mut Values,
    ) -> Result<Cell, Invalid> {
        // Confluent's serializers write no length when the whole schema is `bytes`.
        if let Read::Bytes(leaf, None) = read {
            return Ok(leaf.bytes(payload, values)?);
        }
        let mut decoder = Decoder::new(&self.types, payload);
        let cell = decoder.cell(read, values)?;
        values.check_size()?;
        decoder.check_end(payload).map(|()| cell)
    }
}

/// Returns a parameter of Kafka Connect's `Decimal`, if the type is one.
pub(super) fn of_connect_decimal(one: &Type, parameter: &str) -> Option<i64> {
    let property = |name| one.properties.iter().find(|(key, _)| key == name);
    property("connect.name").filter(|it| it.1.as_str() == Some(CONNECT_DECIMAL))?;
    let text = property("connect.parameters")?.1.get(parameter);
    text.and_then(Tree::as_str)?.parse().ok()
}

fn binary(one: &Type) -> Leaf {
    let parameter = |name| of_connect_decimal(one, name);
    match (one.logical, parameter("scale")) {
        // Confluent's converter declares 64 digits if the connector states no precision.
        (_, Some(scale)) => Leaf::of_decimal(parameter(CONNECT_PRECISION), scale),
        (Some(Logical::Decimal(it)), _) => {
            Leaf::of_decimal(Some(it.precision as i64), it.scale as i64)
        }
        (Some(Logical::Uuid), _) => Primitive::Uuid.into(),
        (None, _) => Primitive::Binary.into(),
    }
}

impl<'a> Decoder<'a> {
    /// The common values are read without a call, which would cost as much as reading them.
    #[inline(always)]
    fn cell(&mut self, mut read: &'a Read, values: &mut Values) -> Result<Cell, PathError> {
        if let Read::Optional(branches) = read {
            read = self.choice("branch", branches)?;
        }
        match read {
            Read::Null => Ok(Cell::Null),
            Read::Integer(leaf) => leaf.integer(self.long()?, values),
            Read::String(leaf) if leaf.of == Primitive::String => {
                Ok(values.put(self.string_bytes()?))
            }
            _ => self.any_cell(read, values),
        }
    }

    #[inline(never)]
    fn any_cell(&mut self, read: &'a Read, values: &mut Values) -> Result<Cell, PathError> {
        Ok(match read {
            Read::Null | Read::Integer(_) | Read::Optional(_) => self.cell(read, values)?,
            Read::Boolean => Cell::boolean(self.boolean()?),
            Read::Float => Cell::real(f32::from_le_bytes(self.chunk()?).into()),
            Read::Double => Cell::real(f64::from_le_bytes(self.chunk()?)),
            Read::String(leaf) => leaf.text(self.string()?, values)?,
            Read::Bytes(leaf, size) => {
                let length = size.map_or_else(|| self.length(), Ok)?;
                leaf.bytes(self.take(length)?, values)?
            }
            Read::Enum(id) => match &self.types[*id].kind {
                Kind::Enum(of) => values.put(self.choice("symbol", &of.symbols)?.as_bytes()),
                _ => Cell::Null,
            },
            Read::Array(read) => self.items(values, 1, |decoder, values, index, slot| {
                let cell = values.at(index, |values| decoder.cell(read, values))?;
                values.set(slot, cell);
                Ok(())
            })?,
            Read::Map(read) => {
                let map = self.items(values, 2, |decoder, values, _, slot| {
                    let name = decoder.string()?;
                    let key = values.put(name.as_bytes());
                    let cell = values.at(name, |values| decoder.cell(read, values))?;
                    values.set(slot, key);
                    values.set(slot + 1, cell);
                    Ok(())
                })?;
                values.without_repeated_keys(map)
            }
            Read::Record(fields, compound) => {
                let first = values.reserve(fields.len());
                for (slot, (name, read)) in (first..).zip(fields) {
                    let cell = values.at(name, |values| self.cell(read, values))?;
                    values.set(slot, cell);
                }
                let cell = Cell::Struct(first);
                compound.map_or(Ok(cell), |compound| compound.convert(cell, values))?
            }
            Read::Union(branches, count) => match self.choice("branch", branches)? {
                None => Cell::Null,
                Some((place, read)) => {
                    let first = values.reserve(*count);
                    let cell = self.cell(read, values)?;
                    values.set(first + place, cell);
                    Cell::Struct(first)
                }
            },
            Read::Json(id) => {
                let cell = values.put(self.json(*id)?.as_bytes());
                values.check_size()?;
                cell
            }
        })
    }

    /// Reads the blocks of an array or a map. `item` receives each item's index and first slot.
    fn items(
        &mut self,
        values: &mut Values,
        width: usize,
        item: impl Fn(&mut Self, &mut Values, usize, usize) -> Result<(), PathError>,
    ) -> Result<Cell, PathError> {
        let mut items = Cell::NO_ITEMS;
        let mut index = 0;
        while let count @ 1.. = self.block()? {
            for _ in 0..count {
                values.check_size()?;
                let slot = values.append(&mut items, width);
                item(self, values, index, slot)?;
                index += 1;
            }
        }
        Ok(items)
    }
}
