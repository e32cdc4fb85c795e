//! The schema registry, without its HTTP layer: subjects, versions and ids, stored in the topic
//! `_schemas` in the same format as Confluent's registry.
//!
//! A [`Record`] is applied to the [`Index`], a [`View`] reads the index, and [`commands`] make
//! decisions on a view. None of them uses sockets or clocks. [`Registry`] does the I/O around them.

pub mod bodies;
mod candidate;
pub mod codec;
pub mod commands;
mod contract;
pub mod encoder;
mod error;
mod follower;
pub mod import;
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
pub use registry::{Options, Registry, Undelete};
pub use subject::Subject;
pub use view::View;

pub use ottla_protocol::schema_id::SCHEMAS_TOPIC as TOPIC;
/// The maximum size of one schema's text.
pub const MAX_SCHEMA_BYTES: usize = 4 << 20;
