//! Three controllers on a simulated network that drops, duplicates and reorders messages by seed.
//! They use the same code path as a single node.

use std::collections::BTreeMap;

use ottla_storage::disk::memory::Crash;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const STEP_MS: u64 = 20;
const BEGIN_MS: i64 = 1_800_000_000_000;

/// The probabilities of network faults per message, in percent.
#[derive(Clone, Copy)]
struct NetworkFaults {
    lost: u32,
    repeated: u32,
    late: u32,
}

const CALM: NetworkFaults = NetworkFaults {
    lost: 0,
    repeated: 0,
    late: 0,
};
const STORM: NetworkFaults = NetworkFaults {
    lost: 15,
    repeated: 10,
    late: 30,
};

pub(super) struct Node {
    pub(super) disk: MemoryDisk,
    /// `None` while the node is down.
    pub(super) controller: Option<Controller>,
    /// The image that the node announced last.
    announced: MetadataImage,
    starts: u64,
    /// The term with the vote, and the log end, that the node has stored.
    stored: ((u64, u64), u64),
    /// The time at which its last write ends.
    writes_until_ms: u64,
    /// The term and the leader that its heartbeats name until then.
    before_write: (u64, Option<BrokerId>),
}

pub(super) struct Bus {
    pub(super) nodes: Vec<Node>,
    /// The number of initial voters, which are the first nodes.
    pub(super) founders: usize,
    /// The nodes that wait to be added to the quorum when their disk is empty.
    pub(super) joining: Vec<usize>,
    /// The `controller.quorum.voters` that a node announces after its next start.
    pub(super) listed: Vec<i32>,
    messages: Vec<(u64, usize, usize, Vec<u8>)>,
    replies: BTreeMap<(usize, u64), CommandReply>,
    pub(super) now_ms: u64,
    rng: StdRng,
    faults: NetworkFaults,
    /// The nodes that are partitioned from all others.
    cut_off: Vec<usize>,
    /// A node that is blocked on its disk: its process runs, but its controller neither receives
    /// nor sends.
    waiting: Option<usize>,
    /// How long a sync takes. A controller's messages wait meanwhile.
    sync_ms: u64,
    /// Whether a node got an empty or older disk. Only then may a log diverge.
    pub(super) has_replaced_disk: bool,
    seed: u64,
    trace: Vec<String>,
}

impl Bus {
    pub(super) fn new(seed: u64, nodes: usize) -> Bus {
        Bus::with(seed, nodes, |_| {})
    }

    /// Builds a cluster, calling `prepare` before the nodes start.
    pub(super) fn with(seed: u64, nodes: usize, prepare: impl FnOnce(&mut Bus)) -> Bus {
        let node = |_| Node {
            disk: MemoryDisk::new(),
            controller: None,
            announced: MetadataImage::empty(),
            starts: 0,
            stored: ((0, 0), 0),
            writes_until_ms: 0,
            before_write: (0, None),
        };
        let mut bus = Bus {
            nodes: (0..nodes).map(node).collect(),
            founders: nodes,
            joining: Vec::new(),
            listed: Vec::new(),
            messages: Vec::new(),
            replies: BTreeMap::new(),
            now_ms: 0,
            rng: StdRng::seed_from_u64(seed),
            faults: CALM,
            cut_off: Vec::new(),
            waiting: None,
            sync_ms: 0,
            has_replaced_disk: false,
            seed,
            trace: Vec::new(),
        };
        prepare(&mut bus);
        (0..nodes).for_each(|node| bus.start(node));
        bus
    }

    pub(super) fn start(&mut self, node: usize) {
        let voters = (0..self.founders as i32).map(BrokerId).collect();
        let options = ControllerOptions {
            snapshot_entries: 8,
            joins: self.joining.contains(&node),
            settings: QuorumSettings {
                directory_id: None,
                admin_addresses: Default::default(),
                listed_voters: self.listed.iter().copied().map(BrokerId).collect(),
                address: None,
            },
            ..ControllerOptions::new(BrokerId(node as i32), voters, self.seed)
        };
        let now = at_ms(self.now_ms);
        let Node {
            disk,
            controller,
            announced,
            starts,
            ..
        } = &mut self.nodes[node];
        *starts += 1;
        *announced = MetadataImage::empty();
        *controller = Some(Controller::open(Arc::new(disk.clone()), options, now).unwrap());
    }

