//! One connection to a broker, seen from the client.
//!
//! [`Connection`] is a machine without a socket: requests become bytes to write, bytes that were
//! read become answers. [`blocking::Client`] is the door to it for whoever may wait. Every answer
//! passes the wire guard as a request would: what is on the other end is not known. Deliberately
//! absent: metadata, leaders and retries, which belong to whoever has several connections.

#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod blocking;
mod connection;
mod login;
mod produce;
pub mod provider;
pub mod proxy;
pub mod stream;

pub use connection::{ClientError, Connection, Software};
