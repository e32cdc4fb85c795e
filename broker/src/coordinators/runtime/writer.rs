//! The partition writer of a shard. The records of one append become one batch in the log.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use ottla_coordinator::PartitionWriter;
use ottla_coordinator::transactions::Producer;
use ottla_metrics::Metrics;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::clock::Times;
use ottla_replica::flusher::{FlushQueue, Job};
use ottla_replica::partition::state::FlushDue;
use ottla_replica::partition::{Appended, Partition, PartitionError};
use ottla_storage::log::AppendError;

use super::{Coordinator, Resources, Shard};
use crate::errors::ToErrorCode;

/// A record of a coordinator's topic.
pub(crate) trait Record: Sized {
    /// Returns the key and the value. A tombstone has no value.
    fn to_bytes(&self) -> (Bytes, Option<Bytes>);

    /// Updates the metrics after `records` were appended.
    fn count(_records: &[Self], _metrics: &Metrics) {}
}

/// When appended records are synced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flush {
    Now,
    /// The records are synced together with the next append.
    Later,
}

/// Appends to the partition of a shard, as long as the shard's leader epoch lasts.
pub struct LogWriter<'a> {
    resources: &'a Resources,
    partition: &'a Arc<Partition>,
    leader_epoch: LeaderEpoch,
    now: Instant,
    flush: Flush,
    end: Option<Offset>,
}

impl<'a> LogWriter<'a> {
    pub(super) fn new<C: Coordinator>(
        resources: &'a Resources,
        shard: &'a Shard<C>,
        now: Instant,
        flush: Flush,
    ) -> LogWriter<'a> {
        LogWriter {
            resources,
            partition: &shard.partition,
            leader_epoch: shard.leader_epoch,
            now,
            flush,
            end: None,
        }
    }

    /// The offset after the last appended record, or `None` if nothing was appended.
    pub(crate) fn end(&self) -> Option<Offset> {
        self.end
    }

    fn write<R: Record>(
        &mut self,
        mut batch: BatchBuilder,
        records: &[R],
    ) -> Result<(), ErrorCode> {
        let now_ms = self.resources.clock.wall_ms();
        for record in records {
            let (key, value) = record.to_bytes();
            batch.append(now_ms, Some(&key), value.as_deref(), &[]);
        }
        let partition = self.partition;
        let batch = batch.build().map_err(|error| {
            tracing::error!(
                ?partition,
                %error,
                "the records of a coordinator command do not fit into one batch"
            );
            ErrorCode::UNKNOWN_SERVER_ERROR
        })?;
        let times = Times {
            now: self.now,
            now_ms,
        };
        let appended = partition.append_own_in(self.leader_epoch, batch, times);
        let mut appended = appended.map_err(|error| to_client_error(partition, error))?;
        if self.flush == Flush::Later && appended.flush == FlushDue::Now {
            appended.flush = partition.defer_flush(self.now);
        }
        self.end = Some(appended.commit_condition.end);
        schedule_disk_work(&self.resources.flush, partition, appended);
        R::count(records, &self.resources.metrics);
        Ok(())
    }
}

impl<R: Record> PartitionWriter<R> for LogWriter<'_> {
    fn append(&mut self, records: &[R]) -> Result<(), ErrorCode> {
        self.write(BatchBuilder::new(), records)
    }

    fn append_in(&mut self, producer: Producer, records: &[R]) -> Result<(), ErrorCode> {
        let batch = BatchBuilder::new()
            .producer(producer.id, producer.epoch, -1)
            .transactional(true);
        self.write(batch, records)
    }
}

fn to_client_error(partition: &Partition, error: PartitionError) -> ErrorCode {
    match error {
        // Kafka returns UNKNOWN_SERVER_ERROR here too, because a retry cannot succeed.
        PartitionError::Append(
            error @ (AppendError::MessageTooLarge { .. } | AppendError::RecordListTooLarge { .. }),
        ) => {
            tracing::warn!(
                ?partition,
                %error,
                "a coordinator record exceeds the maximum message size"
            );
            ErrorCode::UNKNOWN_SERVER_ERROR
        }
        PartitionError::Append(AppendError::Producer(error)) => error.error_code(),
        PartitionError::NotHosted => ErrorCode::NOT_COORDINATOR,
        error => {
            tracing::warn!(?partition, %error, "a coordinator could not append to its log");
            ErrorCode::COORDINATOR_NOT_AVAILABLE
        }
    }
}

/// Queues the sync, the write-back and the checkpoint that an append requires.
pub(crate) fn schedule_disk_work(
    flush: &FlushQueue,
    partition: &Arc<Partition>,
    appended: Appended,
) {
    flush.arrange(partition, appended.flush);
    if let Some(dirtied) = appended.dirtied {
        flush.write_back(partition, dirtied);
    }
    if appended.rolled {
        flush.push(Job::Checkpoint(Arc::clone(partition)));
    }
}
