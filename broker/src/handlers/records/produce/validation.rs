//! The delayed Produce request. It first waits for log validation of its batches, if that is slow,
//! and for the transaction coordinator, if a batch starts a transaction. It then waits for the
//! appended batches to be committed, and for them to be flushed if the disk's dirty-bytes budget is
//! exhausted.
//!
//! An appended batch stays in the log, so a client that received a timeout would send a duplicate.
//! The wait for the local disk therefore ignores the client's timeout.
//!
//! Validation runs on other threads ([`crate::request::validation_pool`]). Until all batches of a
//! request are appended, its connection starts no other request, because producers rely on the
//! order of their batches. A request that is throttled for its disk ([`ottla_replica::dirty`]) also
//! blocks the connection, which would otherwise only queue more data.

use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::batch::RecordBatch;
use ottla_protocol::error::ErrorCode;
use ottla_replica::clock::{Times, deadline_after_ms};
use ottla_replica::partition::{AppendCondition, Partition, PartitionError};
use ottla_replica::purgatory::{LOOK_AGAIN, LazyWait, ProduceWait, Waiter};
use ottla_state::Seen;
use ottla_storage::log::RecordValidator;
use parking_lot::Mutex;

use super::transaction::TransactionStart;
use super::unseen::KeyCheck;
use super::{ALL_IN_SYNC, Outcome, Produce, Refused};
use crate::broker::Broker;
use crate::errors::ToErrorCode;
use crate::handlers::records::hosted;
use crate::request::reply::{Answer, CloseReason, Parked, Reply};

/// One batch that is being validated.
pub(super) struct Validation {
    partition: Arc<Partition>,
    txn_start: Option<TransactionStart>,
    validated: Mutex<Option<Result<RecordBatch, Refused>>>,
    /// Set for a conditional append by keys, before the batch counts as validated.
    keys: Mutex<Option<KeyCheck>>,
}

/// Notifies the request when dropped, so that the request also completes if the job panics.
pub(super) struct NotifyOnDrop(pub(super) Arc<ProduceWait>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.complete_one();
    }
}

impl Validation {
    pub(super) fn begin(
        produce: &Produce,
        partition: &Arc<Partition>,
        txn_start: Option<TransactionStart>,
        work: Arc<RecordValidator>,
        batch: RecordBatch,
        now_ms: i64,
        wait: Arc<ProduceWait>,
    ) -> Arc<Validation> {
        let validation = Arc::new(Validation {
            partition: Arc::clone(partition),
            txn_start,
            validated: Mutex::new(None),
            keys: Mutex::new(None),
        });
        let result = Arc::clone(&validation);
        let sender = produce.sender;
        let seen = produce.seen.as_ref();
        let seen = seen.and_then(|all| all.get(&partition.index).cloned());
        let plain_bytes_max = work.plain_bytes_max(&batch);
        let broker = Arc::downgrade(&produce.broker);
        produce
            .broker
            .validation_pool
            .push(plain_bytes_max, move || {
                let notifier = NotifyOnDrop(wait);
                let Some(broker) = broker.upgrade() else {
                    return;
                };
                let validated = work.run(batch, sender, now_ms).map_err(Refused::from);
                match validated.and_then(|batch| result.check_keys(&broker, batch, seen)) {
                    Ok(batch) if broker.schemas.check(&result.partition, &batch).is_err() => {
                        result.check_schemas_again(&broker, batch, notifier);
                    }
                    validated => *result.validated.lock() = Some(validated),
                }
            });
        validation
    }

    fn check_keys(
        &self,
        broker: &Broker,
        batch: RecordBatch,
        seen: Option<Arc<Seen>>,
    ) -> Result<RecordBatch, Refused> {
        if let Some(seen) = seen {
            let limits = broker.live_config().record_limits;
            let check = KeyCheck::begin(&self.partition, &batch, seen, limits);
            let check = check.inspect_err(|_| self.partition.put_off(batch.header()))?;
            *self.keys.lock() = Some(check);
        }
        Ok(batch)
    }

    fn check_schemas_again(
        self: Arc<Self>,
        broker: &Arc<Broker>,
        batch: RecordBatch,
        notifier: NotifyOnDrop,
    ) {
        let weak = Arc::downgrade(broker);
        broker.schemas.after_catching_up(move |caught_up| {
            let _notifier = notifier;
            let Some(broker) = weak.upgrade() else { return };
            let checked = caught_up
                .inspect_err(|_| self.partition.put_off(batch.header()))
                .and_then(|()| broker.schemas.check(&self.partition, &batch));
            *self.validated.lock() = Some(checked.map(|()| batch).map_err(Refused::from));
        });
    }

    /// Creates an entry for a batch that is already validated and waits only for the transaction
    /// coordinator.
    pub(super) fn done(
        partition: &Arc<Partition>,
        txn_start: Option<TransactionStart>,
        validated: Result<RecordBatch, Refused>,
    ) -> Arc<Validation> {
        Arc::new(Validation {
            partition: Arc::clone(partition),
            txn_start,
            validated: Mutex::new(Some(validated)),
            keys: Mutex::new(None),
        })
    }
}

