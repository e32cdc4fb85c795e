//! What a partition does for transactions: it tells whether a producer has one open here, takes the
//! batch that begins one, and the marker that ends it.
//!
//! Before the first batch the transaction's coordinator is asked, which takes a while. If a marker
//! of that producer comes in between, the batch belongs to a transaction that is over; written all
//! the same, it would stay open for good.

use std::borrow::Cow;
use std::time::Instant;

use ottla_protocol::batch::RecordBatch;
use ottla_protocol::types::{Offset, ProducerId};
use ottla_storage::log::{Marker, Origin, ProducerEntry};

use super::refused::check_first_sequence;
use super::{Appended, Inner, Partition, PartitionError, Promise};
use crate::purgatory::LazyWait;

/// Whether a producer has a transaction open in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Open,
    /// Its next batch begins one. With the place of its last marker, which must not change until
    /// then.
    Begins(Option<Offset>),
}

/// How it shows that a transaction ended while its coordinator was asked, so that what comes now is
/// too late.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// One epoch serves many transactions: the producer's last marker is no longer this one.
    Marker(Option<Offset>),
    /// What is late has an epoch of the past, and is refused for that. The marker may have been the
    /// one of the transaction before.
    Epoch,
}

/// What the epoch of a marker says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Epochs {
    /// One serves many transactions. Their coordinator gives them numbers that grow, so that a
    /// marker which is read late does not end the next one; an operator has none.
    Shared(Option<i64>),
    /// It belongs to the next transaction, so a marker with an epoch that is known comes again.
    OneEach,
}

impl Guard {
    /// `last_marker`: the producer's, now.
    pub fn is_late(self, last_marker: Option<Offset>) -> bool {
        matches!(self, Guard::Marker(before) if before != last_marker)
    }
}

impl Partition {
    pub fn standing(&self, producer: ProducerId, epoch: i16) -> Result<Standing, PartitionError> {
        self.with_soon(|inner, _| {
            inner.check_leads()?;
            inner.standing(producer, epoch)
        })
    }

    /// Where the last transaction of a producer ended here, as far as that is known.
    pub fn last_marker(&self, producer: ProducerId) -> Result<Option<Offset>, PartitionError> {
        self.with_soon(|inner, _| {
            let entry = inner.producer(producer)?;
            Ok(entry.as_deref().and_then(ProducerEntry::last_marker))
        })
    }

    /// As [`Partition::append`], for a batch whose transaction is known to its coordinator.
    pub fn append_participant(
        &self,
        batch: RecordBatch,
        times: (Instant, i64),
        wait: Option<&mut LazyWait<'_>>,
        guard: Guard,
    ) -> Result<Appended, PartitionError> {
        let header = *batch.header();
        self.append_from(Origin::Participant, batch, times, wait, |inner| {
            match inner.standing(header.producer_id, header.producer_epoch)? {
                Standing::Begins(last_marker) if guard.is_late(last_marker) => {
                    Err(PartitionError::TransactionEnded)
                }
                // Each transaction has a new epoch, which begins with sequence 0. The log checks
                // that for the producers that it knows.
                _ if guard == Guard::Epoch && inner.producer(header.producer_id)?.is_none() => {
                    inner.check_leads()?;
                    check_first_sequence(&header)
                }
                _ => Ok(()),
            }
        })
    }

    /// Ends a producer's transaction here. What was appended for it, if anything was, and what has
    /// to come true before its coordinator is answered.
    pub fn end_transaction(
        &self,
        marker: &Marker,
        epochs: Epochs,
        times: (Instant, i64),
    ) -> Result<(Option<Appended>, Promise), PartitionError> {
        let mut marker = *marker;
        let known = self.with_soon(|inner, _| {
            inner.check_leads()?;
            let entry = inner.producer(marker.producer_id)?;
            // A mirror takes no marker. One that has records to end, from before the topic became
            // a mirror, is refused until the source has ended them or the mirror is released.
            let first = entry
                .as_ref()
                .and_then(|entry| entry.current_transaction_first_offset);
            // A new coordinator's repeat is written, since it fences the old one. With the stamp it
            // would pass for the end of the transaction once compaction has taken the first marker.
            let last_ms = entry.as_ref().map(|entry| entry.last_timestamp);
            if first.is_none() && last_ms >= marker.stamp_ms {
                marker.stamp_ms = None;
            }
            let is_needless = inner.is_mirror() && first.is_none();
            let known = is_needless
                || entry.is_some_and(|entry| match epochs {
                    Epochs::OneEach => entry.epoch >= marker.producer_epoch,
                    Epochs::Shared(number) => {
                        number.is_some_and(|number| entry.last_ended() >= number)
                    }
                });
            Ok(known.then_some(Promise {
                end: inner.log()?.log_end_offset(),
                leader_epoch: inner.state.leader_epoch(),
                by_all: true,
            }))
        })?;
        if let Some(promise) = known {
            return Ok((None, promise));
        }
        let batch = marker.batch(times.1).map_err(|error| {
            tracing::error!(partition = ?self, %error, "a marker cannot be made");
            PartitionError::TransactionEnded
        })?;
        let appended = self.append_own(batch, times)?;
        if let Epochs::Shared(Some(number)) = epochs {
            self.with_soon(|inner, _| {
                inner.log_mut()?.note_ended(marker.producer_id, number);
                Ok(())
            })?;
        }
        let promise = appended.promise;
        Ok((Some(appended), promise))
    }
}

impl Inner {
    fn producer(
        &self,
        producer: ProducerId,
    ) -> Result<Option<Cow<'_, ProducerEntry>>, PartitionError> {
        Ok(self.log()?.producer(producer)?)
    }

    /// An open transaction of an earlier epoch is another one: its marker is still to come.
    fn standing(&self, producer: ProducerId, epoch: i16) -> Result<Standing, PartitionError> {
        let entry = self.producer(producer)?;
        let entry = entry.as_deref();
        let open = entry.is_some_and(|entry| {
            entry.current_transaction_first_offset.is_some() && entry.epoch == epoch
        });
        Ok(match open {
            true => Standing::Open,
            false => Standing::Begins(entry.and_then(ProducerEntry::last_marker)),
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::testing::TestReplicas;

    #[test]
    fn only_the_first_marker_of_a_transaction_has_its_stamp() {
        let test = TestReplicas::with_config(&[]);
        test.create_topic("t", 1);
        let (partition, now) = (test.partition("t", 0), test.replicas.clock.now());
        let told = [(0, 100, 110), (1, 100, 900), (2, 100, 950), (2, 990, 995)];
        let written = (0..)
            .zip(told)
            .map(|(number, (coordinator_epoch, stamp_ms, now_ms))| {
                let marker = Marker {
                    producer_id: ProducerId(7),
                    producer_epoch: 0,
                    committed: true,
                    coordinator_epoch,
                    stamp_ms: Some(stamp_ms),
                };
                let epochs = Epochs::Shared(Some(number));
                partition
                    .end_transaction(&marker, epochs, (now, now_ms))
                    .unwrap();
                partition
                    .producers(|_, entry| entry.last_timestamp)
                    .unwrap()[0]
            });
        assert_eq!(Vec::from_iter(written), [100, 900, 950, 990]);
    }
}
