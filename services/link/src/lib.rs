//! Cluster links: topics of another cluster are replicated with the same offsets, settings and
//! group offsets.
//!
//! [`run`] is the broker's side of links, and [`admin`] is the command line's. Both are clients of
//! two clusters, and both find [`differences`]. The other modules contain the decisions.

mod access;
pub mod admin;
pub mod arrivals;
mod check;
pub mod compare;
pub mod definition;
pub mod differences;
pub mod follow;
pub mod gaps;
pub mod layout;
pub mod moved;
pub mod report;
pub mod run;
