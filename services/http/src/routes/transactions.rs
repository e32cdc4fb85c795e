//! Lists the open transactions, and aborts one.

use axum::Json;
use axum::http::StatusCode;
use axum::response::Response;
use ottla_client::error::ErrorKind;
use ottla_client::transactions;
use ottla_security::acl::{Operation, ResourceType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::change::Change;
use crate::input::Path;
use crate::problem::{Answer, Problem};
use crate::session::UserSession;

/// Each transaction that is listed takes one request.
const LISTED_MAX: usize = 200;
const ONGOING: &str = "Ongoing";

#[derive(Serialize, JsonSchema)]
pub(crate) struct Transactions {
    /// Up to 200 transactions, oldest first.
    transactions: Vec<Transaction>,
    /// The number of open transactions that are not listed.
    more: usize,
}

#[derive(Serialize, JsonSchema)]
struct Transaction {
    transactional_id: String,
    /// `Ongoing`, or `PrepareCommit` or `PrepareAbort` while it is being ended.
    state: String,
    producer_id: i64,
    started_ms: i64,
    timeout_ms: i32,
    /// The partitions that it has written to, as `TOPIC:PARTITION`.
    partitions: Vec<String>,
}

pub(crate) async fn list(node: UserSession) -> Answer<Json<Transactions>> {
    node.ask(|cluster| {
        let open = [ONGOING, "PrepareCommit", "PrepareAbort"].map(str::to_owned);
        let listed = transactions::list(cluster, &open)?;
        let more = listed.len().saturating_sub(LISTED_MAX);
        let mut all = Vec::new();
        for (id, ..) in listed.into_iter().take(LISTED_MAX) {
            let one = match transactions::describe(cluster, &id) {
                Err(error) if error.kind == ErrorKind::NotFound => continue,
                described => described?,
            };
            let partitions = one.topics.iter().flat_map(|topic| {
                let named = |index| format!("{}:{index}", topic.topic.0.as_str());
                topic.partitions.iter().map(named)
            });
            all.push(Transaction {
                transactional_id: id,
                state: one.transaction_state.to_string(),
                producer_id: one.producer_id.0,
                started_ms: one.transaction_start_time_ms,
                timeout_ms: one.transaction_timeout_ms,
                partitions: partitions.collect(),
            });
        }
        all.retain(|one| open.contains(&one.state));
        all.sort_by_key(|one| one.started_ms);
        Ok(Json(Transactions {
            transactions: all,
            more,
        }))
    })
    .await
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Seen {
    /// Aborts only the transaction that was listed with this start time, and not a later one.
    started_ms: Option<i64>,
}

pub(crate) async fn abort(
    node: UserSession,
    Path(id): Path<String>,
    Change(seen, dry_run): Change<Seen>,
) -> Answer<Response> {
    if dry_run.0 {
        node.would_be_allowed(Operation::Write, ResourceType::TransactionalId, &id)?;
    }
    node.ask(move |cluster| {
        let described = transactions::describe(cluster, &id);
        let described = described.map_err(|error| cluster.lacking(error, "DESCRIBE", &id))?;
        let conflict = |detail: String| {
            let hint = "nothing was changed, and its producer may go on";
            Err(Problem::new(StatusCode::CONFLICT, "E1219", detail, hint))
        };
        let state = described.transaction_state.as_str();
        if state != ONGOING {
            return conflict(format!(
                "\"{id}\" has no open transaction: its state is {state}"
            ));
        }
        if seen
            .started_ms
            .is_some_and(|ms| ms != described.transaction_start_time_ms)
        {
            return conflict(format!(
                "that transaction has ended, and \"{id}\" has begun another"
            ));
        }
        if !dry_run.0 {
            let aborted = transactions::abort(cluster, &id);
            aborted.map_err(|error| cluster.lacking(error, "WRITE", &id))?;
        }
        Ok(dry_run.done())
    })
    .await
}
