//! The controller. Raft decides which records are in the metadata log; this module stores, sends
//! and applies them.
//!
//! Every entry is decided, written and synced, sent, committed, applied and answered, in that
//! order. Nothing is announced before it is on disk. Only this module and `raft/` use the Raft
//! library. A single node is a quorum of one and uses the same code path.
//!
//! The controller is single-threaded and synchronous: commands, messages and time are passed in
//! (`submit`, `step`, `tick`), and `poll` writes to disk and returns events. A disk failure stops
//! the controller permanently. A temporary write error (disk full, out of file descriptors,
//! read-only file system) only stalls it: the pending write is kept and retried, and all other work
//! waits.
//!
//! Invariant: between calls, Raft has no pending `Ready`, so it may be called at any time. Raft is
//! not called while a write is stalled.

mod bootstrap;
mod election;
mod error;
mod examine;
mod history;
mod initial_controllers;
mod log;
mod logging;
mod members;
mod proposals;
mod quorum;
mod recovery;
mod restored;
mod second_cluster;
mod state;
mod store;
mod versions;
mod voters;
mod wire;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::types::{BrokerId, Offset};
use ottla_storage::disk::Disk;
use prost::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeV2, ConfState, Entry, EntryType, Message, MessageType, Snapshot,
};
use raft::{ProgressState, RawNode, Ready, SnapshotStatus, StateRole};
use rand::RngExt;

use crate::command::{Command, CommandReply, Refusal};
use crate::decide::{BrokerReports, Decision, bootstrap_at};
use crate::delta::MetadataDelta;
use crate::image::MetadataImage;
use crate::record::{MetadataRecord, decode_batch, encode_batch};
use election::{Ticks, Timeouts};
use log::ENTRY_BYTES_MAX;
use members::AnnouncedNode;
use proposals::{Proposals, Waiting};
use restored::VoterLogs;
use store::Store;
use versions::PeerVersions;
use wire::{broker_id, raft_id};

pub use bootstrap::{read_bootstrap, write_bootstrap};
pub use error::{ControllerError, StepError};
pub use examine::{Examined, examine};
pub use history::History;
pub use initial_controllers::{
    InitialController, read_initial_controllers, write_initial_controllers,
};
pub use members::Announcement;
pub use quorum::{ControllerOptions, Event, QuorumSettings, QuorumState, ReplicaState};
pub use recovery::{PeerHistory, Recovery};
pub use restored::LogEnd;

/// The number of election timeouts after which a sent snapshot is considered lost.
const SNAPSHOT_SEND_TIMEOUTS: u32 = 10;
/// The number of election timeouts for which a node that is blocked on its disk may send no Raft
/// messages.
const DISK_STALL_TIMEOUTS: u32 = 3;
/// The interval between retries of a stalled write.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// One node of the metadata quorum.
pub struct Controller {
    node: RawNode<Store>,
    options: ControllerOptions,
    ticks: Ticks,
    timeouts: Timeouts,
    /// The image of the last applied entry.
    image: Arc<MetadataImage>,
    /// The changes since the last `Applied` event.
    delta: MetadataDelta,
    /// The metadata log position of the image in the last `Applied` event.
    announced: Offset,
    proposals: Proposals,
    /// The peers that were sent a snapshot, with the ticks left until it times out.
    snapshots_sent: BTreeMap<u64, u32>,
    /// The roles that nodes have announced for themselves; see `members.rs`.
    announced_nodes: BTreeMap<u64, AnnouncedNode>,
    /// The stopped voters that this leader was asked to remove before the metadata could record it.
    removals: BTreeSet<u64>,
    /// The number of ticks since this controller was opened.
    age_ticks: usize,
    /// For each peer, the number of ticks since its last Raft message.
    silent: BTreeMap<u64, u32>,
    peer_versions: PeerVersions,
    voter_logs: VoterLogs,
    replies: Vec<Event>,
    messages: Vec<Event>,
    next_ticket: u64,
    /// The `Ready` that could not be written, and the error.
    stalled: Option<(Ready, ControllerError)>,
    /// When to retry the stalled write, or a snapshot that could not be written.
    try_again_at: Instant,
    stopped: bool,
    /// Set if this node has lost entries that it had acknowledged, at least up to this index; see
    /// `members.rs`.
    lost_to: Option<u64>,
    /// An index at which a leader's entry differs from the entry committed on this node.
    diverged_at: Option<u64>,
}

