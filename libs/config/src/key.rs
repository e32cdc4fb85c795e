//! The definition of a configuration key, which is one row of `KEYS`. A row has the key's name,
//! type, default, valid values, update mode, effect and description. Parsing, validation,
//! DescribeConfigs, `ottla config check` and the reference page are all derived from it.
//!
//! Rows are written with the small `const` constructors below, so that a table has one expression
//! per key. This file knows no specific keys: they are in `keys/`.

use super::{Config, TopicConfig};

/// Kafka's config types, with the numbers DescribeConfigs uses for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum KeyType {
    Boolean = 1,
    String = 2,
    Int = 3,
    Short = 4,
    Long = 5,
    Double = 6,
    List = 7,
    /// The name of a Java class. Known names are recognized, and others are accepted but have no
    /// effect.
    Class = 8,
    /// A secret. It is never displayed, and DescribeConfigs reports it as null.
    Password = 9,
}

impl KeyType {
    pub fn name(self) -> &'static str {
        match self {
            KeyType::Boolean => "boolean",
            KeyType::String => "string",
            KeyType::Int => "int",
            KeyType::Short => "short",
            KeyType::Long => "long",
            KeyType::Double => "double",
            KeyType::List => "list",
            KeyType::Class => "class",
            KeyType::Password => "password",
        }
    }

    /// Describes the type for the error message "… is not …".
    fn expected(self) -> &'static str {
        match self {
            KeyType::Boolean => "true or false",
            KeyType::Int => "a 32-bit integer",
            KeyType::Short => "a 16-bit integer",
            KeyType::Long => "a 64-bit integer",
            KeyType::Double => "a number",
            KeyType::String | KeyType::List | KeyType::Class | KeyType::Password => "a string",
        }
    }
}

/// Whether, and in which scope, a key can be changed while the broker runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dynamic {
    /// Can be set only in the file, the environment or an override. A change needs a restart.
    ReadOnly,
    /// Can be changed for one broker, but not as a cluster-wide default (listeners, key stores).
    PerBroker,
    /// Can be changed for one broker or as a cluster-wide default.
    ClusterWide,
}

/// The constraint on a key's values, in addition to its type.
#[derive(Clone, Copy, Debug)]
pub enum Rule {
    Any,
    /// An inclusive range, for int, short and long keys.
    Between(i64, i64),
    /// An inclusive range, for double keys.
    BetweenDoubles(f64, f64),
    /// Exactly one of these words.
    OneOf(&'static [&'static str]),
    /// One of these lower-case words, in upper or lower case.
    OneOfInAnyCase(&'static [&'static str]),
    /// A list of these words, possibly empty.
    EachOf(&'static [&'static str]),
    NotEmpty,
    /// A custom validation function.
    Grammar(fn(&str) -> Result<(), GrammarError>),
}

/// The effect of setting a key.
#[derive(Clone, Copy)]
pub enum Effect {
    /// Sets a field of [`Config`].
    Sets(fn(&mut Config, &Value)),
    /// Sets a field of [`TopicConfig`] (topic keys only).
    SetsTopic(fn(&mut TopicConfig, &Value)),
    /// Provides the broker-wide default for the topic key that lists it as a synonym.
    TopicDefault,
    /// Read together with other keys (listeners, node id, the bounds for group keys).
    Combined,
    /// Accepted, described and stored, but has no effect. The text gives the reason.
    Nothing(&'static str),
}

/// A configuration key: one row of a table in `keys/`.
#[derive(Clone, Copy)]
pub struct Key {
    pub name: &'static str,
    pub key_type: KeyType,
    /// `None`: the key has no value until it is set (Kafka's null).
    pub default: Option<&'static str>,
    pub rule: Rule,
    pub dynamic: Dynamic,
    pub doc: &'static str,
    pub effect: Effect,
    /// The broker keys that provide the default for this topic or group key, highest precedence
    /// first. The value of a key whose name ends in `.hours` or `.minutes` is converted to
    /// milliseconds.
    pub synonyms: &'static [&'static str],
    /// DescribeConfigs lists the key only if it is set, as Kafka does for keys outside its main
    /// table.
    pub listed_when_set: bool,
}

