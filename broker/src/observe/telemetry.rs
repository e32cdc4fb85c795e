//! Client metrics (KIP-714): the subscriptions, and the metrics that they request from each client.
//!
//! No subscription state is kept per client between requests. The subscription id is a hash of the
//! requested metrics and interval, so any broker can validate a push, and a changed subscription
//! makes the client fetch it again.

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

/// A subscription is stored in the metadata as the config of a group whose name has this prefix. A
/// new resource type would need a record that earlier broker versions cannot read.
const STORED_PREFIX: &str = "\0client-metrics/";
/// The interval after which a client that matches no subscription asks again.
const ASK_AGAIN_MS: i32 = 300_000;
const EVERYTHING: &str = "*";

/// Returns the config resource that stores the subscription `name`.
pub(crate) fn resource(name: &str) -> ConfigResource {
    ConfigResource::Group(format!("{STORED_PREFIX}{name}").into())
}

/// Returns the subscription's name if `resource` stores a subscription.
pub(crate) fn subscription_name(resource: &ConfigResource) -> Option<&str> {
    match resource {
        ConfigResource::Group(name) => name.strip_prefix(STORED_PREFIX),
        _ => None,
    }
}

/// The metrics and push interval that the matching subscriptions request from one client.
pub(crate) struct Asked {
    pub(crate) id: i32,
    pub(crate) metrics: BTreeSet<String>,
    pub(crate) interval_ms: i32,
}

/// A cache of the subscriptions with their compiled patterns, and of the configuration they were
/// read from.
#[derive(Default)]
pub struct Subscriptions(Mutex<(Arc<ConfigsImage>, Arc<[Subscription]>)>);

impl Subscriptions {
    pub(crate) fn exist(&self, image: &MetadataImage) -> bool {
        !self.all(image).is_empty()
    }

    pub(crate) fn asked_of(&self, image: &MetadataImage, client: &Client, instance: Uuid) -> Asked {
        let value_of = |selector| match selector {
            Selector::InstanceId => URL_SAFE_NO_PAD.encode(instance),
            Selector::ClientId => client.client_id().to_owned(),
            Selector::SoftwareName => client.software().0.to_owned(),
            Selector::SoftwareVersion => client.software().1.to_owned(),
            Selector::SourceAddress => client.peer.ip().to_canonical().to_string(),
            Selector::SourcePort => client.peer.port().to_string(),
        };
        let all = self.all(image);
        let matching: Vec<_> = all.iter().filter(|one| one.matches(value_of)).collect();
        let mut metrics: BTreeSet<_> = matching
            .iter()
            .flat_map(|one| one.metrics.clone())
            .collect();
        // Clients recognize `*` only if it is the sole entry.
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
