//! Log loading at startup: reads the checkpoint files of all log directories, opens every assigned
//! partition on any number of threads, and sets stray folders aside.
//!
//! A [`Recovery`] is created from the metadata image after the broker's registration. Threads call
//! `open_next` until it returns false. Opened partitions are served from the next `publish` on, and
//! `finish` publishes the last ones. After a clean shutdown almost nothing is read; after a crash
//! each log validates the data above its recovery point. The coordinators' logs are opened first,
//! and each coordinator is loaded by the thread that opened its log.
//!
//! Metadata changes that affect partitions must not be applied until recovery has finished; the
//! controller driver holds them back.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_config::TopicConfig;
use ottla_controller::MetadataImage;
use ottla_controller::image::TopicImage;
use ottla_protocol::topic_name::hidden_id;
use ottla_protocol::types::{Offset, TopicId, TopicPartition};
use ottla_storage::checkpoint::{self, PartitionOffsets};
use ottla_storage::disk::Disk;
use ottla_storage::journal::{self, Replayed};
use ottla_storage::layout::{self, DirName, LayoutError};
use ottla_storage::log::inspect::{Expected, check_partition};
use ottla_storage::log::leftovers::{self as log_leftovers, Listing};
use ottla_storage::log::{
    Log, LogError, OpenLog, RecoveryReport, is_complete_copy, remove_copy_marker,
};
use parking_lot::Mutex;

use crate::assignments::{self, MetadataApplier, PlacedLog, rename};
use crate::leftovers::{self, CheckpointIds};
use crate::listener::PartitionListener;
use crate::log_dirs::{DirAssignment, FolderNames, LogDir, LogDirs, Rename, is_device_error};
use crate::manager::ReplicaManager;
use crate::partition::map::HostedTopic;
use crate::partition::{Assignment, Partition, truncating};
use crate::readiness::Readiness;
use crate::trust::{self, DirEvidence, JournalEvidence, LastRun, LogEvidence, Trust};

/// A log directory as a whole cannot be read. A single unreadable log only goes offline.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Layout(#[from] LayoutError),
    #[error("the log directory cannot be listed: {0}")]
    List(#[source] std::io::Error),
    #[error("the logs of a deleted or undeleted topic cannot be renamed: {0}")]
    Rename(#[source] std::io::Error),
    #[error(
        "the journal of {path} may have the only copy of acknowledged records, and cannot be \
         replayed; free up space or repair the disk, and start again: {source}"
    )]
    Journal {
        path: Arc<str>,
        source: std::io::Error,
    },
}

/// One partition to open.
struct Task {
    topic: Arc<TopicImage>,
    config: Arc<TopicConfig>,
    index: i32,
    place: Location,
    /// Whether this is a retry after the first attempt ran out of file descriptors.
    again: bool,
}

impl Task {
    fn name(&self) -> TopicPartition {
        TopicPartition::new(Arc::clone(&self.topic.name), self.index)
    }
}

/// The location of a partition's log.
enum Location {
    /// The log is in the directory with this index.
    In(usize, DirAssignment),
    /// The partition has no log yet.
    New(DirAssignment),
    /// The partition cannot be served, for this reason.
    Nowhere(DirAssignment, String),
}

impl Location {
    fn dir_assignment(&self) -> &DirAssignment {
        match self {
            Location::In(_, dir_assignment)
            | Location::New(dir_assignment)
            | Location::Nowhere(dir_assignment, _) => dir_assignment,
        }
    }
}

/// The result of scanning one log directory.
#[derive(Default)]
struct DirScan {
    files: Checkpoints,
    folders: Vec<TopicPartition>,
    /// The folder names of future replicas, left by moves between directories.
    futures: Vec<String>,
}

/// The contents of one directory's checkpoint and marker files.
#[derive(Default)]
struct Checkpoints {
    clean: bool,
    evidence: DirEvidence,
    replayed: Replayed,
    /// The files of the logs, if a clean shutdown has listed them.
    listing: Option<Listing>,
    folder_names: FolderNames,
    /// Whether the whole directory was synced during this startup.
    synced: bool,
    recovery_points: PartitionOffsets,
    log_starts: PartitionOffsets,
    compacted: PartitionOffsets,
    high_watermarks: PartitionOffsets,
}

