//! Restores a tiered topic that is excluded from backups, from the objects of its tier.
//!
//! A backup of the whole cluster has the name and the settings of such a topic. Without one, the
//! topic's id is its name. The records that the tier had not uploaded are not in the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_storage::archive::index::{Entry, Page, Root};
use ottla_storage::archive::{IndexName, RECORDS_FOLDER, TIER_FOLDER, index_folder};
use ottla_store::owner::Branch;

use super::{BACKUPS_MAX, Log, Source, SourceTopic};
use crate::catalog::{Catalog, Cause, Hole, Object, Part, arrange, unless_damaged};
use crate::format::{Manifest, Topic};
use crate::parallel::in_parallel;
use crate::restore::RestoreRequest;
use crate::restore::choice::{Choice, is_wanted};
use crate::settings::TopicSettings;

/// The replication factor of a topic whose settings are not known.
const REPLICAS: i16 = 3;
/// The most partitions of such a topic. A folder with a higher number is not one of its own.
const PARTITIONS_MAX: i32 = 100_000;

/// The root of a tier's index, and all its entries.
pub(in crate::restore) type Index = (Root, Vec<Entry>);

/// The tiers in an archive whose topics get no backups.
pub(in crate::restore) struct Tiers {
    /// The name of each topic, and its settings if a backup has them.
    topics: BTreeMap<TopicId, (String, Option<TopicSettings>)>,
    backed_up: BTreeSet<TopicId>,
    /// The names of all excluded topics, also of those without a tier.
    excluded: Vec<String>,
    settings_ms: i64,
    /// Replaces `settings_ms` for the topics that only a later backup names.
    later_settings_ms: BTreeMap<TopicId, i64>,
    /// The time of the newest backup, if there is one.
    newest_ms: Option<i64>,
}

impl Tiers {
    /// Also returns the newest backup, with an entry for each such topic that it lacks.
    pub(in crate::restore) fn find(
        catalog: &Catalog,
        request: &RestoreRequest,
        now_ms: i64,
    ) -> Outcome<(Tiers, Manifest)> {
        let texts = catalog.store.list(TIER_FOLDER, None)?;
        let indexed = texts.iter().filter_map(|it| it.parse().ok().map(TopicId));
        let indexed = BTreeSet::from_iter(indexed);
        let is_renamed = |id: &TopicId| request.renames.contains_key(&id.0.to_string());
        let (mut newest, newest_ms) = match catalog.newest() {
            Ok(newest) => {
                let time_ms = newest.time_ms;
                (newest, Some(time_ms))
            }
            Err(error) if error.reason != Reason::NoArchive => return Err(error),
            Err(_) if indexed.iter().any(is_renamed) => (Manifest::default(), None),
            Err(error) => return Err(with_ids(error, &indexed)),
        };
        let whole = last_whole(catalog, &newest, request.time_ms)?;
        let backed_up = BTreeSet::from_iter(newest.topics.iter().map(|topic| topic.id));
        let mut topics = BTreeMap::new();
        for id in &indexed {
            if whole.excluded.contains(id) || is_renamed(id) && !backed_up.contains(id) {
                let known = newest.topics.iter().find(|topic| topic.id == *id);
                let name = known.map_or_else(|| id.0.to_string(), |topic| topic.name.clone());
                topics.insert(*id, (name, None));
            }
        }
        let mut named = Vec::from_iter(whole.settings.tiers);
        let mut later_settings_ms = BTreeMap::new();
        if request.time_ms.is_some() {
            // Only later backups name a topic that was created or attached just before that time.
            let later = last_whole(catalog, &newest, None)?;
            let known = BTreeSet::from_iter(named.iter().map(|it| TopicId(it.1.id)));
            for (name, settings) in later.settings.tiers {
                let id = TopicId(settings.id);
                if !known.contains(&id) && !backed_up.contains(&id) {
                    later_settings_ms.insert(id, later.time_ms);
                    named.push((name, settings));
                }
            }
        }
        for (name, settings) in named {
            let id = TopicId(settings.id);
            let is_stored =
                topics.contains_key(&id) || partition_count(catalog, RECORDS_FOLDER, id)? > 0;
            if is_stored && !is_renamed(&id) {
                topics.insert(id, (name, Some(settings)));
            }
        }
        let time_ms = newest_ms.unwrap_or(now_ms);
        for (id, (name, _)) in topics.iter().filter(|(id, _)| !backed_up.contains(*id)) {
            newest.topics.push(Topic {
                id: *id,
                name: name.clone(),
                since_ms: time_ms,
                until_ms: time_ms,
                ..Topic::default()
            });
        }
        let tiers = Tiers {
            topics,
            backed_up,
            excluded: whole.settings.excluded,
            settings_ms: whole.time_ms,
            later_settings_ms,
            newest_ms,
        };
        Ok((tiers, newest))
    }

