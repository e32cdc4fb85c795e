//! Broker liveness: the heartbeats carried in `Greeting` messages, the leases that they renew, and
//! the rule for when the quorum leader may fence an unresponsive broker. Nothing here blocks on a
//! disk, so a slow fsync of the metadata log does not delay it.
//!
//! A lease is measured from the time a heartbeat was *sent*. The quorum leader must have received
//! and granted that heartbeat, and a majority of the voters must have received it before learning
//! of a later term. This amounts to a quorum-confirmed read of "not fenced". The leader fences a
//! broker one session timeout after it last *received* a heartbeat, which is after the lease has
//! expired. A new leader does not know which leases its predecessor granted, so it waits for one
//! session timeout or until a majority reports the broker as missing.
//!
//! The exception is a broker whose process has exited, which is fenced at once. The evidence is a
//! working connection that closes, followed by a refused connection.
//!
//! Long before that, the voters list a silent node as *unresponsive*. This fences nobody. It lets a
//! partition leader tell a follower that has stopped from one whose link is only busy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::decide::{DiskProblem, DiskProblems};
use ottla_controller::image::BrokerImage;
use ottla_controller::record::BrokerEpoch;
use ottla_controller::version::Level;
use ottla_protocol::types::BrokerId;
use ottla_replica::disk_health::DiskHealth;
use ottla_replica::lease::Lease;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::SessionTimeout;

/// A node is unresponsive if it has sent no heartbeat for this long.
const UNRESPONSIVE_AFTER: Duration = Duration::from_millis(1_500);
/// A gap this long between a node's own heartbeats means that it was paused or had no connection.
const OWN_GAP: Duration = Duration::from_secs(1);
/// After a pause, the controller and the disk probes get this long to finish what they had begun.
const RESUME_WAIT: Duration = Duration::from_secs(2);
/// A node closes a connection on which the peer has sent nothing for this long.
pub const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A heartbeat from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The send time, in milliseconds since the sender's process started.
    sent_ms: u64,
    pub term: u64,
    pub leader: Option<BrokerId>,
    /// Acknowledges the latest heartbeat that the sender has received from the receiver, by its
    /// incarnation id and `sent_ms`.
    echo: Option<(Uuid, u64)>,
    /// True if the sender is the quorum leader and has not fenced the receiver.
    grants: bool,
    /// Nodes known to the sender from which it has received no heartbeat within the session
    /// timeout.
    misses: Vec<BrokerId>,
    /// Nodes that have recently sent the sender no heartbeat, or can write to none of their disks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unresponsive: Vec<BrokerId>,
    /// The sender's disk write problems. Nodes at level 0 ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "trouble")]
    pub disk_problem: Option<DiskProblem>,
    /// Absent from dedicated controllers, and from nodes of release 0.4.0 and earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reach: Option<Reach>,
}

/// The brokers that one broker has reached at their advertised addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reach {
    /// The newest broker epoch that the sender knows. It has not probed any later registration.
    pub(crate) newest_epoch: Option<BrokerEpoch>,
    /// The brokers that have not answered the sender since their last registration.
    pub(crate) unreached: Vec<BrokerId>,
}

impl Reach {
    pub(crate) fn includes(&self, broker: &BrokerImage) -> bool {
        Some(broker.epoch) <= self.newest_epoch && !self.unreached.contains(&broker.id)
    }
}

/// The quorum state as persisted by this node's controller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct QuorumView {
    pub(crate) term: u64,
    pub(crate) leader: Option<BrokerId>,
    pub(crate) voters: Vec<BrokerId>,
    /// The fenced brokers. Set only if this node is the leader and has applied all records of
    /// earlier leaders.
    pub(crate) fenced: Option<BTreeSet<BrokerId>>,
}

struct Peer {
    incarnation: Uuid,
    heard_at: Instant,
    heartbeat: Heartbeat,
}

struct State {
    quorum_view: QuorumView,
    /// The time at which the term or the leader last changed.
    leadership_since: Instant,
    /// Brokers whose fencing has been proposed but not decided yet.
    pending_fences: BTreeSet<BrokerId>,
    peers: BTreeMap<BrokerId, Peer>,
    lease_end: Instant,
    /// The last time at which the controller had no pending disk writes.
    progress_at: Instant,
    /// The finalised level, on which the default session timeout depends.
    level: Level,
    /// The time of this node's last heartbeat, and since when it has sent them without a gap.
    sent_at: Instant,
    sending_since: Instant,
    reach: Option<Reach>,
    disk_check: DiskCheck,
}

