//! The mishaps with which some runs end, and what they do to the machines. The operator's part is
//! in `operator/mishaps.rs`.
//!
//! A mishap follows the audit of a run that has one cluster and no cause for any loss. Every copy
//! is complete by then, so the oracle excuses no record that is missing afterwards.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::Config;
use ottla_storage::disk::memory::Crash;
use rand::RngExt as _;

use super::host::CopyHost;
use super::operator::Operator;
use super::oracle::{Side, Topic};
use super::scenario::Scenario;
use super::shared::STORE_TIMEOUT_MS;
use super::site::Site;
use super::{Run, defects};
use crate::cluster::operator::copy;

/// The beginning of the names of the clone's hosts. For them, the east's addresses lead to the
/// clone, so it runs with exactly the east's configuration.
pub(super) const CLONE: &str = "clone";
/// A topic without a tier whose log keeps all records, so the brokers can copy any of them again.
pub(super) const LETTERS: &str = "letters";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mishap {
    /// The cluster restarts empty with its id, takes the archive over, and is restored.
    LostDisks { attaches: bool },
    /// A clone of the disks runs against the same stores.
    ClonedDisks,
    /// The archive loses objects, a tier's index and its marker.
    LostObjects,
    /// A topic must be restored that has only a tier.
    NoBackups,
}

/// What the operator asks the simulator's thread to do with the machines.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    LoseDisks,
    /// Also starts an operator of the clone.
    StartClone,
    StopClone,
}

impl Mishap {
    pub(super) fn of(seed: u64) -> Option<Mishap> {
        match seed % 32 {
            8 => Some(Mishap::LostDisks { attaches: false }),
            12 => Some(Mishap::LostDisks { attaches: true }),
            20 => Some(Mishap::ClonedDisks),
            24 => Some(Mishap::LostObjects),
            28 => Some(Mishap::NoBackups),
            _ => None,
        }
    }
}

/// Gives a mishap to five of every eight exact seeds.
pub(super) fn add(seed: u64, scenario: &mut Scenario) {
    let Some(mishap) = Mishap::of(seed) else {
        return;
    };
    scenario.mishap = Some(mishap);
    for topic in &mut scenario.topics {
        topic.is_linked = false;
        topic.copy_keeps_all = false;
        if topic.is_tiered {
            topic.retention_ms = None;
        }
    }
    scenario.pauses_link = false;
    scenario.long_outage = scenario.long_outage.and(Some(Side::East));
    if let Some((side, _)) = &mut scenario.odd_broker {
        *side = Side::East;
    }
    scenario.is_archived = mishap != Mishap::NoBackups;
    scenario.has_backup_commands &= scenario.is_archived;
    scenario.has_prunes &= scenario.is_archived;
    if mishap == Mishap::LostObjects {
        scenario.topics.push(Topic {
            name: LETTERS,
            partitions: 1,
            ..Topic::default()
        });
    }
}

impl Run {
    pub(super) fn carry_out_order(&mut self) {
        let Some(order) = self.shared.control.lock().order.take() else {
            return;
        };
        self.shared.note(format!("the order {order:?} is given"));
        match order {
            Order::LoseDisks => self.lose_disks(),
            Order::StartClone => self.start_clone(),
            Order::StopClone => {
                for mut clone in self.sites.drain(1..) {
                    for at in 0..clone.world.machines.len() {
                        clone.world.crash(at, Crash::Process);
                    }
                }
            }
        }
    }

    /// The machines stay off until the last requests of their processes have taken effect.
    fn lose_disks(&mut self) {
        let off_until = self.now() + Duration::from_millis(2 * STORE_TIMEOUT_MS);
        let east = &mut self.sites[0];
        let image = east.image.take().expect("the cluster has metadata");
        for at in 0..east.world.machines.len() {
            east.world.wipe(at);
            let machine = &mut east.world.machines[at];
            let mut config = Config::clone(&machine.config);
            config.cluster_id = Some(image.cluster_id.to_string());
            machine.config = Arc::new(config);
            machine.off_until = off_until;
        }
        let mut archive = self.shared.stores(Side::East).archive.lock();
        defects::forget_owner(self.shared.defect, &mut archive.objects);
    }

    /// Copies all disks at one moment, while the east runs. The clone takes the place of the west.
    fn start_clone(&mut self) {
        let mut clone = Site::new(Side::West, &self.shared, &self.scheduler, self.rng.random());
        let stores = self.shared.stores(Side::East);
        clone.hosts.clear();
        let originals = &self.sites[0].world.machines;
        for (machine, original) in clone.world.machines.iter_mut().zip(originals) {
            let name = format!("{CLONE}{}", machine.id.0);
            machine.disk = copy(&original.disk, self.rng.random());
            machine.config = Arc::clone(&original.config);
            // The next process must not get the incarnation of an earlier one.
            machine.number = original.number;
            machine.copy_host = Some(CopyHost {
                name: name.clone(),
                stores: vec![stores.archive.clone(), stores.tables.clone()],
                scheduler: Rc::clone(&self.scheduler),
            });
            clone.hosts.push(name);
        }
        clone.start_machines();
        self.sites.push(clone);
        let host = format!("{CLONE}-operator");
        let clock = &self.shared.clock;
        let process = self.scheduler.process(&host, clock, self.rng.random());
        let _entered = self.clone_operator.insert(process).enter();
        Operator::new(&self.shared, self.rng.random()).start(Operator::use_clone);
    }
}
