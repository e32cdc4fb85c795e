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

/// How long a command may look for a leader.
const PATIENCE: Duration = Duration::from_secs(30);
/// A node that did nothing for so long was frozen, or waited for its disk.
const PAUSE: Duration = Duration::from_millis(500);
/// How often a fenced broker asks to be let back in.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// How long an unclean election waits for running replicas to report their logs.
const REPORTS_WAIT: Duration = Duration::from_secs(2);
/// How often the leader looks for disks that hang or are full.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A node without others has nobody to send heartbeats to.
const REST: Duration = Duration::from_secs(1);

/// What became of a command that was passed on.
pub enum Passed {
    /// Answered; this node has to know the metadata up to there before it repeats the answer.
    Answered(Offset, CommandReply),
    /// It never left.
    NotSent,
    /// It left, and no answer came.
    Lost,
}

/// The way to the other controllers.
pub trait Peers: Send + Sync {
    /// A message of raft; it may be lost.
    fn send(&self, to: BrokerId, message: Vec<u8>);
    fn pass_on(&self, to: BrokerId, command: &Command, done: Box<dyn FnOnce(Passed) + Send>);
    /// Greets everybody before the time: a heartbeat would say something new.
    fn greet(&self);
}

/// What others have to tell a controller.
pub enum News {
    Raft {
        from: BrokerId,
        message: Vec<u8>,
    },
    Greeted(Box<Greeting>),
    /// Its process does not run.
    Ended(BrokerId),
    /// Of a command that was passed on.
    Passed(u64, Passed),
    /// This node is about to stop: another one leads the quorum from now on, if one can.
    Leaves,
    /// Somebody looks into the past.
    WantsHistory(Lent),
}

/// A command on its way.
pub struct Posted {
    command: Command,
    done: Done,
    /// Another node's: it is answered here or not at all, and told nobody else.
    is_foreign: bool,
    give_up_at: Option<Instant>,
    /// An unclean election waits until then for the reports of running replicas.
    reports_due: Option<Instant>,
}

/// Where commands and news wait for the controller, and where its quorum can be looked at.
pub struct Mailbox {
    /// `None` once the controller has stopped.
    posted: Mutex<Option<Vec<Posted>>>,
    news: Mutex<Vec<News>>,
    quorum: ArcSwap<QuorumState>,
    /// As the leader sees it, which is another node.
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

    /// A node is there, however busy this one's controller and its disk are. True if it should be
    /// greeted at once: it has no lease yet.
    pub fn greeted(&self, greeting: Greeting, now: Instant) -> bool {
        let from = (greeting.node, greeting.incarnation);
        let heartbeat = greeting.heartbeat.clone();
        let is_first = heartbeat.is_some_and(|said| self.heartbeats.heard(from, said, now));
        self.tell(News::Greeted(Box::new(greeting)));
        is_first
    }

    /// The position of the metadata that this node knows.
    pub fn applied(&self) -> Offset {
        Offset(self.applied.load(Ordering::Acquire))
    }

    /// The leader has told how far everybody is.
    pub fn seen_by_leader(&self, quorum: Option<QuorumState>) {
        if quorum.is_some() {
            self.seen_by_leader.store(Arc::new(quorum));
        }
    }

    /// How far this node has come, for others.
    pub fn standing(&self) -> Standing {
        *self.standing.lock()
    }

    /// Where this node's metadata log ends, for others.
    pub fn log_end(&self) -> LogEnd {
        *self.log_end.lock()
    }

    /// This broker is about to stop: it does not ask to be let back in.
    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// A command of another node, for this one as the leader.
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

