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

/// Runs the command, and returns its output and the page. It fails if a record is lost.
fn defaults(folder: &Path, words: &str) -> (String, String) {
    let mut command = Command::new(BENCH);
    command.arg("defaults").args(words.split(' '));
    command.arg("--data").arg(folder).arg("--out").arg(folder);
    let output = command.output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{said}");
    let page = std::fs::read_to_string(folder.join("defaults.md")).unwrap();
    (said, page)
}

#[test]
fn a_part_rewrites_only_its_section_and_aims_stay_off_the_page() {
    require!(STRACE);
    let folder = tempfile::tempdir().unwrap();
    let words = "--rows 1 --brokers 1 --sides slow --seconds 0.1 --pairs 1";
    let (said, first) = defaults(folder.path(), words);
    assert!(first.contains("| figure | Ottla, slow disk |"), "{first}");
    assert!(first.contains("| broker CPU, % of a core |"), "{first}");
    let (_, rest) = first.split_once("median of a sync, ms: ").unwrap();
    let sync_ms: f64 = rest.lines().next().unwrap().parse().unwrap();
    assert!(sync_ms >= 2.0, "{first}");
    assert!(said.contains("plus two syncs") && !first.contains("plus two"));
    let (_, page) = defaults(folder.path(), "idle --scale 0.001 --pairs 1");
    assert!(
        page.starts_with(&first) && page.contains("10 topics of 10 "),
        "{page}"
    );
}

/// The cases with one broker are left out, because a new tier waits for 20 s before it uploads.
#[test]
fn the_peak_and_the_neighbours_on_three_brokers_get_their_figures() {
    let folder = tempfile::tempdir().unwrap();
    let small = "--only ottla --scale 0.001 --pairs 1";
    defaults(folder.path(), &format!("peak {small}"));
    let (_, page) = defaults(folder.path(), &format!("neighbours --brokers 3 {small}"));
    for row in ["over TLS, MB/s |", "| a bulk producer", "| a move"] {
        assert!(page.contains(row), "{page}");
    }
}