/// Returns the files (name in the metadata directory, and contents) of a single-node quorum whose
/// initial state is `records`. [`Controller::open`] can start from them.
pub fn metadata_files(
    node: BrokerId,
    records: &[MetadataRecord],
) -> Result<Vec<(String, Vec<u8>)>, ControllerError> {
    let members = ConfState {
        voters: vec![raft_id(node)],
        ..ConfState::default()
    };
    store::files_of(&members, records)
}

impl Controller {
    /// Whether `disk` holds metadata, because this node has bootstrapped or joined a quorum.
    pub fn has_metadata(disk: &dyn Disk) -> Result<bool, ControllerError> {
        state::has_snapshot(disk)
    }

    /// Opens the node's metadata on `disk`, or bootstraps a new quorum. A sole voter is the leader,
    /// with an up-to-date image, when this returns. Larger quorums hold an election first.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: ControllerOptions,
        now: Instant,
    ) -> Result<Controller, ControllerError> {
        second_cluster::check_marker(&*disk)?;
        let founds_nothing = options.joins || state::has_snapshot(&*disk)?;
        if !(options.voters.is_empty() && founds_nothing) {
            check_voters(&options.voters)?;
        }
        let me = raft_id(options.node_id);
        let voters: Vec<u64> = options.voters.iter().copied().map(raft_id).collect();
        let alone = voters == [me];
        let founders = ConfState {
            voters,
            ..ConfState::default()
        };
        let (store, image) = Store::open(disk, (!options.joins).then_some(&founders))?;
        versions::check_supported(&image)?;
        let members = store.members().clone();
        // In a multi-node cluster this check is skipped: the leader adds nodes that are not
        // members.
        let has_other_voter = matches!(members.voters[..], [only] if only != me);
        if alone && has_other_voter && !members.learners.contains(&me) {
            return Err(ControllerError::NotAMember {
                node_id: options.node_id,
            });
        }
        let config = raft_config(me, &options, image.applied);
        let voter_logs = VoterLogs::open(store.disk());
        let node =
            RawNode::new(&config, store, &logging::logger()).map_err(ControllerError::Consensus)?;
        let mut controller = Controller {
            node,
            ticks: Ticks::new(options.tick_interval, now),
            timeouts: Timeouts::new(options.seed, me),
            delta: MetadataDelta::between(&MetadataImage::empty(), &image),
            announced: Offset(0),
            image: Arc::new(image),
            proposals: Proposals::new(options.seed, options.commands_max),
            snapshots_sent: BTreeMap::new(),
            announced_nodes: BTreeMap::new(),
            removals: BTreeSet::new(),
            age_ticks: 0,
            silent: BTreeMap::new(),
            peer_versions: PeerVersions::default(),
            voter_logs,
            replies: Vec::new(),
            messages: Vec::new(),
            next_ticket: 0,
            stalled: None,
            try_again_at: now,
            stopped: false,
            lost_to: None,
            diverged_at: None,
            options,
        };
        controller.check_cluster_id()?;
        controller.after_raft();
        if members.voters == [me] {
            controller.elect_itself(now)?;
        }
        Ok(controller)
    }

    fn elect_itself(&mut self, now: Instant) -> Result<(), ControllerError> {
        self.node.campaign().map_err(ControllerError::Consensus)?;
        self.after_raft();
        self.advance(now)?;
        self.fail_if_stalled()
    }

    /// Advances Raft's clock. Call it at `next_tick`, or more often.
    pub fn tick(&mut self, now: Instant) {
        for _ in 0..self.ticks.take(now) {
            self.peer_versions.tick();
            self.voter_logs.tick();
            self.age_ticks = self.age_ticks.saturating_add(1);
            for node in self.announced_nodes.values_mut() {
                node.silent_ticks = node.silent_ticks.saturating_add(1);
            }
            // A stalled leader sends no heartbeats, so the other voters elect a new one.
            if self.stopped || self.stalled.is_some() {
                return;
            }
            if self.lost_to.is_some() {
                self.node.raft.election_elapsed = 0;
            }
            let elapsed = self.node.raft.election_elapsed;
            let was_candidate = self.node.raft.state == StateRole::Candidate;
            self.node.tick();
            for ticks in self.silent.values_mut() {
                *ticks = ticks.saturating_add(1);
            }
            // On a follower or candidate, `tick` resets `election_elapsed` to zero only if the
            // election timeout has expired.
            let elected = elapsed > 0 && self.node.raft.election_elapsed == 0;
            if elected && self.node.raft.state != StateRole::Leader {
                self.timeouts.election_began();
                if was_candidate {
                    self.timeouts.candidacy_expired();
                }
            }
            self.after_raft();
            self.forget_lost_snapshots();
        }
    }

    /// Returns the time at which `poll` should next be called.
    pub fn next_tick(&self) -> Instant {
        match self.stalled {
            Some(_) => self.try_again_at,
            None => self.ticks.next_at(),
        }
    }

    /// Whether metadata changes are blocked because the disk temporarily rejects writes.
    pub fn is_stalled(&self) -> bool {
        self.stalled.is_some()
    }

    /// The position of the last entry in this node's metadata log.
    pub fn last_position(&self) -> Offset {
        position(self.node.raft.raft_log.last_index())
    }

    /// Treats a stalled write as fatal, for callers that cannot wait: stops the controller and
    /// returns the error.
    pub fn fail_if_stalled(&mut self) -> Result<(), ControllerError> {
        let Some((_, error)) = self.stalled.take() else {
            return Ok(());
        };
        self.stop();
        Err(error)
    }

    fn stop(&mut self) {
        self.stopped = true;
        self.proposals.end(None, &mut self.replies);
    }

    /// Replaces the reports from which the next decisions judge the brokers.
    pub fn note_reports(&mut self, reports: BrokerReports) {
        self.proposals.reports = reports;
    }

    /// Submits a command and returns the ticket that its `Event::Reply` will carry. `now_ms` is the
    /// wall-clock timestamp for its entry in the metadata log.
    pub fn submit(&mut self, command: Command, now_ms: i64) -> u64 {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        let refusal = if self.node.raft.state != StateRole::Leader || self.stopped {
            Some(Refusal::NotLeader {
                leader: self.leader(),
            })
        } else if !self.proposals.push(Waiting {
            ticket,
            command,
            now_ms,
        }) {
            Some(Refusal::Overloaded)
        } else {
            None
        };
        if let Some(refusal) = refusal {
            self.replies.push(Event::Reply {
                ticket,
                reply: CommandReply::Refused(refusal),
            });
        }
        ticket
    }

    /// Handles a message from the controller of node `from`.
    pub fn step(&mut self, from: BrokerId, message: &[u8]) -> Result<(), StepError> {
        if self.stopped {
            return Err(StepError::Stopped);
        }
        if self.stalled.is_some() {
            return Err(StepError::Raft(raft::Error::ProposalDropped));
        }
        let message = wire::decode(from, self.options.node_id, message)?;
        self.notice_lost_entries(&message);
        self.check_while_joining(&message)?;
        self.check_against_log(&message)?;
        self.check_election(&message)?;
        self.silent.insert(message.from, 0);
        let result = self.node.step(message).map_err(StepError::Raft);
        self.after_raft();
        result
    }

    /// Does all pending work: decides commands, and writes, syncs and applies entries. After an
    /// error the controller is stopped, and the process should exit unless it continues read-only.
    pub fn poll(&mut self, now: Instant) -> Result<Vec<Event>, ControllerError> {
        self.tick(now);
        self.advance(now)?;
        let mut events = std::mem::take(&mut self.messages);
        if self.announced != self.image.applied || !self.delta.is_empty() {
            self.announced = self.image.applied;
            let delta = Arc::new(std::mem::take(&mut self.delta));
            events.push(Event::Applied {
                image: self.image.clone(),
                delta,
            });
        }
        events.append(&mut self.replies);
        Ok(events)
    }

    /// The image of the last applied entry.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.image.clone()
    }

    /// Returns the snapshot and entries from which earlier images can be reconstructed.
    pub fn history(&self) -> Result<History, ControllerError> {
        self.node
            .store()
            .history(self.image.applied.0.unsigned_abs())
    }

    pub fn node_id(&self) -> BrokerId {
        self.options.node_id
    }

    /// Returns the quorum leader, as far as this node knows.
    pub fn leader(&self) -> Option<BrokerId> {
        broker_id(self.node.raft.leader_id)
    }

    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    pub fn quorum(&self) -> QuorumState {
        let raft = &self.node.raft;
        let replica = |id: &u64| {
            let last = match raft.prs().get(*id) {
                _ if *id == raft.id => Some(raft.raft_log.last_index()),
                Some(progress) if raft.state == StateRole::Leader => Some(progress.matched),
                _ => None,
            };
            let log_end_offset = last.map(|last| position(last + 1));
            let settings = match self.announced_nodes.get(id) {
                _ if *id == raft.id => Some(&self.options.settings),
                announced => announced.and_then(|node| node.latest.settings.as_ref()),
            };
            broker_id(*id).map(|id| ReplicaState {
                id,
                log_end_offset,
                silent_ms: None,
                directory_id: settings.and_then(|settings| settings.directory_id),
                admin_addresses: settings
                    .map(|settings| settings.admin_addresses.clone())
                    .unwrap_or_default(),
            })
        };
        let members = raft.store().members();
        QuorumState {
            leader: self.leader(),
            leader_epoch: raft.term,
            high_watermark: position(raft.raft_log.committed + 1),
            voters: members.voters.iter().filter_map(replica).collect(),
            observers: members.learners.iter().filter_map(replica).collect(),
        }
    }

    /// Must follow every call into Raft. Replaces Raft's random election timeout with a seeded one,
    /// and detects loss of leadership.
    fn after_raft(&mut self) {
        let raft = &mut self.node.raft;
        let base = self.options.election_ticks;
        let timeout = match raft.state {
            StateRole::Candidate => self.timeouts.candidate_timeout(raft.term, base),
            _ => self.timeouts.timeout(raft.term, base),
        };
        raft.set_randomized_election_timeout(timeout);
        if raft.leader_id != 0 {
            self.voter_logs.leader_is_known();
            self.timeouts.leader_is_known();
        }
        let term = raft.term;
        let leads = raft.state == StateRole::Leader;
        if !leads || self.proposals.led_before(term) {
            self.removals.clear();
            let leader = self.leader();
            self.proposals.end(leader, &mut self.replies);
        }
    }

    fn advance(&mut self, now: Instant) -> Result<(), ControllerError> {
        if self.stopped {
            return Err(ControllerError::Stopped);
        }
        let result = self.advance_until_idle(now);
        if result.is_err() {
            self.stop();
        }
        result
    }

    fn advance_until_idle(&mut self, now: Instant) -> Result<(), ControllerError> {
        if let Some(index) = self.diverged_at {
            return Err(ControllerError::Diverged { index });
        }
        if self.stalled.is_some() && now < self.try_again_at {
            return Ok(());
        }
        if let Some((ready, error)) = self.stalled.take() {
            self.write_and_apply(ready, now)?;
            if self.stalled.is_some() {
                return Ok(());
            }
            let cause = error.io_cause();
            tracing::info!(
                cause,
                "the metadata log is writable again; metadata changes resume"
            );
            self.after_raft();
        }
        loop {
            self.decide_waiting()?;
            if !self.node.has_ready() {
                break;
            }
            self.handle_ready(now)?;
            if let Some((_, error)) = &self.stalled {
                tracing::error!(
                    cause = error.io_cause(),
                    "cannot write to the metadata log; metadata changes are blocked until it is \
                     writable"
                );
                return Ok(());
            }
            self.after_raft();
        }
        self.store_voter_positions(now)?;
        self.take_snapshot_if_due(now)
    }

    /// Processes a `Ready` in the order that Raft requires: the snapshot, hard state and entries
    /// are on disk before any message or action that depends on them. See `store.rs` for the order
    /// among these three.
    fn handle_ready(&mut self, now: Instant) -> Result<(), ControllerError> {
        let mut ready = self.node.ready();
        self.send(ready.take_messages());
        self.write_and_apply(ready, now)
    }

    /// Writes and applies `ready`. After a retriable error, `ready` is kept and later written again
    /// in full.
    fn write_and_apply(&mut self, mut ready: Ready, now: Instant) -> Result<(), ControllerError> {
        match self.write(&ready) {
            Err(error) if error.is_retriable() => {
                self.stalled = Some((ready, error));
                self.try_again_at = now + RETRY_INTERVAL;
                return Ok(());
            }
            written => written?,
        }
        self.send(ready.take_persisted_messages());
        self.apply(ready.take_committed_entries())?;
        let mut light = self.node.advance(ready);
        self.send(light.take_messages());
        self.apply(light.take_committed_entries())?;
        self.node.advance_apply();
        Ok(())
    }

    fn write(&mut self, ready: &Ready) -> Result<(), ControllerError> {
        if let Some(hard_state) = ready.hs() {
            self.node.mut_store().save_hard_state(hard_state)?;
        }
        if !ready.snapshot().is_empty() {
            self.install_snapshot(ready.snapshot())?;
        }
        self.node.mut_store().append(ready.entries())
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let Some(to) = broker_id(message.to) else {
                continue;
            };
            if message.get_msg_type() == MessageType::MsgSnapshot {
                let timeout_ticks = SNAPSHOT_SEND_TIMEOUTS * self.options.election_ticks as u32;
                self.snapshots_sent.insert(message.to, timeout_ticks);
            }
            self.messages.push(Event::Send {
                to,
                message: wire::encode(&message),
            });
        }
    }

    /// Reports timed-out snapshots to Raft as failed. Raft sends a peer nothing more until it
    /// learns the outcome of a snapshot. A peer that received the snapshot acknowledges it; a peer
    /// that stays silent is sent another.
    fn forget_lost_snapshots(&mut self) {
        let mut lost = Vec::new();
        self.snapshots_sent.retain(|peer, timeout_ticks| {
            *timeout_ticks = timeout_ticks.saturating_sub(1);
            if *timeout_ticks == 0 {
                lost.push(*peer);
            }
            *timeout_ticks > 0
        });
        for peer in lost {
            let progress = self.node.raft.prs().get(peer);
            if progress.is_some_and(|progress| progress.state == ProgressState::Snapshot) {
                self.node.report_snapshot(peer, SnapshotStatus::Failure);
                self.after_raft();
            }
        }
    }

    fn install_snapshot(&mut self, snapshot: &Snapshot) -> Result<(), ControllerError> {
        let image = self.node.mut_store().install(snapshot)?;
        versions::check_supported(&image)?;
        self.delta
            .merge(MetadataDelta::between(&self.image, &image));
        self.image = Arc::new(image);
        self.notice_rejoined();
        self.check_cluster_id()
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), ControllerError> {
        if entries.is_empty() {
            return Ok(());
        }
        let mut image = (*self.image).clone();
        for entry in &entries {
            self.apply_entry(&mut image, entry)?;
            versions::check_supported(&image)?;
            image.applied = position(entry.index);
            image.term = entry.term;
        }
        self.image = Arc::new(image);
        self.check_cluster_id()?;
        self.proposals.applied(&self.image, &mut self.replies);
        self.notice_rejoined();
        Ok(())
    }

    fn apply_entry(
        &mut self,
        image: &mut MetadataImage,
        entry: &Entry,
    ) -> Result<(), ControllerError> {
        let changed = match entry.get_entry_type() {
            EntryType::EntryNormal => {
                for record in decode_entry(entry)? {
                    self.delta.replay(image, &record);
                }
                return Ok(());
            }
            EntryType::EntryConfChange => ConfChange::decode(entry.data.as_slice())
                .map(|change| self.node.apply_conf_change(&change)),
            EntryType::EntryConfChangeV2 => ConfChangeV2::decode(entry.data.as_slice())
                .map(|change| self.node.apply_conf_change(&change)),
        };
        let index = entry.index;
        let unreadable = crate::record::RecordError::InvalidValue("quorum membership change");
        let members = changed
            .map_err(|_| ControllerError::UnreadableEntry {
                index,
                source: unreadable,
            })?
            .map_err(ControllerError::Consensus)?;
        self.removals.retain(|id| members.voters.contains(id));
        self.node.mut_store().set_members(members);
        self.node.store().want_snapshot();
        Ok(())
    }

    fn check_cluster_id(&self) -> Result<(), ControllerError> {
        let actual = &self.image.cluster_id;
        match &self.options.cluster_id {
            Some(expected) if !actual.is_empty() && expected != actual => {
                let expected = expected.clone();
                let actual = actual.clone();
                Err(ControllerError::ClusterIdMismatch { expected, actual })
            }
            _ => Ok(()),
        }
    }

    /// Decides the queued commands. A leader starts deciding only once the first entry of its term
    /// is applied, because only then has it seen everything that earlier leaders may have
    /// committed.
    fn decide_waiting(&mut self) -> Result<(), ControllerError> {
        let term = self.node.raft.term;
        if self.node.raft.state != StateRole::Leader || self.image.term != term {
            return Ok(());
        }
        if !self.proposals.leads(term) {
            let committed = self.node.raft.raft_log.committed;
            match self.node.mut_store().save_commit(committed) {
                // The commit index is stored again with the next snapshot.
                Err(error) if error.is_retriable() => tracing::warn!(
                    cause = error.io_cause(),
                    "could not store the commit index of the metadata log"
                ),
                stored => stored?,
            }
            self.proposals.begin(term, &self.image);
            if self.image.cluster_id.is_empty() {
                self.bootstrap_cluster();
            }
        }
        // Raft accepts no proposals while the leadership is being transferred.
        if self.node.raft.lead_transferee.is_some() {
            return Ok(());
        }
        while let Some(waiting) = self.proposals.pop() {
            let Some(decision) =
                self.proposals
                    .decide(&self.options.limits, &waiting.command, waiting.now_ms)
            else {
                break;
            };
            let decision = self.check_finalizing(&waiting.command, decision);
            let decision = self.check_node_change(&waiting.command, decision);
            self.execute_decision(waiting.ticket, waiting.now_ms, decision);
        }
        self.record_addresses();
        self.change_members();
        // A reply that is still waiting for its commit would be lost with the leadership.
        if self.proposals.last_in_flight().is_none() {
            self.step_down_if_unwanted();
        }
        Ok(())
    }

    /// Proposes the first records of a new cluster. If they are lost in a leader change, the next
    /// leader proposes its own.
    fn bootstrap_cluster(&mut self) {
        let drawn = self.proposals.rng().map(|rng| rng.random());
        let cluster_id = match &self.options.cluster_id {
            Some(cluster_id) => cluster_id.clone(),
            None => new_cluster_id(drawn.unwrap_or_default()),
        };
        let mut records = bootstrap_at(&cluster_id, self.initial_level());
        records.extend_from_slice(&self.options.bootstrap_records);
        // The wall-clock time is not available here, and these records do not need a timestamp.
        if let Err(refusal) = self.propose(&records, 0) {
            tracing::warn!(%refusal, "could not propose the new cluster's bootstrap records yet");
        }
    }

    fn execute_decision(&mut self, ticket: u64, now_ms: i64, decision: Decision) {
        let Decision { records, reply } = decision;
        let due = if records.is_empty() {
            Ok(self.proposals.last_in_flight())
        } else {
            self.propose(&records, now_ms).map(Some)
        };
        match due {
            Ok(Some(index)) => self.proposals.reply_at(index, ticket, reply),
            Ok(None) => self.replies.push(Event::Reply { ticket, reply }),
            Err(refusal) => {
                let reply = CommandReply::Refused(refusal);
                self.replies.push(Event::Reply { ticket, reply });
            }
        }
    }

    /// Proposes the records as one entry and returns its index.
    fn propose(&mut self, records: &[MetadataRecord], now_ms: i64) -> Result<u64, Refusal> {
        self.check_records(records)?;
        let data = encode_batch(records);
        if data.len() > ENTRY_BYTES_MAX {
            let size_bytes = data.len();
            let size_bytes_max = ENTRY_BYTES_MAX;
            return Err(Refusal::TooLarge {
                size_bytes,
                size_bytes_max,
            });
        }
        let proposed = self.node.propose(now_ms.to_be_bytes().to_vec(), data);
        // Raft drops a proposal that would exceed its size limit for uncommitted entries.
        proposed.map_err(|_| Refusal::Overloaded)?;
        let index = self.node.raft.raft_log.last_index();
        self.proposals.proposed(records, index);
        Ok(index)
    }

    /// Takes a snapshot if one is due. A retriable write error only postpones it, which makes the
    /// log longer.
    fn take_snapshot_if_due(&mut self, now: Instant) -> Result<(), ControllerError> {
        let store = self.node.store();
        let entries = self
            .image
            .applied
            .0
            .unsigned_abs()
            .saturating_sub(store.snapshot_index());
        let due = entries >= self.options.snapshot_entries
            || store.bytes_since_snapshot() >= self.options.snapshot_bytes
            || store.snapshot_wanted();
        if !due || entries == 0 || now < self.try_again_at {
            return Ok(());
        }
        match self.node.mut_store().compact(&self.image) {
            Err(error) if error.is_retriable() => {
                let cause = error.io_cause();
                tracing::warn!(cause, "could not write a metadata snapshot; will retry");
                self.try_again_at = now + RETRY_INTERVAL;
                Ok(())
            }
            written => written,
        }
    }

    /// Rejects messages that contradict the local log. Raft would panic if a peer refers to entries
    /// that this node has lost or never had, which can happen after a disk is restored or replaced.
    fn check_against_log(&mut self, message: &Message) -> Result<(), StepError> {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        match message.get_msg_type() {
            MessageType::MsgHeartbeat if message.commit > last => Err(StepError::BeyondLog),
            MessageType::MsgAppendResponse if !message.reject && message.index > last => {
                Err(StepError::BeyondLog)
            }
            MessageType::MsgAppend => {
                // After a restart, Raft's commit index may be out of date.
                let committed = (raft.raft_log.committed).max(self.voter_logs.reached(raft.id));
                // Until the next `poll`, the store still has the entries that an earlier message
                // has replaced, so only Raft's view of the log matches the commit index.
                let retained = raft.raft_log.first_index()..=committed.min(last);
                let contradicts = |(index, term): &(u64, u64)| {
                    retained.contains(index)
                        && raft.raft_log.term(*index).is_ok_and(|known| known != *term)
                };
                let entries = message.entries.iter().map(|one| (one.index, one.term));
                let mut sent = std::iter::once((message.index, message.log_term)).chain(entries);
                let Some((index, _)) = sent.find(contradicts) else {
                    return Ok(());
                };
                // A leader of an earlier term may legitimately have entries that have since been
                // replaced.
                if message.term < raft.term {
                    return Err(StepError::Raft(raft::Error::ProposalDropped));
                }
                self.diverged_at = Some(index);
                Err(StepError::ContradictsCommitted)
            }
            _ => Ok(()),
        }
    }
}

