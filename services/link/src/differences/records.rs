//! Compares the contents of the copies with those of their source, in bounded memory.
//!
//! Each cluster compacts on its own, so a compacted topic is compared by the last committed record
//! of each key. Other topics are compared record by record.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::batch::{BatchHeader, RecordBatchView};
use ottla_protocol::record::{Record, RecordLimits, Records};

use super::{Difference, Kind, List, Verdict};
use crate::admin::failback::{fetch, fetch_some};
use crate::layout::Layout;

/// The most keys of one log that are kept in memory. With more, the logs are read several times.
const KEYS_MAX: usize = 1_000_000;
const PASSES_MAX: u64 = 4_096;
/// The end of a control record's key, if that record commits its transaction.
const COMMIT: [u8; 2] = [0, 1];

/// Lists the partitions of `topics` whose contents differ in the offsets that both clusters have.
pub fn compare_records(
    source: &mut Cluster,
    here: &mut Cluster,
    topics: &[String],
) -> Outcome<Vec<Difference>> {
    let theirs = Layout::from(source.metadata(Some(topics), false)?).leaders();
    let ours = Layout::from(here.metadata(Some(topics), false)?).leaders();
    let policies = [&mut *source, &mut *here].map(|it| it.topics_config(topics, "cleanup.policy"));
    let mut list = List::default();
    for at in ours.keys().filter(|at| theirs.contains_key(*at)) {
        let (topic, index) = at;
        if *index == 0 {
            here.log_notice(&format!("comparing the records of topic \"{topic}\""));
        }
        let mut policies = policies.iter().filter_map(|all| all.get(topic));
        let is_compacted = policies.any(|policy| policy.contains("compact"));
        let mut pair = Pair {
            clusters: [&mut *source, &mut *here],
            at,
        };
        if let Err(error) = pair.compare(is_compacted, &mut list) {
            let what = format!("the records of {topic}-{index}");
            list.unknown(Kind::Records, Some(topic), &what, &error);
        }
    }
    Ok(list.finish())
}

/// One partition, at the source and here.
struct Pair<'a> {
    clusters: [&'a mut Cluster; 2],
    at: &'a At,
}

struct Bounds {
    start: i64,
    stable: i64,
    end: i64,
}

fn bounds(cluster: &mut Cluster, at: &At) -> Outcome<Bounds> {
    let mut range = fetch(cluster, at, 0)?;
    // Only the response to an offset within the log carries the last stable offset.
    while range.is_lost {
        range = fetch(cluster, at, range.end)?;
    }
    Ok(Bounds {
        start: range.log_start_offset,
        stable: range.last_stable_offset,
        end: range.high_watermark,
    })
}

/// Reads the records at `offsets`. It holds one fetch and one decompressed batch at a time.
fn read(
    cluster: &mut Cluster,
    at: &At,
    offsets: Range<i64>,
) -> impl Iterator<Item = Outcome<(BatchHeader, Record)>> {
    let mut next = offsets.start;
    let mut bytes = bytes::Bytes::new();
    let mut records = Vec::new().into_iter();
    let mut header = None;
    let mut step = move || -> Outcome<Option<(BatchHeader, Record)>> {
        loop {
            if let Some(found) =
                header.zip(records.find(|it: &Record| offsets.contains(&it.offset.0)))
            {
                return Ok(Some(found));
            }
            if let Ok(batch) = RecordBatchView::parse(&bytes) {
                let all = Records::open(batch, RecordLimits::default()).map_err(unreadable)?;
                records = all
                    .collect::<Result<Vec<_>, _>>()
                    .map_err(unreadable)?
                    .into_iter();
                header = Some(*batch.header());
                bytes = bytes.slice(batch.size_bytes()..);
            } else if next < offsets.end {
                let range = fetch_some(cluster, at, next)?;
                (next, bytes) = (range.end, range.batches);
            } else {
                return Ok(None);
            }
        }
    };
    std::iter::from_fn(move || step().transpose())
}

fn unreadable(error: impl ToString) -> Error {
    Error::new(Reason::CorruptBatch, ErrorKind::Corrupt, error.to_string())
}

