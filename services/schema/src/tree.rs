//! A JSON tree that preserves the order of keys and the exact text of numbers, so a stored schema
//! reads as its author wrote it and a thirty-digit decimal loses no digits. `serde_json::Value`
//! does neither. serde_json validates the text first, so the parser here only walks JSON that is
//! known to be valid.

use std::collections::HashMap;
use std::fmt::{self, Write};

use serde::de::IgnoredAny;

use crate::Invalid;

/// serde_json's depth limit, so that a tree's text can also be parsed as a `Value`.
const MAX_DEPTH: usize = 127;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Tree {
    Null,
    Bool(bool),
    Number(String),
    String(String),
    Array(Vec<Tree>),
    /// A duplicate key keeps its first position and its last value, as in Jackson.
    Object(Vec<(String, Tree)>),
}

impl Tree {
    pub(crate) fn parse(text: &str) -> Result<Tree, Invalid> {
        Tree::parse_within(text, MAX_DEPTH)
    }

    /// Parses JSON. `max_depth` limits the nesting of arrays and objects.
    pub(crate) fn parse_within(text: &str, max_depth: usize) -> Result<Tree, Invalid> {
        let rest = text.trim_start_matches('\u{feff}');
        serde_json::from_str::<IgnoredAny>(rest).map_err(|e| Invalid(format!("not JSON: {e}")))?;
        Walk { rest, max_depth }.value(0)
    }

    /// Looks up a key by linear search. Build an index before looking up many keys in one object.
    pub(crate) fn get(&self, key: &str) -> Option<&Tree> {
        self.as_object()?
            .iter()
            .find(|(name, _)| name == key)
            .map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Tree> {
        let found = self.entries_mut().iter_mut().find(|(name, _)| name == key);
        found.map(|(_, value)| value)
    }

    /// Returns the entries of an object, or an empty slice for any other value.
    pub(crate) fn entries_mut(&mut self) -> &mut [(String, Tree)] {
        match self {
            Tree::Object(entries) => entries,
            _ => &mut [],
        }
    }

    /// Returns the items of an array, or an empty slice for any other value.
    pub(crate) fn items_mut(&mut self) -> &mut [Tree] {
        match self {
            Tree::Array(items) => items,
            _ => &mut [],
        }
    }

    /// Returns a copy with every number reformatted by `spell`.
    pub(crate) fn with_numbers(&self, spell: fn(&str) -> String) -> Tree {
        match self {
            Tree::Array(items) => {
                Tree::Array(items.iter().map(|item| item.with_numbers(spell)).collect())
            }
            Tree::Object(entries) => Tree::Object(
                entries
                    .iter()
                    .map(|(key, value)| (key.clone(), value.with_numbers(spell)))
                    .collect(),
            ),
            Tree::Number(text) => Tree::Number(spell(text)),
            other => other.clone(),
        }
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        match self {
            Tree::String(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn as_array(&self) -> Option<&[Tree]> {
        match self {
            Tree::Array(items) => Some(items),
            _ => None,
        }
    }

    pub(crate) fn as_object(&self) -> Option<&[(String, Tree)]> {
        match self {
            Tree::Object(entries) => Some(entries),
            _ => None,
        }
    }

    /// Returns a copy with the keys of every object sorted. Arrays keep their order.
    pub(crate) fn sorted(&self) -> Tree {
        match self {
            Tree::Array(items) => Tree::Array(items.iter().map(Tree::sorted).collect()),
            Tree::Object(entries) => {
                let mut entries: Vec<_> = entries
                    .iter()
                    .map(|(key, value)| (key.clone(), value.sorted()))
                    .collect();
                entries.sort_by(|a, b| a.0.cmp(&b.0));
                Tree::Object(entries)
            }
            other => other.clone(),
        }
    }
}

/// Prints the tree on one line, without spaces.
impl fmt::Display for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let comma = |index| if index == 0 { "" } else { "," };
        match self {
            Tree::Null => f.write_str("null"),
            Tree::Bool(value) => write!(f, "{value}"),
            Tree::Number(text) => f.write_str(text),
            Tree::String(text) => Quoted(text).fmt(f),
            Tree::Array(items) => {
                f.write_char('[')?;
                for (index, item) in items.iter().enumerate() {
                    write!(f, "{}{item}", comma(index))?;
                }
                f.write_char(']')
            }
            Tree::Object(entries) => {
                f.write_char('{')?;
                for (index, (key, value)) in entries.iter().enumerate() {
                    write!(f, "{}{}:{value}", comma(index), Quoted(key))?;
                }
                f.write_char('}')
            }
        }
    }
}

/// A JSON string as Jackson writes it, with uppercase hex digits in `\u001F`. Schemas are compared
/// as text with those that a Java registry stored.
pub(crate) struct Quoted<'a>(pub(crate) &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        let mut rest = self.0;
        while let Some(at) = rest
            .bytes()
            .position(|b| b < b' ' || b == b'"' || b == b'\\')
        {
            f.write_str(&rest[..at])?;
            match rest.as_bytes()[at] {
                b'"' => f.write_str("\\\""),
                b'\\' => f.write_str("\\\\"),
                b'\n' => f.write_str("\\n"),
                b'\r' => f.write_str("\\r"),
                b'\t' => f.write_str("\\t"),
                0x08 => f.write_str("\\b"),
                0x0c => f.write_str("\\f"),
                other => write!(f, "\\u{other:04X}"),
            }?;
            rest = &rest[at + 1..];
        }
        f.write_str(rest)?;
        f.write_char('"')
    }
}

