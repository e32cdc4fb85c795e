//! The HTTP service: records, administration, health, metrics and the console. Its listeners are up
//! from the very beginning of startup.
//!
//! Information about this node alone is read directly from the broker. Everything else is requested
//! from the broker through the Kafka protocol, like any client would, so every node can answer for
//! the whole cluster and there is no second path to the data. Connections, bodies, threads and idle
//! time are all limited.

mod app;
mod change;
mod connections;
mod console;
mod cookies;
mod decode;
#[cfg(test)]
mod document;
mod encode;
mod field_changes;
mod guard;
mod iceberg;
mod idempotency;
mod input;
mod limits;
mod login;
mod members;
mod message;
mod methods;
mod middleware;
mod openapi;
mod permits;
mod problem;
mod process;
mod producers;
mod rebuilds;
mod registry;
mod route;
mod router;
mod routes;
mod sampler;
mod scan;
mod scrape;
mod server;
mod session;
mod state;
mod table;
#[cfg(test)]
mod tests;
mod transport;

pub use server::{Http, HttpError, REGISTRY_KEY};
pub use state::NodeParts;
