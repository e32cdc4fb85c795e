//! The size of the largest batch that a topic and its broker accept.

use crate::cluster::Cluster;

/// An upper bound on the size of a Produce request without its batch.
const REQUEST_OVERHEAD_BYTES: usize = 1024;

pub(super) struct BatchLimit {
    pub(super) size_bytes: usize,
    /// Which resource sets the limit: "topic" or "broker".
    owner: &'static str,
    key: &'static str,
}

impl BatchLimit {
    /// Fetches the topic's `max.message.bytes` and the broker's `socket.request.max.bytes`, and
    /// returns the stricter limit. Returns `None` if this client can read neither.
    pub(super) fn fetch(cluster: &mut Cluster, topic: &str, leader: i32) -> Option<Self> {
        let topic_key = "max.message.bytes";
        let broker_key = "socket.request.max.bytes";
        let of_topic = cluster.topic_config(topic, topic_key);
        let of_broker = cluster.broker_config(leader, broker_key).ok().flatten();
        let limit = |value: Option<String>, overhead: usize, owner, key| {
            let size_bytes = value?.parse::<usize>().ok()?.saturating_sub(overhead);
            Some(Self {
                size_bytes,
                owner,
                key,
            })
        };
        let limits = [
            limit(of_topic, 0, "topic", topic_key),
            limit(of_broker, REQUEST_OVERHEAD_BYTES, "broker", broker_key),
        ];
        limits
            .into_iter()
            .flatten()
            .min_by_key(|limit| limit.size_bytes)
    }

    /// Returns an error message if a batch of `size` bytes exceeds the limit.
    pub(super) fn violation(&self, size: usize) -> Option<String> {
        let Self {
            size_bytes: limit,
            owner,
            key,
        } = self;
        (size > *limit).then(|| {
            format!("the batch has {size} bytes, but the {owner} accepts at most {limit} ({key})")
        })
    }
}
