//! Writes the transaction markers of a transaction that has ended, like Kafka's
//! `TransactionMarkerChannelManager`. Each partition gets a marker, from this broker or from its
//! leader, with retries until the marker is committed. Then the transaction is logged as complete.
//!
//! No marker is written before the coordinator's decision is committed. A broker that takes over
//! finds that record and starts again, so a partition may get the same marker twice.

use ottla_controller::MetadataImage;
use ottla_controller::version::Level;
use ottla_coordinator::OFFSETS_TOPIC;
use ottla_protocol::topic_name::{hidden_id, hidden_name};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_coordinator::transactions::{Generation, PendingMarkers as Decision, Producer};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::clock::Times;
use ottla_replica::partition::{CommitCondition, Epochs, Partition, PartitionError};
use ottla_replica::purgatory::LOOK_AGAIN;
use ottla_storage::log::Marker;

use super::participants::{marker_error, wire_marker};
use super::{TransactionService, TransactionShard};
use crate::coordinators::runtime::Operation;
use crate::coordinators::runtime::commit::poll_commit;
use crate::errors::ToErrorCode;

const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// While transactions keep ending, the timer task runs at this interval. Waking its thread for each
/// transaction would cost as much as writing the markers.
pub(super) const BUSY_INTERVAL: Duration = Duration::from_millis(20);

type TopicPartition = (String, i32);
type TransactionOperation<'a> = Operation<'a, TransactionService>;

/// The markers of one transaction that are not committed yet.
pub(super) struct PendingMarkers {
    ending: Decision,
    /// The decision is final when the coordinator's log is committed up to this offset.
    decision_end: Offset,
    is_decided: bool,
    remaining: BTreeMap<TopicPartition, Progress>,
}

enum Progress {
    Due,
    RetryAt(Instant),
    /// The marker was appended on this broker and waits for its commit.
    Written(Arc<Partition>, CommitCondition),
    /// The marker was sent to the leader of the partition.
    Sent,
}

/// The response of another broker for one marker.
pub(super) struct MarkerResponse {
    id: Arc<str>,
    producer: Producer,
    partition: TopicPartition,
    error: ErrorCode,
}

impl TransactionOperation<'_> {
    /// Starts tracking the markers of the transactional id `id` if its transaction has just ended,
    /// and returns whether it has.
    pub(super) fn add_pending_markers(&mut self, id: &str) -> bool {
        let state = &mut *self.state;
        let Some(ending) = state.machine.ending(id) else {
            return false;
        };
        if state.pending.markers.contains_key(id) {
            return false;
        }
        let markers = PendingMarkers::new(ending, state.end);
        state.pending.markers.insert(Arc::from(id), markers);
        true
    }

    /// Handles the WriteTxnMarkers responses of other brokers, and writes the remaining markers of
    /// every ended transaction of the shard.
    pub(super) fn write_all_markers(&mut self) {
        if std::mem::take(&mut self.state.pending.is_busy) {
            self.poll_again_in(BUSY_INTERVAL);
        }
        let mut all = std::mem::take(&mut self.state.pending.markers);
        let responses = std::mem::take(&mut *self.state.pending.responses.lock());
        for response in responses {
            if let Some(markers) = all.get_mut(&response.id)
                && markers.ending.producer == response.producer
            {
                markers.on_result(response.partition, response.error, self);
            }
        }
        for (id, markers) in all {
            self.advance(id, markers);
        }
    }

    /// Writes the remaining markers of the transactional id `id`.
    pub(super) fn write_markers(&mut self, id: &str) {
        if let Some((id, markers)) = self.state.pending.markers.remove_entry(id) {
            self.advance(id, markers);
        }
    }

    fn advance(&mut self, id: Arc<str>, mut markers: PendingMarkers) {
        markers.write(&id, self);
        let are_written = markers.is_decided && markers.remaining.is_empty();
        if !are_written || !self.complete(&id, markers.ending.producer) {
            self.state.pending.markers.insert(id, markers);
        }
    }

    /// Logs the transaction as complete and wakes the requests that wait for it. They do not wait
    /// for this record: if it is lost, the markers are only written once more.
    fn complete(&mut self, id: &Arc<str>, producer: Producer) -> bool {
        let completed =
            self.execute_lazily(|machine, context| machine.ended(context, id, producer));
        if completed.is_err() {
            self.poll_again_in(RETRY_BACKOFF);
            return false;
        }
        let waiting = self.state.pending.waiting.remove(id).unwrap_or_default();
        waiting.iter().for_each(|waiter| waiter.fire());
        true
    }

    fn poll_again_in(&self, delay: Duration) {
        self.runtime.timer.schedule(self.now + delay);
    }

    /// Returns whether `commit_condition` is fulfilled. If it is not, the timer task is woken when
    /// it is.
    fn is_committed(
        &self,
        partition: &Partition,
        commit_condition: CommitCondition,
    ) -> Result<bool, PartitionError> {
        let is_committed =
            poll_commit(partition, commit_condition, || self.runtime.timer.waiter())?;
        if !is_committed {
            self.poll_again_in(LOOK_AGAIN);
        }
        Ok(is_committed)
    }
}