/// The loading of all logs at startup.
pub struct Recovery {
    replicas: Arc<ReplicaManager>,
    applier: Arc<MetadataApplier>,
    listener: Arc<dyn PartitionListener>,
    now_ms: i64,
    /// The checkpoints, indexed by directory, like `tasks`.
    checkpoints: Vec<Checkpoints>,
    /// One queue per directory, so that all disks are kept busy.
    tasks: Mutex<Vec<VecDeque<Task>>>,
    next_queue: AtomicUsize,
    /// The partitions that are open but not yet published.
    opened: Mutex<Vec<Arc<Partition>>>,
    /// Held while partitions are being published.
    publishing: Mutex<()>,
    /// The interrupted moves to restart, with the index of the target directory.
    moves: Vec<(TopicPartition, usize)>,
    readiness: Arc<Readiness>,
}

type Folders = (Vec<TopicPartition>, Vec<String>, Vec<Rename>);

/// The indexes of the directories that hold each partition's folder. More than one is an error.
type Found = BTreeMap<TopicPartition, Vec<usize>>;

impl Recovery {
    /// Reads the checkpoints, and sets aside folders that belong to no partition of this broker. An
    /// unreadable directory is marked as failed; if it is the only one online, the error is
    /// returned.
    pub fn begin(
        replicas: &Arc<ReplicaManager>,
        listener: Arc<dyn PartitionListener>,
        image: &MetadataImage,
        readiness: Arc<Readiness>,
    ) -> Result<Recovery, RecoveryError> {
        let applier = &replicas.metadata_applier();
        let mut checkpoints = Vec::new();
        let mut found = Found::new();
        let mut futures = Vec::new();
        for (number, dir) in replicas.log_dirs.iter().enumerate() {
            let read = if dir.is_online() {
                scan_dir(applier, &replicas.last_run, image, dir)
            } else {
                Ok(DirScan::default())
            };
            let scan = match read {
                Ok(read) => read,
                Err(error) if replicas.log_dirs.online().count() > 1 => {
                    dir.fail(error.to_string());
                    DirScan::default()
                }
                Err(error) => return Err(error),
            };
            checkpoints.push(scan.files);
            for name in scan.folders {
                found.entry(name).or_default().push(number);
            }
            futures.extend(scan.futures.into_iter().map(|folder| (number, folder)));
        }
        set_aside_unlisted(applier, &checkpoints, &mut found);
        let mut moves = Vec::new();
        for (number, folder) in futures {
            moves.extend(interrupted(applier, image, &mut found, number, &folder));
        }
        remove_leftover_copies(applier, &mut found);
        set_aside_superseded(applier, image, &mut found);
        let topics = hosted_topics(applier, image);
        let tasks = tasks(applier, image, &topics, &found);
        applier.size_journals(image);
        replicas.opening.store(true, Ordering::Release);
        listener.set_loading(true);
        topics
            .iter()
            .for_each(|topic| register_topic(applier, &*listener, topic));
        readiness.logs_to_recover(tasks.iter().map(VecDeque::len).sum::<usize>() as u64);
        Ok(Recovery {
            replicas: Arc::clone(replicas),
            applier: Arc::clone(applier),
            listener,
            now_ms: replicas.clock.wall_ms(),
            checkpoints,
            tasks: Mutex::new(tasks),
            next_queue: AtomicUsize::new(0),
            opened: Mutex::default(),
            publishing: Mutex::default(),
            moves,
            readiness,
        })
    }

    /// How many partitions there are to open.
    pub fn partitions(&self) -> usize {
        self.tasks.lock().iter().map(VecDeque::len).sum()
    }

    /// Opens one partition; false when none is left.
    pub fn open_next(&self) -> bool {
        let Some(mut task) = self.next_task() else {
            return false;
        };
        let assigned = &task.topic.partitions[task.index as usize];
        let mut role = assignments::assignment(self.replicas.node_id, assigned);
        let (log, scanned_bytes) = match self.open_log(&task) {
            Ok((log, report)) => {
                role.trust = self.assess_trust(&task, &role, &report);
                (Ok(log), report.checked_bytes)
            }
            Err(error) if error.is_out_of_descriptors() && !task.again => {
                task.again = true;
                self.tasks.lock()[0].push_back(task);
                return true;
            }
            Err(error) => (Err(error), 0),
        };
        self.readiness.log_recovered(scanned_bytes);
        let dir_assignment = task.place.dir_assignment().dir().dir_assignment();
        if let Err(LogError::Io { source, .. }) = &log
            && is_device_error(source)
        {
            dir_assignment.examine();
        }
        let files = self.files_of(&task);
        let committed = files.and_then(|files| files.high_watermarks.get(&task.name()).copied());
        let partition = assignments::partition(
            &self.applier,
            &task.topic,
            task.index,
            PlacedLog {
                log,
                dir_assignment,
            },
            role,
            committed.unwrap_or(Offset::ZERO),
            &task.config,
        );
        self.opened.lock().push(Arc::clone(&partition));
        if assignments::is_coordinator_topic(&partition.topic) {
            // Load the coordinator whose state is in this partition.
            let alone = HostedTopic::with_only(&task.topic, &partition);
            self.listener.hosted(&alone);
        }
        true
    }

