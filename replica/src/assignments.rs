//! Applies a metadata delta to this broker's partitions: opens newly assigned replicas, closes and
//! removes deleted ones, and passes changed configurations and leader epochs to the logs. The
//! controller driver calls it for one delta at a time.
//!
//! Deleted logs are renamed immediately and removed later on an I/O thread, because a topic may be
//! recreated under the same name right away. All disk access runs on the log directory's disk task
//! queue, so a stalled disk does not block metadata updates.

mod create;
pub(crate) mod rename;

use std::collections::BTreeSet;
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use ottla_config::{self as config, Compression, Config, Durability, TimestampType, TopicConfig};
use ottla_controller::MetadataDelta;
use ottla_controller::image::{MetadataImage, PartitionImage, TopicImage};
use ottla_controller::record::ConfigResource;
use ottla_controller::version::Level;
use ottla_coordinator::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use ottla_os::release_free_memory;
use ottla_protocol::batch::{Compression as BatchCompression, TimestampType as BatchTimestampType};
use ottla_protocol::record::Codec;
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId, TopicPartition};
use ottla_storage::journal::{ALL_SEGMENTS, FlushTiming};
use ottla_storage::log::{Log, LogConfig, LogError, TailBudget, Validation};
use ottla_storage::{checkpoint, layout};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use uuid::Uuid;

use crate::checkpoints;
use crate::clock::Clock;
use crate::deleted_topics::DeletedTopics;
use crate::deletion::Reason;
use crate::flusher::FlushQueue;
use crate::following::Following;
use crate::isr_changes::IsrChanges;
use crate::leftovers;
use crate::listener::{NameChange, PartitionListener};
use crate::live_config::{LiveConfig, with_overrides};
use crate::log_dirs::{DirAssignment, LogDir, LogDirs};
use crate::log_starts;
use crate::metadata::MetadataCache;
use crate::partition::map::{HostedTopic, PartitionMap};
use crate::partition::{
    Assignment, Configured, NewPartition, Partition, PartitionContext, flush_policy,
};
use crate::strays::{self, Strays};
use crate::trust::Trust;

/// After creating this many logs of a topic, the broker returns its free pages to the system.
const MANY_LOGS: usize = 1_024;

/// The parts of the broker that create, reconfigure and delete its replicas. Each is documented at
/// the field of the same name of the replica manager.
pub struct MetadataApplier {
    pub node_id: BrokerId,
    pub metadata: Arc<MetadataCache>,
    pub(crate) config: Arc<Config>,
    pub live_config: Arc<LiveConfig>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) partitions: Arc<PartitionMap>,
    pub(crate) partition_context: Arc<PartitionContext>,
    pub(crate) deleted_topics: Arc<DeletedTopics>,
    pub(crate) following: Arc<Following>,
    pub(crate) isr_changes: Arc<IsrChanges>,
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) log_dirs: Arc<LogDirs>,
    pub(crate) strays: Arc<Strays>,
    pub(crate) tail_budget: Arc<TailBudget>,
    pub(crate) zeros_from_bytes: Arc<AtomicU32>,
    pub(crate) memory_bytes: u64,
    pub(crate) rng: Arc<Mutex<StdRng>>,
}

impl MetadataApplier {
    /// Enables the journals once the cluster's feature level allows them. The journals of the last
    /// run must already have been replayed.
    pub(crate) fn size_journals(&self, image: &MetadataImage) {
        let writes = &self.live_config.get().disk_writes;
        let is_allowed = Level::of(image) >= Level::JOURNAL;
        let size_bytes = if is_allowed { writes.journal_bytes } else { 0 };
        for dir in self.log_dirs.iter() {
            dir.journal.set_size_bytes(size_bytes);
            let has_recent_times = Level::of(image) >= Level::RECENT_APPEND_TIMES;
            dir.recent_times.set_enabled(has_recent_times);
        }
        let interval = Duration::from_millis(writes.journal_interval_ms);
        self.flush.space_commits(interval);
    }

    /// Applies the dynamic configuration that `image` sets for this broker or as the cluster
    /// default.
    fn configure(&self, image: &MetadataImage) {
        let live = with_overrides(&self.config, image);
        self.log_dirs
            .limit_dirty(live.disk_writes.dirty_max_bytes, self.memory_bytes);
        self.log_dirs.cordon(&live.cordoned_log_dirs);
        self.live_config.set(live);
    }
}