/// A value that has been validated against its key's type and rule.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Boolean(bool),
    Int(i32),
    Short(i16),
    Long(i64),
    Double(f64),
    Text(String),
    List(Vec<String>),
}

/// Why a key's validation function rejected a value. The text completes the phrase "… must be".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct GrammarError(pub &'static str);

/// Why a value is invalid.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ValueError {
    #[error("'{value}' is not {expected}")]
    WrongType {
        value: String,
        expected: &'static str,
    },
    #[error("{value} is below the minimum {min}")]
    BelowMinimum { value: String, min: String },
    #[error("{value} is above the maximum {max}")]
    AboveMaximum { value: String, max: String },
    #[error("'{value}' is not one of {}", allowed.join(", "))]
    NotAllowed {
        value: String,
        allowed: &'static [&'static str],
    },
    #[error("must not be empty")]
    Empty,
    #[error("'{value}': must be {expected}")]
    Grammar {
        value: String,
        expected: GrammarError,
    },
    #[error("'{value}' is listed twice")]
    Duplicate { value: String },
}

impl ValueError {
    /// Returns the message for a client that has set `key`. Tools match on Kafka's form of it.
    pub(super) fn in_kafkas_words(&self, key: &str) -> String {
        let (value, why) = match self {
            Self::WrongType { value, expected } => (&**value, format!("Not {expected}")),
            Self::BelowMinimum { value, min } => {
                (&**value, format!("Value must be at least {min}"))
            }
            Self::AboveMaximum { value, max } => {
                (&**value, format!("Value must be no more than {max}"))
            }
            Self::NotAllowed { value, allowed } => (
                &**value,
                format!("String must be one of: {}", allowed.join(", ")),
            ),
            Self::Empty => ("", "String must be non-empty".to_owned()),
            Self::Grammar { value, expected } => (&**value, format!("Value must be {expected}")),
            Self::Duplicate { value } => (&**value, "It is listed twice".to_owned()),
        };
        format!("Invalid value {value} for configuration {key}: {why}")
    }
}

pub(super) const fn row(
    name: &'static str,
    key_type: KeyType,
    default: Option<&'static str>,
    doc: &'static str,
) -> Key {
    Key {
        name,
        key_type,
        default,
        rule: Rule::Any,
        dynamic: Dynamic::ReadOnly,
        doc,
        effect: Effect::Nothing(""),
        synonyms: &[],
        listed_when_set: false,
    }
}

