//! The interface through which the coordinators learn about the partitions that hold their logs.

use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::types::TopicId;

use crate::log_dirs::LogDir;
use crate::partition::map::HostedTopic;

/// Recovery and metadata changes report to it. It is passed in an `Arc` because a call that waits
/// for a hanging disk may be made after its caller has returned.
pub trait PartitionListener: Send + Sync {
    /// Called with a topic's partition count and its local replicas, once those have their leader
    /// or follower role. Called again whenever any of this changes.
    fn hosted(&self, topic: &HostedTopic);
    /// Called when the topic is being deleted.
    fn unhosted(&self, topic: &str);
    /// Called with the names and ids of deleted topics. The resulting writes must go only to the
    /// disk of `place`.
    fn topics_deleted(&self, place: &Arc<LogDir>, topics: &[(String, TopicId)], now: Instant);
    /// Sets whether the broker is still starting, with some partitions not loaded yet.
    fn set_loading(&self, loading: bool);
}
