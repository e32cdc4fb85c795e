//! Lists and loads the tables of topics, with the user's rights on those topics.

use axum::Json;
use axum::http::header::{ETAG, IF_NONE_MATCH};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use ottla_broker::broker::Broker;
use ottla_client::cluster::name_of;
use ottla_client::error::{Error, ErrorKind, Outcome};
use ottla_protocol::types::TopicId;
use ottla_replica::assignments::topic_config;
use ottla_security::acl::{Operation, ResourceType};
use ottla_table::{Head, Part, Tables};
use serde::Deserialize;
use serde_json::{Value, json};

use super::refusal::{Refusal, Reply};
use super::{NAMESPACE, check_namespace};
use crate::input::{Path, Query};
use crate::limits::STORE_TIMEOUT;
use crate::problem::Answer;
use crate::session::UserSession;
use crate::state::run_blocking;

/// The end of the name of a table of errors. No topic has a `~` in its name.
const ERRORS: &str = "~errors";
const LEVEL_SEPARATOR: char = '\u{1f}';
/// The tables that engines derive from a table's metadata. Some also exist with the prefix `all_`.
const METADATA_TABLES: &str = "changes data_files delete_files entries files history manifests \
                               metadata_log_entries partitions position_deletes refs snapshots";

type TablePath = Answer<Path<(String, String)>>;

pub(super) async fn list(node: UserSession, path: Answer<Path<String>>) -> Reply<Json<Value>> {
    check_namespace(&path?.0)?;
    let broker = node.broker()?;
    let listed = node.ask(move |cluster| {
        // The broker answers with the topics that the user may describe.
        let visible = cluster.metadata(None, false)?.topics;
        let mut topics = Vec::from_iter(visible.iter().map(|topic| name_of(topic).to_owned()));
        topics.sort();
        Ok(topics)
    });
    let topics = with_tables(&node, &broker, listed.await?).await.into_iter();
    let names = topics.flat_map(|topic| [topic.clone(), topic + ERRORS]);
    let identifiers = names.map(|name| json!({"namespace": [NAMESPACE], "name": name}));
    Ok(Json(json!({"identifiers": Vec::from_iter(identifiers)})))
}

pub(super) async fn exists(node: UserSession, path: TablePath) -> Reply<StatusCode> {
    let (topic, ..) = find(&node, path, Operation::Describe)?;
    match with_tables(&node, &*node.broker()?, vec![topic]).await[..] {
        [] => Err(no_table("The topic has no table".to_owned())),
        _ => Ok(StatusCode::NO_CONTENT),
    }
}

