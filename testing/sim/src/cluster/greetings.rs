//! Peer heartbeats and the leases that they renew. Heartbeats travel on connections: a network cut
//! in either direction blocks them, network delays apply, and a frozen process reads them when it
//! resumes.

use std::time::Duration;

use ottla_broker::cluster::controller_driver::ControllerEvent;
use ottla_broker::cluster::controller_handle::ControllerHandle as _;
use ottla_broker::cluster::peers::{Greeting, SessionTimeout};
use ottla_replica::clock::Clock as _;

use super::{Defect, World, machine_of};
use crate::model::Violation;

/// A heartbeat in flight between two processes, each identified by machine index and process
/// number.
pub(super) struct InFlightHeartbeat {
    from: (usize, u64),
    to: (usize, u64),
    due: Duration,
    greeting: Greeting,
}

impl World {
    pub(super) fn greet(&mut self) {
        let now = self.clock.elapsed();
        let is_round = now >= self.next_greeting;
        if is_round {
            self.next_greeting = now + SessionTimeout::default().heartbeat_interval();
        }
        let expedited = self.network.take_expedited();
        for (at, from) in self.machines.iter().enumerate() {
            if from.is_paused() || !(is_round || expedited.contains(&from.id)) {
                continue;
            }
            for (other, to) in self.machines.iter().enumerate() {
                if other != at
                    && self.are_connected(from, to)
                    && let Some(mut greeting) = from.greeting(to.id)
                {
                    super::upgrades::downgrade_greeting(&mut greeting, from, to);
                    if self.defect == Some(Defect::SickDisksKeepLeading) {
                        greeting
                            .heartbeat
                            .iter_mut()
                            .for_each(|one| one.disk_problem = None);
                    }
                    if self.defect == Some(Defect::SecondClustersKeepRunning) {
                        greeting.quorum = None;
                        greeting.voter_addresses.clear();
                    }
                    // Hide the log end offset, which would also reveal an empty disk.
                    if let Some(Defect::RestoredVotersElect | Defect::EmptyDisksVote) = self.defect
                    {
                        greeting.log_end = None;
                    }
                    self.greetings.push(InFlightHeartbeat {
                        from: (at, from.number),
                        to: (other, to.number),
                        due: now + self.network.delay(),
                        greeting,
                    });
                }
            }
        }
    }

    pub(super) fn deliver_greetings(&mut self) {
        let machines = &self.machines;
        let now = self.clock.elapsed();
        let runs =
            |(at, number): (usize, u64)| machines[at].number == number && !machines[at].is_down();
        self.greetings.retain(|one| runs(one.from) && runs(one.to));
        let is_read =
            |one: &mut InFlightHeartbeat| one.due <= now && !machines[one.to.0].is_paused();
        for one in self.greetings.extract_if(.., is_read) {
            let to = &machines[one.to.0];
            let Some(event_queue) = to.event_queue() else {
                continue;
            };
            if to.rejects(&one.greeting) {
                event_queue.notify(ControllerEvent::Rejected(Box::new(one.greeting)));
                continue;
            }
            if event_queue.greeted(one.greeting, to.clock.now()) {
                self.network.expedite(to.id);
            }
            if self.defect == Some(Defect::LeasesCountFromHearing) {
                let end = to.clock.now() + SessionTimeout::of(&to.config).lease();
                event_queue.lease().lasts_until(Some(end));
            }
        }
    }

    /// Checks that a fenced broker that does not yet know that it is fenced holds no lease. If
    /// leases are disabled, gives every broker an unlimited lease instead.
    pub(super) fn check_leases(&self) -> Result<(), Violation> {
        if !self.has_leases {
            let mailboxes = self
                .machines
                .iter()
                .filter_map(|machine| machine.event_queue());
            mailboxes.for_each(|event_queue| event_queue.lease().lasts_until(None));
            return Ok(());
        }
        let Some(image) = self.newest_image().filter(|one| one.applied >= self.noted) else {
            return Ok(());
        };
        for fenced in image.brokers.iter().filter(|broker| broker.fenced) {
            let machine = machine_of(&self.machines, fenced.id);
            // A broker that is shutting down has asked to be fenced.
            let Some(up) = machine
                .and_then(|machine| machine.up())
                .filter(|up| !up.is_leaving())
            else {
                continue;
            };
            let broker = &up.node.broker;
            let known = broker.metadata.image();
            let known = known.brokers.get(fenced.id);
            if known.is_some_and(|known| known.epoch == fenced.epoch && !known.fenced)
                && broker.controller.lease().holds(broker.clock.now())
            {
                let what = format!("broker {} is fenced, and still has its lease", fenced.id);
                return Err(Violation::Answer { what });
            }
        }
        Ok(())
    }
}
