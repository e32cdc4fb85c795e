//! Offsets that are committed inside a transaction, and the markers that make them visible.

use std::sync::Arc;
use std::time::Instant;

use ottla_coordinator::command::CommitOffsets;
use ottla_coordinator::transactions::Producer;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::clock::Times;
use ottla_replica::partition::{
    Appended, CommitCondition, Epochs, Guard, Partition, PartitionError,
};
use ottla_storage::log::Marker;

use super::{Committed, GroupRuntime, GroupService, GroupShard};
use crate::coordinators::runtime::{Coordinator, CoordinatorResult};

impl GroupRuntime {
    /// Writes offsets that become visible when the transaction commits. `guard` rejects a request
    /// that arrives after its transaction has ended and would otherwise join the next one.
    pub fn commit_in_transaction(
        &self,
        shard: &GroupShard,
        now: Instant,
        producer: Producer,
        guard: Guard,
        command: CommitOffsets,
    ) -> CoordinatorResult<Committed> {
        // Transaction markers are written under the same lock, so the check cannot race with them.
        self.write(shard, now, |machine, context| {
            if guard.is_late(shard.last_marker(producer)?) {
                return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
            }
            machine.commit_in_transaction(context, producer, command)
        })
    }

    /// Appends a transaction marker to a partition of `__consumer_offsets` and applies it.
    pub(crate) fn end_transaction(
        &self,
        partition: &Arc<Partition>,
        marker: &Marker,
        epochs: Epochs,
        times: Times,
    ) -> Result<(Option<Appended>, CommitCondition), PartitionError> {
        // There is no shard while the coordinator is loading, even if this broker leads the
        // partition.
        let shard = self.shard_on(partition).ok_or(PartitionError::NotLeader)?;
        let ended = self.with_shard(&shard, times.now, |operation| {
            GroupService::prepare(operation);
            let ended = partition.end_transaction(marker, epochs, times);
            if let Ok((Some(appended), _)) = &ended {
                operation.appended(appended.commit_condition.end);
                let machine = &mut operation.state.machine;
                machine.replay_end(marker.producer_id, marker.committed);
            }
            ended
        });
        ended.result
    }
}

impl GroupShard {
    pub fn last_marker(&self, producer: Producer) -> Result<Option<Offset>, ErrorCode> {
        // Map partition errors to NOT_COORDINATOR, because clients abort the transaction if a
        // coordinator returns a partition-level error.
        let marker = self.partition.last_marker(producer.id);
        marker.map_err(|_| ErrorCode::NOT_COORDINATOR)
    }
}
