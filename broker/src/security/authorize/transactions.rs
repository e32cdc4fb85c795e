//! Authorization guards for requests about producer ids and transactions.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::types::TopicId;
use ottla_security::acl::CLUSTER;

use super::{GuardOutcome, Requester, Right, each, take_refused};
use crate::handlers::groups::txn_offset_commit;
use crate::handlers::records::init_producer_id;
use crate::handlers::transactions::add_partitions::{BATCHED_FROM, exists, results};
use crate::handlers::transactions::markers::answer;

pub(super) fn init_producer(
    requester: &Requester,
    [transaction, write, idempotent]: [Right; 3],
    request: &mut api::InitProducerIdRequest,
) -> GuardOutcome<api::InitProducerIdResponse> {
    let policy = &requester.broker.config.rights.policy;
    let refusal = match &request.transactional_id {
        Some(id) => requester.refusal(transaction, id),
        None if policy.allows_some(&requester.image.acls, &requester.who, write.0, write.1) => None,
        None => requester.refusal(idempotent, CLUSTER),
    };
    GuardOutcome::unless(refusal, |code| init_producer_id::failed(ErrorCode(code)))
}

/// Authorizes AddPartitionsToTxn. Either all partitions are added to the transaction or none is.
pub(super) fn add_partitions(
    requester: &Requester,
    [transaction, write, as_broker]: [Right; 3],
    request: &mut api::AddPartitionsToTxnRequest,
) -> GuardOutcome<api::AddPartitionsToTxnResponse> {
    let response = api::AddPartitionsToTxnResponse::default();
    if requester.version >= BATCHED_FROM {
        return GuardOutcome::unless(requester.refusal(as_broker, CLUSTER), |code| {
            response.with_error_code(code)
        });
    }
    let topics = &request.v3_and_below_topics;
    let of_all = requester.refusal(transaction, &request.v3_and_below_transactional_id);
    if of_all.is_none() && topics.iter().all(|topic| requester.may(write, &topic.name)) {
        return GuardOutcome::Pass;
    }
    let results = results(topics, &|topic, index| match of_all {
        Some(error) => error,
        None if !requester.has(write, topic) => write.error(),
        None if exists(&requester.image, topic, index) => ErrorCode::OPERATION_NOT_ATTEMPTED,
        None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    });
    GuardOutcome::Refuse(response.with_results_by_topic_v3_and_below(results))
}

pub(super) fn add_offsets(
    requester: &Requester,
    [transaction, group]: [Right; 2],
    request: &mut api::AddOffsetsToTxnRequest,
) -> GuardOutcome<api::AddOffsetsToTxnResponse> {
    let refusal = requester
        .refusal(transaction, &request.transactional_id)
        .or_else(|| requester.refusal(group, &request.group_id));
    GuardOutcome::unless(refusal, |code| {
        api::AddOffsetsToTxnResponse::default().with_error_code(code)
    })
}

pub(super) fn commit(
    requester: &Requester,
    [transaction, group, read]: [Right; 3],
    request: &mut api::TxnOffsetCommitRequest,
) -> GuardOutcome<api::TxnOffsetCommitResponse> {
    let of_all = requester
        .refusal(transaction, &request.transactional_id)
        .or_else(|| requester.refusal(group, &request.group_id));
    let refused = take_refused(&mut request.topics, |topic| {
        let error = of_all.or_else(|| match requester.version {
            txn_offset_commit::TOPIC_IDS_FROM.. => {
                requester.refusal_by_id(read, TopicId(topic.topic_id))
            }
            _ => requester.refusal(read, &topic.name),
        })?;
        Some(txn_offset_commit::topic_response(topic, || error))
    });
    if request.topics.is_empty() {
        return GuardOutcome::Refuse(api::TxnOffsetCommitResponse::default().with_topics(refused));
    }
    GuardOutcome::adding(refused, |response| &mut response.topics)
}

pub(super) fn markers(
    requester: &Requester,
    [as_broker, as_operator]: [Right; 2],
    request: &mut api::WriteTxnMarkersRequest,
) -> GuardOutcome<api::WriteTxnMarkersResponse> {
    let refusal = || requester.refusal_of_changes(as_operator, super::actions::markers(request));
    if requester.may_already(as_broker, CLUSTER) || refusal().is_none() {
        return GuardOutcome::Pass;
    }
    let markers = each(&request.markers, |one| {
        answer(one, |_, _| as_broker.error())
    });
    GuardOutcome::Refuse(api::WriteTxnMarkersResponse::default().with_markers(markers))
}

pub(super) fn describe(
    requester: &Requester,
    [describe, topic]: [Right; 2],
    request: &mut api::DescribeTransactionsRequest,
) -> GuardOutcome<api::DescribeTransactionsResponse> {
    use api::describe_transactions_response as response_types;
    let refused = take_refused(&mut request.transactional_ids, |id| {
        let error = requester.refusal(describe, id)?;
        Some(
            response_types::TransactionState::default()
                .with_transactional_id(id.clone())
                .with_error_code(error.0),
        )
    });
    GuardOutcome::Amend(Box::new(move |response, requester| {
        for state in &mut response.transaction_states {
            state.topics.retain(|one| requester.has(topic, &one.topic));
        }
        response.transaction_states.extend(refused);
    }))
}

pub(super) fn list(
    _: &Requester,
    [describe]: [Right; 1],
    _: &mut api::ListTransactionsRequest,
) -> GuardOutcome<api::ListTransactionsResponse> {
    GuardOutcome::Amend(Box::new(move |response, requester| {
        response
            .transaction_states
            .retain(|one| requester.has(describe, &one.transactional_id));
    }))
}
