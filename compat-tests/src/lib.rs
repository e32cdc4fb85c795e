//! Black-box tests: unmodified clients against the built binary, over TCP and HTTP only.
//!
//! This library starts clusters of brokers ([`cluster`]), knows the clients and what each of them
//! can do ([`clients`], and as members of groups [`groups`]), and keeps the page with the result
//! ([`matrix`]). [`wire`] and [`group_wire`] speak just enough of the protocol by hand to send what
//! no client would. It ends only processes that it started, and uses no crate of the product:
//! what it finds is what a user would find.

pub mod batch;
pub mod clients;
pub mod cluster;
pub mod group_wire;
pub mod groups;
pub mod harness;
pub mod hosts;
pub mod issuer;
pub mod matrix;
pub mod numbers;
pub mod power;
pub mod rust_client;
pub mod s3;
pub mod scenario;
pub mod tools;
pub mod upgrade;
pub mod usage;
pub mod wire;
pub mod witness;