    pub(super) fn stop(&mut self, node: usize, crash: Crash) {
        self.nodes[node].controller = None;
        self.nodes[node].disk.crash(crash);
        self.replies.retain(|(at, _), _| *at != node);
    }

    /// Gives a node that is down another disk.
    pub(super) fn replace_disk(&mut self, node: usize, disk: MemoryDisk) {
        self.nodes[node].disk = disk;
        self.has_replaced_disk = true;
    }

    pub(super) fn step(&mut self) {
        self.now_ms += STEP_MS;
        let now = at_ms(self.now_ms);
        if self.now_ms.is_multiple_of(200) {
            self.announce_log_ends();
        }
        let writes = |node: &Node| node.writes_until_ms > self.now_ms;
        let writes = Vec::from_iter(self.nodes.iter().map(writes));
        for (node, writes) in self.nodes.iter_mut().zip(&writes) {
            if let Some(controller) = node.controller.as_ref().filter(|_| !writes) {
                node.before_write = (controller.node.raft.term, controller.leader());
            }
        }
        let (due, later) = std::mem::take(&mut self.messages)
            .into_iter()
            .partition(|(at, from, to, _)| *at <= self.now_ms && !writes[*from] && !writes[*to]);
        self.messages = later;
        for (_, from, to, message) in due {
            let cut = self.cut_off.contains(&from) || self.cut_off.contains(&to);
            let cut = cut || self.waiting == Some(to);
            if let Some(controller) = &mut self.nodes[to].controller
                && !cut
            {
                // The receiver may reject a delayed message.
                let _ = controller.step(BrokerId(from as i32), &message);
            }
        }
        let waiting = self.waiting;
        for node in (0..self.nodes.len()).filter(|node| waiting != Some(*node) && !writes[*node]) {
            let Some(controller) = &mut self.nodes[node].controller else {
                continue;
            };
            controller.note_wall_time(BEGIN_MS + self.now_ms as i64);
            let events = match controller.poll(now) {
                Ok(events) => events,
                Err(error) => {
                    let has_diverged = matches!(error, ControllerError::Diverged { .. });
                    assert!(
                        !has_diverged || self.has_replaced_disk,
                        "seed {}: node {node} has diverged although no disk was replaced",
                        self.seed
                    );
                    assert!(has_diverged || self.nodes[node].disk.halted());
                    self.nodes[node].controller = None;
                    continue;
                }
            };
            let raft = &controller.node.raft;
            let (vote, end) = ((raft.term, raft.vote), raft.raft_log.last_index());
            let before = std::mem::replace(&mut self.nodes[node].stored, (vote, end));
            // A vote replaces a file, so it also needs a sync of the directory.
            let syncs = 2 * u64::from(before.0 != vote) + u64::from(before.1 != end);
            self.nodes[node].writes_until_ms = self.now_ms + syncs * self.sync_ms;
            for event in events {
                self.trace.push(format!("{} {node} {event:?}", self.now_ms));
                match event {
                    Event::Send { to, message } => self.post(node, to.0 as usize, message),
                    Event::Reply { ticket, reply } => {
                        self.replies.insert((node, ticket), reply);
                    }
                    Event::Applied { image, delta } => {
                        image.check_invariants();
                        let announced =
                            std::mem::replace(&mut self.nodes[node].announced, (*image).clone());
                        assert!(delta.covers(&MetadataDelta::between(&announced, &image)));
                    }
                }
            }
        }
    }

    fn announce_log_ends(&mut self) {
        let connected = || (0..self.nodes.len()).filter(|node| !self.cut_off.contains(node));
        let pairs = connected().flat_map(|from| connected().map(move |to| (from, to)));
        for (from, to) in Vec::from_iter(pairs) {
            let incarnation = Uuid::from_u128(self.nodes[from].starts.into());
            let log = self.nodes[from]
                .controller
                .as_ref()
                .map(Controller::log_end);
            if let Some(to) = self.nodes[to].controller.as_mut().filter(|_| log.is_some()) {
                to.note_log_end(BrokerId(from as i32), incarnation, log);
            }
        }
    }

