//! A log's state of idempotent and transactional producers: each producer's last batches, the open
//! transactions, and the first unstable offset.
//!
//! `check` validates a client's batch without changing anything. `replay` records any batch that is
//! in the log, so that appends, recovery and replication produce the same state.
//!
//! Invariants: a producer's ring holds at most five batches of one epoch, oldest first. Every open
//! transaction is indexed by its first offset and recorded in its producer's entry. The number of
//! entries is bounded: the least recently active producers move to files (`idle`), but never those
//! with an open transaction.
//!
//! Producers expire by the broker's clock, because records may carry any timestamp, such as old
//! ones in a backfill. If a batch's write time is unknown (it was replayed from the log, or its
//! snapshot lacks the time), it counts as written at the first expiration check.
//!
//! A batch with a mirror's leader epoch is from a foreign producer, whose id this cluster may
//! assign to another producer. It has an entry only while its transaction is open. Files are
//! handled by `snapshot`, and callers pass the time.

use std::collections::BTreeMap;

use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::{Offset, ProducerId};
use thiserror::Error;

use super::append::Origin;
use super::control::EndTransaction;
use super::index::AbortedTransaction;
use crate::lazy::Empty;

pub(crate) mod idle;
pub(crate) mod snapshot;
#[cfg(test)]
mod tests;

/// How many batches are remembered per producer: a client keeps at most five in flight.
pub(crate) const RING_BATCHES: usize = 5;

/// For [`Producers::replay`]: the batch's write time is unknown.
pub(crate) const UNKNOWN_TIME: i64 = i64::MAX;

/// A special coordinator epoch for a foreign producer's entry, and for the marker with which this
/// cluster aborts its transaction.
pub(crate) const FOREIGN: i32 = -2;

/// The metadata of a producer's batch that is needed to detect duplicates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProducerBatch {
    pub last_sequence: i32,
    pub last_offset: Offset,
    pub offset_delta: i32,
    pub timestamp: i64,
}

impl ProducerBatch {
    pub fn first_sequence(&self) -> i32 {
        sequence_minus(self.last_sequence, self.offset_delta)
    }

    pub fn first_offset(&self) -> Offset {
        Offset(self.last_offset.0 - i64::from(self.offset_delta))
    }
}

/// One producer's state.
#[derive(Clone, Debug)]
pub struct ProducerEntry {
    pub epoch: i16,
    pub coordinator_epoch: i32,
    pub last_timestamp: i64,
    pub current_transaction_first_offset: Option<Offset>,
    /// The time of its last write by the broker's clock, or [`UNKNOWN_TIME`].
    written_ms: i64,
    /// The offset of its last transaction marker, if known since the log was opened.
    last_marker: Option<Offset>,
    /// The coordinator's number for the last transaction that ended here; the next has a larger
    /// one. Kept only while the log is open.
    last_ended: i64,
    ring: [ProducerBatch; RING_BATCHES],
    ring_len: u8,
}

impl PartialEq for ProducerEntry {
    /// Ignores stale ring slots and the fields that cannot be derived from batches.
    fn eq(&self, other: &ProducerEntry) -> bool {
        self.epoch == other.epoch
            && self.coordinator_epoch == other.coordinator_epoch
            && self.last_timestamp == other.last_timestamp
            && self.current_transaction_first_offset == other.current_transaction_first_offset
            && self.batches() == other.batches()
    }
}

impl Eq for ProducerEntry {}

impl ProducerEntry {
    fn new(epoch: i16) -> ProducerEntry {
        ProducerEntry {
            epoch,
            coordinator_epoch: -1,
            last_timestamp: -1,
            current_transaction_first_offset: None,
            written_ms: UNKNOWN_TIME,
            last_marker: None,
            last_ended: -1,
            ring: [ProducerBatch::default(); RING_BATCHES],
            ring_len: 0,
        }
    }

    /// The remembered batches, oldest first.
    pub fn batches(&self) -> &[ProducerBatch] {
        &self.ring[..usize::from(self.ring_len)]
    }

