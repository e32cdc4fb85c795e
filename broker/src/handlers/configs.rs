//! Handlers for the configuration of topics, brokers, groups and loggers.

pub mod alter_configs;
pub mod describe_configs;
mod links;
pub mod list_config_resources;
pub(crate) mod loggers;
mod losses;
mod owners;
pub(crate) mod resource;
mod schemas_topic;
pub(super) mod tiering;
