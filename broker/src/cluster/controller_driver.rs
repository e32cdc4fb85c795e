//! Runs the controller of this node. Commands and peer messages go in; metadata changes and replies
//! come out.
//!
//! The controller is single-threaded, and this file gives it a queue to which any thread may post.
//! The leader of the quorum decides each command. Another node forwards the command to the leader,
//! and forwards it again only if it is certain that the command had no effect. The [`Publisher`]
//! applies metadata changes on another thread, so elections never wait for partition logs.
//!
//! The leader also fences a broker that has sent no heartbeat for a session, or whose process is
//! known to have ended; [`Heartbeats`] decides when. A broker that finds itself fenced asks to be
//! unfenced.
//!
//! The driver has no thread: the task in `controller_driver/task.rs` runs it.

mod catch_up;
mod identity;
mod placements;
mod reports;
pub(crate) mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use ottla_controller::decide::{DiskProblems, ReportedEnds};
use ottla_controller::raft::{Announcement, PeerHistory};
use ottla_controller::record::{BrokerEpoch, ControllerAddress};
use ottla_controller::version::{ClusterVersions, Level};
use ottla_controller::{
    Command, CommandReply, Controller, ControllerError, Event, LogEnd, QuorumState, Refusal,
    StepError,
};
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::disk_health::DiskHealth;
use ottla_replica::lease::Lease;
use ottla_replica::task::Notifier;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::cluster::controller_handle::{ControllerHandle, Done, HistoryCallback};
use crate::cluster::forwarded::Forwarded;
use crate::cluster::peers::heartbeats::{Heartbeats, QuorumView};
use crate::cluster::peers::processes::Processes;
use crate::cluster::peers::{Greeting, MembershipState, SessionTimeout, claims};
use crate::cluster::publisher::{Publisher, concerns_partitions};
use crate::cluster::suspects::Suspects;
use placements::Check;

/// How long a command may wait for a quorum leader.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(30);
/// A gap this long between iterations means that the process was paused or blocked on its disk.
const PAUSE: Duration = Duration::from_millis(500);
/// The interval between a fenced broker's requests to be unfenced.
const UNFENCE_INTERVAL: Duration = Duration::from_millis(500);
/// How long an unclean leader election waits for live replicas to report their log ends.
const REPORTS_WAIT: Duration = Duration::from_secs(2);
/// How often the quorum leader checks for stalled or full disks.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The extra tick delay on an idle single node, which has no peers to send heartbeats to.
const IDLE_TICK_DELAY: Duration = Duration::from_secs(1);

/// The outcome of forwarding a command to the quorum leader.
pub enum ForwardOutcome {
    /// The leader replied. This node must apply the metadata up to this offset before it relays the
    /// reply.
    Answered(Offset, CommandReply),
    /// The command was never sent.
    NotSent,
    /// The command was sent, but no reply arrived.
    Lost,
}

/// The transport to the other controllers.
pub trait Peers: Send + Sync {
    /// Sends a Raft message. Delivery is not guaranteed.
    fn send(&self, to: BrokerId, message: Vec<u8>);
    fn forward(
        &self,
        to: BrokerId,
        command: &Command,
        done: Box<dyn FnOnce(ForwardOutcome) + Send>,
    );
    /// Sends a heartbeat to all peers ahead of schedule, because its content has changed.
    fn greet(&self);
}

/// An event for the controller from another thread or node.
pub enum ControllerEvent {
    Raft {
        from: BrokerId,
        message: Vec<u8>,
    },
    Greeted(Box<Greeting>),
    /// The greeting of a node that was rejected for its cluster id or its feature levels.
    Rejected(Box<Greeting>),
    /// A peer has rejected this process in favour of one with the same id and this broker epoch.
    Rival(BrokerEpoch),
    /// The node's process is no longer running.
    Ended(BrokerId),
    /// The outcome of a forwarded command, with its ticket.
    ForwardOutcome(u64, ForwardOutcome),
    /// This node is shutting down and should hand the quorum leadership to another node, if
    /// possible.
    Leaves,
    /// A request to read the metadata history.
    WantsHistory(HistoryCallback),
}

