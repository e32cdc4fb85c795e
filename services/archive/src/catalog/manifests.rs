//! The backups of an archive. Manifests are stored in one folder per day, so that finding one takes
//! two short listings.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_state::time_text;

use super::{Catalog, missing, unless_damaged};
use crate::format::{Manifest, SIZE_BYTES_MAX};

const DAY_MS: i64 = 86_400_000;

fn day(time_ms: i64) -> String {
    time_text(time_ms)[.."2026-12-18".len()].to_owned()
}

impl Catalog {
    fn manifest_path(&self, time_ms: i64) -> String {
        self.own_path(&format!("manifests/{}/{time_ms}.json", day(time_ms)))
    }

    /// Returns the backup times in ascending order. A day's folder is listed only when the iterator
    /// reaches it.
    pub fn times(
        &self,
        within: RangeInclusive<i64>,
    ) -> Outcome<impl DoubleEndedIterator<Item = Outcome<i64>>> {
        let pruned = self.pruned()?;
        let is_kept = move |time: &Outcome<i64>| !matches!(time, Ok(ms) if !pruned.keeps(*ms));
        Ok(self.stored_times(within)?.filter(is_kept))
    }

    /// Like `times`, but includes backups that have been pruned and not yet deleted.
    pub(crate) fn stored_times(
        &self,
        within: RangeInclusive<i64>,
    ) -> Outcome<impl DoubleEndedIterator<Item = Outcome<i64>>> {
        let wanted = day(*within.start())..=day(*within.end());
        let mut days = if wanted.start() == wanted.end() {
            vec![wanted.start().clone()]
        } else {
            self.store.list(&self.own_path("manifests"), None)?
        };
        days.retain(|day| wanted.contains(day) && day.len() == wanted.end().len());
        Ok(days.into_iter().flat_map(move |day| {
            let folder = self.own_path(&format!("manifests/{day}"));
            let time = |name: &String| {
                let time_ms = name.strip_suffix(".json")?.parse().ok()?;
                let is_in_place = self.manifest_path(time_ms) == format!("{folder}/{name}");
                (is_in_place && within.contains(&time_ms)).then_some(Ok(time_ms))
            };
            match self.store.list(&folder, None) {
                Ok(names) => names.iter().filter_map(time).collect(),
                Err(error) => vec![Err(Error::from(error))],
            }
        }))
    }

    pub fn manifest(&self, time_ms: i64) -> Outcome<Manifest> {
        let path = self.manifest_path(time_ms);
        let read = self.decoded(&path, SIZE_BYTES_MAX, |bytes| {
            Manifest::decode(bytes, &self.cluster_id, time_ms)
        });
        let read = read.and_then(|found| found.ok_or_else(|| missing(&path)));
        read.map_err(|error| match error.reason {
            Reason::ArchiveDamaged => {
                error.hint("remove that file: the other backups do not need it")
            }
            _ => error,
        })
    }

    /// Like `manifest`, but returns `None` if the manifest is damaged or missing.
    pub(crate) fn intact_manifest(&self, time_ms: i64) -> Outcome<Option<Manifest>> {
        unless_damaged(self.manifest(time_ms))
    }

    pub fn at_or_before(&self, time_ms: i64) -> Outcome<Option<Manifest>> {
        let found = self.times(0..=time_ms)?.next_back();
        found.map(|time_ms| self.manifest(time_ms?)).transpose()
    }

    pub fn at_or_after(&self, time_ms: i64) -> Outcome<Option<Manifest>> {
        let found = self.times(time_ms..=i64::MAX)?.next();
        found.map(|time_ms| self.manifest(time_ms?)).transpose()
    }

    /// Returns the latest backup, or an error if there is none.
    pub fn newest(&self) -> Outcome<Manifest> {
        let latest = self.at_or_before(i64::MAX)?;
        self.without_pruned(latest.ok_or_else(|| self.no_backup())?)
    }

    /// Removes the deleted topics and the losses that were pruned after the manifest was written.
    fn without_pruned(&self, mut manifest: Manifest) -> Outcome<Manifest> {
        let pruned = self.pruned()?;
        manifest.topics.retain(|topic| pruned.keeps(topic.until_ms));
        manifest.missed.retain(|it| it.found_ms > pruned.before_ms);
        Ok(manifest)
    }

