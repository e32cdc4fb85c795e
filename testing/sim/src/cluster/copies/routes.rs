//! Connects the simulated threads to the brokers. A broker's threads are cut off with their
//! machine, and the operator reaches every broker that runs.

use bytes::Bytes;

use super::defects;
use super::host::LOOPBACK;
use super::mishaps::CLONE;
use super::site::Site;
use crate::blocking::{Endpoint, Routes};
use crate::cluster::Defect;
use crate::cluster::machine::Machine;

pub(super) struct Wires<'a> {
    pub(super) sites: &'a [Site],
    /// Whether the clusters cannot reach each other.
    pub(super) is_split: bool,
    pub(super) defect: Option<Defect>,
}

impl Wires<'_> {
    fn find(&self, host: &str) -> Option<(&Site, &Machine)> {
        self.sites.iter().find_map(|site| {
            let at = site.hosts.iter().position(|name| name == host)?;
            Some((site, &site.world.machines[at]))
        })
    }
}

fn is_isolated(site: &Site, machine: &Machine) -> bool {
    let mut peers = site.world.machines.iter().filter(|it| it.id != machine.id);
    !peers.any(|peer| site.world.is_reachable(machine, peer))
}

impl Routes for Wires<'_> {
    fn endpoint(&self, from: &str, to: &str) -> Endpoint<'_> {
        let host = match to {
            LOOPBACK => from,
            _ => to.split('.').next().unwrap_or(to),
        };
        let in_clone = from.starts_with(CLONE).then(|| host.replace("east", CLONE));
        let Some((site, machine)) = self.find(in_clone.as_deref().unwrap_or(host)) else {
            return Endpoint::Down;
        };
        let is_cut = match self.find(from) {
            None => false,
            Some((own_site, own)) if own_site.side == site.side => {
                !site.world.is_reachable(own, machine)
            }
            Some((own_site, own)) => {
                self.is_split || is_isolated(own_site, own) || is_isolated(site, machine)
            }
        };
        if is_cut || machine.is_frozen() {
            return Endpoint::Silent;
        }
        let copies = machine.up().and_then(|up| up.copies.as_ref());
        match machine.broker().zip(copies) {
            Some((broker, copies)) => Endpoint::Broker(broker, &copies.process),
            None => Endpoint::Down,
        }
    }

    fn carry_request(&self, request: Bytes) -> Bytes {
        let defect = self.defect;
        let rewritten = defect.and_then(|it| defects::rewrite_request(it, &request));
        rewritten.unwrap_or(request)
    }

    fn carry_response(&self, request: &Bytes, response: Bytes) -> Bytes {
        let defect = self.defect;
        let rewritten = defect.and_then(|it| defects::rewrite_response(it, request, &response));
        rewritten.unwrap_or(response)
    }
}
