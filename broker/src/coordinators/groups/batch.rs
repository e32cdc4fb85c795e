//! Batches the offset commits that arrive while their shard waits for an earlier write to commit.
//!
//! These commits could not have been acknowledged earlier, because their records would have waited
//! for the next sync. Many clients thus share one write as they share one sync, and none waits
//! longer. Any other operation on the shard writes the batch first, under the same lock, so the
//! requests of a connection take effect in order.

use std::sync::{Arc, Weak};
use std::time::Instant;

use ottla_coordinator::command::{CommitOffsets, CommittedOffset, TopicPartitionId};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::partition::Partition;
use ottla_replica::purgatory::{ConnectionSignal, ProduceWait, Waiter};

use super::{GroupRuntime, GroupService, GroupShard};
use crate::coordinators::runtime::commit::{ResponseSlot, await_response};
use crate::coordinators::runtime::{Coordinator, Operation};
use crate::request::reply::Reply;

/// One result for each offset, or one error for all of them.
pub type Committed = Result<Vec<ErrorCode>, ErrorCode>;

/// The size limit of a batch. It is lower if the topic's `max.message.bytes` requires that.
const BATCH_BYTES_MAX: usize = 128 << 10;
/// An upper bound on the size of a record without its names and metadata.
const RECORD_BYTES: usize = 100;

/// Offset commits that are queued to be applied and written together.
pub(super) struct Batch {
    commits: Vec<(CommitOffsets, Arc<ResponseSlot<Committed>>)>,
    /// The estimated size of their records.
    bytes: usize,
    bytes_max: usize,
}

impl Batch {
    pub(super) fn write(self, operation: &mut Operation<'_, GroupService>) {
        let (commands, slots): (Vec<_>, Vec<_>) = self.commits.into_iter().unzip();
        let end = operation.state.end;
        let mut written = WrittenBatch { slots, end };
        let results = operation.execute(|machine, context| machine.commit_all(context, commands));
        written.end = operation.state.end;
        for (slot, result) in written.slots.iter().zip(results) {
            slot.set(result, written.end);
        }
        operation.effects.batch = Some(written);
    }

    pub(super) fn abandon(self) {
        for (_, slot) in self.commits {
            slot.abandon();
        }
    }
}

/// The requests whose offset commits were written as one batch. They are woken when the log is
/// committed up to `end`.
pub(super) struct WrittenBatch {
    slots: Vec<Arc<ResponseSlot<Committed>>>,
    end: Offset,
}

/// Response slots remain in a dropped batch only after a panic. They are abandoned so that their
/// requests do not wait forever.
impl Drop for WrittenBatch {
    fn drop(&mut self) {
        self.slots.iter().for_each(|slot| slot.abandon());
    }
}

impl WrittenBatch {
    pub(super) fn watch_commit(mut self, shard: &GroupShard) {
        let slots = std::mem::take(&mut self.slots);
        let wait = callback(move || slots.iter().for_each(|slot| slot.wake()));
        if !shard
            .partition
            .watch_commit(shard.commit_condition(self.end), &wait)
        {
            wait.complete_one();
        }
    }
}

impl GroupRuntime {
    /// Commits offsets, at once or in a batch, and responds when their records are committed.
    pub fn commit_offsets<T: Send + 'static>(
        &self,
        shard: &Arc<GroupShard>,
        signal: &Arc<ConnectionSignal>,
        now: Instant,
        command: CommitOffsets,
        to_response: impl FnOnce(Committed) -> T + Send + 'static,
    ) -> Reply<T> {
        let slot = ResponseSlot::new(signal);
        if let Some(command) = self.add_to_batch(shard, command, &slot) {
            let written = self.write(shard, now, |machine, context| {
                machine.commit(context, command)
            });
            if matches!(
                shard
                    .partition
                    .is_committed(shard.commit_condition(written.end)),
                Ok(true)
            ) {
                return Reply::Now(to_response(written.result));
            }
            slot.complete(written.result, written.end, shard);
        }
        await_response(shard, slot, |response| to_response(response.flatten()))
    }

    /// Queues an offset commit in the shard's batch. Gives the command back instead if the shard
    /// has no uncommitted write, or if the batch is full.
    fn add_to_batch(
        &self,
        shard: &Arc<GroupShard>,
        command: CommitOffsets,
        slot: &Arc<ResponseSlot<Committed>>,
    ) -> Option<CommitOffsets> {
        let bytes = estimated_size(&command);
        let partition = &shard.partition;
        let mut state = shard.lock();
        if state.pending.batch.is_none() {
            let commit_condition = shard.commit_condition(state.end);
            if !matches!(partition.is_committed(commit_condition), Ok(false))
                || !partition.watch_commit(commit_condition, &self.batch_trigger(shard))
            {
                return Some(command);
            }
            state.pending.batch = Some(Batch {
                commits: Vec::new(),
                bytes: 0,
                bytes_max: BATCH_BYTES_MAX.min(max_message_bytes(partition) / 2),
            });
        }
        match &mut state.pending.batch {
            Some(batch) if batch.bytes + bytes <= batch.bytes_max => {
                batch.bytes += bytes;
                batch.commits.push((command, Arc::clone(slot)));
                None
            }
            _ => Some(command),
        }
    }

    /// Returns a commit watcher that, when it completes, writes the shard's batch. The write is
    /// queued for the flusher threads, because the thread that completes the watcher may hold
    /// locks.
    fn batch_trigger(&self, shard: &Arc<GroupShard>) -> Arc<ProduceWait> {
        let log_dir = shard.partition.log_dir();
        let runtime = Weak::clone(&self.weak_self);
        let shard = Arc::downgrade(shard);
        callback(move || {
            let Some(runtime) = runtime.upgrade() else {
                return;
            };
            let shard = Weak::clone(&shard);
            runtime.defer(Arc::clone(&log_dir), move |runtime| {
                if let Some(shard) = shard.upgrade() {
                    let now = runtime.resources.clock.now();
                    crate::observe::panics::catch(|| {
                        runtime.with_shard(&shard, now, GroupService::prepare)
                    });
                }
            });
        })
    }
}

fn callback(on_complete: impl Fn() + Send + Sync + 'static) -> Arc<ProduceWait> {
    ProduceWait::new(Waiter::new(&ConnectionSignal::new(on_complete)))
}

fn max_message_bytes(partition: &Partition) -> usize {
    usize::try_from(partition.config().max_message_bytes).unwrap_or(usize::MAX)
}

fn estimated_size(command: &CommitOffsets) -> usize {
    let of = |(partition, committed): &(TopicPartitionId, CommittedOffset)| {
        RECORD_BYTES + command.group.len() + partition.topic.len() + committed.metadata.len()
    };
    command.offsets.iter().map(of).sum()
}

#[cfg(test)]
mod tests;
