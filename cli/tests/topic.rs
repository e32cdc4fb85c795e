//! `ottla topic` against a real broker.

use std::io::Write as _;
use std::process::{Command, Stdio};

use ottla_testkit::dev::Broker;
use ottla_testkit::wait::until;

use crate::{OTTLA, free_port};

fn ok(broker: &Broker, arguments: &[&str]) -> String {
    let output = broker.ottla(arguments);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn produce(broker: &Broker, topic: &str, lines: &str) {
    let mut producer = Command::new(OTTLA)
        .args(["produce", topic, "-K", ":"])
        .env("OTTLA_BOOTSTRAP", &broker.address)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let mut stdin = producer.stdin.take().unwrap();
    stdin.write_all(lines.as_bytes()).unwrap();
    drop(stdin);
    assert!(producer.wait().unwrap().success());
}

fn consumed(broker: &Broker, topic: &str) -> String {
    ok(
        broker,
        &["consume", topic, "--exit-at-end", "-f", "%k:%v\n"],
    )
}

#[test]
fn a_topic_is_compacted_by_command_and_what_is_not_compacted_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start_with(folder.path(), free_port());
    let policy = ["-c", "cleanup.policy=compact"];
    ok(
        &broker,
        &[&["topic", "create", "kept", "-p", "1"], &policy[..]].concat(),
    );
    ok(&broker, &["topic", "create", "plain", "-p", "1"]);
    produce(&broker, "kept", "a:1\nb:1\n");
    produce(&broker, "kept", "a:2\n");
    produce(&broker, "kept", "b:2\nc:1\n");
    assert_eq!(consumed(&broker, "kept"), "a:1\nb:1\na:2\nb:2\nc:1\n");
    // Once with the HTTP address that the broker reports, and once with `--http`.
    for more in [&[][..], &["--http", &broker.http]] {
        let asked = [&["topic", "compact", "kept", "-o", "csv"], more].concat();
        let told = ok(&broker, &asked);
        assert!(told.contains("kept,1,COMPACTION ASKED FOR"), "{told}");
    }
    until(|| consumed(&broker, "kept") == "a:2\nb:2\nc:1\n");
    let refused = broker.ottla(&["topic", "compact", "plain"]);
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(
        !refused.status.success() && said.contains("does not contain compact"),
        "{said}"
    );
    let missing = broker.ottla(&["topic", "compact", "nothing"]);
    assert_eq!(missing.status.code(), Some(3), "{missing:?}");
}

#[test]
fn an_expression_for_all_topics_spares_the_internal_ones() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    ok(&broker, &["produce", "t", "v"]);
    ok(&broker, &["consume", "t", "--group", "g", "-n", "1"]);
    let all = || ok(&broker, &["topic", "list", "-i", "-o", "csv"]);
    assert!(all().contains("__consumer_offsets,"));
    let deleted = broker.ottla(&["topic", "delete", "-e", ".*", "-y"]);
    let said = String::from_utf8(deleted.stderr).unwrap();
    assert!(deleted.status.success() && said.contains("internal topic __consumer_offsets"));
    let left = all();
    assert!(
        left.contains("__consumer_offsets,") && !left.contains("\nt,"),
        "{left}"
    );
    let only = broker.ottla(&["topic", "delete", "-e", "__.*", "-y"]);
    assert_eq!(only.status.code(), Some(3), "{only:?}");
}

#[test]
fn a_change_of_the_configuration_is_shown_before_it_is_made() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    ok(
        &broker,
        &["topic", "create", "t", "-c", "max.message.bytes=2MiB"],
    );
    let csv = |more: &[&str]| {
        let shown = ok(
            &broker,
            &[&["topic", "config", "t", "-o", "csv"], more].concat(),
        );
        let rows = shown.lines().skip(1);
        // Drop the documentation column.
        let rows = rows.map(|row| row.splitn(4, ',').take(3).collect::<Vec<_>>().join(" "));
        rows.collect::<Vec<_>>()
    };
    let before = ["max.message.bytes 2097152 topic"];
    let change = ["--set", "retention.ms=7d", "--reset", "max.message.bytes"];
    let would_be = csv(&[&change[..], &["--dry-run"]].concat());
    let after = [
        "max.message.bytes 1048588 default",
        "retention.ms 604800000 topic",
    ];
    assert_eq!(would_be, after);
    assert_eq!(csv(&[]), before);
    assert_eq!(csv(&change), after[1..]);
}
