//! A randomized test of a share group. The seed decides which members join, change subscriptions,
//! lose responses and leave, how topics change, when offsets or the group are deleted, how the
//! steps of state changes interleave, which of them fail, and when the coordinator fails over.
//!
//! After every step: every initialized partition has a state; a member is only assigned partitions
//! with a state; and the log, the compacted log and the snapshot match the coordinator. At the end,
//! every subscribed partition has a member. `SEED=n` runs one seed, and `SEEDS=n` more.

use std::collections::{BTreeMap, BTreeSet};

use ottla_coordinator::GroupCoordinator;
use ottla_coordinator::command::{
    ConsumerHeartbeatReply, ShareHeartbeat, ShareHeartbeatStep, StateChange,
};
use ottla_protocol::error::ErrorCode;

use super::{GROUP, World, assigned, heartbeat};
use crate::harness::{Partition, Random, replay, seeds};

const MEMBERS: [&str; 4] = ["m", "n", "o", "p"];
const SUBSCRIPTIONS: [&[&str]; 4] = [&["a"], &["a", "b"], &["b", "c"], &["a", "b", "c"]];
/// How long the requests of a change can be on their way.
const REQUEST_MS: i64 = 10_000;

/// A change in progress.
struct Running {
    change: StateChange,
    heartbeat: Option<ShareHeartbeat>,
    began_ms: i64,
    /// The results, once the requests were sent.
    succeeded: Option<Vec<bool>>,
    /// Whether its coordinator has been replaced, so that the outcome is not recorded.
    is_orphan: bool,
}

struct Test {
    world: World,
    random: Random,
    /// The epoch that each member knows.
    epochs: BTreeMap<String, i32>,
    running: Vec<Running>,
    administrative_changes: usize,
}

