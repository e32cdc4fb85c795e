//! Checks that ten thousand partitions on one broker cost what `docs/reference/benchmarks.md`
//! states. Memory, descriptors, memory maps, threads and wake-ups must stay low after creation,
//! after a write to each partition, and after a restart.
//!
//! `cargo test -p ottla-compat-tests --test it density:: -- --nocapture` prints the measurements.
//! Times are printed but not asserted; `scripts/bench dense` measures the idle CPU time.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client::{self as client, Producer};
use ottla_compat_tests::usage::{self, Usage};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::wait::{eventually, let_pass, until_true};
use rdkafka::admin::{NewTopic, TopicReplication};
use rdkafka::consumer::Consumer as _;
use rdkafka::message::Message as _;
use rdkafka::{Offset, TopicPartitionList};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const TOPICS: usize = 100;
const PARTITIONS: i32 = 100;
const TOTAL: usize = TOPICS * PARTITIONS as usize;
const TOPICS_PER_PRODUCER: usize = 5;

const RESIDENT_BEYOND_BASE_MAX: u64 = 64 << 20;
const DESCRIPTORS_MAX: usize = 1_024;
const MAPS_MAX: usize = 2_000;
/// A broker has about two dozen threads, regardless of its partition count.
const THREADS_MAX: usize = 64;
/// An idle broker is watched for this long. A slow machine can only lower the count of wake-ups.
const IDLE: Duration = Duration::from_secs(1);
const IDLE_WAKE_UPS_MAX: u64 = 100;
/// The allowance for connections, listeners and the metadata log.
const DESCRIPTORS_BESIDE_FILES: usize = 512;

fn topic(index: usize) -> String {
    format!("dense-{index:02}")
}

fn value(topic: usize, partition: i32) -> String {
    format!("{topic}/{partition}")
}

/// Creates all topics in one request.
fn create_all(bootstrap: &str) -> Result<()> {
    let names: Vec<String> = (0..TOPICS).map(topic).collect();
    let wanted: Vec<NewTopic<'_>> = names
        .iter()
        .map(|name| NewTopic::new(name, PARTITIONS, TopicReplication::Fixed(1)))
        .collect();
    let admin = client::admin(bootstrap)?;
    let created = client::wait(admin.create_topics(&wanted, &client::options()))??;
    for result in created {
        result.map_err(|(name, code)| anyhow::anyhow!("create {name}: {code}"))?;
    }
    Ok(())
}

/// Writes one batch to each partition, and checks that all are acknowledged.
///
/// librdkafka sends one request for each partition, and visits all partitions of the producer
/// before each request. A single producer would therefore use more CPU time than the broker.
fn write_all(bootstrap: &str) -> Result<()> {
    let indexes: Vec<usize> = (0..TOPICS).collect();
    let mut delivered = 0;
    for topics in indexes.chunks(TOPICS_PER_PRODUCER) {
        delivered += write_topics(bootstrap, topics)
            .with_context(|| format!("topics {topics:?}, after {delivered} deliveries"))?;
    }
    ensure!(delivered == TOTAL, "{delivered} deliveries");
    Ok(())
}

/// Writes one batch to each partition of `topics` with a new producer, and returns the number of
/// acknowledgements. The timeout applies to these topics only, so it ends a write that has stalled
/// but not one that advances slowly.
fn write_topics(bootstrap: &str, topics: &[usize]) -> Result<usize> {
    let settings = [("acks", "all"), ("message.timeout.ms", "120000")];
    let producer = Producer::new(bootstrap, &settings)?;
    for &index in topics {
        let name = topic(index);
        for partition in 0..PARTITIONS {
            producer.send_value(&name, partition, value(index, partition).as_bytes())?;
        }
    }
    let flushed = producer.flush(Duration::from_secs(120));
    let deliveries = producer.deliveries.all();
    flushed.with_context(|| format!("this producer has {} delivery reports", deliveries.len()))?;
    let failed = deliveries.iter().find(|delivery| delivery.offset.is_err());
    ensure!(failed.is_none(), "not delivered: {failed:?}");
    Ok(deliveries.len())
}

/// Checks the first record of two partitions of each topic.
fn read_sample(bootstrap: &str) -> Result<()> {
    let consumer = client::consumer(bootstrap, &[])?;
    let (mut assignment, mut wanted) = (TopicPartitionList::new(), BTreeSet::new());
    for index in 0..TOPICS {
        for partition in [index as i32, (index as i32 * 7 + 50) % PARTITIONS] {
            if wanted.insert(value(index, partition)) {
                assignment.add_partition_offset(&topic(index), partition, Offset::Beginning)?;
            }
        }
    }
    consumer.assign(&assignment)?;
    let deadline = Instant::now() + client::TIMEOUT;
    while !wanted.is_empty() {
        ensure!(Instant::now() < deadline, "not read: {wanted:?}");
        let Some(message) = consumer.poll(Duration::from_millis(200)) else {
            continue;
        };
        let message = message.context("a sample")?;
        if message.offset() > 0 {
            continue;
        }
        let found = String::from_utf8_lossy(message.payload().unwrap_or_default()).into_owned();
        let index: usize = message.topic().trim_start_matches("dense-").parse()?;
        ensure!(
            found == value(index, message.partition()) && wanted.remove(&found),
            "{}-{} has {found}",
            message.topic(),
            message.partition()
        );
    }
    Ok(())
}

