//! Who belongs to the quorum: nodes are taken in, and become voters, one change at a time.
//!
//! Every node says what it is ([`Controller::greeted`]); the leader acts on it. A node is a learner
//! first, whatever it wants to be, and votes once it has everything that is committed. One whose
//! disk is empty although the quorum knows it has lost what it promised: it is removed and comes in
//! as if it were new. Until the leader's snapshot has arrived it votes for nobody, so no leader is
//! elected with the help of a node that has forgotten. A node whose log is shorter than the leader
//! knows it to be was restored from an older copy, and takes the same way.
//!
//! Raft turns a second change that is proposed before the first is applied into nothing and says
//! Ok, so one is proposed only when none is pending. After each change the leader takes a snapshot:
//! a snapshot from before would not name the newcomer.

use raft::eraftpb::{ConfChangeSingle, ConfChangeType};

use uuid::Uuid;

use super::*;

/// What a node has said of itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Newcomer {
    wants_to_vote: bool,
    /// It waits to be taken in with an empty disk.
    is_joining: bool,
    /// Of its process: within one nothing is forgotten.
    incarnation: Uuid,
    /// This leader has taken that process in.
    is_taken_in: bool,
}

impl Controller {
    /// A node has told what it is; call it whenever one does.
    pub fn greeted(&mut self, node: BrokerId, incarnation: Uuid, wants_to_vote: bool, joins: bool) {
        let known = self.newcomers.get(&raft_id(node));
        let same = known.filter(|known| known.incarnation == incarnation);
        let newcomer = Newcomer {
            wants_to_vote,
            is_joining: joins,
            incarnation,
            is_taken_in: same.is_some_and(|known| known.is_taken_in),
        };
        self.newcomers.insert(raft_id(node), newcomer);
    }

    /// A heartbeat of a node's process says who leads in its term. While its controller waits for
    /// the disk it sends nothing, and the heartbeat stands in for raft's, in both directions. A
    /// disk that takes too long is a reason for an election, though.
    pub fn peer_lives(&mut self, node: BrokerId, term: u64, leader: Option<BrokerId>) {
        let patience = DISK_PATIENCE * self.options.election_ticks as u32;
        let (peer, raft) = (raft_id(node), &mut self.node.raft);
        let agrees = raft.term == term && leader.map(raft_id) == Some(raft.leader_id);
        let silent = self.silent.get(&peer);
        if !agrees || silent.is_none_or(|ticks| *ticks >= patience) {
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

    /// This node waits to be taken into a quorum.
    pub fn is_joining(&self) -> bool {
        self.node.store().is_joining() || self.lost_to.is_some()
    }

    /// A leader's heartbeat commits only entries that this node has confirmed.
    pub(super) fn notice_lost_entries(&mut self, message: &Message) {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat;
        if is_heartbeat && message.term >= raft.term && message.commit > last && !self.is_joining()
        {
            tracing::warn!(
                log_end = last,
                confirmed = message.commit,
                "the metadata log is older than it was, probably restored from a copy: this node \
                 rejoins the quorum as a learner"
            );
            self.lost_to = Some(message.commit);
        }
    }

    /// The leader has removed this node and added it as a learner, which has caught up.
    pub(super) fn notice_rejoined(&mut self) {
        let (raft, applied) = (&self.node.raft, self.image.applied.0.unsigned_abs());
        let is_learner = raft.store().members().learners.contains(&raft.id);
        self.lost_to.take_if(|lost| is_learner && applied >= *lost);
    }

    /// The quorum of this node was founded, and nothing has happened in it yet.
    pub fn is_untouched(&self) -> bool {
        self.node.store().is_untouched()
    }

    /// The process of a node is known to have ended. If it led, nobody needs to wait for the end of
    /// its time: the first of the others stands for election at once, the next ones soon after.
    pub fn peer_ended(&mut self, node: BrokerId) {
        let (peer, raft) = (raft_id(node), &mut self.node.raft);
        if self.stopped || self.stalled.is_some() || raft.leader_id != peer {
            return;
        }
        // Whoever knows of a living leader refuses to vote for another.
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
                    tracing::debug!(%error, "an election could not be called early");
                }
            }
            // The timeout is at least `election_ticks`.
            rank => raft.election_elapsed = self.options.election_ticks.saturating_sub(2 * rank),
        }
        self.after_raft();
    }

    /// Gives leadership to a voter that is up to date and that `accept` allows, if there is one.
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

    /// The leader's next step towards what the nodes want to be.
    pub(super) fn change_members(&mut self) {
        if self.newcomers.is_empty() || self.node.raft.has_pending_conf() {
            return;
        }
        let Some((id, change)) = self.next_change() else {
            return;
        };
        let change_type = change as i32;
        let change = ConfChangeV2 {
            changes: vec![ConfChangeSingle {
                change_type,
                node_id: id,
            }],
            ..ConfChangeV2::default()
        };
        match self.node.propose_conf_change(Vec::new(), change) {
            Ok(()) => {
                let newcomer = self.newcomers.get_mut(&id);
                if let Some(newcomer) = newcomer {
                    newcomer.is_taken_in |= change_type == ConfChangeType::AddLearnerNode as i32;
                }
                tracing::info!(
                    node = broker_id(id).map_or(-1, |id| id.0),
                    change = ?ConfChangeType::from_i32(change_type),
                    "the metadata quorum changes"
                );
            }
            Err(error) => tracing::debug!(%error, "a change of the quorum has to wait"),
        }
    }

    fn next_change(&self) -> Option<(u64, ConfChangeType)> {
        let raft = &self.node.raft;
        let members = raft.store().members();
        let voters = &self.options.voters;
        let configured =
            |id: &u64| voters.is_empty() || voters.iter().any(|node| raft_id(*node) == *id);
        self.newcomers.iter().find_map(|(id, newcomer)| {
            let (votes, learns) = (members.voters.contains(id), members.learners.contains(id));
            if *id == raft.id {
                return None;
            }
            if !votes && !learns {
                return Some((*id, ConfChangeType::AddLearnerNode));
            }
            let matched = raft.prs().get(*id).map_or(0, |progress| progress.matched);
            if newcomer.is_joining && !newcomer.is_taken_in {
                // It had something once, or would be asked for its vote.
                let forgot = votes || matched > 0;
                return forgot.then_some((*id, ConfChangeType::RemoveNode));
            }
            let is_ready = matched >= raft.raft_log.committed;
            let wanted = learns && newcomer.wants_to_vote && !newcomer.is_joining && configured(id);
            (wanted && is_ready).then_some((*id, ConfChangeType::AddNode))
        })
    }

    /// A node that waits to be taken in knows nothing that a vote could rest on, and must not begin
    /// as a voter: then the leader does not know yet that it has lost what it had.
    pub(super) fn check_newcomer(&self, message: &Message) -> Result<(), StepError> {
        if !self.is_joining() {
            return Ok(());
        }
        let snapshot = message.snapshot.as_ref();
        let metadata = snapshot.and_then(|snapshot| snapshot.metadata.as_ref());
        let members = metadata.and_then(|metadata| metadata.conf_state.as_ref());
        let as_voter = members.is_some_and(|members| members.voters.contains(&self.node.raft.id));
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                Err(StepError::NotTakenIn)
            }
            MessageType::MsgTimeoutNow => Err(StepError::NotTakenIn),
            MessageType::MsgSnapshot if as_voter => Err(StepError::NotTakenIn),
            _ => Ok(()),
        }
    }
}
