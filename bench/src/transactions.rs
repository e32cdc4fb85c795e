//! Benchmarks concurrent transactional producers. Each transaction writes a few records to three
//! partitions and commits. Both brokers get the protocol of current clients (KIP-890): partitions
//! are added implicitly, and each transaction has its own epoch. Afterwards the logs must contain
//! all transactions. Both brokers then get an identical log with aborted transactions, for
//! `reading.rs`.

mod reading;

use anyhow::{Context as _, Result, bail, ensure};
use hdrhistogram::Histogram;
use ottla_client::blocking::Client;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::messages::{
    self, EndTxnRequest, EndTxnResponse, FindCoordinatorRequest, FindCoordinatorResponse,
    InitProducerIdRequest, InitProducerIdResponse, ProduceResponse, TransactionalId,
};
use ottla_protocol::types::ProducerId;
use std::time::{Duration, Instant};

use crate::paced::quantile_ms;
use crate::report::Report;
use crate::target::{Target, unique_name};
use crate::wire::{LIMIT, produce_request, text, with_retries};
use crate::{replay, stored};

/// One in this many transactions is aborted in the topic that is read.
const ABORT_EVERY: usize = 10;
pub(crate) const PARTITIONS: i32 = 3;
const RECORDS: i32 = 10;
const PRODUCE_VERSION: i16 = 12;
const END_VERSION: i16 = 5;
/// The error codes that clients retry: the previous transaction is still completing, or the
/// coordinator is not ready.
const AGAIN: [i16; 6] = [14, 15, 16, 19, 51, 3];
/// The retry backoff, shorter than any real client's.
const PAUSE: Duration = Duration::from_millis(1);

struct Producer {
    client: Client,
    id: TransactionalId,
    producer: (i64, i16),
}

/// Retries a request while it gets a retriable error.
fn settled<T>(mut ask: impl FnMut() -> Result<(i16, T)>) -> Result<T> {
    let deadline = Instant::now() + LIMIT;
    loop {
        match ask()? {
            (0, answer) => return Ok(answer),
            (code, _) if AGAIN.contains(&code) && Instant::now() < deadline => {
                std::thread::sleep(PAUSE);
            }
            (code, _) => bail!("error {code}"),
        }
    }
}

impl Producer {
    fn start(bootstrap: &str) -> Result<Producer> {
        let mut client = Client::connect(bootstrap, "ottla-bench", LIMIT)?;
        let id = TransactionalId(text(&unique_name()));
        let find = FindCoordinatorRequest::default()
            .with_key(id.0.clone())
            .with_key_type(1);
        settled(|| {
            let found: FindCoordinatorResponse = client.call(3, &find)?;
            Ok((found.error_code, ()))
        })?;
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(60_000);
        let producer = settled(|| {
            let begun: InitProducerIdResponse = client.call(4, &init)?;
            Ok((
                begun.error_code,
                (begun.producer_id.0, begun.producer_epoch),
            ))
        })?;
        Ok(Producer {
            client,
            id,
            producer,
        })
    }

    /// Sends one Produce request to all partitions, and then commits or aborts.
    fn transaction(&mut self, topic: &str, commits: bool) -> Result<()> {
        let (id, epoch) = self.producer;
        let partitions = (0..PARTITIONS).map(|index| {
            let mut batch = BatchBuilder::new()
                .producer(ProducerId(id), epoch, 0)
                .transactional(true);
            for _ in (index..RECORDS).step_by(PARTITIONS as usize) {
                batch.append(1_700_000_000_000, None, Some(&[b'x'; 100]), &[]);
            }
            Ok((index, batch.build().context("a batch")?.freeze()))
        });
        let produce = produce_request(topic, -1, partitions.collect::<Result<Vec<_>>>()?)
            .with_transactional_id(Some(self.id.clone()));
        let client = &mut self.client;
        settled(|| {
            let response: ProduceResponse = client.call(PRODUCE_VERSION, &produce)?;
            let partitions = response
                .responses
                .iter()
                .flat_map(|one| &one.partition_responses);
            let mut codes = partitions.map(|partition| partition.error_code);
            Ok((codes.find(|code| *code != 0).unwrap_or(0), ()))
        })?;
        let end = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(messages::ProducerId(id))
            .with_producer_epoch(epoch)
            .with_committed(commits);
        self.producer = settled(|| {
            let ended: EndTxnResponse = client.call(END_VERSION, &end)?;
            Ok((
                ended.error_code,
                (ended.producer_id.0, ended.producer_epoch),
            ))
        })?;
        Ok(())
    }
}

