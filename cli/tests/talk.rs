//! Tests how commands fail: the exit codes of docs/reference/cli.md, and that suggested commands
//! can be run as shown.

use std::path::Path;
use std::process::{Command, Output};

use ottla_testkit::dev::Broker;

use crate::{OTTLA, free_port};

/// Passes the address with `-b`, which suggested commands must repeat.
fn ottla(address: &str, arguments: &[&str]) -> Output {
    Command::new(OTTLA)
        .args(["-b", address])
        .args(arguments)
        .env_remove("OTTLA_BOOTSTRAP")
        .output()
        .unwrap()
}

fn code_and_words(output: Output) -> (i32, String) {
    let words = String::from_utf8(output.stderr).unwrap();
    (output.status.code().unwrap(), words)
}

#[test]
fn every_exit_code_means_what_the_page_says() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let nobody = format!("127.0.0.1:{}", free_port());
    let here = broker.address.as_str();
    let cases: &[(i32, &str, &[&str], &str)] = &[
        (0, here, &["topic", "create", "t"], ""),
        (2, here, &["topic", "create", "a b"], "may contain only"),
        (
            2,
            here,
            &["topic", "config", "t", "--set", "retension.ms=1"],
            "retention.ms",
        ),
        (
            2,
            here,
            &["topic", "config", "t", "--set", "retention.ms=soon"],
            "12h",
        ),
        (2, here, &["topic", "delete", "t"], "--yes"),
        (
            2,
            here,
            &["cluster", "config", "--set", "log.dirs=x"],
            "read-only",
        ),
        (
            2,
            here,
            &["group", "list", "--state", "foo"],
            "Stable, Empty",
        ),
        (
            2,
            here,
            &["group", "list", "--type", "foo"],
            "classic, consumer",
        ),
        (2, here, &["consume", "t", "-o", "end"], "--offset end"),
        (2, here, &["consume", "t", "--offset", "soon"], "start, end"),
        (2, here, &["consume", "t", "-f", "%x"], "%v"),
        (2, here, &["--timeout", "0s", "topic", "list"], "greater"),
        (3, here, &["topic", "describe", "tt"], "did you mean \"t\""),
        (
            3,
            here,
            &["topic", "delete", "missing", "-y"],
            "does not exist",
        ),
        (3, here, &["consume", "t", "-p", "9"], "numbered from 0"),
        (
            3,
            here,
            &["produce", "t", "-p", "9", "v"],
            "numbered from 0",
        ),
        (3, here, &["group", "describe", "g"], "does not exist"),
        (
            3,
            here,
            &["cluster", "config", "--broker", "9"],
            "cluster describe",
        ),
        (4, here, &["topic", "create", "t"], "--if-not-exists"),
        (6, &nobody, &["topic", "list"], "Connection refused"),
        (7, here, &["topic", "create", "t", "u"], "already exists"),
    ];
    for (code, address, arguments, word) in cases {
        let (found, words) = code_and_words(ottla(address, arguments));
        assert!(
            found == *code && words.contains(word),
            "{found} {arguments:?}: {words}"
        );
    }
    let as_json = ["topic", "create", "t", "u", "-o", "json"];
    let (code, words) = code_and_words(ottla(here, &as_json));
    assert_eq!(code, 4);
    let errors = words
        .lines()
        .map(|line| serde_json::from_str(line).unwrap());
    let errors: Vec<serde_json::Value> = errors.collect();
    assert!(
        errors.len() == 2 && errors[1]["error"]["exit_code"] == 4,
        "{words}"
    );
}

#[test]
fn a_tip_can_be_typed_as_it_stands() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start_set(folder.path(), &["auto.create.topics.enable=false"]);
    let refused: [&[&str]; 5] = [
        // There is no topic yet, and the suggested command creates one.
        &["topic", "list"],
        &["topic", "describe", "missing"],
        &["group", "describe", "missing"],
        &["cluster", "config", "--broker", "9"],
        &["produce", "new", "v"],
    ];
    for arguments in refused {
        let (_, words) = code_and_words(ottla(&broker.address, arguments));
        let tip = words
            .split('`')
            .nth(1)
            .expect("a command between back quotes");
        let typed = Command::new("sh").args(["-c", tip]).output().unwrap();
        assert!(typed.status.success(), "{tip}: {typed:?}");
    }
    // With `ottla` on the PATH, and with JSON output.
    let folder = Path::new(OTTLA).parent().unwrap().display();
    let path = format!("{folder}:{}", std::env::var("PATH").unwrap());
    let shell = |command: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", command]).env("PATH", &path);
        shell.output().unwrap()
    };
    let address = &broker.address;
    let refused = shell(&format!(
        "ottla -b {address} topic describe missing -o json"
    ));
    let told: serde_json::Value = serde_json::from_slice(&refused.stderr).unwrap();
    let tip = told["error"]["hint"].as_str().unwrap();
    let typed = shell(tip.split('`').nth(1).unwrap());
    assert!(typed.status.success(), "{tip}: {typed:?}");
    // If no broker listens on the port, the suggested command starts one.
    let port = free_port();
    let (_, words) = code_and_words(ottla(&format!("127.0.0.1:{port}"), &["topic", "list"]));
    let start = format!("`{OTTLA} dev --port {port}`");
    assert!(words.contains(&start), "{words}");
}
