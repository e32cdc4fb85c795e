//! The types and the equality of JSON values, as JSON Schema defines them.

use std::fmt;

use serde_json::Value;

/// A set of JSON types. `number` consists of two members: integers, and numbers with a fraction.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Types(u8);

const NAMES: [(&str, Types); 7] = [
    ("object", Types::OBJECT),
    ("array", Types::ARRAY),
    ("string", Types::STRING),
    ("number", Types::NUMBER),
    ("integer", Types::INTEGER),
    ("boolean", Types::BOOLEAN),
    ("null", Types::NULL),
];

impl Types {
    pub(super) const NONE: Types = Types(0);
    pub(super) const OBJECT: Types = Types(1);
    pub(super) const ARRAY: Types = Types(2);
    pub(super) const STRING: Types = Types(4);
    pub(super) const INTEGER: Types = Types(8);
    pub(super) const FRACTION: Types = Types(16);
    pub(super) const NUMBER: Types = Types(8 | 16);
    pub(super) const BOOLEAN: Types = Types(32);
    pub(super) const NULL: Types = Types(64);

    /// Parses the value of the keyword `type`. Returns all types if it is absent.
    pub(super) fn named(names: &Value) -> Types {
        match names {
            Value::Array(names) => names.iter().map(Types::named).collect(),
            Value::String(name) => NAMES
                .iter()
                .filter(|one| one.0 == name)
                .map(|one| one.1)
                .collect(),
            _ => Types::default(),
        }
    }

    pub(super) fn of(value: &Value) -> Types {
        match value {
            Value::Null => Types::NULL,
            Value::Bool(_) => Types::BOOLEAN,
            Value::Number(n) if n.as_f64().is_some_and(|n| n.fract() == 0.0) => Types::INTEGER,
            Value::Number(_) => Types::FRACTION,
            Value::String(_) => Types::STRING,
            Value::Array(_) => Types::ARRAY,
            Value::Object(_) => Types::OBJECT,
        }
    }

    pub(super) fn and(self, other: Types) -> Types {
        Types(self.0 & other.0)
    }

    pub(super) fn without(self, other: Types) -> Types {
        Types(self.0 & !other.0)
    }

    pub(super) fn meets(self, other: Types) -> bool {
        !self.and(other).is_empty()
    }

    pub(super) fn is_empty(self) -> bool {
        self == Types::NONE
    }

    pub(super) fn each(self) -> impl Iterator<Item = Types> {
        (0..7)
            .map(|bit| Types(1 << bit))
            .filter(move |one| self.meets(*one))
    }

    pub(super) fn names(self) -> Vec<&'static str> {
        let unsaid = if self.meets(Types::FRACTION) {
            "integer"
        } else {
            "number"
        };
        NAMES
            .iter()
            .filter(|one| self.meets(one.1) && one.0 != unsaid)
            .map(|one| one.0)
            .collect()
    }
}

impl Default for Types {
    fn default() -> Types {
        Types(127)
    }
}

impl FromIterator<Types> for Types {
    fn from_iter<I: IntoIterator<Item = Types>>(all: I) -> Types {
        Types(all.into_iter().fold(0, |sum, one| sum | one.0))
    }
}

impl fmt::Display for Types {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Types::NONE => f.write_str("no value"),
            all if all == Types::default() => f.write_str("any type"),
            some => f.write_str(&some.names().join(" or ")),
        }
    }
}

/// Returns a canonical string, which is the same for equal values such as `1` and `1.0`.
pub(super) fn spelling(value: &Value) -> String {
    fn plain(value: &Value) -> Value {
        match (value, value.as_f64()) {
            (Value::Array(items), _) => items.iter().map(plain).collect(),
            (Value::Object(members), _) => members
                .iter()
                .map(|(name, one)| (name, plain(one)))
                .collect(),
            (_, Some(n)) if value.is_f64() && n.fract() == 0.0 && n.abs() < 9e18 => {
                (n as i64).into()
            }
            _ => value.clone(),
        }
    }
    plain(value).to_string()
}

/// Truncates user input for an error message.
pub(super) fn clipped(text: &str) -> String {
    crate::truncated(text, 200)
}
