//! Feature levels: those that this release supports, and those that the cluster has finalised. A
//! format or protocol that an older release cannot read is used only once its level is finalised,
//! so the binary can be rolled back until then.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::command::{CommandReply, FeatureUpdate, FeatureUpdateMode, UpdateFeaturesError};
use crate::decide::Decision;
use crate::image::MetadataImage;
use crate::record::{FeatureRange, MetadataRecord};
use crate::version::{Level, OTTLA_VERSION};

/// A feature of this release: its name, its supported levels, and the level at which a new cluster
/// starts (0 for none).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Feature {
    pub name: &'static str,
    pub min: i16,
    pub max: i16,
    pub bootstrap: i16,
}

/// Only fully implemented features are listed, because clients enable the features they find here.
/// `metadata.version` indicates to tools which Kafka release this cluster is compatible with; it is
/// always finalised.
pub const FEATURES: &[Feature] = &[
    // Consumer groups (KIP-848).
    Feature {
        name: "group.version",
        min: 0,
        max: 1,
        bootstrap: 1,
    },
    // Kafka's quorum protocol. Kafka's tools query this feature; Ottla does not depend on it.
    Feature {
        name: "kraft.version",
        min: 0,
        max: 1,
        bootstrap: 0,
    },
    Feature {
        name: METADATA_VERSION,
        min: 7,
        max: 33,
        bootstrap: 33,
    },
    Feature {
        name: OTTLA_VERSION,
        min: Level::BASE.0,
        max: Level::NEWEST.0,
        bootstrap: Level::NEWEST.0,
    },
    // Share groups (KIP-932). Level 2 adds dead letters (KIP-1191).
    Feature {
        name: "share.version",
        min: 0,
        max: 2,
        bootstrap: 2,
    },
    // Streams groups (KIP-1071).
    Feature {
        name: "streams.version",
        min: 0,
        max: 1,
        bootstrap: 1,
    },
    // One producer epoch per transaction (KIP-890). Below level 2, clients use the older protocol.
    Feature {
        name: "transaction.version",
        min: 0,
        max: 2,
        bootstrap: 2,
    },
];

pub const METADATA_VERSION: &str = "metadata.version";

/// The features that nodes below [`Level::GROUP_TYPES`] do not support. A cluster gets them when it
/// reaches that level.
const GROUP_TYPE_FEATURES: [&str; 2] = ["share.version", "streams.version"];

/// Kafka's switch for eligible leader replicas, which Ottla always has. An update of it is accepted
/// and changes nothing, because tools include it in every upgrade or downgrade to a release.
pub const ELR_VERSION: &str = "eligible.leader.replicas.version";

/// Returns the feature ranges that a broker of this release registers.
pub fn supported_features() -> Vec<FeatureRange> {
    FEATURES
        .iter()
        .map(|f| FeatureRange {
            name: Arc::from(f.name),
            min: f.min,
            max: f.max,
        })
        .collect()
}

/// The first records of a cluster whose nodes all run this release.
pub fn bootstrap(cluster_id: &Arc<str>) -> Vec<MetadataRecord> {
    bootstrap_at(cluster_id, Level::NEWEST)
}

/// The first records of a cluster that starts at that level of `ottla.version`.
pub fn bootstrap_at(cluster_id: &Arc<str>, ottla_level: Level) -> Vec<MetadataRecord> {
    let mut records = vec![MetadataRecord::Cluster {
        cluster_id: cluster_id.clone(),
    }];
    let levels = FEATURES.iter().map(|feature| match feature.name {
        OTTLA_VERSION => (feature.name, ottla_level.0),
        name if GROUP_TYPE_FEATURES.contains(&name) && ottla_level < Level::GROUP_TYPES => {
            (name, 0)
        }
        name => (name, feature.bootstrap),
    });
    for (epoch, (name, level)) in (0i64..).zip(levels.filter(|(_, level)| *level > 0)) {
        let name = Arc::from(name);
        records.push(MetadataRecord::Feature { name, level, epoch });
    }
    records
}

