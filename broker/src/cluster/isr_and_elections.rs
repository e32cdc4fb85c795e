//! The ISR updates and leader elections that a broker requests from the controller: ISR shrinking
//! and expansion (AlterPartition), leader election after an unclean shutdown, and preferred leader
//! election. It also raises the replication factor of internal topics, and reports a cordon.

mod reassignments;

use ottla_replica::isr_changes::IsrChanges;
use ottla_replica::live_config::LiveConfig;
use ottla_replica::manager::ReplicaManager;
use ottla_replica::metadata::MetadataCache;
use ottla_replica::partition::map::PartitionMap;
use ottla_replica::partition::{FOLLOWER_STALL, IsrCheck};
use ottla_replica::task::{self, Task};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ottla_config::InternalTopic;
use ottla_controller::balance::spread_leaders;
use ottla_controller::command::{
    AlterPartitions, LogEnd, LogEnds, NodeChange, Reassignment, ReplicaEnd,
};
use ottla_controller::decide::{FactorChange, Fitness, Work};
use ottla_controller::image::{PartitionImage, TopicImage};
use ottla_controller::version::Level;
use ottla_controller::{BrokerReports, Command, CommandReply, MetadataImage};
use ottla_coordinator::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::types::{BrokerId, TopicId};
use ottla_replica::isr_changes;
use ottla_replica::log_dirs::LogDirs;
use ottla_replica::trust::Trust;

use crate::cluster::controller_handle::ControllerHandle;
use crate::cluster::owner::owns_cluster_tasks;

/// The maximum number of partitions in one controller command.
const PARTITIONS_MAX: usize = 1_000;

/// How often a leader checks whether the ISR must shrink because followers have fallen behind.
const ISR_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A check that is this late shows that the broker itself was paused.
const PAUSE: Duration = Duration::from_secs(1);
/// How often the internal topics are checked for missing replicas while the metadata is unchanged.
/// A broker that was unfit for them may have recovered.
const GROWTH_INTERVAL: Duration = Duration::from_secs(10);

/// The parts of a broker that these tasks use.
pub(crate) struct Parts {
    node_id: BrokerId,
    live_config: Arc<LiveConfig>,
    metadata: Arc<MetadataCache>,
    partitions: Arc<PartitionMap>,
    isr_changes: Arc<IsrChanges>,
    log_dirs: Arc<LogDirs>,
    controller: Arc<dyn ControllerHandle>,
    unsettled: Mutex<Unsettled>,
}

/// The partitions of a metadata image that have no leader or are being reassigned.
#[derive(Default)]
struct Unsettled {
    image: Weak<MetadataImage>,
    keys: Vec<(TopicId, i32)>,
}

impl Parts {
    pub(crate) fn new(replicas: &ReplicaManager, controller: &Arc<dyn ControllerHandle>) -> Parts {
        Parts {
            node_id: replicas.node_id,
            live_config: Arc::clone(&replicas.live_config),
            metadata: Arc::clone(&replicas.metadata),
            partitions: Arc::clone(&replicas.partitions),
            isr_changes: Arc::clone(&replicas.isr_changes),
            log_dirs: Arc::clone(&replicas.log_dirs),
            controller: Arc::clone(controller),
            unsettled: Mutex::default(),
        }
    }

    /// Returns the partitions that have no leader or are being reassigned. Only the first call for
    /// an image looks at all its partitions.
    fn unsettled<'a>(
        &self,
        image: &'a Arc<MetadataImage>,
    ) -> Vec<(&'a TopicImage, i32, &'a PartitionImage)> {
        let mut known = self.unsettled.lock();
        if known.image.as_ptr() != Arc::as_ptr(image) {
            known.image = Arc::downgrade(image);
            known.keys.clear();
            for topic in image.topics.all() {
                let all = (0i32..).zip(&topic.partitions);
                let found = all.filter(|(_, p)| p.leader == BrokerId::NONE || p.is_reassigning());
                known.keys.extend(found.map(|(index, _)| (topic.id, index)));
            }
        }
        let found = known.keys.iter().filter_map(|&(id, index)| {
            let topic = image.topics.by_id(id)?;
            Some((&**topic, index, topic.partition(index)?))
        });
        found.collect()
    }
}

