//! Reads a whole archive, without a cluster, and reports everything that is damaged or missing, and
//! the records that it has missed.
//!
//! A note is written next to each damaged object, so that readers skip the object and the next
//! backup copies its offsets again. No object is deleted.

mod tiers;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::loss::{Loss, LossCause};
use ottla_protocol::types::{LeaderEpoch, TopicId};
use ottla_storage::archive::RECORDS_FOLDER;
use parking_lot::Mutex;

use crate::backup::{HAS_DIVERGED, deletes_own_records};
use crate::catalog::{Catalog, Cause, Object, Part, Pruned, arrange, missing};
use crate::format::{Kind, Manifest, Name, PartitionOffsets, batches, describe_loss, left_out};
use crate::parallel::in_parallel;

/// How often a partition is listed again because objects have been replaced during the reads.
const LISTINGS_MAX: usize = 8;

enum Verdict {
    Sound,
    Gone,
    Damaged(String),
}

pub struct Finding {
    /// Topic, partition and offsets; `None` for a manifest or a part of a tier's index.
    pub place: Option<(String, i32, Range<i64>)>,
    pub cause: Cause,
    /// False for records that the archive was never expected to have.
    pub is_failure: bool,
    /// Whether only earlier times need the records, and no later backup reports them again.
    pub ends_with_prune: bool,
    pub detail: String,
}

#[derive(Default)]
pub struct Report {
    pub backups: usize,
    pub objects: usize,
    pub size_bytes: u64,
    pub findings: Vec<Finding>,
    /// The error, if a damage note could not be written or deleted.
    pub unnoted: Option<Error>,
    /// The topics that the newest backup has left out, or no longer has. Nothing shows whether they
    /// had records after their last backup.
    pub not_compared: Vec<String>,
}

impl Report {
    /// Fails unless the archive at `url` is sound.
    pub fn check(&self, url: &str) -> Outcome {
        let failures = || self.findings.iter().filter(|one| one.is_failure);
        let places = match failures().count() {
            0 => return Ok(()),
            1 => "1 place".to_owned(),
            count => format!("{count} places"),
        };
        if failures().any(|one| one.cause != Cause::Removed) {
            let what = format!("{url} is damaged in {places}");
            return Err(Error::new(Reason::ArchiveDamaged, ErrorKind::Corrupt, what));
        }
        let what = format!("{url} has missed records in {places}");
        let error = Error::new(Reason::ArchiveMissedRecords, ErrorKind::Corrupt, what);
        Err(error.hint(match failures().all(|one| one.ends_with_prune) {
            true => "the times that need them cannot be restored; a prune of those times ends this",
            false => "keep the backups: this lasts while the newest one lacks records of a topic",
        }))
    }
}

type RequiredOffsets = BTreeMap<(String, TopicId, i32), Required>;
/// The names of the tiered topics that the newest backup of the whole cluster excludes.
type ExcludedTiers = BTreeMap<TopicId, String>;

/// What the backups need of one partition.
#[derive(Default)]
struct Required {
    by_generation: BTreeMap<u32, OffsetRanges>,
    /// The generation and the offset from which the archive was expected to have every record.
    whole_from: Option<(u32, i64)>,
    /// The generation and the log start at the oldest time that a prune has kept.
    kept_from: Option<(u32, i64)>,
}

impl Required {
    fn expect_from(&mut self, marks: &PartitionOffsets) {
        // An empty mirror goes on at its source's log start.
        let is_mirror = |epoch| LeaderEpoch(epoch).is_of_mirror();
        if marks.end > 0 || !marks.leader_epoch.is_none_or(is_mirror) {
            let from = (marks.generation, marks.start);
            self.whole_from = Some(self.whole_from.map_or(from, |known| known.min(from)));
        }
    }
}

/// The offsets that the log contained at the time of any backup, as non-adjacent ranges.
#[derive(Default)]
struct OffsetRanges(Vec<Range<i64>>);

impl OffsetRanges {
    fn add(&mut self, mut new: Range<i64>) {
        self.0.retain(|old| {
            let is_apart = old.end < new.start || new.end < old.start;
            if !is_apart {
                new = old.start.min(new.start)..old.end.max(new.end);
            }
            is_apart
        });
        self.0.push(new);
    }

    fn end(&self) -> i64 {
        self.0.iter().map(|one| one.end).max().unwrap_or(0)
    }

