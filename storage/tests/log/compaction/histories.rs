//! Random histories of everything that can happen to a compacted log.
//!
//! `just model 5000` runs millions of steps.

use ottla_protocol::types::LeaderEpoch;
use rand::RngExt;

use super::world::{DELETE_RETENTION_MS, World};
use crate::log::seeds::{any_crash, seeds};

/// Compaction removes a producer's batch because of a later one, which is then lost in a power
/// failure.
const SEED_OF_A_LOST_SEQUENCE: u64 = 1_798_287_145_389;
/// Recovery starts at a snapshot with an open transaction, whose marker compaction has removed.
const SEED_OF_A_REMOVED_MARKER: u64 = 1_798_859_405_163;
/// The log start offset passes segments that are not checkpointed, and a round follows.
const SEED_OF_A_START_ABOVE_THE_CHECKPOINT: u64 = 1_799_215_807_513;

#[test]
fn random_histories_with_compactions_truncations_retention_and_crashes_match_the_model() {
    let mut rounds = 0;
    let plain = seeds(30).chain([SEED_OF_A_LOST_SEQUENCE, SEED_OF_A_REMOVED_MARKER]);
    let journaled = seeds(15).chain([SEED_OF_A_START_ABOVE_THE_CHECKPOINT]);
    let journaled = journaled.map(|seed| (seed, World::journaled(seed)));
    for (seed, mut world) in plain.map(|seed| (seed, World::new(seed))).chain(journaled) {
        world.small_maps = true;
        world.with(|log| log.assign_leader_epoch(LeaderEpoch(0)));
        let deletes = world.rng.random_bool(0.5);
        for step in 0..400 {
            let context = format!("seed {seed} step {step}");
            random_step(&mut world, deletes, &context);
        }
        world.verify(&format!("seed {seed} at the end"));
        rounds += world.rounds;
    }
    assert!(rounds > 0);
}

fn random_step(world: &mut World, deletes: bool, context: &str) {
    match world.rng.random_range(0..1_000) {
        0..500 => world.append(),
        500..600 => world.append_transactional(),
        600..680 => world.end_transaction(),
        680..760 => assert!(world.checkpoint()),
        760..860 => world.compact_and_check(context),
        860..890 => world.now_ms += world.rng.random_range(0..2 * DELETE_RETENTION_MS),
        890..910 => {
            let back = world.rng.random_range(0..20);
            world.truncate(back).unwrap();
        }
        910..920 if deletes => world.delete_start(),
        920..930 => {
            world.with(|log| log.release_caches());
        }
        930..940 => world.verify(context),
        940..960 => {
            world.close();
            *world.log.0.lock() = None;
            world.reopen(context);
        }
        960..1_000 => {
            let crash = any_crash(&mut world.rng);
            world.crash(crash);
            world.reopen(&format!("{context} {crash:?}"));
        }
        _ => {}
    }
}
