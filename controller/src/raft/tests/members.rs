//! Tests of nodes that join a quorum, return without their state, or are known to have exited.

use ottla_storage::disk::memory::Crash;

use super::cluster::Bus;
use super::versions::{announce, finalize};
use super::*;

fn voters(bus: &mut Bus) -> Vec<i32> {
    let leader = bus.wait_for_leader();
    let quorum = bus.nodes[leader].controller.as_ref().unwrap().quorum();
    let mut voters: Vec<i32> = quorum.voters.iter().map(|voter| voter.id.0).collect();
    voters.sort_unstable();
    voters
}

/// Advances time, with heartbeats, until the voters are `wanted`.
fn wait_for_voters(bus: &mut Bus, wanted: &[i32]) {
    for _ in 0..400 {
        bus.greet();
        bus.run_ms(100);
        let joining = |node: &super::cluster::Node| {
            let controller = node.controller.as_ref();
            controller.is_some_and(Controller::is_joining)
        };
        if voters(bus) == wanted && !bus.nodes.iter().any(joining) {
            return;
        }
    }
    panic!("the voters are {:?}, not {wanted:?}", voters(bus));
}

#[test]
fn a_node_alone_takes_in_the_others_that_its_configuration_names() {
    let mut bus = Bus::with(3, 3, |bus| {
        bus.founders = 1;
        bus.joining = vec![1, 2];
    });
    bus.run(&Command::RegisterBroker(registration(0, 1)));
    bus.run(&create("before"));
    assert_eq!(voters(&mut bus), [0]);
    bus.greet();
    bus.run_ms(5_000);
    assert_eq!(voters(&mut bus), [0], "nobody has told it to");
    // Restart the node with a configuration that lists three voters.
    bus.stop(0, Crash::Process);
    bus.founders = 3;
    bus.start(0);
    wait_for_voters(&mut bus, &[0, 1, 2]);
    let image = bus.settle();
    assert!(image.topics.by_name("before").is_some());
    // The quorum now works without the first node.
    bus.stop(0, Crash::Process);
    bus.run(&create("after"));
}

#[test]
fn a_voter_with_a_new_disk_votes_for_nobody_until_it_has_been_brought_up_to_date() {
    let mut bus = Bus::new(4, 3);
    bus.run(&Command::RegisterBroker(registration(0, 1)));
    bus.run(&create("a"));
    bus.settle();
    let leader = bus.wait_for_leader();
    let (lost, other) = ((leader + 1) % 3, (leader + 2) % 3);
    bus.stop(lost, Crash::Process);
    bus.replace_disk(lost, MemoryDisk::new());
    bus.joining = vec![lost];
    // Only one running node has the committed entries, so no leader is elected.
    bus.stop(leader, Crash::Process);
    bus.start(lost);
    bus.greet();
    bus.run_ms(10_000);
    assert_eq!(bus.leader(), None);
    assert!(bus.nodes[lost].controller.as_ref().unwrap().is_joining());
    bus.start(leader);
    wait_for_voters(&mut bus, &[0, 1, 2]);
    bus.settle();
    // Having caught up, the node can take part in an election.
    bus.stop(other, Crash::Process);
    bus.run(&create("b"));
    assert!(bus.image(lost).topics.by_name("a").is_some());
    // The log now contains membership changes, which an offline check must not report as damage.
    let examined = crate::raft::examine(&bus.nodes[leader].disk)
        .unwrap()
        .unwrap();
    assert!(examined.fatal.is_none(), "{examined:?}");
}

#[test]
fn when_the_leader_is_known_to_have_ended_another_is_elected_at_once() {
    let mut bus = Bus::new(5, 3);
    for _ in 0..6 {
        bus.settle();
        let leader = bus.wait_for_leader();
        bus.stop(leader, Crash::Process);
        // Deliver the messages that the leader sent before it stopped.
        bus.step();
        let began = bus.now_ms;
        for node in &mut bus.nodes[..3] {
            if let Some(controller) = &mut node.controller {
                controller.peer_ended(BrokerId(leader as i32));
            }
        }
        bus.wait_for_leader();
        let took_ms = bus.now_ms - began;
        assert!(took_ms <= 500, "{took_ms} ms");
        bus.start(leader);
    }
}

