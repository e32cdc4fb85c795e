//! Avro. A schema is a list of types that refer to each other by index, so that recursive types and
//! long chains of types use no stack.
//!
//! The crate apache-avro (0.23) is used only in tests, to check our encoding. Its parser drops the
//! properties of primitive types, where Kafka Connect stores its own, rejects defaults that other
//! registries have stored, and copies a type once for each alias. Its compatibility checker does
//! not support type aliases and does not resolve a name to its definition. Its decoder allocates
//! whatever a length field claims, up to one process-wide limit.

mod compare;
pub(crate) mod decimal;
mod decode;
mod encode;
mod parse;
mod print;
mod same;
mod tags;
pub(crate) mod typed;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use crate::tree::Tree;
use decimal::Decimal;

/// The maximum nesting depth of a schema's JSON and of a record's values. An optional record within
/// a record takes four levels of JSON and two levels of values.
const MAX_DEPTH: usize = 256;

/// An index into `Avro::types`.
type Id = usize;
type Properties = Vec<(String, Tree)>;

#[derive(Default)]
pub(crate) struct Avro {
    types: Vec<Type>,
    named: HashMap<Name, Id>,
    /// The types before this one come from referenced schemas.
    first_own: Id,
    root: Id,
}

impl Avro {
    pub(crate) fn record_names(&self) -> Vec<String> {
        let root = Some(&self.types[self.root]).filter(|root| root.is_named());
        Vec::from_iter(root.map(|root| root.name.to_string()))
    }

    pub(crate) fn first_alias(&self) -> Option<String> {
        self.types[self.root].aliases.first().map(Name::to_string)
    }

    pub(crate) fn top_level_fields(&self) -> Vec<String> {
        match &self.types[self.root].kind {
            Kind::Record(record) => record
                .fields
                .iter()
                .map(|field| field.name.clone())
                .collect(),
            _ => Vec::new(),
        }
    }

    pub(crate) fn check_defaults(&self) -> Result<(), crate::Invalid> {
        let mut encoder = encode::Encoder::new(self, 0);
        for one in &self.types[self.first_own..] {
            let Kind::Record(record) = &one.kind else {
                continue;
            };
            for field in record.fields.iter().filter(|field| field.default.is_some()) {
                let checked = encoder.default_of(field, 0);
                checked.map_err(|error| error.within(&field.name).within(&one.name.simple))?;
            }
        }
        Ok(())
    }
}

struct Type {
    kind: Kind,
    /// The name by which a union refers to this type. For an unnamed type it is the keyword, such
    /// as `int` or `array`.
    name: Name,
    aliases: Vec<Name>,
    doc: Option<String>,
    properties: Properties,
    logical: Option<Logical>,
    /// The name of the logical type, or else of the Kafka Connect type.
    meaning: Option<String>,
}

enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Fixed(usize),
    Enum(Enum),
    Array(Id),
    Map(Id),
    Record(Record),
    Union(Union),
}

/// The logical types that would be unreadable if shown as their underlying bytes.
#[derive(Clone, Copy)]
enum Logical {
    Decimal(Decimal),
    Uuid,
}

struct Enum {
    symbols: Vec<String>,
    places: HashMap<String, usize>,
    default: Option<String>,
}

#[derive(Default)]
struct Record {
    fields: Vec<Field>,
    places: HashMap<String, usize>,
    /// Whether the record is declared as `error`, as in Avro protocols.
    is_error: bool,
}

struct Field {
    name: String,
    of: Id,
    doc: Option<String>,
    /// The default as written. It does not necessarily match the field's type.
    default: Option<Tree>,
    /// The sort order. `None` means ascending.
    order: Option<String>,
    aliases: Vec<String>,
    properties: Properties,
}

#[derive(Default)]
struct Union {
    branches: Vec<Id>,
    places: HashMap<Name, usize>,
    shapes: HashMap<Shape, Vec<usize>>,
}

impl Union {
    fn index_of(&self, full_name: &str) -> Option<usize> {
        self.places
            .get(&Name::new(full_name, &Arc::default()))
            .copied()
    }

