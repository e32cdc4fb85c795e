//! Picks the broker that does the periodic work of the whole cluster: balancing, purging, preferred
//! elections and growing the internal topics.
//!
//! This work only reads the metadata and sends requests, so every live broker is able to do it.
//! Earlier releases pick the same broker, so the work also has one owner during an upgrade.

use ottla_controller::MetadataImage;
use ottla_protocol::types::BrokerId;
use ottla_service::pick_owner;

pub(crate) fn owns_cluster_tasks(image: &MetadataImage, node_id: BrokerId) -> bool {
    let alive = Vec::from_iter(image.brokers.alive().map(|broker| broker.id));
    pick_owner([], &alive) == Some(node_id)
}
