//! Compares folds of a random history with a plain replay of what the test has written.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_admin::filter::Filter;
use ottla_admin::selection::{Decode, Selection};
use ottla_client::cluster::{Access, ClientOptions, Cluster};
use ottla_client::producer::{DeliveryResult, Producer};
use ottla_client::record::Record;
use ottla_client::state::Remote;
use ottla_state::At;
use ottla_state::topic::{Entry, ResolvedCut};
use ottla_testkit::tier::quick_or_long;
use ottla_testkit::wait::let_pass;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::shell::Shell;

const FOLDS: [&str; 5] = ["merge", "count", "sum:a.n", "min:a.n", "max:a.n"];

/// A key, and its event or a tombstone.
type Event = (String, Option<Value>);

fn connect(sh: &Shell) -> Cluster {
    Cluster::connect(ClientOptions {
        bootstrap: vec![sh.broker.address.clone()],
        client_id: "test".to_owned(),
        timeout: Duration::from_secs(60),
        access: Access::default(),
        log_notice: |_| {},
    })
    .unwrap()
}

/// Writes a batch to one partition. The keys `s0` to `s2` occur in all partitions.
fn write(producer: &mut Producer, chance: &mut StdRng) -> Vec<Event> {
    let partition = chance.random_range(0..3);
    let mut event = |_| {
        let key = match chance.random_range(0..9) {
            number @ 0..3 => format!("s{number}"),
            number => format!("k{partition}{number}"),
        };
        let (name, number) = (chance.random_range(0..4), chance.random_range(-99..99));
        let value = match chance.random_range(0..12) {
            0 => None,
            1 => Some(json!({"a": null})),
            2 => Some(json!({format!("f{name}"): null})),
            3 | 4 => Some(json!({"a": {format!("f{name}"): [number]}})),
            _ => Some(json!({"a": {"n": number}, format!("f{name}"): "x"})),
        };
        (key, value)
    };
    let events = Vec::from_iter((0..6).map(&mut event));
    let records = events.iter().map(|(key, value)| Record {
        partition,
        ..Record::new(
            Some(key.clone().into()),
            value.as_ref().map(|value| value.to_string().into()),
        )
    });
    let results = producer.send("t", &Vec::from_iter(records)).unwrap();
    let is_stored = |one| matches!(one, DeliveryResult::Stored { .. });
    assert!(results.into_iter().all(is_stored));
    // Append times order the events of different partitions, and have whole milliseconds.
    let_pass(Duration::from_millis(3));
    events
}

fn patch(target: &mut Value, changes: &Value) {
    let Value::Object(changes) = changes else {
        return *target = changes.clone();
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (name, change) in changes {
        match change {
            Value::Null => drop(target.as_object_mut().unwrap().remove(name)),
            _ => patch(&mut target[name], change),
        }
    }
}

fn replay(events: &[Event], fold: &str) -> BTreeMap<String, Value> {
    let mut by_key = BTreeMap::<String, Vec<&Value>>::new();
    for (key, value) in events {
        match value {
            Some(value) => by_key.entry(key.clone()).or_default().push(value),
            None => drop(by_key.remove(key)),
        }
    }
    let total = |events: Vec<&Value>| {
        let numbers = events.iter().filter_map(|one| one["a"]["n"].as_i64());
        match fold {
            "count" => json!(events.len()),
            "sum:a.n" => json!(numbers.reduce(|sum, number| sum + number)),
            "min:a.n" => json!(numbers.min()),
            "max:a.n" => json!(numbers.max()),
            _ => {
                let mut merged = Value::Null;
                events.iter().for_each(|one| patch(&mut merged, one));
                merged
            }
        }
    };
    let totals = by_key.into_iter().map(|(key, events)| (key, total(events)));
    totals.collect()
}

fn pair(entry: &Entry) -> (String, Value) {
    let key = String::from_utf8(entry.record.key.clone().unwrap().into()).unwrap();
    let value = serde_json::from_slice(entry.record.value.as_ref().unwrap());
    (key, value.unwrap())
}

fn no_schemas() -> Decode {
    Box::new(|_| panic!("no record has a schema id"))
}

fn assert_folds(cluster: &mut Cluster, cut: &ResolvedCut, events: &[Event]) {
    let brokers = &mut Remote::new(cluster);
    let state = cut.state(brokers, b"").unwrap();
    for fold in FOLDS {
        let mut expected = replay(events, fold);
        let mut selection = Selection {
            fold: Some(fold.parse().unwrap()),
            ..Selection::default()
        };
        for key in ["s0", "s1", "k03", "k28"] {
            let value = selection.get(brokers, cut, &[key.as_bytes()], &mut no_schemas());
            let value = value.unwrap().found.entry.map(|entry| pair(&entry).1);
            assert_eq!(value.as_ref(), expected.get(key), "{fold} of {key}");
        }
        if fold == "sum:a.n" {
            selection.filter = Filter::of_conditions(&["value > -20".to_owned()]).unwrap();
            expected.retain(|_, sum| sum.as_i64() > Some(-20));
        }
        // The memory suffices for no key, for a few keys, and for all.
        for memory_bytes in [1, 8_000, 1 << 20] {
            let selected = selection.read(brokers, &state, no_schemas(), memory_bytes);
            let mut selected = selected.unwrap();
            let entries = Vec::from_iter(std::iter::from_fn(|| selected.next(brokers).unwrap()));
            assert!(entries.is_sorted_by_key(|entry| (entry.partition, entry.record.offset)));
            let mut found = Vec::from_iter(entries.iter().map(pair));
            found.sort_by(|one, other| one.0.cmp(&other.0));
            let expected = Vec::from_iter(expected.clone());
            assert_eq!(found, expected, "{fold} in {memory_bytes} bytes");
        }
    }
}

#[test]
fn every_fold_at_every_cut_equals_a_plain_replay_however_little_memory_it_has() {
    let sh = Shell::new();
    sh.run("create t -p 3");
    let chance = &mut StdRng::seed_from_u64(1);
    let (mut cluster, mut plain) = (connect(&sh), Producer::new(connect(&sh)));
    let mut transactional = Producer::transactional(connect(&sh), "x", 600_000).unwrap();
    // All written batches in append order, and whether each is committed by now.
    let mut batches: Vec<(Vec<Event>, bool)> = Vec::new();
    let mut cuts = Vec::new();
    for round in 0..6 {
        let first = batches.len();
        for _ in 0..3 {
            batches.push((write(&mut transactional, chance), false));
            batches.push((write(&mut plain, chance), true));
        }
        // The transaction is open at this cut.
        if round % 2 == 1 {
            let cut = ResolvedCut::at(&mut Remote::new(&mut cluster), "t", &At::Latest);
            let committed = batches.iter().filter(|batch| batch.1);
            let events = Vec::from_iter(committed.flat_map(|batch| batch.0.clone()));
            cuts.push((cut.unwrap(), events));
        }
        let commits = round % 3 != 2;
        transactional.end_transaction(commits).unwrap();
        for batch in &mut batches[first..] {
            batch.1 |= commits;
        }
    }
    // The second cut has committed, aborted and open transactions before it, and records after it.
    for (cut, events) in &cuts[quick_or_long(1..2, 0..3)] {
        assert!(replay(events, "count").len() > 10);
        assert_folds(&mut cluster, cut, events);
    }
}
