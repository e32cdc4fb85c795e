//! Reads the index of a lost tier, and finds the entries that a restore can rely on: their objects
//! exist, are older than the restore time, and have the same records as the backup.
//!
//! Only the lost metadata knew which root was committed, and a rival may have written roots too.
//! The newest root whose last such entry agrees with the backup is used.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use ottla_client::error::Outcome;
use ottla_protocol::batch::BatchHeader;
use ottla_storage::archive::index::{Entry, Page, PageRef, Root};
use ottla_storage::archive::{IndexName, index_folder};

use super::{AT_ONCE, PartitionId, Prefix, object_of};
use crate::catalog::{Catalog, Part, arrange, unless_damaged};
use crate::format::{Kind, Name, Topic, batches};
use crate::parallel::on_threads;
use crate::restore::source::Index;

const ROOTS_TRIED_MAX: usize = 8;
/// The entries that one request should cover in spite of other objects.
const ENTRIES_PER_LISTING: usize = 400;

pub(super) fn prefix(
    catalog: &Catalog,
    topic: &Topic,
    partition: i32,
    time_ms: i64,
) -> Outcome<Prefix> {
    let of = (topic.id, partition);
    let marks = topic.offsets(partition);
    let names = index_names(catalog, of)?;
    let mut prefix = Prefix {
        last_version: names.first().map_or(0, |name| name.version),
        ..Prefix::default()
    };
    // The cut looks this far back for the markers of transactions.
    let before_ms = time_ms.saturating_sub(marks.marker_skew_ms.unwrap_or(0));
    let is_earlier = |entry: &Entry| {
        let is_old = match entry.appended_ms {
            ..0 => time_ms >= topic.until_ms,
            appended_ms => appended_ms < before_ms,
        };
        is_old && entry.end() <= marks.end && entry.name.name.generation <= marks.generation
    };
    let roots = names.iter().filter(|name| name.is_root);
    for name in roots.take(ROOTS_TRIED_MAX) {
        let Some((root, mut entries)) = read_index(catalog, of, name)? else {
            prefix.remark = Some("is copied: the index of its tier is damaged".to_owned());
            continue;
        };
        entries.truncate(entries.iter().rposition(is_earlier).map_or(0, |at| at + 1));
        let remark = keep_sound(catalog, of, &mut entries)?;
        let Some(last) = entries.last() else {
            prefix.remark = prefix.remark.or(remark);
            continue;
        };
        if agrees(catalog, of, last, marks.generation)? {
            return Ok(Prefix {
                entries,
                epochs: root.epoch_history(),
                remark,
                ..prefix
            });
        }
        prefix.remark = Some("is copied: its tier has other records than the backup".to_owned());
    }
    Ok(prefix)
}

/// Returns the prefix of a tier without backups. It ends before the transactions that are open at
/// the tier's end, which the restore aborts.
pub(super) fn unarchived_prefix(
    catalog: &Catalog,
    of: PartitionId,
    (root, entries): &Index,
) -> Outcome<Prefix> {
    let aborted = entries.last().into_iter().flat_map(|entry| &entry.aborted);
    let unmarked = aborted.filter(|it| it.2 >= root.end).map(|it| it.1);
    let open = root.open.values().map(|it| it.first_offset);
    let end = open.chain(unmarked).fold(root.end, i64::min);
    let mut entries = entries.clone();
    entries.retain(|entry| root.start < entry.end() && entry.end() <= end);
    if entries.first().is_some_and(|first| first.from > root.start) {
        entries.clear();
    }
    let remark = keep_sound(catalog, of, &mut entries)?;
    Ok(Prefix {
        last_version: index_names(catalog, of)?.first().map_or(0, |it| it.version),
        entries,
        epochs: root.epoch_history(),
        unarchived_end: root.end,
        remark,
    })
}

/// Returns the names of a partition's roots and pages, newest first.
fn index_names(catalog: &Catalog, of: PartitionId) -> Outcome<Vec<IndexName>> {
    let texts = catalog.store.list(&index_folder(of), None)?;
    let mut names = Vec::from_iter(texts.iter().filter_map(|text| IndexName::parse(text)));
    names.sort_by_key(|name| Reverse(name.version));
    Ok(names)
}

/// Removes the entries from the first flaw on, and returns a remark if there is one.
fn keep_sound(
    catalog: &Catalog,
    of: PartitionId,
    entries: &mut Vec<Entry>,
) -> Outcome<Option<String>> {
    let count = sound_count(catalog, of, entries)?;
    let remark = entries.get(count).map(|entry| {
        let from = entry.from;
        format!("is copied from offset {from} on: an object of its tier is missing there")
    });
    entries.truncate(count);
    Ok(remark)
}

