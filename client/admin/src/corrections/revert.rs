//! A revert appends the records that make a topic's latest state equal to an earlier one. Other
//! producers are not blocked, so the keys that they write meanwhile are reported.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher as _, RandomState};

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::record::Record;
use ottla_client::row;
use ottla_state::key_search::FORGET_HEADER;
use ottla_state::topic::{Change, Diff, Pages, RecordPosition, ResolvedCut, State};
use ottla_state::{At, Brokers, StateError};

use super::concurrent_writes;
use super::transaction::Transaction;
use crate::writer::Writer;

/// The keys that a revert covers. The default is all keys.
#[derive(Clone, Default)]
pub struct Keys {
    pub prefix: Vec<u8>,
    named: Option<BTreeSet<Vec<u8>>>,
}

impl Keys {
    pub fn new(mut prefix: Vec<u8>, mut named: Option<BTreeSet<Vec<u8>>>) -> Keys {
        if let Some(named) = &mut named {
            named.retain(|key| key.starts_with(&prefix));
            // The common prefix of the keys makes the states smaller.
            if let Some((first, last)) = named.first().zip(named.last()) {
                let common = first
                    .iter()
                    .zip(last)
                    .take_while(|(one, other)| one == other);
                prefix = first[..common.count()].to_vec();
            }
        }
        Keys { prefix, named }
    }

    fn has(&self, key: &[u8]) -> bool {
        self.named.as_ref().is_none_or(|keys| keys.contains(key))
    }
}

pub struct Revert {
    pub latest: State,
    /// The changes of all keys with the prefix.
    pub diff: Diff,
    /// The number of keys that were left out so far because they have changed since a preview.
    pub skipped: u64,
    /// The number of keys that are left out because they were forgotten. `diff` omits them.
    pub forgotten: u64,
    keys: Keys,
    /// The hashes of the keys that have changed since a preview.
    newer: HashSet<u64>,
    /// The hashes of the keys that were erased after the wanted cut.
    erased: HashSet<u64>,
    hasher: RandomState,
    placement: Placement,
    stored: Vec<RecordPosition>,
}

fn key_of(Change { before, after }: &Change) -> &[u8] {
    let entry = before.as_ref().or(after.as_ref());
    entry.map_or(&[], |entry| row::of_entry(entry).key)
}

impl Revert {
    /// Compares two states, which have the prefix of `keys`.
    pub fn plan(
        brokers: &mut dyn Brokers,
        latest: State,
        wanted: &State,
        keys: Keys,
    ) -> Outcome<Revert> {
        check_partitions(&wanted.cut, &latest.cut)?;
        let mut revert = Revert {
            diff: Diff::between(brokers, &latest, wanted)?,
            placement: Placement::new(brokers, &latest)?,
            latest,
            skipped: 0,
            forgotten: 0,
            keys,
            newer: HashSet::new(),
            erased: HashSet::new(),
            hasher: RandomState::new(),
            stored: Vec::new(),
        };
        revert.find_forgotten(brokers, wanted)?;
        Ok(revert)
    }

    fn find_forgotten(&mut self, brokers: &mut dyn Brokers, wanted: &State) -> Outcome {
        // Brokers that cannot list commits cannot forget keys either.
        if self.diff.added + self.diff.changed == 0 || !self.latest.cut.can_list_commits() {
            return Ok(());
        }
        // Other records of the key may follow the erasure, so all since the wanted cut are read.
        let cut = &self.latest.cut;
        let mut resume = wanted.resume().0.into_iter();
        let since = cut.bases().iter().map(|basis| {
            let first = resume
                .next()
                .filter(|_| wanted.cut.topic_id == cut.topic_id);
            first.unwrap_or(0).min(basis.end).max(basis.start)
        });
        let all = cut.committed(brokers, &Vec::from_iter(since))?;
        let records = Vec::from_iter(all.into_iter().map(|it| it.records));
        let mut pages = Pages::of(cut, &records).with_empty_values(true);
        while let Some(page) = pages.next(brokers)? {
            page.each(|record| -> Outcome {
                let is_marked = || record.headers().any(|it| it.0 == FORGET_HEADER.as_bytes());
                if let Some(key) = record
                    .key()
                    .filter(|_| record.value().is_none() && is_marked())
                {
                    self.erased.insert(self.hasher.hash_one(key));
                }
                Ok(())
            })?;
        }
        if self.erased.is_empty() {
            return Ok(());
        }
        // The counts are shown before the first change, so they need a pass of their own.
        let mut diff = Diff::between(brokers, &self.latest, wanted)?;
        while let Some(change) = diff.next(brokers)? {
            if self.restores_forgotten(&change) {
                match change.before {
                    None => self.diff.added -= 1,
                    Some(_) => self.diff.changed -= 1,
                }
                self.forgotten += u64::from(self.keys.has(key_of(&change)));
            }
        }
        Ok(())
    }

