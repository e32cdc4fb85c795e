//! Fetches the assigned partitions from their leaders, one request at a time. It follows leader
//! changes and waits for restarting brokers, and each partition resumes at its position.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ottla_protocol::batch::{Compression, RecordBatchView};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::record::{RecordLimits, Records};

use super::place::ReadPosition;
use crate::cluster::offsets::{At, EARLIEST, Leaders, fetch_request};
use crate::cluster::{Cluster, accepted};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::record::Record;
use crate::retry::Backoff;

/// Topic-name based versions only: this client does not track topic ids.
const FETCH_VERSION_MAX: i16 = 12;
const FETCH_SIZE_BYTES: usize = 8 * 1024 * 1024;
const PARTITION_SIZE_BYTES: i32 = 1024 * 1024;
const WAIT: Duration = Duration::from_millis(500);
/// Consecutive failures are retried for this many times the client's timeout.
const RETRY_TIMEOUT_FACTOR: u32 = 3;

/// The offsets still to read in one partition. `stop_offset` is exclusive.
#[derive(Debug, Clone, Copy)]
pub struct Span {
    pub next_offset: i64,
    pub stop_offset: i64,
}

impl Span {
    fn is_read(&self) -> bool {
        self.next_offset >= self.stop_offset
    }
}

/// Returns the span from `next` to `stop` for each of `partitions` that can currently be read.
pub fn spans(
    partitions: &BTreeSet<At>,
    leaders: &Leaders,
    next: &BTreeMap<At, i64>,
    stop: &BTreeMap<At, i64>,
) -> BTreeMap<At, Span> {
    let span = |at: &At| {
        leaders.get(at)?;
        let next_offset = *next.get(at)?;
        let stop_offset = *stop.get(at)?;
        let span = Span {
            next_offset,
            stop_offset,
        };
        Some((at.clone(), span))
    };
    partitions.iter().filter_map(span).collect()
}

/// The reader options, which apply to all partitions.
pub struct ReaderOptions {
    pub read_committed: bool,
    /// Each partition has a stop offset.
    pub has_end: bool,
    /// The read has no end, so an unreachable broker is retried indefinitely.
    pub endless: bool,
    /// Where to continue if a partition ends before the fetch offset, for example because its topic
    /// was recreated. With `None`, that is an error.
    pub lost: Option<ReadPosition>,
}

/// The limits of one poll. The remaining records are returned by the next poll.
#[derive(Clone, Copy)]
pub struct PollLimits<'a> {
    /// How long to wait for the first record.
    pub wait: Duration,
    pub records: usize,
    /// A soft limit: the record that exceeds it is the last one returned.
    pub size_bytes: usize,
    /// If set, only this topic is fetched.
    pub topic: Option<&'a str>,
}

impl PollLimits<'_> {
    fn is_used_up(&self) -> bool {
        self.records == 0 || self.size_bytes == 0
    }
}

pub struct Reader {
    pub cluster: Cluster,
    /// A record of a transaction has been returned.
    pub has_read_transactions: bool,
    /// For each topic, the codec of the last compressed batch with which a response began.
    pub compressions: BTreeMap<String, Compression>,
    spans: BTreeMap<At, Span>,
    leaders: Leaders,
    reading: ReaderOptions,
    /// The number of polls that reached their limit. It rotates the fetch order, so that a busy
    /// partition does not starve the others.
    turn: usize,
    /// The last poll returned records.
    had_records: bool,
    failing_since: Option<Instant>,
    backoff: Backoff,
    last_failure: Instant,
    /// An error that is deferred to the next poll, so that the records fetched before it are
    /// returned first.
    failure: Option<Error>,
}

impl Reader {
    pub fn new(cluster: Cluster, reading: ReaderOptions) -> Self {
        Self {
            cluster,
            has_read_transactions: false,
            compressions: BTreeMap::new(),
            spans: BTreeMap::new(),
            leaders: Leaders::new(),
            reading,
            turn: 0,
            had_records: false,
            failing_since: None,
            backoff: Backoff::endless(),
            last_failure: ottla_platform::now(),
            failure: None,
        }
    }

    /// Replaces the assigned partitions.
    pub fn assign(&mut self, spans: BTreeMap<At, Span>, leaders: Leaders) {
        self.spans = spans;
        self.leaders = leaders;
    }

    /// Assigns the partitions of one topic. `spans` has one entry per partition, starting at
    /// partition 0.
    pub fn assign_topic(&mut self, topic: &str, spans: impl Iterator<Item = Span>) -> Outcome {
        let partitions = (0..).map(|index| (topic.to_owned(), index));
        self.spans = partitions.zip(spans).collect();
        self.leaders = self.cluster.leaders(&self.topics())?;
        Ok(())
    }

