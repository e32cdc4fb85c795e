//! Storage of links to other clusters, and the interface to the link runner on this node.
//!
//! The broker does not implement links. It only stores their configuration and protects the secret
//! keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_controller::MetadataImage;
use ottla_controller::record::ConfigResource;
pub use ottla_metrics::LinkSample;
use ottla_protocol::link::{
    FOLLOWED_PREFIX, FROM, KEPT_PREFIX, LOSSES, PROMOTED, STATE, STORED_PREFIX,
};
use ottla_protocol::loss::Loss;
use ottla_protocol::types::TopicId;

pub trait Runner: Send + Sync {
    /// Notifies the runner that configurations have changed. Called on the metadata thread, so it
    /// must not block.
    fn look_again(&self);
    /// Whether the node has started its links, its archiver and its tables. The broker serves
    /// requests before that.
    fn has_started(&self) -> bool;
    fn report(&self, link: &str) -> Vec<String>;
    /// For a mirror partition led by this broker, the time up to which it has all records of its
    /// source.
    fn copied_ms(&self, topic: &str, partition: i32) -> Option<i64>;
    /// For a mirror partition, the time up to which the source topic is known to have had no
    /// partitions that the mirror lacks.
    fn counted_ms(&self, topic: &str, partition: i32) -> Option<i64>;
    /// For a mirror partition, also a promoted one, the source's log start offset when the link
    /// began to copy it.
    fn first_due(&self, topic: &str, partition: i32) -> Option<i64>;
    /// What links have missed of a partition, also of one that is no longer a mirror.
    fn gaps(&self, topic: TopicId, partition: i32) -> Vec<Loss>;
    fn samples(&self) -> Vec<LinkSample>;
}

pub(crate) fn resource(name: &str) -> ConfigResource {
    ConfigResource::Group(format!("{STORED_PREFIX}{name}").into())
}

/// Returns the link's name if `resource` stores a link.
pub(crate) fn link_name(resource: &ConfigResource) -> Option<&str> {
    match resource {
        ConfigResource::Group(name) => name.strip_prefix(STORED_PREFIX),
        _ => None,
    }
}

/// Returns a link's configuration, including the secret keys, or `None` if the link does not exist.
/// A configuration without a source address is ignored: a change that raced with the link's
/// deletion may have left it behind.
pub fn keys<'a>(image: &'a MetadataImage, name: &str) -> Option<&'a BTreeMap<Arc<str>, Arc<str>>> {
    Some(image.configs.of(&resource(name))).filter(|keys| keys.contains_key(FROM))
}

/// Returns the keys of [`LOSSES`]. Earlier versions ignore them, because they have no source
/// address.
pub fn losses(image: &MetadataImage) -> &BTreeMap<Arc<str>, Arc<str>> {
    image.configs.of(&resource(LOSSES))
}

/// Removes the names of the topics that a link creates again after their deletion. If a client
/// auto-created such a topic first, the link would have to leave the source's topic out.
pub(crate) fn remove_reserved(image: &MetadataImage, missing: &mut Vec<Arc<str>>) {
    if missing.is_empty() {
        return;
    }
    for link in names(image).filter_map(|name| keys(image, name)) {
        if link.get(STATE).is_some_and(|state| &**state == PROMOTED) {
            continue;
        }
        for prefix in [FOLLOWED_PREFIX, KEPT_PREFIX] {
            missing.retain(|topic| !link.contains_key(format!("{prefix}{topic}").as_str()));
        }
    }
}

pub fn names(image: &MetadataImage) -> impl Iterator<Item = &str> {
    let stored = image.configs.resources().filter_map(link_name);
    stored.filter(|name| keys(image, name).is_some())
}
