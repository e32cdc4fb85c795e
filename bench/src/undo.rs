//! Measures a live undo: its time beside a producer, and its memory with many keys and with large
//! values. Whole commands and requests are measured.

use std::collections::BTreeSet;
use std::io::{BufWriter, Write as _};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, SeedableRng as _};
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use serde_json::{Value, json};

use crate::http::printed;
use crate::peer::{Kind, Peer};
use crate::runner::Run;
use crate::{joined, nap, process};

const ROUNDS: usize = 5;
const WRITES_PER_SECOND: f64 = 5_000.0;
const PADDING_BYTES: usize = 120;
const LARGE_PADDING_BYTES: usize = 900_000;
const START: &str = "0:0,1:0,2:0,3:0";
const BUDGET: &str = "ottla.memory.bytes=268435456";

pub(crate) fn live(run: &mut Run<'_>) -> Result<()> {
    let keys = run.amount(1e5);
    let mut peer = Peer::start(Kind::Ottla, run.places)?;
    for round in 0..run.count(ROUNDS) {
        let [quiet, busy] = ["quiet", "busy"].map(|kind| format!("{kind}-{round}"));
        for topic in [&quiet, &busy] {
            write_faults(&peer, topic, keys, PADDING_BYTES)?;
        }
        let alone = undo(&peer, &quiet)?;
        ensure!(
            alone.corrected == keys,
            "{} were corrected",
            alone.corrected
        );
        let lead = run.span(2.0);
        let (beside, rate) = beside_a_producer(&peer, &busy, keys, || {
            nap(lead)?;
            undo(&peer, &busy)
        })?;
        run.add("a quiet topic, s", alone.seconds);
        run.add(
            "beside the producer, times as long",
            beside.seconds / alone.seconds,
        );
        run.add("the producer's records a second", rate);
        run.add(
            "keys that are not corrected",
            (keys - beside.corrected) as f64,
        );
    }
    peer.stop()?;
    for (name, keys, padding_bytes) in [
        ("the same keys", keys, PADDING_BYTES),
        ("ten times the keys", 10 * keys, PADDING_BYTES),
        ("large values", run.amount(300.0), LARGE_PADDING_BYTES),
    ] {
        let mut peer = Peer::start_with(Kind::Ottla, run.places, &[BUDGET])?;
        write_faults(&peer, "t", keys, padding_bytes)?;
        let peak_bytes = peak_during(peer.pid(), || undo_over_http(&peer, "t", keys))?;
        run.add(
            &format!("over HTTP, {name}: the broker's memory, MB"),
            peak_bytes as f64 / 1e6,
        );
        peer.stop()?;
    }
    Ok(())
}

fn account(limit: u32, spent: u64, padding_bytes: usize) -> String {
    json!({"limit": limit, "spent": spent, "address": "x".repeat(padding_bytes)}).to_string()
}

/// Creates a topic in which the client `job` has changed one field of every key.
fn write_faults(peer: &Peer, topic: &str, keys: u64, padding_bytes: usize) -> Result<()> {
    let create = "-p 4 -c cleanup.policy=compact -c ottla.state.window.ms=1d".split(' ');
    printed(peer.ottla().args(["topic", "create", topic]).args(create))?;
    for (client_id, limit) in [("client.id=shop", 500), ("client.id=job", 0)] {
        let mut command = peer.ottla();
        command.args(["produce", topic, "-K", "=", "-X", client_id]);
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        let mut child = command.stderr(Stdio::null()).spawn()?;
        let mut input = BufWriter::new(child.stdin.take().context("a pipe")?);
        let value = account(limit, 0, padding_bytes);
        (0..keys).try_for_each(|key| writeln!(input, "account-{key}={value}"))?;
        drop(input.into_inner()?);
        ensure!(child.wait()?.success(), "the records were not produced");
    }
    Ok(())
}

struct Undone {
    seconds: f64,
    corrected: u64,
}

fn undo(peer: &Peer, topic: &str) -> Result<Undone> {
    let mut command = peer.ottla();
    command.args(["state", "undo", topic, "--from", START]);
    command.args("--by-client job --live --yes -o ndjson".split(' '));
    let began = Instant::now();
    let output = command.output()?;
    let seconds = began.elapsed().as_secs_f64();
    // The producer brings faulty values back, which gives exit code 7.
    let why = String::from_utf8_lossy(&output.stderr);
    ensure!(matches!(output.status.code(), Some(0 | 7)), "{why}");
    let mut corrected = BTreeSet::new();
    for line in serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>() {
        let line = line?;
        if matches!(line["action"].as_str(), Some("undo" | "returned")) {
            corrected.insert(line["key"].to_string());
        }
    }
    let corrected = corrected.len() as u64;
    Ok(Undone { seconds, corrected })
}

fn undo_over_http(peer: &Peer, topic: &str, keys: u64) -> Result<()> {
    let body = json!({"from": START, "client_ids": ["job"], "live": true}).to_string();
    let url = format!("{}/state/{topic}/undo", peer.http());
    let text = printed(Command::new("curl").args(["-sS", &url, "--json", &body]))?;
    let undone: Value = serde_json::from_str(&text)?;
    ensure!(undone["keys"] == keys, "{text:.1000}");
    Ok(())
}

/// Returns the result of `work`, and the rate that the producer has reached. The share of the
/// writes that go to key `n` falls with `1 / n`.
fn beside_a_producer<T>(
    peer: &Peer,
    topic: &str,
    keys: u64,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, f64)> {
    let producer: ThreadedProducer<DefaultProducerContext> = ClientConfig::new()
        .set("bootstrap.servers", &peer.bootstrap)
        .set("partitioner", "murmur2_random")
        .create()?;
    let is_over = AtomicBool::new(false);
    let produce = || -> Result<f64> {
        let mut chance = rand::rngs::StdRng::seed_from_u64(1);
        let (began, mut sent) = (Instant::now(), 0);
        while !is_over.load(Relaxed) {
            while (sent as f64) < began.elapsed().as_secs_f64() * WRITES_PER_SECOND {
                sent += 1;
                let key = format!("account-{}", (keys as f64).powf(chance.random()) as u64 - 1);
                let value = account(0, sent, PADDING_BYTES);
                let record = BaseRecord::to(topic).key(&key).payload(&value);
                producer.send(record).map_err(|(error, _)| error)?;
            }
            nap(Duration::from_millis(1))?;
        }
        producer.flush(Duration::from_secs(60))?;
        Ok(sent as f64 / began.elapsed().as_secs_f64())
    };
    std::thread::scope(|scope| {
        let producing = scope.spawn(produce);
        let result = work();
        is_over.store(true, Relaxed);
        Ok((result?, joined(producing)?))
    })
}

/// Returns the most anonymous memory that a process has had during `work`.
fn peak_during(pid: u32, work: impl FnOnce() -> Result<()> + Send) -> Result<u64> {
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        let mut peak_bytes = process::anonymous_bytes(pid)?;
        while !working.is_finished() {
            peak_bytes = peak_bytes.max(process::anonymous_bytes(pid)?);
            nap(Duration::from_millis(10))?;
        }
        joined(working).map(|()| peak_bytes)
    })
}
