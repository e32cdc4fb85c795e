//! Writes the dead letters of one share partition (KIP-1191), one batch at a time.
//!
//! A record is stored as archiving, then its dead letter is committed, and only then is it
//! archived. Unlike Kafka, this broker never gives up: while the dead-letter topic cannot be
//! written, the record keeps the start offset where it is. After a failure or a change of leader a
//! dead letter may be written twice.

mod batch;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_config::share::ShareGroupConfig;
use ottla_controller::command::NewTopic;
use ottla_controller::record::ConfigResource;
use ottla_coordinator::share_partition::{DeadLetters, InFlight};
use ottla_coordinator::share_state::SharePartitionKey;
use ottla_protocol::batch::RecordBatch;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::{ProduceRequest, StrBytes, TopicName};
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::assignments::topic_config;
use ottla_replica::clock::Times;
use ottla_replica::partition::{CommitCondition, Partition};
use ottla_replica::purgatory::Waiter;
use ottla_tier::TierError;

use super::context::{Background, ShareContext};
use super::store::{Store, WriteNumber};
use crate::cluster::inter_broker::Channel;
use crate::coordinators::internal_topics::create;
use crate::coordinators::runtime::commit::poll_commit;
use crate::coordinators::runtime::schedule_disk_work;
use crate::errors::ToErrorCode;
use crate::request::result_slot::ResultSlot;
use batch::{Built, Contents, Unbuilt};

const ENABLE_KEY: &str = "errors.deadletterqueue.group.enable";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The most dead letters in one batch.
const LETTERS_MAX: i64 = 1_000;

/// The share partition whose records get dead letters.
pub(super) struct Source<'a> {
    pub(super) context: &'a ShareContext,
    pub(super) key: &'a SharePartitionKey,
    pub(super) log: &'a Arc<Partition>,
    pub(super) config: &'a ShareGroupConfig,
    /// Fires when the writer can continue.
    pub(super) waiter: &'a Arc<Waiter>,
}

/// Why dead letters cannot be written at the moment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("its name must begin with \"{0}\" and not with two underscores")]
    Name(String),
    #[error("it does not exist")]
    Missing,
    #[error("it does not have {ENABLE_KEY}=true")]
    NotEnabled,
    #[error("it is compacted, and compaction would remove dead letters")]
    Compacted,
    #[error("writing to it fails with {0}")]
    Write(ErrorCode),
    #[error("reading the records fails with {0}")]
    Read(ErrorCode),
    #[error("reading the records from the remote tier fails: {0}")]
    Tier(TierError),
}

#[derive(Default)]
enum Step {
    #[default]
    Idle,
    RetryAt(Instant),
    /// The records are being stored as archiving.
    Storing(WriteNumber, Vec<DeadLetters>),
    Building(Background<Result<Built, Unbuilt>>),
    Committing(Vec<Range<Offset>>, Arc<Partition>, CommitCondition),
    Sending(Vec<Range<Offset>>, Arc<ResultSlot<ErrorCode>>),
}

#[derive(Default)]
pub(super) struct DeadLetterWriter {
    step: Step,
    /// How often the last batch was halved because the topic refused it as too large. Once a single
    /// dead letter is too large, its copy of the record is left out.
    halvings: u32,
    pub(super) obstacle: Option<Obstacle>,
    /// The number of dead letters that the metrics have not counted yet.
    pub(super) written: u64,
}

impl DeadLetterWriter {
    pub(super) fn poll(
        &mut self,
        source: &Source<'_>,
        in_flight: &mut InFlight,
        store: &Store,
        now: Instant,
    ) {
        let Some(topic) = &source.config.dead_letter_topic else {
            // The group has no dead-letter topic, or no longer has one.
            for letters in Vec::from_iter(in_flight.dead_letters()) {
                in_flight.dead_letters_stored(letters.offsets);
            }
            self.reset();
            return;
        };
        let obstacle = loop {
            match self.advance(source, topic, in_flight, store, now) {
                Ok(true) => {}
                Ok(false) => return,
                Err(Obstacle::Write(
                    ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE,
                )) if LETTERS_MAX >> self.halvings > 0 => {
                    self.halvings += 1;
                    self.step = Step::Idle;
                }
                Err(obstacle) => break obstacle,
            }
        };
        self.step = Step::RetryAt(now + RETRY_INTERVAL);
        if self.obstacle.as_ref() != Some(&obstacle) {
            tracing::warn!(
                group = &*source.key.group,
                partition = ?source.log,
                "records wait for the dead-letter topic {topic}: {obstacle}"
            );
            self.obstacle = Some(obstacle);
        }
    }

