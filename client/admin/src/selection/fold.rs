//! The kinds of folds, and the running result of one for one key.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::str::FromStr;

use bytes::Bytes;
use ottla_client::error::Error;
use ottla_protocol::record::Record;
use ottla_protocol::schema_id::Part;
use ottla_state::topic::Entry;
use serde_json::value::RawValue;

use super::merge::Document;
use super::values::{Decode, decoded, invalid};
use crate::number::{Number, Sum};

/// Limits the length of a path, because each step parses its part of the JSON again.
const DEPTH_MAX: usize = 16;
/// The approximate memory of an error.
const ERROR_BYTES: usize = 1_024;

/// How the events of a key are combined into one value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fold {
    Merge,
    Count,
    Sum(Field),
    Min(Field),
    Max(Field),
}

/// The path of a field in a value. An empty path means the whole value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field(Vec<String>);

impl FromStr for Fold {
    type Err = String;

    fn from_str(text: &str) -> Result<Fold, String> {
        match text.split_once(':') {
            None if text == "merge" => Ok(Fold::Merge),
            None if text == "count" => Ok(Fold::Count),
            Some(("sum", field)) => Field::parse(field).map(Fold::Sum),
            Some(("min", field)) => Field::parse(field).map(Fold::Min),
            Some(("max", field)) => Field::parse(field).map(Fold::Max),
            _ => Err("a fold is merge, count, sum:FIELD, min:FIELD or max:FIELD".to_owned()),
        }
    }
}

impl Field {
    fn parse(text: &str) -> Result<Field, String> {
        let mut names = text.split('.').peekable();
        names.next_if_eq(&"value");
        let names = Vec::from_iter(names.map(str::to_owned));
        if names.len() > DEPTH_MAX || names.iter().any(String::is_empty) {
            return Err(format!(
                "a field is a name, or up to {DEPTH_MAX} names with dots between them"
            ));
        }
        Ok(Field(names))
    }

    /// Returns the field's number with its text, or `None` if the field is missing or null.
    fn number_in(&self, mut json: &RawValue) -> Result<Option<(Number, String)>, String> {
        for (depth, name) in self.0.iter().enumerate() {
            let members: Option<BTreeMap<String, &RawValue>> = serde_json::from_str(json.get())
                .map_err(|_| format!("{} is not an object", named(&self.0[..depth])))?;
            match members.and_then(|mut members| members.remove(name)) {
                Some(member) => json = member,
                None => return Ok(None),
            }
        }
        let text = json.get();
        if text == "null" {
            return Ok(None);
        }
        // Protobuf's 64-bit integers, and often amounts of money, are written as strings.
        let bare = text.trim_matches('"');
        match Number::parse(bare) {
            Some(number) => Ok(Some((number, bare.to_owned()))),
            None => {
                let start = String::from_iter(text.chars().take(40));
                Err(format!("{} is not a number: {start}", named(&self.0)))
            }
        }
    }
}

fn named(path: &[String]) -> String {
    match path {
        [] => "the value".to_owned(),
        path => format!("the field {}", path.join(".")),
    }
}

/// The result of a fold over the events since a key's last tombstone.
#[derive(Default)]
pub(super) enum Total {
    #[default]
    Absent,
    /// There are events, but none has the field.
    Null,
    Count(u64),
    Merged(Document),
    Sum(Sum),
    Extreme(Number, String),
    /// An event cannot be folded. This is reported only if no tombstone follows.
    Failed(Box<Error>),
}

impl Total {
    pub(super) fn add(&mut self, fold: &Fold, event: &Entry, decode: &mut Decode) {
        let Some(bytes) = &event.record.value else {
            *self = Total::Absent;
            return;
        };
        *self = match (std::mem::take(self), fold) {
            (failed @ Total::Failed(_), _) => failed,
            (Total::Count(count), _) => Total::Count(count + 1),
            (_, Fold::Count) => Total::Count(1),
            (total, _) => decoded(event, &[Part::Value], decode)
                .and_then(|decoded| {
                    let text = decoded.value.as_ref().map(|json| json.text.as_bytes());
                    let json = serde_json::from_slice(text.unwrap_or(bytes));
                    total.with(fold, json.map_err(|why| format!("it is not JSON: {why}"))?)
                })
                .unwrap_or_else(|why| Total::Failed(Box::new(invalid(event, "folded", why)))),
        };
    }

    fn with(self, fold: &Fold, json: &RawValue) -> Result<Total, String> {
        let (Fold::Sum(field) | Fold::Min(field) | Fold::Max(field)) = fold else {
            let mut document = match self {
                Total::Merged(document) => document,
                _ => Document::default(),
            };
            return document.patch(json).map(|()| Total::Merged(document));
        };
        let Some((number, text)) = field.number_in(json)? else {
            return Ok(match self {
                Total::Absent => Total::Null,
                total => total,
            });
        };
        let better = match fold {
            Fold::Min(_) => Ordering::Less,
            _ => Ordering::Greater,
        };
        let add_to = |mut sum: Sum| match sum.add(&number) {
            Ok(()) => Ok(Total::Sum(sum)),
            Err(why) => Err(format!("{} {why}", named(&field.0))),
        };
        match (self, fold) {
            (Total::Sum(sum), _) => add_to(sum),
            (_, Fold::Sum(_)) => add_to(Sum::default()),
            (Total::Extreme(best, its_text), _) if number.compare(&best) != better => {
                Ok(Total::Extreme(best, its_text))
            }
            _ => Ok(Total::Extreme(number, text)),
        }
    }

    /// Returns the approximate memory that the total holds besides itself.
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Total::Absent | Total::Null | Total::Count(_) => 0,
            Total::Merged(document) => document.size_bytes,
            Total::Sum(sum) => sum.size_bytes(),
            Total::Extreme(_, text) => 2 * text.len(),
            Total::Failed(_) => ERROR_BYTES,
        }
    }

    /// Returns the key's last event with the total as its value, or `None` if the key is absent.
    pub(super) fn into_entry(self, last: &Entry) -> Result<Option<Entry>, Error> {
        let text = match self {
            Total::Absent => return Ok(None),
            Total::Failed(error) => return Err(*error),
            Total::Null => "null".to_owned(),
            Total::Count(count) => count.to_string(),
            Total::Merged(document) => document.text(),
            Total::Sum(sum) => sum.text(),
            Total::Extreme(_, text) => text,
        };
        let mut entry = without_value(last);
        entry.record.value = Some(text.into());
        Ok(Some(entry))
    }
}

/// Copies an event without its value. Of its headers, only the schema id of the key is kept,
/// because the others describe that one event. The copy shares no memory with the event.
pub(super) fn without_value(Entry { partition, record }: &Entry) -> Entry {
    let name = Bytes::from_static(Part::Key.header().as_bytes());
    let copy = |bytes: &Option<Bytes>| bytes.as_deref().map(Bytes::copy_from_slice);
    let header = record.headers.iter().rfind(|header| header.0 == name);
    Entry {
        partition: *partition,
        record: Record {
            offset: record.offset,
            timestamp: record.timestamp,
            key: copy(&record.key),
            value: None,
            headers: Vec::from_iter(header.map(|(_, id)| (name, copy(id)))),
        },
    }
}
