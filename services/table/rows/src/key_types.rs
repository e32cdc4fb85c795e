//! Compares the versions of a key's record type, so that a key keeps its row when it gains a field.
//! Debezium's keys are compared by position instead.

use ottla_schema::typed::{Cell, Datum, Identity, Member, Shape, Values};
use serde::{Deserialize, Serialize};

use crate::debezium::Typed;
use crate::history::History;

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

/// Sets a key's field to null if it has its [`KeyDefault`], and another version lacks the field.
pub(crate) fn omit_added_defaults(
    name: &str,
    rank: u64,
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
            if value == *default {
                values.set(slot, Cell::Null);
            } else if value.is_null()
                && let Some(cell) = default.put(&member.shape, values)
            {
                // Null now stands for the default, so the default stands for an explicit null.
                values.set(slot, cell);
            }
        }
        if let Shape::Struct(_) = member.shape {
            let nested = (&member.shape, values.get(slot));
            omit_added_defaults(&format!("{name}.{field:?}"), rank, nested, history, values);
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
