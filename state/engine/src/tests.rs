//! End-to-end tests of the library, from topic-level queries down to the logs.

mod histories;
mod world;

use ottla_protocol::types::TopicId;
use ottla_state::query::{CutPoint, PartitionQuery, Query, Via, Want, decode, encode};
use ottla_state::topic::{
    CheckResult, Entries, Entry, ResolvedCut, delete_snapshots, snapshots, take_snapshots,
};
use ottla_state::{At, Cut, Digest, Refusal, StateError};
use ottla_storage::disk::memory::Crash;
use ottla_storage::disk::{Disk, read_file};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use world::{TOPIC, Transaction, World};

fn all(mut entries: Entries, world: &mut World) -> Vec<Entry> {
    std::iter::from_fn(|| entries.next(world).unwrap()).collect()
}

/// Asserts the state, both by reading it in pages and by its digest.
fn assert_state(world: &mut World, cut: &ResolvedCut) {
    let mut expected: Vec<Entry> = world.map(cut).into_values().collect();
    expected.sort_by_key(|entry| (entry.partition, entry.record.offset));
    let (state, mut found, mut after) = (cut.state(world, b"").unwrap(), Vec::new(), None);
    loop {
        let (page, next) = state.page(after, 7);
        found.extend(all(page.records().entries(), world));
        after = next;
        if next.is_none() {
            break;
        }
    }
    assert_eq!(found, expected);
    let mut digests = vec![Digest::default(); world.logs.len()];
    for Entry { partition, record } in expected {
        let headers = record
            .headers
            .iter()
            .map(|(name, value)| (&name[..], value.as_deref()));
        digests[partition as usize].add(&record.key.unwrap(), &record.value.unwrap(), headers);
    }
    assert_eq!(cut.digest(world).unwrap(), digests);
}

fn assert_latest(world: &mut World) {
    let cut = world.latest();
    assert_state(world, &cut);
}

/// Creates one partition with one batch per key.
fn with_keys(count: usize) -> World {
    let mut world = World::new(1);
    for n in 0..count {
        world.write(0, None, &[(Some(&format!("k{n}")), Some("some value"))]);
    }
    world
}

fn snapshot_offsets(world: &mut World) -> Vec<i64> {
    snapshots(world, TOPIC)
        .unwrap()
        .iter()
        .map(|one| one.snapshot.offset)
        .collect()
}

#[test]
fn a_transfer_counts_in_both_partitions_or_in_neither() {
    let world = &mut World::new(2);
    world.transactions.push(Transaction::default());
    world.write(0, Some(0), &[(Some("from"), Some("-5"))]);
    world.write(1, Some(0), &[(Some("to"), Some("+5"))]);
    world.end(0, true);
    let by_offsets = |text: &str| At::Offsets(text.parse().unwrap());
    let cuts = [
        (At::Time(2), 0, 0),
        (At::Time(3), 2, 3),
        (by_offsets("0:3,1:0"), 0, 0),
        (by_offsets("0:2,1:2"), 2, 2),
    ];
    for (at, keys, resume) in cuts {
        let state = ResolvedCut::at(world, TOPIC, &at)
            .unwrap()
            .state(world, b"")
            .unwrap();
        assert_eq!(
            (state.keys(), state.resume().0[0]),
            (keys, resume),
            "{at:?}"
        );
    }
}

#[test]
fn cuts_that_are_not_there_are_refused_with_those_that_are() {
    let world = &mut with_keys(5);
    let before = world.latest();
    world.trim(0, 2);
    assert!(matches!(
        before.digest(world),
        Err(StateError::OutsideWindow { .. })
    ));
    let refusals = [
        (
            At::Time(4),
            "the oldest cut is 1970-01-01T00:00:00.005Z (offsets 0:5)",
        ),
        (At::Age(i64::MAX), "the oldest cut"),
        (At::Offsets(Cut(vec![4])), "the oldest cut"),
        (
            At::Offsets(Cut(vec![6])),
            "beyond the end of partition 0, which is 5",
        ),
        (At::Offsets(Cut(vec![5, 0])), "the topic has 1"),
        (At::Time(i64::MAX), "lies in the future"),
    ];
    for (at, words) in refusals {
        let said = ResolvedCut::at(world, TOPIC, &at).unwrap_err().to_string();
        assert!(said.contains(words), "{said}");
    }
    let soon = ResolvedCut::at(world, TOPIC, &At::Time(500)).unwrap();
    assert!(world.now_ms > 500 && soon.offsets() == world.ends());
}