    fn has(&self, offsets: &Range<i64>) -> bool {
        self.0
            .iter()
            .any(|one| one.start.max(offsets.start) < one.end.min(offsets.end))
    }
}

/// Verifies the archive. `watcher` receives the number of bytes read so far and the total.
///
/// A prune removes manifests and objects after they have been listed. A failure therefore counts
/// only if two passes in a row find it, and no prune has begun during the second.
pub fn verify(
    catalog: &Catalog,
    wanted: &dyn Fn(&str) -> bool,
    watcher: &(dyn Fn(u64, u64) + Sync),
) -> Outcome<Report> {
    let mut sound = BTreeSet::new();
    let mut earlier = Vec::new();
    for _ in 1..LISTINGS_MAX {
        let pruned = catalog.pruned()?;
        let report = verify_once(catalog, wanted, watcher, &mut sound)?;
        let failures = report.findings.iter().filter(|it| it.is_failure);
        let failures = Vec::from_iter(failures.map(|it| (it.place.clone(), it.detail.clone())));
        if failures.is_empty() || failures == earlier && catalog.pruned()? == pruned {
            return Ok(report);
        }
        earlier = failures;
    }
    verify_once(catalog, wanted, watcher, &mut sound)
}

/// `sound` has the paths of the objects that have been read and found sound.
fn verify_once(
    catalog: &Catalog,
    wanted: &dyn Fn(&str) -> bool,
    watcher: &(dyn Fn(u64, u64) + Sync),
    sound: &mut BTreeSet<String>,
) -> Outcome<Report> {
    let mut report = Report::default();
    let pruned = catalog.pruned()?;
    let (mut required, mut missed, excluded) = read_manifests(catalog, &pruned, &mut report)?;
    missed.retain(|it| wanted(&it.topic));
    let mut tiered = tiers::partitions(catalog)?;
    for id in excluded.keys() {
        tiered.extend(tiers::partitions_in(catalog, RECORDS_FOLDER, *id)?);
    }
    // Only a manifest has a topic's name.
    let mut known = excluded.clone();
    known.extend(required.keys().map(|(name, id, _)| (*id, name.clone())));
    for &(id, partition) in &tiered {
        let name = known
            .get(&id)
            .map_or_else(|| id.0.to_string(), String::clone);
        required.entry((name, id, partition)).or_default();
    }
    let mut required = Vec::from_iter(required);
    required.retain(|((topic, ..), _)| wanted(topic));
    let listings = in_parallel(&required, |((_, id, at), _)| {
        catalog.names((*id, *at), None)
    })?;
    let total = listings.iter().flatten().filter_map(Name::size_bytes).sum();
    let done = AtomicU64::new(0);
    let count = |bytes| {
        let done = done.fetch_add(bytes, Ordering::Relaxed) + bytes;
        watcher(done.min(total), total);
    };
    for (((topic, id, partition), needs), mut names) in required.into_iter().zip(listings) {
        let of = (id, partition);
        let flaws = read_objects(catalog, of, &mut names, &count, sound, &mut report)?;
        let mut lacks = Vec::new();
        if tiered.contains(&of) {
            lacks = tiers::lacks(catalog, of, &names, &flaws)?;
        }
        if excluded.contains_key(&id) {
            let last = needs.by_generation.last_key_value();
            let saved = last.map(|(generation, ranges)| (*generation, ranges.end()));
            lacks.extend(tiers::lacks_without_index(
                catalog, &topic, of, &names, saved,
            )?);
        }
        let mut last_end = 0;
        for (generation, ranges) in needs.by_generation {
            let end = ranges.end();
            // A new generation begins at the log start. The one before has the older offsets.
            let earlier_end = std::mem::replace(&mut last_end, end);
            // Damage leaves no hole if other objects cover the same offsets.
            let mut is_leading = true;
            for part in arrange(of, &names, generation, 0..end) {
                let Part::Hole(hole) = part else {
                    is_leading = false;
                    continue;
                };
                let own_start = match is_leading {
                    true => hole.offsets.start.max(earlier_end),
                    false => hole.offsets.start,
                };
                let is_pruned = needs.kept_from >= Some((generation, hole.offsets.end));
                if is_pruned && !ranges.has(&hole.offsets) {
                    continue;
                }
                let is_in_earlier = hole.offsets.end <= own_start;
                let is_lacking = hole.cause != Cause::Removed || ranges.has(&hole.offsets);
                // A backup of an earlier release, or an interrupted one, has recorded no loss.
                let is_missed = !is_in_earlier
                    && !deletes_own_records(&topic)
                    && needs
                        .whole_from
                        .is_some_and(|from| from < (generation, hole.offsets.end));
                let is_failure = is_lacking || is_missed;
                let is_recorded = missed.iter().any(|it| {
                    (it.topic_id, it.partition) == of
                        && it.cause == LossCause::Removed
                        && it.offsets.start <= own_start
                        && hole.offsets.end <= it.offsets.end
                });
                let is_unfinished = hole.offsets.start >= end && hole.cause == Cause::Missing;
                let is_expected = pruned.before_ms > 0 || is_in_earlier;
                if is_unfinished || (!is_failure && is_expected) || (is_recorded && !is_lacking) {
                    continue;
                }
                let flaw = flaws.iter().find(|(name, _)| {
                    name.generation == generation && name.offsets.contains(&hole.offsets.start)
                });
                lacks.retain(|lack| !(is_failure && lack.is_in(generation, &hole.offsets)));
                report.findings.push(Finding {
                    detail: flaw.map_or_else(|| hole.to_string(), |(_, flaw)| flaw.clone()),
                    place: Some((topic.clone(), partition, hole.offsets)),
                    cause: hole.cause,
                    is_failure,
                    ends_with_prune: !is_lacking,
                });
            }
        }
        report.findings.extend(lacks.into_iter().map(|lack| {
            Finding {
                place: lack
                    .records
                    .map(|(_, offsets)| (topic.clone(), partition, offsets)),
                cause: lack.cause,
                ends_with_prune: false,
                is_failure: true,
                detail: lack.flaw,
            }
        }));
    }
    report.findings.extend(missed.into_iter().map(|it| Finding {
        detail: describe_loss(&it),
        // Each backup records a link's gap again, until the log starts after it.
        ends_with_prune: it.cause != LossCause::Link,
        place: Some((it.topic, it.partition, it.offsets)),
        cause: Cause::Removed,
        is_failure: true,
    }));
    note_ended_topics(&catalog.last_intact(i64::MAX)?, wanted, &mut report);
    Ok(report)
}

