//! The broker as a library: requests, connections, partitions, and the tokio glue around them.
//!
//! The core (`broker.rs`, `connection.rs`, `partition.rs`, the handlers) is synchronous and takes
//! time as an argument; only `net/`, `start.rs` and the clock touch the outside world. The
//! simulator runs the same core in one thread.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod api;
pub mod audit;
pub mod authorize;
pub mod boot;
pub mod broker;
pub mod connection;
pub mod context;
pub mod controller_driver;
pub mod coordinators;
pub mod couriers;
pub mod errors;
pub mod fetch_session;
mod forwarded;
pub mod handlers;
pub mod known_clients;
pub mod leading;
pub mod links;
pub mod logging;
pub mod login;
pub mod net;
pub mod observe;
pub mod openers;
pub mod panics;
mod past;
pub mod peers;
mod producer_ids;
mod proxy;
pub mod publisher;
pub mod quotas;
mod reassignments;
#[cfg(test)]
mod replica_tests;
pub mod reply;
pub mod request_memory;
pub mod schemas;
pub mod seldom;
pub mod start;
pub mod state;
mod steady_clock;
pub mod strangers;
pub mod suspects;
pub mod telemetry;
pub mod traces;
mod views;
