//! The feature `ottla.version`: which records, commands and files the nodes of a cluster may use.
//!
//! A node that does not announce the feature runs level 0. Anything that such a node could not read
//! is used only after the level that introduced it has been finalised.

use crate::image::MetadataImage;

/// The name of the feature.
pub const OTTLA_VERSION: &str = "ottla.version";

/// One level of `ottla.version`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Level(pub i16);

impl Level {
    /// What the first release with clusters (46b5426) reads, or safely ignores.
    pub const BASE: Level = Level(0);
    /// The metadata remembers deleted topics and unclean elections.
    pub const HISTORY: Level = Level(1);
    /// The highest level that this release runs.
    pub const NEWEST: Level = Level::HISTORY;

    /// The level that the cluster has finalised.
    pub fn of(image: &MetadataImage) -> Level {
        Level(image.features.level(OTTLA_VERSION))
    }
}
