//! What a broker does now and then without being asked: checkpoints of logs that have grown, the
//! checkpoint files of the log directories, memory of logs that nobody uses, retention.
//!
//! Pure but for the small files it writes: the glue has one for each log directory, so that a disk
//! that hangs holds nobody else's, and calls [`Housekeeper::run`] from a thread of its own; the
//! simulator has one for all of them and calls it when its time has come.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ottla_controller::record::BrokerEpoch;
use ottla_protocol::types::{Offset, TopicPartition};
use ottla_storage::checkpoint::{self, CheckpointError, PartitionOffsets};
use ottla_storage::layout::{self, LayoutError};

use crate::flusher::Job;
use crate::incidents;
use crate::log_dirs::{Flag, LogDir, Room};
use crate::log_starts;
use crate::manager::ReplicaManager;
use crate::partition::Partition;
use crate::retention::Keeper;
use crate::strays;
use crate::trust::{self, Trust};

/// How often files that nobody uses are closed while very many are open.
const SWEEP_EVERY: Duration = Duration::from_secs(2);
/// How often the room on the disks is looked at.
const SPACE_EVERY: Duration = Duration::from_secs(1);
/// How often append times are written: a process that is killed loses those since.
const HISTORY_EVERY: Duration = Duration::from_secs(1);
/// When so much was appended since the last look, the next one comes soon.
const BUSY_BYTES: u64 = 6 << 20;
const BUSY_EVERY: Duration = Duration::from_millis(100);
/// A log that was not used between two looks gives its memory and descriptors back.
const IDLE_EVERY: Duration = Duration::from_secs(20);
/// Producers expire in logs that nobody touches, too; Kafka looks for them as often.
const EXPIRY_EVERY: Duration = Duration::from_secs(600);
/// What is due so shortly after something else shares its wake-up.
const SLACK: Duration = Duration::from_millis(20);
/// So many idle logs at most write their indexes after one look, to be able to release them.
const IDLE_CHECKPOINTS_MAX: usize = 256;

/// What the controller calls a broker that never registered.
const NEVER_REGISTERED: BrokerEpoch = BrokerEpoch(-1);

/// Which log directories somebody looks after.
#[derive(Clone)]
pub enum Scope {
    All,
    One(Arc<LogDir>),
}

impl Scope {
    /// Those that work.
    pub fn online(&self, replicas: &ReplicaManager) -> Vec<Arc<LogDir>> {
        match self {
            Scope::All => replicas.log_dirs.online().cloned().collect(),
            Scope::One(dir) => [dir]
                .into_iter()
                .filter(|dir| dir.is_online())
                .cloned()
                .collect(),
        }
    }

    /// Whether that flag was up in one of them; it is down in all afterwards.
    pub(crate) fn take(&self, replicas: &ReplicaManager, flag: fn(&LogDir) -> &Flag) -> bool {
        let dirs = self.online(replicas);
        dirs.iter().fold(false, |any, dir| flag(dir).take() | any)
    }

    /// Of the one directory.
    pub fn path(&self) -> Option<Arc<str>> {
        match self {
            Scope::All => None,
            Scope::One(dir) => Some(Arc::clone(&dir.path)),
        }
    }

    /// Whether a partition is in one of them.
    pub fn includes(&self, partition: &Partition) -> bool {
        match self {
            Scope::All => true,
            Scope::One(dir) => partition.is_in(dir),
        }
    }

    /// What was appended in them since the start; never less than before.
    fn appended_bytes(&self, replicas: &ReplicaManager) -> u64 {
        let of = |dir: &Arc<LogDir>| dir.dirty.appended_bytes();
        match self {
            Scope::All => replicas.log_dirs.iter().map(of).sum(),
            Scope::One(dir) => of(dir),
        }
    }