    /// Delivers the announcements that nodes exchange on connecting and then periodically.
    pub(super) fn greet(&mut self) {
        for node in 0..self.nodes.len() {
            let starts = u128::from(self.nodes[node].starts);
            let Some(controller) = &self.nodes[node].controller else {
                continue;
            };
            let joins = controller.is_joining();
            let settings = controller.options.settings.clone();
            let (term, leader) = if self.nodes[node].writes_until_ms > self.now_ms {
                self.nodes[node].before_write
            } else {
                (controller.node.raft.term, controller.leader())
            };
            for other in self.nodes.iter_mut() {
                if let Some(other) = &mut other.controller {
                    let incarnation = Uuid::from_u128(starts);
                    let announcement = Announcement {
                        incarnation,
                        wants_to_vote: true,
                        is_joining: joins,
                        settings: Some(settings.clone()),
                    };
                    other.note_announcement(BrokerId(node as i32), announcement);
                    other.on_peer_heartbeat(BrokerId(node as i32), term, leader);
                }
            }
        }
    }

    fn post(&mut self, from: usize, to: usize, message: Vec<u8>) {
        let mut roll = |percent: u32| self.rng.random_range(0..100) < percent;
        let copies = u64::from(!roll(self.faults.lost)) + u64::from(roll(self.faults.repeated));
        for _ in 0..copies {
            let late = match self.rng.random_range(0..100) < self.faults.late {
                true => self.rng.random_range(0..300u64),
                false => 0,
            };
            self.messages
                .push((self.now_ms + late, from, to, message.clone()));
        }
    }

    pub(super) fn run_ms(&mut self, ms: u64) {
        (0..ms / STEP_MS).for_each(|_| self.step());
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |node: &Node| node.controller.as_ref().is_some_and(Controller::is_leader);
        let heard = |node: &usize| !self.cut_off.contains(node);
        (0..self.nodes.len())
            .filter(heard)
            .find(|node| leads(&self.nodes[*node]))
    }

    pub(super) fn wait_for_leader(&mut self) -> usize {
        for _ in 0..2_000 {
            if let Some(leader) = self.leader() {
                return leader;
            }
            self.step();
        }
        panic!("no leader in {} ms", 2_000 * STEP_MS);
    }

    /// Submits the command to the current leader until it is executed, and returns the reply.
    pub(super) fn run(&mut self, command: &Command) -> CommandReply {
        for _ in 0..100 {
            let leader = self.wait_for_leader();
            let controller = self.nodes[leader].controller.as_mut().unwrap();
            let ticket = controller.submit(command.clone(), self.now_ms as i64);
            for _ in 0..500 {
                self.step();
                match self.replies.remove(&(leader, ticket)) {
                    Some(CommandReply::Refused(_)) => break,
                    Some(reply) => return reply,
                    None => {}
                }
            }
        }
        panic!("never carried out: {command:?}");
    }

    pub(super) fn image(&self, node: usize) -> Arc<MetadataImage> {
        self.nodes[node].controller.as_ref().unwrap().image()
    }

    /// Whether the leader has applied an entry of its own term, and therefore all earlier entries.
    fn leader_is_ready(&self) -> bool {
        let leader = self
            .leader()
            .and_then(|leader| self.nodes[leader].controller.as_ref());
        leader.is_some_and(|leader| leader.image().term == leader.quorum().leader_epoch)
    }

    /// Runs without network faults until all nodes have the same image.
    pub(super) fn settle(&mut self) -> Arc<MetadataImage> {
        self.faults = CALM;
        self.cut_off.clear();
        for _ in 0..2_000 {
            self.step();
            let images: Vec<_> = (0..self.nodes.len()).map(|node| self.image(node)).collect();
            if self.leader_is_ready() && images.iter().all(|image| *image == images[0]) {
                return images[0].clone();
            }
        }
        let applied: Vec<_> = (0..self.nodes.len())
            .map(|node| self.image(node).applied)
            .collect();
        panic!("no agreement: {applied:?}");
    }
}

