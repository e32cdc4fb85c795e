//! Tests `ottla produce` and `ottla consume` with typical files and pipes, against a real broker.

use ottla_testkit::wait::{pace, until};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader, Lines, Write as _};
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_testkit::dev::Broker;

use crate::{OTTLA, free_port};

fn spawn(broker: &Broker, arguments: &[&str], stdin: Stdio) -> Child {
    Command::new(OTTLA)
        .args(arguments)
        .env("OTTLA_BOOTSTRAP", &broker.address)
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn produce(broker: &Broker, arguments: &[&str], input: &[u8]) -> Output {
    let arguments = [&["produce"], arguments].concat();
    let mut producer = spawn(broker, &arguments, Stdio::piped());
    producer.stdin.take().unwrap().write_all(input).unwrap();
    producer.wait_with_output().unwrap()
}

fn ok(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Iterates over a consumer's output lines as they are printed.
fn printed(consumer: &mut Child) -> Lines<BufReader<ChildStdout>> {
    BufReader::new(consumer.stdout.take().unwrap()).lines()
}

fn interrupt(process: &Child) {
    let id = process.id().to_string();
    let told = Command::new("kill").args(["-INT", &id]).status().unwrap();
    assert!(told.success());
}

/// Returns the members of group `g` that have partitions assigned.
fn owners(broker: &Broker) -> BTreeSet<String> {
    let shown = broker.ottla(&["group", "lag", "g", "-o", "ndjson"]);
    let shown = String::from_utf8(shown.stdout).unwrap();
    let rows = shown.lines().map(|row| serde_json::from_str(row).unwrap());
    let owner = |row: serde_json::Value| row["member_id"].as_str().map(str::to_owned);
    rows.filter_map(owner).collect()
}

fn consumed(broker: &Broker, topic: &str) -> String {
    ok(&broker.ottla(&["consume", topic, "-e", "-f", "%k:%v\n"]))
}

#[test]
fn what_cannot_be_produced_is_named_and_everything_else_arrives() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let small = [
        "topic",
        "create",
        "t",
        "-p",
        "1",
        "-c",
        "max.message.bytes=2000",
    ];
    ok(&broker.ottla(&small));

    let long = "x".repeat(3_000);
    let input = format!("a:1\nno colon\n\nb:2\nc:{long}\nd:4\n");
    let output = produce(&broker, &["t", "-K", ":"], input.as_bytes());
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(7), "{said}");
    assert_eq!(consumed(&broker, "t"), "a:1\nb:2\nd:4\n");
    for expected in [
        "line 2 was not produced: \":\" is missing in \"no colon\"",
        "line 5 was not produced: the batch has 3",
        "the first is line 3",
        "3 records produced, 2 not",
    ] {
        assert!(said.contains(expected), "{expected}\n{said}");
    }
    // Together, these small records exceed the topic's batch size limit.
    let many: String = (0..1_000).map(|n| format!("k:{n}\n")).collect();
    assert!(
        produce(&broker, &["t", "-K", ":"], many.as_bytes())
            .status
            .success()
    );
    assert_eq!(consumed(&broker, "t").lines().count(), 1_003);

    // Only the broker knows that a compacted topic rejects records without a key.
    ok(&broker.ottla(&[
        "topic",
        "create",
        "c",
        "-p",
        "1",
        "-c",
        "cleanup.policy=compact",
    ]));
    let output = produce(&broker, &["c", "-o", "json"], b"v");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(said.contains("\"line\":1"), "{said}");
}

#[test]
fn a_record_too_large_for_a_request_loses_only_itself() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start_set(folder.path(), &["socket.request.max.bytes=100000"]);
    let large = ["topic", "create", "t", "-c", "max.message.bytes=1MiB"];
    ok(&broker.ottla(&large));
    let input = format!("a\n{}\nb\n", "x".repeat(100_000));
    let output = produce(&broker, &["t"], input.as_bytes());
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(7), "{said}");
    let named = "line 2 was not produced: the batch has 100";
    assert!(said.contains(named) && said.contains("socket.request.max.bytes"));
    assert_eq!(ok(&broker.ottla(&["consume", "t", "-e"])), "a\nb\n");
}

