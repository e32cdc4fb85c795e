//! Plans the write of one message. Clients hash keys differently, and topics gain partitions, so
//! the partition of a key is looked up in the topic.

use std::time::Duration;

use axum::Json;
use axum::extract::Request;
use ottla_client::error::Error;
use ottla_client::record::Record;
use ottla_client::row;
use ottla_security::acl::{Operation, ResourceType};
use ottla_state::placement::partition_of_key;
use ottla_state::topic::ResolvedCut;
use ottla_state::{At, Brokers, StateError};
use schemars::JsonSchema;
use serde::Serialize;

use super::ProduceOptions;
use crate::decode::{Decode, decoder, formats};
use crate::field_changes::FieldChanges;
use crate::input::{Path, Query, Text};
use crate::limits::LARGE_BODY_BYTES_MAX;
use crate::message::{ProduceBody, RecordSchema};
use crate::problem::{Answer, Problem};
use crate::rebuilds::{Rebuild, Step};
use crate::state::run_blocking;

/// A message that names its partition needs no lookup, so it does not wait for a long one.
const OPTIONAL_LOOKUP: Duration = Duration::from_secs(5);

#[derive(Serialize, JsonSchema)]
pub(crate) struct WritePlan {
    /// The partition to name in the request that writes the message. `null` means any.
    partition: Option<i32>,
    /// `request`, `key` for the partition of the key's last record, `hash`, or `any`.
    chosen_by: &'static str,
    /// The key's last record, decoded as text. It may be a tombstone.
    #[schemars(with = "Option<RecordSchema>")]
    last: Option<Record>,
    #[serde(flatten)]
    changes: FieldChanges,
    warnings: Vec<String>,
}

#[derive(Default)]
struct Stored {
    last: Option<Record>,
    /// All partitions that have a record of the key.
    partitions: Vec<i32>,
}

pub(crate) async fn plan(
    Path(topic): Path<String>,
    Query(options): Query<ProduceOptions>,
    mut rebuild: Rebuild,
    request: Request,
) -> Answer<Json<WritePlan>> {
    let node = rebuild.node.clone();
    ottla_admin::own_topics::refuse("producing to", &topic)?;
    node.would_be_allowed(Operation::Write, ResourceType::Topic, &topic)?;
    let body = Text::read(request.into_body(), LARGE_BODY_BYTES_MAX, &node).await?;
    let parsed = ProduceBody::parse(&body.utf8)?;
    let formats = formats(options.key_format, options.value_format);
    let records = options.encode(&node, &topic, parsed).await?.records;
    let Ok([record]) = <[Record; 1]>::try_from(records) else {
        return Err(Problem::usage("a plan is for exactly one message"));
    };
    let names = [topic.clone()];
    let found = node.ask(move |cluster| Ok(cluster.existing_topics(&names)?.pop()));
    let count = found.await?.ok_or_else(Problem::internal)?.partitions.len();
    let named = Some(record.partition).filter(|partition| *partition >= 0);
    if named.unwrap_or(0) as usize >= count {
        return Err(Error::no_partition(&topic, record.partition, count).into());
    }
    let mut warnings = Vec::new();
    let stored = match look_up(&mut rebuild, &topic, &record).await {
        Ok(stored) => stored,
        Err(problem) if named.is_some() || problem.status == 403 => {
            let why = problem.detail;
            warnings.push(format!("the key may be in another partition: {why}"));
            Stored::default()
        }
        Err(mut problem) => {
            problem.hint = "the key cannot be looked up; try again, or name a partition".into();
            return Err(problem);
        }
    };
    let (partition, chosen_by) = match (named, &stored.last, &record.key) {
        (Some(_), ..) => (named, "request"),
        (_, Some(last), _) => (Some(last.partition), "key"),
        (_, _, Some(key)) => (Some(partition_of_key(key, count as i32)), "hash"),
        _ => (None, "any"),
    };
    let others = stored
        .partitions
        .iter()
        .filter(|it| Some(**it) != partition);
    warnings.extend(others.map(|other| {
        format!("partition {other} has a record of this key, which this one does not replace")
    }));
    let mut decoder = decoder(&node, Some(Decode::Text)).with_formats(formats);
    run_blocking(&node.schema_reads, move || {
        let [last, next] = [stored.last, Some(record)].map(|record| {
            let topic = topic.clone();
            let mut one = std::iter::once(Record { topic, ..record? });
            decoder.portion(&mut one).next()
        });
        let [before, after] = [&last, &next].map(|record| {
            let record = record.as_ref()?;
            let decoded = record.decoded.value.as_ref().map(|it| it.text.as_bytes());
            decoded.or(record.value.as_deref())
        });
        Ok(Json(WritePlan {
            changes: FieldChanges::between(before, after),
            partition,
            chosen_by,
            last,
            warnings,
        }))
    })
    .await
}

async fn look_up(rebuild: &mut Rebuild, topic: &str, record: &Record) -> Answer<Stored> {
    let Some(key) = record.key.clone() else {
        return Ok(Stored::default());
    };
    let node = &rebuild.node;
    node.would_be_allowed(Operation::Read, ResourceType::Topic, topic)?;
    let topic = topic.to_owned();
    let lookup = rebuild.step(Step::Key, move |brokers| stored(brokers, &topic, &key));
    if record.partition < 0 {
        return lookup.await;
    }
    let found = tokio::time::timeout(OPTIONAL_LOOKUP, lookup).await;
    found.map_err(|_| Problem::busy("the search for it takes too long"))?
}

fn stored(brokers: &mut dyn Brokers, topic: &str, key: &[u8]) -> Result<Stored, StateError> {
    let cut = ResolvedCut::at(brokers, topic, &At::Latest)?;
    let found = cut.get(brokers, &[key])?;
    let mut last = found.entry;
    if last.is_none() {
        // A deleted key belongs to the partition of its tombstone.
        let mut entries = cut.history(brokers, &[key])?.into_entries();
        while let Some(entry) = entries.next(brokers)? {
            last = Some(entry);
        }
    }
    let others = found.others.iter().map(|it| it.partition);
    Ok(Stored {
        partitions: others.chain(last.as_ref().map(|it| it.partition)).collect(),
        last: last.map(|entry| row::of_entry(&entry).into_record()),
    })
}