#[test]
fn three_controllers_elect_a_leader_and_agree_on_what_it_decides() {
    let mut bus = Bus::new(1, 3);
    bus.run(&Command::RegisterBroker(registration(0, 1)));
    let reply = bus.run(&create("a"));
    assert!(matches!(&reply, CommandReply::TopicsCreated(results) if results[0].1.is_ok()));
    let image = bus.settle();
    assert!(image.topics.by_name("a").is_some() && !image.cluster_id.is_empty());
    let quorum = bus.nodes[bus.leader().unwrap()]
        .controller
        .as_ref()
        .unwrap()
        .quorum();
    assert_eq!(quorum.voters.len(), 3);
    assert!(
        quorum
            .voters
            .iter()
            .all(|voter| voter.log_end_offset == Some(image.applied + 1))
    );
}

#[test]
fn only_the_leader_takes_commands_and_others_name_it() {
    let mut bus = Bus::new(2, 3);
    let leader = bus.wait_for_leader();
    bus.settle();
    let other = (leader + 1) % 3;
    let controller = bus.nodes[other].controller.as_mut().unwrap();
    let ticket = controller.submit(create("a"), 1);
    bus.step();
    let leader = Some(BrokerId(leader as i32));
    let refused = CommandReply::Refused(Refusal::NotLeader { leader });
    assert_eq!(bus.replies.get(&(other, ticket)), Some(&refused));
    // A follower knows only its own log end.
    let quorum = bus.nodes[other].controller.as_ref().unwrap().quorum();
    assert_eq!(quorum.leader, leader);
    for voter in quorum.voters {
        assert_eq!(
            voter.log_end_offset.is_some(),
            voter.id == BrokerId(other as i32)
        );
    }
}

#[test]
fn a_node_whose_log_went_back_refuses_messages_and_rejoins_as_a_learner() {
    let mut bus = Bus::new(12, 3);
    bus.run(&Command::RegisterBroker(registration(0, 1)));
    bus.settle();
    let leader = bus.wait_for_leader();
    let replaced = (leader + 1) % 3;
    bus.stop(replaced, Crash::Process);
    bus.replace_disk(replaced, MemoryDisk::new());
    bus.start(replaced);
    bus.faults = CALM;
    bus.step();
    let committed = bus.image(leader).applied.0.unsigned_abs();
    let message = ::raft::eraftpb::Message {
        msg_type: MessageType::MsgHeartbeat as i32,
        from: raft_id(BrokerId(leader as i32)),
        to: raft_id(BrokerId(replaced as i32)),
        term: bus.nodes[leader]
            .controller
            .as_ref()
            .unwrap()
            .node
            .raft
            .term,
        commit: committed,
        ..::raft::eraftpb::Message::default()
    };
    let empty = bus.nodes[replaced].controller.as_mut().unwrap();
    let refused = empty.step(BrokerId(leader as i32), &wire::encode(&message));
    assert!(matches!(refused, Err(StepError::BeyondLog)), "{refused:?}");
    // The node has lost entries that it acknowledged, so it rejoins as a learner.
    assert!(empty.is_joining());
    let mut was_learner = false;
    for _ in 0..200 {
        bus.greet();
        bus.step();
        let quorum = bus.nodes[leader].controller.as_ref().unwrap().quorum();
        was_learner |= quorum
            .observers
            .iter()
            .any(|one| one.id.0 == replaced as i32);
    }
    assert!(was_learner);
    // Afterwards the node is a voter again.
    bus.stop(leader, Crash::Process);
    bus.wait_for_leader();
    bus.start(leader);
    bus.run(&create("after"));
    assert!(bus.settle().topics.by_name("after").is_some());
}

#[test]
fn a_leader_that_is_cut_off_steps_down_and_answers_what_was_under_way() {
    let mut bus = Bus::new(3, 3);
    bus.run(&Command::RegisterBroker(registration(0, 1)));
    let old = bus.wait_for_leader();
    bus.cut_off = vec![old];
    let controller = bus.nodes[old].controller.as_mut().unwrap();
    let ticket = controller.submit(create("unheard"), 1);
    bus.run_ms(5_000);
    let reply = bus.replies.get(&(old, ticket));
    let lost = CommandReply::Refused(Refusal::LeadershipLost { leader: None });
    assert_eq!(reply, Some(&lost));
    assert!(!bus.nodes[old].controller.as_ref().unwrap().is_leader());
    // The other nodes have elected a new leader, and the unreplicated entry is overwritten.
    let new = bus.wait_for_leader();
    assert_ne!(new, old);
    bus.run(&create("heard"));
    let image = bus.settle();
    assert!(image.topics.by_name("heard").is_some());
    assert!(image.topics.by_name("unheard").is_none());
}

