//! Reads where logs really end, which can be beyond what consumers see.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::offsets::{At, LATEST, Leaders};
use crate::cluster::{Cluster, name_of};
use crate::error::{Error, Outcome};
use crate::retry::Backoff;

/// The replica id of a consumer, whose answer depends on the isolation level.
const CONSUMER: i32 = -1;
/// The replica id of a debugging tool, which gets the log end offset.
const DEBUGGING_REPLICA: i32 = -2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// The last stable offset: all records below it are replicated, and their transactions ended.
    pub stable: i64,
    /// The offset that the next record gets.
    pub log: i64,
}

/// Returns the end of every partition of the topics, which must exist.
pub fn log_ends(cluster: &mut Cluster, topics: &BTreeSet<String>) -> Outcome<BTreeMap<At, End>> {
    let names = Vec::from_iter(topics.iter().cloned());
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    Backoff::within(cluster.timeout()).retry(Error::is_retriable, || {
        let mut leaders = Leaders::new();
        for topic in cluster.existing_topics(&names)? {
            for one in &topic.partitions {
                let at = (name_of(&topic).to_owned(), one.partition_index);
                leaders.insert(at, one.leader_id.0);
            }
        }
        let asked = BTreeMap::from_iter(leaders.keys().map(|at| (at.clone(), LATEST)));
        leaders.retain(|_, leader| *leader >= 0);
        let stable = cluster.list_offsets_as(CONSUMER, true.into(), &leaders, &asked)?;
        let mut log = cluster.list_offsets_as(DEBUGGING_REPLICA, false.into(), &leaders, &asked)?;
        if log.len() < asked.len() {
            log = cluster.list_offsets_as(CONSUMER, false.into(), &leaders, &asked)?;
        }
        let ends = asked
            .into_keys()
            .map(|at| match (stable.get(&at), log.get(&at)) {
                (Some(&stable), Some(&log)) => Ok((at, End { stable, log })),
                _ => {
                    let doing = format!("reading the end of \"{}\" partition {}", at.0, at.1);
                    Err(Error::leader_not_available(&doing))
                }
            });
        ends.collect()
    })
}
