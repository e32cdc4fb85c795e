//! Tests with three voters and one non-voting broker, whose heartbeats are delivered manually.

use ottla_replica::testing;

use super::*;

/// With this session timeout, a lease lasts 1,312.5 ms.
const SESSION: SessionTimeout = SessionTimeout(Some(Duration::from_millis(1_600)));
const ALL: [i32; 4] = [1, 2, 3, 4];

fn disks() -> DiskHealth {
    DiskHealth::new(testing::log_dirs(&testing::disks(1)))
}

struct Nodes {
    start: Instant,
    nodes: Vec<Heartbeats>,
}

impl Nodes {
    /// Creates the nodes with node 1 as the leader.
    fn new() -> Nodes {
        Nodes::with_session(SESSION)
    }

    fn with_session(session: SessionTimeout) -> Nodes {
        let start = Instant::now();
        let node = |id| Heartbeats::new(BrokerId(id), Uuid::from_u128(1), session, disks(), start);
        let nodes = Nodes {
            start,
            nodes: ALL.map(node).into(),
        };
        nodes.elect(&ALL, (1, 1), 0);
        nodes
    }

    fn at(&self, ms: u64) -> Instant {
        self.start + Duration::from_millis(ms)
    }

    fn node(&self, id: i32) -> &Heartbeats {
        &self.nodes[id as usize - 1]
    }

    fn elect(&self, among: &[i32], (term, leader): (u64, i32), ms: u64) {
        for id in among {
            let quorum_view = QuorumView {
                term,
                leader: Some(BrokerId(leader)),
                voters: [1, 2, 3].map(BrokerId).into(),
                fenced: (*id == leader).then(BTreeSet::new),
            };
            self.node(*id).update_quorum_view(quorum_view, self.at(ms));
        }
    }

    fn carry(&self, from: i32, to: i32, (sent_ms, heard_ms): (u64, u64)) {
        let sender = self.node(from);
        let said = sender.heartbeat(Some(BrokerId(to)), self.at(sent_ms));
        self.node(to)
            .heard(sender.me, sender.incarnation, said, self.at(heard_ms));
    }

    /// Sends a heartbeat to each of `voters` and delivers their replies.
    fn beat(&self, from: i32, voters: &[i32], ms: u64) {
        for voter in voters {
            self.carry(from, *voter, (ms, ms));
            self.carry(*voter, from, (ms, ms));
        }
    }

    /// Lets these nodes exchange heartbeats with the voters among them, four times a second.
    fn run(&self, running: &[i32], ms: std::ops::RangeInclusive<u64>) {
        for ms in ms.step_by(250) {
            for node in &self.nodes {
                node.note_progress(self.at(ms));
            }
            for id in running {
                let voters = running.iter().filter(|voter| **voter < 4 && *voter != id);
                self.beat(*id, &Vec::from_iter(voters.copied()), ms);
            }
        }
    }

    fn unresponsive(&self, id: i32, ms: u64) -> Vec<i32> {
        let nodes = self.node(id).unresponsive(self.at(ms));
        nodes.iter().map(|node| node.0).collect()
    }

    fn holds(&self, id: i32, ms: u64) -> bool {
        self.node(id).lease.holds(self.at(ms))
    }

    fn begin_fencing(&self, leader: i32, broker: i32, ms: u64) -> bool {
        self.node(leader)
            .begin_fencing(BrokerId(broker), false, self.start, self.at(ms))
    }
}

#[test]
fn a_lease_counts_from_sending_however_late_the_answer_is_read() {
    let nodes = Nodes::new();
    assert!(!nodes.holds(2, 0));
    nodes.carry(2, 1, (100, 150));
    nodes.carry(1, 2, (300, 900));
    assert!(nodes.holds(2, 1_412) && !nodes.holds(2, 1_413));
    assert!(!nodes.begin_fencing(1, 2, 1_750) && nodes.begin_fencing(1, 2, 1_751));
    // The node was paused, and now reads a heartbeat that was waiting in its socket.
    nodes.carry(1, 2, (600, 5_000));
    assert!(!nodes.holds(2, 5_000));
}

