//! The loads of one row, on one topic: two open loops (fixed rates) and the peak load. The bare
//! loop, a minimal server in `control.rs` that shows the machine's limit, then runs with the batch
//! size that the peak load had.

use anyhow::{Context as _, Result, ensure};
use std::path::Path;
use std::time::{Duration, Instant};

use super::Run;
use super::rows::{Bare, Figures, OpenLoop, Peak, RATES, Shape, Side};
use crate::gauge::{Gauge, Usage};
use crate::paced::quantile_ms;
use crate::target::Durability;
use crate::traffic::{self, Cutoff, Load};
use crate::{control, replay, stored};

/// librdkafka's defaults. The queue size determines how large batches get on many partitions.
const CLIENT_DEFAULTS: &[(&str, &str)] = &[
    ("acks", "all"),
    ("batch.size", "1000000"),
    ("max.in.flight", "1000000"),
    ("message.timeout.ms", "300000"),
    ("queue.buffering.max.kbytes", "1048576"),
];
/// How long to wait for responses after a load. Kafka may need minutes to drain the queued records.
const GRACE: Duration = Duration::from_secs(3);
/// The number of partitions that get an unmeasured first record. It is enough to connect to every
/// broker.
const FIRST_PARTITIONS: i32 = 12;
const RECORD_BYTES: usize = 1000;
const LARGE_BYTES: usize = 1_000_000;
/// A peak load ends early once it has written this many bytes, over all replicas, per planned
/// second.
const PEAK_BYTES_PER_SECOND: f64 = 700e6;
/// The bare loop's limit on bytes in flight. Its responses must fit into a socket buffer.
const BARE_BYTES: usize = 32 << 20;
const BARE_REQUESTS: usize = 1000;

fn open_loop(shape: Shape, rate: f64, span: Duration) -> Load<'static> {
    Load {
        partitions: shape.partitions(),
        consumers: 0,
        first_partitions: FIRST_PARTITIONS,
        cutoff: Some(Cutoff {
            sending: span + GRACE,
            waiting: span + GRACE,
        }),
        settings: CLIENT_DEFAULTS,
        ..Load::paced(rate, span)
    }
}

fn peak_of(bytes: u64, batch_bytes: Option<usize>, used: Usage) -> Peak {
    Peak {
        megabytes_per_second: bytes as f64 / 1e6 / used.seconds,
        cpu_seconds_per_gigabyte: used.cpu_seconds * 1e9 / bytes as f64,
        batch_bytes,
        busy_percent: used.busy_percent,
        compiling_percent: used.compiling_percent,
    }
}

