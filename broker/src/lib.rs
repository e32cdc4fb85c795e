//! The broker's logic: requests, connections, coordinators and background tasks.
//!
//! All code here is synchronous and takes the time as an argument. It owns no thread and no
//! socket: `server/` runs it on threads, and the simulator runs it in one thread.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod api;
pub mod boot;
pub mod broker;
pub mod cluster;
pub mod connection;
pub mod coordinators;
pub mod errors;
pub mod handlers;
pub mod observe;
#[cfg(test)]
mod replica_tests;
pub mod request;
pub mod security;
pub mod services;
pub mod share;
pub mod state;
pub mod tasks;
