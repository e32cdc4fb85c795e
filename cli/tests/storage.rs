//! Tests `ottla storage` as a user runs it, on a directory written by a real broker.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use ottla_testkit::dev::Broker;

use crate::OTTLA;
use serde_json::Value;

fn ottla(arguments: &[&str]) -> Output {
    Command::new(OTTLA).args(arguments).output().unwrap()
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)))
}

fn produce(broker: &Broker, topic: &str, lines: &str) {
    let mut child = Command::new(OTTLA)
        .args(["produce", topic])
        .env("OTTLA_BOOTSTRAP", &broker.address)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    std::io::Write::write_all(&mut input, lines.as_bytes()).unwrap();
    drop(input);
    assert!(child.wait().unwrap().success());
}

/// Writes twenty batches to one partition and kills the broker. The journal is disabled, because
/// its replay would undo the damage that these tests cause.
fn directory(data: &Path) -> PathBuf {
    let broker = Broker::start_set(data, &["ottla.journal.bytes=0"]);
    assert!(
        broker
            .ottla(&["topic", "create", "orders", "-p", "1"])
            .status
            .success()
    );
    for batch in 0..20 {
        produce(
            &broker,
            "orders",
            &format!("first of {batch}\nsecond of {batch}\n"),
        );
    }
    let held = ottla(&["storage", "check", data.to_str().unwrap()]);
    assert_eq!(held.status.code(), Some(4), "{held:?}");
    let text = String::from_utf8_lossy(&held.stderr).into_owned();
    assert!(
        text.contains(&format!("process {}", broker.process.id())),
        "{text}"
    );
    drop(broker);
    data.join("orders-0/00000000000000000000.log")
}

#[test]
fn a_directory_is_checked_and_shown_and_damage_has_a_place_and_an_exit_code() {
    let data = tempfile::tempdir().unwrap();
    let log = directory(data.path());
    let dir = data.path().to_str().unwrap();
    let sound = ottla(&[
        "storage", "check", dir, "--topic", "orders", "--all", "-o", "json",
    ]);
    assert_eq!(sound.status.code(), Some(0), "{sound:?}");
    let sound = json(&sound);
    assert_eq!(sound[0]["records"], 40, "{sound}");

    let file = log.to_str().unwrap();
    let batches = json(&ottla(&["storage", "dump", file, "-o", "json"]));
    let batches = batches[0]["entries"].as_array().unwrap().clone();
    assert!(batches.len() >= 20 && batches.iter().all(|batch| batch["valid"] == true));
    let records = json(&ottla(&[
        "storage",
        "dump",
        file,
        "--records",
        "-o",
        "json",
    ]));
    let records = records[0]["entries"].as_array().unwrap();
    assert_eq!(records.len(), 40);
    assert_eq!(
        (&records[3]["offset"], &records[3]["value"]),
        (&3.into(), &"second of 1".into())
    );
    let tail = [
        "storage", "dump", file, "-r", "--from", "38", "-n", "1", "-o", "ndjson",
    ];
    let tail = String::from_utf8(ottla(&tail).stdout).unwrap();
    assert!(
        tail.contains("first of 19") && tail.lines().count() == 1,
        "{tail}"
    );

    let position = batches[5]["position"].as_u64().unwrap();
    let mut bytes = std::fs::read(&log).unwrap();
    bytes[position as usize + 65] ^= 0xff;
    std::fs::write(&log, bytes).unwrap();
    let damaged = ottla(&["storage", "check", dir, "-o", "json"]);
    assert_eq!(damaged.status.code(), Some(8), "{damaged:?}");
    let findings = json(&damaged);
    let finding = findings
        .as_array()
        .unwrap()
        .iter()
        .find(|f| f["severity"] == "damage");
    let finding = finding.unwrap();
    assert_eq!(finding["position"], position, "{finding}");
    assert_eq!(finding["first_offset"], batches[5]["base_offset"]);
    assert_eq!(finding["readable_after"], batches.len() - 6);
    let shown = ottla(&["storage", "dump", file, "-o", "json"]);
    assert_eq!(shown.status.code(), Some(8));
    assert_eq!(json(&shown)[0]["entries"][5]["valid"], false);
}

