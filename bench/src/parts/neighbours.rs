//! A small producer's latency beside heavy work on other topics, and what that work achieves.
//! Broker 1 leads all partitions.

use anyhow::Result;
use hdrhistogram::Histogram;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::trips;
use crate::cluster::{Cluster, Setup, until};
use crate::fleet::moves;
use crate::paced::{self, Paced, quantile_ms};
use crate::runner::Run;
use crate::target::Target;
use crate::tier::{self, HISTORY};
use crate::wire::owned;
use crate::{nap, process, replay, stored};

const PARTITIONS: i32 = 64;
const SECONDS: f64 = 10.0;
/// Both files of the journal get their full size.
const WARM_UP_BYTES: f64 = 150e6;
/// The history fills a segment of the default size, so that it has one to delete.
const HISTORY_BYTES: f64 = 1.1e9;
const BULK_BYTES_MAX: f64 = 3e9;
const PING_PAUSE: Duration = Duration::from_millis(5);

struct Neighbours<'a, 'b> {
    run: &'a mut Run<'b>,
    cluster: &'a Cluster,
    target: Target,
    small: paced::Load,
    acknowledged: u64,
}

pub(super) fn measure(run: &mut Run<'_>, setup: Setup) -> Result<()> {
    let setup = setup.with(&["log.retention.check.interval.ms=1000"]);
    run.start(&setup)?.with(|cluster| {
        let mut all = Neighbours {
            target: cluster.target(run.durability),
            small: moves::small_producer(cluster)?,
            acknowledged: 0,
            cluster,
            run,
        };
        all.beside_producers()?;
        all.beside_history()?;
        stored::check(cluster.bootstrap(), &all.small.topic, all.acknowledged)?;
        match &all.target.volumes[..] {
            [volume] => trips::measure(all.run, &all.target, volume),
            _ => Ok(()),
        }
    })
}

impl Neighbours<'_, '_> {
    /// Creates a topic, and returns a load for it with a connection for each partition.
    fn load(&self, topic: &str, batch_bytes: usize, bytes: f64) -> Result<replay::Load> {
        let everywhere = moves::everywhere(self.cluster);
        moves::create(self.cluster, topic, PARTITIONS, &everywhere)?;
        let bytes = self.run.amount(bytes);
        Ok(replay::Load {
            connections: PARTITIONS as usize,
            partitions: PARTITIONS,
            in_flight: 1,
            acks: -1,
            ..replay::Load::new(self.cluster.bootstrap(), topic, batch_bytes, bytes)
        })
    }

    fn delete(&self, load: replay::Load) -> Result<()> {
        self.cluster.client()?.delete(&[load.topic], &[])
    }

    /// Runs `work`, which returns its bytes and its time, beside the small producer and a client
    /// whose requests need no disk.
    fn beside(&mut self, name: &str, work: impl FnOnce() -> Result<(u64, Duration)>) -> Result<()> {
        self.run.settle(&self.target)?;
        let both = || Paced::during(&self.small, work);
        let (((bytes, took), small_us), pings_us) = with_pings(self.cluster, both)?;
        self.acknowledged += small_us.len();
        let mut add = |figure: &str, value| self.run.add(&format!("{name}: {figure}"), value);
        add("p99, ms", quantile_ms(&small_us, 0.99));
        if bytes > 0 {
            add("ApiVersions p90, ms", quantile_ms(&pings_us, 0.9));
            add("MB/s", tier::rate(bytes, took));
        }
        Ok(())
    }

