//! A broker's log directories: their state, and the placement of new partitions.
//!
//! A failed directory stays failed until the broker restarts. Its partitions go offline, and all
//! others keep serving. Code that hits an I/O error reports it here, and `crate::failures` takes
//! the partitions offline. As in Kafka, a new partition goes to the directory with the fewest
//! partitions. Files are handled by `ottla_storage`, and the directories are opened by the broker's
//! startup code.

mod disk_queue;
mod flag;
mod folder_names;
mod hang;
mod space;
mod task;
mod watchdog;

use ottla_protocol::types::TopicPartition;
use std::collections::BTreeMap;
use std::io;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use ottla_config::cordon::ALL;
use ottla_storage::checkpoint::{self, CheckpointError, IdOf, OffsetsById, PartitionOffsets};
use ottla_storage::disk::{AbsentDisk, Disk};
use ottla_storage::journal::Journal;
use ottla_storage::layout::DirectoryId;
use ottla_storage::log::RecentTimes;
use parking_lot::Mutex;

use crate::dirty::DirtyBudget;
use crate::incidents::Incidents;
use crate::sync;
use disk_queue::{DiskTaskQueue, Late};
pub(crate) use flag::Flag;
use folder_names::CaseRules;
pub(crate) use folder_names::FolderNames;
use hang::{DiskPermit, StallDetector};
use space::Space;
pub use space::{DiskSpace, NoSpace};
pub use task::{DiskProbeTask, DiskQueueTask};
pub use watchdog::Watchdog;

const DIRTY_BYTES_MIN: u64 = 256 << 20;
/// The upper bound of the default dirty budget. A clean shutdown must write this much, even on a
/// slow disk.
const DIRTY_BYTES_MAX: u64 = 1 << 30;

/// The former and the new name of a log.
pub(crate) type Rename = (TopicPartition, TopicPartition);

/// One directory that holds logs.
pub struct LogDir {
    /// The path as configured, used in messages and in DescribeLogDirs.
    pub path: Arc<str>,
    pub id: DirectoryId,
    pub disk: Arc<dyn Disk>,
    case: CaseRules,
    pub journal: Arc<Journal>,
    pub(crate) recent_times: RecentTimes,
    /// The budget for data that has not reached the disk yet.
    pub dirty: Arc<DirtyBudget>,
    /// The content of the log start offset checkpoint. The lock is held while the file is written.
    pub(crate) log_starts: Mutex<PartitionOffsets>,
    /// The log start offsets of logs that are being renamed, under their new names. It is locked
    /// after `log_starts`.
    pub(crate) pinned_log_starts: Mutex<PartitionOffsets>,
    /// The broker epoch of this run. It is set once the feature level allows the files that name
    /// it.
    pub(crate) broker_epoch: OnceLock<i64>,
    /// Held while the checkpoint files are being written. It has a digest of each file whose
    /// content is known.
    pub(crate) checkpointing: Mutex<BTreeMap<&'static str, u64>>,
    /// The number of partitions that are in this directory or being moved to it.
    replicas: AtomicUsize,
    /// The number of running syncs of logs' own files, each of which makes the file system commit.
    running_syncs: AtomicUsize,
    /// Set if a log in this directory could not be closed.
    unclean: AtomicBool,
    failure: OnceLock<String>,
    on_disk_failure: OnceLock<Box<dyn Fn(DiskFailure) + Send + Sync>>,
    /// Set while a probe of the directory is pending after a read error.
    is_probe_pending: AtomicBool,
    has_metadata: AtomicBool,
    /// A cordoned directory gets no new partitions.
    cordoned: AtomicBool,
    /// Set when the checkpoint files may need to be written.
    pub(crate) marks_moved: Flag,
    pub(crate) log_start_moved: Flag,
    /// Set when a read in one of its partitions has found corrupt data.
    pub(crate) found_corruption: Flag,
    pub space: Space,
    pub hang: StallDetector,
    pub disk_queue: DiskTaskQueue,
    pub watchdog: Watchdog,
    /// Whether the directory contains the file [`ottla_storage::layout::SUSPECT_MARKER`].
    pub(crate) is_marked_suspect: AtomicBool,
    /// The contents of the quarantine when it was last listed.
    pub(crate) incidents: Incidents,
}

