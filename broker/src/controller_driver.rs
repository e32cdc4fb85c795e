//! Runs the controller of this node: commands and messages of others in, metadata and answers out.
//!
//! The controller itself is single-threaded; this file gives it a mailbox that any thread may post
//! to. A command is decided where the quorum's leader is: on another node it is passed on there
//! ([`Peers`]), and passed on again as long as nothing can have come of it. What follows from a
//! change is not the controller's business but the [`Publisher`]'s: elections must not wait for
//! logs.
//!
//! The leader also watches the brokers: one that is silent for a session, or whose process is known
//! to have ended, is fenced; [`Heartbeats`] says when. A broker that finds itself fenced asks to be
//! let back in.
//!
//! The driver has no thread: the task in `controller_driver/task.rs` runs it.

pub(crate) mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use ottla_controller::decide::ReportedEnds;
use ottla_controller::record::BrokerEpoch;
use ottla_controller::version::ClusterVersions;
use ottla_controller::{
    Command, CommandReply, Controller, ControllerError, Event, LogEnd, QuorumState, Refusal,
    StepError,
};
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::lease::Lease;
use ottla_replica::task::Notifier;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::controller_handle::{ControllerHandle, Done, Lent};
use crate::forwarded::Forwarded;
use crate::peers::heartbeats::{Heartbeats, Office};
use crate::peers::{Greeting, Standing};
use crate::publisher::{Publisher, concerns_partitions};
use crate::suspects::Suspects;

/// How long a command may wait for a quorum leader.
const PATIENCE: Duration = Duration::from_secs(30);
/// A gap this long between iterations means that the process was paused or blocked on its disk.
const PAUSE: Duration = Duration::from_millis(500);
/// The interval between a fenced broker's requests to be unfenced.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// How long an unclean leader election waits for live replicas to report their log ends.
const REPORTS_WAIT: Duration = Duration::from_secs(2);
/// How often the quorum leader checks for stalled or full disks.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The extra tick delay on an idle single node, which has no peers to send heartbeats to.
const REST: Duration = Duration::from_secs(1);

/// The outcome of forwarding a command to the quorum leader.
pub enum Passed {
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
    fn pass_on(&self, to: BrokerId, command: &Command, done: Box<dyn FnOnce(Passed) + Send>);
    /// Sends a heartbeat to all peers ahead of schedule, because its content has changed.
    fn greet(&self);
}

/// An event for the controller from another thread or node.
pub enum News {
    Raft {
        from: BrokerId,
        message: Vec<u8>,
    },
    Greeted(Box<Greeting>),
    /// The node's process is no longer running.
    Ended(BrokerId),
    /// The outcome of a forwarded command, with its ticket.
    Passed(u64, Passed),
    /// This node is shutting down and should hand the quorum leadership to another node, if
    /// possible.
    Leaves,
    /// A request to read the metadata history.
    WantsHistory(Lent),
}

/// A command that has been submitted and not yet completed.
pub struct Posted {
    command: Command,
    done: Done,
    /// Whether the command came from another node. Such a command is handled locally or rejected,
    /// and never forwarded again.
    is_foreign: bool,
    give_up_at: Option<Instant>,
    /// The deadline until which an unclean leader election waits for the reports of live replicas.
    reports_due: Option<Instant>,
}

/// The controller's queue of commands and events. It also publishes the quorum state to other
/// threads.
pub struct Mailbox {
    /// `None` once the controller has stopped.
    posted: Mutex<Option<Vec<Posted>>>,
    news: Mutex<Vec<News>>,
    quorum: ArcSwap<QuorumState>,
    /// The quorum state as reported by the leader, if that is another node.
    seen_by_leader: ArcSwap<Option<QuorumState>>,
    versions: ArcSwap<ClusterVersions>,
    applied: AtomicI64,
    standing: Mutex<Standing>,
    log_end: Mutex<LogEnd>,
    stopping: AtomicBool,
    notifier: Arc<Notifier>,
    /// The error that stopped the controller and with it the broker.
    pub failure: OnceLock<Arc<ControllerError>>,
    pub publisher: Arc<Publisher>,
    pub heartbeats: Heartbeats,
    suspects: Suspects,
}