/// Asks the controller to shrink and expand ISRs (Kafka's AlterPartition), and reports the state of
/// this broker's logs.
pub(crate) fn isr_task(parts: Parts) -> impl Task {
    let mut next_check: Option<Instant> = None;
    // The metadata offset and the time at which the internal topics were last checked.
    let mut growth_check = None;
    let mut resumed_at: Option<Instant> = None;
    task::from_fn(Some(parts.isr_changes.notifier()), move |executor| {
        let now = executor.now();
        let is_due = next_check.is_none_or(|due| now >= due);
        if next_check.is_some_and(|due| now >= due + PAUSE) {
            resumed_at = Some(now);
        }
        if is_due {
            next_check = Some(now + ISR_CHECK_INTERVAL);
            for report in reports_of_logs(&parts)
                .into_iter()
                .chain(report_of_cordon(&parts))
            {
                parts.controller.submit(report, Box::new(drop));
            }
        }
        let check = IsrCheck {
            unresponsive: parts.controller.unresponsive(now),
            may_shrink: resumed_at.is_none_or(|at| now >= at + FOLLOWER_STALL),
            ..parts.isr_changes.check_at(now)
        };
        propose_isr(&parts, is_due, &check);
        let applied = parts.metadata.image().applied;
        let is_current =
            |(offset, at): (_, Instant)| offset == applied && now < at + GROWTH_INTERVAL;
        if is_due && !growth_check.is_some_and(is_current) {
            growth_check = Some((applied, now));
            grow_internal_topics(&parts, now);
        }
        next_check
    })
}

/// Runs a preferred leader election every `leader.imbalance.check.interval.seconds`.
pub(crate) fn preferred_election_task(parts: Parts) -> impl Task {
    let mut next_election: Option<Instant> = None;
    task::from_fn(None, move |executor| {
        let now = executor.now();
        if next_election.take_if(|due| *due <= now).is_some() {
            elect_preferred(&parts);
        }
        let config = parts.live_config.get();
        let interval = Duration::from_secs(config.replication.leader_check_interval_seconds);
        Some(*next_election.get_or_insert(now + interval))
    })
}

/// Submits the pending ISR changes (shrink or expand) of this broker's partitions to the
/// controller. The periodic check also shrinks the ISR when a follower has stopped fetching.
fn propose_isr(parts: &Parts, is_periodic: bool, check: &IsrCheck) {
    let mut changes = parts.isr_changes.take(is_periodic, check);
    let image = parts.metadata.image();
    let Some(own) = image.brokers.get(parts.node_id) else {
        return;
    };
    while !changes.is_empty() {
        let rest = changes.split_off(changes.len().min(PARTITIONS_MAX));
        let asked = std::mem::replace(&mut changes, rest);
        let partitions = asked.iter().map(|(_, change)| change.clone()).collect();
        let command = Command::AlterPartitions(AlterPartitions {
            broker_id: parts.node_id,
            broker_epoch: own.epoch,
            partitions,
        });
        let done = move |reply: CommandReply| {
            let results = match &reply {
                CommandReply::PartitionsAltered(results) => Some(&results[..]),
                _ => None,
            };
            isr_changes::answered(&asked, results);
        };
        parts.controller.submit(command, Box::new(done));
    }
}

/// Builds the reports that the controller needs for leader election: which local logs may have lost
/// committed records, and the log ends of partitions without a leader. They are repeated until the
/// metadata reflects them.
fn reports_of_logs(parts: &Parts) -> Vec<Command> {
    let doubted = parts.isr_changes.doubted();
    let doubts = [Trust::Suspect, Trust::Unproven]
        .into_iter()
        .flat_map(|trust| {
            let such = doubted.iter().filter(|(_, its)| **its == trust);
            let keys: Vec<_> = such.map(|(key, _)| *key).collect();
            let commands = keys.chunks(PARTITIONS_MAX).map(|some| Command::DoubtLogs {
                broker_id: parts.node_id,
                partitions: some.to_vec(),
                is_intact: trust == Trust::Unproven,
            });
            commands.collect::<Vec<_>>()
        });
    let ends = log_ends(parts);
    let elections = ends
        .chunks(PARTITIONS_MAX)
        .map(|some| Command::ElectLongest {
            partitions: some.to_vec(),
        });
    let confirmations = reassignments::confirm_isr(parts);
    doubts.chain(elections).chain(confirmations).collect()
}

/// Returns the report that this broker's log directories are all cordoned, or no longer are, if the
/// metadata does not show that yet.
fn report_of_cordon(parts: &Parts) -> Option<Command> {
    let image = parts.metadata.image();
    let node_id = image.brokers.get(parts.node_id)?.id;
    let is_cordoned = parts.log_dirs.takes_more().is_err();
    let change = NodeChange::Cordoned(is_cordoned);
    (image.nodes.of(node_id).is_cordoned != is_cordoned && Level::of(&image) >= Level::OPERATIONS)
        .then_some(Command::ChangeNode { node_id, change })
}

fn log_ends(parts: &Parts) -> Vec<LogEnds> {
    let image = parts.metadata.image();
    let mut ends = Vec::new();
    let Some(own) = image.brokers.get(parts.node_id) else {
        return ends;
    };
    let unsettled = parts.unsettled(&image).into_iter();
    for (topic, index, p) in unsettled.filter(|(.., p)| p.leader == BrokerId::NONE) {
        let Some(replica) = parts.partitions.get(&topic.name, index) else {
            continue;
        };
        let from = replica.end_for_comparison();
        let log = from.map(|from| LogEnd {
            start_offset: from.log_start_offset,
            last_epoch: from.last_epoch,
            end_offset: from.offset,
        });
        ends.push(LogEnds {
            topic_id: replica.topic_id,
            partition: index,
            // Report the replica's own leader epoch, because it may still be fetching in an
            // earlier epoch than the metadata's.
            leader_epoch: from.map_or(p.leader_epoch, |from| from.leader_epoch),
            replicas: vec![ReplicaEnd {
                broker_id: own.id,
                broker_epoch: own.epoch,
                log,
                is_intact: replica.trust() != Trust::Suspect,
            }],
            is_overdue: false,
            waited: Duration::ZERO,
        });
    }
    ends
}