    /// Rewinds the reader, so that the last `records` of a poll are returned again by the next one.
    pub fn put_back(&mut self, records: &[Record]) {
        for record in records.iter().rev() {
            if let Some(span) = self
                .spans
                .get_mut(&(record.topic.clone(), record.partition))
            {
                span.next_offset = record.offset;
            }
        }
    }

    /// Whether every partition has reached its stop offset. Also true for a member without
    /// partitions.
    pub fn reached_end(&self) -> bool {
        self.reading.has_end && self.spans.values().all(Span::is_read)
    }

    /// Returns the next offset to read in each partition.
    pub fn next_offsets(&self) -> BTreeMap<At, i64> {
        let next = |(at, span): (&At, &Span)| (at.clone(), span.next_offset);
        self.spans.iter().map(next).collect()
    }

    /// Returns the next records, in offset order within each partition. Returns none if no record
    /// arrives within half a second.
    pub fn poll(&mut self) -> Outcome<Vec<Record>> {
        self.poll_for(PollLimits {
            wait: WAIT,
            records: usize::MAX,
            size_bytes: usize::MAX,
            topic: None,
        })
    }

    /// Like `poll`, with the given limits.
    pub fn poll_for(&mut self, mut left: PollLimits<'_>) -> Outcome<Vec<Record>> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let brokers = self.unread_by_leader(left.topic);
        if brokers.is_empty() {
            ottla_platform::sleep(left.wait);
            return Ok(Vec::new());
        }
        // Divide the wait, so that a broker without records does not delay the others.
        left.wait = match brokers.len() {
            2.. if self.had_records => Duration::ZERO,
            count => left.wait / count as u32,
        };
        let mut records = Vec::new();
        let mut retriable_error = None;
        for (broker, partitions) in brokers {
            if left.is_used_up() {
                break;
            }
            if !records.is_empty() {
                left.wait = Duration::ZERO;
            }
            let answered = self.fetch(broker, &partitions, &left);
            match answered.and_then(|response| self.take(&response, &mut left, &mut records)) {
                Ok(None) => {}
                Ok(Some(fault)) => retriable_error = Some(fault),
                Err(fault) if fault.is_unavailable() => retriable_error = Some(fault),
                Err(fault) if records.is_empty() => return Err(fault),
                Err(fault) => self.failure = Some(fault),
            }
        }
        self.had_records = !records.is_empty();
        self.turn += usize::from(left.is_used_up());
        match retriable_error {
            None => self.failing_since = None,
            Some(fault) if records.is_empty() => self.back_off(fault)?,
            // Refresh the leaders even though other partitions returned records.
            Some(_) => self.find_leaders(),
        }
        Ok(records)
    }

    /// Groups the unread partitions by leader, in fetch order. Partitions without a leader are
    /// listed under -1.
    fn unread_by_leader(&self, topic: Option<&str>) -> Vec<(i32, Vec<At>)> {
        let unread = self.spans.iter().filter(|(_, span)| !span.is_read());
        let mut unread: Vec<&At> = unread.map(|(at, _)| at).collect();
        unread.retain(|at| topic.is_none_or(|topic| topic == at.0));
        let first = self.turn % unread.len().max(1);
        unread.rotate_left(first);
        let mut brokers: Vec<(i32, Vec<At>)> = Vec::new();
        for at in unread {
            let leader = self.leaders.get(at).copied().unwrap_or(-1);
            match brokers.iter_mut().find(|(id, _)| *id == leader) {
                Some((_, partitions)) => partitions.push(at.clone()),
                None => brokers.push((leader, vec![at.clone()])),
            }
        }
        brokers
    }

    /// Backs off after a retriable error and refreshes the leaders. Returns the error if failures
    /// have lasted too long.
    pub fn back_off(&mut self, fault: Error) -> Outcome {
        let unreachable = fault.is_unavailable();
        // A successful poll normally resets the failure timer. Without polls, reset it once the
        // last failure is old enough.
        if ottla_platform::elapsed(self.last_failure)
            > self.cluster.timeout() * RETRY_TIMEOUT_FACTOR
        {
            self.failing_since = None;
        }
        let since = *self.failing_since.get_or_insert_with(|| {
            self.backoff = Backoff::endless();
            if unreachable {
                self.cluster
                    .log_notice(&format!("{}; trying again", fault.what));
            }
            ottla_platform::now()
        });
        self.backoff.wait();
        self.find_leaders();
        self.last_failure = ottla_platform::now();
        let timeout = self.cluster.timeout();
        if ottla_platform::elapsed(since) <= timeout * RETRY_TIMEOUT_FACTOR {
            return Ok(());
        }
        if !(self.reading.endless && unreachable) {
            return Err(fault);
        }
        // The broker may be back, but the topic may no longer exist.
        match self.cluster.existing_topics(&Vec::from_iter(self.topics())) {
            Err(gone) if gone.kind == ErrorKind::NotFound => Err(gone),
            _ => Ok(()),
        }
    }

