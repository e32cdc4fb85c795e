//! A crash or a disk failure at every point of a compaction round.

use std::sync::Arc;

use ottla_storage::disk::memory::{Crash, InjectedError, Injection, Operation};
use ottla_storage::log::Log;

use super::world::{DELETE_RETENTION_MS, DIR, World};
use crate::log::world::read_all;

/// A fully checkpointed log with records to compact.
pub(super) fn prepared(seed: u64) -> World {
    prepare(World::new(seed))
}

fn prepare(mut world: World) -> World {
    for step in 0..60 {
        match step % 6 {
            0 => world.append_transactional(),
            5 => world.end_transaction(),
            _ => world.append(),
        }
    }
    while let Some(id) = world.open_transactions().first().copied() {
        let before = world.open_transactions().len();
        world.end_transaction();
        assert!(world.open_transactions().len() <= before, "{id}");
    }
    world.append();
    assert!(world.checkpoint());
    assert!(world.with(|log| log.segment_count()) > 3);
    world
}

#[test]
fn a_crash_anywhere_in_a_round_leaves_every_group_as_it_was_or_compacted() {
    let mut points = 0;
    let journaled = |seed| prepare(World::journaled(seed));
    for (seed, prepared) in [
        (0, prepared as fn(u64) -> World),
        (1, prepared),
        (0, journaled),
    ] {
        let mut counted = prepared(seed);
        let before = counted.disk.operations();
        counted.compact().unwrap();
        assert!(counted.checkpoint());
        let operations = counted.disk.operations() - before;
        for halt_after in 0..=operations {
            let power = (0..2).map(|seed| Crash::PowerLoss { seed });
            for crash in [Crash::Process, Crash::PowerLossOfAllUnsynced]
                .into_iter()
                .chain(power)
            {
                let context = format!("seed {seed}, {halt_after} changes, {crash:?}");
                let mut world = prepared(seed);
                world.disk.halt_after(halt_after);
                let done = world.compact().is_ok() && world.checkpoint();
                assert!(done || world.disk.halted(), "{context}");
                world.crash(crash);
                world.reopen(&context);
                // The log is still writable, and another round completes.
                world.append();
                assert!(world.checkpoint(), "{context}");
                world.compact_and_check(&context);
                world.crash(Crash::PowerLossOfAllUnsynced);
                world.reopen(&format!("{context}, again"));
                points += 1;
            }
        }
    }
    assert!(points > 200, "{points}");
}

#[test]
fn a_crash_anywhere_in_completing_a_swap_is_recovered_from() {
    for seed in 0..2 {
        let mut counted = prepared(seed);
        let before = counted.disk.operations();
        counted.compact().unwrap();
        let operations = counted.disk.operations() - before;
        for halt_after in 0..=operations {
            for second in 0..6 {
                let context = format!("seed {seed}, {halt_after} then {second} changes");
                let mut world = prepared(seed);
                world.disk.halt_after(halt_after);
                let _ = world.compact();
                world.crash(Crash::PowerLoss { seed: second });
                world.disk.halt_after(second);
                let disk = Arc::new(world.disk.clone());
                let _ = Log::open(disk, DIR, world.config.clone(), world.saved, 0);
                world.crash(Crash::PowerLoss { seed: second + 9 });
                world.reopen(&context);
            }
        }
    }
}

#[test]
fn recovery_from_an_old_checkpoint_reopens_no_transaction_whose_marker_is_removed() {
    for seed in 0..20 {
        let mut world = prepared(seed);
        world.delete_start();
        // These supersede the records of the transactions, and the last batches of their producers.
        (0..60).for_each(|_| world.append());
        (0..10).for_each(|_| world.append_transactional());
        assert!(world.checkpoint());
        for _ in 0..4 {
            world.now_ms += DELETE_RETENTION_MS;
            world.compact_and_check(&format!("seed {seed}"));
        }
        world.crash(Crash::Process);
        world.saved.recovery_point = world.saved.log_start_offset;
        world.reopen(&format!("seed {seed}"));
    }
}

#[test]
fn a_disk_that_fails_ends_the_round_and_leaves_the_log_as_it_was() {
    for (operation, error) in [
        (Operation::Create, InjectedError::TooManyOpenFiles),
        (Operation::Write, InjectedError::NoSpace),
        (Operation::Sync, InjectedError::Io),
        (Operation::Rename, InjectedError::Io),
    ] {
        let mut world = prepared(1);
        let wanted = world.with(|log| read_all(log));
        world
            .disk
            .inject(Injection::once(operation, error).on(".cleaned"));
        let failed = world.compact();
        let failed = failed.expect_err("the disk said no");
        assert!(!failed.is_lasting(), "{failed}");
        assert_eq!(world.with(|log| read_all(log)), wanted);
        assert!(!world.with(|log| log.poisoned()), "{operation:?}");
        world.append();
        assert!(world.checkpoint());
        world.compact_and_check(&format!("{operation:?}"));
    }
}
