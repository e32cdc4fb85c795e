//! The partition leader's side of transactions. Before a producer's first batch in a transaction,
//! the leader calls the transaction coordinator, which may be on another broker (Kafka's
//! `AddPartitionsToTxnManager`). At the end of the transaction it writes a transaction marker.
//!
//! Clients of the older protocol have already added the partition, and the leader only verifies
//! that. For clients of the newer protocol, the leader adds the partition itself. Either way, no
//! record is appended to a partition for which the coordinator would not write a marker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_coordinator::transactions::{Generation, Partitions, Producer};
use ottla_coordinator::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use ottla_protocol::messages::add_partitions_to_txn_response::AddPartitionsToTxnResult;
use ottla_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use ottla_protocol::messages::write_txn_markers_response::WritableTxnMarkerResult;
use ottla_protocol::messages::{
    ProducerId as WireProducerId, StrBytes, TopicName, TransactionalId,
};
use ottla_protocol::private_tags::{NUMBER_TAG, OWN_EPOCH_TAG, STAMP_TAG};
use ottla_protocol::topic_name::hidden_id;
use ottla_protocol::types::{BrokerId, ProducerId};
use ottla_replica::clock::Times;
use ottla_replica::partition::{CommitCondition, Epochs, Partition};
use ottla_replica::purgatory::Waiter;
use ottla_storage::log::Marker;
use parking_lot::Mutex;

use super::TransactionRuntime;
use super::command::Until;
use crate::coordinators::runtime::{coordinator_for, schedule_disk_work};
use crate::errors::ToErrorCode;
use crate::request::reply::Reply;

/// The timeout for a response from another broker.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The partitions led by this broker to which a producer is about to write in a transaction.
#[derive(Clone, Debug)]
pub struct Joining {
    pub transactional_id: String,
    pub producer: Producer,
    pub generation: Generation,
    pub partitions: Partitions,
}