#[test]
fn a_segment_that_a_copy_has_left_behind_is_no_damage_and_a_repair_moves_it() {
    let data = tempfile::tempdir().unwrap();
    let log = directory(data.path());
    let (dir, file) = (data.path().to_str().unwrap(), log.to_str().unwrap());
    let batches = json(&ottla(&["storage", "dump", file, "-o", "json"]));
    let number = |at: usize, field: &str| batches[0]["entries"][at][field].as_u64().unwrap();
    let leftover = log.with_file_name(format!("{:020}.log", number(5, "base_offset")));
    let range = number(5, "position") as usize..number(7, "position") as usize;
    std::fs::write(&leftover, &std::fs::read(&log).unwrap()[range]).unwrap();
    let earlier = log.metadata().unwrap().modified().unwrap();
    let opened = std::fs::File::open(&leftover).unwrap();
    opened.set_modified(earlier).unwrap();
    for command in [&["check"][..], &["repair", "--dry-run"], &["repair"]] {
        assert!(leftover.exists());
        let output = ottla(&[&["storage"], command, &[dir, "-o", "json"]].concat());
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        assert!(json(&output).to_string().contains("older than its log"));
    }
    assert!(!leftover.exists());
    let checked = ottla(&[
        "storage", "check", dir, "-t", "orders", "--all", "-o", "json",
    ]);
    assert_eq!(json(&checked)[0]["records"], 40, "{checked:?}");
}

#[test]
fn every_file_of_a_directory_can_be_shown() {
    let data = tempfile::tempdir().unwrap();
    directory(data.path());
    let all = ottla(&[
        "storage",
        "dump",
        data.path().to_str().unwrap(),
        "-o",
        "json",
    ]);
    let all = json(&all);
    let of = |suffix: &str| {
        let files = all.as_array().unwrap().iter();
        let mut files = files.filter(|file| file["file"].as_str().unwrap().ends_with(suffix));
        files
            .next()
            .unwrap_or_else(|| panic!("no {suffix} in {all}"))["entries"]
            .clone()
    };
    assert!(of("meta.properties").to_string().contains("cluster.id"));
    assert!(of("partition.metadata").to_string().contains("topic_id"));
    assert_eq!(of("orders-0/00000000000000000000.log")[0]["base_offset"], 0);
    let missing = ottla(&["storage", "dump", "/nowhere/at/all"]);
    assert_eq!(missing.status.code(), Some(3));
}

#[test]
fn recent_append_times_are_shown_up_to_a_torn_entry() {
    let entry = [
        &30_u32.to_be_bytes()[..],
        &0x0f03_1e59_u32.to_be_bytes(),
        &1_u128.to_be_bytes(),
        &3_i32.to_be_bytes(),
        &7_i32.to_be_bytes(),
        // As zigzag numbers: no skew, a gap of 5 offsets, 2 offsets at 50 ms, and 1 after 10 more.
        &[1, 9, 4, 100, 2, 20],
    ]
    .concat();
    let data = tempfile::tempdir().unwrap();
    let dump = |name: &str, tail: &[u8], flags: &[&str]| {
        let path = data.path().join(name);
        std::fs::write(&path, [&entry[..], tail].concat()).unwrap();
        let command = ["storage", "dump", path.to_str().unwrap(), "-o", "json"];
        let shown = ottla(&[&command[..], flags].concat());
        (shown.status.code(), json(&shown)[0]["entries"].clone())
    };
    let row = |start_offset: i64, end_offset: i64, append_time: i64| {
        serde_json::json!({
            "position": 0, "topic_id": "AAAAAAAAAAAAAAAAAAAAAQ", "partition": 3, "leader_epoch": 7,
            "start_offset": start_offset, "end_offset": end_offset, "append_time": append_time,
            "marker_skew_ms": null, "valid": true,
        })
    };
    let all = dump("ottla-append-times-0", &[0; 20], &[]);
    let rows = vec![row(5, 7, 50), row(7, 8, 60)];
    assert_eq!(all, (Some(0), Value::Array(rows)));
    let later = dump("ottla-append-times-0", &entry, &["--from", "7", "-n", "1"]);
    assert_eq!(later, (Some(0), Value::Array(vec![row(7, 8, 60)])));
    let (code, torn) = dump("ottla-append-times-1", &entry[..20], &[]);
    assert_eq!(code, Some(8));
    assert_eq!(torn[2]["position"], 38);
    assert_eq!(torn[2]["valid"], false);
}

