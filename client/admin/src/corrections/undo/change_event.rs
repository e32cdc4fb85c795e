//! Debezium's change events. An undo replays only their rows, and writes its result as a new event.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use memchr::memmem;

use super::replay::Value;
use crate::json::{Edited, Json, Object};
use crate::version::Version;

pub(super) const WARNING: &str = "the values are Debezium's change events. A correction reaches the \
    topic's consumers, but the database is still wrong, and its next change of a row brings the \
    faulty values back";

/// The fields of an event, and Connect's object around them if its JSON has a schema.
struct Event<'a> {
    fields: Object<'a>,
    outer: Option<Object<'a>>,
}

impl<'a> Event<'a> {
    fn parse(json: Json<'a>) -> Option<Event<'a>> {
        let top = Object::parse(json, 0)?;
        Some(match Object::parse(top.get("payload"), 1) {
            Some(fields) if top.get("op").is_none() => Event {
                fields,
                outer: Some(top),
            },
            _ => Event {
                fields: top,
                outer: None,
            },
        })
    }

    fn row(&self) -> Json<'a> {
        self.fields.get("after").filter(|row| *row != b"null")
    }
}

/// Reduces a change event to its row, which keeps its path. The row of a deletion is absent.
pub(super) fn unwrap(version: &mut Version) {
    let json = version.json.as_deref();
    let json = json.filter(|json| memmem::find(json, b"\"connector\"").is_some());
    let Some(event) = Event::parse(json) else {
        return;
    };
    let source = Object::parse(event.fields.get("source"), 1);
    if source.and_then(|it| it.get("connector")).is_none() {
        return;
    }
    let [open, close]: [&[u8]; 2] = match event.outer {
        Some(_) => [br#"{"payload":{"after":"#, b"}}"],
        None => [br#"{"after":"#, b"}"],
    };
    let row = match (event.fields.get("op"), event.row()) {
        (Some(b"\"d\""), _) => None,
        (Some(b"\"c\"" | b"\"u\"" | b"\"r\""), Some(row)) => {
            Some(Bytes::from([open, row, close].concat()))
        }
        _ => return,
    };
    version.event = std::mem::replace(&mut version.json, row);
}

/// Returns the event that changes a row from `now` to `target`, or `None` if `target` is no row. It
/// has the source position of the key's `last` event, because the database has no position for it.
pub(super) fn between(last: &[u8], [now, target]: [&Value; 2], now_ms: i64) -> Option<Vec<u8>> {
    fn row(value: &Value) -> Json<'_> {
        Event::parse(value.as_deref())?.row()
    }
    let Event { fields, outer } = Event::parse(Some(last))?;
    let operation: &[u8] = match (row(now), row(target)) {
        _ if target.is_none() => b"\"d\"",
        (_, None) => return None,
        (None, _) => b"\"c\"",
        _ => b"\"u\"",
    };
    fn set(json: &[u8]) -> Edited<'_> {
        Some(Cow::Borrowed(json))
    }
    let time = |factor: i128| Some(Cow::Owned((i128::from(now_ms) * factor).to_string().into()));
    let source = Object::parse(fields.get("source"), 1)?;
    let is_snapshot = source
        .get("snapshot")
        .is_some_and(|it| it.starts_with(b"\""));
    let snapshot = is_snapshot.then(|| ("snapshot", set(b"\"false\"")));
    let mut edits = BTreeMap::from([
        ("source", Some(source.edited(BTreeMap::from_iter(snapshot)))),
        ("ts_ms", time(1)),
        ("ts_us", time(1_000)),
        ("ts_ns", time(1_000_000)),
        ("transaction", set(b"null")),
        ("updateDescription", set(b"null")),
    ]);
    edits.retain(|name, _| fields.get(name).is_some());
    edits.extend([
        ("op", set(operation)),
        ("before", set(row(now).unwrap_or(b"null"))),
        ("after", set(row(target).unwrap_or(b"null"))),
    ]);
    let event = fields.edited(edits);
    Some(match outer {
        Some(outer) => (outer.edited(BTreeMap::from([("payload", Some(event))]))).into_owned(),
        None => event.into_owned(),
    })
}