impl PendingMarkers {
    pub(super) fn new(ending: Decision, decision_end: Offset) -> PendingMarkers {
        let partitions = ending.partitions.iter();
        let remaining = partitions.map(|(topic, index)| ((topic.to_owned(), index), Progress::Due));
        PendingMarkers {
            remaining: remaining.collect(),
            ending,
            decision_end,
            is_decided: false,
        }
    }

    fn on_result(
        &mut self,
        partition: TopicPartition,
        error: ErrorCode,
        operation: &TransactionOperation<'_>,
    ) {
        match error {
            // A fencing error means that a newer producer or coordinator epoch has already ended
            // this transaction.
            ErrorCode::NONE
            | ErrorCode::INVALID_PRODUCER_EPOCH
            | ErrorCode::TRANSACTION_COORDINATOR_FENCED => {
                self.remaining.remove(&partition);
            }
            _ => {
                let retry = Progress::RetryAt(operation.now + RETRY_BACKOFF);
                self.remaining.insert(partition, retry);
                operation.poll_again_in(RETRY_BACKOFF);
            }
        }
    }

    /// Writes or sends the markers that are due, and checks those that wait for their commit.
    fn write(&mut self, id: &Arc<str>, operation: &TransactionOperation<'_>) {
        let shard = operation.shard;
        if !self.is_decided {
            match operation
                .is_committed(&shard.partition, shard.commit_condition(self.decision_end))
            {
                Ok(true) => {
                    self.is_decided = true;
                    self.name_topics_by_id(&operation.runtime.resources.metadata.image());
                }
                Ok(false) => return,
                // Another broker leads the coordinator's partition, or soon will.
                Err(_) => return operation.poll_again_in(LOOK_AGAIN),
            }
        }
        let mut remote: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
        let partitions: Vec<TopicPartition> = self.remaining.keys().cloned().collect();
        for partition in partitions {
            match self.remaining.get(&partition) {
                Some(Progress::RetryAt(at)) if *at > operation.now => {
                    operation.runtime.timer.schedule(*at);
                }
                Some(Progress::Due | Progress::RetryAt(_)) => {
                    if let Some(leader) = self.write_locally(&partition, operation) {
                        remote.entry(leader).or_default().push(partition.clone());
                    }
                }
                Some(Progress::Written(..) | Progress::Sent) | None => {}
            }
            self.check_commit(partition, operation);
        }
        for (leader, partitions) in remote {
            self.send(id, leader, partitions, operation);
        }
    }

    /// Replaces each topic name with the reserved names of the topics that have it or had it. Such
    /// a name contains the topic id, so the marker arrives even if the topic is hidden or undeleted
    /// on the way. A marker has no effect on a partition that the transaction has not written to.
    fn name_topics_by_id(&mut self, image: &MetadataImage) {
        if Level::of(image) < Level::OPERATIONS {
            return;
        }
        for ((name, index), progress) in std::mem::take(&mut self.remaining) {
            if name == OFFSETS_TOPIC {
                self.remaining.insert((name, index), progress);
                continue;
            }
            let hidden = image.topics.hidden().filter(|(_, it)| *it.name == *name);
            let topics = hidden
                .map(|(topic, _)| topic)
                .chain(image.topics.by_name(&name));
            self.remaining
                .extend(topics.map(|topic| ((hidden_name(topic.id), index), Progress::Due)));
        }
    }

