//! `/metrics`, made beside the listeners' thread: with many partitions it takes a while.

use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use axum::Extension;
use axum::body::Bytes;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use ottla_broker::observe::groups;
use ottla_metrics::{self as metrics, Detail, GroupBounds, TextFormat};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::input::{Query, accepted};
use crate::problem::Answer;
use crate::process;
use crate::state::{Node, This, in_turn};
use crate::visit::Stranger;

/// With more partitions than are shown one by one an answer takes a core for many milliseconds,
/// during which producers may wait for it. So it also serves those who ask soon after.
const SHARED_FOR: Duration = Duration::from_secs(1);

pub(crate) struct LastScrape {
    at: Instant,
    asked: (Detail, TextFormat),
    text: Bytes,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum Depth {
    Partition,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Scrape {
    /// `partition`: every partition and group one by one, however many there are.
    detail: Option<Depth>,
}

pub(crate) async fn scrape(
    node: This,
    stranger: Option<Extension<Stranger>>,
    headers: HeaderMap,
    Query(query): Query<Scrape>,
) -> Answer<Response> {
    let format = TextFormat::accepted(accepted(&headers));
    let detail = match query.detail {
        _ if stranger.is_some() => Detail::Nameless,
        Some(Depth::Partition) => Detail::Partition,
        None => Detail::UpTo(node.config.monitoring.metrics_partition_limit),
    };
    if stranger.is_some() && node.must_be_ready().is_ok() {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            tracing::warn!(
                "/metrics was read without a login, and left out all series of topics and groups; \
                 give the scraper a user with DESCRIBE on the cluster"
            );
        });
    }
    let shared = Arc::clone(&node);
    let text = in_turn(&node.scrapes, move || Ok(render(&shared, detail, format))).await?;
    Ok(([(header::CONTENT_TYPE, format.content_type())], text).into_response())
}

fn render(node: &Node, detail: Detail, format: TextFormat) -> Bytes {
    let (at, asked, mut last) = (Instant::now(), (detail, format), node.last_scrape.lock());
    if let Some(last) = &*last
        && last.asked == asked
        && at < last.at + SHARED_FOR
    {
        return last.text.clone();
    }
    let (counters, process) = (node.metrics.snapshot(), process::sample());
    let mut observation = node.observation();
    let (groups, offsets) = match detail {
        Detail::Partition => (usize::MAX, usize::MAX),
        Detail::Nameless => (0, 0),
        Detail::UpTo(partitions) => (node.config.monitoring.metrics_group_limit, partitions),
    };
    if let Ok(broker) = node.broker() {
        observation.groups = groups::sample(&broker, GroupBounds { groups, offsets });
    }
    let text = metrics::render(&counters, &observation, process.as_ref(), detail);
    let text = Bytes::from(match format {
        TextFormat::Plain => metrics::plain(&text),
        _ => text,
    });
    let is_dear = observation.partitions.len() > node.config.monitoring.metrics_partition_limit;
    *last = is_dear.then(|| LastScrape {
        at,
        asked,
        text: text.clone(),
    });
    text
}
