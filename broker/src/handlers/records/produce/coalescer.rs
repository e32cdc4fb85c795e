//! Produce coalescing. Single-batch requests for the same partition that arrive together are
//! appended together, so a producer with several requests in flight causes one write instead of one
//! per request.
//!
//! Any other request (several partitions, acks=0, slow validation) takes the normal path, after the
//! requests coalesced before it have been appended. The connection keeps the responses in request
//! order. If the disk reaches its limit of unflushed bytes in the middle of a coalesced append,
//! that append is still completed and the next request waits.

use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use ottla_protocol::batch::{BatchHeader, RecordBatch};
use ottla_protocol::produce_view::ProduceView;
use ottla_replica::clock::Times;
use ottla_replica::metadata::TopicKey;
use ottla_replica::partition::Partition;
use ottla_replica::purgatory::{ConnectionSignal, LazyWait};

use super::{ALL_IN_SYNC, Produce, Records, Refused, reply, sender};
use crate::handlers::records::hosted;
use crate::handlers::wire::is_internal;
use crate::request::context::RequestContext;
use crate::request::reply::{Answer, Reply};
use crate::security::authorize::{self, Requester};

/// The requests that are queued for a coalesced append, and the replies of those already appended.
#[derive(Default)]
pub struct ProduceCoalescer {
    run: Vec<Single>,
    done: Vec<Reply<Answer>>,
}

/// A Produce request with a single batch.
struct Single {
    produce: Produce,
    partition: Arc<Partition>,
    index: i32,
    batch: RecordBatch,
    timeout_ms: i32,
    now: Instant,
}

impl ProduceCoalescer {
    /// Queues a request for coalescing, or returns its body if it must take the normal path.
    pub fn take(&mut self, ctx: &RequestContext<'_>, body: BytesMut) -> Result<(), BytesMut> {
        let Some((view, key, partition)) = simple(ctx, &body) else {
            return Err(body);
        };
        let [asked] = view.all_partitions() else {
            return Err(body);
        };
        let mut produce = Produce::new(ctx, &view);
        produce.identify_writer(ctx, &partition);
        produce.topics.push((key, 1));
        let index = asked.index;
        let timeout_ms = view.timeout_ms;
        let now = ctx.now;
        let taken = Records { body, consumed: 0 }.take(asked, &view);
        let now_ms = ctx.broker.logs().clock.wall_ms();
        let validated = taken.and_then(|batch| {
            produce.link(&batch);
            let work = partition.record_validator();
            let kept = work.run(batch, produce.sender, now_ms);
            kept.map_err(Refused::from)
        });
        match validated {
            Ok(batch) => self.push(
                Single {
                    produce,
                    partition,
                    index,
                    batch,
                    timeout_ms,
                    now,
                },
                ctx.signal,
            ),
            Err(refused) => {
                self.append(ctx.signal);
                let outcome = produce.refused(&partition, index, &refused);
                produce.partitions.push(outcome);
                self.done.push(Reply::Now(produce.write()));
            }
        }
        Ok(())
    }

    fn push(&mut self, single: Single, signal: &Arc<ConnectionSignal>) {
        if self
            .run
            .last()
            .is_some_and(|last| !last.can_precede(&single))
        {
            self.append(signal);
        }
        self.run.push(single);
    }

    /// Appends the queued requests.
    pub fn append(&mut self, signal: &Arc<ConnectionSignal>) {
        let Some(first) = self.run.first() else {
            return;
        };
        let partition = Arc::clone(&first.partition);
        let times = Times {
            now: first.now,
            now_ms: first.produce.broker.logs().clock.wall_ms(),
        };
        let wait =
            |one: &Single| LazyWait::new(signal).for_leader_only(one.produce.acks != ALL_IN_SYNC);
        let mut finish = |request: (Produce, i32, i32), appended, mut wait: LazyWait<'_>| {
            let (mut produce, index, timeout_ms) = request;
            let outcome = produce.appended(&partition, index, appended, &mut wait);
            produce.partitions.push(outcome);
            self.done.push(reply(produce, wait, times.now, timeout_ms));
        };
        // Most runs have one request, which needs none of the lists below.
        if self.run.len() == 1
            && let Some(only) = self.run.pop()
        {
            let mut wait = wait(&only);
            let (request, batch) = only.split();
            let (produce, ..) = &request;
            let appended =
                partition.append_by(produce.writer.as_ref(), batch, times, Some(&mut wait));
            finish(request, appended, wait);
            return;
        }
        let run = std::mem::take(&mut self.run);
        let mut waits: Vec<_> = run.iter().map(wait).collect();
        let (requests, batches): (Vec<_>, Vec<_>) = run.into_iter().map(Single::split).unzip();
        let writer = requests
            .first()
            .and_then(|(first, ..)| first.writer.as_ref());
        let appended = partition.append_run(writer, batches, times, &mut waits);
        for ((request, appended), wait) in requests.into_iter().zip(appended).zip(waits) {
            finish(request, appended, wait);
        }
    }

    /// Returns the replies of the requests appended since the last call, in request order.
    pub fn take_done(&mut self) -> impl Iterator<Item = Reply<Answer>> {
        self.done.drain(..)
    }

    pub fn is_empty(&self) -> bool {
        self.run.is_empty() && self.done.is_empty()
    }
}

/// Parses a request and returns its partition if it can be coalesced: it has one partition, and its
/// batch needs no special handling.
fn simple(
    ctx: &RequestContext<'_>,
    body: &BytesMut,
) -> Option<(ProduceView, TopicKey, Arc<Partition>)> {
    let view = ProduceView::parse(body, ctx.version).ok()?;
    let ([topic], [asked]) = (view.topics(), view.all_partitions()) else {
        return None;
    };
    if !matches!(view.acks, -1 | 1) || view.expected_end.is_some() || view.seen_records.is_some() {
        return None;
    }
    let logs = ctx.broker.logs();
    let key = hosted::topic_key(ctx, topic, body);
    let hosted = hosted::topic(&logs, &key)?;
    if is_internal(&hosted.name) {
        return None;
    }
    let partition = hosted::partition(&logs, &key, Some(&hosted), asked.index).ok()?;
    // A batch with an unparsable header also qualifies, because rejecting it is just as fast.
    let header = BatchHeader::parse(body.get(asked.records()?)?);
    let work = partition.record_validator();
    // A transactional batch may require a call to the transaction coordinator.
    let is_special = partition.validates_schemas()
        || header
            .is_ok_and(|header| header.is_transactional() || work.is_long(&header, sender(ctx)));
    let is_allowed = |requester| authorize::records::may_coalesce(&requester, &hosted.name);
    (!is_special && Requester::of(ctx).is_none_or(is_allowed)).then_some((view, key, partition))
}

impl Single {
    /// Whether both requests are for the same partition and from the same writer, so that they can
    /// be appended together. Each request of a connection may have another client id.
    fn can_precede(&self, next: &Single) -> bool {
        Arc::ptr_eq(&self.partition, &next.partition) && self.produce.writer == next.produce.writer
    }

    fn split(self) -> ((Produce, i32, i32), RecordBatch) {
        ((self.produce, self.index, self.timeout_ms), self.batch)
    }
}
