//! Backs up a cluster's logs to a directory or an object store, and restores or reads them from
//! there.
//!
//! [`ottla_store`] stores bytes under names, [`format`](mod@format) defines their meaning, and
//! [`catalog`] combines the two for the other modules. The whole crate is a client of the cluster:
//! it never opens a log directory.

pub mod archiver;
pub mod as_of;
pub mod backup;
pub mod catalog;
pub mod format;
pub mod key_search;
mod names;
mod parallel;
pub mod prune;
pub mod repair;
pub mod restore;
pub mod settings;
pub mod verify;
