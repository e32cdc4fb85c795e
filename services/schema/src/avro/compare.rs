//! Checks that the Avro specification's schema resolution succeeds for every value that the writer
//! can write.
//!
//! A reader selects a union branch by kind and name, never by trial. Every pair of types that
//! resolution matches must therefore be compatible, and a queue that visits each pair once needs no
//! recursion.

use std::collections::{HashMap, HashSet};
use std::iter::{once, successors};
use std::mem::discriminant;

use super::encode::Encoder;
use super::{Avro, Enum, Id, Kind, Logical, Record, Type, Union, brief, path, some_of};
use crate::{Findings, Incompatibility, MAX_REASONS};

/// The work limit. Names match without their namespace, so each of n types can be matched with each
/// of n others. A one-megabyte schema in which each type has one counterpart takes less than half
/// of this.
const MAX_STEPS: usize = 2_000_000;

impl Avro {
    pub(crate) fn compare(&self, writer: &Avro) -> Findings {
        let mut comparison = Comparison {
            readers: &self.types,
            writers: &writer.types,
            defaults: Encoder::new(self, 0),
            queue: vec![TypePair {
                reader: self.root,
                writer: writer.root,
                place: None,
            }],
            seen: HashSet::from([(self.root, writer.root)]),
            places: Vec::new(),
            steps: 0,
            found: Findings::default(),
        };
        let mut next = 0;
        while let Some(pair) = comparison.queue.get(next).copied()
            && comparison.found.reasons.len() < MAX_REASONS
        {
            if comparison.steps > MAX_STEPS {
                let reason = "too many pairs of reader and writer types to check";
                comparison.refuse("TOO_COMPLEX", None, reason.to_owned());
                break;
            }
            comparison.check(pair);
            next += 1;
        }
        comparison.found
    }
}

/// An index into `Comparison::places`. `None` is the top level.
type PathId = Option<usize>;

#[derive(Clone, Copy)]
struct TypePair {
    reader: Id,
    writer: Id,
    place: PathId,
}

struct Comparison<'a> {
    readers: &'a [Type],
    writers: &'a [Type],
    defaults: Encoder<'a>,
    queue: Vec<TypePair>,
    seen: HashSet<(Id, Id)>,
    /// The path elements: each is a field name with the path of its record.
    places: Vec<(&'a str, PathId)>,
    steps: usize,
    found: Findings,
}

impl<'a> Comparison<'a> {
    fn enqueue(&mut self, reader: Id, writer: Id, place: PathId) {
        self.steps += 1;
        if self.seen.insert((reader, writer)) {
            self.queue.push(TypePair {
                reader,
                writer,
                place,
            });
        }
    }

    fn refuse(&mut self, rule: &'static str, place: PathId, reason: String) {
        if self.found.reasons.len() < MAX_REASONS {
            let path = self.path_of(place);
            self.found
                .reasons
                .push(Incompatibility { rule, path, reason });
        }
    }

    fn path_of(&self, place: PathId) -> String {
        let upward = successors(place, |place| self.places[*place].1);
        path(upward.map(|place| self.places[place].0))
    }

    fn check(&mut self, pair: TypePair) {
        let reader = &self.readers[pair.reader];
        let writer = &self.writers[pair.writer];
        let place = pair.place;
        let both = || format!("the reader has {reader}, the writer {writer}");
        let same_kind = discriminant(&reader.kind) == discriminant(&writer.kind);
        self.steps += reader.aliases.len();
        if same_kind
            && reader.name.simple != writer.name.simple
            && !reader.aliases.contains(&writer.name)
        {
            self.refuse(
                "NAME_MISMATCH",
                place,
                both() + ", which is not an alias of the reader's type",
            );
        }
        if self.found.warnings.len() < MAX_REASONS
            && let Some((rule, reason)) = misreading(reader, writer)
        {
            let path = self.path_of(place);
            self.found
                .warnings
                .push(Incompatibility { rule, path, reason });
        }
        match (&reader.kind, &writer.kind) {
            (Kind::Union(r), Kind::Union(w)) => self.union(r, &w.branches, place),
            (Kind::Union(r), _) => self.union(r, &[pair.writer], place),
            (_, Kind::Union(w)) => w
                .branches
                .iter()
                .for_each(|w| self.enqueue(pair.reader, *w, place)),
            (Kind::Array(r), Kind::Array(w)) | (Kind::Map(r), Kind::Map(w)) => {
                self.enqueue(*r, *w, place)
            }
            (Kind::Record(r), Kind::Record(w)) => self.record(r, w, place),
            (Kind::Enum(r), Kind::Enum(w)) => self.enumeration(r, w, place),
            (Kind::Fixed(r), Kind::Fixed(w)) if r != w => {
                let reason = format!("the reader's {reader} has {r} bytes, the writer's {w}");
                self.refuse("FIXED_SIZE_MISMATCH", place, reason);
            }
            _ if same_kind || promotions(writer).contains(&reader.keyword()) => {}
            _ => self.refuse("TYPE_MISMATCH", place, both()),
        }
    }

