//! Produce, the hot path. The frame is parsed in place. Each batch goes through log validation
//! (framing, CRC and records) before any lock is taken, and is appended under its partition's lock.
//! The response is delayed as required by `acks` and the topic's durability class.
//!
//! Batches are split off the frame without copying (small batches are copied only where they are
//! cached for consumers). Validation that may be slow runs on the validation pool
//! (`handlers/records/produce/validation.rs`) before the append. Errors are reported per partition.
//! With acks=0 there is no response, so any error closes the connection.

pub mod coalescer;
mod mirror;
mod transaction;
mod unseen;
mod validation;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use arc_swap::Guard;
use bytes::{Buf, BytesMut};
use ottla_config::ListenerName;
use ottla_controller::version::Level;
use ottla_protocol::batch::{BatchError, BatchHeader, RecordBatch};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::leader_hint::CurrentLeader;
use ottla_protocol::mirror::MIRROR_ACKS;
use ottla_protocol::produce_view::{PRODUCE_KEY, ProducePartition, ProduceView};
use ottla_protocol::produce_writer::{ProducePartitionResponse, ProduceWriter};
use ottla_protocol::types::Offset;
use ottla_protocol::writers::Writer;
use ottla_replica::clock::Times;
use ottla_replica::flusher::Job;
use ottla_replica::log_dirs::NoSpace;
use ottla_replica::metadata::TopicKey;
use ottla_replica::partition::map::HostedTopic;
use ottla_replica::partition::{Appended, CommitCondition, Partition, PartitionError};
use ottla_replica::purgatory::LazyWait;
use ottla_state::Seen;
use ottla_storage::log::{AppendError, Sender};

use crate::broker::Broker;
use crate::errors::ToErrorCode;
use crate::handlers::records::hosted;
use crate::handlers::wire::is_internal;
use crate::observe::traces::trace::Trace;
use crate::request::context::RequestContext;
use crate::request::reply::{Answer, CloseReason, Reply};
use crate::request::request_id::RequestId;
use crate::security::authorize::{self, Requester};
use crate::services::schemas::SchemaRefusal;
use transaction::TransactionStart;
use validation::{ParkedProduce, Validation};

/// The `acks` value (acks=all) that waits for all replicas in the ISR.
const ALL_IN_SYNC: i16 = -1;

/// The only client id that may write to internal topics, as in Kafka.
const ADMIN_CLIENT: &str = "__admin_client";

pub fn handle(ctx: &RequestContext<'_>, body: BytesMut) -> Reply<Answer> {
    let view = match ProduceView::parse(&body, ctx.version) {
        Ok(view) => view,
        Err(error) => {
            tracing::debug!(version = ctx.version, peer = %ctx.peer, %error, "bad produce request");
            return Reply::Close(CloseReason::BadRequest);
        }
    };
    if view.acks == MIRROR_ACKS && view.orders.is_some() {
        return mirror::handle(ctx, &view, body);
    }
    let mut waits = Waits {
        commits: LazyWait::new(ctx.signal).for_leader_only(view.acks != ALL_IN_SYNC),
        validations: LazyWait::new(ctx.signal),
    };
    let produce = append_all(ctx, &view, body, &mut waits);
    if let Some(validated) = waits.validations.finish() {
        let _ = waits.commits.finish();
        let parked = ParkedProduce::validation(produce, validated, view.timeout_ms);
        return Reply::now_or_parked(parked, ctx.now);
    }
    reply(produce, waits.commits, ctx.now, view.timeout_ms)
}

/// Builds the reply to a request whose batches have all been appended or rejected.
fn reply(produce: Produce, commits: LazyWait<'_>, now: Instant, timeout_ms: i32) -> Reply<Answer> {
    match commits.finish() {
        None if produce.acks != 0 => Reply::Now(produce.write()),
        None if produce.failed() => Reply::Close(CloseReason::ProduceFailedWithoutAcks),
        None => Reply::NoReply,
        Some(wait) => {
            let parked = ParkedProduce::committing(produce, wait, now, timeout_ms);
            Reply::Parked(Box::new(parked))
        }
    }
}