impl Test {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.random.below(from.len() as u64) as usize]
    }

    fn begin(&mut self, change: StateChange, heartbeat: Option<ShareHeartbeat>) {
        self.administrative_changes += usize::from(heartbeat.is_none());
        self.running.push(Running {
            change,
            heartbeat,
            began_ms: self.world.now_ms,
            succeeded: None,
            is_orphan: false,
        });
    }

    fn heartbeat(&mut self) {
        let member = self.pick(&MEMBERS);
        let epoch = self.epochs.get(member).copied().unwrap_or(0);
        let topics = self.pick(&SUBSCRIPTIONS);
        let topics = (epoch == 0 || self.random.one_in(5)).then_some(topics);
        let request = heartbeat(member, epoch, topics);
        match self.world.begin_heartbeat(&request) {
            ShareHeartbeatStep::Reply(reply) => self.receive(member, &reply),
            ShareHeartbeatStep::Initialize(change) => self.begin(change, Some(request)),
        }
    }

    fn receive(&mut self, member: &str, reply: &ConsumerHeartbeatReply) {
        if reply.assignment.is_some() {
            assert!(
                assigned(reply)
                    .iter()
                    .all(|it| self.world.states.contains_key(it))
            );
        }
        if !self.random.one_in(8) {
            self.epochs.insert(member.to_owned(), reply.member_epoch);
        }
    }

    fn administer(&mut self) {
        if self.random.one_in(2) {
            for member in MEMBERS {
                self.world.beat(member, -1, None);
                self.epochs.remove(member);
            }
        }
        let topic = self.pick(&["a", "b", "c"]);
        let Some(partition) = self.world.cluster.partitions(topic).pop() else {
            return;
        };
        let begun = match self.random.below(3) {
            0 => self.world.alter(partition, 5),
            1 => self.world.delete_offsets(partition.0),
            _ => self.world.delete_group(),
        };
        if let Ok(change) = begun {
            self.begin(change, None);
        }
    }

    /// Runs the next step of one of the changes in progress.
    fn continue_change(&mut self) {
        if self.running.is_empty() {
            return;
        }
        let index = self.random.below(self.running.len() as u64) as usize;
        let mut running = self.running.remove(index);
        let Some(succeeded) = &running.succeeded else {
            let is_late = self.world.now_ms > running.began_ms + REQUEST_MS;
            let fails = |_| is_late || self.random.one_in(10);
            running.succeeded = Some(self.world.send_all(&running.change, fails));
            return self.running.push(running);
        };
        if running.is_orphan || self.random.one_in(15) {
            return;
        }
        let _ = self.world.finish(&running.change, succeeded);
        if let Some(request) = &running.heartbeat {
            let reply = self.world.resume(request);
            self.receive(&request.member_id, &reply);
        }
    }

    fn step(&mut self) {
        self.world.log.fails = self.random.one_in(20);
        match self.random.below(24) {
            0..=6 => self.heartbeat(),
            7..=17 => self.continue_change(),
            18 | 19 => self.administer(),
            20 => {
                let topic = self.pick(&["a", "b", "c"]);
                self.world
                    .cluster
                    .change(topic, self.random.below(6) as i32);
            }
            21 if self.random.one_in(2) => {
                self.world.fail_over();
                self.running.iter_mut().for_each(|it| it.is_orphan = true);
            }
            _ => {
                let by_ms = self.pick(&[100, 1_000, 6_000, 20_000]);
                self.world.advance(by_ms);
            }
        }
        self.check();
    }

    fn check(&mut self) {
        let world = &self.world;
        for (id, partitions) in world.coordinator.share_partitions(GROUP) {
            assert!(
                partitions
                    .iter()
                    .all(|it| world.states.contains_key(&(id, *it)))
            );
        }
        if !self.random.one_in(10) {
            return;
        }
        let snapshot = world.coordinator.snapshot();
        let mut by_key = Vec::from_iter(snapshot.iter().map(|record| record.encode()));
        by_key.sort();
        let mut loaded = GroupCoordinator::new();
        by_key.iter().for_each(|record| replay(&mut loaded, record));
        assert_eq!(loaded.snapshot(), snapshot);
        let end = self.random.below(world.log.records.len() as u64 + 1) as usize;
        assert_eq!(
            world.log.compacted(end, self.random.one_in(2)).snapshot(),
            snapshot
        );
    }

    /// Lets all members join without faults, and checks their assignments.
    fn settle(&mut self) {
        self.world.log.fails = false;
        self.world.advance(15_000);
        let members = MEMBERS.map(|member| (member, self.pick(&SUBSCRIPTIONS)));
        for (member, topics) in members {
            assert_eq!(self.world.join(member, topics).error, ErrorCode::NONE);
        }
        self.world.advance(1_000);
        let (mut wanted, mut served) = (BTreeSet::<Partition>::new(), BTreeSet::new());
        for (member, topics) in members {
            let mine = assigned(&self.world.join(member, topics));
            let subscribed = topics
                .iter()
                .flat_map(|it| self.world.cluster.partitions(it));
            let subscribed = Vec::from_iter(subscribed);
            assert!(mine.iter().all(|it| subscribed.contains(it)));
            assert_eq!(mine.is_empty(), subscribed.is_empty());
            wanted.extend(subscribed);
            served.extend(mine);
        }
        assert_eq!(served, wanted);
    }
}

#[test]
fn assigned_partitions_have_states_and_in_the_end_every_partition_has_a_member() {
    let seeds = seeds(100);
    let mut administrative_changes = 0;
    for seed in seeds.clone() {
        let result = std::panic::catch_unwind(|| {
            let mut test = Test {
                world: World::new(&[("a", 3), ("b", 1)]),
                random: Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1),
                epochs: BTreeMap::new(),
                running: Vec::new(),
                administrative_changes: 0,
            };
            test.world.limits.share.timing.assignment_interval_ms = test.pick(&[0, 1_000]);
            (0..300).for_each(|_| test.step());
            test.settle();
            test.administrative_changes
        });
        administrative_changes += result.unwrap_or_else(|_| panic!("seed {seed}"));
    }
    assert!(administrative_changes >= seeds.count());
}
