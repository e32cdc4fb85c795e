//! The schema registry without its HTTP: subjects, versions and ids, kept in the topic `_schemas`
//! as Confluent's registry keeps them.
//!
//! A [`Record`] is applied to the [`Index`], a [`View`] reads that, and [`commands`] decide on a
//! view; none of them knows sockets or the time. [`Registry`] is the I/O around them.

pub mod bodies;
mod candidate;
pub mod codec;
pub mod commands;
mod contract;
mod error;
mod follower;
mod index;
mod lookups;
mod parsed;
mod reach;
mod records;
mod registry;
mod stored;
mod subject;
mod tags;
mod topic;
mod view;

pub use error::{Code, Error};
pub use index::Index;
pub use parsed::Cache;
pub use records::{Encoded, Record};
pub use registry::{Options, Registry};
pub use subject::Subject;
pub use view::View;

pub use ottla_protocol::schema_id::SCHEMAS_TOPIC as TOPIC;
/// Of the text of one schema.
pub const MAX_SCHEMA_BYTES: usize = 4 << 20;