impl Mailbox {
    fn new(controller: &Controller, heartbeats: Heartbeats) -> Arc<Mailbox> {
        Arc::new(Mailbox {
            posted: Mutex::new(Some(Vec::new())),
            news: Mutex::default(),
            quorum: ArcSwap::from_pointee(controller.quorum()),
            versions: ArcSwap::from_pointee(controller.versions()),
            seen_by_leader: ArcSwap::default(),
            applied: AtomicI64::new(0),
            standing: Mutex::new(Standing::Starting),
            log_end: Mutex::new(controller.log_end()),
            stopping: AtomicBool::new(false),
            notifier: Arc::default(),
            failure: OnceLock::new(),
            publisher: Arc::default(),
            heartbeats,
            suspects: Suspects::default(),
        })
    }

    /// Lets the simulator falsify this node's own commands that wait.
    pub fn edit_commands(&self, mut edit: impl FnMut(&mut Command)) {
        let mut waiting = self.posted.lock();
        let own = waiting.iter_mut().flatten().filter(|it| !it.is_foreign);
        own.for_each(|posted| edit(&mut posted.command));
    }

    pub fn tell(&self, news: News) {
        self.news.lock().push(news);
        self.notifier.notify();
    }

    /// Records a peer's heartbeat immediately, however busy this node's controller and disk are.
    /// Returns true if the peer has no lease yet and should be sent a heartbeat right away.
    pub fn greeted(&self, greeting: Greeting, now: Instant) -> bool {
        let from = (greeting.node, greeting.incarnation);
        let heartbeat = greeting.heartbeat.clone();
        let is_first = heartbeat.is_some_and(|said| self.heartbeats.heard(from, said, now));
        self.tell(News::Greeted(Box::new(greeting)));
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
    pub fn standing(&self) -> Standing {
        *self.standing.lock()
    }

    /// Returns the end of this node's metadata log, which is reported to its peers.
    pub fn log_end(&self) -> LogEnd {
        *self.log_end.lock()
    }

    /// Marks this broker as shutting down, so that it does not ask to be unfenced.
    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Submits a command that another node forwarded to this node as the quorum leader.
    pub fn submit_foreign(&self, command: Command, done: Done) {
        self.post(Posted {
            command,
            done,
            is_foreign: true,
            give_up_at: None,
            reports_due: None,
        });
    }

    fn post(&self, posted: Posted) {
        let mut waiting = self.posted.lock();
        match waiting.as_mut() {
            Some(waiting) => waiting.push(posted),
            None => {
                drop(waiting);
                let leader = None;
                (posted.done)(CommandReply::Refused(Refusal::NotLeader { leader }));
                return;
            }
        }
        drop(waiting);
        self.notifier.notify();
    }

    fn take(&self) -> Vec<Posted> {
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
            (posted.done)(CommandReply::Refused(Refusal::NotLeader { leader: None }));
        }
    }
}

