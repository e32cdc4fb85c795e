//! The thread that posts spans to `ottla.traces.endpoint`. Spans that the collector does not accept
//! are counted and not retried, because newer spans are more useful.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use ottla_metrics::Metrics;
use ottla_replica::task::{Executor, Task};

use ottla_broker::broker::Broker;
use ottla_broker::observe::traces::{Span, Traces, otlp};

const INTERVAL: Duration = Duration::from_millis(500);
const POST_MAX: Duration = Duration::from_secs(5);

pub(super) struct TraceExporter {
    traces: Arc<Traces>,
    metrics: Arc<Metrics>,
    node_id: i32,
    cluster_id: Arc<str>,
    agent: ureq::Agent,
    url: String,
    is_failing: bool,
}

impl TraceExporter {
    /// Returns `None` if no endpoint is configured.
    pub(super) fn new(broker: &Broker) -> Option<TraceExporter> {
        let url = broker.config.monitoring.traces_endpoint.clone()?;
        let config = ureq::Agent::config_builder().timeout_global(Some(POST_MAX));
        Some(TraceExporter {
            traces: Arc::clone(&broker.traces),
            metrics: Arc::clone(&broker.metrics),
            node_id: broker.node_id.0,
            cluster_id: Arc::clone(&broker.metadata.image().cluster_id),
            agent: config.proxy(None).build().new_agent(),
            url,
            is_failing: false,
        })
    }

    fn encode(&self, spans: Vec<Span>, now: Instant) -> Vec<u8> {
        let resource = vec![
            otlp::text("service.name", "ottla"),
            otlp::text("service.version", env!("CARGO_PKG_VERSION")),
            otlp::text("service.instance.id", self.node_id),
            otlp::text("ottla.cluster.id", &self.cluster_id),
        ];
        // Use the system time directly: the broker's wall clock has millisecond resolution, and
        // most spans are shorter than that.
        let wall = UNIX_EPOCH.elapsed().unwrap_or_default();
        let unix_nanos = |at: Instant| wall.saturating_sub(now - at).as_nanos() as u64;
        otlp::encode(resource, spans, unix_nanos)
    }
}

impl Task for TraceExporter {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let spans = self.traces.take();
        let count = spans.len();
        if count > 0 {
            let url = &self.url;
            let posted = post(&self.agent, url, &self.encode(spans, executor.now()));
            match &posted {
                Ok(()) => self.metrics.spans_sent(count),
                Err(_) => self.metrics.spans_dropped(count),
            }
            if let (Err(error), false) = (&posted, self.is_failing) {
                tracing::warn!(
                    "could not send spans to {url}, so they are dropped ({error}); \
                     ottla.traces.endpoint must name a collector's port for OTLP over HTTP, \
                     usually 4318"
                );
            }
            self.is_failing = posted.is_err();
        }
        Some(executor.now() + INTERVAL)
    }
}

fn post(agent: &ureq::Agent, url: &str, body: &[u8]) -> Result<(), ureq::Error> {
    let request = agent.post(url).content_type("application/x-protobuf");
    // Read the response to its end, so that the connection can be reused.
    request.send(body)?.body_mut().read_to_vec().map(drop)
}
