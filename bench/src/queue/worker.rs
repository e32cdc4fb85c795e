//! A minimal share consumer with the Java client's default settings. It accepts every record, and
//! sends the acknowledgements with its next fetch. It reads the headers of the batches, but not
//! their records, so one thread can run a hundred workers.

use anyhow::{Context as _, Result, ensure};
use ottla_protocol::batch::BatchHeader;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic,
};
use ottla_protocol::messages::share_fetch_response::PartitionData;
use ottla_protocol::messages::{
    GroupId, ShareFetchRequest, ShareFetchResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, TopicName,
};
use ottla_protocol::types::TopicId;
use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::TOPIC;
use crate::member::Connection;
use crate::wire::{LIMIT, text};

pub(super) const MAX_POLL_RECORDS: i32 = 500;
const FETCH_MAX_WAIT_MS: i32 = 500;
/// For each fetch, Kafka reads batch headers across this range. Java's default is 50 times as much.
const FETCH_MAX_BYTES: i32 = 1 << 20;
const ROUND_MAX: Duration = Duration::from_secs(5);
const ACCEPT: i8 = 1;
/// The epoch that closes a session or leaves a group.
const FINAL_EPOCH: i32 = -1;
/// The time between heartbeats until the worker has its partition. Joining is not measured.
const JOIN_INTERVAL: Duration = Duration::from_millis(200);

/// The limits of one round, and what its workers have done together.
pub(super) struct Progress {
    /// The number of records that may still be acquired before the round ends.
    remaining: AtomicI64,
    first_records_at: OnceLock<Instant>,
}

impl Progress {
    pub(super) fn new(records: i64) -> Progress {
        Progress {
            remaining: AtomicI64::new(records),
            first_records_at: OnceLock::new(),
        }
    }

    /// The time since the first records arrived.
    pub(super) fn elapsed(&self) -> Duration {
        self.first_records_at
            .get()
            .map_or(Duration::ZERO, Instant::elapsed)
    }

    fn is_over(&self) -> bool {
        self.remaining.load(Ordering::Relaxed) <= 0 || self.elapsed() > ROUND_MAX
    }
}

pub(super) struct Worker {
    connection: Connection,
    /// The next heartbeat, which also has the worker's identity.
    heartbeat: ShareGroupHeartbeatRequest,
    heartbeat_at: Instant,
    topic_id: Option<TopicId>,
    /// The offsets whose acknowledgements the broker has confirmed.
    pub(super) confirmed: Vec<Range<i64>>,
}

impl Worker {
    /// Joins the group, and returns once the partition is assigned.
    pub(super) async fn join(bootstrap: String, group: String, number: u32) -> Result<Worker> {
        let began = Instant::now();
        let mut worker = Worker {
            connection: Connection::open(&bootstrap).await?,
            heartbeat: ShareGroupHeartbeatRequest::default()
                .with_group_id(GroupId(text(&group)))
                .with_member_id(text(&format!("worker-{number}")))
                .with_subscribed_topic_names(Some(vec![TopicName(text(TOPIC))])),
            heartbeat_at: began,
            topic_id: None,
            confirmed: Vec::new(),
        };
        loop {
            worker.send_heartbeat().await?;
            if worker.topic_id.is_some() {
                worker.heartbeat.subscribed_topic_names = None;
                return Ok(worker);
            }
            ensure!(began.elapsed() < LIMIT, "{group} assigns no partition");
            tokio::time::sleep(JOIN_INTERVAL).await;
        }
    }

    pub(super) async fn leave(mut self) -> Result<Worker> {
        self.heartbeat.member_epoch = FINAL_EPOCH;
        self.send_heartbeat().await?;
        Ok(self)
    }

    async fn send_heartbeat(&mut self) -> Result<()> {
        let response: ShareGroupHeartbeatResponse =
            self.connection.call(1, &self.heartbeat).await?;
        let error = ErrorCode(response.error_code);
        // A new broker may still be loading the coordinator.
        if self.topic_id.is_none() && (14..=16).contains(&error.0) {
            return Ok(());
        }
        ensure!(error.is_ok(), "heartbeat: {error}");
        self.heartbeat.member_epoch = response.member_epoch;
        let interval_ms = response.heartbeat_interval_ms.unsigned_abs();
        self.heartbeat_at = Instant::now() + Duration::from_millis(interval_ms.into());
        let mut topics = response
            .assignment
            .iter()
            .flat_map(|it| &it.topic_partitions);
        let assigned = topics.find(|topic| !topic.partitions.is_empty());
        if let Some(topic) = assigned {
            self.topic_id = Some(TopicId(topic.topic_id));
        }
        Ok(())
    }

