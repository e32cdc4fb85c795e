//! Checks the feature level before a command uses something that older brokers would ignore.

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};

/// The controller's `Level::MOVES`.
const MOVES: i16 = 3;

/// Returns whether all brokers understand the keys of links that feature level 3 has added.
pub fn supports_moves(here: &mut Cluster) -> Outcome<bool> {
    Ok(here.feature_level()? >= MOVES)
}

/// Fails unless the cluster [`supports_moves`]. `feature` names a flag or a command.
pub fn require_moves(here: &mut Cluster, feature: &str) -> Outcome {
    if supports_moves(here)? {
        return Ok(());
    }
    let what = format!("{feature} needs level {MOVES} of the feature ottla.version");
    let hint = "upgrade all nodes, and then run `ottla cluster upgrade --finalize`";
    Err(Error::new(Reason::LinksUnsupported, ErrorKind::Conflict, what).hint(hint))
}
