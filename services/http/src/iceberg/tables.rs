//! Lists and loads the tables of topics, with the user's rights on those topics.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use ottla_broker::broker::Broker;
use ottla_client::cluster::name_of;
use ottla_client::error::{Error, ErrorKind};
use ottla_protocol::types::TopicId;
use ottla_replica::assignments::topic_config;
use ottla_security::acl::{Operation, ResourceType};
use ottla_table::Part;
use serde_json::{Value, json};

use super::refusal::{Refusal, Reply};
use super::{NAMESPACE, check_namespace};
use crate::input::Path;
use crate::problem::Answer;
use crate::session::UserSession;
use crate::state::run_blocking;

/// The end of the name of a table of errors. No topic has a `~` in its name.
const ERRORS: &str = "~errors";
/// How long a request waits for the store. The store's own retries may take minutes.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);

type TablePath = Answer<Path<(String, String)>>;

pub(super) async fn list(node: UserSession, path: Answer<Path<String>>) -> Reply<Json<Value>> {
    check_namespace(&path?.0)?;
    let broker = node.broker()?;
    let listed = node.ask(move |cluster| {
        // The broker answers with the topics that the user may describe.
        let visible = cluster.metadata(None, false)?.topics;
        let mut topics = Vec::from_iter(visible.iter().map(|topic| name_of(topic).to_owned()));
        topics.retain(|topic| id_of_table(&broker, topic).is_some());
        topics.sort();
        Ok(topics)
    });
    let topics = listed.await?.into_iter();
    let names = topics.flat_map(|topic| [topic.clone(), topic + ERRORS]);
    let identifiers = names.map(|name| json!({"namespace": [NAMESPACE], "name": name}));
    Ok(Json(json!({"identifiers": Vec::from_iter(identifiers)})))
}

pub(super) async fn exists(node: UserSession, path: TablePath) -> Reply<StatusCode> {
    find(&node, path, Operation::Describe).map(|_| StatusCode::NO_CONTENT)
}

pub(super) async fn load(node: UserSession, path: TablePath) -> Reply<Response> {
    let (topic, id, part) = find(&node, path, Operation::Read)?;
    let tables = node.tables.as_ref();
    let tables = tables.ok_or_else(|| no_table("This node has no ottla.table.url".to_owned()))?;
    let store = tables.of(&topic, id);
    let read = run_blocking(&node.table_reads, move || {
        // A damaged table is a fault of the store, and not of the request.
        let of_store = |error: Error| match error.kind {
            ErrorKind::Corrupt => Error {
                kind: ErrorKind::Other,
                ..error
            },
            _ => error,
        };
        Ok(store.head().map_err(of_store)?.map(|head| {
            let (location, metadata) = head.table(part);
            let answer = json!({"metadata-location": location, "metadata": metadata, "config": {}});
            Json(answer).into_response()
        }))
    });
    let answer = tokio::time::timeout(STORE_TIMEOUT, read).await;
    let answer = answer.map_err(|_| {
        let message = format!("The store of the tables has not answered in {STORE_TIMEOUT:?}");
        let kind = "ServiceUnavailableException";
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, kind, message)
    })?;
    answer?.ok_or_else(|| no_table(format!("The table of {topic} has no commit yet")))
}

/// Checks the right first, so that a user without it does not learn whether the topic exists.
fn find(node: &UserSession, path: TablePath, right: Operation) -> Reply<(String, TopicId, Part)> {
    let Path((namespace, table)) = path?;
    // Engines look for `ottla.orders.snapshots` in a namespace `ottla.orders` first, and go on
    // only after this kind of error.
    if namespace != NAMESPACE {
        return Err(no_table(format!("The tables are in {NAMESPACE}")));
    }
    let (topic, part) = match table.strip_suffix(ERRORS) {
        Some(topic) => (topic, Part::Errors),
        None => (table.as_str(), Part::Rows),
    };
    node.must_be_ready()?;
    node.must_be_allowed(right, ResourceType::Topic, topic)?;
    match id_of_table(&*node.broker()?, topic) {
        Some(id) => Ok((topic.to_owned(), id, part)),
        None => Err(no_table(format!("No topic {topic:?} has ottla.table set"))),
    }
}

/// Returns the id of a topic, if it exists and has a table.
fn id_of_table(broker: &Broker, topic: &str) -> Option<TopicId> {
    let image = broker.metadata.image();
    let topic = image.topics.by_name(topic)?;
    let config = topic_config(&broker.config, &image, &topic.name);
    config.table.kind.map(|_| topic.id)
}

fn no_table(message: String) -> Refusal {
    Refusal::new(StatusCode::NOT_FOUND, "NoSuchTableException", message)
}
