//! The broker's metrics. `METRICS` has one row per metric family (name, unit, labels, help text,
//! and the source of its samples). `/metrics`, the reference page and the check of the dashboards
//! are derived from it.
//!
//! This crate owns the counters that the data path increments. They are plain relaxed atomics,
//! without locks or lookups by label. Broker-wide counters that every request updates are kept per
//! thread (`striped.rs`). All other values (sizes, offsets, brokers) are read at scrape time. A
//! value that appears under several names (Ottla's, kafka_exporter's, the JMX exporter's) is read
//! once per scrape, so the families always agree. The crate has no clocks, sockets or HTTP: callers
//! pass in durations.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

mod counters;
pub mod document;
mod exposition;
pub mod groups;
pub mod histogram;
pub mod last_hour;
mod observation;
mod recent;
mod shares;
mod striped;
mod table;

pub use exposition::{Detail, TextFormat, plain, render};
pub use observation::{
    ArchiveSample, BrokerSample, CertificateSample, CleanerSample, GroupBounds, GroupSample,
    GroupsSample, LinkSample, LogDirSample, LogSample, Observation, OffsetSample, PartitionSample,
    ProcessSample, QuorumSample, ScrubSample, TierSample,
};
pub use table::{METRICS, Metric, MetricKind};

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ottla_storage::log::Reason;
use parking_lot::Mutex;

use counters::{Snapshot, counters};
use groups::{GroupCounters, GroupCounts};
use histogram::{Histogram, HistogramSnapshot};
use recent::{Latencies, Recent};
use shares::{ShareCounters, ShareCounts};
use striped::Striped;

/// The number of API keys that have a latency histogram. A request with a higher key is counted
/// only through its connection's close reason.
const API_KEYS_MAX: usize = 128;

/// The values of the label `quota`.
const QUOTAS: [&str; 5] = [
    "producer_byte_rate",
    "consumer_byte_rate",
    "request_percentage",
    "controller_mutation_rate",
    "connection_creation_rate",
];

counters! {
    /// The broker's counters, shared by all code that serves requests. An increment costs a few
    /// nanoseconds.
    pub struct Metrics;

    /// A snapshot of [`Metrics`].
    #[derive(Clone, Debug, Default)]
    pub struct MetricsSnapshot;

    /// The latency histograms by API key. A snapshot has only the APIs that have received requests.
    requests: RequestLatencies => Latencies,
    /// Error counts by API key and error code. Errors are rare, so a lock is cheap enough.
    request_errors: Mutex<BTreeMap<(i16, i16), u64>> => BTreeMap<(i16, i16), u64>,
    /// The closed connections by reason. They are read before `connections_opened`, so that a
    /// concurrent connection counts as open and the difference is never negative.
    connections_closed: Mutex<BTreeMap<&'static str, u64>> => BTreeMap<&'static str, u64>,
    connections_opened: AtomicU64 => u64,
    received_bytes: Striped<AtomicU64> => u64,
    sent_bytes: Striped<AtomicU64> => u64,
    flushes: Histogram => HistogramSnapshot,
    flush_failures: AtomicU64 => u64,
    cold_reads: Histogram => HistogramSnapshot,
    cold_read_bytes: AtomicU64 => u64,
    zeros_bytes: AtomicU64 => u64,
    journal_bytes: AtomicU64 => u64,
    opened: Histogram => HistogramSnapshot,
    slowed: AtomicU64 => u64,
    throttled: [AtomicU64; QUOTAS.len()] => [u64; QUOTAS.len()],
    replicated_bytes: Striped<AtomicU64> => u64,
    isr_shrinks: AtomicU64 => u64,
    isr_expands: AtomicU64 => u64,
    unclean_elections: AtomicU64 => u64,
    spans_sent: AtomicU64 => u64,
    spans_dropped: AtomicU64 => u64,
    audit_lost: AtomicU64 => u64,
    pub groups: GroupCounters => GroupCounts,
    pub shares: ShareCounters => ShareCounts,
    /// The number of segments and bytes that retention deleted, by reason.
    expired: Mutex<BTreeMap<Reason, (u64, u64)>> => BTreeMap<Reason, (u64, u64)>,
}

