//! The state of a keyed topic at any cut of its log: of each key the last committed record.
//!
//! A partition's state is a set of offsets. [`partition`] finds it where the log lies; [`topic`]
//! puts a topic's state together wherever somebody asks; [`question`] is what passes between them.
//! Deliberately absent: sockets, threads and clocks.

#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod archive;
mod brokers;
pub mod cluster;
mod cut;
mod digest;
mod error;
mod offsets;
pub mod partition;
pub mod placement;
pub mod question;
#[cfg(test)]
mod tests;
pub mod topic;
pub mod view_name;

pub use brokers::{Brokers, Replicas, TopicLayout};
pub use cut::{At, Cut, time_text};
pub use digest::{Digest, Sum};
pub use error::{Refusal, StateError};
pub use offsets::Offsets;
