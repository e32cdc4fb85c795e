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
                && !placement.is_full(*id)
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

#[cfg(test)]
mod tests {
    use ottla_controller::balance::{BrokerLoad, PartitionLoad, Role};
    use ottla_protocol::disk_usage::DiskUsage;
    use ottla_protocol::messages::DescribeLogDirsResponse;
    use ottla_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;

    use super::*;
    use crate::placement::PartitionState;

    #[test]
    fn a_preferred_leader_whose_disk_is_full_is_not_elected() {
        let ids = [1, 2].map(BrokerId);
        let broker = |id| BrokerLoad {
            id,
            rack: None,
            role: Role::Open,
            capacity_bytes: None,
        };
        for (free_bytes, elections) in [(1 << 30, 1), (0, 0)] {
            let dir = DescribeLogDirsResult::default()
                .with_total_bytes(1 << 31)
                .with_usable_bytes(free_bytes);
            let mut usage = DiskUsage::default();
            usage.add(
                ids[0],
                &DescribeLogDirsResponse::default().with_results(vec![dir]),
            );
            let placement = Placement {
                brokers: ids.map(broker).into(),
                offline: Vec::new(),
                nodes: [].into(),
                partitions: vec![PartitionLoad {
                    topic: "t".into(),
                    index: 0,
                    replicas: ids.into(),
                    size_bytes: 0,
                    has_leader: true,
                    is_reassigning: false,
                }],
                states: vec![PartitionState {
                    leader: Some(ids[1]),
                    isr: ids.into(),
                    ..PartitionState::default()
                }],
                usage,
            };
            assert_eq!(plan(&placement).moves.len(), elections);
        }
    }
}
