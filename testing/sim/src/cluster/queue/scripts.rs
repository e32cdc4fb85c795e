//! Scripted runs of the share group, without random faults.

use std::time::Duration;

use ottla_replica::clock::Clock as _;

use super::{DEAD_LETTER_TOPIC, Queue, Settings, TIMESTAMP_AFTER_MAX_MS, Worker, new_world};

#[test]
fn dead_letters_that_were_refused_for_their_timestamps_are_written_once_the_clock_is_corrected() {
    const EXCESS_MS: i64 = 600_000;
    let mut world = new_world(0, None);
    let settings = Settings {
        has_dead_letters: true,
        ..Settings::of(0)
    };
    let mut queue = Queue::begin(&mut world, settings).unwrap();
    let slow = queue.world.known[DEAD_LETTER_TOPIC][0].leader;
    for machine in queue.world.machines.iter().filter(|it| it.id != slow) {
        let error_ms = TIMESTAMP_AFTER_MAX_MS + EXCESS_MS;
        machine.clock.set_wall_error_ms(error_ms);
    }
    let until = queue.world.clock.elapsed() + Duration::from_secs(3);
    while queue.world.clock.elapsed() < until {
        queue.step().unwrap();
    }
    queue.workers.iter_mut().for_each(Worker::become_reliable);
    queue.step().unwrap();
    queue.world.verify().unwrap();
    queue.drain().unwrap();
    queue.oracle.check_outcomes().unwrap();
    // The clock is corrected only if the group has stalled.
    let slow_ms = world.machines[slow.0 as usize - 1].clock.wall_ms();
    assert_eq!(slow_ms - world.clock.wall_ms(), EXCESS_MS);
}
