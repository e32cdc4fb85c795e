//! Stores the operator's acknowledgements of losses; see [`ottla_protocol::health::losses`].
//!
//! Like a link, an acknowledgement is stored as the config of a group with a reserved name. No
//! request lists these groups, so backups and links do not copy them.

use ottla_controller::MetadataImage;
use ottla_controller::record::ConfigResource;
use ottla_protocol::health::losses::MissedRecords;

const STORED_PREFIX: &str = "\0losses/";

pub(crate) fn resource(name: &str) -> ConfigResource {
    ConfigResource::Group(format!("{STORED_PREFIX}{name}").into())
}

/// Returns the name by which requests know `resource`, if it stores an acknowledgement.
pub(crate) fn acknowledgement_name(resource: &ConfigResource) -> Option<&str> {
    match resource {
        ConfigResource::Group(name) => name.strip_prefix(STORED_PREFIX),
        _ => None,
    }
}

pub(super) fn covers(image: &MetadataImage, missed: &MissedRecords) -> bool {
    let stored = image.configs.of(&resource(&missed.resource_name()));
    stored.keys().any(|key| missed.is_within(key))
}
