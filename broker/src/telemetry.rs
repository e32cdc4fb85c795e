//! The metrics of clients (KIP-714): which subscriptions there are, and what they ask of a client.
//!
//! Nothing is remembered of a client between its requests. The id of what it was asked is a hash of
//! it, so every broker can check a push, and a changed subscription makes the client ask again.

pub(crate) mod pushed;

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ottla_config::client_metrics::{Selector, Subscription};
use ottla_controller::MetadataImage;
use ottla_controller::image::ConfigsImage;
use ottla_controller::record::ConfigResource;
use parking_lot::Mutex;
use twox_hash::XxHash3_64;
use uuid::Uuid;

use crate::observe::clients::Client;

/// The metadata keeps a subscription as the configuration of a group whose name begins so. A new
/// kind of resource would be a record that brokers of earlier versions cannot read.
const STORED_PREFIX: &str = "\0client-metrics/";
/// When a client that no subscription is for asks again.
const ASK_AGAIN_MS: i32 = 300_000;
const EVERYTHING: &str = "*";

/// Where the keys of the subscription of that name are kept.
pub(crate) fn resource(name: &str) -> ConfigResource {
    ConfigResource::Group(format!("{STORED_PREFIX}{name}").into())
}

/// The name of the subscription that is kept there, if it is one.
pub(crate) fn subscription_name(resource: &ConfigResource) -> Option<&str> {
    match resource {
        ConfigResource::Group(name) => name.strip_prefix(STORED_PREFIX),
        _ => None,
    }
}

/// What all subscriptions together ask of one client.
pub(crate) struct Asked {
    pub(crate) id: i32,
    pub(crate) metrics: BTreeSet<String>,
    pub(crate) interval_ms: i32,
}

/// The subscriptions with their patterns compiled, and the configurations they were read from.
#[derive(Default)]
pub struct Subscriptions(Mutex<(Arc<ConfigsImage>, Arc<[Subscription]>)>);

impl Subscriptions {
    pub(crate) fn exist(&self, image: &MetadataImage) -> bool {
        !self.all(image).is_empty()
    }

    pub(crate) fn asked_of(&self, image: &MetadataImage, client: &Client, instance: Uuid) -> Asked {
        let tell = |selector| match selector {
            Selector::InstanceId => URL_SAFE_NO_PAD.encode(instance),
            Selector::ClientId => client.client_id().to_owned(),
            Selector::SoftwareName => client.software().0.to_owned(),
            Selector::SoftwareVersion => client.software().1.to_owned(),
            Selector::SourceAddress => client.peer.ip().to_canonical().to_string(),
            Selector::SourcePort => client.peer.port().to_string(),
        };
        let all = self.all(image);
        let matching: Vec<_> = all.iter().filter(|one| one.matches(tell)).collect();
        let mut metrics: BTreeSet<_> = matching
            .iter()
            .flat_map(|one| one.metrics.clone())
            .collect();
        // Clients know the star only when it stands alone.
        if metrics.contains(EVERYTHING) {
            metrics.retain(|prefix| prefix == EVERYTHING);
        }
        let interval_ms = matching.iter().map(|one| one.interval_ms).min();
        let interval_ms = interval_ms.unwrap_or(ASK_AGAIN_MS);
        let whole = format!("{instance} {interval_ms} {metrics:?}");
        Asked {
            id: XxHash3_64::oneshot(whole.as_bytes()) as i32,
            metrics,
            interval_ms,
        }
    }

    fn all(&self, image: &MetadataImage) -> Arc<[Subscription]> {
        let mut known = self.0.lock();
        if !Arc::ptr_eq(&known.0, &image.configs) {
            let stored = image.configs.resources();
            let stored = stored.filter(|resource| subscription_name(resource).is_some());
            let read = stored.filter_map(|resource| Subscription::of(image.configs.of(resource)));
            *known = (Arc::clone(&image.configs), read.collect());
        }
        Arc::clone(&known.1)
    }
}
