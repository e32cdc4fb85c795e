//! HTTP: records, administration, health, metrics and the console, on listeners that are up from
//! the first moment of a start.
//!
//! What concerns this node alone is read from the broker's core. Everything else is asked of the
//! broker as any Kafka client would ask it, so every node answers for the whole cluster and there
//! is no second way to the data. Connections, bodies, threads and idle time are bounded.

mod app;
mod connections;
mod console;
mod decode;
#[cfg(test)]
mod document;
mod guard;
mod idempotency;
mod input;
mod limits;
mod login;
mod members;
mod message;
mod middleware;
mod openapi;
mod problem;
mod process;
mod producers;
mod rebuilds;
mod registry;
mod route;
mod router;
mod routes;
mod scan;
mod scrape;
mod server;
mod state;
mod table;
#[cfg(test)]
mod tests;
mod transport;
mod visit;

pub use server::{Http, HttpError, REGISTRY_KEY};
pub use state::NodeParts;
