//! Finds the tiered topics that a restore of all topics would leave out unnoticed. The archive has
//! their records, but no manifest names them, because they were excluded from the backups.

use ottla_client::error::Outcome;
use ottla_storage::archive::TIER_FOLDER;

use super::RestoreRequest;
use super::plan::Plan;
use crate::catalog::Catalog;
use crate::format::Topic;

/// Describes each such topic that the plan lacks. `archived` has the topics with backups, which the
/// choice has handled by their names.
pub(super) fn tiers(
    catalog: &Catalog,
    archived: &[Topic],
    plan: &Plan,
    request: &RestoreRequest,
) -> Outcome<Vec<String>> {
    if !request.topics.is_empty() || !request.renames.is_empty() {
        return Ok(Vec::new());
    }
    let folders = catalog.store.list(TIER_FOLDER, None)?;
    if folders.is_empty() {
        return Ok(Vec::new());
    }
    let mut omitted = Vec::new();
    for id in catalog.last_intact(plan.time_ms)?.excluded {
        let text = id.0.to_string();
        let is_handled = archived.iter().any(|topic| topic.id == id)
            || plan.topics.iter().any(|topic| topic.source.id == id)
            || request.exclude.as_ref().is_some_and(|is| is(&text));
        if folders.contains(&text) && !is_handled {
            omitted.push(format!(
                "the tiered topic with the id {text}, which was excluded from the backups; \
                 --exclude {text} accepts that"
            ));
        }
    }
    Ok(omitted)
}
