//! Tests of sums, versions, ignored fields and change events.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::{FieldPath, Rules, Side, chosen_in, undo, undo_with};

/// Builds rules from the names of their fields, which are separated by spaces.
fn rules(sums: &str, versions: &str, ignored: &str) -> Rules {
    let path = |name: &str| -> FieldPath { name.parse().expect("it is a path") };
    let [sums, versions, ignored] =
        [sums, versions, ignored].map(|names| names.split_whitespace().map(path).collect());
    Rules {
        sums,
        versions,
        ignored,
    }
}

fn corrected(history: &str, rules: &Rules) -> Option<String> {
    let (value, conflicts) = undo_with(history, &[], Side::Later, rules);
    assert_eq!(conflicts, [""; 0], "{history}");
    value
}

#[test]
fn a_sum_loses_exactly_what_the_chosen_writes_have_added() {
    for (history, expected) in [
        ("{'n':100}|!{'n':90}|{'n':110}", "{'n':120}"),
        // The good writes pass the earlier value, and return to the faulty one.
        ("{'n':100}|!{'n':90}|{'n':100}", "{'n':110}"),
        ("{'n':100}|!{'n':90}|{'n':95}|{'n':90}", "{'n':100}"),
        ("{'n':1}|!{'n':2}|{'n':12}|!{'n':13}", "{'n':11}"),
        ("{'n':0.10}|!{'n':0.30}|{'n':0.31}", "{'n':0.11}"),
        (
            "{'n':'9007199254740993'}|!{'n':'0'}|{'n':'2'}",
            "{'n':'9007199254740995'}",
        ),
        ("{}|!{'n':-10}|{'n':40}", "{'n':50}"),
        ("{'a':1}|!{'a':1,'n':-10}|{'a':2,'n':-10}", "{'a':2}"),
        (
            "{'o':{'n':5}}|!{'o':{'n':0}}|{'o':{'n':1}}",
            "{'o':{'n':6}}",
        ),
        ("100|!90|110", "120"),
    ] {
        let rules = rules("n o.n value", "", "");
        assert_eq!(corrected(history, &rules).as_deref(), Some(expected));
    }
    let history = "{'n':100}|!{'n':90}|{'n':'none'}";
    let outcome = undo_with(history, &[], Side::Later, &rules("n", "", ""));
    assert_eq!(outcome, (None, vec![".n".to_owned()]));
}

#[test]
fn undos_of_a_sum_between_other_writes_end_in_the_total_of_the_good_ones() {
    let rules = rules("n", "v", "");
    for seed in 0..1_000 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (mut value, mut expected) = (json!({"n": 0, "v": 0}), 0);
        let mut history = value.to_string();
        for step in 0..10 {
            let [n, v] = ["n", "v"].map(|name| value[name].as_i64().expect("it is a number"));
            if step == 9 || rng.random_bool(0.2) {
                if let Some(text) = corrected(&history, &rules) {
                    value = serde_json::from_str(&text.replace('\'', "\"")).expect("it is JSON");
                    assert_eq!(value["v"], v + 1, "{history}");
                    history += &format!("|{text}^{}", chosen_in(&history));
                }
                assert_eq!(value["n"], expected, "{history}");
                assert_eq!(corrected(&history, &rules), None, "{history}");
            } else {
                let (term, is_good) = (rng.random_range(-2..3), rng.random_bool(0.6));
                expected += if is_good { term } else { 0 };
                value = json!({"n": n + term, "v": v + 1});
                history += &format!("|{}{value}", if is_good { "" } else { "!" });
            }
        }
    }
}

#[test]
fn a_sum_whose_conflict_was_overwritten_gets_the_good_writes_back() {
    let history = "{'n':100}|!{'n':70}|{'n':75}|{'n':100}^1,?|{'n':101}";
    let value = corrected(history, &rules("n", "", ""));
    assert_eq!(value.as_deref(), Some("{'n':106}"));
}

