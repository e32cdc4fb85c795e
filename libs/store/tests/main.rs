//! The integration tests of this crate, as one binary. Each file of this folder is a module.
#![allow(clippy::unwrap_used)]

mod buckets;
mod contract;
mod deadlines;
mod faults;
mod owner;
