//! Links: topics of another cluster, followed with the same offsets, settings and positions.
//!
//! [`run`] is what a broker does for its links, [`admin`] what the command line does to them. Both
//! are clients of two clusters. The other modules decide, and touch neither socket nor clock.

pub mod admin;
pub mod compare;
pub mod definition;
pub mod follow;
pub mod layout;
pub mod report;
pub mod run;
