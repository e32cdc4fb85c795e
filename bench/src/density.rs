//! Benchmarks very many partitions on one broker: creating them, writing to each, idling, and
//! restarting.
//!
//! Both brokers are configured to write their checkpoints every few seconds, so that the idle
//! figures match those of a broker that has been idle for minutes.

use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

use crate::peer::{Kind, Peer, Places};
use crate::report::Report;
use crate::spread::{self, Topics};
use crate::target::Durability;
use crate::{process, replay, stored};

/// The parameters of the load on one broker.
pub(crate) struct Load {
    pub topics: Topics,
    /// How many more times a batch is written to every partition, after the first time.
    pub rounds: u32,
    /// How long the broker idles before it is measured.
    pub settle: Duration,
    /// How long the broker's idle CPU time is measured.
    pub idle: Duration,
    pub durability: Durability,
}

const RECORD_BYTES: usize = 100;
const SETTINGS: [&str; 1] = ["log.flush.offset.checkpoint.interval.ms=10000"];
const MB: f64 = 1e6;

/// One broker's run: its load and its figures.
struct Run<'a> {
    load: &'a Load,
    peer: Peer,
    report: &'a mut Report,
    /// The number of batches written to each partition so far, which equals its log end offset.
    written: i64,
}

/// Runs the benchmark on one broker, and returns the stopped broker with its files.
pub(crate) fn run_once(
    load: &Load,
    kind: Kind,
    places: &Places,
    report: &mut Report,
) -> Result<Peer> {
    let mut run = Run {
        load,
        peer: Peer::start_with(kind, places, &SETTINGS)?,
        report,
        written: 0,
    };
    std::thread::sleep(Duration::from_secs(2));
    let base = run.resident()?;
    run.add("resident before, MB", base);
    run.create()?;
    run.write()?;
    run.idle(base)?;
    run.clean_restart()?;
    let records = run.written as u64 * load.topics.partitions as u64;
    // All end offsets have been checked. Reading every partition would take Kafka another minute or
    // more.
    let step = if kind == Kind::Ottla { 1 } else { 10 };
    for topic in load.topics.names().into_iter().step_by(step) {
        stored::check(&run.peer.bootstrap, &topic, records)?;
    }
    run.peer.kill()?;
    Ok(run.peer)
}

impl Run<'_> {
    fn add(&mut self, figure: &str, value: f64) {
        self.report.add(figure, value);
    }

    fn resident(&self) -> Result<f64> {
        Ok(process::resident_bytes(self.peer.pid())? as f64 / MB)
    }

    /// Creates all topics in one request, halving the request until the broker accepts it.
    fn create(&mut self) -> Result<()> {
        let configs = self.load.durability.of_topic(self.peer.kind);
        let mut client = self.peer.client()?;
        let partitions = self.load.topics.partitions;
        let mut batches = vec![self.load.topics.names()];
        let (mut requests, began) = (0, Instant::now());
        while let Some(names) = batches.pop() {
            let refused = client.create_topics(&names, partitions, &configs)?;
            requests += 1;
            if refused.is_empty() {
                continue;
            }
            ensure!(
                names.len() > 1 && refused.len() == names.len(),
                "create: {refused:?}"
            );
            eprintln!("{} topics in one request: {}", names.len(), refused[0]);
            let half = names.len() / 2;
            batches.push(names[half..].to_vec());
            batches.push(names[..half].to_vec());
        }
        self.add("created: answered after, s", began.elapsed().as_secs_f64());
        self.add("created: CreateTopics requests", f64::from(requests));
        Ok(())
    }

    /// Writes a first batch to each partition right after creation, and then several more.
    fn write(&mut self) -> Result<()> {
        let first = self.pass()?;
        self.add("first write to each, s", first.0);
        self.add("first write to each: refused at first", first.1);
        self.add("first write to each: broker CPU, s", first.2);
        let mut sums = (0.0, 0.0);
        for _ in 0..self.load.rounds {
            let (seconds, _, cpu) = self.pass()?;
            sums = (sums.0 + seconds, sums.1 + cpu);
        }
        let rounds = f64::from(self.load.rounds);
        self.add("a later write to each, s", sums.0 / rounds);
        self.add("a later write to each: broker CPU, s", sums.1 / rounds);
        let resident = self.resident()?;
        self.add("resident after the writes, MB", resident);
        Ok(())
    }

    /// Writes one batch to every partition, and returns the seconds taken, the number of rejected
    /// writes and the broker's CPU-seconds.
    fn pass(&mut self) -> Result<(f64, f64, f64)> {
        let (batch, _) = replay::batch(RECORD_BYTES, RECORD_BYTES)?;
        let work = || spread::write_each(&self.peer.bootstrap, &self.load.topics, &batch);
        let (outcome, cpu, _) = self.peer.cpu_of(work)?;
        self.written += 1;
        Ok((outcome.elapsed.as_secs_f64(), outcome.refused as f64, cpu))
    }

    fn idle(&mut self, base: f64) -> Result<()> {
        std::thread::sleep(self.load.settle);
        let pid = self.peer.pid();
        let resident = self.resident()?;
        self.add("idle: resident, MB", resident);
        self.add("idle: resident beyond the base, MB", resident - base);
        self.add("idle: descriptors", process::open_descriptors(pid)? as f64);
        self.add("idle: maps", process::maps(pid)? as f64);
        self.add("idle: threads", process::threads(pid)? as f64);
        let data = process::allocated_bytes(&self.peer.folder().join("data"))?;
        self.add("idle: disk space, MB", data as f64 / MB);
        let span = self.load.idle;
        let ((), cpu, _) = self.peer.cpu_of(|| crate::nap(span))?;
        let percent = 100.0 / span.as_secs_f64();
        self.add("idle: CPU, % of a core", cpu * percent);
        Ok(())
    }

    fn clean_restart(&mut self) -> Result<()> {
        let stopped = self.peer.stop()?.as_secs_f64();
        self.add("clean stop, s", stopped);
        self.start_again()?;
        let resident = self.resident()?;
        self.add("after a clean stop: resident, MB", resident);
        Ok(())
    }

    /// Restarts the broker and waits until every partition is served. Each must have all its
    /// records.
    fn start_again(&mut self) -> Result<()> {
        let began = Instant::now();
        let ready = self.peer.start_again()?.as_secs_f64();
        let mut client = self.peer.client()?;
        let (names, partitions) = (self.load.topics.names(), self.load.topics.partitions);
        let mut ends = Vec::new();
        for topic in &names {
            ends.push(client.wait_for_ends(topic, partitions)?);
        }
        self.add("after a clean stop: ready again, s", ready);
        self.add(
            "after a clean stop: every partition is served, s",
            began.elapsed().as_secs_f64(),
        );
        let cpu = process::cpu_seconds(self.peer.pid())?;
        self.add("after a clean stop: broker CPU until then, s", cpu);
        for (topic, ends) in names.iter().zip(ends) {
            let lost = ends.iter().position(|end| *end != self.written);
            ensure!(
                lost.is_none(),
                "{topic}: {lost:?} does not end at {}",
                self.written
            );
        }
        Ok(())
    }
}