impl TransactionRuntime {
    /// Asks the coordinator, on any broker, to add the partitions to the producer's transaction, or
    /// to verify that they are part of it.
    pub fn add_or_verify(
        self: &Arc<Self>,
        waiter: &Arc<Waiter>,
        now: Instant,
        joining: Joining,
    ) -> Reply<Result<(), ErrorCode>> {
        let id = &joining.transactional_id;
        let found = coordinator_for(&self.resources.metadata.image(), TRANSACTIONS_TOPIC, id);
        let coordinator = match found {
            // The topic is missing if this broker's metadata is older than the coordinator's.
            None | Some((_, BrokerId::NONE)) => {
                return Reply::Now(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
            }
            Some((_, coordinator)) => coordinator,
        };
        if coordinator != self.coordinator.node_id {
            let response = Arc::new(Mutex::new(None));
            let slot = Arc::clone(&response);
            let request = Arc::clone(waiter);
            let on_response = move |result: Result<AddPartitionsToTxnResult, ErrorCode>| {
                *slot.lock() = Some(result.and_then(|result| first_error(&result)));
                request.fire();
            };
            self.coordinator.inter_broker.add_partitions_to_txn(
                coordinator,
                joining.wire(),
                Box::new(on_response),
            );
            return Reply::when(Arc::clone(waiter), now + RESPONSE_TIMEOUT, move |is_late| {
                let timed_out = is_late.then_some(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
                response.lock().take().or(timed_out)
            });
        }
        let Joining {
            transactional_id,
            producer,
            generation,
            partitions,
        } = joining;
        let id = Arc::<str>::from(transactional_id);
        self.submit(
            waiter,
            now,
            Arc::clone(&id),
            Until::Committed,
            move |machine, context| match generation {
                Generation::Explicit => machine.verify(&id, producer, &partitions),
                Generation::Implicit => {
                    machine.add_partitions(context, &id, producer, generation, &partitions)
                }
            },
        )
    }

    /// Appends a transaction marker to a partition that this broker leads. Returns the condition
    /// under which the marker is committed.
    pub fn append_marker(
        &self,
        topic: &str,
        index: i32,
        marker: &Marker,
        epochs: Epochs,
        times: Times,
    ) -> Result<(Arc<Partition>, CommitCondition), ErrorCode> {
        // A coordinator names a topic by its id, whether or not it is hidden.
        let hosted = match hidden_id(topic) {
            Some(id) => self.resources.partitions.topic_by_id(id),
            None => self.resources.partitions.topic(topic),
        };
        let partition = hosted
            .as_ref()
            .and_then(|hosted| hosted.partitions.get(usize::try_from(index).ok()?)?.clone());
        let partition = partition.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        let ended = if topic == OFFSETS_TOPIC {
            let groups = &self.coordinator.groups;
            groups.end_transaction(&partition, marker, epochs, times)
        } else {
            partition.end_transaction(marker, epochs, times)
        };
        let (appended, commit_condition) = ended.map_err(|error| error.error_code())?;
        if let Some(appended) = appended {
            schedule_disk_work(&self.resources.flush, &partition, appended);
        }
        Ok((partition, commit_condition))
    }
}

/// Maps a coordinator error to the error code for the Produce response.
pub fn produce_error(error: ErrorCode, knows_abortable: bool) -> ErrorCode {
    match error {
        ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
        ErrorCode::TRANSACTION_ABORTABLE if !knows_abortable => ErrorCode::INVALID_TXN_STATE,
        // Every client retries on this error.
        ErrorCode::CONCURRENT_TRANSACTIONS
        | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        | ErrorCode::COORDINATOR_NOT_AVAILABLE
        | ErrorCode::NOT_COORDINATOR => ErrorCode::NOT_ENOUGH_REPLICAS,
        error => error,
    }
}

impl Joining {
    fn wire(&self) -> AddPartitionsToTxnTransaction {
        let topics = self.partitions.0.iter().map(|(topic, partitions)| {
            AddPartitionsToTxnTopic::default()
                .with_name(TopicName(text(topic)))
                .with_partitions(partitions.iter().copied().collect())
        });
        AddPartitionsToTxnTransaction::default()
            .with_transactional_id(TransactionalId(text(&self.transactional_id)))
            .with_producer_id(WireProducerId(self.producer.id.0))
            .with_producer_epoch(self.producer.epoch)
            .with_verify_only(self.generation == Generation::Explicit)
            .with_topics(topics.collect())
    }
}

/// Returns the first error in the result. All partitions have the same result unless one of them
/// does not exist.
fn first_error(result: &AddPartitionsToTxnResult) -> Result<(), ErrorCode> {
    let topics = result.topic_results.iter();
    let mut codes = topics
        .flat_map(|topic| &topic.results_by_partition)
        .map(|partition| ErrorCode(partition.partition_error_code));
    codes.find(|code| !code.is_ok()).map_or(Ok(()), Err)
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Encodes a transaction marker for the leader of `partitions`.
pub(super) fn wire_marker(
    marker: &Marker,
    epochs: Epochs,
    partitions: &[(String, i32)],
) -> WritableTxnMarker {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, index) in partitions {
        topics.entry(topic).or_default().push(*index);
    }
    let topics = topics.into_iter().map(|(topic, indexes)| {
        WritableTxnMarkerTopic::default()
            .with_name(TopicName(text(topic)))
            .with_partition_indexes(indexes)
    });
    let mut wire = WritableTxnMarker::default()
        .with_producer_id(WireProducerId(marker.producer_id.0))
        .with_producer_epoch(marker.producer_epoch)
        .with_transaction_result(marker.committed)
        .with_coordinator_epoch(marker.coordinator_epoch)
        .with_topics(topics.collect());
    let field = |tag, number: i64| (tag, Bytes::copy_from_slice(&number.to_be_bytes()));
    let tag = match epochs {
        Epochs::OneEach => Some((OWN_EPOCH_TAG, Bytes::from_static(&[1]))),
        Epochs::Shared(number) => number.map(|number| field(NUMBER_TAG, number)),
    };
    let stamp = marker.stamp_ms.map(|stamp_ms| field(STAMP_TAG, stamp_ms));
    wire.unknown_tagged_fields
        .extend(tag.into_iter().chain(stamp));
    wire
}

/// Decodes a transaction marker sent by another broker or by an operator.
pub fn marker_of(wire: &WritableTxnMarker) -> (Marker, Epochs) {
    let tags = &wire.unknown_tagged_fields;
    let number = |tag| Some(i64::from_be_bytes(tags.get(&tag)?[..].try_into().ok()?));
    let marker = Marker {
        producer_id: ProducerId(wire.producer_id.0),
        producer_epoch: wire.producer_epoch,
        committed: wire.transaction_result,
        coordinator_epoch: wire.coordinator_epoch,
        stamp_ms: number(STAMP_TAG).filter(|stamp_ms| *stamp_ms >= 0),
    };
    // From `transaction.version` 2 on, each transaction has its own epoch (KIP-1228).
    let epochs = if tags.contains_key(&OWN_EPOCH_TAG) || wire.transaction_version >= 2 {
        Epochs::OneEach
    } else {
        Epochs::Shared(number(NUMBER_TAG))
    };
    (marker, epochs)
}

/// Returns one partition's error code from another broker's response to a transaction marker.
pub(super) fn marker_error(result: &WritableTxnMarkerResult, topic: &str, index: i32) -> ErrorCode {
    let topics = result.topics.iter().filter(|one| *one.name.0 == *topic);
    let mut partitions = topics.flat_map(|one| &one.partitions);
    let found = partitions.find(|one| one.partition_index == index);
    found.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |one| {
        ErrorCode(one.error_code)
    })
}
