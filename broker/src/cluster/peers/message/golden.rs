//! Compatibility tests for the JSON that released nodes send each other. Each line of `golden.txt`
//! has an `ottla.version` level and a message. Add a line for each new command or reply, and never
//! change an existing line.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::*;

fn lines() -> impl Iterator<Item = (Level, Value)> {
    include_str!("golden.txt").lines().map(|line| {
        let (level, json) = line.split_once(' ').unwrap();
        let level = Level(level.parse().unwrap());
        (level, serde_json::from_str(json).unwrap())
    })
}

/// Whether `new` contains everything in `old`. It may have additional fields, which old nodes
/// ignore.
fn extends(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => old
            .iter()
            .all(|(key, old)| new.get(key).is_some_and(|new| extends(new, old))),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
        }
        _ => new == old,
    }
}

/// Returns an enum's variant names, taken from serde's error message for an unknown variant.
fn variants<T: DeserializeOwned + std::fmt::Debug>() -> BTreeSet<String> {
    let error = serde_json::from_str::<T>("\"?\"").unwrap_err().to_string();
    let quoted = error.split('`').skip(3).step_by(2);
    quoted.map(str::to_owned).collect()
}

#[test]
fn released_messages_are_read_and_written_as_before_and_keep_their_levels() {
    for (level, json) in lines() {
        let word: Result<PeerMessage, _> = serde_json::from_value(json.clone());
        let word = word.unwrap_or_else(|error| panic!("{error}: {json}"));
        let written = serde_json::to_value(&word).unwrap();
        assert!(extends(&written, &json), "{written}\nwas\n{json}");
        if let PeerMessage::Command { command, .. } = word {
            assert_eq!(command.level(), level, "{json}");
        }
    }
}

#[test]
fn every_command_and_every_reply_has_a_line() {
    let listed = |pointer: &str| {
        let values = lines().filter_map(|(_, json)| json.pointer(pointer).cloned());
        let name = |value: Value| match value {
            Value::String(name) => name,
            other => other.as_object().unwrap().keys().next().unwrap().clone(),
        };
        values.map(name).collect::<BTreeSet<_>>()
    };
    assert_eq!(listed("/Command/command"), variants::<Command>());
    assert_eq!(listed("/Answer/reply"), variants::<CommandReply>());
}

#[test]
fn a_node_that_announces_no_version_is_refused_once_a_level_is_finalised() {
    let (_, json) = lines().next().unwrap();
    let greeting: Greeting = serde_json::from_value(json["Greeting"].clone()).unwrap();
    assert_eq!(greeting.check_level(Level::BASE), Ok(()));
    let refusal = greeting.check_level(Level::HISTORY).unwrap_err();
    assert!(refusal.contains("node 2 has release 0.2.0"), "{refusal}");
}

#[test]
fn a_refusal_names_release_0_3_0_although_it_announces_0_1_0() {
    let (_, json) = lines().nth(1).unwrap();
    let greeting: Greeting = serde_json::from_value(json["Greeting"].clone()).unwrap();
    let refusal = greeting.check_level(Level(2)).unwrap_err();
    assert!(refusal.contains("node 2 has release 0.3.0"), "{refusal}");
}
