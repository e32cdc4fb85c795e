//! Brings the partitions of this broker in line with the metadata: what was assigned is opened,
//! what was deleted is closed and taken out of the way, changed configurations and leader epochs
//! reach the logs. Called by whoever drives the controller, one change after another.
//!
//! Deleted logs are renamed at once and removed later, on an I/O thread: a topic may be created
//! again under the same name the moment after. What touches a disk is an errand of its directory,
//! so that one that hangs does not hold the metadata.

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
use crate::log_dirs::{LogDir, Seat};
use crate::log_starts;
use crate::manager::ReplicaManager;
use crate::partition::map::HostedTopic;
use crate::partition::{Assignment, Configured, Partition, flush_policy};
use crate::trust::Trust;

/// Carries out what changed between the published image and `image`, then publishes it.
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

/// Whether consumer groups may have to assign anew.
fn concerns_groups(delta: &MetadataDelta) -> bool {
    !(delta.topics_deleted.is_empty()
        && delta.partitions_changed.is_empty()
        && delta.brokers_changed.is_empty())
}

/// A partition of the metadata as this broker sees it.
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

/// Opens what is assigned to this broker and not open yet, and gives all of it the roles of now.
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

/// Other brokers have the partition now: its log goes.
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
    // Whoever lives on it hears that it is led elsewhere.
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
    place.errand(move || remove_logs(&replicas, &[partition]));
}

/// Later, while its disk hangs: what is older than what the partition knows then is passed over.
fn take_role(
    replicas: &ReplicaManager,
    partition: &Arc<Partition>,
    assigned: &PartitionImage,
    now: Instant,
) {
    let role = assignment(replicas, assigned);
    if partition.assign_soon(role.clone(), now).is_err() {
        let later = Arc::clone(partition);
        let role = role.clone();
        let work = move || later.assign(role, now);
        partition.log_dir().errands.push(work);
    }
    finish_release(replicas, partition, &role);
    follow(replicas, partition, &role);
}

/// Of a partition that was a mirror. The housekeeper repeats what a disk does not take now.
fn finish_release(replicas: &ReplicaManager, partition: &Arc<Partition>, role: &Assignment) {
    if role.leader_epoch > LeaderEpoch::FIRST_OF_MIRROR {
        let times = (replicas.clock.now(), replicas.clock.wall_ms());
        let aborts = partition.abort_foreign_transactions(times);
        replicas.flush.arrange_replicated(partition, aborts);
    }
}

/// Whoever fetches learns whom to ask.
fn follow(replicas: &ReplicaManager, partition: &Arc<Partition>, role: &Assignment) {
    let follows = role.leader != role.me && role.leader != BrokerId::NONE;
    if role.replicas.len() > 1 {
        replicas
            .following
            .set(partition, follows.then_some(role.leader));
    }
}

/// A log that begins at 0, whatever an earlier partition of the name left in the checkpoints.
///
/// Of several directories each shows at once which partitions it has: when one is missing, the
/// next start must not take its partitions for new ones. A replicated log has its folder at
/// once as well, so that a start can take a missing one for a lost one.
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

/// A partition with that log; offline when there is none.
pub fn partition(
    replicas: &ReplicaManager,
    name: (Arc<str>, TopicId, i32),
    (log, seat): (Result<Log, LogError>, Seat),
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

/// Its name and id, if it was here.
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
    // Asked once: one that is moved meanwhile belongs to one of them all the same.
    let places: Vec<_> = partitions.iter().map(|one| one.log_dir()).collect();
    for dir in replicas.log_dirs.iter() {
        let here = partitions.iter().zip(&places);
        let here = here.filter(|(_, place)| Arc::ptr_eq(place, dir));
        let here: Vec<_> = here.map(|(partition, _)| Arc::clone(partition)).collect();
        if !here.is_empty() {
            let replicas = Arc::clone(replicas);
            dir.errand(move || remove_logs(&replicas, &here));
        }
    }
    Some((topic.name.to_string(), id))
}

/// The coordinators of groups write, each to its own disk.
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
        dir.errand(move || listener.topics_deleted(&place, &topics, now));
    }
}

fn remove_logs(replicas: &ReplicaManager, partitions: &[Arc<Partition>]) {
    for partition in partitions {
        partition.forget();
        let name = TopicPartition::new(Arc::clone(&partition.topic), partition.index);
        let place = partition.log_dir();
        remove_log(replicas, &place, &name);
        place.errands.step();
    }
}

/// In a failed directory it stays: the next start finds that it belongs to no topic.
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
        Err(error) => tracing::error!(dir, %error, "a deleted log could not be moved away"),
    }
}

/// For good: no replay of the journal makes the folder again.
fn rename_folder(place: &LogDir, from: &str, to: &str) -> std::io::Result<()> {
    place.journal.release(from, ALL_SEGMENTS)?;
    place.disk.rename(from, to)?;
    place.disk.sync_dir("")
}

/// Keeps a directory that belongs to no partition we know, under a name that nobody opens.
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
        Err(error) => tracing::error!(dir, %error, "a log of no topic could not be moved away"),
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
        if let Ok(due) = partition.set_config_soon(configured, now) {
            replicas.flush.arrange(partition, due);
            continue;
        }
        // When its disk goes on, with what is configured then.
        let (replicas, later) = (Arc::clone(replicas), Arc::clone(partition));
        partition.log_dir().errands.push(move || {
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

/// Whether coordinators keep their logs in this topic.
pub(crate) fn keeps_coordinators(topic: &str) -> bool {
    [OFFSETS_TOPIC, TRANSACTIONS_TOPIC].contains(&topic)
}

/// What a topic is configured to do, all layers considered. The logs of coordinators are always of
/// class `commit`: a consumer that was told that its offset is committed counts on it.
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

/// A segment of a compacted topic is sealed before its records have waited too long.
fn max_segment_ms(topic: &TopicConfig) -> i64 {
    match topic.cleanup_policy.compact && topic.max_compaction_lag_ms > 0 {
        true => topic.segment_ms.min(topic.max_compaction_lag_ms),
        false => topic.segment_ms,
    }
}

/// The codec that a topic's batches are brought into; `None`: they keep their producer's.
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

/// The part of it that the log needs.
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