/// A problem with a log directory that needs handling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFailure {
    /// The directory has failed, and its partitions must go offline.
    Failed,
    /// A read failed, and the directory must be probed.
    Suspected,
    /// The disk is stalled, and a thread must wait until it responds.
    DiskStalled,
}

impl LogDir {
    pub fn new(path: Arc<str>, id: DirectoryId, disk: Arc<dyn Disk>) -> LogDir {
        LogDir {
            incidents: Incidents::new(Arc::clone(&path), Arc::clone(&disk)),
            path,
            id,
            journal: Arc::new(Journal::new(Arc::clone(&disk))),
            recent_times: RecentTimes::new(Arc::clone(&disk)),
            disk,
            case: CaseRules::default(),
            dirty: Arc::default(),
            log_starts: Mutex::default(),
            pinned_log_starts: Mutex::default(),
            broker_epoch: OnceLock::new(),
            checkpointing: Mutex::default(),
            replicas: AtomicUsize::new(0),
            running_syncs: AtomicUsize::new(0),
            unclean: AtomicBool::new(false),
            failure: OnceLock::new(),
            on_disk_failure: OnceLock::new(),
            is_probe_pending: AtomicBool::new(false),
            has_metadata: AtomicBool::new(false),
            cordoned: AtomicBool::new(false),
            marks_moved: Flag::default(),
            log_start_moved: Flag::default(),
            found_corruption: Flag::default(),
            space: Space::default(),
            hang: StallDetector::default(),
            disk_queue: DiskTaskQueue::default(),
            watchdog: Watchdog::default(),
            is_marked_suspect: AtomicBool::new(false),
        }
    }

    /// Creates a failed entry for a configured directory that could not be opened.
    pub fn absent(path: Arc<str>, id: DirectoryId, why: String) -> LogDir {
        let dir = LogDir::new(path, id, Arc::new(AbsentDisk::new(why.clone())));
        let _ = dir.failure.set(why);
        dir
    }

