//! `ottla cluster` against a real broker.

use std::path::Path;

use serde_json::Value;

use ottla_testkit::dev::Broker;

fn json(broker: &Broker, arguments: &[&str]) -> Vec<Value> {
    let output = broker.ottla(&[arguments, &["-o", "json"]].concat());
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn log_bytes_in(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).unwrap();
    let logs = entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|end| end == "log"));
    logs.map(|path| path.metadata().unwrap().len()).sum()
}

#[test]
fn log_directories_are_shown_with_what_is_in_them() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let made = broker.ottla(&["topic", "create", "orders", "-p", "2"]);
    assert!(made.status.success(), "{made:?}");
    let mut producer = std::process::Command::new(crate::OTTLA)
        .args(["produce", "orders", "-p", "1"])
        .env("OTTLA_BOOTSTRAP", &broker.address)
        .stdin(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    std::io::Write::write_all(producer.stdin.as_mut().unwrap(), &[b'x'; 5_000]).unwrap();
    assert!(producer.wait_with_output().unwrap().status.success());

    let dirs = json(&broker, &["cluster", "logdirs"]);
    assert_eq!(dirs.len(), 1);
    let dir = &dirs[0];
    assert_eq!(
        (&dir["broker"], &dir["state"]),
        (&1.into(), &"online".into())
    );
    assert_eq!(dir["partitions"], 2);
    let written = log_bytes_in(&folder.path().join("orders-1"));
    assert!(written > 5_000);
    assert_eq!(dir["log_bytes"], written);
    assert!(dir["free_bytes"].as_u64().unwrap() <= dir["total_bytes"].as_u64().unwrap());

    let partitions = json(&broker, &["cluster", "logdirs", "--partitions"]);
    let told: Vec<_> = partitions
        .iter()
        .map(|one| {
            (
                one["partition"].as_i64().unwrap(),
                one["log_bytes"].as_u64().unwrap(),
            )
        })
        .collect();
    assert_eq!(told, [(1, written), (0, 0)], "the largest first");
    assert_eq!(partitions[0]["log_dir"], dir["log_dir"]);
    assert_eq!(partitions[0]["moving_here"], false);
}

#[test]
fn a_broker_that_is_not_there_is_told_and_the_others_are_shown() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let output = broker.ottla(&["cluster", "logdirs", "--broker", "1,7", "-o", "csv"]);
    assert_eq!(output.status.code(), Some(7), "some of it worked");
    let (shown, said) = (
        String::from_utf8(output.stdout).unwrap(),
        String::from_utf8(output.stderr).unwrap(),
    );
    assert!(
        shown
            .lines()
            .nth(1)
            .is_some_and(|line| line.starts_with("1,")),
        "{shown}"
    );
    assert!(said.contains("broker 7 is not known"), "{said}");
}

#[test]
fn a_cluster_is_described_with_its_brokers_and_its_controller() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let output = broker.ottla(&["cluster", "describe", "-o", "json"]);
    let told: Value = serde_json::from_slice(&output.stdout).unwrap();
    let meta = std::fs::read_to_string(folder.path().join("meta.properties")).unwrap();
    let id = told["cluster_id"].as_str().unwrap();
    assert!(
        meta.lines().any(|line| line == format!("cluster.id={id}")),
        "{meta}"
    );
    assert_eq!(told["controller"], 1);
    let only = &told["brokers"][0];
    let address = format!("{}:{}", only["host"].as_str().unwrap(), only["port"]);
    assert_eq!(address.replace("localhost", "127.0.0.1"), broker.address);
    assert_eq!(
        (&only["state"], &only["controller"]),
        (&"active".into(), &true.into())
    );
    let shown = broker.ottla(&["cluster", "describe"]);
    let shown = String::from_utf8(shown.stdout).unwrap();
    assert!(
        shown.starts_with(&format!("CLUSTER {id}  CONTROLLER 1")),
        "{shown}"
    );
}

#[test]
fn brokers_are_configured_together_or_one_by_one() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let config = |more: &[&str]| {
        let rows = json(&broker, &[&["cluster", "config"], more].concat());
        let row = rows
            .into_iter()
            .find(|row| row["key"] == "log.retention.ms");
        row.map(|row| format!("{} {}", row["value"], row["source"]))
    };
    let set = ["--set", "log.retention.ms=2d"];
    let for_all = Some("\"172800000\" \"cluster\"".to_owned());
    assert_eq!(config(&[&set[..], &["--dry-run"]].concat()), for_all);
    assert_eq!(config(&[]), None);
    assert_eq!(config(&set), for_all);
    assert_eq!(config(&["--broker", "1"]), for_all);
    let own = ["--broker", "1", "--set", "log.retention.ms=1d"];
    assert_eq!(config(&own).as_deref(), Some("\"86400000\" \"broker\""));
    assert_eq!(
        config(&["--broker", "1", "--reset", "log.retention.ms"]),
        for_all
    );
}
