//! Follows a topic's state from cut to cut, and reads only the records in between.
//!
//! A key with records in two partitions needs the append times to decide which is last. For such a
//! topic the brokers rebuild the state at every cut, as they do for `ottla state dump`.

use std::io;
use std::path::{Path, PathBuf};

use ottla_client::error::{Error, Outcome};
use ottla_state::topic::{Pages, RecordPosition, ResolvedCut};
use ottla_state::{Brokers, Offsets};
use siphasher::sip128::SipHasher13;

use crate::key_index::KeyIndex;
use crate::position::Position;

/// The number of records whose keys are looked up together.
const BATCH_RECORDS: usize = 1 << 19;

pub(crate) struct Tracker {
    folder: PathBuf,
    followed: Option<Followed>,
    is_disabled: bool,
}

struct Followed {
    position: Position,
    values: Vec<Offsets>,
    index: KeyIndex,
    /// Its key is random, so that clients cannot construct collisions.
    hasher: SipHasher13,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Update {
    hash: u128,
    record: RecordPosition,
    is_value: bool,
}

enum Failure {
    Query(Error),
    Index(io::Error),
    KeyInTwoPartitions,
}

impl<E: Into<Error>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::Query(error.into())
    }
}

impl Tracker {
    /// The index of keys has its temporary files in `folder`.
    pub(crate) fn new(folder: &Path) -> Tracker {
        Tracker {
            folder: folder.to_owned(),
            followed: None,
            is_disabled: false,
        }
    }

    /// Returns the offsets of the state's values at a cut, for each partition.
    pub(crate) fn values(
        &mut self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
    ) -> Outcome<Vec<Offsets>> {
        if !self.is_disabled {
            let why = match self.follow(brokers, cut) {
                Ok(values) => return Ok(values),
                Err(Failure::Query(error)) => return Err(error),
                Err(Failure::Index(error)) => format!("the index of its keys failed: {error}"),
                Err(Failure::KeyInTwoPartitions) => "a key occurs in two partitions".to_owned(),
            };
            let topic = &cut.topic;
            tracing::warn!(topic, why, "each commit of this table reads the whole log");
            self.is_disabled = true;
        }
        let state = cut.state(brokers, &[])?;
        let partitions = 0..cut.bases().len() as i32;
        Ok(partitions.map(|at| state.offsets(at).clone()).collect())
    }

    fn follow(
        &mut self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
    ) -> Result<Vec<Offsets>, Failure> {
        let step = self
            .followed
            .as_ref()
            .map(|it| it.position.step(brokers, cut));
        let known = step.transpose()?.zip(self.followed.take());
        let known = known.filter(|(step, followed)| {
            // A new leader may still have records that its predecessor had deleted.
            let mut starts = followed.position.starts().0.into_iter().zip(cut.bases());
            let has_same_past = starts.all(|(start, basis)| start <= basis.start);
            has_same_past && step.truncated.is_empty() && step.missing.is_empty()
        });
        let (step, mut followed) = match known {
            Some(known) => known,
            None => (
                Position::default().step(brokers, cut)?,
                Followed::new(&self.folder),
            ),
        };
        followed.position = step.to;
        followed.read(brokers, cut, &step.records)?;
        Ok(self.followed.insert(followed).values.clone())
    }
}

impl Followed {
    fn new(folder: &Path) -> Followed {
        Followed {
            position: Position::default(),
            values: Vec::new(),
            index: KeyIndex::new(folder),
            hasher: SipHasher13::new_with_key(&ottla_platform::random_bytes()),
        }
    }

    fn read(
        &mut self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        records: &[Offsets],
    ) -> Result<(), Failure> {
        self.values.resize_with(records.len(), Offsets::default);
        let mut updates = Vec::new();
        let mut pages = Pages::of(cut, records);
        while let Some(page) = pages.next(brokers)? {
            page.each(|record| {
                updates.extend(record.key().map(|key| Update {
                    hash: self.hasher.hash(key).as_u128(),
                    record: RecordPosition {
                        partition: page.partition,
                        offset: record.offset.0,
                    },
                    is_value: record.value().is_some(),
                }));
                Ok::<_, Error>(())
            })?;
            if updates.len() >= BATCH_RECORDS {
                self.apply(std::mem::take(&mut updates))?;
            }
        }
        self.apply(updates)?;
        for (values, basis) in self.values.iter_mut().zip(cut.bases()) {
            *values = std::mem::take(values).from(basis.start);
        }
        Ok(())
    }

    fn apply(&mut self, mut updates: Vec<Update>) -> Result<(), Failure> {
        updates.sort_unstable();
        let mut is_scattered = false;
        updates.dedup_by(|later, kept| {
            let is_same_key = later.hash == kept.hash;
            if is_same_key {
                is_scattered |= later.record.partition != kept.record.partition;
                *kept = *later;
            }
            is_same_key
        });
        let hashes = Vec::from_iter(updates.iter().map(|update| update.hash));
        let earlier = self.index.get(&hashes).map_err(Failure::Index)?;
        let starts = self.position.starts().0;
        let exists = |record: RecordPosition| record.offset >= starts[record.partition as usize];
        let mut items = Vec::with_capacity(updates.len());
        let mut changes = vec![(Vec::new(), Vec::new()); self.values.len()];
        for (update, earlier) in updates.into_iter().zip(earlier) {
            let (removed, added) = &mut changes[update.record.partition as usize];
            if let Some(earlier) = earlier.filter(|earlier| exists(*earlier)) {
                is_scattered |= earlier.partition != update.record.partition;
                // A transaction may commit after its key has been written again.
                if earlier.offset > update.record.offset {
                    continue;
                }
                removed.push(earlier.offset);
            }
            added.extend(update.is_value.then_some(update.record.offset));
            items.push((update.hash, update.record));
        }
        if is_scattered {
            return Err(Failure::KeyInTwoPartitions);
        }
        for (values, (mut removed, mut added)) in self.values.iter_mut().zip(changes) {
            removed.sort_unstable();
            added.sort_unstable();
            if !removed.is_empty() {
                *values = &*values - &Offsets::ascending(removed.into_iter());
            }
            *values |= &Offsets::ascending(added.into_iter());
        }
        self.index.put(&items, exists).map_err(Failure::Index)
    }
}
