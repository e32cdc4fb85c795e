//! Detects that this node belongs to a second cluster: another quorum already has it as a member.
//!
//! A node forms such a cluster if it has lost its disk and its quorum cannot reach it in time. The
//! evidence is the `Greeting` of a peer, so it comes only from nodes that this node has admitted or
//! is configured to connect to. It uses no field that release 0.3.0 lacks.
//!
//! A voter that was merely away must never stop a healthy node. A sole voter's log has everything
//! that its cluster has ever committed, so it can judge any peer at once. One of several voters may
//! lag, so it gives way only to the leader of the other quorum, and only if the claim lasts.

use std::collections::BTreeSet;

use ottla_controller::Controller;
use ottla_controller::raft::PeerHistory;
use ottla_controller::version::Level;
use ottla_protocol::types::BrokerId;

use super::{Greeting, MembershipState};

/// A quorum leader has lost a voter if it has not heard from it for this long.
const LOST_MS: u64 = 3_000;

/// Whether the peer's quorum is not this node's, and has this node as a member.
pub(crate) fn is_claimed(controller: &Controller, peer: &Greeting) -> bool {
    let own = controller.node_id();
    let image = controller.image();
    if peer.membership != MembershipState::Member || image.cluster_id.is_empty() {
        return false;
    }
    if peer.cluster_id.as_deref() == Some(&*image.cluster_id) {
        let mut observers = peer.quorum.iter().flat_map(|quorum| &quorum.observers);
        return has_other_history(controller, peer)
            && (controller.is_only_voter() || peer.quorum.is_some())
            && (voters_of(peer).contains(&own) || observers.any(|one| one.id == own));
    }
    let ours = BTreeSet::from_iter(controller.quorum().voters.iter().map(|one| one.id));
    let is_other_leader = peer.quorum.is_some() && !controller.knows(peer.node);
    let mut addresses = peer.voter_addresses.iter();
    let has_this_listener =
        addresses.any(|(id, at)| *id == own && Some(at) == controller.address());
    ours.contains(&own)
        && (ours.is_subset(&voters_of(peer)) || has_this_listener)
        && (controller.is_only_voter() || is_other_leader)
        && !has_this_voter_elsewhere(controller, peer)
}

/// Whether the peer has metadata although this node's metadata has never had it as a member. Either
/// this node lags, or that metadata is another quorum's.
pub(crate) fn is_unknown_member(controller: &Controller, peer: &Greeting) -> bool {
    // At level 0, a removed controller leaves no trace in the metadata.
    peer.membership == MembershipState::Member
        && !controller.knows(peer.node)
        && Level::of(&controller.image()) >= Level::OPERATIONS
}

/// Whether a peer with this node's cluster id has metadata that did not come from this quorum.
pub(crate) fn has_other_history(controller: &Controller, peer: &Greeting) -> bool {
    if peer.membership != MembershipState::Member
        || !controller.is_in_working_quorum()
        || controller.history_of_peer(peer.log_end, false) != PeerHistory::Shared
    {
        return false;
    }
    // This node was restored from a copy from before its quorum grew.
    let own_end = controller.log_end().index;
    let is_ahead = peer.log_end.is_some_and(|log| log.applied > own_end);
    let was_restored = controller.is_only_voter() && is_ahead && voters_of(peer).len() > 1;
    was_restored || is_unknown_member(controller, peer)
}

/// Returns the voters of the peer's quorum. A follower names only those whose address it knows.
fn voters_of(peer: &Greeting) -> BTreeSet<BrokerId> {
    let of_leader = peer.quorum.iter().flat_map(|quorum| &quorum.voters);
    let addressed = peer.voter_addresses.iter().map(|(id, _)| *id);
    of_leader.map(|one| one.id).chain(addressed).collect()
}

/// Whether the voter with this node's id is another machine, so that the peer has only connected to
/// the wrong address.
fn has_this_voter_elsewhere(controller: &Controller, peer: &Greeting) -> bool {
    let own = controller.node_id();
    let mut addresses = peer.voter_addresses.iter();
    let is_elsewhere = addresses.any(|(id, at)| *id == own && Some(at) != controller.address());
    let mut voters = peer.quorum.iter().flat_map(|quorum| &quorum.voters);
    let is_lost = voters.any(|one| one.id == own && one.silent_ms.is_none_or(|ms| ms > LOST_MS));
    is_elsewhere && !is_lost
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use ottla_controller::raft::{Announcement, ReplicaState};
    use ottla_controller::record::ControllerAddress;
    use ottla_controller::{ControllerOptions, LogEnd, QuorumState};
    use ottla_protocol::types::Offset;
    use ottla_storage::disk::MemoryDisk;
    use uuid::Uuid;

    use super::*;

    fn address(id: i32) -> ControllerAddress {
        ControllerAddress {
            host: format!("node-{id}").into(),
            port: 9093,
        }
    }

    /// Returns node 1 as the only voter of cluster "own", with node 5 as an observer.
    fn founder() -> Controller {
        let mut options = ControllerOptions::single(BrokerId(1), 1);
        options.cluster_id = Some("own".into());
        options.settings.address = Some(address(1));
        let now = Instant::now();
        let mut controller = Controller::open(Arc::new(MemoryDisk::new()), options, now).unwrap();
        let announcement = Announcement {
            incarnation: Uuid::nil(),
            wants_to_vote: false,
            is_joining: true,
            settings: None,
        };
        controller.note_announcement(BrokerId(5), announcement);
        controller.poll(now).unwrap();
        controller
    }

    fn follower(node: i32, cluster_id: &str, voters: &[i32]) -> Greeting {
        let voter = |id: &i32| (BrokerId(*id), address(*id));
        Greeting {
            voter_addresses: voters.iter().map(voter).collect(),
            ..Greeting::of(node, MembershipState::Member, Some(cluster_id))
        }
    }

    #[test]
    fn a_founder_gives_way_only_to_a_quorum_that_has_it_as_a_voter() {
        let founder = founder();
        for cluster_id in ["own", "other"] {
            assert!(is_claimed(&founder, &follower(2, cluster_id, &[1, 2, 3])));
            assert!(!is_claimed(&founder, &follower(2, cluster_id, &[2, 3])));
        }
        assert!(has_other_history(&founder, &follower(2, "own", &[2, 3])));
    }

    #[test]
    fn a_node_of_the_own_cluster_stops_the_founder_only_with_a_longer_history() {
        let founder = founder();
        let mut returned = follower(5, "own", &[1, 5]);
        returned.log_end = Some(founder.log_end());
        assert!(!is_claimed(&founder, &returned));
        let applied = founder.log_end().index + 1;
        returned.log_end = Some(LogEnd {
            term: 3,
            index: applied,
            applied,
        });
        assert!(is_claimed(&founder, &returned));
    }

    #[test]
    fn a_cluster_that_connects_to_the_wrong_address_stops_nobody() {
        let founder = founder();
        let mut peer = follower(2, "other", &[1, 2, 3]);
        peer.voter_addresses[0].1 = address(9);
        assert!(!is_claimed(&founder, &peer));
        for (silent_ms, is_lost) in [(100, false), (60_000, true)] {
            let voter = ReplicaState {
                directory_id: None,
                admin_addresses: Default::default(),
                id: BrokerId(1),
                log_end_offset: None,
                silent_ms: Some(silent_ms),
            };
            peer.quorum = Some(QuorumState {
                leader: Some(peer.node),
                leader_epoch: 3,
                high_watermark: Offset(9),
                voters: vec![voter],
                observers: Vec::new(),
            });
            assert_eq!(is_claimed(&founder, &peer), is_lost);
        }
    }
}
