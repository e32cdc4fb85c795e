//! Infers a shape from JSON objects that have no schema. A property keeps the type of its first
//! value, except that integers become doubles when a fraction follows, if that rounds none.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::documents::{Planned, Read, leaf, list, object};
use super::{Cell, MAX_DEPTH, Primitive, Shape, Values};
use crate::Invalid;
use crate::tree::Tree;

/// Further properties and longer names stay unmapped. Some documents use names as data.
const MAX_TYPES: usize = 500;
const MAX_NAME_BYTES: usize = 120;

/// The type of all values so far.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Inferred {
    #[default]
    Unknown,
    Primitive(Primitive),
    /// Integers of which a double would round at least one.
    LargeIntegers,
    List(Box<Inferred>),
    Object(Vec<(String, Inferred)>),
}

#[derive(Default)]
pub struct InferringReader {
    plan: Option<(Arc<Shape>, Read)>,
    /// Set when documents that were read earlier would now give other cells.
    pub has_revised: bool,
    /// Documents may be Debezium's events, which have their rows in `before` and `after`.
    pub expects_events: bool,
    /// The names in the row of the last event, as it had them and including those of nulls.
    pub event_columns: Vec<String>,
}

impl InferringReader {
    /// Returns `None` unless the bytes are a JSON object and some property has a type. `renames`
    /// has old and new names of a row's properties.
    pub fn read(
        &mut self,
        inferred: &mut Inferred,
        renames: &[(String, String)],
        bytes: &[u8],
        values: &mut Values,
    ) -> Option<Result<(Arc<Shape>, Cell), Invalid>> {
        let mut tree = Tree::parse(str::from_utf8(bytes).ok()?).ok()?;
        tree.as_object()?;
        self.event_columns.clear();
        if self.expects_events && ["op", "source"].iter().all(|it| tree.get(it).is_some()) {
            let row = ["after", "before"]
                .into_iter()
                .find_map(|it| tree.get(it)?.as_object());
            (self.event_columns).extend(row.into_iter().flatten().map(|it| it.0.clone()));
            for name in ["before", "after"] {
                tree.get_mut(name)
                    .into_iter()
                    .for_each(|row| prepare_event_row(row, renames));
            }
        } else {
            rename(&mut tree, renames);
        }
        remove_nulls(&mut tree);
        let mut growth = Growth {
            types: inferred.count(),
            has_changed: false,
            has_revised: false,
        };
        growth.add(inferred, &tree, 0);
        self.has_revised |= growth.has_revised;
        if growth.has_changed || self.plan.is_none() {
            self.plan = inferred.plan().map(|(shape, read)| (shape.into(), read));
        }
        let (shape, read) = self.plan.as_ref()?;
        Some(
            read.tree(&tree, values)
                .map(|cell| (Arc::clone(shape), cell)),
        )
    }
}

/// Debezium's placeholder for a large map is a map. It must not be taken for the column's value.
fn prepare_event_row(row: &mut Tree, renames: &[(String, String)]) {
    rename(row, renames);
    for (_, value) in row.entries_mut() {
        if let Some(text) = value.get("__debezium_unavailable_value") {
            *value = text.clone();
        }
    }
}

/// Gives each property its last name. A row that also has one of the later names uses the old one
/// for something else.
fn rename(row: &mut Tree, renames: &[(String, String)]) {
    for (at, (old, _)) in renames.iter().enumerate() {
        let last = renames[at..]
            .iter()
            .try_fold(old, |name, (from, to)| match from == name {
                true => row.get(to).is_none().then_some(to),
                false => Some(name),
            });
        let entry = row.entries_mut().iter_mut().find(|it| it.0 == *old);
        if let Some((entry, last)) = entry.zip(last) {
            entry.0.clone_from(last);
        }
    }
}

fn remove_nulls(tree: &mut Tree) {
    if let Tree::Object(entries) = tree {
        entries.retain(|entry| entry.1 != Tree::Null);
        entries.iter_mut().for_each(|it| remove_nulls(&mut it.1));
    }
    tree.items_mut().iter_mut().for_each(remove_nulls);
}

impl Inferred {
    fn count(&self) -> usize {
        1 + match self {
            Inferred::List(item) => item.count(),
            Inferred::Object(members) => members.iter().map(|it| it.1.count()).sum(),
            _ => 0,
        }
    }

    /// Arrays and objects that have always been empty have no shape.
    fn has_shape(&self) -> bool {
        match self {
            Inferred::Unknown => false,
            Inferred::Primitive(_) | Inferred::LargeIntegers => true,
            Inferred::List(item) => item.has_shape(),
            Inferred::Object(members) => members.iter().any(|it| it.1.has_shape()),
        }
    }

    fn plan(&self) -> Option<Planned> {
        match self {
            Inferred::Unknown => None,
            Inferred::Primitive(primitive) => Some(leaf(*primitive)),
            Inferred::LargeIntegers => Some(leaf(Primitive::Long)),
            Inferred::List(item) => item.plan().map(list),
            Inferred::Object(members) => object(
                None,
                members
                    .iter()
                    .filter_map(|(name, of)| Some((name.as_str(), of.plan()?))),
            ),
        }
    }
}

struct Growth {
    types: usize,
    has_changed: bool,
    has_revised: bool,
}

impl Growth {
    fn add(&mut self, known: &mut Inferred, tree: &Tree, depth: usize) {
        let is_new = *known == Inferred::Unknown;
        let was_empty = !is_new && !known.has_shape();
        if is_new {
            *known = match tree {
                Tree::Null => return,
                Tree::Bool(_) => Inferred::Primitive(Primitive::Boolean),
                Tree::Number(_) => Inferred::Primitive(Primitive::Long),
                Tree::String(_) => Inferred::Primitive(Primitive::String),
                _ if depth >= MAX_DEPTH => Inferred::Primitive(Primitive::Json),
                Tree::Array(_) => Inferred::List(Box::default()),
                Tree::Object(_) => Inferred::Object(Vec::new()),
            };
            self.types += usize::from(matches!(tree, Tree::Array(_)));
            self.has_changed = true;
        }
        match (&mut *known, tree) {
            (Inferred::Primitive(of @ Primitive::Long), Tree::Number(number))
                if number.contains(['.', 'e', 'E']) =>
            {
                *of = Primitive::Double;
                self.has_changed = true;
                self.has_revised |= !is_new;
            }
            (Inferred::Primitive(Primitive::Long), Tree::Number(number))
                if number
                    .parse::<i64>()
                    .is_ok_and(|it| it.unsigned_abs() > 1 << f64::MANTISSA_DIGITS) =>
            {
                *known = Inferred::LargeIntegers;
            }
            (Inferred::List(of), Tree::Array(items)) => {
                items.iter().for_each(|item| self.add(of, item, depth + 1));
            }
            (Inferred::Object(members), Tree::Object(entries)) => {
                for (name, value) in entries {
                    let at = members.iter().position(|it| it.0 == *name);
                    let at = at.unwrap_or(members.len());
                    if at == members.len() && self.types < MAX_TYPES && name.len() <= MAX_NAME_BYTES
                    {
                        self.types += 1;
                        members.push((name.clone(), Inferred::Unknown));
                    }
                    if let Some((_, of)) = members.get_mut(at) {
                        self.add(of, value, depth + 1);
                    }
                }
            }
            _ => {}
        }
        self.has_revised |= was_empty && known.has_shape();
    }
}
