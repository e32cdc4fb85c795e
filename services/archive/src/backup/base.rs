//! Decides when a compacted partition gets a new base: a new generation, which begins with a copy
//! of the leader's whole log. The log has already dropped what compaction may drop, so a base keeps
//! offsets, open transactions and the window's records without any rule of its own.
//!
//! A base is due if a restore would spend more on the later objects than on the base, or if the log
//! has dropped records that a prune could then remove from the archive too. It waits for a later
//! backup whenever it could make a time inexact.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::Cluster;
use ottla_client::error::Outcome;
use ottla_client::mirror::Limits;
use ottla_protocol::types::TopicId;
use ottla_state::query::Bounds;
use ottla_store::owner::Branch;

use super::{Goal, Task};
use crate::catalog::Catalog;
use crate::format::{Base, PartitionOffsets, Topic, Volume};
use crate::settings::is_tiered;

/// The level of `ottla.version` from which every broker reads the format of an archive with bases.
const LEVEL: i16 = 2;
/// Fewer added objects than this never make a base due.
const ADDED_OBJECTS_MIN: u64 = 16;
/// A request for an object counts as much as this many bytes. It also bounds the bytes that bases
/// write for each added object.
const REQUEST_BYTES: u64 = 256 << 10;
/// Compaction alone causes at most this many bases in the period for which backups are kept.
const BASES_PER_KEPT_PERIOD: i64 = 4;
/// The same, if keys have left the log for good. Each base is a copy of the log in the archive.
pub(crate) const ERASING_BASES_PER_KEPT_PERIOD: i64 = 20;
/// Bases leave this many of a branch's generations to truncations.
const SPARE_GENERATIONS: u32 = 1000;

/// A partition that could get a base with this backup.
struct Candidate {
    task: Task,
    before: PartitionOffsets,
    bounds: Bounds,
}

impl Goal {
    /// Begins a generation in each compacted partition whose base is due. Call it after the check
    /// of continuity. `keep_ms` is the period for which the caller keeps backups, if it knows one.
    pub(crate) fn choose_bases(
        &mut self,
        cluster: &mut Cluster,
        catalog: &Catalog,
        keep_ms: Option<i64>,
    ) -> Outcome {
        let has_compacted = self.tasks.iter().any(|task| self.is_compacted(task));
        if !has_compacted || cluster.feature_level()? < LEVEL {
            return Ok(());
        }
        self.has_bases = true;
        let time_ms = self.manifest.time_ms;
        let mut candidates = self.candidates(catalog)?;
        let keep_ms = match keep_ms {
            // The last prune by command shows how long the operator keeps backups.
            None if candidates.iter().any(Candidate::is_compacted) => {
                let before_ms = catalog.pruned()?.before_ms;
                (before_ms > 0).then(|| time_ms - before_ms)
            }
            known => known,
        };
        let age = |base: &Base| time_ms.saturating_sub(base.time_ms);
        candidates.retain(|one| {
            let base = &one.before.base;
            let may_erase = is_old(age(base), keep_ms, ERASING_BASES_PER_KEPT_PERIOD);
            is_outgrown(base) || one.is_compacted() && may_erase
        });
        let purged = purged_offsets(cluster, &candidates)?;
        let mut is_allowed = false;
        for Candidate {
            task,
            before,
            bounds,
        } in candidates
        {
            let of = task.of();
            // A mirror's window also moves with its source's compaction, which drops nothing here.
            let window_offset = match self.has_been_mirror(of) {
                true => bounds.window_offset.min(bounds.cleaned_to),
                false => bounds.window_offset,
            };
            let mut base = Base {
                window_offset,
                purged_below: purged.get(&of).copied().unwrap_or(0),
                forced_to: bounds.forced_to,
                ..Base::default()
            };
            if !is_due(&base, &before.base, age(&before.base), keep_ms) {
                continue;
            }
            // A store that refuses to replace an object must still get its backups.
            if !std::mem::replace(&mut is_allowed, true)
                && let Err(error) = catalog.allow_bases()
            {
                let error = error.summary();
                tracing::warn!(
                    error,
                    "the archive gets no bases: its format cannot be raised"
                );
                return Ok(());
            }
            let mut generation = before.generation + 1;
            // An unfinished base is continued, so that a large one is finished in the end.
            let later = catalog.names(of, Some((before.generation, i64::MAX)))?;
            let branch = Branch::of_generation(before.generation);
            let later = later.iter().map(|name| name.generation);
            if let Some(begun) = later.filter(|it| branch.generations().contains(it)).max() {
                generation = generation.max(begun);
                let earlier = self.earlier_bases.get(&of).filter(|it| it.0 == generation);
                base = earlier.map(|it| it.1).unwrap_or_default();
            }
            self.renewed.insert(of, generation);
            self.bases.insert(of, base);
        }
        // A follower may have compacted less than the base records.
        for task in &mut self.tasks {
            if self.bases.contains_key(&task.of()) {
                task.replica = None;
            }
        }
        Ok(())
    }

