//! The `filter` of a scan, and the `where` of a state: terms, all of which a record must satisfy.
//!
//! A term is a text to search for, or a comparison such as `customer.name~ann` or `amount>=100`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use ottla_client::record::Record;
use ottla_protocol::schema_id::Part;
use serde_json::value::RawValue;

use crate::number::Number;

const TERMS_MAX: usize = 16;
/// Limits the depth of a lookup, because each step parses its part of the JSON again.
const DEPTH_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operator {
    Is,
    IsNot,
    Contains,
    /// The orderings that satisfy it.
    Orders(Ordering, Ordering),
}

/// Longer operators come first.
const OPERATORS: [(&str, Operator); 7] = [
    ("!=", Operator::IsNot),
    ("<=", Operator::Orders(Ordering::Less, Ordering::Equal)),
    (">=", Operator::Orders(Ordering::Greater, Ordering::Equal)),
    ("<", Operator::Orders(Ordering::Less, Ordering::Less)),
    (">", Operator::Orders(Ordering::Greater, Ordering::Greater)),
    ("=", Operator::Is),
    ("~", Operator::Contains),
];

#[derive(Clone, Debug, PartialEq)]
enum Place {
    Anywhere,
    /// The path of a field in the key, or none for the whole key.
    Key(Vec<String>),
    Value(Vec<String>),
    Header(String),
}

#[derive(Clone, Debug, PartialEq)]
struct Term {
    place: Place,
    operator: Operator,
    operand: String,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filter {
    terms: Vec<Term>,
    matches_case: bool,
}

impl Filter {
    /// Parses terms that are separated by spaces.
    pub fn parse(text: &str, matches_case: bool) -> Result<Filter, String> {
        let mut filter = Filter {
            terms: Vec::new(),
            matches_case,
        };
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            if filter.terms.len() == TERMS_MAX {
                return Err(format!("a filter may have up to {TERMS_MAX} terms"));
            }
            let mut term = term(&mut rest)?;
            term.operand = filter.folded(&term.operand).into_owned();
            filter.terms.push(term);
            rest = rest.trim_start();
        }
        Ok(filter)
    }

    /// Parses comparisons that are given one by one, and may therefore contain spaces. Upper and
    /// lower case differ.
    pub fn of_conditions(texts: &[String]) -> Result<Filter, String> {
        if texts.len() > TERMS_MAX {
            return Err(format!("there may be up to {TERMS_MAX} conditions"));
        }
        let parse = |text: &String| condition(text).map_err(|why| format!("{text:?}: {why}"));
        Ok(Filter {
            terms: texts.iter().map(parse).collect::<Result<_, _>>()?,
            matches_case: !texts.is_empty(),
        })
    }

