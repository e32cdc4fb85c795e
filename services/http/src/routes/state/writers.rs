//! Lists who has written a topic in a period, and what each writer has changed.

use axum::Json;
use ottla_admin::writers::Summary;
use ottla_client::cut;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::feature_level;
use crate::decode::{Decode, Format, decoder, formats};
use crate::input::{Path, Query};
use crate::problem::Answer;
use crate::rebuilds::{Rebuild, Step};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Period {
    /// The cut after which the period begins: a time, an age, or offsets. A cut before the window
    /// stands for the window's start.
    from: String,
    /// The cut at which it ends. The default is `latest`.
    to: Option<String>,
    /// The format in which values are stored.
    value_format: Option<Format>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Writers {
    from: String,
    to: String,
    /// Each has `user` and `client_id`, which are `null` for all unknown writers together; the
    /// numbers of its `writes`, of the `keys` that they changed, and of those `added` and
    /// `deleted`; its `fields`, each with `field` and `keys`, and `has_more_fields`; the append
    /// times `first` and `last`; and the cut `from` before its first write.
    #[schemars(with = "Vec<Value>")]
    writers: Vec<Summary>,
    /// The number of writes of further writers, beyond the first 1,000.
    more_writes: u64,
}

pub(crate) async fn writers(
    Path(topic): Path<String>,
    Query(period): Query<Period>,
    mut rebuild: Rebuild,
) -> Answer<Json<Writers>> {
    let from = cut::parse(&period.from)?;
    let to = period.to.filter(|to| !to.is_empty());
    let to = cut::parse(to.as_deref().unwrap_or("latest"))?;
    let level = feature_level(&rebuild.node)?;
    let mut codec =
        decoder(&rebuild.node, Some(Decode::Json)).with_formats(formats(None, period.value_format));
    let work = rebuild.step(Step::Pass, move |brokers| {
        Ok(ottla_admin::writers::writers(
            brokers,
            &mut codec,
            &topic,
            [&from, &to],
            level,
        ))
    });
    let found = work.await??;
    Ok(Json(Writers {
        from: cut::name(&found.from),
        to: cut::name(&found.to),
        writers: found.writers,
        more_writes: found.more_writes,
    }))
}
