//! Lists this node's problems, and the cluster's problems as shown by the local metadata.
//!
//! `/health`, `/metrics` and the report in DescribeCluster all use this list. Building it never
//! contacts another node or blocks on a disk, because it is needed most when those are
//! unresponsive.

use std::collections::BTreeSet;
use std::time::Instant;

use ottla_controller::decide::DiskProblems;
use ottla_controller::image::PartitionImage;
use ottla_controller::raft::ReplicaState;
use ottla_controller::record::{ConfigResource, NodeState};
use ottla_controller::{MetadataImage, QuorumState};
use ottla_protocol::health::{self, Kind, Problem};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::topic_name::hidden_id;
use ottla_protocol::types::BrokerId;
use ottla_replica::assignments::topic_config;
use ottla_replica::incidents::IncidentKind;
use ottla_replica::log_dirs::{DiskSpace, LogDir};

use super::shares::blocked_dead_letters;
use crate::broker::Broker;

/// A voter that is missing more committed entries than this is reported as lagging.
const VOTER_LAG_MAX: i64 = 1_000;
/// A voter that has sent no heartbeat for this long is reported, although it is not fenced yet.
const VOTER_SILENCE_MAX_MS: u64 = 3_000;

/// Returns all problems, most severe first.
pub fn problems(broker: &Broker) -> Vec<Problem> {
    let now = broker.clock.now();
    let image = broker.metadata.image();
    let quorum = broker.controller.quorum();
    let mut own = of_metadata(broker, &quorum, now);
    own.extend(of_log_dirs(broker, now));
    own.extend(of_replicas(broker, now));
    own.extend(blocked_dead_letters(broker));
    own.extend(super::copies::problems(broker, &image, now));
    own.extend(super::holds::unserved(broker, &image));
    own.extend(voters_differ(broker, &quorum));
    own.extend(listeners_not_applied(broker, &image));
    own.extend(login_settings_ignored(broker, &image));
    let unsigned = broker.config.sasl.with_unsigned_tokens();
    own.extend(health::UNSIGNED_TOKENS.of(unsigned.map(ToString::to_string)));
    own.extend(health::LISTENERS_CLOSED.of(broker.closed_listeners.lock().iter().cloned()));
    let stale = broker
        .certificates
        .samples()
        .into_iter()
        .filter(|one| one.is_stale);
    own.extend(health::TLS_RELOAD_FAILED.of(stale.map(|one| one.listener.to_string())));
    own.extend(starved_moves(broker, &image, now));
    own.extend(health::MOVES_STALLED.of(broker.replicas.following.moves.stalled(now)));
    own.extend(health::BALANCER_STALLED.of(broker.balancer_obstacles.lock().iter().cloned()));
    let node = Some(broker.node_id.0);
    let mut all: Vec<Problem> = own.into_iter().map(|problem| problem.on(node)).collect();
    let fenced = image.brokers.iter().filter(|broker| broker.fenced);
    all.extend(health::BROKERS_FENCED.of(fenced.map(|broker| broker.id.to_string())));
    let nodes = |is_so: fn(&NodeState) -> bool| {
        image
            .nodes
            .iter()
            .filter(move |(_, state)| is_so(state))
            .map(|(id, _)| id.to_string())
    };
    all.extend(health::BROKERS_DRAINED.of(nodes(|state| state.is_drained)));
    all.extend(health::DECOMMISSIONING.of(nodes(|state| state.is_decommissioning)));
    let deleted = image.topics.hidden_with_name(SCHEMAS_TOPIC);
    all.extend(health::SCHEMAS_DELETED.of(deleted.map(|id| format!("{SCHEMAS_TOPIC}, id {id}"))));
    all.extend(super::copies::unfilled(&image, broker.clock.wall_ms()));
    all.extend(voters_behind(&quorum));
    let disk_problems = broker.controller.peer_disk_problems(now);
    all.extend(controller_disks(&image, &quorum, &disk_problems));
    all.extend(of_partitions(broker, &image));
    all.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
    all
}

fn of_metadata(broker: &Broker, quorum: &QuorumState, now: Instant) -> Vec<Problem> {
    let config = &broker.config.replication;
    let me = broker.node_id;
    let has_lease = broker.controller.lease().holds(now);
    let is_observer = quorum.observers.iter().any(|one| one.id == me);
    let should_vote = config.voters.iter().any(|voter| voter.id == me);
    let is_opening = &broker.replicas.opening;
    let is_opening = is_opening.load(std::sync::atomic::Ordering::Acquire);
    let checks = [
        (health::NO_CONTROLLER, quorum.leader.is_none()),
        (health::NO_LEASE, config.is_broker && !has_lease),
        (health::METADATA_STALLED, broker.controller.is_stalled(now)),
        (health::VOTER_IS_OBSERVER, should_vote && is_observer),
        (health::LOGS_RECOVERING, is_opening),
    ];
    let found = checks.into_iter().filter(|(_, is_so)| *is_so);
    found.map(|(kind, _)| kind.problem()).collect()
}

