//! The partition's part in transactions: reports whether a producer has an open transaction, and
//! appends the first batch of a transaction and the transaction marker that ends it.
//!
//! Before the first batch, the partition is verified with the transaction coordinator, which takes
//! time. If a marker of that producer arrives in between, the batch belongs to a transaction that
//! has ended. Appending it anyway would leave a hanging transaction.

use std::sync::Arc;

use ottla_protocol::batch::{BatchHeader, RecordBatch};
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId};
use ottla_protocol::writers::Writer;
use ottla_storage::log::{Log, Marker, Origin, ProducerEntry};

use super::refused::check_first_sequence;
use super::{Appended, CommitCondition, Inner, Partition, PartitionError};
use crate::clock::Times;
use crate::purgatory::LazyWait;

/// Whether a producer has a transaction open in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    Open,
    /// The producer's next batch begins a transaction. Holds the offset of its last marker, which
    /// must not change until then.
    Begins(Option<Offset>),
}

/// How to detect that a transaction ended during verification with the coordinator, which makes the
/// pending batch stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// One producer epoch spans many transactions. The batch is stale if the producer's last marker
    /// is no longer this one.
    Marker(Option<Offset>),
    /// A stale batch has an old producer epoch and is rejected for that. A marker in between may
    /// belong to the previous transaction.
    Epoch,
}

/// How producer epochs relate to transactions, for deduplicating markers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Epochs {
    /// One epoch spans many transactions. The coordinator gives them increasing numbers, so that a
    /// delayed marker does not end the next transaction. An operator's marker has no number.
    Shared(Option<i64>),
    /// A marker carries the epoch of the next transaction, so a marker with a known epoch is a
    /// duplicate.
    OneEach,
}

impl Guard {
    /// Whether the batch is stale, given the offset of the producer's current last marker.
    pub fn is_late(self, last_marker: Option<Offset>) -> bool {
        matches!(self, Guard::Marker(before) if before != last_marker)
    }

