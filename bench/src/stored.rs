//! Checks a topic's contents against the acknowledgements, because the speed of a broker that loses
//! records is meaningless. Records are counted from the batch headers, and aborted ones are dropped
//! as clients do.

use anyhow::{Context as _, Result, ensure};
use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Instant;

use crate::wire::{Client, EARLIEST, LATEST, LIMIT, text, with_retries};

/// Fetch v11 names topics and is not flexible.
pub(crate) const FETCH_VERSION: i16 = 11;
/// The clients' default fetch size per partition.
const FETCH_BYTES: i32 = 1 << 20;

#[derive(Debug, Default)]
pub struct Count {
    /// The records that an application would receive.
    pub records: u64,
    pub batches: u64,
    pub bytes: u64,
    /// The number of offsets below the log start offsets.
    pub deleted: u64,
}

/// The sum of the end offsets of all partitions, once each is served.
pub fn ends(bootstrap: &str, topic: &str) -> Result<u64> {
    with_retries(|| {
        let mut sum = 0;
        for (leader, led) in Client::connect(bootstrap)?.leaders(topic, 1)? {
            let ends = Client::connect(&leader)?.offsets(topic, led, LATEST)?;
            sum += ends.iter().sum::<i64>();
        }
        Ok(u64::try_from(sum)?)
    })
}

/// Reads and counts a whole topic, retrying if retention or a leader change interferes.
pub fn count(bootstrap: &str, topic: &str) -> Result<Count> {
    with_retries(|| {
        let mut count = Count::default();
        for (leader, led) in Client::connect(bootstrap)?.leaders(topic, 1)? {
            let mut client = Client::connect(&leader)?;
            for partition in led {
                let start = client.offset(topic, partition, EARLIEST)?;
                let end = client.end_offset(topic, partition)?;
                count.deleted += u64::try_from(start)?;
                read(&mut client, topic, partition, 0, start..end, &mut count)?;
            }
        }
        Ok(count)
    })
}

/// Fails unless both the end offsets and the readable records match the acknowledged count.
pub fn check(bootstrap: &str, topic: &str, acknowledged: u64) -> Result<()> {
    agree(
        bootstrap,
        topic,
        acknowledged,
        count(bootstrap, topic)?.records,
    )
}

/// Like `check`, for a caller that has already read the records.
pub fn agree(bootstrap: &str, topic: &str, acknowledged: u64, read: u64) -> Result<()> {
    let ends = ends(bootstrap, topic)?;
    ensure!(
        acknowledged == ends && ends == read,
        "{topic} is incomplete: {acknowledged} acknowledged, {ends} by end offsets, {read} read"
    );
    Ok(())
}

/// Adds a partition's records in `offsets`, at isolation level `level`, to `count`.
pub fn read(
    client: &mut Client,
    topic: &str,
    partition: i32,
    level: i8,
    offsets: Range<i64>,
    count: &mut Count,
) -> Result<()> {
    let (mut offset, end) = (offsets.start, offsets.end);
    let mut deadline = Instant::now() + LIMIT;
    while offset < end {
        ensure!(Instant::now() < deadline, "nothing comes at {offset}");
        let request = fetch(topic, partition, offset, FETCH_BYTES).with_isolation_level(level);
        let response: FetchResponse = client.call(FETCH_VERSION, &request)?;
        let mut found = response.responses.into_iter().flat_map(|t| t.partitions);
        let found = found.next().context("an empty answer")?;
        ensure!(found.error_code == 0, "fetch: error {}", found.error_code);
        let mut aborted = found.aborted_transactions.unwrap_or_default();
        aborted.sort_by_key(|one| -one.first_offset);
        let mut dropped = BTreeSet::new();
        let mut rest = found.records.as_deref().unwrap_or_default();
        if !rest.is_empty() {
            deadline = Instant::now() + LIMIT;
        }
        // Kafka may cut the last batch short.
        while let Ok(batch) = RecordBatchView::parse(rest) {
            let header = batch.header();
            rest = &rest[batch.size_bytes()..];
            count.bytes += batch.size_bytes() as u64;
            count.batches += 1;
            offset = header.last_offset().next().0;
            while let Some(begun) = aborted.pop_if(|one| one.first_offset < offset) {
                dropped.insert(begun.producer_id.0);
            }
            if header.is_control() {
                dropped.remove(&header.producer_id.0);
            } else if !dropped.contains(&header.producer_id.0) {
                count.records += u64::try_from(header.record_count)?;
            }
        }
    }
    Ok(())
}

pub(crate) fn fetch(topic: &str, partition: i32, offset: i64, max_bytes: i32) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(max_bytes);
    let topic = FetchTopic::default()
        .with_topic(TopicName(text(topic)))
        .with_partitions(vec![partition]);
    FetchRequest::default()
        .with_max_wait_ms(500)
        .with_min_bytes(1)
        .with_topics(vec![topic])
}
