//! The storage layer for one replica's log on one disk: segments in Kafka's file layout,
//! checkpoints, and the disk abstraction below them. It is synchronous and has no network, clients
//! or clock: callers pass `now`.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod archive;
pub mod checkpoint;
pub mod disk;
pub mod image;
pub mod journal;
pub mod layout;
pub mod lazy;
pub mod log;
pub mod scheduler;
mod sync;
