//! Orders the appends of the same key to different partitions of a topic on this broker.
//!
//! A topic's state uses the record with the latest append time, in whole milliseconds, and breaks
//! ties in favour of the higher partition. An append therefore waits for the next millisecond if
//! one of its keys was appended to a higher partition in the current one. Large batches are not
//! inspected, because their round trip rarely fits into a millisecond.
//!
//! The keys of the current millisecond are in one hash table of atomics, so an append takes no
//! lock. A slot of an earlier millisecond counts as free, and the table is never cleared. If two
//! keys cannot be told apart, or the table is full, an append waits although it need not. An append
//! that meets a slot of a later millisecond reads the clock again, because its key may have been
//! in that slot.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_protocol::batch::RecordBatch;
use ottla_protocol::record::{RecordLimits, has_few_keys, hash_keys};
use ottla_protocol::types::TopicId;

use crate::clock::Clock;

/// The table holds the keys of about ten million records a second.
const SLOTS: usize = 1 << 14;
const PROBES_MAX: usize = 64;
/// From its highest bit, a slot has the low 26 bits of the time, 18 bits of the key's hash, and the
/// highest partition to which the key went. A slot that was never used is zero.
const TIME_SHIFT: u32 = 38;
const HASH_MASK: u64 = (1 << TIME_SHIFT) - 1 - PARTITION_MASK;
const PARTITION_MASK: u64 = (1 << 20) - 1;
/// A request whose time was read up to this much earlier must not replace newer keys.
const LATE_MAX_MS: u64 = 1_000;

/// The table is allocated when the first key arrives.
#[derive(Default)]
pub struct KeyOrder(OnceLock<Box<[AtomicU64]>>);

impl KeyOrder {
    /// Returns the append time for batches that arrived at `now_ms` and are appended together. May
    /// block for a millisecond.
    pub(crate) fn run_time_ms(
        &self,
        topic: TopicId,
        partition: i32,
        batches: &[RecordBatch],
        clock: &dyn Clock,
        now_ms: i64,
    ) -> i64 {
        let ordered = |time_ms, batch| self.time_ms(topic, partition, batch, clock, time_ms);
        let time_ms = batches.iter().fold(now_ms, ordered);
        if time_ms == now_ms || batches.len() == 1 {
            return time_ms;
        }
        // The batches before the one that waited get the later time too.
        batches.iter().fold(time_ms, ordered)
    }

    fn time_ms(
        &self,
        topic: TopicId,
        partition: i32,
        batch: &RecordBatch,
        clock: &dyn Clock,
        now_ms: i64,
    ) -> i64 {
        if !has_few_keys(batch.header()) {
            return now_ms;
        }
        // In a compacted topic, validation has hashed the keys unless it rewrote the batch.
        let hashed;
        let hashes: &[u64] = match batch.key_hashes() {
            Some(hashes) => hashes,
            None => {
                hashed = hash_keys(batch.view(), RecordLimits::default(), |_| ());
                hashed.as_deref().unwrap_or_default()
            }
        };
        let id = topic.0.as_u128();
        let salt = ((id >> 64) as u64) ^ (id as u64);
        let keys = hashes.iter().map(|hash| hash ^ salt);
        if keys.clone().all(|key| self.note(key, partition, now_ms)) {
            return now_ms;
        }
        let next_ms = clock.wait_past(now_ms);
        for key in keys {
            self.note(key, partition, next_ms);
        }
        next_ms
    }

