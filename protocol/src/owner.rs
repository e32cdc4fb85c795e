//! How the ownership of a cluster's stores is reached through the configuration APIs.
//!
//! DescribeConfigs returns the keys of a store. IncrementalAlterConfigs sets [`TAKE_OVER`].

/// The resource type of the ownership of a store.
pub const RESOURCE_TYPE: i8 = 66;
/// The name of the resource for the store of backups and of the remote tier.
pub const ARCHIVE: &str = "archive";
/// The name of the resource for the store of tables.
pub const TABLES: &str = "tables";
/// The key for what the cluster remembers about the store, as JSON. Only brokers change it.
pub const OWNERSHIP: &str = "ownership";
/// The key for the number of the dispute that an operator wants to end with a take-over.
pub const TAKE_OVER: &str = "take.over";
