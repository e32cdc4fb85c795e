//! The handlers of the routes in `table.rs`, by subject.

pub(crate) mod cluster;
pub(crate) mod configs;
pub(crate) mod consume;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod logs;
pub(crate) mod metrics;
pub(crate) mod produce;
pub(crate) mod records;
pub(crate) mod state;
pub(crate) mod topics;
