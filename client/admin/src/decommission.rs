//! Plans and checks a decommission. The cluster itself does the work.

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::health::quorum;
use ottla_controller::balance::{self, Obstacle, Plan, Role, Scope};
use ottla_protocol::topic_name::hidden_id;
use ottla_protocol::types::BrokerId;

use crate::placement::{Placement, Remaining};

/// Marks the node as leaving in `placement`. Returns the moves that empty it, and whether it is a
/// voter.
pub fn plan(
    cluster: &mut Cluster,
    placement: &mut Placement,
    id: BrokerId,
) -> Outcome<(Plan, bool)> {
    let voters = quorum(cluster)
        .into_iter()
        .flat_map(|one| one.current_voters);
    let is_voter = voters.into_iter().any(|voter| voter.replica_id.0 == id.0);
    match placement.brokers.iter_mut().find(|broker| broker.id == id) {
        Some(broker) => broker.role = Role::Leaving,
        None if is_voter => {}
        None => {
            let what = format!("node {id} is neither a registered broker nor a voter");
            return Err(Error::new(Reason::UnknownNode, ErrorKind::NotFound, what)
                .hint("`ottla cluster describe` lists the brokers"));
        }
    }
    let plan = balance::plan(&placement.brokers, &placement.partitions, Scope::Leaving);
    Ok((plan, is_voter))
}

/// Refuses a plan that cannot empty the broker, or that weakens the separation of racks.
pub fn check(
    placement: &Placement,
    plan: &Plan,
    id: BrokerId,
    allows_fewer_racks: bool,
) -> Outcome {
    let refusal = |at: usize, count: usize, why: &str, hint: &str| {
        let partition = &placement.partitions[at];
        let others = if count > 1 {
            format!(" and {} more", count - 1)
        } else {
            String::new()
        };
        let what = format!("node {id} cannot be decommissioned");
        let why = format!("{}-{}{others}: {why}", partition.topic, partition.index);
        Err(
            Error::new(Reason::NodeChangeRefused, ErrorKind::Conflict, what)
                .why(why)
                .hint(hint),
        )
    };
    let stuck = || plan.stuck.iter().filter(|(_, broker, _)| *broker == id);
    if let Some((at, _, obstacle)) = stuck().next() {
        let hint = match obstacle {
            _ if hidden_id(&placement.partitions[*at].topic).is_some() => {
                "this topic is deleted and kept for `ottla topic undelete`; `ottla topic deleted \
                 --purge ID` removes it"
            }
            Obstacle::NoLeader => {
                "`ottla cluster health` shows what the partition waits for; delete the topic if \
                 it is lost"
            }
            Obstacle::NoBroker => {
                "add or start a broker, or lower the replicas with `ottla topic alter`"
            }
            Obstacle::NoSpace => "add a broker or disk space, or lower the retention",
        };
        let count = stuck().filter(|(.., other)| other == obstacle).count();
        return refusal(*at, count, &obstacle.to_string(), hint);
    }
    let is_its = |at: usize| placement.partitions[at].replicas.contains(&id);
    let weakened = || {
        plan.moves
            .iter()
            .filter(|one| one.loses_a_rack && is_its(one.partition))
    };
    match weakened().next().filter(|_| !allows_fewer_racks) {
        Some(first) => refusal(
            first.partition,
            weakened().count(),
            "the replicas would be in fewer racks than now",
            "add a broker in the same rack first, or add --allow-fewer-racks",
        ),
        None => Ok(()),
    }
}

pub fn remaining(placement: &Placement, id: BrokerId) -> Remaining {
    let mut left = Remaining::default();
    for (partition, state) in placement.iter() {
        if partition.replicas.contains(&id) {
            left.partitions += 1;
            left.bytes += partition.size_bytes;
        } else if state.removing.contains(&id) {
            left.partitions += 1;
            left.bytes += placement.bytes_left(partition, state);
        }
    }
    left
}
