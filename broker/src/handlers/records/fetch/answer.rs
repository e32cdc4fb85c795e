//! Builds the Fetch response from the read results. An incremental fetch includes only the
//! partitions that changed, and the session records the state that was sent.

use std::sync::Arc;
use std::time::Instant;

use ottla_config::ListenerName;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::fetch_view::{FETCH_KEY, FetchRequest};
use ottla_protocol::fetch_writer::{
    AbortedTransaction, DivergingEpoch, FetchPartitionResponse, FetchResponseHead, FetchWriter,
    PartitionOffsets,
};
use ottla_protocol::leader_hint::CurrentLeader;
use ottla_protocol::writers::encode_runs;
use ottla_replica::partition::PartitionRead;
use ottla_storage::disk::RecordData;
use ottla_storage::log;

use super::pass::{FetchState, Found};
use crate::broker::Broker;
use crate::handlers::records::hosted;
use crate::observe::traces::trace::Trace;
use crate::request::context::RequestContext;
use crate::request::fetch_session::implicit::Listed;
use crate::request::fetch_session::{Plan, Target};
use crate::request::reply::{Answer, CloseReason};

/// The first version with a top-level error code.
const TOP_LEVEL_ERROR_FROM: i16 = 7;

/// The request data needed to build the response, kept while the fetch is parked.
pub(super) struct Writer {
    broker: Arc<Broker>,
    listener: ListenerName,
    version: i16,
    correlation_id: i32,
    read_committed: bool,
    is_follower: bool,
    trace: Option<Box<Trace>>,
}

impl Writer {
    pub(super) fn new(ctx: &RequestContext<'_>, request: &FetchRequest) -> Writer {
        let is_follower = request.replica_id.0 >= 0;
        let name = if is_follower {
            "replica fetch"
        } else {
            "fetch"
        };
        Writer {
            broker: Arc::clone(ctx.broker),
            listener: ctx.listener.clone(),
            version: ctx.version,
            correlation_id: ctx.correlation_id,
            read_committed: request.isolation_level == 1,
            is_follower,
            trace: Trace::begin(ctx, name),
        }
    }

    pub(super) fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// Leaves the time before `now` out of the request's trace.
    pub(super) fn restart_trace(&self, now: Instant) {
        if let Some(trace) = &self.trace {
            trace.restart(now);
        }
    }

    /// Builds a response with a top-level error and no partitions.
    pub(super) fn refuse(&self, error: ErrorCode) -> Answer {
        if self.version < TOP_LEVEL_ERROR_FROM {
            return Answer::Close(CloseReason::BadRequest);
        }
        let head = FetchResponseHead {
            error_code: error.code(),
            ..FetchResponseHead::default()
        };
        let writer = FetchWriter::<RecordData>::new(self.correlation_id, self.version, head, 0);
        Answer::Pieces(writer.finish(&[]))
    }

    /// Builds the response, consuming the read results.
    pub(super) fn write(&self, pass: FetchState) -> Answer {
        pass.finish();
        let FetchState {
            plan,
            found,
            throttle,
            was_cold,
            ..
        } = pass;
        if let Some(throttle) = throttle {
            let now = self.broker.clock.now();
            for (target, found) in plan.targets.iter().zip(&found) {
                if let (Some(partition), Found::Read(read)) = (&target.hosted, found)
                    && read.size_bytes > 0
                {
                    throttle.spend(partition, read.size_bytes, now);
                }
            }
        }
        let leaders: Vec<CurrentLeader> = found.iter().filter_map(Found::leader).collect();
        let writer = match plan.listed_topics.is_empty() {
            true => self.write_results(&plan, found),
            false => self.write_listed(&plan, found, was_cold),
        };
        let image = self.broker.metadata.image();
        let endpoints = hosted::endpoints(&image, &self.listener, leaders.into_iter());
        Answer::Pieces(writer.finish(&endpoints))
    }

    fn begin(&self, plan: &Plan, topic_count: usize) -> FetchWriter<RecordData> {
        let head = FetchResponseHead {
            session_id: plan.session_id,
            ..FetchResponseHead::default()
        };
        FetchWriter::new(self.correlation_id, self.version, head, topic_count)
    }

    /// Writes the results of the targets, except those that an incremental response omits.
    fn write_results(&self, plan: &Plan, found: Vec<Found>) -> FetchWriter<RecordData> {
        let included: Vec<(usize, Found)> = found
            .into_iter()
            .enumerate()
            .filter(|(index, found)| {
                !plan.incremental || plan.targets[*index].must_include(&found.session_state())
            })
            .collect();
        let targets = &plan.targets;
        let same_topic =
            |a: &(usize, Found), b: &(usize, Found)| targets[a.0].topic == targets[b.0].topic;
        let counts: Vec<usize> = included.chunk_by(same_topic).map(<[_]>::len).collect();
        let mut writer = self.begin(plan, counts.len());
        let mut included = included.into_iter();
        for count in counts {
            for (n, (index, found)) in included.by_ref().take(count).enumerate() {
                let target = &targets[index];
                if n == 0 {
                    writer.topic(target.topic.name(), target.topic.id(), count);
                }
                self.write_partition(&mut writer, target, found);
            }
        }
        writer
    }

