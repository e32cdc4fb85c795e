//! Benchmarks tiered storage against an S3 server behind a proxy that delays each request, beside a
//! broker without tiering.

pub(crate) mod proxy;

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::s3::{ACCESS_KEY, BUCKET, S3, SECRET};

use crate::cold::chill;
use crate::http::printed;
use crate::paced::{self, Paced, quantile_ms};
use crate::peer::{Kind, Peer, Places};
use crate::report::{Report, median};
use crate::runner::Run;
use crate::wire::owned;
use crate::{drain, nap, process, replay};
use proxy::Proxy;

struct Plan {
    /// The short history in MB. The long one is ten times as large.
    megabytes: u64,
    /// The time that is added to each request to the store.
    delay: Duration,
    object_bytes: u64,
    /// The producer's rate in MB/s.
    rate: u32,
    /// The repetitions of each start and of each latency measurement.
    rounds: usize,
    /// The least duration of a latency measurement.
    round: Duration,
}

pub(crate) const HISTORY: &str = "history";
const LIVE: &str = "live";
pub(crate) const BATCH_BYTES: usize = 65_536;
const RELEASE_TIMEOUT: Duration = Duration::from_secs(600);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);
/// The default of `remote.log.reader.threads`.
const PARALLEL_DOWNLOADS: &str = "10";
pub(crate) const ANY_DISK: &str = "ottla.disk.warning.free.bytes=0";
/// The settings of a tiered topic that keeps almost nothing on the local disk.
const RELEASED_AT_ONCE: [(&str, &str); 3] = [
    ("remote.storage.enable", "true"),
    ("local.retention.ms", "1000"),
    ("file.delete.delay.ms", "0"),
];

struct Tier<'a> {
    plan: Plan,
    proxy: Arc<Proxy>,
    report: &'a mut Report,
}

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let s3 = S3::begin_in(&run.places.data).context("scripts/s3-server installs SeaweedFS")?;
    s3.wait_until_ready()?;
    let plan = Plan {
        megabytes: run.amount(200.0),
        delay: Duration::from_millis(run.count(100) as u64),
        object_bytes: run.count(16 << 20) as u64,
        rate: run.count(20) as u32,
        rounds: run.count(3),
        round: run.span(5.0),
    };
    let mut tier = Tier {
        proxy: Proxy::start(s3.port, plan.delay)?,
        plan,
        report: &mut run.report,
    };
    let mut tiered = tier.start_tiered(run.places)?;
    let measured = tier.measure(&mut tiered, run.places);
    measured.with_context(|| tiered.log_tail())
}