    fn shaped(&self, shape: Shape) -> &[usize] {
        self.shapes.get(&shape).map_or(&[], Vec::as_slice)
    }
}

/// The kind of JSON value that represents a type.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Shape {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

impl Type {
    fn keyword(&self) -> &str {
        match &self.kind {
            Kind::Record(Record { is_error: true, .. }) => "error",
            Kind::Record(_) => "record",
            Kind::Enum(_) => "enum",
            Kind::Fixed(_) => "fixed",
            _ => &self.name.simple,
        }
    }

    fn is_named(&self) -> bool {
        matches!(self.kind, Kind::Record(_) | Kind::Enum(_) | Kind::Fixed(_))
    }

    fn shape(&self) -> Shape {
        match self.kind {
            _ if matches!(self.logical, Some(Logical::Decimal(_))) => Shape::Number,
            Kind::Null => Shape::Null,
            Kind::Boolean => Shape::Boolean,
            Kind::Int | Kind::Long | Kind::Float | Kind::Double => Shape::Number,
            Kind::Bytes | Kind::String | Kind::Fixed(_) | Kind::Enum(_) => Shape::String,
            Kind::Array(_) => Shape::Array,
            Kind::Map(_) | Kind::Record(_) | Kind::Union(_) => Shape::Object,
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.logical {
            Some(Logical::Decimal(decimal)) => write!(f, "{decimal} in {}", self.name),
            _ if self.is_named() => write!(f, "{} {}", self.keyword(), self.name),
            _ => self.name.fmt(f),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Name {
    /// The namespace, or empty if there is none. It is shared, because thousands of names can
    /// inherit the same one.
    space: Arc<str>,
    simple: String,
}

impl Name {
    fn new(written: &str, enclosing: &Arc<str>) -> Name {
        match written.rsplit_once('.') {
            Some((space, simple)) => Name {
                space: space.into(),
                simple: simple.to_owned(),
            },
            None => Name {
                space: enclosing.clone(),
                simple: written.to_owned(),
            },
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dot = if self.space.is_empty() { "" } else { "." };
        write!(f, "{}{dot}{}", self.space, self.simple)
    }
}

/// An error whose path is built while it propagates, so that the success path has no overhead.
/// It is boxed to keep results small.
pub(crate) struct PathError(Box<ErrorAt>);

struct ErrorAt {
    reason: String,
    /// The path elements, innermost first.
    steps: Vec<String>,
}

impl<T: Into<String>> From<T> for PathError {
    #[cold]
    fn from(reason: T) -> PathError {
        PathError(Box::new(ErrorAt {
            reason: reason.into(),
            steps: Vec::new(),
        }))
    }
}

impl PathError {
    pub(crate) fn within(mut self, step: &str) -> PathError {
        self.0.steps.push(brief(step));
        self
    }
}

impl From<PathError> for crate::Invalid {
    fn from(error: PathError) -> crate::Invalid {
        let ErrorAt { reason, steps } = *error.0;
        crate::Invalid(if steps.is_empty() {
            reason
        } else {
            format!("at {}: {reason}", path(steps.iter().map(String::as_str)))
        })
    }
}

/// Formats a path. A very long path is shortened at its beginning.
fn path<'a>(mut innermost_first: impl Iterator<Item = &'a str>) -> String {
    let mut steps: Vec<_> = innermost_first.by_ref().take(24).collect();
    steps.extend(innermost_first.next().map(|_| "..."));
    steps.reverse();
    format!("/{}", steps.join("/"))
}

/// Truncates user input for an error message.
pub(crate) fn brief(text: &str) -> String {
    crate::truncated(text, 100)
}

/// Formats the first few items for an error message.
fn some_of(mut all: impl Iterator<Item = impl fmt::Display>) -> String {
    let mut shown: Vec<_> = all
        .by_ref()
        .take(10)
        .map(|one| brief(&one.to_string()))
        .collect();
    shown.extend(all.next().map(|_| "...".to_owned()));
    shown.join(", ")
}

fn too_deep() -> PathError {
    format!("values are nested more than {MAX_DEPTH} levels deep").into()
}