fn note_ended_topics(newest: &Manifest, wanted: &dyn Fn(&str) -> bool, report: &mut Report) {
    let mut names = BTreeSet::from_iter(newest.lacks.iter().map(|it| left_out(it)));
    // If a log was truncated before its first backup, only this sentence has the topic's name.
    let sentences = newest.lacks.iter().filter(|it| it.contains(HAS_DIVERGED));
    let mut truncated = BTreeSet::from_iter(sentences.map(|it| left_out(it)));
    let mut replaced = BTreeSet::new();
    let live = newest
        .topics
        .iter()
        .filter(|it| it.until_ms >= newest.time_ms);
    let live = BTreeSet::from_iter(live.map(|it| it.name.as_str()));
    for topic in &newest.topics {
        if newest.diverged.contains(&topic.id) {
            truncated.insert(&topic.name);
        } else if newest.settings.is_whole && topic.until_ms < newest.time_ms {
            let is_new = names.insert(&topic.name);
            if is_new && live.contains(topic.name.as_str()) {
                replaced.insert(topic.name.as_str());
            }
        }
    }
    for name in truncated.into_iter().filter(|name| wanted(name)) {
        report.findings.push(Finding {
            place: None,
            cause: Cause::Removed,
            is_failure: true,
            ends_with_prune: false,
            detail: format!("the log of {name} was truncated; the next backup copies it again"),
        });
    }
    names.retain(|name| wanted(name) && !deletes_own_records(name));
    report.not_compared = names
        .into_iter()
        .map(|name| match replaced.contains(name) {
            true => format!("an earlier topic named {}", name.escape_debug()),
            false => name.escape_debug().to_string(),
        })
        .collect();
}