    /// Nobody will read it any more: everything in it and everything to come is refused.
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
        // Another term's leader may have seen something else.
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

/// The other nodes, as the driver of one of them needs them.
pub struct Company {
    pub peers: Arc<dyn Peers>,
    /// Who founds the quorum, and may vote in it; empty: it is there, and whoever says so may.
    pub voters: Vec<BrokerId>,
    /// How long a broker may be silent.
    pub session: Duration,
    /// Of this process, as its greetings name it.
    pub incarnation: Uuid,
}

/// The controller and the answers it owes.
pub struct ControllerDriver {
    controller: Controller,
    mailbox: Arc<Mailbox>,
    owed: BTreeMap<u64, (Option<Command>, Posted)>,
    /// `None`: a quorum of one.
    company: Option<Company>,
    /// Commands for a leader that is not known yet.
    leaderless: Vec<Posted>,
    /// Nodes whose process has ended, as far as this one knows.
    ended: BTreeSet<BrokerId>,
    /// When this node last did something, and since when it does so without a long pause: what was
    /// said meanwhile may not have been heard yet.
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

    /// The broker of this node is registered under that epoch.
    pub fn registered(&mut self, epoch: BrokerEpoch) {
        self.registered = Some(epoch);
    }

    /// Takes what was posted, lets the controller work and hands on what follows. After an error
    /// the controller has stopped for good.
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

    /// With what the leader has heard of the others.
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
                    // Too late to matter, too early, or not for a node that is only coming.
                    Err(
                        error @ (StepError::Raft(_)
                        | StepError::NotTakenIn
                        | StepError::ElectionWaits),
                    ) => {
                        tracing::trace!(%from, %error, "a message of the quorum was dropped");
                    }
                    Err(error) => {
                        tracing::warn!(%from, %error, "a message of the quorum was refused");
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

    /// What follows for a command that was passed on.
    fn settle(&mut self, posted: Posted, passed: Passed) {
        match passed {
            Passed::Answered(position, reply) => match reply {
                // Nothing has come of it.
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

    /// Has a command decided: here, by the leader, or when there is one.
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

    /// Gives a command what only the active controller has heard. False: reports are missing.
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

    /// The leader moves leaderships off disks that hang or are full, its own of the quorum too.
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
            // Nobody waits for the reply: the next check repeats what is still to do.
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
                    // Others know what they know by themselves.
                    (reply, _) if posted.is_foreign => (posted.done)(reply),
                    (reply, _) => {
                        let waits = concerns_partitions(&posted.command);
                        self.mailbox.publisher.answer(reply, posted.done, waits);
                    }
                }
            }
            Event::Send { to, message } => match &self.company {
                Some(company) => company.peers.send(to, message),
                None => tracing::error!(%to, "a message to an unknown controller"),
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

    /// The leader fences who is silent.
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
            tracing::warn!(broker = %id, has_ended, "a broker is gone: others lead in its place");
            self.ended.remove(&id);
            let mailbox = Arc::clone(&self.mailbox);
            let fence = Posted {
                command: Command::FenceBroker {
                    broker_id: id,
                    broker_epoch: broker.epoch,
                },
                done: Box::new(move |_| mailbox.heartbeats.judged(id)),
                // Another leader judges by what it has heard itself.
                is_foreign: true,
                give_up_at: None,
                reports_due: None,
            };
            self.place(fence, now, now_ms);
        }
    }

    /// This broker was taken for dead, and is not.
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
        // It would get a lease while its partitions still believe that they lead.
        if !self.mailbox.publisher.has_caught_up() {
            return;
        }
        self.asked_back_at = Some(now);
        tracing::warn!("this broker was taken for dead: it asks to be let back in");
        let unfence = Command::UnfenceBroker {
            broker_id: own,
            broker_epoch: broker.epoch,
        };
        self.mailbox.submit(unfence, Box::new(drop));
    }

    /// Refuses everything that waits.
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

    /// When [`ControllerDriver::turn`] has something to do without a post.
    pub fn next_tick(&self) -> Instant {
        let is_idle = self.owed.is_empty() && self.leaderless.is_empty();
        let rests = is_idle && self.company.is_none() && self.controller.is_leader();
        self.controller.next_tick() + if rests { REST } else { Duration::ZERO }
    }

    /// The disk takes nothing for the metadata log: for who does not want to wait for it.
    pub fn fail_if_stalled(&mut self) -> Result<(), ControllerError> {
        self.controller.fail_if_stalled()
    }
}
