//! How cluster links are managed through the configuration APIs.
//!
//! AlterConfigs creates a link, or deletes it if the request has no keys. IncrementalAlterConfigs
//! changes a link's state. DescribeConfigs returns a link's keys, or the names of all links for the
//! empty name.

/// The resource type of links: the next bit after Kafka's resource types.
pub const RESOURCE_TYPE: i8 = 64;
/// The key for the source cluster's addresses. A link exists as long as it has this key.
pub const FROM: &str = "from";
/// The key for the link's state.
pub const STATE: &str = "state";
/// The state of a link whose topics have become ordinary topics.
pub const PROMOTED: &str = "promoted";
/// The prefix of the keys that have, for each topic name, the settings that the link last copied.
pub const FOLLOWED_PREFIX: &str = "followed.";
/// The prefix of the keys that have the settings of the topics that a failback deletes, by name.
pub const KEPT_PREFIX: &str = "kept.";
/// The prefix of the client properties for connecting to the source. They are never returned.
pub const CLIENT_PREFIX: &str = "client.";
/// A name that no link can have. Its keys are the offsets that the copies of all links have missed.
/// They can be changed like those of a link, and are returned only as lines of a report.
pub const LOSSES: &str = "+losses";
/// A key that is not stored. Each entry with this name is one line of the responding broker's
/// report.
pub const REPORT: &str = "report";
