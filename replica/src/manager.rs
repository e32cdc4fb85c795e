//! The replica manager, which builds and owns the parts that maintain this broker's partitions.
//!
//! It uses no tokio, files or clocks directly: its constructor gets the clock and the disks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};

use ottla_config::Config;
use ottla_config::memory::Budget;
use ottla_controller::MetadataImage;
use ottla_metrics::Metrics;
use ottla_protocol::types::BrokerId;
use ottla_storage::log::{TailBudget, ZEROS_FROM_BYTES};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};

use crate::cleaner::Cleaner;
use crate::clock::Clock;
use crate::cold_reads::ColdReads;
use crate::deleted_topics::DeletedTopics;
use crate::failures::DirFailures;
use crate::fatal::FatalError;
use crate::flusher::FlushQueue;
use crate::following::Following;
use crate::hold::Hold;
use crate::incidents::Incident;
use crate::isr_changes::IsrChanges;
use crate::lease::Lease;
use crate::live_config::{LiveConfig, with_overrides};
use crate::log_dirs::LogDirs;
use crate::log_starts::LogStarts;
use crate::metadata::MetadataCache;
use crate::mover::Mover;
use crate::partition::PartitionContext;
use crate::partition::map::PartitionMap;
use crate::retention::Retention;
use crate::scrubber::Scrubber;
use crate::strays::Strays;
use crate::throttle::Throttles;
use crate::tombstones::TombstoneGuards;
use crate::trust::LastRun;

/// The minimum number of flush threads, and of cold-read threads, for each log directory.
const IO_THREADS_MIN: usize = 2;

/// The partitions of one broker and the components that maintain them.
pub struct ReplicaManager {
    pub node_id: BrokerId,
    /// The configuration at startup; see [`ReplicaManager::live_config`].
    pub config: Arc<Config>,
    pub live_config: Arc<LiveConfig>,
    pub clock: Arc<dyn Clock>,
    pub metadata: Arc<MetadataCache>,
    pub partitions: Arc<PartitionMap>,
    pub deleted_topics: Arc<DeletedTopics>,
    pub following: Arc<Following>,
    pub throttles: Arc<Throttles>,
    pub isr_changes: Arc<IsrChanges>,
    pub lease: Arc<Lease>,
    pub partition_context: Arc<PartitionContext>,
    pub(crate) last_run: LastRun,
    /// Set during startup, while `partitions` is still incomplete.
    pub opening: Arc<AtomicBool>,
    pub flush: Arc<FlushQueue>,
    pub cold_reads: Arc<ColdReads>,
    pub metrics: Arc<Metrics>,
    pub log_dirs: Arc<LogDirs>,
    pub log_starts: Arc<LogStarts>,
    pub retention: Arc<Retention>,
    pub cleaner: Arc<Cleaner>,
    pub tombstones: Arc<TombstoneGuards>,
    pub(crate) dir_failures: Arc<DirFailures>,
    pub hold: Arc<Hold>,
    pub mover: Arc<Mover>,
    pub scrubber: Arc<Scrubber>,
    pub strays: Arc<Strays>,
    /// The memory budget for caching the newest batches of all partitions.
    pub tail_budget: Arc<TailBudget>,
    /// The segment size from which zeros are written ahead of small syncs. The simulator uses a
    /// smaller value.
    pub zeros_from_bytes: Arc<AtomicU32>,
    pub(crate) memory_bytes: u64,
    pub fatal: Arc<FatalError>,
    pub rng: Arc<Mutex<StdRng>>,
}

/// The dependencies that are injected into a replica manager.
pub struct Seams {
    pub config: Arc<Config>,
    pub clock: Arc<dyn Clock>,
    pub metrics: Arc<Metrics>,
    /// The cluster metadata known so far.
    pub image: Arc<MetadataImage>,
    pub lease: Arc<Lease>,
    pub last_run: LastRun,
    pub log_dirs: LogDirs,
    /// An empty map, to which the replica manager adds this broker's partitions.
    pub partitions: Arc<PartitionMap>,
    /// The memory that the broker and its page cache may use, or 0 if that is unknown.
    pub memory_bytes: u64,
    pub seed: u64,
}