    /// Notes that `key` goes to `partition` at `time_ms`. Returns false if it went to a higher
    /// partition in that millisecond or may have, or the table has no room for it.
    fn note(&self, key: u64, partition: i32, time_ms: i64) -> bool {
        let unused = || (0..SLOTS).map(|_| AtomicU64::new(0)).collect();
        let slots = self.0.get_or_init(unused);
        let time = (time_ms as u64) << TIME_SHIFT;
        let partition = u64::from(partition.unsigned_abs()).min(PARTITION_MASK);
        let hash = (key & HASH_MASK).max(PARTITION_MASK + 1);
        let entry = time | hash | partition;
        let is_free = |old: u64| old == 0 || (old.wrapping_sub(time) >> TIME_SHIFT) > LATE_MAX_MS;
        let is_same_key = |old: u64| (old ^ entry) <= PARTITION_MASK;
        let update = |old| (is_free(old) || (is_same_key(old) && old < entry)).then_some(entry);
        for probe in 0..PROBES_MAX {
            let slot = &slots[(key as usize).wrapping_add(probe) % SLOTS];
            match slot.try_update(Ordering::AcqRel, Ordering::Acquire, update) {
                Ok(_) => return true,
                Err(old) if is_same_key(old) => return old == entry,
                Err(old) if old >> TIME_SHIFT != time >> TIME_SHIFT => return false,
                Err(_) => {}
            }
        }
        false
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Instant;

    use ottla_protocol::batch::BatchBuilder;

    use super::*;
    use crate::clock::RealClock;

    struct Skipping;

    impl Clock for Skipping {
        fn now(&self) -> Instant {
            RealClock.now()
        }

        fn wall_ms(&self) -> i64 {
            0
        }

        fn wait_past(&self, time_ms: i64) -> i64 {
            time_ms + 1
        }
    }

    #[test]
    fn only_a_key_that_went_to_a_higher_partition_waits() {
        let order = KeyOrder::default();
        let time_ms = |key: &str, partition, now_ms| {
            let mut batch = BatchBuilder::new();
            batch.append(0, Some(key.as_bytes()), None, &[]);
            let batch = batch.build().unwrap();
            order.time_ms(TopicId::ZERO, partition, &batch, &Skipping, now_ms)
        };
        assert_eq!(time_ms("a", 1, 7), 7);
        assert_eq!(time_ms("b", 0, 7), 7);
        assert_eq!(time_ms("a", 1, 7), 7);
        assert_eq!(time_ms("a", 2, 7), 7);
        assert_eq!(time_ms("c", 2, 6), 6);
        assert_eq!(time_ms("a", 1, 7), 8);
        assert_eq!(time_ms("a", 0, 8), 9);
        assert_eq!(time_ms("b", 0, 9), 9);
    }

    #[test]
    fn a_batch_that_has_the_hashes_of_its_keys_is_not_read_again() {
        let order = KeyOrder::default();
        let time_ms = |key: &str, hash, partition| {
            let mut batch = BatchBuilder::new();
            batch.append(0, Some(key.as_bytes()), None, &[]);
            let mut batch = batch.build().unwrap();
            batch.set_key_hashes(vec![hash]);
            order.time_ms(TopicId::ZERO, partition, &batch, &Skipping, 7)
        };
        assert_eq!(time_ms("a", 1, 1), 7);
        assert_eq!(time_ms("a", 500, 0), 7);
        assert_eq!(time_ms("b", 1, 0), 8);
    }

    fn hashed(hash: u64) -> RecordBatch {
        let mut batch = BatchBuilder::new();
        batch.append(0, Some(b"any"), None, &[]);
        let mut batch = batch.build().unwrap();
        batch.set_key_hashes(vec![hash]);
        batch
    }

    #[test]
    fn a_late_append_is_ordered_although_another_key_has_taken_the_slot() {
        let order = KeyOrder::default();
        let time_ms = |hash, partition, now_ms| {
            order.time_ms(TopicId::ZERO, partition, &hashed(hash), &Skipping, now_ms)
        };
        assert_eq!(time_ms(1 << 20, 1, 7), 7);
        assert_eq!(time_ms(2 << 20, 0, 8), 8);
        assert_eq!(time_ms(1 << 20, 0, 7), 8);
    }

    #[test]
    fn all_keys_of_a_run_are_noted_at_the_time_of_the_run() {
        let order = KeyOrder::default();
        let time_ms = |hashes: &[u64], partition, now_ms| {
            let batches: Vec<_> = hashes.iter().copied().map(hashed).collect();
            order.run_time_ms(TopicId::ZERO, partition, &batches, &Skipping, now_ms)
        };
        assert_eq!(time_ms(&[500], 2, 7), 7);
        assert_eq!(time_ms(&[1, 500], 1, 7), 8);
        assert_eq!(time_ms(&[1], 0, 8), 9);
    }

    #[test]
    fn keys_that_share_a_slot_are_told_apart_until_the_table_is_full() {
        let order = KeyOrder::default();
        let keys = (1..=PROBES_MAX as u64).map(|number| number << 20);
        for time_ms in [0, 1, 5_000, (1 << 26) - 1, 1 << 26, 1_800_000_000_000] {
            // Falling partitions would make a key wait that is mistaken for an earlier one.
            let mut partitions = keys.clone().zip((1..100).rev());
            assert!(partitions.all(|(key, partition)| order.note(key, partition, time_ms)));
            assert!(keys.clone().all(|key| !order.note(key, 0, time_ms)));
            assert!(!order.note(1_000 << 20, 5, time_ms));
        }
    }
}
