//! The replica manager: this broker's partitions, and all that keeps their logs in order.
//!
//! [`manager::ReplicaManager`] holds what its parts share. Everything is synchronous and takes time
//! as an argument; whoever runs it brings the threads. Deliberately absent: requests, connections
//! and what they look like on the wire, and the machines that live on partitions, such as the
//! coordinators of groups: they are told by [`listener::PartitionListener`].
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod assignments;
mod checkpoints;
pub mod cleaner;
pub mod clock;
pub mod cold_reads;
pub mod deleted_topics;
pub mod dirty;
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
pub mod listener;
pub mod live_config;
pub mod log_dirs;
pub mod log_starts;
pub mod manager;
pub mod metadata;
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
pub mod tombstones;
pub mod trust;