#[test]
fn a_reader_is_told_when_its_records_go_or_become_others() {
    let world = &mut with_keys(5);
    let state = world.latest().state(world, b"").unwrap();
    world.write(0, None, &[(Some("k3"), Some("newer"))]);
    world.compact(0);
    assert!(matches!(
        state.records().next(world),
        Err(StateError::OutsideWindow { .. })
    ));
    take_snapshots(world, TOPIC).unwrap();
    let state = world.latest().state(world, b"").unwrap();
    world.logs[0].epoch += 1;
    let refused = state.records().next(world);
    assert!(matches!(
        refused,
        Err(StateError::Refused {
            refusal: Refusal::Truncated,
            ..
        })
    ));
    assert!(snapshot_offsets(world).is_empty());
}

#[test]
fn a_broker_that_is_away_is_waited_for_but_not_for_ever() {
    let world = &mut with_keys(5);
    world.outage = 20;
    assert_latest(world);
    world.outage = usize::MAX;
    let said = ResolvedCut::at(world, TOPIC, &At::Latest)
        .unwrap_err()
        .to_string();
    assert_eq!(said, "partition 0 of \"accounts\": nobody listens");
}

#[test]
fn the_next_page_is_packed_ahead_and_asked_for_again_if_it_is_lost() {
    for (outage, is_forgotten, reads) in [(0, false, 0), (0, true, 1), (3, false, 1)] {
        let world = &mut World::new(2);
        world.write(0, None, &[(Some("a"), Some("1"))]);
        world.write(1, None, &[(Some("b"), Some("2"))]);
        let cut = world.latest();
        let mut pages = cut.state(world, b"").unwrap().records();
        assert_eq!(pages.next(world).unwrap().unwrap().partition, 0);
        world.outage = outage;
        world.held.retain(|_, _| !is_forgotten);
        world.logs[1].read.set(0);
        let expected = world.map(&cut).remove(&b"b"[..]).unwrap();
        assert_eq!(all(pages.entries(), world), [expected]);
        assert_eq!(world.logs[1].read.get(), reads);
    }
}

#[test]
fn a_snapshot_or_the_index_spares_the_log() {
    for has_snapshot in [true, false] {
        let world = &mut with_keys(100);
        match has_snapshot {
            true => drop(take_snapshots(world, TOPIC).unwrap()),
            false => (0..2).for_each(|_| world.follow(0)),
        }
        world.write(0, None, &[(Some("k1"), None)]);
        world.logs[0].read.set(0);
        assert_eq!(world.latest().digest(world).unwrap()[0].keys, 99);
        assert!(world.latest().get(world, &[b"k2"]).unwrap().entry.is_some());
        assert!(world.logs[0].read.get() < 10, "{:?}", world.logs[0].read);
    }
}

#[test]
fn a_list_of_committed_records_needs_only_the_log_after_its_first_offset() {
    let world = &mut with_keys(100);
    let cut = world.latest();
    // Retention advances the log start offset, and keeps the window.
    world.logs[0].bounds.log_start = 50;
    world.logs[0].read.set(0);
    let committed = cut.committed(world, &[97]).unwrap().remove(0);
    assert_eq!(committed.records, (97..100).collect());
    assert_eq!((committed.removed, world.logs[0].read.get()), (0, 3));
    let refused = cut.committed(world, &[49]);
    assert!(matches!(refused, Err(StateError::OutsideWindow { .. })));
    let committed = world.latest().committed(world, &[49]).unwrap().remove(0);
    assert_eq!((committed.records.len(), committed.removed), (50, 1));
    world.logs[0].bounds.cuts_by_stamps = false;
    let refused = world.latest().committed(world, &[]).unwrap_err();
    assert!(refused.to_string().contains("feature level 1"), "{refused}");
}