impl Pair<'_> {
    fn bounds(&mut self) -> Outcome<[Bounds; 2]> {
        let [source, here] = &mut self.clusters;
        Ok([bounds(source, self.at)?, bounds(here, self.at)?])
    }

    /// Returns the first offset that both logs have now. Retention goes on during a comparison.
    fn shared_start(&mut self) -> Outcome<i64> {
        let [theirs, ours] = self.bounds()?;
        Ok(theirs.start.max(ours.start))
    }

    fn compare(&mut self, is_compacted: bool, list: &mut List) -> Outcome {
        let (topic, index) = self.at;
        let [theirs, ours] = self.bounds()?;
        if theirs.start < ours.start {
            let (there, here) = (theirs.start, ours.start);
            let text = format!(
                "{topic}-{index} starts at offset {there} at the source, and at {here} here"
            );
            list.add(Verdict::Note, Kind::Records, Some(topic), &text);
        }
        let start = theirs.start.max(ours.start);
        let (what, found) = match is_compacted {
            true => (
                "key(s)",
                self.states(start..theirs.stable.min(ours.stable))?,
            ),
            false => ("record(s)", self.logs(start..theirs.end.min(ours.end))?),
        };
        if found.count > 0 && found.last >= self.shared_start()? {
            let Mismatches { count, first, last } = found;
            let text = format!(
                "{topic}-{index} differs from the source in {count} {what}, at offsets {first} to \
                 {last}"
            );
            list.add(Verdict::Differs, Kind::Records, Some(topic), &text);
        }
        Ok(())
    }

    fn logs(&mut self, offsets: Range<i64>) -> Outcome<Mismatches> {
        let [source, here] = &mut self.clusters;
        let record = |read: Outcome<(BatchHeader, Record)>| read.map(|it| it.1);
        let theirs = read(source, self.at, offsets.clone()).map(record);
        compare_logs(theirs, read(here, self.at, offsets).map(record))
    }

    fn states(&mut self, offsets: Range<i64>) -> Outcome<Mismatches> {
        let mut found = Mismatches::default();
        // Each entry is a share of the keys: those whose hash leaves this remainder.
        let mut shares = vec![(0, 1)];
        while let Some((remainder, divisor)) = shares.pop() {
            let [source, here] = &mut self.clusters;
            let share = |key: u64| key % divisor == remainder;
            if let Some(theirs) = State::read(source, self.at, offsets.start, share)?
                && let Some(ours) = State::read(here, self.at, offsets.start, share)?
            {
                theirs.compare(&ours, &(self.shared_start()?..offsets.end), &mut found);
            } else if divisor < PASSES_MAX {
                shares.extend([remainder, remainder + divisor].map(|it| (it, divisor * 2)));
            } else {
                return Err(Error::invalid_input("the partition has too many keys"));
            }
        }
        Ok(found)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Mismatches {
    count: u64,
    first: i64,
    last: i64,
}

impl Mismatches {
    fn add(&mut self, offset: i64) {
        self.first = if self.count == 0 {
            offset
        } else {
            self.first.min(offset)
        };
        self.last = self.last.max(offset);
        self.count += 1;
    }
}

fn compare_logs(
    mut theirs: impl Iterator<Item = Outcome<Record>>,
    mut ours: impl Iterator<Item = Outcome<Record>>,
) -> Outcome<Mismatches> {
    let mut found = Mismatches::default();
    let (mut there, mut here) = (theirs.next().transpose()?, ours.next().transpose()?);
    while let Some(offset) = there.iter().chain(&here).map(|it| it.offset).min() {
        if there != here {
            found.add(offset.0);
        }
        if there.as_ref().is_some_and(|it| it.offset == offset) {
            there = theirs.next().transpose()?;
        }
        if here.as_ref().is_some_and(|it| it.offset == offset) {
            here = ours.next().transpose()?;
        }
    }
    Ok(found)
}

/// A key's last record: its offset, and the hash of its content unless it is a tombstone.
type Last = (i64, Option<u64>);

/// The last committed record for each hash of a key.
#[derive(Default)]
struct State {
    committed: BTreeMap<u64, Last>,
    /// The records of open transactions, by producer id and key.
    pending: BTreeMap<(i64, u64), Last>,
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl State {
    /// Returns `None` if the share has too many keys.
    fn read(
        cluster: &mut Cluster,
        at: &At,
        mut from: i64,
        share: impl Fn(u64) -> bool,
    ) -> Outcome<Option<State>> {
        let mut state = State::default();
        // A record that arrives during the first read may already have replaced an older one.
        for _ in 0..2 {
            let end = bounds(cluster, at)?.end;
            for one in read(cluster, at, from..end) {
                let (header, record) = one?;
                let producer = header.is_transactional().then_some(header.producer_id.0);
                state.apply(producer, header.is_control(), &record, &share);
                if state.committed.len() + state.pending.len() > KEYS_MAX {
                    return Ok(None);
                }
            }
            from = from.max(end);
        }
        Ok(Some(state))
    }

    fn apply(
        &mut self,
        producer: Option<i64>,
        is_marker: bool,
        record: &Record,
        share: impl Fn(u64) -> bool,
    ) {
        let Some(key) = &record.key else {
            return;
        };
        let content = record.value.as_ref();
        let content = content.map(|value| hash((value, record.timestamp, &record.headers)));
        let last = (record.offset.0, content);
        match producer {
            Some(id) if is_marker => {
                let ended = self.pending.range((id, 0)..=(id, u64::MAX));
                for (entry, last) in Vec::from_iter(ended.map(|(entry, last)| (*entry, *last))) {
                    self.pending.remove(&entry);
                    if key.ends_with(&COMMIT) {
                        let known = self.committed.entry(entry.1).or_insert(last);
                        *known = last.max(*known);
                    }
                }
            }
            _ if is_marker || !share(hash(key)) => {}
            Some(id) => drop(self.pending.insert((id, hash(key)), last)),
            None => drop(self.committed.insert(hash(key), last)),
        }
    }

    /// Compares the keys that were last written within `offsets`.
    fn compare(&self, other: &State, offsets: &Range<i64>, found: &mut Mismatches) {
        let only_other = other.committed.keys();
        let only_other = only_other.filter(|key| !self.committed.contains_key(*key));
        for key in self.committed.keys().chain(only_other) {
            let both = [self, other].map(|state| state.committed.get(key).copied());
            let newest = both.iter().flatten().map(|it| it.0).max();
            let [one, another] = both.map(|last| last.filter(|it| it.1.is_some()));
            if let Some(newest) = newest.filter(|it| offsets.contains(it) && one != another) {
                found.add(newest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_protocol::types::Offset;

    use super::*;

    /// A log has one word for each offset: `k=v` is a record, `k=` a tombstone, `tk=v` a record of
    /// a transaction, `C` and `A` its markers, and `_` a removed record.
    fn log(words: &str) -> impl Iterator<Item = (&str, Record)> {
        let all = (0..).zip(words.split(' ')).filter(|(_, word)| *word != "_");
        all.map(|(offset, word)| {
            let (key, value) = match word {
                "C" => ("\0\0\0\x01", "marker"),
                "A" => ("\0\0\0\0", "marker"),
                _ => word.trim_start_matches('t').split_once('=').unwrap(),
            };
            let record = Record {
                offset: Offset(offset),
                timestamp: 7,
                key: Some(Bytes::from(key.to_owned())),
                value: (!value.is_empty()).then(|| Bytes::from(value.to_owned())),
                headers: Vec::new(),
            };
            (word, record)
        })
    }

    fn differing_keys(theirs: &str, ours: &str, offsets: Range<i64>) -> u64 {
        let [theirs, ours] = [theirs, ours].map(|words| {
            let mut state = State::default();
            for (word, record) in log(words) {
                let is_marker = word.len() == 1;
                let producer = (is_marker || word.starts_with('t')).then_some(1);
                state.apply(producer, is_marker, &record, |_| true);
            }
            state
        });
        let mut found = Mismatches::default();
        theirs.compare(&ours, &offsets, &mut found);
        found.count
    }

    #[test]
    fn logs_differ_in_changed_and_in_missing_records() {
        let compare = |theirs, ours| {
            compare_logs(log(theirs).map(|it| Ok(it.1)), log(ours).map(|it| Ok(it.1))).unwrap()
        };
        assert_eq!(compare("a=1 _ b=2", "a=1 _ b=2").count, 0);
        let Mismatches { count, first, last } = compare("a=1 b=2 c=3 _ e=5", "a=1 b=9 _ d=4 e=5");
        assert_eq!((count, first, last), (3, 1, 3));
    }

    #[test]
    fn compaction_on_one_side_is_no_difference() {
        assert_eq!(differing_keys("_ a=2 _ _", "a=1 a=2 b=1 b=", 0..4), 0);
        assert_eq!(differing_keys("a=1 _ _", "a=1 ta=2 A", 0..3), 0);
        assert_eq!(differing_keys("_ a=2 _", "ta=1 a=2 C", 0..3), 0);
        assert_eq!(differing_keys("_ b=1 a=2", "a=1 b=1", 0..2), 0);
        assert_eq!(differing_keys("_ b=1", "a=1 b=1", 1..2), 0);
    }

    #[test]
    fn a_missed_tombstone_and_another_outcome_of_a_transaction_are_differences() {
        assert_eq!(differing_keys("_ _ b=1", "a=1 _ b=1", 0..3), 1);
        assert_eq!(differing_keys("a=1 ta=2 C", "a=1 ta=2 A", 0..3), 1);
        assert_eq!(differing_keys("a=1", "a=2", 0..1), 1);
    }
}
