//! Reads JSON documents into cells, for JSON Schema and for Kafka Connect's embedded schemas. Only
//! the types are checked, and no other constraint.

use std::collections::HashMap;

use base64::prelude::{BASE64_STANDARD, Engine};

use super::leaf::{Compound, Leaf};
use super::{Cell, Datum, Member, Primitive, Shape, Values};
use crate::Invalid;
use crate::avro::{PathError, brief};
use crate::tree::Tree;

pub(crate) enum Read {
    Leaf(Leaf),
    /// The place and the reader of each member.
    Struct(HashMap<String, (usize, Read)>, Option<Compound>),
    List(Box<Read>),
    Map(Box<Read>),
}

pub(crate) type Planned = (Shape, Read);

pub(crate) fn leaf(leaf: impl Into<Leaf>) -> Planned {
    let leaf = leaf.into();
    (leaf.shape(), Read::Leaf(leaf))
}

pub(crate) fn list((shape, read): Planned) -> Planned {
    (Shape::List(shape.into()), Read::List(read.into()))
}

pub(crate) fn map((shape, read): Planned) -> Planned {
    let shape = Shape::Map(Primitive::String, shape.into());
    (shape, Read::Map(read.into()))
}

/// Plans an object. Returns `None` if it has no members.
pub(crate) fn object<'a>(
    name: Option<&str>,
    planned: impl Iterator<Item = (&'a str, Planned)>,
) -> Option<Planned> {
    let mut members = Vec::new();
    let mut reads = HashMap::new();
    for (name, (shape, read)) in planned {
        if !reads.contains_key(name) {
            reads.insert(name.to_owned(), (members.len(), read));
            members.push(Member::named(name, shape));
        }
    }
    let compound = name.and_then(|name| Compound::of(name, &members, None));
    let shape = compound.map_or(Shape::Struct(members), Compound::shape);
    (!reads.is_empty()).then_some((shape, Read::Struct(reads, compound)))
}

/// Sets the defaults and the logical types of a planned object's members.
pub(crate) fn annotate<'a>(
    (shape, read): &mut Planned,
    annotations: impl Iterator<Item = (&'a str, Option<&'a Tree>, Option<String>)>,
) {
    let (Shape::Struct(members), Read::Struct(reads, _)) = (shape, read) else {
        return;
    };
    let mut values = Values::default();
    for (name, default, logical) in annotations {
        if let Some((place, read)) = reads.get(name) {
            values.clear(0);
            let cell = default.and_then(|tree| read.tree(tree, &mut values).ok());
            let member = &mut members[*place];
            member.default = Datum::of(&member.shape, cell.unwrap_or(Cell::Null), &values);
            member.logical = logical;
        }
    }
}

impl Read {
    pub(crate) fn text(&self, json: &[u8], values: &mut Values) -> Result<Cell, Invalid> {
        let text = str::from_utf8(json).map_err(|error| Invalid(format!("not JSON: {error}")))?;
        self.tree(&Tree::parse(text)?, values)
    }

    pub(crate) fn tree(&self, tree: &Tree, values: &mut Values) -> Result<Cell, Invalid> {
        let cell = self.value(tree, values)?;
        values.check_size()?;
        Ok(cell)
    }

    fn value(&self, tree: &Tree, values: &mut Values) -> Result<Cell, PathError> {
        let mut items = Cell::NO_ITEMS;
        match (self, tree) {
            (_, Tree::Null) => return Ok(Cell::Null),
            (Read::Leaf(leaf), _) => return scalar(*leaf, tree, values),
            (Read::Struct(members, compound), Tree::Object(entries)) => {
                let first = values.reserve(members.len());
                for (name, entry) in entries {
                    let Some((place, read)) = members.get(name) else {
                        values.leave(Some(name), entry.to_string());
                        continue;
                    };
                    let cell = values.at(name, |values| {
                        read.value(entry, values)
                            .or_else(|error| values.unfit(entry.to_string(), error))
                    })?;
                    values.set(first + place, cell);
                }
                let cell = Cell::Struct(first);
                return compound.map_or(Ok(cell), |compound| compound.convert(cell, values));
            }
            (Read::List(read), Tree::Array(all)) => {
                for (index, item) in all.iter().enumerate() {
                    values.check_size()?;
                    let slot = values.append(&mut items, 1);
                    let cell = values.at(index, |values| read.value(item, values))?;
                    values.set(slot, cell);
                }
            }
            (Read::Map(read), Tree::Object(entries)) => {
                for (name, entry) in entries {
                    values.check_size()?;
                    let slot = values.append(&mut items, 2);
                    let key = values.put(name.as_bytes());
                    let cell = values.at(name, |values| read.value(entry, values))?;
                    values.set(slot, key);
                    values.set(slot + 1, cell);
                }
            }
            (Read::List(_), _) => return Err(expected("an array", tree)),
            _ => return Err(expected("an object", tree)),
        }
        Ok(items)
    }
}

fn expected(what: &str, tree: &Tree) -> PathError {
    format!("{} is not {what}", brief(&tree.to_string())).into()
}

fn scalar(leaf: Leaf, tree: &Tree, values: &mut Values) -> Result<Cell, PathError> {
    use Primitive::{Binary, Boolean, Double, Float, Json, String, Uuid};
    match (leaf.of, tree) {
        (Json, _) => Ok(values.put(tree.to_string().as_bytes())),
        (Boolean, Tree::Bool(value)) => Ok(Cell::boolean(*value)),
        (Float | Double, Tree::Number(number)) => real(leaf, number, values),
        (Float | Double, Tree::String(text)) => match text.as_str() {
            "NaN" => Ok(Cell::real(f64::NAN)),
            "Infinity" => Ok(Cell::real(f64::INFINITY)),
            "-Infinity" => Ok(Cell::real(f64::NEG_INFINITY)),
            _ => Err(expected("a number", tree)),
        },
        (_, Tree::String(text)) if leaf.is_decimal() || leaf.of == Binary => {
            let bytes = BASE64_STANDARD.decode(text);
            leaf.bytes(&bytes.map_err(|_| expected("base64", tree))?, values)
        }
        (_, Tree::String(text)) => leaf.text(text, values),
        (Boolean | Binary | String | Uuid, _) if !leaf.is_decimal() => {
            Err(leaf.out_of_range(&tree.to_string()))
        }
        (_, Tree::Number(number)) => leaf.exact(number, values),
        _ => Err(leaf.out_of_range(&tree.to_string())),
    }
}

/// Rounds a number to the nearest float. A number that no float can have been printed as is also
/// kept as unmapped data.
fn real(leaf: Leaf, number: &str, values: &mut Values) -> Result<Cell, PathError> {
    let rounded = match leaf.of {
        Primitive::Float => number.parse::<f32>().map(f64::from),
        _ => number.parse(),
    };
    let rounded = rounded.ok().filter(|rounded| rounded.is_finite());
    let rounded = rounded.ok_or_else(|| leaf.out_of_range(number))?;
    let mantissa = number.split(['e', 'E']).next().unwrap_or(number);
    let digits = mantissa.trim_matches(['-', '0', '.']).bytes();
    let digits = digits.filter(u8::is_ascii_digit).count();
    let is_changed = match number.parse::<i64>() {
        Ok(integer) => rounded as i128 != i128::from(integer),
        Err(_) => digits > 17 || (digits > 0 && rounded == 0.0),
    };
    if is_changed {
        values.leave(None, number.to_owned());
    }
    Ok(Cell::real(rounded))
}