/// Returns the topics that have `ottla.table` set, or that had it and still have their folder.
/// While the store is down, it returns only the former.
async fn with_tables(node: &UserSession, broker: &Broker, mut topics: Vec<String>) -> Vec<String> {
    let mut folders = Vec::new();
    if !topics
        .iter()
        .all(|it| table_of(broker, it).is_some_and(|it| it.1))
    {
        folders = of_store(node, Tables::folders).await.unwrap_or_default();
    }
    topics.retain(|topic| {
        table_of(broker, topic).is_some_and(|(id, is_on)| {
            is_on
                || node
                    .tables
                    .as_ref()
                    .is_some_and(|it| folders.contains(&it.of(topic, id).folder))
        })
    });
    topics
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Snapshots {
    #[default]
    All,
    Refs,
}

#[derive(Deserialize)]
pub(super) struct Wanted {
    #[serde(default)]
    snapshots: Snapshots,
}

pub(super) async fn load(
    node: UserSession,
    path: TablePath,
    query: Answer<Query<Wanted>>,
    headers: HeaderMap,
) -> Reply<Response> {
    let (topic, id, part) = find(&node, path, Operation::Read)?;
    let Query(Wanted { snapshots }) = query?;
    let is_on = table_of(&*node.broker()?, &topic).is_some_and(|it| it.1);
    let read = move |tables: &Tables| {
        Ok(
            match tables.of(&topic, id).head()?.filter(|it| it.backlog() == 0) {
                Some(head) => Ok(loaded(&head, part, snapshots, &headers)),
                None if is_on => Err(no_table(format!("The table of {topic} has no commit yet"))),
                None => Err(no_topic(&topic)),
            },
        )
    };
    of_store(&node, read).await?
}

fn loaded(head: &Head, part: Part, snapshots: Snapshots, headers: &HeaderMap) -> Response {
    let tag = format!(
        "\"{}-{}-{}\"",
        head.metadata.table_uuid, head.version, snapshots as u8
    );
    let known = headers
        .get_all(IF_NONE_MATCH)
        .iter()
        .filter_map(|it| it.to_str().ok());
    let mut known = known
        .flat_map(|it| it.split(','))
        .map(|it| it.trim().trim_start_matches("W/"));
    if known.any(|it| it == tag || it == "*") {
        return (StatusCode::NOT_MODIFIED, [(ETAG, tag)]).into_response();
    }
    let (location, mut metadata) = head.table(part);
    if snapshots == Snapshots::Refs {
        let current = metadata.current_snapshot_id;
        metadata
            .snapshots
            .retain(|it| it.snapshot_id == current || head.metadata.tag_of(it).is_some());
    }
    let answer = json!({"metadata-location": location, "metadata": metadata, "config": {}});
    ([(ETAG, tag)], Json(answer)).into_response()
}

async fn of_store<T: Send + 'static>(
    node: &UserSession,
    read: impl FnOnce(&Tables) -> Outcome<T> + Send + 'static,
) -> Reply<T> {
    let tables = node.tables.clone();
    let tables = tables.ok_or_else(|| no_table("This node has no ottla.table.url".to_owned()))?;
    let read = run_blocking(&node.table_reads, move || {
        // A damaged table is a fault of the store, and not of the request.
        let of_store = |error: Error| match error.kind {
            ErrorKind::Corrupt => Error {
                kind: ErrorKind::Other,
                ..error
            },
            _ => error,
        };
        Ok(read(&tables).map_err(of_store)?)
    });
    let answer = tokio::time::timeout(STORE_TIMEOUT, read).await;
    let answer = answer.map_err(|_| {
        let message = format!("The store of the tables has not answered in {STORE_TIMEOUT:?}");
        let kind = "ServiceUnavailableException";
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, kind, message)
    })?;
    Ok(answer?)
}

/// ClickHouse asks for `ottla.shop.orders` as `orders` in a namespace `ottla.shop`. Other engines
/// ask for the metadata table `ottla.orders.snapshots` in the same way first, and go on only if
/// there is no such table.
fn find(node: &UserSession, path: TablePath, right: Operation) -> Reply<(String, TopicId, Part)> {
    let Path((namespace, table)) = path?;
    if namespace == NAMESPACE {
        return find_by_name(node, &table, right);
    }
    let unknown = || no_table(format!("The tables are in {NAMESPACE}"));
    let levels = namespace
        .strip_prefix(NAMESPACE)
        .and_then(|it| it.strip_prefix(LEVEL_SEPARATOR));
    let parent = levels.ok_or_else(unknown)?.replace(LEVEL_SEPARATOR, ".");
    node.must_be_ready()?;
    let is_metadata = METADATA_TABLES
        .split(' ')
        .any(|it| it == table.trim_start_matches("all_"));
    if is_metadata && table_of(&*node.broker()?, &parent).is_some() {
        return Err(unknown());
    }
    find_by_name(node, &format!("{parent}.{table}"), right).map_err(|_| unknown())
}

/// Checks the right first, so that a user without it does not learn whether the topic exists.
fn find_by_name(
    node: &UserSession,
    table: &str,
    right: Operation,
) -> Reply<(String, TopicId, Part)> {
    let (topic, part) = match table.strip_suffix(ERRORS) {
        Some(topic) => (topic, Part::Errors),
        None => (table, Part::Rows),
    };
    node.must_be_ready()?;
    node.must_be_allowed(right, ResourceType::Topic, topic)?;
    let (id, _) = table_of(&*node.broker()?, topic).ok_or_else(|| no_topic(topic))?;
    Ok((topic.to_owned(), id, part))
}

/// Returns the id of a topic, and whether it has `ottla.table` set.
fn table_of(broker: &Broker, topic: &str) -> Option<(TopicId, bool)> {
    let image = broker.metadata.image();
    let topic = image.topics.by_name(topic)?;
    let config = topic_config(&broker.config, &image, &topic.name);
    Some((topic.id, config.table.kind.is_some()))
}

fn no_topic(topic: &str) -> Refusal {
    no_table(format!("No topic {topic:?} has ottla.table set"))
}

fn no_table(message: String) -> Refusal {
    Refusal::new(StatusCode::NOT_FOUND, "NoSuchTableException", message)
}
