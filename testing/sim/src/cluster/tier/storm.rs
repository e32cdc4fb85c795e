//! The random part of a run: its topics, its readers, the store's faults and the operator.

use std::time::Duration;

use ottla_controller::Command;
use ottla_controller::command::TopicRef;
use ottla_protocol::types::BrokerId;
use ottla_replica::clock::Clock as _;
use ottla_storage::disk::memory::Crash;
use ottla_store::fake::Fault;
use rand::RngExt;
use rand::seq::IndexedRandom as _;

use super::log::Rules;
use super::query::{EARLIEST, EARLIEST_PENDING_UPLOAD, Fetch, Query};
use super::store::no_faults;
use super::writer::{Transactions, Writer};
use super::{Defect, Run};
use crate::cluster::operator::OperatorPlan;
use crate::model::Violation;

const FAULT_PHASE: Duration = Duration::from_secs(25);
const QUERIES_MAX: usize = 8;
const TOPICS: [&str; 5] = ["t0", "expiring", "unclean", "switched", "doomed"];
/// Indexes into `TOPICS`.
const EXPIRING: usize = 1;
const UNCLEAN: usize = 2;
const SWITCHED: usize = 3;
const DOOMED: usize = 4;

impl Run {
    pub(super) fn simulate(&mut self) -> Result<(), Violation> {
        self.begin()?;
        self.world.plan.operator_plan = OperatorPlan::of(&mut self.world.rng);
        self.world.plan.operator_plan.upgrades = 0;
        let faults_end = self.world.clock.elapsed() + FAULT_PHASE;
        let doomed_at = faults_end - FAULT_PHASE.mul_f64(self.world.rng.random_range(0.0..0.7));
        let mut overthrow = None;
        while self.world.clock.elapsed() < faults_end {
            self.world.inject_faults();
            self.world.operate();
            self.disturb_store();
            self.provoke_unclean_election(&mut overthrow);
            if self.world.occurs(900) {
                let is_on = self.world.rng.random_bool(0.6).to_string();
                self.configure(SWITCHED, &[("remote.storage.enable", is_on.as_str())]);
            }
            if self.world.clock.elapsed() > doomed_at && self.world.occurs(100) {
                self.delete_topic();
            }
            if self.pending.len() < QUERIES_MAX && self.world.occurs(2) {
                self.send_any_query();
            }
            self.step()?;
        }
        self.world.heal_faults();
        self.store.lock().faults = no_faults();
        self.retire_writers()?;
        self.run_until("full ISRs", |run| run.world.is_in_sync())?;
        self.read_all()?;
        self.settle()?;
        self.read_all()
    }

    fn begin(&mut self) -> Result<(), Violation> {
        self.world.found()?;
        let expires_by_time = self.world.rng.random_bool(0.5);
        for (at, name) in TOPICS.into_iter().enumerate() {
            let rules = Rules {
                retention_ms: (at == EXPIRING && expires_by_time).then_some(6_000),
                retention_bytes: (at == EXPIRING && !expires_by_time).then_some(16_000),
                is_unclean: at == UNCLEAN,
                is_switched: at == SWITCHED,
            };
            let segment_ms = self.world.rng.random_range(100..1_000_u32).to_string();
            let local_ms = self.world.rng.random_range(200..1_500_u32).to_string();
            let mut configs = vec![
                ("segment.ms", segment_ms.as_str()),
                ("local.retention.ms", local_ms.as_str()),
            ];
            match self.world.defect {
                Some(Defect::SegmentsAreNotReleased) => configs.push(("local.retention.ms", "-2")),
                Some(Defect::RetentionEndsEarly) if at == EXPIRING => {
                    configs.extend([("retention.ms", "3000"), ("retention.bytes", "8000")]);
                }
                _ => {}
            }
            self.create(name, rules, &configs)?;
            self.writers.push(Writer::new(vec![at], None));
            // These topics are reassigned. The cluster's check of a move expects two copies.
            if at != UNCLEAN {
                self.world.topics.push(name.to_owned());
            }
        }
        for (id, batches) in [("short", 1..=4), ("long", 5..=25)] {
            let transactions = Transactions {
                id,
                batches,
                commit_chance: 0.5,
            };
            let all = (0..TOPICS.len()).collect();
            self.writers.push(Writer::new(all, Some(transactions)));
        }
        Ok(())
    }