    /// Returns the bases of this backup, with their generations.
    pub(crate) fn chosen_bases(&self) -> BTreeMap<(TopicId, i32), (u32, Base)> {
        let all = self.bases.iter();
        let all = all.filter_map(|(of, base)| Some((*of, (*self.renewed.get(of)?, *base))));
        all.collect()
    }

    fn candidates(&self, catalog: &Catalog) -> Outcome<Vec<Candidate>> {
        let last = catalog.last_intact(self.manifest.time_ms)?;
        let last = last.partition_offsets();
        let marks = self.manifest.partition_offsets();
        let candidate = |task: &Task| {
            let of = task.of();
            let before = *last.get(&of)?;
            let now = *marks.get(&of)?;
            let bounds = *self.bounds.get(&of)?;
            // Readers take a new generation after an election for a truncation.
            let has_same_leader = before.leader_epoch == now.leader_epoch
                && before.leader_epoch == self.latest_epoch(of, now);
            // A tier keeps its objects, so a base would only store them twice.
            let settings = self.manifest.settings.topics.get(&task.topic);
            let is_candidate = self.is_compacted(task)
                && !settings.is_some_and(|it| is_tiered(&it.configs))
                && !self.renewed.contains_key(&of)
                && has_same_leader
                && has_spare_generations(before.generation)
                && keeps_times_exact(&before, &now, &bounds);
            is_candidate.then(|| Candidate {
                task: task.clone(),
                before,
                bounds,
            })
        };
        Ok(self.tasks.iter().filter_map(candidate).collect())
    }

    /// Records a partition's base in the manifest. `last` is the topic's last backup, and `added`
    /// has the objects that this backup adds to its generation.
    pub(super) fn record_base(&mut self, task: &Task, last: Option<&Topic>, added: Volume) {
        let before = last.map(|last| last.offsets(task.partition));
        let had_base = before.is_some_and(|it| it.base != Base::default());
        if !(had_base || self.has_bases && task.end > 0 && self.is_compacted(task)) {
            return;
        }
        let chosen = self.bases.get(&task.of()).copied().unwrap_or_default();
        let time_ms = self.manifest.time_ms;
        let mut topics = self.manifest.topics.iter_mut();
        let topic = topics.find(|topic| topic.id == task.topic_id);
        let Some(now) = topic.and_then(|it| it.partitions.get_mut(task.partition as usize)) else {
            return;
        };
        now.base = match before.filter(|it| it.generation == now.generation) {
            Some(PartitionOffsets { mut base, .. }) => {
                if !had_base {
                    base.time_ms = last.map_or(time_ms, |last| last.since_ms);
                }
                base.added.add(added.objects, added.size_bytes);
                base
            }
            None => Base {
                time_ms,
                replaces_ms: last.map_or(0, |last| last.until_ms),
                first: added,
                ..chosen
            },
        };
    }
}

impl Candidate {
    fn is_compacted(&self) -> bool {
        self.bounds.compacted_to.max(self.bounds.forced_to) > self.bounds.log_start
    }
}

fn cost(volume: Volume) -> u64 {
    let requests = volume.objects.saturating_mul(REQUEST_BYTES);
    volume.size_bytes.saturating_add(requests)
}

/// Whether the added objects cost a restore more than the base. The bases of a log that only grows
/// therefore double in size.
fn is_outgrown(base: &Base) -> bool {
    base.added.objects >= ADDED_OBJECTS_MIN && cost(base.added) >= cost(base.first)
}

/// In an archive that is never pruned, a new base would remove nothing.
fn is_old(age_ms: i64, keep_ms: Option<i64>, bases_per_period: i64) -> bool {
    keep_ms.is_some_and(|keep_ms| age_ms >= keep_ms / bases_per_period)
}

