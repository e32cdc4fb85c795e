//! Shows, for each field of a key, the record that last changed it.

use axum::Json;
use axum::http::Uri;
use ottla_client::cut;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use super::params::{When, topic_and_key};
use super::revert::LISTED_BYTES_MAX;
use crate::decode::{Decode, Format, decoder, formats};
use crate::input::Query;
use crate::problem::{Answer, Problem};
use crate::rebuilds::{Rebuild, Step};
use crate::state::{CLIENT_ID, TIMEOUT};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Asked {
    #[serde(flatten)]
    when: When,
    /// The key is given in base64. Needs no value.
    base64: Option<String>,
    /// The format in which keys are stored.
    key_format: Option<Format>,
    /// The format in which values are stored.
    value_format: Option<Format>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Blame {
    at: String,
    /// Each has `field` and `value`, and the record's `partition`, `offset`, `since`,
    /// `producer_id`, `transactional_id`, `headers`, `user` and `client_id`. The last two are
    /// `null` if the writer is unknown. `exact` is false if a removed record may have made the
    /// change.
    #[schemars(with = "Vec<Value>")]
    fields: Vec<Box<RawValue>>,
    /// The number of fields that are left out, because the response has reached 4 MiB.
    more_fields: usize,
}

pub(crate) async fn blame(
    uri: Uri,
    Query(asked): Query<Asked>,
    mut rebuild: Rebuild,
) -> Answer<Json<Blame>> {
    let (topic, key) = topic_and_key(&uri, asked.base64.as_deref(), asked.key_format)?;
    let cut = asked
        .when
        .resolve_for_key(&topic, &key, &mut rebuild)
        .await?;
    let node = rebuild.node.clone();
    let work = move |brokers: &mut dyn ottla_state::Brokers| {
        let mut cluster = node.connect(CLIENT_ID, TIMEOUT)?;
        let mut codec = decoder(&node, Some(Decode::Json))
            .with_formats(formats(asked.key_format, asked.value_format));
        let all =
            ottla_admin::blame::blame(brokers, Some(&mut cluster), &mut codec, &cut, &[&key])?;
        let mut fields = Vec::new();
        let mut size_bytes = 0;
        while size_bytes < LISTED_BYTES_MAX
            && let Some(one) = all.get(fields.len())
        {
            let json = to_raw_value(&one.to_json()).map_err(|_| Problem::internal())?;
            size_bytes += json.get().len();
            fields.push(json);
        }
        Ok(Json(Blame {
            at: cut::name(&cut),
            more_fields: all.len() - fields.len(),
            fields,
        }))
    };
    rebuild
        .step(Step::Key, move |brokers| Ok(work(brokers)))
        .await?
}
