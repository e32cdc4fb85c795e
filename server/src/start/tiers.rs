//! A broker does not start with a configuration under which it could not serve its tiered replicas.

use std::sync::Arc;

use ottla_config::Config;
use ottla_controller::image::{MetadataImage, PartitionImage};
use ottla_controller::record::ConfigResource;
use ottla_protocol::types::BrokerId;
use ottla_replica::assignments::topic_config;

use super::StartError;

pub(super) fn check(config: &Config, image: &MetadataImage) -> Result<(), StartError> {
    let needs_tier = |partition: &PartitionImage| {
        partition.replicas.contains(&BrokerId(config.node_id))
            && partition.tier.as_ref().is_some_and(|it| it.has_records())
    };
    for topic in image.topics.iter() {
        if !topic.partitions.iter().any(needs_tier) {
            continue;
        }
        if !config.has_tier() {
            return Err(StartError::TierTurnedOff(Arc::clone(&topic.name)));
        }
        let overrides = ConfigResource::Topic(Arc::clone(&topic.name));
        let inherits_policy = !image.configs.of(&overrides).contains_key("cleanup.policy");
        let effective = topic_config(config, image, &topic.name);
        if inherits_policy && effective.cleanup_policy.compact && effective.tiering.is_requested {
            return Err(StartError::TierCompacted(Arc::clone(&topic.name)));
        }
    }
    Ok(())
}
