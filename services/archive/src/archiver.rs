//! Continuous archiving. Every broker runs three threads for it, and no other thread ever waits for
//! them.
//!
//! The first thread verifies the archive's location (`location.rs`) and reports each new backup to
//! the retention hold. On one broker it also chooses the backup times and writes the manifests
//! (`manifest_writer.rs`). The second thread copies this broker's share of the partitions
//! (`share.rs`), and the third prunes. Brokers communicate through the store, so a log releases
//! only records that its own broker has seen in a manifest. If two brokers briefly take the same
//! role, some work is done twice, which is harmless.

mod failure_log;
mod location;
mod manifest_writer;
mod pruner;
mod share;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};

use ottla_client::cluster::Cluster;
use ottla_client::error::Outcome;
use ottla_protocol::types::TopicId;
use ottla_store::Store;

use crate::format::{Manifest, Topic};
use failure_log::FailureLog;
use location::{ArchiveLocation, Initializer};
use manifest_writer::ManifestWriter;
use share::{CopyRequest, Share};

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// The interface to the broker in which an archiver runs.
pub trait Host: Send + Sync + 'static {
    fn connect(&self) -> Outcome<Cluster>;
    /// Returns the current configuration and metadata, or `None` until this broker has joined its
    /// cluster and opened its logs.
    fn view(&self) -> Option<View>;
    /// Returns the offsets and size of the local replica, or `None` if it cannot be read.
    fn log(&self, partition: &Placement) -> Option<LocalLog>;
    /// Allows retention and compaction to remove the records that these topics' backups contain,
    /// and no others.
    fn release(&self, archived: &[Topic]);
    fn count_copied(&self, size_bytes: u64);
    fn count_failure(&self);
}

/// A snapshot of the configuration and metadata.
pub struct View {
    pub node_id: i32,
    pub cluster_id: Arc<str>,
    /// The broker that writes manifests.
    pub manifest_writer: i32,
    pub archive_id: Option<String>,
    pub interval: Duration,
    /// How long backups are kept. `None` keeps them forever.
    pub keep: Option<Duration>,
    pub max_bytes_per_second: Option<u64>,
    /// The memory for the objects that are being built and uploaded.
    pub memory_bytes: usize,
    /// The partitions of the topics that are archived.
    pub partitions: Vec<Placement>,
}

impl View {
    /// The interval between two polls of the store.
    fn poll_interval(&self) -> Duration {
        (self.interval / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
    }
}

pub struct Placement {
    pub topic: Arc<str>,
    pub topic_id: TopicId,
    pub partition: i32,
    pub leader: Option<i32>,
    /// The followers that are alive and in the ISR, in assignment order.
    pub followers: Vec<i32>,
}

type PartitionId = (TopicId, i32);

impl Placement {
    fn id(&self) -> PartitionId {
        (self.topic_id, self.partition)
    }

    /// Returns the broker that copies this partition. Replica assignment spreads first followers
    /// over the brokers as evenly as it spreads leaders.
    fn copier(&self) -> Option<i32> {
        let leader = self.leader?;
        Some(self.followers.first().copied().unwrap_or(leader))
    }
}

pub struct LocalLog {
    pub log_start_offset: i64,
    pub compacted_to: i64,
    pub high_watermark: i64,
    pub size_bytes: u64,
    /// The end offset of the partition's newest backup.
    pub archived_end: Option<i64>,
}

/// Archives until it is dropped. Its threads are not joined: a mount may hang forever, and
/// interrupting the work at any point leaves a consistent archive.
pub struct Archiver(Arc<Shared>);

struct Shared {
    host: Box<dyn Host>,
    store: Store,
    stopping: AtomicBool,
}

impl Shared {
    fn is_running(&self) -> bool {
        !self.stopping.load(Ordering::Acquire)
    }
}

impl Archiver {
    pub fn start(store: Store, host: impl Host) -> io::Result<Archiver> {
        let archiver = Archiver(Arc::new(Shared {
            host: Box::new(host),
            store,
            stopping: AtomicBool::new(false),
        }));
        let (requests, taken) = mpsc::sync_channel(0);
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        let shared = Arc::clone(&archiver.0);
        named("archive-copy").spawn(move || Share::run(&shared, &taken))?;
        let shared = Arc::clone(&archiver.0);
        named("archive").spawn(move || watch(&shared, &requests))?;
        let shared = Arc::clone(&archiver.0);
        named("archive-prune").spawn(move || pruner::run(&shared))?;
        Ok(archiver)
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        self.0.stopping.store(true, Ordering::Release);
        self.0.store.cancel();
    }
}

fn watch(shared: &Shared, requests: &mpsc::SyncSender<CopyRequest>) {
    let mut known = ArchiveState::default();
    let mut manifest_writer = None;
    let mut reaching = FailureLog::new("reaching the archive");
    let mut writing = FailureLog::new("writing backups");
    while shared.is_running() {
        let Some(view) = shared.host.view() else {
            thread::sleep(POLL_INTERVAL_MIN);
            continue;
        };
        if known.archive_id != view.archive_id {
            shared.host.release(&[]);
            known = ArchiveState::default();
            manifest_writer = None;
            known.archive_id.clone_from(&view.archive_id);
        }
        if view.manifest_writer != view.node_id {
            manifest_writer = None;
        }
        if let Some(request) = reaching.note(shared, known.poll(shared, &view)) {
            let location = Arc::clone(&request.location);
            // If the copy thread is still busy, drop the request. It gets a newer one after a later
            // poll.
            let _ = requests.try_send(request);
            if view.manifest_writer == view.node_id {
                let manifest_writer: &mut ManifestWriter = manifest_writer.get_or_insert_default();
                let step = manifest_writer.step(&*shared.host, &view, &location, &known.backup);
                writing.note(shared, step);
            }
        }
        thread::sleep(view.poll_interval());
    }
}

/// What this broker has read from the archive that the cluster metadata names.
#[derive(Default)]
struct ArchiveState {
    archive_id: Option<String>,
    /// The verified location. `None` after a failure.
    location: Option<Arc<ArchiveLocation>>,
    backup: Manifest,
    initializer: Initializer,
}

impl ArchiveState {
    fn poll(&mut self, shared: &Shared, view: &View) -> Outcome<Option<CopyRequest>> {
        let Some(id) = &view.archive_id else {
            return self.initializer.step(shared, view).map(|()| None);
        };
        let is_new = self.location.is_none();
        let location = match self.location.take() {
            Some(location) => location.check().map(|()| location)?,
            None => Arc::new(ArchiveLocation::open(&shared.store, &view.cluster_id, id)?),
        };
        let backup_marker = location.backup_marker()?;
        if is_new || backup_marker.backup_ms > self.backup.time_ms {
            self.backup = location.catalog.last_intact(i64::MAX)?;
            shared.host.release(&self.backup.topics);
        }
        self.location = Some(Arc::clone(&location));
        let wanted = backup_marker.wanted.into_iter().collect();
        let renewed = backup_marker.renewed.into_iter().collect();
        Ok(Some(CopyRequest {
            location,
            wanted,
            renewed,
        }))
    }
}