    /// Returns the reason why the directory is offline, if it is.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    pub fn is_online(&self) -> bool {
        self.failure.get().is_none()
    }

    /// Marks the directory as failed. Returns false if it had already failed.
    pub fn fail(&self, why: String) -> bool {
        let new = self.failure.set(why).is_ok();
        if new {
            self.notify_disk_failure(DiskFailure::Failed);
        }
        new
    }

    fn notify_disk_failure(&self, failure: DiskFailure) {
        if let Some(on_disk_failure) = self.on_disk_failure.get() {
            on_disk_failure(failure);
        }
    }

    /// Reports an I/O error in this directory. Device errors take the whole directory offline, as
    /// in Kafka. A full or read-only disk and a lack of file descriptors do not.
    pub fn report(&self, what: &str, error: &io::Error) {
        if is_device_error(error) {
            self.fail(format!("{what}: {error}"));
        } else if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
            self.space.set_read_only();
        }
    }

    /// Reports a failed read. The cause may be a single bad sector, so this only schedules a probe.
    pub fn suspect(&self, error: &io::Error) {
        let looked_at = || self.is_probe_pending.swap(true, Ordering::AcqRel);
        if is_device_error(error) && self.is_online() && !looked_at() {
            self.notify_disk_failure(DiskFailure::Suspected);
        }
    }

    /// Writes a probe file, and fails the directory on a device error. Blocks on disk I/O.
    pub fn examine(&self) {
        self.write_probe(|| self.is_probe_pending.store(false, Ordering::Release));
    }

    /// Writes a probe file while the watchdog times it. Blocks on disk I/O.
    pub fn probe(&self, now: Instant) {
        self.watchdog.probe_begins(now);
        self.write_probe(|| self.watchdog.probe_ended());
    }

    /// Writes a probe file, calls `on_return`, and then reports an error of the write.
    fn write_probe(&self, on_return: impl FnOnce()) {
        let probed = space::probe(&*self.disk);
        on_return();
        if let Err(error) = probed {
            self.report("a probe write", &error);
        }
    }

    /// Replaces one of the directory's checkpoint files, and reports an I/O error.
    pub(crate) fn write_offsets(
        &self,
        name: &str,
        offsets: &PartitionOffsets,
    ) -> Result<(), CheckpointError> {
        let written = checkpoint::write_offsets(&*self.disk, name, offsets);
        if let Err(CheckpointError::Io { file, source }) = &written {
            self.report(file, source);
        }
        written
    }

    /// Like `write_offsets`, but first records the topic ids that the entries belong to.
    pub(crate) fn write_offsets_with_ids(
        &self,
        name: &str,
        offsets: &PartitionOffsets,
        id_of: IdOf<'_>,
    ) -> Result<(), CheckpointError> {
        if let Some(&epoch) = self.broker_epoch.get()
            && let Err(source) = OffsetsById::write(&*self.disk, name, offsets, id_of, epoch)
        {
            let file = checkpoint::ids_file(name);
            self.report(&file, &source);
            return Err(CheckpointError::Io { file, source });
        }
        self.write_offsets(name, offsets)
    }

    /// Whether a request or a probe has found the disk to be stalled.
    pub fn is_hung(&self, now: Instant) -> bool {
        self.hang.hangs() || self.watchdog.has_expired(now)
    }

    /// Whether an append may wait for a commit of the file system that queues behind other work.
    pub(crate) fn appends_may_wait(&self) -> bool {
        /// A faster disk takes so many appends that their hand-overs would cost a tenth of its
        /// throughput.
        const BYTES_PER_SECOND_MAX: u64 = 500_000_000;
        self.running_syncs.load(Ordering::Relaxed) > 0 && {
            let scheduler = self.disk.scheduler();
            scheduler.in_flight_bytes() > 0
                && (scheduler.bytes_per_second()).is_some_and(|it| it < BYTES_PER_SECOND_MAX)
        }
    }

    /// Runs syncs of logs' own files.
    pub(crate) fn while_syncing<T>(&self, sync: impl FnOnce() -> T) -> T {
        self.running_syncs.fetch_add(1, Ordering::Relaxed);
        let result = sync();
        self.running_syncs.fetch_sub(1, Ordering::Relaxed);
        result
    }

    /// Acquires a permit for a network thread to block on this disk. Returns `None` if the disk is
    /// stalled.
    pub fn enter(&self) -> Option<DiskPermit<'_>> {
        self.unless_stalled(self.hang.enter())
    }

    /// Locks a mutex that guards data in this directory, for a network thread. Returns `None` if
    /// the holder is blocked on a stalled disk.
    pub fn lock<'a, T>(&self, mutex: &'a sync::Mutex<T>) -> Option<sync::MutexGuard<'a, T>> {
        self.unless_stalled(self.hang.lock(mutex))
    }

    /// Runs `work` on the directory's thread and waits for the result. Returns `None` if the disk
    /// is stalled; the work then runs once the disk recovers.
    pub fn run_on_disk_queue<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let is_stalled = self.hang.hangs();
        self.unless_stalled(self.disk_queue.send(work, Late::CarryOut, drop, is_stalled))
    }

    /// Like `run_on_disk_queue`, but the work is dropped on a timeout. If it has started by then,
    /// `take_back` undoes its result.
    pub fn attempt<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
        take_back: impl FnOnce(T) + Send + 'static,
    ) -> Option<T> {
        let is_stalled = self.hang.hangs();
        self.unless_stalled(
            self.disk_queue
                .send(work, Late::Drop, take_back, is_stalled),
        )
    }

    /// Passes on the result of a wait for the disk. `None` is a timeout, and marks the disk as
    /// stalled.
    fn unless_stalled<T>(&self, waited: Option<T>) -> Option<T> {
        if waited.is_none() {
            self.mark_stalled();
        }
        waited
    }

    fn mark_stalled(&self) {
        if self.hang.mark() {
            tracing::error!(
                log_dir = %self.path,
                "the disk of a log directory hangs: its requests are refused until it answers"
            );
            self.notify_disk_failure(DiskFailure::DiskStalled);
        }
    }

    /// Writes a probe file without a timeout, then clears the stalled state.
    pub fn await_answer(&self) {
        self.write_probe(|| {
            tracing::warn!(log_dir = %self.path, "the disk of a log directory answers again");
            self.hang.clear();
        });
    }

    /// Whether flushes go through the journal. On a full disk they do not, because the journal
    /// would use the space reserved for offset commits.
    pub(crate) fn uses_journal(&self) -> bool {
        self.journal.is_enabled() && self.space.state().takes_records()
    }

    /// Checks that there is space to write a client's batch of this size.
    pub fn admit(&self, bytes: u64) -> Result<(), NoSpace> {
        if self.space.admits(bytes) {
            return Ok(());
        }
        let path = Arc::clone(&self.path);
        Err(match self.space.state() {
            DiskSpace::ReadOnly => NoSpace::ReadOnly { path },
            _ => NoSpace::Full {
                path,
                free_bytes: self.space.free_bytes(),
                reject_bytes: self.space.reject_bytes(),
            },
        })
    }

    /// Registers the callback for directory problems, which runs without this directory's locks.
    /// Only the first registration has an effect.
    pub fn on_disk_failure(&self, on_disk_failure: impl Fn(DiskFailure) + Send + Sync + 'static) {
        let _ = self.on_disk_failure.set(Box::new(on_disk_failure));
    }

    /// Marks this directory as also holding the metadata log.
    pub fn set_has_metadata(&self) {
        self.has_metadata.store(true, Ordering::Release);
    }

    pub fn has_metadata(&self) -> bool {
        self.has_metadata.load(Ordering::Acquire)
    }

    pub fn is_cordoned(&self) -> bool {
        self.cordoned.load(Ordering::Acquire)
    }

    /// Returns the path by which Kafka's protocol names the directory.
    pub fn absolute_path(&self) -> String {
        match std::path::absolute(&*self.path) {
            Ok(path) if *self.path != *IN_MEMORY => path.to_string_lossy().into_owned(),
            _ => self.path.to_string(),
        }
    }

    /// Notes that a log could not be closed, so the next startup must recover this directory's
    /// logs.
    pub fn set_unclean(&self) {
        self.unclean.store(true, Ordering::Release);
    }

    pub fn is_clean(&self) -> bool {
        !self.unclean.load(Ordering::Acquire)
    }

    /// Returns the number of partitions that are in this directory or being moved to it.
    pub fn replicas(&self) -> usize {
        self.replicas.load(Ordering::Relaxed)
    }

    /// Assigns a partition to this directory. It is counted until the returned value is dropped.
    pub fn dir_assignment(self: &Arc<Self>) -> DirAssignment {
        self.replicas.fetch_add(1, Ordering::Relaxed);
        self.marks_moved.raise();
        DirAssignment(Arc::clone(self))
    }
}