/// A log, or the error from opening or creating it, in its log directory.
pub(crate) struct PlacedLog {
    pub(crate) log: Result<Log, LogError>,
    pub(crate) dir_assignment: DirAssignment,
}

/// Applies the changes between the published image and `image`, then publishes `image`.
pub fn apply(
    applier: &Arc<MetadataApplier>,
    listener: &Arc<dyn PartitionListener>,
    image: &Arc<MetadataImage>,
    delta: &MetadataDelta,
    now: Instant,
) {
    let own = ConfigResource::Broker(applier.node_id);
    let configured = [own, ConfigResource::BrokerDefault];
    if configured
        .iter()
        .any(|resource| delta.configs_changed.contains(resource))
    {
        applier.configure(image);
    }
    applier.size_journals(image);
    if delta.features_changed {
        for dir in applier.log_dirs.online() {
            let place = Arc::clone(dir);
            let image = Arc::clone(image);
            let me = applier.node_id;
            dir.run_on_disk_queue(move || leftovers::begin_run(&place, &image, me, 0));
        }
    }
    apply_names(applier, listener, image, delta, now);
    for id in delta.partitions_changed.keys() {
        if let Some(topic) = image.topics.by_id(*id) {
            host_topic(applier, &**listener, image, topic, now);
        }
    }
    apply_tiers(applier, image, delta, now);
    for &(topic_id, index) in &delta.records_deleted {
        let partition = applier.partitions.get_by_id((topic_id, index));
        if let Some((partition, assigned)) = partition.zip(image.topics.partition(topic_id, index))
        {
            apply_role(applier, &partition, assigned, now);
        }
    }
    applier.metadata.publish(Arc::clone(image));
    applier.following.tell();
    confirm_isrs(applier, image, delta);
    if concerns_groups(delta) {
        applier.metadata.topics_changed();
    }
    for resource in &delta.configs_changed {
        match resource {
            ConfigResource::Topic(name) => configure_topic(applier, image, name, now),
            ConfigResource::Broker(_) | ConfigResource::BrokerDefault => {
                for topic in applier.partitions.topics() {
                    configure_topic(applier, image, &topic.name, now);
                }
            }
            ConfigResource::Group(_) => {}
        }
    }
    if delta.features_changed && applier.config.has_tier() {
        for topic in applier.partitions.topics() {
            configure_topic(applier, image, &topic.name, now);
        }
    }
    applier.metadata.note_applied();
}

/// Passes the changed states of remote tiers to the local replicas.
fn apply_tiers(
    applier: &MetadataApplier,
    image: &MetadataImage,
    delta: &MetadataDelta,
    now: Instant,
) {
    for &(topic_id, index) in &delta.tiers_changed {
        let hosted = applier.partitions.topic_by_id(topic_id);
        let partition = hosted.as_ref().and_then(|topic| topic.partition(index));
        if let Some((partition, assigned)) = partition.zip(image.topics.partition(topic_id, index))
            && let Some(state) = assigned.tier.clone()
            && partition.set_tier(state).is_err()
        {
            apply_role(applier, partition, assigned, now);
        }
    }
}

/// Removes the deleted topics, and renames those that were hidden or undeleted. Each name is given
/// up before another topic takes it.
fn apply_names(
    applier: &Arc<MetadataApplier>,
    listener: &Arc<dyn PartitionListener>,
    image: &MetadataImage,
    delta: &MetadataDelta,
    now: Instant,
) {
    let before = applier.metadata.image();
    let mut changes = Vec::new();
    for (id, name) in &delta.topics_deleted {
        delete_topic(applier, &**listener, *id);
        // Offsets may be stored under either name of a hidden topic.
        let former = before.topics.by_id(*id).map(|topic| &topic.name);
        let visible = before.topics.deletion(*id).map(|deletion| &deletion.name);
        let names = BTreeSet::from_iter([Some(name), former, visible].into_iter().flatten());
        changes.extend(names.into_iter().map(|name| NameChange {
            id: *id,
            from: Arc::clone(name),
            to: None,
        }));
    }
    let changed = delta.partitions_changed.keys();
    let changed = changed.filter_map(|id| before.topics.by_id(*id).zip(image.topics.by_id(*id)));
    let (hidden, undeleted): (Vec<_>, Vec<_>) = changed
        .filter(|(former, topic)| former.name != topic.name)
        .partition(|(_, topic)| image.topics.deletion(topic.id).is_some());
    for renamed in [hidden, undeleted] {
        let topics: Vec<_> = renamed.iter().map(|(_, topic)| *topic).collect();
        rename::topics(applier, image, &topics);
        changes.extend(renamed.iter().map(|(former, topic)| NameChange {
            id: topic.id,
            from: Arc::clone(&former.name),
            to: Some(Arc::clone(&topic.name)),
        }));
    }
    if changes.is_empty() {
        return;
    }
    applier
        .deleted_topics
        .add(changes.iter().map(|change| &change.from));
    // The group coordinators delete or move the committed offsets, each on its own disk.
    for dir in applier.log_dirs.iter() {
        let listener = Arc::clone(listener);
        let place = Arc::clone(dir);
        let changes = changes.clone();
        dir.run_on_disk_queue(move || listener.names_changed(&place, &changes, now));
    }
}

