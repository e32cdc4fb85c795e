//! The replica manager: this broker's partitions, and the maintenance of their logs.
//!
//! [`manager::ReplicaManager`] owns the parts. All code is synchronous and takes the time as an
//! argument; the server provides the threads.
//!
//! The crate knows nothing of connections or coordinators. Coordinators learn of changes to their
//! partitions through [`listener::PartitionListener`].
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

mod archived_topics;
pub mod assignments;
pub mod blocking;
mod checkpoints;
pub mod cleaner;
pub mod clock;
pub mod cold_reads;
pub mod deleted_topics;
pub mod deletion;
pub mod dirty;
pub mod disk_health;
mod failures;
pub mod fatal;
pub mod fetcher;
pub mod flusher;
pub mod following;
pub mod hold;
pub mod housekeeper;
pub mod incidents;
pub mod isr_changes;
pub mod key_order;
pub mod lease;
mod leftovers;
pub mod listener;
pub mod live_config;
pub mod log_dirs;
pub mod log_starts;
pub mod manager;
pub mod metadata;
pub mod move_progress;
pub mod mover;
pub mod partition;
pub mod purgatory;
pub mod readiness;
pub mod recovery;
pub mod retention;
pub mod scope;
pub mod scrubber;
pub mod shutdown;
pub mod strays;
pub mod sync;
pub mod task;
mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod throttle;
pub mod tier_boundary;
pub mod tombstones;
pub mod trust;
