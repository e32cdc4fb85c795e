//! TxnOffsetCommit: a producer commits the offsets of a group inside its transaction, usually of
//! what it has consumed for it. Readers of offsets see them when the transaction is committed.

use std::sync::Arc;
use std::time::Instant;

use ottla_coordinator::OFFSETS_TOPIC;
use ottla_coordinator::command::CommitOffsets;
use ottla_coordinator::transactions::{Generation, Partitions, Producer};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use ottla_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use ottla_protocol::types::ProducerId;
use ottla_replica::partition::Guard;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};

use super::offset_commit::{Sorted, named, results};
use crate::broker::{Broker, Groups};
use crate::context::RequestContext;
use crate::coordinators::transactions::participants::{Joining, join};
use crate::coordinators::{Committed, log_of, when_kept};
use crate::handlers::groups::member;
use crate::reply::Reply;

/// From here the group's offsets become part of the transaction with the commit.
const IMPLICIT_FROM: i16 = 5;
/// From here clients know TRANSACTION_ABORTABLE.
const ABORTABLE_FROM: i16 = 4;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: TxnOffsetCommitRequest,
) -> Reply<TxnOffsetCommitResponse> {
    let version = ctx.version;
    let group = request.group_id.0.to_string();
    let log = log_of(&groups.metadata.image(), OFFSETS_TOPIC, &group);
    let Some((index, _)) = log else {
        let error = ErrorCode::COORDINATOR_NOT_AVAILABLE;
        return Reply::Now(response(&request, Vec::new(), Err(error)));
    };
    let producer = Producer {
        id: ProducerId(request.producer_id.0),
        epoch: request.producer_epoch,
    };
    let (refused, command) = command(&groups, &request, group);
    let generation = match version {
        IMPLICIT_FROM.. => Generation::Implicit,
        _ => Generation::Explicit,
    };
    let shard = groups.coordinators.of(&command.group);
    let guard = match shard.and_then(|shard| shard.last_marker(producer)) {
        Ok(_) if generation == Generation::Implicit => Guard::Epoch,
        Ok(last_marker) => Guard::Marker(last_marker),
        Err(error) => return Reply::Now(response(&request, refused, Err(error))),
    };
    let joining = Joining {
        transactional_id: request.transactional_id.0.to_string(),
        producer,
        generation,
        partitions: Partitions::one(OFFSETS_TOPIC, index),
    };
    let (broker, signal) = (Arc::clone(ctx.broker), Arc::clone(ctx.signal));
    let joined = join(ctx.broker, &Waiter::new(ctx.signal), ctx.now, joining);
    let committed = joined.then(ctx.now, move |joined, now| match joined {
        Ok(()) => commit(&broker, (&signal, now), (producer, guard), command),
        Err(error) => Reply::Now(Err(error)),
    });
    committed.map(move |committed| {
        let committed = committed.map_err(|error| told(error, version));
        response(&request, refused, committed)
    })
}

/// Why partitions are refused, and the command for the others.
fn command(
    groups: &Groups<'_>,
    request: &TxnOffsetCommitRequest,
    group: String,
) -> (Vec<Option<ErrorCode>>, CommitOffsets) {
    let image = groups.metadata.image();
    let mut sorted = Sorted::default();
    for topic in &request.topics {
        let found = named(groups.views, &image, &topic.name.0, None);
        for asked in &topic.partitions {
            let position = (asked.committed_offset, asked.committed_leader_epoch);
            let metadata = asked.committed_metadata.as_ref();
            sorted.add(&found, asked.partition_index, position, metadata);
        }
    }
    let instance = request.group_instance_id.as_ref();
    let command = CommitOffsets {
        group,
        member: member(&request.member_id, instance, request.generation_id),
        knows_member_epochs: true,
        retention_ms: None,
        offsets: sorted.offsets,
    };
    (sorted.refused, command)
}

fn commit(
    broker: &Arc<Broker>,
    (signal, now): (&Arc<ConnectionSignal>, Instant),
    producer: (Producer, Guard),
    command: CommitOffsets,
) -> Reply<Committed> {
    let shard = match broker.coordinators.of(&command.group) {
        Ok(shard) => shard,
        Err(error) => return Reply::Now(Err(error)),
    };
    let turned = broker
        .coordinators
        .commit_in_transaction(broker, &shard, now, producer, command);
    let ends = vec![shard.kept_at(turned.end)];
    let lost = |_, _| Err(ErrorCode::NOT_COORDINATOR);
    when_kept((signal, now), ends, turned.result, lost)
}

fn told(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
        ErrorCode::TRANSACTION_ABORTABLE if version < ABORTABLE_FROM => {
            ErrorCode::INVALID_TXN_STATE
        }
        // Clients know it from the coordinator of the transaction only; they send again after this.
        ErrorCode::CONCURRENT_TRANSACTIONS => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        // The coordinator of the transaction does not know the topic of the offsets yet.
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        error => error,
    }
}

fn response(
    request: &TxnOffsetCommitRequest,
    refused: Vec<Option<ErrorCode>>,
    committed: Committed,
) -> TxnOffsetCommitResponse {
    let mut result = results(refused, committed);
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let partitions = topic.partitions.iter().map(|asked| {
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(asked.partition_index)
                .with_error_code(result().0)
        });
        let partitions = partitions.collect();
        topics.push(
            TxnOffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions),
        );
    }
    TxnOffsetCommitResponse::default().with_topics(topics)
}
