//! Checks whether one file can read the records of another. Messages are matched by name and fields
//! by number. Pairs of messages are queued and compared once, so chains and cycles use no stack.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use prost_reflect::{FileDescriptor, Kind, MessageDescriptor};

use super::field::Field;
use crate::{Findings, Incompatibility, MAX_REASONS};

const REQUIRED: Option<&str> = Some("required");

type Fields = BTreeMap<u32, Field>;

#[derive(Default)]
struct Comparison {
    /// The pairs of reader message and writer message that remain to be compared.
    waiting: VecDeque<(MessageDescriptor, MessageDescriptor)>,
    seen: HashSet<(String, String)>,
    found: Findings,
}

pub(super) fn files(reader: &FileDescriptor, writer: &FileDescriptor) -> Findings {
    let mut all = Comparison::default();
    let reads = reader.package_name();
    let writes = writer.package_name();
    if reads != writes {
        let why = format!("the reader's package is \"{reads}\", the writer's \"{writes}\"");
        all.refuse("PACKAGE_CHANGED", "", "", why);
    }
    all.scope("", reader.messages(), writer.messages());
    while all.found.reasons.len() < MAX_REASONS
        && let Some((reads, writes)) = all.waiting.pop_front()
    {
        let path = if writes.parent_file() == *writer {
            format!("/{}", local_name(&writes).replace('.', "/"))
        } else {
            format!("/{}", writes.full_name())
        };
        all.message(&path, &fields(&reads), &fields(&writes));
        all.scope(&path, reads.child_messages(), writes.child_messages());
    }
    all.found
}

impl Comparison {
    fn refuse(&mut self, rule: &'static str, path: &str, name: &str, reason: String) {
        if self.found.reasons.len() < MAX_REASONS {
            let path = format!("{path}/{name}");
            self.found
                .reasons
                .push(Incompatibility { rule, path, reason });
        }
    }

    fn enqueue(&mut self, reader: MessageDescriptor, writer: MessageDescriptor) {
        if self
            .seen
            .insert((reader.full_name().to_owned(), writer.full_name().to_owned()))
        {
            self.waiting.push_back((reader, writer));
        }
    }

    fn scope(
        &mut self,
        path: &str,
        reader: impl Iterator<Item = MessageDescriptor>,
        writer: impl Iterator<Item = MessageDescriptor>,
    ) {
        let mut reader: HashMap<_, _> = reader.map(|one| (one.name().to_owned(), one)).collect();
        for writes in writer.filter(|one| !one.is_map_entry()) {
            if let Some(reads) = reader.remove(writes.name()) {
                self.enqueue(reads, writes);
            } else {
                let why = format!(
                    "the reader lacks the writer's message {}",
                    writes.full_name()
                );
                self.refuse("MESSAGE_REMOVED", path, writes.name(), why);
            }
        }
    }

    fn message(&mut self, path: &str, reader: &Fields, writer: &Fields) {
        for (number, reads) in reader {
            let writes = writer.get(number);
            if reads.label() == REQUIRED && writes.and_then(Field::label) != REQUIRED {
                let why = format!("the reader requires field {number}, the writer does not");
                self.refuse("REQUIRED_FIELD_ADDED", path, reads.key(), why);
            }
            if let Some(writes) = writes {
                self.field(path, *number, reads, writes);
            }
        }
        // Removing a whole oneof is treated like removing any other field.
        let kept = writer
            .iter()
            .filter(|(number, _)| reader.contains_key(number));
        let kept = kept.map(|(_, field)| field).chain(reader.values());
        let kept: HashSet<String> = kept.filter_map(oneof_name).collect();
        for (number, writes) in writer
            .iter()
            .filter(|(number, _)| !reader.contains_key(number))
        {
            if writes.label() == REQUIRED {
                let why = format!("the reader lacks field {number}, which the writer requires");
                self.refuse("REQUIRED_FIELD_REMOVED", path, writes.key(), why);
            } else if let Some(oneof) = oneof_name(writes).filter(|name| kept.contains(name)) {
                let why =
                    format!("when the writer sets field {number}, the reader finds {oneof} unset");
                self.refuse("ONEOF_FIELD_REMOVED", path, writes.key(), why);
            }
        }
        self.oneofs(path, reader, writer);
    }

