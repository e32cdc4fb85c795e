//! The integration tests of this crate, as one binary. Each file of this folder is a module.
#![allow(clippy::unwrap_used)]

mod evolution;
mod files;
mod fixture;
mod formats;
mod random;
