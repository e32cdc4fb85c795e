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

use super::choice::UNDO_HEADER;
use super::replay::Replay;
use super::{Action, FieldPath, Side};
use crate::fields::child_path;
use crate::json::leaves;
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
/// `'` stands for `"`. An earlier undo has written those with `^`. Returns the appended value, and
/// the fields that are conflicts.
fn undo(history: &str, fields: &[&str], side: Side) -> (Option<String>, Vec<String>) {
    let fields = Vec::from_iter(fields.iter().map(|it| it.parse().expect("it is a path")));
    let mut replay = Replay::with_history(&fields);
    for written in history.split('|') {
        let value = written.trim_start_matches(['!', '^']).replace('\'', "\"");
        let record = Record {
            offset: Offset(0),
            timestamp: 0,
            key: Some("key".into()),
            value: (value != "-").then(|| value.into()),
            headers: Vec::from_iter(written.contains('^').then(|| (UNDO_HEADER.into(), None))),
        };
        let entry = Entry {
            partition: 0,
            record,
        };
        let version = Version::of(entry, "t", &mut NoSchemas).expect("it needs no registry");
        replay.add(version, written.starts_with('!'));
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

#[test]
fn the_earlier_side_of_a_conflict_changes_only_the_named_fields() {
    for (history, expected) in [
        (
            "{'o':{'a':1,'b':1}}|!{}|{'o':{'a':7}}",
            "{'o':{'a':7,'b':1}}",
        ),
        ("{}|!{'o':{'b':1}}|{'o':{'b':1,'c':9}}", "{'o':{'c':9}}"),
    ] {
        assert_eq!(
            undo(history, &["o.b"], Side::Earlier),
            (Some(expected.into()), vec![".o.b".into()])
        );
    }
}

#[test]
fn a_faulty_value_that_another_undo_has_restored_is_undone() {
    for (history, expected) in [
        ("{'a':1}|!{'a':2}|!{'a':3}|^{'a':2}", "{'a':1}"),
        (
            "{'a':1}|!{'a':2}|{'a':3}|{'a':3,'b':4}|^{'a':2,'b':4}",
            "{'a':1,'b':4}",
        ),
        ("{'a':1}|!{'a':2}|-|^{'a':2}", "{'a':1}"),
        (
            "{'a':1,'b':1}|{'a':1,'b':2}|!{'a':3,'b':2}|-|^{'a':3,'b':1}",
            "{'a':1,'b':1}",
        ),
        ("!{'a':1}|!{'a':2}|^{'a':1}", "-"),
        ("x|!-|y|^-", "x"),
    ] {
        assert_eq!(
            undo(history, &[], Side::Later),
            (Some(expected.into()), vec![]),
            "{history}"
        );
    }
}

#[test]
fn a_conflict_outlasts_the_records_of_undos() {
    for (history, earlier) in [
        ("!{'a':0}|{'a':0,'b':1}|!-|^{'a':0,'b':1}", "-"),
        (
            "{'a':5}|!{'a':0}|{'a':7}|{'a':0}|{'a':9}|^{'a':0}",
            "{'a':5}",
        ),
        ("!x|^-|x", "-"),
    ] {
        let (value, conflicts) = undo(history, &[], Side::Later);
        assert_eq!((value, conflicts.len()), (None, 1), "{history}");
        assert_eq!(
            undo(history, &[], Side::Earlier).0.as_deref(),
            Some(earlier)
        );
    }
}

/// The values of one key, each with its writer: a job's letter, `^` for an undo, or a space.
struct Log(Vec<(char, Value)>);

impl Log {
    /// Undoes a job's writes from an index on. Returns whether that has changed the key.
    fn undo(&mut self, job: char, from: usize) -> bool {
        let writes = self.0.iter().enumerate().skip(from - 1);
        let writes = writes.map(|(at, (writer, value))| match writer {
            '^' => format!("^{value}"),
            _ if *writer == job && at >= from => format!("!{value}"),
            _ => value.to_string(),
        });
        let (Some(value), _) = undo(&Vec::from_iter(writes).join("|"), &[], Side::Later) else {
            return false;
        };
        let value = serde_json::from_str(&value.replace('\'', "\"")).expect("it is JSON");
        self.0.push(('^', value));
        true
    }

    fn latest(&self) -> &Value {
        &self.0[self.0.len() - 1].1
    }
}

#[test]
fn undos_of_two_jobs_in_any_order_and_in_parts_end_in_a_replay_without_them() {
    for seed in 0..3_000 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut expected = json!({"a": 0, "o": {"b": 0, "c": 0}});
        let mut log = Log(vec![(' ', expected.clone())]);
        for id in 1..12 {
            let writer = ['x', 'y', ' '][rng.random_range(0..3)];
            if writer != ' ' && rng.random_bool(0.3) {
                log.undo(writer, rng.random_range(1..=log.0.len()));
                continue;
            }
            let field = ["/a", "/o/b", "/o/c"][rng.random_range(0..3)];
            let set = |value: &mut Value| *value.pointer_mut(field).expect("it exists") = json!(id);
            let mut value = log.latest().clone();
            set(&mut value);
            log.0.push((writer, value));
            if writer == ' ' {
                set(&mut expected);
            }
        }
        // The undo of one job can resolve a conflict of the other.
        assert!(
            (0..12).any(|_| [log.undo('x', 1), log.undo('y', 1)] == [false; 2]),
            "seed {seed}"
        );
        assert_eq!(*log.latest(), expected, "seed {seed}");
    }
}

fn leaves_of_a_a(value: &str) -> Vec<(String, Vec<u8>)> {
    let value = value.replace('\'', "\"");
    let all = leaves(Some(value.as_bytes())).into_iter();
    all.filter(|it| it.0.starts_with(".a.a"))
        .map(|(path, leaf)| (path, leaf.to_vec()))
        .collect()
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
            let mark = ["!", "!", "", "", "^"][rng.random_range(0..5)];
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
            if fields == ["a.b", "b"] {
                let last = history.rsplit(['|', '!', '^']).next().unwrap_or_default();
                assert_eq!(
                    leaves_of_a_a(&value),
                    leaves_of_a_a(last),
                    "{history} {side:?}"
                );
            }
            // A period that ends at the present has the first run among its writes.
            for mark in ["^", "!^"] {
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
