//! The integration tests of this crate, as one binary. Each file of this folder is a module.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

mod avro;
mod confluent;
mod json;
mod pairs;
mod protobuf;
mod tags;
