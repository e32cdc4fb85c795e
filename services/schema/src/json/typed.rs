//! The shape of a JSON Schema. A value that may have several types becomes JSON text.

use std::collections::{BTreeMap, HashMap};

use serde_json::Value;

use super::Json;
use super::graph::{At, ROOT};
use super::values::Types;
use crate::tree::Tree;
use crate::typed::documents::{Planned, annotate, leaf, list, map, object};
use crate::typed::leaf::{CONNECT_DECIMAL, CONNECT_PRECISION, Leaf};
use crate::typed::{Expansion, Primitive};

/// Bounds the subschemas that are combined for one value.
const MAX_PARTS: usize = 64;

/// The keywords that choose a value's type without constraining it. Most are those of Confluent's
/// `JsonSchemaConverter`.
#[derive(Default)]
pub(super) struct Hints {
    format: Option<String>,
    title: Option<String>,
    connect_type: Option<String>,
    index: Option<i64>,
    precision: Option<i64>,
    scale: Option<i64>,
    default: Option<Tree>,
}

impl Hints {
    pub(super) fn of(schema: &Value) -> Option<Box<Hints>> {
        let text = |word| schema[word].as_str().map(str::to_owned);
        let parameter = |name| schema["connect.parameters"][name].as_str()?.parse().ok();
        let words = [
            "format",
            "title",
            "connect.type",
            "connect.index",
            "default",
        ];
        words.iter().find_map(|word| schema.get(word))?;
        Some(Box::new(Hints {
            format: text("format"),
            title: text("title"),
            connect_type: text("connect.type"),
            index: schema["connect.index"].as_i64(),
            precision: parameter(CONNECT_PRECISION),
            scale: parameter("scale"),
            default: schema
                .get("default")
                .and_then(|it| Tree::parse(&it.to_string()).ok()),
        }))
    }
}

/// The declared order of each set of properties, which the graph does not keep. A key is sorted.
type Orders<'a> = HashMap<Vec<&'a str>, Vec<&'a str>>;

impl Json {
    pub(crate) fn plan(&self) -> Planned {
        let mut orders = Orders::new();
        note_orders(&self.tree, &mut orders);
        plan(self.graph.at(ROOT), &orders, &mut Expansion::new())
    }
}

fn note_orders<'a>(tree: &'a Tree, orders: &mut Orders<'a>) {
    if let Some(properties) = tree.get("properties").and_then(Tree::as_object) {
        let declared = Vec::from_iter(properties.iter().map(|(name, _)| name.as_str()));
        let mut sorted = declared.clone();
        sorted.sort_unstable();
        orders.entry(sorted).or_insert(declared);
    }
    let entries = tree.as_object().unwrap_or_default().iter();
    let items = tree.as_array().unwrap_or_default().iter();
    for inner in entries.map(|(_, inner)| inner).chain(items) {
        note_orders(inner, orders);
    }
}

