//! Random histories of all log operations, compared with a `Vec` throughout.
//!
//! `just model 5000` runs millions of steps.

use ottla_protocol::types::Offset;
use ottla_storage::log::Retention;
use rand::RngExt;

use super::seeds::{any_crash, seeds};
use super::world::{World, bytes_of};

/// The number of histories, and of steps in each.
const SEEDS: u64 = 400;
const STEPS: usize = 600;

#[test]
fn random_histories_with_rolls_truncations_restarts_and_crashes_match_the_model() {
    for seed in seeds(SEEDS) {
        let mut world = match seed % 5 {
            0..3 => World::new(seed),
            _ => World::journaled(seed),
        };
        for step in 0..STEPS {
            let context = format!("seed {seed} step {step}");
            random_step(&mut world, &context);
        }
        world.verify(&format!("seed {seed} at the end"));
    }
}

/// One step. The weights make long runs of appends likely.
fn random_step(world: &mut World, context: &str) {
    if world.journaling.is_some() && world.rng.random_bool(0.3) {
        assert!(world.flush(false), "{context}");
    }
    let end = world.model.end();
    match world.rng.random_range(0..1_000) {
        0..250 => expect(world.append(), context),
        250..350 => {
            let count = world.rng.random_range(1..7);
            let run = world.run(count);
            for appended in world.append_run(run) {
                expect(appended, context);
            }
        }
        350..550 => {
            let appended = world.append_idempotent();
            expect(appended, context);
        }
        550..620 => world.append_duplicate(context),
        620..720 => expect(world.append_transactional(), context),
        720..880 => read(world, context),
        880..920 => {
            let checkpoint = world.rng.random_bool(0.4);
            assert!(world.flush(checkpoint));
        }
        920..940 => world.bump_epoch(),
        940..960 => world.release(),
        960..975 => {
            let start = world.log().local_log_start_offset().0;
            let back = world.rng.random_range(0..20).min(end - start);
            expect(world.truncate(end - back), context);
        }
        975..977 => {
            let offset = end + world.rng.random_range(0..10);
            expect(world.start_over(offset), context);
        }
        977..979 => {
            let log = world.log();
            let (start, end) = (log.local_log_start_offset().0, log.log_end_offset().0);
            let offset = world.rng.random_range(start..=end);
            expect(world.delete_start(offset), context);
        }
        979..982 => {
            let size_bytes = world.log().size_bytes();
            let retention = Retention {
                max_age_ms: world.rng.random_bool(0.5).then_some(400),
                max_bytes: world.rng.random_bool(0.5).then_some(size_bytes / 2),
            };
            world
                .expire(&retention)
                .unwrap_or_else(|error| panic!("{context}: {error}"));
        }
        982..987 => {
            expect(world.close(), context);
            world.log = None;
            let report = world.reopen(context);
            assert_eq!(
                (report.checked_batches, report.truncated_bytes),
                (0, 0),
                "{context}"
            );
            world.bump_epoch();
        }
        987..989 => world.verify(context),
        _ => {
            let crash = any_crash(&mut world.rng);
            world.crash(crash);
            world.reopen(&format!("{context} {crash:?}"));
            world.bump_epoch();
        }
    }
}

fn expect<E: std::error::Error>(result: Result<(), E>, context: &str) {
    result.unwrap_or_else(|error| panic!("{context}: {error}"));
}

fn read(world: &mut World, context: &str) {
    let log = world.log.as_ref().unwrap();
    let (start, end) = (log.local_log_start_offset().0, log.log_end_offset().0);
    // Read at the log end more often than elsewhere, to keep the tail cache enabled.
    let from = match world.rng.random_bool(0.5) {
        true => end,
        false => world.rng.random_range(start..=end),
    };
    let max_bytes = world.rng.random_range(0..3_000);
    let upper = match world.rng.random_bool(0.5) {
        true => end,
        false => world.rng.random_range(start..=end),
    };
    let at_least_one = world.rng.random_bool(0.5);
    let read = log
        .read(Offset(from), max_bytes, Offset(upper), at_least_one)
        .unwrap();
    let mut wanted = Vec::new();
    let mut next = from;
    let batches = world
        .model
        .batches
        .iter()
        .skip_while(|batch| batch.last < from);
    for batch in batches.take_while(|batch| batch.last < upper) {
        let fits = wanted.len() + batch.bytes.len() <= max_bytes as usize;
        let first = wanted.is_empty() && at_least_one;
        if !fits && !first {
            break;
        }
        wanted.extend_from_slice(&batch.bytes);
        next = batch.last + 1;
    }
    let found = bytes_of(&read);
    // A read spans a bounded number of segments, which may shorten the result but never makes it
    // empty.
    assert!(
        wanted.starts_with(&found),
        "{context}: read {from} below {upper}"
    );
    assert_eq!(
        found.is_empty(),
        wanted.is_empty(),
        "{context}: read {from} {max_bytes}"
    );
    if found.len() == wanted.len() {
        assert_eq!(read.next_offset.0, next, "{context}");
    }
}
