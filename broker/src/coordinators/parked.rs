//! Requests of groups that wait: for the machine's answer (a join, a sync), and for the commit of
//! what the answer tells.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ottla_coordinator::Answer;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::partition::{Partition, Promise};
use ottla_replica::purgatory::{ConnectionSignal, LOOK_AGAIN, ProduceWait, Waiter};
use parking_lot::Mutex;

use super::Shard;
use crate::context::RequestContext;
use crate::errors::ToErrorCode;
use crate::reply::{Parked, Reply};

/// Where the answer of a waiting request is put.
pub struct Slot<A = Answer> {
    answer: Mutex<Option<(A, Offset)>>,
    is_abandoned: AtomicBool,
    waiter: Arc<Waiter>,
}

impl<A> Slot<A> {
    pub fn new(signal: &Arc<ConnectionSignal>) -> Arc<Slot<A>> {
        Arc::new(Slot {
            answer: Mutex::new(None),
            is_abandoned: AtomicBool::new(false),
            waiter: Waiter::new(signal),
        })
    }

    pub(super) fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// The coordinator that should answer is gone, although its shard may be open again.
    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
        self.waiter.fire();
    }

    /// The answer is there; it counts when the partition is committed up to `end`.
    pub(super) fn fill(&self, answer: A, end: Offset, shard: &Shard) {
        self.put(answer, end);
        let wait = ProduceWait::new(Arc::clone(&self.waiter));
        if !shard.partition.watch_promise(shard.promise(end), &wait) {
            self.waiter.fire();
        }
    }

    /// The same; whoever calls it sees to it that the waiter is fired.
    pub(super) fn put(&self, answer: A, end: Offset) {
        *self.answer.lock() = Some((answer, end));
    }
}

/// Answers when `slot` was filled and what it says is committed. There is no limit: what is written
/// is carried out, and joins and syncs are answered by timers of the machine.
pub fn await_answer<A: Send + 'static, T: Send + 'static>(
    shard: &Arc<Shard>,
    slot: Arc<Slot<A>>,
    translate: impl FnOnce(Result<A, ErrorCode>) -> T + Send + 'static,
) -> Reply<T> {
    Reply::Parked(Box::new(AwaitAnswer {
        shard: Arc::clone(shard),
        slot,
        translate: Some(translate),
        look_again: None,
    }))
}

struct AwaitAnswer<A, F> {
    shard: Arc<Shard>,
    slot: Arc<Slot<A>>,
    translate: Option<F>,
    look_again: Option<Instant>,
}

impl<A: Send, T, F> Parked<T> for AwaitAnswer<A, F>
where
    F: FnOnce(Result<A, ErrorCode>) -> T + Send,
{
    fn waiter(&self) -> &Arc<Waiter> {
        &self.slot.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        self.look_again
    }

    fn resume(&mut self, now: Instant) -> Option<T> {
        self.slot.waiter.rearm();
        self.look_again = None;
        let mut answer = self.slot.answer.lock();
        let outcome = match answer.as_ref().map(|(_, end)| *end) {
            Some(end) => match self.shard.partition.is_kept(self.shard.promise(end)) {
                Ok(true) => answer
                    .take()
                    .map(|(answer, _)| answer)
                    .ok_or(ErrorCode::NOT_COORDINATOR),
                Ok(false) => {
                    self.look_again = Some(now + LOOK_AGAIN);
                    return None;
                }
                Err(_) => Err(ErrorCode::NOT_COORDINATOR),
            },
            None if !self.slot.is_abandoned.load(Ordering::Acquire) && self.shard.is_open() => {
                return None;
            }
            None => Err(ErrorCode::NOT_COORDINATOR),
        };
        drop(answer);
        let translate = self.translate.take()?;
        Some(translate(outcome))
    }
}

/// The partitions that must be committed before an answer counts, and up to where.
pub type Ends = Vec<(Arc<Shard>, Offset)>;

/// Answers `value` when all `ends` are committed. If one never will be, `lost` makes the answer.
pub fn when_committed<T: Send + 'static>(
    ctx: &RequestContext<'_>,
    ends: Ends,
    value: T,
    lost: impl FnOnce(T, ErrorCode) -> T + Send + 'static,
) -> Reply<T> {
    let promises = ends.into_iter().map(|(shard, end)| shard.kept_at(end));
    let lost = |value, _| lost(value, ErrorCode::NOT_COORDINATOR);
    when_kept((ctx.signal, ctx.now), promises.collect(), value, lost)
}

/// Answers `value` when all promises have come true. If one never will, `lost` makes the answer.
pub fn when_kept<T: Send + 'static>(
    (signal, now): (&Arc<ConnectionSignal>, Instant),
    promises: Vec<(Arc<Partition>, Promise)>,
    value: T,
    lost: impl FnOnce(T, ErrorCode) -> T + Send + 'static,
) -> Reply<T> {
    let wait = ProduceWait::new(Waiter::new(signal));
    let mut pending = false;
    for (partition, promise) in &promises {
        wait.add_one();
        if partition.watch_promise(*promise, &wait) {
            pending = true;
        } else {
            wait.complete_one();
        }
    }
    let mut parked = AwaitPromises {
        promises,
        wait,
        value: Some((value, lost)),
        look_again: None,
    };
    if !pending && let Some(value) = parked.resume(now) {
        return Reply::Now(value);
    }
    parked.wait.complete_one();
    Reply::Parked(Box::new(parked))
}

struct AwaitPromises<T, F> {
    promises: Vec<(Arc<Partition>, Promise)>,
    wait: Arc<ProduceWait>,
    value: Option<(T, F)>,
    look_again: Option<Instant>,
}

impl<T: Send, F> Parked<T> for AwaitPromises<T, F>
where
    F: FnOnce(T, ErrorCode) -> T + Send,
{
    fn waiter(&self) -> &Arc<Waiter> {
        self.wait.waiter()
    }

    fn deadline(&self) -> Option<Instant> {
        self.look_again
    }

    fn resume(&mut self, now: Instant) -> Option<T> {
        self.wait.waiter().rearm();
        let mut error = None;
        for (partition, promise) in &self.promises {
            match partition.is_kept(*promise) {
                Ok(true) => {}
                Ok(false) => {
                    self.look_again = Some(now + LOOK_AGAIN);
                    return None;
                }
                Err(why) => error = Some(why.error_code()),
            }
        }
        let (value, lost) = self.value.take()?;
        Some(match error {
            None => value,
            Some(error) => lost(value, error),
        })
    }
}