fn values(broker: &Broker) -> Vec<String> {
    let read = broker.ottla(&["consume", "orders", "-e", "-f", "%v\\n"]);
    assert!(read.status.success(), "{read:?}");
    let text = String::from_utf8(read.stdout).unwrap();
    text.lines().map(str::to_owned).collect()
}

#[test]
fn a_damaged_log_is_repaired_as_the_user_chooses_and_the_broker_serves_the_rest() {
    let data = tempfile::tempdir().unwrap();
    let log = directory(data.path());
    let dir = data.path().to_str().unwrap();
    let batches = json(&ottla(&[
        "storage",
        "dump",
        log.to_str().unwrap(),
        "-o",
        "json",
    ]));
    let position = batches[0]["entries"][5]["position"].as_u64().unwrap() as usize;
    let mut bytes = std::fs::read(&log).unwrap();
    // Corrupt the batch length, so that the start of the next batch is unknown.
    bytes[position + 9] ^= 0x55;
    std::fs::write(&log, bytes).unwrap();

    let refused = ottla(&["storage", "repair", dir]);
    assert_eq!(refused.status.code(), Some(8), "{refused:?}");
    let dry = ottla(&["storage", "repair", dir, "--skip-damaged", "--dry-run"]);
    assert_eq!(dry.status.code(), Some(0), "{dry:?}");
    assert_eq!(ottla(&["storage", "check", dir]).status.code(), Some(8));
    let done = ottla(&["storage", "repair", dir, "--skip-damaged", "-o", "json"]);
    assert_eq!(done.status.code(), Some(0), "{done:?}");
    let steps = json(&done);
    let kept = steps
        .as_array()
        .unwrap()
        .iter()
        .find_map(|step| step["kept"].as_str());
    assert!(data.path().join(kept.unwrap()).is_file(), "{steps}");
    assert_eq!(ottla(&["storage", "check", dir]).status.code(), Some(0));
    let both = ottla(&["storage", "repair", dir, "--skip-damaged", "--truncate"]);
    assert_eq!(both.status.code(), Some(2));

    let broker = Broker::start(data.path());
    let values = values(&broker);
    assert_eq!(values.len(), 38, "{values:?}");
    assert!(
        values.iter().all(|value| !value.ends_with(" of 5")),
        "{values:?}"
    );
    produce(&broker, "orders", "later\n");
    assert_eq!(self::values(&broker).len(), 39);
}

#[test]
fn zeros_that_a_killed_broker_had_written_ahead_are_worth_a_note_and_no_damage() {
    let data = tempfile::tempdir().unwrap();
    let dir = data.path().to_str().unwrap();
    let log = data.path().join("orders-0/00000000000000000000.log");
    let broker = Broker::start_set(data.path(), &["ottla.journal.bytes=0"]);
    let create = ["topic", "create", "orders", "-p", "1"];
    assert!(broker.ottla(&create).status.success());
    for batch in 0..20 {
        produce(
            &broker,
            "orders",
            &format!("{}{batch}\n", "x".repeat(9_000)),
        );
    }
    drop(broker);
    let zeros = || {
        let bytes = std::fs::read(&log).unwrap();
        bytes.iter().rev().take_while(|byte| **byte == 0).count()
    };
    assert!(zeros() > 8_000, "{}", zeros());

    let checked = ottla(&["storage", "check", dir, "-o", "json"]);
    assert_eq!(checked.status.code(), Some(0), "{checked:?}");
    let said = json(&checked);
    let note = said.as_array().unwrap().iter();
    let mut note = note.filter(|f| f["what"].to_string().contains("zeros were written ahead"));
    let note = note.next().unwrap_or_else(|| panic!("{said}"));
    assert_eq!(note["severity"], "note", "{said}");
    let all = json(&ottla(&["storage", "check", dir, "--all", "-o", "json"]));
    let orders = all.as_array().unwrap().iter();
    let mut orders = orders.filter(|partition| partition["partition"] == "orders-0");
    assert_eq!(orders.next().unwrap()["bytes"], note["position"], "{all}");
    let shown = ottla(&["storage", "dump", log.to_str().unwrap(), "-o", "json"]);
    assert_eq!(shown.status.code(), Some(0), "{shown:?}");
    let batches = json(&shown)[0]["entries"].as_array().unwrap().clone();
    assert!(batches.len() == 20 && batches.iter().all(|batch| batch["valid"] == true));
    let repaired = ottla(&["storage", "repair", dir]);
    assert_eq!(repaired.status.code(), Some(0), "{repaired:?}");

    let broker = Broker::start(data.path());
    assert_eq!(values(&broker).len(), 20);
    produce(&broker, "orders", "later\n");
    assert_eq!(values(&broker).len(), 21);
}

