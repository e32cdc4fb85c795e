//! Prevents a voter that was restored from an older copy from electing a leader that lacks
//! committed entries.
//!
//! Raft assumes that a voter keeps every entry it has acknowledged. A restored voter is unaware
//! that it has lost some, and together with a lagging voter it forms a majority. A running leader
//! detects the loss (`members.rs`); this module covers the time without a leader. Voters announce
//! their log ends, and two rules delay elections:
//!
//! - A voter that has just started may be a restored copy. During a grace period it waits for the
//!   absent voters, and votes only for the longest log.
//! - Each voter stores the applied index of the others. If one of them returns with a shorter log,
//!   the voter waits for the absent voters indefinitely.
//!
//! Both rules only drop votes, which Raft tolerates. Neither waits if the absent voters are too few
//! to be the only holders of a committed entry.
//!
//! After the grace period, a leader may still be elected that lacks entries of an absent voter. Its
//! term is then derived from the wall clock, so that it exceeds every term of that voter. Otherwise
//! the two logs could hold different entries with the same index and term, which Raft treats as
//! equal, or the absent voter could be elected when it returns.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_protocol::types::BrokerId;
use ottla_storage::disk::Disk;
use raft::eraftpb::{Message, MessageType};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::state::{self, VOTER_POSITIONS};
use super::wire::{broker_id, raft_id};
use super::{Controller, ControllerError, StepError};

/// The grace period, in election timeouts. It restarts on the first heartbeat from a new process.
const GRACE_TIMEOUTS: usize = 5;
/// A voter counts as absent this many election timeouts after its last heartbeat.
const ABSENT_TIMEOUTS: usize = 2;
/// The minimum interval between two writes of the other voters' log positions.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// A term derived from the wall clock is the number of seconds since 2020.
const CLOCK_TERMS_SINCE_MS: i64 = 1_577_836_800_000;
/// Caps a clock-derived term, which must fit the `i32` of Kafka's protocol even if the clock is
/// wrong.
const CLOCK_TERM_MAX: i64 = 2_000_000_000;

/// Where a node's metadata log ends on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    pub term: u64,
    pub index: u64,
    /// No leader can truncate the log below this index.
    pub applied: u64,
}

struct VoterReport {
    incarnation: Uuid,
    /// `None` if the voter runs release 0.2.0, which does not announce its log end.
    log: Option<LogEnd>,
    silent_ticks: usize,
}

/// What this node knows of the logs of the other voters.
#[derive(Default)]
pub(super) struct VoterLogs {
    reported: BTreeMap<u64, VoterReport>,
    reached: BTreeMap<u64, u64>,
    is_stored: bool,
    store_at: Option<Instant>,
    /// The ticks of the startup grace period that have passed; `None` once this process has known a
    /// leader.
    grace_ticks: Option<usize>,
    has_warned: bool,
    clock_term: u64,
    has_taken_clock_term: bool,
}

impl VoterLogs {
    pub(super) fn open(disk: &dyn Disk) -> VoterLogs {
        let reached = state::load_voter_positions(disk).unwrap_or_else(|error| {
            tracing::warn!(%error, "could not load the stored positions of the other voters");
            BTreeMap::new()
        });
        VoterLogs {
            reached,
            is_stored: true,
            grace_ticks: Some(0),
            ..VoterLogs::default()
        }
    }

    /// Returns the highest index that a voter, including this one, is known to have applied in any
    /// of its runs.
    pub(super) fn reached(&self, id: u64) -> u64 {
        self.reached.get(&id).copied().unwrap_or(0)
    }

    pub(super) fn tick(&mut self) {
        let silences = self
            .reported
            .values_mut()
            .map(|reported| &mut reported.silent_ticks);
        for ticks in silences.chain(&mut self.grace_ticks) {
            *ticks = ticks.saturating_add(1);
        }
    }

    pub(super) fn leader_is_known(&mut self) {
        self.grace_ticks = None;
        self.has_warned = false;
    }
}

impl Controller {
    /// Returns the log end that this node announces in its heartbeats.
    pub fn log_end(&self) -> LogEnd {
        let (index, term) = self.node.store().last();
        let applied = self.image.applied.0.unsigned_abs();
        LogEnd {
            term,
            index,
            applied,
        }
    }

