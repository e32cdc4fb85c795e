//! Compares state reconstruction with the usual alternative, a librdkafka consumer that fills a
//! map. The log is in the page cache. Apache Kafka has no equivalent.

use anyhow::{Context as _, Result, ensure};
use ottla_client::error::Error;
use ottla_client::state::Remote;
use ottla_state::query::Via;
use ottla_state::topic::{ResolvedCut, delete_snapshots, take_snapshots};
use ottla_state::{At, Digest, StateError};
use rand::{RngExt as _, SeedableRng as _};
use std::collections::HashMap;
use std::fs::File;
use std::io::Read as _;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::paced::{Load, Paced, quantile_ms};
use crate::peer::{Kind, Peer, Places};
use crate::report::Report;
use crate::runner::Run;
use crate::target::Durability;
use crate::{real_client, wire};

const TOPIC: &str = "accounts";
/// The topics to which the concurrent producer writes, named after their durability classes.
const LIVE: [(&str, Durability); 2] = [
    ("commit", Durability::Commit),
    ("memory", Durability::Memory),
];
const PARTITIONS: i32 = 8;
/// With its key and its framing a record takes 200 bytes.
const VALUE_BYTES: usize = 174;
/// The number of records between the state snapshot and the cut that is queried.
const BEHIND_SNAPSHOT: u64 = 10_000;
/// The number of concurrent readers that run alongside the producer.
const READERS: usize = 4;
/// The producer runs alternately alone and with the readers, so that both cases see the same
/// machine conditions.
const ROUNDS: f64 = 9.0;
/// The records for each key, on average.
const VERSIONS: u64 = 5;
const SAMPLE_SPAN: Duration = Duration::from_secs(3);
/// The time for the readers to start, or for the broker to notice that they have gone.
const SETTLE: Duration = Duration::from_secs(4);

struct State<'a> {
    peer: Peer,
    keys: u64,
    rounds: u64,
    report: &'a mut Report,
}

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let (places, keys) = (run.places, run.amount(1e7));
    let peer = Peer::start_with(Kind::Ottla, places, &["ottla.durability=memory"])?;
    peer.client()?.create_topic(TOPIC, PARTITIONS, &[])?;
    for (topic, class) in LIVE {
        let configs = class.of_topic(Kind::Ottla);
        peer.client()?.create_topic(topic, 1, &configs)?;
    }
    let mut run = State {
        peer,
        keys,
        rounds: run.amount(ROUNDS),
        report: &mut run.report,
    };
    run.write(0..keys * VERSIONS)?;
    rustix::fs::sync();
    run.beside_the_limit()?;
    let plain = run.plain_consumer()?;
    run.whole_state("from the log", places, plain)?;
    run.one_key("from the log", 3)?;
    run.beside_a_producer()?;
    run.timed("a snapshot is taken", |brokers| {
        take_snapshots(brokers, TOPIC)
    })?;
    run.write(0..BEHIND_SNAPSHOT)?;
    run.timed("near a snapshot: the first page", |brokers| {
        latest(brokers)?
            .state(brokers, b"")?
            .records()
            .next(brokers)
    })?;
    let (by_snapshot, _) = run.timed("near a snapshot: the digest", digest)?;
    run.whole_state("near a snapshot", places, plain)?;
    run.one_key("near a snapshot", 101)?;
    ask(&run.peer.bootstrap, |brokers| {
        delete_snapshots(brokers, TOPIC)
    })?;
    run.build_index()?;
    run.one_key("with the index", 101)?;
    ensure!(run.timed("with the index: the digest", digest)?.0 == by_snapshot);
    run.peer.stop()?;
    Ok(())
}

fn key(n: u64) -> String {
    format!("account-{n:08}")
}

/// Runs a query, and returns its result and its duration in seconds, including connecting.
fn ask<T>(
    bootstrap: &str,
    work: impl FnOnce(&mut Remote<'_>) -> Result<T, StateError>,
) -> Result<(T, f64)> {
    let began = Instant::now();
    let mut cluster = wire::cluster(bootstrap)?;
    let found = work(&mut Remote::new(&mut cluster)).map_err(Error::from)?;
    Ok((found, began.elapsed().as_secs_f64()))
}

fn latest(brokers: &mut Remote<'_>) -> Result<ResolvedCut, StateError> {
    ResolvedCut::at(brokers, TOPIC, &At::Latest)
}

fn digest(brokers: &mut Remote<'_>) -> Result<Vec<Digest>, StateError> {
    latest(brokers)?.digest(brokers)
}

/// Runs `work` alongside a busy loop, as a baseline for the effect of any busy core on a producer.
/// The loop has the same nice value as the thread that rebuilds a state.
fn beside_a_loop<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let looping = scope.spawn(|| {
            rustix::process::setpriority_process(None, 10)?;
            while !is_over.load(Relaxed) {
                std::hint::black_box(());
            }
            Ok(())
        });
        let result = work();
        is_over.store(true, Relaxed);
        crate::joined(looping).and(result)
    })
}

