//! The runtime that every coordinator runs in, like Kafka's `CoordinatorRuntime`.
//!
//! A coordinator keeps its records in an internal topic. The runtime holds one [`Shard`] for each
//! partition of that topic that this broker leads, loaded for one leader epoch and unloaded when
//! that epoch ends. Under the shard's lock, a command decides, appends and applies. Its response is
//! sent when the high watermark has passed everything that the shard had written by then, so no
//! client learns of a change that a crash could undo.

pub mod commit;
mod load;
mod operation;
mod replay;
mod shard;
mod state_store;
mod timer;
mod writer;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ottla_controller::MetadataImage;
use ottla_coordinator::records::partition_of;
use ottla_metrics::Metrics;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::clock::Clock;
use ottla_replica::flusher::{FlushQueue, Job};
use ottla_replica::live_config::LiveConfig;
use ottla_replica::log_dirs::{LogDir, LogDirs};
use ottla_replica::metadata::MetadataCache;
use ottla_replica::partition::Partition;
use ottla_replica::partition::map::{HostedTopic, PartitionMap};
use ottla_storage::image::StateStoreHome;
use parking_lot::RwLock;

use crate::coordinators::steady_clock::SteadyClock;
pub use load::LoadSummary;
pub use operation::{CoordinatorResult, Operation};
pub use replay::{Entry, OnDamage};
pub use shard::Shard;
use state_store::StoreUpdater;
use timer::Timer;
pub use writer::LogWriter;
pub(super) use writer::Record;
pub(crate) use writer::schedule_disk_work;

