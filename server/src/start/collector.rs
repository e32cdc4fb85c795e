//! The thread that posts spans to `ottla.traces.endpoint`. What the collector does not take is
//! counted and not sent again: newer spans are worth more.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use ottla_replica::clock::{Clock as _, RealClock};

use super::threads::Crew;
use ottla_broker::broker::Broker;
use ottla_broker::traces::{Span, otlp};

const INTERVAL: Duration = Duration::from_millis(500);
const POST_MAX: Duration = Duration::from_secs(5);

/// Ends when this is dropped, without waiting for a collector that does not answer.
pub(super) struct CollectorThread(Crew);

impl CollectorThread {
    /// `None`: no endpoint is configured.
    pub(super) fn start(broker: &Arc<Broker>) -> io::Result<Option<CollectorThread>> {
        let Some(url) = broker.config.monitoring.traces_endpoint.clone() else {
            return Ok(None);
        };
        let config = ureq::Agent::config_builder().timeout_global(Some(POST_MAX));
        let agent = config.proxy(None).build().new_agent();
        let (broker, mut is_failing) = (Arc::clone(broker), false);
        let mut crew = Crew::new();
        crew.add("traces", move || {
            let spans = broker.traces.take();
            let count = spans.len();
            if count > 0 {
                let posted = post(&agent, &url, &body(&broker, spans));
                match &posted {
                    Ok(()) => broker.metrics.spans_sent(count),
                    Err(_) => broker.metrics.spans_dropped(count),
                }
                if let (Err(error), false) = (&posted, is_failing) {
                    tracing::warn!(
                        "spans are dropped until {url} takes them ({error}); \
                         ottla.traces.endpoint must name a collector's port for OTLP over HTTP, \
                         usually 4318"
                    );
                }
                is_failing = posted.is_err();
            }
            Some(broker.clock.now() + INTERVAL)
        })?;
        Ok(Some(CollectorThread(crew)))
    }
}

impl Drop for CollectorThread {
    fn drop(&mut self) {
        self.0.stop_until(RealClock.now());
    }
}

fn body(broker: &Broker, spans: Vec<Span>) -> Vec<u8> {
    let whose = vec![
        otlp::text("service.name", "ottla"),
        otlp::text("service.version", env!("CARGO_PKG_VERSION")),
        otlp::text("service.instance.id", broker.node_id),
        otlp::text("ottla.cluster.id", &broker.metadata.image().cluster_id),
    ];
    // The broker's wall clock counts milliseconds, and most spans are shorter.
    let (now, wall) = (broker.clock.now(), UNIX_EPOCH.elapsed().unwrap_or_default());
    let unix_nanos = |at: Instant| wall.saturating_sub(now - at).as_nanos() as u64;
    otlp::encode(whose, spans, unix_nanos)
}

fn post(agent: &ureq::Agent, url: &str, body: &[u8]) -> Result<(), ureq::Error> {
    let request = agent.post(url).content_type("application/x-protobuf");
    // Read to its end, so that the connection can be used again.
    request.send(body)?.body_mut().read_to_vec().map(drop)
}
