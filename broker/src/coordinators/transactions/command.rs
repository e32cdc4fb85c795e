//! One command of a transactional client, from its first attempt to its response.
//!
//! While the markers of the previous transaction are pending, the next command waits instead of
//! failing, because the client would only retry, and later than necessary. A command is answered
//! when its records are committed. EndTxn also waits for its markers, so that a consumer that reads
//! after the commit finds the records.
//!
//! A command that writes nothing is answered from memory, which is outdated on a coordinator that
//! was replaced without knowing it. Most errors are fatal for a producer, so they also wait until
//! the followers have confirmed this coordinator.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_coordinator::TransactionCoordinator;
use ottla_coordinator::transactions::TransactionContext;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::purgatory::{LOOK_AGAIN, Waiter};

use super::markers::BUSY_INTERVAL;
use super::{TransactionRuntime, TransactionShard};
use crate::coordinators::runtime::commit::poll_commit;
use crate::request::reply::{Parked, Reply};

/// How long a command waits for pending markers.
const MARKER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often an error checks whether the followers have fetched since its request arrived.
const CONFIRMATION_POLL: Duration = Duration::from_millis(20);

/// The point at which a command is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    Committed,
    /// The transaction's markers are committed too, or the wait for them has timed out.
    MarkersWritten,
}

impl TransactionRuntime {
    /// Runs `command` on the shard of the transactional id `id`, which must be on this broker.
    pub fn submit<T, F>(
        self: &Arc<Self>,
        waiter: &Arc<Waiter>,
        now: Instant,
        id: Arc<str>,
        until: Until,
        command: F,
    ) -> Reply<Result<T, ErrorCode>>
    where
        T: Send + 'static,
        F: FnMut(&mut TransactionCoordinator, &mut TransactionContext<'_>) -> Result<T, ErrorCode>,
        F: Send + 'static,
    {
        let mut running = Command {
            runtime: Arc::clone(self),
            id,
            until,
            command,
            stage: Stage::NotRun,
            waiter: Arc::clone(waiter),
            arrived_at: now,
            give_up_at: now + MARKER_TIMEOUT,
            poll_at: None,
        };
        match running.resume(now) {
            Some(response) => Reply::Now(response),
            None => Reply::Parked(Box::new(running)),
        }
    }
}

enum Stage<T> {
    NotRun,
    /// The result waits until the shard is committed up to the offset.
    Written(Arc<TransactionShard>, Offset, Result<T, ErrorCode>),
    WritingMarkers(Arc<TransactionShard>, Result<T, ErrorCode>),
    Answered,
}

struct Command<T, F> {
    runtime: Arc<TransactionRuntime>,
    id: Arc<str>,
    until: Until,
    command: F,
    stage: Stage<T>,
    waiter: Arc<Waiter>,
    arrived_at: Instant,
    give_up_at: Instant,
    /// When to check the commit again, in case the partition does not fire the waiter.
    poll_at: Option<Instant>,
}

impl<T, F> Command<T, F>
where
    F: FnMut(&mut TransactionCoordinator, &mut TransactionContext<'_>) -> Result<T, ErrorCode>,
{
    /// Runs the command. Returns `NotRun` if the previous transaction of this transactional id must
    /// complete first.
    fn run(&mut self, now: Instant) -> Result<Stage<T>, ErrorCode> {
        let runtime = &self.runtime;
        let shard = runtime.shard_for(&self.id)?;
        let written = runtime.with_shard(&shard, now, |operation| {
            if !operation.state.is_active {
                return Err(ErrorCode::NOT_COORDINATOR);
            }
            let result = operation.execute(&mut self.command);
            if operation.add_pending_markers(&self.id) {
                match self.until {
                    // This command writes the markers itself, unless its client disconnects.
                    Until::MarkersWritten => {
                        operation.state.pending.is_busy = true;
                        runtime.timer.schedule(now + BUSY_INTERVAL);
                    }
                    Until::Committed => runtime.timer.wake(),
                }
            }
            if matches!(result, Err(ErrorCode::CONCURRENT_TRANSACTIONS)) && now < self.give_up_at {
                operation.state.pending.wait(&self.id, &self.waiter);
                return Ok(None);
            }
            Ok(Some(result))
        });
        Ok(match written.result? {
            Some(result) => Stage::Written(shard, written.end, result),
            None => Stage::NotRun,
        })
    }

    /// Whether an error must wait, because another broker may have become the coordinator before
    /// the request arrived. A lease does not rule that out after a voluntary change of leader.
    fn awaits_confirmation(
        &self,
        shard: &TransactionShard,
        result: &Result<T, ErrorCode>,
        now: Instant,
    ) -> bool {
        let is_retried = matches!(result, Ok(_) | Err(ErrorCode::CONCURRENT_TRANSACTIONS));
        !is_retried
            && now < self.give_up_at
            && !shard.partition.is_followed_since(self.arrived_at, now)
    }

    /// Writes the markers that can be written now, and returns whether to wait for others.
    fn write_markers(&self, shard: &TransactionShard, now: Instant) -> bool {
        let written = self.runtime.with_shard(shard, now, |operation| {
            if !operation.state.is_active {
                return false;
            }
            operation.write_markers(&self.id);
            let pending = &mut operation.state.pending;
            let must_wait = now < self.give_up_at && pending.markers.contains_key(&self.id);
            if must_wait {
                pending.wait(&self.id, &self.waiter);
            }
            must_wait
        });
        written.result
    }
}

impl<T, F> Parked<Result<T, ErrorCode>> for Command<T, F>
where
    T: Send,
    F: FnMut(&mut TransactionCoordinator, &mut TransactionContext<'_>) -> Result<T, ErrorCode>
        + Send,
{
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        match self.stage {
            Stage::Written(..) => self.poll_at,
            _ => Some(self.give_up_at),
        }
    }

    fn resume(&mut self, now: Instant) -> Option<Result<T, ErrorCode>> {
        self.waiter.rearm();
        loop {
            match std::mem::replace(&mut self.stage, Stage::Answered) {
                Stage::NotRun => match self.run(now) {
                    Ok(Stage::NotRun) => {
                        self.stage = Stage::NotRun;
                        return None;
                    }
                    Ok(next) => self.stage = next,
                    Err(error) => return Some(Err(error)),
                },
                Stage::Written(shard, end, result) => {
                    let waiter = || Arc::clone(&self.waiter);
                    match poll_commit(&shard.partition, shard.commit_condition(end), waiter) {
                        Ok(true) if shard.partition.may_be_stale_leader(now) => {
                            return Some(Err(ErrorCode::NOT_COORDINATOR));
                        }
                        Ok(true) if self.awaits_confirmation(&shard, &result, now) => {
                            self.poll_at = Some(now + CONFIRMATION_POLL);
                            self.stage = Stage::Written(shard, end, result);
                            return None;
                        }
                        Ok(true) if result.is_ok() && self.until == Until::MarkersWritten => {
                            self.stage = Stage::WritingMarkers(shard, result);
                        }
                        Ok(true) => return Some(result),
                        Ok(false) => {
                            self.poll_at = Some(now + LOOK_AGAIN);
                            self.stage = Stage::Written(shard, end, result);
                            return None;
                        }
                        Err(_) => return Some(Err(ErrorCode::NOT_COORDINATOR)),
                    }
                }
                Stage::WritingMarkers(shard, result) => {
                    if !self.write_markers(&shard, now) {
                        return Some(result);
                    }
                    self.stage = Stage::WritingMarkers(shard, result);
                    return None;
                }
                Stage::Answered => return None,
            }
        }
    }
}