/// A command that has been submitted and not yet completed.
pub struct PendingCommand {
    command: Command,
    done: Done,
    /// Whether the command came from another node. Such a command is handled locally or rejected,
    /// and never forwarded again.
    is_forwarded: bool,
    give_up_at: Option<Instant>,
    /// The deadline until which an unclean leader election waits for the reports of live replicas.
    reports_due: Option<Instant>,
    /// When this node, as the quorum leader, first saw the command.
    arrived_at: Option<Instant>,
}

impl PendingCommand {
    fn new(command: Command, done: Done, is_forwarded: bool) -> PendingCommand {
        PendingCommand {
            command,
            done,
            is_forwarded,
            give_up_at: None,
            reports_due: None,
            arrived_at: None,
        }
    }

    fn refuse(self, refusal: Refusal) {
        (self.done)(CommandReply::Refused(refusal));
    }
}

/// The controller's queue of commands and events. It also publishes the quorum state to other
/// threads.
pub struct ControllerQueue {
    /// `None` once the controller has stopped.
    posted: Mutex<Option<Vec<PendingCommand>>>,
    news: Mutex<Vec<ControllerEvent>>,
    quorum: ArcSwap<QuorumState>,
    /// The quorum state as reported by the leader, if that is another node.
    seen_by_leader: ArcSwap<Option<QuorumState>>,
    versions: ArcSwap<ClusterVersions>,
    voter_addresses: Mutex<Vec<(BrokerId, ControllerAddress)>>,
    applied: AtomicI64,
    membership: Mutex<MembershipState>,
    log_end: Mutex<LogEnd>,
    /// The broker epoch of this process, once it has registered.
    registered: OnceLock<BrokerEpoch>,
    stopping: AtomicBool,
    notifier: Arc<Notifier>,
    /// The error that stopped the controller and with it the broker.
    pub failure: OnceLock<Arc<ControllerError>>,
    pub publisher: Arc<Publisher>,
    pub heartbeats: Heartbeats,
    suspects: Suspects,
}

impl ControllerQueue {
    fn new(controller: &Controller, heartbeats: Heartbeats) -> Arc<ControllerQueue> {
        Arc::new(ControllerQueue {
            posted: Mutex::new(Some(Vec::new())),
            news: Mutex::default(),
            quorum: ArcSwap::from_pointee(controller.quorum()),
            versions: ArcSwap::from_pointee(controller.versions()),
            seen_by_leader: ArcSwap::default(),
            voter_addresses: Mutex::new(controller.voter_addresses()),
            applied: AtomicI64::new(0),
            membership: Mutex::new(MembershipState::Starting),
            log_end: Mutex::new(controller.log_end()),
            registered: OnceLock::new(),
            stopping: AtomicBool::new(false),
            notifier: Arc::default(),
            failure: OnceLock::new(),
            publisher: Arc::default(),
            heartbeats,
            suspects: Suspects::default(),
        })
    }

    /// Lets the simulator inject faults by modifying the queued commands that originate on this
    /// node.
    pub fn edit_commands(&self, mut edit: impl FnMut(&mut Command)) {
        let mut waiting = self.posted.lock();
        let own = waiting.iter_mut().flatten().filter(|it| !it.is_forwarded);
        own.for_each(|posted| edit(&mut posted.command));
    }

    pub fn notify(&self, news: ControllerEvent) {
        self.news.lock().push(news);
        self.notifier.notify();
    }

    /// Records a peer's heartbeat immediately, however busy this node's controller and disk are.
    /// Returns true if the peer has no lease yet and should be sent a heartbeat right away.
    pub fn greeted(&self, greeting: Greeting, now: Instant) -> bool {
        let is_first = greeting.heartbeat.clone().is_some_and(|heartbeat| {
            self.heartbeats
                .heard(greeting.node, greeting.incarnation, heartbeat, now)
        });
        self.notify(ControllerEvent::Greeted(Box::new(greeting)));
        is_first
    }

    /// Returns the metadata log offset that this node has applied.
    pub fn applied(&self) -> Offset {
        Offset(self.applied.load(Ordering::Acquire))
    }

    /// Stores the replication progress of all nodes, as reported by the quorum leader.
    pub fn seen_by_leader(&self, quorum: Option<QuorumState>) {
        if quorum.is_some() {
            self.seen_by_leader.store(Arc::new(quorum));
        }
    }

    /// Returns this node's membership state, which is reported to its peers.
    pub fn membership(&self) -> MembershipState {
        *self.membership.lock()
    }

    /// Returns the end of this node's metadata log, which is reported to its peers.
    pub fn log_end(&self) -> LogEnd {
        *self.log_end.lock()
    }

