//! Stores what the cluster remembers about its ownership of stores; see [`ottla_protocol::owner`].
//!
//! Like a link, it is stored as the config of a group with a reserved name. No request lists these
//! groups, so backups and links do not copy them.

use ottla_controller::record::ConfigResource;

const STORED_PREFIX: &str = "\0owner/";

pub fn resource(store: &str) -> ConfigResource {
    ConfigResource::Group(format!("{STORED_PREFIX}{store}").into())
}

/// Returns the name by which requests know `resource`, if it has the ownership of a store.
pub(crate) fn store_name(resource: &ConfigResource) -> Option<&str> {
    match resource {
        ConfigResource::Group(name) => name.strip_prefix(STORED_PREFIX),
        _ => None,
    }
}
