//! Divides the records of a large undo by ranges of keys, so that a pass reads only its own.

use ottla_client::error::Outcome;
use ottla_state::{Brokers, Offsets};

use super::records::Records;
use super::source::Source;

const SAMPLE_KEYS: u64 = 4096;
const SAMPLE_KEY_BYTES_MAX: usize = 256;
const RANGES_MAX: usize = 64;
/// The ranges take about two bytes for each record.
const RECORDS_MAX: u64 = 16 << 20;

pub(super) struct KeyRanges {
    /// The first key of each range but the first, in ascending order.
    bounds: Vec<Vec<u8>>,
    /// The records of each range, by partition. The first range has those without a key.
    records: Vec<Vec<Offsets>>,
}

impl KeyRanges {
    /// Divides the replayed records. The keys below `first_bound` are known to fit in one pass.
    /// Returns `None` if each pass has to read all records.
    pub(super) fn find(
        brokers: &mut dyn Brokers,
        all: &Records,
        chosen: &[Offsets],
        prefix: &[u8],
        first_bound: &[u8],
    ) -> Outcome<Option<KeyRanges>> {
        let count: u64 = all.replayed.iter().map(Offsets::len).sum();
        if count > RECORDS_MAX {
            return Ok(None);
        }
        let bounds = bounds(sample(brokers, &all.source, chosen, prefix)?, first_bound);
        let records = vec![vec![Offsets::default(); all.replayed.len()]; bounds.len() + 1];
        let mut ranges = KeyRanges { bounds, records };
        let mut found = 0;
        all.source
            .keys(brokers, &all.replayed, |position, record| {
                let index = ranges.index_of(record.key().unwrap_or_default());
                ranges.records[index][position.partition as usize].insert(position.offset);
                found += 1;
            })?;
        // A query for keys omits what compaction has removed, while one for records reports it.
        Ok((found == count).then_some(ranges))
    }

    fn index_of(&self, key: &[u8]) -> usize {
        self.bounds.partition_point(|bound| &bound[..] <= key)
    }

    /// Returns the records of the range that has `key`, and the first key after that range.
    pub(super) fn range_of(&self, key: &[u8]) -> (&[Offsets], Option<Vec<u8>>) {
        let index = self.index_of(key);
        (&self.records[index], self.bounds.get(index).cloned())
    }
}

/// Returns the sorted keys of evenly spaced chosen records.
fn sample(
    brokers: &mut dyn Brokers,
    source: &Source,
    chosen: &[Offsets],
    prefix: &[u8],
) -> Outcome<Vec<Vec<u8>>> {
    let step = chosen.iter().map(Offsets::len).sum::<u64>() / SAMPLE_KEYS + 1;
    let spaced = |all: &Offsets| Offsets::ascending(all.iter_from(0).step_by(step as usize));
    let offsets = Vec::from_iter(chosen.iter().map(spaced));
    let mut keys = Vec::new();
    source.keys(brokers, &offsets, |_, record| {
        if let Some(key) = record.key().filter(|key| key.starts_with(prefix)) {
            keys.push(key[..key.len().min(SAMPLE_KEY_BYTES_MAX)].to_vec());
        }
    })?;
    keys.sort_unstable();
    Ok(keys)
}

/// The later ranges are a little smaller than the first, so that few of them need a second pass.
fn bounds(mut sample: Vec<Vec<u8>>, first_bound: &[u8]) -> Vec<Vec<u8>> {
    let in_first = sample.partition_point(|key| &key[..] < first_bound);
    let step = (in_first * 4 / 5).max(sample.len() / RANGES_MAX + 1);
    let mut bounds = vec![first_bound.to_vec()];
    bounds.extend(sample.drain(in_first..).step_by(step).skip(1));
    bounds.dedup();
    bounds
}