/// Returns a root and its entries that have not expired, or `None` if the index is damaged.
fn read_index(catalog: &Catalog, of: PartitionId, name: &IndexName) -> Outcome<Option<Index>> {
    let Some(mut root) = read(catalog, of, name, Root::decode)? else {
        return Ok(None);
    };
    let read_page = |_: &mut (), page: &PageRef| read(catalog, of, &page.name, Page::decode);
    let pages = on_threads(&root.pages, AT_ONCE, || Ok(()), read_page)?;
    let Some(pages) = pages.into_iter().collect::<Option<Vec<Page>>>() else {
        return Ok(None);
    };
    let mut entries = Vec::from_iter(pages.into_iter().flat_map(|page| page.entries));
    entries.append(&mut root.recent);
    entries.retain(|entry| entry.end() > root.start);
    Ok(Some((root, entries)))
}

fn read<T>(
    catalog: &Catalog,
    of: PartitionId,
    name: &IndexName,
    decode: fn(&IndexName, &[u8]) -> Result<T, &'static str>,
) -> Outcome<Option<T>> {
    let path = format!("{}/{name}", index_folder(of));
    let bytes = catalog.store.get(&path, name.size_bytes)?;
    Ok(bytes.and_then(|bytes| decode(name, &bytes).ok()))
}

/// Returns the number of entries before the first gap, or the first object that is missing or
/// marked as damaged.
fn sound_count(catalog: &Catalog, of: PartitionId, entries: &[Entry]) -> Outcome<usize> {
    let runs = entries.chunk_by(|a, b| a.name.name.generation == b.name.name.generation);
    let runs = Vec::from_iter(runs.flat_map(|run| run.chunks(ENTRIES_PER_LISTING)));
    let check = |_: &mut (), run: &&[Entry]| -> Outcome<Vec<bool>> {
        let offsets = run[0].from..run[run.len() - 1].end();
        let names = catalog.names_within(of, run[0].name.name.generation, &offsets)?;
        let mut sound = BTreeSet::new();
        for name in &names {
            if let Kind::Records(seal) = name.kind {
                sound.insert(seal.checksum);
            }
        }
        for checksum in names.iter().filter_map(Name::damaged_checksum) {
            sound.remove(&checksum);
        }
        let is_sound = |entry: &Entry| sound.contains(&entry.name.seal.checksum);
        Ok(run.iter().map(is_sound).collect())
    };
    let checked = on_threads(&runs, AT_ONCE, || Ok(()), check)?;
    let stored = checked.into_iter().flatten().take_while(|it| *it).count();
    let gap = entries.windows(2).position(|it| it[0].end() != it[1].from);
    Ok(gap.map_or(stored, |at| stored.min(at + 1)))
}

/// Whether the object ends with the batch that the backup's generation has there. The two logs
/// then have the same records up to it.
fn agrees(catalog: &Catalog, of: PartitionId, entry: &Entry, generation: u32) -> Outcome<bool> {
    if entry.name.name.generation == generation {
        return Ok(true);
    }
    let Some(own) = last_batch(catalog, of, entry)? else {
        return Ok(false);
    };
    let offset = own.last_offset().0;
    let parts = parts_within(catalog, of, generation, offset..offset.saturating_add(1))?;
    let Some(Part::Object(other)) = parts.first() else {
        return Ok(false);
    };
    let pieces = catalog.read_intact(other)?;
    let mut all = pieces.iter().flat_map(|piece| batches(&piece.batches));
    Ok(all.any(|batch| *batch.header() == own))
}

fn last_batch(catalog: &Catalog, of: PartitionId, entry: &Entry) -> Outcome<Option<BatchHeader>> {
    let Some(object) = object_of(of, entry) else {
        return Ok(None);
    };
    let head = unless_damaged(catalog.head(&object))?.flatten();
    Ok(head.and_then(|(_, last)| last))
}

/// Returns the parts of a generation that cover `offsets`. The last one may end later.
pub(super) fn parts_within(
    catalog: &Catalog,
    of: PartitionId,
    generation: u32,
    offsets: Range<i64>,
) -> Outcome<Vec<Part>> {
    if offsets.is_empty() {
        return Ok(Vec::new());
    }
    let mut names = catalog.names_within(of, generation, &offsets)?;
    names.retain(|name| name.generation == generation);
    let names = catalog.with_inherited(of, names, generation, &offsets)?;
    let mut parts = arrange(of, &names, generation, offsets.clone());
    parts.retain(|part| part.offsets().start < offsets.end);
    Ok(parts)
}
