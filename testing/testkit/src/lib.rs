//! What the tests of all crates share: brokers as processes, ports, waiting, HTTP, the two tiers,
//! and the report of what could not be checked. It depends on no other crate of ours.

pub mod broker;
pub mod dev;
pub mod http;
pub mod instructions;
pub mod needs;
pub mod ports;
pub mod process;
pub mod tier;
pub mod wait;
