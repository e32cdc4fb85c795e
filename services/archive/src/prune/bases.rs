//! Keeps a compacted partition's older generation until the base that replaces it has been read and
//! found sound, and while a concurrent backup still lists it.

use std::collections::BTreeMap;

use ottla_client::error::Outcome;

use crate::catalog::{Catalog, Part, Pruned, unless_damaged};
use crate::format::{Manifest, Topic, batches};
use crate::parallel::in_parallel;

/// How many backups after the oldest kept one are searched for an older generation.
const CONCURRENT_BACKUPS_MAX: usize = 16;

/// Returns the backups that `pruned` would discard, and that must stay because the base after them
/// is damaged. A base is read only once, when the last backup before it is about to go.
pub(super) fn irreplaceable(
    catalog: &Catalog,
    oldest: &Manifest,
    before: &Pruned,
    pruned: &Pruned,
    dry_run: bool,
) -> Outcome<Vec<Manifest>> {
    let mut kept = BTreeMap::new();
    for last in oldest.topics.iter().filter(|it| pruned.keeps(it.until_ms)) {
        for partition in 0..last.partitions.len() as i32 {
            let mut topic = last.clone();
            loop {
                let replaces_ms = topic.offsets(partition).base.replaces_ms;
                if !(1..topic.until_ms).contains(&replaces_ms)
                    || !before.keeps(replaces_ms)
                    || pruned.keeps(replaces_ms)
                    || is_sound(catalog, &topic, partition, dry_run)?
                {
                    break;
                }
                let Some(replaced) = catalog.intact_manifest(replaces_ms)? else {
                    break;
                };
                tracing::warn!(
                    topic = topic.name.as_str(),
                    partition,
                    "a base in the archive is damaged, so the prune keeps the backup before it"
                );
                let earlier = replaced.topics.iter().find(|it| it.id == last.id).cloned();
                kept.insert(replaces_ms, replaced);
                topic = earlier.unwrap_or_default();
            }
        }
    }
    Ok(kept.into_values().collect())
}

/// Reads all that a restore of this backup needs of the partition. A damaged object gets its note,
/// so that it is copied again.
fn is_sound(catalog: &Catalog, topic: &Topic, partition: i32, dry_run: bool) -> Outcome<bool> {
    let marks = topic.offsets(partition);
    let mut objects = Vec::new();
    for part in catalog.parts(topic, partition)? {
        match part {
            _ if !marks.needs(part.offsets()) => {}
            Part::Object(object) => objects.push(object),
            Part::Hole(_) => return Ok(false),
        }
    }
    let verdicts = in_parallel(&objects, |object| {
        let is_intact = match unless_damaged(catalog.read_exactly(object))? {
            Some(Some(pieces)) => {
                let mut all = pieces.iter().flat_map(|piece| batches(&piece.batches));
                all.all(|batch| batch.crc_is_valid())
            }
            Some(None) => return Ok(false),
            None => false,
        };
        if !is_intact && !dry_run {
            catalog.store.put(&object.note_path(), Vec::new())?;
        }
        Ok(is_intact)
    })?;
    Ok(!verdicts.contains(&false))
}

/// Returns the backups after `oldest` that have an older generation than it. A backup by command
/// can finish while an earlier backup is still copying a base.
pub(super) fn overtaking(catalog: &Catalog, oldest: &Manifest) -> Outcome<Vec<Manifest>> {
    let mut bases = oldest.partition_offsets();
    bases.retain(|_, marks| marks.base.replaces_ms > 0);
    let mut found = Vec::new();
    if bases.is_empty() {
        return Ok(found);
    }
    let times = catalog.times(oldest.time_ms + 1..=i64::MAX)?;
    for time_ms in times.take(CONCURRENT_BACKUPS_MAX) {
        let Some(later) = catalog.intact_manifest(time_ms?)? else {
            continue;
        };
        let all = later.partition_offsets();
        let mut pairs = bases.iter().filter_map(|(of, it)| Some((all.get(of)?, it)));
        if pairs.any(|(later, oldest)| later.generation < oldest.generation) {
            found.push(later);
        }
    }
    Ok(found)
}