macro_rules! constructors {
    ($($(#[$doc:meta])* $function:ident => $key_type:ident;)*) => {$(
        $(#[$doc])*
        pub(super) const fn $function(
            name: &'static str,
            default: &'static str,
            doc: &'static str,
        ) -> Key {
            row(name, KeyType::$key_type, Some(default), doc)
        }
    )*};
}

constructors! {
    boolean => Boolean;
    text => String;
    int => Int;
    short => Short;
    long => Long;
    double => Double;
    list => List;
    class => Class;
}

/// Defines a key without a default.
pub(super) const fn unset(name: &'static str, key_type: KeyType, doc: &'static str) -> Key {
    row(name, key_type, None, doc)
}

/// Defines a secret key without a default.
pub(super) const fn password(name: &'static str, doc: &'static str) -> Key {
    row(name, KeyType::Password, None, doc)
}

impl Key {
    pub(super) const fn at_least(mut self, min: i64) -> Key {
        self.rule = Rule::Between(min, i64::MAX);
        self
    }

    pub(super) const fn between(mut self, min: i64, max: i64) -> Key {
        self.rule = Rule::Between(min, max);
        self
    }

    pub(super) const fn between_doubles(mut self, min: f64, max: f64) -> Key {
        self.rule = Rule::BetweenDoubles(min, max);
        self
    }

    pub(super) const fn one_of(mut self, words: &'static [&'static str]) -> Key {
        self.rule = Rule::OneOf(words);
        self
    }

    pub(super) const fn one_of_in_any_case(mut self, words: &'static [&'static str]) -> Key {
        self.rule = Rule::OneOfInAnyCase(words);
        self
    }

    pub(super) const fn each_of(mut self, words: &'static [&'static str]) -> Key {
        self.rule = Rule::EachOf(words);
        self
    }

    pub(super) const fn not_empty(mut self) -> Key {
        self.rule = Rule::NotEmpty;
        self
    }

    pub(super) const fn grammar(mut self, check: fn(&str) -> Result<(), GrammarError>) -> Key {
        self.rule = Rule::Grammar(check);
        self
    }

    pub(super) const fn cluster_wide(mut self) -> Key {
        self.dynamic = Dynamic::ClusterWide;
        self
    }

    pub(super) const fn per_broker(mut self) -> Key {
        self.dynamic = Dynamic::PerBroker;
        self
    }

    pub(super) const fn listed_when_set(mut self) -> Key {
        self.listed_when_set = true;
        self
    }

    pub(super) const fn synonyms(mut self, keys: &'static [&'static str]) -> Key {
        self.synonyms = keys;
        self
    }

    pub(super) const fn sets(mut self, set: fn(&mut Config, &Value)) -> Key {
        self.effect = Effect::Sets(set);
        self
    }

    pub(super) const fn sets_topic(mut self, set: fn(&mut TopicConfig, &Value)) -> Key {
        self.effect = Effect::SetsTopic(set);
        self
    }

    pub(super) const fn topic_default(mut self) -> Key {
        self.effect = Effect::TopicDefault;
        self
    }

    pub(super) const fn combined(mut self) -> Key {
        self.effect = Effect::Combined;
        self
    }

    pub(super) const fn without_effect(mut self, why: &'static str) -> Key {
        self.effect = Effect::Nothing(why);
        self
    }

    pub fn is_sensitive(&self) -> bool {
        self.key_type == KeyType::Password
    }

    pub fn is_read_only(&self) -> bool {
        self.dynamic == Dynamic::ReadOnly
    }

    /// Returns why setting this key has no effect, or `None` if it has an effect.
    pub fn why_without_effect(&self) -> Option<&'static str> {
        match self.effect {
            Effect::Nothing(why) => Some(why),
            _ => None,
        }
    }

    /// Returns the default as a typed value. Panics if the default does not parse, which is a bug
    /// in the key table.
    pub fn default_value(&self) -> Value {
        match self.default {
            None => Value::Null,
            Some(text) => self
                .parse(text)
                .unwrap_or_else(|error| panic!("default of {}: {error}", self.name)),
        }
    }

    /// Parses a value as Kafka does, ignoring surrounding whitespace, and checks the key's rule.
    pub fn parse(&self, raw: &str) -> Result<Value, ValueError> {
        let text = raw.trim();
        let value = parse_type(self.key_type, text)?;
        self.check_rule(text, &value)?;
        Ok(value)
    }

    fn check_rule(&self, text: &str, value: &Value) -> Result<(), ValueError> {
        match self.rule {
            Rule::Any => Ok(()),
            Rule::Between(min, max) => within(value.integer(), min, max),
            Rule::BetweenDoubles(min, max) => within(value.double(), min, max),
            Rule::OneOf(words) => one_of(text, words),
            Rule::OneOfInAnyCase(words) => one_of(&text.to_ascii_lowercase(), words),
            Rule::EachOf(words) => value.list().iter().try_for_each(|item| one_of(item, words)),
            Rule::NotEmpty if text.is_empty() => Err(ValueError::Empty),
            Rule::NotEmpty => Ok(()),
            Rule::Grammar(check) => check(text).map_err(|expected| ValueError::Grammar {
                value: text.to_owned(),
                expected,
            }),
        }
    }
}

