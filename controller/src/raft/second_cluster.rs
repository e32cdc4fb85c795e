//! What a controller contributes to the detection of a second cluster, which a node forms if it
//! has lost its disk and cannot reach its quorum. `broker/src/cluster/peers/claims.rs` has the
//! rule.
//!
//! A node that has given way keeps all its files, and adds a marker that prevents the next start.
//! Without the marker, it would serve again until the other quorum had reconnected.

use ottla_protocol::types::BrokerId;
use ottla_storage::disk::{Disk, write_file_atomically};

use super::wire::raft_id;
use super::{Controller, ControllerError};
use crate::record::{ControllerAddress, NodeState};

pub(super) const MARKER: &str = "ottla-metadata/second-cluster";

impl Controller {
    pub fn is_only_voter(&self) -> bool {
        self.node.store().members().voters == [self.node.raft.id]
    }

    /// Whether this node votes in a quorum that has a leader. If another voter has replaced that
    /// leader, this becomes false within two election timeouts.
    pub fn is_in_working_quorum(&self) -> bool {
        let voters = &self.node.store().members().voters;
        let has_leader = self.leader().is_some_and(|leader| self.knows(leader));
        let can_campaign =
            voters.contains(&self.node.raft.id) && !self.is_joining() && !self.is_stalled();
        self.is_only_voter() || (has_leader && can_campaign)
    }

    /// Whether `node` is or was a member, as far as this node's metadata shows.
    pub fn knows(&self, node: BrokerId) -> bool {
        let members = self.node.store().members();
        members.voters.contains(&raft_id(node))
            || members.learners.contains(&raft_id(node))
            || self.image.brokers.get(node).is_some()
            || *self.image.nodes.of(node) != NodeState::default()
    }

    /// Returns the address that this node announces for its controller listener.
    pub fn address(&self) -> Option<&ControllerAddress> {
        self.options.settings.address.as_ref()
    }

    /// Stops for good, because `claimant`, a node of cluster `cluster_id`, has this node in its
    /// quorum. Returns the error with which the node exits.
    pub fn give_way(&mut self, claimant: BrokerId, cluster_id: &str) -> ControllerError {
        self.stop();
        let claim = format!("node {claimant} of cluster {cluster_id} has this node in its quorum");
        tracing::error!("{claim}, but this node has the metadata of another quorum");
        let text = format!("{claim}\n");
        if let Err(error) = write_file_atomically(self.node.store().disk(), MARKER, text.as_bytes())
        {
            tracing::error!(%error, "could not write {MARKER}; do not start this node again");
        }
        ControllerError::SecondCluster
    }
}

/// Fails if an earlier process has given way.
pub(super) fn check_marker(disk: &dyn Disk) -> Result<(), ControllerError> {
    if disk.exists(MARKER).map_err(ControllerError::io(MARKER))? {
        return Err(ControllerError::SecondCluster);
    }
    Ok(())
}
