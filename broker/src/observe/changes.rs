//! Logs cluster changes in the terms that Kafka operators search for: quorum elections, fenced
//! brokers, leader and ISR changes, offline partitions and reassignments.
//!
//! Every node logs the changes that it applies, so any node's log has the whole history. A metadata
//! change produces one line per kind of event, however many partitions it affects.

use std::collections::BTreeMap;

use ottla_controller::image::PartitionImage;
use ottla_controller::{MetadataDelta, MetadataImage, QuorumState};
use ottla_metrics::Metrics;
use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicId};

/// The maximum number of partitions described in one line. At level `debug`, each partition also
/// gets its own line.
const NAMED_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Offline,
    UncleanElection,
    LeaderChanged,
    IsrShrank,
    IsrExpanded,
    ReassignmentStarted,
    ReassignmentEnded,
}

/// The partitions affected by one kind of event.
#[derive(Default)]
struct Affected {
    count: usize,
    first: Vec<String>,
}

/// Logs an election in the metadata quorum, or the loss of its leader.
pub(crate) fn log_quorum(last: &QuorumState, next: &QuorumState) {
    let epoch = next.leader_epoch;
    match (last.leader, next.leader) {
        (Some(former), None) => tracing::warn!(
            former_leader = former.0,
            epoch,
            "the metadata quorum has no leader: there is no active controller until an election"
        ),
        (_, Some(leader)) if (last.leader, last.leader_epoch) != (next.leader, epoch) => {
            tracing::info!(
                leader = leader.0,
                epoch,
                "quorum election completed: the leader is the active controller"
            );
        }
        _ => {}
    }
}

/// Logs the changes that `delta` made between two images.
pub(crate) fn log_metadata(last: &MetadataImage, next: &MetadataImage, delta: &MetadataDelta) {
    for id in &delta.brokers_changed {
        log_broker(last, next, *id);
    }
    for (event, affected) in partition_events(last, next, delta) {
        let partitions = affected.count;
        let first = affected.first.join("; ");
        match event {
            Event::Offline => tracing::warn!(partitions, first, "offline partitions: no leader"),
            Event::UncleanElection => tracing::warn!(
                partitions,
                first,
                "unclean leader election: committed records may be lost"
            ),
            Event::LeaderChanged => tracing::info!(partitions, first, "partition leader changed"),
            Event::IsrShrank => tracing::info!(partitions, first, "Shrinking ISR"),
            Event::IsrExpanded => tracing::info!(partitions, first, "Expanding ISR"),
            Event::ReassignmentStarted => tracing::info!(partitions, first, "reassignment started"),
            Event::ReassignmentEnded => tracing::info!(partitions, first, "reassignment ended"),
        }
    }
}

fn log_broker(last: &MetadataImage, next: &MetadataImage, id: BrokerId) {
    let broker = id.0;
    let before = last.brokers.get(id);
    let Some(after) = next.brokers.get(id) else {
        return tracing::info!(broker, "unregistered broker");
    };
    let broker_epoch = after.epoch.0;
    if before.is_none_or(|before| before.epoch != after.epoch) {
        tracing::info!(broker, broker_epoch, "registered broker");
    }
    match (before.map(|before| before.fenced), after.fenced) {
        (Some(false), true) => tracing::warn!(broker, broker_epoch, "fenced broker"),
        (Some(true), false) => tracing::info!(broker, broker_epoch, "unfenced broker"),
        _ => {}
    }
}

fn partition_events(
    last: &MetadataImage,
    next: &MetadataImage,
    delta: &MetadataDelta,
) -> BTreeMap<Event, Affected> {
    let mut found = BTreeMap::<Event, Affected>::new();
    for (id, indexes) in &delta.partitions_changed {
        let Some((last, topic)) = last.topics.by_id(*id).zip(next.topics.by_id(*id)) else {
            continue;
        };
        for index in indexes {
            let Some((before, after)) = last.partition(*index).zip(topic.partition(*index)) else {
                continue;
            };
            let unclean = last_unclean_election(next, *id, *index);
            for event in events(before, after, unclean) {
                let text = || format!("{}-{index} {}", topic.name, describe(event, before, after));
                tracing::debug!(?event, "{}", text());
                let affected = found.entry(event).or_default();
                affected.count += 1;
                if affected.first.len() < NAMED_MAX {
                    affected.first.push(text());
                }
            }
        }
    }
    found
}