    /// The partitions in them; those of other directories are not touched.
    pub fn partitions(&self, replicas: &ReplicaManager) -> Vec<Arc<Partition>> {
        let mut partitions = replicas.partitions.all();
        if replicas.log_dirs.are_several() {
            partitions.retain(|partition| self.includes(partition));
        }
        partitions
    }
}

/// What a start after a crash may have to check, whatever the number of logs that are written to.
#[derive(Clone, Copy)]
struct Unchecked {
    max_bytes: u64,
    /// Less in one log is not worth a checkpoint's files.
    least_bytes: u64,
}

const UNCHECKED: Unchecked = Unchecked {
    max_bytes: 128 << 20,
    least_bytes: 4 << 20,
};

/// How much is appended, so that what no checkpoint covers stays bounded.
struct Growth {
    unchecked: Unchecked,
    next_look: Instant,
    /// What had been appended when it was looked at, and when logs were gone through.
    seen_bytes: u64,
    bounded_bytes: u64,
}

pub struct Housekeeper {
    scope: Scope,
    next_sweep: Instant,
    next_full_checkpoint: Instant,
    next_files: Instant,
    next_idle: Instant,
    next_expiry: Instant,
    /// A partition was touched since the last round of that kind.
    may_checkpoint: bool,
    may_release: bool,
    next_space: Instant,
    next_history: Instant,
    /// What had been appended when times were written last.
    history_bytes: u64,
    growth: Growth,
    full_every: Duration,
    files_every: Duration,
    /// What the checkpoint files say; they are left alone while it is the same.
    files_written: Option<u64>,
    keeper: Keeper,
}

impl Housekeeper {
    /// One for all directories.
    pub fn new(replicas: &ReplicaManager, now: Instant) -> Housekeeper {
        Housekeeper::of(replicas, Scope::All, now)
    }

    pub fn of(replicas: &ReplicaManager, scope: Scope, now: Instant) -> Housekeeper {
        let config = &replicas.config;
        let full_every = Duration::from_millis(config.log_flush_offset_checkpoint_interval_ms);
        let files_every = Duration::from_millis(config.high_watermark_checkpoint_interval_ms);
        Housekeeper {
            next_sweep: now + SWEEP_EVERY,
            next_full_checkpoint: now + full_every,
            next_files: now + files_every,
            next_idle: now + IDLE_EVERY,
            next_expiry: now + EXPIRY_EVERY,
            may_checkpoint: true,
            may_release: true,
            next_space: now,
            next_history: now,
            history_bytes: 0,
            growth: Growth {
                unchecked: UNCHECKED,
                next_look: now,
                seen_bytes: 0,
                bounded_bytes: 0,
            },
            full_every,
            files_every,
            files_written: None,
            keeper: Keeper::new(replicas, scope.clone(), now),
            scope,
        }
    }

    /// Does what is due; returns when it wants to be called again.
    pub fn run(&mut self, replicas: &Arc<ReplicaManager>, now: Instant) -> Instant {
        self.write_new_times(replicas, now);
        if self.scope.take(replicas, |dir| &dir.touched) {
            (self.may_checkpoint, self.may_release) = (true, true);
        }
        if now >= self.next_full_checkpoint {
            self.next_full_checkpoint = now + self.full_every;
            self.checkpoint_all(replicas);
        }
        if now >= self.next_sweep {
            self.next_sweep = now + SWEEP_EVERY;
            for dir in &self.scope.online(replicas) {
                dir.disk.close_idle();
            }
        }
        if now >= self.growth.next_look {
            self.look_at_growth(replicas, now);
        }
        if now >= self.next_files {
            self.next_files = now + self.files_every;
            self.write_moved_marks(replicas);
        }
        if now >= self.next_idle {
            self.next_idle = now + IDLE_EVERY;
            if std::mem::take(&mut self.may_release) || now >= self.next_expiry {
                self.next_expiry = now + EXPIRY_EVERY;
                release_idle(replicas, &self.scope);
            }
        }
        if now >= self.next_space {
            self.next_space = now + SPACE_EVERY;
            if look_at_disks(replicas, &self.scope) {
                self.keeper.hurry(now);
            }
            for dir in &self.scope.online(replicas) {
                strays::review(replicas, dir, now);
            }
        }
        let next_retention = self.keeper.run(replicas, now);
        next_retention.min(self.next_turn())
    }