impl std::fmt::Debug for LogDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LogDir({})", self.path)
    }
}

/// Whether an error indicates a device failure, as opposed to a full disk or an exhausted limit.
pub fn is_device_error(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let device = [
        Errno::IO,
        Errno::NXIO,
        Errno::NODEV,
        Errno::STALE,
        Errno::SHUTDOWN,
        Errno::NOTCONN,
    ];
    let code = error.raw_os_error();
    device
        .iter()
        .chain(ottla_os::DEVICE_ERRORS)
        .any(|device| code == Some(device.raw_os_error()))
}

/// A partition's assignment to a log directory.
pub struct DirAssignment(Arc<LogDir>);

impl DirAssignment {
    pub fn dir(&self) -> &Arc<LogDir> {
        &self.0
    }
}

impl Deref for DirAssignment {
    type Target = LogDir;

    fn deref(&self) -> &LogDir {
        &self.0
    }
}

impl Drop for DirAssignment {
    fn drop(&mut self) {
        self.0.replicas.fetch_sub(1, Ordering::Relaxed);
        self.0.marks_moved.raise();
    }
}

/// The path of a log directory that is only in memory.
pub const IN_MEMORY: &str = "memory";
/// A broker remembers the requested directories of this many future replicas.
const PREFERRED_MAX: usize = 10_000;