    fn beside_producers(&mut self) -> Result<()> {
        let produce = |load: &replay::Load| replay::run(load).map(|it| (it.bytes, it.elapsed));
        let warm_up = self.load("warm-up", 16_000, WARM_UP_BYTES)?;
        produce(&warm_up)?;
        self.delete(warm_up)?;
        let span = self.run.span(SECONDS);
        self.beside("alone", || nap(span / 2).map(|()| (0, span)))?;

        // A slower volume gets the same share of its throughput.
        let steady = replay::Load {
            bytes_per_second: Some(20e6 * self.run.options.volume_speed.min(1.0)),
            time_max: Some(span * 2),
            in_flight: 5,
            ..self.load("steady", 16_000, 20e6 * SECONDS * 2.0)?
        };
        self.beside("beside 20 MB/s", || produce(&steady))?;
        self.delete(steady)?;

        let bulk = replay::Load {
            time_max: Some(span),
            ..self.load("bulk", 300_000, BULK_BYTES_MAX)?
        };
        self.beside("beside bulk", || produce(&bulk))?;
        self.delete(bulk)?;

        if let [volume] = &self.target.volumes[..] {
            let medium = replay::Load {
                time_max: Some(span / 2),
                ..self.load("medium", 200_000, BULK_BYTES_MAX)?
            };
            self.run.settle(&self.target)?;
            let (before, (bytes, _)) = (volume.busy_seconds()?, produce(&medium)?);
            self.target.sync()?;
            let possible = (volume.busy_seconds()? - before) * volume.megabytes_per_second() * 1e6;
            let share = bytes as f64 / possible;
            self.run
                .add("batches of 200 KB: share of the volume", share);
            self.delete(medium)?;
        }
        Ok(())
    }

    fn beside_history(&mut self) -> Result<()> {
        let (cluster, bytes) = (self.cluster, self.run.amount(HISTORY_BYTES));
        let (leader, is_alone) = (&cluster.peers[0], cluster.peers.len() == 1);
        moves::create(
            cluster,
            HISTORY,
            1,
            &moves::BEFORE[..2 - usize::from(is_alone)],
        )?;
        (self.target.volumes.iter()).try_for_each(|one| one.unlimit())?;
        replay::run(&replay::Load {
            acks: -1,
            ..replay::Load::new(cluster.bootstrap(), HISTORY, tier::BATCH_BYTES, bytes)
        })?;
        let timed = |work: &dyn Fn() -> Result<()>| {
            let began = Instant::now();
            work().map(|()| (bytes, began.elapsed()))
        };
        let read = || tier::read_from_disk(leader).map(|it| (it.bytes, it.elapsed));
        self.beside("beside a cold reader", read)?;
        if !is_alone {
            let relocate = || moves::relocate(cluster, HISTORY, moves::AFTER);
            self.beside("beside a move", || timed(&relocate))?;
        }
        // Retention makes its next check within a second, and then frees the space in steps.
        let folder = leader.folder().join(format!("data/{HISTORY}-0"));
        let span = self.run.span(SECONDS / 4.0);
        self.beside("beside retention", || {
            let settings = owned(&[("retention.ms", "1")]);
            cluster.client()?.set_topic(HISTORY, &settings)?;
            until("retention has deleted the history", || {
                Ok(process::allocated_bytes(&folder)? < bytes / 10)
            })?;
            nap(span).map(|()| (0, span))
        })
    }
}

/// Runs `work`, and also returns the microseconds of ApiVersions requests meanwhile. A request that
/// waits also counts for those that were due during its wait.
fn with_pings<T>(
    cluster: &Cluster,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, Histogram<u64>)> {
    let (mut client, is_over) = (cluster.client()?, AtomicBool::new(false));
    std::thread::scope(|scope| {
        let pings = scope.spawn(|| -> Result<Histogram<u64>> {
            let mut latency_us = replay::histogram()?;
            while latency_us.is_empty() || !is_over.load(Relaxed) {
                let began = Instant::now();
                client.api_versions()?;
                let [took_us, pause_us] = [began.elapsed(), PING_PAUSE].map(|it| it.as_micros());
                latency_us.record_correct(took_us as u64, pause_us as u64)?;
                nap(PING_PAUSE)?;
            }
            Ok(latency_us)
        });
        let result = work();
        is_over.store(true, Relaxed);
        Ok((result?, crate::joined(pings)?))
    })
}
