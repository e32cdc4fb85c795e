//! Who is there: the heartbeats that travel in greetings, the lease that they earn, and when the
//! leader of the quorum may fence a silent broker. No disk is waited for here, so a slow sync of
//! the metadata log delays none of it.
//!
//! A lease counts from when a heartbeat was *sent*. The quorum's leader must have heard that one
//! and granted it, and a majority of the voters must have heard it before they knew a later term:
//! a read of "not fenced" that the quorum confirms. The leader fences a session after it last
//! heard a broker, which is later. A new leader does not know what the old one granted: it waits
//! for a session, or until a majority misses the broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use ottla_controller::decide::{DiskTrouble, DiskTroubles};
use ottla_protocol::types::BrokerId;
use ottla_replica::lease::Lease;
use ottla_replica::manager::ReplicaManager;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A controller that has waited so long for its disk is stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// An answer may wait for the next greeting, so a lease is renewed two intervals late at most.
pub fn interval(session: Duration) -> Duration {
    (session / 6).clamp(Duration::from_millis(10), Duration::from_millis(250))
}

/// What one node tells another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Since the sender's process began.
    sent_ms: u64,
    pub term: u64,
    pub leader: Option<BrokerId>,
    /// The receiver's newest heartbeat that the sender has: its process, and its `sent_ms`.
    echo: Option<(Uuid, u64)>,
    /// The sender leads the quorum, and has not fenced the receiver.
    grants: bool,
    /// Nodes that the sender has heard, but not for a session.
    misses: Vec<BrokerId>,
    /// What the sender cannot write to its disks. Nodes of level 0 ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<DiskTrouble>,
}

/// The quorum as this node's controller has it on its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Office {
    pub(crate) term: u64,
    pub(crate) leader: Option<BrokerId>,
    pub(crate) voters: Vec<BrokerId>,
    /// The fenced brokers, if this node leads and has applied all that earlier leaders decided.
    pub(crate) fenced: Option<BTreeSet<BrokerId>>,
}

struct Peer {
    incarnation: Uuid,
    heard_at: Instant,
    said: Heartbeat,
}

struct State {
    office: Office,
    /// When term or leader changed.
    office_since: Instant,
    /// Their fencing is proposed, and not decided yet.
    condemned: BTreeSet<BrokerId>,
    peers: BTreeMap<BrokerId, Peer>,
    lease_end: Instant,
    /// When the controller last had nothing waiting for its disk.
    progress_at: Instant,
}

/// See the module documentation.
pub struct Heartbeats {
    me: BrokerId,
    incarnation: Uuid,
    session: Duration,
    began: Instant,
    lease: Arc<Lease>,
    replicas: OnceLock<Weak<ReplicaManager>>,
    state: Mutex<State>,
}

impl Heartbeats {
    pub(crate) fn new(me: BrokerId, incarnation: Uuid, session: Duration, now: Instant) -> Self {
        Heartbeats {
            me,
            incarnation,
            session,
            began: now,
            lease: Arc::default(),
            replicas: OnceLock::new(),
            state: Mutex::new(State {
                office: Office::default(),
                office_since: now,
                condemned: BTreeSet::new(),
                peers: BTreeMap::new(),
                lease_end: now,
                progress_at: now,
            }),
        }
    }

    pub(crate) fn lease(&self) -> &Arc<Lease> {
        &self.lease
    }

    /// From now on heartbeats tell of the disks of these replicas.
    pub(crate) fn watch_disks(&self, replicas: &Arc<ReplicaManager>) {
        let _ = self.replicas.set(Arc::downgrade(replicas));
    }

    /// The controller has written all that it had to.
    pub(crate) fn note_progress(&self, now: Instant) {
        self.state.lock().progress_at = now;
    }