impl ControllerHandle for Mailbox {
    fn submit(&self, command: Command, done: Done) {
        if concerns_partitions(&command) && self.publisher.is_overloaded() {
            done(CommandReply::Refused(Refusal::Overloaded));
            return;
        }
        self.post(Posted {
            command,
            done,
            is_foreign: false,
            give_up_at: None,
            reports_due: None,
        });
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

    fn history(&self, lent: Lent) {
        self.tell(News::WantsHistory(lent));
    }

    fn is_stalled(&self, now: Instant) -> bool {
        self.heartbeats.is_stalled(now)
    }

    fn suspects(&self) -> &Suspects {
        &self.suspects
    }

    fn lease(&self) -> &Arc<Lease> {
        self.heartbeats.lease()
    }
}

/// The driver's view of the other nodes in a multi-node cluster.
pub struct Company {
    pub peers: Arc<dyn Peers>,
    /// The configured voters. Empty when this node joins an existing quorum: then any node that
    /// announces itself as a voter is accepted.
    pub voters: Vec<BrokerId>,
    /// The broker session timeout: how long a broker may go without a heartbeat.
    pub session: Duration,
    /// The incarnation id of this process, as sent in its heartbeats.
    pub incarnation: Uuid,
}

/// The controller together with its commands that await a reply.
pub struct ControllerDriver {
    controller: Controller,
    mailbox: Arc<Mailbox>,
    owed: BTreeMap<u64, (Option<Command>, Posted)>,
    /// `None` in a single-node cluster.
    company: Option<Company>,
    /// Commands that are waiting for a quorum leader to be known.
    leaderless: Vec<Posted>,
    /// Nodes whose process is known to have exited.
    ended: BTreeSet<BrokerId>,
    /// The time of the last iteration, and the time since which this node has run without a long
    /// pause. Heartbeats sent during a pause may not have been received yet.
    last_turn: Option<Instant>,
    awake_since: Option<Instant>,
    asked_back_at: Option<Instant>,
    registered: Option<BrokerEpoch>,
    reported_ends: ReportedEnds,
    forwarded: Forwarded<Posted>,
    disks_checked_at: Instant,
}

impl ControllerDriver {
    pub fn new(controller: Controller, company: Option<Company>, now: Instant) -> ControllerDriver {
        let (incarnation, session) = match &company {
            Some(company) => (company.incarnation, company.session),
            None => (Uuid::nil(), Duration::ZERO),
        };
        let heartbeats = Heartbeats::new(controller.node_id(), incarnation, session, now);
        ControllerDriver {
            mailbox: Mailbox::new(&controller, heartbeats),
            controller,
            owed: BTreeMap::new(),
            company,
            leaderless: Vec::new(),
            ended: BTreeSet::new(),
            last_turn: None,
            awake_since: None,
            asked_back_at: None,
            registered: None,
            reported_ends: ReportedEnds::default(),
            forwarded: Forwarded::new(),
            disks_checked_at: now,
        }
    }

    pub fn mailbox(&self) -> &Arc<Mailbox> {
        &self.mailbox
    }

    pub fn controller(&self) -> &Controller {
        &self.controller
    }

    /// Records the broker epoch with which this node's broker is registered.
    pub fn registered(&mut self, epoch: BrokerEpoch) {
        self.registered = Some(epoch);
    }

    /// Runs one iteration: drains the event queue, polls the controller and dispatches its output.
    /// After an error the controller is permanently stopped.
    pub fn turn(&mut self, now: Instant, now_ms: i64) -> Result<(), ControllerError> {
        self.controller.note_wall_time(now_ms);
        let news = std::mem::take(&mut *self.mailbox.news.lock());
        for news in news {
            self.hear(news);
        }
        let mut waiting = std::mem::take(&mut self.leaderless);
        waiting.extend(self.mailbox.take());
        for posted in waiting {
            self.place(posted, now, now_ms);
        }
        if self.company.is_some() {
            self.note_turn(now);
            self.watch_brokers(now, now_ms);
            self.watch_disks(now, now_ms);
            self.ask_back(now);
            for posted in self.forwarded.expire(self.controller.leader(), now) {
                self.settle(posted, Passed::Lost);
            }
        }
        let events = match self.controller.poll(now) {
            Ok(events) => events,
            Err(error) => {
                self.stop();
                return Err(error);
            }
        };
        if !self.controller.is_stalled() {
            self.mailbox.heartbeats.note_progress(now);
        }
        *self.mailbox.standing.lock() = match () {
            () if self.controller.is_joining() => Standing::Empty,
            () if self.controller.is_untouched() => Standing::Founded,
            () => Standing::Member,
        };
        *self.mailbox.log_end.lock() = self.controller.log_end();
        let versions = Arc::new(self.controller.versions());
        self.mailbox.versions.store(versions);
        let quorum = self.quorum(now);
        self.tell_office(&quorum, now);
        if !events.is_empty() {
            crate::observe::changes::log_quorum(&self.mailbox.quorum.load(), &quorum);
            self.mailbox.quorum.store(Arc::new(quorum));
            let applied = self.controller.image().applied;
            self.mailbox.applied.store(applied.0, Ordering::Release);
        }
        for event in events {
            self.carry_out(event);
        }
        Ok(())
    }

