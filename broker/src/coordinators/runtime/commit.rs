//! Holds responses back until the records that they depend on are committed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::partition::{CommitCondition, Partition, PartitionError};
use ottla_replica::purgatory::{ConnectionSignal, LOOK_AGAIN, ProduceWait, Waiter};
use parking_lot::Mutex;

use super::{Coordinator, Shard};
use crate::errors::ToErrorCode;
use crate::request::reply::{Parked, Reply};

/// Returns whether `commit_condition` is fulfilled. If it is still pending, `waiter` is fired when
/// it is fulfilled or has failed.
pub(crate) fn poll_commit(
    partition: &Partition,
    commit_condition: CommitCondition,
    waiter: impl FnOnce() -> Arc<Waiter>,
) -> Result<bool, PartitionError> {
    match partition.is_committed(commit_condition) {
        Ok(false) if !partition.watch_commit(commit_condition, &ProduceWait::new(waiter())) => {
            partition.is_committed(commit_condition)
        }
        state => state,
    }
}

/// Receives the response of a parked request, with the offset that must be committed first.
pub(crate) struct ResponseSlot<A> {
    response: Mutex<Option<(A, Offset)>>,
    is_abandoned: AtomicBool,
    waiter: Arc<Waiter>,
}

impl<A> ResponseSlot<A> {
    pub(crate) fn new(signal: &Arc<ConnectionSignal>) -> Arc<ResponseSlot<A>> {
        Arc::new(ResponseSlot {
            response: Mutex::new(None),
            is_abandoned: AtomicBool::new(false),
            waiter: Waiter::new(signal),
        })
    }

    pub(crate) fn wake(&self) {
        self.waiter.fire();
    }

    /// Fails the request with NOT_COORDINATOR, even if its shard has been reloaded since.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
        self.waiter.fire();
    }

    /// Sets the response, and wakes the request when the shard is committed up to `end`.
    pub(crate) fn complete<C: Coordinator>(&self, response: A, end: Offset, shard: &Shard<C>) {
        self.set(response, end);
        let wait = ProduceWait::new(Arc::clone(&self.waiter));
        if !shard
            .partition
            .watch_commit(shard.commit_condition(end), &wait)
        {
            self.waiter.fire();
        }
    }

    /// Sets the response. The caller must wake the request.
    pub(crate) fn set(&self, response: A, end: Offset) {
        *self.response.lock() = Some((response, end));
    }
}

/// Responds when `slot` has a response and its records are committed. There is no timeout: an
/// appended record takes effect anyway, and the state machine's timers complete JoinGroup and
/// SyncGroup requests.
pub(crate) fn await_response<C: Coordinator, A: Send + 'static, T: Send + 'static>(
    shard: &Arc<Shard<C>>,
    slot: Arc<ResponseSlot<A>>,
    translate: impl FnOnce(Result<A, ErrorCode>) -> T + Send + 'static,
) -> Reply<T> {
    Reply::Parked(Box::new(AwaitResponse {
        shard: Arc::clone(shard),
        slot,
        translate: Some(translate),
        poll_at: None,
    }))
}

struct AwaitResponse<C: Coordinator, A, F> {
    shard: Arc<Shard<C>>,
    slot: Arc<ResponseSlot<A>>,
    translate: Option<F>,
    poll_at: Option<Instant>,
}

impl<C: Coordinator, A: Send, T, F> Parked<T> for AwaitResponse<C, A, F>
where
    F: FnOnce(Result<A, ErrorCode>) -> T + Send,
{
    fn waiter(&self) -> &Arc<Waiter> {
        &self.slot.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        self.poll_at
    }

    fn resume(&mut self, now: Instant) -> Option<T> {
        self.slot.waiter.rearm();
        self.poll_at = None;
        let mut response = self.slot.response.lock();
        let outcome = match response.as_ref().map(|(_, end)| *end) {
            Some(end) => match self
                .shard
                .partition
                .is_committed(self.shard.commit_condition(end))
            {
                Ok(true) => response
                    .take()
                    .map(|(response, _)| response)
                    .ok_or(ErrorCode::NOT_COORDINATOR),
                Ok(false) => {
                    self.poll_at = Some(now + LOOK_AGAIN);
                    return None;
                }
                Err(_) => Err(ErrorCode::NOT_COORDINATOR),
            },
            None if !self.slot.is_abandoned.load(Ordering::Acquire) && self.shard.is_active() => {
                return None;
            }
            None => Err(ErrorCode::NOT_COORDINATOR),
        };
        drop(response);
        let translate = self.translate.take()?;
        Some(translate(outcome))
    }
}

/// Responds with `value` when all `commit_conditions` are fulfilled. If one fails, `lost` builds
/// the response.
pub fn await_commits<T: Send + 'static>(
    signal: &Arc<ConnectionSignal>,
    now: Instant,
    commit_conditions: Vec<(Arc<Partition>, CommitCondition)>,
    value: T,
    lost: impl FnOnce(T, ErrorCode) -> T + Send + 'static,
) -> Reply<T> {
    let wait = ProduceWait::new(Waiter::new(signal));
    let mut pending = false;
    for (partition, commit_condition) in &commit_conditions {
        wait.add_one();
        if partition.watch_commit(*commit_condition, &wait) {
            pending = true;
        } else {
            wait.complete_one();
        }
    }
    let mut parked = AwaitCommits {
        commit_conditions,
        wait,
        value: Some((value, lost)),
        poll_at: None,
    };
    if !pending && let Some(value) = parked.resume(now) {
        return Reply::Now(value);
    }
    parked.wait.complete_one();
    Reply::Parked(Box::new(parked))
}

struct AwaitCommits<T, F> {
    commit_conditions: Vec<(Arc<Partition>, CommitCondition)>,
    wait: Arc<ProduceWait>,
    value: Option<(T, F)>,
    poll_at: Option<Instant>,
}

impl<T: Send, F> Parked<T> for AwaitCommits<T, F>
where
    F: FnOnce(T, ErrorCode) -> T + Send,
{
    fn waiter(&self) -> &Arc<Waiter> {
        self.wait.waiter()
    }

    fn deadline(&self) -> Option<Instant> {
        self.poll_at
    }

    fn resume(&mut self, now: Instant) -> Option<T> {
        self.wait.waiter().rearm();
        let mut error = None;
        for (partition, commit_condition) in &self.commit_conditions {
            match partition.is_committed(*commit_condition) {
                Ok(true) => {}
                Ok(false) => {
                    self.poll_at = Some(now + LOOK_AGAIN);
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