/// `age_ms` is the age of `old`.
fn is_due(new: &Base, old: &Base, age_ms: i64, keep_ms: Option<i64>) -> bool {
    let has_compacted = new.window_offset > old.window_offset;
    let has_erased = new.purged_below > old.purged_below || new.forced_to > old.forced_to;
    is_outgrown(old)
        || has_compacted && is_old(age_ms, keep_ms, BASES_PER_KEPT_PERIOD)
        || has_erased && is_old(age_ms, keep_ms, ERASING_BASES_PER_KEPT_PERIOD)
}

fn has_spare_generations(generation: u32) -> bool {
    let end = Branch::of_generation(generation).generations().end;
    end.saturating_sub(generation) > SPARE_GENERATIONS
}

/// The times since the last backup are read from the new generation. Returns whether the log has
/// all that they would get from the old one.
fn keeps_times_exact(before: &PartitionOffsets, now: &PartitionOffsets, log: &Bounds) -> bool {
    let are_inexact_anyway = log.compacted_to > before.end;
    now.start == before.start
        && now.start < now.end
        && now.end >= before.end
        && (log.window_offset <= before.end || are_inexact_anyway)
}

/// Asks the leaders below which offset tombstones have expired. Only a fetch of compacted offsets
/// tells that, and it may change in an idle log whose window stays.
fn purged_offsets(
    cluster: &mut Cluster,
    candidates: &[Candidate],
) -> Outcome<BTreeMap<(TopicId, i32), i64>> {
    let mut topics = BTreeSet::new();
    let mut from = BTreeMap::new();
    for Candidate { task, bounds, .. } in candidates.iter().filter(|one| one.is_compacted()) {
        topics.insert(task.topic.clone());
        let end = bounds.compacted_to.max(bounds.forced_to).min(task.end);
        from.insert(task.at(), end - 1);
    }
    let mut purged = BTreeMap::new();
    if from.is_empty() {
        return Ok(purged);
    }
    let leaders = cluster.leaders(&topics)?;
    let limits = Limits {
        partition_bytes: 1,
        ..Limits::default()
    };
    let mut ranges = cluster.fetch_ranges(&leaders, &from, limits);
    for Candidate { task, .. } in candidates {
        let range = ranges.remove(&task.at()).and_then(Result::ok);
        if let Some((_, purged_below)) = range.and_then(|range| range.compaction()) {
            purged.insert(task.of(), purged_below);
        }
    }
    Ok(purged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bases_write_a_bounded_amount_however_large_the_log_is() {
        // Each backup adds an object of 100 bytes.
        for (log_bytes, expected_bases) in [(1000, 64), (64 << 20, 3), (1 << 30, 0)] {
            let mut base = Base::default();
            base.first.add(1, log_bytes);
            let mut bases = 0;
            for _ in 0..1024 {
                base.added.add(1, 100);
                if is_outgrown(&base) {
                    base.added = Volume::default();
                    bases += 1;
                }
            }
            assert_eq!(bases, expected_bases, "{log_bytes}");
        }
    }

    #[test]
    fn an_expired_tombstone_makes_a_base_due_sooner_than_an_overwritten_value() {
        let first_due_ms = |window_offset, purged_below, keep_ms| {
            let new = Base {
                window_offset,
                purged_below,
                ..Base::default()
            };
            (0..1000).find(|age_ms| is_due(&new, &Base::default(), *age_ms, keep_ms))
        };
        assert_eq!(first_due_ms(9, 9, Some(1000)), Some(50));
        assert_eq!(first_due_ms(9, 0, Some(1000)), Some(250));
        assert_eq!(first_due_ms(0, 0, Some(1000)), None);
        assert_eq!(first_due_ms(9, 9, None), None);
    }

    #[test]
    fn a_base_waits_while_it_would_lack_records_of_the_times_since_the_last_backup() {
        let marks = |start, end| PartitionOffsets {
            start,
            end,
            ..PartitionOffsets::default()
        };
        for (now, compacted_to, window_offset, expected) in [
            (marks(0, 20), 10, 10, true),
            (marks(0, 10), 0, 0, true),
            (marks(0, 20), 15, 15, true),
            (marks(0, 20), 8, 15, false),
            (marks(5, 20), 10, 10, false),
            (marks(0, 8), 0, 0, false),
        ] {
            let log = Bounds {
                compacted_to,
                window_offset,
                ..Bounds::default()
            };
            assert_eq!(keeps_times_exact(&marks(0, 10), &now, &log), expected);
        }
    }
}