    fn reset(&mut self) {
        self.step = Step::Idle;
        self.halvings = 0;
        self.obstacle = None;
    }

    /// Takes the next step. Returns false if it has to wait.
    fn advance(
        &mut self,
        source: &Source<'_>,
        topic: &str,
        in_flight: &mut InFlight,
        store: &Store,
        now: Instant,
    ) -> Result<bool, Obstacle> {
        let stored = match &mut self.step {
            Step::RetryAt(at) if now < *at => return Ok(false),
            Step::Idle | Step::RetryAt(_) => {
                let letters = first_letters(in_flight, (LETTERS_MAX >> self.halvings).max(1));
                if letters.is_empty() {
                    self.reset();
                    return Ok(false);
                }
                self.step = Step::Storing(store.covering(in_flight), letters);
                return Ok(true);
            }
            Step::Storing(write, _) if !store.is_stored(*write) => return Ok(false),
            Step::Storing(_, letters) => {
                destination(source, topic)?;
                let contents = match source.config.copies_dead_letters {
                    true if LETTERS_MAX >> self.halvings == 0 => Contents::TooLarge,
                    true => Contents::Copy,
                    false => Contents::HeadersOnly,
                };
                let letters = std::mem::take(letters);
                let group = Arc::clone(&source.key.group);
                let context = source.context;
                let wall_ms = context.resources.clock.wall_ms();
                let tier = Arc::clone(&context.tier);
                let build = move |log: &Partition| {
                    batch::build(log, &tier, &group, &letters, contents, wall_ms)
                };
                self.step =
                    Step::Building(context.in_background(source.log, source.waiter, None, build));
                return Ok(true);
            }
            Step::Building(slot) => {
                let Some(built) = slot.take() else {
                    return Ok(false);
                };
                let built = built.ok_or(Obstacle::Read(ErrorCode::UNKNOWN_SERVER_ERROR))?;
                let Built { offsets, batch } = match built {
                    Ok(built) => built,
                    Err(Unbuilt::Pending) => {
                        self.step = Step::RetryAt(now);
                        return Ok(false);
                    }
                    Err(Unbuilt::Tier(error)) => return Err(Obstacle::Tier(error)),
                    Err(Unbuilt::Read(error)) => return Err(Obstacle::Read(error)),
                };
                if let Some(batch) = batch {
                    self.step = append(source, topic, batch, offsets, now)?;
                    return Ok(true);
                }
                offsets
            }
            Step::Committing(offsets, partition, commit_condition) => {
                match partition.is_committed(*commit_condition) {
                    Ok(false) => return Ok(false),
                    Ok(true) => std::mem::take(offsets),
                    Err(error) => return Err(Obstacle::Write(error.error_code())),
                }
            }
            Step::Sending(offsets, slot) => match slot.take() {
                None => return Ok(false),
                Some(ErrorCode::NONE) => std::mem::take(offsets),
                Some(error) => return Err(Obstacle::Write(error)),
            },
        };
        for offsets in stored {
            self.written += (offsets.end - offsets.start) as u64;
            in_flight.dead_letters_stored(offsets);
        }
        self.reset();
        Ok(true)
    }
}

fn first_letters(in_flight: &InFlight, mut remaining: i64) -> Vec<DeadLetters> {
    let cut = |mut letters: DeadLetters| {
        let count = remaining.min(letters.offsets.end - letters.offsets.start);
        letters.offsets.end = letters.offsets.start + count;
        remaining -= count;
        (count > 0).then_some(letters)
    };
    in_flight.dead_letters().map_while(cut).collect()
}

