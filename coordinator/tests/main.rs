//! The integration tests of this crate, as one binary. Each file of this folder is a module.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

mod foreign_records;
mod harness;
mod pending_offsets;
mod random;
mod random_consumers;
mod scale;
mod scenarios;
mod share_groups;
mod streams;
