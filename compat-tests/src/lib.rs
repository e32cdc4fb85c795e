//! Black-box tests: unmodified clients against the built binary, over TCP and HTTP only.
//!
//! This library starts clusters of brokers ([`cluster`]), describes the clients and their
//! capabilities ([`clients`], and as group members [`groups`]), and generates the page with the
//! results ([`matrix`]). [`wire`] and [`group_wire`] implement just enough of the protocol to send
//! requests that no client would. The library terminates only processes that it started. It uses no
//! crate of the product, so it sees the behaviour that a user would see.

pub mod batch;
pub mod clients;
pub mod cluster;
pub mod gate;
pub mod group_wire;
pub mod groups;
pub mod harness;
pub mod hosts;
pub mod issuer;
pub mod jvm;
pub mod kdc;
pub mod matrix;
pub mod numbers;
pub mod power;
pub mod rust_client;
pub mod s3;
pub mod scenario;
pub mod tier;
pub mod tools;
pub mod upgrade;
pub mod usage;
pub mod wire;
pub mod witness;
pub mod workers;