/// Returns the events between two states of a partition. `unclean` is the leader epoch of its last
/// unclean election, which is recorded from `Level::HISTORY` on.
fn events(
    before: &PartitionImage,
    after: &PartitionImage,
    unclean: Option<LeaderEpoch>,
) -> impl Iterator<Item = Event> + use<> {
    let has_other = |one: &[BrokerId], other: &[BrokerId]| one.iter().any(|id| !other.contains(id));
    let is_moving = PartitionImage::is_reassigning;
    let is_led = after.leader != BrokerId::NONE;
    let has_changed = before.leader != after.leader;
    // If the delta spans several changes, the new leader may have joined the ISR in between.
    let is_one_change = after.partition_epoch.0 == before.partition_epoch.0.saturating_add(1);
    let was_eligible = before.isr.contains(&after.leader) || before.elr.contains(&after.leader);
    // The last replica that a reassignment waits for can join the ISR and become leader in a single
    // change.
    let has_caught_up = is_moving(before) && !is_moving(after);
    let looks_unclean = is_one_change && !(was_eligible || has_caught_up || before.compares_logs());
    let is_unclean = looks_unclean || unclean.is_some_and(|epoch| epoch > before.leader_epoch);
    let is_reassigned = is_moving(before) || before.replicas != after.replicas;
    let checks = [
        (Event::Offline, has_changed && !is_led),
        (Event::UncleanElection, is_led && is_unclean),
        (Event::LeaderChanged, has_changed && is_led),
        (Event::IsrShrank, has_other(&before.isr, &after.isr)),
        (Event::IsrExpanded, has_other(&after.isr, &before.isr)),
        (
            Event::ReassignmentStarted,
            !is_moving(before) && is_moving(after),
        ),
        (Event::ReassignmentEnded, is_reassigned && !is_moving(after)),
    ];
    checks
        .into_iter()
        .filter_map(|(event, is_so)| is_so.then_some(event))
}

fn describe(event: Event, before: &PartitionImage, after: &PartitionImage) -> String {
    let ids = |ids: &[BrokerId]| format!("{:?}", Vec::from_iter(ids.iter().map(|id| id.0)));
    match event {
        Event::Offline => format!("ISR {} ELR {}", ids(&after.isr), ids(&after.elr)),
        Event::UncleanElection | Event::LeaderChanged => {
            let from = before.leader.0;
            let to = after.leader.0;
            let epoch = after.leader_epoch.0;
            format!("from {from} to {to} at leader epoch {epoch}")
        }
        Event::IsrShrank | Event::IsrExpanded => {
            format!("from {} to {}", ids(&before.isr), ids(&after.isr))
        }
        Event::ReassignmentStarted => {
            format!(
                "adding {} removing {}",
                ids(&after.adding),
                ids(&after.removing)
            )
        }
        Event::ReassignmentEnded => format!("replicas {}", ids(&after.replicas)),
    }
}

/// Returns the leader epoch of a partition's last unclean election, if one is recorded.
fn last_unclean_election(image: &MetadataImage, id: TopicId, index: i32) -> Option<LeaderEpoch> {
    let election = image.topics.last_unsafe_election(id, index)?;
    election.is_unclean.then_some(election.leader_epoch)
}

/// Counts the ISR shrinks, ISR expansions and unclean elections of the partitions that this broker
/// leads in `next`.
pub(crate) fn count_isr_changes(
    metrics: &Metrics,
    node_id: BrokerId,
    last: &MetadataImage,
    next: &MetadataImage,
    delta: &MetadataDelta,
) {
    for (id, indexes) in &delta.partitions_changed {
        let Some((last, topic)) = last.topics.by_id(*id).zip(next.topics.by_id(*id)) else {
            continue;
        };
        for index in indexes {
            let pair = last.partition(*index).zip(topic.partition(*index));
            let Some((before, after)) = pair.filter(|(_, after)| after.leader == node_id) else {
                continue;
            };
            let unclean = last_unclean_election(next, *id, *index);
            let has = |event| events(before, after, unclean).any(|found| found == event);
            metrics.isr_changed(has(Event::IsrShrank), has(Event::IsrExpanded));
            if has(Event::UncleanElection) {
                metrics.elected_uncleanly();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_controller::record::PartitionEpoch;

    use super::*;

    fn partition(leader: i32, isr: &[i32], epoch: i32) -> PartitionImage {
        PartitionImage {
            tier: None,
            deleted_records: None,
            truncation: None,
            replicas: [1, 2, 3].map(BrokerId).to_vec(),
            isr: isr.iter().copied().map(BrokerId).collect(),
            elr: Vec::new(),
            adding: Vec::new(),
            removing: Vec::new(),
            leader: BrokerId(leader),
            leader_epoch: LeaderEpoch(epoch),
            partition_epoch: PartitionEpoch(epoch),
        }
    }

    #[test]
    fn each_change_of_a_partition_has_its_events() {
        use Event::{IsrExpanded, IsrShrank, LeaderChanged, Offline, UncleanElection};
        let before = partition(1, &[1, 2], 0);
        let of = |after: PartitionImage| Vec::from_iter(events(&before, &after, None));
        assert_eq!(of(partition(1, &[1, 2], 1)), []);
        assert_eq!(of(partition(1, &[1, 2, 3], 1)), [IsrExpanded]);
        assert_eq!(of(partition(2, &[2], 1)), [LeaderChanged, IsrShrank]);
        assert_eq!(of(partition(-1, &[1, 2], 1)), [Offline]);
        assert!(of(partition(3, &[3], 1)).contains(&UncleanElection));
        assert!(!of(partition(3, &[3], 2)).contains(&UncleanElection));
        let mut recorded = events(&before, &partition(3, &[3], 2), Some(LeaderEpoch(2)));
        assert!(recorded.any(|event| event == UncleanElection));
        let mut moving = before.clone();
        moving.adding = vec![BrokerId(3)];
        assert_eq!(of(moving.clone()), [Event::ReassignmentStarted]);
        let ended = Vec::from_iter(events(&moving, &partition(1, &[1, 2, 3], 1), None));
        assert_eq!(ended, [IsrExpanded, Event::ReassignmentEnded]);
    }
}
