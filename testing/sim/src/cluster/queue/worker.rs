//! A share consumer: its heartbeats, its view of the leaders, which may be stale, and its sessions.
//! After a crash or a close it comes back as a new member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{self as api, StrBytes};
use ottla_protocol::types::BrokerId;
use rand::RngExt;
use rand::rngs::StdRng;
use uuid::Uuid;

use super::coordinator::Coordinator;
use super::oracle::Oracle;
use super::session::{Member, Session};
use super::{World, group_id};
use crate::model::Violation;

/// An unreliable worker crashes, closes, and loses a connection once in this many steps each.
const FAILURE_EVERY: u32 = 1_500;
const LEAVE_EPOCH: i32 = -1;

pub(super) struct Worker {
    member: Member,
    coordinator: Coordinator,
    epoch: i32,
    /// Whether a heartbeat has failed, so that the next one must ask for the assignment again.
    is_assignment_stale: bool,
    heartbeat_at: Duration,
    is_closing: bool,
    /// The leaders of the assigned topics.
    assignment: BTreeMap<Uuid, BrokerId>,
    sessions: BTreeMap<BrokerId, Session>,
    /// Sessions whose connections the worker has closed. A frozen broker notices that later.
    ended: Vec<Session>,
}

impl Worker {
    pub(super) fn new(rng: &mut StdRng) -> Worker {
        Worker {
            member: Member {
                number: rng.random(),
                acquire_mode: rng.random_range(0..=1),
                max_records: [1, 5, 20, 500][rng.random_range(0..4)],
                is_reliable: false,
            },
            coordinator: Coordinator::default(),
            epoch: 0,
            is_assignment_stale: true,
            heartbeat_at: Duration::ZERO,
            is_closing: false,
            assignment: BTreeMap::new(),
            sessions: BTreeMap::new(),
            ended: Vec::new(),
        }
    }

    /// From now on the worker does not fail, and finishes its records at once.
    pub(super) fn become_reliable(&mut self) {
        self.member.is_reliable = true;
        self.member.max_records = self.member.max_records.max(20);
    }

    /// Drops the connections whose broker has ended, or can notice that the worker has closed them.
    pub(super) fn drop_broken_connections(&mut self, world: &World, oracle: &mut Oracle) {
        self.disconnect(world, oracle, |session| session.machine(world).is_none());
        let is_unnoticed = |it: &Session| it.machine(world).is_some_and(|it| it.is_frozen());
        self.ended.retain(is_unnoticed);
    }

    fn disconnect(&mut self, world: &World, oracle: &mut Oracle, when: impl Fn(&Session) -> bool) {
        for (_, session) in self.sessions.extract_if(.., |_, session| when(session)) {
            session.abandon(&self.member, world, oracle);
            self.ended.push(session);
        }
    }

    pub(super) fn act(&mut self, world: &mut World, oracle: &mut Oracle) -> Result<(), Violation> {
        self.drop_broken_connections(world, oracle);
        match world.rng.random_range(0..FAILURE_EVERY) {
            _ if self.member.is_reliable => {}
            0 => {
                oracle.count("worker crashes", true);
                self.restart(world, oracle);
                return Ok(());
            }
            1 => self.is_closing = true,
            2 => {
                let at = world.victim();
                let broker = world.machines[at].id;
                self.disconnect(world, oracle, |session| session.broker == broker);
                return Ok(());
            }
            _ => {}
        }
        if world.rng.random_ratio(1, 40) {
            for (topic, leader) in &mut self.assignment {
                *leader = world.known[oracle.name(*topic)][0].leader;
            }
        }
        for leader in self.assignment.values().filter(|_| !self.is_closing) {
            if !self.sessions.contains_key(leader) {
                self.sessions
                    .extend(Session::open(world, *leader).map(|it| (*leader, it)));
            }
        }
        for session in self.sessions.values_mut() {
            let led = self
                .assignment
                .iter()
                .filter(|(_, it)| **it == session.broker);
            let wanted = BTreeSet::from_iter(led.map(|(topic, _)| *topic));
            let wanted = (!self.is_closing).then_some(wanted);
            session.act(&self.member, wanted, world, oracle)?;
        }
        self.disconnect(world, oracle, |session| session.is_over);
        self.heartbeat(world, oracle)
    }

    fn restart(&mut self, world: &mut World, oracle: &mut Oracle) {
        self.disconnect(world, oracle, |_| true);
        let mut next = Worker::new(&mut world.rng);
        next.ended = std::mem::take(&mut self.ended);
        let away = Duration::from_millis(world.rng.random_range(0..1_000));
        next.heartbeat_at = world.clock.elapsed() + away;
        if self.member.is_reliable {
            next.become_reliable();
        }
        *self = next;
    }

    fn heartbeat(&mut self, world: &mut World, oracle: &mut Oracle) -> Result<(), Violation> {
        let now = world.clock.elapsed();
        let leaves = self.is_closing && self.sessions.is_empty();
        self.is_assignment_stale |= !self.coordinator.is_known();
        let request = (self.heartbeat_at <= now).then(|| {
            let names = oracle
                .topics()
                .map(|(_, name)| StrBytes::from_string(name.to_owned()));
            let names = self
                .is_assignment_stale
                .then(|| names.map(api::TopicName).collect());
            api::ShareGroupHeartbeatRequest::default()
                .with_group_id(group_id())
                .with_member_id(self.member.id())
                .with_member_epoch(if leaves { LEAVE_EPOCH } else { self.epoch })
                .with_subscribed_topic_names(names)
        });
        let Some(response) = self.coordinator.call(world, 1, request)? else {
            return Ok(());
        };
        self.heartbeat_at = now + Duration::from_millis(50);
        self.is_assignment_stale = response.error_code != 0;
        match ErrorCode(response.error_code) {
            error if leaves && (!error.is_ok() || response.member_epoch == LEAVE_EPOCH) => {
                oracle.count("closed workers", error.is_ok());
                self.restart(world, oracle);
            }
            ErrorCode::NONE => {
                self.epoch = response.member_epoch;
                let interval_ms = response.heartbeat_interval_ms.unsigned_abs();
                self.heartbeat_at = now + Duration::from_millis(interval_ms.into());
                if let Some(assignment) = response.assignment {
                    let topics = assignment.topic_partitions.iter();
                    let topics = topics.filter(|it| !it.partitions.is_empty());
                    let leader = |topic| world.known[oracle.name(topic)][0].leader;
                    self.assignment = topics
                        .map(|it| (it.topic_id, leader(it.topic_id)))
                        .collect();
                }
            }
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_MEMBER_EPOCH => {
                oracle.count("members that joined again", true);
                self.epoch = 0;
                self.assignment.clear();
            }
            ErrorCode::NOT_COORDINATOR
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => self.coordinator.forget(),
            error => {
                let what = format!("a heartbeat in epoch {} fails with {error}", self.epoch);
                return Err(Violation::Answer { what });
            }
        }
        Ok(())
    }
}