/// A directory without broker data has no damage, but reporting it as intact would mislead a user
/// who meant another directory.
#[test]
fn a_folder_without_data_of_a_broker_is_no_sound_one() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let check = |dir: &Path| {
        let checked = ottla(&["storage", "check", dir.to_str().unwrap()]);
        assert_eq!(checked.status.code(), Some(3), "{checked:?}");
        assert!(checked.stdout.is_empty(), "{checked:?}");
        String::from_utf8(checked.stderr).unwrap()
    };
    assert!(check(&data).contains("the directory is empty"));
    std::fs::write(data.join("notes.txt"), "mine").unwrap();
    assert!(check(&data).contains("notes.txt"));
    std::fs::create_dir(data.join("orders-0")).unwrap();
    assert!(check(&data).contains("is not a data directory"));
    assert!(check(&folder.path().join("none")).contains("there is no directory"));
    let left: Vec<_> = std::fs::read_dir(&data).unwrap().collect();
    assert_eq!(left.len(), 2, "it is left as it was: {left:?}");

    directory(&data);
    let within = check(&data.join("orders-0"));
    assert!(within.contains("is inside the data directory"), "{within}");
}

#[test]
fn only_a_directory_of_kafka_is_adopted() {
    let data = tempfile::tempdir().unwrap();
    directory(data.path());
    let ours = ottla(&["storage", "adopt", data.path().to_str().unwrap()]);
    assert_eq!(ours.status.code(), Some(4), "{ours:?}");
    let empty = tempfile::tempdir().unwrap();
    let nobodys = ottla(&["storage", "adopt", empty.path().to_str().unwrap()]);
    assert_eq!(nobodys.status.code(), Some(3), "{nobodys:?}");
    let identity = "version=1\ncluster.id=c\nnode.id=1\ndirectory.id=AAAAAAAAQAAAAAAAAAAAAQ\n";
    std::fs::write(empty.path().join("meta.properties"), identity).unwrap();
    let without = ottla(&["storage", "adopt", empty.path().to_str().unwrap()]);
    assert_eq!(without.status.code(), Some(3), "{without:?}");
    let said = String::from_utf8_lossy(&without.stderr).into_owned();
    assert!(said.contains("has no __cluster_metadata-0"), "{said}");
}

#[test]
fn the_metadata_of_a_directory_is_checked_too() {
    let folder = tempfile::tempdir().unwrap();
    directory(folder.path());
    let data = folder.path();
    let dir = data.to_str().unwrap();
    let sound = ottla(&["storage", "check", dir]);
    assert!(sound.status.success(), "{sound:?}");
    let metadata = data.join("ottla-metadata");
    let state = metadata.join("hard-state");
    let mut bytes = std::fs::read(&state).unwrap();
    bytes[7] ^= 0xff;
    std::fs::write(&state, bytes).unwrap();
    let checked = ottla(&["storage", "check", dir, "-o", "json"]);
    assert_eq!(checked.status.code(), Some(8), "{checked:?}");
    let found = json(&checked);
    let of_metadata: Vec<_> = found
        .as_array()
        .unwrap()
        .iter()
        .filter(|finding| finding["file"] == "ottla-metadata")
        .collect();
    assert_eq!(of_metadata.len(), 1, "{found}");
    assert_eq!(of_metadata[0]["severity"], "damage");
    let what = of_metadata[0]["what"].as_str().unwrap();
    assert!(what.contains("hard-state is damaged"), "{what}");
    // With `-t`, only that topic is checked, and the damaged metadata is not reported.
    let one = ottla(&["storage", "check", dir, "-t", "orders"]);
    assert!(one.status.success(), "{one:?}");
}
