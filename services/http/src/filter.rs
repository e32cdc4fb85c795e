//! The `filter` of a scan: terms separated by spaces, all of which a record must satisfy.
//!
//! A term is a text to search for, or a comparison such as `customer.name~ann` or `amount>=100`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use ottla_client::record::Record;
use serde_json::value::RawValue;

use crate::problem::{Answer, Problem};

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

#[derive(Debug, PartialEq)]
enum Place {
    Anywhere,
    /// The path of a field in the key, or none for the whole key.
    Key(Vec<String>),
    Value(Vec<String>),
    Header(String),
}

#[derive(Debug, PartialEq)]
struct Term {
    place: Place,
    operator: Operator,
    operand: String,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Filter {
    terms: Vec<Term>,
    matches_case: bool,
}

impl Filter {
    pub(crate) fn parse(text: &str, matches_case: bool) -> Answer<Filter> {
        let mut filter = Filter {
            terms: Vec::new(),
            matches_case,
        };
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            if filter.terms.len() == TERMS_MAX {
                return Err(Problem::usage(format!(
                    "a filter may have up to {TERMS_MAX} terms"
                )));
            }
            let mut term = term(&mut rest).map_err(|why| {
                let hint = "write terms such as status=paid amount>100 key~ab header.source=web \"any text\"";
                let problem = Problem::usage(format!("the filter is invalid: {why}"));
                problem.with_status(axum::http::StatusCode::BAD_REQUEST, hint)
            })?;
            term.operand = filter.folded(&term.operand).into_owned();
            filter.terms.push(term);
            rest = rest.trim_start();
        }
        Ok(filter)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    pub(crate) fn passes(&self, record: &Record) -> bool {
        self.terms.iter().all(|term| {
            let is_met = |text: &str| term.is_met_by(&self.folded(text));
            self.any_text(record, &term.place, &is_met) != (term.operator == Operator::IsNot)
        })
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
    /// For `!=` this tests equality, and the caller negates the result for the whole record.
    fn is_met_by(&self, text: &str) -> bool {
        let operand = &*self.operand;
        let numeric = || match (text.parse::<i128>(), operand.parse::<i128>()) {
            (Ok(one), Ok(other)) => number(text)
                .and_then(|_| number(operand))
                .map(|_| one.cmp(&other)),
            _ => number(text)?.partial_cmp(&number(operand)?),
        };
        match self.operator {
            Operator::Contains => text.contains(operand),
            Operator::Is | Operator::IsNot => text == operand || numeric() == Some(Ordering::Equal),
            Operator::Orders(one, other) => {
                let ordering = match number(operand) {
                    Some(_) => numeric(),
                    None => (text != "null").then(|| text.cmp(operand)),
                };
                ordering.is_some_and(|ordering| [one, other].contains(&ordering))
            }
        }
    }
}

/// Parses a number as JSON writes it, so that `007` and `inf` stay text.
fn number(text: &str) -> Option<f64> {
    serde_json::from_str(text).ok()
}

/// Takes one term from the start of `rest`.
fn term(rest: &mut &str) -> Result<Term, String> {
    let first = word(rest, |letter| "!<>=~".contains(letter))?;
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
    let path = |text: &str| text.split('.').map(str::to_owned).collect();
    let place = match first.split_once('.') {
        None if first == "key" => Place::Key(Vec::new()),
        None if first == "value" => Place::Value(Vec::new()),
        Some(("key", fields)) => Place::Key(path(fields)),
        Some(("value", fields)) => Place::Value(path(fields)),
        Some(("header", name)) => Place::Header(name.to_owned()),
        _ => Place::Value(path(&first)),
    };
    Ok(Term {
        place,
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
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn order() -> Record {
        let value = r#"{"id": 9007199254740993, "Status": "Paid", "amount": 12.50, "note": null,
            "city": "K\u00f6ln", "day": "2026-03-01", "zip": "007",
            "items": [{"sku": "a b", "count": 2}, {"sku": "c", "count": 10}]}"#;
        Record {
            headers: vec![(b"trace.id".into(), Some(b"AB-1".into()))],
            ..Record::new(Some(b"Order-7".into()), Some(value.into()))
        }
    }

    #[test]
    fn terms_select_by_field_header_key_and_text() {
        let passes =
            |text: &str, matches_case| Filter::parse(text, matches_case).unwrap().passes(&order());
        for text in [
            "",
            "paid ab-1",
            "KÖLN",
            "status=paid",
            "value.status~AI",
            "amount=12.5",
            "amount>9 amount<=12.5",
            "id=9007199254740993",
            "items.count>=10",
            "items.sku=\"A B\"",
            "note=null",
            "missing!=1",
            "key=order-7",
            "header.trace.id~ab",
            "day>2026-02-28",
            "zip=007",
        ] {
            assert!(passes(text, false), "{text}");
        }
        for text in [
            "paid unpaid",
            "status=pai",
            "status!=paid",
            "amount>100",
            "id=9007199254740992",
            "items.count>10",
            "status>1",
            "note>a",
            "missing=null",
            "key~paid",
            "header.trace=ab-1",
            "\"status=paid\"",
            "zip=7",
        ] {
            assert!(!passes(text, false), "{text}");
        }
        assert!(
            passes("Status=Paid", true) && !passes("Status=paid", true) && !passes("paid", true)
        );
    }

    #[test]
    fn a_term_that_would_silently_match_nothing_is_refused() {
        for text in [
            "status = paid",
            "status=",
            "=paid",
            "status==paid",
            "\"open",
            &"a ".repeat(17),
        ] {
            assert!(Filter::parse(text, false).is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn any_quoted_text_is_found_in_its_field_and_nothing_panics(
            text in any::<String>(),
            noise in "[a-c.!<>=~\"\\\\ é]{0,12}",
        ) {
            let value = serde_json::json!({"field": text}).to_string();
            let record = Record::new(None, Some(value.into()));
            let quoted = serde_json::json!(text);
            for term in [format!("field={quoted}"), quoted.to_string()] {
                prop_assert!(Filter::parse(&term, true).unwrap().passes(&record), "{}", term);
            }
            let _either = Filter::parse(&noise, false).map(|filter| filter.passes(&record));
        }
    }
}
