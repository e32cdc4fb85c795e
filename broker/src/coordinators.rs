//! The coordinators of this broker: one for groups, one for transactions and one for the state of
//! share partitions.
//!
//! All run in a [`runtime::CoordinatorRuntime`]. A further coordinator implements
//! [`runtime::Coordinator`] and becomes a field of [`Coordinators`].
//!
//! Lock order: a transaction shard, then a group shard, then a partition.

pub mod groups;
pub(crate) mod internal_topics;
pub mod runtime;
pub mod share_state;
pub(crate) mod steady_clock;
pub mod transactions;

use std::sync::Arc;
use std::time::Instant;

use ottla_replica::listener::{NameChange, PartitionListener};
use ottla_replica::log_dirs::LogDir;
use ottla_replica::partition::map::HostedTopic;

use groups::GroupRuntime;
use share_state::ShareStateRuntime;
use transactions::TransactionRuntime;

/// The coordinators. They load and unload their shards when partition leadership changes.
#[derive(Clone)]
pub struct Coordinators {
    pub groups: Arc<GroupRuntime>,
    pub transactions: Arc<TransactionRuntime>,
    pub share_state: Arc<ShareStateRuntime>,
}

impl PartitionListener for Coordinators {
    fn hosted(&self, topic: &HostedTopic) {
        self.groups.on_leadership_change(topic);
        self.transactions.on_leadership_change(topic);
        self.share_state.on_leadership_change(topic);
    }

    fn unhosted(&self, topic: &str) {
        self.groups.on_topic_removed(topic);
        self.transactions.on_topic_removed(topic);
        self.share_state.on_topic_removed(topic);
    }

    fn names_changed(&self, log_dir: &Arc<LogDir>, changes: &[NameChange], now: Instant) {
        self.groups.move_offsets(log_dir, changes, now);
        self.share_state.delete_topics(log_dir, changes, now);
    }

    fn set_loading(&self, loading: bool) {
        self.groups.set_loading(loading);
        self.transactions.set_loading(loading);
        self.share_state.set_loading(loading);
    }
}

#[cfg(test)]
mod tests;