    /// Records the log end from the heartbeat of a node whose controller is running.
    pub fn note_log_end(&mut self, node: BrokerId, incarnation: Uuid, log: Option<LogEnd>) {
        let own = (self.node.raft.id, self.log_end().applied);
        let id = raft_id(node);
        let logs = &mut self.voter_logs;
        if id == own.0 || !self.node.store().members().voters.contains(&id) {
            return;
        }
        let before = logs.reported.get(&id);
        let before = before.filter(|before| before.incarnation == incarnation);
        if before.is_none() {
            logs.grace_ticks = logs.grace_ticks.map(|_| 0);
        }
        // Two voters share two connections, so an older heartbeat can arrive after a newer one.
        let both = [before.and_then(|before| before.log), log].into_iter();
        let log = both.flatten().max_by_key(|log| log.applied);
        for (id, applied) in [own, (id, log.unwrap_or_default().applied)] {
            if applied > logs.reached(id) {
                logs.reached.insert(id, applied);
                logs.is_stored = false;
            }
        }
        let reported = VoterReport {
            incarnation,
            log,
            silent_ticks: 0,
        };
        logs.reported.insert(id, reported);
    }

    pub fn note_wall_time(&mut self, now_ms: i64) {
        let seconds = now_ms.saturating_sub(CLOCK_TERMS_SINCE_MS) / 1000;
        self.voter_logs.clock_term = seconds.clamp(0, CLOCK_TERM_MAX).unsigned_abs();
    }

    /// Prepares for shutdown: the next `poll` stores the positions of the other voters.
    pub fn prepare_stop(&mut self) {
        self.voter_logs.store_at = None;
    }

    pub(super) fn store_voter_positions(&mut self, now: Instant) -> Result<(), ControllerError> {
        let logs = &mut self.voter_logs;
        if logs.is_stored || logs.store_at.is_some_and(|at| now < at) {
            return Ok(());
        }
        logs.store_at = Some(now + STORE_INTERVAL);
        match state::store_voter_positions(self.node.store().disk(), &logs.reached) {
            Err(error) if error.is_retriable() => Ok(()),
            stored => stored.map(|()| logs.is_stored = true),
        }
    }

    /// Drops a request for this node's vote, or a vote for this node, while the election must wait.
    pub(super) fn check_election(&mut self, message: &Message) -> Result<(), StepError> {
        let own = self.log_end();
        let candidate = match message.get_msg_type() {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => {
                (message.log_term, message.index)
            }
            MessageType::MsgRequestPreVoteResponse if !message.reject => (own.term, own.index),
            _ => return Ok(()),
        };
        let logs = &self.voter_logs;
        let timeout = self.options.election_ticks;
        let voters = &self.node.store().members().voters;
        let mut absent = Vec::new();
        let mut restored = Vec::new();
        let mut is_longest = true;
        for id in voters.iter().filter(|id| **id != self.node.raft.id) {
            let reported = logs.reported.get(id);
            let reported =
                reported.filter(|reported| reported.silent_ticks < ABSENT_TIMEOUTS * timeout);
            let Some(reported) = reported else {
                absent.extend(broker_id(*id).map(|node| node.0));
                continue;
            };
            let Some(log) = reported.log else { continue };
            is_longest &= candidate >= (log.term, log.index);
            if log.index < logs.reached(*id) {
                restored.extend(broker_id(*id).map(|node| node.0));
            }
        }
        let may_lose = |copies| !absent.is_empty() && absent.len() + copies > voters.len() / 2;
        if !restored.is_empty() && may_lose(restored.len()) {
            if !std::mem::replace(&mut self.voter_logs.has_warned, true) {
                warn_of_waiting(&restored, &absent);
            }
            return Err(StepError::ElectionWaits);
        }
        let is_grace = (logs.grace_ticks).is_some_and(|ticks| ticks < GRACE_TIMEOUTS * timeout);
        if (is_grace && may_lose(1)) || ((is_grace || !restored.is_empty()) && !is_longest) {
            return Err(StepError::ElectionWaits);
        }
        if logs.grace_ticks.is_some() && may_lose(1) {
            self.take_clock_term();
        }
        Ok(())
    }

    /// Raises the term to the clock-derived one. The current election fails, and the next has a
    /// higher term.
    fn take_clock_term(&mut self) {
        let logs = &mut self.voter_logs;
        let raft = &mut self.node.raft;
        if std::mem::replace(&mut logs.has_taken_clock_term, true) || raft.term >= logs.clock_term {
            return;
        }
        tracing::info!(
            epoch = logs.clock_term,
            "electing a quorum leader without the absent voters; raising the quorum epoch above \
             any epoch that they can have"
        );
        raft.become_follower(logs.clock_term, raft::INVALID_ID);
        // Campaign without waiting for another election timeout.
        raft.election_elapsed = 2 * self.options.election_ticks;
    }
}

fn warn_of_waiting(restored: &[i32], absent: &[i32]) {
    tracing::warn!(
        ?restored,
        ?absent,
        "the quorum election waits for the absent voters: the restored voters have an older \
         metadata log than before, so committed metadata may exist only on the absent \
         voters. Start the absent voters. If they are permanently lost, stop this node, \
         delete {VOTER_POSITIONS} in its metadata directory and start it again; metadata \
         that only the absent voters had is then lost"
    );
}
