//! Removes the backups before a given time, and the objects that only those backups need.
//!
//! The order of the steps makes a prune safe to interrupt and to repeat: first write the record of
//! what is pruned, then for each partition write a note and delete its objects, then delete the
//! manifests. Only offsets that a kept manifest has passed are deleted, and the objects of topics
//! that are gone for good (`purged.rs`), so a concurrent writer loses nothing. The objects of a
//! tiered log stay (`in_use.rs`), and so do those that a damaged base replaces (`bases.rs`). Other
//! branches are removed whole or not at all (`branches.rs`).

mod bases;
mod branches;
mod in_use;
mod inherited;
mod lost_tiers;
mod purged;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_client::error::Outcome;
use ottla_protocol::types::TopicId;

use crate::catalog::{Catalog, Pruned, folder};
use crate::format::{Kind, Manifest, Name, PartitionOffsets, Topic};
use crate::parallel::in_parallel;
use crate::settings::Settings;
pub use branches::remove_branch;
use in_use::InUse;

/// How many backups are searched for the last one that has the cluster-wide settings.
const BACKUPS_MAX: usize = 200;
/// The number of deletions after which a prune looks again for a tier that is new.
const DELETIONS_PER_CHECK: usize = 100;
/// The value of [`Pruned::before_ms`] in a branch that has been removed.
const REMOVED_MS: i64 = i64::MAX;

#[derive(Debug, Default)]
pub struct Report {
    pub backups: usize,
    pub objects: usize,
    pub size_bytes: u64,
    /// Any time from this one on can still be restored. It is 0 if nothing was ever pruned.
    pub kept_from_ms: i64,
}

/// The offsets of one partition that the kept backups need.
#[derive(Default)]
struct Needs {
    /// The offsets in the last backup up to the oldest kept time. All later offsets are needed too.
    /// It is `None` if the topic was purged, so that no backup can list them any more.
    last: Option<PartitionOffsets>,
    /// False once the topic has been purged or excluded. The records in `last` are then not
    /// needed.
    exists: bool,
    /// The offsets in the earlier backups that are kept.
    earlier: Vec<PartitionOffsets>,
}

/// Keeps every time from `from_ms` on restorable, which requires keeping the last backup before it.
pub fn prune(catalog: &Catalog, from_ms: i64, dry_run: bool) -> Outcome<Report> {
    catalog.check_no_conflict()?;
    catalog.newest()?;
    let before = catalog.pruned()?;
    let oldest = catalog.last_intact(from_ms.max(before.before_ms))?;
    if oldest.time_ms == 0 {
        return Ok(Report::default());
    }
    let whole = last_whole(catalog, oldest.time_ms)?;
    let (mut pruned, mut earlier) = choose(catalog, &oldest, whole.as_ref())?;
    for backup in bases::irreplaceable(catalog, &oldest, &before, &pruned, dry_run)? {
        pruned.except_ms.insert(backup.time_ms);
        earlier.push(backup);
    }
    // A running backup reads this record before it publishes, and `needs` finds one that has.
    if !dry_run && pruned != before {
        catalog.put_pruned(&pruned)?;
    }
    earlier.extend(bases::overtaking(catalog, &oldest)?);
    let mut needs = needs(catalog, &before, &pruned, &oldest)?;
    if let Some(whole) = &whole {
        let partitions = purged::partitions(catalog, whole, &pruned)?;
        needs.extend(partitions.into_iter().map(|of| (of, Needs::default())));
    }
    for topic in earlier.iter().flat_map(Manifest::current) {
        for (partition, marks) in (0..).zip(&topic.partitions) {
            let needs = needs.entry((topic.id, partition));
            needs.and_modify(|needs| needs.earlier.push(*marks));
        }
    }
    let needs = Vec::from_iter(needs);
    let sizes = in_parallel(&needs, |(of, needs)| {
        prune_partition(catalog, *of, needs, dry_run)
    })?;
    let times = catalog.stored_times(0..=pruned.before_ms)?;
    let mut times: Vec<i64> = times.collect::<Outcome<_>>()?;
    times.retain(|time_ms| !pruned.keeps(*time_ms));
    if !dry_run {
        in_parallel(&times, |time_ms| catalog.delete_manifest(*time_ms))?;
    }
    let mut report = Report {
        backups: times.len(),
        objects: sizes.iter().map(Vec::len).sum(),
        size_bytes: sizes.iter().flatten().sum(),
        kept_from_ms: pruned.before_ms,
    };
    branches::prune_replaced(catalog, from_ms, dry_run, &mut report)?;
    Ok(report)
}

fn is_removed(catalog: &Catalog) -> Outcome<bool> {
    Ok(catalog.pruned()?.before_ms == REMOVED_MS)
}

/// Returns the last backup of the whole cluster up to `by_ms`.
fn last_whole(catalog: &Catalog, by_ms: i64) -> Outcome<Option<Manifest>> {
    for time_ms in catalog.times(0..=by_ms)?.rev().take(BACKUPS_MAX) {
        let manifest = catalog.intact_manifest(time_ms?)?;
        if manifest.as_ref().is_some_and(|one| one.settings.is_whole) {
            return Ok(manifest);
        }
    }
    Ok(None)
}