#[test]
fn a_disk_that_is_away_costs_only_the_lines_for_its_partitions() {
    let folder = tempfile::tempdir().unwrap();
    let disks = ["a", "b"].map(|name| folder.path().join(name));
    let data = format!("log.dirs={},{}", disks[0].display(), disks[1].display());
    let broker = Broker::start_set(folder.path(), &[&data]);
    ok(&broker.ottla(&["topic", "create", "t", "-p", "2"]));
    drop(broker);
    let lost = if disks[1].join("t-0").exists() {
        "0"
    } else {
        "1"
    };
    std::fs::rename(&disks[1], folder.path().join("away")).unwrap();
    File::create(&disks[1]).unwrap();

    let broker = Broker::start_set(folder.path(), &[&data]);
    let quick = ["--timeout", "1s", "t", "-f", "%p:%v"];
    let output = produce(&broker, &quick, b"0:a\n1:a\n0:b\n1:b\n");
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(7), "{said}");
    let refused = said.matches("was not produced: ").count();
    assert!(refused == 2 && said.contains("offline"), "{said}");
    // Records without an explicit partition go to an available one.
    for value in ["c", "d", "e"] {
        ok(&produce(&broker, &["--timeout", "1s", "t", value], b""));
    }
    let left = broker.ottla(&["--timeout", "1s", "consume", "t", "-e"]);
    assert_eq!(left.status.code(), Some(7), "{left:?}");
    assert_eq!(left.stdout, b"a\nb\nc\nd\ne\n");
    let said = String::from_utf8(left.stderr).unwrap();
    assert!(
        said.contains(&format!("partition {lost} of \"t\"")),
        "{said}"
    );
    // A group member that is assigned the offline partition skips it too.
    let in_group = ["--timeout", "1s", "consume", "t", "--group", "g", "-n", "5"];
    assert_eq!(ok(&broker.ottla(&in_group)), "a\nb\nc\nd\ne\n");
}

#[test]
fn a_file_saved_in_any_encoding_gives_the_same_records() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let forms: [(&str, &[&str], &str); 4] = [
        ("plain", &[], "gr\u{fc}\u{df}e\r\n\u{1f600}"),
        (
            "keys",
            &["-K", ":"],
            "k\u{fc}:gr\u{fc}\u{df}e\r\nb:\u{1f600}",
        ),
        ("json", &[], "{\"name\": \"\u{10a}\u{a00}\"}\r\n[1, 2]"),
        ("csv", &["-K", ","], "id,name\r\n7,\"M\u{fc}ller, A.\""),
    ];
    for (topic, arguments, text) in forms {
        let marked = format!("\u{feff}{text}\r\n");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        let ways: [Vec<u8>; 4] = [
            text.replace('\r', "").into_bytes(),
            marked.clone().into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ];
        ok(&broker.ottla(&["topic", "create", topic, "-p", "1"]));
        for way in &ways {
            ok(&produce(&broker, &[&[topic], arguments].concat(), way));
        }
        let pattern = [
            "-f",
            if arguments.is_empty() {
                "%v\n"
            } else {
                "%k%v\n"
            },
        ];
        let all = ok(&broker.ottla(&[&["consume", topic, "-e"], &pattern[..]].concat()));
        let delimiter = arguments.last().copied().unwrap_or_default();
        let lines = text.lines();
        let expected: String = lines
            .map(|line| format!("{}\n", line.replacen(delimiter, "", 1)))
            .collect();
        assert_eq!(all, expected.repeat(ways.len()), "{topic}");
    }

    let wide: Vec<u8> = "\u{feff}a\n"
        .chars()
        .flat_map(|letter| u32::from(letter).to_le_bytes())
        .collect();
    let refused = produce(&broker, &["plain"], &wide);
    let said = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(1), "{said}");
    assert!(said.contains("UTF-32LE"), "{said}");
}