/// Whether the delta may require consumer groups to rebalance.
fn concerns_groups(delta: &MetadataDelta) -> bool {
    !(delta.topics_deleted.is_empty()
        && delta.partitions_changed.is_empty()
        && delta.brokers_changed.is_empty())
}

/// Converts a partition's metadata into this broker's view of the assignment.
pub fn assignment(me: BrokerId, partition: &PartitionImage) -> Assignment {
    let replicas: Arc<[BrokerId]> = Arc::from(partition.replicas.as_slice());
    let isr = if partition.isr == partition.replicas {
        Arc::clone(&replicas)
    } else {
        Arc::from(partition.isr.as_slice())
    };
    Assignment {
        me,
        leader: partition.leader,
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        replicas,
        uncounted: partition.replicas.len() - partition.min_isr_cap(),
        isr,
        elr: partition.elr.clone(),
        trust: Trust::Proven,
        tier: partition.tier.clone(),
        deleted_records: partition.deleted_records.map(Box::new),
        truncation: partition.truncation.clone(),
    }
}

/// Opens the topic's newly assigned replicas on this broker, and updates the leader or follower
/// role of all of them.
fn host_topic(
    applier: &Arc<MetadataApplier>,
    listener: &dyn PartitionListener,
    image: &MetadataImage,
    topic: &TopicImage,
    now: Instant,
) {
    let known = applier.partitions.topic_by_id(topic.id);
    let mut partitions: Vec<Option<Arc<Partition>>> = vec![None; topic.partitions.len()];
    let mut missing = Vec::new();
    let mut reassigned = Vec::new();
    for (index, assigned) in (0i32..).zip(&topic.partitions) {
        let here = known.as_ref().and_then(|topic| topic.partition(index));
        if !assigned.replicas.contains(&applier.node_id) {
            reassigned.extend(here.cloned());
            continue;
        }
        match here {
            Some(partition) => {
                apply_role(applier, partition, assigned, now);
                partitions[index as usize] = Some(Arc::clone(partition));
            }
            None => missing.push(index),
        }
    }
    let is_new = !(missing.is_empty() && reassigned.is_empty());
    let are_many = missing.len() >= MANY_LOGS;
    let config = Arc::new(topic_config(&applier.config, image, &topic.name));
    for (index, placed) in create::logs(applier, topic, missing, &config) {
        let assigned = &topic.partitions[index as usize];
        let role = assignment(applier.node_id, assigned);
        let new = partition(applier, topic, index, placed, role, Offset::ZERO, &config);
        partitions[index as usize] = Some(new);
    }
    let hosted = Arc::new(HostedTopic::new(topic, partitions));
    if is_new {
        applier.partitions.insert(Arc::clone(&hosted));
    }
    for partition in reassigned {
        remove_replica(applier, listener, image, topic, &partition, now);
    }
    listener.hosted(&hosted);
    if are_many {
        // The temporary lists of the creation were about as large as the partitions are.
        release_free_memory();
    }
}