    pub fn is_foreign(&self) -> bool {
        self.coordinator_epoch == FOREIGN
    }

    pub fn last_ended(&self) -> i64 {
        self.last_ended
    }

    pub fn last_marker(&self) -> Option<Offset> {
        self.last_marker
    }

    /// Returns the last sequence number, or -1 if no batch is known.
    pub fn last_sequence(&self) -> i32 {
        self.batches()
            .last()
            .map_or(-1, |batch| batch.last_sequence)
    }

    fn enter_epoch(&mut self, epoch: i16) {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.ring_len = 0;
        }
    }

    fn push(&mut self, batch: ProducerBatch) {
        if usize::from(self.ring_len) == RING_BATCHES {
            self.ring.rotate_left(1);
            self.ring[RING_BATCHES - 1] = batch;
        } else {
            self.ring[usize::from(self.ring_len)] = batch;
            self.ring_len += 1;
        }
    }
}

/// The result of checking a batch's sequence numbers against the producer state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sequence {
    InOrder,
    /// The batch is in the log already.
    Duplicate(ProducerBatch),
}

/// Why a producer may not append this batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ProducerError {
    #[error("sequence {got} does not follow {last}")]
    OutOfOrderSequence { got: i32, last: i32 },
    #[error("sequence {got} was used in a transaction that has ended")]
    SequenceOfEndedTransaction { got: i32 },
    #[error("producer epoch {got} is older than {current}")]
    InvalidEpoch { got: i16, current: i16 },
    #[error("the batch does not match the producer's transaction state")]
    InvalidTransactionState,
    #[error("coordinator epoch {got} is older than {current}")]
    CoordinatorFenced { got: i32, current: i32 },
}

/// The producers of one log that are in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    // Boxed: the nodes of the map stay small for the many logs with one producer or none.
    entries: BTreeMap<i64, Box<ProducerEntry>>,
    /// Open transactions by first offset.
    ongoing: BTreeMap<Offset, i64>,
    /// Completed transactions whose marker is not below the high watermark yet: the marker's offset
    /// by first offset.
    unreplicated: BTreeMap<Offset, Offset>,
}

impl Empty for Producers {
    const EMPTY: &'static Self = &Producers {
        entries: BTreeMap::new(),
        ongoing: BTreeMap::new(),
        unreplicated: BTreeMap::new(),
    };
}

impl Producers {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn get(&self, producer_id: ProducerId) -> Option<&ProducerEntry> {
        self.entries.get(&producer_id.0).map(|entry| &**entry)
    }

    /// Entries in order of their producer id.
    pub fn iter(&self) -> impl Iterator<Item = (ProducerId, &ProducerEntry)> {
        self.entries
            .iter()
            .map(|(&id, entry)| (ProducerId(id), &**entry))
    }

    /// The producers whose open transactions begin below `offset`.
    pub fn open_below(&self, offset: Offset) -> impl Iterator<Item = (ProducerId, &ProducerEntry)> {
        let open = self.ongoing.range(..offset).map(|(_, id)| ProducerId(*id));
        open.filter_map(|id| Some((id, self.get(id)?)))
    }

    /// The foreign producers, by the first offset of their open transactions.
    pub fn foreign(&self) -> impl Iterator<Item = (ProducerId, &ProducerEntry)> {
        let open = self.ongoing.values().map(|id| ProducerId(*id));
        open.filter_map(|id| Some((id, self.get(id).filter(|entry| entry.is_foreign())?)))
    }

