//! Applies the rules for a contested node id to the controller's input: those for two clusters
//! (`broker/src/cluster/peers/claims.rs`), and those for two processes
//! (`broker/src/cluster/peers/processes.rs`).

use std::time::{Duration, Instant};

use ottla_controller::record::BrokerEpoch;
use ottla_controller::{Command, ControllerError};
use ottla_protocol::types::BrokerId;

use super::{ControllerDriver, ControllerQueue};
use crate::cluster::peers::{Greeting, MembershipState, NOT_REGISTERED, claims};

/// How long a claim against one of several voters must last. A voter that has only missed a change
/// of the leader notices that sooner.
const CLAIM_LASTS: Duration = Duration::from_secs(5);

impl ControllerQueue {
    /// Returns the broker epoch that this process announces to its peers.
    pub fn broker_epoch(&self) -> BrokerEpoch {
        self.registered.get().copied().unwrap_or(NOT_REGISTERED)
    }
}

impl ControllerDriver {
    /// Records the broker epoch with which this node's broker is registered.
    pub fn registered(&mut self, epoch: BrokerEpoch) {
        self.event_queue.registered.get_or_init(|| epoch);
        if let Some(cluster_peers) = &self.cluster_peers {
            cluster_peers.peers.greet();
        }
    }

    /// Returns the broker epoch of the process of `node` that this node has last heard. If that
    /// process has announced none, the current registration is taken to be its own.
    pub(super) fn epoch_of_last_process(&self, node: BrokerId) -> Option<BrokerEpoch> {
        let registered = || Some(self.controller.image().brokers.get(node)?.epoch);
        self.processes.broker_epoch(node).or_else(registered)
    }

    /// Fails if the peer shows that this node belongs to a second cluster.
    pub(super) fn check_claim(
        &mut self,
        peer: &Greeting,
        now: Instant,
    ) -> Result<(), ControllerError> {
        if !claims::is_claimed(&self.controller, peer) {
            self.claimed_since.remove(&peer.node);
            return Ok(());
        }
        let since = *self.claimed_since.entry(peer.node).or_insert(now);
        let since = since.max(self.awake_since.unwrap_or(now));
        if !self.controller.is_only_voter() && now.saturating_duration_since(since) < CLAIM_LASTS {
            return Ok(());
        }
        let cluster_id = peer.cluster_id.as_deref().unwrap_or_default();
        Err(self.controller.give_way(peer.node, cluster_id))
    }

    /// Whether this node's quorum works and has never admitted `node`. A Raft message from such a
    /// node could replace this node's metadata with that of another quorum.
    pub(super) fn is_stranger(&self, node: BrokerId) -> bool {
        !self.controller.knows(node) && self.controller.is_in_working_quorum()
    }

    /// Whether the peer must not be added to this quorum, because it has the metadata of another
    /// one or has not yet said whether it has any.
    pub(super) fn ignores(&mut self, peer: &Greeting) -> bool {
        if !claims::has_other_history(&self.controller, peer) {
            return peer.membership == MembershipState::Starting
                && !self.controller.knows(peer.node);
        }
        // A follower may only be behind.
        if self.obsolete.insert(peer.node) && self.controller.is_leader() {
            tracing::error!(
                node = %peer.node,
                "ignoring a node that has this cluster's id but belongs to another metadata \
                 quorum; format only one node of a cluster with --standalone"
            );
        }
        true
    }

    /// Whether the command is a registration that this node, as the quorum leader, may not decide
    /// yet, because the registered process may still be running.
    pub(super) fn is_premature(&self, command: &Command, now: Instant) -> bool {
        let Command::RegisterBroker(request) = command else {
            return false;
        };
        if !self.controller.is_leader() || request.broker_id == self.controller.node_id() {
            return false;
        }
        let leader_since = self.leader_since.unwrap_or(now);
        let since = leader_since.max(self.awake_since.unwrap_or(now));
        let image = self.controller.image();
        let known = image.brokers.get(request.broker_id);
        let session = self.event_queue.heartbeats.session_timeout();
        let processes = &self.processes;
        known.is_some_and(|known| !processes.may_replace(known, request, session, since, now))
    }

    /// Fails if the metadata has a newer registration of this broker than that of this process.
    pub(super) fn check_registration(&self) -> Result<(), ControllerError> {
        let image = self.controller.image();
        let known = image.brokers.get(self.controller.node_id());
        known.map_or(Ok(()), |known| self.check_not_replaced(known.epoch))
    }

    /// Handles a peer's report that it is connected to another process of this broker. The report
    /// counts only if this process has no lease, because the peer may belong to a copy of the
    /// cluster.
    pub(super) fn check_rival(
        &self,
        epoch: BrokerEpoch,
        now: Instant,
    ) -> Result<(), ControllerError> {
        if self.event_queue.heartbeats.lease().holds(now) {
            return Ok(());
        }
        self.check_not_replaced(epoch)
    }

    fn check_not_replaced(&self, newest: BrokerEpoch) -> Result<(), ControllerError> {
        let node_id = self.controller.node_id();
        match self.event_queue.registered.get() {
            Some(own) if *own < newest => Err(ControllerError::Replaced { node_id }),
            _ => Ok(()),
        }
    }
}