/// The last check of this node's own disks.
struct DiskCheck {
    at: Instant,
    found_problem: bool,
    /// A stall is not reported before this time, because the whole process was paused.
    resumes_until: Instant,
}

/// This node's heartbeat and lease state; see the module documentation.
pub struct Heartbeats {
    me: BrokerId,
    incarnation: Uuid,
    session: SessionTimeout,
    began: Instant,
    lease: Arc<Lease>,
    pub(crate) disks: DiskHealth,
    state: Mutex<State>,
}

impl Heartbeats {
    pub(crate) fn new(
        me: BrokerId,
        incarnation: Uuid,
        session: SessionTimeout,
        disks: DiskHealth,
        now: Instant,
    ) -> Self {
        Heartbeats {
            me,
            incarnation,
            session,
            began: now,
            lease: Arc::default(),
            disks,
            state: Mutex::new(State {
                quorum_view: QuorumView::default(),
                leadership_since: now,
                pending_fences: BTreeSet::new(),
                peers: BTreeMap::new(),
                lease_end: now,
                progress_at: now,
                level: Level::BASE,
                sent_at: now,
                sending_since: now,
                reach: None,
                disk_check: DiskCheck {
                    at: now,
                    found_problem: false,
                    resumes_until: now,
                },
            }),
        }
    }

    pub(crate) fn lease(&self) -> &Arc<Lease> {
        &self.lease
    }

    /// Records the finalised level.
    pub(crate) fn note_level(&self, level: Level) {
        self.state.lock().level = level;
        self.lease.set_grace(self.session.after_lease(level));
    }

    /// Returns the time without heartbeats after which a broker is fenced.
    pub(crate) fn session_timeout(&self) -> Duration {
        self.session.at(self.state.lock().level)
    }

    fn disk_stall_timeout(&self) -> Duration {
        self.session.disk_stall(self.state.lock().level)
    }

    /// Records that the controller has completed all its disk writes.
    pub(crate) fn note_progress(&self, now: Instant) {
        self.state.lock().progress_at = now;
    }

