//! A randomized test of streams groups. The seed decides which member joins, heartbeats, loses a
//! response, is slow to give up tasks, leaves or restarts, how topics and settings change, how much
//! time passes, which appends fail, and when the coordinator fails over.
//!
//! After every step, no two clients that are members run the same active task, no process has a
//! task twice, and the log matches the coordinator whether it is whole, compacted or sorted by key.
//! At the end the group must become stable with a complete and even assignment. `SEEDS=n` runs more
//! seeds, and `FIRST_SEED=n` different ones.

use std::collections::{BTreeMap, BTreeSet};

use ottla_coordinator::GroupCoordinator;
use ottla_coordinator::command::{Endpoint, StreamsHeartbeat, Subtopology, Tasks};
use ottla_protocol::error::ErrorCode;

use super::{GROUP, World, beat, internal, join_with, stateful};
use crate::harness::{Random, seeds};

/// The first letter names the process. Members with a capital letter are static.
const CLIENTS: [&str; 7] = ["a1", "a2", "a3", "b1", "b2", "C1", "D1"];

#[derive(Default)]
struct Client {
    name: &'static str,
    /// The number of restarts, which is part of the member id.
    life: u32,
    epoch: i32,
    /// The tasks that the coordinator sent last.
    told: Tasks,
    /// The tasks that the client runs. It starts tasks at once, but may be slow to stop them.
    running: Tasks,
}

impl Client {
    fn id(&self) -> String {
        format!("{}-{}", self.name, self.life)
    }

    fn is_static(&self) -> bool {
        self.name.starts_with(char::is_uppercase)
    }

    fn request(&self, epoch: i32) -> StreamsHeartbeat {
        let mut request = beat(&self.id(), epoch);
        request.owned = Some(self.running.clone());
        if epoch == 0 {
            request = join_with(&self.id(), topology());
            request.endpoint = self.life.is_multiple_of(2).then(Endpoint::default);
        }
        request.instance_id = self.is_static().then(|| self.name.to_owned());
        request
    }

    fn give_up_everything(&mut self) {
        (self.epoch, self.told, self.running) = Default::default();
    }

    fn heartbeat(&mut self, world: &mut World, is_lost: bool) {
        match world.send(&self.request(self.epoch)) {
            // The client's request times out, and it joins again.
            _ if is_lost => self.give_up_everything(),
            Ok(reply) => {
                self.epoch = reply.member_epoch;
                self.told = reply.tasks.unwrap_or_else(|| self.told.clone());
                self.running.active.extend(self.told.active.iter());
                self.running.standby.extend(self.told.standby.iter());
            }
            Err(refusal) if refusal.error == ErrorCode::NOT_COORDINATOR => {}
            Err(refusal) => {
                let expected = [
                    ErrorCode::UNKNOWN_MEMBER_ID,
                    ErrorCode::UNRELEASED_INSTANCE_ID,
                    ErrorCode::GROUP_ID_NOT_FOUND,
                ];
                assert!(expected.contains(&refusal.error), "{refusal:?}");
                self.give_up_everything();
            }
        }
    }
}

/// Returns a stateful subtopology and a stateless one that reads a repartition topic.
fn topology() -> Vec<Subtopology> {
    let mut parts = stateful();
    parts[0].repartition_sink_topics = vec!["again".to_owned()];
    parts.push(Subtopology {
        id: "1".to_owned(),
        repartition_source_topics: vec![internal("again", 0)],
        ..Subtopology::default()
    });
    parts
}

fn step(world: &mut World, clients: &mut [Client], random: &mut Random, partitions: &mut i32) {
    world.log.fails = random.one_in(20);
    let client = &mut clients[random.below(CLIENTS.len() as u64) as usize];
    match random.below(40) {
        0 | 1 => {
            let _ = world.send(&client.request(if client.is_static() { -2 } else { -1 }));
            client.give_up_everything();
            client.life += 1;
        }
        2 => {
            // The internal topics grow in a later step, so the group is not ready in between.
            *partitions += random.below(2) as i32;
            world.cluster.change("in", *partitions);
        }
        3..=6 => grow_internal_topics(world, *partitions),
        7 => world.limits.streams.defaults.standby_replicas = random.below(3) as usize,
        8 => world.fail_over(),
        9..=14 => world.pass(random.below(6_000) as i64),
        _ => {
            if !random.one_in(3) {
                client.running = client.told.clone();
            }
            client.heartbeat(world, random.one_in(25));
        }
    }
    world.log.fails = false;
}