    /// Returns the addresses of the voters, as far as this node's metadata has them.
    pub fn voter_addresses(&self) -> Vec<(BrokerId, ControllerAddress)> {
        self.voter_addresses.lock().clone()
    }

    /// Marks this broker as shutting down, so that it does not ask to be unfenced.
    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Submits a command that another node forwarded to this node as the quorum leader.
    pub fn submit_forwarded(&self, command: Command, done: Done) {
        self.post(PendingCommand::new(command, done, true));
    }

    fn post(&self, posted: PendingCommand) {
        let mut waiting = self.posted.lock();
        let Some(queue) = waiting.as_mut() else {
            drop(waiting);
            return posted.refuse(Refusal::NotLeader { leader: None });
        };
        queue.push(posted);
        drop(waiting);
        self.notifier.notify();
    }

    fn take(&self) -> Vec<PendingCommand> {
        self.posted
            .lock()
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    pub fn is_empty(&self) -> bool {
        self.posted.lock().as_ref().is_none_or(Vec::is_empty) && self.news.lock().is_empty()
    }

    /// Closes the queue. All queued and future commands are rejected.
    fn close(&self) {
        let waiting = self.posted.lock().take().unwrap_or_default();
        for posted in waiting {
            posted.refuse(Refusal::NotLeader { leader: None });
        }
    }
}

impl ControllerHandle for ControllerQueue {
    fn submit(&self, command: Command, done: Done) {
        if concerns_partitions(&command) && self.publisher.is_overloaded() {
            done(CommandReply::Refused(Refusal::Overloaded));
            return;
        }
        self.post(PendingCommand::new(command, done, false));
    }

    fn quorum(&self) -> QuorumState {
        let own = self.quorum.load();
        let seen = self.seen_by_leader.load();
        let seen = seen.as_ref().as_ref();
        // Ignore a report from the leader of a different term.
        let same = |seen: &&QuorumState| {
            (seen.leader, seen.leader_epoch) == (own.leader, own.leader_epoch)
        };
        seen.filter(same).unwrap_or(&own).clone()
    }

    fn versions(&self) -> Arc<ClusterVersions> {
        self.versions.load_full()
    }

    fn history(&self, callback: HistoryCallback) {
        self.notify(ControllerEvent::WantsHistory(callback));
    }

    fn is_stalled(&self, now: Instant) -> bool {
        self.heartbeats.is_stalled(now)
    }

    fn unresponsive(&self, now: Instant) -> BTreeSet<BrokerId> {
        self.heartbeats.unresponsive(now)
    }

    fn peer_disk_problems(&self, now: Instant) -> DiskProblems {
        self.heartbeats.peer_disk_problems(now)
    }

    fn suspects(&self) -> &Suspects {
        &self.suspects
    }

