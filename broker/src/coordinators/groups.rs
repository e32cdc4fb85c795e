//! The group coordinator: one [`GroupCoordinator`] state machine for each partition of
//! `__consumer_offsets` that this broker leads.
//!
//! JoinGroup and SyncGroup are answered by a later command or a timer, so they wait in the shard
//! under a [`Token`].

mod batch;
mod events;
mod topics;
mod txn_offsets;

use ottla_replica::listener::NameChange;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_coordinator::command::{
    DescribedConsumerGroup, DescribedShareGroup, FetchOffsets, FetchedOffset, Refusal,
};
use ottla_coordinator::context::GroupEvent;
use ottla_coordinator::records::{Decoded, GroupRecord};
use ottla_coordinator::{Answer, CommandContext, GroupCoordinator, OFFSETS_TOPIC, Token};
use ottla_metrics::Metrics;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::log_dirs::LogDir;
use ottla_replica::partition::Partition;
use ottla_replica::purgatory::ConnectionSignal;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use uuid::Builder;

use super::runtime::commit::{ResponseSlot, await_response};
use super::runtime::{
    Coordinator, CoordinatorResult, CoordinatorRuntime, Entry, LoadSummary, LogWriter, OnDamage,
    Operation, Record, Shard,
};
use crate::request::reply::Reply;
pub use batch::Committed;
use batch::{Batch, WrittenBatch};
use topics::ImageTopics;
pub(crate) use topics::{ResolvedTopic, TopicResolver};

pub type GroupRuntime = CoordinatorRuntime<GroupService>;
pub type GroupShard = Shard<GroupService>;

/// The [`Coordinator`] of groups.
pub struct GroupService {
    topics: Arc<dyn TopicResolver>,
    /// The source of member ids.
    rng: Arc<Mutex<StdRng>>,
    next_token: AtomicU64,
}

impl GroupService {
    pub(crate) fn new(topics: Arc<dyn TopicResolver>, rng: Arc<Mutex<StdRng>>) -> GroupService {
        GroupService {
            topics,
            rng,
            next_token: AtomicU64::new(0),
        }
    }
}

/// The requests that are waiting for a response from one shard, and its batch of unwritten offset
/// commits.
#[derive(Default)]
pub struct Pending {
    waiting: BTreeMap<Token, Arc<ResponseSlot<Answer>>>,
    batch: Option<Batch>,
}

/// The responses and group events that an operation produced. They are delivered after the shard's
/// lock is released.
#[derive(Default)]
pub struct Effects {
    responses: Vec<(Arc<ResponseSlot<Answer>>, Answer, Offset)>,
    batch: Option<WrittenBatch>,
    events: Vec<GroupEvent>,
}

impl Coordinator for GroupService {
    const TOPIC: &str = OFFSETS_TOPIC;
    const DEFERS_TIMERS: bool = true;
    /// A skipped commit leaves the one before it, and the other groups of the partition go on.
    const ON_DAMAGE: OnDamage = OnDamage::SkipOutsideTransactions;

    type Machine = GroupCoordinator;
    type Pending = Pending;
    type Context<'a> = CommandContext<'a>;
    type Effects = Effects;

    /// A record that cannot be decoded is skipped, so that it does not block all groups of the
    /// partition. It stays in the log.
    fn replay(machine: &mut GroupCoordinator, partition: &Partition, entry: Entry<'_>) {
        let (key, value, within) = match entry {
            Entry::Record { key, value, within } => (key, value, within),
            Entry::End {
                producer,
                committed,
            } => return machine.replay_end(producer, committed),
        };
        match GroupRecord::decode(key, value) {
            Ok(Decoded::Record(record)) => match within {
                Some(producer) => machine.replay_in(producer, &record),
                None => machine.replay(&record),
            },
            Ok(Decoded::Unknown { key_version }) => {
                tracing::debug!(?partition, key_version, "skipped a record of unknown type");
            }
            Err(error) => tracing::warn!(?partition, %error, "skipped an invalid group record"),
        }
    }

    fn finish_loading(
        runtime: &GroupRuntime,
        machine: &mut GroupCoordinator,
        _end: Offset,
        elapsed: Duration,
    ) -> Pending {
        runtime.resources.metrics.groups.loaded(elapsed);
        machine.finish_loading(runtime.now_ms(runtime.resources.clock.now()));
        Pending::default()
    }

    fn key_count(machine: &GroupCoordinator) -> usize {
        machine.group_count()
    }

    fn on_loaded(summary: &LoadSummary) {
        if summary.keys > 0 || summary.replayed_records > 0 {
            tracing::info!(
                target: "ottla_broker::coordinators::runtime::load",
                partitions = summary.partitions,
                from_images = summary.from_state_store,
                replayed_records = summary.replayed_records,
                groups = summary.keys,
                took_ms = u64::try_from(summary.elapsed.as_millis()).unwrap_or(u64::MAX),
                "loaded the groups"
            );
        }
    }

    fn on_unloaded(pending: Pending) {
        if let Some(batch) = pending.batch {
            batch.abandon();
        }
        pending.waiting.values().for_each(|slot| slot.abandon());
    }

    fn prepare(operation: &mut Operation<'_, Self>) {
        if let Some(batch) = operation.state.pending.batch.take() {
            batch.write(operation);
        }
    }

