//! The cluster's metadata: a log of records replicated by a Raft quorum, and the image built from
//! them.
//!
//! ```text
//! Command ─► decide(image) ─► records + reply ─► raft log (fsync, quorum)
//!         ─► apply ─► MetadataImage + MetadataDelta
//! ```
//!
//! This crate manages topics, partitions, configuration, broker registrations, producer id blocks,
//! features and the cluster id. `decide` is pure and may reject a command. `apply` is infallible
//! and deterministic. The reply is sent once the records are committed. A single node is a quorum
//! of one and uses the same code path. The crate deliberately has no sockets, threads, clocks or
//! timers (messages and time are passed as values), no Kafka wire structs, and no knowledge of
//! configuration keys.

#![forbid(unsafe_code)]
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types,
        clippy::type_complexity
    )
)]

pub mod balance;
pub mod command;
pub mod decide;
pub mod delta;
pub mod elect;
pub mod image;
pub mod kafka;
pub mod raft;
pub mod reconstruct;
pub mod record;
pub mod services;
pub mod tier;
pub mod version;

pub use crate::raft::{
    Controller, ControllerError, ControllerOptions, Event, LogEnd, QuorumState, StepError,
};
pub use command::{Command, CommandReply, Refusal};
pub use decide::{BrokerReports, Decision, Limits, decide};
pub use delta::MetadataDelta;
pub use image::MetadataImage;
pub use record::MetadataRecord;
pub use services::Service;