    fn lease(&self) -> &Arc<Lease> {
        self.heartbeats.lease()
    }
}

/// The driver's view of the other nodes in a multi-node cluster.
pub struct ClusterPeers {
    pub peers: Arc<dyn Peers>,
    /// The configured voters. Empty when this node joins an existing quorum: then any node that
    /// announces itself as a voter is accepted.
    pub voters: Vec<BrokerId>,
    /// The broker session timeout: how long a broker may go without a heartbeat.
    pub session: SessionTimeout,
    /// The incarnation id of this process, as sent in its heartbeats.
    pub incarnation: Uuid,
    /// True if this node has no metadata and will receive it from an existing quorum.
    pub joins: bool,
}

/// Drives the controller, and tracks the commands that await its reply.
pub struct ControllerDriver {
    controller: Controller,
    event_queue: Arc<ControllerQueue>,
    awaiting_reply: BTreeMap<u64, (Option<Command>, PendingCommand)>,
    /// `None` in a single-node cluster.
    cluster_peers: Option<ClusterPeers>,
    /// Commands that are waiting for a quorum leader to be known.
    leaderless: Vec<PendingCommand>,
    /// Nodes whose process is known to have exited, with the broker epoch of that process. A later
    /// process may have registered without this node hearing it.
    ended: BTreeMap<BrokerId, Option<BrokerEpoch>>,
    /// Nodes that may be from before a recovery of the quorum, or from another quorum. Their Raft
    /// messages are dropped.
    obsolete: BTreeSet<BrokerId>,
    /// The time of the last iteration, and the time since which this node has run without a long
    /// pause. Heartbeats sent during a pause may not have been received yet.
    last_run: Option<Instant>,
    awake_since: Option<Instant>,
    unfence_requested_at: Option<Instant>,
    /// The time since which this node has been the quorum leader.
    leader_since: Option<Instant>,
    processes: Processes,
    /// The time since which each peer has shown this node as a member of another quorum.
    claimed_since: BTreeMap<BrokerId, Instant>,
    reported_ends: ReportedEnds,
    reports: reports::ReportCollector,
    forwarded: Forwarded<PendingCommand>,
    disks_checked_at: Instant,
    catch_up: catch_up::CatchUp,
}

impl ControllerDriver {
    pub fn new(
        controller: Controller,
        cluster_peers: Option<ClusterPeers>,
        disks: DiskHealth,
        now: Instant,
    ) -> ControllerDriver {
        let (incarnation, session) = match &cluster_peers {
            Some(cluster_peers) => (cluster_peers.incarnation, cluster_peers.session),
            None => (Uuid::nil(), SessionTimeout::default()),
        };
        let heartbeats = Heartbeats::new(controller.node_id(), incarnation, session, disks, now);
        ControllerDriver {
            event_queue: ControllerQueue::new(&controller, heartbeats),
            controller,
            awaiting_reply: BTreeMap::new(),
            cluster_peers,
            leaderless: Vec::new(),
            ended: BTreeMap::new(),
            obsolete: BTreeSet::new(),
            last_run: None,
            awake_since: None,
            unfence_requested_at: None,
            leader_since: None,
            processes: Processes::default(),
            claimed_since: BTreeMap::new(),
            reported_ends: ReportedEnds::default(),
            reports: reports::ReportCollector::default(),
            forwarded: Forwarded::new(),
            disks_checked_at: now,
            catch_up: catch_up::CatchUp::default(),
        }
    }

    pub fn event_queue(&self) -> &Arc<ControllerQueue> {
        &self.event_queue
    }

    pub fn controller(&self) -> &Controller {
        &self.controller
    }

    /// Runs one iteration: drains the event queue, polls the controller and dispatches its output.
    /// After an error the controller is permanently stopped.
    pub fn run_once(&mut self, now: Instant, now_ms: i64) -> Result<(), ControllerError> {
        self.controller.note_wall_time(now_ms);
        self.note_run(now);
        let news = std::mem::take(&mut *self.event_queue.news.lock());
        for news in news {
            self.handle_event(news, now).inspect_err(|_| self.stop())?;
        }
        let mut waiting = std::mem::take(&mut self.leaderless);
        waiting.extend(self.event_queue.take());
        for posted in waiting {
            self.place(posted, now, now_ms);
        }
        if self.cluster_peers.is_some() {
            self.watch_brokers(now, now_ms);
            self.hand_over(now, now_ms);
            self.request_unfence(now);
            for posted in self.forwarded.expire(self.leader(), now) {
                self.settle(posted, ForwardOutcome::Lost, now);
            }
        }
        let events = match self.controller.poll(now) {
            Ok(events) => events,
            Err(error) => {
                self.stop();
                return Err(error);
            }
        };
        self.check_registration().inspect_err(|_| self.stop())?;
        let leads = self.controller.is_leader();
        self.leader_since = leads.then(|| self.leader_since.unwrap_or(now));
        if !self.controller.is_stalled() {
            self.event_queue.heartbeats.note_progress(now);
        }
        *self.event_queue.membership.lock() = match () {
            () if self.controller.is_joining() => MembershipState::Empty,
            () if self.controller.is_untouched() => MembershipState::Founded,
            () => MembershipState::Member,
        };
        *self.event_queue.log_end.lock() = self.controller.log_end();
        let versions = Arc::new(self.controller.versions());
        self.event_queue.versions.store(versions);
        let quorum = self.quorum(now);
        self.publish_quorum_state(&quorum, now);
        let progress = catch_up::Progress::of(&self.controller, quorum.leader_epoch);
        if !events.is_empty() {
            crate::observe::changes::log_quorum(&self.event_queue.quorum.load(), &quorum);
            let members = |it: &QuorumState| (it.voters.len(), it.observers.len());
            let has_other_members = members(&quorum) != members(&self.event_queue.quorum.load());
            self.event_queue.quorum.store(Arc::new(quorum));
            // The other nodes answer DescribeQuorum from the leader's last greeting.
            if has_other_members
                && self.controller.is_leader()
                && let Some(cluster_peers) = &self.cluster_peers
            {
                cluster_peers.peers.greet();
            }
            *self.event_queue.voter_addresses.lock() = self.controller.voter_addresses();
            let applied = self.controller.image().applied;
            self.event_queue.applied.store(applied.0, Ordering::Release);
        }
        for event in events {
            self.handle_output(event);
        }
        if self.cluster_peers.is_some() {
            let is_published = || self.event_queue.publisher.has_caught_up();
            let is_behind = self.catch_up.is_behind(progress, is_published);
            self.event_queue.lease().set_behind(is_behind);
        }
        Ok(())
    }

