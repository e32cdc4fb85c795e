//! How links between clusters travel in the requests for configurations.
//!
//! AlterConfigs makes a link, or deletes it when it has no keys. IncrementalAlterConfigs changes
//! its state. DescribeConfigs tells its keys, and for the empty name the names of all links.

/// The next bit after Kafka's types of resources.
pub const RESOURCE_TYPE: i8 = 64;
/// The source's addresses. A link exists as long as it has this key.
pub const FROM: &str = "from";
/// In front of the properties with which the source is reached. They are never told.
pub const CLIENT_PREFIX: &str = "client.";
/// Not stored: each entry of this name is a line of the answering broker's report.
pub const REPORT: &str = "report";