    /// Reads the chosen topics: from their tiers those that no backup has at that time.
    pub(in crate::restore) fn read(
        &self,
        catalog: &Catalog,
        mut choice: Choice,
        request: &RestoreRequest,
    ) -> Outcome<Source> {
        let known = choice.topics.iter().chain(&choice.ended);
        let known = BTreeSet::from_iter(known.map(|topic| &topic.name));
        let is_absent = |name: &&String| is_wanted(name, request) && !known.contains(name);
        let absent = Vec::from_iter(self.excluded.iter().filter(is_absent));
        let is_tier = |topic: &mut Topic| self.topics.contains_key(&topic.id);
        let mut chosen = Vec::from_iter(choice.ended.extract_if(.., is_tier));
        let lacks_backups = |topic: &mut Topic| !self.backed_up.contains(&topic.id);
        chosen.extend(choice.topics.extract_if(.., lacks_backups));
        let time_ms = choice.time_ms;
        let mut source = match self.newest_ms {
            Some(_) => Source::read(catalog, choice, request)?,
            None => Source {
                time_ms,
                ..Source::default()
            },
        };
        for name in absent {
            let what = format!("\"{name}\" is not in the archive: the backups exclude it");
            if request.topics.iter().any(|it| spells_out(&it.0, name)) {
                let error = Error::new(Reason::NoBackupAtTime, ErrorKind::NotFound, what);
                let hint = "skip that topic with --exclude to restore the rest";
                source.obstacles.push(error.hint(hint));
            } else {
                source.notes.push(what);
            }
        }
        // The newest backup does not limit a tier, whose later records have no other copy.
        let cut_ms = Some(time_ms).filter(|ms| Some(*ms) != self.newest_ms);
        for topic in chosen {
            let name = topic.name.clone();
            match self.add(catalog, topic, cut_ms, &mut source) {
                Err(error) if error.reason == Reason::AmbiguousBranch => {
                    let what = format!("\"{name}\" cannot be restored from this branch");
                    source.obstacles.push(Error { what, ..error });
                }
                other => other?,
            }
        }
        Ok(source)
    }

    fn add(
        &self,
        catalog: &Catalog,
        Topic {
            id,
            name,
            partitions: saved,
            ..
        }: Topic,
        cut_ms: Option<i64>,
        source: &mut Source,
    ) -> Outcome {
        let known = self.topics.get(&id).and_then(|it| it.1.clone());
        let mut settings = known.unwrap_or_else(|| TopicSettings {
            replication_factor: REPLICAS,
            ..TopicSettings::default()
        });
        for top in [TIER_FOLDER, RECORDS_FOLDER] {
            settings.partitions = settings.partitions.max(partition_count(catalog, top, id)?);
        }
        let partitions = Vec::from_iter(0..settings.partitions.max(1));
        let read = in_parallel(&partitions, |it| {
            let saved_start = saved.get(*it as usize).map(|marks| marks.start);
            read_log(catalog, (id, *it), saved_start, cut_ms)
        })?;
        let mut logs = Vec::new();
        let mut flaws = Vec::new();
        let mut indexes = Vec::new();
        for (partition, (log, index, unindexed)) in (0..).zip(read) {
            indexes.extend(index);
            source.notes.extend(unindexed.map(|found| {
                format!(
                    "\"{name}\" partition {partition}: the index of its tier is gone. The objects \
                     have offsets {} to {}, and nothing shows whether earlier or later records \
                     are lost",
                    found.start,
                    found.end - 1
                )
            }));
            for part in &log.parts {
                if let Part::Hole(hole) = part {
                    flaws.push((partition, hole.to_string()));
                }
            }
            logs.push(log);
        }
        if indexes.len() == logs.len() {
            source.indexes.insert(id, indexes);
        }
        source.notes.push(format!(
            "\"{name}\" has no backup of that time, and is restored from its tier: without the \
             records that were only on the brokers' disks, and without group positions"
        ));
        if name == id.0.to_string() {
            source.notes.push(format!(
                "no backup has the name of that topic; --rename {name}=NAME gives it one"
            ));
        }
        source.topics.push(SourceTopic {
            id,
            name,
            settings,
            settings_ms: *self.later_settings_ms.get(&id).unwrap_or(&self.settings_ms),
            logs,
            flaws,
            ..SourceTopic::default()
        });
        Ok(())
    }
}

