//! Prevents a producer's second batch from overtaking its rejected first one, which would then be
//! out of sequence forever.
//!
//! The log is notified of each rejected batch that the client will retry
//! ([`ottla_storage::log::Log::refused`]). If the partition's lock is unavailable, the next append
//! notifies the log instead. A disk may stall for hours while clients retry, so only the first
//! rejected batch of each idempotent producer is kept.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use ottla_protocol::batch::BatchHeader;
use ottla_storage::lazy::Lazy;
use ottla_storage::log::{AppendError, ProducerError};

use super::PartitionError;
use crate::sync::{AtomicBool, Mutex};

/// The maximum number of producers whose rejected batch is remembered. The log has the same limit.
pub(super) const PRODUCERS_MAX: usize = 10_000;

/// Whether clients retry the same sequence number after this error. They split a batch that is too
/// large, and drop invalid records.
pub(super) fn is_sent_again(error: &PartitionError) -> bool {
    match error {
        PartitionError::Mirror | PartitionError::SequenceUnknown => false,
        PartitionError::Append(error) => matches!(
            error,
            AppendError::MessageTooLarge { .. }
                | AppendError::LeaderEpoch { .. }
                | AppendError::Producer(ProducerError::OutOfOrderSequence { .. })
                | AppendError::Log(_)
        ),
        _ => true,
    }
}

pub(super) fn is_out_of_order(error: &PartitionError) -> bool {
    use ProducerError::OutOfOrderSequence;
    matches!(
        error,
        PartitionError::Append(AppendError::Producer(OutOfOrderSequence { .. }))
    )
}

/// Checks that a batch which must be the first of its producer epoch has sequence 0. The real first
/// batch may have been rejected without this log knowing: on another broker, or before the
/// partition existed.
pub(super) fn check_first_sequence(header: &BatchHeader) -> Result<(), PartitionError> {
    let got = header.base_sequence;
    if header.producer_id.is_some() && got > 0 {
        let error = ProducerError::OutOfOrderSequence { got, last: -1 };
        return Err(AppendError::Producer(error).into());
    }
    Ok(())
}

#[derive(Default)]
pub(super) struct Refused {
    firsts: Mutex<Lazy<BTreeMap<i64, BatchHeader>>>,
    any: AtomicBool,
}

impl Refused {
    pub(super) fn note(&self, header: &BatchHeader) {
        let id = header.producer_id;
        if !id.is_some() || header.base_sequence < 0 || header.is_control() {
            return;
        }
        let mut firsts = self.firsts.lock();
        let first = firsts.entry(id.0).or_insert(*header);
        if first.producer_epoch < header.producer_epoch {
            *first = *header;
        }
        if firsts.len() > PRODUCERS_MAX {
            firsts.pop_first();
        }
        self.any.store(true, Ordering::Release);
    }

    /// Takes the batches that were noted since the last call.
    pub(super) fn take(&self) -> BTreeMap<i64, BatchHeader> {
        if !self.any.load(Ordering::Acquire) {
            return BTreeMap::new();
        }
        let mut firsts = self.firsts.lock();
        self.any.store(false, Ordering::Release);
        std::mem::take(&mut **firsts)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_protocol::BatchBuilder;
    use ottla_protocol::types::ProducerId;

    use super::*;

    fn header(producer: i64, epoch: i16, sequence: i32) -> BatchHeader {
        let mut batch = BatchBuilder::new();
        batch.append(1, None, Some(b"v"), &[]);
        let mut header = *batch.build().unwrap().header();
        header.producer_id = ProducerId(producer);
        header.producer_epoch = epoch;
        header.base_sequence = sequence;
        header
    }

    #[test]
    fn of_each_producer_the_first_batch_of_its_newest_epoch_is_kept_and_of_others_none() {
        let refused = Refused::default();
        assert!(refused.take().is_empty());
        for attempt in 0..1_000 {
            refused.note(&header(-1, -1, -1));
            refused.note(&header(7, 0, attempt));
            refused.note(&header(8, 0, 5));
            refused.note(&header(8, 1, attempt));
        }
        let kept = refused.take();
        let kept = kept
            .values()
            .map(|h| (h.producer_id.0, h.producer_epoch, h.base_sequence));
        assert_eq!(kept.collect::<Vec<_>>(), [(7, 0, 0), (8, 1, 0)]);
        assert!(refused.take().is_empty());
        let many = PRODUCERS_MAX as i64 + 100;
        (0..many).for_each(|producer| refused.note(&header(producer, 0, 0)));
        assert_eq!(refused.take().len(), PRODUCERS_MAX);
    }
}