/// Applies all feature updates, or none if one is invalid.
pub(super) fn update(
    image: &MetadataImage,
    updates: &[FeatureUpdate],
    validate_only: bool,
) -> Decision {
    let updates = updates
        .iter()
        .filter(|update| !(*update.name == *ELR_VERSION && matches!(update.level, 0 | 1)));
    let mut names = BTreeSet::new();
    let checked = updates.clone().try_for_each(|update| {
        if !names.insert(&update.name) {
            let name = update.name.clone();
            return Err(UpdateFeaturesError::DuplicateInRequest { name });
        }
        check(image, update)
    });
    let mut records = Vec::new();
    if checked.is_ok() && !validate_only {
        let implied = implied_updates(image, updates.clone());
        let changed = updates.chain(&implied);
        let changed = changed.filter(|u| u.level != image.features.level(&u.name));
        for (update, epoch) in changed.zip(image.features.epoch() + 1..) {
            let name = update.name.clone();
            let level = update.level;
            records.push(MetadataRecord::Feature { name, level, epoch });
        }
    }
    Decision {
        records,
        reply: CommandReply::FeaturesUpdated(checked),
    }
}

/// Returns the updates that turn on share groups and streams groups, if `updates` finalise
/// [`Level::GROUP_TYPES`]. A feature that is on already, or that `updates` name, is left alone.
fn implied_updates<'a>(
    image: &MetadataImage,
    updates: impl Iterator<Item = &'a FeatureUpdate> + Clone,
) -> Vec<FeatureUpdate> {
    let requested = |name: &str| updates.clone().find(|update| *update.name == *name);
    let is_due = requested(OTTLA_VERSION).is_some_and(|u| Level(u.level) >= Level::GROUP_TYPES);
    let features = FEATURES.iter();
    features
        .filter(|feature| is_due && GROUP_TYPE_FEATURES.contains(&feature.name))
        .filter(|f| requested(f.name).is_none() && image.features.level(f.name) == 0)
        .map(|feature| FeatureUpdate {
            name: Arc::from(feature.name),
            level: feature.bootstrap,
            mode: FeatureUpdateMode::Upgrade,
        })
        .filter(|update| check(image, update).is_ok())
        .collect()
}

fn check(image: &MetadataImage, update: &FeatureUpdate) -> Result<(), UpdateFeaturesError> {
    let name = update.name.clone();
    let level = update.level;
    let Some(feature) = FEATURES
        .iter()
        .find(|feature| *feature.name == *update.name)
    else {
        return Err(UpdateFeaturesError::UnknownFeature { name });
    };
    // Level 0 means "not finalised", which a feature with a larger minimum must never be.
    if level < feature.min || level > feature.max {
        let min = feature.min;
        let max = feature.max;
        return Err(UpdateFeaturesError::UnsupportedLevel {
            name,
            level,
            min,
            max,
        });
    }
    let current = image.features.level(&update.name);
    match update.mode {
        // The log and the snapshots may already hold records of the current level.
        _ if feature.name == OTTLA_VERSION && level < current => {
            return Err(UpdateFeaturesError::CannotBeLowered { name, current });
        }
        FeatureUpdateMode::Upgrade if level < current => {
            return Err(UpdateFeaturesError::DowngradeNotAllowed { name, current });
        }
        FeatureUpdateMode::SafeDowngrade | FeatureUpdateMode::UnsafeDowngrade
            if level > current =>
        {
            let requested = level;
            return Err(UpdateFeaturesError::NotADowngrade {
                name,
                current,
                requested,
            });
        }
        _ => {}
    }
    for broker in image.brokers.iter() {
        let range = broker
            .features
            .iter()
            .find(|range| *range.name == *update.name);
        if level > 0 && !range.is_some_and(|r| (r.min..=r.max).contains(&level)) {
            let broker = broker.id;
            return Err(UpdateFeaturesError::UnsupportedByBroker {
                name,
                level,
                broker,
            });
        }
    }
    Ok(())
}