#[test]
fn a_node_that_missed_too_much_is_brought_up_by_a_snapshot() {
    let mut bus = Bus::new(4, 3);
    bus.run(&Command::RegisterBroker(registration(0, 1)));
    let away = (bus.wait_for_leader() + 1) % 3;
    bus.stop(away, Crash::Process);
    (0..40).for_each(|i| drop(bus.run(&create(&format!("topic-{i}")))));
    bus.start(away);
    let image = bus.settle();
    assert_eq!(image.topics.len(), 40);
    let store = bus.nodes[away].controller.as_ref().unwrap().node.store();
    assert!(store.first_index() > 20, "it caught up by entries alone");
    // The installed snapshot survives a restart of the node.
    bus.stop(away, Crash::PowerLossOfAllUnsynced);
    bus.start(away);
    assert_eq!(bus.settle().topics.len(), 40);
}

/// Stops and restarts nodes under network faults, and checks that acknowledged changes survive.
fn ordeal(seed: u64) -> (Arc<MetadataImage>, Vec<String>) {
    let mut bus = Bus::new(seed, 3);
    let mut chance = StdRng::seed_from_u64(seed ^ 0x0dea1);
    bus.run(&Command::RegisterBroker(registration(0, 1)));
    bus.faults = STORM;
    let mut acknowledged = Vec::new();
    for i in 0..25 {
        let name = format!("topic-{i}");
        // A rejected command may still have taken effect, in which case the topic already exists.
        let CommandReply::TopicsCreated(results) = bus.run(&create(&name)) else {
            panic!()
        };
        match &results[0].1 {
            Ok(created) => acknowledged.push((name, Some(created.topic_id))),
            Err(CreateTopicError::AlreadyExists { .. }) => acknowledged.push((name, None)),
            Err(other) => panic!("{other:?}"),
        }
        let victim = match chance.random_range(0..3) {
            0 => bus.wait_for_leader(),
            _ => chance.random_range(0..3),
        };
        match chance.random_range(0..5) {
            0 => {
                let power_loss = Crash::PowerLoss {
                    seed: chance.random(),
                };
                bus.stop(victim, power_loss);
                bus.run_ms(chance.random_range(0..3_000));
                bus.start(victim);
            }
            1 => {
                // Cut the power in the middle of a write.
                bus.nodes[victim]
                    .disk
                    .halt_after(chance.random_range(0..12));
                bus.run_ms(chance.random_range(0..3_000));
                let power_loss = Crash::PowerLoss {
                    seed: chance.random(),
                };
                bus.stop(victim, power_loss);
                bus.start(victim);
            }
            2 => {
                bus.cut_off = vec![victim];
                bus.run_ms(chance.random_range(0..4_000));
                bus.cut_off.clear();
            }
            _ => {}
        }
    }
    let image = bus.settle();
    for (name, id) in &acknowledged {
        let topic = image
            .topics
            .by_name(name)
            .unwrap_or_else(|| panic!("seed {seed}: {name}"));
        assert!(
            id.is_none_or(|id| id == topic.id),
            "seed {seed}: {name} is another"
        );
    }
    (image, bus.trace)
}

#[test]
fn what_was_acknowledged_survives_storms_and_restarts() {
    for seed in 0..20 {
        ordeal(seed);
    }
}

#[test]
fn the_same_seed_gives_the_same_events() {
    for seed in [7, 8] {
        let ((one, events), (two, same)) = (ordeal(seed), ordeal(seed));
        assert_eq!(one.snapshot(), two.snapshot());
        let differ = events.iter().zip(&same).position(|(one, two)| one != two);
        assert_eq!(differ.map(|at| (&events[at], &same[at])), None);
        assert_eq!(events.len(), same.len());
        assert!(events.len() > 900, "seed {seed}: {}", events.len());
    }
}