    /// Validates a batch with a producer id before the leader appends it. For a coordinator's own
    /// batches, sequence numbers are not checked.
    pub(crate) fn check(
        &self,
        header: &BatchHeader,
        origin: Origin,
    ) -> Result<Sequence, ProducerError> {
        let sequenced = origin.is_client();
        let entry = self.get(header.producer_id);
        if let Some(entry) = entry {
            if sequenced && header.is_transactional() {
                check_not_of_ended_transaction(entry, header)?;
            }
            if sequenced && let Some(batch) = find_duplicate(entry, header) {
                return Ok(Sequence::Duplicate(batch));
            }
            check_epoch(entry, header)?;
            if sequenced {
                check_sequence(entry, header)?;
            }
        }
        let open = entry.filter(|entry| entry.current_transaction_first_offset.is_some());
        // A new epoch begins a new transaction, which must wait for the open one's marker.
        if open.is_some_and(|entry| entry.epoch != header.producer_epoch) {
            return Err(ProducerError::InvalidTransactionState);
        }
        let open = open.is_some();
        // A client's transactional batch needs an open transaction, unless it may begin one.
        if open != header.is_transactional() && (origin == Origin::Client || open) {
            return Err(ProducerError::InvalidTransactionState);
        }
        Ok(Sequence::InOrder)
    }

    /// Records the number of the transaction that the producer's last marker ended.
    pub(crate) fn note_ended(&mut self, producer_id: ProducerId, number: i64) {
        if let Some(entry) = self.entries.get_mut(&producer_id.0) {
            entry.last_ended = number;
        }
    }

    /// Validates a transaction marker's producer epoch and coordinator epoch.
    pub(crate) fn check_marker(
        &self,
        header: &BatchHeader,
        marker: &EndTransaction,
    ) -> Result<(), ProducerError> {
        let Some(entry) = self.get(header.producer_id) else {
            return Ok(());
        };
        check_epoch(entry, header)?;
        if marker.coordinator_epoch < entry.coordinator_epoch {
            let got = marker.coordinator_epoch;
            let current = entry.coordinator_epoch;
            return Err(ProducerError::CoordinatorFenced { got, current });
        }
        Ok(())
    }

    /// Records a batch that was written at `written_ms`. Returns the transaction that it aborted,
    /// if any.
    pub(crate) fn replay(
        &mut self,
        header: &BatchHeader,
        marker: Option<&EndTransaction>,
        written_ms: i64,
    ) -> Option<AbortedTransaction> {
        if !header.producer_id.is_some() {
            return None;
        }
        if header.leader_epoch.is_of_mirror()
            || marker.is_some_and(|end| end.coordinator_epoch == FOREIGN)
        {
            return self.replay_foreign(header, marker, written_ms);
        }
        if header.is_control() {
            return self.replay_marker(header, marker?, written_ms);
        }
        let last_offset = header.last_offset();
        let entry = self.entry(header, written_ms);
        entry.push(ProducerBatch {
            last_sequence: header.last_sequence(),
            last_offset,
            offset_delta: header.last_offset_delta,
            timestamp: header.max_timestamp,
        });
        if header.is_transactional() && entry.current_transaction_first_offset.is_none() {
            entry.current_transaction_first_offset = Some(header.base_offset);
            self.ongoing
                .insert(header.base_offset, header.producer_id.0);
        }
        None
    }

    fn replay_foreign(
        &mut self,
        header: &BatchHeader,
        marker: Option<&EndTransaction>,
        written_ms: i64,
    ) -> Option<AbortedTransaction> {
        if header.is_transactional() && !header.is_control() {
            let entry = self.entry(header, written_ms);
            entry.coordinator_epoch = FOREIGN;
            entry.ring_len = 0;
            let first = *entry
                .current_transaction_first_offset
                .get_or_insert(header.base_offset);
            self.ongoing.insert(first, header.producer_id.0);
        }
        let aborted = marker.and_then(|marker| self.replay_marker(header, marker, written_ms));
        self.release(header.producer_id);
        aborted
    }

    fn replay_marker(
        &mut self,
        header: &BatchHeader,
        marker: &EndTransaction,
        written_ms: i64,
    ) -> Option<AbortedTransaction> {
        let entry = self.entry(header, written_ms);
        entry.coordinator_epoch = marker.coordinator_epoch;
        entry.last_marker = Some(header.last_offset());
        let first_offset = entry.current_transaction_first_offset.take()?;
        let last_offset = header.last_offset();
        self.ongoing.remove(&first_offset);
        self.unreplicated.insert(first_offset, last_offset);
        // Any open transaction belongs to another producer, since this one's has just ended.
        let next_open = self.ongoing.keys().next().copied();
        (!marker.committed).then(|| AbortedTransaction {
            producer_id: header.producer_id,
            first_offset,
            last_offset,
            last_stable_offset: next_open.unwrap_or_else(|| last_offset.next()),
        })
    }

