//! Applies a metadata delta to this broker's partitions: opens newly assigned replicas, closes and
//! removes deleted ones, and passes changed configurations and leader epochs to the logs. The
//! controller driver calls it for one delta at a time.
//!
//! Deleted logs are renamed immediately and removed later on an I/O thread, because a topic may be
//! recreated under the same name right away. All disk access runs on the log directory's disk task
//! queue, so a stalled disk does not block metadata updates.

mod create;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use ottla_config::{self as config, Compression, Durability, TimestampType, TopicConfig};
use ottla_controller::MetadataDelta;
use ottla_controller::image::{MetadataImage, PartitionImage, TopicImage};
use ottla_controller::record::ConfigResource;
use ottla_coordinator::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use ottla_protocol::batch::{Compression as BatchCompression, TimestampType as BatchTimestampType};
use ottla_protocol::record::Codec;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId, TopicPartition};
use ottla_storage::journal::ALL_SEGMENTS;
use ottla_storage::log::{Log, LogConfig, LogError, Validation};
use ottla_storage::{checkpoint, layout};
use rand::Rng;
use uuid::Uuid;

use crate::flusher::Job;
use crate::listener::PartitionListener;
use crate::log_dirs::{DirAssignment, LogDir};
use crate::log_starts;
use crate::manager::ReplicaManager;
use crate::partition::map::HostedTopic;
use crate::partition::{Assignment, Configured, Partition, flush_policy};
use crate::trust::Trust;

/// Applies the changes between the published image and `image`, then publishes `image`.
pub fn apply(
    replicas: &Arc<ReplicaManager>,
    listener: &Arc<dyn PartitionListener>,
    image: &Arc<MetadataImage>,
    delta: &MetadataDelta,
    now: Instant,
) {
    let own = ConfigResource::Broker(replicas.node_id);
    let configured = [own, ConfigResource::BrokerDefault];
    if configured
        .iter()
        .any(|resource| delta.configs_changed.contains(resource))
    {
        replicas.configure(image);
    }
    replicas.size_journals(image);
    replicas.deleted_topics.add(delta.topics_deleted.values());
    let deleted: Vec<_> = delta
        .topics_deleted
        .keys()
        .filter_map(|id| delete_topic(replicas, &**listener, *id))
        .collect();
    if !deleted.is_empty() {
        forget_offsets(replicas, listener, &deleted, now);
    }
    for id in delta.partitions_changed.keys() {
        if let Some(topic) = image.topics.by_id(*id) {
            host_topic(replicas, &**listener, image, topic, now);
        }
    }
    replicas.metadata.publish(Arc::clone(image));
    replicas.following.tell();
    if concerns_groups(delta) {
        replicas.metadata.topics_changed();
    }
    for resource in &delta.configs_changed {
        match resource {
            ConfigResource::Topic(name) => configure_topic(replicas, image, name, now),
            ConfigResource::Broker(_) | ConfigResource::BrokerDefault => {
                for topic in replicas.partitions.topics() {
                    configure_topic(replicas, image, &topic.name, now);
                }
            }
            ConfigResource::Group(_) => {}
        }
    }
    replicas.metadata.note_applied();
}

/// Whether the delta may require consumer groups to rebalance.
fn concerns_groups(delta: &MetadataDelta) -> bool {
    !(delta.topics_deleted.is_empty()
        && delta.partitions_changed.is_empty()
        && delta.brokers_changed.is_empty())
}

/// Converts a partition's metadata into this broker's view of the assignment.
pub fn assignment(replicas: &ReplicaManager, partition: &PartitionImage) -> Assignment {
    Assignment {
        me: replicas.node_id,
        leader: partition.leader,
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        replicas: partition.replicas.clone(),
        isr: partition.isr.clone(),
        elr: partition.elr.clone(),
        trust: Trust::Proven,
    }
}