/// Stops a replica that was reassigned to other brokers and deletes its log. A log that may have
/// the only copy of some records becomes a stray instead, as it would at a start.
fn remove_replica(
    applier: &Arc<MetadataApplier>,
    listener: &dyn PartitionListener,
    image: &MetadataImage,
    topic: &TopicImage,
    partition: &Arc<Partition>,
    now: Instant,
) {
    tracing::info!(
        ?partition,
        "the partition was reassigned to other brokers; removing the local replica"
    );
    // A replica that was in sync after the election has been compared with the elected leader.
    let before = applier.metadata.image();
    let before = before.topics.partition(topic.id, partition.index);
    let in_sync_at = before
        .filter(|p| p.isr.contains(&applier.node_id))
        .map(|p| p.leader_epoch);
    let election = image.topics.last_unsafe_election(topic.id, partition.index);
    let is_unchecked = election.is_some_and(|election| in_sync_at < Some(election.leader_epoch));
    let assigned = &topic.partitions[partition.index as usize];
    apply_role(applier, partition, assigned, now);
    applier.following.set(partition, None);
    // Notify the partition listener that another broker leads the partition.
    listener.hosted(&HostedTopic::with_only(topic, partition));
    partition.retire();
    let place = partition.log_dir();
    let dir = Arc::clone(&place);
    let applier = Arc::clone(applier);
    let partition = Arc::clone(partition);
    place.run_on_disk_queue(move || {
        let folder = layout::partition_dir(&partition.name());
        let is_kept = dir.is_online()
            && dir.disk.exists(&folder).unwrap_or(true)
            && (is_unchecked || strays::has_quarantine(&*dir.disk, &folder));
        if !is_kept {
            return remove_logs(&applier, &dir, &[partition], Reason::Replication);
        }
        if let Err(error) = partition.close() {
            tracing::error!(?partition, %error, "could not close the log of a removed replica");
        }
        set_aside(&applier, &partition.log_dir(), &folder);
    });
}

/// Makes the replica leader or follower. If its disk is stalled, the change is queued; the
/// partition ignores it if it has received a newer assignment by then.
fn apply_role(
    applier: &MetadataApplier,
    partition: &Arc<Partition>,
    assigned: &PartitionImage,
    now: Instant,
) {
    let role = assignment(applier.node_id, assigned);
    if let Some(truncation) = assigned.truncation()
        && partition.awaits_truncation(truncation)
    {
        let truncate = || partition.assign(role.clone(), now);
        let name = partition.name();
        checkpoints::lower(&partition.log_dir(), &name, truncation.offset, truncate);
    } else if partition.assign_with_timeout(role.clone(), now).is_err() {
        let later = Arc::clone(partition);
        let role = role.clone();
        let work = move || later.assign(role, now);
        partition.log_dir().disk_queue.push(work);
    }
    finish_release(applier, partition, &role);
    follow(applier, partition, &role);
}

/// Has this broker propose the ISRs of the changed partitions that it leads and that have an ELR.
/// Their high watermarks wait until such a proposal has cleared the ELR.
fn confirm_isrs(applier: &MetadataApplier, image: &MetadataImage, delta: &MetadataDelta) {
    for (id, indexes) in &delta.partitions_changed {
        for index in indexes {
            let assigned = image.topics.partition(*id, *index);
            if assigned.is_some_and(|p| p.leader == applier.node_id && !p.elr.is_empty())
                && let Some(partition) = applier.partitions.get_by_id((*id, *index))
            {
                applier.isr_changes.want(&partition);
            }
        }
    }
}

/// Aborts the source's open transactions in a partition that was a mirror. If the write fails now,
/// log maintenance retries it.
fn finish_release(applier: &MetadataApplier, partition: &Arc<Partition>, role: &Assignment) {
    if role.leader_epoch > LeaderEpoch::FIRST_OF_MIRROR {
        let times = applier.clock.times();
        let aborts = partition.abort_foreign_transactions(times);
        applier.flush.arrange_replicated(partition, aborts);
    }
}

/// Updates the leader from which the replica fetchers fetch this partition.
fn follow(applier: &MetadataApplier, partition: &Arc<Partition>, role: &Assignment) {
    let follows = role.leader != role.me && role.leader != BrokerId::NONE;
    if role.replicas.len() > 1 {
        applier
            .following
            .set(partition, follows.then_some(role.leader));
    }
}

