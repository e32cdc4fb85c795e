//! Decides between two processes with one node id.
//!
//! The registered process keeps the id for as long as it sends heartbeats. A peer is connected to
//! one process of each node and prefers the one with the newer registration, and the quorum leader
//! refuses another registration until the session of the registered process has ended. A process
//! that was replaced in the meantime exits.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_controller::command::RegisterBroker;
use ottla_controller::image::BrokerImage;
use ottla_controller::record::BrokerEpoch;
use ottla_protocol::types::BrokerId;
use uuid::Uuid;

use super::{Greeting, NOT_REGISTERED, Rejection};

/// Decides whether a peer that is connected to one process of a node changes to `newcomer`, which
/// is another process of that node.
pub fn check_takeover(connected: &Greeting, newcomer: &Greeting) -> Result<(), Rejection> {
    match (connected.broker_epoch, newcomer.broker_epoch) {
        (Some(old), Some(new)) if new > old => Ok(()),
        (rival_epoch, _) => Err(Rejection {
            why: format!(
                "node id {} is in use by another running process: give each node its own node.id",
                newcomer.node
            ),
            rival_epoch,
        }),
    }
}

struct Process {
    incarnation: Uuid,
    broker_epoch: Option<BrokerEpoch>,
    heard_at: Instant,
    /// The last heartbeat of the process that had the node id before this one.
    predecessor_heard_at: Option<Instant>,
}

/// The process that this node has last heard for each node id.
#[derive(Default)]
pub(crate) struct Processes {
    heard: BTreeMap<BrokerId, Process>,
}

impl Processes {
    pub(crate) fn heard(&mut self, greeting: &Greeting, now: Instant) {
        let before = self.heard.get(&greeting.node);
        let predecessor_heard_at = before.and_then(|before| {
            if before.incarnation == greeting.incarnation {
                before.predecessor_heard_at
            } else {
                Some(before.heard_at)
            }
        });
        let process = Process {
            incarnation: greeting.incarnation,
            broker_epoch: greeting.broker_epoch,
            heard_at: now,
            predecessor_heard_at,
        };
        self.heard.insert(greeting.node, process);
    }

    /// Returns the epoch of the registration that the last process of `node` has announced.
    pub(crate) fn broker_epoch(&self, node: BrokerId) -> Option<BrokerEpoch> {
        let announced = self.heard.get(&node)?.broker_epoch;
        announced.filter(|epoch| *epoch != NOT_REGISTERED)
    }

    /// On the quorum leader, decides whether `request` may replace the registration `known`.
    /// Silence before `watching_since` does not count.
    pub(crate) fn may_replace(
        &self,
        known: &BrokerImage,
        request: &RegisterBroker,
        session: Duration,
        watching_since: Instant,
        now: Instant,
    ) -> bool {
        if known.incarnation_id == request.incarnation_id {
            return true;
        }
        let has_expired = |at: Instant| now.saturating_duration_since(at) > session;
        let process = self.heard.get(&known.id);
        let registered = process.filter(|one| one.broker_epoch == Some(known.epoch));
        if registered.is_some_and(|one| !has_expired(one.heard_at)) {
            return false;
        }
        // A process that has the ports and the directory lock of the old one has outlived it.
        let is_restart = known.endpoints == request.endpoints
            && (known.log_dirs.iter()).any(|dir| request.log_dirs.contains(dir));
        let predecessor = process.and_then(|one| one.predecessor_heard_at);
        let is_silent = has_expired(watching_since) && predecessor.is_none_or(has_expired);
        known.fenced || is_restart || is_silent
    }
}

#[cfg(test)]
mod tests {
    use ottla_controller::record::BrokerEndpoint;

    use super::*;
    use crate::cluster::peers::MembershipState;

    const EPOCH: BrokerEpoch = BrokerEpoch(40);

    fn greeting(incarnation: u128, broker_epoch: Option<BrokerEpoch>) -> Greeting {
        Greeting {
            incarnation: Uuid::from_u128(incarnation),
            broker_epoch,
            ..Greeting::of(2, MembershipState::Member, Some("c"))
        }
    }

    fn request(port: u16, dir: u128) -> RegisterBroker {
        RegisterBroker {
            broker_id: BrokerId(2),
            cluster_id: None,
            incarnation_id: Uuid::from_u128(2),
            endpoints: vec![BrokerEndpoint {
                listener: "PLAINTEXT".into(),
                host: "two".into(),
                port,
                security_protocol: 0,
            }],
            features: Vec::new(),
            rack: None,
            log_dirs: vec![Uuid::from_u128(dir)],
        }
    }

    #[test]
    fn a_registration_waits_for_the_end_of_the_registered_process() {
        let (restart, clone, other_disk) = (request(1, 1), request(2, 1), request(1, 2));
        let known = BrokerImage {
            id: BrokerId(2),
            epoch: EPOCH,
            incarnation_id: Uuid::from_u128(1),
            endpoints: restart.endpoints.clone(),
            features: Vec::new(),
            rack: None,
            log_dirs: restart.log_dirs.clone(),
            fenced: false,
        };
        let fenced = BrokerImage {
            fenced: true,
            ..known.clone()
        };
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let session = Duration::from_secs(9);
        let admitted = |processes: &Processes, known: &BrokerImage, seconds| {
            [&restart, &clone, &other_disk]
                .map(|request| processes.may_replace(known, request, session, start, at(seconds)))
        };
        let mut processes = Processes::default();
        // A new leader gives the registered process a session to connect.
        assert_eq!(admitted(&processes, &known, 1), [true, false, false]);
        assert_eq!(admitted(&processes, &known, 10), [true; 3]);
        processes.heard(&greeting(1, Some(EPOCH)), at(20));
        assert_eq!(admitted(&processes, &known, 21), [false; 3]);
        assert_eq!(admitted(&processes, &fenced, 21), [false; 3]);
        for seconds in [22, 23] {
            processes.heard(&greeting(2, Some(NOT_REGISTERED)), at(seconds));
        }
        assert_eq!(admitted(&processes, &known, 29), [true, false, false]);
        assert_eq!(admitted(&processes, &fenced, 23), [true; 3]);
        assert_eq!(admitted(&processes, &known, 30), [true; 3]);
    }

    #[test]
    fn a_peer_changes_only_to_a_process_with_a_newer_registration() {
        let rejected = |connected, newcomer| {
            let checked = check_takeover(&greeting(1, connected), &greeting(2, newcomer));
            checked.err().map(|rejection| rejection.rival_epoch)
        };
        let (starting, registered) = (Some(NOT_REGISTERED), Some(EPOCH));
        assert_eq!(rejected(starting, registered), None);
        assert_eq!(rejected(starting, starting), Some(starting));
        assert_eq!(rejected(registered, Some(BrokerEpoch(9))), Some(registered));
        // An earlier release does not say whether it is registered.
        assert_eq!(rejected(None, registered), Some(None));
    }
}
