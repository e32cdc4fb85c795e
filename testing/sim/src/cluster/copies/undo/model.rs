//! The oracle of an undo. Each write names its operation in a header, so the log tells what a
//! replay of only the good operations gives.

use std::collections::BTreeSet;

use ottla_client::cluster::Cluster;
use ottla_client::error::Outcome;
use ottla_client::state::Remote;
use ottla_protocol::record::Record;
use ottla_state::At;
use ottla_state::topic::ResolvedCut;
use serde_json::{Value, json};

use crate::cluster::copies::shared::Shared;

pub(super) const TOPIC: &str = "accounts";
pub(super) const PARTITIONS: i32 = 3;
pub(super) const JOB: &str = "job";
pub(super) const KEYS: u32 = 16;
/// The operation that deletes a key. Any other is the JSON pointer of the field that it sets.
pub(super) const DELETE: &str = "delete";

pub(super) fn key(number: u32) -> Vec<u8> {
    format!("account-{number}").into()
}

/// Parses a value. `null` stands for an absent key.
pub(super) fn parsed(value: Option<&[u8]>) -> Value {
    serde_json::from_slice(value.unwrap_or(b"null")).expect("every value is JSON")
}

/// Sets a field to `id`, in a new value if the key is absent. A good write also sets `last`.
pub(super) fn apply(value: &mut Value, operation: &str, id: u64, is_good: bool) {
    if operation == DELETE {
        *value = Value::Null;
        return;
    }
    if value.is_null() {
        *value = json!({"limit": id, "address": {"city": id}});
    }
    *operation
        .split('/')
        .skip(1)
        .fold(&mut *value, |outer, name| &mut outer[name]) = json!(id);
    if is_good {
        value["last"] = json!(id);
    }
}

pub(super) fn histories(cluster: &mut Cluster) -> Outcome<Vec<Vec<Record>>> {
    let brokers = &mut Remote::new(cluster);
    let cut = ResolvedCut::at(brokers, TOPIC, &At::Latest)?;
    let mut histories = vec![Vec::new(); KEYS as usize];
    for (number, records) in (0..).zip(&mut histories) {
        let mut entries = cut.history(brokers, &[&key(number)])?.into_entries();
        while let Some(entry) = entries.next(brokers)? {
            records.push(entry.record);
        }
    }
    Ok(histories)
}

/// The records of the undo whose period begins at `partial_from` may still have faulty values.
pub(super) fn check(
    histories: &[Vec<Record>],
    conflicts: &BTreeSet<Vec<u8>>,
    partial_from: &str,
    shared: &Shared,
) -> Result<(), String> {
    for (number, records) in (0..).zip(histories) {
        let outcome = check_key(records, conflicts.contains(&key(number)), partial_from);
        shared.count(
            outcome.map_err(|why| format!("key {number}: {why}: {records:?}"))?,
            1,
        );
    }
    Ok(())
}

/// Returns the kind of the key's history.
fn check_key(
    records: &[Record],
    is_listed: bool,
    partial_from: &str,
) -> Result<&'static str, String> {
    let mut actual = Value::Null;
    let mut expected = Value::Null;
    let mut is_conflict = false;
    let mut is_stale = false;
    for record in records {
        let mut before = std::mem::replace(&mut actual, parsed(record.value.as_deref()));
        let texts = record
            .headers
            .iter()
            .filter_map(|it| str::from_utf8(it.1.as_deref()?).ok());
        match Vec::from_iter(texts)[..] {
            [JOB, ..] => {}
            [.., from] if from == partial_from => {}
            [_, operation, id] => {
                let id = id.parse().expect("an id is a number");
                is_conflict |= before.pointer(operation) != expected.pointer(operation);
                is_conflict &= operation != DELETE;
                apply(&mut expected, operation, id, true);
                apply(&mut before, operation, id, true);
                // The writer read the key before the undo was committed, and wrote it afterwards.
                is_stale |= before != actual;
            }
            // The record of an undo has two headers more, or only its own.
            _ if !is_stale && actual != expected => {
                return Err(format!("the undo wrote {actual} instead of {expected}"));
            }
            _ => {}
        }
    }
    if is_stale && (is_listed || actual == expected) {
        Ok("keys that a stale writer wrote")
    } else if actual != expected {
        Err(format!(
            "it is {actual}, but a replay without the job gives {expected}"
        ))
    } else if is_listed != is_conflict {
        Err(format!("a conflict is listed: {is_listed}"))
    } else if is_conflict {
        Ok("keys with conflicts")
    } else {
        Ok("keys without conflicts")
    }
}
