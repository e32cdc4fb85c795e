//! What an archive says about a cut that the logs no longer have.

use serde::{Deserialize, Serialize};

use crate::Cut;
use crate::question::Basis;
use crate::topic::Window;

/// A cut whose state the archive has exactly.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ArchivedCut {
    pub time_ms: Option<i64>,
    pub bases: Vec<Basis>,
    pub by_timestamps: bool,
    /// See [`crate::topic::Moment::complete_from`].
    pub complete_from: Cut,
    /// See [`crate::topic::Moment::may_have_expired`].
    #[serde(default)]
    pub may_have_expired: bool,
}

/// Why it does not have one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lack {
    pub why: String,
    /// The oldest and the newest cut that it has, if any.
    pub window: Option<Window>,
}
