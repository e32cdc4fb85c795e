//! Copies of a cluster's logs in a directory or an object store, and the ways back from them.
//!
//! [`store`] keeps bytes under names, [`format`](mod@format) says what they mean, and [`catalog`]
//! puts the two together for everybody else. All of it is a client of the cluster: no log directory
//! is opened here.

pub mod backup;
mod buffers;
pub mod catalog;
pub mod format;
pub mod keeper;
mod parallel;
pub mod past;
pub mod prune;
pub mod restore;
pub mod settings;
pub mod store;
pub mod verify;