/// Decides what to prune, and also returns the earlier backups that are kept. A topic loses its
/// last backup only if a later backup of the whole cluster shows it as purged or excluded.
fn choose(
    catalog: &Catalog,
    oldest: &Manifest,
    whole: Option<&Manifest>,
) -> Outcome<(Pruned, Vec<Manifest>)> {
    let is_gone = |topic: &Topic| whole.is_some_and(|whole| shows_gone(whole, topic));
    let lasts = oldest.topics.iter().filter(|topic| !is_gone(topic));
    let mut except_ms = BTreeSet::from_iter(lasts.map(|topic| topic.until_ms));
    except_ms.extend(whole.map(|whole| whole.time_ms));
    except_ms.remove(&oldest.time_ms);
    let mut earlier = Vec::new();
    for time_ms in &except_ms {
        earlier.extend(catalog.intact_manifest(*time_ms)?);
    }
    let pruned = Pruned {
        before_ms: oldest.time_ms,
        except_ms,
    };
    Ok((pruned, earlier))
}

/// A deleted topic is not gone until it is purged: it may have been undeleted since, and a running
/// backup then relies on its objects.
fn shows_gone(whole: &Manifest, topic: &Topic) -> bool {
    let exists = whole
        .existing
        .as_ref()
        .is_some_and(|all| all.contains(&topic.id));
    (!exists || whole.excluded.contains(&topic.id))
        && whole.time_ms > topic.until_ms
        && whole.lack_of(&topic.name).is_none()
        && has_seen_all(whole)
}

/// A backup made by a user with limited permissions may not have seen every topic.
fn has_seen_all(whole: &Manifest) -> bool {
    let mut lacks = whole.settings.lacks.iter();
    !lacks.any(|lack| Settings::is_lack_of_cluster(lack))
}

fn needs(
    catalog: &Catalog,
    before: &Pruned,
    pruned: &Pruned,
    oldest: &Manifest,
) -> Outcome<BTreeMap<(TopicId, i32), Needs>> {
    // This manifest lists the topics that the previous prune dropped, and may not have finished
    // deleting.
    let mut known = catalog
        .intact_manifest(before.before_ms)?
        .unwrap_or_default();
    known.carry(oldest);
    let newest = catalog.newest()?;
    let later = newest
        .topics
        .iter()
        .filter(|topic| topic.until_ms > oldest.time_ms);
    let later = BTreeSet::from_iter(later.map(|topic| topic.id));
    let mut all = BTreeMap::new();
    for topic in &known.topics {
        // The topic was excluded for a while and pruned, and is being archived again.
        if later.contains(&topic.id) && !before.keeps(topic.until_ms) {
            continue;
        }
        let exists = pruned.keeps(topic.until_ms) || later.contains(&topic.id);
        for (partition, &last) in (0..).zip(&topic.partitions) {
            let needs = Needs {
                last: Some(last),
                exists,
                earlier: Vec::new(),
            };
            all.insert((topic.id, partition), needs);
        }
    }
    Ok(all)
}

impl Needs {
    fn has(&self, name: &Name) -> bool {
        let Name {
            generation,
            offsets,
            ..
        } = name;
        let is_later = |last: PartitionOffsets| {
            let from = if self.exists { last.start } else { last.end };
            (*generation, offsets.end) > (last.generation, from)
        };
        let overlaps =
            |marks: &PartitionOffsets| marks.generation == *generation && marks.needs(offsets);
        self.last.is_some_and(is_later) || self.earlier.iter().any(overlaps)
    }

    /// Returns whether a kept backup or a writer inspects the holes of this generation.
    fn is_read(&self, generation: u32) -> bool {
        let last = self.last.as_ref().filter(|_| self.exists);
        let mut all = self.earlier.iter().chain(last);
        all.any(|marks| marks.generation == generation)
    }
}

/// Prunes one partition. Returns the sizes of the deleted objects.
fn prune_partition(
    catalog: &Catalog,
    of: (TopicId, i32),
    needs: &Needs,
    dry_run: bool,
) -> Outcome<Vec<u64>> {
    let mut names = catalog.deletable_names(of)?;
    if !dry_run {
        inherited::shorten_notes(catalog, of, needs, &mut names)?;
    }
    names.retain(|name| !needs.has(name));
    if names.iter().any(|name| name.kind != Kind::Removed) {
        let in_use = InUse::read(catalog, of)?;
        names.retain(|name| !in_use.has(name));
    }
    names.sort_by_key(|name| (name.generation, name.offsets.start));
    let mut notes: Vec<Name> = Vec::new();
    for name in names.iter().filter(|name| needs.is_read(name.generation)) {
        let Range { start, end } = name.offsets;
        match notes.last_mut() {
            Some(note) if note.generation == name.generation && start <= note.offsets.end => {
                note.offsets.end = note.offsets.end.max(end);
            }
            _ => notes.push(Name {
                kind: Kind::Removed,
                ..name.clone()
            }),
        }
    }
    if dry_run {
        return Ok(names.iter().filter_map(Name::size_bytes).collect());
    }
    let path = |name: &Name| format!("{}/{name}", folder(of));
    for note in notes.iter().filter(|note| !names.contains(note)) {
        catalog.store.put(&path(note), Vec::new())?;
    }
    names.retain(|name| !notes.contains(name));
    let mut sizes = Vec::new();
    for names in names.chunks(DELETIONS_PER_CHECK) {
        let in_use = InUse::read(catalog, of)?;
        for name in names.iter().filter(|name| !in_use.has(name)) {
            catalog.store.delete(&path(name))?;
            sizes.extend(name.size_bytes());
        }
    }
    Ok(sizes)
}