    /// Returns true if a term depends on this part of a record.
    pub(crate) fn reads(&self, part: Part) -> bool {
        self.terms.iter().any(|term| match term.place {
            Place::Anywhere => true,
            Place::Key(_) => part == Part::Key,
            Place::Value(_) => part == Part::Value,
            Place::Header(_) => false,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    pub fn passes(&self, record: &Record) -> bool {
        self.terms.iter().all(|term| {
            let is_met = |text: &str| term.is_met_by(&self.folded(text));
            self.any_text(record, &term.place, &is_met) != (term.operator == Operator::IsNot)
        })
    }

    /// Fails if a term compares a number in the record with a date or a time. They would be
    /// compared as text, because the unit of the number is unknown.
    pub(crate) fn check_times(&self, record: &Record) -> Result<(), String> {
        let is_number = |text: &str| Number::parse(text).is_some();
        for term in self.terms.iter().filter(|term| term.has_time()) {
            let field = match &term.place {
                Place::Value(path) if path.is_empty() => "value".to_owned(),
                Place::Key(path) | Place::Value(path) if !path.is_empty() => path.join("."),
                _ => continue,
            };
            if self.any_text(record, &term.place, &is_number) {
                return Err(format!(
                    "the field {field} is a number, but {:?} is a date or a time; write a number \
                     in the field's unit, such as 20513 (days since 1970) or 1772323200000 \
                     (milliseconds) for 2026-03-01",
                    term.operand
                ));
            }
        }
        Ok(())
    }

    fn folded<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.matches_case {
            text.into()
        } else {
            text.to_lowercase().into()
        }
    }

    /// Returns whether one of the texts at a place satisfies `is_met`.
    fn any_text(&self, record: &Record, place: &Place, is_met: &dyn Fn(&str) -> bool) -> bool {
        let in_bytes = |bytes: Option<&[u8]>| {
            bytes.is_some_and(|bytes| is_met(&String::from_utf8_lossy(bytes)))
        };
        let in_part = |text: Option<&[u8]>, path: &[String]| {
            let json = || serde_json::from_slice::<&RawValue>(text.unwrap_or(b"null")).ok();
            (path.is_empty() && in_bytes(text))
                || json().is_some_and(|json| self.any_field(json, path, 0, is_met))
        };
        let [key, value] = [record.shown_key().text(), record.shown_value().text()];
        let mut headers = record.headers.iter();
        match place {
            Place::Key(path) => in_part(key, path),
            Place::Value(path) => in_part(value, path),
            Place::Header(wanted) => headers.any(|(name, value)| {
                self.folded(&String::from_utf8_lossy(name)) == self.folded(wanted)
                    && in_bytes(value.as_deref().or(Some(b"null")))
            }),
            Place::Anywhere => {
                // JSON may write any letter as an escape, as Python does with all but ASCII.
                let in_escaped = |text: Option<&[u8]>| {
                    text.is_some_and(|text| text.contains(&b'\\') && any_string(text, is_met))
                };
                [key, value]
                    .into_iter()
                    .any(|text| in_bytes(text) || in_escaped(text))
                    || headers.any(|(_, value)| in_bytes(value.as_deref()))
            }
        }
    }

    /// Follows a path through objects, and through every item of an array.
    fn any_field(
        &self,
        json: &RawValue,
        path: &[String],
        depth: usize,
        is_met: &dyn Fn(&str) -> bool,
    ) -> bool {
        let text = json.get();
        let below = |json: &RawValue, path: &[String]| {
            depth < DEPTH_MAX && self.any_field(json, path, depth + 1, is_met)
        };
        let members =
            || serde_json::from_str::<BTreeMap<String, &RawValue>>(text).unwrap_or_default();
        match (text.as_bytes().first(), path) {
            (Some(b'['), _) => {
                let items: Vec<&RawValue> = serde_json::from_str(text).unwrap_or_default();
                items.into_iter().any(|item| below(item, path))
            }
            (Some(b'"'), []) => serde_json::from_str::<String>(text).is_ok_and(|it| is_met(&it)),
            (_, []) => is_met(text),
            (_, [wanted, rest @ ..]) => members().into_iter().any(|(name, value)| {
                self.folded(&name) == self.folded(wanted) && below(value, rest)
            }),
        }
    }
}

/// Returns whether one of the JSON strings in `text` satisfies `is_met`.
fn any_string(mut text: &[u8], is_met: &dyn Fn(&str) -> bool) -> bool {
    while let Some(quote) = text.iter().position(|byte| *byte == b'"') {
        let mut strings =
            serde_json::Deserializer::from_slice(&text[quote..]).into_iter::<String>();
        match strings.next() {
            Some(Ok(string)) if is_met(&string) => return true,
            Some(Ok(_)) => text = &text[quote + strings.byte_offset()..],
            _ => break,
        }
    }
    false
}

impl Term {
    /// Returns whether the term orders or equates its field with a month, a date or a time.
    fn has_time(&self) -> bool {
        let masked = |byte: u8| if byte.is_ascii_digit() { b'0' } else { byte };
        let form = Vec::from_iter(self.operand.bytes().take(11).map(masked));
        let wholes = ["0000-00", "0000-00-00", "00:00", "0:00"];
        let starts = ["0000-00-00T", "0000-00-00 ", "00:00:00", "0:00:00"];
        self.operator != Operator::Contains
            && (wholes.iter().any(|it| form == it.as_bytes())
                || starts.iter().any(|it| form.starts_with(it.as_bytes())))
    }

    /// For `!=` this tests equality, and the caller negates the result for the whole record.
    fn is_met_by(&self, text: &str) -> bool {
        let operand = &*self.operand;
        let numeric = || Some(Number::parse(text)?.compare(&Number::parse(operand)?));
        let instant = |text: &str| text.parse::<jiff::Timestamp>().ok();
        let by_time = || instant(operand).and_then(|operand| Some(instant(text)?.cmp(&operand)));
        match self.operator {
            Operator::Contains => text.contains(operand),
            Operator::Is | Operator::IsNot => {
                text == operand || numeric().or_else(by_time) == Some(Ordering::Equal)
            }
            Operator::Orders(one, other) => {
                let ordering = match Number::parse(operand) {
                    Some(_) => numeric(),
                    None => by_time().or_else(|| (text != "null").then(|| text.cmp(operand))),
                };
                ordering.is_some_and(|ordering| [one, other].contains(&ordering))
            }
        }
    }
}

/// Parses a text that is one comparison.
fn condition(text: &str) -> Result<Term, String> {
    let mut rest = text.trim();
    let field = word(&mut rest, is_sign)?;
    let split = |(sign, operator)| Some((operator, rest.trim_start().strip_prefix(sign)?.trim()));
    let found = OPERATORS.into_iter().find_map(split);
    let Some((operator, operand)) = found.filter(|(_, operand)| !operand.is_empty()) else {
        return Err("expected a field, one of = != < <= > >= ~, and a value".to_owned());
    };
    if field.split('.').any(str::is_empty) {
        return Err("the name of a field is missing".to_owned());
    }
    let unquoted = operand
        .strip_prefix('\'')
        .and_then(|operand| operand.strip_suffix('\''));
    let operand = match unquoted {
        Some(operand) => operand.to_owned(),
        None if operand.starts_with('"') => serde_json::from_str(operand)
            .map_err(|_| "a value in double quotes must be one JSON string")?,
        None if operand.starts_with(['=', '<', '>'])
            || (operand.contains(' ') && operand.contains(['=', '<', '>'])) =>
        {
            return Err(
                "a condition has one operator; put a value with = < or > in quotes".to_owned(),
            );
        }
        None => operand.to_owned(),
    };
    Ok(Term {
        place: place(&field),
        operator,
        operand,
    })
}

fn is_sign(letter: char) -> bool {
    "!<>=~".contains(letter)
}

fn place(field: &str) -> Place {
    let path = |text: &str| text.split('.').map(str::to_owned).collect();
    match field.split_once('.') {
        None if field == "key" => Place::Key(Vec::new()),
        None if field == "value" => Place::Value(Vec::new()),
        Some(("key", fields)) => Place::Key(path(fields)),
        Some(("value", fields)) => Place::Value(path(fields)),
        Some(("header", name)) => Place::Header(name.to_owned()),
        _ => Place::Value(path(field)),
    }
}

/// Takes one term from the start of `rest`.
fn term(rest: &mut &str) -> Result<Term, String> {
    let first = word(rest, is_sign)?;
    let Some((sign, operator)) = OPERATORS
        .into_iter()
        .find(|(sign, _)| rest.starts_with(sign))
    else {
        let operand = first + &word(rest, |_| false)?;
        return Ok(Term {
            place: Place::Anywhere,
            operator: Operator::Contains,
            operand,
        });
    };
    *rest = &rest[sign.len()..];
    if first.is_empty() || rest.is_empty() || rest.starts_with(char::is_whitespace) {
        return Err(format!(
            "{sign} needs a field before it and a value after it, without spaces"
        ));
    }
    if rest.starts_with('=') {
        return Err(format!("{sign}= is not an operator"));
    }
    Ok(Term {
        place: place(&first),
        operator,
        operand: word(rest, |_| false)?,
    })
}

/// Takes the text up to a space or a letter for which `ends` is true. Parts of it may be quoted
/// like JSON strings.
fn word(rest: &mut &str, ends: impl Fn(char) -> bool) -> Result<String, String> {
    let mut word = String::new();
    while let Some(letter) = rest
        .chars()
        .next()
        .filter(|letter| !letter.is_whitespace() && !ends(*letter))
    {
        let mut length = letter.len_utf8();
        if letter == '"' {
            let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
            let quoted = strings.next().and_then(Result::ok);
            word +=
                &quoted.ok_or("a quotation mark is not closed, or a backslash is not doubled")?;
            length = strings.byte_offset();
        } else {
            word.push(letter);
        }
        *rest = &rest[length..];
    }
    Ok(word)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
