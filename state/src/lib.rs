//! The state of a keyed topic at any cut of its log: of each key the last committed record.
//!
//! A partition's state is a set of offsets. The crate in `state/engine` computes it from the log.
//! [`topic`] assembles a topic's state in the client, and [`query`] has the requests.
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
pub mod key_search;
mod offsets;
pub mod placement;
pub mod query;
mod seen;
pub mod topic;
pub mod view_name;

pub use brokers::{Brokers, Replicas, TopicLayout};
pub use cut::{At, Cut, time_text};
pub use digest::{Digest, Sum};
pub use error::{Refusal, StateError};
pub use offsets::Offsets;
pub use seen::Seen;
