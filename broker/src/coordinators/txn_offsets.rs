//! Groups as participants of transactions: offsets that are committed inside them, and the markers
//! that make them seen.

use std::sync::Arc;
use std::time::Instant;

use ottla_coordinator::command::CommitOffsets;
use ottla_coordinator::transactions::Producer;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::partition::{Epochs, Guard, Partition, PartitionError, Promise};
use ottla_storage::log::Marker;

use super::journal::arrange;
use super::{After, Committed, Coordinators, Shard, Turned};
use crate::broker::Broker;

impl Coordinators {
    /// Counts as every answer does once it is committed, and for readers of offsets with the end of
    /// the transaction. What is too late by `guard` would get into the next one.
    pub fn commit_in_transaction(
        &self,
        broker: &Broker,
        shard: &Shard,
        now: Instant,
        (producer, guard): (Producer, Guard),
        command: CommitOffsets,
    ) -> Turned<Committed> {
        // Markers are written under the same lock.
        self.turn(broker, shard, now, |machine, turn| {
            match guard.is_late(shard.last_marker(producer)?) {
                true => Err(ErrorCode::CONCURRENT_TRANSACTIONS),
                false => machine.commit_in_transaction(turn, producer, command),
            }
        })
    }

    /// The end of a transaction in which offsets were committed.
    pub fn end_transaction(
        &self,
        broker: &Broker,
        partition: &Arc<Partition>,
        (marker, epochs): (&Marker, Epochs),
        times: (Instant, i64),
    ) -> Result<Promise, PartitionError> {
        // Otherwise its groups are being loaded.
        let shard = self.shards.on(partition).ok_or(PartitionError::NotLeader)?;
        let (mut inner, mut after) = (shard.inner.lock(), After::default());
        self.settle(broker, &shard, &mut inner, times.0, &mut after);
        let ended = partition.end_transaction(marker, epochs, times);
        if let Ok((Some(appended), _)) = &ended {
            inner.end = appended.promise.end;
            inner
                .machine
                .replay_end(marker.producer_id, marker.committed);
            after.wrote = true;
        }
        drop(inner);
        self.carry_out(broker, &shard, after);
        let (appended, promise) = ended?;
        if let Some(appended) = appended {
            arrange(broker, partition, appended);
        }
        Ok(promise)
    }
}

impl Shard {
    pub fn last_marker(&self, producer: Producer) -> Result<Option<Offset>, ErrorCode> {
        // Clients abort the transaction when a coordinator answers with the error of a partition.
        let marker = self.partition.last_marker(producer.id);
        marker.map_err(|_| ErrorCode::NOT_COORDINATOR)
    }
}
