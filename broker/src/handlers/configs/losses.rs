//! Acknowledged losses as a resource type of the config APIs; see
//! [`ottla_protocol::health::losses`].

use ottla_controller::MetadataImage;
use ottla_controller::command::{ConfigAlteration, ConfigChange};
use ottla_controller::version::Level;
use ottla_protocol::health::losses::{offsets_of, topic_of};
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResourceResult as Row;

use crate::errors::Failure;
use crate::handlers::wire::{owned, text};
use crate::observe::copies::acknowledgements::resource;

/// Returns the acknowledged ranges of a resource.
pub(super) fn rows(image: &MetadataImage, name: &str) -> Vec<Row> {
    let keys = image.configs.of(&resource(name)).keys();
    keys.map(|key| Row::default().with_name(text(key)))
        .collect()
}

pub(super) fn replace(
    image: &MetadataImage,
    name: &str,
    wanted: &[(&str, Option<&str>)],
) -> Result<ConfigAlteration, Failure> {
    if Level::of(image) < Level::ACKNOWLEDGED_LOSSES {
        return Err(Failure::invalid_request(
            "losses can be acknowledged only after `ottla cluster upgrade --finalize`; until then, \
             use `ottla cluster health --ignore-copies`",
        ));
    }
    if topic_of(name).is_none() || wanted.iter().any(|(key, _)| offsets_of(key).is_none()) {
        return Err(Failure::invalid_request(
            "an acknowledgement is named PROBLEM/TOPIC_ID/PARTITION, and its keys are FIRST-LAST",
        ));
    }
    let pairs = wanted.iter().map(|(key, _)| (owned(key), owned("true")));
    Ok(ConfigAlteration {
        resource: resource(name),
        change: ConfigChange::Replace(pairs.collect()),
    })
}