    pub(crate) fn delete_manifest(&self, time_ms: i64) -> Outcome {
        Ok(self.store.delete(&self.manifest_path(time_ms))?)
    }

    pub(crate) fn no_backup(&self) -> Error {
        let what = format!("{} has no finished backup", self.url());
        Error::new(Reason::NoArchive, ErrorKind::NotFound, what)
            .hint("`ottla backup create` resumes an interrupted backup")
    }

    /// Returns the last undamaged manifest up to `by_ms`, which a writer builds on. A damaged
    /// manifest must not prevent the next backup.
    pub(crate) fn last_intact(&self, by_ms: i64) -> Outcome<Manifest> {
        // The backup is usually of the same day, and then the days need not be listed.
        let midnight_ms = if (1..i64::MAX).contains(&by_ms) {
            by_ms - by_ms % DAY_MS
        } else {
            0
        };
        let earlier = (midnight_ms > 0).then(|| 0..=midnight_ms - 1);
        for within in std::iter::once(midnight_ms..=by_ms).chain(earlier) {
            for time_ms in self.times(within)?.rev() {
                if let Some(manifest) = self.intact_manifest(time_ms?)? {
                    return self.without_pruned(manifest);
                }
            }
        }
        Ok(Manifest::default())
    }

    /// Returns whether a kept backup of any branch has the topic.
    pub fn has_backup_of(&self, topic_id: TopicId) -> Outcome<bool> {
        for branch in self.branches()?.iter().rev() {
            let newest = branch.last_intact(i64::MAX)?;
            if newest.topics.iter().any(|topic| topic.id == topic_id) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes the manifest, which completes the backup. All of its objects must already be stored.
    pub fn publish(&self, mut manifest: Manifest) -> Outcome {
        if !self.pruned()?.keeps(manifest.time_ms) {
            let what = "the archive was pruned beyond the time of this backup while the backup \
                 was running";
            return Err(Error::new(Reason::BackupIncomplete, ErrorKind::Other, what));
        }
        let last = self.last_intact(manifest.time_ms)?;
        let kept = BTreeSet::from_iter(last.topics.iter().map(|topic| topic.id));
        for topic in manifest.current() {
            if topic.since_ms < topic.until_ms && !kept.contains(&topic.id) {
                let what = format!(
                    "the earlier backups of {} were pruned while this backup was running",
                    topic.name
                );
                return Err(Error::new(Reason::BackupIncomplete, ErrorKind::Other, what));
            }
        }
        if self.has_pruned_generation_of(&manifest, &last)? {
            let what = "a base replaced objects of this backup while the backup was running, \
                 and they were pruned";
            return Err(Error::new(Reason::BackupIncomplete, ErrorKind::Other, what));
        }
        manifest.carry(&last);
        self.put_manifest(&manifest)?;
        // Each of two concurrent writers looks for the other after it has written, so at least one
        // of them sees both manifests.
        if manifest.carry(&self.last_intact(manifest.time_ms - 1)?) {
            self.put_manifest(&manifest)?;
        }
        // A backup of other topics may have started later and finished earlier. Add these topics to
        // its manifest.
        let mut time_ms = manifest.time_ms;
        while let Some(next_ms) = self.times(time_ms + 1..=i64::MAX)?.next() {
            time_ms = next_ms?;
            let mut later = self.last_intact(time_ms)?;
            if !later.carry(&manifest) {
                break;
            }
            self.put_manifest(&later)?;
        }
        Ok(())
    }

    /// Returns whether a prune has reached a base that an earlier backup finished meanwhile.
    fn has_pruned_generation_of(&self, manifest: &Manifest, last: &Manifest) -> Outcome<bool> {
        let last = last.partition_offsets();
        for (of, own) in manifest.partition_offsets() {
            if let Some(other) = last.get(&of)
                && other.generation > own.generation
                && other.base.replaces_ms > 0
                && self.pruned()?.before_ms >= other.base.time_ms
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn put_manifest(&self, manifest: &Manifest) -> Outcome {
        let bytes = manifest.encode(&self.cluster_id).map_err(|error| {
            Error::new(
                Reason::StoreFailed,
                ErrorKind::Other,
                "cannot write a manifest",
            )
            .why(error.to_string())
        })?;
        let path = self.manifest_path(manifest.time_ms);
        Ok(self.store.put(&path, vec![bytes.into()])?)
    }
}
