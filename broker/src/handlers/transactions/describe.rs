//! ListTransactions and DescribeTransactions: report the state of this broker's transaction
//! coordinators.

use ottla_coordinator::transactions::{State, TransactionValue};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use ottla_protocol::messages::list_transactions_response::TransactionState as ListedTransaction;
use ottla_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ListTransactionsRequest,
    ListTransactionsResponse, ProducerId, TransactionalId,
};
use regex::Regex;

use crate::broker::Cluster;
use crate::handlers::wire::{text, wire_name};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// An additional Kafka transaction state. It is a valid filter, but no transaction is ever seen in
/// it.
const UNSEEN_STATE: &str = "PrepareEpochFence";

pub fn list(
    _cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: ListTransactionsRequest,
) -> Reply<ListTransactionsResponse> {
    let is_state = |name: &str| name == UNSEEN_STATE || State::ALL.iter().any(|s| s.name() == name);
    let filters = request.state_filters.iter();
    let unknown = filters.filter(|state| !is_state(state)).cloned().collect();
    let response = ListTransactionsResponse::default().with_unknown_state_filters(unknown);
    let pattern = request.transactional_id_pattern.as_ref();
    let pattern = pattern.filter(|pattern| !pattern.is_empty());
    let pattern = match pattern.map(|pattern| whole(pattern)).transpose() {
        Ok(pattern) => pattern,
        Err(_) => {
            let error = ErrorCode::INVALID_REGULAR_EXPRESSION.0;
            return Reply::Now(response.with_error_code(error));
        }
    };
    let transactions = &ctx.broker.coordinators.transactions;
    if transactions.has_unreadable_shard() {
        return Reply::Now(response.with_error_code(ErrorCode::COORDINATOR_NOT_AVAILABLE.0));
    }
    let now_ms = transactions.now_ms(ctx.now);
    let is_wanted = |id: &str, value: &TransactionValue| {
        let states = &request.state_filters;
        let ids = &request.producer_id_filters;
        // As in Kafka, a finished transaction counts from its start too.
        let runs_ms = now_ms.saturating_sub(value.started_ms);
        (states.is_empty() || states.iter().any(|state| **state == *value.state.name()))
            && (ids.is_empty() || ids.iter().any(|id| id.0 == value.producer.id.0))
            && (request.duration_filter < 0 || runs_ms > request.duration_filter)
            && pattern.as_ref().is_none_or(|pattern| pattern.is_match(id))
    };
    let mut listed = Vec::new();
    transactions.for_each(|id, value| {
        if is_wanted(id, value) {
            let one = ListedTransaction::default()
                .with_transactional_id(TransactionalId(text(id)))
                .with_producer_id(ProducerId(value.producer.id.0))
                .with_transaction_state(text(value.state.name()));
            listed.push(one);
        }
    });
    Reply::Now(response.with_transaction_states(listed))
}

/// The default size limit of the `regex` crate.
const PATTERN_BYTES_MAX: usize = 10 << 20;

/// Compiles a pattern that must match the whole string, like Java's `matches`.
fn whole(pattern: &str) -> Result<Regex, regex::Error> {
    ottla_config::java_pattern::whole(pattern, PATTERN_BYTES_MAX)
}

pub fn describe(
    _cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: DescribeTransactionsRequest,
) -> Reply<DescribeTransactionsResponse> {
    let states = request.transactional_ids.into_iter().map(|id| {
        let known = ctx.broker.coordinators.transactions.describe(&id.0);
        let state = TransactionState::default().with_transactional_id(id);
        match known {
            Ok(value) => described(state, &value),
            Err(error) => state.with_error_code(error.0),
        }
    });
    Reply::Now(DescribeTransactionsResponse::default().with_transaction_states(states.collect()))
}

fn described(state: TransactionState, value: &TransactionValue) -> TransactionState {
    let topics = value.partitions.0.iter().map(|(topic, partitions)| {
        TopicData::default()
            .with_topic(wire_name(topic))
            .with_partitions(partitions.iter().copied().collect())
    });
    let started_ms = if value.state.is_at_rest() {
        -1
    } else {
        value.started_ms
    };
    state
        .with_transaction_state(text(value.state.name()))
        .with_transaction_timeout_ms(value.timeout_ms)
        .with_transaction_start_time_ms(started_ms)
        .with_producer_id(ProducerId(value.producer.id.0))
        .with_producer_epoch(value.producer.epoch)
        .with_topics(topics.collect())
}
