//! Tests of the replay of one key. The simulator tests whole undos against a model.

use ottla_client::record::decoded::Decoded;
use ottla_client::value_codec::{Fields, ValueCodec};
use ottla_protocol::record::Record;
use ottla_protocol::types::Offset;
use ottla_state::topic::Entry;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

use super::replay::Replay;
use super::{Action, FieldPath, Side};
use crate::fields::child_path;
use crate::version::Version;

struct NoSchemas;

impl ValueCodec for NoSchemas {
    fn decoded(&mut self, _: &str, _: &Entry) -> Decoded {
        Decoded::default()
    }

    fn fields(&mut self, _: &str, _: &Entry) -> Fields {
        Fields::NoSchema
    }

    fn encode_like(&mut self, _: &str, _: &Entry, _: &str) -> Result<Vec<u8>, String> {
        Err("no value has a schema".to_owned())
    }
}

/// Undoes the values that begin with `!`. The values are separated by `|`, `-` is a tombstone, and
/// `'` stands for `"`. Returns the appended value, and the fields that are conflicts.
fn undo(history: &str, fields: &[&str], side: Side) -> (Option<String>, Vec<String>) {
    let fields = Vec::from_iter(fields.iter().map(|it| it.parse().expect("it is a path")));
    let mut replay = Replay::default();
    for written in history.split('|') {
        let value = written.trim_start_matches('!').replace('\'', "\"");
        let record = Record {
            offset: Offset(0),
            timestamp: 0,
            key: Some("key".into()),
            value: (value != "-").then(|| value.into()),
            headers: Vec::new(),
        };
        let entry = Entry {
            partition: 0,
            record,
        };
        let version = Version::of(entry, "t", &mut NoSchemas).expect("it needs no registry");
        replay.add(version, written.starts_with('!').then_some(&fields[..]));
    }
    let correction = replay.finish(side, "t", &mut NoSchemas);
    let value = correction.record.map(|record| {
        let value = record.expect("it needs no schema").value;
        String::from_utf8_lossy(value.as_deref().unwrap_or(b"-")).replace('"', "'")
    });
    let conflicts = correction
        .changes
        .into_iter()
        .filter(|it| it.action != Action::Undo);
    (value, conflicts.map(|it| it.field).collect())
}

#[test]
fn the_changed_fields_go_back_and_all_other_bytes_stay() {
    for (history, expected) in [
        (
            "{'a':5,'b':1}|!{'a':0,'b':1}|{ 'b': 2.50, 'a': 0 }",
            "{ 'b': 2.50, 'a': 5 }",
        ),
        (
            "{'o':{'a':5}}|!{'o':{'x':1}}|{'o':{'x':1,'b':2}}",
            "{'o':{'b':2,'a':5}}",
        ),
        (
            r"{'a':5,'s':'x'}|!{'a':1.0,'s':'\u00fc'}|{'a':1,'s':'ü'}",
            "{'a':5,'s':'x'}",
        ),
        (
            "{'a':9007199254740993}|!{'a':9007199254740992}",
            "{'a':9007199254740993}",
        ),
        ("{'a':null}|!{}|{'b':1}", "{'b':1,'a':null}"),
        ("{'a':1}|!-", "{'a':1}"),
        ("!{'a':1}", "-"),
        ("1.0|!1|!text|text", "1.0"),
    ] {
        assert_eq!(
            undo(history, &[], Side::Later),
            (Some(expected.into()), vec![])
        );
    }
}