/// Whether the response depends on followers replicating a batch.
fn awaits_others(produce: &Produce) -> bool {
    let awaited = produce
        .partitions
        .iter()
        .filter_map(|one| one.awaits.as_ref());
    produce.broker.config.is_clustered()
        && awaited
            .into_iter()
            .any(|(partition, _)| partition.is_replicated())
}

/// The state of adding the request's partitions to its transaction, or of verifying that they were
/// added.
enum Joining {
    NotAsked,
    Asked(Box<dyn Parked<Result<(), ErrorCode>>>),
    Over(Result<(), ErrorCode>),
}

/// A Produce request that cannot be answered yet.
pub(super) struct ParkedProduce {
    produce: Produce,
    waiter: Arc<Waiter>,
    timeout_ms: i32,
    /// Waits for the batches that are being validated. `None` once everything is appended.
    validations: Option<Arc<ProduceWait>>,
    joining: Joining,
    /// The deadline for partitions that wait for a flush only because their disk has too many
    /// unflushed bytes, not because the topic's durability class requires it.
    slowed_until: Option<Instant>,
    /// The deadline for replication to the followers. `None` without followers, because the wait
    /// for the local disk has no timeout.
    give_up_at: Option<Instant>,
    /// The time to poll again, because registering the waiter with a partition may have failed.
    poll_at: Option<Instant>,
}

impl ParkedProduce {
    pub(super) fn validation(
        produce: Produce,
        validations: Arc<ProduceWait>,
        timeout_ms: i32,
    ) -> ParkedProduce {
        ParkedProduce {
            produce,
            waiter: Arc::clone(validations.waiter()),
            timeout_ms,
            validations: Some(validations),
            joining: Joining::NotAsked,
            slowed_until: None,
            give_up_at: None,
            poll_at: None,
        }
    }

    pub(super) fn committing(
        produce: Produce,
        commits: Arc<ProduceWait>,
        now: Instant,
        timeout_ms: i32,
    ) -> ParkedProduce {
        let slowed = produce.partitions.iter().any(|o| o.slowed.is_some());
        let until = deadline_after_ms(now, timeout_ms);
        let followed = awaits_others(&produce);
        let mut awaited = produce.partitions.iter().flat_map(|it| &it.awaits);
        let lacks_lease = produce.acks != ALL_IN_SYNC && awaited.any(|(_, it)| it.by_all);
        ParkedProduce {
            produce,
            waiter: Arc::clone(commits.waiter()),
            timeout_ms,
            validations: None,
            joining: Joining::Over(Ok(())),
            slowed_until: slowed.then_some(until),
            give_up_at: followed.then_some(until),
            poll_at: lacks_lease.then(|| now + LOOK_AGAIN),
        }
    }