fn check_voters(voters: &[BrokerId]) -> Result<(), ControllerError> {
    let mut ids = voters.to_vec();
    ids.sort_unstable();
    ids.dedup();
    match ids.first() {
        Some(first) if first.0 >= 0 && ids.len() == voters.len() => Ok(()),
        _ => Err(ControllerError::InvalidVoters),
    }
}

fn raft_config(me: u64, options: &ControllerOptions, applied: Offset) -> raft::Config {
    raft::Config {
        id: me,
        election_tick: options.election_ticks,
        max_election_tick: election::timeout_bound(options.election_ticks),
        heartbeat_tick: 1,
        applied: applied.0.unsigned_abs(),
        max_size_per_msg: 1 << 20,
        max_inflight_msgs: 256,
        check_quorum: true,
        pre_vote: true,
        max_uncommitted_size: 64 << 20,
        max_committed_size_per_ready: 16 << 20,
        ..raft::Config::default()
    }
}

fn position(index: u64) -> Offset {
    Offset(i64::try_from(index).unwrap_or(i64::MAX))
}

/// Decodes the records of one entry. Raft's own entries and membership changes have none.
fn decode_entry(entry: &Entry) -> Result<Vec<MetadataRecord>, ControllerError> {
    if entry.data.is_empty() || entry.entry_type != EntryType::EntryNormal as i32 {
        return Ok(Vec::new());
    }
    let index = entry.index;
    decode_batch(&entry.data).map_err(|source| ControllerError::UnreadableEntry { index, source })
}

/// Generates a cluster id as Kafka does: a random UUID as 22 characters of URL-safe base64.
fn new_cluster_id(random: [u8; 16]) -> Arc<str> {
    let uuid = uuid::Builder::from_random_bytes(random).into_uuid();
    let text = ottla_protocol::types::TopicId(uuid).to_string();
    // A leading '-' would look like an option on a command line.
    Arc::from(text.replacen('-', "_", usize::from(text.starts_with('-'))))
}