    /// Writes all partitions of a request with an implicit session. After a wait for the disk, the
    /// idle ones get their current offsets, which another client may have been told by now.
    fn write_listed(
        &self,
        plan: &Plan,
        mut found: Vec<Found>,
        was_cold: bool,
    ) -> FetchWriter<RecordData> {
        let mut writer = self.begin(plan, plan.listed_topics.len());
        let empty = writer.prepare_empty(plan.listed_topics.iter().sum(), self.read_committed);
        let (mut counts, mut left) = (plan.listed_topics.iter(), 0);
        plan.for_each_listed(|target, listed| {
            if left == 0 {
                left = counts.next().copied().unwrap_or(1);
                writer.topic(target.topic.name(), target.topic.id(), left);
            }
            left -= 1;
            match listed {
                Listed::Read(index) => {
                    let found = std::mem::replace(&mut found[index], Found::NotRead);
                    self.write_partition(&mut writer, &plan.targets[index], found);
                }
                Listed::Idle(last) => {
                    let late = target.hosted.as_ref().filter(|_| was_cold);
                    let current = late.and_then(|partition| partition.marks().ok());
                    let offsets = current.map_or(last, |marks| PartitionOffsets {
                        high_watermark: marks.high_watermark,
                        last_stable_offset: marks.last_stable_offset,
                        log_start_offset: marks.log_start_offset,
                    });
                    writer.empty_partition(&empty, target.partition, offsets);
                }
            }
        });
        writer
    }

    fn write_partition(&self, writer: &mut FetchWriter<RecordData>, target: &Target, found: Found) {
        match found {
            Found::Read(read) => {
                self.count(target, &read);
                let aborted: Vec<AbortedTransaction> = read.aborted.iter().map(aborted).collect();
                let append_metadata = read.append_metadata.as_ref().map(|it| it.encode());
                let writers = read.append_metadata.as_ref().and_then(|it| {
                    let is_sent = !it.writers.is_empty() && self.is_follower;
                    is_sent.then(|| encode_runs(&it.writers, read.size_bytes))
                });
                let response = FetchPartitionResponse {
                    writers: writers.as_deref(),
                    append_metadata: append_metadata.as_deref(),
                    removals: read.removals.as_deref().map(|bytes| &bytes[..]),
                    ..self.read_response(target, &read, &aborted)
                };
                writer.partition(&response, read.data);
            }
            Found::Redirected(preferred_read_replica, nothing) => {
                let response = FetchPartitionResponse {
                    preferred_read_replica,
                    ..self.read_response(target, &nothing, &[])
                };
                writer.partition(&response, []);
            }
            Found::Failed(error, current_leader) => {
                self.broker.metrics.request_error(FETCH_KEY, error.code());
                if let Some(trace) = &self.trace {
                    trace.outcome(error);
                }
                if let Some(partition) = &target.hosted {
                    partition.counters.fetch_failed();
                }
                let failed = failed(target, error);
                writer.partition(
                    &FetchPartitionResponse {
                        current_leader,
                        ..failed
                    },
                    [],
                );
            }
            Found::NotRead => {
                let error = ErrorCode::UNKNOWN_SERVER_ERROR;
                writer.partition(&failed(target, error), []);
            }
        }
    }

    fn count(&self, target: &Target, read: &PartitionRead) {
        let Some(partition) = &target.hosted else {
            return;
        };
        let from = target.offset.0;
        let to = read.next_offset.0;
        if self.is_follower {
            partition.counters.fetched(0, 0);
            self.broker.metrics.replicated_bytes(read.size_bytes);
        } else {
            let records = u64::try_from(to - from).unwrap_or(0);
            partition.counters.fetched(records, read.size_bytes);
        }
        if let Some(trace) = &self.trace
            && read.size_bytes > 0
        {
            trace.records("read", partition, from, to);
        }
    }

    fn read_response<'a>(
        &self,
        target: &Target,
        read: &PartitionRead,
        aborted: &'a [AbortedTransaction],
    ) -> FetchPartitionResponse<'a> {
        FetchPartitionResponse {
            high_watermark: read.marks.high_watermark,
            last_stable_offset: read.marks.last_stable_offset,
            log_start_offset: read.marks.log_start_offset,
            aborted_transactions: self.read_committed.then_some(aborted),
            diverging_epoch: read
                .diverging
                .map(|(epoch, end_offset)| DivergingEpoch { epoch, end_offset }),
            ..failed(target, ErrorCode::NONE)
        }
    }
}

/// Returns a response for the target that has nothing but this error code.
fn failed<'a>(target: &Target, error: ErrorCode) -> FetchPartitionResponse<'a> {
    FetchPartitionResponse {
        stream_position: target.stream_position(),
        ..FetchPartitionResponse::failed(target.partition, error)
    }
}

fn aborted(entry: &log::AbortedTransaction) -> AbortedTransaction {
    AbortedTransaction {
        producer_id: entry.producer_id,
        first_offset: entry.first_offset,
    }
}

impl Found {
    fn leader(&self) -> Option<CurrentLeader> {
        match self {
            Found::Failed(_, leader) => *leader,
            _ => None,
        }
    }
}