/// Runs `work` while readers request digests continuously.
fn beside_digests<T>(bootstrap: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let is_over = AtomicBool::new(false);
    let reader = || {
        let mut cluster = wire::cluster(bootstrap)?;
        let mut brokers = Remote::new(&mut cluster).watched_by(|_, _| !is_over.load(Relaxed));
        while !is_over.load(Relaxed) {
            match digest(&mut brokers) {
                Ok(_) | Err(StateError::GivenUp) => {}
                Err(error) => return Err(Error::from(error).into()),
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let readers = [(); READERS].map(|()| scope.spawn(reader));
        let result = work();
        is_over.store(true, Relaxed);
        readers.into_iter().try_for_each(crate::joined).and(result)
    })
}

/// Calls `visit` with the key and value of each record, and returns the record count.
fn read_state(
    brokers: &mut Remote<'_>,
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<u64, StateError> {
    let (mut pages, mut count) = (latest(brokers)?.state(brokers, b"")?.records(), 0);
    while let Some(page) = pages.next(brokers)? {
        page.each(|record| {
            visit(
                record.key().unwrap_or_default(),
                record.value().unwrap_or_default(),
            );
            count += 1;
            Ok::<_, StateError>(())
        })?;
    }
    Ok(count)
}

impl State<'_> {
    fn add(&mut self, figure: &str, value: f64) {
        self.report.add(figure, value);
    }

    fn timed<T>(
        &mut self,
        what: &str,
        work: impl FnOnce(&mut Remote<'_>) -> Result<T, StateError>,
    ) -> Result<(T, f64)> {
        let (found, seconds) = ask(&self.peer.bootstrap, work)?;
        self.add(&format!("{what}, s"), seconds);
        Ok((found, seconds))
    }

    /// Writes each key once and then random keys, so that the latest records are spread over the
    /// log.
    fn write(&self, numbers: Range<u64>) -> Result<()> {
        let mut chance = rand::rngs::StdRng::seed_from_u64(numbers.end);
        let in_turn = if numbers.end >= self.keys {
            self.keys
        } else {
            0
        };
        let keys = numbers.map(|n| {
            if n < in_turn {
                n
            } else {
                chance.random_range(0..self.keys)
            }
        });
        real_client::produce_keys(
            &self.peer.bootstrap,
            TOPIC,
            keys.map(|n| Some(key(n))),
            VALUE_BYTES,
        )?;
        Ok(())
    }

    /// Measures the baseline: one core reads and hashes the segments without parsing records.
    fn beside_the_limit(&mut self) -> Result<()> {
        let (began, mut size_bytes) = (Instant::now(), 0);
        let (mut buffer, mut hashed) = (vec![0; 256 << 10], Digest::default());
        for partition in 0..PARTITIONS {
            let folder = self.peer.folder().join(format!("data/{TOPIC}-{partition}"));
            for entry in std::fs::read_dir(folder)? {
                let path = entry?.path();
                if path.extension().is_some_and(|suffix| suffix == "log") {
                    let mut file = File::open(path)?;
                    while let read @ 1.. = file.read(&mut buffer)? {
                        hashed.add(b"", &buffer[..read], []);
                        size_bytes += read;
                    }
                }
            }
        }
        std::hint::black_box(hashed);
        let limit = began.elapsed().as_secs_f64();
        let ((digests, seconds), cpu, _) =
            self.peer.cpu_of(|| ask(&self.peer.bootstrap, digest))?;
        ensure!(digests.iter().map(|one| one.keys).sum::<u64>() == self.keys);
        self.add("the log, GB", size_bytes as f64 / 1e9);
        self.add("one core reads and hashes it, s", limit);
        self.add("from the log: the digest, s", seconds);
        self.add("from the log: the digest, broker CPU-s", cpu);
        Ok(())
    }

    fn plain_consumer(&mut self) -> Result<f64> {
        let (began, mut map) = (Instant::now(), HashMap::new());
        real_client::consume(&self.peer.bootstrap, TOPIC, PARTITIONS, |key, value| {
            map.insert(key.to_vec(), value.to_vec());
        })?;
        let seconds = began.elapsed().as_secs_f64();
        ensure!(map.len() as u64 == self.keys);
        self.add("librdkafka fills a map, s", seconds);
        Ok(seconds)
    }

    fn whole_state(&mut self, how: &str, places: &Places, plain: f64) -> Result<()> {
        let bootstrap = &self.peer.bootstrap;
        let (count, read) = ask(bootstrap, |brokers| read_state(brokers, |_, _| ()))?;
        let mut map = HashMap::new();
        let insert = |key: &[u8], value: &[u8]| drop(map.insert(key.to_vec(), value.to_vec()));
        let (_, mapped) = ask(bootstrap, |brokers| read_state(brokers, insert))?;
        ensure!(count == self.keys && map.len() as u64 == self.keys);
        let (began, mut dump) = (Instant::now(), Command::new(&places.ottla));
        dump.args(["-b", bootstrap, "state", "dump", TOPIC, "-o", "ndjson"]);
        crate::http::printed(dump.stdout(Stdio::null()))?;
        let dumped = began.elapsed().as_secs_f64();
        for (what, seconds) in [
            ("read", read),
            ("as NDJSON", dumped),
            ("into the same map", mapped),
        ] {
            self.add(
                &format!("{how}: the state {what}, times librdkafka's rate"),
                plain / seconds,
            );
        }
        Ok(())
    }

    fn one_key(&mut self, how: &str, times: u64) -> Result<()> {
        for n in 0..times {
            let key = key(self.keys / times * n);
            let (found, seconds) = ask(&self.peer.bootstrap, |brokers| {
                latest(brokers)?.get(brokers, &[key.as_bytes()])
            })?;
            found.entry.context(key)?;
            self.add(&format!("{how}: one key, ms"), seconds * 1e3);
        }
        Ok(())
    }

    fn beside_a_producer(&mut self) -> Result<()> {
        let bootstrap = self.peer.bootstrap.clone();
        let p99_ms = |(topic, _): (&str, Durability), span| {
            let load = Load {
                bootstrap: bootstrap.clone(),
                topic: topic.to_owned(),
                record_bytes: 100,
                batch_bytes: 1_000,
                bytes_per_second: 1e6,
                acks: 1,
            };
            let ((), latency_us) = Paced::during(&load, || crate::nap(span))?;
            Ok::<_, anyhow::Error>(quantile_ms(&latency_us, 0.99))
        };
        let both = |settle| {
            p99_ms(LIVE[0], settle)?;
            Ok([p99_ms(LIVE[0], SAMPLE_SPAN)?, p99_ms(LIVE[1], SAMPLE_SPAN)?])
        };
        for _ in 0..self.rounds {
            let alone = both(SETTLE)?;
            let looping = beside_a_loop(|| both(Duration::ZERO))?;
            let digesting = beside_digests(&bootstrap, || both(SETTLE / 2))?;
            for (n, (class, _)) in LIVE.into_iter().enumerate() {
                let mut add = |figure, value| self.add(&format!("{class}: {figure}"), value);
                add("produce alone, 99th percentile, ms", alone[n]);
                add("beside digests, times as long", digesting[n] / alone[n]);
                add("beside an empty loop, times as long", looping[n] / alone[n]);
            }
        }
        Ok(())
    }

    /// Enables the key index and waits until the broker is idle, which means that the index is
    /// built. A verification of the state then confirms that every partition uses its index.
    fn build_index(&mut self) -> Result<()> {
        let began = Instant::now();
        self.peer.client()?.set_topic(
            TOPIC,
            &[("ottla.state.index".to_owned(), "true".to_owned())],
        )?;
        let nap = || {
            std::thread::sleep(Duration::from_secs(3));
            Ok(())
        };
        while self.peer.cpu_of(nap)?.1 > 0.1 {}
        self.add(
            "the index is built, s at most",
            began.elapsed().as_secs_f64(),
        );
        let (checks, _) = ask(&self.peer.bootstrap, |brokers| {
            latest(brokers)?.verify(brokers)
        })?;
        ensure!(
            checks
                .iter()
                .filter(|check| check.via == Via::Index)
                .count()
                == PARTITIONS as usize
        );
        Ok(())
    }
}