    fn checkpoint_all(&mut self, replicas: &ReplicaManager) {
        let dirs = self.scope.online(replicas);
        for dir in dirs.iter().filter(|dir| dir.journal.seal()) {
            replicas.flush.push_recycling(Arc::clone(dir));
        }
        // On a slow disk the last round may not be over.
        let is_busy = dirs.iter().any(|dir| replicas.flush.has_checkpoints(dir));
        if !is_busy && std::mem::take(&mut self.may_checkpoint) {
            checkpoint_logs(replicas, &self.scope);
        }
    }

    fn next_turn(&self) -> Instant {
        let times = [
            self.next_full_checkpoint,
            self.next_sweep,
            self.growth.next_look,
            self.next_files,
            self.next_idle,
            self.next_space,
            self.next_history,
        ];
        let first = times.into_iter().fold(self.next_space, Instant::min);
        let soon = times.into_iter().filter(|at| *at <= first + SLACK);
        soon.fold(first, Instant::max)
    }

    fn write_moved_marks(&mut self, replicas: &ReplicaManager) {
        if self.scope.take(replicas, |dir| &dir.marks_moved) || self.files_written.is_none() {
            // Windows move without appends, too.
            write_histories(replicas, &self.scope);
            self.write_changed_files(replicas);
        }
    }

    fn write_new_times(&mut self, replicas: &ReplicaManager, now: Instant) {
        if now < self.next_history {
            return;
        }
        self.next_history = now + HISTORY_EVERY;
        for dir in &self.scope.online(replicas) {
            dir.dirty.a_second_passed();
        }
        let appended = self.scope.appended_bytes(replicas);
        if std::mem::replace(&mut self.history_bytes, appended) != appended {
            write_histories(replicas, &self.scope);
        }
    }

    fn look_at_growth(&mut self, replicas: &ReplicaManager, now: Instant) {
        let appended = self.scope.appended_bytes(replicas);
        let growth = &mut self.growth;
        let busy = appended.saturating_sub(growth.seen_bytes) >= BUSY_BYTES;
        growth.seen_bytes = appended;
        growth.next_look = now + if busy { BUSY_EVERY } else { SPACE_EVERY };
        if appended.saturating_sub(growth.bounded_bytes) >= growth.unchecked.max_bytes / 2 {
            growth.bounded_bytes = appended;
            bound_unchecked(replicas, &self.scope, growth.unchecked);
            // A checkpoint counts once these name it; the next look brings those begun just now.
            self.write_changed_files(replicas);
        }
    }

    fn write_changed_files(&mut self, replicas: &ReplicaManager) {
        // Taken before the files are written: what changes meanwhile is seen the next time.
        let marks = Some(digest_of_marks(replicas, &self.scope));
        if marks == self.files_written {
            return;
        }
        self.files_written = match write_files_in(replicas, &self.scope) {
            Ok(()) => marks,
            Err(error) => {
                tracing::warn!(%error, "the checkpoint files could not be written");
                None
            }
        };
    }
}

/// A first look at the disks, before anybody is served.
pub fn look_first(replicas: &ReplicaManager) {
    look_at_disks(replicas, &Scope::All);
}

/// Looks at the room of every directory and says what has changed; true when one is short of room
/// that was not.
fn look_at_disks(replicas: &ReplicaManager, scope: &Scope) -> bool {
    let marks = replicas.live_config().disk_marks;
    let mut hurry = false;
    for dir in &scope.online(replicas) {
        incidents::refresh_if_any(dir);
        if !replicas.opening.load(Ordering::Acquire) {
            trust::clear_suspect(replicas, dir);
        }
        match dir.space.look(&*dir.disk, &marks) {
            Ok((before, now)) if before != now => {
                say(dir, before, now);
                hurry |= matches!(now, Room::Low | Room::Full);
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(log_dir = %dir.path, %error, "the disk cannot be looked at");
                dir.report("a look at the disk", &error);
            }
        }
    }
    hurry
}

