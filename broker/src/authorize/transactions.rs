//! Authorization guards for requests about producer ids and transactions.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_security::acl::CLUSTER;

use super::{Asker, Right, Verdict, each, take_refused};
use crate::handlers::transactions::add_partitions::{BATCHED_FROM, exists, results};
use crate::handlers::transactions::markers::answer;

pub(super) fn init_producer(
    asker: &Asker,
    [transaction, write, idempotent]: [Right; 3],
    request: &mut api::InitProducerIdRequest,
) -> Verdict<api::InitProducerIdResponse> {
    let policy = &asker.broker.config.rights.policy;
    let refusal = match &request.transactional_id {
        Some(id) => asker.refusal(transaction, id),
        None if policy.allows_some(&asker.image.acls, &asker.who, write.0, write.1) => None,
        None => asker.refusal(idempotent, CLUSTER),
    };
    Verdict::unless(refusal, |code| {
        api::InitProducerIdResponse::default()
            .with_error_code(code)
            .with_producer_epoch(-1)
    })
}

/// Either all partitions are added to the transaction or none is.
pub(super) fn add_partitions(
    asker: &Asker,
    [transaction, write, as_broker]: [Right; 3],
    request: &mut api::AddPartitionsToTxnRequest,
) -> Verdict<api::AddPartitionsToTxnResponse> {
    let response = api::AddPartitionsToTxnResponse::default();
    if asker.version >= BATCHED_FROM {
        return Verdict::unless(asker.refusal(as_broker, CLUSTER), |code| {
            response.with_error_code(code)
        });
    }
    let topics = &request.v3_and_below_topics;
    let of_all = asker.refusal(transaction, &request.v3_and_below_transactional_id);
    if of_all.is_none() && topics.iter().all(|topic| asker.may(write, &topic.name)) {
        return Verdict::Pass;
    }
    let results = results(topics, &|topic, index| match of_all {
        Some(error) => error,
        None if !asker.has(write, topic) => write.error(),
        None if exists(&asker.image, topic, index) => ErrorCode::OPERATION_NOT_ATTEMPTED,
        None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    });
    Verdict::Refuse(response.with_results_by_topic_v3_and_below(results))
}

pub(super) fn add_offsets(
    asker: &Asker,
    [transaction, group]: [Right; 2],
    request: &mut api::AddOffsetsToTxnRequest,
) -> Verdict<api::AddOffsetsToTxnResponse> {
    let refusal = asker
        .refusal(transaction, &request.transactional_id)
        .or_else(|| asker.refusal(group, &request.group_id));
    Verdict::unless(refusal, |code| {
        api::AddOffsetsToTxnResponse::default().with_error_code(code)
    })
}

pub(super) fn commit(
    asker: &Asker,
    [transaction, group, read]: [Right; 3],
    request: &mut api::TxnOffsetCommitRequest,
) -> Verdict<api::TxnOffsetCommitResponse> {
    use api::txn_offset_commit_response as told;
    let of_all = asker
        .refusal(transaction, &request.transactional_id)
        .or_else(|| asker.refusal(group, &request.group_id));
    let refused = take_refused(&mut request.topics, |topic| {
        let error = of_all.or_else(|| asker.refusal(read, &topic.name))?;
        let partitions = each(&topic.partitions, |one| {
            told::TxnOffsetCommitResponsePartition::default()
                .with_partition_index(one.partition_index)
                .with_error_code(error.0)
        });
        Some(
            told::TxnOffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions),
        )
    });
    if request.topics.is_empty() {
        return Verdict::Refuse(api::TxnOffsetCommitResponse::default().with_topics(refused));
    }
    Verdict::adding(refused, |response| &mut response.topics)
}

pub(super) fn markers(
    asker: &Asker,
    [as_broker, as_operator]: [Right; 2],
    request: &mut api::WriteTxnMarkersRequest,
) -> Verdict<api::WriteTxnMarkersResponse> {
    if asker.may_already(as_broker, CLUSTER) || asker.may(as_operator, CLUSTER) {
        return Verdict::Pass;
    }
    let markers = each(&request.markers, |one| {
        answer(one, |_, _| as_broker.error())
    });
    Verdict::Refuse(api::WriteTxnMarkersResponse::default().with_markers(markers))
}

pub(super) fn describe(
    asker: &Asker,
    [describe, topic]: [Right; 2],
    request: &mut api::DescribeTransactionsRequest,
) -> Verdict<api::DescribeTransactionsResponse> {
    use api::describe_transactions_response as told;
    let refused = take_refused(&mut request.transactional_ids, |id| {
        let error = asker.refusal(describe, id)?;
        Some(
            told::TransactionState::default()
                .with_transactional_id(id.clone())
                .with_error_code(error.0),
        )
    });
    Verdict::amend(
        move |response: &mut api::DescribeTransactionsResponse, asker| {
            for state in &mut response.transaction_states {
                state.topics.retain(|one| asker.has(topic, &one.topic));
            }
            response.transaction_states.extend(refused);
        },
    )
}

pub(super) fn list(
    _: &Asker,
    [describe]: [Right; 1],
    _: &mut api::ListTransactionsRequest,
) -> Verdict<api::ListTransactionsResponse> {
    Verdict::amend(move |response: &mut api::ListTransactionsResponse, asker| {
        response
            .transaction_states
            .retain(|one| asker.has(describe, &one.transactional_id));
    })
}
