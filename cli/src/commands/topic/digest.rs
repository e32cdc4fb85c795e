//! `ottla topic digest`: reads every replica of a topic and checks that all have the same bytes.
//!
//! Like older Kafka brokers, Ottla lets a tool read any replica by sending Fetch with replica id
//! -2.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use clap::Args;
use ottla_client::cluster::offsets::{At, EARLIEST, fetch_request};
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::mirror::Limits;
use ottla_client::retry::Backoff;
use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::fetch_response::PartitionData;
use twox_hash::XxHash3_128;

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{Table, cells};

/// The last Fetch version that identifies topics by name.
const FETCH_VERSION_MAX: i16 = 12;
const COMPARES_REPLICAS: api::BrokerId = api::BrokerId(-2);
const FETCH_BYTES: i32 = 8 << 20;

#[derive(Debug, Args)]
pub(crate) struct DigestArgs {
    /// Name of the topic
    topic: String,
    /// Only this partition
    #[arg(short, long)]
    partition: Option<i32>,
}

/// One replica of a partition.
struct Replica<'a> {
    at: &'a At,
    broker: i32,
}

struct Digest {
    bytes: u64,
    hash: u128,
}

pub(crate) fn run(args: &DigestArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let topics = cluster.existing_topics(std::slice::from_ref(&args.topic))?;
    let mut table = Table::new(&[
        "topic",
        "partition",
        "broker",
        "from",
        "to",
        "bytes",
        "digest",
        "status",
    ]);
    let mut different = Vec::new();
    let leaders = cluster.leaders(&BTreeSet::from([args.topic.clone()]))?;
    let led = leaders.keys().cloned().collect();
    let starts = cluster.list_offsets_at(&leaders, &led, EARLIEST)?;
    for topic in &topics {
        let mut partitions: Vec<_> = topic.partitions.iter().collect();
        partitions.retain(|one| {
            args.partition
                .is_none_or(|wanted| wanted == one.partition_index)
        });
        partitions.sort_by_key(|one| one.partition_index);
        for partition in partitions {
            let at = (name_of(topic).to_owned(), partition.partition_index);
            let brokers = partition.replica_nodes.iter().map(|broker| broker.0);
            let replicas = Vec::from_iter(brokers.map(|broker| Replica { at: &at, broker }));
            let start = starts.get(&at).copied().unwrap_or(0);
            if !compare(&mut cluster, &replicas, start, &mut table)? {
                different.push(format!("{}-{}", name_of(topic), partition.partition_index));
            }
        }
    }
    table.print(client.output);
    if different.is_empty() {
        return Ok(());
    }
    let what = format!("replicas differ: {}", different.join(", "));
    Err(Fault::new("E1216", Exit::Unhealthy, what).hint(
        "each broker compacts independently: the replicas of a compacted topic are identical only \
         after all of them have been compacted, and their tombstones and transaction markers have \
         expired",
    ))
}

/// Whether all replicas are identical from `start` up to the lowest of their high watermarks.
fn compare(
    cluster: &mut Cluster,
    replicas: &[Replica<'_>],
    start: i64,
    table: &mut Table,
) -> Outcome<bool> {
    let mut end = i64::MAX;
    for replica in replicas {
        end = end.min(fetch(cluster, replica, start, 1)?.high_watermark);
    }
    let range = start..end.max(start);
    let digests = replicas
        .iter()
        .map(|replica| digest(cluster, replica, range.clone()));
    let digests = digests.collect::<Outcome<Vec<_>>>()?;
    let is_first = |one: &Digest| {
        let first = digests.first();
        first.is_some_and(|first| (first.bytes, first.hash) == (one.bytes, one.hash))
    };
    for (replica, digest) in replicas.iter().zip(&digests) {
        let status = if is_first(digest) {
            "SAME"
        } else {
            "DIFFERENT"
        };
        table.row(cells![
            replica.at.0,
            replica.at.1,
            replica.broker,
            range.start,
            range.end,
            digest.bytes,
            format!("{:032x}", digest.hash),
            status
        ]);
    }
    Ok(digests.iter().all(is_first))
}

fn fetch(
    cluster: &mut Cluster,
    replica: &Replica<'_>,
    offset: i64,
    max_bytes: i32,
) -> Outcome<PartitionData> {
    let request = fetch_request([(replica.at, offset)], max_bytes)
        .with_replica_id(COMPARES_REPLICAS)
        .with_max_bytes(max_bytes);
    let response = cluster.on_broker(replica.broker, FETCH_VERSION_MAX, |_version| request)?;
    let mut partitions = response
        .responses
        .into_iter()
        .flat_map(|topic| topic.partitions);
    let (topic, partition) = replica.at;
    let doing = || format!("reading {topic}-{partition} on broker {}", replica.broker);
    match partitions.next() {
        Some(data) if data.error_code == 0 => Ok(data),
        Some(data) => Err(Fault::broker(&doing(), data.error_code, None)),
        None => Err(Fault::broker(&doing(), response.error_code, None)),
    }
}

/// Waits while the replica's remote tier has not delivered the records at `offset`. Returns whether
/// there are any.
fn wait_for_records(cluster: &mut Cluster, replica: &Replica<'_>, offset: i64) -> Outcome<bool> {
    let brokers = [(replica.at.clone(), replica.broker)].into();
    let from = [(replica.at.clone(), offset)].into();
    let mut backoff = Backoff::within(cluster.timeout());
    loop {
        let mut fetched = cluster.fetch_ranges(&brokers, &from, Limits::default());
        let range = fetched.remove(replica.at).transpose()?.unwrap_or_default();
        if !range.is_withheld() {
            return Ok(!range.is_empty());
        }
        if !backoff.wait() {
            let (topic, partition) = replica.at;
            let broker = replica.broker;
            let doing = format!("reading {topic}-{partition} on broker {broker}");
            let why = format!("the remote tier has not delivered offset {offset}");
            return Err(Fault::broker(
                &doing,
                ErrorCode::REQUEST_TIMED_OUT.0,
                Some(&why),
            ));
        }
    }
}

fn digest(cluster: &mut Cluster, replica: &Replica<'_>, offsets: Range<i64>) -> Outcome<Digest> {
    let mut hash = XxHash3_128::new();
    let mut bytes = 0;
    let mut next = offsets.start;
    while next < offsets.end {
        let records = fetch(cluster, replica, next, FETCH_BYTES)?.records;
        let before = next;
        let records: Bytes = records.unwrap_or_default();
        let mut rest = &records[..];
        while let Ok(batch) = RecordBatchView::parse(rest) {
            let last = batch.header().last_offset().0;
            let (whole, after) = rest.split_at(batch.size_bytes());
            rest = after;
            if last >= offsets.end {
                next = offsets.end;
                break;
            }
            if last >= next {
                hash.write(whole);
                bytes += whole.len() as u64;
                next = last + 1;
            }
        }
        // No progress: the remaining records below the end offset were removed by compaction.
        if next == before && !wait_for_records(cluster, replica, next)? {
            break;
        }
    }
    Ok(Digest {
        bytes,
        hash: hash.finish_128(),
    })
}
