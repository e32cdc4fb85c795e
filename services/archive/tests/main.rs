//! The integration tests of this crate, as one binary. Each file of this folder is a module.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

mod bases;
mod format;
mod inherited;
mod overlaps;
mod past;
mod tiered;