fn parse_type(key_type: KeyType, text: &str) -> Result<Value, ValueError> {
    let wrong = |_| ValueError::WrongType {
        value: text.to_owned(),
        expected: key_type.expected(),
    };
    match key_type {
        KeyType::Boolean if text.eq_ignore_ascii_case("true") => Ok(Value::Boolean(true)),
        KeyType::Boolean if text.eq_ignore_ascii_case("false") => Ok(Value::Boolean(false)),
        KeyType::Boolean => Err(wrong(())),
        KeyType::Int => text.parse().map(Value::Int).map_err(|_| wrong(())),
        KeyType::Short => text.parse().map(Value::Short).map_err(|_| wrong(())),
        KeyType::Long => text.parse().map(Value::Long).map_err(|_| wrong(())),
        KeyType::Double => match without_java_suffix(text).parse::<f64>() {
            Ok(number) if !number.is_nan() => Ok(Value::Double(number)),
            _ => Err(wrong(())),
        },
        KeyType::String | KeyType::Class | KeyType::Password => Ok(Value::Text(text.to_owned())),
        KeyType::List => Ok(Value::List(split_list(text))),
    }
}

/// Strips Java's float and double suffixes, as in `0.5f` and `0.5d`.
fn without_java_suffix(number: &str) -> &str {
    let digits = number.strip_suffix(['f', 'F', 'd', 'D']);
    let is_number = |digits: &&str| digits.ends_with(|c: char| c.is_ascii_digit() || c == '.');
    digits.filter(is_number).unwrap_or(number)
}

/// Splits a list as Kafka does: at commas, ignoring whitespace around the items. An empty string is
/// an empty list.
pub(super) fn split_list(text: &str) -> Vec<String> {
    let text = text.trim();
    if text.is_empty() {
        return Vec::new();
    }
    text.split(',').map(|item| item.trim().to_owned()).collect()
}

fn within<T: PartialOrd + std::fmt::Display>(value: T, min: T, max: T) -> Result<(), ValueError> {
    if value < min {
        return Err(ValueError::BelowMinimum {
            value: value.to_string(),
            min: min.to_string(),
        });
    }
    if value > max {
        return Err(ValueError::AboveMaximum {
            value: value.to_string(),
            max: max.to_string(),
        });
    }
    Ok(())
}

fn one_of(word: &str, allowed: &'static [&'static str]) -> Result<(), ValueError> {
    if allowed.contains(&word) {
        return Ok(());
    }
    Err(ValueError::NotAllowed {
        value: word.to_owned(),
        allowed,
    })
}

/// Typed accessors for the setters in the key tables. They panic on a type mismatch, which is a bug
/// in the table. Building any configuration runs every setter.
impl Value {
    pub fn is_null(&self) -> bool {
        *self == Value::Null
    }

    pub(super) fn boolean(&self) -> bool {
        match self {
            Value::Boolean(value) => *value,
            other => panic!("expected a boolean, found {other:?}"),
        }
    }

    /// Returns a value of any integer type as `i64`.
    pub(super) fn integer(&self) -> i64 {
        match self {
            Value::Int(value) => i64::from(*value),
            Value::Short(value) => i64::from(*value),
            Value::Long(value) => *value,
            other => panic!("expected an integer, found {other:?}"),
        }
    }

    pub(super) fn i32(&self) -> i32 {
        i32::try_from(self.integer()).expect("the key's type is int or short")
    }

    /// Returns the value as `u32`. The key's rule must have a minimum of at least zero.
    pub(super) fn u32(&self) -> u32 {
        u32::try_from(self.integer()).expect("the key's rule keeps it within u32")
    }

    pub(super) fn usize(&self) -> usize {
        usize::try_from(self.integer()).expect("the key's rule has a minimum of zero")
    }

    pub(super) fn double(&self) -> f64 {
        match self {
            Value::Double(value) => *value,
            other => panic!("expected a double, found {other:?}"),
        }
    }

    pub(super) fn text(&self) -> &str {
        match self {
            Value::Text(value) => value,
            other => panic!("expected a string, found {other:?}"),
        }
    }

    pub(super) fn text_or_none(&self) -> Option<String> {
        match self {
            Value::Null => None,
            other => Some(other.text().to_owned()),
        }
    }

    pub(super) fn list(&self) -> &[String] {
        match self {
            Value::List(items) => items,
            other => panic!("expected a list, found {other:?}"),
        }
    }
}
