//! The parts of the broker that every share partition uses.

use std::sync::{Arc, Weak};

use ottla_config::share::ShareGroupConfig;
use ottla_controller::MetadataImage;
use ottla_controller::record::ConfigResource;
use ottla_replica::cold_reads::ColdReads;
use ottla_replica::partition::Partition;
use ottla_replica::purgatory::Waiter;
use ottla_tier::Tier;

use super::persister::Persister;
use crate::cluster::controller_handle::ControllerHandle;
use crate::cluster::inter_broker::InterBroker;
use crate::coordinators::runtime::Resources;
use crate::coordinators::share_state::{KeyQueue, ShareStateRuntime};
use crate::coordinators::steady_clock::SteadyClock;
use crate::request::result_slot::ResultSlot;

pub(super) const SHARE_VERSION: &str = "share.version";
/// The level of `share.version` from which groups have dead letters.
const DEAD_LETTERS_FROM: i16 = 2;

pub(crate) struct ShareContext {
    pub(super) resources: Resources,
    pub(super) time: SteadyClock,
    pub(super) persister: Arc<Persister>,
    pub(super) inter_broker: Arc<InterBroker>,
    pub(super) controller: Arc<dyn ControllerHandle>,
    pub(super) cold_reads: Arc<ColdReads>,
    pub(super) tier: Arc<Tier>,
    /// The share partitions whose background work can continue.
    pub(super) woken: Arc<KeyQueue>,
}

/// The result of work on a thread that may block on the disk. It is `None` if the work panicked.
pub(super) type Background<T> = Arc<ResultSlot<Option<T>>>;

impl ShareContext {
    pub(crate) fn new(
        resources: Resources,
        coordinator: Arc<ShareStateRuntime>,
        inter_broker: Arc<InterBroker>,
        controller: Arc<dyn ControllerHandle>,
        cold_reads: Arc<ColdReads>,
        tier: Arc<Tier>,
    ) -> ShareContext {
        let persister = Persister::new(coordinator, &inter_broker, &controller);
        ShareContext {
            time: SteadyClock::new(&*resources.clock),
            resources,
            persister: Arc::new(persister),
            inter_broker,
            controller,
            cold_reads,
            tier,
            woken: Arc::default(),
        }
    }

    pub(crate) fn group_config(&self, image: &MetadataImage, group: &Arc<str>) -> ShareGroupConfig {
        let set = image.configs.of(&ConfigResource::Group(Arc::clone(group)));
        let has_dead_letters = image.features.level(SHARE_VERSION) >= DEAD_LETTERS_FROM;
        ShareGroupConfig::effective(set, &self.resources.config.get(), has_dead_letters)
    }

    /// Runs `work`, which reads `log`, on a cold-read thread, and then fires `waiter` and
    /// `request`.
    pub(super) fn in_background<T: Send + 'static>(
        &self,
        log: &Arc<Partition>,
        waiter: &Arc<Waiter>,
        request: Option<&Arc<Waiter>>,
        work: impl FnOnce(&Partition) -> T + Send + 'static,
    ) -> Background<T> {
        let slot = ResultSlot::new(Arc::clone(waiter));
        let wanted = Arc::downgrade(&slot);
        let request = request.map_or_else(Weak::new, Arc::downgrade);
        let partition = Arc::clone(log);
        let job = move || {
            if let Some(slot) = wanted.upgrade() {
                slot.fill(None, || Some(work(&partition)));
            }
            if let Some(request) = request.upgrade() {
                request.fire();
            }
        };
        if self.cold_reads.is_served() {
            let line = self.resources.flush.line_of(&log.log_dir());
            self.cold_reads.push(line, job);
        } else {
            job();
        }
        slot
    }
}
