//! Tells the controller which services this broker's file configures, and which of their stores the
//! broker cannot use. The owners of the services' work and the holds follow from these reports.
//!
//! A report is repeated until the metadata shows it. A cluster without any service has no reports.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_config::Config;
use ottla_config::archive::{EXCLUDE_KEY, TOPICS_KEY};
use ottla_controller::services::{BrokerServices, ServiceState};
use ottla_controller::version::Level;
use ottla_controller::{Command, MetadataImage};
use ottla_protocol::types::BrokerId;
use ottla_replica::metadata::MetadataCache;
use ottla_replica::task::{Executor, Notifier, Task};
use ottla_service::{Board, CopyKind};

use crate::broker::Broker;
use crate::cluster::controller_handle::ControllerHandle;

/// How often the stores' status is read, and the shortest time between two reports.
const INTERVAL: Duration = Duration::from_secs(1);
/// The shortest and the longest time for which a store counts as failing after its last failure.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Whether a store counts as failing.
///
/// A broker that reports a failure loses its work, and so stops failing although its store is no
/// better. The failure therefore lasts for a pause, which doubles each time that it soon returns.
struct StoreWatch {
    kind: CopyKind,
    is_configured: bool,
    failing_until: Option<Instant>,
    pause: Duration,
}

impl StoreWatch {
    fn new(kind: CopyKind, is_configured: bool) -> StoreWatch {
        StoreWatch {
            kind,
            is_configured,
            failing_until: None,
            pause: PAUSE_MIN,
        }
    }

    fn state(&mut self, board: &Board, now: Instant) -> ServiceState {
        if !self.is_configured {
            return ServiceState::Off;
        }
        if board.is_store_failing(self.kind) {
            self.pause = match self.failing_until {
                Some(until) if now < until => self.pause,
                Some(until) if now < until + PAUSE_MAX => PAUSE_MAX.min(self.pause * 2),
                _ => PAUSE_MIN,
            };
            self.failing_until = Some(now + self.pause);
        }
        if self.failing_until.is_some_and(|until| now < until) {
            ServiceState::Failing
        } else {
            ServiceState::On
        }
    }
}

pub(crate) struct ServiceReporter {
    node_id: BrokerId,
    metadata: Arc<MetadataCache>,
    controller: Arc<dyn ControllerHandle>,
    board: Board,
    notifier: Arc<Notifier>,
    archive: StoreWatch,
    tables: StoreWatch,
    tier: StoreWatch,
    archive_topics: Option<Arc<str>>,
    archive_excluded: Option<Arc<str>>,
    next_report: Option<Instant>,
}

impl ServiceReporter {
    pub(crate) fn new(broker: &Broker) -> ServiceReporter {
        let notifier = Arc::<Notifier>::default();
        broker.metadata.subscribe(Arc::clone(&notifier));
        let config: &Config = &broker.config;
        let has_archive = config.archive.url.is_some();
        let in_file = |key: &str| {
            let text = config.static_values.text(key);
            text.filter(|_| has_archive).map(Arc::<str>::from)
        };
        ServiceReporter {
            node_id: broker.node_id,
            metadata: Arc::clone(&broker.metadata),
            controller: Arc::clone(&broker.controller),
            board: broker.copies.clone(),
            notifier,
            archive: StoreWatch::new(CopyKind::Backup, has_archive),
            tables: StoreWatch::new(CopyKind::Table, config.table.url.is_some()),
            tier: StoreWatch::new(CopyKind::Tier, config.has_tier()),
            archive_topics: in_file(TOPICS_KEY),
            archive_excluded: in_file(EXCLUDE_KEY),
            next_report: None,
        }
    }

    /// Returns the command that reports `services`, if the metadata needs it.
    fn report(&self, image: &MetadataImage, services: BrokerServices) -> Option<Command> {
        let broker_epoch = image.brokers.get(self.node_id)?.epoch;
        let is_needed = match image.services.of(self.node_id) {
            Some(reported) => *reported != services,
            // A broker without a report counts as able, which matters once any broker has work.
            None => services != BrokerServices::default() || !image.services.is_empty(),
        };
        (is_needed && Level::of(image) >= Level::SERVICES).then_some(Command::ReportServices {
            broker_id: self.node_id,
            broker_epoch,
            services,
        })
    }
}

impl Task for ServiceReporter {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let now = executor.now();
        let services = BrokerServices {
            archive: self.archive.state(&self.board, now),
            tables: self.tables.state(&self.board, now),
            tier: self.tier.state(&self.board, now),
            archive_topics: self.archive_topics.clone(),
            archive_excluded: self.archive_excluded.clone(),
        };
        let has_service = services != BrokerServices::default();
        let Some(command) = self.report(&self.metadata.image(), services) else {
            return has_service.then(|| now + INTERVAL);
        };
        if self.next_report.is_none_or(|due| now >= due) {
            self.next_report = Some(now + INTERVAL);
            self.controller.submit(command, Box::new(drop));
        }
        self.next_report
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.notifier))
    }
}

#[cfg(test)]
mod tests;
