//! Handles a Produce request from a cluster link or a restore, which carries one mirror operation
//! ([`Order`]) per partition. The request may be many megabytes long, so a validation pool thread
//! validates and appends it. It then waits for its commit like any other Produce request.

use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf, BytesMut};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::mirror::Order;
use ottla_protocol::produce_view::ProduceView;
use ottla_protocol::wire::Reader;
use ottla_replica::log_dirs::LogDir;
use ottla_replica::log_starts::Writing;
use ottla_replica::partition::{Appended, Partition, PartitionError};
use ottla_replica::purgatory::{LazyWait, ProduceWait, Waiter};
use ottla_storage::log::BatchRange;
use parking_lot::Mutex;

use super::validation::{NotifyOnDrop, ParkedProduce};
use super::{ALL_IN_SYNC, Outcome, Produce};
use crate::handlers::records::hosted;
use crate::request::context::RequestContext;
use crate::request::reply::{Answer, CloseReason, Parked, Reply};
use crate::security::authorize::{self, Requester};

/// The mirror operation to execute for the partition at index `place` of the request.
struct Task {
    place: usize,
    partition: Arc<Partition>,
    order: Order,
    batches: BytesMut,
}

#[cold]
pub(super) fn handle(
    ctx: &RequestContext<'_>,
    view: &ProduceView,
    body: BytesMut,
) -> Reply<Answer> {
    let mut produce = Produce::new(ctx, view);
    produce.acks = ALL_IN_SYNC;
    let Some(tasks) = tasks(ctx, view, body, &mut produce) else {
        return Reply::Close(CloseReason::BadRequest);
    };
    let mut wait = LazyWait::new(ctx.signal);
    let work = wait.add_one();
    let done = Arc::new(Mutex::new(None));
    let _ = wait.finish();
    let notifier = NotifyOnDrop(Arc::clone(&work));
    let result = Arc::clone(&done);
    ctx.broker.validation_pool.push(0, move || {
        let starts = produce.run_tasks(tasks, notifier.0.waiter());
        *result.lock() = Some((produce, starts));
        drop(notifier);
    });
    let parked = ParkedOrders {
        work,
        done,
        timeout_ms: view.timeout_ms,
        committing: None,
    };
    Reply::now_or_parked(parked, ctx.now)
}

/// Builds a task for each local partition. Returns `None` unless the request has exactly one mirror
/// operation per partition.
fn tasks(
    ctx: &RequestContext<'_>,
    view: &ProduceView,
    mut body: BytesMut,
    produce: &mut Produce,
) -> Option<Vec<Task>> {
    let logs = ctx.broker.logs();
    let requester = Requester::of(ctx);
    let mut orders = Reader::new(body.get(view.orders.clone()?)?);
    let mut tasks = Vec::new();
    for topic in view.topics() {
        let key = hosted::topic_key(ctx, topic, &body);
        let refusal = requester
            .as_ref()
            .and_then(|requester| authorize::records::mirror(requester, &key));
        let hosted = hosted::topic(&logs, &key);
        for asked in view.partitions(topic) {
            let order = Order::read(&mut orders)?;
            let mut outcome = Outcome::failed(asked.index, ErrorCode::UNKNOWN_SERVER_ERROR);
            match (
                refusal,
                hosted::partition(&logs, &key, hosted.as_deref(), asked.index),
            ) {
                (Some(error), _) | (None, Err((error, _))) => outcome.error = error,
                (None, Ok(partition)) => tasks.push(Task {
                    place: produce.partitions.len(),
                    partition,
                    order,
                    batches: BytesMut::new(),
                }),
            }
            produce.partitions.push(outcome);
        }
        produce.topics.push((key, topic.partition_count()));
    }
    if orders.remaining() > 0 {
        return None;
    }
    let mut consumed = 0;
    for task in &mut tasks {
        if let Some(range) = view.all_partitions()[task.place].records() {
            body.advance(range.start - consumed);
            task.batches = body.split_to(range.len());
            consumed = range.end;
        }
    }
    Some(tasks)
}

impl Produce {
    /// Executes the tasks. Returns a handle to the pending write of the log start offsets that
    /// advanced.
    fn run_tasks(&mut self, tasks: Vec<Task>, waiter: &Arc<Waiter>) -> Arc<Writing> {
        let mut wait = LazyWait::on(waiter);
        let mut dirs = Vec::<Arc<LogDir>>::new();
        for task in tasks {
            let place = task.place;
            let partition = Arc::clone(&task.partition);
            let appended = self.run_task(task).map(|(appended, has_risen)| {
                if has_risen && !dirs.iter().any(|dir| partition.is_in(dir)) {
                    dirs.push(partition.log_dir());
                }
                appended
            });
            self.partitions[place] =
                self.appended(&partition, partition.index, appended, &mut wait);
        }
        let _ = wait.finish();
        let replicas = &self.broker.replicas;
        replicas.log_starts.write_soon(dirs, Arc::clone(waiter))
    }

    fn run_task(&self, task: Task) -> Result<(Appended, bool), PartitionError> {
        let clock = &self.broker.clock;
        let flush = &self.broker.replicas.flush;
        let partition = task.partition;
        let times = clock.times();
        match task.order {
            Order::GetEnd => Ok((partition.end_with_condition(false)?, false)),
            Order::GetEndIfReleased => {
                flush.arrange_replicated(&partition, partition.abort_foreign_transactions(times));
                Ok((partition.end_with_condition(true)?, false))
            }
            Order::Append(at) => {
                let range = BatchRange::check(at, task.batches, times.now_ms)?;
                let arrange = |done| flush.arrange_replicated(&partition, done);
                partition.append_batch_range(range, arrange, times)
            }
        }
    }
}

type Done = (Produce, Arc<Writing>);

struct ParkedOrders {
    work: Arc<ProduceWait>,
    done: Arc<Mutex<Option<Done>>>,
    timeout_ms: i32,
    committing: Option<ParkedProduce>,
}

impl Parked<Answer> for ParkedOrders {
    fn waiter(&self) -> &Arc<Waiter> {
        self.work.waiter()
    }

    fn deadline(&self) -> Option<Instant> {
        self.committing.as_ref()?.deadline()
    }

    fn resume(&mut self, now: Instant) -> Option<Answer> {
        if self.committing.is_none() {
            self.waiter().rearm();
            let mut done = self.work.is_complete().then(|| self.done.lock())?;
            // There is no result, so the job on the validation pool panicked.
            let Some((_, starts)) = &*done else {
                return Some(Answer::Close(CloseReason::BadRequest));
            };
            let are_saved = starts.outcome()?;
            let (mut produce, _) = done.take()?;
            for outcome in produce
                .partitions
                .iter_mut()
                .filter(|one| !are_saved && one.error.is_ok())
            {
                outcome.not_committed(ErrorCode::KAFKA_STORAGE_ERROR, None);
            }
            let work = Arc::clone(&self.work);
            self.committing = Some(ParkedProduce::validation(produce, work, self.timeout_ms));
        }
        self.committing.as_mut()?.resume(now)
    }

    fn holds_back(&self) -> bool {
        self.committing.as_ref().is_none_or(Parked::holds_back)
    }
}