impl ReplicaManager {
    /// Creates a replica manager without partitions. Recovery and metadata updates add them.
    pub fn new(seams: Seams) -> Arc<ReplicaManager> {
        let config = seams.config;
        let tail_bytes = usize::try_from(config.tail_memory_bytes).unwrap_or(usize::MAX);
        let node_id = BrokerId(config.node_id);
        let live = with_overrides(&config, &seams.image);
        let log_dirs = Arc::new(seams.log_dirs);
        log_dirs.limit_dirty(live.disk_writes.dirty_max_bytes, seams.memory_bytes);
        log_dirs.cordon(&live.cordoned_log_dirs);
        let mut rng = StdRng::seed_from_u64(seams.seed);
        let buffers_bytes = config.memory.bytes_for(Budget::JOURNAL_BUFFERS);
        for dir in log_dirs.iter() {
            dir.journal.set_salt(rng.random());
            let share_bytes = buffers_bytes / log_dirs.iter().len();
            dir.journal.set_buffers_max_bytes(share_bytes);
        }
        let rng = Arc::new(Mutex::new(rng));
        let live_config = Arc::new(LiveConfig::new(live));
        let metadata = Arc::new(MetadataCache::new(seams.image));
        let hold = Arc::new(Hold::new(&live_config, &metadata, &seams.clock));
        let partitions = seams.partitions;
        let opening = Arc::default();
        let fatal = Arc::default();
        let io_threads = io_threads_per_dir(&config, &log_dirs);
        let flush = Arc::new(FlushQueue::new(
            Arc::clone(&seams.clock),
            Arc::clone(&seams.metrics),
            &log_dirs,
            io_threads,
        ));
        let dir_failures = Arc::new(DirFailures {
            partitions: Arc::clone(&partitions),
            log_dirs: Arc::clone(&log_dirs),
            flush: Arc::clone(&flush),
            fatal: Arc::clone(&fatal),
        });
        dir_failures.watch();
        let is_rack_aware = config.replication.is_rack_aware;
        let partition_context =
            PartitionContext::new(&seams.lease, &seams.clock, &hold, &metadata, is_rack_aware);
        let isr_changes = IsrChanges::new(&partitions, &partition_context, &metadata, &live_config);
        Arc::new(ReplicaManager {
            isr_changes: Arc::new(isr_changes),
            log_starts: Arc::new(LogStarts::new(&partitions, &opening, &flush)),
            cleaner: Arc::new(Cleaner::new(&partitions, &live_config, &log_dirs)),
            strays: Arc::new(Strays::new(&config, &metadata, &flush, &rng)),
            cold_reads: Arc::new(ColdReads::new(flush.lines(), io_threads)),
            deleted_topics: Arc::default(),
            following: Arc::default(),
            throttles: Arc::default(),
            partition_context,
            retention: Arc::default(),
            tombstones: Arc::default(),
            mover: Arc::default(),
            scrubber: Arc::default(),
            tail_budget: TailBudget::new(tail_bytes),
            zeros_from_bytes: Arc::new(AtomicU32::new(ZEROS_FROM_BYTES)),
            memory_bytes: seams.memory_bytes,
            lease: seams.lease,
            last_run: seams.last_run,
            metrics: seams.metrics,
            clock: seams.clock,
            node_id,
            config,
            live_config,
            hold,
            metadata,
            partitions,
            opening,
            flush,
            log_dirs,
            dir_failures,
            fatal,
            rng,
        })
    }

    /// Returns the incidents of all log directories. It does not wait for a disk.
    pub fn incidents(&self) -> Vec<Incident> {
        self.log_dirs
            .iter()
            .flat_map(|dir| dir.incidents.list())
            .collect()
    }

    /// Returns the effective configuration: `config` with the dynamic changes applied.
    pub fn live_config(&self) -> Arc<Config> {
        self.live_config.get()
    }
}

/// Returns the share of `ottla.io.threads` that each log directory gets, for flushes and again for
/// cold reads.
fn io_threads_per_dir(config: &Config, log_dirs: &LogDirs) -> usize {
    let total = config.io_threads.max(1);
    let share = total.div_ceil(log_dirs.iter().len());
    share.max(IO_THREADS_MIN).min(total)
}