    fn publish_quorum_state(&self, quorum: &QuorumState, now: Instant) {
        let Some(cluster_peers) = &self.cluster_peers else {
            return;
        };
        let image = self.controller.image();
        self.event_queue.heartbeats.note_level(Level::of(&image));
        let decides = self.controller.is_leader() && image.term == quorum.leader_epoch;
        let fenced = image.brokers.iter().filter(|broker| broker.fenced);
        let quorum_view = QuorumView {
            term: quorum.leader_epoch,
            leader: quorum.leader,
            voters: quorum.voters.iter().map(|voter| voter.id).collect(),
            fenced: decides.then(|| fenced.map(|broker| broker.id).collect()),
        };
        if self
            .event_queue
            .heartbeats
            .update_quorum_view(quorum_view, now)
        {
            cluster_peers.peers.greet();
        }
    }

    /// Returns the quorum state. On the leader, it includes the time since each node's last
    /// heartbeat.
    fn quorum(&self, now: Instant) -> QuorumState {
        let mut quorum = self.controller.quorum();
        if self.controller.is_leader() {
            let own = self.controller.node_id();
            for replica in quorum.voters.iter_mut().chain(&mut quorum.observers) {
                let heard = self.event_queue.heartbeats.heard_at(replica.id);
                let heard = heard.or_else(|| (replica.id == own).then_some(now));
                let silent = heard.map(|at| now.saturating_duration_since(at).as_millis() as u64);
                replica.silent_ms = silent;
            }
        }
        quorum
    }

    fn handle_event(&mut self, news: ControllerEvent, now: Instant) -> Result<(), ControllerError> {
        match news {
            ControllerEvent::Raft { from, .. }
                if self.obsolete.contains(&from) || self.is_stranger(from) => {}
            ControllerEvent::Raft { from, message } => {
                self.ended.remove(&from);
                match self.controller.step(from, &message) {
                    Ok(()) => {}
                    // The message is stale, premature, or not meant for a node that is still
                    // joining.
                    Err(
                        error @ (StepError::Raft(_)
                        | StepError::NotYetMember
                        | StepError::ElectionWaits),
                    ) => {
                        tracing::trace!(%from, %error, "dropped a Raft message");
                    }
                    Err(error) => {
                        tracing::warn!(%from, %error, "rejected a Raft message");
                    }
                }
            }
            ControllerEvent::Greeted(greeting) => self.handle_greeting(*greeting, now)?,
            ControllerEvent::Rejected(greeting) => self.check_claim(&greeting, now)?,
            ControllerEvent::Rival(epoch) => self.check_rival(epoch, now)?,
            ControllerEvent::Ended(node) => {
                self.controller.expire_version(node);
                let epoch = self.epoch_of_last_process(node);
                if self.ended.insert(node, epoch).is_none() {
                    self.controller.peer_ended(node);
                }
            }
            ControllerEvent::WantsHistory(callback) => callback(self.controller.history()),
            ControllerEvent::Leaves => {
                self.controller.prepare_stop();
                self.controller.hand_over(|_| true);
            }
            ControllerEvent::ForwardOutcome(ticket, passed) => {
                if let Some(posted) = self.forwarded.answered(ticket) {
                    self.settle(posted, passed, now);
                }
            }
        }
        Ok(())
    }

