//! Renders the text of `/metrics`, one scrape at a time, and caches a result that was expensive.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Bytes;
use ottla_broker::observe::groups;
use ottla_metrics::{self as metrics, Detail, GroupBounds, TextFormat};
use parking_lot::Mutex;

use crate::permits::Permits;
use crate::problem::Answer;
use crate::process;
use crate::state::{Node, run_blocking};

/// How long a rendered response is reused if there are more partitions than are reported
/// individually. Rendering then occupies a core for many milliseconds, which can delay producers.
const SHARED_FOR: Duration = Duration::from_secs(1);

struct LastScrape {
    at: Instant,
    asked: (Detail, TextFormat),
    text: Bytes,
}

#[derive(Default)]
pub(crate) struct Scraper {
    /// Allows one scrape at a time, so that scrapes use at most one core.
    permit: Permits<1>,
    last: Arc<Mutex<Option<LastScrape>>>,
}

impl Scraper {
    pub(crate) async fn scrape(
        &self,
        node: Arc<Node>,
        detail: Detail,
        format: TextFormat,
    ) -> Answer<Bytes> {
        let last = Arc::clone(&self.last);
        run_blocking(&self.permit, move || {
            Ok(render(&node, &mut last.lock(), detail, format))
        })
        .await
    }
}

fn render(node: &Node, last: &mut Option<LastScrape>, detail: Detail, format: TextFormat) -> Bytes {
    let at = Instant::now();
    let asked = (detail, format);
    if let Some(last) = &*last
        && last.asked == asked
        && at < last.at + SHARED_FOR
    {
        return last.text.clone();
    }
    let counters = node.metrics.snapshot();
    let process = process::sample();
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
    let is_expensive =
        observation.partitions.len() > node.config.monitoring.metrics_partition_limit;
    *last = is_expensive.then(|| LastScrape {
        at,
        asked,
        text: text.clone(),
    });
    text
}