    /// Determines whether records that this replica had acknowledged may be missing. If no other
    /// replica is known to have them, writes a note to the quarantine.
    fn assess_trust(&self, task: &Task, role: &Assignment, report: &RecoveryReport) -> Trust {
        let files = self.files_of(task);
        let all = || DirEvidence::of_all(self.checkpoints.iter().map(|files| files.evidence));
        let name = task.name();
        let journals = match files {
            Some(files) => std::slice::from_ref(files),
            None => &self.checkpoints,
        };
        let journals = journals.iter().map(|files| &files.replayed);
        let evidence = LogEvidence {
            journal: JournalEvidence::of(journals, &layout::partition_dir(&name)),
            dir: files.map_or_else(all, |files| files.evidence),
            has_folder: files.is_some(),
            was_closed: files.map_or_else(|| self.is_clean(), |files| files.clean),
            durability: task.config.durability,
            report,
        };
        let dir = task.place.dir_assignment().dir();
        let last = &self.replicas.last_run;
        let loss = evidence.loss(last);
        let mut complete = role.isr.iter().chain(&role.elr);
        let is_alone = complete.all(|id| *id == role.me);
        if let Some(cause) = loss.filter(|_| is_alone) {
            dir.incidents.note_possible_loss(&name, cause, self.now_ms);
        }
        if !role.needs_proof() {
            return Trust::Proven;
        }
        if let Some(cause) = loss {
            tracing::warn!(%name, "this replica may have lost records and will not lead \
                 until its log is compared with the other replicas: {cause}");
        }
        if evidence.needs_marker(last) {
            trust::mark_suspect(dir);
        }
        evidence.trust(last)
    }

    /// Starts serving the partitions opened since the last call. Returns whether there were any.
    pub fn publish(&self) -> bool {
        let _publishing = self.publishing.lock();
        let mut opened: BTreeMap<TopicId, Vec<Arc<Partition>>> = BTreeMap::new();
        for partition in std::mem::take(&mut *self.opened.lock()) {
            opened
                .entry(partition.topic_id)
                .or_default()
                .push(partition);
        }
        for (id, new) in &opened {
            let Some(hosted) = self.replicas.partitions.topic_by_id(*id) else {
                continue;
            };
            let mut partitions = hosted.partitions.clone();
            for partition in new {
                let index = usize::try_from(partition.index).ok();
                if let Some(place) = index.and_then(|index| partitions.get_mut(index)) {
                    *place = Some(Arc::clone(partition));
                }
            }
            self.replicas.partitions.insert(Arc::new(HostedTopic {
                name: Arc::clone(&hosted.name),
                id: *id,
                partitions,
            }));
        }
        !opened.is_empty()
    }

    /// Takes the next task, round-robin across the directories.
    fn next_task(&self) -> Option<Task> {
        let mut queues = self.tasks.lock();
        let turn = self.next_queue.fetch_add(1, Ordering::Relaxed);
        let count = queues.len();
        (0..count).find_map(|n| queues[(turn + n) % count].pop_front())
    }

