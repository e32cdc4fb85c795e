//! Finds what a tiered log needs and the archive lacks. A log reads the very objects that its index
//! lists, whichever generation they have, and whether or not a backup needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_client::error::{Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_storage::archive::{IndexName, TIER_FOLDER, checksum, index_folder};
use ottla_store::owner::Branch;
use serde::Deserialize;

use super::{LISTINGS_MAX, Verdict, judge};
use crate::catalog::{Catalog, Cause, Hole, Object, Part, arrange, missing};
use crate::format::Name;

/// The fields of a root or a page that say where records are (`storage/src/archive/index.rs`).
#[derive(Default, Deserialize)]
#[serde(default)]
struct Index {
    generation: u32,
    start: i64,
    end: i64,
    pages: Vec<Named>,
    #[serde(alias = "recent")]
    entries: Vec<Named>,
}

#[derive(Deserialize)]
struct Named {
    name: String,
    #[serde(default)]
    from: i64,
}

pub(super) struct Lack {
    /// The generation and the offsets of the records. `None` for a root or a page.
    pub(super) records: Option<(u32, Range<i64>)>,
    pub(super) cause: Cause,
    pub(super) flaw: String,
}

impl Lack {
    fn of_hole(generation: u32, hole: Hole) -> Lack {
        Lack {
            flaw: format!("{hole}, and the tiered log needs them"),
            cause: hole.cause,
            records: Some((generation, hole.offsets)),
        }
    }

    pub(super) fn is_in(&self, generation: u32, hole: &Range<i64>) -> bool {
        self.records.as_ref().is_some_and(|(own, offsets)| {
            *own == generation && hole.start <= offsets.start && offsets.end <= hole.end
        })
    }
}

fn with_need(flaw: &str) -> String {
    format!("{flaw}, and the tiered log needs it")
}

/// Lists the partitions that have an index.
pub(super) fn partitions(catalog: &Catalog) -> Outcome<BTreeSet<(TopicId, i32)>> {
    let mut all = BTreeSet::new();
    for id in catalog.store.list(TIER_FOLDER, None)? {
        if let Ok(id) = id.parse() {
            all.extend(partitions_in(catalog, TIER_FOLDER, TopicId(id))?);
        }
    }
    Ok(all)
}

pub(super) fn partitions_in(
    catalog: &Catalog,
    top: &str,
    id: TopicId,
) -> Outcome<Vec<(TopicId, i32)>> {
    let names = catalog.store.list(&format!("{top}/{}", id.0), None)?;
    let parse = |name: &String| Some((id, name.parse::<i32>().ok()?));
    Ok(names.iter().filter_map(parse).collect())
}

/// Reports a tier that has objects and no root, and the holes between those objects. A tier writes
/// its first root before its first object. `saved` is the generation and the end of the last
/// backup, whose objects do not show that the tier has begun.
pub(super) fn lacks_without_index(
    catalog: &Catalog,
    topic: &str,
    of: (TopicId, i32),
    names: &[Name],
    saved: Option<(u32, i64)>,
) -> Outcome<Vec<Lack>> {
    let objects = || names.iter().filter(|name| name.size_bytes().is_some());
    let last = objects().map(|it| (it.generation, it.offsets.end)).max();
    let Some((generation, end)) = last.filter(|_| last > saved) else {
        return Ok(Vec::new());
    };
    let texts = catalog.store.list(&index_folder(of), None)?;
    if texts.iter().any(|text| text.ends_with(".root")) {
        return Ok(Vec::new());
    }
    let start = objects().map(|it| it.offsets.start).min().unwrap_or(0);
    let mut lacks = vec![Lack {
        records: None,
        cause: Cause::Missing,
        flaw: format!(
            "the tier of {topic}-{} has no index, which would show whether records before offset \
             {start} or after {} are lost",
            of.1,
            end - 1
        ),
    }];
    // The check of the backups reports the holes that they need.
    let own_start = saved
        .filter(|it| it.0 == generation)
        .map_or(start, |it| it.1.max(start));
    for part in arrange(of, names, generation, own_start..end) {
        if let Part::Hole(hole) = part {
            lacks.push(Lack::of_hole(generation, hole));
        }
    }
    Ok(lacks)
}

/// Checks a partition's newest index. The objects in `read` have been read, and `flaws` has those
/// that are not sound.
pub(super) fn lacks(
    catalog: &Catalog,
    of: (TopicId, i32),
    read: &[Name],
    flaws: &[(Name, String)],
) -> Outcome<Vec<Lack>> {
    let mut sound = BTreeSet::from_iter(read.iter().map(Name::to_string));
    for (name, _) in flaws {
        sound.remove(&name.to_string());
    }
    let mut roots = newest_roots(catalog, of)?;
    let mut lacks = lacks_of(catalog, of, &roots, &mut sound)?;
    // The leader deletes what a newer index no longer lists, so a lack counts only if it lasts.
    for _ in 0..LISTINGS_MAX {
        if lacks.is_empty() {
            break;
        }
        let newer = newest_roots(catalog, of)?;
        if newer == roots {
            break;
        }
        roots = newer;
        lacks = lacks_of(catalog, of, &roots, &mut sound)?;
    }
    Ok(lacks)
}