    fn marker(&self, shard: &TransactionShard) -> (Marker, Epochs) {
        let marker = Marker {
            producer_id: self.ending.producer.id,
            producer_epoch: self.ending.producer.epoch,
            committed: self.ending.committed,
            coordinator_epoch: shard.leader_epoch.0,
            stamp_ms: Some(self.ending.stamp_ms),
        };
        let epochs = match self.ending.generation {
            Generation::Explicit => Epochs::Shared(Some(self.decision_end.0)),
            Generation::Implicit => Epochs::OneEach,
        };
        (marker, epochs)
    }

    /// Appends the marker if this broker leads the partition. Otherwise returns the leader to which
    /// the marker must be sent.
    fn write_locally(
        &mut self,
        key: &TopicPartition,
        operation: &TransactionOperation<'_>,
    ) -> Option<BrokerId> {
        let runtime = operation.runtime;
        let image = runtime.resources.metadata.image();
        let topic = match hidden_id(&key.0) {
            Some(id) => image.topics.by_id(id),
            None => image.topics.by_name(&key.0),
        };
        let Some(partition) = topic.and_then(|topic| topic.partition(key.1)) else {
            // The topic was deleted, together with the records of the transaction.
            self.remaining.remove(key);
            return None;
        };
        let written = match partition.leader {
            leader if leader == runtime.coordinator.node_id => {
                let (marker, epochs) = self.marker(operation.shard);
                let times = Times {
                    now: operation.now,
                    now_ms: runtime.resources.clock.wall_ms(),
                };
                runtime.append_marker(&key.0, key.1, &marker, epochs, times)
            }
            BrokerId::NONE => Err(ErrorCode::LEADER_NOT_AVAILABLE),
            leader => return Some(leader),
        };
        match written {
            Ok((partition, commit_condition)) => {
                let written = Progress::Written(partition, commit_condition);
                self.remaining.insert(key.clone(), written);
            }
            Err(error) => self.on_result(key.clone(), error, operation),
        }
        None
    }

    fn check_commit(&mut self, key: TopicPartition, operation: &TransactionOperation<'_>) {
        let Some(Progress::Written(partition, commit_condition)) = self.remaining.get(&key) else {
            return;
        };
        match operation.is_committed(partition, *commit_condition) {
            Ok(true) => self.on_result(key, ErrorCode::NONE, operation),
            Ok(false) => {}
            Err(error) => self.on_result(key, error.error_code(), operation),
        }
    }

    /// Sends WriteTxnMarkers to `leader`. Its response wakes the timer task.
    fn send(
        &mut self,
        id: &Arc<str>,
        leader: BrokerId,
        partitions: Vec<TopicPartition>,
        operation: &TransactionOperation<'_>,
    ) {
        for partition in &partitions {
            self.remaining.insert(partition.clone(), Progress::Sent);
        }
        let (marker, epochs) = self.marker(operation.shard);
        let marker = wire_marker(&marker, epochs, &partitions);
        let id = Arc::clone(id);
        let producer = self.ending.producer;
        let responses = Arc::clone(&operation.state.pending.responses);
        let timer = operation.runtime.timer.waiter();
        let on_response = move |result: Result<_, ErrorCode>| {
            let results = partitions.into_iter().map(|partition| MarkerResponse {
                id: Arc::clone(&id),
                producer,
                error: match &result {
                    Ok(result) => marker_error(result, &partition.0, partition.1),
                    Err(error) => *error,
                },
                partition,
            });
            responses.lock().extend(results);
            timer.fire();
        };
        let inter_broker = &operation.runtime.coordinator.inter_broker;
        inter_broker.write_txn_marker(leader, marker, Box::new(on_response));
    }
}
