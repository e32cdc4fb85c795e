//! Compares the versions of a key's record type, so that a key keeps its row when it gains a field.
//! Debezium's keys are compared by position instead.

use ottla_schema::typed::{Cell, Datum, Identity, Member, Primitive, Shape, Values};
use serde::{Deserialize, Serialize};

use crate::debezium::Typed;
use crate::history::History;
use crate::shapes::keeps_meaning;

const MAX_KEY_TYPES: usize = 256;
const MAX_ADDED_FIELDS: usize = 256;

/// The value of a field in the keys that lack it: its default in the oldest schema that has it.
/// If later defaults counted, a new schema would give old rows other keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeyDefault {
    type_name: String,
    field: Identity,
    /// The place of that schema in its registry.
    rank: u64,
    value: Datum,
}

pub(crate) fn first_identity(member: &Member) -> &Identity {
    match &member.identity {
        number @ Identity::Number(..) => number,
        name => member.aliases.first().unwrap_or(name),
    }
}

/// Whether a key has the fields of another type, or a new field in place of one that its type had.
pub(crate) fn may_be_renamed(name: &str, members: &[Member], history: &History) -> bool {
    let own = || members.iter().map(first_identity);
    let is_same = |pair: (&Identity, &Identity)| match pair {
        (Identity::Number(_, ours), Identity::Number(_, theirs)) => ours == theirs,
        (ours, theirs) => ours == theirs,
    };
    match history.key_fields.get(name) {
        Some(shared) => {
            !shared.iter().all(|field| own().any(|it| it == field))
                && !own().all(|it| shared.contains(it))
        }
        None => (history.key_fields.values())
            .any(|other| other.len() == members.len() && own().zip(other).all(is_same)),
    }
}

/// The shapes that the keys have had, with the names of their types.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeyShapes {
    shapes: Vec<(String, Shape)>,
    /// A key has had data that its schema does not declare, but another version may.
    has_undeclared: bool,
}

impl KeyShapes {
    /// Returns true if another version of the type may decode the same key to other values.
    pub(crate) fn add(&mut self, name: &str, shape: &Shape, has_undeclared: bool) -> bool {
        self.has_undeclared |= has_undeclared;
        let versions = || self.shapes.iter().filter(|it| it.0 == name).map(|it| &it.1);
        let may_differ =
            versions().any(|it| it != shape && (self.has_undeclared || !decode_alike(it, shape)));
        if self.shapes.len() < MAX_KEY_TYPES && !versions().any(|it| it == shape) {
            self.shapes.push((name.to_owned(), shape.clone()));
        }
        may_differ
    }
}

/// Whether the fields that both shapes have differ only in ways that a row's identity ignores.
fn decode_alike(ours: &Shape, theirs: &Shape) -> bool {
    use Primitive::{Binary, Decimal, Double, Float, Int, Long, String};
    match (ours, theirs) {
        (Shape::Primitive(ours), Shape::Primitive(theirs)) => {
            let kind = |of: Primitive| match of {
                Int | Float | Double | Decimal(..) => Long,
                Binary => String,
                other => other,
            };
            kind(*ours) == kind(*theirs)
        }
        (Shape::List(ours), Shape::List(theirs)) | (Shape::Map(_, ours), Shape::Map(_, theirs)) => {
            decode_alike(ours, theirs)
        }
        (Shape::Struct(ours), Shape::Struct(theirs)) => ours.iter().all(|own| {
            let other = theirs
                .iter()
                .find(|it| first_identity(it) == first_identity(own));
            other.is_none_or(|it| {
                let is_enum = own.logical.as_ref().is_some_and(|it| it.contains('='));
                decode_alike(&own.shape, &it.shape)
                    && (!is_enum || keeps_meaning(own, it) || keeps_meaning(it, own))
            })
        }),
        _ => false,
    }
}

/// Sets a key's field to null if it has its [`KeyDefault`], and another version lacks the field.
pub(crate) fn omit_added_defaults(
    name: &str,
    rank: u64,
    has_explicit_nulls: bool,
    key: Typed<'_>,
    history: &mut History,
    values: &mut Values,
) {
    let (Shape::Struct(members), Cell::Struct(first)) = key else {
        return;
    };
    let own = || members.iter().map(first_identity);
    if let Some(shared) = history.key_fields.get_mut(name) {
        let lacking = shared.extract_if(.., |field| !own().any(|it| it == field));
        history.key_revision += lacking.count() as u32;
    } else if history.key_fields.len() < MAX_KEY_TYPES {
        history
            .key_fields
            .insert(name.to_owned(), own().cloned().collect());
    } else {
        return;
    }
    for (slot, member) in (first..).zip(members) {
        let field = first_identity(member);
        if !history.key_fields[name].contains(field) {
            let default = default_of(name, rank, member, history);
            let value = Datum::of(&member.shape, values.get(slot), values);
            // Protobuf states no default for a repeated field.
            let is_unset =
                matches!(field, Identity::Number(..)) && values.get(slot) == Cell::NO_ITEMS;
            if value == *default || is_unset {
                values.set(slot, Cell::Null);
            } else if has_explicit_nulls
                && value.is_null()
                && let Some(cell) = default.put(&member.shape, values)
            {
                // Null now stands for the default, so the default stands for an explicit null.
                values.set(slot, cell);
            }
        }
        if let Shape::Struct(_) = member.shape {
            let nested = (&member.shape, values.get(slot));
            omit_added_defaults(
                &format!("{name}.{field:?}"),
                rank,
                has_explicit_nulls,
                nested,
                history,
                values,
            );
        }
    }
}

fn default_of<'a>(
    name: &str,
    rank: u64,
    member: &'a Member,
    history: &'a mut History,
) -> &'a Datum {
    let field = first_identity(member);
    let all = &mut history.key_defaults;
    let own = || KeyDefault {
        type_name: name.to_owned(),
        field: field.clone(),
        rank,
        value: member.default.clone(),
    };
    match all
        .iter()
        .position(|it| it.type_name == name && it.field == *field)
    {
        Some(at) if all[at].rank <= rank => return &all[at].value,
        Some(at) => {
            history.key_revision += u32::from(all[at].value != member.default);
            all[at] = own();
        }
        None if all.len() < MAX_ADDED_FIELDS => all.push(own()),
        None => {}
    }
    &member.default
}
