//! Tracks producers whose first batch could not be written.
//!
//! A log accepts any sequence from an unknown producer, because the producer's state may have
//! expired. If that first batch is rejected or its write fails, the client retries it. But later
//! batches may already be in flight, and one of them would be accepted as the first. The lowest
//! rejected sequence is therefore remembered, and later sequences are rejected until a batch of the
//! producer is written. This state is kept only in memory: after a restart the client reconnects
//! and starts with its oldest batch.

use std::collections::BTreeMap;

use ottla_protocol::batch::BatchHeader;

use super::producers::{ProducerError, Producers};
use crate::lazy::Lazy;

/// The maximum number of producers tracked. A failing disk rejects the writes of all producers.
const PRODUCERS_MAX: usize = 10_000;

/// The epoch and sequence of each producer's unwritten first batch, by producer id.
#[derive(Debug, Default)]
pub(super) struct UnwrittenFirsts {
    first: Lazy<BTreeMap<i64, (i16, i32)>>,
}

impl UnwrittenFirsts {
    /// Records that a batch was rejected or that its write failed.
    pub(super) fn note(&mut self, header: &BatchHeader, known: &Producers) {
        let id = header.producer_id;
        let counts = id.is_some() && header.base_sequence >= 0 && !header.is_control();
        let epoch = header.producer_epoch;
        let is_noted = || {
            self.first.get(&id.0).is_some_and(|&(noted, sequence)| {
                noted > epoch
                    || (noted == epoch && !is_later_sequence(sequence, header.base_sequence))
            })
        };
        // The producer state already enforces the next sequence of a known producer.
        if !counts || known.get(id).is_some_and(|entry| !entry.is_foreign()) || is_noted() {
            return;
        }
        if self.first.len() >= PRODUCERS_MAX {
            self.first.pop_first();
        }
        self.first.insert(id.0, (epoch, header.base_sequence));
    }

    /// Checks whether a batch may be accepted as its producer's first.
    pub(super) fn check(
        &self,
        header: &BatchHeader,
        known: &Producers,
    ) -> Result<(), ProducerError> {
        if self.first.is_empty() || known.get(header.producer_id).is_some() {
            return Ok(());
        }
        match self.first.get(&header.producer_id.0) {
            Some(&(epoch, sequence))
                if epoch == header.producer_epoch
                    && is_later_sequence(header.base_sequence, sequence) =>
            {
                let got = header.base_sequence;
                let last = sequence.wrapping_sub(1);
                Err(ProducerError::OutOfOrderSequence { got, last })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn clear(&mut self) {
        self.first = Lazy::default();
    }

    /// Records that a batch was written.
    pub(super) fn written(&mut self, header: &BatchHeader) {
        if !self.first.is_empty() {
            self.first.remove(&header.producer_id.0);
        }
    }
}

/// Whether `sequence` comes later than `other`, where 0 follows `i32::MAX`.
pub fn is_later_sequence(sequence: i32, other: i32) -> bool {
    (1..1 << 30).contains(&(sequence.wrapping_sub(other) & i32::MAX))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_protocol::batch::BatchBuilder;
    use ottla_protocol::types::ProducerId;

    use super::*;

    fn header(epoch: i16, sequence: i32) -> BatchHeader {
        let mut batch = BatchBuilder::new().producer(ProducerId(7), epoch, sequence);
        batch.append(1, None, Some(b"v"), &[]);
        *batch.build().unwrap().header()
    }

    #[test]
    fn the_lowest_refused_sequence_counts_in_whatever_order_batches_are_refused() {
        for [first, second, third] in [[0, 1, 2], [i32::MAX - 1, i32::MAX, 0]] {
            let mut firsts = UnwrittenFirsts::default();
            let known = Producers::default();
            let is_taken = |firsts: &UnwrittenFirsts| {
                [first, second, third].map(|one| firsts.check(&header(0, one), &known).is_ok())
            };
            firsts.note(&header(0, second), &known);
            assert_eq!(is_taken(&firsts), [true, true, false]);
            firsts.note(&header(0, first), &known);
            firsts.note(&header(0, third), &known);
            assert_eq!(is_taken(&firsts), [true, false, false]);
        }
    }

    #[test]
    fn a_new_epoch_begins_with_its_own_first_batch_and_an_old_one_does_not_come_back() {
        let mut firsts = UnwrittenFirsts::default();
        let known = Producers::default();
        for (epoch, sequence) in [(0, 5), (0, 6), (1, 0), (1, 1), (0, 7)] {
            firsts.note(&header(epoch, sequence), &known);
        }
        assert!(firsts.check(&header(1, 0), &known).is_ok());
        assert!(
            firsts.check(&header(1, 1), &known).is_err(),
            "the second batch must not be accepted first"
        );
    }
}
