//! Compares this broker's ApiVersions response with that of Apache Kafka 4.4.0. The data in
//! `broker/tests/data/kafka_4_4_api_versions.tsv` was captured from the client listener of a
//! freshly formatted single node.

use std::collections::{BTreeMap, BTreeSet};

use ottla_broker::api::{APIS, Api};
use ottla_broker::handlers::cluster::telemetry;

const FACTS: &str = include_str!("data/kafka_4_4_api_versions.tsv");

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
    // Neither broker advertises the telemetry APIs until an operator creates a subscription.
    let is_always_told = |api: &&Api| !telemetry::KEYS.contains(&api.key);
    for api in APIS.iter().filter(is_always_told) {
        let (name, min, max) = facts.get(&api.key).expect("Kafka serves it too");
        let told = (api.name, api.advertise.min, api.advertise.max);
        assert_eq!(told, (name.as_str(), *min, *max));
    }
}

#[test]
fn every_api_of_kafka_is_served() {
    let served: BTreeSet<i16> = APIS.iter().map(|api| api.key).collect();
    for (key, (name, ..)) in facts() {
        assert!(served.contains(&key), "{name}");
    }
}