#[test]
fn a_broker_that_restarts_under_a_producer_has_every_record_once() {
    let folder = tempfile::tempdir().unwrap();
    let port = free_port().to_string();
    let mut broker = Broker::start_on(folder.path(), &port, 0);
    ok(&broker.ottla(&["topic", "create", "t", "-p", "2"]));
    let mut producer = spawn(&broker, &["produce", "t", "-K", ":"], Stdio::piped());
    let mut input = producer.stdin.take().unwrap();
    let count = || consumed(&broker, "t").lines().count();
    writeln!(input, "a:1\nb:2\nc:3").unwrap();
    until(|| count() == 3);
    broker.process.kill().unwrap();
    broker.process.wait().unwrap();
    writeln!(input, "a:4\nb:5\nc:6").unwrap();
    // Wait until the producer has failed once before restarting the broker.
    let mut said = BufReader::new(producer.stderr.take().unwrap());
    let mut first = String::new();
    said.read_line(&mut first).unwrap();
    assert!(first.contains("trying again"), "{first}");
    broker = Broker::start_on(folder.path(), &port, 0);
    drop(input);
    assert!(producer.wait().unwrap().success());
    let all = consumed(&broker, "t");
    let mut all: Vec<&str> = all.lines().collect();
    all.sort_unstable();
    assert_eq!(all, ["a:1", "a:4", "b:2", "b:5", "c:3", "c:6"]);
}

#[test]
fn what_had_arrived_and_is_gone_is_told() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let create = ["topic", "create", "t", "-p", "1"];
    ok(&broker.ottla(&create));
    let mut producer = spawn(&broker, &["produce", "t"], Stdio::piped());
    let mut input = producer.stdin.take().unwrap();
    writeln!(input, "a\nb").unwrap();
    until(|| consumed(&broker, "t").lines().count() == 2);
    ok(&broker.ottla(&["topic", "delete", "t", "-y"]));
    ok(&broker.ottla(&create));
    writeln!(input, "c").unwrap();
    drop(input);
    let output = producer.wait_with_output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(7), "{said}");
    assert!(
        said.contains("had reached offset 1 and continues at 0"),
        "{said}"
    );
}

#[test]
fn a_long_input_shows_at_a_terminal_how_far_it_is() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    // The input goes on until the terminal has shown the progress.
    let input = "until grep -q ' 0 Mi[B]' shown; do echo a; sleep 0.1; done; echo b";
    let slowly = format!("({input}) | tee sent | {OTTLA} produce t");
    // script(1) provides a terminal.
    let shown = Command::new("script")
        .args(["-qefc", &slowly, "shown"])
        .current_dir(folder.path())
        .env("OTTLA_BOOTSTRAP", &broker.address)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let shown = ok(&shown);
    let sent = std::fs::read_to_string(folder.path().join("sent")).unwrap();
    let sent = sent.lines().count();
    let progress = |count| format!("\r{count} records, 0 MiB, 0 not produced");
    assert!(
        (1..sent).any(|count| shown.contains(&progress(count))),
        "{shown:?}"
    );
    assert!(
        shown.contains(&format!("{sent} records to partition 0")),
        "{shown:?}"
    );
}

#[test]
fn records_that_do_not_reach_the_output_are_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    ok(&produce(
        &broker,
        &["t", "-p", "0"],
        b"one\ntwo, 2\nthree\n",
    ));
    let csv = ok(&broker.ottla(&["consume", "t", "--until", "2", "-o", "csv"]));
    let lines: Vec<&str> = csv.lines().collect();
    assert_eq!(
        lines[0],
        "topic,partition,offset,timestamp,key,value,headers"
    );
    assert!(
        lines[2].ends_with(",,\"two, 2\",[]") && lines.len() == 3,
        "{csv}"
    );

    for arguments in [&["consume", "t", "-e"][..], &["topic", "list"]] {
        let full = Command::new(OTTLA)
            .args(arguments)
            .env("OTTLA_BOOTSTRAP", &broker.address)
            .stdout(File::create("/dev/full").unwrap())
            .output()
            .unwrap();
        let said = String::from_utf8(full.stderr).unwrap();
        assert_eq!(full.status.code(), Some(1), "{said}");
        assert!(said.contains("No space left"), "{said}");
    }
    // The consumer must exit when its reader closes the pipe, even if no more records arrive. It
    // prints no message, but its exit code is nonzero.
    let mut consumer = spawn(&broker, &["consume", "t"], Stdio::null());
    let mut lines = printed(&mut consumer);
    assert_eq!(lines.next().unwrap().unwrap(), "one");
    drop(lines);
    let ended = consumer.wait_with_output().unwrap();
    assert_eq!(
        (ended.status.code(), &ended.stderr[..]),
        (Some(1), &b""[..])
    );
}

