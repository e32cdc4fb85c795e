//! An archive's answer about a cut that the logs can no longer rebuild.

use serde::{Deserialize, Serialize};

use crate::Cut;
use crate::query::Basis;
use crate::topic::Window;

/// A cut whose state the archive can rebuild exactly.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ArchivedCut {
    pub time_ms: Option<i64>,
    pub bases: Vec<Basis>,
    pub by_timestamps: bool,
    /// See [`crate::topic::ResolvedCut::complete_from`].
    pub complete_from: Cut,
    /// See [`crate::topic::ResolvedCut::may_have_expired`].
    #[serde(default)]
    pub may_have_expired: bool,
}

/// Why the archive cannot rebuild a cut.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MissingCut {
    pub why: String,
    /// The oldest and newest cuts that the archive has, if any.
    pub window: Option<Window>,
}
