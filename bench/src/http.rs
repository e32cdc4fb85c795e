//! Benchmarks Ottla's HTTP API: single records from many clients, the console with many topics, and
//! the effect on a producer of scraping many partitions. Apache Kafka has no equivalent.

use anyhow::{Context as _, Result, ensure};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::paced::{Load, Paced, quantile_ms};
use crate::peer::{Kind, Peer, Places};
use crate::replay;
use crate::report::Report;
use crate::runner::Run;
use crate::spread::{self, Topics};

const TOPIC: &str = "live";
const CONNECTIONS: &str = "128";
const SPAN: Duration = Duration::from_secs(5);
/// Periods with and without scrapes alternate, so that both see the same background load.
const ROUNDS: u32 = 5;

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let (places, scrapes_of_round) = (run.places, run.amount(2_000.0) as u32);
    let report = &mut run.report;
    for _ in 0..3 {
        first_message(places, report)?;
        produce(places, report)?;
    }
    let mut peer = Peer::start_with(Kind::Ottla, places, &["ottla.durability=memory"])?;
    let many = Topics {
        name: "many".to_owned(),
        topics: 1_000,
        partitions: 10,
    };
    for names in many.names().chunks(100) {
        let refused = peer.client()?.create_topics(names, many.partitions, &[])?;
        ensure!(refused.is_empty(), "{refused:?}");
    }
    spread::write_each(&peer.bootstrap, &many, &replay::batch(1_000, 100)?.0)?;
    write_keys(&peer)?;
    let console = places.kafka_server.with_file_name("console");
    let site = format!("http://{}", peer.http());
    for line in printed(Command::new(console).args(["time", &site]))?.lines() {
        let (figure, value) = line.split_once('\t').context(line.to_owned())?;
        report.add(figure, value.parse()?);
    }
    scrape(&peer, scrapes_of_round, report)?;
    peer.stop()?;
    Ok(())
}

/// Writes each of a million keys twice, so that the topic's past has as many.
fn write_keys(peer: &Peer) -> Result<()> {
    peer.client()?.create_topic("keys", 3, &[])?;
    let line = |number: u32| {
        let key = number % 1_000_000;
        format!("account-{key}\t{{\"plan\":\"basic\",\"balance\":{number}}}\n")
    };
    let input = peer.folder().join("keys.txt");
    std::fs::write(&input, String::from_iter((0..2_000_000).map(line)))?;
    let mut produce = peer.ottla();
    produce.args(["produce", "keys", "-K", "\t"]);
    printed(produce.stdin(std::fs::File::open(input)?)).map(drop)
}

pub(crate) fn printed(command: &mut Command) -> Result<String> {
    let output = command
        .output()
        .with_context(|| format!("{command:?} must be installed"))?;
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Times a new user's first three commands, excluding typing.
fn first_message(places: &Places, report: &mut Report) -> Result<()> {
    let began = Instant::now();
    let mut peer = Peer::start(Kind::Ottla, places)?;
    let ottla = |words: &[&str]| printed(peer.ottla().args(words));
    ottla(&["produce", TOPIC, "hello"])?;
    ensure!(ottla(&["consume", TOPIC, "-n", "1"])? == "hello\n");
    report.add(
        "start, produce and consume, ms",
        began.elapsed().as_secs_f64() * 1e3,
    );
    peer.stop()?;
    Ok(())
}

pub(crate) struct Pressed {
    pub(crate) requests: f64,
    pub(crate) seconds: f64,
    /// The broker's CPU-seconds.
    pub(crate) cpu: f64,
}

/// Runs wrk on one core against the broker, which is pinned to another.
pub(crate) fn press(peer: &Peer, path: &str, options: &[&str]) -> Result<Pressed> {
    printed(Command::new("taskset").args(["-apc", "0", &peer.pid().to_string()]))?;
    let mut wrk = Command::new("taskset");
    wrk.args(["-c", "1", "wrk", "-t1", "-c", CONNECTIONS]);
    wrk.arg(format!("-d{}", SPAN.as_secs())).args(options);
    wrk.arg(format!("http://{}{path}", peer.http()));
    let began = Instant::now();
    let (said, cpu, _) = peer.cpu_of(|| printed(&mut wrk))?;
    let seconds = began.elapsed().as_secs_f64();
    ensure!(
        !said.contains("Non-2xx") && !said.contains("errors"),
        "{said}"
    );
    let counted = said
        .lines()
        .find_map(|line| line.split_once(" requests in"));
    let requests = counted.context("wrk names no count")?.0.trim().parse()?;
    Ok(Pressed {
        requests,
        seconds,
        cpu,
    })
}

fn produce(places: &Places, report: &mut Report) -> Result<()> {
    let mut peer = Peer::start(Kind::Ottla, places)?;
    peer.client()?.create_topic(TOPIC, 1, &[])?;
    let script = peer.folder().join("post.lua");
    let value = "x".repeat(100);
    std::fs::write(
        &script,
        format!("wrk.method = 'POST' wrk.body = '{{\"value\": \"{value}\"}}'"),
    )?;
    let script = script.display().to_string();
    let Pressed { seconds, cpu, .. } =
        press(&peer, &format!("/produce/{TOPIC}"), &["-s", &script])?;
    let stored = peer.client()?.end_offset(TOPIC, 0)? as f64;
    report.add(
        "single records stored a second, on one core",
        stored / seconds,
    );
    report.add("broker CPU for each, microseconds", cpu * 1e6 / stored);
    peer.stop()?;
    Ok(())
}

fn scrape(peer: &Peer, per_round: u32, report: &mut Report) -> Result<()> {
    peer.client()?.create_topic(TOPIC, 1, &[])?;
    let load = Load {
        bootstrap: peer.bootstrap.clone(),
        topic: TOPIC.to_owned(),
        record_bytes: 100,
        batch_bytes: 1_000,
        bytes_per_second: 1e6,
        acks: 1,
    };
    let once = |_| {
        let mut stream = TcpStream::connect(peer.http())?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer)?;
        ensure!(answer.starts_with(b"HTTP/1.0 200"));
        Ok(())
    };
    for _ in 0..ROUNDS {
        let paced = Paced::start(&load)?;
        std::thread::sleep(SPAN);
        let (alone, began) = (paced.finish()?, Instant::now());
        let ((), beside) = Paced::during(&load, || (0..per_round).try_for_each(once))?;
        let mut add = |figure: &str, value| report.add(figure, value);
        add(
            "a scrape of 10,000 partitions, ms",
            began.elapsed().as_secs_f64() * 1e3 / f64::from(per_round),
        );
        for (name, quantile) in [("median", 0.5), ("99th percentile", 0.99)] {
            let [alone, beside] = [&alone, &beside].map(|latency| quantile_ms(latency, quantile));
            add(&format!("produce alone, ms: {name}"), alone);
            add(
                &format!("produce beside scrapes, times as long: {name}"),
                beside / alone,
            );
        }
    }
    Ok(())
}
