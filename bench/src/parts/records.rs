//! The parts that produce and consume records on a running broker.

use anyhow::Result;
use hdrhistogram::Histogram;
use ottla_protocol::batch::Compression;
use std::path::Path;
use std::time::Instant;

use crate::paced::quantile_ms;
use crate::runner::Run;
use crate::target::Target;
use crate::traffic::{self, Load};
use crate::{control, drain, real_client, replay, stored};

impl Run<'_> {
    /// Reports the cost and the latency of a load with a fixed rate, which has moved `bytes` bytes.
    pub(super) fn paced(&mut self, row: &str, bytes: u64, done: &traffic::Outcome) {
        let (seconds, cpu_seconds) = (done.used.seconds, done.used.cpu_seconds);
        self.moved(row, bytes, seconds, cpu_seconds);
        self.add("CPU, % of a core", cpu_seconds * 100.0 / seconds);
        self.latency("end to end", &done.end_to_end_us, &[50.0, 99.0]);
    }

    /// Reports the CPU cost and the rate of moving `bytes` bytes, and returns the cost.
    pub(crate) fn moved(&mut self, row: &str, bytes: u64, seconds: f64, cpu_seconds: f64) -> f64 {
        let cost = cpu_seconds * 1e9 / bytes as f64;
        self.add(&format!("{row}: CPU-s/GB"), cost);
        self.add(&format!("{row}: MB/s"), bytes as f64 / 1e6 / seconds);
        cost
    }

    pub(super) fn latency(&mut self, row: &str, late_us: &Histogram<u64>, percentiles: &[f64]) {
        for percentile in percentiles {
            let ms = quantile_ms(late_us, percentile / 100.0);
            self.add(&format!("{row} p{percentile}, ms"), ms);
        }
    }

    fn control(
        &mut self,
        target: &Target,
        row: &str,
        cost: f64,
        bare: impl FnOnce(&Path) -> Result<f64>,
    ) -> Result<()> {
        if let Some(folder) = &target.scratch {
            target.clean()?;
            self.settle(target)?;
            let bare = bare(folder)?;
            self.add(&format!("{row}: the bare loop's CPU-s/GB"), bare);
            self.add(&format!("{row}: times the bare loop"), cost / bare);
        }
        Ok(())
    }
}

pub(super) fn one_partition(run: &mut Run<'_>, target: &Target) -> Result<()> {
    for (row, record_bytes, batch_bytes) in [
        ("1 KB in batches of 16 KB", 1000, 16_384),
        ("1 KB in batches of 1 MB", 1000, 1_000_000),
        ("100 B in batches of 16 KB", 100, 16_384),
    ] {
        let load = Load {
            records: run.amount(2e9 / record_bytes as f64),
            record_bytes,
            settings: &[("batch.size", &batch_bytes.to_string())],
            ..Load::PLAIN
        };
        let done = traffic::run(target, &load)?;
        let cost = run.moved(row, load.bytes(), done.used.seconds, done.used.cpu_seconds);
        if record_bytes == 1000 {
            let bare = |folder: &Path| control::produce(folder, batch_bytes, load.bytes());
            run.control(target, row, cost, bare)?;
        }
    }
    Ok(())
}

pub(super) fn many_partitions(run: &mut Run<'_>, target: &Target) -> Result<()> {
    let segment_bytes = run.amount(64e6).clamp(1 << 20, 1 << 30).to_string();
    let retention = [("segment.bytes", &*segment_bytes), ("retention.bytes", "1")];
    for (row, records, settings) in [
        ("all kept", 2e7, &[][..]),
        ("with retention", 5e7, &retention),
    ] {
        let load = Load {
            partitions: 64,
            producers: 8,
            records: run.amount(records),
            record_bytes: 100,
            keyed: true,
            expires: !settings.is_empty(),
            // Otherwise the queues of eight producers would buffer much of a short run.
            settings: &[
                ("linger.ms", "0"),
                ("queue.buffering.max.messages", "20000"),
            ],
            ..Load::PLAIN
        };
        let topic = target.topic(load.partitions, settings)?;
        let done = traffic::run_on(target, &topic, &load, || Ok(()))?;
        let (records, stored) = (load.records as f64, done.stored);
        let mut add = |figure: &str, value| run.add(&format!("{row}: {figure}"), value);
        add(
            "CPU-s per million records",
            done.used.cpu_seconds * 1e6 / records,
        );
        add("records/s", records / done.used.seconds);
        match load.expires {
            true => add("deleted, %", stored.deleted as f64 * 100.0 / records),
            false => add("records in a batch", records / stored.batches as f64),
        }
    }
    Ok(())
}

