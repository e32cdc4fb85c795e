//! The output of Kafka Connect's `JsonConverter`, in which every record carries its own schema.

use std::collections::HashMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::documents::{Planned, Read, annotate, leaf, list, map, object};
use super::leaf::{CONNECT_DECIMAL, CONNECT_PRECISION, Leaf};
use super::{Cell, Expansion, Primitive, Shape, Values};
use crate::Invalid;
use crate::tree::Tree;

/// The cache is emptied when the texts of its schemas exceed this size.
const CACHED_BYTES: usize = 1 << 20;

/// A document with another type is an application's own, which happens to have these two names.
const TYPES: [&str; 14] = [
    "struct", "string", "bytes", "array", "map", "boolean", "int8", "int16", "int32", "int64",
    "float", "float32", "double", "float64",
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Embedded<'a> {
    #[serde(borrow)]
    schema: &'a RawValue,
    #[serde(borrow)]
    payload: &'a RawValue,
}

/// Decodes records of the form `{"schema": ..., "payload": ...}`.
#[derive(Default)]
pub struct ConnectReader {
    plans: HashMap<String, (Arc<Shape>, Read, Arc<str>)>,
    /// The name in the last record's schema, or an empty text.
    pub name: Arc<str>,
    cached_bytes: usize,
}

impl ConnectReader {
    /// Returns `None` if the bytes do not have this form.
    pub fn read(
        &mut self,
        bytes: &[u8],
        values: &mut Values,
    ) -> Option<Result<(Arc<Shape>, Cell), Invalid>> {
        // serde would also accept an array of two values.
        let bytes = Some(bytes.trim_ascii_start()).filter(|bytes| bytes.starts_with(b"{"))?;
        let Embedded { schema, payload } = serde_json::from_slice(bytes).ok()?;
        if !self.plans.contains_key(schema.get()) {
            let tree = Tree::parse(schema.get()).ok()?;
            text(&tree, "type").filter(|it| TYPES.contains(it))?;
            if self.cached_bytes > CACHED_BYTES {
                *self = ConnectReader::default();
            }
            self.cached_bytes += schema.get().len();
            let (shape, read) = plan(&tree, &mut Expansion::new());
            self.plans.insert(
                schema.get().to_owned(),
                (
                    shape.into(),
                    read,
                    text(&tree, "name").unwrap_or_default().into(),
                ),
            );
        }
        let (shape, read, name) = self.plans.get(schema.get())?;
        self.name = Arc::clone(name);
        let cell = read.text(payload.get().as_bytes(), values);
        Some(cell.map(|cell| (Arc::clone(shape), cell)))
    }
}

/// Returns [`Member::logical`](super::Member::logical) for a type with Connect's parameters.
pub(crate) fn logical_name(name: &str, parameters: Option<&Tree>) -> String {
    match parameters.and_then(|it| text(it, "allowed")) {
        Some(allowed) => format!("{name}={allowed}"),
        None => name.to_owned(),
    }
}

fn text<'a>(tree: &'a Tree, key: &str) -> Option<&'a str> {
    tree.get(key)?.as_str()
}

fn plan(schema: &Tree, expansion: &mut Expansion<*const Tree>) -> Planned {
    expansion.count();
    let name = text(schema, "name");
    let parameter = |key| text(schema.get("parameters")?, key)?.parse().ok();
    match text(schema, "type").unwrap_or_default() {
        "boolean" => leaf(Primitive::Boolean),
        "int8" | "int16" | "int32" => leaf(Leaf::of_integer(name, Primitive::Int)),
        "int64" => leaf(Leaf::of_integer(name, Primitive::Long)),
        "float" | "float32" => leaf(Primitive::Float),
        "double" | "float64" => leaf(Primitive::Double),
        "string" => leaf(Leaf::of_string(name)),
        "bytes" => match parameter("scale").filter(|_| name == Some(CONNECT_DECIMAL)) {
            Some(scale) => leaf(Leaf::of_decimal(parameter(CONNECT_PRECISION), scale)),
            None => leaf(Primitive::Binary),
        },
        _ => expansion
            .within(schema, |expansion| nested(schema, expansion))
            .unwrap_or_else(|| leaf(Primitive::Json)),
    }
}

fn nested(schema: &Tree, expansion: &mut Expansion<*const Tree>) -> Option<Planned> {
    match text(schema, "type")? {
        "array" => Some(list(plan(schema.get("items")?, expansion))),
        "map" if text(schema.get("keys")?, "type")? == "string" => {
            Some(map(plan(schema.get("values")?, expansion)))
        }
        "struct" => {
            let fields = schema.get("fields")?.as_array()?.iter();
            let annotations = fields.clone().filter_map(|one| {
                let logical = text(one, "name").map(|it| logical_name(it, one.get("parameters")));
                Some((text(one, "field")?, one.get("default"), logical))
            });
            let planned =
                fields.filter_map(|one| Some((text(one, "field")?, plan(one, expansion))));
            let mut planned = object(text(schema, "name"), planned)?;
            annotate(&mut planned, annotations);
            Some(planned)
        }
        _ => None,
    }
}
