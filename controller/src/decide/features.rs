//! Features: which levels this release runs, and which one the cluster has agreed on. A format or a
//! protocol that an older release could not read is used only once its level is finalised, so a
//! binary can be rolled back until then.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::command::{CommandReply, FeatureUpdate, FeatureUpdateMode, UpdateFeaturesError};
use crate::decide::Decision;
use crate::image::MetadataImage;
use crate::record::{FeatureRange, MetadataRecord};
use crate::version::{Level, OTTLA_VERSION};

/// One feature of this release: name, levels it runs, level that a new cluster starts with (0:
/// none).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Feature {
    pub name: &'static str,
    pub min: i16,
    pub max: i16,
    pub bootstrap: i16,
}

/// Only what is complete is listed: a client switches on what it finds here. `metadata.version`
/// tells tools which Kafka this cluster speaks like; it is always finalised.
pub const FEATURES: &[Feature] = &[
    // Consumer groups (KIP-848).
    Feature {
        name: "group.version",
        min: 0,
        max: 1,
        bootstrap: 1,
    },
    // Kafka's quorum protocol: its tools ask for it, and nothing here depends on it.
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
    // An epoch for each transaction (KIP-890); clients speak the older protocol below level 2.
    Feature {
        name: "transaction.version",
        min: 0,
        max: 2,
        bootstrap: 2,
    },
];

const METADATA_VERSION: &str = "metadata.version";

/// Features of Kafka 4.4 that are not served. An update to a whole release names them beside
/// `metadata.version`, and then has nothing to do for them.
const UNSERVED: &[&str] = &[
    "eligible.leader.replicas.version",
    "share.version",
    "streams.version",
];

/// What a broker of this release registers.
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
        name => (name, feature.bootstrap),
    });
    for (epoch, (name, level)) in (0i64..).zip(levels.filter(|(_, level)| *level > 0)) {
        let name = Arc::from(name);
        records.push(MetadataRecord::Feature { name, level, epoch });
    }
    records
}

/// All updates or none.
pub(super) fn update(
    image: &MetadataImage,
    updates: &[FeatureUpdate],
    validate_only: bool,
) -> Decision {
    let is_release = updates.iter().any(|u| *u.name == *METADATA_VERSION);
    let updates = updates
        .iter()
        .filter(|update| !(is_release && UNSERVED.contains(&&*update.name)));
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
        let changed = updates.filter(|u| u.level != image.features.level(&u.name));
        for (update, epoch) in changed.zip(image.features.epoch() + 1..) {
            let (name, level) = (update.name.clone(), update.level);
            records.push(MetadataRecord::Feature { name, level, epoch });
        }
    }
    Decision {
        records,
        reply: CommandReply::FeaturesUpdated(checked),
    }
}

fn check(image: &MetadataImage, update: &FeatureUpdate) -> Result<(), UpdateFeaturesError> {
    let (name, level) = (update.name.clone(), update.level);
    let Some(feature) = FEATURES
        .iter()
        .find(|feature| *feature.name == *update.name)
    else {
        return Err(UpdateFeaturesError::UnknownFeature { name });
    };
    // Level 0 means "not finalised", which a feature with a larger minimum must never be.
    if level < feature.min || level > feature.max {
        let (min, max) = (feature.min, feature.max);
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
