//! Decides which nodes should vote, and checks an operator's changes to the voters.
//!
//! A node becomes a voter if an operator has added it, or if the leader's
//! `controller.quorum.voters` lists it and no operator has removed it. A leader without that key
//! admits every controller. A voter is removed if an operator asks for it, or if it is stopped and
//! no running voter lists it any more. A removed node that is running stays in the quorum as a
//! learner, because a broker needs the metadata log.
//!
//! No voter is removed unless a majority of the remaining voters is running. The check is made when
//! the command is decided, and again when the change is proposed.

use ottla_protocol::types::BrokerId;
use raft::eraftpb::ConfChangeType;

use super::Controller;
use super::wire::{broker_id, raft_id};
use crate::command::{Command, CommandReply, NodeChange, NodeError};
use crate::decide::Decision;
use crate::record::{ControllerAddress, MetadataRecord, NodeState};
use crate::version::Level;

/// A node counts as running for this many election timeouts after its last announcement.
const RUNNING_TIMEOUTS: usize = 2;

impl Controller {
    /// Returns the addresses that the voters have announced, as recorded in the metadata.
    pub fn voter_addresses(&self) -> Vec<(BrokerId, ControllerAddress)> {
        let voters = self.voters().iter().filter_map(|id| broker_id(*id));
        let address = |id| Some((id, self.image.nodes.of(id).controller_address.clone()?));
        voters.filter_map(address).collect()
    }

    fn voters(&self) -> &[u64] {
        &self.node.store().members().voters
    }

    fn state_of(&self, id: u64) -> &NodeState {
        self.image.nodes.of(broker_id(id).unwrap_or(BrokerId::NONE))
    }

    fn running_ticks(&self) -> usize {
        RUNNING_TIMEOUTS * self.options.election_ticks
    }

    pub(super) fn is_running(&self, id: u64) -> bool {
        let announced = self.announced_nodes.get(&id);
        id == self.node.raft.id
            || announced.is_some_and(|node| node.silent_ticks < self.running_ticks())
    }

    /// Unlike `!is_running`, this is false for a node that this process has had no time to hear.
    fn is_stopped(&self, id: u64) -> bool {
        let could_be_heard =
            self.announced_nodes.contains_key(&id) || self.age_ticks >= self.running_ticks();
        could_be_heard && !self.is_running(id)
    }

    /// Whether a node that wants to vote may be promoted.
    pub(super) fn may_vote(&self, id: u64) -> bool {
        let listed = &self.options.voters;
        let is_listed = listed.is_empty() || listed.iter().any(|node| raft_id(*node) == id);
        let state = self.state_of(id);
        !state.is_leaving() && state.votes.unwrap_or(is_listed || self.options.admits_all)
    }

    /// Whether the running voters agree that `controller.quorum.voters` no longer has this voter.
    /// A voter that does not use the key has no say if an operator added it. Otherwise it may
    /// have admitted the node itself, so the node stays.
    fn is_unlisted(&self, id: u64) -> bool {
        let running = self
            .voters()
            .iter()
            .filter(|other| self.is_running(**other));
        let mut is_omitted = false;
        for other in running {
            let settings = match self.announced_nodes.get(other) {
                _ if *other == self.node.raft.id => Some(&self.options.settings),
                announced => announced.and_then(|node| node.latest.settings.as_ref()),
            };
            match settings.map(|settings| &settings.listed_voters[..]) {
                Some([]) if self.state_of(*other).votes == Some(true) => {}
                None | Some([]) => return false,
                Some(listed) if listed.iter().any(|node| raft_id(*node) == id) => return false,
                Some(_) => is_omitted = true,
            }
        }
        is_omitted
    }

    /// Returns the next change that takes a vote away, or drops a node that is gone for good.
    pub(super) fn next_removal(&self) -> Option<(u64, ConfChangeType)> {
        let mut others = self.voters().iter().filter(|id| **id != self.node.raft.id);
        let voter = others.find_map(|&id| {
            let is_unwanted = match self.state_of(id).votes {
                Some(votes) => !votes,
                None => self.removals.contains(&id) || self.is_stopped(id) && self.is_unlisted(id),
            };
            let kind = if self.is_running(id) {
                ConfChangeType::AddLearnerNode
            } else {
                ConfChangeType::RemoveNode
            };
            (is_unwanted && self.check_majority_without(id, &[]).is_ok()).then_some((id, kind))
        });
        let is_gone = |id: &&u64| {
            let is_broker = broker_id(**id).is_some_and(|id| self.image.brokers.get(id).is_some());
            self.state_of(**id).votes == Some(false) && !is_broker && self.is_stopped(**id)
        };
        let learner = self.node.store().members().learners.iter().find(is_gone);
        voter.or_else(|| learner.map(|id| (*id, ConfChangeType::RemoveNode)))
    }

