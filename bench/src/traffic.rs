//! Runs librdkafka producers on a new topic, and consumers at the log end.
//!
//! With a rate the load is an open loop: record n is due n / rate after the start, and its latency
//! is measured from then, whenever it could be sent. A first record to each partition opens the
//! connections before timing starts. A run fails unless every sent record is acknowledged, stored
//! and read.

use anyhow::{Context as _, Result, bail, ensure};
use hdrhistogram::Histogram;
use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};
use rdkafka::config::ClientConfig;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::message::DeliveryResult;
use rdkafka::producer::{BaseProducer, BaseRecord, ProducerContext};
use rdkafka::{ClientContext, Message as _};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use crate::process::Meter;
use crate::replay::histogram;
use crate::target::Target;
use crate::wire::LIMIT;
use crate::{joined, real_client, stored};

/// The record number given to the first records, which open the connections.
const FIRST: usize = usize::MAX;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Load<'a> {
    pub partitions: i32,
    pub producers: usize,
    /// The number of consumers. Each reads all records.
    pub consumers: usize,
    pub records: u64,
    pub record_bytes: usize,
    /// Records per second over all producers. Without a rate they send as fast as possible.
    pub rate: Option<f64>,
    /// Whether records have keys. Without keys they go to the partitions round-robin.
    pub keyed: bool,
    /// Values are JSON, not random bytes.
    pub json: bool,
    /// Retention may delete records before they are counted.
    pub expires: bool,
    /// Whether two timestamps are kept for each record, to compute [`Outcome::lag_us`].
    pub lag: bool,
    /// Producer settings that override those of [`producer`].
    pub settings: &'a [(&'a str, &'a str)],
}

impl Load<'_> {
    pub(crate) const PLAIN: Load<'static> = Load {
        partitions: 1,
        producers: 1,
        consumers: 0,
        records: 0,
        record_bytes: 1000,
        rate: None,
        keyed: false,
        json: false,
        expires: false,
        lag: false,
        settings: &[],
    };

    /// An open loop with one consumer.
    pub(crate) fn paced(rate: f64, span: Duration) -> Self {
        Load {
            consumers: 1,
            records: (rate * span.as_secs_f64()).ceil() as u64,
            rate: Some(rate),
            ..Load::PLAIN
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.records * self.record_bytes as u64
    }

    /// Returns the number of first records, which open the connections.
    pub(crate) fn first_records(&self) -> u64 {
        self.producers as u64 * self.partitions as u64
    }

    /// Returns the number of records that the topic has at the end.
    pub(crate) fn all_records(&self) -> u64 {
        self.records + self.first_records()
    }
}

pub(crate) struct Usage {
    pub seconds: f64,
    /// The brokers' CPU time.
    pub cpu_seconds: f64,
}

pub(crate) struct Outcome {
    /// The resource usage from the first record until all have arrived.
    pub used: Usage,
    pub stored: stored::Count,
    /// The latency from when a record was due until its acknowledgement.
    pub produce_us: Histogram<u64>,
    /// The latency from when a record was due until a consumer received it.
    pub end_to_end_us: Histogram<u64>,
    /// The time from a record's acknowledgement until a consumer received it.
    pub lag_us: Histogram<u64>,
}

/// The records that have reached one stage: acknowledged, or consumed.
struct Arrivals {
    count: AtomicU64,
    late_us: Mutex<Histogram<u64>>,
    /// Each record's latency, or zero until it has arrived.
    each_late_us: Vec<AtomicU64>,
}

impl Arrivals {
    fn new(load: &Load<'_>) -> Result<Arrivals> {
        let kept = if load.lag { load.records } else { 0 };
        Ok(Arrivals {
            count: AtomicU64::new(0),
            late_us: Mutex::new(histogram()?),
            each_late_us: (0..kept).map(|_| AtomicU64::new(0)).collect(),
        })
    }

    fn late_us(&self) -> std::sync::MutexGuard<'_, Histogram<u64>> {
        self.late_us.lock().expect("counting does not panic")
    }
}

/// The state shared by the threads of a run.
struct Run {
    rate: Option<f64>,
    began: OnceLock<Instant>,
    /// The first failure, which stops all threads.
    failure: OnceLock<String>,
    acknowledged: Arrivals,
    consumed: Vec<Arrivals>,
}

impl Run {
    fn due(&self, number: usize) -> Option<Instant> {
        let rate = self.rate.filter(|_| number != FIRST)?;
        Some(*self.began.get()? + Duration::from_secs_f64(number as f64 / rate))
    }

