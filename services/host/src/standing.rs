//! The standing of this broker's copies with a store. It follows from the metadata alone, so it is
//! current also while the store hangs.

use std::sync::Arc;

use ottla_broker::services::owners::resource;
use ottla_client::owner::store_name;
use ottla_controller::command::{ConfigAlteration, ConfigChange};
use ottla_controller::version::Level;
use ottla_controller::{Command, CommandReply, MetadataImage};
use ottla_platform::{block_on, now};
use ottla_protocol::owner::OWNERSHIP;
use ottla_store::MarkerKind;
use ottla_store::owner::{Branch, Ownership, Role, Standing};
use ottla_store::pending::Pending;

use crate::local_broker::{LocalBroker, TIMEOUT};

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

/// Sets a key of a store if it still has the value `expected`. Returns false if the change has
/// failed, or its outcome is unknown.
pub(crate) fn swap(
    local: &LocalBroker,
    kind: MarkerKind,
    key: &str,
    expected: Option<Arc<str>>,
    value: &str,
) -> bool {
    let Some(broker) = local.get() else {
        return false;
    };
    let alteration = ConfigAlteration {
        resource: resource(store_name(kind)),
        change: ConfigChange::Swap {
            name: key.into(),
            expected,
            value: value.into(),
        },
    };
    let command = Command::AlterConfigs {
        resources: vec![alteration],
        validate_only: false,
    };
    let reply = Pending::<CommandReply>::default();
    let done = reply.completion();
    broker
        .controller
        .submit(command, Box::new(|reply| done.complete(reply)));
    drop(broker);
    match block_on(reply, Some(now() + TIMEOUT)) {
        Some(CommandReply::ConfigsAltered(all)) => all.iter().all(|(_, it)| it.is_ok()),
        _ => false,
    }
}
