//! What the coordinators of groups and of transactions are hosted by: one shard for each partition
//! of an internal topic that this broker leads, loaded for one leadership and ended with it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use ottla_coordinator::records::partition_of;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::partition::map::HostedTopic;
use ottla_replica::partition::{Partition, Promise};
use parking_lot::RwLock;

use super::shard_lock::ShardLock;
use crate::broker::Broker;

/// A coordinator's machine, with the requests that wait for it.
pub trait Hosted: Sized {
    const TOPIC: &str;

    /// Its partition is led elsewhere, or gone. What is returned wakes the requests that wait.
    fn close(&mut self) -> Box<dyn FnOnce()>;

    /// The coordinator as its log describes it; `None` if the log cannot be read.
    fn load(broker: &Broker, partition: &Arc<Partition>) -> Option<Self>;

    /// Makes the thread of the timers lock every shard soon.
    fn wake_timers(broker: &Broker);
}

/// One coordinator and its partition.
pub struct Shard<C> {
    pub(crate) partition: Arc<Partition>,
    /// The leadership for which it was loaded; markers carry it as the coordinator's epoch.
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) inner: ShardLock<C>,
    /// Its timers are in the hands of its directory's threads.
    pub(super) ticking: AtomicBool,
}

pub(crate) struct Shards<C> {
    by_index: RwLock<BTreeMap<i32, Arc<Shard<C>>>>,
    /// Partitions of the topic; 0 while it does not exist.
    partitions: AtomicI32,
}

impl<C: Hosted> Shards<C> {
    pub(crate) fn new() -> Shards<C> {
        Shards {
            by_index: RwLock::default(),
            partitions: AtomicI32::new(0),
        }
    }

    /// Ends the shards of past leaderships and loads those of new ones; false for another topic.
    pub(crate) fn host(
        &self,
        broker: &Arc<Broker>,
        topic: &HostedTopic,
        mut load: impl FnMut(&Arc<Partition>) -> Option<C>,
    ) -> bool {
        if &*topic.name != C::TOPIC {
            return false;
        }
        for partition in topic.partitions.iter().flatten() {
            let (_, leader_epoch) = partition.leadership();
            let (known, leads) = (self.on(partition), partition.is_led_here());
            if leads && known.is_some_and(|shard| shard.leader_epoch == leader_epoch) {
                continue;
            }
            let past = self.by_index.write().remove(&partition.index);
            if let Some(shard) = past {
                shard.inner.close();
            }
            if leads && let Some(loaded) = load(partition) {
                let shard = Arc::new(Shard {
                    partition: Arc::clone(partition),
                    leader_epoch,
                    inner: ShardLock::new(loaded, broker, partition, leader_epoch),
                    ticking: AtomicBool::new(false),
                });
                self.by_index.write().insert(partition.index, shard);
            }
        }
        let partitions = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        self.partitions.store(partitions, Ordering::Release);
        true
    }

    /// A topic is deleted; false for another topic.
    pub(crate) fn unhost(&self, topic: &str) -> bool {
        if topic != C::TOPIC {
            return false;
        }
        self.partitions.store(0, Ordering::Release);
        let shards = std::mem::take(&mut *self.by_index.write());
        shards.into_values().for_each(|shard| shard.inner.close());
        true
    }

    /// The coordinator of a group or a transactional id. `are_loading`: a start is under way.
    pub(crate) fn of(&self, key: &str, are_loading: bool) -> Result<Arc<Shard<C>>, ErrorCode> {
        let index = match self.partitions.load(Ordering::Acquire) {
            0 => return Err(ErrorCode::NOT_COORDINATOR),
            partitions => partition_of(key, partitions),
        };
        let shard = self.by_index.read().get(&index).cloned();
        match shard {
            Some(shard) if shard.answers() => Ok(shard),
            Some(_) => Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
            None if are_loading => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            None => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// The coordinator whose journal this is.
    pub(crate) fn on(&self, partition: &Arc<Partition>) -> Option<Arc<Shard<C>>> {
        let shard = self.by_index.read().get(&partition.index).cloned();
        shard.filter(|shard| Arc::ptr_eq(&shard.partition, partition))
    }

    pub(crate) fn all(&self) -> Vec<Arc<Shard<C>>> {
        self.by_index.read().values().cloned().collect()
    }
}

impl<C: Hosted> Shard<C> {
    /// What it wrote below `end` counts when this has come true.
    pub(crate) fn promise(&self, end: Offset) -> Promise {
        Promise {
            end,
            leader_epoch: self.leader_epoch,
            by_all: true,
        }
    }

    /// What has to come true before what it wrote below `end` counts.
    pub fn kept_at(&self, end: Offset) -> (Arc<Partition>, Promise) {
        (Arc::clone(&self.partition), self.promise(end))
    }

    /// False while it waits for a disk that hangs: then nobody else is to wait for it.
    pub fn answers(&self) -> bool {
        let dir = self.partition.log_dir();
        let lock = self.inner.without_reload();
        !dir.hang.is_bounded() || (!dir.hang.hangs() && dir.lock(lock).is_some())
    }
}
