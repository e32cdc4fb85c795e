//! `/metrics`. It is rendered off the listener thread, because that takes a while with many
//! partitions.

use std::sync::{Arc, Once};

use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use ottla_metrics::{Detail, TextFormat};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::input::{Query, accepted};
use crate::problem::Answer;
use crate::scrape::Scraper;
use crate::session::Unauthenticated;
use crate::state::NodeExtractor;

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum Depth {
    Partition,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Scrape {
    /// `partition`: reports every partition and group individually, however many there are.
    detail: Option<Depth>,
}

pub(crate) async fn scrape(
    node: NodeExtractor,
    State(scraper): State<Arc<Scraper>>,
    unauthenticated: Option<Extension<Unauthenticated>>,
    headers: HeaderMap,
    Query(query): Query<Scrape>,
) -> Answer<Response> {
    let format = TextFormat::accepted(accepted(&headers));
    let detail = match query.detail {
        _ if unauthenticated.is_some() => Detail::Nameless,
        Some(Depth::Partition) => Detail::Partition,
        None => Detail::UpTo(node.config.monitoring.metrics_partition_limit),
    };
    if unauthenticated.is_some() && node.must_be_ready().is_ok() {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            tracing::warn!(
                "/metrics was read without a login, so all topic and group series were left out; \
                 give the scraper a user with DESCRIBE on the cluster"
            );
        });
    }
    let text = scraper.scrape(node.0, detail, format).await?;
    Ok(([(header::CONTENT_TYPE, format.content_type())], text).into_response())
}
