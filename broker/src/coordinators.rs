//! The coordinators of this broker: one for groups and one for transactions.
//!
//! Both run in a [`runtime::CoordinatorRuntime`]. A further coordinator implements
//! [`runtime::Coordinator`] and becomes a field of [`Coordinators`].
//!
//! Lock order: a transaction shard, then a group shard, then a partition.

pub mod groups;
pub mod runtime;
pub mod transactions;

use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::types::TopicId;
use ottla_replica::listener::PartitionListener;
use ottla_replica::log_dirs::LogDir;
use ottla_replica::partition::map::HostedTopic;

use groups::GroupRuntime;
use transactions::TransactionRuntime;

/// All coordinators. They load and unload their shards when the leadership of partitions changes.
#[derive(Clone)]
pub struct Coordinators {
    pub groups: Arc<GroupRuntime>,
    pub transactions: Arc<TransactionRuntime>,
}

impl PartitionListener for Coordinators {
    fn hosted(&self, topic: &HostedTopic) {
        self.groups.on_leadership_change(topic);
        self.transactions.on_leadership_change(topic);
    }

    fn unhosted(&self, topic: &str) {
        self.groups.on_topic_removed(topic);
        self.transactions.on_topic_removed(topic);
    }

    fn topics_deleted(&self, log_dir: &Arc<LogDir>, topics: &[(String, TopicId)], now: Instant) {
        self.groups.delete_offsets_of(log_dir, topics, now);
    }

    fn set_loading(&self, loading: bool) {
        self.groups.set_loading(loading);
        self.transactions.set_loading(loading);
    }
}

#[cfg(test)]
mod tests;
