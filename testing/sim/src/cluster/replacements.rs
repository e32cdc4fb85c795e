//! Two scenarios in which an address leads somewhere else while the clients keep running: a broker
//! restarts before its name follows it, and a new cluster takes the place of a lost one.

use std::time::Duration;

use ottla_protocol::types::Offset;

use super::clients::Role;
use super::{Defect, World};
use crate::group_model::GroupModel;
use crate::model::Violation;
use crate::producer::Producer;
use crate::transactor::Ledger;

/// How long the other brokers resolve a restarted broker's name to its old address.
const STALE: Duration = Duration::from_secs(8);
/// The number of the producer that outlives its cluster.
const SURVIVOR: u32 = 100;
/// No message of a lost cluster is under way for longer than this.
const DELAY_MAX: Duration = Duration::from_secs(6);

impl World {
    /// Restarts a preferred leader on a new address. It catches up, because its own connections
    /// work, but it must not lead until the others can reach it. Then it must lead again.
    pub(super) fn restart_with_stale_name(&mut self) -> Result<(), Violation> {
        let topic = self.topics[0].clone();
        let preferred = self.known[&topic][0].replicas[0];
        let at = preferred.0 as usize - 1;
        if let Some(up) = self.machines[at].up_mut() {
            up.leave();
        }
        self.run_until("stop", |world| world.machines[at].is_down())?;
        self.start(at);
        self.make_name_stale(at, STALE);
        while self.machines[at].has_stale_name() {
            if self.known[&topic][0].leader == preferred {
                let what = format!("broker {preferred} leads, although nobody can reach it");
                return Err(Violation::Answer { what });
            }
            self.elect_preferred();
            self.run_for(Duration::from_millis(250))?;
        }
        let give_up_at = self.clock.elapsed() + STALE;
        while self.known[&topic][0].leader != preferred {
            if self.clock.elapsed() > give_up_at {
                let what = format!("broker {preferred} does not lead again: {}", self.state());
                return Err(Violation::Stuck { what });
            }
            self.elect_preferred();
            self.run_for(Duration::from_millis(250))?;
        }
        self.verify()
    }

    /// Loses all disks and founds a new cluster, which a running producer and a new one both use.
    /// Each record that either gets acknowledged must be stored.
    pub(super) fn replace_cluster(&mut self) -> Result<(), Violation> {
        let topic = self.topics[0].clone();
        let mut running = Producer::new(SURVIVOR, -1);
        running.topic_created(&topic, 1);
        self.clients.clear();
        self.add_client(Role::Producer(Box::new(running)));
        self.run_until("acknowledgement", |world| world.survivor_batches() > 0)?;
        for at in 0..self.machines.len() {
            self.wipe(at);
            self.machines[at].off_until = self.clock.elapsed() + DELAY_MAX;
        }
        self.run_for(DELAY_MAX)?;
        self.forget_cluster();
        self.begin()?;
        if self.defect == Some(Defect::ProducerIdsAreIssuedAgain)
            && let [running, new, ..] = &mut self.clients[..]
            && let (Role::Producer(running), Role::Producer(new)) = (&running.role, &mut new.role)
        {
            new.id = running.id;
        }
        let before = self.survivor_batches();
        self.run_until("acknowledgement by the new cluster", |world| {
            world.survivor_batches() > before + 20
        })?;
        self.summary.clusters_replaced += 1;
        self.verify()
    }

    fn survivor_batches(&self) -> u64 {
        match &self.clients[0].role {
            Role::Producer(producer) => producer.confirmed,
            _ => 0,
        }
    }

    /// Forgets what the checks know of the lost cluster.
    fn forget_cluster(&mut self) {
        for topic in &self.topics {
            self.model.topic_deleted(topic);
        }
        self.summary.commits += std::mem::take::<GroupModel>(&mut self.groups).commits();
        self.summary.transactions += std::mem::take::<Ledger>(&mut self.ledger).committed();
        self.abandoned.clear();
        self.noted = Offset(0);
        self.known.clear();
    }
}