#[test]
fn a_lease_needs_the_leader_and_a_majority() {
    for (broker, voters, holds) in [
        (2, &[1][..], true),
        (2, &[3], false),
        (1, &[3], true),
        (4, &[1], false),
        (4, &[2, 3], false),
        (4, &[1, 3], true),
    ] {
        let nodes = Nodes::new();
        nodes.beat(broker, voters, 100);
        assert_eq!(nodes.holds(broker, 200), holds, "{broker} by {voters:?}");
    }
}

#[test]
fn a_deposed_leader_grants_nothing_not_even_to_itself() {
    let nodes = Nodes::new();
    nodes.elect(&[2, 3], (2, 2), 50);
    nodes.beat(4, &[1, 3], 100);
    nodes.beat(1, &[3], 100);
    assert!(!nodes.holds(4, 200) && !nodes.holds(1, 200));
}

#[test]
fn a_broker_gets_no_lease_from_the_proposal_to_fence_it_until_it_is_let_back_in() {
    let nodes = Nodes::new();
    assert!(nodes.begin_fencing(1, 2, 2_000) && !nodes.begin_fencing(1, 2, 2_001));
    nodes.beat(2, &[1], 2_002);
    assert!(!nodes.holds(2, 2_003));
    let mut quorum_view = nodes.node(1).state.lock().quorum_view.clone();
    quorum_view.fenced = Some([BrokerId(2)].into());
    nodes
        .node(1)
        .update_quorum_view(quorum_view, nodes.at(2_004));
    nodes.node(1).end_fencing(BrokerId(2));
    nodes.beat(2, &[1], 2_005);
    assert!(!nodes.holds(2, 2_006));
    nodes.elect(&[1], (1, 1), 2_007);
    nodes.beat(2, &[1], 2_008);
    assert!(nodes.holds(2, 2_009));
}

#[test]
fn an_answer_to_an_earlier_process_is_no_lease() {
    let mut nodes = Nodes::new();
    nodes.carry(2, 1, (900, 900));
    nodes.nodes[1] = Heartbeats::new(
        BrokerId(2),
        Uuid::from_u128(2),
        SESSION,
        disks(),
        nodes.at(1_000),
    );
    nodes.elect(&[2], (1, 1), 1_000);
    nodes.carry(1, 2, (1_100, 1_100));
    assert!(!nodes.holds(2, 1_100));
}

#[test]
fn a_new_leader_fences_only_whom_no_earlier_one_can_have_given_a_lease() {
    let nodes = Nodes::new();
    nodes.beat(4, &[1, 2, 3], 0);
    nodes.beat(1, &[2, 3], 0);
    // Node 2 no longer receives heartbeats from node 1 or the broker. Node 3 still receives the
    // broker's.
    nodes.beat(4, &[1, 3], 1_500);
    nodes.elect(&[2, 3], (2, 2), 1_700);
    assert!(!nodes.begin_fencing(2, 1, 1_700), "node 3 has not told yet");
    nodes.beat(3, &[2], 1_700);
    assert!(!nodes.holds(1, 1_700) && nodes.begin_fencing(2, 1, 1_700));
    assert!(nodes.holds(4, 1_700) && !nodes.begin_fencing(2, 4, 1_700));
    assert!(!nodes.holds(4, 3_301) && nodes.begin_fencing(2, 4, 3_301));
}

#[test]
fn a_refused_connection_fences_a_broker_only_if_heartbeats_passed_until_recently() {
    let is_fenced_at_once = |heard_ms: u64, answered_ms: u64| {
        let nodes = Nodes::new();
        nodes.carry(1, 4, (answered_ms, answered_ms));
        nodes.carry(4, 1, (heard_ms, heard_ms));
        // The session has not expired, because the leader has only just begun to watch.
        let now = nodes.at(5_000);
        nodes.node(1).begin_fencing(BrokerId(4), true, now, now)
    };
    assert!(is_fenced_at_once(4_900, 4_700), "the process has exited");
    assert!(!is_fenced_at_once(1_900, 1_700), "a firewall came first");
    assert!(!is_fenced_at_once(4_900, 1_700), "in one direction only");
}

#[test]
fn only_an_answer_to_a_later_heartbeat_proves_that_a_broker_still_runs() {
    let nodes = Nodes::new();
    let runs = |id| {
        nodes
            .node(1)
            .has_answered_since(BrokerId(id), nodes.at(100))
    };
    nodes.beat(1, &[4], 50);
    nodes.carry(4, 1, (90, 150));
    assert!(
        runs(1) && !runs(4),
        "its last heartbeat was still in transit"
    );
    nodes.beat(1, &[4], 200);
    assert!(runs(4) && !runs(2));
}