    fn run_command<T>(
        operation: &mut Operation<'_, Self>,
        writer: &mut LogWriter<'_>,
        command: impl FnOnce(&mut GroupCoordinator, &mut CommandContext<'_>) -> T,
    ) -> T {
        let runtime = operation.runtime;
        let state = &mut *operation.state;
        let config = runtime.resources.config.get();
        let topics = runtime.topics();
        let configs = |group: &str| topics::group_config(&topics.image, &config, group);
        let rng = &runtime.coordinator.rng;
        let mut new_id = || Builder::from_random_bytes(rng.lock().random()).into_uuid();
        let now_ms = runtime.now_ms(operation.now);
        let mut context = CommandContext::new(now_ms, &config.group_limits, writer, &mut new_id)
            .with_topics(&topics)
            .with_configs(&configs);
        let result = command(&mut state.machine, &mut context);
        let CommandContext {
            answers, events, ..
        } = context;
        let end = writer.end().unwrap_or(state.end);
        for (token, answer) in answers {
            match state.pending.waiting.remove(&token) {
                Some(slot) => operation.effects.responses.push((slot, answer, end)),
                // An unloaded shard has already answered its requests with NOT_COORDINATOR.
                None => debug_assert!(!state.is_active, "no request waits for {answer:?}"),
            }
        }
        operation.effects.events.extend(events);
        result
    }

    fn apply_effects(runtime: &GroupRuntime, shard: &GroupShard, effects: Effects) {
        for (slot, answer, end) in effects.responses {
            slot.complete(answer, end, shard);
        }
        if let Some(batch) = effects.batch {
            batch.watch_commit(shard);
        }
        for event in &effects.events {
            events::report(&runtime.resources, event);
        }
    }

    fn next_deadline_ms(machine: &GroupCoordinator) -> Option<i64> {
        machine.next_deadline_ms()
    }

    fn on_deadline(operation: &mut Operation<'_, Self>) {
        operation.execute(|machine, context| machine.tick(context));
    }
}

impl Record for GroupRecord {
    fn to_bytes(&self) -> (Bytes, Option<Bytes>) {
        self.encode()
    }

    fn count(records: &[GroupRecord], metrics: &Metrics) {
        let is_commit = |record: &&_| matches!(record, GroupRecord::Offset { value: Some(_), .. });
        metrics
            .groups
            .committed(records.iter().filter(is_commit).count());
    }
}

impl GroupRuntime {
    /// Runs a command whose response the state machine may produce later, such as JoinGroup. The
    /// command gets a token that identifies the waiting request.
    pub fn write_and_wait(
        &self,
        shard: &Arc<GroupShard>,
        signal: &Arc<ConnectionSignal>,
        now: Instant,
        command: impl FnOnce(&mut GroupCoordinator, &mut CommandContext<'_>, Token),
    ) -> Reply<Result<Answer, ErrorCode>> {
        let slot = ResponseSlot::new(signal);
        let token = Token(self.coordinator.next_token.fetch_add(1, Ordering::Relaxed));
        self.with_shard(shard, now, |operation| {
            let waiting = &mut operation.state.pending.waiting;
            waiting.insert(token, Arc::clone(&slot));
            operation.execute(|machine, context| command(machine, context, token));
        });
        await_response(shard, slot, |answer| answer)
    }

    /// Returns the offsets that a group has committed for topics that still exist.
    pub fn fetch_offsets(
        &self,
        shard: &GroupShard,
        request: &FetchOffsets,
    ) -> CoordinatorResult<Result<Vec<FetchedOffset>, ErrorCode>> {
        let topics = self.topics();
        self.read(shard, |machine| machine.fetch_offsets(&topics, request))
    }

    /// Describes a consumer group, with the current names of its topics.
    pub fn describe_consumer(
        &self,
        shard: &GroupShard,
        group: &str,
    ) -> CoordinatorResult<Result<DescribedConsumerGroup, Refusal>> {
        let topics = self.topics();
        let limits = &self.resources.config.get().group_limits;
        self.read(shard, |machine| {
            machine.describe_consumer(&topics, limits, group)
        })
    }

    /// Describes a share group, with the current names of its topics.
    pub fn describe_share(
        &self,
        shard: &GroupShard,
        group: &str,
    ) -> CoordinatorResult<Result<DescribedShareGroup, Refusal>> {
        let topics = self.topics();
        self.read(shard, |machine| machine.describe_share(&topics, group))
    }

    /// Deletes the offsets of deleted topics from the shards in `log_dir`, and moves those of
    /// renamed topics, so that a new topic with the same name starts without offsets.
    pub(super) fn move_offsets(&self, log_dir: &Arc<LogDir>, changes: &[NameChange], now: Instant) {
        let deleted = changes.iter().filter(|change| change.to.is_none());
        let deleted: Vec<_> = deleted.map(|it| (it.from.to_string(), it.id)).collect();
        for shard in self.shards() {
            if shard.partition.is_in(log_dir) {
                self.write(&shard, now, |machine, context| {
                    machine.topics_deleted(context, &deleted);
                    for NameChange { id, from, to } in changes {
                        if let Some(to) = to {
                            machine.topic_renamed(context, *id, from, to);
                        }
                    }
                });
            }
        }
    }

    /// Returns the partitions whose state differs from a replay of their whole log. The simulator
    /// checks that there are none.
    pub fn diverged_partitions(&self) -> Vec<i32> {
        let diverged = self.shards().into_iter().filter(|shard| {
            let replayed = self.replay_log(&shard.partition);
            let current = shard.lock().machine.snapshot();
            replayed.is_none_or(|machine| machine.snapshot() != current)
        });
        diverged.map(|shard| shard.partition.index).collect()
    }

    fn topics(&self) -> ImageTopics<'_> {
        let version = self.resources.metadata.topics_version();
        ImageTopics {
            image: self.resources.metadata.image(),
            resolver: &*self.coordinator.topics,
            version,
        }
    }
}
