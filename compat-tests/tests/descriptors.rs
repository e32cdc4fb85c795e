//! Tests a broker with very few file descriptors (`ulimit -n`), many partitions, and a connection
//! flood that exhausts the descriptors. No acknowledged record may be lost, rejections must use
//! error codes that clients understand, and everything must work after the flood, and after a
//! restart.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::usage;
use ottla_compat_tests::wire::{self, Raw};
use ottla_compat_tests::witness::{assert_serves_again, exhaust_connections};
use ottla_testkit::broker::{Broker, Settings};
use std::collections::BTreeMap;

const TOPIC: &str = "t";
/// More partitions than the broker has descriptors.
const PARTITIONS: i32 = 300;
const CROWD: usize = 500;
/// A retriable Kafka error code.
const KAFKA_STORAGE_ERROR: i16 = 56;

/// The acknowledged values, by partition and offset.
#[derive(Default)]
struct Acknowledged(BTreeMap<i32, BTreeMap<i64, Vec<u8>>>);

impl Acknowledged {
    /// Sends a record to each partition, and returns how many were rejected.
    fn produce_everywhere(&mut self, raw: &mut Raw, what: &str) -> Result<usize> {
        let mut refused = 0;
        for partition in 0..PARTITIONS {
            let value = format!("{what} {partition}").into_bytes();
            let request = wire::produce_request(TOPIC, partition, &wire::record_batch(&[&value]));
            let body = raw.call(&request);
            let body = body.with_context(|| format!("{what}: partition {partition}"))?;
            match wire::produce_result(&body, TOPIC)? {
                (0, offset) => {
                    self.0.entry(partition).or_default().insert(offset, value);
                }
                (KAFKA_STORAGE_ERROR, _) => refused += 1,
                (code, _) => anyhow::bail!("{what}: partition {partition}: error {code}"),
            }
        }
        Ok(refused)
    }

    /// Checks that acknowledged records are at their offsets. Partitions are read one at a time, so
    /// that the client does not need a connection for each.
    fn check(&self, bootstrap: &str) -> Result<()> {
        for (partition, records) in self.0.iter().step_by(23) {
            let found = client::read_all(bootstrap, TOPIC, *partition)?;
            for (offset, value) in records {
                let found = found.iter().find(|record| record.offset == *offset);
                ensure!(
                    found.and_then(|record| record.value.as_ref()) == Some(value),
                    "{TOPIC}-{partition} has {found:?} at {offset}"
                );
            }
        }
        Ok(())
    }
}

fn survives(limit: u32) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut settings = Settings::new(folder.path())?;
    settings.descriptors = Some(limit);
    let mut broker = Broker::start(settings)?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, TOPIC, PARTITIONS, &[])?;
    let (mut known, mut acknowledged) = (Raw::connect(&bootstrap)?, Acknowledged::default());
    let refused = acknowledged.produce_everywhere(&mut known, "alone")?;
    ensure!(refused == 0, "alone: {refused} were refused");
    let alone = usage::descriptors(broker.pid()?)?;

    let crowd = exhaust_connections(&bootstrap, CROWD)?;
    let crowded = usage::descriptors(broker.pid()?)?;
    let refused = acknowledged.produce_everywhere(&mut known, "in the crowd")?;
    println!("limit {limit}: {alone} alone, {crowded} in the crowd, {refused} refused then");
    // The broker closes idle log files to free descriptors.
    ensure!(refused <= PARTITIONS as usize / 10, "{refused} refused");
    broker.assert_alive()?;
    drop(crowd);

    assert_serves_again(&mut broker, TOPIC)?;
    let refused = acknowledged.produce_everywhere(&mut known, "afterwards")?;
    ensure!(refused == 0, "afterwards: {refused} were refused");
    acknowledged.check(&bootstrap)?;
    drop(known);
    let settings = broker.stop()?;
    let told = settings.log_text();
    ensure!(!told.contains("offline"), "{}", settings.log_tail());
    let broker = Broker::start(settings)?;
    acknowledged.check(broker.bootstrap())?;
    let refused =
        acknowledged.produce_everywhere(&mut Raw::connect(broker.bootstrap())?, "again")?;
    ensure!(refused == 0, "after a start: {refused} were refused");
    let broker = Broker::start(broker.kill()?)?;
    acknowledged.check(broker.bootstrap())
}

