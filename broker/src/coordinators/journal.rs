//! The log of a coordinator: a turn's records become one batch of the partition.

use std::sync::Arc;
use std::time::Instant;

use ottla_coordinator::records::GroupRecord;
use ottla_coordinator::transactions::{Producer, TransactionJournal, TransactionRecord};
use ottla_coordinator::{Journal, JournalError};
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::flusher::Job;
use ottla_replica::partition::state::FlushDue;
use ottla_replica::partition::{Appended, Partition, PartitionError};
use ottla_storage::log::AppendError;

use super::shards::Shard;
use crate::broker::Broker;
use crate::errors::ToErrorCode;

pub(crate) struct LogJournal<'a> {
    broker: &'a Broker,
    partition: &'a Arc<Partition>,
    leader_epoch: LeaderEpoch,
    now: Instant,
    end: Option<Offset>,
    is_hurried: bool,
}

impl<'a> LogJournal<'a> {
    pub(crate) fn new<C>(broker: &'a Broker, shard: &'a Shard<C>, now: Instant) -> LogJournal<'a> {
        LogJournal {
            broker,
            partition: &shard.partition,
            leader_epoch: shard.leader_epoch,
            now,
            end: None,
            is_hurried: true,
        }
    }

    /// For records that nobody waits for: they share the sync of the next ones.
    pub(crate) fn unhurried(mut self) -> LogJournal<'a> {
        self.is_hurried = false;
        self
    }

    /// The end of what was appended; `None`: nothing was.
    pub(crate) fn end(&self) -> Option<Offset> {
        self.end
    }

    fn write(&mut self, batch: &BatchBuilder) -> Result<(), ErrorCode> {
        let batch = batch.build().map_err(|error| {
            tracing::error!(partition = ?self.partition, %error, "records do not fit");
            ErrorCode::UNKNOWN_SERVER_ERROR
        })?;
        let now_ms = self.broker.clock.wall_ms();
        let (epoch, times) = (self.leader_epoch, (self.now, now_ms));
        match self.partition.append_own_in(epoch, batch, times) {
            Ok(mut appended) => {
                if !self.is_hurried && appended.flush == FlushDue::Now {
                    appended.flush = self.partition.put_off_flush(self.now);
                }
                self.end = Some(appended.promise.end);
                arrange(self.broker, self.partition, appended);
                Ok(())
            }
            // Kafka's answer when records do not fit: trying again is of no use.
            Err(PartitionError::Append(
                error @ (AppendError::MessageTooLarge { .. }
                | AppendError::RecordListTooLarge { .. }),
            )) => {
                tracing::warn!(partition = ?self.partition, %error, "a record is too large");
                Err(ErrorCode::UNKNOWN_SERVER_ERROR)
            }
            Err(PartitionError::Append(AppendError::Producer(error))) => Err(error.error_code()),
            Err(PartitionError::NotHosted) => Err(ErrorCode::NOT_COORDINATOR),
            Err(error) => {
                tracing::warn!(partition = ?self.partition, %error, "a coordinator cannot write");
                Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
            }
        }
    }
}

/// What follows from an append of the broker's own.
pub(crate) fn arrange(broker: &Broker, partition: &Arc<Partition>, appended: Appended) {
    let flush = &broker.replicas.flush;
    flush.arrange(partition, appended.flush);
    if let Some(write_back) = appended.write_back {
        flush.write_back(partition, write_back);
    }
    if appended.rolled {
        flush.push(Job::Checkpoint(Arc::clone(partition)));
    }
}

impl LogJournal<'_> {
    fn write_groups(
        &mut self,
        mut batch: BatchBuilder,
        records: &[GroupRecord],
    ) -> Result<(), JournalError> {
        let now_ms = self.broker.clock.wall_ms();
        for record in records {
            let (key, value) = record.encode();
            batch.append(now_ms, Some(&key), value.as_deref(), &[]);
        }
        self.write(&batch).map_err(JournalError)?;
        let commits = records.iter().filter(|record| is_commit(record));
        self.broker.metrics.groups.committed(commits.count());
        Ok(())
    }
}

impl Journal for LogJournal<'_> {
    fn append(&mut self, records: &[GroupRecord]) -> Result<(), JournalError> {
        self.write_groups(BatchBuilder::new(), records)
    }

    fn append_in(
        &mut self,
        producer: Producer,
        records: &[GroupRecord],
    ) -> Result<(), JournalError> {
        let batch = BatchBuilder::new()
            .producer(producer.id, producer.epoch, -1)
            .transactional(true);
        self.write_groups(batch, records)
    }
}

impl TransactionJournal for LogJournal<'_> {
    fn append(&mut self, record: &TransactionRecord) -> Result<(), ErrorCode> {
        let mut batch = BatchBuilder::new();
        let (key, value) = record.encode();
        batch.append(
            self.broker.clock.wall_ms(),
            Some(&key),
            value.as_deref(),
            &[],
        );
        self.write(&batch)
    }
}

fn is_commit(record: &GroupRecord) -> bool {
    matches!(record, GroupRecord::Offset { value: Some(_), .. })
}
