//! The group and transaction coordinators as pure state machines. They take commands, and produce
//! records, responses and deadlines.
//!
//! One [`GroupCoordinator`] manages the groups of one partition of `__consumer_offsets`. The broker
//! passes each command with a [`CommandContext`], which has the time, the limits, fresh ids and the
//! [`PartitionWriter`] of that partition. A durable change is first appended and then applied, by
//! the same code that replays the partition when a coordinator is loaded, so a failed append
//! changes nothing. Pending JoinGroup and SyncGroup requests and all timers are soft state: they
//! are lost with the coordinator, and clients retry.
//!
//! The broker holds a response back until all records that were appended before it are committed.
//!
//! Invariant: replaying [`GroupCoordinator::snapshot`] and then the later records gives a
//! coordinator with the same durable state.
//!
//! The crate has no I/O, clocks, random numbers or wire structs.

#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod command;
mod consumer;
pub mod context;
pub mod coordinator;
mod group;
mod offsets;
mod pending;
pub mod records;
mod share_group;
pub mod share_partition;
pub mod share_state;
mod streams;
mod timers;
pub mod topics;
pub mod transactions;
mod writer;

pub use context::{
    Answer, CommandContext, ConsumerLimits, GroupConfig, GroupLimits, MigrationPolicy,
    ShareGroupLimits, Timing, TimingConfig, Token,
};
pub use coordinator::GroupCoordinator;
pub use share_state::SHARE_STATE_TOPIC;
pub use topics::{NoTopics, Topic, Topics};
pub use transactions::{TRANSACTIONS_TOPIC, TransactionCoordinator};
pub use writer::PartitionWriter;

/// The topic whose partitions are the coordinators' logs.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