/// Returns the partition of the dead-letter topic that takes these dead letters, and its leader.
/// Asks for a missing topic to be created if the broker is configured to.
fn destination(source: &Source<'_>, topic: &str) -> Result<(i32, BrokerId), Obstacle> {
    let config = source.context.resources.config.get();
    let prefix = &config.share.dead_letter_prefix;
    if topic.starts_with("__") || !topic.starts_with(prefix) {
        return Err(Obstacle::Name(prefix.clone()));
    }
    let image = source.context.resources.metadata.image();
    let Some(found) = image.topics.by_name(topic) else {
        if config.share.creates_dead_letter_topics {
            let topic = NewTopic {
                name: Arc::from(topic),
                partitions: -1,
                replication_factor: -1,
                assignments: Vec::new(),
                configs: BTreeMap::from([(Arc::from(ENABLE_KEY), Arc::from("true"))]),
            };
            let command = create(&config, vec![topic]);
            source.context.controller.submit(command, Box::new(drop));
        }
        return Err(Obstacle::Missing);
    };
    let set = image.configs.of(&ConfigResource::Topic(Arc::from(topic)));
    let is_true = |value: &Arc<str>| value.trim().eq_ignore_ascii_case("true");
    if !set.get(ENABLE_KEY).is_some_and(is_true) {
        return Err(Obstacle::NotEnabled);
    }
    if topic_config(&config, &image, &found.name)
        .cleanup_policy
        .compact
    {
        return Err(Obstacle::Compacted);
    }
    let index = source.key.partition as usize % found.partitions.len().max(1);
    let leader = found.partitions.get(index).map(|it| it.leader);
    let leader = leader.filter(|leader| *leader != BrokerId::NONE);
    let no_leader = Obstacle::Write(ErrorCode::LEADER_NOT_AVAILABLE);
    Ok((index as i32, leader.ok_or(no_leader)?))
}

/// Appends the batch to the dead-letter topic, here or through its leader.
fn append(
    source: &Source<'_>,
    topic: &str,
    batch: RecordBatch,
    offsets: Vec<Range<Offset>>,
    now: Instant,
) -> Result<Step, Obstacle> {
    let (index, leader) = destination(source, topic)?;
    let ShareContext {
        resources,
        inter_broker,
        ..
    } = source.context;
    if leader == inter_broker.node_id {
        let partition = resources.partitions.get(topic, index);
        let partition = partition.ok_or(Obstacle::Write(ErrorCode::NOT_LEADER_OR_FOLLOWER))?;
        let times = Times {
            now,
            now_ms: resources.clock.wall_ms(),
        };
        let appended = partition.append_own(batch, times);
        let appended = appended.map_err(|error| Obstacle::Write(error.error_code()))?;
        let commit_condition = appended.commit_condition;
        schedule_disk_work(&resources.flush, &partition, appended);
        // The next step reads the outcome.
        let _ = poll_commit(&partition, commit_condition, || Arc::clone(source.waiter));
        return Ok(Step::Committing(offsets, partition, commit_condition));
    }
    let partition = PartitionProduceData::default()
        .with_index(index)
        .with_records(Some(batch.freeze()));
    let topic = TopicProduceData::default()
        .with_name(TopicName(StrBytes::from_string(topic.to_owned())))
        .with_partition_data(vec![partition]);
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(Channel::DeadLetters.timeout().as_millis() as i32)
        .with_topic_data(vec![topic]);
    let slot = ResultSlot::new(Arc::clone(source.waiter));
    let result = Arc::clone(&slot);
    inter_broker.send(leader, Channel::DeadLetters, &request, move |response| {
        let topics = response.into_iter().flat_map(|it| it.responses);
        let partition = topics.flat_map(|it| it.partition_responses).next();
        result.set(partition.map_or(ErrorCode::NETWORK_EXCEPTION, |it| ErrorCode(it.error_code)));
    });
    Ok(Step::Sending(offsets, slot))
}