#[test]
fn snapshots_expire_by_number_and_by_age() {
    let world = &mut with_keys(0);
    for _ in 0..4 {
        take_snapshots(world, TOPIC).unwrap();
        world.write(0, None, &[(Some("k"), Some("v"))]);
        world.pass(300);
    }
    assert_eq!(snapshot_offsets(world), [2, 3]);
    world.pass(500);
    assert_eq!(snapshot_offsets(world), [3]);
    assert_eq!(delete_snapshots(world, TOPIC).unwrap().len(), 1);
    assert_eq!(world.logs[0].disk.list("log/state-snapshots").unwrap(), []);
}

#[test]
fn a_power_cut_at_any_step_leaves_a_whole_snapshot_or_none() {
    for steps in 0.. {
        let world = &mut with_keys(30);
        world.logs[0].disk.halt_after(steps);
        let is_taken = take_snapshots(world, TOPIC).is_ok();
        world.logs[0].disk.crash(Crash::PowerLoss { seed: steps });
        let checks = world.latest().verify(world).unwrap();
        assert!(
            checks
                .iter()
                .all(|check| matches!(check.verdict, CheckResult::Equal(_))),
            "{checks:?}"
        );
        assert_eq!(take_snapshots(world, TOPIC).unwrap().len(), 1);
        if is_taken {
            assert!(steps > 20 && checks.len() == 2);
            break;
        }
    }
}

#[test]
fn no_wrong_byte_of_a_snapshot_reaches_an_answer() {
    let folder = "log/state-snapshots/00000000000000000004";
    for file in ["00000000000000000000.log", "keys", "contents", "summary"] {
        for position in 0.. {
            let world = &mut with_keys(4);
            take_snapshots(world, TOPIC).unwrap();
            world.write(0, None, &[(Some("k0"), None), (Some("k3"), Some("newer"))]);
            let (disk, path) = (&*world.logs[0].disk, format!("{folder}/{file}"));
            let Some(&byte) = read_file(disk, &path, 1 << 20).unwrap().get(position) else {
                break;
            };
            disk.corrupt(&path, position as u64, &[byte ^ 1]).unwrap();
            assert_latest(world);
        }
    }
}

#[test]
fn the_proof_names_the_first_key_that_differs_and_what_is_damaged() {
    let world = &mut with_keys(9);
    take_snapshots(world, TOPIC).unwrap();
    let mut other = with_keys(5);
    other.write(0, None, &[(Some("k5"), Some("forged"))]);
    world.logs[0].batches[5] = other.logs[0].batches.pop().unwrap();
    let check = world.latest().verify(world).unwrap().pop().unwrap();
    assert_eq!(
        (check.via, check.verdict),
        (Via::Snapshot, CheckResult::Differs(Some("k5".into())))
    );
    let keys = "log/state-snapshots/00000000000000000009/keys";
    world.logs[0].disk.corrupt(keys, 0, b"damage").unwrap();
    let check = world.latest().verify(world).unwrap().pop().unwrap();
    assert!(matches!(check.verdict, CheckResult::Damaged(why) if why.contains("keys")));
    assert!(snapshot_offsets(world).is_empty());
}

#[test]
fn a_damaged_log_gives_no_older_value() {
    let world = &mut with_keys(2);
    world.write(0, None, &[(Some("k0"), Some("newer"))]);
    let newer = &mut world.logs[0].batches[2];
    newer.flipped = Some(memchr::memmem::find(newer.batch.bytes(), b"k0").unwrap());
    let cut = world.latest();
    for error in [
        cut.digest(world).unwrap_err(),
        cut.get(world, &[b"k0"]).unwrap_err(),
    ] {
        assert!(
            error
                .to_string()
                .ends_with("offset 2: its checksum is wrong"),
            "{error}"
        );
    }
}

