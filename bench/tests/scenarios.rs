//! Runs the scenarios at minimal scale against a real broker. No timing is asserted.
#![cfg(feature = "librdkafka")]

use ottla_bench::peer::{Kind, Peer, Places};
use ottla_bench::target::{Durability, Target};
use ottla_bench::{replay, stored};
use ottla_client::blocking::Client;
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use ottla_protocol::messages::{DeleteRecordsRequest, MetadataRequest, TopicName};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const BENCH: &str = env!("CARGO_BIN_EXE_ottla-bench");

fn broker(folder: &Path, settings: &[&str]) -> (Peer, Client) {
    let named = std::env::var_os("OTTLA_BIN");
    let places = Places {
        ottla: named.map_or_else(|| Path::new(BENCH).with_file_name("ottla"), Into::into),
        kafka_server: Default::default(),
        data: folder.to_owned(),
        sync_delay: Duration::ZERO,
    };
    let peer = Peer::start_with(Kind::Ottla, &places, settings).unwrap();
    let client = Client::connect(&peer.bootstrap, "test", Duration::from_secs(60)).unwrap();
    (peer, client)
}

/// Runs the scenarios, and returns the command's output and the generated page.
fn scenarios(folder: &Path, words: &str, succeeds: bool) -> (String, String) {
    let words = format!("scenarios --scale 0.001 --pairs 1 {words} --data");
    let output = Command::new(BENCH)
        .args(words.split(' '))
        .arg(folder)
        .output()
        .unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.success(), succeeds, "{said}");
    (
        said,
        std::fs::read_to_string(folder.join("scenarios.md")).unwrap(),
    )
}

#[test]
fn a_failed_run_is_named_and_takes_no_other_figures_with_it() {
    let folder = tempfile::tempdir().unwrap();
    let (_, earlier) = scenarios(folder.path(), "S13 --only ottla", true);
    // This limit is too small for the requests of S2b.
    let (peer, mut client) = broker(folder.path(), &["message.max.bytes=100000"]);
    peer.client()
        .unwrap()
        .create_topic("bench-theirs", 1, &[])
        .unwrap();
    let words = format!("S2b S3 S13 --bootstrap {}", peer.bootstrap);
    let (said, page) = scenarios(folder.path(), &words, false);
    assert!(said.contains("Error: S2b: run 1 of"), "{said}");
    assert!(said.contains("S13 is left out: it must start"), "{said}");
    assert!(page.contains("failed: produce: error 10**"), "{page}");
    assert!(page.contains("| acks=all: end to end p99, ms |"), "{page}");
    assert!(!page.contains("its defaults"), "{page}");
    assert!(page.ends_with(&earlier[earlier.find("## S13").unwrap()..]));
    let all = client
        .call(4, &MetadataRequest::default().with_topics(None))
        .unwrap();
    let left = all.topics.iter().filter(|topic| !topic.is_internal);
    let left: Vec<_> = left
        .map(|topic| topic.name.as_ref().unwrap().as_str())
        .collect();
    assert_eq!(left, ["bench-theirs"]);
}

#[test]
fn ratios_are_those_of_whole_pairs_and_a_starved_kafka_is_marked_and_not_plotted() {
    let folder = tempfile::tempdir().unwrap();
    let saved = r#"{"S2b": {"sides": ["Ottla", "Apache Kafka"], "durability": [], "machine": "",
        "load_average": 0, "scale": 1, "turns": 3, "failures": [], "figures": [
        {"name": "produce: CPU-s/GB", "samples": [[1, 2, 3], [null, 4, 4]]},
        {"name": "produce: MB/s", "samples": [[6, 6, 6], [2, 2, 2]]}]},
        "S3": {"sides": ["Ottla", "Apache Kafka"], "durability": [], "machine": "",
        "load_average": 0, "scale": 1, "turns": 1, "failures": [], "figures": [
        {"name": "acks=all: produce p50, ms", "samples": [[101], [101]]}]}}"#;
    std::fs::write(folder.path().join("scenarios.json"), saved).unwrap();
    let (_, page) = scenarios(folder.path(), "--render --only ottla", true);
    assert!(
        page.contains("| 2 (1–3) | 4 | 0.62 (0.50–0.75) |"),
        "{page}"
    );
    assert!(page.contains("| 6 | 2 | 3 |"), "{page}");
    assert!(page.contains("| 101 | 101 † | 1 † |"), "{page}");
    let plot = std::fs::read_to_string(folder.path().join("scenarios.svg")).unwrap();
    assert!(plot.contains(">1.6×<") && plot.contains(">3.0×<"), "{plot}");
    assert!(!plot.contains(">S3<"), "{plot}");
}

#[test]
fn one_record_too_few_or_too_many_is_incomplete() {
    let folder = tempfile::tempdir().unwrap();
    let (peer, mut client) = broker(folder.path(), &[]);
    let topic = Target::of(&peer, Durability::Memory).topic(1, &[]).unwrap();
    let load = replay::Load::new(&peer.bootstrap, &topic, 1000, 10_000);
    assert_eq!(replay::run(&load).unwrap().records, 10);
    let check = |acknowledged| stored::check(&peer.bootstrap, &topic, acknowledged);
    check(10).unwrap();
    assert!(check(9).is_err() && check(11).is_err());
    let first = DeleteRecordsTopic::default()
        .with_name(TopicName(topic.clone().into()))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(1)]);
    let request = DeleteRecordsRequest::default().with_timeout_ms(60_000);
    client.call(1, &request.with_topics(vec![first])).unwrap();
    let error = check(10).unwrap_err().to_string();
    assert!(
        error.ends_with("10 acknowledged, 10 by end offsets, 9 read"),
        "{error}"
    );
}

/// The command itself fails if a move or a restart does not end, or if a record is lost.
#[test]
fn fleet_moves_plans_restarts_and_deletes() {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(BENCH)
        .args(["fleet", "--scale", "0.01", "--json", "--data"])
        .arg(folder.path())
        .output()
        .unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}{errors}");
    let json = &said[said.find("\n[").unwrap()..];
    let lines: Vec<serde_json::Value> = serde_json::from_str(json).unwrap();
    let figure = |name: &str| {
        let line = lines.iter().find(|line| line["figure"] == name);
        let value = line.and_then(|line| line["ottla"].as_f64());
        value.unwrap_or_else(|| panic!("{name} is missing: {said}"))
    };
    for throttle in ["move-limit", "leader-throttle", "follower-throttle"] {
        let moved = figure(&format!("{throttle}: MiB moved"));
        assert!((2.9..3.1).contains(&moved), "{said}");
        figure(&format!("{throttle}: rate / configured rate"));
        figure(&format!("{throttle}: producer's p99 during / before"));
    }
    // The ten empty brokers need at least 27 replicas each, and a partition has only three.
    assert!(figure("plan: partitions changed") >= 90.0, "{said}");
    let fewest = figure("plan: fewest replicas on a broker / mean");
    assert!((0.9..=1.0).contains(&fewest), "{said}");
    figure("SIGTERM: from the start until in every ISR, s");
    figure("kill -9: from the start until in every ISR, s");
    figure("topic delete, s");
    let left = std::fs::read_dir(folder.path()).unwrap().count();
    assert_eq!(left, 0, "the brokers' folders are removed");
}