    /// Whether this node is unable to write its metadata log.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        let progress_at = self.state.lock().progress_at;
        let timeout = self.disk_stall_timeout();
        now > progress_at + timeout || self.disks.is_metadata_stalled(timeout, now)
    }

    /// Returns this node's disk problems. A stalled node first suspends its lease and then reports
    /// all disks as affected, which gives up all its leaderships.
    fn own_disk_problem(&self, now: Instant) -> Option<DiskProblem> {
        let counts_stalls = self.state.lock().disk_check.counts_stalls(now);
        let is_stalled = counts_stalls && self.is_stalled(now);
        self.lease.set_stalled(is_stalled);
        let disk_problem = if is_stalled {
            DiskProblem {
                metadata: true,
                all: true,
                ..DiskProblem::default()
            }
        } else {
            let timeout = counts_stalls.then(|| self.disk_stall_timeout());
            self.disks.disk_problem(timeout, now)
        };
        let found_problem = disk_problem != DiskProblem::default();
        self.state.lock().disk_check.found_problem = found_problem;
        found_problem.then_some(disk_problem)
    }

    /// Returns the disk problems of this node and of all nodes whose session has not expired.
    pub(crate) fn disk_problems(&self, now: Instant) -> DiskProblems {
        let own = self.own_disk_problem(now);
        let mut all = self.peer_disk_problems(now);
        all.0.extend(own.map(|own| (self.me, own)));
        all
    }

    /// Returns the disk problems of the other nodes whose session has not expired.
    pub(crate) fn peer_disk_problems(&self, now: Instant) -> DiskProblems {
        let state = self.state.lock();
        let peers = state.peers.iter();
        let heard = peers.filter(|(_, peer)| !self.has_timed_out(&state, peer.heard_at, now));
        let others =
            heard.filter_map(|(id, peer)| Some((*id, peer.heartbeat.disk_problem.clone()?)));
        DiskProblems(others.collect())
    }

    /// Whether a heartbeat from `node` was received within the session timeout.
    pub(crate) fn has_session(&self, node: BrokerId, now: Instant) -> bool {
        let state = self.state.lock();
        let peer = state.peers.get(&node);
        peer.is_some_and(|peer| !self.has_timed_out(&state, peer.heard_at, now))
    }

    /// Returns the nodes that a majority of the voters currently lists as unresponsive, and those
    /// that only this node has not heard for a whole session. A node that is cut off or was paused
    /// has no current lists, and so blames nobody.
    pub(crate) fn unresponsive(&self, now: Instant) -> BTreeSet<BrokerId> {
        let state = self.state.lock();
        let voters = &state.quorum_view.voters;
        let mut listed = Vec::new();
        let mut lists = 0;
        for voter in voters {
            if *voter == self.me {
                listed.extend(state.unresponsive(now));
                lists += 1;
            } else if let Some(peer) = state.peers.get(voter)
                && now < peer.heard_at + UNRESPONSIVE_AFTER
            {
                listed.extend(&peer.heartbeat.unresponsive);
                lists += 1;
            }
        }
        let mut nodes = BTreeSet::from_iter(listed.iter().copied());
        nodes.retain(|node| listed.iter().filter(|one| *one == node).count() > voters.len() / 2);
        if lists > voters.len() / 2 {
            let session = self.session.at(state.level).max(SILENCE_MAX);
            let peers = state.peers.iter();
            let silent = peers.filter(|(_, peer)| state.silence_of(peer, now) > session);
            nodes.extend(silent.map(|(id, _)| *id));
        }
        nodes
    }

    /// If this node has lost its connection to one of `brokers`, returns the voters that still hear
    /// all of them. As the quorum leader, such a voter would have to fence nobody.
    pub(crate) fn better_connected(&self, brokers: &[BrokerId], now: Instant) -> Vec<BrokerId> {
        let state = self.state.lock();
        let mut known = brokers.iter().filter_map(|id| state.peers.get(id));
        // Earlier releases send no list of unresponsive nodes.
        if state.level < Level::LONG_SESSIONS
            || !known.any(|peer| state.silence_of(peer, now) >= SILENCE_MAX)
        {
            return Vec::new();
        }
        let hears_all = |peer: &Peer| {
            let said = &peer.heartbeat;
            now < peer.heard_at + OWN_GAP
                && said.disk_problem.is_none()
                && !said.unresponsive.iter().any(|id| brokers.contains(id))
        };
        let mut voters = state.quorum_view.voters.clone();
        voters.retain(|id| state.peers.get(id).is_some_and(hears_all));
        voters
    }

    /// Returns the node that calls itself the quorum leader of the latest term, unless this node
    /// knows of a later term.
    pub(crate) fn announced_leader(&self) -> Option<BrokerId> {
        let state = self.state.lock();
        let peers = state.peers.iter();
        let leaders = peers.filter(|(id, peer)| peer.heartbeat.leader == Some(**id));
        let (term, leader) = leaders.map(|(id, peer)| (peer.heartbeat.term, *id)).max()?;
        (term >= state.quorum_view.term).then_some(leader)
    }

    /// Returns the nodes that this node itself lists as unresponsive.
    pub(crate) fn unresponsive_here(&self, now: Instant) -> BTreeSet<BrokerId> {
        BTreeSet::from_iter(self.state.lock().unresponsive(now))
    }

    pub(crate) fn set_reach(&self, reach: Reach) {
        self.state.lock().reach = Some(reach);
    }

    /// Returns the latest results of the probes of each broker that sends them, this one included.
    pub(crate) fn reaches(&self) -> BTreeMap<BrokerId, Reach> {
        let state = self.state.lock();
        let others = state
            .peers
            .iter()
            .map(|(id, peer)| (*id, &peer.heartbeat.reach));
        let all = others.chain([(self.me, &state.reach)]);
        all.filter_map(|(id, reach)| Some((id, reach.clone()?)))
            .collect()
    }

    /// Whether `node` was running after `time`: it has acknowledged a heartbeat sent since then.
    pub(crate) fn has_answered_since(&self, node: BrokerId, time: Instant) -> bool {
        let state = self.state.lock();
        let echo = state.peers.get(&node).and_then(|peer| peer.heartbeat.echo);
        let is_late_enough = |(incarnation, sent_ms): (Uuid, u64)| {
            let sent = self.began.checked_add(Duration::from_millis(sent_ms));
            incarnation == self.incarnation && sent.is_some_and(|sent| sent >= time)
        };
        node == self.me || echo.is_some_and(is_late_enough)
    }

    /// Builds the heartbeat for `to`, which is `None` for a peer that has not identified itself
    /// yet.
    pub fn heartbeat(&self, to: Option<BrokerId>, now: Instant) -> Heartbeat {
        let disk_problem = self.own_disk_problem(now);
        let mut state = self.state.lock();
        if now > state.sent_at + OWN_GAP {
            state.sending_since = now;
        }
        state.sent_at = state.sent_at.max(now);
        let peer = to.and_then(|to| state.peers.get(&to));
        let peers = state.peers.iter();
        let missed = peers.filter(|(_, peer)| self.has_timed_out(&state, peer.heard_at, now));
        Heartbeat {
            sent_ms: now.saturating_duration_since(self.began).as_millis() as u64,
            term: state.quorum_view.term,
            leader: state.quorum_view.leader,
            echo: peer.map(|peer| (peer.incarnation, peer.heartbeat.sent_ms)),
            grants: to.is_some_and(|to| state.grants(to)),
            misses: missed.map(|(node, _)| *node).collect(),
            unresponsive: state.unresponsive(now),
            // The first message on a connection must be small.
            disk_problem: disk_problem.filter(|_| to.is_some()),
            reach: to.and_then(|_| state.reach.clone()),
        }
    }

    /// Records a peer's heartbeat. Returns true if it is the first from that process, which is then
    /// waiting for a reply.
    pub(crate) fn heard(
        &self,
        node: BrokerId,
        incarnation: Uuid,
        heartbeat: Heartbeat,
        now: Instant,
    ) -> bool {
        let mut state = self.state.lock();
        let before = state.peers.get(&node);
        let before = before.filter(|before| before.incarnation == incarnation);
        let is_first = before.is_none();
        // Ignore reordered heartbeats: two voters have two connections between them, and one may be
        // slower.
        if before.is_none_or(|before| before.heartbeat.sent_ms <= heartbeat.sent_ms) {
            let peer = Peer {
                incarnation,
                heard_at: now,
                heartbeat,
            };
            state.peers.insert(node, peer);
            self.renew(&mut state, now);
        }
        is_first
    }

    pub(crate) fn heard_at(&self, node: BrokerId) -> Option<Instant> {
        Some(self.state.lock().peers.get(&node)?.heard_at)
    }

    /// Updates the quorum state. Must be called before a vote is sent to other nodes. Returns true
    /// if the state changed, which their lease renewals may be waiting for.
    pub(crate) fn update_quorum_view(&self, quorum_view: QuorumView, now: Instant) -> bool {
        let mut state = self.state.lock();
        if state.quorum_view == quorum_view {
            return false;
        }
        if (state.quorum_view.term, state.quorum_view.leader)
            != (quorum_view.term, quorum_view.leader)
        {
            state.leadership_since = now;
        }
        state.quorum_view = quorum_view;
        self.renew(&mut state, now);
        true
    }

    /// On the quorum leader, decides whether to propose fencing `broker` now. If so, the broker
    /// gets no lease until [`Heartbeats::end_fencing`] is called. Silence before `awake_since`
    /// does not count, because heartbeats from that time may not have been read yet.
    pub(crate) fn begin_fencing(
        &self,
        broker: BrokerId,
        has_ended: bool,
        awake_since: Instant,
        now: Instant,
    ) -> bool {
        let mut state = self.state.lock();
        let heard_at = state.peers.get(&broker).map(|peer| peer.heard_at);
        let heard_at = heard_at.unwrap_or(state.leadership_since).max(awake_since);
        let misses = |voter: &&BrokerId| {
            let heartbeat = state.peers.get(voter).map(|peer| &peer.heartbeat);
            let heartbeat = heartbeat.filter(|heartbeat| heartbeat.term >= state.quorum_view.term);
            **voter == self.me
                || heartbeat.is_some_and(|heartbeat| heartbeat.misses.contains(&broker))
        };
        let voters = &state.quorum_view.voters;
        let is_silent = self.has_timed_out(&state, heard_at, now)
            && (self.has_timed_out(&state, state.leadership_since, now)
                || voters.iter().filter(misses).count() > voters.len() / 2);
        // A firewall refuses connections too, but it first silences the existing ones.
        let was_working = now < self.last_exchange(&state, broker) + SILENCE_MAX;
        state.quorum_view.leader == Some(self.me)
            && ((has_ended && was_working) || is_silent)
            && state.pending_fences.insert(broker)
    }

    /// Returns the last time at which heartbeats are known to have passed in both directions. For a
    /// node that was never heard, this is the start of this process.
    fn last_exchange(&self, state: &State, node: BrokerId) -> Instant {
        state.peers.get(&node).map_or(self.began, |peer| {
            let echo = peer
                .heartbeat
                .echo
                .filter(|echo| echo.0 == self.incarnation);
            let sent = echo.and_then(|echo| self.began.checked_add(Duration::from_millis(echo.1)));
            sent.map_or(peer.heard_at, |sent| sent.min(peer.heard_at))
        })
    }

    /// Clears a pending fence once the proposal is decided. The quorum state then shows whether the
    /// broker is fenced.
    pub(crate) fn end_fencing(&self, broker: BrokerId) {
        self.state.lock().pending_fences.remove(&broker);
    }

    /// Whether the session timeout has elapsed since `began`.
    fn has_timed_out(&self, state: &State, began: Instant, now: Instant) -> bool {
        now.saturating_duration_since(began) > self.session.at(state.level)
    }

    fn renew(&self, state: &mut State, now: Instant) {
        if state.quorum_view.voters == [self.me] {
            self.lease.lasts_until(None);
            return;
        }
        if let Some(sent) = self.confirmed(state, now) {
            state.lease_end = state.lease_end.max(sent + self.session.lease());
        }
        self.lease.lasts_until(Some(state.lease_end));
    }

    /// Returns the send time of the latest heartbeat that a leader has granted and a majority has
    /// acknowledged.
    fn confirmed(&self, state: &State, now: Instant) -> Option<Instant> {
        // For each voter: its term, whether it grants the lease, and the send time of the heartbeat
        // that it acknowledged.
        let answer = |voter: &BrokerId| {
            if *voter == self.me {
                return Some((state.quorum_view.term, state.grants(self.me), now));
            }
            let heartbeat = &state.peers.get(voter)?.heartbeat;
            let (_, sent_ms) = heartbeat.echo.filter(|echo| echo.0 == self.incarnation)?;
            let sent = self.began.checked_add(Duration::from_millis(sent_ms))?;
            Some((heartbeat.term, heartbeat.grants, sent.min(now)))
        };
        let answers: Vec<_> = state.quorum_view.voters.iter().filter_map(answer).collect();
        let (term, _, granted) = answers.iter().filter(|(_, grants, _)| *grants).max()?;
        let loyal = answers.iter().filter(|(known, ..)| known <= term);
        let mut heard: Vec<Instant> = loyal.map(|(.., sent)| *sent).collect();
        heard.sort_unstable_by(|one, other| other.cmp(one));
        Some(*heard.get(state.quorum_view.voters.len() / 2)?.min(granted))
    }
}

