//! Lists, describes and aborts transactions through their coordinators.

use ottla_protocol::messages as api;

use crate::cluster::transactions::{TRANSACTION_KEY, Transactions};
use crate::cluster::{Cluster, accepted, str_bytes};
use crate::error::{Error, ErrorKind, Outcome, Reason};

/// Returns every transactional id with its producer id, state and coordinator.
pub fn list(cluster: &mut Cluster, states: &[String]) -> Outcome<Vec<(String, i64, String, i32)>> {
    let mut listed = Vec::new();
    for broker in cluster.broker_ids()? {
        let response = cluster.on_broker(broker, i16::MAX, |_version| {
            let states = states.iter().map(|state| str_bytes(state));
            api::ListTransactionsRequest::default().with_state_filters(states.collect())
        })?;
        let doing = format!("listing the transactions of broker {broker}");
        accepted(&doing, response.error_code, None)?;
        let states = response.transaction_states.iter();
        listed.extend(states.map(|one| {
            let id = one.transactional_id.0.to_string();
            let state = one.transaction_state.to_string();
            (id, one.producer_id.0, state, broker)
        }));
    }
    Ok(listed)
}

pub fn describe(
    cluster: &mut Cluster,
    id: &str,
) -> Outcome<api::describe_transactions_response::TransactionState> {
    let error = |response: &api::DescribeTransactionsResponse| {
        let state = response.transaction_states.first();
        state.map_or(-1, |state| state.error_code)
    };
    let request = |_version| {
        api::DescribeTransactionsRequest::default()
            .with_transactional_ids(vec![api::TransactionalId(str_bytes(id))])
    };
    let response = cluster.on_coordinator_of(TRANSACTION_KEY, id, i16::MAX, request, error)?;
    match error(&response) {
        0 => response
            .transaction_states
            .into_iter()
            .next()
            .ok_or_else(|| Error::broker("describing a transaction", -1, None)),
        105 => {
            let what = format!("there is no transactional id \"{id}\"");
            Err(
                Error::new(Reason::UnknownTransaction, ErrorKind::NotFound, what)
                    .hint("`ottla transaction list` shows the existing transactional ids"),
            )
        }
        code => Err(Error::broker("describing a transaction", code, None)),
    }
}

/// Aborts the open transaction of an id, and fences its producer.
pub fn abort(cluster: &mut Cluster, id: &str) -> Outcome {
    // Check that the id exists first, because InitProducerId would create it.
    describe(cluster, id)?;
    Transactions::start(cluster, id, 60_000).map(drop)
}