/// Reports lagging voters. Only the quorum leader knows the voters' progress; other nodes use the
/// state that it reports.
fn voters_behind(quorum: &QuorumState) -> Option<Problem> {
    let leader = quorum.voters.iter().find(|v| Some(v.id) == quorum.leader)?;
    leader.silent_ms?;
    let keeps_up = |voter: &ReplicaState| {
        let end = voter.log_end_offset;
        voter.silent_ms.is_some_and(|ms| ms <= VOTER_SILENCE_MAX_MS)
            && end.is_some_and(|end| end.0 + VOTER_LAG_MAX >= quorum.high_watermark.0)
    };
    let behind = quorum.voters.iter().filter(|voter| !keeps_up(voter));
    health::VOTERS_BEHIND.of(behind.map(|voter| voter.id.to_string()))
}

/// Reports the disks of dedicated controllers, which clients cannot ask. A voter that is also a
/// broker reports its own.
fn controller_disks(
    image: &MetadataImage,
    quorum: &QuorumState,
    disk_problems: &DiskProblems,
) -> Option<Problem> {
    let voters = BTreeSet::from_iter(quorum.voters.iter().map(|voter| voter.id));
    let dedicated = voters
        .into_iter()
        .filter(|id| image.brokers.get(*id).is_none());
    let affected = dedicated.filter(|id| disk_problems.affect_metadata(*id));
    health::CONTROLLER_DISK_FAILING.of(affected.map(|id| id.to_string()))
}

/// Reports the other nodes on which this node's `controller.quorum.voters` and the quorum disagree.
fn voters_differ(broker: &Broker, quorum: &QuorumState) -> Option<Problem> {
    let listed = BTreeSet::from_iter(broker.config.replication.voters.iter().map(|one| one.id));
    let voters = BTreeSet::from_iter(quorum.voters.iter().map(|one| one.id));
    let different = listed.symmetric_difference(&voters);
    let different = different.filter(|id| !listed.is_empty() && **id != broker.node_id);
    health::VOTERS_DIFFER.of(different.map(|id| {
        let what = if voters.contains(id) {
            "a voter, but not listed"
        } else {
            "listed, but not a voter"
        };
        format!("{id}: {what}")
    }))
}

/// Reports the dynamic values with which Kafka would open or close a listener.
fn listeners_not_applied(broker: &Broker, image: &MetadataImage) -> Option<Problem> {
    let dynamic = image.configs.of(&ConfigResource::Broker(broker.node_id));
    let keys = ["listeners", "listener.security.protocol.map"].into_iter();
    let changed = keys.filter(|key| {
        let in_file = broker.config.static_values.text(key);
        dynamic
            .get(*key)
            .is_some_and(|value| Some(&**value) != in_file)
    });
    health::LISTENERS_NOT_APPLIED.of(changed.map(str::to_owned))
}

/// Such values can come from an earlier release, from Kafka, or through another node.
fn login_settings_ignored(broker: &Broker, image: &MetadataImage) -> Option<Problem> {
    let resources = [
        ConfigResource::Broker(broker.node_id),
        ConfigResource::BrokerDefault,
    ];
    let stored = resources
        .iter()
        .flat_map(|one| image.configs.of(one).iter());
    let ignored = stored.filter(|(key, value)| broker.config.ignores_login_setting(key, value));
    health::LOGIN_SETTINGS_IGNORED.of(ignored.map(|(key, _)| key.to_string()))
}

fn starved_moves(broker: &Broker, image: &MetadataImage, now: Instant) -> Option<Problem> {
    let starved = broker.replicas.throttles.starved(now).into_iter();
    health::MOVES_STARVED.of(starved.filter_map(|(topic, index, replica)| {
        let partition = image.topics.by_name(&topic)?.partition(index)?;
        let is_behind = out_of_sync(partition).contains(&replica);
        is_behind.then(|| format!("{topic}-{index} on broker {replica}"))
    }))
}

fn of_log_dirs(broker: &Broker, now: Instant) -> Vec<Problem> {
    let classify = |dir: &LogDir| {
        let kind = match (dir.failure(), dir.space.state()) {
            (Some(why), _) => {
                return Some((health::LOG_DIR_OFFLINE, format!("{}: {why}", dir.path)));
            }
            _ if dir.is_hung(now) => health::LOG_DIR_HUNG,
            (_, DiskSpace::ReadOnly) => health::LOG_DIR_READ_ONLY,
            (_, DiskSpace::Full) => health::LOG_DIR_FULL,
            (_, DiskSpace::Low) => health::LOG_DIR_LOW,
            _ if dir.watchdog.is_slow() => health::LOG_DIR_SLOW,
            (_, DiskSpace::Ok) => return None,
        };
        Some((kind, dir.path.to_string()))
    };
    let dirs = broker.replicas.log_dirs.iter();
    by_kind(&dirs.filter_map(|dir| classify(dir)).collect::<Vec<_>>())
}

