//! TxnOffsetCommit: a producer commits a group's offsets within its transaction, usually those of
//! the records it consumed for that transaction. The offsets become visible when the transaction
//! commits.

use std::sync::Arc;
use std::time::Instant;

use ottla_coordinator::OFFSETS_TOPIC;
use ottla_coordinator::command::CommitOffsets;
use ottla_coordinator::transactions::{Generation, Partitions, Producer};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use ottla_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use ottla_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use ottla_protocol::types::{ProducerId, TopicId};
use ottla_replica::partition::Guard;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};

use super::offset_commit::{CheckedOffsets, named, results};
use crate::broker::Groups;
use crate::coordinators::groups::{Committed, GroupRuntime};
use crate::coordinators::runtime::commit::await_commits;
use crate::coordinators::runtime::coordinator_for;
use crate::coordinators::transactions::participants::Joining;
use crate::handlers::groups::find_coordinator::ensure_transactions_topic;
use crate::handlers::groups::member;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::services::recovery;

/// The first version in which this request implicitly adds the offsets partition to the
/// transaction.
const IMPLICIT_FROM: i16 = 5;
/// The first version whose clients understand TRANSACTION_ABORTABLE.
const ABORTABLE_FROM: i16 = 4;
/// The first version that has topic ids instead of names (KIP-1319).
pub(crate) const TOPIC_IDS_FROM: i16 = 6;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: TxnOffsetCommitRequest,
) -> Reply<TxnOffsetCommitResponse> {
    if recovery::holds_groups(&groups) {
        return Reply::Now(response(&request, Vec::new(), Err(recovery::RETRY)));
    }
    let version = ctx.version;
    let group = request.group_id.0.to_string();
    let log = coordinator_for(&groups.metadata.image(), OFFSETS_TOPIC, &group);
    let Some((index, _)) = log else {
        let error = ErrorCode::COORDINATOR_NOT_AVAILABLE;
        return Reply::Now(response(&request, Vec::new(), Err(error)));
    };
    let producer = Producer {
        id: ProducerId(request.producer_id.0),
        epoch: request.producer_epoch,
    };
    let (refused, command) = command(&groups, &request, version, group);
    let generation = match version {
        IMPLICIT_FROM.. => Generation::Implicit,
        _ => Generation::Explicit,
    };
    let shard = groups.coordinator.shard_for(&command.group);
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
    let coordinator = Arc::clone(groups.coordinator);
    let signal = Arc::clone(ctx.signal);
    ensure_transactions_topic(&ctx.broker.topics());
    let transactions = &ctx.broker.coordinators.transactions;
    let joined = transactions.add_or_verify(&Waiter::new(ctx.signal), ctx.now, joining);
    let committed = joined.then(ctx.now, move |joined, now| match joined {
        Ok(()) => commit(&coordinator, &signal, now, producer, guard, command),
        Err(error) => Reply::Now(Err(error)),
    });
    committed.map(move |committed| {
        let translate = |error| error_for_client(error, version);
        let committed = committed.map(|errors| errors.into_iter().map(translate).collect());
        let committed = committed.map_err(translate);
        response(&request, refused, committed)
    })
}

/// Returns the errors of the rejected partitions and the commit command for the others.
fn command(
    groups: &Groups<'_>,
    request: &TxnOffsetCommitRequest,
    version: i16,
    group: String,
) -> (Vec<Option<ErrorCode>>, CommitOffsets) {
    let image = groups.metadata.image();
    let mut checked = CheckedOffsets::default();
    for topic in &request.topics {
        let id = (version >= TOPIC_IDS_FROM).then_some(TopicId(topic.topic_id));
        let found = named(groups.views, &image, &topic.name.0, id);
        for asked in &topic.partitions {
            let offset = asked.committed_offset;
            let epoch = asked.committed_leader_epoch;
            let metadata = asked.committed_metadata.as_ref();
            checked.add(&found, asked.partition_index, offset, epoch, metadata);
        }
    }
    let instance = request.group_instance_id.as_ref();
    let command = CommitOffsets {
        group,
        member: member(
            &request.member_id,
            instance,
            request.generation_id_or_member_epoch,
        ),
        knows_member_epochs: true,
        retention_ms: None,
        offsets: checked.offsets,
    };
    (checked.refused, command)
}

fn commit(
    coordinator: &GroupRuntime,
    signal: &Arc<ConnectionSignal>,
    now: Instant,
    producer: Producer,
    guard: Guard,
    command: CommitOffsets,
) -> Reply<Committed> {
    let shard = match coordinator.shard_for(&command.group) {
        Ok(shard) => shard,
        Err(error) => return Reply::Now(Err(error)),
    };
    let written = coordinator.commit_in_transaction(&shard, now, producer, guard, command);
    let ends = vec![(
        Arc::clone(&shard.partition),
        shard.commit_condition(written.end),
    )];
    let lost = |_, _| Err(ErrorCode::NOT_COORDINATOR);
    await_commits(signal, now, ends, written.result, lost)
}

fn error_for_client(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
        ErrorCode::TRANSACTION_ABORTABLE if version < ABORTABLE_FROM => {
            ErrorCode::INVALID_TXN_STATE
        }
        // Older producers do not know these codes, and treat them as fatal.
        ErrorCode::STALE_MEMBER_EPOCH | ErrorCode::GROUP_ID_NOT_FOUND
            if version < TOPIC_IDS_FROM =>
        {
            ErrorCode::ILLEGAL_GENERATION
        }
        // Clients expect CONCURRENT_TRANSACTIONS only from the transaction coordinator. This code
        // makes them retry.
        ErrorCode::CONCURRENT_TRANSACTIONS => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        // The transaction coordinator's metadata does not include the offsets topic yet.
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        error => error,
    }
}

fn response(
    request: &TxnOffsetCommitRequest,
    mut refused: Vec<Option<ErrorCode>>,
    committed: Committed,
) -> TxnOffsetCommitResponse {
    // Java's producer retries an unknown topic id for ever, and cannot abort meanwhile.
    if committed == Err(ErrorCode::TRANSACTION_ABORTABLE) {
        refused.clear();
    }
    let mut result = results(refused, committed);
    let topics = request.topics.iter();
    let topics = topics.map(|topic| topic_response(topic, &mut result));
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
}

/// Builds the response for one topic, calling `result` once for each of its partitions.
pub(crate) fn topic_response(
    topic: &TxnOffsetCommitRequestTopic,
    mut result: impl FnMut() -> ErrorCode,
) -> TxnOffsetCommitResponseTopic {
    let partitions = topic.partitions.iter().map(|asked| {
        TxnOffsetCommitResponsePartition::default()
            .with_partition_index(asked.partition_index)
            .with_error_code(result().0)
    });
    TxnOffsetCommitResponseTopic::default()
        .with_name(topic.name.clone())
        .with_topic_id(topic.topic_id)
        .with_partitions(partitions.collect())
}
