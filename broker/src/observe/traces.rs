//! Request tracing. Every request has trace and span ids, which appear in its log lines. A sample
//! of Produce and Fetch requests also produces spans for a collector.
//!
//! The ids are derived from the connection id and the request number, and are computed only on
//! demand. Spans wait in a bounded queue that the server drains, so a slow or unavailable
//! collector causes only the loss of spans.

mod links;
pub mod otlp;
pub(crate) mod trace;

use std::time::Instant;

use ottla_config::Config;
use ottla_protocol::error::ErrorCode;
use parking_lot::Mutex;

use crate::request::request_id::{RequestId, SpanIds};
use otlp::Attribute;

/// The maximum number of spans queued for the collector. Further spans are dropped.
const QUEUE_MAX: usize = 8192;
/// The maximum number of partitions per request that get their own span.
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

/// The sampling configuration and the spans not yet sent.
pub struct Traces {
    /// Makes this process's ids differ from those of other processes.
    salt: u64,
    /// A request is sampled if the low 64 bits of its trace id are below this value.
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