fn read_manifests(
    catalog: &Catalog,
    pruned: &Pruned,
    report: &mut Report,
) -> Outcome<(RequiredOffsets, Vec<Loss>, ExcludedTiers)> {
    let times: Vec<i64> = catalog.times(0..=i64::MAX)?.collect::<Outcome<_>>()?;
    if times.is_empty() {
        return Err(catalog.no_backup());
    }
    let required = Mutex::new(RequiredOffsets::new());
    // An earlier release does not carry the losses into its manifests, so all manifests count.
    let losses = Mutex::new(Manifest::default());
    let excluded = Mutex::new((0, ExcludedTiers::new()));
    let flaws = in_parallel(&times, |time_ms| {
        let manifest = match catalog.manifest(*time_ms) {
            Err(error) if error.reason == Reason::ArchiveDamaged => return Ok(Some(error.what)),
            other => other?,
        };
        if manifest.settings.is_whole {
            let mut newest = excluded.lock();
            if *time_ms > newest.0 {
                let all = manifest.settings.tiers.iter();
                let names = all.map(|(name, it)| (TopicId(it.id), name.clone()));
                *newest = (*time_ms, names.collect());
            }
        }
        let kept = manifest
            .missed
            .into_iter()
            .filter(|it| it.found_ms > pruned.before_ms);
        losses.lock().add_missed(kept);
        let mut required = required.lock();
        for topic in manifest
            .topics
            .into_iter()
            .filter(|topic| pruned.keeps(topic.until_ms))
        {
            for (partition, marks) in (0..).zip(topic.partitions) {
                let needs = required
                    .entry((topic.name.clone(), topic.id, partition))
                    .or_default();
                if *time_ms >= pruned.before_ms {
                    needs.expect_from(&marks);
                }
                if topic.until_ms <= pruned.before_ms {
                    needs.kept_from = needs.kept_from.max(Some((marks.generation, marks.start)));
                }
                needs
                    .by_generation
                    .entry(marks.generation)
                    .or_default()
                    .add(marks.start..marks.end);
            }
        }
        Ok(None)
    })?;
    report.backups = times.len();
    let finding = |detail| Finding {
        place: None,
        cause: Cause::Damaged,
        is_failure: true,
        ends_with_prune: false,
        detail,
    };
    report
        .findings
        .extend(flaws.into_iter().flatten().map(finding));
    let missed = losses.into_inner().missed;
    Ok((required.into_inner(), missed, excluded.into_inner().1))
}

/// Verifies the objects and updates the damage notes, both in the store and in `names`. Returns
/// each damaged object with a description of the damage.
fn read_objects(
    catalog: &Catalog,
    of: (TopicId, i32),
    names: &mut Vec<Name>,
    count: &(dyn Fn(u64) + Sync),
    sound: &mut BTreeSet<String>,
    report: &mut Report,
) -> Outcome<Vec<(Name, String)>> {
    let mut verdicts = judge_all(&catalog.reusing_memory(), of, names, count, sound)?;
    let objects = Vec::from_iter(names.iter().filter_map(|name| Object::named(of, name)));
    report.objects += objects.len();
    report.size_bytes += objects.iter().map(|it| it.size_bytes).sum::<u64>();
    let notes = Vec::from_iter(names.extract_if(.., |name| matches!(name.kind, Kind::Damaged(_))));
    let mut flaws = Vec::new();
    for object in objects {
        let flaw = match verdicts.remove(&object.path()) {
            Some(Verdict::Damaged(flaw)) => Some(flaw),
            Some(Verdict::Gone) => Some(missing(&object.path()).what),
            Some(Verdict::Sound) | None => {
                sound.insert(object.path());
                None
            }
        };
        let noted = match (&flaw, notes.contains(&object.note())) {
            (Some(_), false) => catalog.store.put(&object.note_path(), Vec::new()),
            (None, true) => catalog.store.delete(&object.note_path()),
            _ => Ok(()),
        };
        if let Err(error) = noted {
            report.unnoted = Some(error.into());
        }
        if let Some(flaw) = flaw {
            names.push(object.note());
            flaws.push((object.name, flaw));
        }
    }
    Ok(flaws)
}