    fn tell_office(&self, quorum: &QuorumState, now: Instant) {
        let Some(company) = &self.company else {
            return;
        };
        let image = self.controller.image();
        let decides = self.controller.is_leader() && image.term == quorum.leader_epoch;
        let fenced = image.brokers.iter().filter(|broker| broker.fenced);
        let office = Office {
            term: quorum.leader_epoch,
            leader: quorum.leader,
            voters: quorum.voters.iter().map(|voter| voter.id).collect(),
            fenced: decides.then(|| fenced.map(|broker| broker.id).collect()),
        };
        if self.mailbox.heartbeats.holds_office(office, now) {
            company.peers.greet();
        }
    }

    /// Returns the quorum state. On the leader, it includes the time since each node's last
    /// heartbeat.
    fn quorum(&self, now: Instant) -> QuorumState {
        let mut quorum = self.controller.quorum();
        if self.controller.is_leader() {
            let own = self.controller.node_id();
            for replica in quorum.voters.iter_mut().chain(&mut quorum.observers) {
                let heard = self.mailbox.heartbeats.heard_at(replica.id);
                let heard = heard.or_else(|| (replica.id == own).then_some(now));
                let silent = heard.map(|at| now.saturating_duration_since(at).as_millis() as u64);
                replica.silent_ms = silent;
            }
        }
        quorum
    }

    fn hear(&mut self, news: News) {
        match news {
            News::Raft { from, message } => {
                self.ended.remove(&from);
                match self.controller.step(from, &message) {
                    Ok(()) => {}
                    // The message is stale, premature, or not meant for a node that is still
                    // joining.
                    Err(
                        error @ (StepError::Raft(_)
                        | StepError::NotTakenIn
                        | StepError::ElectionWaits),
                    ) => {
                        tracing::trace!(%from, %error, "dropped a Raft message");
                    }
                    Err(error) => {
                        tracing::warn!(%from, %error, "rejected a Raft message");
                    }
                }
            }
            News::Greeted(greeting) => {
                let (node, is_joining) = (greeting.node, greeting.standing == Standing::Empty);
                self.ended.remove(&node);
                self.controller
                    .greeted(node, greeting.incarnation, greeting.votes, is_joining);
                self.controller.note_version(node, greeting.version);
                if let Some(said) = greeting.heartbeat {
                    self.controller.peer_lives(node, said.term, said.leader);
                    self.controller
                        .note_log_end(node, greeting.incarnation, greeting.log_end);
                }
            }
            News::Ended(node) => {
                self.controller.expire_version(node);
                if self.ended.insert(node) {
                    self.controller.peer_ended(node);
                }
            }
            News::WantsHistory(lent) => lent(self.controller.history()),
            News::Leaves => {
                self.controller.prepare_stop();
                self.controller.hand_over(|_| true);
            }
            News::Passed(ticket, passed) => {
                if let Some(posted) = self.forwarded.answered(ticket) {
                    self.settle(posted, passed);
                }
            }
        }
    }

    /// Handles the outcome of a forwarded command.
    fn settle(&mut self, posted: Posted, passed: Passed) {
        match passed {
            Passed::Answered(position, reply) => match reply {
                // The command had no effect, so it is safe to retry.
                CommandReply::Refused(Refusal::NotLeader { .. }) => self.leaderless.push(posted),
                reply => self
                    .mailbox
                    .publisher
                    .answer_at(position, reply, posted.done),
            },
            Passed::NotSent => self.leaderless.push(posted),
            Passed::Lost => {
                let leader = self.controller.leader();
                (posted.done)(CommandReply::Refused(Refusal::LeadershipLost { leader }));
            }
        }
    }