    /// Opens or creates the log, and returns it with its recovery report.
    fn open_log(&self, task: &Task) -> Result<(Log, RecoveryReport), LogError> {
        let name = task.name();
        let dir = layout::partition_dir(&name);
        let mut config = assignments::log_config(&self.applier, &task.config);
        config.has_tier = task.topic.partitions[task.index as usize].tier.is_some();
        let (number, place) = match &task.place {
            Location::In(number, dir_assignment) => (*number, dir_assignment),
            Location::New(dir_assignment) => {
                let promised = self.recovery_point(&name);
                let mut report = RecoveryReport::default();
                if promised > Offset::ZERO {
                    report.lost_below_recovery_point = Some(promised);
                    tracing::error!(
                        %name, recovery_point = %promised,
                        "the log of a partition is missing, although the checkpoint files say \
                         that it had records"
                    );
                }
                let is_replicated = task.topic.partitions[task.index as usize].replicas.len() > 1;
                let id = task.topic.id;
                let log = assignments::new_log(
                    &self.applier,
                    dir_assignment,
                    &name,
                    id,
                    is_replicated,
                    config,
                )?;
                return Ok((log, report));
            }
            Location::Nowhere(_, why) => {
                let source = std::io::Error::other(why.clone());
                return Err(LogError::Io { path: dir, source });
            }
        };
        let files = &self.checkpoints[number];
        if let Err(source) = files.folder_names.check(&dir) {
            return Err(LogError::Io { path: dir, source });
        }
        let of = |offsets: &PartitionOffsets| offsets.get(&name).copied();
        let open = OpenLog {
            recovery_point: of(&files.recovery_points).unwrap_or(Offset::ZERO),
            log_start_offset: of(&files.log_starts).unwrap_or(Offset::ZERO),
            clean: files.clean,
            synced: files.synced,
        };
        if let Err(source) = self.set_aside_leftovers(place, files, &dir, open.log_start_offset) {
            return Err(LogError::Io { path: dir, source });
        }
        let disk = Arc::clone(&place.disk);
        let (mut log, report) = Log::open(disk, &dir, config, open, self.now_ms)?;
        place.recent_times.restore(&log, task.index);
        if let Some(compacted_to) = of(&files.compacted) {
            log.set_compacted_to(compacted_to);
        }
        if let Some(truncation) = task.topic.partitions[task.index as usize].truncation()
            && truncating::is_due(&log, truncation, None)
        {
            // The partition truncates the log before any writer of those files can see it.
            crate::checkpoints::lower(place, &name, truncation.offset, || ());
        }
        log_report(&name, &report);
        Ok((log, report))
    }

    /// Moves the files that are no part of the log in `folder` to a stray folder.
    fn set_aside_leftovers(
        &self,
        place: &LogDir,
        files: &Checkpoints,
        folder: &str,
        log_start: Offset,
    ) -> std::io::Result<()> {
        let disk = &*place.disk;
        let names = log_leftovers::find(disk, folder, files.listing.as_ref(), log_start)?;
        if !names.is_empty() {
            let stray = log_leftovers::stray_folder(self.now_ms);
            log_leftovers::set_aside(disk, folder, &names, &format!("{stray}/{folder}"))?;
            self.applier.strays.found(place, &stray);
        }
        Ok(())
    }

    /// Returns the checkpoint files of the directory that holds the task's log, if the log exists.
    fn files_of(&self, task: &Task) -> Option<&Checkpoints> {
        match task.place {
            Location::In(number, _) => Some(&self.checkpoints[number]),
            Location::New(_) | Location::Nowhere(..) => None,
        }
    }

    /// Returns the highest offset that any directory has checkpointed for the log.
    fn recovery_point(&self, name: &TopicPartition) -> Offset {
        let files = self.checkpoints.iter();
        let files = files.flat_map(|files| [&files.recovery_points, &files.high_watermarks]);
        let points = files.filter_map(|offsets| offsets.get(name).copied());
        points.max().unwrap_or(Offset::ZERO)
    }

    /// Whether every directory was shut down cleanly, so that no log needs validation.
    pub fn is_clean(&self) -> bool {
        self.checkpoints.iter().all(|files| files.clean)
    }

    /// Publishes the remaining partitions. All tasks must be complete.
    pub fn finish(self) {
        self.publish();
        self.listener.set_loading(false);
        for dir in self.replicas.log_dirs.online() {
            dir.incidents.refresh();
            dir.recent_times.start();
        }
        self.replicas.opening.store(false, Ordering::Release);
        for (name, number) in self.moves {
            let partition = self.replicas.partitions.get(&name.topic, name.partition);
            let to = self.replicas.log_dirs.iter().nth(number);
            if let (Some(partition), Some(to)) = (partition, to)
                && let Err(error) = self.replicas.mover.ask(&partition, to)
            {
                tracing::warn!(%name, %error, "could not resume a move between log directories");
            }
        }
        // A directory that failed during recovery had no published partitions to take offline at
        // the time.
        for dir in self.replicas.log_dirs.iter().filter(|dir| !dir.is_online()) {
            self.replicas.dir_failures.went_offline(dir);
        }
    }
}

