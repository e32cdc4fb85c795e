//! Test helpers shared by all crates: broker processes, ports, polling, HTTP, the two test tiers,
//! Apache Kafka's recorded answers, and the report of skipped tests. This crate depends on no other
//! Ottla crate.

pub mod broker;
pub mod clouds;
pub mod dev;
pub mod http;
pub mod instructions;
pub mod needs;
pub mod ports;
pub mod process;
pub mod recorded;
pub mod s3;
pub mod tier;
pub mod wait;