/// Creates a log that starts at offset 0, regardless of what an earlier partition of the same name
/// left in the checkpoint files.
///
/// With several log directories, the partition's folder is created immediately: if a directory is
/// missing at the next startup, its partitions must not be mistaken for new ones. A replicated log
/// also gets its folder immediately, so that a startup can treat a missing folder as data loss.
pub fn new_log(
    applier: &MetadataApplier,
    place: &LogDir,
    name: &TopicPartition,
    topic_id: TopicId,
    is_replicated: bool,
    config: LogConfig,
) -> Result<Log, LogError> {
    log_starts::put(place, name, Offset::ZERO).map_err(|error| LogError::Io {
        path: checkpoint::LOG_START_OFFSETS.to_owned(),
        source: std::io::Error::other(error),
    })?;
    let dir = layout::partition_dir(name);
    let _naming = place.lock_folder_names();
    if let Err(source) = place.check_folder_name(&dir) {
        return Err(LogError::Io { path: dir, source });
    }
    let mut log = Log::create(Arc::clone(&place.disk), &dir, topic_id, config)?;
    if is_replicated || applier.log_dirs.are_several() || place.ignores_case() {
        // On a disk that ignores case, only the folder reserves the name.
        let may_wait = !place.ignores_case() && !place.disk.exists(&dir).unwrap_or(true);
        match log.create_now() {
            // The first append creates the folder instead, so that the replica needs no restart
            // when space returns.
            Err(LogError::Io { source, .. })
                if may_wait && matches!(source.kind(), StorageFull | QuotaExceeded) =>
            {
                // The new folder has at most an empty metadata file.
                let _ = place.disk.remove_dir_all(&dir);
            }
            created => created?,
        }
    }
    Ok(log)
}

/// Builds a partition on the given log, or an offline partition if the log could not be opened.
/// `committed` is the checkpointed high watermark.
pub(crate) fn partition(
    applier: &MetadataApplier,
    topic: &TopicImage,
    index: i32,
    placed: PlacedLog,
    role: Assignment,
    committed: Offset,
    config: &Arc<TopicConfig>,
) -> Arc<Partition> {
    if let Err(error) = &placed.log {
        tracing::error!(
            topic = &*topic.name, partition = index, log_dir = %placed.dir_assignment.path, %error,
            "a partition is offline because its log cannot be opened"
        );
    }
    let partition = Arc::new(Partition::new(NewPartition {
        topic: Arc::clone(&topic.name),
        topic_id: topic.id,
        index,
        log: placed.log.ok(),
        dir_assignment: placed.dir_assignment,
        assignment: role.clone(),
        committed,
        config: Arc::clone(config),
        policy: flush_policy(config, &applier.live_config.get()),
        has_predecessor: applier.deleted_topics.contains(&topic.name),
        context: Arc::clone(&applier.partition_context),
    }));
    partition.list_for_isr_check();
    partition.begin_chores();
    finish_release(applier, &partition, &role);
    follow(applier, &partition, &role);
    partition
}

/// Removes the topic's local replicas.
fn delete_topic(applier: &Arc<MetadataApplier>, listener: &dyn PartitionListener, id: TopicId) {
    let Some(topic) = applier.partitions.remove(id) else {
        return;
    };
    listener.unhosted(&topic.name);
    let partitions: Vec<_> = topic.partitions.iter().flatten().cloned().collect();
    for partition in &partitions {
        applier.following.set(partition, None);
        partition.retire();
    }
    // Read each partition's directory only once, so that a partition that moves meanwhile is still
    // matched with one directory.
    let places: Vec<_> = partitions.iter().map(|one| one.log_dir()).collect();
    for dir in applier.log_dirs.iter() {
        let here = partitions.iter().zip(&places);
        let here = here.filter(|(_, place)| Arc::ptr_eq(place, dir));
        let here: Vec<_> = here.map(|(partition, _)| Arc::clone(partition)).collect();
        if !here.is_empty() {
            let applier = Arc::clone(applier);
            let place = Arc::clone(dir);
            dir.run_on_disk_queue(move || {
                remove_logs(&applier, &place, &here, Reason::DeleteTopic)
            });
        }
    }
}

/// Closes and removes the logs. `dir` is the directory in which they were last seen.
fn remove_logs(
    applier: &MetadataApplier,
    dir: &Arc<LogDir>,
    partitions: &[Arc<Partition>],
    reason: Reason,
) {
    let mut names = Vec::new();
    for partition in partitions {
        partition.forget(reason);
        if partition.is_in(dir) {
            names.push(partition.name());
        } else {
            remove_log(applier, &partition.log_dir(), &partition.name());
        }
        dir.disk_queue.step();
    }
    remove_folders(applier, dir, &names);
}