fn grow_internal_topics(world: &mut World, partitions: i32) {
    world.cluster.change("log", partitions);
    world.cluster.change("again", partitions);
}

/// Returns the number of active tasks that the clients run.
fn check(world: &World, clients: &[Client], random: &mut Random) -> usize {
    let snapshot = world.coordinator.snapshot();
    let end = random.below(world.log.records.len() as u64 + 1) as usize;
    assert_eq!(
        world.log.compacted(end, random.one_in(2)).snapshot(),
        snapshot
    );
    assert_eq!(world.log.by_key().snapshot(), snapshot);
    let mut restored = GroupCoordinator::new();
    snapshot.iter().rev().for_each(|it| restored.replay(it));
    assert_eq!(restored.snapshot(), snapshot);
    if world.coordinator.type_of(GROUP).is_none() {
        return 0;
    }
    let members = world.member_ids();
    let (mut active, mut in_process) = (BTreeSet::new(), BTreeMap::new());
    for client in clients.iter().filter(|it| members.contains(&it.id())) {
        for task in client.running.active.iter() {
            assert!(active.insert(task), "{task:?} runs twice");
        }
        for task in client.running.roles().into_iter().flat_map(|it| it.iter()) {
            let other = in_process.insert((&client.name[..1], task), client.name);
            assert!(
                other.is_none_or(|it| it == client.name),
                "{task:?} is twice in a process"
            );
        }
    }
    active.len()
}

fn settle(world: &mut World, clients: &mut [Client], partitions: i32) {
    grow_internal_topics(world, partitions);
    let rounds = |world: &mut World, clients: &mut [Client], count| {
        for _ in 0..count {
            world.pass(5_000);
            for client in &mut *clients {
                client.running = client.told.clone();
                client.heartbeat(world, false);
            }
        }
    };
    rounds(world, clients, 16);
    let group = world.described();
    assert_eq!(
        (group.state, group.members.len()),
        ("Stable", CLIENTS.len())
    );
    let counts = clients.iter().map(|it| it.told.active.iter().count());
    assert_eq!(counts.clone().sum::<usize>(), 2 * partitions as usize);
    assert!(counts.clone().max().unwrap() - counts.min().unwrap() <= 1);
    let mut standbys = clients.iter().flat_map(|it| it.told.standby.iter());
    let replicas = world.limits.streams.defaults.standby_replicas;
    assert!(standbys.all(|(id, _)| id == "0"));
    drop(standbys);
    let standbys = clients.iter().map(|it| it.told.standby.iter().count());
    assert_eq!(standbys.sum::<usize>(), replicas * partitions as usize);

    // A new epoch with the same members moves no active task.
    let before = Vec::from_iter(clients.iter().map(|it| it.told.active.clone()));
    world.limits.streams.defaults.rack_aware_tags = vec!["zone".to_owned()];
    rounds(world, clients, 3);
    assert!(world.described().assignment_epoch > group.assignment_epoch);
    assert!(clients.iter().map(|it| &it.told.active).eq(&before));
}

#[test]
fn no_task_runs_twice_and_in_the_end_every_task_runs() {
    let seeds = seeds(30);
    let mut running = 0;
    for seed in seeds.clone() {
        let result = std::panic::catch_unwind(|| {
            let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let mut partitions = 1 + random.below(6) as i32;
            let mut world = World::with_standbys(partitions, random.below(3) as usize);
            let defaults = &mut world.limits.streams.defaults;
            defaults.initial_delay_ms = 3_000 * random.below(2) as i32;
            defaults.timing.assignment_interval_ms = 1_000 * random.below(2) as i32;
            let mut clients = CLIENTS.map(|name| Client {
                name,
                ..Client::default()
            });
            let mut running = 0;
            for _ in 0..300 {
                step(&mut world, &mut clients, &mut random, &mut partitions);
                running += check(&world, &clients, &mut random);
            }
            settle(&mut world, &mut clients, partitions);
            check(&world, &clients, &mut random);
            running
        });
        running += result.unwrap_or_else(|_| panic!("seed {seed}"));
    }
    assert!(running > 600 * seeds.count(), "only {running} tasks ran");
}