/// Returns the subschemas that all apply to a value that is not null.
fn parts_of(at: At<'_>) -> Vec<At<'_>> {
    let mut parts = vec![at];
    let mut next = 0;
    while let Some(&part) = parts.get(next) {
        parts.extend(part.list("allOf").take(MAX_PARTS));
        for word in ["oneOf", "anyOf"] {
            let mut others = part
                .list(word)
                .filter(|one| one.checks().types != Types::NULL);
            if let (Some(only), None) = (others.next(), others.next()) {
                parts.push(only);
            }
        }
        parts.truncate(MAX_PARTS);
        next += 1;
    }
    parts
}

fn plan(at: At<'_>, orders: &Orders<'_>, expansion: &mut Expansion<usize>) -> Planned {
    expansion.count();
    let parts = parts_of(at);
    let mut types = Types::default().without(Types::NULL);
    for checks in parts.iter().map(|part| part.checks()) {
        types = types.and(checks.types);
        if let Some(values) = &checks.values {
            types = types.and(values.values().map(Types::of).collect());
        }
    }
    let hints = || parts.iter().filter_map(|at| at.node().hints.as_deref());
    let title = hints().filter_map(|one| one.title.as_deref()).next_back();
    let connect_type = hints().find_map(|one| one.connect_type.as_deref());
    let decimal = hints().find(|one| one.title.as_deref() == Some(CONNECT_DECIMAL));
    if let Some((precision, scale)) = decimal.and_then(|one| Some((one.precision, one.scale?))) {
        return leaf(Leaf::of_decimal(precision, scale));
    }
    let format = hints().find_map(|one| one.format.as_deref());
    match (types, connect_type, format) {
        (Types::BOOLEAN, ..) => leaf(Primitive::Boolean),
        (Types::INTEGER, Some("int8" | "int16" | "int32"), _) => {
            leaf(Leaf::of_integer(title, Primitive::Int))
        }
        (Types::INTEGER, ..) => leaf(Leaf::of_integer(title, Primitive::Long)),
        (Types::NUMBER, Some("float32"), _) => leaf(Primitive::Float),
        (Types::NUMBER | Types::FRACTION, ..) => leaf(Primitive::Double),
        (Types::STRING, Some("bytes"), _) => leaf(Primitive::Binary),
        (Types::STRING, _, Some("date")) => leaf(Primitive::Date),
        (Types::STRING, _, Some("time")) => leaf(Primitive::Time),
        (Types::STRING, _, Some("date-time")) => leaf(Primitive::TimestampTz),
        (Types::STRING, ..) => leaf(Leaf::of_string(title)),
        _ => {
            nested(&parts, types, title, orders, expansion).unwrap_or_else(|| leaf(Primitive::Json))
        }
    }
}

fn nested(
    parts: &[At<'_>],
    types: Types,
    title: Option<&str>,
    orders: &Orders<'_>,
    expansion: &mut Expansion<usize>,
) -> Option<Planned> {
    let having = |word| parts.iter().find(|part| part.under(word).next().is_some());
    // Many schemas list properties and omit `"type": "object"`.
    let is_object = types == Types::OBJECT || types == Types::default().without(Types::NULL);
    if let Some(first) = having("properties").filter(|_| is_object) {
        return expansion.within(first.id, |expansion| {
            let all = properties(parts, orders);
            let members = all
                .iter()
                .map(|&(name, at)| (name, plan(at, orders, expansion)));
            let mut planned = object(title, members)?;
            let annotations = all.iter().map(|&(name, at)| {
                let mut parts = parts_of(at).into_iter();
                let default = parts.find_map(|it| it.node().hints.as_ref()?.default.as_ref());
                (name, default, None)
            });
            annotate(&mut planned, annotations);
            Some(planned)
        });
    }
    let (word, wrap): (_, fn(_) -> _) = match types {
        Types::ARRAY if having("prefixItems").is_none() => ("items", list),
        Types::OBJECT if having("patternProperties").is_none() => ("additionalProperties", map),
        _ => return None,
    };
    let part = having(word)?;
    let inner = part.one(word).filter(|inner| !inner.accepts_anything())?;
    expansion.within(part.id, |expansion| {
        Some(wrap(plan(inner, orders, expansion)))
    })
}

/// Returns the properties of all parts in their declared order, each with its first definition
/// that says anything.
fn properties<'a>(parts: &[At<'a>], orders: &Orders<'_>) -> Vec<(&'a str, At<'a>)> {
    let mut all: Vec<(&str, At<'_>)> = Vec::new();
    let mut places = HashMap::new();
    for part in parts {
        let mut own = Vec::from_iter(part.map("properties"));
        let declared = orders.get(&Vec::from_iter(own.iter().map(|one| one.0)));
        let declared = BTreeMap::from_iter(declared.into_iter().flatten().copied().zip(0..));
        own.sort_by_key(|(name, at)| {
            let index = at.node().hints.as_ref().and_then(|hints| hints.index);
            index.or_else(|| declared.get(name).copied())
        });
        for (name, at) in own {
            let next = all.len();
            match all.get_mut(*places.entry(name).or_insert(next)) {
                Some(known) if known.1.accepts_anything() => known.1 = at,
                Some(_) => {}
                None => all.push((name, at)),
            }
        }
    }
    all
}