/// A failed commit may have left a second root of the same version. Only the cluster knows which
/// one it uses.
fn newest_roots(catalog: &Catalog, of: (TopicId, i32)) -> Outcome<Vec<IndexName>> {
    let texts = catalog.store.list(&index_folder(of), None)?;
    let mut roots = Vec::from_iter(texts.iter().filter_map(|text| IndexName::parse(text)));
    roots.retain(|name| name.is_root);
    if !catalog.claims().is_empty() {
        roots = of_latest_branch(catalog, of, roots)?;
    }
    let newest = roots.iter().map(|name| name.version).max();
    roots.retain(|name| Some(name.version) == newest);
    Ok(roots)
}

/// Returns the roots of the latest branch on the way to the writer's. The other side of a conflict
/// may have left roots of higher versions, which no log uses.
fn of_latest_branch(
    catalog: &Catalog,
    of: (TopicId, i32),
    roots: Vec<IndexName>,
) -> Outcome<Vec<IndexName>> {
    let owner = catalog.owner().filter(|_| !catalog.has_writer());
    let writer = catalog.on_branch(owner.map_or_else(|| catalog.branch(), |record| record.owner));
    let mut line = BTreeSet::from_iter(writer.ancestry().iter().map(|claim| claim.branch));
    line.insert(Branch::FIRST);
    let mut by_branch: BTreeMap<Branch, Vec<IndexName>> = BTreeMap::new();
    let mut unread = Vec::new();
    for root in roots {
        let mut lacks = Vec::new();
        let branch = Branch::of_generation(read_index(catalog, of, &root, &mut lacks)?.generation);
        if !lacks.is_empty() {
            unread.push(root);
        } else if line.contains(&branch) {
            by_branch.entry(branch).or_default().push(root);
        }
    }
    unread.extend(by_branch.into_values().next_back().unwrap_or_default());
    Ok(unread)
}

fn lacks_of(
    catalog: &Catalog,
    of: (TopicId, i32),
    roots: &[IndexName],
    sound: &mut BTreeSet<String>,
) -> Outcome<Vec<Lack>> {
    let mut lacks = Vec::new();
    let mut needed = BTreeMap::new();
    let mut gaps = BTreeSet::new();
    for root in roots {
        let known = lacks.len();
        let mut index = read_index(catalog, of, root, &mut lacks)?;
        for page in index
            .pages
            .iter()
            .filter_map(|it| IndexName::parse(&it.name))
        {
            let entries = read_index(catalog, of, &page, &mut lacks)?.entries;
            index.entries.extend(entries);
        }
        if lacks.len() == known {
            let found = gaps_of(&index).into_iter();
            gaps.extend(found.map(|gap| (index.generation, gap.start, gap.end)));
        }
        for Named { name, .. } in index.entries {
            let object = Name::parse(&name).and_then(|name| Object::named(of, &name));
            let object = object.filter(|it| it.offsets.end > root.from && !sound.contains(&name));
            needed.extend(object.map(|object| (name, object)));
        }
    }
    for (name, object) in needed {
        let (cause, flaw) = match judge(catalog, &object)? {
            Verdict::Sound => {
                sound.insert(name);
                continue;
            }
            Verdict::Gone => (Cause::Missing, missing(&object.path()).what),
            Verdict::Damaged(flaw) => (Cause::Damaged, flaw),
        };
        let records = Some((object.name.generation, object.offsets));
        lacks.push(Lack {
            records,
            cause,
            flaw: with_need(&flaw),
        });
    }
    for (generation, start, end) in gaps {
        let hole = Hole {
            offsets: start..end,
            cause: Cause::Missing,
        };
        lacks.push(Lack::of_hole(generation, hole));
    }
    Ok(lacks)
}

/// Returns the offsets of the log for which a rebuild has found no object.
fn gaps_of(index: &Index) -> Vec<Range<i64>> {
    let offsets = |it: &Named| Some((it.from, Name::parse(&it.name)?.offsets.end));
    let listed = BTreeSet::from_iter(index.entries.iter().filter_map(offsets));
    let mut gaps = Vec::new();
    let mut next = index.start;
    for (from, end) in listed.into_iter().chain([(index.end, index.end)]) {
        if next < from {
            gaps.push(next..from);
        }
        next = next.max(end);
    }
    gaps
}

/// Returns an empty index, and adds to `lacks`, if the root or page cannot be used.
fn read_index(
    catalog: &Catalog,
    of: (TopicId, i32),
    name: &IndexName,
    lacks: &mut Vec<Lack>,
) -> Outcome<Index> {
    let path = format!("{}/{name}", index_folder(of));
    let read = catalog.decoded(&path, name.size_bytes, |bytes| {
        if checksum(bytes) != name.checksum {
            return Err("has a wrong checksum".to_owned());
        }
        serde_json::from_slice(bytes)
            .map_err(|_| "is not an index that this version can read".to_owned())
    });
    let (cause, flaw) = match read {
        Ok(Some(index)) => return Ok(index),
        Ok(None) => (Cause::Missing, missing(&path).what),
        Err(error) if error.reason == Reason::ArchiveDamaged => (Cause::Damaged, error.what),
        Err(error) => return Err(error),
    };
    lacks.push(Lack {
        records: None,
        cause,
        flaw: with_need(&flaw),
    });
    Ok(Index::default())
}