    /// Routes a command: executes it locally, forwards it to the quorum leader, or queues it until
    /// there is a leader.
    fn place(&mut self, mut posted: Posted, now: Instant, now_ms: i64) {
        let (leader, own) = (self.controller.leader(), self.controller.node_id());
        if self.company.is_none() || self.controller.is_leader() || posted.is_foreign {
            let mut command = posted.command.clone();
            let kept = (self.company.is_some() && !posted.is_foreign).then(|| command.clone());
            if !self.add_reports(&mut command, now)
                && now < *posted.reports_due.get_or_insert(now + REPORTS_WAIT)
            {
                self.leaderless.push(posted);
                return;
            }
            let ticket = self.controller.submit(command, now_ms);
            self.owed.insert(ticket, (kept, posted));
            return;
        }
        if let Err(refusal) = self.controller.check_forwarding(&posted.command) {
            (posted.done)(CommandReply::Refused(refusal));
            return;
        }
        let give_up_at = *posted.give_up_at.get_or_insert(now + PATIENCE);
        if now >= give_up_at {
            (posted.done)(CommandReply::Refused(Refusal::NotLeader { leader }));
            return;
        }
        match (leader.filter(|leader| *leader != own), &self.company) {
            (Some(leader), Some(company)) => {
                let (mailbox, command) = (Arc::clone(&self.mailbox), posted.command.clone());
                let ticket = self.forwarded.add(leader, posted, now);
                let done = move |passed| mailbox.tell(News::Passed(ticket, passed));
                company.peers.pass_on(leader, &command, Box::new(done));
            }
            _ => self.leaderless.push(posted),
        }
    }

    /// Adds the information that only the active controller has (replica log ends and disk
    /// problems) to a leader election command. Returns false if reports are still missing.
    fn add_reports(&mut self, command: &mut Command, now: Instant) -> bool {
        let image = self.controller.image();
        match command {
            Command::ElectLongest { partitions } => {
                self.reported_ends.complete(&image, partitions, now);
            }
            Command::ElectPreferred { troubles, .. } => {
                *troubles = self.mailbox.heartbeats.disk_troubles(now);
            }
            Command::ElectUnclean { partitions, ends } => {
                let is_complete;
                (*ends, is_complete) = self.reported_ends.of(&image, partitions);
                return is_complete || self.company.is_none();
            }
            _ => {}
        }
        true
    }

    /// On the quorum leader, moves partition leadership away from stalled or full disks. It also
    /// gives up the quorum leadership if its own metadata disk is affected.
    fn watch_disks(&mut self, now: Instant, now_ms: i64) {
        if !self.controller.is_leader() || now < self.disks_checked_at + DISK_CHECK_INTERVAL {
            return;
        }
        self.disks_checked_at = now;
        let heartbeats = &self.mailbox.heartbeats;
        let troubles = heartbeats.disk_troubles(now);
        if troubles.affect_metadata(self.controller.node_id()) {
            let is_sound = |id| heartbeats.hears(id, now) && !troubles.affect_metadata(id);
            self.controller.hand_over(is_sound);
        }
        if !troubles.0.is_empty() {
            // The reply is ignored, because the next check repeats any remaining work.
            self.controller.submit(Command::HandOver(troubles), now_ms);
        }
    }

