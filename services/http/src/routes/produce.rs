//! `POST /produce/{topic}`. Clients retry after an error, so an error is returned only if none of
//! the records is stored. If the outcome is unknown, the response says so.

pub(crate) mod plan;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ottla_admin::exported_partitions::{ExportedPartitions, ScatteredKeys, is_exported};
use ottla_broker::observe::panics;
use ottla_client::data_format::Formats;
use ottla_client::error::Error;
use ottla_client::producer::{DeliveryResult, Producer};
use ottla_client::record::Record;
use ottla_client::record::decoded::Decoded;
use ottla_protocol::schema_id::Part;
use ottla_registry::import::Rule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::decode::{Format, formats};
use crate::encode::{encode, encoder};
use crate::idempotency::{Keys, Receipt};
use crate::input::{Path, Query, Text, check_name};
use crate::limits::LARGE_BODY_BYTES_MAX;
use crate::message::ProduceBody;
use crate::problem::{Answer, PROBLEM_JSON, Problem};
use crate::producers::{self, Producers};
use crate::session::UserSession;
use crate::state::run_blocking;

pub(crate) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";

#[derive(Clone, Hash, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProduceOptions {
    /// Consumers with `read_committed` see all of the messages or none. Requires `transaction_id`
    /// in the body.
    transactional: Option<bool>,
    /// Encodes each value, which is JSON or a string that contains JSON, with this schema: an id,
    /// or `latest` for the subject `TOPIC-value`. If one does not fit, nothing is stored.
    value_schema: Option<String>,
    /// The same for keys, with the subject `TOPIC-key`.
    key_schema: Option<String>,
    /// The Protobuf message type of values. The default is the first in the schema.
    value_message: Option<String>,
    /// The same for keys.
    key_message: Option<String>,
    /// With `false`, exported records that name no schema are stored as they are, also in a topic
    /// that has one.
    encode: Option<bool>,
    /// Stores each key in this format, such as `long` for Kafka's LongSerializer.
    key_format: Option<Format>,
    /// The same for values.
    value_format: Option<Format>,
}

impl ProduceOptions {
    async fn encode(
        self,
        node: &UserSession,
        topic: &str,
        mut parsed: ProduceBody,
    ) -> Answer<ProduceBody> {
        let is_plain = |one: &Record| one.offset < 0 && one.decoded == Decoded::default();
        let formats = formats(self.key_format, self.value_format);
        if self.key_schema.is_none()
            && formats == Formats::default()
            && self.value_schema.is_none()
            && parsed.records.iter().all(is_plain)
        {
            return Ok(parsed);
        }
        let user = node.clone();
        let topic = topic.to_owned();
        let parts = [
            (Part::Key, self.key_schema, self.key_message),
            (Part::Value, self.value_schema, self.value_message),
        ];
        run_blocking(&node.schema_reads, move || {
            for (part, named, message) in parts {
                if named.is_some() && formats.of(part).is_some() {
                    let name = part.name();
                    let detail = format!("{name}_schema and {name}_format exclude each other");
                    return Err(Problem::usage(detail));
                }
                let named = named.map(|named| encoder(&user, &topic, part, &named, message));
                let rule = Rule::new(&user, &topic, part, named.transpose()?, "?encode=false")
                    .with_format(formats.of(part));
                // An unencoded record that returns to its own topic stays as it was.
                let uses_subject =
                    |it: &Record| self.encode != Some(false) && it.offset >= 0 && it.topic != topic;
                encode(rule, uses_subject, &mut parsed.records)?;
            }
            Ok(parsed)
        })
        .await
    }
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
    /// For exported records: a key is in several partitions, so its last value may differ.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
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
    Query(options): Query<ProduceOptions>,
    request: Request,
) -> Answer<Response> {
    ottla_admin::own_topics::refuse("producing to", &topic)?;
    let key = request.headers().get(IDEMPOTENCY_KEY);
    let key: Option<Arc<str>> = key.map(|key| key.as_bytes().escape_ascii().to_string().into());
    key.iter()
        .try_for_each(|key| check_name(IDEMPOTENCY_KEY, key))?;
    let Text {
        utf8,
        memory_permit,
    } = Text::read(request.into_body(), LARGE_BODY_BYTES_MAX, &node).await?;
    let parsed = ProduceBody::parse(&utf8)?;
    if options
        .transactional
        .is_some_and(|wanted| wanted != parsed.transaction_id.is_some())
    {
        return Err(Problem::usage(
            "?transactional=true and a transaction_id in the body must be used together",
        ));
    }
    let own = |key| Arc::from(format!("{:?} {key}", node.principal()));
    let request = (
        &topic,
        utf8,
        ProduceOptions {
            transactional: None,
            ..options.clone()
        },
    );
    let key = key.map(|key| (own(key), keys.fingerprint(request)));
    let permit = producers.admit()?;
    // A separate task continues after the client disconnects, so that a retry finds the cached
    // response.
    let stored = tokio::spawn(panics::catch_async(async move {
        let _held_until_done = (memory_permit, permit);
        let store = async {
            let mut parsed = options.encode(&node, &topic, parsed).await?;
            let warning = place_exported(&node, &topic, &mut parsed.records).await?;
            store(&producers, &node, &topic, parsed, warning).await
        };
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

/// Lets the keys choose the partitions if the records are from a topic with other partitions.
/// Returns a warning for the response.
async fn place_exported(
    node: &UserSession,
    topic: &str,
    records: &mut [Record],
) -> Answer<Option<String>> {
    if !records.iter().any(is_exported) {
        return Ok(None);
    }
    let mut partitions = ExportedPartitions::default();
    let mut scattered = ScatteredKeys::default();
    for record in records.iter().filter(|record| is_exported(record)) {
        partitions.note(record, topic);
        scattered.note(record, record.partition);
    }
    let topic = topic.to_owned();
    let fit = node.with_client(move |mut cluster| Ok(partitions.fit(&mut cluster, &topic)?));
    if !fit.await? {
        for record in records.iter_mut().filter(|record| is_exported(record)) {
            record.partition = -1;
        }
    }
    Ok(scattered.warning(false))
}

async fn store(
    producers: &Arc<Producers>,
    node: &UserSession,
    topic: &str,
    parsed: ProduceBody,
    warning: Option<String>,
) -> Answer<Receipt> {
    let results = match parsed.transaction_id {
        None => producers::send(producers, node, topic, parsed.records).await?,
        Some(id) => {
            check_name("transaction_id", &id)?;
            let topic = topic.to_owned();
            let records = parsed.records;
            node.with_client(move |cluster| Ok(Producer::transact(cluster, &id, &topic, &records)?))
                .await?
        }
    };
    receipt(topic, &results, warning)
}

fn receipt(topic: &str, results: &[DeliveryResult], warning: Option<String>) -> Answer<Receipt> {
    let stored = results
        .iter()
        .filter(|result| matches!(result, DeliveryResult::Stored { .. }))
        .count();
    if stored == 0 {
        let unknown = results
            .iter()
            .find(|result| matches!(result, DeliveryResult::Unknown(_)));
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
            warning,
        },
    ))
}

fn to_result(result: &DeliveryResult) -> Placed {
    let error = match *result {
        DeliveryResult::Stored { partition, offset } => {
            return Placed::Stored { partition, offset };
        }
        DeliveryResult::Refused(ref error) => Error::clone(error).into(),
        DeliveryResult::Unknown(ref error) => Problem::from(Error::clone(error)).with_status(
            StatusCode::GATEWAY_TIMEOUT,
            "the message may have been stored: check the topic before sending it again",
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