/// Returns a verdict for the path of each object in `names`. If an object is gone, a tier may have
/// replaced it, so `names` is listed again and the new objects are read too.
fn judge_all(
    catalog: &Catalog,
    of: (TopicId, i32),
    names: &mut Vec<Name>,
    count: &(dyn Fn(u64) + Sync),
    sound: &BTreeSet<String>,
) -> Outcome<BTreeMap<String, Verdict>> {
    let mut verdicts = BTreeMap::new();
    for listing in 0..=LISTINGS_MAX {
        let mut new = Vec::from_iter(names.iter().filter_map(|name| Object::named(of, name)));
        new.retain(|object| !verdicts.contains_key(&object.path()));
        let found = in_parallel(&new, |object| {
            let verdict = match sound.contains(&object.path()) {
                true => Ok(Verdict::Sound),
                false => judge(catalog, object),
            };
            verdict.inspect(|_| count(object.size_bytes))
        })?;
        let gone = new.iter().zip(&found);
        let gone = gone.filter(|(_, verdict)| matches!(verdict, Verdict::Gone));
        let gone = BTreeSet::from_iter(gone.map(|(object, _)| object.name.to_string()));
        verdicts.extend(new.iter().map(Object::path).zip(found));
        if gone.is_empty() {
            break;
        } else if listing < LISTINGS_MAX {
            *names = catalog.names(of, None)?;
        } else {
            names.retain(|name| !gone.contains(&name.to_string()));
        }
    }
    Ok(verdicts)
}

/// Reads the objects of a partition, and updates their damage notes.
pub(crate) fn note_damage(catalog: &Catalog, of: (TopicId, i32)) -> Outcome {
    let mut names = catalog.names(of, None)?;
    let mut report = Report::default();
    read_objects(
        catalog,
        of,
        &mut names,
        &|_| {},
        &mut BTreeSet::new(),
        &mut report,
    )?;
    report.unnoted.map_or(Ok(()), Err)
}

/// Reads one object, and returns whether it is there and damaged.
pub(crate) fn is_damaged(catalog: &Catalog, object: &Object) -> Outcome<bool> {
    Ok(matches!(judge(catalog, object)?, Verdict::Damaged(_)))
}

fn judge(catalog: &Catalog, object: &Object) -> Outcome<Verdict> {
    let pieces = match catalog.read_exactly(object) {
        Ok(Some(pieces)) => pieces,
        Ok(None) => return Ok(Verdict::Gone),
        Err(error) if error.reason == Reason::ArchiveDamaged => {
            return Ok(Verdict::Damaged(error.what));
        }
        Err(error) => return Err(error),
    };
    // Also check the producers' batch CRCs, which cover the path from the broker into the object.
    let mut all = pieces.iter().flat_map(|piece| batches(&piece.batches));
    let Some(bad) = all.find(|batch| !batch.crc_is_valid()) else {
        return Ok(Verdict::Sound);
    };
    let path = object.path();
    let offset = bad.base_offset().0;
    let flaw = format!("{path} has a damaged batch at offset {offset}");
    Ok(Verdict::Damaged(flaw))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use ottla_store::fake::Fake;

    use super::*;
    use crate::format::Topic;
    use crate::prune::prune;

    #[test]
    fn a_prune_during_the_verification_is_no_damage() {
        let fake = Fake::immediate("/archive");
        let pruner = Catalog::open_for(fake.store("pruner"), "cluster").unwrap();
        for time_ms in [1000, 2000] {
            let topic = Topic {
                name: "t".to_owned(),
                since_ms: 1000,
                until_ms: time_ms,
                ..Topic::default()
            };
            let manifest = Manifest {
                time_ms,
                topics: vec![topic],
                ..Manifest::default()
            };
            pruner.publish(manifest).unwrap();
        }
        let has_pruned = AtomicBool::new(false);
        let store = fake.scripted_store("verifier", move |request| {
            let is_first_backup = request.to_string().contains("/1000.json");
            if is_first_backup && !has_pruned.swap(true, Ordering::Relaxed) {
                prune(&pruner, 2000, false).unwrap();
            }
            None
        });
        let report = verify(&Catalog::open(store).unwrap(), &|_| true, &|_, _| {}).unwrap();
        assert_eq!((report.backups, report.findings.len()), (1, 0));
    }

    #[test]
    fn a_log_that_was_truncated_before_its_first_backup_fails_the_archive() {
        let newest = Manifest {
            lacks: vec![
                "a is left out: a-0 has diverged from the log that was archived".to_owned(),
                "b is left out: the partition has no leader".to_owned(),
            ],
            diverged: BTreeSet::from([TopicId::default()]),
            ..Manifest::default()
        };
        for (topic, expected) in [("a", Some(Reason::ArchiveMissedRecords)), ("b", None)] {
            let mut report = Report::default();
            note_ended_topics(&newest, &|name| name == topic, &mut report);
            assert_eq!(report.check("url").err().map(|it| it.reason), expected);
        }
    }
}
