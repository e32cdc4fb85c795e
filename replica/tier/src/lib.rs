//! Tiered storage: the archive's objects as the cold part of a log. The design is in
//! `docs/contributing/adr/0034-the-tier-is-a-prefix-of-every-leaders-log.md`.
//!
//! A partition's leader copies stable records to objects, lists them in an index and
//! commits the name of that index to the metadata (`leader.rs`). Each replica then releases its own
//! segments (`release.rs`). Readers get the records back through a cache (`read.rs`).
//!
//! The crate has no thread, socket or clock of its own. It calls a [`TierStore`], and its work
//! is a set of futures that two background tasks poll, so the simulator runs the same code.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::disallowed_methods))]

mod cache;
mod comparison;
mod deleted_topics;
mod disk_cache;
mod error;
mod first_check;
mod forks;
mod garbage;
mod history;
mod jobs;
mod leader;
mod loader;
mod manager;
mod memory;
mod other_branches;
mod read;
mod release;
mod repairs;
mod search;
mod status;
pub mod store;

use std::sync::Arc;

use ottla_config::Config;
use ottla_controller::{Command, CommandReply};
use ottla_protocol::types::{BrokerId, TopicId};
use ottla_replica::clock::Clock;
use ottla_replica::flusher::FlushQueue;
use ottla_replica::hold::Hold;
use ottla_replica::live_config::LiveConfig;
use ottla_replica::manager::ReplicaManager;
use ottla_replica::metadata::MetadataCache;
use ottla_replica::partition::map::PartitionMap;
use ottla_replica::retention::Retention;
use ottla_replica::throttle::Budget;
use ottla_service::Board;
use ottla_storage::archive::index;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub use error::TierError;
pub use loader::ReadTask;
pub use manager::ManagerTask;
pub use read::detached;
pub use search::Searched;
pub use status::{Counters, Problem, Status};

use cache::Cache;
use disk_cache::DiskCache;
use loader::Queue;
use memory::Memory;
use store::TierStore;

/// A topic id and a partition index.
pub type PartitionId = (TopicId, i32);

/// Submits a command to the controller. The callback gets the reply.
pub type Submit = Box<dyn Fn(Command, Box<dyn FnOnce(CommandReply) + Send>) + Send + Sync>;

/// The tiered storage of one broker.
pub struct Tier {
    node_id: BrokerId,
    /// `None` if tiered storage is turned off on this broker.
    store: Option<TierStore>,
    submit: Submit,
    clock: Arc<dyn Clock>,
    live_config: Arc<LiveConfig>,
    metadata: Arc<MetadataCache>,
    partitions: Arc<PartitionMap>,
    retention: Arc<Retention>,
    hold: Arc<Hold>,
    flush: Arc<FlushQueue>,
    memory: Arc<Memory>,
    cache: Mutex<Cache>,
    disk_cache: DiskCache,
    queue: Queue,
    copy_quota: Budget,
    fetch_quota: Budget,
    rng: Mutex<StdRng>,
    repairs: repairs::Requests,
    pub status: Status,
}

impl Tier {
    pub fn new(
        replicas: &ReplicaManager,
        board: Board,
        store: Option<TierStore>,
        submit: Submit,
        seed: u64,
    ) -> Arc<Tier> {
        let store = store.filter(|_| replicas.config.has_tier());
        Arc::new(Tier {
            node_id: replicas.node_id,
            store: store.map(|store| store.with_own_threads(&replicas.config.tier)),
            submit,
            clock: Arc::clone(&replicas.clock),
            live_config: Arc::clone(&replicas.live_config),
            metadata: Arc::clone(&replicas.metadata),
            partitions: Arc::clone(&replicas.partitions),
            retention: Arc::clone(&replicas.retention),
            hold: Arc::clone(&replicas.hold),
            flush: Arc::clone(&replicas.flush),
            memory: Memory::new(replicas.config.tier.memory_bytes),
            cache: Mutex::default(),
            disk_cache: DiskCache::new(&replicas.log_dirs),
            queue: Queue::default(),
            copy_quota: Budget::default(),
            fetch_quota: Budget::default(),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            repairs: Mutex::default(),
            status: Status::new(board, Arc::clone(&replicas.partitions)),
        })
    }

    /// Whether this broker has a store, and so needs the two tasks.
    pub fn is_enabled(&self) -> bool {
        self.store.is_some()
    }

    /// Returns the part of `ottla.tier.memory.bytes` that is in use.
    pub fn memory_bytes(&self) -> u64 {
        self.memory.used_bytes()
    }

    /// Returns the size of the cache on disk.
    pub fn cache_bytes(&self) -> u64 {
        self.disk_cache.size_bytes()
    }

    fn config(&self) -> Arc<Config> {
        self.live_config.get()
    }

    /// Returns a number that makes an object's name unique. A late request to delete an earlier
    /// object with the same records then cannot delete this one.
    fn nonce(&self) -> u64 {
        self.rng.lock().random()
    }
}
