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

    /// Returns the records of hashes that are in ascending order.
    pub(crate) fn get(&self, hashes: &[u128]) -> io::Result<Vec<Option<Order>>> {
        let mut found = vec![None; hashes.len()];
        for run in self.runs.iter().rev() {
            let mut number = 0;
            let mut block = Vec::new();
            let unknown = hashes.iter().zip(&mut found);
            for (hash, found) in unknown.filter(|(_, found)| found.is_none()) {
                if run.firsts.get(number).is_some_and(|next| next <= hash) {
                    number = run.firsts.partition_point(|first| first <= hash);
                    block = run.block(number - 1)?;
                }
                let at = block.binary_search_by_key(hash, |item: &Item| item.0);
                *found = at.ok().map(|at| block[at].1);
            }
        }
        Ok(found)
    }

    /// Returns all items, including some that later ones have replaced.
    pub(crate) fn items(&self) -> impl Iterator<Item = io::Result<Item>> {
        self.runs.iter().flat_map(Run::items)
    }

    /// Adds items that are in ascending order. Older items may be dropped unless `is_needed`.
    pub(crate) fn put(
        &mut self,
        items: &[Item],
        is_needed: impl Fn(&Order) -> bool,
    ) -> io::Result<()> {
        let mut run = Run::write(&self.folder, items.iter().copied().map(Ok))?;
        while let Some(older) = self.runs.pop_if(|older| older.len <= run.len * GROWTH) {
            let merged = merge(older.items(), run.items());
            let needed = merged.filter(|item| item.as_ref().map_or(true, |it| is_needed(&it.1)));
            run = Run::write(&self.folder, needed)?;
        }
        self.runs.push(run);
        Ok(())
    }
}

impl Run {
    fn write(folder: &Path, items: impl Iterator<Item = io::Result<Item>>) -> io::Result<Run> {
        let mut out = BufWriter::with_capacity(64 << 10, tempfile::tempfile_in(folder)?);
        let mut len = 0;
        let mut firsts = Vec::new();
        for item in items {
            let (hash, record) = item?;
            if len % BLOCK_ITEMS as u64 == 0 {
                firsts.push(hash);
            }
            out.write_all(&hash.to_le_bytes())?;
            out.write_all(&record.partition.to_le_bytes())?;
            let numbers = [
                record.offset,
                record.timestamp_ms,
                record.source_ms,
                record.source_position,
            ];
            out.write_all(numbers.map(i64::to_le_bytes).as_flattened())?;
            len += 1;
        }
        let file = out.into_inner()?;
        Ok(Run { file, len, firsts })
    }

    fn block(&self, number: usize) -> io::Result<Vec<Item>> {
        let first = (number * BLOCK_ITEMS) as u64;
        let count = (self.len - first).min(BLOCK_ITEMS as u64) as usize;
        let mut bytes = [0; BLOCK_ITEMS * ITEM_BYTES];
        let bytes = &mut bytes[..count * ITEM_BYTES];
        self.file.read_exact_at(bytes, first * ITEM_BYTES as u64)?;
        let item = |bytes: &[u8]| {
            let (hash, rest) = bytes.split_first_chunk()?;
            let (partition, numbers) = rest.split_first_chunk()?;
            let numbers = numbers.as_chunks().0.first_chunk()?;
            let [offset, timestamp_ms, source_ms, source_position] =
                numbers.map(i64::from_le_bytes);
            let record = Order {
                partition: i32::from_le_bytes(*partition),
                offset,
                timestamp_ms,
                source_ms,
                source_position,
            };
            Some((u128::from_le_bytes(*hash), record))
        };
        let mut items = Vec::with_capacity(count);
        items.extend(bytes.chunks_exact(ITEM_BYTES).filter_map(item));
        Ok(items)
    }

    fn items(&self) -> impl Iterator<Item = io::Result<Item>> {
        (0..self.firsts.len()).flat_map(|number| {
            let (items, error) = match self.block(number) {
                Ok(items) => (items, None),
                Err(error) => (Vec::new(), Some(Err(error))),
            };
            items.into_iter().map(Ok).chain(error)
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
    use rand::{Rng, SeedableRng};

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
            let hashes = Vec::from_iter(items.keys().copied());
            let expected = Vec::from_iter(hashes.iter().map(|hash| map.get(hash).copied()));
            assert_eq!(index.get(&hashes).unwrap(), expected);
            map.extend(items.clone());
            index.put(&Vec::from_iter(items), |_| true).unwrap();
            assert!(index.runs.len() <= 9, "{} runs", index.runs.len());
        }
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