#[test]
fn a_field_that_was_changed_again_is_a_conflict_until_it_is_corrected() {
    for (history, field, later, earlier) in [
        (
            "{'a':5,'b':5}|!{'a':0,'b':0}|{'a':7,'b':0}",
            ".a",
            Some("{'a':7,'b':5}"),
            "{'a':5,'b':5}",
        ),
        ("{'a':5}|!{'a':0}|{'a':7}|{'a':0}", ".a", None, "{'a':5}"),
        (
            "{'a':5}|!{'a':0}|{'a':7}|!{'a':0}",
            ".a",
            Some("{'a':7}"),
            "{'a':5}",
        ),
        (
            "{'a':5}|!{'a':0}|{'a':5}|{'a':0,'b':1}",
            ".a",
            None,
            "{'a':5,'b':1}",
        ),
        ("{'l':[5]}|!{'l':[0]}|{'l':[0,1]}", ".l", None, "{'l':[5]}"),
        ("!{'a':0}|{'a':0,'b':1}", "", None, "-"),
        ("!{'a':0}|{'a':0}", "", None, "-"),
        ("x|!y|z", "", None, "x"),
    ] {
        let conflicts = vec![field.to_owned()];
        assert_eq!(
            undo(history, &[], Side::Later),
            (later.map(String::from), conflicts.clone())
        );
        assert_eq!(
            undo(history, &[], Side::Earlier),
            (Some(earlier.into()), conflicts)
        );
    }
    for history in [
        "{'a':5}|!{'a':0}|{'a':5}|{'a':8}",
        "{'a':5}|!{'a':0}|-",
        "x|!y|-|y",
    ] {
        assert_eq!(
            undo(history, &[], Side::Earlier),
            (None, vec![]),
            "{history}"
        );
    }
}

#[test]
fn named_fields_narrow_what_is_undone() {
    let history = "{'a':5,'o':{'b':5,'c':5}}|!{'a':0,'o':{'b':0,'c':0}}";
    let only = |fields| undo(history, fields, Side::Later).0;
    assert_eq!(only(&["o.b"]).as_deref(), Some("{'a':0,'o':{'b':5,'c':0}}"));
    assert_eq!(only(&[".o"]).as_deref(), Some("{'a':0,'o':{'b':5,'c':5}}"));
    assert_eq!(only(&["x"]), None);
    assert_eq!(undo("{'a':5}|!-", &["a"], Side::Later).0, None);
}

fn any_json(rng: &mut StdRng, depth: u32) -> Value {
    match rng.random_range(0..8) {
        0 => Value::Null,
        1 => json!([rng.random_range(0..2)]),
        kind if kind > 1 + 3 * depth => {
            let mut field = |name| {
                rng.random_bool(0.8)
                    .then(|| (name, any_json(rng, depth + 1)))
            };
            Value::from_iter([field("a"), field("b")].into_iter().flatten())
        }
        _ => json!(rng.random_range(0..3)),
    }
}

#[test]
fn after_any_history_the_result_is_json_and_a_second_run_changes_nothing() {
    for seed in 0..20_000 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let writes = (0..rng.random_range(1..7)).map(|_| {
            let mark = if rng.random_bool(0.4) { "!" } else { "" };
            match rng.random_bool(0.1) {
                true => format!("{mark}-"),
                false => format!("{mark}{}", any_json(rng, 0)),
            }
        });
        let history = Vec::from_iter(writes).join("|");
        let fields = [&[][..], &["a"], &["a.b", "b"]][seed as usize % 3];
        for side in [Side::Later, Side::Earlier] {
            let (Some(value), _) = undo(&history, fields, side) else {
                continue;
            };
            let json = serde_json::from_str::<Value>(&value.replace('\'', "\""));
            assert!(value == "-" || json.is_ok(), "{history}: {value}");
            // A period that ends at the present has the first run among its writes.
            for mark in ["", "!"] {
                let again = format!("{history}|{mark}{value}");
                assert_eq!(
                    undo(&again, fields, side).0,
                    None,
                    "{again} {fields:?} {side:?}"
                );
            }
        }
    }
}

#[test]
fn every_path_that_a_plan_shows_is_read_back_and_no_text_panics() {
    let rng = &mut StdRng::seed_from_u64(1);
    let mut text = || {
        let letters = ['a', 'é', '.', '"', '[', '\\', ' ', '0'];
        String::from_iter((0..rng.random_range(0..6)).filter_map(|_| letters.choose(rng)))
    };
    for _ in 0..2_000 {
        let names = vec![text(), text()];
        let shown = child_path(&child_path("", &names[0]), &names[1]);
        assert_eq!(shown.parse(), Ok(FieldPath(names)));
        assert_ne!(text().parse(), Ok(FieldPath(Vec::new())));
    }
}
