//! The integration tests of this crate, as one binary. Each file of this folder is a module.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

mod files;
mod keys_like_kafka;
mod login_settings;
mod providers;
mod validators;
