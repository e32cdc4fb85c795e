//! The interface through which the coordinators learn about the partitions that hold their logs.

use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::types::TopicId;

use crate::log_dirs::LogDir;
use crate::partition::map::HostedTopic;

/// A topic has lost the name `from`.
#[derive(Clone, Debug)]
pub struct NameChange {
    pub id: TopicId,
    pub from: Arc<str>,
    /// The name of a topic that was hidden or undeleted. `None` if the topic is gone.
    pub to: Option<Arc<str>>,
}

/// Receives the partition changes from recovery and from metadata updates. It is passed in an `Arc`
/// because a call that waits for a stalled disk may be made after its caller has returned.
pub trait PartitionListener: Send + Sync {
    /// Called with a topic's partition count and its local replicas, once those have their leader
    /// or follower role. Called again whenever any of this changes.
    fn hosted(&self, topic: &HostedTopic);
    /// Called when the topic is being deleted.
    fn unhosted(&self, topic: &str);
    /// Called when topics have lost their names. The resulting writes must go only to the disk of
    /// `place`.
    fn names_changed(&self, place: &Arc<LogDir>, changes: &[NameChange], now: Instant);
    /// Sets whether the broker is still starting, with some partitions not loaded yet.
    fn set_loading(&self, loading: bool);
}
