//! How the ownership of a cluster's stores is reached through the configuration APIs.
//!
//! DescribeConfigs returns the keys of a store. IncrementalAlterConfigs sets [`TAKE_OVER`] and
//! [`RECOVERY`].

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
/// The archive's key for whether the cluster waits for a restore. A request can set only [`ENDED`].
pub const RECOVERY: &str = "recovery";
/// The cluster is new, and has not looked at its archive yet. This value is not stored.
pub const UNDECIDED: &str = "undecided";
/// The cluster was empty when it found the archive of another cluster.
pub const WAITING: &str = "waiting";
/// The cluster serves its clients, and never waits again.
pub const ENDED: &str = "ended";
/// While a cluster waits, only clients whose id begins like this can commit offsets. It keeps
/// applications from a mistake, and grants no right.
pub const OWN_CLIENT_PREFIX: &str = "ottla-";
