//! Compares lower and upper bounds: of a number, and of the length of a string, an array or an
//! object.

use serde_json::{Number, Value};

use super::{At, Case, Reasons, Types};

const UPPER: f64 = 1.0;
const LOWER: f64 = -1.0;

/// Each row has the keyword, the types that it bounds, the side, and the rule names for an added
/// and for a tightened bound.
#[rustfmt::skip]
const BOUNDS: [(&str, Types, f64, &str, &str); 10] = [
    ("maximum", Types::NUMBER, UPPER, "MAXIMUM_ADDED", "MAXIMUM_DECREASED"),
    ("minimum", Types::NUMBER, LOWER, "MINIMUM_ADDED", "MINIMUM_INCREASED"),
    ("exclusiveMaximum", Types::NUMBER, UPPER,
        "EXCLUSIVE_MAXIMUM_ADDED", "EXCLUSIVE_MAXIMUM_DECREASED"),
    ("exclusiveMinimum", Types::NUMBER, LOWER,
        "EXCLUSIVE_MINIMUM_ADDED", "EXCLUSIVE_MINIMUM_INCREASED"),
    ("maxLength", Types::STRING, UPPER, "MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"),
    ("minLength", Types::STRING, LOWER, "MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"),
    ("maxItems", Types::ARRAY, UPPER, "MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"),
    ("minItems", Types::ARRAY, LOWER, "MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"),
    ("maxProperties", Types::OBJECT, UPPER, "MAX_PROPERTIES_ADDED", "MAX_PROPERTIES_DECREASED"),
    ("minProperties", Types::OBJECT, LOWER, "MIN_PROPERTIES_ADDED", "MIN_PROPERTIES_INCREASED"),
];

/// A bound. Lower bounds are stored negated, so that on either side the smaller value is the
/// tighter bound.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct Limit {
    near: f64,
    /// The part of an integer beyond 2^53 that is lost in the conversion to a float.
    rest: f64,
    inclusive: bool,
}

impl Limit {
    const NONE: Limit = Limit {
        near: f64::INFINITY,
        rest: 0.0,
        inclusive: true,
    };

    fn at(number: &Number, side: f64) -> Limit {
        let near = number.as_f64().unwrap_or_default();
        let rest = number.as_i128().map_or(0, |whole| whole - near as i128);
        Limit {
            near: near * side,
            rest: rest as f64 * side,
            inclusive: true,
        }
    }

    fn stated(schema: At<'_>, word: &str, side: f64) -> Option<Limit> {
        let limit = Limit::at(schema.checks().numbers.get(word)?, side);
        Some(Limit {
            inclusive: !word.starts_with("exclusive"),
            ..limit
        })
    }
}

pub(super) fn compare(case: &Case<'_>, reader: At<'_>) -> Reasons {
    let broken = BOUNDS
        .iter()
        .filter_map(|&(word, types, side, added, tightened)| {
            let wanted = Limit::stated(reader, word, side)?;
            if !case.types.meets(types) || limit(case, case.types.and(types), side) <= wanted {
                return None;
            }
            let what = format!(
                "the reader has {word} {}, the writer",
                reader.checks().numbers[word]
            );
            Some(
                match case
                    .all
                    .iter()
                    .find_map(|one| one.checks().numbers.get(word))
                {
                    Some(written) => Reasons::new(tightened, format!("{what} {written}")),
                    None => Reasons::new(added, format!("{what} none")),
                },
            )
        });
    broken.collect()
}

pub(super) fn most_items(case: &Case<'_>) -> usize {
    limit(case, Types::ARRAY, UPPER).near as usize
}

/// Returns whether no value of these types lies between the bounds.
pub(super) fn cross(case: &Case<'_>, types: Types) -> bool {
    let upper = limit(case, types, UPPER);
    let lower = limit(case, types, LOWER);
    let most = (upper.near, upper.rest);
    let least = (-lower.near, -lower.rest);
    most < least || (most == least && !(upper.inclusive && lower.inclusive))
}

fn limit(case: &Case<'_>, types: Types, side: f64) -> Limit {
    let words = BOUNDS
        .iter()
        .filter(|row| row.1.meets(types) && row.2 == side);
    let stated = words.flat_map(|row| {
        case.all
            .iter()
            .filter_map(|one| Limit::stated(*one, row.0, side))
    });
    let implied = implied(case, types, side).map(|count| Limit::at(&count.into(), side));
    let listed = case
        .listed(types)
        .into_iter()
        .flatten()
        .filter_map(size)
        .map(|size| Limit::at(&size, side));
    let listed = listed.reduce(|a, b| if a > b { a } else { b });
    let limit = stated
        .chain(implied)
        .chain(listed)
        .fold(Limit::NONE, |a, b| if a < b { a } else { b });
    if types == Types::INTEGER && limit.near.abs() < 9e15 {
        let near = if limit.inclusive {
            limit.near.floor()
        } else {
            limit.near.ceil() - 1.0
        };
        return Limit {
            near,
            ..Limit::NONE
        };
    }
    limit
}

/// Returns the bound that is implied by `required` or by a closed content model.
fn implied(case: &Case<'_>, types: Types, side: f64) -> Option<usize> {
    let closed = |word| {
        case.all
            .iter()
            .filter(move |one| one.one(word).is_some_and(At::accepts_nothing))
    };
    match (types, side == UPPER) {
        (Types::STRING | Types::ARRAY, false) => Some(0),
        (Types::OBJECT, false) => Some(case.required().len()),
        (Types::ARRAY, true) => closed("items")
            .map(|one| one.list("prefixItems").len())
            .min(),
        (Types::OBJECT, true) => closed("additionalProperties")
            .filter(|one| one.map("patternProperties").next().is_none())
            .map(|one| one.node().maps.get("properties").map_or(0, |all| all.len()))
            .min(),
        _ => None,
    }
}

fn size(value: &Value) -> Option<Number> {
    match value {
        Value::Number(number) => Some(number.clone()),
        Value::String(text) => Some(text.chars().count().into()),
        Value::Array(items) => Some(items.len().into()),
        Value::Object(members) => Some(members.len().into()),
        Value::Null | Value::Bool(_) => None,
    }
}
