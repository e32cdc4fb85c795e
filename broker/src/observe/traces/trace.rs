//! The spans of one sampled request.

use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::batch::CheckedBatch;
use ottla_protocol::error::ErrorCode;
use ottla_replica::partition::Partition;
use parking_lot::Mutex;

use super::otlp::{Attribute, number, text};
use super::{PARTITIONS_MAX, QUEUE_MAX, Span, links};
use crate::broker::Broker;
use crate::request::context::RequestContext;
use crate::request::request_id::SpanIds;

/// The trace of a sampled request, which ends when this value is dropped. A request that neither
/// transferred records nor failed, such as an idle consumer's fetch, produces no spans.
pub(crate) struct Trace {
    broker: Arc<Broker>,
    progress: Mutex<Progress>,
}

struct Progress {
    /// The span of the whole request, followed by those of its steps.
    spans: Vec<Span>,
    /// The name of the final step, which lasts until the response.
    wait: Option<&'static str>,
    batches_opened: usize,
}

impl Progress {
    /// Adds a step that lasts from the end of the previous step until `now`.
    fn step(&mut self, name: &'static str, now: Instant, attributes: Vec<Attribute>) {
        let whole = self.spans[0].ids;
        self.spans.push(Span {
            name,
            ids: SpanIds {
                span: whole.span + self.spans.len() as u64,
                ..whole
            },
            parent: Some(whole.span),
            began: self.spans.last().map_or(now, |last| last.ended),
            ended: now,
            attributes,
            links: Vec::new(),
            error: ErrorCode::NONE,
        });
    }
}

impl Trace {
    /// Starts a trace. Returns `None` if this request is not sampled.
    #[inline]
    pub(crate) fn begin(ctx: &RequestContext<'_>, name: &'static str) -> Option<Box<Trace>> {
        let ids = ctx.broker.traces.sample_current()?;
        let whole = Span {
            name,
            ids,
            parent: None,
            began: ctx.now,
            ended: ctx.now,
            attributes: vec![
                text("messaging.system", "kafka"),
                text("messaging.operation.name", name),
                text("messaging.client.id", ctx.client.client_id()),
                text("client.address", ctx.peer.ip()),
            ],
            links: Vec::new(),
            error: ErrorCode::NONE,
        };
        Some(Box::new(Trace {
            broker: Arc::clone(ctx.broker),
            progress: Mutex::new(Progress {
                spans: vec![whole],
                wait: None,
                batches_opened: 0,
            }),
        }))
    }

    /// Moves the start of a trace that has no step yet.
    pub(crate) fn restart(&self, now: Instant) {
        let mut progress = self.progress.lock();
        progress.spans[0].began = now;
        progress.spans[0].ended = now;
    }

    /// Adds a step for appending or reading the records in the offset range `from..to`.
    pub(crate) fn records(&self, step: &'static str, partition: &Partition, from: i64, to: i64) {
        let mut progress = self.progress.lock();
        if progress.spans.len() <= PARTITIONS_MAX {
            let attributes = vec![
                text("messaging.system", "kafka"),
                text("messaging.operation.name", step),
                text("messaging.destination.name", &partition.topic),
                text("messaging.destination.partition.id", partition.index),
                number("messaging.kafka.offset", from),
                number("messaging.batch.message_count", to.saturating_sub(from)),
            ];
            progress.step(step, self.broker.clock.now(), attributes);
        }
    }

    /// Links the request to the producer's spans in which these records were sent.
    pub(crate) fn link(&self, batch: CheckedBatch<'_>) {
        let mut progress = self.progress.lock();
        if progress.batches_opened < links::BATCHES_MAX {
            progress.batches_opened += 1;
            progress.spans[0].links.extend(links::of_batch(batch));
        }
    }

    /// Names the step that covers the remaining time until the response.
    pub(crate) fn waits(&self, step: &'static str) {
        self.progress.lock().wait = Some(step);
    }

    /// Records a partition's error code.
    pub(crate) fn outcome(&self, error: ErrorCode) {
        if !error.is_ok() {
            self.progress.lock().spans[0].error = error;
        }
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        let progress = self.progress.get_mut();
        let now = self.broker.clock.now();
        if let Some(wait) = progress.wait {
            progress.step(wait, now, Vec::new());
        }
        let spans = &mut progress.spans;
        spans[0].ended = now;
        if spans.len() == 1 && spans[0].error.is_ok() {
            return;
        }
        let mut queue = self.broker.traces.queue.lock();
        if queue.len() < QUEUE_MAX {
            queue.append(spans)
        } else {
            self.broker.metrics.spans_dropped(spans.len())
        }
    }
}