/// Replays the directory's journal. Must run before any log is opened or renamed.
fn replay_journal(dir: &LogDir) -> std::io::Result<Replayed> {
    let replayed = journal::replay(&*dir.disk)?;
    let log_dir = &*dir.path;
    let logs = replayed.restored_bytes.len();
    if logs > 0 {
        let bytes: u64 = replayed.restored_bytes.values().sum();
        tracing::info!(log_dir, logs, bytes, "restored batches from the journal");
    }
    for block in &replayed.damaged {
        let file = &block.path;
        let bytes = block.bytes;
        tracing::error!(log_dir, file, ?bytes, "the journal was damaged");
    }
    for file in &replayed.missing {
        tracing::error!(log_dir, file, "a file of the journal is missing");
    }
    if replayed.has_losses() {
        trust::mark_suspect(dir);
    }
    let kept = journal::remove_replayed(&*dir.disk, &replayed)?;
    leftovers::log_stale_journal(dir, &replayed, &kept);
    Ok(replayed)
}

/// After a crash, syncs the whole file system once, which saves several syncs per log. Returns
/// false if each log must sync its own files.
fn sync_once(disk: &dyn Disk) -> bool {
    match disk.sync_all() {
        Ok(()) => true,
        Err(error) if error.kind() == std::io::ErrorKind::Unsupported => false,
        Err(error) => {
            tracing::warn!(%error, "syncfs failed; syncing each log separately");
            false
        }
    }
}

/// Logs the result of a log's recovery in one line. Logs nothing after a clean shutdown.
fn log_report(name: &TopicPartition, report: &RecoveryReport) {
    if report.is_corrupt() {
        tracing::error!(%name, ?report, "a log was damaged");
    } else if report.truncated_bytes > 0 {
        tracing::warn!(
            %name,
            truncated_bytes = report.truncated_bytes,
            log_end_offset = %report.log_end_offset,
            "truncated an unfinished write"
        );
    } else if report.checked_bytes > 0 {
        tracing::debug!(%name, checked_bytes = report.checked_bytes, "recovered a log");
    }
}

/// Reads a checkpoint file. A damaged or missing one costs time but no data, because every log is
/// then validated in full.
fn read(disk: &dyn Disk, path: &str) -> PartitionOffsets {
    match checkpoint::read_offsets(disk, path) {
        Ok(offsets) => offsets.unwrap_or_default(),
        Err(error) => {
            tracing::warn!(%error, "a checkpoint is unusable: every log is checked from its start");
            PartitionOffsets::new()
        }
    }
}

/// Scans a directory: reads its checkpoint files and finds the folders of this broker's partitions.
fn scan_dir(
    applier: &MetadataApplier,
    last_run: &LastRun,
    image: &MetadataImage,
    dir: &Arc<LogDir>,
) -> Result<DirScan, RecoveryError> {
    let disk = &*dir.disk;
    let evidence =
        DirEvidence::read(last_run, &applier.metadata.image(), dir).map_err(RecoveryError::List)?;
    dir.probe_case().map_err(RecoveryError::List)?;
    let listing = Listing::read(disk);
    let ids = CheckpointIds::read(dir, last_run);
    let clean = layout::take_clean_shutdown(disk)?;
    let mut replayed = replay_journal(dir).map_err(|source| RecoveryError::Journal {
        path: Arc::clone(&dir.path),
        source,
    })?;
    leftovers::begin_run(dir, image, applier.node_id, replayed.run);
    if let Err(error) = dir.recent_times.load() {
        tracing::warn!(log_dir = %dir.path, %error, "could not read the recent append times");
    }
    let clean = clean && replayed.restored_bytes.is_empty();
    let synced = !clean && sync_once(disk);
    *dir.log_starts.lock() = read(disk, checkpoint::LOG_START_OFFSETS);
    let (mut folders, futures, renames) = classify_folders(applier, image, dir)?;
    // A topic that is hidden now may have had the name of one that was undeleted.
    let (hidden, undeleted): (Vec<_>, Vec<_>) = renames
        .into_iter()
        .partition(|(_, to)| hidden_id(&to.topic).is_some());
    for renames in [hidden, undeleted] {
        rename::folders(dir, &renames).map_err(RecoveryError::Rename)?;
        for (from, to) in renames {
            for evidence in [&mut replayed.recreated, &mut replayed.incomplete] {
                if evidence.remove(&layout::partition_dir(&from)) {
                    evidence.insert(layout::partition_dir(&to));
                }
            }
            folders.push(to);
        }
    }
    crate::log_starts::unpin(dir);
    let own = |file| ids.own_entries(dir, image, file, read(disk, file));
    let log_starts = dir.log_starts.lock().clone();
    let log_starts = ids.own_entries(dir, image, checkpoint::LOG_START_OFFSETS, log_starts);
    dir.log_starts.lock().clone_from(&log_starts);
    let files = Checkpoints {
        clean,
        evidence,
        replayed,
        listing,
        folder_names: dir.folder_names().map_err(RecoveryError::List)?,
        synced,
        recovery_points: own(checkpoint::RECOVERY_POINTS),
        log_starts,
        compacted: own(checkpoint::CLEANER_OFFSETS),
        high_watermarks: own(checkpoint::HIGH_WATERMARKS),
    };
    Ok(DirScan {
        files,
        folders,
        futures,
    })
}

