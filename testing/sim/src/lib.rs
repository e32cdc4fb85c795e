//! The deterministic simulator: a whole cluster in one thread, with simulated disks, clocks, random
//! number generators and network, all driven by a seed. A single broker is a cluster of one.
//!
//! It runs the broker's real cores (request handling, log, controller, fetch sessions, purgatory)
//! and feeds them time, bytes and disk faults in an order that one random number generator decides.
//! [`model`] is the oracle; groups have a separate one. Logic that cannot run here belongs in a
//! core instead of the I/O layer. Tokio and real sockets are deliberately absent (`server/tests/`
//! tests that layer). Code that blocks runs on threads of which only one runs at a time
//! (`blocking.rs`).
//!
//! [`cluster`] and [`cluster::single`] list the faults that they inject. Bit rot is not simulated.

#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

mod admin;
mod blocking;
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
