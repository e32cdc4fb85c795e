//! This crate's integration tests, built as one binary. Each file in this folder is a module.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

mod apis_like_kafka;
mod docs;