/// Registers the topic as hosted, with none of its partitions served yet.
fn register_topic(applier: &MetadataApplier, listener: &dyn PartitionListener, topic: &TopicImage) {
    let hosted = Arc::new(HostedTopic::new(topic, vec![None; topic.partitions.len()]));
    applier.partitions.insert(Arc::clone(&hosted));
    listener.hosted(&hosted);
}

fn hosted_topics(applier: &MetadataApplier, image: &MetadataImage) -> Vec<Arc<TopicImage>> {
    let here = |topic: &&Arc<TopicImage>| {
        let mut partitions = topic.partitions.iter();
        partitions.any(|p| p.replicas.contains(&applier.node_id))
    };
    image.topics.all().filter(here).cloned().collect()
}

/// Builds the queues of partitions to open, by directory. Existing logs are counted in their
/// directories before new ones are placed.
fn tasks(
    applier: &MetadataApplier,
    image: &MetadataImage,
    topics: &[Arc<TopicImage>],
    found: &Found,
) -> Vec<VecDeque<Task>> {
    let dirs: Vec<_> = applier.log_dirs.iter().collect();
    let mut queues: Vec<VecDeque<Task>> = dirs.iter().map(|_| VecDeque::new()).collect();
    let task = |topic, config, index, place| Task {
        topic,
        config,
        index,
        place,
        again: false,
    };
    let mut new = Vec::new();
    for topic in topics {
        let config = Arc::new(assignments::topic_config(
            &applier.config,
            image,
            &topic.name,
        ));
        for (index, assigned) in (0i32..).zip(&topic.partitions) {
            if !assigned.replicas.contains(&applier.node_id) {
                continue;
            }
            let name = TopicPartition::new(Arc::clone(&topic.name), index);
            let topic = Arc::clone(topic);
            let config = Arc::clone(&config);
            let Some(numbers) = found.get(&name) else {
                new.push((topic, config, index));
                continue;
            };
            let first = numbers[0];
            let place = match numbers.len() {
                1 => Location::In(first, dirs[first].dir_assignment()),
                _ => Location::Nowhere(
                    dirs[first].dir_assignment(),
                    duplicate_folders_message(&dirs, numbers),
                ),
            };
            queues[first].push_back(task(topic, config, index, place));
        }
    }
    for (topic, config, index) in new {
        queues[0].push_back(task(topic, config, index, new_place(&applier.log_dirs)));
    }
    // Open the coordinators' logs first, because clients need them to find their assignments and
    // offsets.
    for queue in &mut queues {
        let tasks = queue.make_contiguous();
        tasks.sort_by_key(|task| !assignments::is_coordinator_topic(&task.topic.name));
    }
    queues
}

fn duplicate_folders_message(dirs: &[&Arc<LogDir>], numbers: &[usize]) -> String {
    let paths: Vec<_> = numbers.iter().map(|number| &*dirs[*number].path).collect();
    let paths = paths.join(" and in ");
    format!(
        "the partition has a folder in {paths}: move all but the correct one away and restart \
         the broker"
    )
}

/// Places a partition that has no folder. While a directory is offline, the folder may be in it, so
/// no new log is created.
fn new_place(log_dirs: &LogDirs) -> Location {
    if let Some(offline) = log_dirs.first_offline() {
        let why = format!(
            "the partition is in no online log directory; it may be in {}, which is offline",
            offline.path
        );
        return Location::Nowhere(offline.dir_assignment(), why);
    }
    match log_dirs.place() {
        Some(dir_assignment) => Location::New(dir_assignment),
        None => Location::Nowhere(log_dirs.nowhere(), "no log directory is online".to_owned()),
    }
}