pub fn remove_log(applier: &MetadataApplier, place: &LogDir, name: &TopicPartition) {
    remove_folders(applier, place, std::slice::from_ref(name));
}

/// Renames the logs' folders, syncs once, and queues their deletion. In a failed directory a log
/// remains, and the next startup finds that it belongs to no topic.
fn remove_folders(applier: &MetadataApplier, place: &LogDir, names: &[TopicPartition]) {
    let disk = &place.disk;
    if !place.is_online() {
        return;
    }
    checkpoints::forget(place, names);
    let folders = Vec::from_iter(names.iter().map(layout::partition_dir));
    let mut renamed = Vec::new();
    let result = place.journal.release_folders(&folders).and_then(|()| {
        let _naming = place.lock_folder_names();
        let folder_names = place.folder_names()?;
        for (name, folder) in names.iter().zip(&folders) {
            place.disk_queue.step();
            if folder_names.check(folder).is_err() || !disk.exists(folder).unwrap_or(true) {
                continue;
            }
            let path = layout::deleted_dir(name, Uuid::from_u128(applier.rng.lock().random()));
            match disk.rename(folder, &path) {
                Ok(()) => renamed.push(path),
                Err(error) => tracing::error!(folder, %error, "could not rename a deleted log"),
            }
        }
        if renamed.is_empty() {
            Ok(())
        } else {
            disk.sync_dir("")
        }
    });
    match result {
        Ok(()) => renamed
            .into_iter()
            .for_each(|path| applier.flush.remove_dir(disk, path)),
        Err(error) => tracing::error!(log_dir = %place.path, %error, "could not remove logs"),
    }
}

/// Renames a folder durably, so that no journal replay recreates it.
fn rename_folder(place: &LogDir, from: &str, to: &str) -> std::io::Result<()> {
    place.journal.release(from, ALL_SEGMENTS)?;
    place.disk.rename(from, to)?;
    place.disk.sync_dir("")
}

/// Renames a folder that belongs to no known partition to a stray name, which is never opened.
pub fn set_aside(applier: &MetadataApplier, place: &LogDir, dir: &str) {
    if let Err(error) = place.check_folder_name(dir) {
        return tracing::debug!(dir, %error, "left a folder that may belong to another topic");
    }
    let unique = Uuid::from_u128(applier.rng.lock().random());
    let path = layout::stray_dir(dir, unique);
    match rename_folder(place, dir, &path) {
        Ok(()) => tracing::warn!(
            log_dir = %place.path,
            dir,
            path,
            "renamed a stray log, which belongs to no replica of this broker"
        ),
        Err(error) => tracing::error!(dir, %error, "could not rename the folder of a stray log"),
    }
    applier.strays.found(place, &path);
}

fn configure_topic(
    applier: &Arc<MetadataApplier>,
    image: &MetadataImage,
    name: &Arc<str>,
    now: Instant,
) {
    let Some(topic) = applier.partitions.topic(name) else {
        return;
    };
    for partition in topic.partitions.iter().flatten() {
        let configured = configured(applier, image, name);
        if let Ok(due) = partition.set_config_with_timeout(configured, now) {
            applier.flush.arrange(partition, due);
            continue;
        }
        // The disk is stalled. Apply the configuration that is current when it recovers.
        let applier = Arc::clone(applier);
        let later = Arc::clone(partition);
        partition.log_dir().disk_queue.push(move || {
            let configured = self::configured(&applier, &applier.metadata.image(), &later.topic);
            let due = later.set_config(configured, applier.clock.now());
            applier.flush.arrange(&later, due);
        });
    }
}

fn configured(applier: &MetadataApplier, image: &MetadataImage, name: &Arc<str>) -> Configured {
    let topic = topic_config(&applier.config, image, name);
    Configured {
        policy: flush_policy(&topic, &applier.live_config.get()),
        log: log_config(applier, &topic),
        topic: Arc::new(topic),
    }
}

/// Whether this topic stores coordinator state.
pub(crate) fn is_coordinator_topic(topic: &str) -> bool {
    [OFFSETS_TOPIC, TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC].contains(&topic)
}

/// Whether this is the topic of the schema registry, or a deleted one that is kept for undelete.
fn holds_schemas(image: &MetadataImage, topic: &str) -> bool {
    let deleted = image.topics.hidden_with_name(SCHEMAS_TOPIC);
    let mut deleted = deleted.filter_map(|id| image.topics.by_id(id));
    topic == SCHEMAS_TOPIC || (topic.starts_with("__") && deleted.any(|it| *it.name == *topic))
}

