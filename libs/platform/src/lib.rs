//! The clock, the threads and the random numbers of code that blocks: the client, and the services
//! that copy a log.
//!
//! They come from the operating system, unless the calling thread belongs to a simulation. A thread
//! that is started here belongs to the same simulation as its parent. The simulator runs one thread
//! at a time and switches only when that thread waits, so a thread must wait only through this
//! crate, and must hold no lock while it waits.

mod simulated;
mod thread;
mod wait;

use std::time::{Duration, Instant, SystemTime};

use rand::Rng as _;
use rand::rngs::StdRng;

pub use simulated::{Entered, SimulatedSocket, SimulatedThread, connect_simulated, enter};
pub use thread::{Scope, ScopedThread, scope, spawn};
pub use wait::{Signal, block_on, sleep};

pub fn now() -> Instant {
    simulated::current().map_or_else(Instant::now, |thread| thread.now())
}

pub fn elapsed(since: Instant) -> Duration {
    now().saturating_duration_since(since)
}

/// Returns the wall clock time in milliseconds since 1970.
pub fn wall_ms() -> i64 {
    let of_system = || {
        let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX)
    };
    simulated::current().map_or_else(of_system, |thread| thread.wall_ms())
}

/// Returns bytes that cannot be predicted outside a simulation.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    match simulated::current() {
        Some(thread) => thread.fill_random(&mut bytes),
        None => rand::make_rng::<StdRng>().fill_bytes(&mut bytes),
    }
    bytes
}