    fn disturb_store(&mut self) {
        let rng = &mut self.world.rng;
        let store = &mut self.store.lock().faults;
        if !rng.random_ratio(1, if store.outage.is_some() { 200 } else { 400 }) {
            return;
        }
        store.delay_ms = 1..=[5, 20, 20, 150][rng.random_range(0..4)];
        store.fault_every = [0, 200, 40, 10][rng.random_range(0..4)];
        let requests = ["", "put", "put tier", "get", "list", "delete"][rng.random_range(0..6)];
        let fault = [Fault::Fails, Fault::Hangs, Fault::AppliesLate][rng.random_range(0..3)];
        store.outage = rng.random_ratio(1, 4).then_some((requests, fault));
        let delay_ms = &store.delay_ms;
        let every = store.fault_every;
        let outage = store.outage;
        let what = format!("the store takes {delay_ms:?} ms, fails 1 in {every}, {outage:?}");
        self.world.note(what);
    }

    /// Stops the follower of the unclean topic, and stops the leader when the follower returns.
    fn provoke_unclean_election(&mut self, overthrow: &mut Option<(Duration, BrokerId)>) {
        let world = &mut self.world;
        let leader = self.logs[UNCLEAN].leader;
        let now = world.clock.elapsed();
        let off = Duration::from_millis(world.rng.random_range(500..4_000));
        let victim = if let Some((_, leader)) = overthrow.take_if(|(at, _)| now >= *at) {
            Some(leader)
        } else if overthrow.is_none() && world.occurs(3_000) {
            *overthrow = Some((now + off, leader));
            let replicas = &world.known[TOPICS[UNCLEAN]][0].replicas;
            replicas.iter().copied().find(|id| *id != leader)
        } else {
            None
        };
        if let Some(at) = world.machines.iter().position(|it| Some(it.id) == victim) {
            let is_leader = overthrow.is_none();
            world.crash(at, Crash::Process);
            world.machines[at].off_until = now + if is_leader { 3 * off } else { off };
        }
    }

    fn delete_topic(&mut self) {
        let topics = vec![TopicRef::Name(TOPICS[DOOMED].into())];
        let command = match self.world.rng.random_bool(0.5) {
            true => Command::DeleteTopics { topics },
            false => Command::HideTopics {
                topics,
                retention_ms: 2_000,
            },
        };
        self.world.command(command);
    }

    fn send_any_query(&mut self) {
        let rng = &mut self.world.rng;
        let now_ms = self.world.clock.wall_ms();
        let at = rng.random_range(0..self.logs.len());
        let log = &self.logs[at];
        let bounds = log.bounds;
        let from = (bounds.deleted_to - 5).clamp(0, bounds.end);
        let border = [bounds.kept_from, bounds.tier_end][rng.random_range(0..2)];
        let offset = match rng.random_ratio(1, 5) {
            true => (border + rng.random_range(-1..=1)).clamp(0, bounds.end),
            false => rng.random_range(from..=bounds.end),
        };
        let header = log.batch(offset).map(|batch| batch.header);
        let mut broker = log.leader;
        let query = match rng.random_range(0..300) {
            0 | 1 => Query::DeleteBefore(offset.min(bounds.kept_from + 100)),
            2 if at != 0 => Query::DeleteBefore(offset),
            3..40 => Query::Offset(rng.random_range(EARLIEST_PENDING_UPLOAD..=EARLIEST)),
            40..80 => {
                let time = header.map_or(now_ms, |it| it.max_timestamp);
                Query::Offset(time + rng.random_range(-1..=1))
            }
            80..100 => Query::EndOfEpoch(header.map_or(0, |it| it.leader_epoch.0)),
            kind => {
                // After an unclean election, a follower serves lost records until it truncates.
                if kind >= 260 && !log.rules.is_unclean {
                    let replicas = &self.world.known[log.name][0].replicas;
                    broker = replicas.choose(rng).copied().unwrap_or(broker);
                }
                Query::Fetch(Fetch {
                    offset,
                    max_bytes: [1, 700, 1 << 20][rng.random_range(0..3)],
                    is_read_committed: rng.random_bool(0.6),
                })
            }
        };
        self.send(at, broker, query);
    }
}
