//! The services that the registered brokers have reported. A report outlives the broker's process,
//! and ends when the broker is unregistered.

use std::collections::BTreeMap;

use ottla_protocol::types::BrokerId;

use super::MetadataImage;
use crate::record::MetadataRecord;
use crate::services::{BrokerServices, Service, ServiceState};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServicesImage {
    by_id: BTreeMap<BrokerId, BrokerServices>,
}

impl ServicesImage {
    /// Returns the broker's last report, or `None` if it has made none.
    pub fn of(&self, id: BrokerId) -> Option<&BrokerServices> {
        self.by_id.get(&id)
    }

    /// Whether no broker has reported, as in a cluster that has never had a service.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the brokers that have reported the service, whether or not they are fenced or
    /// failing.
    ///
    /// A broker reports nothing below level 2, and reports its current file only once its logs are
    /// open. A broker that decides what to keep must therefore also consult its own file.
    pub fn configured(
        &self,
        service: Service,
    ) -> impl Iterator<Item = (BrokerId, &BrokerServices)> {
        let reports = self.by_id.iter().map(|(id, report)| (*id, report));
        reports.filter(move |(_, report)| report.state(service) != ServiceState::Off)
    }

    /// Whether [`ServicesImage::configured`] has any broker.
    pub fn is_configured(&self, service: Service) -> bool {
        self.configured(service).next().is_some()
    }

    pub(super) fn set(&mut self, id: BrokerId, services: &BrokerServices) {
        self.by_id.insert(id, services.clone());
    }

    pub(super) fn remove(&mut self, id: BrokerId) {
        self.by_id.remove(&id);
    }

    pub(super) fn snapshot(&self, records: &mut Vec<MetadataRecord>) {
        for (id, services) in &self.by_id {
            records.push(MetadataRecord::Services {
                broker_id: *id,
                services: services.clone(),
            });
        }
    }
}

impl MetadataImage {
    /// Returns the live brokers that can do the work of a service, ordered by id. A broker that has
    /// not reported counts as able.
    ///
    /// If the store fails for all of them, the result has those for which it fails, so that one of
    /// them keeps trying and reports the failure.
    pub fn able_brokers(&self, service: Service) -> Vec<BrokerId> {
        let state_of = |id: BrokerId| match self.services.of(id) {
            Some(report) => report.state(service),
            None => ServiceState::On,
        };
        let alive_in = |state: ServiceState| {
            let alive = self.brokers.alive().map(|broker| broker.id);
            Vec::from_iter(alive.filter(|id| state_of(*id) == state))
        };
        let working = alive_in(ServiceState::On);
        if working.is_empty() {
            alive_in(ServiceState::Failing)
        } else {
            working
        }
    }
}