    fn restores_forgotten(&self, change: &Change) -> bool {
        change.after.is_some() && self.erased.contains(&self.hasher.hash_one(key_of(change)))
    }

    /// Returns the notice about the forgotten keys, if there are any.
    pub fn forgotten_notice(&self) -> Option<String> {
        let (topic, count) = (&self.latest.cut.topic, self.forgotten);
        (count > 0).then(|| {
            format!("the keys of \"{topic}\" that were forgotten do not get their values back ({count} found)")
        })
    }

    /// Returns the number of keys with the prefix that differ.
    pub fn differing(&self) -> u64 {
        self.diff.added + self.diff.changed + self.diff.removed
    }

    /// Leaves out the keys that have changed since the cut `seen`.
    pub fn skip_changed_since(
        &mut self,
        brokers: &mut dyn Brokers,
        seen: &At,
    ) -> Result<(), StateError> {
        let seen = ResolvedCut::at(brokers, &self.latest.cut.topic, seen)?;
        if seen != self.latest.cut {
            let seen = seen.state(brokers, &self.keys.prefix)?;
            let mut diff = Diff::between(brokers, &seen, &self.latest)?;
            while let Some(change) = diff.next(brokers)? {
                self.newer.insert(self.hasher.hash_one(key_of(&change)));
            }
        }
        Ok(())
    }

    /// Returns the next change, and makes it if there is a transaction. All records are appended
    /// when it returns `None`.
    pub fn next(
        &mut self,
        brokers: &mut dyn Brokers,
        transaction: Option<&mut Transaction>,
    ) -> Outcome<Option<Change>> {
        let writer = transaction
            .map(|it| it.writer(&self.latest.cut.topic))
            .transpose()?;
        while let Some(change) = self.diff.next(brokers)? {
            let key = key_of(&change);
            if !self.keys.has(key) || self.restores_forgotten(&change) {
                continue;
            }
            if self.newer.contains(&self.hasher.hash_one(key)) {
                self.skipped += 1;
                continue;
            }
            if let Some(writer) = writer {
                self.placement.write(&change, writer)?;
            }
            return Ok(Some(change));
        }
        if let Some(writer) = writer {
            writer.flush()?;
            self.stored.append(&mut writer.stored);
        }
        Ok(None)
    }

    /// Returns the keys that other producers wrote meanwhile, each with whether the revert has
    /// replaced that write. The transaction's markers must have been written.
    pub fn concurrent_writes(self, cluster: Cluster) -> Outcome<Vec<(Vec<u8>, bool)>> {
        let is_chosen = |key: &[u8]| self.keys.has(key);
        concurrent_writes::find(
            cluster,
            &self.latest,
            &self.keys.prefix,
            is_chosen,
            self.stored,
        )
    }
}

/// Checks that the topic has enough partitions. Records are written to their original partitions,
/// and an earlier topic of the same name may have had more.
fn check_partitions(then: &ResolvedCut, now: &ResolvedCut) -> Outcome {
    let needed = then.offsets().0.len();
    let count = now.offsets().0.len();
    let what = format!(
        "\"{}\" had {needed} partitions at that time, but has only {count} now",
        now.topic
    );
    if needed <= count {
        Ok(())
    } else {
        Err(Error::new(
            Reason::TooFewPartitions,
            ErrorKind::Conflict,
            what,
        ))
    }
}

/// Turns the changes from the latest state to the wanted one into records.
struct Placement {
    /// The keys that exist in several partitions. Consumers read partitions in any order, so such a
    /// key must get the same last record in each of them.
    scattered: BTreeMap<Vec<u8>, BTreeSet<i32>>,
}

impl Placement {
    fn new(brokers: &mut dyn Brokers, latest: &State) -> Result<Placement, StateError> {
        let mut scattered = BTreeMap::<Vec<u8>, BTreeSet<i32>>::new();
        let mut pages = latest.scattered();
        while let Some(page) = pages.next(brokers)? {
            page.each(|record| {
                let key = record.key().unwrap_or_default();
                scattered
                    .entry(key.into())
                    .or_default()
                    .insert(page.partition);
                Ok::<_, StateError>(())
            })?;
        }
        Ok(Placement { scattered })
    }

    fn write(&mut self, Change { before, after }: &Change, writer: &mut Writer<'_>) -> Outcome {
        let Some(row) = after.as_ref().or(before.as_ref()).map(row::of_entry) else {
            return Ok(());
        };
        let mut partitions = self.scattered.remove(row.key).unwrap_or_default();
        partitions.insert(row.partition);
        let record = match after {
            Some(_) => row.into_record(),
            None => Record::new(Some(row.key.into()), None),
        };
        for partition in partitions {
            // Use the current time: with its old timestamp, retention could delete the record
            // immediately.
            writer.add(Record {
                partition,
                timestamp_ms: -1,
                ..record.clone()
            })?;
        }
        Ok(())
    }
}
