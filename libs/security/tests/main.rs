//! The integration tests of this crate, as one binary. Each file of this folder is a module.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

mod bearer;
mod certificates;
mod decision;
mod openssl;
mod quota;
mod sasl;
mod stores;
mod tls;
