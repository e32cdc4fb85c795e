//! The integration tests of this crate, as one binary. Each file of this folder is a module.
#![allow(clippy::unwrap_used)]

mod boot;
mod client;
mod docs;
mod log_dirs;
mod panics;