/// Opens the topic's newly assigned replicas on this broker, and updates the leader or follower
/// role of all of them.
fn host_topic(
    replicas: &Arc<ReplicaManager>,
    listener: &dyn PartitionListener,
    image: &MetadataImage,
    topic: &TopicImage,
    now: Instant,
) {
    let known = replicas.partitions.topic_by_id(topic.id);
    let mut partitions: Vec<Option<Arc<Partition>>> = vec![None; topic.partitions.len()];
    let (mut missing, mut given_away) = (Vec::new(), Vec::new());
    for (index, assigned) in (0i32..).zip(&topic.partitions) {
        let here = known.as_ref().and_then(|topic| topic.partition(index));
        if !assigned.replicas.contains(&replicas.node_id) {
            given_away.extend(here.map(|partition| (Arc::clone(partition), assigned)));
            continue;
        }
        match here {
            Some(partition) => {
                take_role(replicas, partition, assigned, now);
                partitions[index as usize] = Some(Arc::clone(partition));
            }
            None => missing.push(index),
        }
    }
    let is_new = !(missing.is_empty() && given_away.is_empty());
    let config = Arc::new(topic_config(replicas, image, &topic.name));
    for (index, placed) in create::logs(replicas, topic, missing, &config) {
        let assigned = &topic.partitions[index as usize];
        let name = (Arc::clone(&topic.name), topic.id, index);
        let role = (assignment(replicas, assigned), Offset::ZERO);
        partitions[index as usize] = Some(partition(replicas, name, placed, role, &config));
    }
    let (name, id) = (Arc::clone(&topic.name), topic.id);
    let hosted = Arc::new(HostedTopic {
        name,
        id,
        partitions,
    });
    if is_new {
        replicas.partitions.insert(Arc::clone(&hosted));
    }
    for (partition, assigned) in given_away {
        let count = topic.partitions.len();
        give_away(replicas, listener, &partition, (assigned, count), now);
    }
    listener.hosted(&hosted);
}

/// Stops a replica that was reassigned to other brokers and deletes its log.
fn give_away(
    replicas: &Arc<ReplicaManager>,
    listener: &dyn PartitionListener,
    partition: &Arc<Partition>,
    (assigned, count): (&PartitionImage, usize),
    now: Instant,
) {
    tracing::info!(?partition, "the partition has moved to other brokers");
    take_role(replicas, partition, assigned, now);
    replicas.following.set(partition, None);
    // Notify the partition listener that another broker leads the partition.
    let mut partitions = vec![None; count];
    partitions[partition.index as usize] = Some(Arc::clone(partition));
    listener.hosted(&HostedTopic {
        name: Arc::clone(&partition.topic),
        id: partition.topic_id,
        partitions,
    });
    partition.retire();
    let (place, replicas) = (partition.log_dir(), Arc::clone(replicas));
    let partition = Arc::clone(partition);
    place.run_on_disk_queue(move || remove_logs(&replicas, &[partition]));
}

/// Makes the replica leader or follower. If its disk is stalled, the change is queued; the
/// partition ignores it if it has received a newer assignment by then.
fn take_role(
    replicas: &ReplicaManager,
    partition: &Arc<Partition>,
    assigned: &PartitionImage,
    now: Instant,
) {
    let role = assignment(replicas, assigned);
    if partition.assign_with_timeout(role.clone(), now).is_err() {
        let later = Arc::clone(partition);
        let role = role.clone();
        let work = move || later.assign(role, now);
        partition.log_dir().disk_queue.push(work);
    }
    finish_release(replicas, partition, &role);
    follow(replicas, partition, &role);
}

/// Aborts the source's open transactions in a partition that was a mirror. If the write fails now,
/// log maintenance retries it.
fn finish_release(replicas: &ReplicaManager, partition: &Arc<Partition>, role: &Assignment) {
    if role.leader_epoch > LeaderEpoch::FIRST_OF_MIRROR {
        let times = (replicas.clock.now(), replicas.clock.wall_ms());
        let aborts = partition.abort_foreign_transactions(times);
        replicas.flush.arrange_replicated(partition, aborts);
    }
}