impl Tier<'_> {
    fn add(&mut self, figure: &str, value: f64) {
        self.report.add(figure, value);
    }

    fn start_tiered(&self, places: &Places) -> Result<Peer> {
        let port = self.proxy.port;
        let settings = [
            &format!("ottla.archive.url=s3://{BUCKET}/a?endpoint=http://127.0.0.1:{port}"),
            &format!("ottla.archive.access.key.id={ACCESS_KEY}"),
            &format!("ottla.archive.secret.access.key={SECRET}"),
            &format!("ottla.archive.topics.exclude={HISTORY}|{LIVE}"),
            &format!("ottla.tier.object.bytes={}", self.plan.object_bytes),
            "remote.log.storage.system.enable=true",
            "remote.log.manager.task.interval.ms=500",
            ANY_DISK,
        ];
        let peer = Peer::start_with(Kind::Ottla, places, &settings)?;
        let settings = owned(&RELEASED_AT_ONCE);
        peer.client()?.create_topic(HISTORY, 1, &settings)?;
        peer.client()?.create_topic(LIVE, 1, &settings[..1])?;
        Ok(peer)
    }

    fn measure(&mut self, tiered: &mut Peer, places: &Places) -> Result<()> {
        let short_bytes = self.plan.megabytes * 1_000_000;
        let short = self.starts(tiered, "1x", short_bytes)?;
        let long = self.starts(tiered, "10x", 9 * short_bytes)?;
        self.add("start time, 10x to 1x", long.0 / short.0);
        self.add("resident memory, 10x to 1x", long.1 / short.1);
        self.cold_read(tiered)?;

        let local = Peer::start_with(Kind::Ottla, places, &[ANY_DISK])?;
        for topic in [HISTORY, LIVE] {
            local.client()?.create_topic(topic, 1, &[])?;
        }
        fill(&local, 10 * short_bytes)?;
        let read = read_from_disk(&local)?;
        self.add(
            "read from the local disk, MB/s",
            rate(read.bytes, read.elapsed),
        );
        for peer in [&local, &*tiered] {
            self.p99_ms(peer, || nap(self.plan.round / 5))?;
        }
        (0..self.plan.rounds).try_for_each(|_| self.latencies(tiered, &local))
    }

    /// Adds to the history and restarts the broker. Returns the medians of its start time and of
    /// its memory after a read of the oldest batch.
    fn starts(&mut self, peer: &mut Peer, name: &str, more_bytes: u64) -> Result<(f64, f64)> {
        fill(peer, more_bytes)?;
        wait_until_released(peer)?;
        let (mut times, mut sizes) = (Vec::new(), Vec::new());
        for _ in 0..self.plan.rounds {
            peer.stop()?;
            times.push(peer.start_again()?.as_secs_f64() * 1e3);
            drain::run(&drain::Load {
                total_bytes: 1,
                ..whole_history(peer)?
            })?;
            // The read-ahead has to end.
            nap(self.plan.delay * 10)?;
            sizes.push(process::resident_bytes(peer.pid())? as f64 / 1e6);
        }
        let (time, size) = median(&times).zip(median(&sizes)).context("no rounds")?;
        self.add(&format!("{name} the history: start, ms"), time);
        self.add(&format!("{name} the history: resident memory, MB"), size);
        Ok((time, size))
    }

    fn cold_read(&mut self, peer: &mut Peer) -> Result<()> {
        // A start empties both caches.
        peer.stop()?;
        peer.start_again()?;
        self.proxy.read_paths().clear();
        let before = self.proxy.downloaded_bytes();
        let read = drain::run(&whole_history(peer)?)?;
        let downloaded = self.proxy.downloaded_bytes() - before;
        ensure!(downloaded >= read.bytes, "some records were not cold");
        let peak_bytes = process::peak_resident_bytes(peer.pid())?;
        let (cold, plain) = (rate(read.bytes, read.elapsed), self.download()?);
        self.add("cold read, MB/s", cold);
        let share = 100.0 * downloaded as f64 / read.bytes as f64;
        self.add("cold read: downloaded, % of the records", share);
        self.add(
            "cold read: peak resident memory, MB",
            peak_bytes as f64 / 1e6,
        );
        self.add("plain parallel download, MB/s", plain);
        self.add("cold read to plain download", cold / plain);
        Ok(())
    }

    /// Downloads the objects that the broker has read, and returns the rate.
    fn download(&self) -> Result<f64> {
        let mut curl = Command::new("curl");
        curl.args("-sSf --noproxy * --aws-sigv4 aws:amz:us-east-1:s3".split(' '))
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(["-u", &format!("{ACCESS_KEY}:{SECRET}")])
            .args(["-Z", "--parallel-immediate", "--parallel-max"])
            .arg(PARALLEL_DOWNLOADS);
        let paths = self.proxy.read_paths().clone();
        for path in paths.iter().filter(|path| path.ends_with(".records")) {
            let url = format!("http://127.0.0.1:{}{path}", self.proxy.port);
            curl.args(["-o", "/dev/null", &url]);
        }
        let (before, began) = (self.proxy.downloaded_bytes(), Instant::now());
        printed(&mut curl)?;
        let downloaded = self.proxy.downloaded_bytes() - before;
        Ok(rate(downloaded, began.elapsed()))
    }

    fn latencies(&mut self, tiered: &Peer, local: &Peer) -> Result<()> {
        let (_, alone) = self.p99_ms(local, || nap(self.plan.round))?;
        let from_disk = || repeat(self.plan.round, || read_from_disk(local));
        let ((bytes, elapsed), without) = self.p99_ms(local, from_disk)?;
        self.add("no tiering, no reader: produce p99, ms", alone);
        self.add("no tiering: produce p99, ms", without);
        self.add("no tiering: reader, MB/s", rate(bytes, elapsed));

        let history = whole_history(tiered)?;
        let before = (self.proxy.uploaded_bytes(), self.proxy.downloaded_bytes());
        let from_tier = || self.read_during_upload(&history);
        let ((bytes, elapsed), with) = self.p99_ms(tiered, from_tier)?;
        let uploaded = self.proxy.uploaded_bytes() - before.0;
        let downloaded = self.proxy.downloaded_bytes() - before.1;
        self.add("tiering: produce p99, ms", with);
        self.add("tiering: reader, MB/s", rate(bytes, elapsed));
        self.add("tiering: download, MB/s", rate(downloaded, elapsed));
        self.add("tiering: upload, MB/s", rate(uploaded, elapsed));
        self.add("tiering: uploaded, MB", uploaded as f64 / 1e6);
        self.add("produce p99, tiering to no tiering", with / without);
        self.add(
            "produce p99, tiering to no tiering and no reader",
            with / alone,
        );
        Ok(())
    }

    /// Reads the history for a round, and then until the store has been sent the bytes of one
    /// object. Returns the bytes read and the time.
    fn read_during_upload(&self, history: &drain::Load) -> Result<(u64, Duration)> {
        let (before, began) = (self.proxy.uploaded_bytes(), Instant::now());
        let (mut bytes, _) = repeat(self.plan.round, || drain::run(history))?;
        while self.proxy.uploaded_bytes() - before < self.plan.object_bytes {
            ensure!(began.elapsed() < UPLOAD_TIMEOUT, "no object was uploaded");
            bytes += drain::run(history)?.bytes;
        }
        Ok((bytes, began.elapsed()))
    }

    /// Runs the producer during `work`.
    fn p99_ms<T>(&self, peer: &Peer, work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
        let load = paced::Load {
            bootstrap: peer.bootstrap.clone(),
            topic: LIVE.to_owned(),
            record_bytes: 1000,
            batch_bytes: 16_384,
            bytes_per_second: f64::from(self.plan.rate) * 1e6,
            acks: -1,
        };
        let (result, latency_us) = Paced::during(&load, work)?;
        Ok((result, quantile_ms(&latency_us, 0.99)))
    }
}