    fn entry(&mut self, header: &BatchHeader, written_ms: i64) -> &mut ProducerEntry {
        let id = header.producer_id.0;
        let epoch = header.producer_epoch;
        let entry = self
            .entries
            .entry(id)
            .or_insert_with(|| Box::new(ProducerEntry::new(epoch)));
        entry.enter_epoch(epoch);
        entry.last_timestamp = header.max_timestamp;
        entry.written_ms = written_ms;
        entry
    }

    /// Whether more than `most` producers are in memory, not counting those with an open
    /// transaction, which cannot be evicted.
    pub(crate) fn are_more_than(&self, most: usize) -> bool {
        self.entries.len() - self.ongoing.len() > most
    }

    /// Removes and returns all producers without an open transaction, except the `keep` most
    /// recently active.
    pub(crate) fn take_idlest(&mut self, keep: usize) -> Producers {
        let mut ages: Vec<(Option<Offset>, i64)> = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.current_transaction_first_offset.is_none())
            .map(|(&id, entry)| {
                let last = entry.batches().last().map(|batch| batch.last_offset);
                (last.max(entry.last_marker), id)
            })
            .collect();
        ages.sort_unstable();
        ages.truncate(ages.len().saturating_sub(keep));
        let taken = ages
            .iter()
            .filter_map(|(_, id)| self.entries.remove_entry(id));
        Producers {
            entries: taken.collect(),
            ..Producers::default()
        }
    }

    /// Drops a producer from memory that is foreign, or whose current state is in an idle producer
    /// file.
    pub(crate) fn release(&mut self, id: ProducerId) {
        if self
            .get(id)
            .is_some_and(|entry| entry.current_transaction_first_offset.is_none())
        {
            self.entries.remove(&id.0);
        }
    }

    /// Forgets producers without an open transaction that wrote nothing for `expiration_ms`.
    pub(crate) fn expire(&mut self, now_ms: i64, expiration_ms: i64) -> usize {
        let before = self.entries.len();
        self.entries.retain(|_, entry| {
            if entry.written_ms == UNKNOWN_TIME {
                entry.written_ms = now_ms;
            }
            entry.current_transaction_first_offset.is_some()
                || now_ms.saturating_sub(entry.written_ms) < expiration_ms
        });
        before - self.entries.len()
    }

    /// Returns the first unstable offset: the start of the earliest transaction that is open or
    /// whose marker is not below the high watermark.
    pub(crate) fn first_unstable(&self, high_watermark: Offset) -> Option<Offset> {
        let ongoing = self.ongoing.keys().next();
        let unreplicated = self
            .unreplicated
            .iter()
            .find(|(_, marker)| **marker >= high_watermark)
            .map(|(first, _)| first);
        ongoing.into_iter().chain(unreplicated).min().copied()
    }

    /// Drops the completed transactions whose markers are below the high watermark. Returns whether
    /// there were any.
    pub fn forget_replicated(&mut self, high_watermark: Offset) -> bool {
        let before = self.unreplicated.len();
        if before > 0 {
            self.unreplicated
                .retain(|_, marker| *marker >= high_watermark);
        }
        self.unreplicated.len() < before
    }

    /// After a truncation to `end`, copies from the previous state `of` the information that
    /// batches lack: each producer's write time, and the completed transactions with a marker below
    /// `end` that are not known to be replicated.
    pub(crate) fn keep_from(&mut self, of: &Producers, end: Offset) {
        for (id, entry) in &mut self.entries {
            if let Some(before) = of.entries.get(id) {
                entry.written_ms = before.written_ms;
            }
        }
        let below = of.unreplicated.iter().filter(|(_, marker)| **marker < end);
        self.unreplicated.extend(below);
    }

    pub(crate) fn clear(&mut self) {
        *self = Producers::default();
    }

    /// Adds a producer of which nothing is known but its epoch and its open transaction.
    pub(super) fn add_open(&mut self, id: ProducerId, epoch: i16, first: Offset, is_foreign: bool) {
        let mut entry = ProducerEntry::new(epoch);
        entry.current_transaction_first_offset = Some(first);
        if is_foreign {
            entry.coordinator_epoch = FOREIGN;
        }
        self.restore(id.0, entry);
    }

    /// Inserts an entry from a snapshot. Returns `None` if its producer id or open transaction is
    /// already present.
    fn restore(&mut self, id: i64, entry: ProducerEntry) -> Option<()> {
        if let Some(first) = entry.current_transaction_first_offset
            && self.ongoing.insert(first, id).is_some()
        {
            return None;
        }
        self.entries
            .insert(id, Box::new(entry))
            .is_none()
            .then_some(())
    }

    /// Asserts the invariants, for debug builds, simulation and tests.
    pub fn check_invariants(&self) {
        for (first, id) in &self.ongoing {
            let entry = self
                .entries
                .get(id)
                .expect("an open transaction has a producer");
            assert_eq!(entry.current_transaction_first_offset, Some(*first));
        }
        for (id, entry) in &self.entries {
            if let Some(first) = entry.current_transaction_first_offset {
                assert_eq!(self.ongoing.get(&first), Some(id));
            }
            let grows = entry
                .batches()
                .windows(2)
                .all(|w| w[0].last_offset < w[1].last_offset);
            assert!(grows, "the batches of producer {id} must be in log order");
        }
    }
}

