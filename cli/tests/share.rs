//! Tests `ottla consume --share`, and `ottla group` on share and streams groups, against a real
//! broker. `docs/use/queues.md` covers the main path.

mod consumer;
mod streams;

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};

use ottla_testkit::dev::Broker;
use ottla_testkit::process::{run_ok, terminate};
use ottla_testkit::wait::until;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::OTTLA;

const SETTINGS: [&str; 3] = [
    "offsets.topic.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
    "group.share.min.record.lock.duration.ms=1000",
];

/// A broker with the topic `jobs`. Group `g` starts at the earliest offset, and its locks outlast
/// any test unless the test shortens them.
struct Queue {
    broker: Broker,
    folder: TempDir,
}

impl Queue {
    fn new(partitions: u32) -> Queue {
        let folder = tempfile::tempdir().unwrap();
        let long_locks = [
            "group.share.max.record.lock.duration.ms=3600000",
            "group.share.record.lock.duration.ms=3600000",
        ];
        let settings = [&SETTINGS[..], &long_locks].concat();
        let broker = Broker::start_set(&folder.path().join("data"), &settings);
        let queue = Queue { broker, folder };
        queue.run(&format!("topic create jobs -p {partitions}"));
        queue.run("group config g --set share.auto.offset.reset=earliest");
        queue
    }

    /// Runs a command that must exit with `code` and print `words` to standard error. Returns its
    /// standard output.
    #[track_caller]
    fn ends(&self, code: i32, line: &str, words: &str) -> String {
        let output = self.broker.ottla(&Vec::from_iter(line.split(' ')));
        let says = String::from_utf8_lossy(&output.stderr).contains(words);
        assert!(
            output.status.code() == Some(code) && says,
            "{line}: {output:#?}"
        );
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.ends(0, line, "")
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -o json"))).unwrap()
    }

    fn spawn(&self, line: &str) -> Child {
        let mut command = Command::new(OTTLA);
        command
            .args(line.split(' '))
            .env("OTTLA_BOOTSTRAP", &self.broker.address);
        command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    }

    /// Waits until group `g` has this start offset and lag in partition 0.
    fn wait_for_position(&self, start_offset: i64, lag: i64) {
        until(|| {
            let row = &self.json("group lag g")[0];
            row["committed"] == start_offset && row["lag"] == lag
        });
    }

    /// Produces records of which each is larger than the buffer of a pipe, in one batch.
    fn produce_large(&self, count: usize) {
        let value = "x".repeat(100_000);
        self.run(&format!(
            "produce jobs{}",
            format!(" {value}").repeat(count)
        ));
    }
}

#[test]
fn a_count_limits_what_is_acquired_and_every_format_has_the_delivery_count() {
    let queue = Queue::new(1);
    queue.run("produce jobs a b c d e");
    let take = |flags: &str| queue.run(&format!("consume jobs --share g {flags}"));
    assert_eq!(take("-n 2 -f %v%D,"), "a1,b1,");
    assert_eq!(take("-n 0"), "");
    // The first command did not acquire the rest of the batch.
    assert_eq!(take("-n 1 --release -f %v%D"), "c1");
    let record: Value = serde_json::from_str(&take("-n 1 --reject -o json")).unwrap();
    assert_eq!(
        (&record["value"], &record["delivery_count"]),
        (&json!("c"), &json!(2))
    );
    let csv = take("-n 1 -o csv");
    let (header, row) = csv.split_once('\n').unwrap();
    assert!(header.ends_with(",headers,delivery_count"), "{csv}");
    assert!(row.ends_with(",d,[],1\n"), "{csv}");
    queue.wait_for_position(4, 1);
    // The additional column does not keep an export from being imported as records.
    let mut command = Command::new(OTTLA);
    command.args([
        "produce",
        "copy",
        "--input",
        "csv",
        "-b",
        &queue.broker.address,
    ]);
    run_ok(&mut command, csv.as_bytes()).unwrap();
    assert_eq!(queue.run("consume copy -n 1"), "d\n");
    assert!(
        !queue
            .run("consume jobs -n 1 -o json")
            .contains("delivery_count")
    );

    for flag in [
        "--offset start",
        "--from-beginning",
        "--until 3",
        "--exit-at-end",
        "--partitions 0",
        "--key k",
        "--match a",
        "--read-committed",
        "--isolation read_committed",
    ] {
        let words = format!(
            "{} cannot be used with --share",
            flag.split(' ').next().unwrap()
        );
        queue.ends(2, &format!("consume jobs --share g {flag}"), &words);
    }
    queue.ends(2, "consume jobs --share g --group h", "cannot be used with");
    queue.ends(
        2,
        "consume jobs --share g --release --reject",
        "cannot be used with",
    );
    queue.ends(2, "consume jobs --release", "--share");
    queue.ends(3, "consume jbos --share g", "did you mean \"jobs\"");
    queue.ends(0, "consume jobs --share new -n 0", "from now on");
    queue.run("group seek classic --topic jobs --to start");
    queue.ends(4, "consume jobs --share classic", "is not a share group");
}

#[test]
fn a_record_that_was_not_written_is_not_accepted() {
    let queue = Queue::new(1);
    queue.produce_large(3);
    // The reader closes the pipe while the second record is being written.
    let mut worker = queue.spawn("consume jobs --share g -n 3");
    let mut output = worker.stdout.take().unwrap();
    output.read_exact(&mut vec![0; 100_002]).unwrap();
    drop(output);
    assert_eq!(worker.wait().unwrap().code(), Some(1));
    let again = queue.run("consume jobs --share g -n 2 -f %o:%D,");
    assert_eq!(again, "1:2,2:2,");
}

