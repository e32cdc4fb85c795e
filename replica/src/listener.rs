//! The interface through which the coordinators learn about the partitions that hold their logs.

use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::types::TopicId;

use crate::log_dirs::LogDir;
use crate::partition::map::HostedTopic;

/// Recovery and metadata changes report to it. It is passed in an `Arc` because a call that waits
/// for a hanging disk may be made after its caller has returned.
pub trait PartitionListener: Send + Sync {
    /// A topic exists with so many partitions; those that are here have their role. Called again
    /// when any of that changes.
    fn hosted(&self, topic: &HostedTopic);
    /// The topic is being deleted.
    fn unhosted(&self, topic: &str);
    /// Names and ids; what is written about it goes to the disk of `place`.
    fn topics_deleted(&self, place: &Arc<LogDir>, topics: &[(String, TopicId)], now: Instant);
    /// A start is under way: partitions are still missing.
    fn set_loading(&self, loading: bool);
}
