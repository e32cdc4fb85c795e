//! The running server: the only crate that assembles a node and owns its threads and sockets.
//!
//! [`node`] starts and stops a whole node: the broker ([`start`]) and the services around it.

pub mod executor;
pub mod inter_broker;
pub mod net;
pub mod node;
mod peers;
pub mod signals;
pub mod start;
pub mod startup_job;
pub mod systemd;
pub mod tasks;

pub use ottla_broker::observe::logging;
pub use ottla_host::OpenError;
pub use ottla_http::{HttpError, REGISTRY_KEY};