/// The log directories in configuration order; there is at least one. Clones share the same
/// directories.
#[derive(Clone)]
pub struct LogDirs {
    dirs: Vec<Arc<LogDir>>,
    /// Serialises placement, so that each choice sees the result of the previous one.
    placing: Arc<Mutex<()>>,
    /// The directories that were requested for replicas which do not exist yet.
    preferred: Arc<Mutex<BTreeMap<TopicPartition, Arc<LogDir>>>>,
}

impl LogDirs {
    pub fn new(dirs: Vec<Arc<LogDir>>) -> LogDirs {
        assert!(
            !dirs.is_empty(),
            "a broker must have at least one log directory"
        );
        LogDirs {
            dirs,
            placing: Arc::default(),
            preferred: Arc::default(),
        }
    }

    pub fn iter(&self) -> std::slice::Iter<'_, Arc<LogDir>> {
        self.dirs.iter()
    }

    pub fn online(&self) -> impl Iterator<Item = &Arc<LogDir>> {
        self.dirs.iter().filter(|dir| dir.is_online())
    }

    pub fn first_offline(&self) -> Option<&Arc<LogDir>> {
        self.dirs.iter().find(|dir| !dir.is_online())
    }

    /// Sets each directory's dirty-bytes budget. By default the directories share a tenth of the
    /// memory, which is half the threshold at which the kernel blocks every writer.
    pub(crate) fn limit_dirty(&self, configured: Option<u64>, memory_bytes: u64) {
        let share = memory_bytes / 10 / self.dirs.len() as u64;
        let least = match memory_bytes {
            0 => DIRTY_BYTES_MIN,
            known => DIRTY_BYTES_MIN.min(known / 8),
        };
        let bytes = configured.unwrap_or_else(|| share.clamp(least, DIRTY_BYTES_MAX));
        self.dirs.iter().for_each(|dir| dir.dirty.set_limit(bytes));
    }

    /// Cordons exactly the directories that `cordoned.log.dirs` lists in `named`.
    pub fn cordon(&self, named: &[String]) {
        for dir in &self.dirs {
            let cordoned = named.iter().any(|name| name == ALL || **name == *dir.path);
            dir.cordoned.store(cordoned, Ordering::Release);
        }
    }

    /// Returns the directory's index in the configuration.
    pub fn number_of(&self, dir: &LogDir) -> Option<usize> {
        self.dirs
            .iter()
            .position(|known| std::ptr::eq(&**known, dir))
    }

    /// Returns the index of the directory that uses this disk.
    pub fn number_of_disk(&self, disk: &Arc<dyn Disk>) -> Option<usize> {
        let same = |dir: &Arc<LogDir>| std::ptr::addr_eq(Arc::as_ptr(&dir.disk), Arc::as_ptr(disk));
        self.dirs.iter().position(same)
    }

    /// Whether more than one log directory is configured.
    pub fn are_several(&self) -> bool {
        self.dirs.len() > 1
    }

    pub fn by_path(&self, path: &str) -> Option<&Arc<LogDir>> {
        self.dirs
            .iter()
            .find(|dir| *dir.path == *path || dir.absolute_path() == path)
    }

    /// Requests that a replica be created in `dir`, if this broker gets it.
    pub fn prefer(&self, name: TopicPartition, dir: &Arc<LogDir>) {
        let mut preferred = self.preferred.lock();
        if preferred.len() >= PREFERRED_MAX {
            preferred.pop_first();
        }
        preferred.insert(name, Arc::clone(dir));
    }

    /// Like [`LogDirs::place`], but takes the replica's requested directory if that is usable.
    pub(crate) fn place_replica(&self, name: &TopicPartition) -> Option<DirAssignment> {
        let preferred = self.preferred.lock().remove(name);
        let usable = preferred.filter(|dir| {
            dir.is_online()
                && !dir.is_cordoned()
                && !dir.hang.hangs()
                && dir.space.state().takes_records()
        });
        usable
            .map(|dir| dir.dir_assignment())
            .or_else(|| self.place())
    }

    /// Chooses the directory for a new partition: the first with the fewest partitions. Cordoned,
    /// stalled and full directories are used only if there is no other (as in Kafka, a topic with a
    /// manual replica assignment is placed even on a cordoned broker). Returns `None` if no
    /// directory is online.
    pub fn place(&self) -> Option<DirAssignment> {
        let _placing = self.placing.lock();
        let no_space = |dir: &LogDir| !dir.space.state().takes_records();
        let by_need = |dir: &&Arc<LogDir>| {
            let cordoned = dir.is_cordoned();
            let hangs = dir.hang.hangs();
            (cordoned, hangs, no_space(dir), dir.replicas())
        };
        Some(self.online().min_by_key(by_need)?.dir_assignment())
    }

    /// Checks that new partitions can be placed. Fails if all online directories are cordoned.
    pub fn takes_more(&self) -> Result<(), NoSpace> {
        let mut cordoned = self.online().map(|dir| dir.is_cordoned()).peekable();
        if cordoned.peek().is_some() && cordoned.all(|is| is) {
            Err(NoSpace::Cordoned)
        } else {
            Ok(())
        }
    }

    /// Checks that a topic may be created: an eligible directory must have space for its records.
    pub fn check_space_for_partitions(&self) -> Result<(), NoSpace> {
        let mut refused = None;
        let all_cordoned = self.takes_more().is_err();
        for dir in self
            .online()
            .filter(|dir| all_cordoned || !dir.is_cordoned())
        {
            match dir.admit(0) {
                Ok(()) => return Ok(()),
                Err(no_space) => refused = refused.or(Some(no_space)),
            }
        }
        refused.map_or(Ok(()), Err)
    }

    /// Returns an assignment to the first directory, as a placeholder for a partition that cannot
    /// be placed.
    pub fn nowhere(&self) -> DirAssignment {
        self.dirs[0].dir_assignment()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_storage::disk::MemoryDisk;
    use rustix::io::Errno;
    use uuid::Uuid;

    use super::*;

    fn dirs(count: u128) -> LogDirs {
        let dir = |n: u128| {
            let path = Arc::from(format!("/data{n}"));
            let id = DirectoryId(Uuid::from_u128(n + 1));
            Arc::new(LogDir::new(path, id, Arc::new(MemoryDisk::new())))
        };
        LogDirs::new((0..count).map(dir).collect())
    }

    #[test]
    fn a_partition_goes_where_the_fewest_are() {
        let dirs = dirs(3);
        let mut dir_assignments: Vec<DirAssignment> =
            (0..7).map(|_| dirs.place().unwrap()).collect();
        let counts = || dirs.iter().map(|dir| dir.replicas()).collect::<Vec<_>>();
        assert_eq!(counts(), [3, 2, 2]);
        dir_assignments.retain(|dir_assignment| *dir_assignment.path != *"/data1");
        assert_eq!(counts(), [3, 0, 2]);
        dir_assignments.extend((0..3).map(|_| dirs.place().unwrap()));
        assert_eq!(counts(), [3, 3, 2], "0 to 2, then the first of two equals");
        drop(dir_assignments);
        assert_eq!(counts(), [0, 0, 0]);
    }

    #[test]
    fn the_budget_of_dirty_bytes_follows_the_memory_unless_it_is_configured() {
        let dirs = dirs(2);
        let mut share = crate::dirty::DirtyShare::new(&dirs.nowhere().dirty);
        share.appended(400 << 20);
        let is_spent = |configured, memory_bytes| {
            dirs.limit_dirty(configured, memory_bytes);
            share.is_spent()
        };
        assert!(is_spent(None, 0) && is_spent(None, 6 << 30));
        assert!(!is_spent(None, 10 << 30));
        assert!(is_spent(Some(1), 10 << 30));

        let dirs = self::dirs(1);
        let mut share = crate::dirty::DirtyShare::new(&dirs.nowhere().dirty);
        share.appended(40 << 20);
        dirs.limit_dirty(None, 256 << 20);
        assert!(share.is_spent(), "a small container");
    }

    #[test]
    fn a_cordoned_directory_gets_nothing_while_another_is_not() {
        let dirs = dirs(2);
        let cordon = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            dirs.cordon(&names);
        };
        let place = || dirs.place().unwrap().path.to_string();
        cordon(&["/data0"]);
        let dir_assignments: Vec<DirAssignment> = (0..3).map(|_| dirs.place().unwrap()).collect();
        assert!(
            dir_assignments
                .iter()
                .all(|dir_assignment| *dir_assignment.path == *"/data1")
        );
        assert_eq!(dirs.takes_more(), Ok(()));
        // A full directory is preferred to a cordoned one.
        let second = dirs.by_path("/data1").unwrap();
        second.report("a write", &Errno::ROFS.into());
        assert_eq!(place(), "/data1");
        assert!(dirs.check_space_for_partitions().is_err());
        for all in [&["*"][..], &["/data1", "/data0"]] {
            cordon(all);
            assert_eq!(dirs.takes_more(), Err(NoSpace::Cordoned));
            assert_eq!(
                dirs.check_space_for_partitions(),
                Ok(()),
                "for whoever names a broker"
            );
            assert_eq!(place(), "/data0");
        }
        cordon(&[]);
        assert_eq!((dirs.takes_more(), place()), (Ok(()), "/data0".to_owned()));
        cordon(&["/data1"]);
        dirs.by_path("/data0")
            .unwrap()
            .fail("it is gone".to_owned());
        assert_eq!(dirs.takes_more(), Err(NoSpace::Cordoned));
    }

    #[test]
    fn a_failed_directory_gets_nothing_and_says_why_once() {
        let dirs = dirs(2);
        let first = dirs.iter().next().unwrap();
        let told = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&told);
        first.on_disk_failure(move |failure| {
            assert_eq!(failure, DiskFailure::Failed);
            counted.fetch_add(1, Ordering::Relaxed);
        });
        first.report("a write", &Errno::NOSPC.into());
        first.report("a write", &Errno::MFILE.into());
        first.report("a write", &Errno::ROFS.into());
        assert!(first.is_online());
        assert_eq!(first.space.state(), DiskSpace::ReadOnly);
        first.report("a sync", &Errno::IO.into());
        first.report("a read", &Errno::IO.into());
        assert_eq!(told.load(Ordering::Relaxed), 1);
        assert!(first.failure().unwrap().starts_with("a sync: "));
        let dir_assignments: Vec<DirAssignment> = (0..3).map(|_| dirs.place().unwrap()).collect();
        assert!(
            dir_assignments
                .iter()
                .all(|dir_assignment| *dir_assignment.path == *"/data1")
        );
        dir_assignments[0].fail("it is gone".to_owned());
        assert!(dirs.place().is_none());
    }
}
