//! Keeps topics as Iceberg tables in a directory or an object store.
//!
//! The crate is a client of the cluster. It asks the brokers which offsets a cut has, and turns the
//! difference between two cuts into data files and position deletes. The crate in `rows` has the
//! columns and the Parquet files.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::disallowed_methods))]

mod avro;
pub mod catalog;
mod committer;
mod details;
mod doubts;
mod draft;
mod files;
mod key_index;
pub mod key_search;
mod losses;
mod manifest;
mod marker;
mod merging;
pub mod metadata;
mod period;
mod position;
mod properties;
mod records;
pub mod service;
mod settings;
mod store;
mod sweep;
mod table;
mod tags;
mod tracker;
mod update;
pub mod verify;
mod writer;

use ottla_client::error::{Error, ErrorKind, Reason};
use ottla_platform::random_bytes;

pub use committer::Committer;
pub use doubts::{Doubts, Noted};
pub use losses::Gap;
pub use metadata::Metadata;
pub use period::Partitioning;
pub use position::Position;
pub use properties::{Definition, Properties};
pub use settings::{Settings, Upkeep};
pub use store::{Head, Part, TableStore, Tables};
pub use table::Source;
pub use tags::tag_before;

fn random_uuid() -> uuid::Uuid {
    uuid::Builder::from_random_bytes(random_bytes()).into_uuid()
}

fn damaged(location: &str, why: impl ToString) -> Error {
    let what = format!("{location} cannot be read");
    Error::new(Reason::TableDamaged, ErrorKind::Corrupt, what)
        .why(why.to_string())
        .hint("put the files back, or move the topic's folder away to start a new table")
}

fn unconvertible(error: ottla_rows::Error) -> Error {
    let what = "records cannot be converted to rows";
    Error::new(Reason::TableRowsFailed, ErrorKind::Other, what).why(error.0)
}