#[test]
fn a_consumer_goes_on_where_it_was_when_the_broker_comes_back() {
    let folder = tempfile::tempdir().unwrap();
    let port = free_port().to_string();
    let mut broker = Broker::start_on(folder.path(), &port, 0);
    ok(&produce(&broker, &["t", "-p", "0"], b"1\n2\n"));
    let mut alone = spawn(&broker, &["consume", "t", "-n", "4"], Stdio::null());
    let in_group = ["consume", "t", "-n", "4", "--group", "g"];
    let mut member = spawn(&broker, &in_group, Stdio::null());
    let mut all = [&mut alone, &mut member].map(|consumer| {
        let mut lines = printed(consumer);
        assert_eq!(lines.next().unwrap().unwrap(), "1");
        assert_eq!(lines.next().unwrap().unwrap(), "2");
        lines
    });
    broker.process.kill().unwrap();
    broker.process.wait().unwrap();
    broker = Broker::start_on(folder.path(), &port, 0);
    ok(&produce(&broker, &["t", "-p", "0"], b"3\n4\n"));
    for lines in &mut all {
        let rest: Vec<String> = lines.map(Result::unwrap).collect();
        assert_eq!(rest, ["3", "4"]);
    }
    assert!(alone.wait().unwrap().success() && member.wait().unwrap().success());
}

#[test]
fn who_is_overtaken_by_retention_goes_on_with_what_is_left() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    ok(&produce(&broker, &["t", "-p", "0"], b"a\nb\nc\nd\n"));
    let in_group = ["consume", "t", "--group", "g", "--offset", "end"];
    ok(&broker.ottla(&["consume", "t", "--group", "g", "-n", "1"]));
    ok(&broker.ottla(&["topic", "trim", "t", "--before", "2", "-y"]));
    for arguments in [&["consume", "t", "--offset", "0"][..], &in_group] {
        let output = broker.ottla(&[arguments, &["-e"]].concat());
        assert_eq!(ok(&output), "c\nd\n");
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(said.contains("are gone (retention)"), "{said}");
    }
    // Empty output still has the header line.
    let csv = ok(&broker.ottla(&["consume", "t", "--offset", "end", "-e", "-o", "csv"]));
    assert_eq!(csv, "topic,partition,offset,timestamp,key,value,headers\n");
}

#[test]
fn members_of_a_group_share_the_partitions_and_leave_nothing_behind() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    ok(&broker.ottla(&["topic", "create", "t", "-p", "2"]));
    let consume = ["consume", "t", "--group", "g", "-f", "%p %v\n"];
    let mut members = [0, 1].map(|_| spawn(&broker, &consume, Stdio::null()));
    until(|| owners(&broker).len() == 2);
    for partition in ["0", "1"] {
        ok(&produce(&broker, &["t", "-p", partition], b"v\n"));
    }
    let mut seen = Vec::new();
    for member in &mut members {
        let mut lines = printed(member);
        seen.push(lines.next().unwrap().unwrap());
        // On Ctrl-C, the member leaves the group before it exits.
        interrupt(member);
        assert!(member.wait().unwrap().success());
    }
    seen.sort();
    assert_eq!(seen, ["0 v", "1 v"]);
    // All records are committed, so the next member starts after them.
    ok(&produce(&broker, &["t", "-p", "1"], b"next\n"));
    let rest = ok(&broker.ottla(&["consume", "t", "--group", "g", "-n", "1"]));
    assert_eq!(rest, "next\n");
}

