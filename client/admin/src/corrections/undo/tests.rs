//! Tests of the replay of one key. The simulator tests whole undos against a model.

mod meanings;

use ottla_client::record::decoded::Decoded;
use ottla_client::value_codec::{Fields, ValueCodec};
use ottla_protocol::record::Record;
use ottla_protocol::types::Offset;
use ottla_state::topic::Entry;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::history::{self, Role, UNDONE_HEADER, Write};
use super::{Action, FieldPath, Rules, Side, change_event};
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
/// `'` stands for `"`. An earlier undo of the same fields has written those that end with `^`, and
/// with the indexes of the values that it has undone. Returns the appended value, and the fields
/// that are conflicts.
fn undo(history: &str, fields: &[&str], side: Side) -> (Option<String>, Vec<String>) {
    undo_with(history, fields, side, &Rules::default())
}

/// Like [`undo`]. The earlier undos had the same sums, unless their indexes end with `,?`.
fn undo_with(
    history: &str,
    fields: &[&str],
    side: Side,
    rules: &Rules,
) -> (Option<String>, Vec<String>) {
    let fields: Vec<FieldPath> = fields
        .iter()
        .map(|it| it.parse().expect("it is a path"))
        .collect();
    let header = |indexes: &str, crc: u32| {
        let records = indexes
            .split(',')
            .filter_map(|it| Some((0, it.parse::<i64>().ok()?)));
        let records = Vec::from_iter(records);
        let sums = &rules.sums[..if indexes.ends_with('?') {
            0
        } else {
            rules.sums.len()
        }];
        let undone = json!({"records": records, "fields": fields, "sums": sums, "crc": crc});
        (UNDONE_HEADER.into(), Some(undone.to_string().into()))
    };
    let write = |(offset, written): (i64, &str)| {
        let mut parts = written.trim_start_matches('!').split('^');
        let value = parts.next().unwrap_or_default().replace('\'', "\"");
        let mut record = Record {
            offset: Offset(offset),
            timestamp: 0,
            key: Some("key".into()),
            value: (value != "-").then(|| value.into()),
            headers: Vec::new(),
        };
        let crc = history::checksum(&record.key, &record.value, &[]);
        record.headers.extend(parts.map(|it| header(it, crc)));
        let entry = Entry {
            partition: 0,
            record,
        };
        let mut version = Version::of(entry, "t", &mut NoSchemas).expect("it needs no registry");
        change_event::unwrap(&mut version);
        Write {
            version: version.into(),
            role: if written.starts_with('!') {
                Role::Chosen
            } else {
                Role::Other
            },
        }
    };
    let writes = Vec::from_iter((0..).zip(history.split('|')).map(write));
    let replay = history::replay(&writes, &fields, &rules.sums, |_, _| {});
    let correction = replay.finish(side, &fields, rules, "t", &mut NoSchemas);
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
fn a_narrower_undo_does_not_make_an_earlier_fault_a_good_value() {
    let faults = "{'a':0,'b':0}|!{'a':1,'b':1}|!{'a':3,'b':1}";
    let history = format!("{faults}|{{'a':3,'b':0}}^1|{{'a':1,'b':0}}^2");
    let corrected = Some("{'a':0,'b':0}".to_owned());
    assert_eq!(undo(&history, &[], Side::Later), (corrected, vec![]));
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
        ("{'a':1}|!{'a':2}|!{'a':3}|{'a':2}^2", "{'a':1}"),
        (
            "{'a':1}|!{'a':2}|{'a':3}|{'a':3,'b':4}|{'a':2,'b':4}^2",
            "{'a':1,'b':4}",
        ),
        ("{'a':1}|!{'a':2}|-|{'a':2}^2", "{'a':1}"),
        (
            "{'a':1,'b':1}|{'a':1,'b':2}|!{'a':3,'b':2}|-|{'a':3,'b':1}^1,3",
            "{'a':1,'b':1}",
        ),
        ("!{'a':1}|!{'a':2}|{'a':1}^1", "-"),
        ("x|!-|y|-^2", "x"),
        ("0|1|!2|1|2^1,3", "0"),
        // The conflict in `b` belongs to the other undo.
        (
            "{'a':1,'b':1}|!{'a':2,'b':1}|{'a':3,'b':3}|{'a':3,'b':4}|{'a':2,'b':4}^2",
            "{'a':1,'b':4}",
        ),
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
        ("!{'a':0}|{'a':0,'b':1}|!-|{'a':0,'b':1}^0,2", "-"),
        (
            "{'a':5}|!{'a':0}|{'a':7}|{'a':0}|{'a':9}|{'a':0}^4",
            "{'a':5}",
        ),
        ("!x|-^0|x", "-"),
        ("1|!2|!3|2^2|1^1,2|2", "1"),
    ] {
        let (value, conflicts) = undo(history, &[], Side::Later);
        assert_eq!((value, conflicts.len()), (None, 1), "{history}");
        assert_eq!(
            undo(history, &[], Side::Earlier).0.as_deref(),
            Some(earlier)
        );
    }
}