/// The events that a Produce request may have to wait for.
struct Waits<'a> {
    commits: LazyWait<'a>,
    /// Waits for batches that are being validated on the validation pool.
    validations: LazyWait<'a>,
}

/// A Produce request in progress: its topics and the outcome so far for each partition.
struct Produce {
    broker: Arc<Broker>,
    listener: ListenerName,
    peer: SocketAddr,
    acks: i16,
    version: i16,
    sender: Sender,
    /// It is set only once the request has a partition that keeps its writers.
    writer: Option<Arc<Writer>>,
    follows_refusal: bool,
    transactional_id: Option<String>,
    expected_end: Option<Offset>,
    /// For a conditional append by keys: the records that the writer has seen, by partition.
    seen: Option<BTreeMap<i32, Arc<Seen>>>,
    correlation_id: i32,
    topics: Vec<(TopicKey, usize)>,
    partitions: Vec<Outcome>,
    id: Option<RequestId>,
    trace: Option<Box<Trace>>,
}

struct Outcome {
    index: i32,
    error: ErrorCode,
    base_offset: Offset,
    log_append_time_ms: i64,
    log_start_offset: Offset,
    message: Option<String>,
    record_errors: Vec<(i32, Option<String>)>,
    current_leader: Option<CurrentLeader>,
    /// The commit condition that must be met before the batch is acknowledged.
    awaits: Option<(Arc<Partition>, CommitCondition)>,
    /// Set if the batch was appended while its disk had too many unflushed bytes: the offset that
    /// must be flushed before responding.
    slowed: Option<(Arc<Partition>, Offset)>,
    /// Set while the batch is being validated and has not been appended yet.
    validation: Option<Arc<Validation>>,
}