/// Returns a topic's effective configuration, with all layers applied. Coordinator logs always use
/// the durability class `commit`, because a consumer relies on an acknowledged offset commit.
pub fn topic_config(broker: &Config, image: &MetadataImage, topic: &Arc<str>) -> TopicConfig {
    let mut config = TopicConfig::effective(
        image.configs.of(&ConfigResource::Topic(Arc::clone(topic))),
        image
            .configs
            .of(&ConfigResource::Broker(BrokerId(broker.node_id))),
        image.configs.of(&ConfigResource::BrokerDefault),
        broker,
    );
    if is_coordinator_topic(topic) {
        config.durability = Durability::Commit;
    }
    // If schemas expired, the registry would issue their ids again.
    if holds_schemas(image, topic) {
        config.cleanup_policy.delete = false;
    }
    // Earlier releases stored `remote.storage.enable` without an effect, on any topic.
    config.tiering.is_enabled = config.tiering.is_requested
        && broker.has_tier()
        && Level::of(image) >= Level::TIERS
        && !config.cleanup_policy.compact
        && !is_coordinator_topic(topic);
    config
}

/// Returns the segment roll interval. For a compacted topic it is capped by the maximum compaction
/// lag.
fn max_segment_ms(topic: &TopicConfig) -> i64 {
    if topic.cleanup_policy.compact && topic.max_compaction_lag_ms > 0 {
        topic.segment_ms.min(topic.max_compaction_lag_ms)
    } else {
        topic.segment_ms
    }
}

/// Returns the codec that a topic's batches are recompressed with, or `None` to keep the
/// producer's.
fn recompression(topic: &TopicConfig) -> Option<Codec> {
    let (compression, level) = match topic.compression {
        Compression::Producer => return None,
        Compression::Uncompressed => (BatchCompression::None, 0),
        Compression::Gzip => (BatchCompression::Gzip, topic.compression_gzip_level),
        Compression::Snappy => (BatchCompression::Snappy, 0),
        Compression::Lz4 => (BatchCompression::Lz4, topic.compression_lz4_level),
        Compression::Zstd => (BatchCompression::Zstd, topic.compression_zstd_level),
    };
    Some(Codec { compression, level })
}

fn flush_timing(topic: &TopicConfig) -> FlushTiming {
    match (topic.durability, topic.flush_messages.or(topic.flush_ms)) {
        (Durability::Commit, _) => FlushTiming::Immediate,
        (Durability::Memory, None) => FlushTiming::Never,
        (Durability::Interval | Durability::Memory, _) => FlushTiming::Delayed,
    }
}

/// Extracts the log's settings from the topic and broker configuration.
pub fn log_config(applier: &MetadataApplier, topic: &TopicConfig) -> LogConfig {
    let live = applier.live_config.get();
    LogConfig {
        segment_size_bytes: topic.internal_segment_bytes.unwrap_or(topic.segment_bytes),
        segment_ms: max_segment_ms(topic),
        segment_index_bytes: topic.segment_index_bytes,
        index_interval_bytes: topic.index_interval_bytes,
        max_message_bytes: topic.max_message_bytes,
        max_decompressed_record_bytes: topic.max_decompressed_message_bytes,
        timestamp_type: match topic.message_timestamp_type {
            TimestampType::CreateTime => BatchTimestampType::CreateTime,
            TimestampType::LogAppendTime => BatchTimestampType::LogAppendTime,
        },
        timestamp_before_max_ms: topic.message_timestamp_before_max_ms,
        timestamp_after_max_ms: topic.message_timestamp_after_max_ms,
        preallocate: topic.preallocate,
        producer_id_expiration_ms: live.producer_id_expiration_ms,
        compacted: topic.cleanup_policy.compact,
        keeps_history: true,
        validation: match topic.validation {
            config::Validation::Header => Validation::Header,
            config::Validation::Strict => Validation::Strict,
        },
        recompression: recompression(topic),
        record_limits: live.record_limits,
        tail_budget: Arc::clone(&applier.tail_budget),
        flush_timing: flush_timing(topic),
        zeros_from_bytes: applier.zeros_from_bytes.load(Ordering::Relaxed),
        ..LogConfig::default()
    }
}
