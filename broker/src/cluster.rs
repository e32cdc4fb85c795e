//! This node as a member of its cluster: it runs the controller, talks to other nodes, applies
//! metadata changes, and does the cluster's periodic work, such as balancing and purging.

pub(crate) mod balancer;
pub mod controller_driver;
pub mod controller_handle;
pub(crate) mod controllers;
pub(crate) mod forwarded;
pub mod inter_broker;
pub mod isr_and_elections;
pub(crate) mod metadata_history;
mod owner;
pub mod peers;
pub(crate) mod producer_ids;
pub mod publisher;
pub(crate) mod purger;
pub(crate) mod reachability;
pub(crate) mod service_reporter;
pub mod suspects;
