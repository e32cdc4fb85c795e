//! Removes whole branches. A prune removes only those that the owner's kept backups have replaced.
//! A lost cluster that was never restored, and the other side of a conflict, stay until a command
//! names them.

use std::collections::BTreeSet;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_storage::archive::{
    IndexName, RECORDS_FOLDER, REMOVED_BRANCHES_FOLDER, checksum, index_folder,
};
use ottla_store::owner::{Branch, Cause};

use super::lost_tiers::LostTiers;
use super::{REMOVED_MS, Report, is_removed, shows_gone};
use crate::catalog::{Catalog, Pruned, folder};
use crate::format::{Manifest, Name};
use crate::parallel::in_parallel;

/// Removes the earlier branches that no time from `from_ms` on needs, and finishes earlier
/// removals, whose objects a tier may have released since.
pub(super) fn prune_replaced(
    catalog: &Catalog,
    from_ms: i64,
    dry_run: bool,
    report: &mut Report,
) -> Outcome {
    let is_owner = catalog.owner().map(|it| it.owner) == Some(catalog.branch());
    if !is_owner || catalog.claims().is_empty() {
        return Ok(());
    }
    for other in catalog.branches()?.iter().filter(|it| !it.has_writer()) {
        if is_removed(other)? || is_replaced(other, catalog, from_ms)? {
            remove(other, false, dry_run, report)?;
        }
    }
    Ok(())
}

/// Returns whether a later branch on the way to the owner's had all topics of `earlier` by
/// `from_ms`, because it is the same cluster's, or because `earlier` was restored into it.
fn is_replaced(earlier: &Catalog, owner: &Catalog, from_ms: i64) -> Outcome<bool> {
    let last = earlier.last_intact(i64::MAX)?;
    let is_last = earlier.times(0..=i64::MAX)?.next_back().transpose()? == Some(last.time_ms);
    if !is_last || last.time_ms > from_ms {
        return Ok(false);
    }
    let ancestry = owner.ancestry();
    let since = ancestry.iter().position(|it| it.parent == earlier.branch());
    let mut is_same_cluster = since.is_some();
    for claim in &ancestry[since.unwrap_or(0)..] {
        is_same_cluster &= owner.continues_parent(claim);
        let later = owner.on_branch(claim.branch).last_intact(from_ms)?;
        if later.settings.is_whole && later.time_ms > last.time_ms {
            let continues = is_same_cluster && has_topics_of(&later, &last);
            if continues || earlier.was_restored(&last, &later)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn has_topics_of(later: &Manifest, earlier: &Manifest) -> bool {
    let saved = BTreeSet::from_iter(later.topics.iter().map(|topic| topic.id));
    let mut topics = earlier.topics.iter();
    topics.all(|topic| saved.contains(&topic.id) || shows_gone(later, topic))
}

/// Removes all backups of the catalog's branch, and its objects except those that another
/// cluster's tier lists or a later branch inherits.
pub fn remove_branch(catalog: &Catalog, dry_run: bool) -> Outcome<Report> {
    catalog.check_no_conflict()?;
    if catalog.has_writer() {
        let what = format!("branch {} cannot be removed", catalog.branch());
        let why = "it is the branch of the archive's owner, or the archive has no owner";
        return Err(Error::new(Reason::BranchInUse, ErrorKind::Conflict, what).why(why));
    }
    let mut report = Report::default();
    remove(catalog, true, dry_run, &mut report)?;
    Ok(report)
}

fn remove(catalog: &Catalog, is_named: bool, dry_run: bool, report: &mut Report) -> Outcome {
    let removed = Pruned {
        before_ms: REMOVED_MS,
        except_ms: BTreeSet::new(),
    };
    let is_new = catalog.pruned()? != removed;
    // No backup shows whether a side of a conflict has left tiered records in the common branch.
    let mut claims = catalog.claims().iter();
    let is_shared = claims.any(|it| (it.parent, it.cause) == (catalog.branch(), Cause::Conflict));
    if !dry_run && (is_named || is_new && !is_shared) {
        // Only the owner's brokers know which index is in use, so they delete the others.
        let note = format!("{REMOVED_BRANCHES_FOLDER}/{}", catalog.branch());
        catalog.store.put(&note, Vec::new())?;
    }
    if !dry_run && is_new {
        catalog.put_pruned(&removed)?;
    }
    let owner = catalog.owner().map_or(Branch::FIRST, |record| record.owner);
    let excluded = catalog.on_branch(owner).last_intact(i64::MAX)?.excluded;
    let tiers = LostTiers::of(catalog, is_named)?;
    let sizes = in_parallel(&partitions(catalog)?, |of| {
        let is_lost = match &tiers {
            Some(tiers) => tiers.remove(catalog, *of, dry_run)?,
            None => false,
        };
        let mut names = catalog.deletable_names(*of)?;
        if !is_lost && !names.is_empty() {
            // A tier without backups may have lost its index, which a repair builds from these.
            let listed = listed_objects(catalog, *of)?;
            let listed = listed.filter(|it| !it.is_empty() || !excluded.contains(&of.0));
            let is_unlisted =
                |name: &Name, all: &BTreeSet<String>| !all.contains(&name.to_string());
            names.retain(|name| listed.as_ref().is_some_and(|all| is_unlisted(name, all)));
        }
        for name in names.iter().filter(|_| !dry_run) {
            catalog.store.delete(&format!("{}/{name}", folder(*of)))?;
        }
        Ok(Vec::from_iter(names.iter().filter_map(Name::size_bytes)))
    })?;
    let times: Vec<i64> = catalog
        .stored_times(0..=i64::MAX)?
        .collect::<Outcome<_>>()?;
    if !dry_run {
        in_parallel(&times, |time_ms| catalog.delete_manifest(*time_ms))?;
    }
    report.backups += times.len();
    report.objects += sizes.iter().map(Vec::len).sum::<usize>();
    report.size_bytes += sizes.iter().flatten().sum::<u64>();
    Ok(())
}

fn partitions(catalog: &Catalog) -> Outcome<Vec<(TopicId, i32)>> {
    let mut all = Vec::new();
    for id in catalog.store.list(RECORDS_FOLDER, None)? {
        let names = catalog
            .store
            .list(&format!("{RECORDS_FOLDER}/{id}"), None)?;
        let parse = |name: &String| Some((TopicId(id.parse().ok()?), name.parse::<i32>().ok()?));
        all.extend(names.iter().filter_map(parse));
    }
    Ok(all)
}

/// Returns the names that any root or page of the partition's tier has, or `None` if a part of the
/// index cannot be read. No later index adds an object of a branch that has no writer.
fn listed_objects(catalog: &Catalog, of: (TopicId, i32)) -> Outcome<Option<BTreeSet<String>>> {
    let index = index_folder(of);
    let stored = catalog.store.list(&index, None)?;
    let mut listed = BTreeSet::new();
    for text in &stored {
        let Some(name) = IndexName::parse(text) else {
            return Ok(None);
        };
        let bytes = catalog
            .store
            .get(&format!("{index}/{text}"), name.size_bytes)?;
        let Some(bytes) = bytes.filter(|bytes| checksum(bytes) == name.checksum) else {
            return Ok(None);
        };
        // Names are JSON strings without escapes.
        for word in String::from_utf8_lossy(&bytes).split('"') {
            if Name::parse(word).is_some() {
                listed.insert(word.to_owned());
            } else if IndexName::parse(word).is_some() && !stored.iter().any(|it| it == word) {
                return Ok(None);
            }
        }
    }
    Ok(Some(listed))
}
