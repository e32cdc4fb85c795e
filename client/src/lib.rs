//! A blocking Kafka client, for Ottla and for any other Kafka cluster.
//!
//! It has three layers. [`Connection`] is the protocol state of one connection without a socket,
//! and [`blocking::Client`] adds the socket. [`cluster::Cluster`] finds brokers, leaders and
//! coordinators. The producer, the consumer and the admin calls build on `Cluster`. The lengths in
//! every response are validated before it is decoded, because the peer is not trusted. The crate
//! prints nothing.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod acls;
pub mod blocking;
pub mod cluster;
pub mod configuration;
mod connection;
pub mod consumer;
pub mod csv;
pub mod cut;
pub mod data_format;
pub mod error;
pub mod group;
pub mod health;
mod login;
pub mod mirror;
pub mod owner;
pub mod plain;
mod produce;
pub mod producer;
pub mod provider;
pub mod proxy;
pub mod quotas;
pub mod record;
pub mod retry;
pub mod row;
pub mod share;
pub mod state;
pub mod stream;
mod time;
pub mod tokens;
pub mod topics;
pub mod transactions;
pub mod users;
pub mod value_codec;
pub mod values;
mod view;
pub mod visibility;

pub use connection::{ClientError, Connection, Software};
