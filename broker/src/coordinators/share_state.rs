//! The share coordinator: one [`ShareCoordinator`] state machine for each partition of
//! `__share_group_state` that this broker leads. Its timer task writes the checkpoints and deletes
//! the records before them, and reports the share partitions that their leaders must load.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_controller::MetadataImage;
use ottla_controller::version::Level;
use ottla_coordinator::SHARE_STATE_TOPIC;
use ottla_coordinator::share_state::{
    DeliveryState, LeaderEpochOf, ShareContext, ShareCoordinator, SharePartitionKey, ShareRecord,
    ShareState, StateReply, StateRequest,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::deletion::Reason;
use ottla_replica::listener::NameChange;
use ottla_replica::log_dirs::LogDir;
use ottla_replica::partition::{CommitCondition, Partition};
use ottla_replica::task::Notifier;
use parking_lot::Mutex;

use super::runtime::commit::poll_commit;
use super::runtime::{Coordinator, CoordinatorRuntime, Entry, LogWriter, Operation, Record};

/// The interval at which share partitions that their leaders must load are reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

pub type ShareStateRuntime = CoordinatorRuntime<ShareStateService>;

/// The [`Coordinator`] of share partitions.
pub struct ShareStateService {
    /// The share partitions that their leaders must load; see [`needs_leader`].
    pub(crate) unfinished: Arc<KeyQueue>,
}

/// Passes share partitions to a task.
#[derive(Default)]
pub(crate) struct KeyQueue {
    keys: Mutex<Vec<SharePartitionKey>>,
    pub(crate) notifier: Arc<Notifier>,
}

impl KeyQueue {
    pub(crate) fn add(&self, key: &SharePartitionKey) {
        self.keys.lock().push(key.clone());
        self.notifier.notify();
    }

    pub(crate) fn take(&self) -> Vec<SharePartitionKey> {
        std::mem::take(&mut self.keys.lock())
    }
}

/// The work in progress on one shard.
#[derive(Default)]
pub struct Pending {
    /// The offsets of a checkpoint that is not committed yet.
    checkpoint: Option<(Offset, Offset)>,
    /// When the shard next looks for share partitions to report, if it has any states.
    report_at: Option<Instant>,
}

/// The result of a request, which holds once `commit_condition` is fulfilled in `partition`.
pub(crate) struct Executed {
    pub(crate) result: Result<StateReply, ErrorCode>,
    pub(crate) partition: Arc<Partition>,
    pub(crate) commit_condition: CommitCondition,
}

impl Coordinator for ShareStateService {
    const TOPIC: &str = SHARE_STATE_TOPIC;
    const DEFERS_TIMERS: bool = false;

    type Machine = ShareCoordinator;
    type Pending = Pending;
    type Context<'a> = ShareContext<'a>;
    type Effects = ();

    fn replay(machine: &mut ShareCoordinator, partition: &Partition, entry: Entry<'_>) {
        let Entry::Record { key, value, .. } = entry else {
            return;
        };
        match ShareRecord::decode(key, value) {
            Ok(Some(record)) => machine.replay(record),
            Ok(None) => tracing::debug!(?partition, "skipped a record of unknown type"),
            Err(error) => tracing::warn!(?partition, %error, "skipped an invalid share record"),
        }
    }

    fn finish_loading(
        runtime: &ShareStateRuntime,
        _: &mut ShareCoordinator,
        _: Offset,
        _: Duration,
    ) -> Pending {
        Pending {
            checkpoint: None,
            report_at: Some(runtime.resources.clock.now()),
        }
    }

    fn key_count(machine: &ShareCoordinator) -> usize {
        machine.states().len()
    }

    fn on_unloaded(_: Pending) {}

    fn run_command<T>(
        operation: &mut Operation<'_, Self>,
        writer: &mut LogWriter<'_>,
        command: impl FnOnce(&mut ShareCoordinator, &mut ShareContext<'_>) -> T,
    ) -> T {
        let runtime = operation.runtime;
        let wall_ms = runtime.resources.clock.wall_ms();
        let image = runtime.resources.metadata.image();
        let epoch_of: &LeaderEpochOf<'_> = &|key| leader_epoch(&image, key);
        let mut context = ShareContext {
            wall_ms,
            leader_epoch_of: (Level::of(&image) >= Level::SHARE_REWINDS).then_some(epoch_of),
            writer,
        };
        let machine = &mut operation.state.machine;
        let result = command(machine, &mut context);
        if machine.is_checkpoint_due() {
            runtime.timer.wake();
        }
        result
    }

    fn next_deadline_ms(_: &ShareCoordinator) -> Option<i64> {
        None
    }

    fn on_deadline(_: &mut Operation<'_, Self>) {}

    fn poll(operation: &mut Operation<'_, Self>) {
        report_unfinished(operation);
        if operation.state.machine.is_checkpoint_due() {
            let first = operation.state.end;
            if operation.execute(ShareCoordinator::checkpoint).is_ok() {
                operation.state.pending.checkpoint = Some((first, operation.state.end));
            }
        }
        let Some((first, end)) = operation.state.pending.checkpoint else {
            return;
        };
        let partition = &operation.shard.partition;
        let waiter = || operation.runtime.timer.waiter();
        let deleted = match poll_commit(partition, operation.shard.commit_condition(end), waiter) {
            Ok(false) => return,
            // The records that a hold keeps are deleted with a later checkpoint.
            Ok(true) => partition.delete_before(Reason::ShareState, Some(first)),
            Err(error) => Err(error),
        };
        operation.state.pending.checkpoint = None;
        if let Err(error) = deleted {
            tracing::debug!(?partition, %error, "old share records stay until the next checkpoint");
        }
    }
}

fn report_unfinished(operation: &mut Operation<'_, ShareStateService>) {
    let state = &mut *operation.state;
    if state
        .pending
        .report_at
        .is_some_and(|at| at <= operation.now)
    {
        let image = operation.runtime.resources.metadata.image();
        let states = state.machine.states();
        for (key, _) in states.iter().filter(|it| needs_leader(&image, it.0, it.1)) {
            operation.runtime.coordinator.unfinished.add(key);
        }
        state.pending.report_at = (!states.is_empty()).then(|| operation.now + REPORT_INTERVAL);
    }
    if let Some(at) = state.pending.report_at {
        operation.runtime.timer.schedule(at);
    }
}

fn leader_epoch(image: &MetadataImage, key: &SharePartitionKey) -> Option<LeaderEpoch> {
    let partition = image.topics.partition(key.topic_id, key.partition);
    partition.map(|partition| partition.leader_epoch)
}

/// Whether the partition's leader must load the state even if no member fetches: records wait for a
/// dead letter, or the state was not compared with this leader's log, so its lag may be wrong.
fn needs_leader(image: &MetadataImage, key: &SharePartitionKey, state: &ShareState) -> bool {
    let mut batches = state.batches.iter();
    let is_uncompared = Level::of(image) >= Level::SHARE_REWINDS
        && (state.start_offset > Offset::ZERO || !state.batches.is_empty())
        && state.log_epoch < leader_epoch(image, key);
    is_uncompared || batches.any(|it| it.state == DeliveryState::Archiving)
}

impl Record for ShareRecord {
    fn to_bytes(&self) -> (Bytes, Option<Bytes>) {
        self.encode()
    }
}

impl ShareStateRuntime {
    pub(crate) fn unfinished(&self) -> &Arc<KeyQueue> {
        &self.coordinator.unfinished
    }

    /// Executes a request. Fails if this broker is not the coordinator of `key`.
    pub(crate) fn execute(
        &self,
        key: &SharePartitionKey,
        request: &StateRequest,
        now: Instant,
    ) -> Result<Executed, ErrorCode> {
        let shard = self.shard_for(&key.to_string())?;
        let written = self.with_shard(&shard, now, |operation| {
            if operation.state.pending.report_at.is_none() {
                operation.state.pending.report_at = Some(now + REPORT_INTERVAL);
                self.timer.schedule(now + REPORT_INTERVAL);
            }
            operation.execute(|machine, context| {
                if let StateRequest::Read(read) = request
                    && let Some(offset) =
                        machine.states().get(key).and_then(|it| read.divergence(it))
                {
                    tracing::warn!(
                        %key, %offset,
                        "the partition has lost records that the share group had received: the \
                         group continues with the records that have taken their offsets"
                    );
                }
                machine.execute(context, key, request)
            })
        });
        Ok(Executed {
            result: written.result,
            partition: Arc::clone(&shard.partition),
            commit_condition: shard.commit_condition(written.end),
        })
    }

    /// Deletes the state of topics that are gone from the shards in `log_dir`. A topic that can
    /// still be undeleted keeps its state.
    pub(super) fn delete_topics(
        &self,
        log_dir: &Arc<LogDir>,
        changes: &[NameChange],
        now: Instant,
    ) {
        let gone = changes.iter().filter(|change| change.to.is_none());
        let gone = Vec::from_iter(gone.map(|change| change.id));
        for shard in self.shards() {
            if shard.partition.is_in(log_dir) {
                self.write(&shard, now, |machine, context| {
                    machine.topics_deleted(context, &gone);
                });
            }
        }
    }
}