    fn topics(&self) -> BTreeSet<String> {
        self.spans.keys().map(|at| at.0.clone()).collect()
    }

    /// Refreshes the leaders, and keeps the old ones if the Metadata request fails.
    fn find_leaders(&mut self) {
        if let Ok(leaders) = self.cluster.leaders(&self.topics()) {
            self.leaders = leaders;
        }
    }

    fn fetch(
        &mut self,
        leader: i32,
        partitions: &[At],
        left: &PollLimits<'_>,
    ) -> Outcome<api::FetchResponse> {
        if leader < 0 {
            return Err(Error::leader_not_available("fetching"));
        }
        let next = |at| Some((at, self.spans.get(at)?.next_offset));
        let mut offsets: Vec<(&At, i64)> = partitions.iter().filter_map(next).collect();
        // The sort is stable, so the partitions of each topic stay in fetch order.
        offsets.sort_by(|a, b| a.0.0.cmp(&b.0.0));
        let request = fetch_request(offsets, PARTITION_SIZE_BYTES)
            .with_max_wait_ms(left.wait.as_millis() as i32)
            .with_min_bytes(1)
            .with_max_bytes(left.size_bytes.min(FETCH_SIZE_BYTES) as i32)
            .with_isolation_level(i8::from(self.reading.read_committed));
        self.cluster
            .on_broker(leader, FETCH_VERSION_MAX, |_version| request)
    }

    /// Moves the records of a Fetch response to `into`. Returns any retriable error, such as a
    /// leader change.
    fn take(
        &mut self,
        response: &api::FetchResponse,
        left: &mut PollLimits<'_>,
        into: &mut Vec<Record>,
    ) -> Outcome<Option<Error>> {
        accepted("fetching", response.error_code, None)?;
        let mut retriable_error = None;
        for topic in &response.responses {
            let name = topic.topic.0.as_str();
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let at = (name.to_owned(), index);
                let Some(span) = self.spans.get_mut(&at) else {
                    continue;
                };
                match ErrorCode(partition.error_code) {
                    ErrorCode::NONE => {}
                    ErrorCode::OFFSET_OUT_OF_RANGE => {
                        self.reset_offset(&at)?;
                        continue;
                    }
                    error => {
                        let doing = format!("fetching \"{name}\" partition {index}");
                        let fault = Error::broker(&doing, error.0, None);
                        if !error.retriable() {
                            return Err(self.cluster.explained(name, fault));
                        }
                        retriable_error = Some(fault);
                        continue;
                    }
                }
                let aborted = Aborted::of(partition, self.reading.read_committed);
                if let Some(data) = &partition.records {
                    let first = RecordBatchView::parse(data).ok();
                    let codec = first.and_then(|batch| batch.header().compression().ok());
                    if let Some(codec) = codec.filter(|it| *it != Compression::None) {
                        self.compressions.insert(name.to_owned(), codec);
                    }
                    self.has_read_transactions |=
                        unpack(name, index, data, span, aborted, left, into)?;
                }
            }
        }
        Ok(retriable_error)
    }

    /// Handles OFFSET_OUT_OF_RANGE by moving the partition to a valid offset.
    fn reset_offset(&mut self, at: &At) -> Outcome {
        let partitions = BTreeSet::from([at.clone()]);
        // The error response does not include the log start offset.
        let starts = self
            .cluster
            .list_offsets_at(&self.leaders, &partitions, EARLIEST)?;
        let (Some(span), Some(&start)) = (self.spans.get_mut(at), starts.get(at)) else {
            return Ok(());
        };
        let asked = span.next_offset;
        let (topic, index) = at;
        if start > asked {
            let last = start - 1;
            self.cluster.log_notice(&format!(
                "records {asked} to {last} of \"{topic}\" partition {index} are gone (retention); \
                 continuing at offset {start}"
            ));
            span.next_offset = start;
            return Ok(());
        }
        let place = self.reading.lost;
        let place = place.ok_or_else(|| out_of_range(topic, *index, asked))?;
        let found = place.offsets(&mut self.cluster, &self.leaders, &partitions)?;
        let next = found.get(at).copied().filter(|next| *next != asked);
        let next = next.ok_or_else(|| out_of_range(topic, *index, asked))?;
        self.cluster.log_notice(&format!(
            "\"{topic}\" partition {index} ends before offset {asked}; continuing at offset {next}"
        ));
        span.next_offset = next;
        Ok(())
    }
}