#[test]
fn a_damaged_abort_marker_does_not_commit_its_transaction() {
    let world = &mut with_keys(1);
    world.transactions.push(Default::default());
    world.write(0, Some(0), &[(Some("k0"), Some("aborted"))]);
    world.end(0, false);
    world.write(0, None, &[(Some("k0"), Some("newer"))]);
    let cut = world.latest();
    // The marker's type is the last byte of its key.
    world.logs[0].batches[2].flipped = Some(69);
    let error = cut.digest(world).unwrap_err().to_string();
    assert!(
        error.ends_with("offset 2: its checksum is wrong"),
        "{error}"
    );
}

#[test]
fn a_digest_tells_null_from_empty_and_where_a_key_ends() {
    let of = |key: &str, value: &str, header: Option<Option<&[u8]>>| {
        let mut digest = Digest::default();
        digest.add(
            key.as_bytes(),
            value.as_bytes(),
            header.map(|value| (&b""[..], value)),
        );
        digest
    };
    let (null, empty) = (of("a", "b", Some(None)), of("a", "b", Some(Some(b""))));
    assert_ne!(null.whole, empty.whole);
    assert_eq!(null.without_headers, of("a", "b", None).whole);
    assert_ne!(of("ab", "", None), of("a", "b", None));
}

#[test]
fn cuts_are_read_as_they_are_written() {
    let chance = &mut StdRng::seed_from_u64(1);
    let pieces = ["0:", "1:", "7", ",", " ", "-", "é", "99999999999999999999"];
    let mut read = 0;
    for _ in 0..20_000 {
        let text: String = (0..chance.random_range(0..7))
            .map(|_| pieces[chance.random_range(0..8)])
            .collect();
        if let Ok(cut) = text.parse::<Cut>() {
            assert!(cut.0.iter().all(|offset| *offset >= 0));
            assert_eq!(cut.to_string().parse(), Ok(cut));
            read += 1;
        }
    }
    assert!(read > 10);
    assert_eq!("1:98, 0:120".parse(), Ok(Cut(vec![120, 98])));
    assert!("0:1,0:2".parse::<Cut>().is_err() && "1:2".parse::<Cut>().is_err());
}

#[test]
fn garbled_queries_are_answered_or_refused() {
    let (world, chance) = (&mut with_keys(8), &mut StdRng::seed_from_u64(2));
    take_snapshots(world, TOPIC).unwrap();
    (0..2).for_each(|_| world.follow(0));
    let page = world
        .latest()
        .state(world, b"")
        .unwrap()
        .query(0, 2, 100)
        .ask;
    let Query::State(basis, ..) = page.clone() else {
        panic!("{page:?}")
    };
    let mut asks = vec![
        page,
        Query::Commits(i64::MIN..=i64::MAX),
        Query::CutPosition(CutPoint::Offset(i64::MIN)),
    ];
    for want in [
        Want::Digest,
        Want::Committed { from: 3 },
        Want::Key(Vec::new()),
        Want::Keys((0..8).collect()),
    ] {
        asks.extend(
            [Via::Best, Via::Index].map(|via| Query::State(basis.clone(), via, want.clone())),
        );
    }
    let mut answered = 0;
    for ask in asks.into_iter().cycle().take(20_000) {
        let mut bytes = encode(
            &PartitionQuery {
                topic_id: TopicId::ZERO,
                partition: 0,
                ask,
            },
            0,
        )
        .to_vec();
        let at = chance.random_range(0..bytes.len());
        let number =
            [i64::MIN, i64::MAX, -1, 0, chance.random_range(0..128)][chance.random_range(0..5)];
        bytes.splice(at..=at, encode(&number, 0));
        let query = decode::<PartitionQuery>(&bytes);
        answered += usize::from(query.is_ok_and(|one| world.context(0).answer(&one.ask).is_ok()));
    }
    assert!(answered > 100);
    assert_latest(world);
}
