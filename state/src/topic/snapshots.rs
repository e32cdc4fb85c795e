//! Manages the snapshots of a topic. Each in-sync replica takes its own, so that a new leader has
//! one.

use ottla_protocol::types::BrokerId;

use super::ResolvedCut;
use super::resolved_cut::{find, of_each};
use crate::query::{Query, SnapshotInfo};
use crate::{At, Brokers, StateError};

#[derive(Clone, Debug)]
pub struct SnapshotOn {
    pub partition: i32,
    pub broker: BrokerId,
    pub snapshot: SnapshotInfo,
}

/// Takes snapshots and returns them. A partition without records takes none.
pub fn take_snapshots(
    brokers: &mut dyn Brokers,
    topic: &str,
) -> Result<Vec<SnapshotOn>, StateError> {
    let bases = ResolvedCut::at(brokers, topic, &At::Latest)?.bases;
    of_replicas(brokers, topic, |at| {
        bases
            .get(at)
            .cloned()
            .map_or(Query::Snapshots, Query::TakeSnapshot)
    })
}

pub fn snapshots(brokers: &mut dyn Brokers, topic: &str) -> Result<Vec<SnapshotOn>, StateError> {
    of_replicas(brokers, topic, |_| Query::Snapshots)
}

/// Deletes the topic's snapshots and returns the deleted ones.
pub fn delete_snapshots(
    brokers: &mut dyn Brokers,
    topic: &str,
) -> Result<Vec<SnapshotOn>, StateError> {
    of_replicas(brokers, topic, |_| Query::DeleteSnapshots)
}

fn of_replicas(
    brokers: &mut dyn Brokers,
    topic: &str,
    ask: impl Fn(usize) -> Query,
) -> Result<Vec<SnapshotOn>, StateError> {
    let (leaders, layout) = find(brokers, topic)?;
    let mut queries = Vec::new();
    let mut asked = Vec::new();
    for ((_, query), replicas) in of_each(&layout, ask).iter().zip(&layout.partitions) {
        for &broker in &replicas.in_sync {
            queries.push((Some(broker), query.clone()));
            asked.push((query.partition, broker));
        }
    }
    let answers: Vec<Vec<SnapshotInfo>> = leaders.ask(brokers, &queries)?;
    let mut all = Vec::new();
    for ((partition, broker), found) in asked.into_iter().zip(answers) {
        all.extend(found.into_iter().map(|snapshot| SnapshotOn {
            partition,
            broker,
            snapshot,
        }));
    }
    all.sort_by_key(|one| (one.partition, one.snapshot.offset, one.broker));
    Ok(all)
}