/// The aborted transactions listed in one Fetch response. A producer's records are hidden from the
/// first offset of the transaction up to its marker.
struct Aborted(Vec<(i64, i64)>);

impl Aborted {
    fn of(partition: &api::fetch_response::PartitionData, read_committed: bool) -> Self {
        let listed = partition
            .aborted_transactions
            .as_deref()
            .unwrap_or_default();
        let mut ranges: Vec<(i64, i64)> = listed
            .iter()
            .map(|a| (a.producer_id.0, a.first_offset))
            .collect();
        ranges.sort_by_key(|(_, first_offset)| *first_offset);
        Self(if read_committed { ranges } else { Vec::new() })
    }

    fn hides(&self, producer_id: i64, offset: i64) -> bool {
        self.0
            .iter()
            .any(|(id, first)| *id == producer_id && offset >= *first)
    }

    /// A marker ends the oldest aborted transaction of its producer.
    fn marker(&mut self, producer_id: i64, offset: i64) {
        if let Some(at) = self
            .0
            .iter()
            .position(|(id, first)| *id == producer_id && *first <= offset)
        {
            self.0.remove(at);
        }
    }
}

/// Returns whether any of the added records belongs to a transaction.
fn unpack(
    topic: &str,
    partition: i32,
    mut data: &[u8],
    span: &mut Span,
    mut aborted: Aborted,
    left: &mut PollLimits<'_>,
    into: &mut Vec<Record>,
) -> Outcome<bool> {
    let mut has_transactions = false;
    while !data.is_empty() && !left.is_used_up() {
        // Kafka may truncate the last batch. The next fetch returns it whole.
        let Ok(batch) = RecordBatchView::parse(data) else {
            break;
        };
        let corrupt = |why: String| {
            let what = format!("a batch of \"{topic}\" partition {partition} is unreadable");
            let hint = format!("skip it with --offset {}", batch.last_offset().0 + 1);
            Error::new(Reason::CorruptBatch, ErrorKind::Other, what)
                .why(why)
                .hint(hint)
        };
        let Ok(batch) = batch.check() else {
            return Err(corrupt("the batch fails its CRC check".to_owned()));
        };
        let producer_id = batch.header().producer_id.0;
        let base_offset = batch.header().base_offset.0;
        if batch.is_control() {
            aborted.marker(producer_id, base_offset);
        } else if !(batch.is_transactional() && aborted.hides(producer_id, base_offset)) {
            let records = Records::of(batch, RecordLimits::default())
                .map_err(|error| corrupt(error.to_string()))?;
            for record in records {
                let record = record.map_err(|error| corrupt(error.to_string()))?;
                if !(span.next_offset..span.stop_offset).contains(&record.offset.0) {
                    continue;
                }
                if left.is_used_up() {
                    span.next_offset = record.offset.0;
                    return Ok(has_transactions);
                }
                has_transactions |= batch.is_transactional();
                let record = owned(topic, partition, record);
                left.records -= 1;
                left.size_bytes = left.size_bytes.saturating_sub(record.size_bytes());
                into.push(record);
            }
        }
        // Callers commit this offset, so it must not pass the unread records after the stop.
        let end = span.stop_offset.min(batch.last_offset().0 + 1);
        span.next_offset = span.next_offset.max(end);
        data = &data[batch.size_bytes()..];
    }
    Ok(has_transactions)
}

pub(crate) fn owned(topic: &str, partition: i32, record: ottla_protocol::record::Record) -> Record {
    Record {
        topic: topic.to_owned(),
        partition,
        offset: record.offset.0,
        timestamp_ms: record.timestamp,
        key: record.key.map(|bytes| bytes.to_vec()),
        value: record.value.map(|bytes| bytes.to_vec()),
        headers: record
            .headers
            .into_iter()
            .map(|(key, value)| (key.to_vec(), value.map(|bytes| bytes.to_vec())))
            .collect(),
        ..Record::default()
    }
}

fn out_of_range(topic: &str, partition: i32, offset: i64) -> Error {
    let doing = format!("reading \"{topic}\" partition {partition} at offset {offset}");
    let why = "the partition ends before that offset";
    let hint = format!("`ottla topic describe {topic}` shows the first and last offsets");
    Error::broker(&doing, ErrorCode::OFFSET_OUT_OF_RANGE.0, Some(why)).hint(hint)
}
