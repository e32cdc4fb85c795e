//! The seeds that judge overreaction. The brokers have the default timeouts, and every fault is
//! shorter than those: slow and stalled disks, pauses, network gaps and narrow links. Apache Kafka
//! only waits then. So no write may fail, no leader may change, and a narrow link may shrink no
//! ISR.
//!
//! Two faults last longer than the session timeout, and give no reason for an election either: a
//! broken link between two nodes, and a pause of all nodes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use ottla_broker::cluster::controller_handle::ControllerHandle as _;
use ottla_protocol::types::LeaderEpoch;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::World;
use super::plain_producer::PlainProducer;
use crate::model::Violation;

/// The duration of a fault. An election of the quorum may follow it within the same session.
const FAULT_MS: Range<u64> = 1_500..5_000;
/// A link stays narrow for longer, but for much less than `replica.lag.time.max.ms`.
const NARROW: Duration = Duration::from_secs(10);
/// The duration of the faults that outlast a session.
const LONG: Duration = Duration::from_secs(13);
/// The time between two faults.
const CALM: Duration = Duration::from_secs(4);
/// The number of the first plain producer, which no other producer has.
const PRODUCERS_FROM: u32 = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    SlowDisks,
    StalledDisks,
    Pause,
    NetworkGap,
    NarrowLinks,
    /// The quorum leader and one other node do not hear each other.
    BrokenLink,
    PauseOfAll,
}

impl World {
    /// Runs each kind of fault once, beside the usual clients and producers without idempotence.
    pub(super) fn simulate_slowness(&mut self) -> Result<(), Violation> {
        self.begin()?;
        self.add_lone_transactor();
        self.run_for(CALM)?;
        let leader_epochs = self.leader_epochs();
        let mut producers = Vec::new();
        for topic in &self.topics {
            for acks in [-1, 1] {
                let number = PRODUCERS_FROM + producers.len() as u32;
                producers.push(PlainProducer::new(number, topic, acks));
            }
        }
        let mut faults = [
            Fault::SlowDisks,
            Fault::SlowDisks,
            Fault::StalledDisks,
            Fault::Pause,
            Fault::NetworkGap,
            Fault::NarrowLinks,
            Fault::BrokenLink,
        ];
        faults.shuffle(&mut self.rng);
        for fault in faults.into_iter().chain([Fault::PauseOfAll]) {
            if fault == Fault::PauseOfAll {
                // A broker rightly refuses writes until it has renewed its lease.
                self.finish_writes(std::mem::take(&mut producers))?;
            }
            let ends_at = self.begin_fault(fault);
            let mut in_sync = self.replicas_in_sync();
            while self.clock.elapsed() < ends_at + CALM {
                if self.clock.elapsed() >= ends_at {
                    self.network.reconnect();
                }
                self.step()?;
                for producer in &mut producers {
                    producer.step(self)?;
                }
                self.check_leaders(&leader_epochs, fault)?;
                let before = std::mem::replace(&mut in_sync, self.replicas_in_sync());
                if in_sync < before && fault == Fault::NarrowLinks {
                    let what = "a narrow link has shrunk an ISR".to_owned();
                    return Err(Violation::Answer { what });
                }
                self.summary.early_shrinks += u32::from(in_sync < before);
            }
        }
        self.verify()
    }

    /// Returns the time at which the fault ends.
    fn begin_fault(&mut self, fault: Fault) -> Duration {
        let lasts = match fault {
            Fault::NarrowLinks => NARROW,
            Fault::BrokenLink | Fault::PauseOfAll => LONG,
            _ => Duration::from_millis(self.rng.random_range(FAULT_MS)),
        };
        let ends_at = self.clock.elapsed() + lasts;
        let mut victims = Vec::from_iter(0..self.machines.len());
        victims.shuffle(&mut self.rng);
        let quorum_leader = self.controller().and_then(|it| it.quorum().leader);
        if fault == Fault::BrokenLink {
            victims.retain(|at| quorum_leader != Some(self.machines[*at].id));
        }
        victims.truncate(match fault {
            Fault::Pause | Fault::NetworkGap | Fault::BrokenLink => 1,
            Fault::PauseOfAll => self.machines.len(),
            Fault::StalledDisks => self.rng.random_range(1..=2),
            Fault::SlowDisks | Fault::NarrowLinks => self.rng.random_range(1..=3),
        });
        for at in victims {
            self.note(format!("broker {}: {fault:?} for {lasts:?}", at + 1));
            let machine = &mut self.machines[at];
            match fault {
                Fault::SlowDisks => machine.slow_until = ends_at,
                Fault::StalledDisks => machine.hung_until = ends_at,
                Fault::Pause | Fault::PauseOfAll => machine.frozen_until = ends_at,
                Fault::NarrowLinks => machine.narrow_until = ends_at,
                Fault::NetworkGap => self.isolate(at),
                Fault::BrokenLink => {
                    if let Some(leader) = quorum_leader {
                        self.network.cut(leader, machine.id);
                        self.network.cut(machine.id, leader);
                    }
                }
            }
        }
        self.summary.mild_faults += 1;
        ends_at
    }

    fn leader_epochs(&self) -> BTreeMap<String, LeaderEpoch> {
        let topics = self.known.iter();
        let epochs = topics.map(|(name, partitions)| (name.clone(), partitions[0].leader_epoch));
        epochs.collect()
    }

    fn check_leaders(
        &self,
        before: &BTreeMap<String, LeaderEpoch>,
        fault: Fault,
    ) -> Result<(), Violation> {
        let mut topics = before.iter();
        match topics.find(|(name, epoch)| self.known[*name][0].leader_epoch != **epoch) {
            Some((name, _)) => Err(Violation::Answer {
                what: format!("the leader of {name} has changed during {fault:?}"),
            }),
            None => Ok(()),
        }
    }

    fn replicas_in_sync(&self) -> usize {
        self.known.values().flatten().map(|it| it.isr.len()).sum()
    }
}