    fn check(self, inner: &Inner, header: &BatchHeader) -> Result<(), PartitionError> {
        match inner.transaction_status(header.producer_id, header.producer_epoch)? {
            TransactionStatus::Begins(last_marker) if self.is_late(last_marker) => {
                Err(PartitionError::TransactionEnded)
            }
            // Each transaction has a new epoch, which begins with sequence 0. The log checks this
            // only for the producers that it knows.
            _ if self == Guard::Epoch && inner.log()?.producer(header.producer_id)?.is_none() => {
                inner.check_leads()?;
                check_first_sequence(header)
            }
            // The log knows the producer only from a marker, as when a transaction was aborted
            // while its topic was created again. A wrong sequence would be fatal for librdkafka.
            TransactionStatus::Begins(Some(_))
                if self != Guard::Epoch && header.base_sequence > 0 =>
            {
                let entry = inner.log()?.producer(header.producer_id)?;
                match entry
                    .is_some_and(|it| it.epoch == header.producer_epoch && it.last_sequence() < 0)
                {
                    true => Err(PartitionError::SequenceUnknown),
                    false => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

/// What a conditional append requires of the partition.
#[derive(Clone, Copy, Debug)]
pub struct AppendCondition {
    /// The leader epoch in which the log was checked.
    pub epoch: LeaderEpoch,
    /// A batch that begins a transaction has a guard.
    pub guard: Option<Guard>,
}

impl Partition {
    pub fn transaction_status(
        &self,
        producer: ProducerId,
        epoch: i16,
    ) -> Result<TransactionStatus, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            inner.check_leads()?;
            inner.transaction_status(producer, epoch)
        })
    }

    /// Returns the offset of the producer's last transaction marker in this partition, if known.
    pub fn last_marker(&self, producer: ProducerId) -> Result<Option<Offset>, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            let entry = inner.log()?.producer(producer)?;
            Ok(entry.as_deref().and_then(ProducerEntry::last_marker))
        })
    }

    /// Like [`Partition::append_by`], for a batch whose transaction its coordinator has verified.
    pub fn append_participant(
        &self,
        writer: Option<&Arc<Writer>>,
        batch: RecordBatch,
        times: Times,
        wait: Option<&mut LazyWait<'_>>,
        guard: Guard,
    ) -> Result<Appended, PartitionError> {
        let header = *batch.header();
        self.append_from(Origin::Participant, writer, batch, times, wait, |inner| {
            guard.check(inner, &header)
        })
    }

    /// Appends a batch if the condition holds, and `check` accepts the log under the partition's
    /// lock.
    pub fn append_if(
        &self,
        writer: Option<&Arc<Writer>>,
        batch: RecordBatch,
        times: Times,
        wait: Option<&mut LazyWait<'_>>,
        AppendCondition { epoch, guard }: AppendCondition,
        check: impl FnOnce(&Log) -> Result<(), PartitionError>,
    ) -> Result<Appended, PartitionError> {
        let header = *batch.header();
        let origin = guard.map_or(Origin::Client, |_| Origin::Participant);
        self.append_from(origin, writer, batch, times, wait, |inner| {
            inner.check_leads()?;
            if inner.state.leader_epoch() != epoch {
                return Err(PartitionError::NotLeader);
            }
            guard.map_or(Ok(()), |guard| guard.check(inner, &header))?;
            check(inner.log()?)
        })
    }

    /// Writes the transaction marker that ends a producer's transaction. Returns the append, unless
    /// no marker was needed, and the commit condition to await before responding to the
    /// coordinator.
    pub fn end_transaction(
        &self,
        marker: &Marker,
        epochs: Epochs,
        times: Times,
    ) -> Result<(Option<Appended>, CommitCondition), PartitionError> {
        let mut marker = *marker;
        let known = self.with_lock_timeout(|inner, _| {
            inner.check_leads()?;
            let entry = inner.log()?.producer(marker.producer_id)?;
            // A mirror accepts no markers. A marker for records from before the topic became a
            // mirror is rejected until the source has ended them or the mirror is released.
            let first = entry
                .as_ref()
                .and_then(|entry| entry.current_transaction_first_offset);
            // A duplicate marker from a new coordinator is written, because it fences the old one.
            // Its timestamp is dropped, or it would be mistaken for the end of the transaction once
            // compaction has removed the first marker.
            let last_ms = entry.as_ref().map(|entry| entry.last_timestamp);
            if first.is_none() && last_ms >= marker.stamp_ms {
                marker.stamp_ms = None;
            }
            let is_needless = (inner.is_mirror() || inner.config.is_returned) && first.is_none();
            let known = is_needless
                || entry.is_some_and(|entry| match epochs {
                    Epochs::OneEach => entry.epoch >= marker.producer_epoch,
                    Epochs::Shared(number) => {
                        number.is_some_and(|number| entry.last_ended() >= number)
                    }
                });
            Ok(known.then_some(CommitCondition {
                end: inner.log()?.log_end_offset(),
                leader_epoch: inner.state.leader_epoch(),
                by_all: true,
            }))
        })?;
        if let Some(commit_condition) = known {
            return Ok((None, commit_condition));
        }
        let batch = marker.batch(times.now_ms).map_err(|error| {
            tracing::error!(partition = ?self, %error, "could not build a transaction marker");
            PartitionError::TransactionEnded
        })?;
        let appended = self.append_own(batch, times)?;
        if let Epochs::Shared(Some(number)) = epochs {
            self.with_lock_timeout(|inner, _| {
                inner.log_mut()?.note_ended(marker.producer_id, number);
                Ok(())
            })?;
        }
        let commit_condition = appended.commit_condition;
        Ok((Some(appended), commit_condition))
    }
}

impl Inner {
    /// An open transaction of an earlier epoch counts as a different one, whose marker is still to
    /// come.
    fn transaction_status(
        &self,
        producer: ProducerId,
        epoch: i16,
    ) -> Result<TransactionStatus, PartitionError> {
        let entry = self.log()?.producer(producer)?;
        let entry = entry.as_deref();
        let open = entry.is_some_and(|entry| {
            entry.current_transaction_first_offset.is_some() && entry.epoch == epoch
        });
        Ok(if open {
            TransactionStatus::Open
        } else {
            TransactionStatus::Begins(entry.and_then(ProducerEntry::last_marker))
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
        let partition = test.partition("t", 0);
        let now = test.replicas.clock.now();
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
                    .end_transaction(&marker, epochs, Times { now, now_ms })
                    .unwrap();
                partition
                    .producers(|_, entry| entry.last_timestamp)
                    .unwrap()[0]
            });
        assert_eq!(Vec::from_iter(written), [100, 900, 950, 990]);
    }
}