fn say(dir: &LogDir, before: Room, now: Room) {
    let (log_dir, free_bytes) = (&*dir.path, dir.space.free_bytes());
    match now {
        Room::Ample | Room::Low if !before.takes_records() => {
            tracing::info!(log_dir, free_bytes, "records are taken again");
        }
        Room::Ample => tracing::info!(log_dir, free_bytes, "the disk has room again"),
        Room::Low => tracing::warn!(
            log_dir,
            free_bytes,
            "the disk is running full: free space, or keep less (retention.ms, retention.bytes)"
        ),
        Room::Full => tracing::error!(
            log_dir,
            free_bytes,
            "the disk is full: records and new topics are refused until there is room; reads, \
             deletions and offset commits go on"
        ),
        Room::ReadOnly => tracing::error!(log_dir, "the file system is read-only"),
    }
}

/// A number that changes with anything the checkpoint files say.
fn digest_of_marks(replicas: &ReplicaManager, scope: &Scope) -> u64 {
    let mut hasher = DefaultHasher::new();
    let partitions = scope.partitions(replicas);
    for dir in &scope.online(replicas) {
        dir.path.hash(&mut hasher);
        for partition in &partitions {
            (partition.topic_id.0, partition.index).hash(&mut hasher);
            partition.checkpoint_marks_in(dir).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// Append times and windows, of the logs where they are new.
pub(crate) fn write_histories(replicas: &ReplicaManager, scope: &Scope) {
    for partition in scope.partitions(replicas) {
        partition.write_history();
    }
}

fn release_idle(replicas: &ReplicaManager, scope: &Scope) {
    let now_ms = replicas.clock.wall_ms();
    let mut checkpoints = 0;
    for partition in scope.partitions(replicas) {
        partition.abort_foreign_transactions(&replicas.flush, (replicas.clock.now(), now_ms));
        if partition.release_if_idle(now_ms) && checkpoints < IDLE_CHECKPOINTS_MAX {
            checkpoints += 1;
            replicas.flush.push(Job::IdleCheckpoint(partition));
        }
    }
}

/// Checkpoints the logs that grew most until the others hold half of what is allowed: the next
/// look comes when the other half was appended.
fn bound_unchecked(replicas: &ReplicaManager, scope: &Scope, bounds: Unchecked) {
    let partitions = scope.partitions(replicas).into_iter();
    let mut grown: Vec<_> = partitions
        .map(|partition| (partition.unchecked_bytes(), partition))
        .collect();
    let mut unchecked: u64 = grown.iter().map(|(bytes, _)| bytes).sum();
    grown.retain(|(bytes, _)| *bytes >= bounds.least_bytes);
    grown.sort_unstable_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    for (bytes, partition) in grown {
        if unchecked <= bounds.max_bytes / 2 {
            break;
        }
        unchecked -= bytes;
        replicas.flush.push(Job::Checkpoint(partition));
    }
}

/// All logs that were written to.
fn checkpoint_logs(replicas: &ReplicaManager, scope: &Scope) {
    for partition in scope.partitions(replicas) {
        if partition.unchecked_bytes() > 0 {
            replicas.flush.push(Job::Checkpoint(partition));
        }
    }
}

/// Writes the checkpoint files of every directory that works; one thread at a time does. The first
/// error, after all of them were tried.
pub fn write_files(replicas: &ReplicaManager) -> Result<(), CheckpointError> {
    write_files_in(replicas, &Scope::All)
}

fn write_files_in(replicas: &ReplicaManager, scope: &Scope) -> Result<(), CheckpointError> {
    let online = scope.online(replicas);
    let written: Vec<_> = online
        .iter()
        .map(|dir| write_files_of(replicas, dir))
        .collect();
    written.into_iter().collect()
}

fn write_files_of(replicas: &ReplicaManager, dir: &Arc<LogDir>) -> Result<(), CheckpointError> {
    let written = write_marks_of(replicas, dir);
    if let Err(CheckpointError::Io { file, source }) = &written {
        dir.report(file, source);
    }
    written
}

/// What an offline partition had in the files is lost, which costs a full check of its log and
/// nothing else.
fn write_marks_of(replicas: &ReplicaManager, dir: &Arc<LogDir>) -> Result<(), CheckpointError> {
    let mut recovery_points = PartitionOffsets::new();
    let mut high_watermarks = PartitionOffsets::new();
    let mut compacted = PartitionOffsets::new();
    for partition in replicas.partitions.all() {
        let Some(marks) = partition.checkpoint_marks_in(dir) else {
            continue;
        };
        if marks.high_watermark == Offset::ZERO && marks.recovery_point == Offset::ZERO {
            continue;
        }
        let name = TopicPartition::new(Arc::clone(&partition.topic), partition.index);
        if marks.compacted_to > Offset::ZERO {
            compacted.insert(name.clone(), marks.compacted_to);
        }
        recovery_points.insert(name.clone(), marks.recovery_point);
        high_watermarks.insert(name, marks.high_watermark);
    }
    let disk = &*dir.disk;
    checkpoint::write_offsets(disk, checkpoint::RECOVERY_POINTS, &recovery_points)?;
    log_starts::write(replicas, dir)?;
    checkpoint::write_offsets(disk, checkpoint::CLEANER_OFFSETS, &compacted)?;
    checkpoint::write_offsets(disk, checkpoint::HIGH_WATERMARKS, &high_watermarks)
}

/// A clean shutdown did not succeed; the next start checks the logs as after a crash.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    #[error("{failed} logs could not be closed; the next start will check them")]
    Logs { failed: usize },
    #[error("the checkpoints could not be written: {0}")]
    Checkpoint(#[from] CheckpointError),
    #[error("the journal could not be emptied; the next start will replay it: {0}")]
    Journal(#[source] std::io::Error),
    #[error("the marker of a clean shutdown could not be written: {0}")]
    Marker(#[from] LayoutError),
    #[error(
        "log directory {path} could not be closed: its disk hangs; the next start will check it"
    )]
    Hung { path: Arc<str> },
}

/// The end of a clean shutdown, after all logs were closed and so many of them `failed`: the
/// checkpoint files, and in each directory whose logs are all closed the marker that lets the next
/// start trust it.
pub fn finish(replicas: &ReplicaManager, failed: usize) -> Result<(), StopError> {
    let online = replicas.log_dirs.online();
    let finished: Vec<_> = online.map(|dir| finish_dir(replicas, dir)).collect();
    finished.into_iter().collect::<Result<(), _>>()?;
    match failed {
        0 => Ok(()),
        failed => Err(StopError::Logs { failed }),
    }
}

/// The same for one directory.
pub fn finish_dir(replicas: &ReplicaManager, dir: &Arc<LogDir>) -> Result<(), StopError> {
    let image = replicas.metadata.image();
    let registered = image.brokers.get(replicas.node_id);
    let epoch = registered.map_or(NEVER_REGISTERED, |registered| registered.epoch);
    dir.journal.close().map_err(StopError::Journal)?;
    write_files_of(replicas, dir)?;
    // A log that is not proven current must not be so for the next start.
    trust::clear_suspect(replicas, dir);
    let partitions = Scope::One(Arc::clone(dir)).partitions(replicas);
    if dir.is_clean() && partitions.iter().all(|one| one.trust() == Trust::Proven) {
        layout::write_clean_shutdown(&*dir.disk, epoch.0)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
