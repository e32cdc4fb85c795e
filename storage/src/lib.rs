//! One replica's log on one disk: segments in Kafka's file layout, checkpoints, and the seam to
//! the disk below. Synchronous; knows no network, no clients and no clock: callers pass `now`.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod checkpoint;
pub mod disk;
pub mod image;
pub mod journal;
pub mod layout;
pub mod log;
mod sync;
