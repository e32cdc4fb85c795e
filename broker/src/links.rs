//! Where links to other clusters are kept, and the door to whoever runs them on this node.
//!
//! The broker does not know what a link does. It keeps the keys and guards the secret ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_controller::MetadataImage;
use ottla_controller::record::ConfigResource;
pub use ottla_metrics::LinkSample;
use ottla_protocol::link::FROM;

/// As with subscriptions (`telemetry.rs`), the name of a group: earlier versions can read that.
const STORED_PREFIX: &str = "\0link/";

pub trait Runner: Send + Sync {
    /// Configurations have changed. Called on the metadata thread: it must not wait.
    fn look_again(&self);
    fn report(&self, link: &str) -> Vec<String>;
    /// Of a copy that is led here: it has all that its source had at this time.
    fn copied_ms(&self, topic: &str, partition: i32) -> Option<i64>;
    /// Up to this time the source's topic had no partition that the copy lacks.
    fn counted_ms(&self, topic: &str, partition: i32) -> Option<i64>;
    fn samples(&self) -> Vec<LinkSample>;
}

pub(crate) fn resource(name: &str) -> ConfigResource {
    ConfigResource::Group(format!("{STORED_PREFIX}{name}").into())
}

/// The name of the link that is kept there, if it is one.
pub(crate) fn link_name(resource: &ConfigResource) -> Option<&str> {
    match resource {
        ConfigResource::Group(name) => name.strip_prefix(STORED_PREFIX),
        _ => None,
    }
}

/// With the secret ones. A change that crossed the deletion of its link may have left others.
pub fn keys<'a>(image: &'a MetadataImage, name: &str) -> Option<&'a BTreeMap<Arc<str>, Arc<str>>> {
    Some(image.configs.of(&resource(name))).filter(|keys| keys.contains_key(FROM))
}

pub fn names(image: &MetadataImage) -> impl Iterator<Item = &str> {
    let stored = image.configs.resources().filter_map(link_name);
    stored.filter(|name| keys(image, name).is_some())
}
