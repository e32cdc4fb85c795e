//! The position of each key's last record, in sorted runs on disk.
//!
//! The runs are temporary files without a name, so the index leaves nothing behind, and a new
//! committer builds its own. In memory it has one hash for each block of a run.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ottla_rows::Order;

const ITEM_BYTES: usize = 52;
const BLOCK_ITEMS: usize = 64;
/// A run is merged into the one before it unless that is more than this many times as long.
const GROWTH: u64 = 4;

/// The hash of a key, and its record.
pub(crate) type Item = (u128, Order);
type Encoded = [u8; ITEM_BYTES];

/// Finds hashes in ascending order. For each run, it has the number of the next block, and the
/// block before that.
pub(crate) struct Lookup<'a>(Vec<(&'a Run, usize, Vec<Encoded>)>);

pub(crate) struct KeyIndex {
    folder: PathBuf,
    /// The oldest and longest run is first. A later run overrides an earlier one.
    runs: Vec<Run>,
}

struct Run {
    file: File,
    len: u64,
    /// The first hash of each block.
    firsts: Vec<u128>,
}

impl KeyIndex {
    pub(crate) fn new(folder: &Path) -> KeyIndex {
        KeyIndex {
            folder: folder.to_owned(),
            runs: Vec::new(),
        }
    }

    pub(crate) fn lookup(&self) -> Lookup<'_> {
        let newest_first = self.runs.iter().rev();
        Lookup(newest_first.map(|run| (run, 0, Vec::new())).collect())
    }

    /// Returns all items, including some that later ones have replaced.
    pub(crate) fn items(&self) -> impl Iterator<Item = io::Result<Item>> {
        self.runs.iter().flat_map(Run::items)
    }

    /// Adds items that are in ascending order. Older items may be dropped unless `is_needed`.
    pub(crate) fn put(
        &mut self,
        items: impl ExactSizeIterator<Item = Item>,
        is_needed: impl Fn(&Order) -> bool,
    ) -> io::Result<()> {
        let mut len = items.len() as u64;
        let mut merged_runs = Vec::new();
        while let Some(older) = self.runs.pop_if(|older| older.len <= len * GROWTH) {
            len += older.len;
            merged_runs.push(older);
        }
        let mut merged: Box<dyn Iterator<Item = io::Result<Item>>> = Box::new(items.map(Ok));
        for older in &merged_runs {
            merged = Box::new(merge(older.items(), merged));
        }
        let needed = merged.filter(|item| item.as_ref().map_or(true, |it| is_needed(&it.1)));
        self.runs.push(Run::write(&self.folder, needed)?);
        Ok(())
    }
}

impl Lookup<'_> {
    /// Returns the record of a hash. It must not be smaller than the hash of the call before.
    pub(crate) fn get(&mut self, hash: u128) -> io::Result<Option<Order>> {
        for (run, next, block) in &mut self.0 {
            if run.firsts.get(*next).is_some_and(|first| *first <= hash) {
                *next = run.firsts.partition_point(|first| *first <= hash);
                run.read_block(*next - 1, block)?;
            }
            if let Ok(at) = block.binary_search_by_key(&hash, |it| decode(it).0) {
                return Ok(Some(decode(&block[at]).1));
            }
        }
        Ok(None)
    }
}

fn encode((hash, record): &Item) -> Encoded {
    let numbers = [
        record.offset,
        record.timestamp_ms,
        record.source_ms,
        record.source_position,
    ];
    let mut bytes = [0; ITEM_BYTES];
    bytes[..16].copy_from_slice(&hash.to_le_bytes());
    bytes[16..48].copy_from_slice(numbers.map(i64::to_le_bytes).as_flattened());
    bytes[48..].copy_from_slice(&record.partition.to_le_bytes());
    bytes
}

#[inline]
fn decode(bytes: &Encoded) -> Item {
    let number = |at: usize| i64::from_le_bytes(bytes.as_chunks().0[at]);
    let record = Order {
        offset: number(2),
        timestamp_ms: number(3),
        source_ms: number(4),
        source_position: number(5),
        partition: i32::from_le_bytes(bytes.as_chunks().0[12]),
    };
    (u128::from_le_bytes(bytes.as_chunks().0[0]), record)
}

impl Run {
    fn write(folder: &Path, items: impl Iterator<Item = io::Result<Item>>) -> io::Result<Run> {
        let mut out = BufWriter::with_capacity(64 << 10, tempfile::tempfile_in(folder)?);
        let mut len = 0;
        let mut firsts = Vec::new();
        for item in items {
            let item = item?;
            if len % BLOCK_ITEMS as u64 == 0 {
                firsts.push(item.0);
            }
            out.write_all(&encode(&item))?;
            len += 1;
        }
        let file = out.into_inner()?;
        Ok(Run { file, len, firsts })
    }

    fn read_block(&self, number: usize, block: &mut Vec<Encoded>) -> io::Result<()> {
        let first = (number * BLOCK_ITEMS) as u64;
        let count = (self.len - first).min(BLOCK_ITEMS as u64) as usize;
        block.resize(count, [0; ITEM_BYTES]);
        (self.file).read_exact_at(block.as_flattened_mut(), first * ITEM_BYTES as u64)
    }

    fn items(&self) -> impl Iterator<Item = io::Result<Item>> {
        let mut block = Vec::new();
        (0..self.len as usize).map(move |at| {
            if at % BLOCK_ITEMS == 0 {
                self.read_block(at / BLOCK_ITEMS, &mut block)?;
            }
            Ok(decode(&block[at % BLOCK_ITEMS]))
        })
    }
}

/// Merges two ascending sequences. Of two items with the same hash, it keeps the newer.
fn merge(
    older: impl Iterator<Item = io::Result<Item>>,
    newer: impl Iterator<Item = io::Result<Item>>,
) -> impl Iterator<Item = io::Result<Item>> {
    let mut older = older.peekable();
    let mut newer = newer.peekable();
    std::iter::from_fn(move || match (older.peek(), newer.peek()) {
        (Some(Ok(old)), Some(Ok(new))) if old.0 == new.0 => {
            older.next();
            newer.next()
        }
        (Some(Ok(old)), Some(Ok(new))) if old.0 < new.0 => older.next(),
        (Some(Err(_)), _) | (_, None) => older.next(),
        _ => newer.next(),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn the_index_agrees_with_a_map_and_has_few_runs() {
        let folder = tempfile::tempdir().unwrap();
        let mut random = StdRng::seed_from_u64(39);
        let (mut index, mut map) = (KeyIndex::new(folder.path()), BTreeMap::new());
        for offset in 0..300 {
            let count = [0, 1, 20, 900][random.random_range(0..4)];
            let record = Order {
                timestamp_ms: random.random(),
                source_ms: random.random(),
                source_position: random.random(),
                partition: count,
                offset,
            };
            let items = (0..count).map(|_| (random.random_range(0..20_000), record));
            let items = BTreeMap::from_iter(items);
            let mut lookup = index.lookup();
            for hash in items.keys() {
                assert_eq!(lookup.get(*hash).unwrap(), map.get(hash).copied());
            }
            map.extend(items.clone());
            index.put(items.into_iter(), |_| true).unwrap();
            assert!(index.runs.len() <= 9, "{} runs", index.runs.len());
        }
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