/// Returns the indexes of the chosen values.
fn chosen_in(history: &str) -> String {
    let chosen = history
        .split('|')
        .enumerate()
        .filter(|it| it.1.starts_with('!'));
    Vec::from_iter(chosen.map(|it| it.0.to_string())).join(",")
}

struct Log {
    /// The values of one key, each with a job's letter or a space.
    writes: Vec<(char, String)>,
    latest: Value,
    /// Whether an undo has listed a conflict.
    has_conflict: bool,
}

impl Log {
    /// Undoes a job's writes from an index on. Returns whether that has changed the key.
    fn undo(&mut self, job: char, from: usize) -> bool {
        let writes = self.writes.iter().enumerate().map(|(at, (writer, value))| {
            let mark = if *writer == job && at >= from {
                "!"
            } else {
                ""
            };
            format!("{mark}{value}")
        });
        let history = Vec::from_iter(writes).join("|");
        let (value, conflicts) = undo(&history, &[], Side::Later);
        self.has_conflict |= !conflicts.is_empty();
        let Some(value) = value else {
            return false;
        };
        self.latest = serde_json::from_str(&value.replace('\'', "\"")).expect("it is JSON");
        self.writes
            .push((' ', format!("{value}^{}", chosen_in(&history))));
        true
    }
}

#[test]
fn undos_of_two_jobs_in_any_order_and_in_parts_end_in_a_replay_without_them() {
    for seed in 0..1_500 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut expected = json!({"a": 0, "o": {"b": 0, "c": 0}});
        let mut log = Log {
            writes: vec![(' ', expected.to_string())],
            latest: expected.clone(),
            has_conflict: false,
        };
        for _ in 0..10 {
            let writer = ['x', 'y', ' '][rng.random_range(0..3)];
            if writer != ' ' && rng.random_bool(0.3) {
                log.undo(writer, rng.random_range(1..=log.writes.len()));
                continue;
            }
            // Values repeat, as those of a status do.
            let path = ["/a", "/o/b", "/o/c"][rng.random_range(0..3)];
            let field = log.latest.pointer_mut(path).expect("it exists");
            *field = json!((field.as_u64().expect("it is a number") + rng.random_range(1..3)) % 3);
            if writer == ' ' {
                *expected.pointer_mut(path).expect("it exists") = field.clone();
            }
            log.writes.push((writer, log.latest.to_string()));
        }
        // An undo that writes nothing leaves no record, so the other one cannot know of it.
        log.has_conflict = false;
        let changes = ['x', 'y', 'x', 'y', 'x'].map(|job| log.undo(job, 1));
        assert!(
            !(changes[0] && changes[2]) && changes[3..] == [false; 2],
            "seed {seed}"
        );
        let is_reported = log.has_conflict && changes[..2] == [false; 2];
        assert!(
            log.latest == expected || is_reported,
            "seed {seed}: {:?}",
            log.writes
        );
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
            let mark = if rng.random_bool(0.4) { "!" } else { "" };
            let undone = rng
                .random_bool(0.2)
                .then(|| format!("^{}", rng.random_range(0..4)));
            let undone = undone.unwrap_or_default();
            match rng.random_bool(0.1) {
                true => format!("{mark}-{undone}"),
                false => format!("{mark}{}{undone}", any_json(rng, 0)),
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
                let last = history.rsplit(['|', '!']).next().unwrap_or_default();
                let last = last.split('^').next().unwrap_or_default();
                assert_eq!(
                    leaves_of_a_a(&value),
                    leaves_of_a_a(last),
                    "{history} {side:?}"
                );
            }
            // A period that ends at the present has the first run among its writes.
            let mut since = history.split('|').skip_while(|it| !it.starts_with('!'));
            // Such a period has no correction that is not chosen.
            let is_to_present = since.all(|it| it.starts_with('!'))
                && history
                    .split('!')
                    .next()
                    .is_some_and(|it| !it.contains('^'));
            for mark in std::iter::once("").chain(is_to_present.then_some("!")) {
                let again = format!("{history}|{mark}{value}^{}", chosen_in(&history));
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