/// One latency histogram per API key.
#[derive(Debug)]
struct RequestLatencies {
    by_api_key: Box<[Histogram]>,
    recent: Mutex<Recent>,
}

impl Default for RequestLatencies {
    fn default() -> RequestLatencies {
        RequestLatencies {
            by_api_key: (0..API_KEYS_MAX).map(|_| Histogram::default()).collect(),
            recent: Mutex::default(),
        }
    }
}

impl RequestLatencies {
    /// Returns the histograms of the APIs that have received requests.
    fn snapshot(&self) -> Latencies {
        let all = (0..).zip(self.by_api_key.iter().map(Histogram::snapshot));
        all.filter(|(_, histogram)| histogram.count() > 0).collect()
    }
}

impl Metrics {
    pub fn new() -> Metrics {
        Metrics::default()
    }

    /// Records a completed request, including one without a response. `took` is the time from
    /// reading its last byte to handing the response to the socket.
    pub fn request(&self, api_key: i16, took: Duration) {
        let index = usize::try_from(api_key).unwrap_or(usize::MAX);
        if let Some(histogram) = self.requests.by_api_key.get(index) {
            histogram.record(took);
        }
    }

    /// Counts an error code in the response to a request, or to one of its partitions.
    pub fn request_error(&self, api_key: i16, error_code: i16) {
        let mut errors = self.request_errors.lock();
        *errors.entry((api_key, error_code)).or_default() += 1;
    }

    pub fn connection_opened(&self) {
        add(&self.connections_opened, 1);
    }

    /// Counts a closed connection. `reason` is the label of a `CloseReason`. A rejected connection
    /// counts as both opened and closed.
    pub fn connection_closed(&self, reason: &'static str) {
        *self.connections_closed.lock().entry(reason).or_default() += 1;
    }

    pub fn received_bytes(&self, bytes: usize) {
        self.received_bytes.add(bytes as u64);
    }

    pub fn sent_bytes(&self, bytes: usize) {
        self.sent_bytes.add(bytes as u64);
    }

    /// Records a sync of a log, successful or not.
    pub fn flush(&self, took: Duration, succeeded: bool) {
        self.flushes.record(took);
        if !succeeded {
            add(&self.flush_failures, 1);
        }
    }

    /// Records how long a request waited for a read on a disk I/O thread, and how many bytes of
    /// records the read returned.
    pub fn cold_read(&self, waited: Duration, found_bytes: u64) {
        self.cold_reads.record(waited);
        add(&self.cold_read_bytes, found_bytes);
    }

    /// Counts a block that was written to a log directory's journal.
    pub fn wrote_journal(&self, bytes: u64) {
        add(&self.journal_bytes, bytes);
    }

    /// Counts zeros that were written ahead of a log's data to make small syncs cheaper.
    pub fn wrote_zeros(&self, bytes: u64) {
        add(&self.zeros_bytes, bytes);
    }

    /// Records the time spent validating or recompressing a batch outside the data path.
    pub fn opened(&self, took: Duration) {
        self.opened.record(took);
    }

    /// Counts a client that exceeded a quota. `quota` is the quota's key, such as
    /// `producer_byte_rate`.
    pub fn throttled(&self, quota: &str) {
        if let Some(at) = QUOTAS.iter().position(|key| *key == quota) {
            add(&self.throttled[at], 1);
        }
    }

    /// Counts a batch whose acknowledgement is delayed because its disk has too many dirty bytes.
    pub fn slowed(&self) {
        add(&self.slowed, 1);
    }

    /// Counts the expired segments of one log, each given with its reason and size.
    pub fn expired(&self, segments: &[(Reason, u64)]) {
        let mut expired = self.expired.lock();
        for (reason, size_bytes) in segments {
            let (segments, bytes) = expired.entry(*reason).or_default();
            *segments += 1;
            *bytes += size_bytes;
        }
    }