    fn arrived(&self, at: &Arrivals, number: usize) {
        if let Some(due) = self.due(number) {
            let late_us = due.elapsed().as_micros() as u64;
            at.late_us().saturating_record(late_us);
            if let Some(slot) = at.each_late_us.get(number) {
                slot.store(late_us.max(1), SeqCst);
            }
        }
        at.count.fetch_add(1, SeqCst);
    }

    fn fail(&self, error: &impl std::fmt::Display) {
        self.failure.get_or_init(|| format!("{error:#}"));
    }

    fn goes_on(&self) -> Result<()> {
        self.failure.get().map_or(Ok(()), |why| bail!("{why}"))
    }

    fn wait_for(&self, records: u64) -> Result<()> {
        let deadline = Instant::now() + 2 * LIMIT;
        let consumed = self.consumed.iter().map(|one| ("read", one));
        for (what, at) in std::iter::once(("acknowledged", &self.acknowledged)).chain(consumed) {
            while at.count.load(SeqCst) < records {
                self.goes_on()?;
                ensure!(
                    Instant::now() < deadline,
                    "incomplete: {:?} of {records} records were {what}",
                    at.count
                );
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        Ok(())
    }
}

struct Deliveries(Arc<Run>);

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, number: usize) {
        match result {
            Ok(_) => self.0.arrived(&self.0.acknowledged, number),
            Err((error, _)) => self.0.fail(error),
        }
    }
}

type Producer = BaseProducer<Deliveries>;

/// Runs the load on a new topic.
pub(crate) fn run(target: &Target, load: &Load<'_>) -> Result<Outcome> {
    let topic = target.topic(load.partitions, &[])?;
    run_on(target, &topic, load, || Ok(()))
}