/// Handles the copy that an interrupted move left behind. If the original exists, the copy is
/// removed and the move restarts. Otherwise a complete copy becomes the log.
fn interrupted(
    applier: &MetadataApplier,
    image: &MetadataImage,
    found: &mut Found,
    number: usize,
    folder: &str,
) -> Option<(TopicPartition, usize)> {
    let dir = applier.log_dirs.iter().nth(number)?;
    // The folder name may be shortened, so identify the topic by the id stored in the folder.
    let id = layout::read_partition_metadata(&*dir.disk, folder);
    let topic = id.ok().flatten().and_then(|id| image.topics.by_id(id));
    let name = topic.zip(layout::future_index(folder));
    let name = name.map(|(topic, index)| TopicPartition::new(Arc::clone(&topic.name), index));
    let has_original = name.as_ref().is_some_and(|name| found.contains_key(name));
    if has_original || name.is_none() {
        applier.flush.remove_dir(&dir.disk, folder.to_owned());
        return name.map(|name| (name, number));
    }
    let name = name?;
    match take_over(&*dir.disk, folder, &layout::partition_dir(&name)) {
        Ok(true) => {
            tracing::info!(%name, log_dir = %dir.path, "finished the move of a partition");
            found.insert(name, vec![number]);
        }
        Ok(false) => assignments::set_aside(applier, dir, folder),
        Err(error) => {
            tracing::error!(
                %name, log_dir = %dir.path, %error,
                "could not finish an interrupted move between log directories"
            );
        }
    }
    None
}

/// Resolves duplicate folders if the clean shutdown found the partition in only one directory. A
/// copy in two passes brings back the folder of a partition that has moved between the passes.
fn set_aside_unlisted(applier: &MetadataApplier, checkpoints: &[Checkpoints], found: &mut Found) {
    let dirs = applier.log_dirs.iter().as_slice();
    for (name, numbers) in found.iter_mut().filter(|(_, numbers)| numbers.len() > 1) {
        let folder = layout::partition_dir(name);
        let is_listed = |number: &usize| Some(checkpoints[*number].listing.as_ref()?.has(&folder));
        let (unlisted, others): (Vec<usize>, Vec<usize>) = numbers
            .iter()
            .partition(|one| is_listed(one) == Some(false));
        if others.len() == 1 && is_listed(&others[0]) == Some(true) {
            for number in unlisted {
                assignments::set_aside(applier, &dirs[number], &folder);
            }
            *numbers = others;
        }
    }
}

/// Resolves duplicate folders. A move whose last rename failed leaves the log and, on the failed
/// disk, a copy with the same name. The copy still has its marker, and is removed.
fn remove_leftover_copies(applier: &MetadataApplier, found: &mut Found) {
    let dirs: Vec<_> = applier.log_dirs.iter().collect();
    for (name, numbers) in found.iter_mut().filter(|(_, numbers)| numbers.len() > 1) {
        let folder = layout::partition_dir(name);
        let is_copy = |number: &usize| {
            let disk = &*dirs[*number].disk;
            is_complete_copy(disk, &folder).unwrap_or(false)
        };
        let (copies, logs): (Vec<_>, Vec<_>) = numbers.iter().copied().partition(is_copy);
        if logs.len() == 1 {
            for copy in copies {
                tracing::warn!(
                    %name, log_dir = %dirs[copy].path,
                    "removed the leftover copy from an interrupted move between log directories"
                );
                assignments::remove_log(applier, dirs[copy], name);
            }
            *numbers = logs;
        }
    }
}

/// A failed directory keeps the log of a replica that is removed from this broker. If the replica
/// comes back, another directory gets a second log. The newer log is used and the other becomes a
/// stray.
fn set_aside_superseded(applier: &MetadataApplier, image: &MetadataImage, found: &mut Found) {
    let dirs = applier.log_dirs.iter().as_slice();
    for (name, numbers) in found.iter_mut().filter(|(_, numbers)| numbers.len() > 1) {
        let Some(newest) = newest_log(applier, image, name, numbers) else {
            continue;
        };
        for number in numbers.iter().filter(|number| **number != newest) {
            assignments::set_aside(applier, &dirs[*number], &layout::partition_dir(name));
        }
        *numbers = vec![newest];
    }
}

/// Returns the directory whose log has the highest leader epoch, and then the highest end offset.
/// Returns `None` unless the metadata proves that all other logs date from before a removal of this
/// replica. It reads the logs in full.
///
/// If nothing was appended since the removal, the log of the failed directory may win. That
/// directory has no clean shutdown, so its log is compared with the other replicas before it leads.
fn newest_log(
    applier: &MetadataApplier,
    image: &MetadataImage,
    name: &TopicPartition,
    numbers: &[usize],
) -> Option<usize> {
    let topic = image.topics.by_name(&name.topic)?;
    let removed_at = image
        .removals
        .removed_at(topic.id, name.partition, applier.node_id)?;
    let folder = layout::partition_dir(name);
    let mut logs = Vec::new();
    for &number in numbers {
        let disk = &*applier.log_dirs.iter().nth(number)?.disk;
        let log = check_partition(disk, &folder, Expected::default(), &mut |_| {}).ok()?;
        logs.push((number, log));
    }
    // A log that retention has emptied has no epoch, so only its end offset can be compared.
    let have_epochs = logs.iter().all(|(_, log)| log.latest_epoch.is_some());
    logs.sort_by_key(|(_, log)| (log.latest_epoch.filter(|_| have_epochs), log.end_offset));
    let (newest, _) = logs.pop()?;
    let are_superseded = logs
        .iter()
        .all(|(_, log)| log.latest_epoch < Some(removed_at));
    are_superseded.then_some(newest)
}