    fn field(&mut self, path: &str, number: u32, reader: &Field, writer: &Field) {
        let both = || {
            let read = reader.declaration();
            let written = writer.declaration();
            format!("field {number} is {read} for the reader, {written} for the writer")
        };
        if let Some(rule) = self
            .types(reader, writer)
            .or_else(|| labels(reader, writer))
        {
            self.refuse(rule, path, reader.key(), both());
        } else if !holds(&reader.kind(), &writer.kind()) && self.found.warnings.len() < MAX_REASONS
        {
            self.found.warnings.push(Incompatibility {
                rule: "VALUE_MAY_NOT_FIT",
                path: format!("{path}/{}", reader.key()),
                reason: both(),
            });
        }
    }

    /// The writer must not be able to set two members of one of the reader's oneofs.
    fn oneofs(&mut self, path: &str, reader: &Fields, writer: &Fields) {
        let mut oneofs: BTreeMap<String, Vec<&Field>> = BTreeMap::new();
        for (number, reads) in reader {
            if let (Some(name), Some(writes)) = (oneof_name(reads), writer.get(number)) {
                oneofs.entry(name).or_default().push(writes);
            }
        }
        for (name, members) in oneofs {
            let first = members[0];
            let apart = |other: &&&Field| first.oneof().is_none() || first.oneof() != other.oneof();
            let Some(other) = members[1..].iter().find(apart) else {
                continue;
            };
            let rule = match members
                .iter()
                .filter(|field| field.oneof().is_none())
                .count()
            {
                0 | 1 => "FIELD_MOVED_TO_EXISTING_ONEOF",
                _ => "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
            };
            let first = first.key();
            let other = other.key();
            let why = format!("the writer may set both {first} and {other}, the reader keeps one");
            self.refuse(rule, path, &name, why);
        }
    }

    fn types(&mut self, reader: &Field, writer: &Field) -> Option<&'static str> {
        match (reader.map_entry(), writer.map_entry()) {
            (Some(reads), Some(writes)) => {
                let mut both = reads.fields().zip(writes.fields());
                both.find_map(|(reads, writes)| self.kinds(reads.kind(), writes.kind()))
            }
            (None, None) if reader.group().is_some() == writer.group().is_some() => {
                self.kinds(reader.kind(), writer.kind())
            }
            _ => Some("FIELD_KIND_CHANGED"),
        }
    }

    fn kinds(&mut self, reader: Kind, writer: Kind) -> Option<&'static str> {
        match (reader, writer) {
            (Kind::Message(reads), Kind::Message(writes)) => {
                if local_name(&reads) != local_name(&writes) {
                    return Some("FIELD_NAMED_TYPE_CHANGED");
                }
                self.enqueue(reads, writes);
                None
            }
            (Kind::Message(_), _) | (_, Kind::Message(_)) => Some("FIELD_KIND_CHANGED"),
            (reads, writes) => {
                (family(reads) != family(writes)).then_some("FIELD_SCALAR_KIND_CHANGED")
            }
        }
    }
}

/// Checks a change of label. Repeated numbers may be packed, and a reader that expects a single
/// number skips all of them.
fn labels(reader: &Field, writer: &Field) -> Option<&'static str> {
    let changed = match (reader.label(), writer.label()) {
        (Some(reads), Some(writes)) => reads != writes,
        (_, writes) => writes == Some("repeated"),
    };
    (changed && writer.is_numeric()).then_some("FIELD_NUMERIC_LABEL_CHANGED")
}

/// Maps all types with the same wire encoding to one representative type.
fn family(kind: Kind) -> Kind {
    match kind {
        Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        Kind::String => Kind::Bytes,
        other => other,
    }
}

/// Returns whether the reader's type can hold every value of the writer's type, which is in the
/// same family.
fn holds(reader: &Kind, writer: &Kind) -> bool {
    reader == writer
        || matches!(
            (reader, writer),
            (Kind::Message(_) | Kind::Bytes | Kind::Sint64, _)
                | (_, Kind::Bool)
                | (
                    Kind::Int32 | Kind::Int64 | Kind::Enum(_),
                    Kind::Int32 | Kind::Enum(_)
                )
                | (Kind::Int64 | Kind::Uint64, Kind::Uint32)
        )
}

fn fields(message: &MessageDescriptor) -> Fields {
    let own = message
        .fields()
        .map(|field| (field.number(), Field::Own(field)));
    own.chain(
        message
            .extensions()
            .map(|field| (field.number(), Field::Extension(field))),
    )
    .collect()
}

fn oneof_name(field: &Field) -> Option<String> {
    field.oneof().map(|oneof| oneof.name().to_owned())
}

pub(super) fn local_name(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}