    fn enumeration(&mut self, reader: &Enum, writer: &Enum, place: PathId) {
        self.steps += writer.symbols.len();
        let missing = some_of(
            writer
                .symbols
                .iter()
                .filter(|s| !reader.places.contains_key(*s)),
        );
        if reader.default.is_none() && !missing.is_empty() {
            let reason = format!("the reader's enum has no default, and lacks {missing}");
            self.refuse("MISSING_ENUM_SYMBOLS", place, reason);
        }
    }

    fn record(&mut self, reader: &'a Record, writer: &Record, outer: PathId) {
        // An alias renames the writer's field, which then no longer matches by its original name.
        let renamed: HashSet<_> = reader
            .fields
            .iter()
            .flat_map(|field| &field.aliases)
            .collect();
        for field in &reader.fields {
            self.steps += 1 + field.aliases.len();
            let name = &field.name;
            let place = Some(self.places.len());
            self.places.push((name, outer));
            let names = once(name)
                .filter(|name| !renamed.contains(name))
                .chain(&field.aliases);
            let mut written =
                names.filter_map(|name| Some(&writer.fields[*writer.places.get(name)?]));
            match (written.next(), written.next()) {
                (Some(only), None) => self.enqueue(field.of, only.of, place),
                (Some(one), Some(other)) => {
                    let both = format!("{} and {}", one.name, other.name);
                    let reason = format!("the reader's {name} matches both the writer's {both}");
                    self.refuse("AMBIGUOUS_ALIAS", place, reason);
                }
                (None, _) => {
                    let why = match self.defaults.default_of(field, 0) {
                        Ok(()) => continue,
                        Err(error) if field.default.is_some() => error.0.reason,
                        Err(_) => "the reader has no default for it".to_owned(),
                    };
                    let reason = if writer.places.contains_key(name) {
                        format!("an alias renames the writer's field {name}, and {why}")
                    } else {
                        format!("the writer has no field {name}, and {why}")
                    };
                    self.refuse("READER_FIELD_MISSING_DEFAULT_VALUE", place, reason);
                }
            }
        }
    }

    fn union(&mut self, reader: &Union, written: &[Id], place: PathId) {
        let readers = self.readers;
        let writers = self.writers;
        let mut by_alias = HashMap::new();
        let mut by_simple_name = HashMap::new();
        // Iterate backwards, so that the first of several matching branches wins.
        for id in reader.branches.iter().rev() {
            let Type {
                kind,
                name,
                aliases,
                ..
            } = &readers[*id];
            self.steps += 1 + aliases.len();
            by_alias.extend(
                aliases
                    .iter()
                    .map(|alias| ((discriminant(kind), alias), *id)),
            );
            by_simple_name.insert((discriminant(kind), &name.simple), *id);
        }
        for id in written {
            let writer = &writers[*id];
            let kind = discriminant(&writer.kind);
            let promoted = promotions(writer)
                .iter()
                .filter_map(|wider| reader.index_of(wider));
            let branch = (reader
                .places
                .get(&writer.name)
                .map(|place| reader.branches[*place]))
            .filter(|id| discriminant(&readers[*id].kind) == kind)
            .or_else(|| by_alias.get(&(kind, &writer.name)).copied())
            .or_else(|| by_simple_name.get(&(kind, &writer.name.simple)).copied())
            .or_else(|| promoted.min().map(|place| reader.branches[place]));
            match branch {
                Some(branch) => self.enqueue(branch, *id, place),
                None => {
                    let reason =
                        format!("the reader's union has no branch for the writer's {writer}");
                    self.refuse("MISSING_UNION_BRANCH", place, reason);
                }
            }
        }
    }
}

/// Returns a warning if the reader would misinterpret the value. Schema resolution ignores logical
/// types.
fn misreading(reader: &Type, writer: &Type) -> Option<(&'static str, String)> {
    let is_value =
        |one: &Type| !matches!(one.kind, Kind::Union(_) | Kind::Record(_) | Kind::Enum(_));
    if !is_value(reader) || !is_value(writer) {
        return None;
    }
    let decimal = |one: &Type| match one.logical {
        Some(Logical::Decimal(decimal)) => Some(decimal),
        _ => None,
    };
    match (decimal(reader), decimal(writer)) {
        (None, None) => {
            let read = reader.meaning.as_ref()?;
            let written = writer.meaning.as_ref()?;
            let both = || {
                format!(
                    "the reader has {}, the writer {}",
                    brief(read),
                    brief(written)
                )
            };
            (read != written).then(|| ("LOGICAL_TYPE_MISMATCH", both()))
        }
        (Some(r), Some(w)) if r.scale == w.scale && r.precision >= w.precision => None,
        _ => Some((
            "DECIMAL_MISMATCH",
            format!("the reader has {reader}, the writer {writer}"),
        )),
    }
}

/// Returns the types to which a written type can be promoted.
fn promotions(writer: &Type) -> &'static [&'static str] {
    match writer.kind {
        Kind::Int => &["long", "float", "double"],
        Kind::Long => &["float", "double"],
        Kind::Float => &["double"],
        Kind::String => &["bytes"],
        Kind::Bytes => &["string"],
        _ => &[],
    }
}