    /// Counts bytes sent to a follower.
    pub fn replicated_bytes(&self, bytes: u64) {
        self.replicated_bytes.add(bytes);
    }

    /// Counts an ISR shrink or expansion of a partition that this broker leads.
    pub fn isr_changed(&self, shrank: bool, grew: bool) {
        add(&self.isr_shrinks, shrank.into());
        add(&self.isr_expands, grew.into());
    }

    /// Counts an unclean election that has made this broker a leader.
    pub fn elected_uncleanly(&self) {
        add(&self.unclean_elections, 1);
    }

    pub fn spans_sent(&self, count: usize) {
        add(&self.spans_sent, count as u64);
    }

    pub fn spans_dropped(&self, count: usize) {
        add(&self.spans_dropped, count as u64);
    }

    pub fn audit_lost(&self, count: usize) {
        add(&self.audit_lost, count as u64);
    }

    /// Returns the latencies of one API's requests since the start.
    pub fn latencies_of(&self, api_key: i16) -> HistogramSnapshot {
        let index = usize::try_from(api_key).unwrap_or(usize::MAX);
        let histogram = self.requests.by_api_key.get(index);
        histogram.map(Histogram::snapshot).unwrap_or_default()
    }

    /// Returns the request latencies of about the last minute.
    pub fn recent_requests(&self, now: Instant) -> Latencies {
        let mut recent = self.requests.recent.lock();
        recent.of(self.requests.snapshot(), now)
    }
}

impl MetricsSnapshot {
    pub fn connections_open(&self) -> u64 {
        self.connections_opened
            .saturating_sub(self.connections_closed.values().sum())
    }
}

/// The counters of one partition. They are allocated by the first count, and dropped with the
/// partition.
#[derive(Debug, Default)]
pub struct PartitionCounters(std::sync::OnceLock<Box<UsedPartitionCounters>>);

counters! {
    /// The content of [`PartitionCounters`].
    pub struct UsedPartitionCounters;

    /// A snapshot of [`PartitionCounters`].
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct PartitionCounts;

    messages_in: AtomicU64 => u64,
    bytes_in: AtomicU64 => u64,
    produce_requests: AtomicU64 => u64,
    produce_failures: AtomicU64 => u64,
    messages_out: AtomicU64 => u64,
    bytes_out: AtomicU64 => u64,
    fetch_requests: AtomicU64 => u64,
    fetch_failures: AtomicU64 => u64,
}

fn add(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Ordering::Relaxed);
}

impl PartitionCounters {
    #[inline]
    fn used(&self) -> &UsedPartitionCounters {
        self.0.get_or_init(Box::default).as_ref()
    }

    /// Reads all counters.
    pub fn snapshot(&self) -> PartitionCounts {
        let used = self.0.get();
        used.map(|used| used.snapshot()).unwrap_or_default()
    }

    /// Counts an appended batch. A duplicate that was only acknowledged again has zero records and
    /// bytes.
    pub fn produced(&self, records: u64, bytes: u64) {
        let used = self.used();
        add(&used.produce_requests, 1);
        add(&used.messages_in, records);
        add(&used.bytes_in, bytes);
    }

    pub fn produce_failed(&self) {
        let used = self.used();
        add(&used.produce_requests, 1);
        add(&used.produce_failures, 1);
    }

    /// Counts a fetch whose response covers `records` offsets, starting at the requested one.
    /// `records` is 0 for a fetch at the end of the log.
    pub fn fetched(&self, records: u64, bytes: u64) {
        let used = self.used();
        add(&used.fetch_requests, 1);
        add(&used.messages_out, records);
        add(&used.bytes_out, bytes);
    }

    pub fn fetch_failed(&self) {
        let used = self.used();
        add(&used.fetch_requests, 1);
        add(&used.fetch_failures, 1);
    }
}

#[cfg(test)]
mod tests;
