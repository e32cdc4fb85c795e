//! Compares the validator of every broker, topic and group key with that of Apache Kafka 4.4.0.
//! `libs/config/tests/data/Validators.java` recorded Kafka's verdicts.

use ottla_config::{broker_key, group_key, topic_key};

const VERDICTS: &str = include_str!("data/kafka_4_4_validators.tsv");
const DIFFERENCES: &str = include_str!("data/validator_differences.txt");

#[test]
fn every_key_accepts_the_values_that_kafka_accepts_except_the_listed_ones() {
    let mut found = Vec::new();
    for line in VERDICTS.lines() {
        let mut fields = line.split('\t');
        let (resource, name) = (fields.next().unwrap(), fields.next().unwrap());
        let key = match resource {
            "broker" => broker_key(name),
            "topic" => topic_key(name),
            _ => group_key(name),
        };
        let Some(key) = key else {
            found.push(format!("{resource} {name} is unknown"));
            continue;
        };
        for (kafka, ours, verb) in [('+', false, "refuses"), ('-', true, "accepts")] {
            let values = fields.clone().filter_map(|field| field.strip_prefix(kafka));
            let values = Vec::from_iter(values.filter(|value| key.parse(value).is_ok() == ours));
            if !values.is_empty() {
                found.push(format!("{resource} {name} {verb} {values:?}"));
            }
        }
    }
    let listed = DIFFERENCES.lines();
    let listed = Vec::from_iter(listed.filter(|line| !line.is_empty() && !line.starts_with('#')));
    let unlisted = found.iter().map(String::as_str);
    let unlisted = Vec::from_iter(unlisted.filter(|line| !listed.contains(line)));
    assert!(unlisted.is_empty(), "not listed:\n{}", unlisted.join("\n"));
    for line in listed {
        assert!(found.iter().any(|it| it == line), "no longer true: {line}");
    }
}
