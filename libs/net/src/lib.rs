//! Resolves host names, opens TCP connections and binds listeners, for every part of Ottla.
//!
//! The functions block and return the standard library's sockets. TLS, retries and everything that
//! is sent over a socket belong to the callers.

mod address;
mod bind;
mod connect;
mod resolve;

pub use address::{canonical, join, split};
pub use bind::{BindOptions, Listening, bind, reserve_port};
pub use connect::connect;
pub use resolve::resolve;