/// The behaviour that is specific to one kind of coordinator. The implementing type holds the
/// broker components that only this coordinator needs.
pub trait Coordinator: Send + Sync + Sized + 'static {
    /// The internal topic that holds the records.
    const TOPIC: &str;
    /// Whether expired timers run on the threads of the shard's log directory if there are several
    /// directories. A stalled disk then does not delay the timers of the other shards.
    const DEFERS_TIMERS: bool;
    /// By default a shard with a damaged batch is not loaded, because an older state would revive
    /// a fenced producer, abort a committed transaction or skip the jobs of a share group.
    const ON_DAMAGE: OnDamage = OnDamage::Fail;

    /// The state machine of one shard, which is rebuilt from the records.
    type Machine: Default + Send;
    /// The waiting requests and the work in progress of one shard. This state is not persisted.
    type Pending: Default + Send;
    /// The context that is passed to a command together with the state machine.
    type Context<'a>;
    /// The work that an operation defers until the shard's lock is released.
    type Effects: Default;

    /// Applies one entry of the log or of the state store.
    fn replay(machine: &mut Self::Machine, partition: &Partition, entry: Entry<'_>);

    /// Prepares a state machine that has replayed its log up to `end`, which took `elapsed`.
    fn finish_loading(
        runtime: &CoordinatorRuntime<Self>,
        machine: &mut Self::Machine,
        end: Offset,
        elapsed: Duration,
    ) -> Self::Pending;

    /// The number of groups or other keys in a state machine, for the [`LoadSummary`].
    fn key_count(machine: &Self::Machine) -> usize;

    /// Called with the totals after a leadership change has loaded shards.
    fn on_loaded(_summary: &LoadSummary) {}

    /// Wakes the requests that wait on a shard that was unloaded.
    fn on_unloaded(pending: Self::Pending);

    /// Runs before every command and every read, under the shard's lock.
    fn prepare(_operation: &mut Operation<'_, Self>) {}

    /// Builds the command context and runs `command` with it. Callers use [`Operation::execute`]
    /// instead.
    fn run_command<T>(
        operation: &mut Operation<'_, Self>,
        writer: &mut LogWriter<'_>,
        command: impl FnOnce(&mut Self::Machine, &mut Self::Context<'_>) -> T,
    ) -> T;

    /// Runs after every operation, without the shard's lock.
    fn apply_effects(_: &CoordinatorRuntime<Self>, _: &Shard<Self>, _: Self::Effects) {}

    /// When the next timer of the state machine expires, by [`CoordinatorRuntime::now_ms`].
    fn next_deadline_ms(machine: &Self::Machine) -> Option<i64>;

    /// Runs the expired timers of the state machine.
    fn on_deadline(operation: &mut Operation<'_, Self>);

    /// Continues background work on a shard, such as writing transaction markers. The timer task
    /// calls it on every run.
    fn poll(_operation: &mut Operation<'_, Self>) {}
}

/// The parts of the broker that every coordinator uses.
#[derive(Clone)]
pub struct Resources {
    pub clock: Arc<dyn Clock>,
    pub config: Arc<LiveConfig>,
    pub metadata: Arc<MetadataCache>,
    pub metrics: Arc<Metrics>,
    pub partitions: Arc<PartitionMap>,
    pub log_dirs: Arc<LogDirs>,
    pub flush: Arc<FlushQueue>,
}

/// Hosts the shards of one kind of coordinator.
pub struct CoordinatorRuntime<C: Coordinator> {
    pub(super) coordinator: C,
    pub(crate) resources: Resources,
    pub(super) timer: Timer,
    pub(super) weak_self: Weak<Self>,
    shards: RwLock<BTreeMap<i32, Arc<Shard<C>>>>,
    /// The number of partitions of the topic, or 0 while the topic does not exist.
    partition_count: AtomicI32,
    is_loading: AtomicBool,
    has_unreadable_shard: AtomicBool,
    state_store: StoreUpdater,
    time: SteadyClock,
}

/// Returns the partition of `topic` that holds the records of `key`, and its leader, or `None` if
/// the topic does not exist. It needs only the metadata, so it works on every broker.
pub fn coordinator_for(image: &MetadataImage, topic: &str, key: &str) -> Option<(i32, BrokerId)> {
    let topic = image.topics.by_name(topic)?;
    let index = partition_of(key, i32::try_from(topic.partitions.len()).ok()?);
    Some((index, topic.partition(index)?.leader))
}

impl<C: Coordinator> CoordinatorRuntime<C> {
    /// Without a `state_store`, shards are always loaded from the start of their logs.
    pub fn new(
        coordinator: C,
        resources: Resources,
        state_store: Option<Arc<dyn StateStoreHome>>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|weak_self| CoordinatorRuntime {
            coordinator,
            timer: Timer::new(),
            weak_self: Weak::clone(weak_self),
            shards: RwLock::default(),
            partition_count: AtomicI32::new(0),
            is_loading: AtomicBool::new(false),
            has_unreadable_shard: AtomicBool::new(false),
            state_store: StoreUpdater::new(state_store),
            time: SteadyClock::new(&*resources.clock),
            resources,
        })
    }

    /// Unloads the shards of past leader epochs and loads those of the partitions led here.
    pub(super) fn on_leadership_change(&self, topic: &HostedTopic) {
        if &*topic.name != C::TOPIC {
            return;
        }
        let started = self.resources.clock.now();
        let mut summary = LoadSummary::default();
        let mut has_failed = false;
        for partition in topic.partitions.iter().flatten() {
            let (_, leader_epoch) = partition.leadership();
            let loaded = self.shard_on(partition);
            let is_leader = partition.is_led_here();
            if is_leader && loaded.is_some_and(|shard| shard.leader_epoch == leader_epoch) {
                continue;
            }
            let previous = self.shards.write().remove(&partition.index);
            if let Some(shard) = previous {
                shard.unload();
            }
            if is_leader && let Some(state) = self.load(partition, &mut summary) {
                let shard = Shard::new(self, partition, leader_epoch, state);
                self.shards.write().insert(partition.index, Arc::new(shard));
            } else {
                has_failed |= is_leader;
            }
        }
        self.has_unreadable_shard
            .store(has_failed, Ordering::Release);
        let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        self.partition_count.store(count, Ordering::Release);
        self.timer.wake();
        let now = self.resources.clock.now();
        summary.elapsed = now.saturating_duration_since(started);
        C::on_loaded(&summary);
    }

    /// Unloads all shards if `topic` is the coordinator's topic.
    pub(super) fn on_topic_removed(&self, topic: &str) {
        if topic != C::TOPIC {
            return;
        }
        self.partition_count.store(0, Ordering::Release);
        self.has_unreadable_shard.store(false, Ordering::Release);
        let shards = std::mem::take(&mut *self.shards.write());
        shards.into_values().for_each(|shard| shard.unload());
        self.state_store.changed();
    }

    pub(super) fn set_loading(&self, is_loading: bool) {
        self.is_loading.store(is_loading, Ordering::Release);
    }

    /// Whether this broker leads a partition that it could not load, so that a listing would be
    /// incomplete.
    pub fn has_unreadable_shard(&self) -> bool {
        self.has_unreadable_shard.load(Ordering::Acquire)
    }

    /// Whether the broker is starting, so that missing shards may still be loaded.
    pub fn is_loading(&self) -> bool {
        self.is_loading.load(Ordering::Acquire)
    }

    /// Returns the shard of a group id or a transactional id, or the error for the client.
    pub fn shard_for(&self, key: &str) -> Result<Arc<Shard<C>>, ErrorCode> {
        let is_loading = self.is_loading();
        let index = match self.partition_count.load(Ordering::Acquire) {
            0 => return Err(ErrorCode::NOT_COORDINATOR),
            count => partition_of(key, count),
        };
        let shard = self.shards.read().get(&index).cloned();
        match shard {
            Some(shard) if shard.is_responsive() => Ok(shard),
            Some(_) => Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
            None if is_loading => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            None => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// Returns the shard that writes to `partition`.
    pub(super) fn shard_on(&self, partition: &Arc<Partition>) -> Option<Arc<Shard<C>>> {
        let shard = self.shards.read().get(&partition.index).cloned();
        shard.filter(|shard| Arc::ptr_eq(&shard.partition, partition))
    }

    pub fn shards(&self) -> Vec<Arc<Shard<C>>> {
        self.shards.read().values().cloned().collect()
    }

    /// Returns the time that the state machines use, in milliseconds. It does not jump when the
    /// wall clock is adjusted.
    pub fn now_ms(&self, now: Instant) -> i64 {
        self.time.ms(now)
    }

    /// Queues `work` for the flusher threads of `log_dir`.
    pub(super) fn defer(&self, log_dir: Arc<LogDir>, work: impl FnOnce(&Self) + Send + 'static) {
        let runtime = Weak::clone(&self.weak_self);
        self.resources.flush.push(Job::Call {
            place: Some(log_dir),
            work: Box::new(move || {
                if let Some(runtime) = runtime.upgrade() {
                    work(&runtime);
                }
            }),
        });
    }
}