    /// Asks the transaction coordinator about the batches that start a transaction. Returns `None`
    /// while the reply is pending.
    fn join(&mut self, now: Instant) -> Option<Result<(), ErrorCode>> {
        if matches!(self.joining, Joining::NotAsked) {
            let validations = self.produce.partitions.iter();
            let validations = validations.filter_map(|outcome| outcome.validation.as_ref());
            let txn_starts: Vec<_> = validations
                .filter_map(|validation| Some((&*validation.partition, validation.txn_start?)))
                .collect();
            self.joining = match self.produce.join(&self.waiter, now, &txn_starts) {
                Reply::Parked(asked) => Joining::Asked(asked),
                Reply::Now(answer) => Joining::Over(answer),
                Reply::NoReply | Reply::Close(_) => {
                    Joining::Over(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE))
                }
            };
        }
        if let Joining::Asked(asked) = &mut self.joining {
            self.joining = Joining::Over(asked.resume(now)?);
        }
        match &self.joining {
            Joining::Over(answer) => Some(*answer),
            _ => None,
        }
    }

    /// Appends the validated batches in request order.
    fn append(&mut self, now: Instant, joined: Result<(), ErrorCode>) {
        let now_ms = self.produce.broker.clock.wall_ms();
        let waiter = Arc::clone(&self.waiter);
        let leader_only = self.produce.acks != ALL_IN_SYNC;
        let mut commits = LazyWait::on(&waiter).for_leader_only(leader_only);
        for at in 0..self.produce.partitions.len() {
            let outcome = &mut self.produce.partitions[at];
            // Register this waiter also for the batches that were appended immediately.
            if let Some((partition, commit_condition)) = &outcome.awaits {
                let wait = commits.add_one();
                if !partition.watch_commit(*commit_condition, &wait) {
                    wait.complete_one();
                }
            }
            if let Some((partition, end_offset)) = &outcome.slowed {
                let wait = commits.add_one();
                if !partition.watch_flush(*end_offset, &wait) {
                    wait.complete_one();
                }
            }
            let Some(validation) = outcome.validation.take() else {
                continue;
            };
            let index = outcome.index;
            let validated = validation.validated.lock().take();
            let times = Times { now, now_ms };
            let partition = &validation.partition;
            let produce = &self.produce;
            let txn_start = validation.txn_start;
            let validated = validated.map(|validated| match txn_start {
                Some(txn_start) => produce.check_joined(partition, txn_start, joined, validated),
                None => validated,
            });
            let wait = &mut commits;
            let keys = validation.keys.lock().take();
            self.produce.partitions[at] = match (validated, txn_start, keys) {
                (None, ..) => Outcome::failed(index, ErrorCode::UNKNOWN_SERVER_ERROR),
                (Some(Ok(batch)), _, Some(keys)) => {
                    let commit = (produce.acks != 0).then_some(&mut *wait);
                    let guard = txn_start.map(|txn_start| produce.guard(txn_start));
                    let condition = AppendCondition {
                        epoch: keys.epoch,
                        guard,
                    };
                    let writer = produce.writer.as_ref();
                    let appended =
                        partition.append_if(writer, batch, times, commit, condition, |log| {
                            keys.finish(log)
                        });
                    produce.appended(partition, index, appended, wait)
                }
                (Some(Ok(batch)), Some(txn_start), None) => {
                    produce.append_first(partition, index, txn_start, batch, times, wait)
                }
                (Some(validated), ..) => {
                    produce.append_validated(partition, index, validated, times, wait)
                }
            };
        }
        let _ = commits.finish();
        let until = deadline_after_ms(now, self.timeout_ms);
        self.give_up_at = awaits_others(&self.produce).then_some(until);
        self.slowed_until = Some(until);
    }

    /// Checks the outstanding commits and flushes. Returns true if any are still pending.
    fn is_pending(&mut self, now: Instant) -> bool {
        let mut slowed = false;
        let mut pending = false;
        let in_time = self.slowed_until.is_some_and(|until| now < until);
        let is_over = self.give_up_at.is_some_and(|until| now >= until);
        for outcome in &mut self.produce.partitions {
            if let Some((partition, end_offset)) = &outcome.slowed {
                match partition.is_flushed(*end_offset) {
                    Ok(false) | Err(PartitionError::DiskStalled) if in_time => slowed = true,
                    // The batch is flushed, or the producer has been throttled long enough.
                    // Responding is safe, because the topic's durability class does not require
                    // this flush.
                    Ok(_) | Err(PartitionError::DiskStalled) => outcome.slowed = None,
                    Err(error) => outcome.not_committed(error.error_code(), None),
                }
            }
            let Some((partition, commit_condition)) = &outcome.awaits else {
                continue;
            };
            // A write with `acks=1` waits for the followers only during the lease's grace period.
            // Its client must then look for the next leader.
            let may_be_replaced = self.produce.acks != ALL_IN_SYNC
                && commit_condition.by_all
                && !self.produce.broker.replicas.lease.is_in_grace(now);
            match partition.is_committed(*commit_condition) {
                Ok(true) => outcome.awaits = None,
                Ok(false) if may_be_replaced => {
                    outcome.not_committed(ErrorCode::NOT_LEADER_OR_FOLLOWER, None);
                }
                // Only replicated partitions time out, because followers may have failed. The local
                // disk is waited for indefinitely.
                Ok(false) if is_over && partition.is_replicated() => {
                    outcome.not_committed(ErrorCode::REQUEST_TIMED_OUT, None);
                }
                Ok(false) | Err(PartitionError::DiskStalled) => pending = true,
                Err(error) => {
                    let code = error.error_code();
                    let leader = hosted::leader_of(&self.produce.broker, partition, code);
                    outcome.not_committed(code, leader);
                }
            }
        }
        self.slowed_until = self.slowed_until.filter(|_| slowed);
        self.give_up_at = self.give_up_at.filter(|_| !is_over);
        self.poll_at = pending.then(|| now + LOOK_AGAIN);
        slowed || pending
    }
}

impl Parked<Answer> for ParkedProduce {
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        let joining = match &self.joining {
            Joining::Asked(asked) => asked.deadline(),
            _ => None,
        };
        let all = [self.slowed_until, self.poll_at, self.give_up_at, joining];
        all.into_iter().flatten().min()
    }

    fn resume(&mut self, now: Instant) -> Option<Answer> {
        self.waiter.rearm();
        if let Some(validations) = &self.validations {
            if !validations.is_complete() {
                return None;
            }
            let joined = self.join(now)?;
            self.validations = None;
            self.append(now, joined);
        }
        if self.is_pending(now) {
            return None;
        }
        if self.produce.acks != 0 {
            return Some(self.produce.write());
        }
        Some(if self.produce.failed() {
            Answer::Close(CloseReason::ProduceFailedWithoutAcks)
        } else {
            Answer::Pieces(Vec::new())
        })
    }

    fn holds_back(&self) -> bool {
        self.validations.is_some() || self.slowed_until.is_some()
    }
}