#[test]
fn a_leader_that_stops_hands_over() {
    let mut bus = Bus::new(6, 3);
    bus.run(&create("a"));
    bus.settle();
    let leader = bus.wait_for_leader();
    bus.nodes[leader]
        .controller
        .as_mut()
        .unwrap()
        .hand_over(|_| true);
    bus.run_ms(200);
    let next = bus.wait_for_leader();
    assert_ne!(next, leader);
    bus.run(&create("b"));
}

fn run_with_heartbeats(bus: &mut Bus, ms: u64) {
    for _ in 0..ms / 100 {
        bus.greet();
        bus.run_ms(100);
    }
}

fn change(bus: &mut Bus, node: usize, change: NodeChange) -> Result<(), NodeError> {
    run_with_heartbeats(bus, 300);
    let node_id = BrokerId(node as i32);
    match bus.run(&Command::ChangeNode { node_id, change }) {
        CommandReply::NodeChanged(result) => result,
        other => panic!("{other:?}"),
    }
}

/// Returns a new quorum. It has the newest feature level unless `is_old`.
fn quorum_of(nodes: usize, is_old: bool) -> Bus {
    let mut bus = Bus::with(1, nodes, |bus| bus.listed = (0..nodes as i32).collect());
    announce(&mut bus, if is_old { &[0, 1] } else { &[] });
    run_with_heartbeats(&mut bus, 4_000);
    bus
}

#[test]
fn a_running_voter_is_demoted_even_if_it_leads_and_stays_out_until_it_is_added() {
    let mut bus = quorum_of(3, false);
    let leader = bus.wait_for_leader();
    let others: Vec<i32> = (0..3).filter(|id| *id != leader as i32).collect();
    assert_eq!(change(&mut bus, leader, NodeChange::RemoveVoter), Ok(()));
    wait_for_voters(&mut bus, &others);
    bus.stop(leader, Crash::Process);
    bus.start(leader);
    run_with_heartbeats(&mut bus, 5_000);
    assert_eq!(voters(&mut bus), others, "every node still lists it");
    let again = change(&mut bus, leader, NodeChange::RemoveVoter);
    assert_eq!(again, Err(NodeError::NotAVoter(BrokerId(leader as i32))));
    assert_eq!(change(&mut bus, leader, NodeChange::AddVoter), Ok(()));
    wait_for_voters(&mut bus, &[0, 1, 2]);
}

#[test]
fn a_change_that_would_lose_the_majority_is_refused() {
    let mut bus = quorum_of(3, false);
    bus.stop(2, Crash::Process);
    run_with_heartbeats(&mut bus, 8_000);
    let refusal = NodeError::NoMajority {
        node: BrokerId(1),
        running: 1,
        voters: 2,
    };
    assert_eq!(change(&mut bus, 1, NodeChange::RemoveVoter), Err(refusal));
    assert_eq!(
        change(&mut bus, 7, NodeChange::AddVoter),
        Err(NodeError::NotRunning(BrokerId(7)))
    );
    for (node, left) in [(2, &[0, 1][..]), (1, &[0])] {
        assert_eq!(change(&mut bus, node, NodeChange::RemoveVoter), Ok(()));
        wait_for_voters(&mut bus, left);
    }
    assert_eq!(
        change(&mut bus, 0, NodeChange::RemoveVoter),
        Err(NodeError::LastVoter(BrokerId(0)))
    );
}

#[test]
fn a_stopped_voter_is_removed_once_no_running_voter_lists_it() {
    let mut bus = quorum_of(3, false);
    bus.listed = vec![0, 1];
    let restart = |bus: &mut Bus, node| {
        bus.stop(node, Crash::Process);
        bus.start(node);
        run_with_heartbeats(bus, 12_000);
    };
    restart(&mut bus, 0);
    bus.stop(2, Crash::Process);
    run_with_heartbeats(&mut bus, 8_000);
    assert_eq!(voters(&mut bus), [0, 1, 2], "node 1 still lists it");
    restart(&mut bus, 1);
    wait_for_voters(&mut bus, &[0, 1]);
}

#[test]
fn a_dead_voter_can_be_removed_so_that_an_upgrade_can_be_finalised() {
    let mut bus = quorum_of(3, true);
    bus.stop(2, Crash::Process);
    run_with_heartbeats(&mut bus, 8_000);
    announce(&mut bus, &[]);
    assert_eq!(finalize(&mut bus), Some(2));
    assert_eq!(change(&mut bus, 2, NodeChange::RemoveVoter), Ok(()));
    wait_for_voters(&mut bus, &[0, 1]);
    announce(&mut bus, &[]);
    assert_eq!(finalize(&mut bus), None);
}
