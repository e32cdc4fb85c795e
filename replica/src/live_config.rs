//! The configuration in force: the static configuration with the dynamic overrides of the metadata.

use std::sync::Arc;

use arc_swap::ArcSwap;
use ottla_config::Config;
use ottla_controller::MetadataImage;
use ottla_controller::record::ConfigResource;
use ottla_protocol::types::BrokerId;

/// The current configuration of this broker. Reading it takes no lock.
pub struct LiveConfig(ArcSwap<Config>);

impl LiveConfig {
    pub(crate) fn new(config: Arc<Config>) -> LiveConfig {
        LiveConfig(ArcSwap::new(config))
    }

    pub fn get(&self) -> Arc<Config> {
        self.0.load_full()
    }

    pub(crate) fn set(&self, config: Arc<Config>) {
        self.0.store(config);
    }
}

/// Returns `config` with the dynamic overrides that `image` has for this broker and for all
/// brokers.
pub(crate) fn with_overrides(config: &Arc<Config>, image: &MetadataImage) -> Arc<Config> {
    let node_id = BrokerId(config.node_id);
    let broker = image.configs.of(&ConfigResource::Broker(node_id));
    let all_brokers = image.configs.of(&ConfigResource::BrokerDefault);
    if broker.is_empty() && all_brokers.is_empty() {
        return Arc::clone(config);
    }
    Arc::new(config.with_dynamic(broker, all_brokers))
}