fn of_replicas(broker: &Broker, now: Instant) -> Vec<Problem> {
    let replicas = &broker.replicas;
    let mut found = Vec::new();
    for partition in replicas.partitions.all() {
        if partition.log_dir().is_hung(now) {
            continue;
        }
        let name = || format!("{}-{}", partition.topic, partition.index);
        if partition.is_behind_tier() && hidden_id(&partition.topic).is_none() {
            found.push((health::PARTITIONS_BEHIND_TIER, name()));
        }
        if partition.is_known_offline() {
            found.push((health::REPLICAS_OFFLINE, name()));
        } else if let Some(offset) = partition.damaged_offset() {
            let place = format!("{} is damaged at offset {offset}", name());
            found.push((health::SEGMENTS_DAMAGED, place));
        }
    }
    for incident in replicas.incidents() {
        let kind = match incident.kind {
            IncidentKind::Quarantined => health::RECORDS_QUARANTINED,
            IncidentKind::PossibleLoss => health::POSSIBLE_DATA_LOSS,
        };
        let topic = &incident.topic;
        let index = incident.partition;
        found.push((kind, format!("{topic}-{index}: {}", incident.path)));
    }
    let damaged = replicas.scrubber.damage_summaries().into_iter();
    found.extend(damaged.map(|place| (health::SEGMENTS_DAMAGED, place)));
    found.extend(
        broker
            .schemas
            .damage()
            .map(|place| (health::SEGMENTS_DAMAGED, place)),
    );
    let strays = replicas.strays.list().into_iter();
    found.extend(strays.map(|stray| (health::STRAY_FOLDERS, stray.folder)));
    by_kind(&found)
}

fn of_partitions(broker: &Broker, image: &MetadataImage) -> Vec<Problem> {
    // Sort internal topics last, because only the first few partitions are shown and users look for
    // their own topics.
    let mut topics: Vec<_> = image.topics.iter().collect();
    topics.sort_by_key(|topic| topic.name.starts_with("__"));
    let mut found = Vec::new();
    for topic in topics {
        let mut min_isr = None;
        let mut min_isr = || {
            *min_isr.get_or_insert_with(|| {
                topic_config(&broker.config, image, &topic.name).min_insync_replicas as usize
            })
        };
        for (index, partition) in topic.partitions.iter().enumerate() {
            let mut add = |kind, awaited: Vec<BrokerId>| {
                let name = format!("{}-{index}", topic.name);
                found.push((kind, waiting_for(name, &awaited)));
            };
            if let Some((kind, awaited)) = classify(image, partition, &mut min_isr) {
                add(kind, awaited);
            }
            if partition.is_reassigning() {
                let mut awaited = out_of_sync(partition);
                awaited.retain(|id| !partition.removing.contains(id));
                add(health::REASSIGNMENT_WAITING, awaited);
            }
        }
    }
    by_kind(&found)
}

/// Returns a partition's problem, if any, and the brokers that the partition is waiting for.
fn classify(
    image: &MetadataImage,
    p: &PartitionImage,
    min_isr: impl FnOnce() -> usize,
) -> Option<(Kind, Vec<BrokerId>)> {
    if p.compares_logs() {
        // Wait for the replicas that are down: a replica outside the ELR may have the longest log,
        // and live replicas report immediately.
        let mut down = p.replicas.clone();
        down.retain(|id| !image.brokers.is_alive(*id));
        let awaited = if down.is_empty() { p.elr.clone() } else { down };
        return Some((health::PARTITIONS_COMPARING_LOGS, awaited));
    }
    if p.leader == BrokerId::NONE {
        let awaited = p.isr.iter().chain(&p.elr).copied().collect();
        return Some((health::PARTITIONS_OFFLINE, awaited));
    }
    if p.isr.len() >= p.replicas.len() {
        return None;
    }
    let kind = if p.isr.len() < min_isr().min(p.min_isr_cap()) {
        health::UNDER_MIN_ISR
    } else if p.isr.len() + p.adding.len() < p.replicas.len() {
        // As in Kafka, a new replica that is still copying does not count.
        health::UNDER_REPLICATED
    } else {
        return None;
    };
    Some((kind, out_of_sync(p)))
}

fn out_of_sync(partition: &PartitionImage) -> Vec<BrokerId> {
    let replicas = partition.replicas.iter().copied();
    replicas.filter(|id| !partition.isr.contains(id)).collect()
}

fn waiting_for(name: String, brokers: &[BrokerId]) -> String {
    let ids: Vec<String> = brokers.iter().map(BrokerId::to_string).collect();
    match ids.len() {
        0 => name,
        1 => format!("{name} waits for broker {}", ids[0]),
        _ => format!("{name} waits for brokers {}", ids.join("/")),
    }
}

/// Combines all names of the same kind into one problem.
fn by_kind(found: &[(Kind, String)]) -> Vec<Problem> {
    let problems = health::NODE_KINDS.iter().filter_map(|kind| {
        let of_kind = found.iter().filter(|(other, _)| other.id == kind.id);
        kind.of(of_kind.map(|(_, name)| name.clone()))
    });
    problems.collect()
}

#[cfg(test)]
mod tests;
