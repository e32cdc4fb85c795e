//! Finds the partitions of topics that are gone for good, whether or not a backup has listed them.
//!
//! A topic that had been purged before a backup of the whole cluster cannot be undeleted, and no
//! later backup can list it. Nor is an earlier backup published once a prune has passed its time.
//! The search starts from the store's folders, so it also finds what an earlier prune has left.

use std::collections::BTreeSet;

use ottla_client::error::Outcome;
use ottla_protocol::types::TopicId;
use ottla_storage::archive::RECORDS_FOLDER;

use super::has_seen_all;
use crate::catalog::{Catalog, Pruned};
use crate::format::Manifest;

/// A backup may not know of a topic that was created less than this time before it.
pub(super) const NEW_TOPIC_MS: i64 = 5_000;

/// Returns the stored partitions of the topics that were purged before `whole`, and whose last
/// backup is not kept.
pub(super) fn partitions(
    catalog: &Catalog,
    whole: &Manifest,
    pruned: &Pruned,
) -> Outcome<Vec<(TopicId, i32)>> {
    let Some(existing) = whole.existing.as_ref().filter(|_| has_seen_all(whole)) else {
        return Ok(Vec::new());
    };
    let newest = catalog.newest()?;
    let kept = newest.topics.iter().filter(|it| pruned.keeps(it.until_ms));
    let mut in_use = BTreeSet::from_iter(kept.map(|topic| topic.id));
    // The newest backup counts too, in case the metadata of a broker was behind.
    in_use.extend(existing.iter().chain(newest.existing.iter().flatten()));
    // An id without a time is older than any release that lists its deleted topics.
    let is_old = |id: &TopicId| id.created_ms() < Some(whole.time_ms - NEW_TOPIC_MS);
    let folders = catalog.store.list(RECORDS_FOLDER, None)?;
    let ids = folders.iter().filter_map(|it| it.parse().ok().map(TopicId));
    let mut partitions = Vec::new();
    for id in ids.filter(|id| is_old(id) && !in_use.contains(id)) {
        let folder = format!("{RECORDS_FOLDER}/{}", id.0);
        let names = catalog.store.list(&folder, None)?;
        partitions.extend(
            names
                .iter()
                .filter_map(|it| Some((id, it.parse::<i32>().ok()?))),
        );
    }
    Ok(partitions)
}