    fn handle_greeting(&mut self, greeting: Greeting, now: Instant) -> Result<(), ControllerError> {
        self.check_claim(&greeting, now)?;
        self.processes.heard(&greeting, now);
        if self.ignores(&greeting) {
            return Ok(());
        }
        let node = greeting.node;
        let is_joining = greeting.membership == MembershipState::Empty;
        self.ended.remove(&node);
        match self
            .controller
            .history_of_peer(greeting.log_end, is_joining)
        {
            PeerHistory::Shared => self.obsolete.remove(&node),
            PeerHistory::Recovered => return Err(ControllerError::Superseded { by: node }),
            PeerHistory::Obsolete => {
                self.obsolete.insert(node);
                return Ok(());
            }
        };
        if let Some(quorum) = &greeting.quorum {
            self.catch_up
                .note_committed(quorum.leader_epoch, quorum.high_watermark);
        }
        let is_unknown_member = claims::is_unknown_member(&self.controller, &greeting);
        let announcement = Announcement {
            incarnation: greeting.incarnation,
            wants_to_vote: greeting.votes,
            is_joining,
            settings: greeting.settings,
        };
        // An announcement would make this node add the peer as soon as it becomes the leader.
        if !is_unknown_member {
            self.controller.note_announcement(node, announcement);
        }
        self.controller.note_version(node, greeting.version);
        if let Some(said) = greeting.heartbeat {
            self.controller
                .on_peer_heartbeat(node, said.term, said.leader);
            self.controller
                .note_log_end(node, greeting.incarnation, greeting.log_end);
        }
        Ok(())
    }

    /// Returns the quorum leader. A node that cannot write its metadata log drops Raft's messages,
    /// and learns of a new leader only from the heartbeats.
    fn leader(&self) -> Option<BrokerId> {
        let heartbeats = &self.event_queue.heartbeats;
        let announced = self
            .controller
            .is_stalled()
            .then(|| heartbeats.announced_leader());
        announced.flatten().or_else(|| self.controller.leader())
    }

    /// Whether this node may be unable to apply the command, and a client can use its result on
    /// other brokers. The reply then does not wait for this node's metadata.
    fn replies_early(&self, command: &Command, now: Instant) -> bool {
        let is_full = || {
            let disk_problems = self.event_queue.heartbeats.disk_problems(now);
            disk_problems.affect_metadata(self.controller.node_id())
        };
        let is_for_clients = matches!(
            command,
            Command::AllocateProducerIds { .. }
                | Command::CreateTopics(_)
                | Command::CreatePartitions { .. }
                | Command::DeleteTopics { .. }
                | Command::HideTopics { .. }
        );
        is_for_clients && (self.controller.is_stalled() || is_full())
    }

    /// Handles the outcome of a forwarded command.
    fn settle(&mut self, posted: PendingCommand, passed: ForwardOutcome, now: Instant) {
        match passed {
            ForwardOutcome::Answered(position, reply) => match reply {
                // The command had no effect, so it is safe to retry.
                CommandReply::Refused(Refusal::NotLeader { .. }) => self.leaderless.push(posted),
                reply if self.replies_early(&posted.command, now) => (posted.done)(reply),
                reply => self
                    .event_queue
                    .publisher
                    .answer_at(position, reply, posted.done),
            },
            ForwardOutcome::NotSent => self.leaderless.push(posted),
            ForwardOutcome::Lost => {
                let leader = self.controller.leader();
                posted.refuse(Refusal::LeadershipLost { leader });
            }
        }
    }

