//! The size of the largest batch that a topic and its broker accept.

use crate::cluster::Cluster;

/// An upper bound for what a request holds beside its one batch.
const REQUEST_OVERHEAD_BYTES: usize = 1024;

pub(super) struct BatchLimit {
    pub(super) size_bytes: usize,
    /// "topic" or "broker".
    owner: &'static str,
    key: &'static str,
}

impl BatchLimit {
    /// Returns `None` if the cluster shows neither setting to this client.
    pub(super) fn fetch(cluster: &mut Cluster, topic: &str, leader: i32) -> Option<Self> {
        let (topic_key, broker_key) = ("max.message.bytes", "socket.request.max.bytes");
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

    /// Says why a batch of `size` bytes is too large, if it is.
    pub(super) fn violation(&self, size: usize) -> Option<String> {
        let Self {
            size_bytes: limit,
            owner,
            key,
        } = self;
        (size > *limit)
            .then(|| format!("it takes {size} bytes, and the {owner} {limit} at most ({key})"))
    }
}