#[test]
fn a_signal_accepts_the_printed_records_and_releases_the_others() {
    let queue = Queue::new(1);
    queue.produce_large(3);
    let mut worker = queue.spawn("consume jobs --share g");
    let mut output = worker.stdout.take().unwrap();
    output.read_exact(&mut [0]).unwrap();
    let group = &queue.json("group describe g")[0];
    assert_eq!(
        (&group["type"], &group["state"]),
        (&json!("share"), &json!("Stable"))
    );
    let assigned = json!([{"topic": "jobs", "partitions": [0]}]);
    assert_eq!(group["members"][0]["assignment"], assigned);
    for refused in ["seek g --to 0", "delete g -y", "offset-delete g -t jobs -y"] {
        queue.ends(4, &format!("group {refused}"), "has members");
    }

    terminate(&worker).unwrap();
    // The notice shows that the signal was handled while the first record is still being written.
    let mut notices = BufReader::new(worker.stderr.take().unwrap()).lines();
    assert!(notices.any(|line| line.unwrap().contains("releasing the records")));
    assert_eq!(output.read_to_end(&mut Vec::new()).unwrap(), 100_000);
    assert!(worker.wait().unwrap().success());
    assert_eq!(queue.json("group describe g")[0]["state"], "Empty");
    let again = queue.run("consume jobs --share g -n 2 -f %o:%D,");
    assert_eq!(again, "1:2,2:2,");
}

#[test]
fn a_signal_during_a_request_does_not_break_the_session() {
    let queue = Queue::new(1);
    queue.run("produce jobs a");
    queue.run("group seek g --share -t jobs --to start");
    let worker = queue.spawn("consume jobs --share g");
    queue.wait_for_position(1, 0);
    terminate(&worker).unwrap();
    let output = worker.wait_with_output().unwrap();
    let notices = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && !notices.contains("lost the connection"),
        "{output:?}"
    );
}

#[test]
fn the_exit_code_says_that_an_acknowledgement_was_not_confirmed() {
    let queue = Queue::new(1);
    queue.run("group config g --set share.record.lock.duration.ms=1s");
    queue.produce_large(1);
    let mut slow = queue.spawn("consume jobs --share g -n 1");
    slow.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    // Another member gets the record once the lock has expired. Its own lock is long.
    queue.run("group config g --reset share.record.lock.duration.ms");
    let mut other = queue.spawn("consume jobs --share g -n 1");
    other.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let slow = slow.wait_with_output().unwrap();
    let notices = String::from_utf8_lossy(&slow.stderr);
    assert!(
        slow.status.code() == Some(7) && notices.contains("E1237"),
        "{notices}"
    );
    assert!(other.wait_with_output().unwrap().status.success());
}

#[test]
fn the_group_commands_read_set_and_delete_start_offsets() {
    let queue = Queue::new(2);
    queue.run("produce jobs -p 0 a b c d");
    let plan = queue.json("group seek g --share -t jobs:0 --to 1 --dry-run");
    assert_eq!(plan[0]["new_offset"], 1);
    assert_eq!(queue.json("group list"), json!([]));
    queue.run("group seek g --share -t jobs --to start");
    assert_eq!(queue.json("group list")[0]["type"], "share");
    // The group exists now, so its type need not be named.
    queue.run("group seek g -t jobs:0 --by 2");
    queue.wait_for_position(2, 2);
    assert_eq!(queue.run("consume jobs --share g -n 1"), "c\n");
    let moved = queue.json("group seek g --to start");
    assert_eq!(
        (&moved[0]["current_offset"], &moved[1]["partition"]),
        (&json!(3), &json!(1))
    );
    assert_eq!(queue.run("consume jobs --share g -n 1"), "a\n");
    queue.wait_for_position(1, 3);
    let top = queue.run("top --looks 1");
    let is_row = |line: &str| line.split_whitespace().take(4).eq(["g", "Empty", "0", "3"]);
    assert!(top.lines().any(is_row), "{top}");

    queue.run("group seek classic -t jobs --to start");
    queue.ends(
        4,
        "group seek classic --share --to end",
        "is not a share group",
    );
    queue.ends(1, "group seek g --to-state 1s", "are not kept");
    queue.ends(1, "group describe g --at 1s", "are not kept");
    queue.ends(
        2,
        "group config g --set share.delivery.count.limit=99",
        "INVALID_CONFIG",
    );

    let address = &queue.broker.address;
    let script =
        |flags: &str| format!("kafka-consumer-groups --bootstrap-server {address} {flags}");
    assert_eq!(queue.run(&script("--list")), "classic\n");
    for action in [
        "--describe",
        "--delete-offsets --topic jobs",
        "--reset-offsets --all-topics --to-latest --execute",
    ] {
        queue.ends(
            1,
            &script(&format!("--group g {action}")),
            "is not a consumer group",
        );
    }
    let configs = |flags: &str| {
        queue.run(&format!(
            "kafka-configs --bootstrap-server {address} {flags}"
        ))
    };
    let altered = configs("--group g --alter --add-config share.isolation.level=read_committed");
    assert_eq!(altered, "Completed updating config for group g.\n");
    let described = configs("--entity-type groups --describe");
    assert!(
        described.contains("Dynamic configs for group g are:\n"),
        "{described}"
    );
    assert!(described.contains("DYNAMIC_GROUP_CONFIG:share.isolation.level=read_committed"));

    queue.ends(2, "group offset-delete g -t jobs:0 -y", "whole topics");
    let deleted = queue.json("group offset-delete g -t jobs -y");
    assert_eq!(
        (&deleted[0]["offset"], &deleted[1]["status"]),
        (&json!(1), &json!("DELETED"))
    );
    assert_eq!(queue.json("group lag g"), json!([]));
    queue.run("group delete g -y");
    queue.ends(3, "group describe g", "does not exist");
}
