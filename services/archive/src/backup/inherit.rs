//! Spares a later branch the copy of its tiered history: its generation inherits the objects of
//! earlier branches that the tier lists (`catalog/inherited.rs`).
//!
//! Only the metadata knows which root is committed, and the other side of a conflict writes roots
//! too. An entry therefore counts only if it ends within the leader's tier, which no election
//! truncates, and if the log has its last batch or that of a later entry.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::LATEST_TIERED;
use ottla_client::error::{Error, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_storage::archive::index::{Entry, Page, PageRef, Root};
use ottla_storage::archive::{IndexName, index_folder};
use ottla_store::owner::{Branch, Cause};

use super::plan::{Boundary, Gap, Plan, Tail};
use super::{Copier, Progress, Task, unfinished};
use crate::catalog::{Catalog, Object, folder, unless_damaged};
use crate::format::{Kind, Name};
use crate::parallel::in_parallel;

/// How many of the newest roots are searched for one of this branch.
const ROOTS_TRIED_MAX: usize = 8;

/// The search for the entries of one partition that agree with its log.
struct Search {
    /// The position of the partition's task and plan.
    at: usize,
    /// It fetches from the leader.
    task: Task,
    /// The entries that are not known to differ, and how many of them are known to agree.
    entries: Vec<Entry>,
    agreed: usize,
    has_differed: bool,
    error: Option<Error>,
}

impl Search {
    /// Returns the entry to compare next. All agree unless the root is a rival's, so the search
    /// begins with the last one.
    fn next_entry(&self) -> Option<usize> {
        let count = self.entries.len();
        let is_open = self.error.is_none() && self.agreed < count;
        is_open.then(|| match self.has_differed {
            true => self.agreed.midpoint(count),
            false => count - 1,
        })
    }

    fn note(&mut self, compared: usize, agrees: bool) {
        if agrees {
            self.agreed = compared + 1;
        } else {
            self.entries.truncate(compared);
            self.has_differed = true;
        }
    }
}

/// Writes the notes for what `plans` would copy and can inherit, and returns the positions of the
/// plans that are out of date then. A plan gets an error if its leader has not answered, because a
/// copy instead could take days.
pub(super) fn inherit(
    catalog: &Catalog,
    cluster: &mut Cluster,
    tasks: &[Task],
    plans: &mut [Plan],
    watcher: &mut dyn FnMut(&Progress) -> bool,
) -> Outcome<Vec<usize>> {
    let may_inherit = |at: &usize| {
        let plan = &plans[*at];
        !catalog.branch().is_first() && (plan.is_listed || plan.tail.end == 0)
    };
    let open = Vec::from_iter((0..tasks.len()).filter(may_inherit));
    let mut searches = in_parallel(&open, |&at| {
        Ok(Search {
            at,
            task: Task {
                replica: None,
                ..tasks[at].clone()
            },
            entries: candidates(catalog, tasks[at].of(), &plans[at])?,
            agreed: 0,
            has_differed: false,
            error: None,
        })
    })?;
    searches.retain(|search| !search.entries.is_empty());
    if searches.is_empty() {
        return Ok(Vec::new());
    }
    // An earlier release would prune the inherited objects.
    if let Err(error) = catalog.allow_bases() {
        if error.is_unavailable() {
            return Err(error);
        }
        let error = error.summary();
        tracing::warn!(
            error,
            "the tiered records are copied again: the archive's format cannot be raised"
        );
        return Ok(Vec::new());
    }
    keep_tiered(cluster, &mut searches)?;
    while searches.iter().any(|search| search.next_entry().is_some()) {
        compare(catalog, cluster, &mut searches, watcher)?;
    }
    let mut changed = Vec::new();
    let mut paths = Vec::new();
    for search in searches {
        let plan = &mut plans[search.at];
        plan.error = search.error;
        if plan.error.is_none() && !search.entries.is_empty() {
            let folder = folder(search.task.of());
            let notes = notes(plan.tail.generation, &search.entries);
            paths.extend(notes.iter().map(|note| format!("{folder}/{note}")));
            changed.push(search.at);
        }
    }
    in_parallel(&paths, |path| Ok(catalog.store.put(path, Vec::new())?))?;
    Ok(changed)
}

/// Returns the tier's entries that are of earlier branches and have offsets that `plan` lacks.
fn candidates(catalog: &Catalog, of: (TopicId, i32), plan: &Plan) -> Outcome<Vec<Entry>> {
    let gaps = plan.gaps.iter().map(|gap| &gap.offsets);
    let gaps = Vec::from_iter(gaps.filter(|offsets| !offsets.is_empty()));
    let Some(from) = gaps.iter().map(|offsets| offsets.start).min() else {
        return Ok(Vec::new());
    };
    let Some(mut root) = newest_root(catalog, of)? else {
        return Ok(Vec::new());
    };
    root.pages.retain(|page| page.end > from);
    let read_page = |page: &PageRef| read(catalog, of, &page.name, Page::decode);
    let pages = in_parallel(&root.pages, read_page)?.into_iter().flatten();
    let mut entries = Vec::from_iter(pages.flat_map(|page| page.entries));
    entries.append(&mut root.recent);
    // Before they noticed their conflict, both sides may have written the same generation.
    let claims = catalog.ancestry();
    let is_disputed = |entry: &Entry| {
        let branch = Branch::of_generation(entry.name.name.generation);
        claims.iter().any(|it| {
            (it.parent, it.cause) == (branch, Cause::Conflict)
                && entry.appended_ms > it.own_until_ms
        })
    };
    entries.retain(|entry| {
        let mut gaps = gaps.iter();
        entry.name.name.generation < catalog.first_generation()
            && entry.end() > root.start
            && !is_disputed(entry)
            && gaps.any(|gap| gap.start < entry.end() && entry.from < gap.end)
    });
    Ok(entries)
}

/// Prefers a root of this branch. A tier has none until it uploads in the branch.
fn newest_root(catalog: &Catalog, of: (TopicId, i32)) -> Outcome<Option<Root>> {
    let texts = catalog.store.list(&index_folder(of), None)?;
    let mut names = Vec::from_iter(texts.iter().filter_map(|text| IndexName::parse(text)));
    names.retain(|name| name.is_root);
    names.sort_by_key(|name| Reverse(name.version));
    let mut newest = None;
    for name in names.iter().take(ROOTS_TRIED_MAX) {
        match read(catalog, of, name, Root::decode)? {
            Some(root) if Branch::of_generation(root.generation) == catalog.branch() => {
                return Ok(Some(root));
            }
            other => newest = newest.or(other),
        }
    }
    Ok(newest)
}

/// Returns `None` if the root or page is gone or damaged.
fn read<T>(
    catalog: &Catalog,
    of: (TopicId, i32),
    name: &IndexName,
    decode: fn(&IndexName, &[u8]) -> Result<T, &'static str>,
) -> Outcome<Option<T>> {
    let path = format!("{}/{name}", index_folder(of));
    let bytes = catalog.store.get(&path, name.size_bytes)?;
    Ok(bytes.and_then(|bytes| decode(name, &bytes).ok()))
}

/// Drops the entries that end beyond the leaders' tiers.
fn keep_tiered(cluster: &mut Cluster, searches: &mut [Search]) -> Outcome {
    let topics = BTreeSet::from_iter(searches.iter().map(|it| it.task.topic.clone()));
    let leaders = cluster.leaders(&topics)?;
    let partitions = BTreeSet::from_iter(searches.iter().map(|it| it.task.at()));
    let lasts = cluster.list_offsets_at(&leaders, &partitions, LATEST_TIERED)?;
    for search in searches {
        match lasts.get(&search.task.at()) {
            Some(last) => search.entries.retain(|entry| entry.end() - 1 <= *last),
            None => search.error = Some(unfinished(&search.task, "its leader did not answer")),
        }
    }
    Ok(())
}

/// Compares the next entry of each open search with its log.
fn compare(
    catalog: &Catalog,
    cluster: &mut Cluster,
    searches: &mut [Search],
    watcher: &mut dyn FnMut(&Progress) -> bool,
) -> Outcome {
    let open = searches
        .iter_mut()
        .filter_map(|it| Some((it.next_entry()?, it)));
    let open = Vec::from_iter(open);
    let plans = in_parallel(&open, |(compared, search)| {
        comparison(catalog, search.task.of(), &search.entries[*compared])
    })?;
    let tasks = Vec::from_iter(open.iter().map(|(_, search)| search.task.clone()));
    let mut is_running = |_: &Progress| watcher(&Progress::default());
    let results =
        Copier::new(catalog.clone(), None).run(cluster, &tasks, plans, &mut is_running)?;
    for ((compared, search), copied) in open.into_iter().zip(results) {
        search.note(compared, copied.has_last_batch);
        search.error = copied.error.filter(|error| {
            let reason = error.reason;
            reason != Reason::LogTruncatedBelowArchive && reason != Reason::SourceBatchCorrupt
        });
    }
    Ok(())
}

/// Returns a plan that compares the entry's last batch with the log, and copies nothing.
fn comparison(catalog: &Catalog, of: (TopicId, i32), entry: &Entry) -> Outcome<Plan> {
    let mut boundary = Boundary::default();
    if let Some(object) = Object::named(of, &entry.name.name) {
        let head = unless_damaged(catalog.head(&object))?.flatten();
        boundary.batch = head.and_then(|(_, last)| last);
    }
    let end = entry.end();
    Ok(Plan {
        tail: Tail {
            generation: catalog.first_generation(),
            end,
            boundary,
        },
        gaps: [Gap::new(end..end, boundary)].into(),
        ..Plan::default()
    })
}

/// Returns one note for each run of adjacent entries that have the same generation.
fn notes(generation: u32, entries: &[Entry]) -> Vec<Name> {
    let source = |entry: &Entry| entry.name.name.generation;
    let runs = entries.chunk_by(|a, b| source(a) == source(b) && a.end() == b.from);
    let note = |run: &[Entry]| Name {
        generation,
        offsets: run[0].from..run[run.len() - 1].end(),
        kind: Kind::Inherited(source(&run[0])),
    };
    runs.map(note).collect()
}

#[cfg(test)]
mod tests {
    use ottla_storage::archive::index::ObjectName;

    use super::*;

    fn entry(generation: u32, from: i64) -> Entry {
        let end = from + 10;
        let name = format!(
            "{generation:06}-{end:020}-{from:020}-1-1-{:016x}.records",
            0
        );
        Entry {
            name: ObjectName::try_from(name).unwrap(),
            from,
            skipped_bytes: 0,
            largest_timestamp: -1,
            youngest_ms: -1,
            appended_ms: -1,
            aborted: Vec::new(),
        }
    }

    #[test]
    fn a_search_keeps_exactly_the_entries_before_a_fork() {
        for common in 0..=9 {
            let mut search = Search {
                at: 0,
                task: Task {
                    topic: "t".to_owned(),
                    topic_id: TopicId::default(),
                    partition: 0,
                    replica: None,
                    end: 90,
                },
                entries: (0..9).map(|at| entry(0, at * 10)).collect(),
                agreed: 0,
                has_differed: false,
                error: None,
            };
            let mut comparisons = 0;
            while let Some(compared) = search.next_entry() {
                search.note(compared, compared < common);
                comparisons += 1;
            }
            assert_eq!(search.entries.len(), common);
            assert!(comparisons <= if common == 9 { 1 } else { 5 });
        }
    }

    #[test]
    fn a_note_covers_neither_a_gap_nor_another_generation() {
        let entries = [entry(0, 0), entry(0, 10), entry(0, 30), entry(1, 40)];
        let notes = notes(7, &entries).into_iter();
        let found = Vec::from_iter(notes.map(|note| (note.source(), note.offsets)));
        let expected = [(Some(0), 0..20), (Some(0), 30..40), (Some(1), 40..50)];
        assert_eq!(found, expected);
    }
}