    /// Whether this node cannot write its metadata log.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        let hangs = |replicas: Arc<ReplicaManager>| {
            let mut dirs = replicas.log_dirs.iter();
            dirs.any(|dir| dir.has_metadata() && dir.watchdog.has_expired(now))
        };
        let progress_at = self.state.lock().progress_at;
        now > progress_at + STALL_TIMEOUT
            || self
                .replicas
                .get()
                .and_then(Weak::upgrade)
                .is_some_and(hangs)
    }

    /// A stalled node gives up all its leaderships, and its lease before that.
    fn own_trouble(&self, now: Instant) -> Option<DiskTrouble> {
        let is_stalled = self.is_stalled(now);
        self.lease.set_stalled(is_stalled);
        let trouble = match is_stalled {
            true => DiskTrouble {
                metadata: true,
                all: true,
                ..DiskTrouble::default()
            },
            false => self.replicas.get()?.upgrade()?.disk_trouble(now),
        };
        Some(trouble).filter(|trouble| *trouble != DiskTrouble::default())
    }

    /// Of this node, and of all that were heard within a session.
    pub(crate) fn disk_troubles(&self, now: Instant) -> DiskTroubles {
        let own = self.own_trouble(now).map(|trouble| (self.me, trouble));
        let state = self.state.lock();
        let peers = state.peers.iter();
        let heard = peers.filter(|(_, peer)| !self.is_over(peer.heard_at, now));
        let others = heard.filter_map(|(id, peer)| Some((*id, peer.said.trouble.clone()?)));
        DiskTroubles(others.chain(own).collect())
    }

    /// Whether the node was heard within a session.
    pub(crate) fn hears(&self, node: BrokerId, now: Instant) -> bool {
        self.heard_at(node).is_some_and(|at| !self.is_over(at, now))
    }

    /// What to send to `to` now; `None`: a node that has not said yet who it is.
    pub fn heartbeat(&self, to: Option<BrokerId>, now: Instant) -> Heartbeat {
        let trouble = self.own_trouble(now);
        let state = self.state.lock();
        let peer = to.and_then(|to| state.peers.get(&to));
        let peers = state.peers.iter();
        let missed = peers.filter(|(_, peer)| self.is_over(peer.heard_at, now));
        Heartbeat {
            sent_ms: now.saturating_duration_since(self.began).as_millis() as u64,
            term: state.office.term,
            leader: state.office.leader,
            echo: peer.map(|peer| (peer.incarnation, peer.said.sent_ms)),
            grants: to.is_some_and(|to| state.grants(to)),
            misses: missed.map(|(node, _)| *node).collect(),
            // The first greeting on a connection must be small.
            trouble: trouble.filter(|_| to.is_some()),
        }
    }

    /// True for the first heartbeat of a process, which waits for an answer.
    pub(crate) fn heard(
        &self,
        (node, incarnation): (BrokerId, Uuid),
        said: Heartbeat,
        now: Instant,
    ) -> bool {
        let mut state = self.state.lock();
        let before = state.peers.get(&node);
        let before = before.filter(|before| before.incarnation == incarnation);
        let is_first = before.is_none();
        // Two voters have two connections, and one may be the slower.
        if before.is_none_or(|before| before.said.sent_ms <= said.sent_ms) {
            let peer = Peer {
                incarnation,
                heard_at: now,
                said,
            };
            state.peers.insert(node, peer);
            self.renew(&mut state, now);
        }
        is_first
    }

    pub(crate) fn heard_at(&self, node: BrokerId) -> Option<Instant> {
        Some(self.state.lock().peers.get(&node)?.heard_at)
    }

    /// Call it before others hear of a vote. True if it is news, which their leases may wait for.
    pub(crate) fn holds_office(&self, office: Office, now: Instant) -> bool {
        let mut state = self.state.lock();
        if state.office == office {
            return false;
        }
        if (state.office.term, state.office.leader) != (office.term, office.leader) {
            state.office_since = now;
        }
        state.office = office;
        self.renew(&mut state, now);
        true
    }

    /// For the leader: whether to propose now that the broker is fenced. If so, it gets no lease
    /// until [`Heartbeats::judged`]. What came before `awake_since` may not have been read yet.
    pub(crate) fn condemns(
        &self,
        broker: BrokerId,
        has_ended: bool,
        awake_since: Instant,
        now: Instant,
    ) -> bool {
        let mut state = self.state.lock();
        let heard_at = state.peers.get(&broker).map(|peer| peer.heard_at);
        let heard_at = heard_at.unwrap_or(state.office_since).max(awake_since);
        let misses = |voter: &&BrokerId| {
            let said = state.peers.get(voter).map(|peer| &peer.said);
            let said = said.filter(|said| said.term >= state.office.term);
            **voter == self.me || said.is_some_and(|said| said.misses.contains(&broker))
        };
        let voters = &state.office.voters;
        let is_silent = self.is_over(heard_at, now)
            && (self.is_over(state.office_since, now)
                || voters.iter().filter(misses).count() > voters.len() / 2);
        state.office.leader == Some(self.me)
            && (has_ended || is_silent)
            && state.condemned.insert(broker)
    }

    /// The proposal is answered, and the office tells what came of it.
    pub(crate) fn judged(&self, broker: BrokerId) {
        self.state.lock().condemned.remove(&broker);
    }

    /// Whether a session that began then is over.
    fn is_over(&self, began: Instant, now: Instant) -> bool {
        now.saturating_duration_since(began) > self.session
    }

    fn renew(&self, state: &mut State, now: Instant) {
        if state.office.voters == [self.me] {
            self.lease.lasts_until(None);
            return;
        }
        if let Some(sent) = self.confirmed(state, now) {
            // The rest of the session is for clocks that run at different speeds.
            state.lease_end = state.lease_end.max(sent + self.session - self.session / 8);
        }
        self.lease.lasts_until(Some(state.lease_end));
    }

    /// When the newest heartbeat left that a leader has granted and a majority has confirmed.
    fn confirmed(&self, state: &State, now: Instant) -> Option<Instant> {
        // Of each voter: its term, whether it grants, and when what it has heard was sent.
        let answer = |voter: &BrokerId| {
            if *voter == self.me {
                return Some((state.office.term, state.grants(self.me), now));
            }
            let said = &state.peers.get(voter)?.said;
            let (_, sent_ms) = said.echo.filter(|echo| echo.0 == self.incarnation)?;
            let sent = self.began.checked_add(Duration::from_millis(sent_ms))?;
            Some((said.term, said.grants, sent.min(now)))
        };
        let answers: Vec<_> = state.office.voters.iter().filter_map(answer).collect();
        let (term, _, granted) = answers.iter().filter(|(_, grants, _)| *grants).max()?;
        let loyal = answers.iter().filter(|(known, ..)| known <= term);
        let mut heard: Vec<Instant> = loyal.map(|(.., sent)| *sent).collect();
        heard.sort_unstable_by(|one, other| other.cmp(one));
        Some(*heard.get(state.office.voters.len() / 2)?.min(granted))
    }
}

impl State {
    fn grants(&self, broker: BrokerId) -> bool {
        let fenced = self.office.fenced.as_ref();
        fenced.is_some_and(|fenced| !fenced.contains(&broker)) && !self.condemned.contains(&broker)
    }
}

#[cfg(test)]
mod tests;