/// Returns the number of partitions that have a leader in the Metadata response.
fn count(bootstrap: &str) -> Result<usize> {
    let consumer = client::consumer(bootstrap, &[])?;
    let metadata = consumer.fetch_metadata(None, client::TIMEOUT)?;
    let topics = metadata.topics().iter();
    let dense = topics.filter(|topic| topic.name().starts_with("dense-"));
    let partitions = dense.flat_map(|topic| topic.partitions());
    Ok(partitions
        .filter(|partition| partition.error().is_none() && partition.leader() == 1)
        .count())
}

fn assert_small(what: &str, base: &Usage, now: &Usage) -> Result<()> {
    println!("{what}: {now}");
    let beyond = now.resident_bytes.saturating_sub(base.resident_bytes);
    ensure!(
        beyond < RESIDENT_BEYOND_BASE_MAX,
        "{what}: {beyond} bytes resident beyond the base"
    );
    ensure!(
        now.descriptors < DESCRIPTORS_MAX,
        "{what}: {} descriptors",
        now.descriptors
    );
    ensure!(now.maps < MAPS_MAX, "{what}: {} maps", now.maps);
    ensure!(now.threads < THREADS_MAX, "{what}: {} threads", now.threads);
    Ok(())
}

fn timed<T>(what: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    let done = work().with_context(|| what.to_owned())?;
    println!("{what}: {:?}", began.elapsed());
    Ok(done)
}

/// Starts a broker and waits until `/ready` reports that every partition is served.
fn start(what: &str, settings: Settings) -> Result<Broker> {
    timed(what, || {
        let broker = Broker::start(settings)?;
        until_true("the broker is ready", || {
            Ok(broker.http_get("/ready")?.0 == 200)
        })?;
        Ok(broker)
    })
}

/// Returns a temporary directory, in memory if possible: a disk may need minutes to remove 60,000
/// small files.
fn folder() -> Result<tempfile::TempDir> {
    let in_memory = tempfile::Builder::new().tempdir_in("/dev/shm");
    Ok(in_memory.or_else(|_| tempfile::tempdir())?)
}

/// Checks that, once pending writes have finished, no thread spins and few wake up.
fn assert_idle(what: &str, pid: u32) -> Result<()> {
    eventually(|| {
        let (before, slept) = usage::sleeps(pid)?;
        let_pass(IDLE);
        let (after, sleeps) = usage::sleeps(pid)?;
        ensure!(slept && sleeps, "{what}: a thread is running");
        let wake_ups = after.saturating_sub(before);
        println!("{what}: {wake_ups} wake-ups in {IDLE:?}");
        ensure!(wake_ups < IDLE_WAKE_UPS_MAX, "{what}: {wake_ups} wake-ups");
        Ok(())
    })
}

/// Returns the limit on open descriptors during writes. Written files stay open for a few seconds,
/// within the file budget: half of the descriptor limit, which the broker inherits from this
/// process.
fn descriptors_in_use_max() -> Result<usize> {
    let limits = std::fs::read_to_string("/proc/self/limits")?;
    let line = limits
        .lines()
        .find(|line| line.starts_with("Max open files"));
    let hard = line.and_then(|line| line.split_whitespace().nth(4));
    let hard: usize = hard.context("no limit of open files")?.parse()?;
    Ok(hard / 2 + DESCRIPTORS_BESIDE_FILES)
}

/// Waits until the broker has closed the written files, which it does after they have been unused
/// for a while.
fn wait_for_few_descriptors(pid: u32) -> Result<()> {
    until_true("few descriptors are open", || {
        Ok(usage::descriptors(pid)? < DESCRIPTORS_MAX)
    })
}

#[test]
fn ten_thousand_partitions_are_small_when_idle_written_and_started_again() -> Result<()> {
    let folder = folder()?;
    let broker = start("start", Settings::new(folder.path())?)?;
    let bootstrap = broker.bootstrap().to_owned();
    let pid = broker.pid()?;
    let base = usage::of(pid)?;
    println!("base: {base}");

    timed("create", || create_all(&bootstrap))?;
    ensure!(count(&bootstrap)? == TOTAL);
    assert_idle("created", pid)?;
    assert_small("created", &base, &usage::of(pid)?)?;

    timed("write", || write_all(&bootstrap))?;
    let in_use = usage::of(pid)?;
    println!("written: {in_use}");
    ensure!(in_use.descriptors < descriptors_in_use_max()?);
    timed("sample", || read_sample(&bootstrap))?;
    timed("descriptors", || wait_for_few_descriptors(pid))?;
    assert_idle("written", pid)?;
    assert_small("written", &base, &usage::of(pid)?)?;

    let settings = timed("stop", || broker.stop())?;
    let broker = start("start after a stop", settings)?;
    check_again("after a stop", &base, &broker)?;
    let broker = start("start after kill -9", broker.kill()?)?;
    check_again("after kill -9", &base, &broker)
}

/// Checks that all data is present and that resource usage is still low.
fn check_again(what: &str, base: &Usage, broker: &Broker) -> Result<()> {
    ensure!(count(broker.bootstrap())? == TOTAL);
    timed("sample", || read_sample(broker.bootstrap()))?;
    assert_small(what, base, &usage::of(broker.pid()?)?)
}