/// The reason why a partition's batch was rejected.
#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error("acks must be -1, 0 or 1")]
    RequiredAcks,
    #[error("a partition of the request has no records")]
    NoRecords,
    #[error("the records must be exactly one complete batch with magic 2: {0}")]
    Batch(#[from] BatchError),
    #[error("a transactional batch requires a transactional id in the request")]
    NoTransactionalId,
    #[error("the batch is corrupt: its CRC does not match its contents")]
    Checksum,
    #[error("the partition cannot be added to the transaction now ({0:?})")]
    Transaction(ErrorCode),
    #[error("a transactional batch cannot be combined with an expected log end offset")]
    ConditionInTransaction,
    #[error("a conditional append by keys needs one topic, and one condition for each partition")]
    InvalidCondition,
    #[error(transparent)]
    Schema(#[from] SchemaRefusal),
    #[error(transparent)]
    Partition(#[from] PartitionError),
}

impl From<AppendError> for Refused {
    fn from(error: AppendError) -> Refused {
        Refused::Partition(error.into())
    }
}

impl ToErrorCode for Refused {
    fn error_code(&self) -> ErrorCode {
        match self {
            Refused::RequiredAcks => ErrorCode::INVALID_REQUIRED_ACKS,
            Refused::NoRecords => ErrorCode::INVALID_RECORD,
            Refused::Batch(error) => error.error_code(),
            Refused::NoTransactionalId => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            Refused::Checksum => ErrorCode::CORRUPT_MESSAGE,
            Refused::Transaction(error) => *error,
            Refused::ConditionInTransaction | Refused::InvalidCondition => {
                ErrorCode::INVALID_REQUEST
            }
            // Every client retries on this error and knows that nothing was stored.
            Refused::Schema(SchemaRefusal::Away(_)) => ErrorCode::NOT_ENOUGH_REPLICAS,
            Refused::Schema(_) => ErrorCode::INVALID_RECORD,
            Refused::Partition(error) => error.error_code(),
        }
    }
}

fn append_all(
    ctx: &RequestContext<'_>,
    view: &ProduceView,
    body: BytesMut,
    waits: &mut Waits<'_>,
) -> Produce {
    let logs = ctx.broker.logs();
    let mut produce = Produce::new(ctx, view);
    produce.transactional_id = view.transactional_id(&body).map(str::to_owned);
    produce.seen = view.seen_records.clone().map(|range| {
        let is_valid = view.topics().len() == 1 && view.expected_end.is_none();
        let all = Seen::from_wire(&body[range]).filter(|_| is_valid);
        let all = all.into_iter().flatten();
        all.map(|(index, seen)| (index, Arc::new(seen))).collect()
    });
    // Resolve the topic names first, because the body is split up afterwards.
    let topics: Vec<(TopicKey, Option<Arc<HostedTopic>>)> = view
        .topics()
        .iter()
        .map(|topic| {
            let key = hosted::topic_key(ctx, topic, &body);
            let hosted = hosted::topic(&logs, &key);
            (key, hosted)
        })
        .collect();
    let keys = topics.iter().map(|(key, _)| key);
    let refusals = Requester::of(ctx)
        .map(|requester| authorize::records::produce(&requester, view, &body, keys));
    let mut refusals = refusals.into_iter().flatten();
    let mut records = Records { body, consumed: 0 };
    let now_ms = logs.clock.wall_ms();
    for (topic, (key, hosted)) in view.topics().iter().zip(topics) {
        let name = hosted.as_ref().map_or("", |hosted| &hosted.name);
        let is_closed = is_internal(name) && ctx.client_id != Some(ADMIN_CLIENT);
        let refusal = refusals.next().flatten();
        let refusal = refusal.or_else(|| is_closed.then_some(ErrorCode::INVALID_TOPIC_EXCEPTION));
        for asked in view.partitions(topic) {
            if let Some(error) = refusal {
                produce.partitions.push(Outcome::failed(asked.index, error));
                continue;
            }
            let outcome = match hosted::partition(&logs, &key, hosted.as_deref(), asked.index) {
                Ok(partition) => {
                    let batch = records.take(asked, view);
                    produce.identify_writer(ctx, &partition);
                    produce.take(
                        &partition,
                        asked.index,
                        batch,
                        Times {
                            now: ctx.now,
                            now_ms,
                        },
                        waits,
                    )
                }
                Err((error, leader)) => {
                    if let Some(header) = records.header(asked) {
                        let context = &ctx.broker.replicas.partition_context;
                        context.note_not_hosted(&key, asked.index, &header, ctx.now);
                    }
                    Outcome::not_hosted(ctx, asked.index, error, leader)
                }
            };
            produce.partitions.push(outcome);
        }
        produce.topics.push((key, topic.partition_count()));
    }
    produce
}

fn sender(ctx: &RequestContext<'_>) -> Sender {
    Sender {
        produce_version: ctx.version,
        known: ctx.client.is_known(),
    }
}

/// Returns the request's writer, if the cluster's feature level allows replicas to keep it.
fn writer(ctx: &RequestContext<'_>) -> Option<Arc<Writer>> {
    if Level::of(&ctx.broker.metadata.image()) < Level::WRITERS {
        return None;
    }
    let identity = ctx.client.identity();
    Writer::new(&identity.principal.0, ctx.client_id.unwrap_or_default())
}

/// Splits the batches off the request body, front to back.
struct Records {
    body: BytesMut,
    consumed: usize,
}

impl Records {
    /// Returns the unverified header of a batch that has not been taken.
    fn header(&self, asked: &ProducePartition) -> Option<BatchHeader> {
        let range = asked.records()?;
        let start = range.start.checked_sub(self.consumed)?;
        BatchHeader::parse(self.body.get(start..start + range.len())?).ok()
    }

    fn take(
        &mut self,
        asked: &ProducePartition,
        view: &ProduceView,
    ) -> Result<RecordBatch, Refused> {
        if !matches!(view.acks, -1..=1) {
            return Err(Refused::RequiredAcks);
        }
        let range = asked
            .records()
            .filter(|range| !range.is_empty())
            .ok_or(Refused::NoRecords)?;
        self.body.advance(range.start - self.consumed);
        let bytes = self.body.split_to(range.len());
        self.consumed = range.end;
        let batch = RecordBatch::from_bytes(bytes).map_err(|error| match error {
            BatchError::Crc => Refused::Checksum,
            error => Refused::Batch(error),
        })?;
        if batch.header().is_transactional() && !view.is_transactional() {
            return Err(Refused::NoTransactionalId);
        }
        if view.is_transactional() && view.expected_end.is_some() {
            return Err(Refused::ConditionInTransaction);
        }
        Ok(batch)
    }
}

impl Produce {
    fn new(ctx: &RequestContext<'_>, view: &ProduceView) -> Produce {
        Produce {
            broker: Arc::clone(ctx.broker),
            listener: ctx.listener.clone(),
            peer: ctx.peer,
            acks: view.acks,
            version: ctx.version,
            sender: sender(ctx),
            writer: None,
            follows_refusal: ctx.client.was_just_turned_away(ctx.now),
            transactional_id: None,
            expected_end: view.expected_end,
            seen: None,
            correlation_id: ctx.correlation_id,
            topics: Vec::with_capacity(view.topics().len()),
            partitions: Vec::with_capacity(view.all_partitions().len()),
            id: RequestId::current(),
            trace: Trace::begin(ctx, "produce"),
        }
    }

    #[inline]
    fn identify_writer(&mut self, ctx: &RequestContext<'_>, partition: &Partition) {
        if partition.keeps_writers() && self.writer.is_none() {
            self.writer = writer(ctx);
        }
    }

    /// Validates and appends one partition's batch. The append is deferred if validation is slow or
    /// the batch starts a transaction.
    fn take(
        &self,
        partition: &Arc<Partition>,
        index: i32,
        batch: Result<RecordBatch, Refused>,
        times: Times,
        waits: &mut Waits<'_>,
    ) -> Outcome {
        let batch = match batch {
            Ok(batch) => batch,
            Err(refused) => return self.refused(partition, index, &refused),
        };
        if (self.seen.as_ref()).is_some_and(|seen| !seen.contains_key(&index)) {
            return self.refused(partition, index, &Refused::InvalidCondition);
        }
        self.link(&batch);
        let txn_start = TransactionStart::of(partition, batch.header());
        let work = partition.record_validator();
        let is_long = self.seen.is_some()
            || work.is_long(batch.header(), self.sender)
            || !self.broker.schemas.passes_at_once(partition, &batch);
        if !is_long && txn_start.is_none() {
            let validated = work
                .run(batch, self.sender, times.now_ms)
                .map_err(Refused::from);
            return self.append_validated(partition, index, validated, times, &mut waits.commits);
        }
        let wait = waits.validations.add_one();
        let validation = if is_long {
            let work = Guard::into_inner(work);
            Validation::begin(self, partition, txn_start, work, batch, times.now_ms, wait)
        } else {
            wait.complete_one();
            let validated = work
                .run(batch, self.sender, times.now_ms)
                .map_err(Refused::from);
            Validation::done(partition, txn_start, validated)
        };
        Outcome {
            validation: Some(validation),
            ..Outcome::failed(index, ErrorCode::NONE)
        }
    }

    fn link(&self, batch: &RecordBatch) {
        if let Some(trace) = &self.trace {
            trace.link(batch.checked());
        }
    }

    /// Appends a batch whose records have been validated.
    fn append_validated(
        &self,
        partition: &Arc<Partition>,
        index: i32,
        validated: Result<RecordBatch, Refused>,
        times: Times,
        wait: &mut LazyWait<'_>,
    ) -> Outcome {
        let commit = (self.acks != 0).then_some(&mut *wait);
        let writer = self.writer.as_ref();
        let appended = match (validated, self.expected_end) {
            (Err(refused), _) => return self.refused(partition, index, &refused),
            (Ok(batch), None) => partition.append_by(writer, batch, times, commit),
            (Ok(batch), Some(end)) => partition.append_at_end(end, writer, batch, times, commit),
        };
        self.appended(partition, index, appended, wait)
    }

    fn appended(
        &self,
        partition: &Arc<Partition>,
        index: i32,
        appended: Result<Appended, PartitionError>,
        wait: &mut LazyWait<'_>,
    ) -> Outcome {
        match appended {
            Ok(appended) => self.accepted(partition, index, appended, wait),
            Err(error) => self.refused(partition, index, &error.into()),
        }
    }

    fn refused(&self, partition: &Arc<Partition>, index: i32, refused: &Refused) -> Outcome {
        // A coalesced request is appended while the connection is handling a later one, so re-enter
        // this request's log context.
        let _entered = self.id.map(RequestId::enter);
        let code = match refused.error_code() {
            // The previous batch on this connection was rejected because it arrived just before the
            // partition's log was opened. Do not return a sequence error: librdkafka reacts to it
            // by bumping its epoch and resending batches that other partitions have already stored.
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER if self.follows_refusal => {
                ErrorCode::NOT_LEADER_OR_FOLLOWER
            }
            code => code,
        };
        // Log invalid records as a rate-limited warning, because the producer keeps losing them
        // until an operator notices.
        let invalid = matches!(code, ErrorCode::INVALID_RECORD | ErrorCode::CORRUPT_MESSAGE);
        let admit_log_line = || self.broker.refused.admit(self.broker.clock.now());
        match invalid.then(admit_log_line).flatten() {
            Some(left_out) => {
                tracing::warn!(?partition, peer = %self.peer, error = %refused, left_out,
                    "refused the records of a producer");
            }
            None => {
                tracing::debug!(?partition, peer = %self.peer, error = %refused, "refused a batch");
            }
        }
        partition.counters.produce_failed();
        self.broker.metrics.request_error(PRODUCE_KEY, code.code());
        let record_errors = record_errors(refused);
        // This is Kafka's message. The errors of the records have the timestamps and the limits.
        let mut message = if code == ErrorCode::INVALID_TIMESTAMP && !record_errors.is_empty() {
            "One or more records have been rejected due to invalid timestamp".to_owned()
        } else {
            refused.to_string()
        };
        if let Refused::Partition(PartitionError::NoSpace(NoSpace::Full { .. })) = refused
            && let Some(why) = crate::observe::tier::obstacle(&self.broker, partition)
        {
            message = format!("{message}; tiered storage cannot free space: {why}");
        }
        Outcome {
            record_errors,
            message: Some(message),
            current_leader: hosted::leader_of(&self.broker, partition, code),
            ..Outcome::failed(index, code)
        }
    }

    fn accepted(
        &self,
        partition: &Arc<Partition>,
        index: i32,
        appended: Appended,
        wait: &mut LazyWait<'_>,
    ) -> Outcome {
        let flush = &self.broker.replicas.flush;
        flush.arrange(partition, appended.flush);
        if let Some(dirtied) = appended.dirtied {
            flush.write_back(partition, dirtied);
        }
        if appended.rolled {
            flush.push(Job::Checkpoint(Arc::clone(partition)));
        }
        let awaits = (self.acks != 0 && !appended.is_committed)
            .then(|| (Arc::clone(partition), appended.commit_condition));
        let end_offset = appended.commit_condition.end;
        if let Some(trace) = &self.trace {
            trace.records("append", partition, appended.base_offset.0, end_offset.0);
            if awaits.is_some() {
                let for_others = self.acks == ALL_IN_SYNC && partition.is_replicated();
                trace.waits(if for_others { "replicate" } else { "flush" });
            }
        }
        let slowed = appended.slow && {
            self.broker.metrics.slowed();
            let wait = wait.add_one();
            let pending = partition.watch_flush(end_offset, &wait);
            if !pending {
                wait.complete_one();
            }
            pending
        };
        Outcome {
            base_offset: appended.base_offset,
            log_append_time_ms: appended.log_append_time_ms,
            log_start_offset: appended.log_start_offset,
            awaits,
            slowed: slowed.then(|| (Arc::clone(partition), end_offset)),
            ..Outcome::failed(index, ErrorCode::NONE)
        }
    }

    fn failed(&self) -> bool {
        self.partitions.iter().any(|outcome| !outcome.error.is_ok())
    }
}

impl Drop for Produce {
    fn drop(&mut self) {
        if let Some(trace) = &self.trace {
            self.partitions
                .iter()
                .for_each(|one| trace.outcome(one.error));
        }
    }
}

/// Returns the invalid records, each with its error message (KIP-467).
fn record_errors(refused: &Refused) -> Vec<(i32, Option<String>)> {
    if let Refused::Schema(SchemaRefusal::Records(named)) = refused {
        return named
            .iter()
            .map(|(at, why)| (*at, Some(why.clone())))
            .collect();
    }
    let Refused::Partition(PartitionError::Append(error)) = refused else {
        return Vec::new();
    };
    let row = |index: u32, message: String| Some((i32::try_from(index).ok()?, Some(message)));
    match error {
        AppendError::BadRecords(bad) => bad
            .listed
            .iter()
            .filter_map(|bad| row(bad.index, bad.rule.to_string()))
            .collect(),
        AppendError::InvalidRecord(invalid) => invalid
            .record_index()
            .and_then(|index| row(index, invalid.to_string()))
            .into_iter()
            .collect(),
        _ => Vec::new(),
    }
}

impl Outcome {
    fn failed(index: i32, error: ErrorCode) -> Outcome {
        Outcome {
            index,
            error,
            base_offset: Offset(-1),
            log_append_time_ms: -1,
            log_start_offset: Offset(-1),
            message: None,
            record_errors: Vec::new(),
            current_leader: None,
            awaits: None,
            slowed: None,
            validation: None,
        }
    }

    fn not_hosted(
        ctx: &RequestContext<'_>,
        index: i32,
        error: ErrorCode,
        current_leader: Option<CurrentLeader>,
    ) -> Outcome {
        if error == ErrorCode::NOT_LEADER_OR_FOLLOWER {
            ctx.client.note_turned_away(ctx.now);
        }
        Outcome {
            current_leader,
            ..Outcome::failed(index, error)
        }
    }

    /// Fails a batch that was appended but not committed. The client must not assume that it is
    /// stored.
    fn not_committed(&mut self, error: ErrorCode, current_leader: Option<CurrentLeader>) {
        *self = Outcome {
            current_leader,
            ..Outcome::failed(self.index, error)
        };
    }
}

impl Produce {
    fn write(&self) -> Answer {
        let mut writer = ProduceWriter::new(self.correlation_id, self.version, self.topics.len());
        let mut partitions = self.partitions.iter();
        for (key, count) in &self.topics {
            writer.topic(key.name(), key.id(), *count);
            for outcome in partitions.by_ref().take(*count) {
                outcome.write(&mut writer);
            }
        }
        let mut leaders = self
            .partitions
            .iter()
            .filter_map(|outcome| outcome.current_leader)
            .peekable();
        if leaders.peek().is_none() {
            return Answer::Bytes(writer.finish(0, &[]));
        }
        let image = self.broker.metadata.image();
        let endpoints = hosted::endpoints(&image, &self.listener, leaders);
        Answer::Bytes(writer.finish(0, &endpoints))
    }
}

impl Outcome {
    fn write(&self, writer: &mut ProduceWriter) {
        let record_errors: Vec<(i32, Option<&str>)> = self
            .record_errors
            .iter()
            .map(|(index, message)| (*index, message.as_deref()))
            .collect();
        writer.partition(&ProducePartitionResponse {
            index: self.index,
            error: self.error,
            base_offset: self.base_offset,
            log_append_time_ms: self.log_append_time_ms,
            log_start_offset: self.log_start_offset,
            record_errors: &record_errors,
            error_message: self.message.as_deref(),
            current_leader: self.current_leader,
        });
    }
}