    /// Fetches until the round is over, and closes the session with the last acknowledgements.
    pub(super) async fn work(mut self, progress: Arc<Progress>) -> Result<Worker> {
        let began = Instant::now();
        let mut held = Vec::new();
        let mut epoch = 0;
        while epoch == 0 || !progress.is_over() {
            if self.heartbeat_at <= Instant::now() {
                self.send_heartbeat().await?;
            }
            held = self.fetch(epoch, held, FETCH_MAX_BYTES).await?;
            epoch += 1;
            let records = held.iter().map(|range| range.end - range.start).sum();
            if records > 0 {
                progress.first_records_at.get_or_init(Instant::now);
                progress.remaining.fetch_sub(records, Ordering::Relaxed);
            }
            ensure!(began.elapsed() < ROUND_MAX + LIMIT, "no records arrive");
        }
        let last = self.fetch(FINAL_EPOCH, held, FETCH_MAX_BYTES).await?;
        ensure!(last.is_empty(), "closing a session has acquired {last:?}");
        Ok(self)
    }

    /// Accepts `held`, and returns the offsets that the fetch has acquired.
    async fn fetch(
        &mut self,
        epoch: i32,
        held: Vec<Range<i64>>,
        max_bytes: i32,
    ) -> Result<Vec<Range<i64>>> {
        let batches = held.iter().map(|range| AcknowledgementBatch {
            first_offset: range.start,
            last_offset: range.end - 1,
            acknowledge_types: vec![ACCEPT],
        });
        let topic = FetchTopic {
            topic_id: self.topic_id.context("the worker has no partition")?.0,
            partitions: vec![FetchPartition {
                partition_index: 0,
                acknowledgement_batches: batches.collect(),
            }],
        };
        let is_named = epoch == 0 || !held.is_empty();
        let request = ShareFetchRequest::default()
            .with_group_id(Some(self.heartbeat.group_id.clone()))
            .with_member_id(Some(self.heartbeat.member_id.clone()))
            .with_share_session_epoch(epoch)
            .with_max_wait_ms(if epoch == FINAL_EPOCH {
                0
            } else {
                FETCH_MAX_WAIT_MS
            })
            .with_min_bytes(1)
            .with_max_bytes(max_bytes)
            .with_max_records(MAX_POLL_RECORDS)
            .with_batch_size(MAX_POLL_RECORDS)
            .with_topics(Vec::from_iter(is_named.then_some(topic)));
        let response: ShareFetchResponse = self.connection.call(2, &request).await?;
        ensure!(
            response.error_code == 0,
            "fetch: {}",
            ErrorCode(response.error_code)
        );
        let mut partitions = response.responses.iter().flat_map(|it| &it.partitions);
        let Some(partition) = partitions.next() else {
            ensure!(
                held.is_empty(),
                "the acknowledgements of {held:?} have no result"
            );
            return Ok(Vec::new());
        };
        let errors = [partition.error_code, partition.acknowledge_error_code];
        ensure!(
            errors == [0, 0],
            "fetch and acknowledgement: errors {errors:?}"
        );
        self.confirmed.extend(held);
        acquired(partition)
    }
}

/// Returns the acquired offsets, with adjacent ranges joined. Fails unless this is their first
/// delivery and the response has their batches.
fn acquired(partition: &PartitionData) -> Result<Vec<Range<i64>>> {
    let (mut sent, mut rest) = (Vec::new(), &partition.records[..]);
    // Kafka may cut the last batch short.
    while let Ok(header) = BatchHeader::parse(rest)
        && let Some(after) = rest.get(header.size_bytes()..)
    {
        add(&mut sent, header.base_offset.0..header.last_offset().0 + 1);
        rest = after;
    }
    let mut acquired = Vec::new();
    for range in &partition.acquired_records {
        let offsets = range.first_offset..range.last_offset + 1;
        ensure!(
            range.delivery_count == 1,
            "offsets {offsets:?} were delivered twice"
        );
        let covers = |it: &Range<i64>| it.start <= offsets.start && offsets.end <= it.end;
        ensure!(
            sent.iter().any(covers),
            "offsets {offsets:?} have no records"
        );
        add(&mut acquired, offsets);
    }
    Ok(acquired)
}

fn add(ranges: &mut Vec<Range<i64>>, next: Range<i64>) {
    match ranges.last_mut() {
        Some(last) if last.end == next.start => last.end = next.end,
        _ => ranges.push(next),
    }
}