fn replayed(run: &mut Run<'_>, target: &Target, row: &str, load: &replay::Load) -> Result<()> {
    let (done, cpu) = target.writing(load.total_bytes, || target.cpu_of(|| replay::run(load)))?;
    run.moved(row, done.bytes, done.elapsed.as_secs_f64(), cpu);
    stored::check(&target.bootstrap, &load.topic, done.records)
}

pub(super) fn latency(run: &mut Run<'_>, target: &Target) -> Result<()> {
    for acks in ["1", "all"] {
        let load = Load {
            partitions: 4,
            settings: &[("linger.ms", "0"), ("acks", acks)],
            ..Load::paced(10_000.0, run.span(60.0))
        };
        let done = traffic::run(target, &load)?;
        for (way, late_us) in [
            ("produce", done.produce_us),
            ("end to end", done.end_to_end_us),
        ] {
            run.latency(
                &format!("acks={acks}: {way}"),
                &late_us,
                &[50.0, 99.0, 99.9],
            );
        }
    }
    Ok(())
}

/// Reads a topic of one partition with librdkafka, and returns the broker's CPU-seconds per GB.
pub(super) fn consume(
    run: &mut Run<'_>,
    target: &Target,
    row: &str,
    topic: &str,
    records: u64,
) -> Result<f64> {
    let (mut read, mut bytes, mut first, mut seconds) = (0, 0, None, f64::NAN);
    // Time from the first record to the last, because the client detects the end only after a long
    // poll.
    let visit = |_: &[u8], value: &[u8]| {
        let first = first.get_or_insert_with(Instant::now);
        read += 1;
        bytes += value.len() as u64;
        if read == records {
            seconds = first.elapsed().as_secs_f64();
        }
    };
    let ((), cpu) = target.cpu_of(|| real_client::consume(&target.bootstrap, topic, 1, visit))?;
    stored::agree(&target.bootstrap, topic, records, read)?;
    Ok(run.moved(row, bytes, seconds, cpu))
}

pub(super) fn warm_read(run: &mut Run<'_>, target: &Target) -> Result<()> {
    let load = target.replay(1_000_000, run.amount(4e9))?;
    let written = replay::run(&load)?;
    // Read the topic once first, so that it is cached regardless of how it was written.
    stored::check(&target.bootstrap, &load.topic, written.records)?;
    run.settle(target)?;
    let cost = consume(run, target, "librdkafka", &load.topic, written.records)?;
    let all = drain::Load::whole(&load.bootstrap, &load.topic, 1_000_000, written.records)?;
    let (read, cpu) = target.cpu_of(|| drain::run(&all))?;
    stored::agree(
        &target.bootstrap,
        &load.topic,
        written.records,
        read.records,
    )?;
    run.moved("drain", read.bytes, read.elapsed.as_secs_f64(), cpu);
    run.control(target, "librdkafka", cost, |folder| {
        control::fetch(folder, read.bytes)
    })
}

pub(super) fn fan_out(run: &mut Run<'_>, target: &Target) -> Result<()> {
    let load = Load {
        consumers: 20,
        ..Load::paced(20_000.0, run.span(60.0))
    };
    let done = traffic::run(target, &load)?;
    let delivered = load.bytes() * load.consumers as u64;
    run.paced("delivered", delivered, &done);
    Ok(())
}

pub(super) fn compressed(run: &mut Run<'_>, target: &Target) -> Result<()> {
    for codec in [Compression::Lz4, Compression::Zstd] {
        let name = codec.name();
        let load = Load {
            records: run.amount(1e6),
            json: true,
            settings: &[("compression.type", name)],
            ..Load::PLAIN
        };
        let topic = target.topic(1, &[])?;
        let done = traffic::run_on(target, &topic, &load, || Ok(()))?;
        let (produce, read) = (format!("{name}, produce"), format!("{name}, consume"));
        let cost = run.moved(
            &produce,
            load.bytes(),
            done.used.seconds,
            done.used.cpu_seconds,
        ) + consume(run, target, &read, &topic, load.all_records())?;
        run.add(&format!("{name}, both: CPU-s/GB"), cost);
        let unknown = replay::Load {
            codec,
            ..target.replay(16_384, load.bytes())?
        };
        replayed(run, target, &format!("{name}, unknown producer"), &unknown)?;
        let known = replay::Load {
            codec,
            software: Some(("apache-kafka-java".to_owned(), "4.4.0".to_owned())),
            ..target.replay(16_384, load.bytes())?
        };
        replayed(run, target, &format!("{name}, known producer"), &known)?;
    }
    Ok(())
}