    /// Routes a command: executes it locally, forwards it to the quorum leader, or queues it until
    /// there is a leader.
    fn place(&mut self, mut posted: PendingCommand, now: Instant, now_ms: i64) {
        if self.is_premature(&posted.command, now) {
            // Every release repeats its registration after this answer.
            return posted.refuse(Refusal::Overloaded);
        }
        let leader = self.leader();
        let own = self.controller.node_id();
        let leads = self.controller.is_leader() && leader == Some(own);
        if self.cluster_peers.is_some() && leads {
            let arrived_at = *posted.arrived_at.get_or_insert(now);
            self.collect_reports(now);
            if self.reports.delays(&posted.command, arrived_at, now) {
                return self.leaderless.push(posted);
            }
            let image = self.controller.image();
            let heartbeats = &self.event_queue.heartbeats;
            match placements::check(&posted.command, &image, heartbeats, arrived_at, now) {
                Check::Passed => {}
                Check::Waiting => return self.leaderless.push(posted),
                Check::Refused(reply) => return (posted.done)(reply),
            }
        }
        if self.cluster_peers.is_none() || leads || posted.is_forwarded {
            let mut command = posted.command.clone();
            let kept =
                (self.cluster_peers.is_some() && !posted.is_forwarded).then(|| command.clone());
            if !self.add_reports(&mut command, now)
                && now < *posted.reports_due.get_or_insert(now + REPORTS_WAIT)
            {
                self.leaderless.push(posted);
                return;
            }
            let ticket = self.controller.submit(command, now_ms);
            self.awaiting_reply.insert(ticket, (kept, posted));
            return;
        }
        if let Err(refusal) = self.controller.check_forwarding(&posted.command) {
            posted.refuse(refusal);
            return;
        }
        let give_up_at = *posted.give_up_at.get_or_insert(now + LEADER_WAIT_MAX);
        if now >= give_up_at {
            posted.refuse(Refusal::NotLeader { leader });
            return;
        }
        match (leader.filter(|leader| *leader != own), &self.cluster_peers) {
            (Some(leader), Some(cluster_peers)) => {
                let event_queue = Arc::clone(&self.event_queue);
                let command = posted.command.clone();
                let ticket = self.forwarded.add(leader, posted, now);
                let done = move |passed| {
                    event_queue.notify(ControllerEvent::ForwardOutcome(ticket, passed))
                };
                cluster_peers
                    .peers
                    .forward(leader, &command, Box::new(done));
            }
            _ => self.leaderless.push(posted),
        }
    }

    /// Tells the controller what the heartbeats currently say about the brokers.
    fn collect_reports(&mut self, now: Instant) {
        let image = self.controller.image();
        if let Some(reports) = self
            .reports
            .collect(&image, &self.event_queue.heartbeats, now)
        {
            self.controller.note_reports(reports);
        }
    }

    /// Adds the replicas' log ends, which only the active controller has, to a leader election
    /// command. Returns false if reports are still missing.
    fn add_reports(&mut self, command: &mut Command, now: Instant) -> bool {
        let image = self.controller.image();
        match command {
            Command::ElectLongest { partitions } => {
                self.reported_ends.complete(&image, partitions, now);
            }
            Command::ElectUnclean { partitions, ends } => {
                let is_complete;
                (*ends, is_complete) = self.reported_ends.of(&image, partitions);
                return is_complete || self.cluster_peers.is_none();
            }
            _ => {}
        }
        true
    }

    /// On the quorum leader, moves partition leadership away from drained brokers and from stalled
    /// or full disks. It also gives up the quorum leadership if its own metadata disk is affected,
    /// or if only its own link to a broker is broken.
    fn hand_over(&mut self, now: Instant, now_ms: i64) {
        if !self.controller.is_leader() || now < self.disks_checked_at + DISK_CHECK_INTERVAL {
            return;
        }
        self.disks_checked_at = now;
        self.collect_reports(now);
        let heartbeats = &self.event_queue.heartbeats;
        let disk_problems = heartbeats.disk_problems(now);
        if disk_problems.affect_metadata(self.controller.node_id()) {
            let is_sound =
                |id| heartbeats.has_session(id, now) && !disk_problems.affect_metadata(id);
            self.controller.hand_over(is_sound);
        }
        let image = self.controller.image();
        let brokers = Vec::from_iter(image.brokers.alive().map(|broker| broker.id));
        let successors = heartbeats.better_connected(&brokers, now);
        if !successors.is_empty() {
            tracing::warn!(
                "this node does not hear a broker that another voter hears; handing over the \
                 leadership of the quorum"
            );
            self.controller.hand_over(|id| successors.contains(&id));
        }
        if !disk_problems.0.is_empty() || image.nodes.iter().any(|(_, state)| state.is_drained) {
            // The reply is ignored, because the next check repeats any remaining work.
            self.controller.submit(Command::HandOver, now_ms);
        }
    }

    fn handle_output(&mut self, event: Event) {
        match event {
            Event::Applied { image, delta } => self.event_queue.publisher.applied(image, delta),
            Event::Reply { ticket, reply } => {
                let Some((command, posted)) = self.awaiting_reply.remove(&ticket) else {
                    return;
                };
                match (reply, command) {
                    (CommandReply::Refused(Refusal::NotLeader { .. }), Some(command)) => {
                        self.leaderless.push(PendingCommand { command, ..posted });
                    }
                    // The forwarding node waits for its own metadata to catch up, so reply
                    // immediately.
                    (reply, _) if posted.is_forwarded => (posted.done)(reply),
                    (reply, _) => {
                        let waits = concerns_partitions(&posted.command);
                        self.event_queue.publisher.answer(reply, posted.done, waits);
                    }
                }
            }
            Event::Send { to, message } => match &self.cluster_peers {
                Some(cluster_peers) => cluster_peers.peers.send(to, message),
                None => tracing::error!(%to, "cannot send a Raft message to an unknown controller"),
            },
        }
    }

