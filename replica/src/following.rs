//! Which partitions this broker follows, and whom: kept beside the partitions so that whoever
//! fetches from a leader need not look at all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_protocol::types::{BrokerId, TopicId};
use parking_lot::Mutex;

use crate::partition::Partition;
use crate::task::Notifier;

/// A partition's name among those of all topics there ever were.
pub type Key = (TopicId, i32);

type Followed = BTreeMap<BrokerId, BTreeMap<Key, Arc<Partition>>>;

/// See the module documentation.
#[derive(Default)]
pub struct Following {
    by_leader: Mutex<Followed>,
    version: AtomicU64,
    /// Leaders that have to be asked for something else since somebody looked.
    changed: Mutex<BTreeSet<BrokerId>>,
    notifier: Arc<Notifier>,
}

impl Following {
    /// Grows with every change.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// `leader`: of another broker; `None`: nobody is followed.
    pub(crate) fn set(&self, partition: &Arc<Partition>, leader: Option<BrokerId>) {
        let key = (partition.topic_id, partition.index);
        let mut by_leader = self.by_leader.lock();
        let known = leader.and_then(|leader| by_leader.get(&leader)?.get(&key));
        // Also when nothing moved: the leader epoch may be another one.
        let stays = known.is_some_and(|known| Arc::ptr_eq(known, partition));
        if !stays {
            by_leader.retain(|_, partitions| {
                partitions.remove(&key);
                !partitions.is_empty()
            });
            if let Some(leader) = leader {
                let of_leader = by_leader.entry(leader).or_default();
                of_leader.insert(key, Arc::clone(partition));
            }
        }
        drop(by_leader);
        if let Some(leader) = leader {
            self.changed.lock().insert(leader);
        }
        if leader.is_some() || !stays {
            self.version.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// It is notified when [`Following::take_changed`] has something new.
    pub fn notifier(&self) -> Arc<Notifier> {
        Arc::clone(&self.notifier)
    }

    /// All that belongs to one change is known.
    pub(crate) fn tell(&self) {
        let has_changes = !self.changed.lock().is_empty();
        if has_changes {
            self.notifier.notify();
        }
    }

    /// The leaders that were not asked yet for all that they lead.
    pub fn take_changed(&self) -> BTreeSet<BrokerId> {
        std::mem::take(&mut *self.changed.lock())
    }

    /// It was taken, and could not be asked.
    pub fn changed_again(&self, leader: BrokerId) {
        self.changed.lock().insert(leader);
    }

    pub fn of(&self, leader: BrokerId) -> BTreeMap<Key, Arc<Partition>> {
        self.by_leader
            .lock()
            .get(&leader)
            .cloned()
            .unwrap_or_default()
    }
}