#[test]
fn from_level_3_a_silent_broker_is_fenced_after_nine_seconds_and_has_no_longer_lease() {
    for (level, fenced_after_ms) in [(2, 1_500), (3, 9_000)] {
        let nodes = Nodes::with_session(SessionTimeout(None));
        ALL.iter()
            .for_each(|id| nodes.node(*id).note_level(Level(level)));
        nodes.beat(2, &[1], 0);
        assert!(nodes.holds(2, 1_312) && !nodes.holds(2, 1_313));
        let lease = nodes.node(2).lease();
        assert_eq!(lease.is_in_grace(nodes.at(7_874)), level == 3);
        assert!(!lease.is_in_grace(nodes.at(7_875)));
        assert!(!nodes.begin_fencing(1, 2, fenced_after_ms));
        assert!(nodes.begin_fencing(1, 2, fenced_after_ms + 1));
    }
}

#[test]
fn a_node_is_unresponsive_if_a_majority_of_the_voters_says_so() {
    let nodes = Nodes::new();
    nodes.run(&ALL, 0..=1_000);
    nodes.run(&[1, 2, 4], 1_250..=2_250);
    assert!(nodes.unresponsive(1, 2_250).is_empty());
    nodes.run(&[1, 2, 4], 2_500..=2_500);
    for id in [1, 2, 4] {
        assert_eq!(nodes.unresponsive(id, 2_500), [3]);
    }
    // Node 3 has heard nobody, and that is its own fault.
    assert!(nodes.unresponsive(3, 2_500).is_empty());
    nodes.beat(3, &[1], 2_600);
    for id in [1, 3] {
        assert!(nodes.unresponsive(id, 2_600).is_empty());
    }
}

#[test]
fn a_pause_of_the_process_is_no_stalled_disk_and_hides_none() {
    let nodes = Nodes::new();
    let is_reported = |ms| {
        let heartbeat = nodes.node(1).heartbeat(Some(BrokerId(2)), nodes.at(ms));
        heartbeat.disk_problem.is_some()
    };
    assert!(!is_reported(0) && !is_reported(12_000));
    // The controller makes no progress after the pause either.
    let first = (12_000..20_000).step_by(250).find(|ms| is_reported(*ms));
    assert_eq!(first, Some(14_000));
    assert!(is_reported(30_000), "a later pause does not end the stall");
}

#[test]
fn a_node_that_only_this_one_has_not_heard_for_a_session_is_unresponsive_for_it() {
    let nodes = Nodes::with_session(SessionTimeout(Some(Duration::from_secs(9))));
    nodes.run(&ALL, 0..=0);
    for ms in (250..=9_250).step_by(250) {
        nodes.run(&[1, 2, 4], ms..=ms);
        nodes.run(&[1, 3, 4], ms..=ms);
        let expected = if ms > 9_000 { &[3][..] } else { &[] };
        assert_eq!(nodes.unresponsive(2, ms), expected, "{ms}");
        assert!(nodes.unresponsive(1, ms).is_empty());
    }
}

#[test]
fn the_quorum_is_handed_over_only_for_a_broker_that_another_voter_still_hears() {
    let successors = |level, heard_by_others: &[i32]| {
        let nodes = Nodes::with_session(SessionTimeout(None));
        nodes.node(1).note_level(Level(level));
        nodes.run(&ALL, 0..=0);
        for ms in (250..=3_000).step_by(250) {
            nodes.run(heard_by_others, ms..=ms);
            nodes.run(&[1, 2, 3], ms..=ms);
        }
        let brokers = ALL.map(BrokerId);
        let voters = nodes.node(1).better_connected(&brokers, nodes.at(3_000));
        Vec::from_iter(voters.iter().map(|id| id.0))
    };
    assert_eq!(successors(3, &[3, 4]), [3]);
    assert!(successors(3, &[]).is_empty(), "the broker has stopped");
    assert!(successors(3, &ALL).is_empty(), "no link is broken");
    assert!(successors(2, &[3, 4]).is_empty());
}