/// Runs transactions on all producers for `duration`, and returns their latencies.
fn commit_for(
    producers: &mut [Producer],
    topic: &str,
    duration: Duration,
) -> Result<Histogram<u64>> {
    let until = Instant::now() + duration;
    replay::on_threads(producers, |producer| {
        let mut took_us = replay::histogram()?;
        while Instant::now() < until {
            let began = Instant::now();
            producer.transaction(topic, true)?;
            let _ = took_us.record(began.elapsed().as_micros() as u64);
        }
        Ok(took_us)
    })
}

/// Commits transactions for `duration`, and then reads a log of `to_read` transactions.
pub(crate) fn measure(
    target: &Target,
    producers: usize,
    duration: Duration,
    to_read: usize,
    report: &mut Report,
) -> Result<()> {
    // Disable retention, because the records have timestamps far in the past.
    let new_topic = || target.topic(PARTITIONS, &[("retention.ms", "-1")]);
    let topic = new_topic()?;
    let producers = (0..producers).map(|_| Producer::start(&target.bootstrap));
    let mut producers = producers.collect::<Result<Vec<_>>>()?;
    // An unmeasured run warms up the JVM's JIT compiler.
    let before = commit_for(&mut producers, &topic, duration / 2)?.len();
    let began = Instant::now();
    let (took_us, cpu) = target.cpu_of(|| commit_for(&mut producers, &topic, duration))?;
    let (count, elapsed) = (took_us.len(), began.elapsed());
    let mut row = |name: &str, value: f64| report.add(name, value);
    row("transactions/s", count as f64 / elapsed.as_secs_f64());
    row("broker CPU, ms each", cpu * 1e3 / count as f64);
    for (name, quantile) in [("median", 0.5), ("99th percentile", 0.99)] {
        let ms = quantile_ms(&took_us, quantile);
        row(&format!("a transaction takes, ms: {name}"), ms);
    }
    check(target, &topic, before + count)?;
    let written = write_with_aborts(&mut producers, &new_topic()?, to_read)?;
    check(target, &written.topic, to_read as u64)?;
    for (name, value) in reading::measure(target, &written, duration / 8)? {
        row(&name, value);
    }
    Ok(())
}

/// Writes this many transactions with one producer, and aborts a tenth of them.
pub(crate) fn write(bootstrap: &str, topic: &str, transactions: usize) -> Result<()> {
    write_with_aborts(&mut [Producer::start(bootstrap)?], topic, transactions).map(drop)
}

fn write_with_aborts(
    producers: &mut [Producer],
    topic: &str,
    transactions: usize,
) -> Result<reading::Written> {
    ensure!(!producers.is_empty(), "it takes one producer at least");
    let each = (0..RECORDS).step_by(PARTITIONS as usize).count() as u64;
    let mut written = reading::Written {
        topic: topic.to_owned(),
        records: 0,
        committed: 0,
    };
    for number in 0..transactions {
        let commits = !number.is_multiple_of(ABORT_EVERY);
        producers[number % producers.len()].transaction(topic, commits)?;
        written.records += each;
        written.committed += each * u64::from(commits);
    }
    Ok(written)
}

/// Each transaction left its records and one marker in every partition.
fn check(target: &Target, topic: &str, transactions: u64) -> Result<()> {
    let markers = transactions * PARTITIONS as u64;
    let offsets = transactions * RECORDS as u64 + markers;
    let read = stored::count(&target.bootstrap, topic)?.records;
    // Kafka responds before the last transaction markers are written.
    with_retries(|| stored::agree(&target.bootstrap, topic, offsets, read + markers))
}