/// Whether a pattern, or one of its alternatives, is the name itself.
fn spells_out(pattern: &str, name: &str) -> bool {
    let plain = pattern
        .replace("(?:", "")
        .replace(['\\', '^', '$', '(', ')'], "");
    plain.split('|').any(|alternative| alternative == name)
}

fn with_ids(error: Error, ids: &BTreeSet<TopicId>) -> Error {
    if ids.is_empty() {
        return error;
    }
    let ids = Vec::from_iter(ids.iter().map(|id| id.0.to_string())).join(", ");
    error
        .why(format!(
            "it has the tiers of the topics with these ids: {ids}"
        ))
        .hint("--rename ID=NAME restores a topic from its tier")
}

/// Returns the last backup of the whole cluster up to that time, or an empty one.
fn last_whole(catalog: &Catalog, newest: &Manifest, time_ms: Option<i64>) -> Outcome<Manifest> {
    let by_ms = time_ms.unwrap_or(i64::MAX);
    if newest.settings.is_whole && newest.time_ms <= by_ms {
        return Ok(newest.clone());
    }
    for time_ms in catalog.times(0..=by_ms)?.rev().take(BACKUPS_MAX) {
        let manifest = catalog.intact_manifest(time_ms?)?;
        if let Some(whole) = manifest.filter(|it| it.settings.is_whole) {
            return Ok(whole);
        }
    }
    Ok(Manifest::default())
}

fn partition_count(catalog: &Catalog, top: &str, id: TopicId) -> Outcome<i32> {
    let names = catalog.store.list(&format!("{top}/{}", id.0), None)?;
    let numbers = names.iter().filter_map(|name| name.parse::<i32>().ok());
    let last = numbers.filter(|it| (0..PARTITIONS_MAX).contains(it)).max();
    Ok(last.map_or(0, |last| last + 1))
}

/// Also returns the index if it can be attached, and the log has all that the tier has; and the
/// offsets of the objects if the index is lost. `saved_start` is the log start in a kept backup.
fn read_log(
    catalog: &Catalog,
    of: (TopicId, i32),
    saved_start: Option<i64>,
    cut_ms: Option<i64>,
) -> Outcome<(Log, Option<Index>, Option<Range<i64>>)> {
    let mut branches = BTreeSet::from([catalog.branch()]);
    branches.extend(catalog.ancestry().iter().map(|claim| claim.parent));
    let mut index = newest_index(catalog, of, &branches)?;
    let mut log = match &index {
        Some((root, entries)) => of_index(of, root, entries),
        None => of_objects(catalog, of, &branches)?,
    };
    let unindexed = Some(log.offsets.clone()).filter(|it| index.is_none() && !it.is_empty());
    // Nothing deletes the objects from the start of a kept backup on.
    if let (Some(found), Some(start)) = (&unindexed, saved_start)
        && start < found.start
    {
        let hole = Hole {
            offsets: start..found.start,
            cause: Cause::Missing,
        };
        log.parts.insert(0, Part::Hole(hole));
        log.offsets.start = start;
    }
    // An attached tier that has not uploaded its tail again may end inside a transaction that its
    // root does not list. Only a copy finds that transaction, and aborts it.
    index = index.filter(|(root, _)| root.complete_from <= root.end);
    if log.offsets.is_empty() {
        index.get_or_insert_default();
    }
    if let Some(time_ms) = cut_ms {
        let end = end_at(catalog, &log, time_ms)?;
        index = index.filter(|_| end == log.offsets.end);
        log.offsets.end = end;
        log.parts.retain(|part| part.offsets().start < end);
        if let Some(Part::Object(Object { offsets, .. }) | Part::Hole(Hole { offsets, .. })) =
            log.parts.last_mut()
        {
            offsets.end = offsets.end.min(end);
        }
    }
    log.timestamp_ms = log.first_timestamp_ms(catalog)?;
    Ok((log, index, unindexed))
}

