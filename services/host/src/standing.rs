//! The standing of this broker's copies with a store. It follows from the metadata alone, so it is
//! current also while the store hangs.

use std::sync::Arc;

use ottla_broker::services::owners::resource;
use ottla_client::owner::store_name;
use ottla_controller::MetadataImage;
use ottla_controller::version::Level;
use ottla_protocol::owner::OWNERSHIP;
use ottla_store::MarkerKind;
use ottla_store::owner::{Branch, Ownership, Role, Standing};

use crate::local_broker::LocalBroker;

/// Returns what this broker may do with a store.
pub(crate) fn standing(local: &LocalBroker, kind: MarkerKind) -> Standing {
    let Some(broker) = local.get() else {
        return Standing::Unknown;
    };
    let image = broker.metadata.image();
    if Level::of(&image) < Level::OWNERS {
        return Standing::Unowned;
    }
    let state = Ownership::decode(&stored(&image, kind, OWNERSHIP).unwrap_or_default());
    match local.run.get() {
        Some(run) => state.standing(broker.node_id.0, *run, broker.clock.wall_ms()),
        None => Standing::Unknown,
    }
}

/// Returns the branch that has this cluster's backups, also if it may not write there now.
pub(crate) fn archived_branch(local: &LocalBroker) -> Option<Branch> {
    let image = local.get()?.metadata.image();
    let text = stored(&image, MarkerKind::Archive, OWNERSHIP);
    let state = Ownership::decode(&text.unwrap_or_default());
    (state.role != Role::Claiming).then_some(state.branch)
}

pub(crate) fn ownership(local: &LocalBroker, kind: MarkerKind) -> Ownership {
    let text = local
        .get()
        .and_then(|broker| stored(&broker.metadata.image(), kind, OWNERSHIP));
    Ownership::decode(&text.unwrap_or_default())
}

pub(crate) fn stored(image: &MetadataImage, kind: MarkerKind, key: &str) -> Option<Arc<str>> {
    let keys = image.configs.of(&resource(store_name(kind)));
    keys.get(key).cloned()
}
