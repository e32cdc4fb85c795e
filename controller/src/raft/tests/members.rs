//! Tests of nodes that join a quorum, return without their state, or are known to have exited.

use ottla_storage::disk::memory::Crash;

use super::cluster::Bus;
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
    bus.nodes[lost].disk = MemoryDisk::new();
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
        for node in 0..3 {
            if let Some(controller) = &mut bus.nodes[node].controller {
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