/// Reads the history until `span` is over. Returns the bytes and the time.
fn repeat(span: Duration, read: impl Fn() -> Result<drain::Outcome>) -> Result<(u64, Duration)> {
    let (began, mut bytes) = (Instant::now(), 0);
    while began.elapsed() < span {
        bytes += read()?.bytes;
    }
    Ok((bytes, began.elapsed()))
}

pub(crate) fn rate(bytes: u64, elapsed: Duration) -> f64 {
    bytes as f64 / 1e6 / elapsed.as_secs_f64()
}

pub(crate) fn fill(peer: &Peer, bytes: u64) -> Result<()> {
    let load = replay::Load::new(&peer.bootstrap, HISTORY, BATCH_BYTES, bytes);
    replay::run(&load).map(drop)
}

/// Returns a load that reads the history once.
fn whole_history(peer: &Peer) -> Result<drain::Load> {
    let records = peer.client()?.wait_for_ends(HISTORY, 1)?[0].unsigned_abs();
    drain::Load::whole(&peer.bootstrap, HISTORY, BATCH_BYTES, records)
}

pub(crate) fn read_from_disk(peer: &Peer) -> Result<drain::Outcome> {
    chill(&peer.folder().join(format!("data/{HISTORY}-0")))?;
    drain::run(&whole_history(peer)?)
}

/// Waits until only the tier has the history.
pub(crate) fn wait_until_released(peer: &Peer) -> Result<()> {
    let (series, began) = (
        format!("ottla_tier_local_bytes{{topic=\"{HISTORY}\"}} "),
        Instant::now(),
    );
    loop {
        let (_, page) = ottla_testkit::http::get(&peer.http(), "/metrics")?;
        let value = page.lines().find_map(|line| line.strip_prefix(&series));
        if value.is_some_and(|value| value.parse() == Ok(0.0)) {
            return Ok(());
        }
        let is_late = began.elapsed() >= RELEASE_TIMEOUT;
        ensure!(!is_late, "the history stays on the local disk");
        nap(Duration::from_millis(100))?;
    }
}