    /// Checks that the quorum keeps a running majority without voter `id` and the voters `leaving`.
    fn check_majority_without(&self, id: u64, leaving: &[u64]) -> Result<(), NodeError> {
        let node = broker_id(id).unwrap_or(BrokerId::NONE);
        let stays = |other: &&u64| **other != id && !leaving.contains(other);
        let remaining: Vec<_> = self.voters().iter().filter(stays).collect();
        let can_vote = |other: &&&u64| {
            let announced = self.announced_nodes.get(other);
            self.is_running(***other) && !announced.is_some_and(|node| node.latest.is_joining)
        };
        let running = remaining.iter().filter(can_vote).count();
        match remaining.len() {
            0 => Err(NodeError::LastVoter(node)),
            voters if running <= voters / 2 => Err(NodeError::NoMajority {
                node,
                running,
                voters,
            }),
            _ => Ok(()),
        }
    }

    /// Gives up the leadership if this node should not have it: a leader does not remove itself.
    pub(super) fn step_down_if_unwanted(&mut self) {
        let unfitness = |state: &NodeState| (state.votes == Some(false), state.is_drained);
        let own = unfitness(self.state_of(self.node.raft.id));
        if own == (false, false) || self.node.raft.lead_transferee.is_some() {
            return;
        }
        let is_better = |id: &u64| self.is_running(*id) && unfitness(self.state_of(*id)) < own;
        let better: Vec<u64> = self.voters().iter().copied().filter(is_better).collect();
        self.hand_over(|id| better.contains(&raft_id(id)));
    }

    /// Records the controller addresses that nodes announce. A node whose configuration lists only
    /// former voters finds the current ones through these.
    pub(super) fn record_addresses(&mut self) {
        let Some(image) = self.proposals.image() else {
            return;
        };
        if Level::of(image) < Level::OPERATIONS || self.announced_nodes.is_empty() {
            return;
        }
        let others = self.announced_nodes.iter();
        let others = others.filter_map(|(id, node)| Some((*id, node.latest.settings.as_ref()?)));
        let nodes = others.filter(|(id, _)| *id != self.node.raft.id && self.is_running(*id));
        let nodes = nodes.chain([(self.node.raft.id, &self.options.settings)]);
        let records = nodes.filter_map(|(id, settings)| {
            let node_id = broker_id(id)?;
            let state = image.nodes.of(node_id);
            (state.controller_address != settings.address && !state.is_leaving()).then(|| {
                let controller_address = settings.address.clone();
                let state = NodeState {
                    controller_address,
                    ..state.clone()
                };
                MetadataRecord::Node { node_id, state }
            })
        });
        let records: Vec<_> = records.collect();
        if !records.is_empty()
            && let Err(refusal) = self.propose(&records, 0)
        {
            tracing::debug!(%refusal, "could not record the addresses of the controllers yet");
        }
    }

    /// Rejects a change of a node that the state of the quorum does not allow. `decide` cannot
    /// check this, because it knows only the metadata.
    pub(super) fn check_node_change(&mut self, command: &Command, decision: Decision) -> Decision {
        let Command::ChangeNode { node_id, change } = *command else {
            return decision;
        };
        if let Err(error) = self.check_quorum_allows(node_id, change) {
            return Decision::unchanged(CommandReply::NodeChanged(Err(error)));
        }
        // A stopped voter prevents an upgrade from being finalised, so its removal needs no record.
        let id = raft_id(node_id);
        let level = Level::of(self.proposals.image().unwrap_or(&self.image));
        if change == NodeChange::RemoveVoter && level < Level::OPERATIONS && !self.is_running(id) {
            self.removals.insert(id);
            return Decision::unchanged(decision.reply);
        }
        decision
    }

    fn check_quorum_allows(&self, node: BrokerId, change: NodeChange) -> Result<(), NodeError> {
        let id = raft_id(node);
        let is_voter = self.voters().contains(&id);
        let image = self.proposals.image().unwrap_or(&self.image);
        let state = image.nodes.of(node);
        let is_removed = |other: &u64| {
            broker_id(*other).is_some_and(|other| image.nodes.of(other).votes == Some(false))
        };
        let leaving: Vec<u64> = self.voters().iter().copied().filter(is_removed).collect();
        let announced = self.announced_nodes.get(&id);
        // The steps that grow a Kafka quorum also work if this leader was first to add the voter.
        let may_confirm =
            self.options.admits_all && state.votes.is_none() && id != self.node.raft.id;
        match change {
            NodeChange::AddVoter if is_voter && state.votes != Some(false) && !may_confirm => {
                Err(NodeError::AlreadyAVoter(node))
            }
            NodeChange::AddVoter if !self.is_running(id) => Err(NodeError::NotRunning(node)),
            NodeChange::AddVoter if announced.is_some_and(|one| !one.latest.wants_to_vote) => {
                Err(NodeError::NotAController(node))
            }
            NodeChange::RemoveVoter | NodeChange::Decommission if is_voter => {
                self.check_majority_without(id, &leaving)
            }
            // An addition that has not taken effect yet can be withdrawn.
            NodeChange::RemoveVoter if state.votes != Some(true) => Err(NodeError::NotAVoter(node)),
            NodeChange::Decommission
                if !state.is_leaving() && image.brokers.get(node).is_none() =>
            {
                Err(NodeError::UnknownBroker(node))
            }
            NodeChange::FinishDecommission | NodeChange::UnregisterController if is_voter => {
                Err(NodeError::InUse(node))
            }
            _ => Ok(()),
        }
    }
}
