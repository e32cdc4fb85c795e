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

pub mod document;
mod exposition;
pub mod groups;
pub mod histogram;
mod observation;
mod recent;
mod striped;
mod table;

pub use exposition::{Detail, TextFormat, plain, render};
pub use observation::{
    ArchiveSample, BrokerSample, CertificateSample, CleanerSample, GroupBounds, GroupSample,
    GroupsSample, LinkSample, LogDirSample, LogSample, Observation, OffsetSample, PartitionSample,
    ProcessSample, QuorumSample, ScrubSample,
};
pub use table::{METRICS, Metric, MetricKind};

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ottla_storage::log::Reason;
use parking_lot::Mutex;

use groups::{GroupCounters, GroupCounts};
use histogram::{Histogram, HistogramSnapshot};
use recent::{Latencies, Recent};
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

/// The broker's counters, shared by all code that serves requests. An increment costs a few
/// nanoseconds.
#[derive(Debug)]
pub struct Metrics {
    requests: Box<[Histogram]>,
    /// Error counts by API key and error code. Errors are rare, so a lock is cheap enough.
    request_errors: Mutex<BTreeMap<(i16, i16), u64>>,
    connections_opened: AtomicU64,
    connections_closed: Mutex<BTreeMap<&'static str, u64>>,
    received_bytes: Striped<AtomicU64>,
    sent_bytes: Striped<AtomicU64>,
    flushes: Histogram,
    flush_failures: AtomicU64,
    cold_reads: Histogram,
    cold_read_bytes: AtomicU64,
    zeros_bytes: AtomicU64,
    journal_bytes: AtomicU64,
    opened: Histogram,
    slowed: AtomicU64,
    throttled: [AtomicU64; QUOTAS.len()],
    replicated_bytes: Striped<AtomicU64>,
    isr_shrinks: AtomicU64,
    isr_expands: AtomicU64,
    spans_sent: AtomicU64,
    spans_dropped: AtomicU64,
    audit_lost: AtomicU64,
    recent: Mutex<Recent>,
    pub groups: GroupCounters,
    /// The number of segments and bytes that retention deleted, by reason.
    expired: Mutex<BTreeMap<Reason, (u64, u64)>>,
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics {
            requests: (0..API_KEYS_MAX).map(|_| Histogram::default()).collect(),
            request_errors: Mutex::default(),
            connections_opened: AtomicU64::new(0),
            connections_closed: Mutex::default(),
            received_bytes: Striped::default(),
            sent_bytes: Striped::default(),
            flushes: Histogram::default(),
            flush_failures: AtomicU64::new(0),
            cold_reads: Histogram::default(),
            cold_read_bytes: AtomicU64::new(0),
            zeros_bytes: AtomicU64::new(0),
            journal_bytes: AtomicU64::new(0),
            opened: Histogram::default(),
            slowed: AtomicU64::new(0),
            throttled: Default::default(),
            replicated_bytes: Striped::default(),
            isr_shrinks: AtomicU64::new(0),
            isr_expands: AtomicU64::new(0),
            spans_sent: AtomicU64::new(0),
            spans_dropped: AtomicU64::new(0),
            audit_lost: AtomicU64::new(0),
            recent: Mutex::default(),
            groups: GroupCounters::default(),
            expired: Mutex::default(),
        }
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
        if let Some(histogram) = self.requests.get(index) {
            histogram.record(took);
        }
    }

    /// Counts an error code in the response to a request, or to one of its partitions.
    pub fn request_error(&self, api_key: i16, error_code: i16) {
        *self
            .request_errors
            .lock()
            .entry((api_key, error_code))
            .or_default() += 1;
    }

    pub fn connection_opened(&self) {
        self.connections_opened.fetch_add(1, Ordering::Relaxed);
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
            self.flush_failures.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records how long a request waited for a read on a disk I/O thread, and how many bytes of
    /// records the read returned.
    pub fn cold_read(&self, waited: Duration, found_bytes: u64) {
        self.cold_reads.record(waited);
        self.cold_read_bytes
            .fetch_add(found_bytes, Ordering::Relaxed);
    }

    /// Counts a block that was written to a log directory's journal.
    pub fn wrote_journal(&self, bytes: u64) {
        self.journal_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts zeros that were written ahead of a log's data to make small syncs cheaper.
    pub fn wrote_zeros(&self, bytes: u64) {
        self.zeros_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records the time spent validating or recompressing a batch outside the data path.
    pub fn opened(&self, took: Duration) {
        self.opened.record(took);
    }

    /// Counts a client exceeding the quota with this key.
    pub fn throttled(&self, quota: &str) {
        if let Some(at) = QUOTAS.iter().position(|key| *key == quota) {
            self.throttled[at].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts a batch whose acknowledgement is delayed because its disk has too many dirty bytes.
    pub fn slowed(&self) {
        self.slowed.fetch_add(1, Ordering::Relaxed);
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

    pub fn spans_sent(&self, count: usize) {
        add(&self.spans_sent, count as u64);
    }

    pub fn spans_dropped(&self, count: usize) {
        add(&self.spans_dropped, count as u64);
    }

    pub fn audit_lost(&self, count: usize) {
        add(&self.audit_lost, count as u64);
    }

    /// Returns the request latencies of about the last minute.
    pub fn recent_requests(&self, now: Instant) -> Latencies {
        self.recent.lock().of(self.requests().collect(), now)
    }

    /// Returns the latency histograms by API key, for the APIs that have received requests.
    fn requests(&self) -> impl Iterator<Item = (i16, HistogramSnapshot)> {
        let all = (0..).zip(self.requests.iter().map(Histogram::snapshot));
        all.filter(|(_, histogram)| histogram.count() > 0)
    }

    /// Takes a snapshot of all counters. A value that is exported under several names is read here
    /// once.
    pub fn snapshot(&self) -> MetricsSnapshot {
        // Read the closed connections before the opened ones, so that a concurrent connection
        // counts as open and the difference is never negative.
        let connections_closed = self.connections_closed.lock().clone();
        MetricsSnapshot {
            requests: self.requests().collect(),
            request_errors: self.request_errors.lock().clone(),
            connections_closed,
            connections_opened: self.connections_opened.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.sum(),
            sent_bytes: self.sent_bytes.sum(),
            flushes: self.flushes.snapshot(),
            flush_failures: self.flush_failures.load(Ordering::Relaxed),
            cold_reads: self.cold_reads.snapshot(),
            cold_read_bytes: self.cold_read_bytes.load(Ordering::Relaxed),
            zeros_bytes: self.zeros_bytes.load(Ordering::Relaxed),
            journal_bytes: self.journal_bytes.load(Ordering::Relaxed),
            opened: self.opened.snapshot(),
            slowed: self.slowed.load(Ordering::Relaxed),
            throttled: self.throttled.each_ref().map(|n| n.load(Ordering::Relaxed)),
            replicated_bytes: self.replicated_bytes.sum(),
            isr_shrinks: self.isr_shrinks.load(Ordering::Relaxed),
            isr_expands: self.isr_expands.load(Ordering::Relaxed),
            spans_sent: self.spans_sent.load(Ordering::Relaxed),
            spans_dropped: self.spans_dropped.load(Ordering::Relaxed),
            audit_lost: self.audit_lost.load(Ordering::Relaxed),
            groups: self.groups.snapshot(),
            expired: self.expired.lock().clone(),
        }
    }
}

/// A snapshot of [`Metrics`].
#[derive(Clone, Debug, Default)]
pub struct MetricsSnapshot {
    /// The latency histograms by API key, for the APIs that have received requests.
    pub requests: Vec<(i16, HistogramSnapshot)>,
    pub request_errors: BTreeMap<(i16, i16), u64>,
    pub connections_closed: BTreeMap<&'static str, u64>,
    pub connections_opened: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub flushes: HistogramSnapshot,
    pub flush_failures: u64,
    pub cold_reads: HistogramSnapshot,
    pub cold_read_bytes: u64,
    pub zeros_bytes: u64,
    pub journal_bytes: u64,
    pub opened: HistogramSnapshot,
    pub slowed: u64,
    pub throttled: [u64; QUOTAS.len()],
    pub replicated_bytes: u64,
    pub isr_shrinks: u64,
    pub isr_expands: u64,
    pub spans_sent: u64,
    pub spans_dropped: u64,
    pub audit_lost: u64,
    pub groups: GroupCounts,
    pub expired: BTreeMap<Reason, (u64, u64)>,
}

impl MetricsSnapshot {
    pub fn connections_open(&self) -> u64 {
        self.connections_opened
            .saturating_sub(self.connections_closed.values().sum())
    }
}

/// The counters of one partition. They are stored in the partition and dropped with it.
#[derive(Debug, Default)]
pub struct PartitionCounters {
    messages_in: AtomicU64,
    bytes_in: AtomicU64,
    produce_requests: AtomicU64,
    produce_failures: AtomicU64,
    messages_out: AtomicU64,
    bytes_out: AtomicU64,
    fetch_requests: AtomicU64,
    fetch_failures: AtomicU64,
}

/// A snapshot of [`PartitionCounters`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionCounts {
    pub messages_in: u64,
    pub bytes_in: u64,
    pub produce_requests: u64,
    pub produce_failures: u64,
    pub messages_out: u64,
    pub bytes_out: u64,
    pub fetch_requests: u64,
    pub fetch_failures: u64,
}

fn add(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Ordering::Relaxed);
}

impl PartitionCounters {
    /// Counts an appended batch. A duplicate that was only acknowledged again has zero records and
    /// bytes.
    pub fn produced(&self, records: u64, bytes: u64) {
        add(&self.produce_requests, 1);
        add(&self.messages_in, records);
        add(&self.bytes_in, bytes);
    }

    pub fn produce_failed(&self) {
        add(&self.produce_requests, 1);
        add(&self.produce_failures, 1);
    }

    /// Counts a fetch that returned `records` offsets, starting at the requested one. It is 0 at
    /// the end of the log.
    pub fn fetched(&self, records: u64, bytes: u64) {
        add(&self.fetch_requests, 1);
        add(&self.messages_out, records);
        add(&self.bytes_out, bytes);
    }

    pub fn fetch_failed(&self) {
        add(&self.fetch_requests, 1);
        add(&self.fetch_failures, 1);
    }

    pub fn counts(&self) -> PartitionCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        PartitionCounts {
            messages_in: read(&self.messages_in),
            bytes_in: read(&self.bytes_in),
            produce_requests: read(&self.produce_requests),
            produce_failures: read(&self.produce_failures),
            messages_out: read(&self.messages_out),
            bytes_out: read(&self.bytes_out),
            fetch_requests: read(&self.fetch_requests),
            fetch_failures: read(&self.fetch_failures),
        }
    }
}

impl std::iter::Sum for PartitionCounts {
    fn sum<I: Iterator<Item = PartitionCounts>>(counts: I) -> PartitionCounts {
        counts.fold(PartitionCounts::default(), |sum, one| PartitionCounts {
            messages_in: sum.messages_in + one.messages_in,
            bytes_in: sum.bytes_in + one.bytes_in,
            produce_requests: sum.produce_requests + one.produce_requests,
            produce_failures: sum.produce_failures + one.produce_failures,
            messages_out: sum.messages_out + one.messages_out,
            bytes_out: sum.bytes_out + one.bytes_out,
            fetch_requests: sum.fetch_requests + one.fetch_requests,
            fetch_failures: sum.fetch_failures + one.fetch_failures,
        })
    }
}

#[cfg(test)]
mod tests;
