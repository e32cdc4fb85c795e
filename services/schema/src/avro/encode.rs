//! Encodes JSON in Avro's binary encoding. Union branches are tried one after another, and defaults
//! can contain further defaults. Both can multiply at every level, so all work is charged to one
//! budget.

use std::str::FromStr;

use super::{Avro, Field, Id, Kind, Logical, MAX_DEPTH, PathError, Record, Shape, Type, Union};
use super::{brief, some_of, too_deep};
use crate::Invalid;
use crate::tree::Tree;

/// The cost of a value or a field, where reading or writing one byte costs 1.
const STEP: usize = 16;

impl Avro {
    pub(crate) fn encode(&self, json: &str) -> Result<Vec<u8>, Invalid> {
        let tree = Tree::parse_within(json, MAX_DEPTH)?;
        let mut encoder = Encoder::new(self, json.len());
        match &self.types[self.root] {
            // Confluent's deserializers expect no length when the whole schema is `bytes`.
            root @ Type {
                kind: Kind::Bytes, ..
            } => return Ok(encoder.raw(root, &tree)?),
            _ => encoder.value(self.root, &tree, 0)?,
        }
        Ok(encoder.bytes)
    }
}

pub(super) struct Encoder<'a> {
    types: &'a [Type],
    bytes: Vec<u8>,
    budget: usize,
    /// Whether a default is being encoded. A default does not name its union branch, and uses the
    /// underlying type of a logical type.
    in_default: bool,
}

