//! Compares this broker's ApiVersions response with that of Apache Kafka 4.4.0. The data in
//! `broker/tests/data/kafka_4_4_api_versions.tsv` was captured from the client listener of a
//! freshly formatted single node. Every difference is listed below with its reason.

use std::collections::{BTreeMap, BTreeSet};

use ottla_broker::api::{APIS, Api};
use ottla_broker::handlers::cluster::telemetry;

const FACTS: &str = include_str!("data/kafka_4_4_api_versions.tsv");

/// APIs whose maximum version is lower than Kafka's, as (key, Ottla's maximum, reason).
const LOWER: &[(i16, i16, &str)] = &[
    // Version 2 has a field for information that Ottla's brokers exchange in a private tagged
    // field.
    (27, 1, "the generation of a marker"),
    (28, 5, "offsets of transactions by topic id"),
];

/// APIs that Kafka serves and this broker does not serve yet.
const ABSENT: &[(&[i16], &str)] = &[
    (&[93], "topology descriptions, which need a Java plug-in"),
    (&[94], "controllers that can leave the quorum"),
];

/// Returns Kafka's APIs by key, each with its name and its minimum and maximum version.
fn facts() -> BTreeMap<i16, (String, i16, i16)> {
    let rows = FACTS.lines().skip(1).map(|line| {
        let columns: Vec<&str> = line.split('\t').collect();
        let number = |index: usize| columns[index].parse::<i16>().expect("a number");
        (number(0), (columns[1].to_owned(), number(2), number(3)))
    });
    rows.collect()
}

#[test]
fn every_api_is_told_with_kafkas_name_and_versions() {
    let facts = facts();
    let lower: BTreeMap<i16, i16> = LOWER.iter().map(|(key, max, _)| (*key, *max)).collect();
    // Neither broker advertises the telemetry APIs until an operator creates a subscription.
    let is_always_told = |api: &&Api| !telemetry::KEYS.contains(&api.key);
    for api in APIS.iter().filter(is_always_told) {
        let (name, min, max) = facts.get(&api.key).expect("Kafka serves it too");
        let max = lower.get(&api.key).unwrap_or(max);
        let told = (api.name, api.advertise.min, api.advertise.max);
        assert_eq!(told, (name.as_str(), *min, *max));
    }
}

#[test]
fn every_difference_is_named_and_every_named_one_is_there() {
    let facts = facts();
    let served: BTreeSet<i16> = APIS.iter().map(|api| api.key).collect();
    let absent: BTreeSet<i16> = ABSENT
        .iter()
        .flat_map(|(keys, _)| keys.iter().copied())
        .collect();
    let missing: BTreeSet<i16> = facts
        .keys()
        .copied()
        .filter(|key| !served.contains(key))
        .collect();
    assert_eq!(missing, absent);
    for (key, max, why) in LOWER {
        assert!(facts[key].2 > *max, "{why}: no longer a difference");
    }
}