/// Updates the leader from which the replica fetchers fetch this partition.
fn follow(replicas: &ReplicaManager, partition: &Arc<Partition>, role: &Assignment) {
    let follows = role.leader != role.me && role.leader != BrokerId::NONE;
    if role.replicas.len() > 1 {
        replicas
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
    replicas: &ReplicaManager,
    place: &LogDir,
    name: &TopicPartition,
    (topic_id, is_replicated): (TopicId, bool),
    config: LogConfig,
) -> Result<Log, LogError> {
    let io = |source| LogError::Io {
        path: checkpoint::LOG_START_OFFSETS.to_owned(),
        source,
    };
    log_starts::begin(place, name).map_err(|e| io(std::io::Error::other(e)))?;
    let dir = layout::partition_dir(name);
    let mut log = Log::create(Arc::clone(&place.disk), &dir, topic_id, config)?;
    if is_replicated || replicas.log_dirs.are_several() {
        log.create_now()?;
    }
    Ok(log)
}

/// Builds a partition on the given log, or an offline partition if the log could not be opened.
pub fn partition(
    replicas: &ReplicaManager,
    name: (Arc<str>, TopicId, i32),
    (log, seat): (Result<Log, LogError>, DirAssignment),
    (role, committed): (Assignment, Offset),
    config: &Arc<TopicConfig>,
) -> Arc<Partition> {
    let policy = flush_policy(config, &replicas.live_config());
    let config = Arc::clone(config);
    let known = role.clone();
    let partition = Arc::new(match log {
        Ok(log) => Partition::open(name, (log, seat), (role, committed), config, policy),
        Err(error) => {
            tracing::error!(
                topic = &*name.0, partition = name.2, log_dir = %seat.path, %error,
                "a partition is offline because its log cannot be opened"
            );
            Partition::offline(name, seat, role, config, policy)
        }
    });
    partition.lead_under(Arc::clone(&replicas.lease));
    if replicas.deleted_topics.contains(&partition.topic) {
        partition.expect_earlier_producers();
    }
    partition.date_by(Arc::clone(&replicas.clock));
    partition.order_keys_by(Arc::clone(&replicas.key_order));
    finish_release(replicas, &partition, &known);
    follow(replicas, &partition, &known);
    partition
}

/// Removes the topic's local replicas. Returns its name and id if it was hosted here.
fn delete_topic(
    replicas: &Arc<ReplicaManager>,
    listener: &dyn PartitionListener,
    id: TopicId,
) -> Option<(String, TopicId)> {
    let topic = replicas.partitions.remove(id)?;
    listener.unhosted(&topic.name);
    let partitions: Vec<_> = topic.partitions.iter().flatten().cloned().collect();
    for partition in &partitions {
        replicas.following.set(partition, None);
        partition.retire();
    }
    // Read each partition's directory only once, so that a partition that moves meanwhile is still
    // matched with one directory.
    let places: Vec<_> = partitions.iter().map(|one| one.log_dir()).collect();
    for dir in replicas.log_dirs.iter() {
        let here = partitions.iter().zip(&places);
        let here = here.filter(|(_, place)| Arc::ptr_eq(place, dir));
        let here: Vec<_> = here.map(|(partition, _)| Arc::clone(partition)).collect();
        if !here.is_empty() {
            let replicas = Arc::clone(replicas);
            dir.run_on_disk_queue(move || remove_logs(&replicas, &here));
        }
    }
    Some((topic.name.to_string(), id))
}

/// Has the group coordinators delete the committed offsets of these topics, each on its own disk.
fn forget_offsets(
    replicas: &Arc<ReplicaManager>,
    listener: &Arc<dyn PartitionListener>,
    topics: &[(String, TopicId)],
    now: Instant,
) {
    for dir in replicas.log_dirs.iter() {
        let listener = Arc::clone(listener);
        let place = Arc::clone(dir);
        let topics = topics.to_vec();
        dir.run_on_disk_queue(move || listener.topics_deleted(&place, &topics, now));
    }
}

fn remove_logs(replicas: &ReplicaManager, partitions: &[Arc<Partition>]) {
    for partition in partitions {
        partition.forget();
        let name = TopicPartition::new(Arc::clone(&partition.topic), partition.index);
        let place = partition.log_dir();
        remove_log(replicas, &place, &name);
        place.disk_queue.step();
    }
}

/// Renames the log's folder and queues its deletion. In a failed directory the log remains, and the
/// next startup finds that it belongs to no topic.
pub fn remove_log(replicas: &ReplicaManager, place: &LogDir, name: &TopicPartition) {
    let disk = &place.disk;
    let dir = layout::partition_dir(name);
    if !place.is_online() || !disk.exists(&dir).unwrap_or(true) {
        return;
    }
    let unique = Uuid::from_u128(replicas.rng.lock().random());
    let path = layout::deleted_dir(name, unique);
    match rename_folder(place, &dir, &path) {
        Ok(()) => replicas.flush.push(Job::RemoveDir {
            disk: Arc::clone(disk),
            path,
        }),
        Err(error) => tracing::error!(dir, %error, "could not rename the folder of a deleted log"),
    }
}

/// Renames a folder durably, so that no journal replay recreates it.
fn rename_folder(place: &LogDir, from: &str, to: &str) -> std::io::Result<()> {
    place.journal.release(from, ALL_SEGMENTS)?;
    place.disk.rename(from, to)?;
    place.disk.sync_dir("")
}

/// Renames a folder that belongs to no known partition to a stray name, which is never opened.
pub fn set_aside(replicas: &ReplicaManager, place: &LogDir, dir: &str) {
    let unique = Uuid::from_u128(replicas.rng.lock().random());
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
    replicas.strays.found(place, &path);
}

fn configure_topic(
    replicas: &Arc<ReplicaManager>,
    image: &MetadataImage,
    name: &Arc<str>,
    now: Instant,
) {
    let Some(topic) = replicas.partitions.topic(name) else {
        return;
    };
    for partition in topic.partitions.iter().flatten() {
        let configured = configured(replicas, image, name);
        if let Ok(due) = partition.set_config_with_timeout(configured, now) {
            replicas.flush.arrange(partition, due);
            continue;
        }
        // The disk is stalled. Apply the configuration that is current when it recovers.
        let (replicas, later) = (Arc::clone(replicas), Arc::clone(partition));
        partition.log_dir().disk_queue.push(move || {
            let configured = self::configured(&replicas, &replicas.metadata.image(), &later.topic);
            let due = later.set_config(configured, replicas.clock.now());
            replicas.flush.arrange(&later, due);
        });
    }
}

fn configured(replicas: &ReplicaManager, image: &MetadataImage, name: &Arc<str>) -> Configured {
    let topic = topic_config(replicas, image, name);
    Configured {
        policy: flush_policy(&topic, &replicas.live_config()),
        log: log_config(replicas, &topic),
        topic: Arc::new(topic),
    }
}

/// Whether this topic stores coordinator state.
pub(crate) fn keeps_coordinators(topic: &str) -> bool {
    [OFFSETS_TOPIC, TRANSACTIONS_TOPIC].contains(&topic)
}

/// Returns a topic's effective configuration, with all layers applied. Coordinator logs always use
/// the durability class `commit`, because a consumer relies on an acknowledged offset commit.
pub fn topic_config(
    replicas: &ReplicaManager,
    image: &MetadataImage,
    topic: &Arc<str>,
) -> TopicConfig {
    let mut config = TopicConfig::effective(
        image.configs.of(&ConfigResource::Topic(Arc::clone(topic))),
        image.configs.of(&ConfigResource::Broker(replicas.node_id)),
        image.configs.of(&ConfigResource::BrokerDefault),
        &replicas.config,
    );
    if keeps_coordinators(topic) {
        config.durability = Durability::Commit;
    }
    config
}

/// Returns the segment roll interval. For a compacted topic it is capped by the maximum compaction
/// lag.
fn max_segment_ms(topic: &TopicConfig) -> i64 {
    match topic.cleanup_policy.compact && topic.max_compaction_lag_ms > 0 {
        true => topic.segment_ms.min(topic.max_compaction_lag_ms),
        false => topic.segment_ms,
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

/// Extracts the log's settings from the topic and broker configuration.
pub fn log_config(replicas: &ReplicaManager, topic: &TopicConfig) -> LogConfig {
    let live = replicas.live_config();
    LogConfig {
        segment_size_bytes: topic.segment_bytes,
        segment_ms: max_segment_ms(topic),
        segment_index_bytes: topic.segment_index_bytes,
        index_interval_bytes: topic.index_interval_bytes,
        max_message_bytes: topic.max_message_bytes,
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
        tail_budget: Arc::clone(&replicas.tail_budget),
        zeros_from_bytes: replicas.zeros_from_bytes.load(Ordering::Relaxed),
        ..LogConfig::default()
    }
}