#[test]
fn the_sum_of_a_stale_write_is_a_conflict_until_it_is_overwritten() {
    let rules = rules("n", "", "");
    let stale = "{'a':5,'n':100}|!{'a':0,'n':70}|{'a':5,'n':100}^1|{'a':0,'n':75}|{'a':0,'n':76}";
    let conflicts = vec![".a".to_owned(), ".n".to_owned()];
    assert_eq!(
        undo_with(stale, &[], Side::Later, &rules),
        (None, conflicts)
    );
    let (value, _) = undo_with(stale, &[], Side::Earlier, &rules);
    assert_eq!(value.as_deref(), Some("{'a':5,'n':106}"));
    let repaired = format!("{stale}|{{'a':5,'n':106}}^1|{{'a':5,'n':107}}");
    let again = undo_with(&repaired, &[], Side::Earlier, &rules);
    assert_eq!(again, (None, vec![]));
}

#[test]
fn a_version_is_raised_and_an_ignored_field_stays() {
    let rules = rules("", "v", "at");
    for (history, expected) in [
        (
            "{'a':5,'v':1,'at':'x'}|!{'a':0,'v':2,'at':'y'}|{'a':0,'v':3,'at':'z'}",
            Some("{'a':5,'v':4,'at':'z'}"),
        ),
        ("{'a':5,'v':7}|!{'a':0,'v':0}", Some("{'a':5,'v':8}")),
        ("{'a':5,'v':1}|!{'a':0,'v':2}|!-", Some("{'a':5,'v':3}")),
        ("{'a':5,'v':1,'at':1}|!{'a':5,'v':2,'at':2}", None),
    ] {
        assert_eq!(corrected(history, &rules).as_deref(), expected);
    }
}

#[test]
fn rules_that_contradict_each_other_are_refused() {
    let field = ["o.a".parse().expect("it is a path")];
    for (rules, cause) in [
        (
            rules("n", "n", ""),
            ".n cannot be a sum while .n is a version",
        ),
        (
            rules("o.n", "", "o"),
            ".o.n cannot be a sum while .o is ignored",
        ),
        (rules("", "", "o"), ".o.a cannot be undone"),
    ] {
        let error = rules.check(&field).expect_err("the rules are wrong");
        assert!(error.what.starts_with(cause), "{}", error.what);
    }
    assert!(rules("o.a", "o.ab", "a").check(&field).is_ok());
}

#[test]
fn a_change_event_is_corrected_as_a_row() {
    let event = |op: &str, after: Value, lsn: u32| {
        let source = json!({"connector": "postgresql", "snapshot": "true", "lsn": lsn});
        json!({"before": null, "after": after, "source": source, "op": op, "ts_ms": lsn})
    };
    let row = |limit: u32, spent: u32| json!({"limit": limit, "spent": spent});
    let first = event("r", row(5, 0), 1);
    let zeroed = event("u", row(0, 0), 2);
    let deleted = event("d", Value::Null, 2);
    for (history, op, before, after, lsn) in [
        (
            format!("{first}|!{zeroed}|{}", event("u", row(0, 4), 3)),
            "u",
            row(0, 4),
            row(5, 4),
            3,
        ),
        (
            format!("{first}|!{deleted}|-"),
            "c",
            Value::Null,
            row(5, 0),
            2,
        ),
        (format!("!{first}"), "d", row(5, 0), Value::Null, 1),
    ] {
        for has_schema in [false, true] {
            let wrap = |write: &str| match write.find('{').filter(|_| has_schema) {
                Some(at) => format!("{}{{'schema':1,'payload':{}}}", &write[..at], &write[at..]),
                None => write.to_owned(),
            };
            let history = Vec::from_iter(history.split('|').map(wrap)).join("|");
            let text = corrected(&history, &Rules::default()).expect("the row has changed");
            let all: Value = serde_json::from_str(&text.replace('\'', "\"")).expect("it is JSON");
            let new = if has_schema { &all["payload"] } else { &all };
            let source = json!({"connector": "postgresql", "snapshot": "false", "lsn": lsn});
            let expected = [json!(op), before.clone(), after.clone(), source];
            let fields = ["op", "before", "after", "source"];
            assert_eq!(fields.map(|name| new[name].clone()), expected);
            assert!(new["ts_ms"].as_i64() > Some(1_000_000));
            let tombstone = if op == "d" { "|-" } else { "" };
            let again = format!("{history}|{text}^{}{tombstone}", chosen_in(&history));
            assert_eq!(undo(&again, &[], Side::Later), (None, vec![]), "{again}");
        }
    }
    let history = format!("{first}|!{zeroed}|{deleted}|-");
    assert_eq!(undo(&history, &[], Side::Earlier), (None, vec![]));
}
