//! Finds out why moves of replicas do not advance.

use std::collections::BTreeSet;

use ottla_client::cluster::Cluster;
use ottla_client::health::find_problems;
use ottla_protocol::health::{BALANCER_STALLED, MOVES_STALLED, MOVES_STARVED};

use crate::placement::Placement;

/// Returns the reasons why moves are not advancing.
pub fn find_stalls(cluster: &mut Cluster, placement: &Placement) -> BTreeSet<String> {
    let problems = find_problems(cluster).map(|found| found.problems);
    let mut stalls = BTreeSet::new();
    for problem in problems.unwrap_or_default() {
        if problem.is(BALANCER_STALLED) {
            stalls.insert(problem.names(3));
        } else if problem.is(MOVES_STALLED) {
            stalls.insert(problem.summary(3));
        } else if problem.is(MOVES_STARVED) {
            stalls.insert(format!("{}; {}", problem.summary(3), problem.next));
        }
    }
    for (partition, state) in placement.iter().filter(|(one, _)| one.is_reassigning) {
        let missing = partition
            .replicas
            .iter()
            .filter(|id| placement.offline.contains(id));
        let missing = missing.filter(|id| {
            state.adding.contains(id) || state.adding.iter().all(|new| state.isr.contains(new))
        });
        stalls.extend(missing.map(|id| format!("moves wait for broker {id}, which is offline")));
        if !partition.has_leader {
            stalls.insert("a partition that is being moved has no leader".to_owned());
        }
    }
    stalls
}
