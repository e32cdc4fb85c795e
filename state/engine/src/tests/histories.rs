//! Randomized histories: every query at every cut must give the same result as a plain replay.

use std::collections::BTreeSet;

use ottla_state::placement::partition_of_key;
use ottla_state::topic::{
    Change, CheckResult, Diff, Entry, Pages, ResolvedCut, State, take_snapshots, window,
};
use ottla_state::{At, Cut, StateError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::world::{TOPIC, Transaction, World};
use super::{all, assert_state};

fn key(chance: &mut StdRng) -> String {
    format!("k{}", chance.random_range(0..40))
}

fn step(world: &mut World, open: &mut Vec<usize>, is_placed: bool, chance: &mut StdRng) {
    let count = world.logs.len();
    let partition = chance.random_range(0..count);
    match chance.random_range(0..100) {
        0..8 if open.len() < 2 => {
            open.push(world.transactions.len());
            world.transactions.push(Transaction::default());
        }
        8..18 if !open.is_empty() => world.end(open.remove(0), chance.random_bool(0.7)),
        18..22 => drop(take_snapshots(world, TOPIC).unwrap()),
        22 => world.compact(partition),
        23 => world.trim(
            partition,
            chance.random_range(0..=world.ends().0[partition]),
        ),
        24..45 => {
            // Some index updates are interrupted, as by a crash.
            world.logs[partition]
                .steps_left
                .set(1 << chance.random_range(0..14));
            world.follow(partition);
            world.logs[partition].steps_left.set(u64::MAX);
        }
        _ => {
            let (mut pairs, wanted) = (Vec::new(), chance.random_range(1..5));
            while pairs.len() < wanted {
                let (key, value) = (key(chance), chance.random_range(5..9).to_string());
                if !is_placed || partition_of_key(key.as_bytes(), count as i32) == partition as i32
                {
                    pairs.push((
                        chance.random_bool(0.95).then_some(key),
                        chance.random_bool(0.8).then_some(value),
                    ));
                }
            }
            let pairs: Vec<_> = pairs
                .iter()
                .map(|(key, value)| (key.as_deref(), value.as_deref()))
                .collect();
            world.write(
                partition,
                open.get(chance.random_range(0..3)).copied(),
                &pairs,
            );
        }
    }
}

fn any_state(world: &mut World, chance: &mut StdRng) -> Option<State> {
    let window = window(world, TOPIC).unwrap();
    let ranges = window.from.0.iter().zip(&window.to.0);
    let at = match chance.random_range(0..3) {
        0 => At::Latest,
        1 => At::Time(chance.random_range(window.from_ms..=window.to_ms)),
        _ => At::Offsets(Cut(ranges
            .map(|(from, to)| chance.random_range(*from..=*to))
            .collect())),
    };
    match ResolvedCut::at(world, TOPIC, &at) {
        // The cut tears a transaction whose records have permanently superseded earlier ones.
        Err(StateError::OutsideWindow { .. }) if matches!(at, At::Offsets(_)) => None,
        cut => Some(cut.unwrap().state(world, b"").unwrap()),
    }
}

fn assert_keys(world: &mut World, cut: &ResolvedCut, key: &[u8]) {
    let (mut records, mut map) = (world.replay(cut), world.map(cut));
    records.retain(|entry| entry.record.key.as_deref() == Some(key));
    let mut history = cut.history(world, &[key]).unwrap();
    let told = Vec::from_iter(std::iter::from_fn(|| history.next(world).unwrap()));
    assert!(told.iter().map(|(entry, _)| entry).eq(&records));
    for (entry, since_ms) in &told {
        assert_eq!(*since_ms, Some(world.since_ms(entry)));
    }
    let found = cut.get(world, &[key]).unwrap();
    assert_eq!(found.entry.as_ref(), map.get(key));
    let partitions: BTreeSet<i32> = records.iter().map(|entry| entry.partition).collect();
    assert_eq!(found.others.len(), partitions.len().saturating_sub(1));
    map.retain(|other, _| other.starts_with(&key[..2]));
    let some = all(
        cut.state(world, &key[..2]).unwrap().records().entries(),
        world,
    );
    assert!(some.len() == map.len() && map.values().all(|entry| some.contains(entry)));
}

fn assert_committed(world: &mut World, state: &State, chance: &mut StdRng) {
    let (cut, ends) = (&state.cut, state.cut.offsets().0);
    let mut from = Vec::from_iter(ends.iter().map(|end| chance.random_range(0..end + 2)));
    from.truncate(chance.random_range(0..=ends.len() + 1));
    let first = |partition: usize| from.get(partition).copied().unwrap_or(0);
    let committed = cut.committed(world, &from).unwrap();
    for (at, one) in committed.iter().enumerate() {
        let undecided = state.undecided(at as i32).clone();
        assert_eq!(one.undecided, undecided.from(first(at)));
        let present = BTreeSet::from_iter(world.present(at));
        let removed = (first(at)..ends[at]).filter(|offset| !present.contains(offset));
        assert_eq!(one.removed, removed.count() as u64);
    }
    let mut expected = world.replay(cut);
    expected.retain(|entry| entry.record.offset.0 >= first(entry.partition as usize));
    expected.sort_by_key(|entry| (entry.partition, entry.record.offset));
    let offsets = Vec::from_iter(committed.into_iter().map(|one| one.records));
    assert_eq!(all(Pages::of(cut, &offsets).entries(), world), expected);
}

fn assert_diff(world: &mut World, from: &State, to: &State) {
    let [old, new] = [from, to].map(|state| world.map(&state.cut));
    let value = |entry: &Option<Entry>| entry.as_ref().map(|entry| entry.record.value.clone());
    let keys: BTreeSet<_> = old.keys().chain(new.keys()).collect();
    let pairs = keys.iter().map(|key| Change {
        before: old.get(*key).cloned(),
        after: new.get(*key).cloned(),
    });
    let expected: Vec<_> = pairs
        .filter(|one| value(&one.before) != value(&one.after))
        .collect();
    let count = |sides| {
        expected
            .iter()
            .filter(|one| (one.before.is_some(), one.after.is_some()) == sides)
            .count() as u64
    };
    let mut diff = Diff::between(world, from, to).unwrap();
    assert_eq!(
        [diff.added, diff.changed, diff.removed],
        [(false, true), (true, true), (true, false)].map(count)
    );
    let found: Vec<_> = std::iter::from_fn(|| diff.next(world).unwrap()).collect();
    assert!(found.len() == expected.len() && expected.iter().all(|one| found.contains(one)));
}

#[test]
fn every_answer_equals_a_plain_replay() {
    let (mut compared, mut shadowed, mut undecided, mut by_index) = (0, 0, 0, 0);
    for seed in 0..36 {
        println!("seed {seed}");
        let chance = &mut StdRng::seed_from_u64(seed);
        let (world, open) = (&mut World::new(1 + seed as i32 % 3), &mut Vec::new());
        for _ in 0..15 {
            (0..12).for_each(|_| step(world, open, seed % 2 == 0, chance));
            let (Some(one), Some(other)) = (any_state(world, chance), any_state(world, chance))
            else {
                continue;
            };
            assert_state(world, &one.cut);
            assert_keys(world, &one.cut, key(chance).as_bytes());
            assert_committed(world, &one, chance);
            assert_diff(world, &one, &other);
            for check in one.cut.verify(world).unwrap() {
                assert!(matches!(check.verdict, CheckResult::Equal(_)), "{check:?}");
            }
            compared += 1;
            shadowed += one.shadowed;
            undecided += one.undecided(0).len();
        }
        by_index += world.by_index;
    }
    let met = [compared, shadowed, undecided, by_index as u64];
    assert!(met.iter().all(|count| *count > 200), "{met:?}");
}
