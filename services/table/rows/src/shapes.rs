//! Compares and converts the types of fields.

use ottla_schema::typed::{Identity, Member, Primitive, Shape};

/// Returns the shape in types that every common engine reads. Spark cannot open a table with a
/// `time`, and engines disagree about filters on a `uuid`.
pub(crate) fn portable(shape: &Shape) -> Shape {
    match shape {
        Shape::Primitive(Primitive::Time | Primitive::Uuid) => Shape::Primitive(Primitive::String),
        Shape::Primitive(_) => shape.clone(),
        Shape::Struct(members) => Shape::Struct(members.iter().map(portable_member).collect()),
        Shape::List(item) => Shape::List(portable(item).into()),
        Shape::Map(key, value) => Shape::Map(*key, portable(value).into()),
    }
}

pub(crate) fn portable_member(member: &Member) -> Member {
    Member {
        shape: portable(&member.shape),
        ..member.clone()
    }
}

/// Whether a change of type only makes room for more values.
pub(crate) fn is_widening(from: &Shape, to: &Shape) -> bool {
    use Primitive::{Decimal, Double, Float, Int, Long};
    match (from, to) {
        (Shape::Primitive(from), Shape::Primitive(to)) => match (from, to) {
            (Int, Long) | (Float, Double) => true,
            (Decimal(_, from), Decimal(_, to)) => from <= to,
            _ => from == to,
        },
        (Shape::List(from), Shape::List(to)) => is_widening(from, to),
        _ => from == to,
    }
}

/// Whether the logical type is the same, or only has more digits of a second or more values.
pub(crate) fn keeps_meaning(before: &Member, after: &Member) -> bool {
    let [before, after] = [before, after].map(|it| it.logical.as_deref().unwrap_or_default());
    if let Some((old, new)) = before.split_once('=').zip(after.split_once('=')) {
        return old.0 == new.0
            && old
                .1
                .split(',')
                .all(|value| new.1.split(',').any(|it| it == value));
    }
    let finer = |name: &str| before.strip_prefix("io.debezium.time.") == Some(name);
    before == after
        || after
            .strip_prefix("io.debezium.time.Micro")
            .is_some_and(finer)
}

/// Returns `ours` with each number widened so that it also holds the one in `theirs`. If `theirs`
/// is newer, structs take its names, and gain its members that have a default.
pub(crate) fn widened(ours: &Shape, theirs: &Shape, is_newer: bool) -> Shape {
    use Primitive::{Decimal, Double, Float, Int, Long};
    match (ours, theirs) {
        (Shape::Primitive(ours), Shape::Primitive(theirs)) => {
            Shape::Primitive(match (*ours, *theirs) {
                (Int | Long, Float | Double) | (Float, Int | Long) => Double,
                // Some engines filter old files wrongly after a promotion in place.
                (Int, Long) | (Float, Double) => *theirs,
                // Protobuf's `uint64` is such a decimal.
                (Int | Long, Decimal(19.., 0)) => *theirs,
                (Decimal(digits, scale), Decimal(other_digits, other_scale)) => {
                    let whole = (digits - scale).max(other_digits - other_scale);
                    let scale = scale.max(other_scale);
                    Decimal((whole + scale).min(38), scale)
                }
                _ => *ours,
            })
        }
        (Shape::List(ours), Shape::List(theirs)) => {
            Shape::List(widened(ours, theirs, is_newer).into())
        }
        (Shape::Map(key, ours), Shape::Map(_, theirs)) => {
            Shape::Map(*key, widened(ours, theirs, is_newer).into())
        }
        (Shape::Struct(ours), Shape::Struct(theirs)) => {
            let mut members = ours.clone();
            for other in theirs {
                let is_linked = |it: &Member| {
                    it.identity == other.identity
                        || other.aliases.contains(&it.identity)
                        || it.aliases.contains(&other.identity)
                };
                let by_name = members.iter().position(|it| it.name == other.name);
                let Some(at) = by_name.or_else(|| members.iter().position(is_linked)) else {
                    members.extend((is_newer && !other.default.is_null()).then(|| other.clone()));
                    continue;
                };
                let member = &mut members[at];
                member.shape = widened(&member.shape, &other.shape, is_newer);
                if is_newer && !theirs.iter().any(|it| it.name == member.name) {
                    let old = std::mem::replace(&mut member.name, other.name.clone());
                    member.aliases.push(Identity::Name(old));
                    member.identity = other.identity.clone();
                }
            }
            Shape::Struct(members)
        }
        _ => ours.clone(),
    }
}