impl<'a> Encoder<'a> {
    pub(super) fn new(avro: &'a Avro, json_bytes: usize) -> Encoder<'a> {
        let budget = json_bytes.saturating_mul(256).clamp(16 << 20, 256 << 20);
        Encoder {
            types: &avro.types,
            bytes: Vec::new(),
            budget,
            in_default: false,
        }
    }

    /// Encodes a field's default with a small budget, because this is done for every field.
    pub(super) fn small_default(avro: &'a Avro, field: &Field) -> Option<Vec<u8>> {
        let mut encoder = Encoder::new(avro, 0);
        encoder.budget = 64 << 10;
        encoder.default_of(field, 0).ok().map(|()| encoder.bytes)
    }

    fn spend(&mut self, cost: usize) -> Result<(), PathError> {
        self.budget = self.budget.saturating_sub(cost);
        match self.budget {
            0 => Err(
                "too much work to encode: give defaults explicitly, and name the branches of \
                 unions"
                    .into(),
            ),
            _ => Ok(()),
        }
    }

    fn long(&mut self, number: i64) {
        let mut zigzag = ((number << 1) ^ (number >> 63)) as u64;
        while zigzag >= 0x80 {
            self.bytes.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        self.bytes.push(zigzag as u8);
    }

    fn with_length(&mut self, bytes: &[u8]) {
        self.long(bytes.len() as i64);
        self.bytes.extend_from_slice(bytes);
    }

    fn value(&mut self, id: Id, tree: &Tree, depth: usize) -> Result<(), PathError> {
        if depth == MAX_DEPTH {
            return Err(too_deep());
        }
        self.spend(match tree {
            Tree::String(text) | Tree::Number(text) => STEP + text.len(),
            Tree::Object(entries) => entries.iter().fold(STEP, |sum, (key, _)| sum + key.len()),
            _ => STEP,
        })?;
        let one = &self.types[id];
        match (&one.kind, tree) {
            (Kind::Union(union), _) => self.union(union, tree, depth),
            (Kind::Record(record), Tree::Object(entries)) => self.record(record, entries, depth),
            (Kind::Array(of), Tree::Array(items)) => self.block(items, |encoder, index, item| {
                encoder
                    .value(*of, item, depth + 1)
                    .map_err(|e| e.within(&index.to_string()))
            }),
            (Kind::Map(of), Tree::Object(entries)) => {
                self.block(entries, |encoder, _, (key, item)| {
                    encoder.with_length(key.as_bytes());
                    encoder
                        .value(*of, item, depth + 1)
                        .map_err(|e| e.within(key))
                })
            }
            _ => self.scalar(one, tree),
        }
    }

    fn block<T>(
        &mut self,
        items: &[T],
        put: impl Fn(&mut Self, usize, &T) -> Result<(), PathError>,
    ) -> Result<(), PathError> {
        if !items.is_empty() {
            self.long(items.len() as i64);
        }
        items
            .iter()
            .enumerate()
            .try_for_each(|(index, item)| put(self, index, item))?;
        self.long(0);
        Ok(())
    }

    fn scalar(&mut self, one: &Type, tree: &Tree) -> Result<(), PathError> {
        let unfit = || expected(one, tree);
        match (&one.kind, tree) {
            (Kind::Null, Tree::Null) => {}
            (Kind::Boolean, Tree::Bool(value)) => self.bytes.push(u8::from(*value)),
            (Kind::Int, Tree::Number(n)) => self.long(integer::<i32>(n).ok_or_else(unfit)?.into()),
            (Kind::Long, Tree::Number(n)) => self.long(integer(n).ok_or_else(unfit)?),
            (Kind::Float, _) => self
                .bytes
                .extend(float::<f32>(tree).ok_or_else(unfit)?.to_le_bytes()),
            (Kind::Double, _) => self
                .bytes
                .extend(float::<f64>(tree).ok_or_else(unfit)?.to_le_bytes()),
            (Kind::String, Tree::String(text)) => self.with_length(text.as_bytes()),
            (Kind::Enum(of), Tree::String(symbol)) => match of.places.get(symbol) {
                Some(place) => self.long(*place as i64),
                None => {
                    return Err(expected(
                        format!("one of {}", some_of(of.symbols.iter())),
                        tree,
                    ));
                }
            },
            (Kind::Bytes, _) => self.raw(one, tree).map(|bytes| self.with_length(&bytes))?,
            (Kind::Fixed(size), _) => {
                let mut bytes = self.raw(one, tree)?;
                // Java truncates a default to the size, or pads it with zeros.
                if bytes.len() != *size && !self.in_default {
                    return Err(format!("{one} has {size} bytes, not {}", bytes.len()).into());
                }
                self.spend(*size)?;
                bytes.resize(*size, 0);
                self.bytes.extend(bytes);
            }
            _ => return Err(unfit()),
        }
        Ok(())
    }

    /// Returns the content of a `bytes` or `fixed` value.
    fn raw(&mut self, one: &Type, tree: &Tree) -> Result<Vec<u8>, PathError> {
        match (one.logical.filter(|_| !self.in_default), tree) {
            (Some(Logical::Decimal(decimal)), Tree::Number(number)) => {
                let bytes = decimal.bytes(number)?;
                self.spend(bytes.len().pow(2) / 4).map(|()| bytes)
            }
            // A string is ambiguous: "12" could be twelve, or the two bytes that it denotes in
            // Avro's JSON encoding.
            (Some(Logical::Decimal(_)), _) => Err(expected("a number without quotes", tree)),
            (Some(Logical::Uuid), Tree::String(text)) => match uuid::Uuid::try_parse(text) {
                Ok(uuid) => Ok(uuid.as_bytes().to_vec()),
                Err(_) => Err(expected("a UUID", tree)),
            },
            (_, Tree::String(text)) => (text.chars().map(u8::try_from).collect::<Result<_, _>>())
                .map_err(|_| expected(r"bytes as characters from \u0000 to \u00FF", tree)),
            _ => Err(expected(one, tree)),
        }
    }

    fn record(
        &mut self,
        record: &Record,
        entries: &[(String, Tree)],
        depth: usize,
    ) -> Result<(), PathError> {
        self.spend(record.fields.len())?;
        let mut given = vec![None; record.fields.len()];
        for (key, value) in entries {
            match record.places.get(key) {
                Some(place) => given[*place] = Some(value),
                None if self.in_default => {}
                None => {
                    let names = some_of(record.fields.iter().map(|field| &field.name));
                    return Err(format!("there is no field {:?} among {names}", brief(key)).into());
                }
            }
        }
        for (field, value) in record.fields.iter().zip(given) {
            let written = match value {
                Some(value) => self.value(field.of, value, depth + 1),
                None => self.default_of(field, depth + 1),
            };
            written.map_err(|e| e.within(&field.name))?;
        }
        Ok(())
    }

    pub(super) fn default_of(&mut self, field: &Field, depth: usize) -> Result<(), PathError> {
        let default = field
            .default
            .as_ref()
            .ok_or("the field is missing and has no default")?;
        let outer = std::mem::replace(&mut self.in_default, true);
        let written = self.value(field.of, default, depth);
        self.in_default = outer;
        written.map_err(|mut error| {
            if !outer {
                error
                    .0
                    .reason
                    .insert_str(0, "the field's default cannot be used: ");
            }
            error
        })
    }

    fn union(&mut self, union: &Union, tree: &Tree, depth: usize) -> Result<(), PathError> {
        let named = match tree.as_object() {
            Some([(key, value)]) if !self.in_default => union.index_of(key).zip(Some(value)),
            _ => None,
        };
        let shapes: &[Shape] = match tree {
            Tree::Null => &[Shape::Null],
            Tree::Bool(_) => &[Shape::Boolean],
            Tree::Number(_) => &[Shape::Number],
            // A string can also be a number: "NaN", or the default of a decimal, which is given as
            // bytes.
            Tree::String(_) => &[Shape::String, Shape::Number],
            Tree::Array(_) => &[Shape::Array],
            Tree::Object(_) => &[Shape::Object],
        };
        let mut bare: Vec<_> = shapes
            .iter()
            .flat_map(|shape| union.shaped(*shape))
            .collect();
        self.spend(bare.len())?;
        if self.in_default {
            bare.sort();
        }
        let start = self.bytes.len();
        let mut furthest: Option<PathError> = None;
        for (place, value) in named
            .into_iter()
            .chain(bare.into_iter().map(|place| (*place, tree)))
        {
            self.long(place as i64);
            let Err(error) = self.value(union.branches[place], value, depth + 1) else {
                return Ok(());
            };
            self.spend(STEP + error.0.reason.len())?;
            self.bytes.truncate(start);
            if furthest
                .as_ref()
                .is_none_or(|other| error.0.steps.len() > other.0.steps.len())
            {
                furthest = Some(error);
            }
        }
        Err(furthest.unwrap_or_else(|| {
            let names = some_of(union.branches.iter().map(|id| &self.types[*id].name));
            expected(format!("one of {names}"), tree)
        }))
    }
}

/// Parses an integer. 3.0 is accepted as 3, because some programs write all numbers that way.
fn integer<T: FromStr>(number: &str) -> Option<T> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    whole
        .parse()
        .ok()
        .filter(|_| fraction.bytes().all(|digit| digit == b'0'))
}

fn float<T: FromStr + Into<f64> + Copy>(tree: &Tree) -> Option<T> {
    match tree {
        Tree::Number(text) => text
            .parse()
            .ok()
            .filter(|number: &T| (*number).into().is_finite()),
        Tree::String(text) if ["NaN", "Infinity", "-Infinity"].contains(&&**text) => {
            text.parse().ok()
        }
        _ => None,
    }
}

fn expected(what: impl std::fmt::Display, found: &Tree) -> PathError {
    let found = match found {
        Tree::Array(_) => "an array".to_owned(),
        Tree::Object(_) => "an object".to_owned(),
        scalar => brief(&scalar.to_string()),
    };
    format!("expected {what}, found {found}").into()
}