/// After an abort librdkafka uses the sequences of unacknowledged batches again, for new records.
/// Acknowledged as duplicates, they would be missing from a transaction that commits. They cannot
/// be stored either, because a late retry of the aborted batch looks the same.
fn check_not_of_ended_transaction(
    entry: &ProducerEntry,
    header: &BatchHeader,
) -> Result<(), ProducerError> {
    let got = header.base_sequence;
    let open = entry.current_transaction_first_offset;
    let is_reused = |batch: &ProducerBatch| {
        open.is_none_or(|first| batch.last_offset < first)
            && (0..=batch.offset_delta).contains(&sequence_minus(batch.last_sequence, got))
    };
    if entry.epoch == header.producer_epoch && entry.batches().iter().any(is_reused) {
        Err(ProducerError::SequenceOfEndedTransaction { got })
    } else {
        Ok(())
    }
}

fn check_epoch(entry: &ProducerEntry, header: &BatchHeader) -> Result<(), ProducerError> {
    match (header.producer_epoch, entry.epoch) {
        (got, current) if got < current => Err(ProducerError::InvalidEpoch { got, current }),
        _ => Ok(()),
    }
}

fn find_duplicate(entry: &ProducerEntry, header: &BatchHeader) -> Option<ProducerBatch> {
    if entry.epoch != header.producer_epoch {
        return None;
    }
    let last_sequence = header.last_sequence();
    let same = |batch: &&ProducerBatch| {
        batch.last_sequence == last_sequence && batch.first_sequence() == header.base_sequence
    };
    entry.batches().iter().find(same).copied()
}

fn check_sequence(entry: &ProducerEntry, header: &BatchHeader) -> Result<(), ProducerError> {
    let got = header.base_sequence;
    let last = if header.producer_epoch == entry.epoch {
        entry.last_sequence()
    } else {
        // In a new producer epoch, sequence numbers restart at zero.
        -1
    };
    let in_order = i64::from(got) == i64::from(last) + 1 || (got == 0 && last == i32::MAX);
    if in_order {
        Ok(())
    } else {
        Err(ProducerError::OutOfOrderSequence { got, last })
    }
}

/// `sequence` - `delta`, where 0 follows `i32::MAX`.
fn sequence_minus(sequence: i32, delta: i32) -> i32 {
    if sequence < 0 {
        sequence
    } else {
        (i64::from(sequence) - i64::from(delta)).rem_euclid(1 << 31) as i32
    }
}
