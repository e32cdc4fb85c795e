//! Keeps tombstones from expiring in compacted topics where a key may lie in several partitions.
//!
//! Compaction and retention ask here for a check of such a topic. The task that checks it takes the
//! requests, and clears tombstones with [`Partition::guard_tombstones`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_coordinator::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use ottla_protocol::types::{Offset, TopicId};
use ottla_storage::log::compact::TombstoneGuard;
use parking_lot::Mutex;

use crate::partition::Partition;
use crate::partition::map::PartitionMap;
use crate::task::Notifier;

/// The activity that is waiting for tombstones to be cleared for removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Waiter {
    Compaction,
    Retention,
}

/// The topics whose tombstones wait for a check.
#[derive(Default)]
pub struct TombstoneGuards {
    is_served: AtomicBool,
    requests: Mutex<BTreeSet<(TopicId, Waiter)>>,
    notifier: Arc<Notifier>,
}

impl TombstoneGuards {
    /// From now on tombstones are guarded, and a task calls [`TombstoneGuards::take_requests`]
    /// when the returned notifier is notified. Call it before the first compaction.
    pub fn serve(&self) -> Arc<Notifier> {
        self.is_served.store(true, Ordering::Release);
        Arc::clone(&self.notifier)
    }

    pub fn take_requests(&self) -> BTreeSet<(TopicId, Waiter)> {
        std::mem::take(&mut self.requests.lock())
    }

    pub(crate) fn request_check(&self, partition: &Partition, waiter: Waiter) {
        self.requests.lock().insert((partition.topic_id, waiter));
        self.notifier.notify();
    }

    /// Returns `None` if tombstones need no check. The first guard of a partition clears nothing.
    pub(crate) fn guard_of(
        &self,
        partitions: &PartitionMap,
        partition: &Partition,
    ) -> Option<Arc<TombstoneGuard>> {
        if !self.is_served.load(Ordering::Acquire)
            || !partition.config().cleanup_policy.compact
            || !may_share_keys(partitions, partition)
        {
            return None;
        }
        if partition.tombstone_guard().is_none() {
            partition.guard_tombstones(TombstoneGuard::new(|_| false, Offset::ZERO));
        }
        partition.tombstone_guard()
    }
}

/// Whether a key may occur in several partitions of the topic. The coordinators write each key to a
/// single partition.
fn may_share_keys(partitions: &PartitionMap, partition: &Partition) -> bool {
    let topic = partitions.topic_by_id(partition.topic_id);
    topic.is_some_and(|topic| topic.partitions.len() > 1)
        && ![OFFSETS_TOPIC, TRANSACTIONS_TOPIC].contains(&&*partition.topic)
}