/// Runs a preferred leader election for partitions that are not led by their first replica. Only
/// one broker does this for the whole cluster.
fn elect_preferred(parts: &Parts) {
    let config = parts.live_config.get();
    let image = parts.metadata.image();
    if !config.replication.leader_rebalance || !owns_cluster_tasks(&image, parts.node_id) {
        return;
    }
    let mut partitions = misplaced(&image);
    partitions.truncate(PARTITIONS_MAX);
    if partitions.is_empty() {
        return;
    }
    tracing::info!(
        partitions = partitions.len(),
        "starting a preferred leader election"
    );
    let command = Command::elect_preferred(partitions);
    parts.controller.submit(command, Box::new(drop));
}

/// Raises the replication factor of the coordinator and schema topics towards the configured value
/// as brokers join. These topics may have been created when fewer brokers existed.
fn grow_internal_topics(parts: &Parts, now: Instant) {
    if owns_cluster_tasks(&parts.metadata.image(), parts.node_id) {
        let config = parts.live_config.get();
        let reports = &BrokerReports {
            disk_problems: parts.controller.peer_disk_problems(now),
            unresponsive: parts.controller.unresponsive(now),
            ..BrokerReports::default()
        };
        grow(parts, reports, SCHEMAS_TOPIC, &config.offsets_topic);
        grow(parts, reports, OFFSETS_TOPIC, &config.offsets_topic);
        grow(
            parts,
            reports,
            TRANSACTIONS_TOPIC,
            &config.transactions.topic,
        );
        grow(parts, reports, SHARE_STATE_TOPIC, &config.share.state_topic);
    }
}

fn grow(parts: &Parts, reports: &BrokerReports, topic: &'static str, wanted: &InternalTopic) {
    let image = parts.metadata.image();
    let factor = usize::try_from(wanted.replication_factor).unwrap_or(1);
    let fitness = Fitness {
        image: &image,
        reports,
    };
    let open = || {
        image
            .brokers
            .iter()
            .filter(|broker| fitness.is_fit(broker.id, Work::NewReplica))
    };
    let wanted = factor.min(open().count());
    let Some(topic) = image.topics.by_name(topic) else {
        return;
    };
    let is_short = |p: &PartitionImage| !p.is_reassigning() && p.replicas.len() < wanted;
    if !topic.partitions.iter().any(is_short) {
        return;
    }
    let all = image.topics.iter().flat_map(|topic| &topic.partitions);
    let mut change = FactorChange::new(
        open().map(|it| (it.id, it.rack.as_deref())),
        topic.partitions.iter().flat_map(|p| &p.replicas).copied(),
        all.flat_map(|p| &p.replicas).copied(),
    );
    let short = (0i32..).zip(&topic.partitions).filter(|(_, p)| is_short(p));
    let place =
        |(_, p): (i32, &PartitionImage)| change.place(p.replicas.clone(), &p.isr, p.leader, wanted);
    let mut assignments: Vec<_> = short.clone().map(place).collect();
    // Otherwise the first broker of the cluster would remain every coordinator.
    spread_leaders(&mut assignments);
    let partitions = short
        .zip(assignments)
        .map(|((index, p), replicas)| Reassignment {
            topic_id: topic.id,
            partition: index,
            replicas: Some(replicas),
            expected: Some(p.replicas.clone()),
        });
    let partitions = partitions.collect();
    tracing::info!(
        topic = &*topic.name,
        replicas = wanted,
        "increasing the replication factor of an internal topic"
    );
    let command = Command::Reassign {
        partitions,
        may_change_factor: true,
        is_limited: true,
    };
    parts.controller.submit(command, Box::new(drop));
}

/// Returns the partitions whose preferred replica is in the ISR but is not the leader.
pub(crate) fn misplaced(image: &MetadataImage) -> Vec<(TopicId, i32)> {
    let topics = image.topics.iter();
    let misplaced = topics.flat_map(|topic| {
        let partitions = (0i32..).zip(&topic.partitions);
        let wrong = partitions.filter(|(_, partition)| {
            let first = partition.replicas.first().copied();
            let first = first.unwrap_or(BrokerId::NONE);
            partition.leader != first
                && partition.isr.contains(&first)
                && !image.nodes.of(first).is_drained
        });
        wrong.map(|(index, _)| (topic.id, index))
    });
    misplaced.collect()
}