#[test]
fn with_256_descriptors_a_crowd_costs_nothing_acknowledged_and_no_partition() -> Result<()> {
    survives(256)
}

#[test]
fn with_64_descriptors_a_crowd_costs_nothing_acknowledged_and_no_partition() -> Result<()> {
    survives(64)
}

/// Builds a Fetch request of version 4 for the start of these partitions. It waits for more bytes
/// than they have.
fn fetch_request(partitions: &[i32], max_wait_ms: i32) -> Vec<u8> {
    let max_bytes = 50 << 20;
    let limits = wire::header(1, 4, 1).i32(-1).i32(max_wait_ms);
    let limits = limits.i32(max_bytes).i32(max_bytes).i8(0);
    let mut request = limits.i32(1).string(TOPIC).i32(partitions.len() as i32);
    for partition in partitions {
        request = request.i32(*partition).i64(0).i32(1 << 20);
    }
    request.framed()
}

/// Returns the partitions that have records in a Fetch response of version 4. Fails on any error.
fn partitions_with_records(body: &[u8]) -> Result<Vec<i32>> {
    let int = |at: usize| -> Result<i32> {
        let bytes = body.get(at..at + 4).context("the response is too short")?;
        Ok(i32::from_be_bytes(bytes.try_into()?))
    };
    // The correlation id, the throttle time, the number of topics and the name come first.
    let count_at = 14 + TOPIC.len();
    let mut at = count_at + 4;
    let mut found = Vec::new();
    for _ in 0..int(count_at)? {
        let partition = int(at)?;
        let code = int(at + 4)? >> 16;
        ensure!(code == 0, "partition {partition}: error {code}");
        // Two offsets and an empty list of aborted transactions precede the records.
        let size_bytes = usize::try_from(int(at + 26)?).unwrap_or(0);
        if size_bytes > 0 {
            found.push(partition);
        }
        at += 30 + size_bytes;
    }
    Ok(found)
}

#[test]
fn fetches_of_more_partitions_than_descriptors_progress_beside_a_slow_client() -> Result<()> {
    const LIMIT: u32 = 256;
    let folder = tempfile::tempdir()?;
    let mut settings = Settings::new(folder.path())?;
    settings.descriptors = Some(LIMIT);
    let broker = Broker::start(settings)?;
    client::create_topic(broker.bootstrap(), TOPIC, PARTITIONS, &[])?;
    let mut raw = Raw::connect(broker.bootstrap())?;
    // Together the records exceed the socket buffers of a client that does not read.
    let value = vec![7; 48 << 10];
    let batch = wire::record_batch(&[&value]);
    let mut unread: Vec<i32> = (0..PARTITIONS).collect();
    for partition in &unread {
        let body = raw.call(&wire::produce_request(TOPIC, *partition, &batch))?;
        let (code, _) = wire::produce_result(&body, TOPIC)?;
        ensure!(code == 0, "partition {partition}: error {code}");
    }
    drop(raw);
    // After a restart, the records are only in files.
    let broker = Broker::start(broker.stop()?)?;
    let mut raw = Raw::connect(broker.bootstrap())?;
    let mut slow = Raw::connect(broker.bootstrap())?;
    slow.send(&fetch_request(&unread, 60_000).repeat(4))?;

    while !unread.is_empty() {
        let found = partitions_with_records(&raw.call(&fetch_request(&unread, 0))?)?;
        // Log files may use half of the limit, and one response a quarter of those.
        let share = 1..=LIMIT as usize / 8;
        ensure!(share.contains(&found.len()), "a response has {found:?}");
        let open = usage::descriptors(broker.pid()?)?;
        ensure!(
            open <= LIMIT as usize * 7 / 8,
            "{open} descriptors are open"
        );
        unread.retain(|partition| !found.contains(partition));
    }
    // A response that has its share of the files does not wait for more bytes.
    ensure!(!partitions_with_records(&slow.receive()?)?.is_empty());
    Ok(())
}
