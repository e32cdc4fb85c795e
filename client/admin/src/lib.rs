//! The administrative operations that both the command line and HTTP offer. Each is a client of the
//! cluster, so the brokers authorize and audit its requests. The crate prints nothing.

pub mod acls;
pub mod balance;
pub mod concurrent_writes;
pub mod decommission;
pub mod deleted_topics;
pub mod elections;
pub mod filter;
pub mod groups;
mod number;
pub mod own_topics;
pub mod placement;
pub mod revert;
pub mod selection;
pub mod stalls;
pub mod tiers;
pub mod transactions;
pub mod trim;
pub mod users;
pub mod writer;