    fn note_run(&mut self, now: Instant) {
        let last = self.last_run.replace(now);
        let paused = last.is_none_or(|last| now.saturating_duration_since(last) > PAUSE);
        if paused {
            self.awake_since = Some(now);
        }
    }

    /// On the quorum leader, fences brokers whose session has expired or whose process has exited.
    fn watch_brokers(&mut self, now: Instant, now_ms: i64) {
        if !self.controller.is_leader() {
            return;
        }
        let awake_since = self.awake_since.unwrap_or(now);
        let image = self.controller.image();
        let own = self.controller.node_id();
        for broker in image.brokers.alive().filter(|broker| broker.id != own) {
            let id = broker.id;
            let has_ended = self.ended.get(&id) == Some(&Some(broker.epoch));
            let heartbeats = &self.event_queue.heartbeats;
            if !heartbeats.begin_fencing(id, has_ended, awake_since, now) {
                continue;
            }
            tracing::warn!(
                broker = %id,
                has_ended,
                "fencing an unreachable broker; new leaders will be elected for its partitions"
            );
            self.ended.remove(&id);
            let event_queue = Arc::clone(&self.event_queue);
            let fence = Command::FenceBroker {
                broker_id: id,
                broker_epoch: broker.epoch,
            };
            let done = Box::new(move |_| event_queue.heartbeats.end_fencing(id));
            // Never forward this command: another quorum leader must decide from the heartbeats
            // that it has received.
            self.place(PendingCommand::new(fence, done, true), now, now_ms);
        }
    }

    /// Asks the controller to unfence this broker if it was fenced while still running.
    fn request_unfence(&mut self, now: Instant) {
        let own = self.controller.node_id();
        let image = self.controller.image();
        let registered = image.brokers.get(own).filter(|broker| broker.fenced);
        let epoch = self.event_queue.broker_epoch();
        let Some(broker) = registered.filter(|known| known.epoch == epoch) else {
            return;
        };
        let recently = |at: Instant| now.saturating_duration_since(at) < UNFENCE_INTERVAL;
        if self.event_queue.stopping.load(Ordering::Acquire)
            || self.unfence_requested_at.is_some_and(recently)
        {
            return;
        }
        // Wait until the fencing is applied locally. Otherwise the broker would get a lease while
        // its partitions still act as leaders.
        if !self.event_queue.publisher.has_caught_up() {
            return;
        }
        self.unfence_requested_at = Some(now);
        tracing::warn!("this broker was fenced while running; asking the controller to unfence it");
        let unfence = Command::UnfenceBroker {
            broker_id: own,
            broker_epoch: broker.epoch,
        };
        self.event_queue.submit(unfence, Box::new(drop));
    }

    /// Stops the driver and fails all pending commands.
    pub fn stop(&mut self) {
        self.event_queue.close();
        let leaderless = std::mem::take(&mut self.leaderless).into_iter();
        let awaiting_reply = std::mem::take(&mut self.awaiting_reply).into_values();
        let forwarded = self.forwarded.take_all();
        for posted in awaiting_reply
            .map(|(_, posted)| posted)
            .chain(leaderless)
            .chain(forwarded)
        {
            posted.refuse(Refusal::LeadershipLost { leader: None });
        }
    }

    /// Returns the time at which [`ControllerDriver::run_once`] must run even if nothing is posted.
    pub fn next_tick(&self) -> Instant {
        let is_idle = self.awaiting_reply.is_empty() && self.leaderless.is_empty();
        let rests = is_idle && self.cluster_peers.is_none() && self.controller.is_leader();
        self.controller.next_tick()
            + if rests {
                IDLE_TICK_DELAY
            } else {
                Duration::ZERO
            }
    }

    /// Returns an error if the disk does not accept writes to the metadata log. For callers that do
    /// not want to wait for it to recover.
    pub fn fail_if_stalled(&mut self) -> Result<(), ControllerError> {
        self.controller.fail_if_stalled()
    }
}
