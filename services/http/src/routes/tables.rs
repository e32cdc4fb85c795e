//! Describes a topic's Iceberg table, like `ottla table describe` and `ottla table snapshots`.

use axum::Json;
use axum::http::StatusCode;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_replica::assignments::topic_config;
use ottla_security::acl::{Operation, ResourceType};
use ottla_table::metadata::summary;
use ottla_table::{Head, Part, Properties};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::input::Path;
use crate::limits::STORE_TIMEOUT;
use crate::problem::{Answer, Problem};
use crate::session::UserSession;
use crate::state::run_blocking;

const SNAPSHOTS_MAX: usize = 20;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Table {
    /// `state` or `log`.
    kind: String,
    location: String,
    /// The fields of the Iceberg schema.
    columns: Value,
    /// The newest 20 snapshots, newest first.
    snapshots: Vec<TableSnapshot>,
    /// The reasons why the table may differ from the topic.
    warnings: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct TableSnapshot {
    id: String,
    committed_ms: i64,
    /// The cut of the topic. It is empty if the table's metadata does not have it.
    at: String,
    rows: Option<u64>,
    /// The number of records that could not become rows.
    errors: Option<u64>,
    size_bytes: Option<u64>,
}

pub(crate) async fn describe(node: UserSession, Path(topic): Path<String>) -> Answer<Json<Table>> {
    node.must_be_allowed(Operation::Read, ResourceType::Topic, &topic)?;
    let names = [topic.clone()];
    let found = node.ask(move |cluster| Ok(cluster.existing_topics(&names)?.pop()));
    let id = TopicId(found.await?.ok_or_else(Problem::internal)?.topic_id);
    let broker = node.broker()?;
    let config = topic_config(&broker.config, &broker.metadata.image(), &(*topic).into()).table;
    let missing = |hint| {
        let detail = format!("topic \"{topic}\" has no table");
        Problem::new(StatusCode::NOT_FOUND, Reason::NoTable.id(), detail, hint)
    };
    let tables = node.tables.as_ref();
    let tables = tables.ok_or_else(|| missing("set ottla.table.url on this broker"))?;
    let store = tables.of(&topic, id);
    let read = run_blocking(&node.table_reads, move || {
        let described = |head| table(&head, store.location(Part::Rows), config.confirmed_ms);
        let found = store
            .head()
            .and_then(|head| head.map(described).transpose());
        // The request is not the cause of a failure of the store.
        let kind = ErrorKind::Other;
        Ok(found.map_err(|error| Error { kind, ..error })?)
    });
    let found = tokio::time::timeout(STORE_TIMEOUT, read)
        .await
        .map_err(|_| {
            let what = format!("the store of the tables has not answered in {STORE_TIMEOUT:?}");
            Error::new(Reason::StoreFailed, ErrorKind::Unavailable, what)
        })??;
    let mut table = found.ok_or_else(|| match config.kind {
        Some(_) => missing("wait for its first commit; the cluster's health shows any failure"),
        None => missing("set ottla.table to state or log"),
    })?;
    if config.kind.is_none() {
        let off = "the table is no longer updated, because ottla.table is none";
        table.warnings.push(off.to_owned());
    }
    Ok(Json(table))
}

fn table(head: &Head, location: String, confirmed_ms: Option<i64>) -> Outcome<Table> {
    let metadata = &head.metadata;
    let properties = Properties::of(metadata)?;
    let doubts = properties.upkeep.doubts.unconfirmed(confirmed_ms);
    let mut warnings = Vec::from_iter(doubts.map(|noted| noted.doubt.explanation()));
    if let backlog @ 1.. = head.backlog() {
        warnings.push(format!("the first commit has {backlog} records left"));
    }
    warnings.extend(properties.missing.iter().map(|(partition, gap)| {
        let (first, last) = (gap.start, gap.end - 1);
        format!("the table may lack offsets {first} to {last} of partition {partition}")
    }));
    warnings.extend(properties.lost.map(|partition| {
        format!("the table has stopped, because partition {partition} lost records")
    }));
    let mut schemas = metadata.schemas.iter();
    let schema = schemas.find(|it| it.schema_id == metadata.current_schema_id);
    let newest = metadata.snapshots.iter().rev().take(SNAPSHOTS_MAX);
    let snapshots = newest.map(|it| TableSnapshot {
        id: it.snapshot_id.to_string(),
        committed_ms: it.timestamp_ms,
        at: it.get(summary::AT).to_owned(),
        rows: it.get(summary::ROWS).parse().ok(),
        errors: it.get(summary::ERRORS).parse().ok(),
        size_bytes: it.get(summary::SIZE_BYTES).parse().ok(),
    });
    Ok(Table {
        kind: properties.definition.kind.to_string(),
        location,
        columns: schema.map_or(Value::Array(Vec::new()), |it| it.fields.clone()),
        snapshots: snapshots.collect(),
        warnings,
    })
}
