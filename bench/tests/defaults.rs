//! Runs the comparison of defaults at minimal scale against a real broker.
#![cfg(feature = "librdkafka")]

use ottla_bench::peer::{Kind, Peer, Places};
use ottla_bench::replay;
use ottla_bench::target::{Durability, Target};
use ottla_testkit::require;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const BENCH: &str = env!("CARGO_BIN_EXE_ottla-bench");

#[test]
fn on_a_slow_disk_every_answer_waits_for_the_delay() {
    require!(STRACE);
    let folder = tempfile::tempdir().unwrap();
    let named = std::env::var_os("OTTLA_BIN");
    let places = Places {
        ottla: named.map_or_else(|| Path::new(BENCH).with_file_name("ottla"), Into::into),
        kafka_server: Default::default(),
        data: folder.path().to_owned(),
        sync_delay: Duration::from_millis(30),
    };
    let peer = Peer::start(Kind::Ottla, &places).unwrap();
    let load = replay::Load {
        in_flight: 1,
        acks: -1,
        ..Target::of(&peer, Durability::Commit)
            .replay(1000, 10_000)
            .unwrap()
    };
    let least_us = replay::run(&load).unwrap().latency_us.min();
    assert!(least_us >= 30_000, "{least_us}");
}

#[test]
fn a_row_is_saved_with_its_bare_loop_and_aims_stay_off_the_page() {
    require!(STRACE);
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(BENCH)
        .args("defaults --rows 1 --brokers 1 --sides slow --seconds 0.1 --data".split(' '))
        .arg(folder.path())
        .output()
        .unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{said}");
    let read = |name| std::fs::read_to_string(folder.path().join(name)).unwrap();
    let rows: serde_json::Value = serde_json::from_str(&read("defaults.json")).unwrap();
    let figures = &rows[0]["figures"];
    assert!(
        figures["bare"]["sync_ms"].as_f64().unwrap() > 2.0,
        "{figures}"
    );
    let page = read("defaults.md");
    assert!(page.contains("| 1 | 1 | Ottla, slow disk |"), "{page}");
    assert!(said.contains("Aim 5") && !page.contains("Aim"), "{said}");
}