impl Run<'_> {
    /// Runs short unmeasured loads, at least once and until `time` has passed.
    pub(super) fn warm_up(&self, time: Duration) -> Result<()> {
        let (began, span) = (Instant::now(), self.span / 3);
        loop {
            let topic = self.target.topic(Shape::Dozens.partitions(), &[])?;
            let paced = open_loop(Shape::Dozens, RATES[1].0, span);
            for load in [paced, self.peak_load(Shape::Dozens, span / 4)] {
                traffic::append(self.target, &topic, &load, || Ok(()))?;
            }
            self.target.clean()?;
            if began.elapsed() >= time {
                return Ok(());
            }
        }
    }

    pub(super) fn measure(&self, shape: Shape) -> Result<Figures> {
        let measured = self
            .target
            .topic(shape.partitions(), &[])
            .and_then(|topic| match shape {
                Shape::Large => Ok((Vec::new(), self.large_requests(&topic)?)),
                _ => self.records(shape, &topic),
            });
        let cleaned = self.target.clean();
        let (open_loops, peak) = measured?;
        cleaned?;
        let batch_bytes = peak.batch_bytes.filter(|_| self.syncs());
        let bare = batch_bytes
            .map(|bytes| self.bare(shape, &peak, bytes))
            .transpose()?;
        Ok(Figures {
            open_loops,
            peak,
            bare,
        })
    }

    fn syncs(&self) -> bool {
        self.side.durability() == Durability::Commit
    }

    fn replicas(&self) -> usize {
        self.target.pids.len()
    }

    fn folder(&self) -> Result<&Path> {
        self.target
            .scratch
            .as_deref()
            .context("the broker's folder")
    }

    /// Waits until the brokers and the disk have finished all earlier work.
    fn rest(&self) -> Result<()> {
        self.target.settle()?;
        Ok(rustix::fs::syncfs(std::fs::File::open(self.folder()?)?)?)
    }

    fn peak_bytes(&self, span: Duration) -> u64 {
        (PEAK_BYTES_PER_SECOND * span.as_secs_f64()) as u64 / self.replicas() as u64
    }

    fn peak_load(&self, shape: Shape, span: Duration) -> Load<'static> {
        Load {
            partitions: shape.partitions(),
            records: self.peak_bytes(span) / RECORD_BYTES as u64,
            first_partitions: FIRST_PARTITIONS,
            cutoff: Some(Cutoff {
                sending: span,
                waiting: span + GRACE,
            }),
            settings: CLIENT_DEFAULTS,
            ..Load::PLAIN
        }
    }

    /// Returns an unmeasured load, because the first write to a partition opens or creates its
    /// files.
    fn first_load(&self, shape: Shape) -> Load<'static> {
        let mut load = open_loop(shape, RATES[0].0, self.span / 5);
        // The cutoff does not apply to the records that open the connections, and three JVMs may
        // take a minute for a thousand of them.
        if self.side != Side::Kafka || self.replicas() == 1 {
            load.first_partitions = shape.partitions();
        }
        load
    }

    fn records(&self, shape: Shape, topic: &str) -> Result<(Vec<OpenLoop>, Peak)> {
        let (bootstrap, mut open_loops) = (&self.target.bootstrap, Vec::new());
        let (mut acknowledged, mut unanswered) = (0, 0);
        let mut send = |load: &Load<'_>| -> Result<traffic::Outcome> {
            let done = traffic::append(self.target, topic, load, || Ok(()))?;
            acknowledged += done.acknowledged;
            unanswered += done.unanswered;
            Ok(done)
        };
        send(&self.first_load(shape))?;
        for (rate, _) in RATES {
            self.rest()?;
            let done = send(&open_loop(shape, rate, self.span))?;
            open_loops.push(OpenLoop {
                median_ms: quantile_ms(&done.produce_us, 0.5),
                p99_ms: quantile_ms(&done.produce_us, 0.99),
                was_cut_off: done.unanswered > 0,
                disk: done.used.disk,
                busy_percent: done.used.busy_percent,
                compiling_percent: done.used.compiling_percent,
                overrun_percent: (done.used.seconds / self.span.as_secs_f64() - 1.0) * 100.0,
            });
        }
        // Count only if the bare loop needs the batch size, because reading from Kafka takes long.
        let before = self
            .syncs()
            .then(|| stored::count(bootstrap, topic))
            .transpose()?;
        self.rest()?;
        let load = self.peak_load(shape, self.span / 2);
        let done = send(&load)?;
        let (after, first) = (stored::count(bootstrap, topic)?, load.first_records());
        stored::between(
            bootstrap,
            topic,
            acknowledged..=acknowledged + unanswered,
            after.records,
        )?;
        ensure!(
            done.acknowledged > first,
            "no record of the peak was acknowledged"
        );
        let batch_bytes = before.map(|before| {
            let records = (after.records - before.records - first) as usize;
            records * RECORD_BYTES / (after.batches - before.batches - first) as usize
        });
        let bytes = (done.acknowledged - first) * RECORD_BYTES as u64;
        Ok((open_loops, peak_of(bytes, batch_bytes, done.used)))
    }

    /// Runs the load of scenario S2b, requests of 1 MB, with `acks=all`.
    fn large_requests(&self, topic: &str) -> Result<Peak> {
        let (target, partitions) = (self.target, Shape::Large.partitions());
        let load = |span| replay::Load {
            connections: partitions as usize,
            partitions,
            acks: -1,
            ..replay::Load::new(&target.bootstrap, topic, LARGE_BYTES, self.peak_bytes(span))
        };
        let first = replay::run(&load(self.span / 8))?;
        self.rest()?;
        let load = load(self.span / 2);
        let (done, used) = target.writing(load.total_bytes, || {
            let gauge = Gauge::start(target)?;
            Ok((replay::run(&load)?, gauge.read()?))
        })?;
        stored::check(&target.bootstrap, topic, first.records + done.records)?;
        Ok(peak_of(done.bytes, Some(LARGE_BYTES), used))
    }

    /// Runs the bare loop (the baseline without a broker) with the bytes that the brokers would
    /// have accepted in half of the peak's duration, for each replica.
    fn bare(&self, shape: Shape, peak: &Peak, batch_bytes: usize) -> Result<Bare> {
        self.rest()?;
        let run =
            |load: &replay::Load| control::durable(self.folder()?, load, self.side.sync_delay());
        let span = self.span / 4;
        let each = (peak.megabytes_per_second * 1e6 * span.as_secs_f64()) as u64;
        let bytes = each.min(self.peak_bytes(span)) * self.replicas() as u64;
        let mut load = replay::Load::new("", "", batch_bytes, bytes);
        if shape == Shape::Large {
            load.connections = shape.partitions() as usize;
        } else {
            load.connections = self.replicas();
            load.in_flight = (BARE_BYTES / batch_bytes).min(BARE_REQUESTS);
        }
        let (single, _) = run(&replay::Load {
            in_flight: 1,
            ..replay::Load::new("", "", RECORD_BYTES, 50 * RECORD_BYTES as u64)
        })?;
        let (done, cpu_seconds) = run(&load)?;
        let bytes = done.bytes as f64 / self.replicas() as f64;
        Ok(Bare {
            megabytes_per_second: bytes / 1e6 / done.elapsed.as_secs_f64(),
            cpu_seconds_per_gigabyte: cpu_seconds * 1e9 / bytes,
            sync_ms: quantile_ms(&single.latency_us, 0.5),
        })
    }
}
