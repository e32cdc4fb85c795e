//! Finds the planned keys that other producers have written since the plan.
//!
//! A leader checks only its own partition, and only up to the append. This search also covers the
//! other partitions, the time up to the commit, and clusters below feature level 2.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use ottla_client::error::Outcome;
use ottla_state::topic::{Pages, RecordPosition, ResolvedCut, State};
use ottla_state::{At, Brokers, Offsets, StateError};

const LISTED_MAX: usize = 100;
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(40);

/// The records that an undo has appended.
pub(super) struct Appended {
    /// The state on which the plan is based.
    planned: State,
    /// Two keys with the same hash at worst abort an undo without need.
    key_hashes: Vec<u64>,
    offsets: Vec<Offsets>,
}

fn hash(key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

impl Appended {
    pub(super) fn new(planned: State) -> Appended {
        Appended {
            offsets: vec![Offsets::default(); planned.cut.bases().len()],
            key_hashes: Vec::new(),
            planned,
        }
    }

    pub(super) fn topic(&self) -> &str {
        &self.planned.cut.topic
    }

    pub(super) fn is_empty(&self) -> bool {
        self.key_hashes.is_empty()
    }

    pub(super) fn add_key(&mut self, key: &[u8]) {
        self.key_hashes.push(hash(key));
    }

    pub(super) fn add_positions(&mut self, stored: &mut Vec<RecordPosition>) {
        for RecordPosition { partition, offset } in stored.drain(..) {
            self.offsets[partition as usize].insert(offset);
        }
    }

    /// Returns the first keys that have a committed or undecided record which the plan lacks.
    pub(super) fn written_by_others(&mut self, brokers: &mut dyn Brokers) -> Outcome<Vec<Vec<u8>>> {
        if self.is_empty() {
            return Ok(Vec::new());
        }
        self.key_hashes.sort_unstable();
        let planned = &self.planned.cut;
        await_replication(brokers, planned)?;
        let first = self.planned.resume().0;
        let now = ResolvedCut::at(brokers, &planned.topic, &At::Latest)?;
        let mut all = now.committed(brokers, &first)?;
        // This fails if the log was truncated below the plan, or the topic was created again.
        let seen = planned.committed(brokers, &first)?;
        all.iter_mut().for_each(|it| it.records |= &it.undecided);
        let mut unseen = Vec::from_iter(all.into_iter().map(|it| it.records));
        for ((unseen, seen), ours) in unseen.iter_mut().zip(seen).zip(&self.offsets) {
            *unseen = &(&*unseen - &seen.records) - ours;
        }
        let mut keys = Vec::<Vec<u8>>::new();
        Pages::of(&now, &unseen)
            .keys_only()
            .visit(brokers, |_, record| {
                if let Some(key) = record.key()
                    && keys.len() < LISTED_MAX
                    && self.key_hashes.binary_search(&hash(key)).is_ok()
                    && keys.iter().all(|known| known != key)
                {
                    keys.push(key.to_vec());
                }
            })?;
        Ok(keys)
    }
}

/// Waits until the records that the leaders have now can be read.
fn await_replication(brokers: &mut dyn Brokers, cut: &ResolvedCut) -> Result<(), StateError> {
    let deadline = brokers.now() + REPLICATION_TIMEOUT;
    let mut ends = vec![i64::MAX; cut.bases().len()];
    while brokers.now() < deadline {
        let mut is_readable = true;
        for (end, position) in ends
            .iter_mut()
            .zip(cut.positions(brokers, &cut.offsets().0)?)
        {
            *end = position.bounds.log_end.min(*end);
            is_readable &= position.bounds.high_watermark >= *end;
        }
        if is_readable {
            return Ok(());
        }
        brokers.pause(Duration::from_millis(2));
    }
    Err(StateError::Unreachable(
        "the newest records are not being replicated".to_owned(),
    ))
}
