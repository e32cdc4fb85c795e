//! The deterministic simulator: a whole broker in one thread, with a simulated disk, clock, random
//! number generator and network, all driven by a seed.
//!
//! It runs the broker's real cores (request handling, log, controller, fetch sessions, purgatory)
//! and feeds them time, bytes and disk faults in an order that one random number generator decides.
//! [`model`] is the oracle; groups have a separate one. Logic that cannot run here belongs in a
//! core instead of the I/O layer. Threads, tokio and sockets are deliberately absent
//! (`broker/tests/` tests that layer).
//!
//! The faults are: a process crash at any moment, power loss that keeps, drops or tears unsynced
//! writes, failed writes and syncs, a full disk, broken connections, bytes that arrive in pieces of
//! any size, any sequence of these (a failed sync, a restart, then a power failure), and stale or
//! missing group state stores. [`cluster`] simulates several brokers and slow disks. Bit rot is not
//! simulated.

#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

mod admin;
pub mod clock;
pub mod cluster;
mod consumer;
mod consumer_member;
mod group_model;
mod link;
mod member;
pub mod model;
mod node;
mod producer;
mod transactor;
mod world;

pub use world::{Summary, run};
