//! The price of READ_COMMITTED: the same partition is read again and again in both isolation
//! levels. Records are counted by their batches' headers, and aborted ones dropped as clients do.

use anyhow::{Context as _, Result, ensure};
use ottla_client::blocking::Client;
use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::LIMIT;
use crate::peer::Peer;
use crate::wire::text;

const FETCH_VERSION: i16 = 11;
/// What clients ask of one partition by default.
const FETCH_BYTES: i32 = 1 << 20;

/// Partition 0 of a topic, and how many records it has.
pub(super) struct Written {
    pub(super) topic: &'static str,
    pub(super) records: u64,
    pub(super) committed: u64,
}

/// The figures of both levels by name, and their ratio.
pub(super) fn measure(peer: &Peer, log: &Written, each: Duration) -> Result<Vec<(String, f64)>> {
    let mut client = Client::connect(&peer.bootstrap, "ottla-bench", LIMIT)?;
    let end = peer.client()?.end_offset(log.topic, 0)?;
    let levels = [
        ("READ_UNCOMMITTED", 0, log.records),
        ("READ_COMMITTED", 1, log.committed),
    ];
    let (mut rows, mut costs) = (Vec::new(), Vec::new());
    for (name, level, expected) in levels {
        let mut read_for = |duration: Duration| {
            let (began, mut bytes) = (Instant::now(), 0);
            while bytes == 0 || began.elapsed() < duration {
                let (records, read) = read(&mut client, log.topic, level, end)?;
                ensure!(records == expected, "{name}: {records} of {expected}");
                bytes += read;
            }
            Ok((bytes as f64, began.elapsed().as_secs_f64()))
        };
        // A JVM compiles while it warms up.
        read_for(each)?;
        let ((bytes, seconds), cpu, _) = peer.cpu_of(|| read_for(each))?;
        let cost = cpu * 1e9 / bytes;
        rows.push((format!("{name}: MB/s"), bytes / 1e6 / seconds));
        rows.push((format!("{name}: broker CPU-s/GB"), cost));
        costs.push(cost);
    }
    let price = "broker CPU, READ_COMMITTED to READ_UNCOMMITTED";
    rows.push((price.to_owned(), costs[1] / costs[0]));
    Ok(rows)
}

/// The records that an application would get, and the bytes of all batches.
fn read(client: &mut Client, topic: &str, level: i8, end: i64) -> Result<(u64, usize)> {
    let (mut offset, mut records, mut bytes) = (0, 0, 0);
    let deadline = Instant::now() + LIMIT;
    while offset < end {
        ensure!(Instant::now() < deadline, "nothing comes at {offset}");
        let response: FetchResponse = client.call(FETCH_VERSION, &fetch(topic, level, offset))?;
        let mut found = response.responses.into_iter().flat_map(|t| t.partitions);
        let found = found.next().context("an empty answer")?;
        ensure!(found.error_code == 0, "fetch: error {}", found.error_code);
        let mut aborted = found.aborted_transactions.unwrap_or_default();
        aborted.sort_by_key(|one| -one.first_offset);
        let mut dropped = BTreeSet::new();
        let mut rest = found.records.as_deref().unwrap_or_default();
        // Kafka may cut the last batch short.
        while let Ok(batch) = RecordBatchView::parse(rest) {
            let header = batch.header();
            rest = &rest[batch.size_bytes()..];
            bytes += batch.size_bytes();
            offset = header.last_offset().next().0;
            while let Some(begun) = aborted.pop_if(|one| one.first_offset < offset) {
                dropped.insert(begun.producer_id.0);
            }
            if header.is_control() {
                dropped.remove(&header.producer_id.0);
            } else if !dropped.contains(&header.producer_id.0) {
                records += u64::try_from(header.record_count)?;
            }
        }
    }
    Ok((records, bytes))
}

fn fetch(topic: &str, level: i8, offset: i64) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_fetch_offset(offset)
        .with_partition_max_bytes(FETCH_BYTES);
    let topic = FetchTopic::default()
        .with_topic(TopicName(text(topic)))
        .with_partitions(vec![partition]);
    FetchRequest::default()
        .with_max_wait_ms(500)
        .with_min_bytes(1)
        .with_isolation_level(level)
        .with_topics(vec![topic])
}