    fn carry_out(&mut self, event: Event) {
        match event {
            Event::Applied { image, delta } => self.mailbox.publisher.applied(image, delta),
            Event::Reply { ticket, reply } => {
                let Some((command, posted)) = self.owed.remove(&ticket) else {
                    return;
                };
                match (reply, command) {
                    (CommandReply::Refused(Refusal::NotLeader { .. }), Some(command)) => {
                        self.leaderless.push(Posted { command, ..posted });
                    }
                    // The forwarding node waits for its own metadata to catch up, so reply
                    // immediately.
                    (reply, _) if posted.is_foreign => (posted.done)(reply),
                    (reply, _) => {
                        let waits = concerns_partitions(&posted.command);
                        self.mailbox.publisher.answer(reply, posted.done, waits);
                    }
                }
            }
            Event::Send { to, message } => match &self.company {
                Some(company) => company.peers.send(to, message),
                None => tracing::error!(%to, "cannot send a Raft message to an unknown controller"),
            },
        }
    }

    fn note_turn(&mut self, now: Instant) {
        let last = self.last_turn.replace(now);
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
            let (id, has_ended) = (broker.id, self.ended.contains(&broker.id));
            let heartbeats = &self.mailbox.heartbeats;
            if !heartbeats.condemns(id, has_ended, awake_since, now) {
                continue;
            }
            tracing::warn!(broker = %id, has_ended, "fencing an unreachable broker; new leaders will be elected for its partitions");
            self.ended.remove(&id);
            let mailbox = Arc::clone(&self.mailbox);
            let fence = Posted {
                command: Command::FenceBroker {
                    broker_id: id,
                    broker_epoch: broker.epoch,
                },
                done: Box::new(move |_| mailbox.heartbeats.judged(id)),
                // Never forward this command: another quorum leader must decide from the heartbeats
                // that it has received.
                is_foreign: true,
                give_up_at: None,
                reports_due: None,
            };
            self.place(fence, now, now_ms);
        }
    }

    /// Asks the controller to unfence this broker if it was fenced while still running.
    fn ask_back(&mut self, now: Instant) {
        let own = self.controller.node_id();
        let image = self.controller.image();
        let registered = image.brokers.get(own).filter(|broker| broker.fenced);
        let Some(broker) = registered.filter(|known| Some(known.epoch) == self.registered) else {
            return;
        };
        let recently = |at: Instant| now.saturating_duration_since(at) < ASK_AGAIN;
        if self.mailbox.stopping.load(Ordering::Acquire) || self.asked_back_at.is_some_and(recently)
        {
            return;
        }
        // Wait until the fencing is applied locally. Otherwise the broker would get a lease while
        // its partitions still act as leaders.
        if !self.mailbox.publisher.has_caught_up() {
            return;
        }
        self.asked_back_at = Some(now);
        tracing::warn!("this broker was fenced while running; asking the controller to unfence it");
        let unfence = Command::UnfenceBroker {
            broker_id: own,
            broker_epoch: broker.epoch,
        };
        self.mailbox.submit(unfence, Box::new(drop));
    }

    /// Stops the driver and fails all pending commands.
    pub fn stop(&mut self) {
        self.mailbox.close();
        let leaderless = std::mem::take(&mut self.leaderless).into_iter();
        let owed = std::mem::take(&mut self.owed).into_values();
        let forwarded = self.forwarded.take_all();
        for posted in owed
            .map(|(_, posted)| posted)
            .chain(leaderless)
            .chain(forwarded)
        {
            (posted.done)(CommandReply::Refused(Refusal::LeadershipLost {
                leader: None,
            }));
        }
    }

    /// Returns the time at which [`ControllerDriver::turn`] must run even if nothing is posted.
    pub fn next_tick(&self) -> Instant {
        let is_idle = self.owed.is_empty() && self.leaderless.is_empty();
        let rests = is_idle && self.company.is_none() && self.controller.is_leader();
        self.controller.next_tick() + if rests { REST } else { Duration::ZERO }
    }

    /// Returns an error if the disk does not accept writes to the metadata log. For callers that do
    /// not want to wait for it to recover.
    pub fn fail_if_stalled(&mut self) -> Result<(), ControllerError> {
        self.controller.fail_if_stalled()
    }
}