impl DiskCheck {
    /// Begins a check. A problem that was found before a pause may have cost this node its
    /// leaderships, so it must not look solved afterwards.
    fn counts_stalls(&mut self, now: Instant) -> bool {
        if now > self.at + OWN_GAP {
            self.resumes_until = now + RESUME_WAIT;
        }
        self.at = self.at.max(now);
        self.found_problem || now >= self.resumes_until
    }
}

impl State {
    /// Returns for how long this node has heard nothing from `peer` while it was running itself.
    fn silence_of(&self, peer: &Peer, now: Instant) -> Duration {
        match now <= self.sent_at + OWN_GAP {
            true => now.saturating_duration_since(peer.heard_at.max(self.sending_since)),
            false => Duration::ZERO,
        }
    }

    /// Returns this node's own list of unresponsive nodes.
    fn unresponsive(&self, now: Instant) -> Vec<BrokerId> {
        let peers = self.peers.iter().filter(|(_, peer)| {
            let disk_problem = peer.heartbeat.disk_problem.as_ref();
            self.silence_of(peer, now) >= UNRESPONSIVE_AFTER
                || disk_problem.is_some_and(|disk_problem| disk_problem.all)
        });
        peers.map(|(node, _)| *node).collect()
    }

    fn grants(&self, broker: BrokerId) -> bool {
        let fenced = self.quorum_view.fenced.as_ref();
        fenced.is_some_and(|fenced| !fenced.contains(&broker))
            && !self.pending_fences.contains(&broker)
    }
}

#[cfg(test)]
mod tests;
