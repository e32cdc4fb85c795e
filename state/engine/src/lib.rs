//! Computes the state of one partition from its log, a snapshot or the index of keys.
//!
//! Brokers and archives use this crate to answer the requests of `ottla-state`. The two crates are
//! separate so that clients do not depend on the storage engine.

#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod archive;
pub mod partition;
#[cfg(test)]
mod tests;
