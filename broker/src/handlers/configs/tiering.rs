//! Checks changes of configuration against the rules of tiered storage. They depend on the brokers'
//! defaults, on the feature level and on the tiers in the metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_config::alter::Changes;
use ottla_config::tier::rules::{self, Circumstances, TierRuleError};
use ottla_config::{Config, TopicConfig};
use ottla_controller::image::{MetadataImage, TopicImage};
use ottla_controller::record::ConfigResource;
use ottla_controller::version::Level;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::BrokerId;

use crate::errors::Failure;
use crate::handlers::wire::owned;

const ARCHIVE_ID: &str = "ottla.archive.id";

type Entries = BTreeMap<Arc<str>, Arc<str>>;

pub(in crate::handlers) fn check_new_topic(
    config: &Config,
    image: &MetadataImage,
    overrides: &Entries,
) -> Result<(), Failure> {
    let topic = effective(config, image, overrides);
    rules::check(None, &topic, circumstances(config, image, None)).map_err(refusal)
}

pub(super) fn check_change(
    config: &Config,
    image: &MetadataImage,
    resource: &ConfigResource,
    changes: &Changes,
) -> Result<(), Failure> {
    let before = image.configs.of(resource);
    let mut after = before.clone();
    for (key, value) in changes {
        match value {
            Some(value) => after.insert(owned(key), owned(value)),
            None => after.remove(key.as_str()),
        };
    }
    match resource {
        ConfigResource::Topic(name) => {
            // The controller reports an unknown topic.
            let Some(topic) = image.topics.by_name(name) else {
                return Ok(());
            };
            let [before, after] = [before, &after].map(|it| effective(config, image, it));
            let circumstances = circumstances(config, image, Some(topic));
            rules::check(Some(&before), &after, circumstances).map_err(refusal)
        }
        ConfigResource::Broker(_) | ConfigResource::BrokerDefault => {
            check_archive_id(image, resource, &after)?;
            check_default_policy(config, image, resource, &after)
        }
        ConfigResource::Group(_) => Ok(()),
    }
}

/// AlterConfigs removes every key that the request omits. The brokers set the archive's id
/// themselves, so it is kept while a tier depends on it.
pub(super) fn keep_archive_id(image: &MetadataImage, current: &Entries, changes: &mut Changes) {
    if let Some(id @ None) = changes.get_mut(ARCHIVE_ID)
        && topic_with_tier(image).is_some()
    {
        *id = current.get(ARCHIVE_ID).map(ToString::to_string);
    }
}

fn check_archive_id(
    image: &MetadataImage,
    resource: &ConfigResource,
    after: &Entries,
) -> Result<(), Failure> {
    let defaults = image.configs.of(&ConfigResource::BrokerDefault);
    let Some(id) = defaults.get(ARCHIVE_ID) else {
        return Ok(());
    };
    let wanted = after.get(ARCHIVE_ID);
    let is_kept = wanted == image.configs.of(resource).get(ARCHIVE_ID)
        || wanted.map_or(*resource != ConfigResource::BrokerDefault, |it| it == id);
    match topic_with_tier(image) {
        Some(topic) if !is_kept => Err(refusal(format!(
            "{ARCHIVE_ID} cannot change, because the archive has the remote tier of topic \
             '{topic}': copy the whole archive to its new location instead, or first turn tiering \
             off for every topic and purge the deleted ones"
        ))),
        _ => Ok(()),
    }
}

/// Refuses a default cleanup policy that would compact a tiered topic.
fn check_default_policy(
    config: &Config,
    image: &MetadataImage,
    resource: &ConfigResource,
    after: &Entries,
) -> Result<(), Failure> {
    let of = |resource: &ConfigResource| image.configs.of(resource);
    let (own, defaults) = match resource {
        ConfigResource::BrokerDefault => (&Entries::new(), after),
        _ => (after, of(&ConfigResource::BrokerDefault)),
    };
    let inherited = TopicConfig::effective(&Entries::new(), own, defaults, config);
    if !inherited.cleanup_policy.compact {
        return Ok(());
    }
    for topic in image.topics.iter() {
        let overrides = of(&ConfigResource::Topic(Arc::clone(&topic.name)));
        if overrides.contains_key("cleanup.policy") {
            continue;
        }
        let before = effective(config, image, overrides);
        let mut after = before.clone();
        after.cleanup_policy = inherited.cleanup_policy;
        if rules::check(
            Some(&before),
            &after,
            circumstances(config, image, Some(topic)),
        )
        .is_err()
        {
            return Err(refusal(format!(
                "the tiered topic '{}' would inherit compaction from log.cleanup.policy: first \
                 set cleanup.policy=delete on that topic",
                topic.name
            )));
        }
    }
    Ok(())
}

fn effective(config: &Config, image: &MetadataImage, overrides: &Entries) -> TopicConfig {
    let own = ConfigResource::Broker(BrokerId(config.node_id));
    let defaults = image.configs.of(&ConfigResource::BrokerDefault);
    TopicConfig::effective(overrides, image.configs.of(&own), defaults, config)
}

fn circumstances(
    config: &Config,
    image: &MetadataImage,
    topic: Option<&Arc<TopicImage>>,
) -> Circumstances {
    let obstacle = if !config.tier.is_requested {
        Some(TierRuleError::SystemOff)
    } else if !config.has_tier() {
        Some(TierRuleError::NoArchive)
    } else {
        (Level::of(image) < Level::TIERS).then_some(TierRuleError::LevelTooLow)
    };
    let has_tier = topic.is_some_and(|topic| has_tier(topic));
    Circumstances { obstacle, has_tier }
}

fn has_tier(topic: &TopicImage) -> bool {
    let mut tiers = topic.partitions.iter().filter_map(|it| it.tier.as_ref());
    tiers.any(|tier| tier.index.root.is_some())
}

/// Returns the name of a topic that has a tier. A deleted topic counts until it is purged.
fn topic_with_tier(image: &MetadataImage) -> Option<&str> {
    let topic = image.topics.all().find(|topic| has_tier(topic))?;
    let deletion = image.topics.deletion(topic.id);
    Some(deletion.map_or(&topic.name, |deletion| &deletion.name))
}

fn refusal(why: impl ToString) -> Failure {
    Failure::new(ErrorCode::INVALID_CONFIG, why.to_string())
}
