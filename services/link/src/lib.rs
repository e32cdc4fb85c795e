//! Cluster links: topics of another cluster are replicated with the same offsets, settings and
//! group offsets.
//!
//! [`run`] is the broker's side of links, and [`admin`] is the command line's. Both are clients of
//! two clusters. The other modules contain only decisions, and use neither sockets nor clocks.

pub mod admin;
pub mod arrivals;
mod check;
pub mod compare;
pub mod definition;
pub mod follow;
pub mod gaps;
pub mod layout;
pub mod report;
pub mod run;
