//! Read-only access to the cluster's topic metadata, which the broker provides for each command.

use std::borrow::Cow;

use ottla_protocol::types::TopicId;

/// A topic that a group can subscribe to: a real topic, or a view (a topic's state at a point in
/// time).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic<'a> {
    pub id: TopicId,
    pub name: Cow<'a, str>,
    pub partitions: i32,
}

/// A snapshot of the topic metadata. It does not change during a command.
pub trait Topics {
    /// Increases with every metadata change that could affect the results of this trait. Lookups
    /// are cached while it is unchanged. It may restart when the process restarts.
    fn version(&self) -> u64;

    fn by_name(&self, name: &str) -> Option<Topic<'_>>;

    fn by_id(&self, id: TopicId) -> Option<Topic<'_>>;

    /// Whether the topic was deleted and can still be undeleted. The other methods do not find it.
    fn is_hidden(&self, id: TopicId) -> bool {
        let _ = id;
        false
    }

    /// Returns all topic names, for resolving regular expressions. Includes internal topics but not
    /// views.
    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_>;

    /// Returns the racks of a partition's replicas. As in Kafka, a change triggers a new
    /// assignment.
    fn racks(&self, id: TopicId, partition: i32) -> Vec<String> {
        let _ = (id, partition);
        Vec::new()
    }
}

/// A cluster without topics.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoTopics;

impl Topics for NoTopics {
    fn version(&self) -> u64 {
        0
    }

    fn by_name(&self, _: &str) -> Option<Topic<'_>> {
        None
    }

    fn by_id(&self, _: TopicId) -> Option<Topic<'_>> {
        None
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(std::iter::empty())
    }
}
