//! One command of a transactional client, from its first attempt to its answer.
//!
//! While the partitions of the last transaction are still being told how it ended, the next command
//! waits instead of being refused: clients would only ask again, and later than necessary. It is
//! answered when what it wrote is committed; a command that ends a transaction a moment later, when
//! its partitions know, so that whoever reads after a commit finds its records.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_coordinator::TransactionCoordinator;
use ottla_coordinator::transactions::Scene;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::purgatory::{LOOK_AGAIN, ProduceWait, Waiter};

use super::Shard;
use super::endings::SOON;
use crate::broker::Broker;
use crate::reply::{Parked, Reply};

/// How long a command waits for others; then its client is told to ask again.
const PATIENCE: Duration = Duration::from_secs(1);

/// When a command is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    Committed,
    /// The partitions of the transaction know how it ended, or take long.
    Told,
}

/// Carries out a command on the coordinator of `id`, which is here.
pub fn carry_out<T, F>(
    broker: &Arc<Broker>,
    waiter: &Arc<Waiter>,
    now: Instant,
    (id, until): (Arc<str>, Until),
    command: F,
) -> Reply<Result<T, ErrorCode>>
where
    T: Send + 'static,
    F: FnMut(&mut TransactionCoordinator, &mut Scene<'_>) -> Result<T, ErrorCode> + Send + 'static,
{
    let mut running = Command {
        broker: Arc::clone(broker),
        id,
        until,
        command,
        stage: Stage::Begins,
        waiter: Arc::clone(waiter),
        give_up_at: now + PATIENCE,
        look_again: None,
    };
    match running.resume(now) {
        Some(answer) => Reply::Now(answer),
        None => Reply::Parked(Box::new(running)),
    }
}

enum Stage<T> {
    Begins,
    /// It counts when the shard is committed up to there.
    Written(Arc<Shard>, Offset, Result<T, ErrorCode>),
    Telling(Arc<Shard>, Result<T, ErrorCode>),
    Answered,
}

struct Command<T, F> {
    broker: Arc<Broker>,
    id: Arc<str>,
    until: Until,
    command: F,
    stage: Stage<T>,
    waiter: Arc<Waiter>,
    give_up_at: Instant,
    /// A partition may not know that it is waited for.
    look_again: Option<Instant>,
}

impl<T, F> Command<T, F>
where
    F: FnMut(&mut TransactionCoordinator, &mut Scene<'_>) -> Result<T, ErrorCode>,
{
    /// `Begins` again: the last transaction of the id has to end first.
    fn begin(&mut self, now: Instant) -> Result<Stage<T>, ErrorCode> {
        let transactions = &self.broker.transactions;
        let shard = transactions.of(&self.broker, &self.id)?;
        let mut inner = shard.inner.lock();
        if !inner.open {
            return Err(ErrorCode::NOT_COORDINATOR);
        }
        let result = transactions.turn(&self.broker, &shard, &mut inner, now, &mut self.command);
        if inner.note_ending(&self.id) {
            match self.until {
                // This command tells the partitions, unless its client goes away.
                Until::Told => transactions.look_by(now + SOON, true),
                Until::Committed => transactions.news.raise(),
            }
        } else if let Some(at_ms) = inner.machine.next_deadline_ms() {
            transactions.look_by(transactions.time.instant(at_ms), false);
        }
        let is_held_up = matches!(result, Err(ErrorCode::CONCURRENT_TRANSACTIONS));
        if is_held_up && now < self.give_up_at {
            inner.wait(&self.id, &self.waiter);
            return Ok(Stage::Begins);
        }
        let end = inner.end;
        drop(inner);
        Ok(Stage::Written(shard, end, result))
    }

    /// Tells the partitions that can be told now; whether others are left.
    fn is_telling(&self, shard: &Shard, now: Instant) -> bool {
        let mut inner = shard.inner.lock();
        if inner.open {
            let transactions = &self.broker.transactions;
            transactions.tell_now(&self.broker, (shard, &mut inner), &self.id, now);
        }
        let waits = inner.open && now < self.give_up_at && inner.endings.contains_key(&self.id);
        if waits {
            inner.wait(&self.id, &self.waiter);
        }
        waits
    }

    fn is_written(&mut self, shard: &Shard, end: Offset, now: Instant) -> Result<bool, ErrorCode> {
        let promise = shard.promise(end);
        let is_kept = || shard.partition.is_kept(promise);
        let wait = ProduceWait::new(Arc::clone(&self.waiter));
        if matches!(is_kept(), Ok(false)) && shard.partition.watch_promise(promise, &wait) {
            self.look_again = Some(now + LOOK_AGAIN);
            return Ok(false);
        }
        is_kept().map_err(|_| ErrorCode::NOT_COORDINATOR)
    }
}

impl<T, F> Parked<Result<T, ErrorCode>> for Command<T, F>
where
    T: Send,
    F: FnMut(&mut TransactionCoordinator, &mut Scene<'_>) -> Result<T, ErrorCode> + Send,
{
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        match self.stage {
            Stage::Written(..) => self.look_again,
            _ => Some(self.give_up_at),
        }
    }

    fn resume(&mut self, now: Instant) -> Option<Result<T, ErrorCode>> {
        self.waiter.rearm();
        loop {
            match std::mem::replace(&mut self.stage, Stage::Answered) {
                Stage::Begins => match self.begin(now) {
                    Ok(Stage::Begins) => {
                        self.stage = Stage::Begins;
                        return None;
                    }
                    Ok(next) => self.stage = next,
                    Err(error) => return Some(Err(error)),
                },
                Stage::Written(shard, end, result) => match self.is_written(&shard, end, now) {
                    Ok(true) if result.is_ok() && self.until == Until::Told => {
                        self.stage = Stage::Telling(shard, result);
                    }
                    Ok(true) => return Some(result),
                    Ok(false) => {
                        self.stage = Stage::Written(shard, end, result);
                        return None;
                    }
                    Err(error) => return Some(Err(error)),
                },
                Stage::Telling(shard, result) => {
                    if !self.is_telling(&shard, now) {
                        return Some(result);
                    }
                    self.stage = Stage::Telling(shard, result);
                    return None;
                }
                Stage::Answered => return None,
            }
        }
    }
}
