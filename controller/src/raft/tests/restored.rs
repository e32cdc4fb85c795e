//! A voter is restored from a copy while the whole quorum is down, and another voter lags.

use ottla_storage::disk::memory::Crash;
use ottla_storage::disk::{read_file, write_file_atomically};

use super::cluster::Bus;
use super::*;

const RESTORED: usize = 0;
const COMPLETE: usize = 1;
const LAGGING: usize = 2;

#[derive(Clone, Copy, PartialEq)]
enum Copied {
    /// The copy is so old that the lagging voter has seen the restored voter advance beyond it.
    Early,
    AfterLaggingStopped,
}

fn copy(from: &MemoryDisk) -> MemoryDisk {
    let (to, mut folders) = (MemoryDisk::new(), vec![state::DIRECTORY.to_owned()]);
    while let Some(folder) = folders.pop() {
        to.create_dir(&folder).unwrap();
        for entry in from.list(&folder).unwrap() {
            let path = format!("{folder}/{}", entry.name);
            if entry.is_dir {
                folders.push(path);
            } else {
                let bytes = read_file(from, &path, 1 << 30).unwrap();
                write_file_atomically(&to, &path, &bytes).unwrap();
            }
        }
    }
    to
}

/// Only `COMPLETE` has the topic "late", and it is down. The two others have just started.
fn two_that_lack_a_topic(seed: u64, copied: Copied) -> Bus {
    two_that_lack_a_topic_and_restarts(seed, copied, 0)
}

/// After the copy, `RESTORED` and `COMPLETE` restart this often, so `COMPLETE` has later terms.
fn two_that_lack_a_topic_and_restarts(seed: u64, copied: Copied, restarts: u64) -> Bus {
    let mut bus = Bus::new(seed, 3);
    bus.run(&Command::RegisterBroker(registration(0, 1)));
    bus.settle();
    let mut old = copy(&bus.nodes[RESTORED].disk);
    bus.run(&create("early"));
    bus.run_ms(2_000);
    bus.stop(LAGGING, Crash::Process);
    if copied == Copied::AfterLaggingStopped {
        old = copy(&bus.nodes[RESTORED].disk);
    }
    for _ in 0..restarts {
        for node in [RESTORED, COMPLETE] {
            bus.stop(node, Crash::Process);
            bus.start(node);
        }
        bus.wait_for_leader();
    }
    bus.run(&create("late"));
    bus.run_ms(2_000);
    bus.stop(COMPLETE, Crash::Process);
    bus.stop(RESTORED, Crash::Process);
    bus.run_ms(500);
    bus.replace_disk(RESTORED, old);
    bus.start(RESTORED);
    bus.start(LAGGING);
    bus
}

#[test]
fn a_voter_that_is_known_to_be_restored_elects_nobody_until_the_absent_one_is_back() {
    for seed in 0..20 {
        let mut bus = two_that_lack_a_topic(seed, Copied::Early);
        bus.run_ms(60_000);
        assert_eq!(bus.leader(), None, "seed {seed}");
        bus.start(COMPLETE);
        assert!(bus.settle().topics.by_name("late").is_some(), "seed {seed}");
    }
}

#[test]
fn voters_that_start_within_the_grace_period_elect_the_longest_log() {
    for seed in 0..20 {
        let mut bus = two_that_lack_a_topic(seed, Copied::AfterLaggingStopped);
        bus.run_ms(seed * 230);
        bus.start(COMPLETE);
        assert!(bus.settle().topics.by_name("late").is_some(), "seed {seed}");
    }
}

#[test]
fn without_the_stored_positions_the_election_goes_on() {
    let mut bus = two_that_lack_a_topic(1, Copied::Early);
    bus.stop(LAGGING, Crash::Process);
    let disk = &bus.nodes[LAGGING].disk;
    disk.remove(state::VOTER_POSITIONS).unwrap();
    bus.start(LAGGING);
    bus.run(&create("after"));
    assert!(bus.image(LAGGING).topics.by_name("early").is_some());
}

#[test]
fn a_voter_whose_committed_entries_the_leader_lacks_stops_and_keeps_them() {
    for seed in 0..20 {
        let copied = Copied::AfterLaggingStopped;
        let mut bus = two_that_lack_a_topic_and_restarts(seed, copied, seed % 4);
        bus.run(&create("after"));
        bus.start(COMPLETE);
        let end = bus.nodes[COMPLETE].controller.as_ref().unwrap().log_end();
        bus.run_ms(5_000);
        let runs = bus.nodes.iter().map(|node| node.controller.is_some());
        assert_eq!(Vec::from_iter(runs), [true, false, true], "seed {seed}");
        bus.start(COMPLETE);
        let kept = bus.nodes[COMPLETE].controller.as_ref().unwrap().log_end();
        assert_eq!((kept.term, kept.index), (end.term, end.index));
    }
}

#[test]
#[should_panic(expected = "has diverged although no disk was replaced")]
fn the_bus_fails_a_test_in_which_a_voter_diverges_without_a_known_cause() {
    let mut bus = two_that_lack_a_topic(0, Copied::AfterLaggingStopped);
    bus.has_replaced_disk = false;
    bus.run(&create("after"));
    bus.start(COMPLETE);
    bus.run_ms(5_000);
}

#[test]
fn five_voters_do_not_wait_for_one() {
    let mut bus = Bus::new(1, 5);
    bus.settle();
    (0..5).for_each(|node| bus.stop(node, Crash::Process));
    (1..5).for_each(|node| bus.start(node));
    bus.run_ms(4_000);
    assert!(bus.leader().is_some());
}