struct Walk<'a> {
    rest: &'a str,
    max_depth: usize,
}

impl<'a> Walk<'a> {
    /// Skips whitespace and separators. Then consumes `mark` if it is next, and returns whether it
    /// was.
    fn passes(&mut self, mark: char) -> bool {
        self.rest = self
            .rest
            .trim_start_matches([' ', '\t', '\r', '\n', ',', ':']);
        self.rest
            .strip_prefix(mark)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn take(&mut self, length: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        taken
    }

    fn value(&mut self, depth: usize) -> Result<Tree, Invalid> {
        let array = self.passes('[');
        if !array && !self.passes('{') {
            return self.scalar();
        }
        if depth == self.max_depth {
            return Err(Invalid(format!(
                "the JSON is nested more than {depth} levels deep"
            )));
        }
        if array {
            let mut items = Vec::new();
            while !self.passes(']') {
                items.push(self.value(depth + 1)?);
            }
            return Ok(Tree::Array(items));
        }
        let mut entries: Vec<(String, Tree)> = Vec::new();
        let mut places = HashMap::new();
        while !self.passes('}') {
            let key = self.string()?;
            let value = self.value(depth + 1)?;
            let next = entries.len();
            match entries.get_mut(*places.entry(key.clone()).or_insert(next)) {
                Some(entry) => entry.1 = value,
                None => entries.push((key, value)),
            }
        }
        Ok(Tree::Object(entries))
    }

    fn scalar(&mut self) -> Result<Tree, Invalid> {
        if self.rest.starts_with('"') {
            return self.string().map(Tree::String);
        }
        let end = self.rest.find([' ', '\t', '\r', '\n', ',', ']', '}']);
        Ok(match self.take(end.unwrap_or(self.rest.len())) {
            "null" => Tree::Null,
            "true" => Tree::Bool(true),
            "false" => Tree::Bool(false),
            number => Tree::Number(number.to_owned()),
        })
    }

    fn string(&mut self) -> Result<String, Invalid> {
        let mut strings = serde_json::Deserializer::from_str(self.rest).into_iter::<String>();
        // The validation of the whole text does not check what `\u` escapes stand for.
        let Some(Ok(text)) = strings.next() else {
            return Err(Invalid(
                "not JSON: a string has half of a surrogate pair".to_owned(),
            ));
        };
        self.take(strings.byte_offset());
        Ok(text)
    }
}
