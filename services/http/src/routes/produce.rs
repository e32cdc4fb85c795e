//! `POST /produce/{topic}`. Clients retry after an error, so an error is returned only if none of
//! the records is stored. If the outcome is unknown, the response says so.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ottla_broker::panics;
use ottla_client::error::Error;
use ottla_client::producer::{DeliveryResult, Producer};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::idempotency::{Keys, Receipt};
use crate::input::{Path, Query, Text, check_name};
use crate::limits::LARGE_BODY_BYTES_MAX;
use crate::message::ProduceBody;
use crate::problem::{Answer, PROBLEM_JSON, Problem};
use crate::producers::{self, Producers};
use crate::session::UserSession;

pub(crate) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manner {
    /// Consumers with `read_committed` see all of the messages or none. Requires `transaction_id`
    /// in the body.
    transactional: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Produced<'a> {
    topic: &'a str,
    /// For a single message: the same value as in `offsets`.
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<i64>,
    /// The result for each message, in request order.
    offsets: Vec<Placed>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum Placed {
    Stored { partition: i32, offset: i64 },
    Not { error: Problem },
}

pub(crate) async fn produce(
    node: UserSession,
    State(producers): State<Arc<Producers>>,
    State(keys): State<Arc<Keys>>,
    Path(topic): Path<String>,
    Query(options): Query<Manner>,
    request: Request,
) -> Answer<Response> {
    let key = request.headers().get(IDEMPOTENCY_KEY);
    let key: Option<Arc<str>> = key.map(|key| key.as_bytes().escape_ascii().to_string().into());
    key.iter()
        .try_for_each(|key| check_name(IDEMPOTENCY_KEY, key))?;
    let Text { utf8, room } = Text::read(request.into_body(), LARGE_BODY_BYTES_MAX, &node).await?;
    let order = ProduceBody::parse(&utf8)?;
    if options
        .transactional
        .is_some_and(|wanted| wanted != order.transaction_id.is_some())
    {
        return Err(Problem::usage(
            "?transactional=true and a transaction_id in the body must be used together",
        ));
    }
    let own = |key| Arc::from(format!("{:?} {key}", node.principal()));
    let key = key.map(|key| (own(key), keys.fingerprint((&topic, utf8))));
    let permit = producers.admit()?;
    // A separate task continues after the client disconnects, so that a retry finds the cached
    // response.
    let stored = tokio::spawn(panics::catch_async(async move {
        let _held_until_done = (room, permit);
        let store = store(&producers, &node, &topic, order);
        match key {
            Some((key, fingerprint)) => keys.once(key, fingerprint, store).await,
            None => Ok((store.await?, false)),
        }
    }));
    let stored = stored.await.ok().flatten();
    let ((status, body), is_replayed) = stored.ok_or_else(Problem::internal)??;
    let kind = if status.is_success() {
        "application/json"
    } else {
        PROBLEM_JSON
    };
    let mut response = (
        status,
        [(header::CONTENT_TYPE, HeaderValue::from_static(kind))],
        body,
    )
        .into_response();
    if is_replayed {
        response
            .headers_mut()
            .insert("idempotent-replayed", HeaderValue::from_static("true"));
    }
    Ok(response)
}

async fn store(
    producers: &Arc<Producers>,
    node: &UserSession,
    topic: &str,
    order: ProduceBody,
) -> Answer<Receipt> {
    let results = match order.transaction_id {
        None => producers::send(producers, node, topic, order.records).await?,
        Some(id) => {
            check_name("transaction_id", &id)?;
            let (topic, records) = (topic.to_owned(), order.records);
            node.with_client(move |cluster| Ok(Producer::transact(cluster, &id, &topic, &records)?))
                .await?
        }
    };
    receipt(topic, &results)
}

fn receipt(topic: &str, results: &[DeliveryResult]) -> Answer<Receipt> {
    let stored = results
        .iter()
        .filter(|fate| matches!(fate, DeliveryResult::Stored { .. }))
        .count();
    if stored == 0 {
        let unknown = results
            .iter()
            .find(|fate| matches!(fate, DeliveryResult::Unknown(_)));
        return match unknown.or_else(|| results.first()).map(to_result) {
            Some(Placed::Not { error }) if unknown.is_some() => {
                Ok(json(StatusCode::GATEWAY_TIMEOUT, &error))
            }
            Some(Placed::Not { error }) => Err(error),
            _ => Err(Problem::internal()),
        };
    }
    let (partition, offset) = match *results {
        [DeliveryResult::Stored { partition, offset }] => (Some(partition), Some(offset)),
        _ => (None, None),
    };
    let status = if stored == results.len() {
        StatusCode::OK
    } else {
        StatusCode::MULTI_STATUS
    };
    let offsets = results.iter().map(to_result).collect();
    Ok(json(
        status,
        &Produced {
            topic,
            partition,
            offset,
            offsets,
        },
    ))
}

fn to_result(fate: &DeliveryResult) -> Placed {
    let error = match *fate {
        DeliveryResult::Stored { partition, offset } => {
            return Placed::Stored { partition, offset };
        }
        DeliveryResult::Refused(ref fault) => Error::clone(fault).into(),
        DeliveryResult::Unknown(ref fault) => Problem::from(Error::clone(fault)).with_status(
            StatusCode::GATEWAY_TIMEOUT,
            "it may be stored: check the topic before sending it again",
        ),
    };
    Placed::Not { error }
}

fn json(status: StatusCode, body: &impl Serialize) -> Receipt {
    (
        status,
        serde_json::to_vec(body)
            .expect("all map keys are strings")
            .into(),
    )
}
