//! The addresses of the controllers, as tools get them from DescribeCluster and DescribeQuorum.

use std::collections::BTreeMap;

use ottla_config::{Address, Config, ListenerName};
use ottla_controller::{MetadataImage, QuorumState};
use ottla_protocol::types::BrokerId;

/// Returns the controller listener of each node that has one. The metadata lacks the addresses in a
/// cluster of one node and before feature level 1, so this node's configuration completes it.
pub(crate) fn addresses(config: &Config, image: &MetadataImage) -> BTreeMap<BrokerId, Address> {
    let address = |host: &str, port| Address {
        host: host.to_owned(),
        port,
    };
    let replication = &config.replication;
    let listed = replication
        .voters
        .iter()
        .filter(|voter| image.nodes.of(voter.id).votes != Some(false));
    let listed = listed.map(|voter| (voter.id, address(&voter.host, voter.port)));
    let recorded = image.nodes.iter().filter_map(|(id, state)| {
        let recorded = state.controller_address.as_ref()?;
        Some((id, address(&recorded.host, recorded.port)))
    });
    let own = replication.controller_address.clone();
    let own = own.filter(|_| replication.is_controller);
    let all = listed
        .chain(recorded)
        .chain(own.map(|own| (BrokerId(config.node_id), own)));
    all.filter(|(id, _)| image.nodes.of(*id).decommissioned_dirs.is_none())
        .collect()
}

/// Returns the nodes' addresses for one of this node's further controller listeners, as they have
/// announced them to the quorum leader. Returns `None` for any other listener.
pub(crate) fn admin_addresses(
    config: &Config,
    quorum: &QuorumState,
    listener: &ListenerName,
) -> Option<BTreeMap<BrokerId, Address>> {
    let own = config.replication.admin_addresses.get(listener)?;
    let nodes = quorum.voters.iter().chain(&quorum.observers);
    let announced = nodes.filter_map(|node| {
        let address = node.admin_addresses.get(listener.as_str())?;
        Some((
            node.id,
            Address {
                host: address.host.to_string(),
                port: address.port,
            },
        ))
    });
    Some(
        announced
            .chain([(BrokerId(config.node_id), own.clone())])
            .collect(),
    )
}
