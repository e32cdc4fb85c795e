//! HTTP: health, readiness, metrics and log levels on listeners of its own, up from the first
//! moment of a start so that progress can be watched.
//!
//! An edge: owns sockets and tasks, decides nothing. What it tells comes from [`Readiness`], the
//! metrics and an observer that the broker hands in once it exists. Everything is bounded:
//! connections, bodies, idle time. Deliberately absent: the Kafka protocol, and authentication
//! (loopback by default).

mod connections;
pub mod document;
mod problem;
mod process;
mod routes;
mod server;
mod table;
#[cfg(test)]
mod tests;
mod thread;

pub use server::{HttpBindError, HttpServer, HttpState, Limits};
pub use thread::{Http, HttpError};
