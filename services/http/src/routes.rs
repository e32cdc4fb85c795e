//! The handlers of the routes in `table.rs`, by subject.

pub(crate) mod acls;
pub(crate) mod brokers;
pub(crate) mod charts;
pub(crate) mod cluster;
pub(crate) mod configs;
pub(crate) mod consume;
pub(crate) mod copies;
mod each_broker;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod logs;
pub(crate) mod metrics;
pub(crate) mod moves;
pub(crate) mod produce;
pub(crate) mod queues;
pub(crate) mod quotas;
pub(crate) mod records;
pub(crate) mod session;
pub(crate) mod state;
pub(crate) mod tables;
pub(crate) mod time;
pub(crate) mod topics;
pub(crate) mod transactions;
pub(crate) mod users;
