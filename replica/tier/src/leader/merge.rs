//! Merges the small objects of a quiet partition. Only objects of similar size are merged, so a
//! record is rewritten a few times at most.

use std::collections::VecDeque;

use super::Leader;
use super::copy::{Builder, unlisted};
use crate::TierError;
use crate::garbage::Garbage;
use crate::index::Entry;
use crate::status::Suspect;

/// The number of objects from which a merge is worth its requests.
const MERGED_MIN: usize = 8;

/// Returns the newest entries that should become one object, if there are enough. `span_ms` limits
/// their difference in age, because an object expires as a whole.
fn choose(entries: &[Entry], object_bytes: u64, span_ms: i64) -> Option<&[Entry]> {
    let mut size_bytes = 0;
    let mut ages = (i64::MAX, i64::MIN);
    let mut next = entries.last()?.end();
    let fitting = entries.iter().rev().take_while(|entry| {
        size_bytes += entry.name.seal.size_bytes;
        ages = (ages.0.min(entry.youngest_ms), ages.1.max(entry.youngest_ms));
        let is_adjacent = std::mem::replace(&mut next, entry.from) == entry.end();
        is_adjacent && size_bytes <= object_bytes && ages.1.saturating_sub(ages.0) <= span_ms
    });
    let mut run = &entries[entries.len() - fitting.count()..];
    let total = |run: &[Entry]| run.iter().map(Entry::size_bytes).sum::<u64>();
    while let [first, rest @ ..] = run
        && first.size_bytes() > total(rest)
    {
        run = rest;
    }
    (run.len() >= MERGED_MIN).then_some(run)
}

impl Leader<'_> {
    /// Merges the newest objects if they are small. It is called after a copy.
    pub(crate) async fn merge(&mut self) -> Result<(), TierError> {
        let object_bytes = self.tier.config().tier.object_bytes;
        let span_ms = self
            .view
            .retention
            .max_age_ms
            .map_or(i64::MAX, |ms| ms / 10);
        // With a size limit, too, retention must be able to remove a tenth of the log.
        let limit_bytes = self.view.retention.max_bytes.map(|bytes| bytes / 10);
        let object_bytes = object_bytes.min(limit_bytes.unwrap_or(u64::MAX));
        let root = self.tier.root(self.of, &self.state).await?;
        let Some(run) = choose(&root.recent, object_bytes, span_ms) else {
            return Ok(());
        };
        let mut edit = self.edit().await?;
        let size_bytes = 2 * run.iter().map(|it| it.name.seal.size_bytes).sum::<u64>();
        let mut uploads = VecDeque::new();
        let memory = self.reserve(size_bytes, &mut uploads, &mut edit).await?;
        let mut builder = Builder::new();
        let nonce = self.tier.nonce();
        for entry in run {
            match self.tier.read_object(self.of, &entry.name).await {
                Ok(pieces) => builder.add_object(entry, pieces, nonce),
                Err(error @ TierError::Damaged(_)) => {
                    drop(memory);
                    let object = Suspect::Records(entry.name.clone());
                    let now = self.tier.clock.now();
                    self.tier
                        .status
                        .note_read(self.of, object, Some(&error), now);
                    let is_repaired = self.repair(entry.offsets()).await?;
                    return if is_repaired { Ok(()) } else { Err(error) };
                }
                Err(error) => return Err(error),
            }
        }
        let upload = self.upload(builder, &edit.root, memory)?;
        let merged = self.finish(upload).await?;
        for entry in edit.root.remove(&merged.offsets()) {
            let name = entry.name.name;
            let is_contained =
                name.offsets.start == entry.from && name.generation == edit.root.generation;
            edit.garbage.push(match is_contained {
                true => Garbage::Duplicate(name),
                false => unlisted(&edit.root, name),
            });
        }
        edit.root.insert(merged);
        self.save(edit).await
    }
}