/// Returns the newest index of the latest of the branches, unless a part of it is lost. The other
/// side of a conflict may have left a higher version in an earlier branch.
/// Fails if only other branches have one, because they delete the objects that they do not need.
fn newest_index(
    catalog: &Catalog,
    of: (TopicId, i32),
    branches: &BTreeSet<Branch>,
) -> Outcome<Option<Index>> {
    let folder = index_folder(of);
    let texts = catalog.store.list(&folder, None)?;
    let names = texts.iter().rev().filter_map(|it| IndexName::parse(it));
    let mut other = None;
    let mut latest: Option<(Branch, Root)> = None;
    for name in names.filter(|name| name.is_root) {
        let root = catalog.decoded(&format!("{folder}/{name}"), name.size_bytes, |bytes| {
            Root::decode(&name, bytes).map_err(String::from)
        });
        let Some(root) = unless_damaged(root)?.flatten() else {
            return Ok(None);
        };
        let branch = Branch::of_generation(root.generation);
        if !branches.contains(&branch) {
            other = other.or(Some(branch.0));
        } else if latest.as_ref().is_none_or(|(found, _)| *found < branch) {
            latest = Some((branch, root));
        }
        if branch == catalog.branch() {
            break;
        }
    }
    if let Some((_, root)) = latest {
        let pages = in_parallel(&root.pages, |page| {
            let name = page.name;
            let page = catalog.decoded(&format!("{folder}/{name}"), name.size_bytes, |bytes| {
                Page::decode(&name, bytes).map_err(String::from)
            });
            Ok(unless_damaged(page)?.flatten())
        })?;
        let Some(pages) = pages.into_iter().collect::<Option<Vec<Page>>>() else {
            return Ok(None);
        };
        let mut entries = Vec::from_iter(pages.into_iter().flat_map(|page| page.entries));
        entries.extend_from_slice(&root.recent);
        return Ok(Some((root, entries)));
    }
    let Some(number) = other else {
        return Ok(None);
    };
    let what = "a tier belongs to another branch";
    Err(
        Error::new(Reason::AmbiguousBranch, ErrorKind::Conflict, what)
            .why(format!(
                "it has no backups, and branch {number} has continued its tier"
            ))
            .hint(format!(
                "--exclude it, and restore it separately with --branch {number}"
            )),
    )
}

fn of_index(of: (TopicId, i32), root: &Root, entries: &[Entry]) -> Log {
    let mut parts = Vec::new();
    let mut next = root.start;
    let missing = |from: i64, end: i64| {
        let cause = Cause::Missing;
        let offsets = from..end;
        (from < end).then_some(Part::Hole(Hole { offsets, cause }))
    };
    for entry in entries {
        if let Some(mut object) = Object::named(of, &entry.name.name)
            && entry.end() > next
        {
            parts.extend(missing(next, entry.from));
            object.offsets.start = entry.from.max(next);
            next = entry.end();
            parts.push(Part::Object(object));
        }
    }
    parts.extend(missing(next, root.end));
    Log {
        offsets: root.start..root.end.max(next),
        parts,
        ..Log::default()
    }
}

/// Uses the newest generation. Only the index could tell which older objects the log has, so their
/// offsets count as missing.
fn of_objects(catalog: &Catalog, of: (TopicId, i32), branches: &BTreeSet<Branch>) -> Outcome<Log> {
    let mut names = Vec::new();
    for branch in branches {
        names.extend(catalog.on_branch(*branch).names(of, None)?);
    }
    names.retain(|name| name.size_bytes().is_some());
    names.retain(|name| branches.contains(&Branch::of_generation(name.generation)));
    let generation = names.iter().map(|name| name.generation).max();
    let start = names.iter().map(|name| name.offsets.start).min();
    let start = start.unwrap_or(0);
    let parts = arrange(of, &names, generation.unwrap_or(0), start..start);
    Ok(Log {
        offsets: start..parts.last().map_or(start, |part| part.offsets().end),
        parts,
        ..Log::default()
    })
}

/// Returns the first offset that is known to have been appended after `time_ms`.
fn end_at(catalog: &Catalog, log: &Log, time_ms: i64) -> Outcome<i64> {
    let mut end = log.offsets.end;
    for object in Vec::from_iter(log.objects()).into_iter().rev() {
        let pieces = unless_damaged(catalog.outline(object))?.unwrap_or_default();
        let times = pieces.into_iter().filter_map(|piece| piece.append_metadata);
        for span in Vec::from_iter(times.flat_map(|it| it.spans)).iter().rev() {
            if span.time_ms <= time_ms {
                return Ok(end);
            }
            end = span.from.0.clamp(log.offsets.start, end);
        }
    }
    Ok(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_does_not_spell_out_a_name() {
        for pattern in ["a.b", r"a\.b", "x|a.b", "^(?:a.b|x)$"] {
            assert!(spells_out(pattern, "a.b"), "{pattern}");
        }
        for pattern in [".*", "a.*", "x|a.+", "a.b.*"] {
            assert!(!spells_out(pattern, "a.b"), "{pattern}");
        }
    }
}
