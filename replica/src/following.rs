//! An index of the partitions that this broker follows, by replica fetcher, with a list of changes
//! for each, so that a fetcher need not scan its partitions.
//!
//! The partitions of one leader are spread over `num.replica.fetchers` fetchers. A partition
//! belongs to exactly one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_protocol::types::{BrokerId, TopicId};
use parking_lot::Mutex;

use crate::move_progress::MoveProgress;
use crate::partition::Partition;
use crate::task::Notifier;

/// Identifies a partition uniquely, even across deleted and recreated topics.
pub type Key = (TopicId, i32);

/// One of the replica fetchers for a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetcherId {
    pub leader: BrokerId,
    pub index: u32,
}

/// How a fetcher replicates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum FetcherState {
    /// The leader has not answered on the current connection.
    #[default]
    Connecting,
    Fetching,
    Streaming,
}

impl FetcherState {
    fn name(self) -> &'static str {
        match self {
            FetcherState::Connecting => "connecting",
            FetcherState::Fetching => "fetching",
            FetcherState::Streaming => "streaming",
        }
    }
}

/// The partitions of one fetcher.
#[derive(Default)]
struct Share {
    state: FetcherState,
    partitions: BTreeMap<Key, Arc<Partition>>,
    /// The partitions that were added, removed or reassigned since the fetcher last asked.
    changes: BTreeSet<Key>,
}

#[derive(Default)]
struct Index {
    /// The number of fetchers for each leader; 0 means 1.
    per_leader: u32,
    shares: BTreeMap<FetcherId, Share>,
    /// The fetchers with changes since the last `take_changed`.
    changed: BTreeSet<FetcherId>,
}

impl Index {
    fn active_fetchers(&self) -> u64 {
        let shares = self.shares.values();
        shares.filter(|share| !share.partitions.is_empty()).count() as u64
    }

    fn add(&mut self, partition: &Arc<Partition>, leader: BrokerId) {
        let key = partition.key();
        let number = (key.0.0.as_u128() as u32).wrapping_add(key.1.unsigned_abs());
        let index = number % self.per_leader.max(1);
        let id = FetcherId { leader, index };
        let share = self.shares.entry(id).or_default();
        share.partitions.insert(key, Arc::clone(partition));
        share.changes.insert(key);
        self.changed.insert(id);
    }
}

/// The followed partitions by fetcher; see the module documentation.
#[derive(Default)]
pub struct Following {
    index: Mutex<Index>,
    version: AtomicU64,
    /// A copy of the index's count, because fetchers read it for every request.
    active_fetchers: AtomicU64,
    notifier: Arc<Notifier>,
    /// The progress of the followed replicas that a move is adding.
    pub moves: Arc<MoveProgress>,
}

impl Following {
    /// Returns a counter that increases with every change.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the number of fetchers that have a partition.
    pub(crate) fn active_fetchers(&self) -> u64 {
        self.active_fetchers.load(Ordering::Relaxed)
    }

    pub(crate) fn set_state(&self, id: FetcherId, state: FetcherState) {
        if let Some(share) = self.index.lock().shares.get_mut(&id) {
            share.state = state;
        }
    }

    /// Counts the fetchers that have a partition, by their leader's id and their state.
    pub fn fetchers_by_state(&self) -> BTreeMap<(i32, &'static str), usize> {
        let mut counts = BTreeMap::new();
        for (id, share) in &self.index.lock().shares {
            if !share.partitions.is_empty() {
                *counts.entry((id.leader.0, share.state.name())).or_default() += 1;
            }
        }
        counts
    }

    /// Sets the broker that the partition is fetched from. `None` stops following. It counts as a
    /// change even if the leader is the same, because the leader epoch may differ.
    pub(crate) fn set(&self, partition: &Arc<Partition>, leader: Option<BrokerId>) {
        let key = partition.key();
        let index = &mut *self.index.lock();
        for (id, share) in &mut index.shares {
            if share.partitions.remove(&key).is_some() {
                share.changes.insert(key);
                index.changed.insert(*id);
            }
        }
        if let Some(leader) = leader {
            index.add(partition, leader);
        }
        self.active_fetchers
            .store(index.active_fetchers(), Ordering::Relaxed);
        self.version.fetch_add(1, Ordering::AcqRel);
    }

    /// Spreads each leader's partitions over that many fetchers. No fetcher may be running, because
    /// two of them must never copy one partition in the same leader epoch.
    pub fn spread_over(&self, per_leader: u32) {
        let index = &mut *self.index.lock();
        index.per_leader = per_leader;
        index.changed.clear();
        for (id, share) in std::mem::take(&mut index.shares) {
            for partition in share.partitions.values() {
                index.add(partition, id.leader);
            }
        }
        self.active_fetchers
            .store(index.active_fetchers(), Ordering::Relaxed);
    }

    /// Returns the notifier that is notified when [`Following::take_changed`] has a fetcher to
    /// return.
    pub fn notifier(&self) -> Arc<Notifier> {
        Arc::clone(&self.notifier)
    }

    /// Wakes the fetchers if anything changed. Call it after a metadata change has been applied in
    /// full.
    pub(crate) fn tell(&self) {
        let has_changes = !self.index.lock().changed.is_empty();
        if has_changes {
            self.notifier.notify();
        }
    }

    /// Takes the fetchers that must be started or woken.
    pub fn take_changed(&self) -> BTreeSet<FetcherId> {
        std::mem::take(&mut self.index.lock().changed)
    }

    /// Puts back a fetcher that was taken but could not be started.
    pub fn changed_again(&self, id: FetcherId) {
        self.index.lock().changed.insert(id);
    }

    /// Takes a fetcher's changes: each partition, or `None` if the fetcher no longer copies it. A
    /// new fetcher asks for `all`.
    pub(crate) fn take_changes(
        &self,
        id: FetcherId,
        all: bool,
    ) -> Vec<(Key, Option<Arc<Partition>>)> {
        let mut index = self.index.lock();
        let Some(share) = index.shares.get_mut(&id) else {
            return Vec::new();
        };
        let mut changes = std::mem::take(&mut share.changes);
        if all {
            changes.extend(share.partitions.keys());
        }
        let with_partition = |key: Key| (key, share.partitions.get(&key).cloned());
        changes.into_iter().map(with_partition).collect()
    }
}
