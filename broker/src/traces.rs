//! Traces: every request has ids, which the log lines about it carry; a sample of Produce and Fetch
//! requests also leaves spans for a collector.
//!
//! Ids follow from the number of the connection and of the request, and are worked out only when
//! somebody wants them. Spans wait in a bounded queue, which `start/collector.rs` empties: a
//! collector that is slow or gone costs spans and nothing else.

mod links;
pub mod otlp;
pub(crate) mod trace;

use std::time::Instant;

use ottla_config::Config;
use ottla_protocol::error::ErrorCode;
use parking_lot::Mutex;

use crate::request_id::{RequestId, SpanIds};
use otlp::Attribute;

/// Spans that wait for the collector; what comes beyond is dropped.
const QUEUE_MAX: usize = 8192;
/// Of a request with more partitions, the first so many are shown.
const PARTITIONS_MAX: usize = 32;

pub struct Span {
    name: &'static str,
    ids: SpanIds,
    parent: Option<u64>,
    began: Instant,
    ended: Instant,
    attributes: Vec<Attribute>,
    links: Vec<SpanIds>,
    error: ErrorCode,
}

/// What is sampled, and the spans that are not sent yet.
pub struct Traces {
    /// Makes the ids of this process differ from those of others.
    salt: u64,
    /// A request is sampled if the low half of its trace id is below this.
    threshold: u64,
    queue: Mutex<Vec<Span>>,
}

impl Traces {
    pub(crate) fn new(config: &Config, salt: u64) -> Traces {
        let ratio = config
            .monitoring
            .traces_endpoint
            .as_ref()
            .map_or(0.0, |_| config.monitoring.traces_sample_ratio);
        Traces {
            salt,
            threshold: (ratio * u64::MAX as f64) as u64,
            queue: Mutex::default(),
        }
    }

    pub(crate) fn request(&self, connection: u64, number: u64) -> RequestId {
        RequestId {
            salt: self.salt,
            connection,
            number,
        }
    }

    pub fn take(&self) -> Vec<Span> {
        std::mem::take(&mut self.queue.lock())
    }

    #[inline]
    fn sample_current(&self) -> Option<SpanIds> {
        if self.threshold == 0 {
            return None;
        }
        let ids = RequestId::current()?.ids();
        ((ids.trace as u64) < self.threshold).then_some(ids)
    }
}
