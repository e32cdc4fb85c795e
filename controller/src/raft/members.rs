//! Quorum membership: adds, promotes, demotes and removes nodes, one change at a time.
//!
//! Every node announces its role ([`Controller::note_announcement`]), and the leader acts on it. A
//! node always joins as a learner, and is promoted to voter, if it wants to vote, once it has all
//! committed entries. A known member with an empty disk has lost entries that it acknowledged, so
//! it is removed and added again as a new node. It casts no vote until the leader's snapshot has
//! arrived, so a node that has lost its state never helps to elect a leader. A node whose log is
//! shorter than the leader expects was restored from an older copy, and is handled the same way.
//!
//! `voters.rs` decides which nodes should vote.
//!
//! Raft silently ignores a change that is proposed before the previous one is applied, and still
//! returns Ok, so a change is proposed only when none is pending. The leader takes a snapshot after
//! each change, because an earlier snapshot would not list the new member.

use raft::eraftpb::{ConfChangeSingle, ConfChangeType};

use uuid::Uuid;

use super::*;

/// The state that a node announces about itself.
#[derive(Clone, PartialEq, Eq)]
pub struct Announcement {
    /// Identifies the node's process. A node loses no state within one incarnation.
    pub incarnation: Uuid,
    pub wants_to_vote: bool,
    /// The node has an empty disk and is waiting to be added.
    pub is_joining: bool,
    /// `None` if the node runs a release that does not announce its settings.
    pub settings: Option<QuorumSettings>,
}

pub(super) struct AnnouncedNode {
    pub(super) latest: Announcement,
    /// This leader has already added the node's current incarnation to the quorum.
    is_added: bool,
    /// The ticks since the latest announcement; the maximum if the process is known to have exited.
    pub(super) silent_ticks: usize,
}

impl Controller {
    /// Records the role that a node has announced. Call it for every announcement.
    pub fn note_announcement(&mut self, node: BrokerId, latest: Announcement) {
        let known = self.announced_nodes.get(&raft_id(node));
        let same = known.filter(|known| known.latest.incarnation == latest.incarnation);
        let announced = AnnouncedNode {
            is_added: same.is_some_and(|known| known.is_added),
            latest,
            silent_ticks: 0,
        };
        self.announced_nodes.insert(raft_id(node), announced);
    }

    /// Handles a heartbeat from a node's process, which names the leader of its term. A controller
    /// that is blocked on its disk sends nothing, so this heartbeat substitutes for Raft's, in both
    /// directions. If the disk blocks for too long, the heartbeat is ignored and an election
    /// follows.
    pub fn on_peer_heartbeat(&mut self, node: BrokerId, term: u64, leader: Option<BrokerId>) {
        let timeout_ticks = DISK_STALL_TIMEOUTS * self.options.election_ticks as u32;
        let peer = raft_id(node);
        let raft = &mut self.node.raft;
        // A voter names a new leader only after it has synced that leader's first entry.
        let awaits_first_answer = raft.state == StateRole::Leader
            && raft.prs().get(peer).is_some_and(|it| it.matched == 0);
        let agrees = raft.term == term
            && leader.map_or(awaits_first_answer, |it| raft_id(it) == raft.leader_id);
        let silent = self.silent.get(&peer);
        if !agrees || silent.is_none_or(|ticks| *ticks >= timeout_ticks) {
            return;
        }
        if raft.state == StateRole::Follower && raft.leader_id == peer {
            raft.election_elapsed = 0;
        } else if raft.state == StateRole::Leader
            && let Some(progress) = raft.mut_prs().get_mut(peer)
        {
            progress.recent_active = true;
        }
    }

    /// Whether this node is waiting to be added to a quorum.
    pub fn is_joining(&self) -> bool {
        self.node.store().is_joining() || self.lost_to.is_some()
    }

    /// Detects lost entries. A leader's heartbeat commits only entries that this node has
    /// acknowledged, so a commit index beyond the log end means that some are missing.
    pub(super) fn notice_lost_entries(&mut self, message: &Message) {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat;
        if is_heartbeat && message.term >= raft.term && message.commit > last && !self.is_joining()
        {
            tracing::warn!(
                log_end = last,
                confirmed = message.commit,
                "the metadata log has lost acknowledged entries and was probably restored from a \
                 copy: this node rejoins the quorum as a learner"
            );
            self.lost_to = Some(message.commit);
        }
    }

    /// Clears `lost_to` once the leader has re-added this node as a learner and it has caught up.
    pub(super) fn notice_rejoined(&mut self) {
        let raft = &self.node.raft;
        let applied = self.image.applied.0.unsigned_abs();
        let is_learner = raft.store().members().learners.contains(&raft.id);
        self.lost_to.take_if(|lost| is_learner && applied >= *lost);
    }

    /// Whether this node's quorum has been bootstrapped but has no further entries.
    pub fn is_untouched(&self) -> bool {
        self.node.store().is_untouched()
    }