/// Issue 557 of the Raft library: a late rejection that arrives while a peer is being probed makes
/// the leader forget the peer's progress. The next index may then fall to or below the matched
/// index, and the peer is sent entries, or even a snapshot, that it already has. This wastes
/// traffic, but must not stop replication or panic.
#[test]
fn a_late_rejection_does_not_stop_replication() {
    use ::raft::eraftpb::{Message, MessageType};

    let mut bus = Bus::new(11, 3);
    bus.run(&Command::RegisterBroker(registration(0, 1)));
    (0..20).for_each(|i| drop(bus.run(&create(&format!("topic-{i}")))));
    let leader = bus.wait_for_leader();
    bus.settle();
    let peer = (leader + 1) % 3;
    let peer_id = raft_id(BrokerId(peer as i32));
    let controller = bus.nodes[leader].controller.as_mut().unwrap();
    for rejected in (1..=controller.node.raft.raft_log.last_index()).rev() {
        // Reporting the peer as unreachable returns it to probing, at matched + 1.
        controller.node.report_unreachable(peer_id);
        let progress = controller.node.raft.prs().get(peer_id).unwrap();
        let (matched, next) = (progress.matched, progress.next_idx);
        let message = Message {
            msg_type: MessageType::MsgAppendResponse as i32,
            from: peer_id,
            to: raft_id(BrokerId(leader as i32)),
            term: controller.node.raft.term,
            index: next - 1,
            reject: true,
            reject_hint: rejected.min(matched) - 1,
            log_term: 1,
            ..Message::default()
        };
        controller
            .step(BrokerId(peer as i32), &wire::encode(&message))
            .unwrap();
    }
    bus.run(&create("after"));
    let image = bus.settle();
    assert_eq!(image.topics.len(), 21);
}

#[test]
fn a_leader_that_waits_for_its_disk_is_replaced_only_when_that_takes_long() {
    for seed in 0..20 {
        let mut bus = Bus::new(seed, 3);
        bus.run(&Command::RegisterBroker(registration(0, 1)));
        let leader = bus.wait_for_leader();
        let followed = |bus: &Bus| {
            let others = (0..3).filter(|node| *node != leader);
            let mut seen = others.map(|node| bus.nodes[node].controller.as_ref().unwrap().leader());
            seen.all(|seen| seen == Some(BrokerId(leader as i32)))
        };
        bus.run_ms(200);
        assert!(followed(&bus), "seed {seed}");
        bus.waiting = Some(leader);
        // Longer than any election timeout.
        for _ in 0..5 {
            bus.run_ms(500);
            bus.greet();
            assert!(followed(&bus), "seed {seed}");
        }
        bus.waiting = None;
        bus.run_ms(1_000);
        assert_eq!(bus.leader(), Some(leader), "seed {seed}");

        bus.waiting = Some(leader);
        for _ in 0..14 {
            bus.run_ms(500);
            bus.greet();
        }
        assert!(!followed(&bus), "seed {seed}");
    }
}

#[test]
fn a_leader_stays_while_the_follower_that_it_needs_waits_for_its_disk() {
    let mut bus = Bus::new(1, 3);
    bus.run(&create("a"));
    bus.settle();
    let leader = bus.wait_for_leader();
    bus.stop((leader + 1) % 3, Crash::Process);
    bus.waiting = Some((leader + 2) % 3);
    let mut leads_after = |ms: u64| {
        for _ in 0..ms / 200 {
            bus.run_ms(200);
            bus.greet();
        }
        bus.leader() == Some(leader)
    };
    assert!(leads_after(2_800));
    assert!(!leads_after(2_400), "that disk has failed");
}

#[test]
fn voters_whose_votes_take_longer_than_the_election_timeout_elect_a_leader() {
    for (seed, sync_ms) in (0..30).zip([500, 1_100, 2_000].into_iter().cycle()) {
        let mut bus = Bus::new(seed, 3);
        bus.settle();
        let leader = bus.wait_for_leader();
        bus.sync_ms = sync_ms;
        bus.stop(leader, Crash::Process);
        let mut term_after = |ms: u64| {
            for _ in 0..ms / 200 {
                bus.run_ms(200);
                bus.greet();
            }
            assert!(bus.leader_is_ready(), "seed {seed}: no leader");
            bus.image(bus.leader().unwrap()).term
        };
        assert_eq!(term_after(60 * sync_ms), term_after(20_000), "seed {seed}");
    }
}