/// Renames a complete copy to become the log. Returns false if the copy is incomplete.
fn take_over(disk: &dyn Disk, folder: &str, dir: &str) -> std::io::Result<bool> {
    if !is_complete_copy(disk, folder)? {
        return Ok(false);
    }
    disk.rename(folder, dir)?;
    disk.sync_dir("")?;
    remove_copy_marker(disk, dir)?;
    Ok(true)
}

/// Removes the leftovers of deletions, and sets aside logs of unknown topics or of an earlier topic
/// of the same name. Returns the remaining partition folders, the future replica folders, and the
/// folders whose topic has another name now.
fn classify_folders(
    applier: &MetadataApplier,
    image: &MetadataImage,
    dir: &Arc<LogDir>,
) -> Result<Folders, RecoveryError> {
    let disk = &dir.disk;
    let mut folders = Vec::new();
    let mut futures = Vec::new();
    let mut renames = Vec::new();
    let mut strays = Vec::new();
    for entry in disk.list("").map_err(RecoveryError::List)? {
        if !entry.is_dir {
            continue;
        }
        match layout::parse_dir(&entry.name) {
            DirName::Deleted => applier.flush.remove_dir(disk, entry.name),
            DirName::Partition(name) => {
                match current_name(applier, image, &**disk, &name, &entry.name) {
                    Some(current) if current == name => folders.push(name),
                    Some(current) => renames.push((name, current)),
                    None => strays.push(name),
                }
            }
            DirName::Future => futures.push(entry.name),
            DirName::Stray | DirName::Other => applier.strays.found(dir, &entry.name),
        }
    }
    let deleted = strays
        .iter()
        .filter(|name| is_of_deleted_topic(image, &**disk, name));
    crate::checkpoints::forget(dir, deleted);
    for name in &strays {
        assignments::set_aside(applier, dir, &layout::partition_dir(name));
    }
    // A second folder of the same replica is a copy that somebody has made.
    let mut taken = BTreeSet::from_iter(folders.iter().cloned());
    for (copy, _) in renames.extract_if(.., |(_, to)| !taken.insert(to.clone())) {
        assignments::set_aside(applier, dir, &layout::partition_dir(&copy));
    }
    Ok((folders, futures, renames))
}

/// Whether the metadata records the deletion of the topic whose id is in this partition's folder.
fn is_of_deleted_topic(image: &MetadataImage, disk: &dyn Disk, name: &TopicPartition) -> bool {
    let id = layout::read_partition_metadata(disk, &layout::partition_dir(name));
    matches!(id, Ok(Some(id)) if image.removals.is_deleted(id))
}

/// Returns the name that the log in folder `dir` has now, if it is a replica of this broker. The
/// name changes when the topic is hidden by a deletion, or undeleted.
fn current_name(
    applier: &MetadataApplier,
    image: &MetadataImage,
    disk: &dyn Disk,
    name: &TopicPartition,
    dir: &str,
) -> Option<TopicPartition> {
    let by_name = || match hidden_id(&name.topic) {
        Some(id) => image.topics.by_id(id),
        None => image.topics.by_name(&name.topic),
    };
    let topic = match layout::read_partition_metadata(disk, dir) {
        Ok(Some(id)) => {
            let was_hidden_as = image.topics.deletion(id).map(|deletion| &deletion.name);
            match image.topics.by_id(id) {
                Some(topic) if was_hidden_as == Some(&name.topic) => topic,
                _ => by_name().filter(|topic| topic.id == id)?,
            }
        }
        // If the topic id cannot be read, go by the name.
        Ok(None) | Err(_) => by_name()?,
    };
    let is_assigned = topic
        .partition(name.partition)?
        .replicas
        .contains(&applier.node_id);
    is_assigned.then(|| TopicPartition::new(Arc::clone(&topic.name), name.partition))
}
