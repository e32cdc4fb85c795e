//! Plans the moves that even out the brokers of a running cluster.

use ottla_controller::balance::{self, Move, Plan, Scope};
use ottla_protocol::types::BrokerId;

use crate::placement::Placement;

pub fn plan(placement: &Placement) -> Plan {
    let mut plan = balance::plan(&placement.brokers, &placement.partitions, Scope::All);
    add_elections(placement, &mut plan);
    plan
}

/// Adds the partitions whose replicas stay as they are, but whose preferred leader does not lead
/// although it could. A move to the same replicas elects it.
fn add_elections(placement: &Placement, plan: &mut Plan) {
    let planned: Vec<_> = plan.moves.iter().map(|one| one.partition).collect();
    for (at, (partition, state)) in placement.iter().enumerate() {
        let should_lead = |id: &BrokerId| {
            state.leader.is_some_and(|leader| leader != *id)
                && state.isr.contains(id)
                && !placement.is_drained(*id)
        };
        if !partition.is_reassigning
            && partition.replicas.first().is_some_and(should_lead)
            && planned.binary_search(&at).is_err()
        {
            plan.moves.push(Move {
                partition: at,
                replicas: partition.replicas.clone(),
                loses_a_rack: false,
            });
        }
    }
    plan.moves.sort_by_key(|one| one.partition);
}