#[test]
fn members_come_and_go_and_every_record_is_printed_once() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    ok(&broker.ottla(&["topic", "create", "t", "-p", "4"]));
    let mut producer = spawn(&broker, &["produce", "t", "-K", ":"], Stdio::piped());
    let mut input = producer.stdin.take().unwrap();
    let enough = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&enough);
    let writer = std::thread::spawn(move || {
        let mut written = 0_u64;
        while !told.load(Ordering::Relaxed) {
            written += 1;
            writeln!(input, "{written}:").unwrap();
            if written.is_multiple_of(100) {
                pace(Duration::from_millis(10));
            }
        }
        written
    });
    let member = || {
        let consume = ["consume", "t", "--group", "g", "-f", "%k\n"];
        let mut member = spawn(&broker, &consume, Stdio::null());
        let lines = printed(&mut member);
        let mut lines = lines
            .map(|line| line.unwrap().parse::<u64>().unwrap())
            .peekable();
        // The group changes only after this member has taken part in the reading.
        assert!(lines.peek().is_some());
        (member, std::thread::spawn(|| lines.collect::<Vec<_>>()))
    };
    let (mut first, of_first) = member();
    until(|| owners(&broker).len() == 1);
    let (mut second, of_second) = member();
    until(|| owners(&broker).len() == 2);
    interrupt(&first);
    assert!(first.wait().unwrap().success());
    until(|| owners(&broker).len() == 1);
    enough.store(true, Ordering::Relaxed);
    let written = writer.join().unwrap();
    assert!(producer.wait().unwrap().success());
    until(|| {
        let lag = ok(&broker.ottla(&["group", "lag", "g"]));
        lag.contains("TOTAL LAG 0")
    });
    interrupt(&second);
    assert!(second.wait().unwrap().success());
    let mut all = [of_first, of_second]
        .map(|lines| lines.join().unwrap())
        .concat();
    all.sort_unstable();
    assert_eq!(all, (1..=written).collect::<Vec<u64>>());
}

#[test]
fn a_group_goes_on_with_new_partitions_and_with_a_topic_made_again() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    ok(&broker.ottla(&["topic", "create", "t", "-p", "1"]));
    let consume = ["consume", "t", "--group", "g"];
    let mut member = spawn(&broker, &consume, Stdio::null());
    let mut lines = printed(&mut member);
    ok(&produce(&broker, &["t"], b"a\nb\nc\n"));
    for expected in ["a", "b", "c"] {
        assert_eq!(lines.next().unwrap().unwrap(), expected);
    }
    ok(&broker.ottla(&["topic", "alter", "t", "-p", "2"]));
    ok(&produce(&broker, &["t", "-p", "1"], b"new\n"));
    assert_eq!(lines.next().unwrap().unwrap(), "new");

    // The end offset of the new topic is below the position reached in the old one.
    ok(&broker.ottla(&["topic", "delete", "t", "-y"]));
    ok(&broker.ottla(&["topic", "create", "t", "-p", "1"]));
    ok(&produce(&broker, &["t"], b"again\n"));
    assert_eq!(lines.next().unwrap().unwrap(), "again");
    interrupt(&member);
    assert!(member.wait().unwrap().success());
}

#[test]
fn reading_ends_at_a_time_and_a_member_without_partitions_has_nothing_to_wait_for() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let input = b"1700000000000 old\n1700000060000 next\n1700000120000 last\n";
    ok(&produce(&broker, &["t", "-f", "%d %v"], input));
    let span = [
        "--offset",
        "@1700000060",
        "--until",
        "@2023-11-14T22:15:20Z",
    ];
    let read = ok(&broker.ottla(&[&["consume", "t"], &span[..]].concat()));
    assert_eq!(read, "next\n");

    let consume = ["consume", "t", "--group", "g"];
    let mut owner = spawn(&broker, &consume, Stdio::null());
    let mut lines = printed(&mut owner);
    assert_eq!(lines.next().unwrap().unwrap(), "old");
    ok(&broker.ottla(&[&consume[..], &["-e"]].concat()));
    interrupt(&owner);
    assert!(owner.wait().unwrap().success());
}