/// Runs the load on an empty topic. `meanwhile` is called once timing has started.
pub(crate) fn run_on(
    target: &Target,
    topic: &str,
    load: &Load<'_>,
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<Outcome> {
    let consumed = (0..load.consumers).map(|_| Arrivals::new(load));
    let run = &Arc::new(Run {
        rate: load.rate,
        began: OnceLock::new(),
        failure: OnceLock::new(),
        acknowledged: Arrivals::new(load)?,
        consumed: consumed.collect::<Result<_>>()?,
    });
    let bootstrap = &target.bootstrap;
    let used = std::thread::scope(|scope| {
        for at in &run.consumed {
            scope.spawn(move || consume(bootstrap, topic, load, run, at).map_err(|e| run.fail(&e)));
        }
        produce(target, topic, load, run, meanwhile).inspect_err(|error| run.fail(error))
    })?;
    run.goes_on()?;
    let stored = stored::count(bootstrap, topic)?;
    let read = stored.records + if load.expires { stored.deleted } else { 0 };
    stored::agree(bootstrap, topic, run.acknowledged.count.load(SeqCst), read)?;
    let (mut end_to_end_us, mut lag_us) = (histogram()?, histogram()?);
    for at in &run.consumed {
        end_to_end_us.add(&*at.late_us())?;
        for (read, answered) in at.each_late_us.iter().zip(&run.acknowledged.each_late_us) {
            lag_us.saturating_record(read.load(SeqCst).saturating_sub(answered.load(SeqCst)));
        }
    }
    let produce_us = run.acknowledged.late_us().clone();
    Ok(Outcome {
        used,
        stored,
        produce_us,
        end_to_end_us,
        lag_us,
    })
}

/// Returns the resource usage until all records had arrived.
fn produce(
    target: &Target,
    topic: &str,
    load: &Load<'_>,
    run: &Arc<Run>,
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<Usage> {
    let producers = (0..load.producers).map(|_| producer(&target.bootstrap, topic, load, run));
    let producers = producers.collect::<Result<Vec<_>>>()?;
    run.wait_for(load.first_records())?;
    let values = &values(load);
    // Allow for keys and record framing too.
    target.writing(load.bytes() + load.records * 20, || {
        let meter = Meter::start(&target.pids)?;
        let began = run.began.get_or_init(Instant::now);
        std::thread::scope(|scope| {
            let senders = producers.iter().enumerate().map(|(index, producer)| {
                scope.spawn(move || send(index, producer, topic, load, values, run))
            });
            let senders: Vec<_> = senders.collect();
            meanwhile()?;
            senders.into_iter().try_for_each(joined)
        })?;
        run.wait_for(load.all_records())?;
        Ok(Usage {
            seconds: began.elapsed().as_secs_f64(),
            cpu_seconds: meter.seconds()?,
        })
    })
}

/// Creates a producer and sends its first records.
fn producer(
    bootstrap: &str,
    topic: &str,
    load: &Load<'_>,
    run: &Arc<Run>,
) -> Result<Arc<Producer>> {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", bootstrap)
        .set("acks", "1")
        .set("linger.ms", "5")
        .set("batch.size", "16384")
        .set("max.in.flight", "5")
        .set("socket.nagle.disable", "true")
        .set("queue.buffering.max.kbytes", "32768")
        .set("message.timeout.ms", LIMIT.as_millis().to_string())
        .set("allow.auto.create.topics", "false");
    for (key, value) in load.settings {
        config.set(*key, *value);
    }
    let producer: Arc<Producer> = Arc::new(config.create_with_context(Deliveries(run.clone()))?);
    let polled = Arc::downgrade(&producer);
    // The crate spins through the last millisecond of a poll. Its own thread polls ten times a
    // second, which would show in a 99th percentile.
    std::thread::spawn(move || {
        while let Some(producer) = polled.upgrade() {
            producer.poll(Duration::from_secs(1));
        }
    });
    let value = FIRST.to_be_bytes();
    for partition in 0..load.partitions {
        let record = BaseRecord::<[u8], [u8], _>::with_opaque_to(topic, FIRST);
        let sent = producer.send(record.partition(partition).payload(&value));
        sent.map_err(|(error, _)| error)?;
    }
    Ok(producer)
}

/// Generates more distinct values than fit into a 16 KB batch, so that a codec finds no repeats.
fn values(load: &Load<'_>) -> Vec<Vec<u8>> {
    let mut rng = StdRng::seed_from_u64(1);
    let value = |_| {
        let mut value = vec![b' '; load.record_bytes];
        if load.json {
            let items = (0..load.record_bytes / 56).map(|_| {
                let (item, cents) = (rng.next_u32(), rng.random_range(0..100_000));
                let state = ["open", "paid", "shipped"][rng.random_range(0..3)];
                serde_json::json!({ "item": item, "cents": cents, "state": state })
            });
            let text = items.collect::<serde_json::Value>().to_string();
            value[..text.len()].copy_from_slice(text.as_bytes());
        } else {
            rng.fill_bytes(&mut value);
        }
        value
    };
    (0..251).map(value).collect()
}

/// Sends one producer's share of the records.
fn send(
    index: usize,
    producer: &Producer,
    topic: &str,
    load: &Load<'_>,
    values: &[Vec<u8>],
    run: &Run,
) -> Result<()> {
    let mut value = Vec::new();
    for number in (index..load.records as usize).step_by(load.producers) {
        run.goes_on()?;
        let key = number.to_be_bytes();
        value.clone_from(&values[number % values.len()]);
        if load.consumers > 0 {
            value[..key.len()].copy_from_slice(&key);
        }
        let record = BaseRecord::with_opaque_to(topic, number).payload(&value);
        let mut record = match load.keyed {
            true => record.key(&key[..]),
            false => record.partition((number % load.partitions as usize) as i32),
        };
        if let Some(due) = run.due(number) {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        while let Err((error, back)) = producer.send(record) {
            ensure!(
                error.rdkafka_error_code() == Some(RDKafkaErrorCode::QueueFull),
                error
            );
            record = back;
            std::thread::sleep(Duration::from_millis(2));
        }
    }
    Ok(())
}

fn consume(bootstrap: &str, topic: &str, load: &Load<'_>, run: &Run, at: &Arrivals) -> Result<()> {
    let consumer = real_client::consumer(bootstrap, topic, load.partitions, false)?;
    let mut next = vec![0; load.partitions as usize];
    while at.count.load(SeqCst) < load.all_records() {
        run.goes_on()?;
        let Some(record) = consumer.poll(Duration::from_secs(1)).transpose()? else {
            continue;
        };
        let (offset, next) = (record.offset(), &mut next[record.partition() as usize]);
        ensure!(offset == *next, "offset {offset} came in place of {next}");
        *next += 1;
        let number = record.payload().and_then(<[u8]>::first_chunk);
        run.arrived(
            at,
            usize::from_be_bytes(*number.context("a record of somebody else")?),
        );
    }
    // Wait before closing the client, because closing would delay the other consumers' last
    // records.
    run.wait_for(load.all_records())
}
