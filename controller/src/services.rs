//! The services that a broker runs only if its own configuration file names a store.
//!
//! Each broker reports them, so that all brokers agree on which of them can do the work, and on
//! which topics must be kept for it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Service {
    Archive,
    Tables,
    Tier,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ServiceState {
    /// The broker's file does not configure the service.
    #[default]
    Off,
    On,
    /// The service is configured, but the broker cannot use its store.
    Failing,
}

/// What a broker has reported. The default is the report of a broker without any service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BrokerServices {
    pub archive: ServiceState,
    pub tables: ServiceState,
    pub tier: ServiceState,
    /// The value of `ottla.archive.topics` in the broker's file. A dynamic value overrides it.
    pub archive_topics: Option<Arc<str>>,
    /// The value of `ottla.archive.topics.exclude`, likewise.
    pub archive_excluded: Option<Arc<str>>,
}

impl BrokerServices {
    pub fn state(&self, service: Service) -> ServiceState {
        match service {
            Service::Archive => self.archive,
            Service::Tables => self.tables,
            Service::Tier => self.tier,
        }
    }
}
