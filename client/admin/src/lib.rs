//! The administrative operations that both the command line and HTTP offer. Each is a client of the
//! cluster, so the brokers authorize and audit its requests. The crate prints nothing.

pub mod acls;
mod append_order;
pub mod balance;
pub mod blame;
pub mod corrections;
pub mod decommission;
pub mod deleted_topics;
pub mod elections;
pub mod exported_partitions;
pub mod fields;
pub mod filter;
pub mod forget;
pub mod groups;
pub mod history;
mod json;
mod json_memory;
mod number;
pub mod own_topics;
pub mod past_offsets;
pub mod placement;
pub mod selection;
pub mod stalls;
pub mod tiers;
pub mod trim;
pub mod users;
mod version;
pub mod writer;
pub mod writers;