    /// Handles the known exit of a node's process. If that node was the leader, the election
    /// timeout is skipped: the first remaining voter campaigns immediately, and the others soon
    /// after.
    pub fn peer_ended(&mut self, node: BrokerId) {
        let peer = raft_id(node);
        if let Some(announced) = self.announced_nodes.get_mut(&peer) {
            announced.silent_ticks = usize::MAX;
        }
        let raft = &mut self.node.raft;
        if self.stopped || self.stalled.is_some() || raft.leader_id != peer {
            return;
        }
        // Forget the leader, because a node that believes in a live leader refuses to vote for
        // another.
        raft.leader_id = 0;
        let voters = &raft.store().members().voters;
        let before = voters.iter().filter(|id| **id != peer && **id < raft.id);
        let rank = before.count();
        if !voters.contains(&raft.id) || self.lost_to.is_some() {
            return;
        }
        match rank {
            0 => {
                if let Err(error) = self.node.campaign() {
                    tracing::debug!(%error, "could not start an early election");
                }
            }
            // Each later voter campaigns two ticks after the previous one. The election timeout is
            // at least `election_ticks`.
            rank => raft.election_elapsed = self.options.election_ticks.saturating_sub(2 * rank),
        }
        self.after_raft();
    }

    /// Transfers leadership to an up-to-date voter that `accept` allows, if there is one.
    pub fn hand_over(&mut self, accept: impl Fn(BrokerId) -> bool) {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader || self.stopped || self.stalled.is_some() {
            return;
        }
        let committed = raft.raft_log.committed;
        let others = raft.store().members().voters.iter().copied();
        let matched = |id: u64| raft.prs().get(id).map_or(0, |progress| progress.matched);
        let next = others
            .filter(|id| *id != raft.id && broker_id(*id).is_some_and(&accept))
            .max_by_key(|id| matched(*id));
        if let Some(next) = next.filter(|id| matched(*id) >= committed) {
            self.node.transfer_leader(next);
            self.after_raft();
        }
    }

    /// On the leader, proposes the next membership change towards the roles that the nodes have
    /// announced.
    pub(super) fn change_members(&mut self) {
        if self.node.raft.has_pending_conf() {
            return;
        }
        let Some((id, kind)) = self.next_addition().or_else(|| self.next_removal()) else {
            return;
        };
        let change_type = kind as i32;
        let change = ConfChangeV2 {
            changes: vec![ConfChangeSingle {
                change_type,
                node_id: id,
            }],
            ..ConfChangeV2::default()
        };
        match self.node.propose_conf_change(Vec::new(), change) {
            Ok(()) => {
                let announcement = self.announced_nodes.get_mut(&id);
                if let Some(announcement) = announcement {
                    announcement.is_added |= change_type == ConfChangeType::AddLearnerNode as i32;
                }
                tracing::info!(
                    node = broker_id(id).map_or(-1, |id| id.0),
                    change = ?kind,
                    "proposed a metadata quorum membership change"
                );
            }
            Err(error) => {
                tracing::debug!(%error, "could not propose a quorum membership change yet")
            }
        }
    }

    fn next_addition(&self) -> Option<(u64, ConfChangeType)> {
        let raft = &self.node.raft;
        let members = raft.store().members();
        self.announced_nodes.iter().find_map(|(id, announced)| {
            let announcement = &announced.latest;
            let votes = members.voters.contains(id);
            let learns = members.learners.contains(id);
            if *id == raft.id || !self.is_running(*id) {
                return None;
            }
            if !votes && !learns {
                return Some((*id, ConfChangeType::AddLearnerNode));
            }
            let matched = raft.prs().get(*id).map_or(0, |progress| progress.matched);
            if announcement.is_joining && !announced.is_added {
                // The node has an empty disk. Remove it first if it is a voter or has acknowledged
                // entries.
                let forgot = votes || matched > 0;
                return forgot.then_some((*id, ConfChangeType::RemoveNode));
            }
            let is_ready = matched >= raft.raft_log.committed;
            let wanted = learns
                && announcement.wants_to_vote
                && !announcement.is_joining
                && self.may_vote(*id);
            (wanted && is_ready).then_some((*id, ConfChangeType::AddNode))
        })
    }

    /// Rejects messages that a joining node must not act on. It has no state to base a vote on, and
    /// must not accept a snapshot that lists it as a voter, because then the leader does not yet
    /// know that it has lost its state.
    pub(super) fn check_while_joining(&self, message: &Message) -> Result<(), StepError> {
        if !self.is_joining() {
            return Ok(());
        }
        let snapshot = message.snapshot.as_ref();
        let metadata = snapshot.and_then(|snapshot| snapshot.metadata.as_ref());
        let members = metadata.and_then(|metadata| metadata.conf_state.as_ref());
        let as_voter = members.is_some_and(|members| members.voters.contains(&self.node.raft.id));
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                Err(StepError::NotYetMember)
            }
            MessageType::MsgTimeoutNow => Err(StepError::NotYetMember),
            MessageType::MsgSnapshot if as_voter => Err(StepError::NotYetMember),
            _ => Ok(()),
        }
    }
}
