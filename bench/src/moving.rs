//! Measures a move from Apache Kafka: a link's catch-up beside MirrorMaker's, the time in which
//! neither cluster takes writes, and the return.

use std::fs::{self, File};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;

use crate::http::printed;
use crate::peer::{Kind, Peer, Places};
use crate::runner::Run;
use crate::transactions::{self, PARTITIONS};
use crate::wire::{Client, LATEST, PRODUCE_VERSION, owned, produce_request};
use crate::{disk, joined, nap, replay, stored};

const ROUNDS: usize = 3;
const LARGE: &str = "large";
const BATCH_BYTES: usize = 65_536;
const RECORD_BYTES: usize = 1_000;
const TIME_LIMIT: Duration = Duration::from_secs(600);
const MIRROR_MAKER_SETTINGS: &str = "clusters=kafka,ottla
kafka->ottla.enabled=true
topics=large
tasks.max=2
ottla.producer.batch.size=524288
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
emit.heartbeats.enabled=false
emit.checkpoints.enabled=false
sync.topic.acls.enabled=false
replication.factor=1
offset-syncs.topic.replication.factor=1
offset.storage.replication.factor=1
offset.storage.partitions=1
status.storage.replication.factor=1
status.storage.partitions=1
config.storage.replication.factor=1
";

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let kafka = Peer::start(Kind::ApacheKafka, run.places)?;
    create(&kafka, LARGE)?;
    fill(&kafka, LARGE, run.amount(1e9))?;
    for round in 0..run.count(ROUNDS) {
        let places = run.places;
        let is_link_first = round % 2 == 1;
        let before = (!is_link_first).then(|| mirror_maker(places, &kafka));
        let before = before.transpose()?;
        let link = move_and_return(run, &kafka, round)?;
        let mirror_maker = before.map_or_else(|| mirror_maker(places, &kafka), Ok)?;
        run.add("MirrorMaker catches up, MB/s", mirror_maker);
        run.add("a link catches up, times that rate", link / mirror_maker);
    }
    Ok(())
}

/// Moves three topics to a new broker and back. Returns the link's rate for the large one.
fn move_and_return(run: &mut Run<'_>, kafka: &Peer, round: usize) -> Result<f64> {
    let ottla = Peer::start(Kind::Ottla, run.places)?;
    let [plain, transactional] = ["plain", "transactional"].map(|kind| format!("{kind}-{round}"));
    let follow = |topic: &str| {
        let from = ["--from", &kafka.bootstrap, "--topics", topic];
        printed(ottla.ottla().args(["link", "create", topic]).args(from))
    };
    disk::sync(kafka.folder())?;
    let rate = std::thread::scope(|scope| {
        let watching = scope.spawn(|| catch_up(kafka, &ottla, || Ok(())));
        follow(LARGE)?;
        joined(watching)
    })?;
    for topic in [&plain, &transactional] {
        create(kafka, topic)?;
        fill(kafka, topic, run.amount(1e6))?;
        follow(topic)?;
    }
    let mut order = [(LARGE, "large"), (plain.as_str(), "small")];
    order.rotate_left(round % 2);
    for (topic, size) in order {
        let seconds = pause(kafka, &ottla, topic)?;
        run.add(&format!("no writes, {size} topic, s"), seconds);
    }
    promote(&ottla, &transactional)?;
    go_back(kafka, &ottla, LARGE)?;

    let bytes = fill(&ottla, &plain, run.amount(2e8))?;
    let seconds = go_back(kafka, &ottla, &plain)?;
    run.add("return, MB/s", bytes as f64 / 1e6 / seconds);
    let count = run.amount(500.0) as usize;
    transactions::write(&ottla.bootstrap, &transactional, count)?;
    let seconds = go_back(kafka, &ottla, &transactional)?;
    run.add("return, transactions/s", count as f64 / seconds);
    Ok(rate)
}

fn create(peer: &Peer, topic: &str) -> Result<()> {
    // The records of the transactions have timestamps far in the past.
    let mut client = peer.client()?;
    client.create_topic(topic, PARTITIONS, &owned(&[("retention.ms", "-1")]))?;
    client.wait_for_ends(topic, PARTITIONS).map(drop)
}

fn fill(peer: &Peer, topic: &str, bytes: u64) -> Result<u64> {
    let load = replay::Load {
        connections: PARTITIONS.try_into()?,
        partitions: PARTITIONS,
        ..replay::Load::new(&peer.bootstrap, topic, BATCH_BYTES, bytes)
    };
    Ok(replay::run(&load)?.bytes)
}

/// Returns the MB/s at which the second half of the large topic arrives. Neither the copier's start
/// nor its first compilations count.
fn catch_up(kafka: &Peer, ottla: &Peer, mut check: impl FnMut() -> Result<()>) -> Result<f64> {
    let (total, began) = (stored::ends(&kafka.bootstrap, LARGE)?, Instant::now());
    let mut client = ottla.client()?;
    let mut halfway = (began, 0);
    loop {
        // The topic does not exist at first.
        let ends = client
            .offsets(LARGE, 0..PARTITIONS, LATEST)
            .unwrap_or_default();
        let copied = u64::try_from(ends.iter().sum::<i64>())?;
        if copied >= total {
            let megabytes = (total - halfway.1) as f64 * RECORD_BYTES as f64 / 1e6;
            return Ok(megabytes / halfway.0.elapsed().as_secs_f64());
        } else if copied < total / 2 {
            halfway = (Instant::now(), copied);
        }
        ensure!(began.elapsed() < TIME_LIMIT, "{copied} of {total} arrived");
        check()?;
        nap(Duration::from_millis(20))?;
    }
}

/// Returns the rate at which MirrorMaker copies the large topic to a new broker.
fn mirror_maker(places: &Places, kafka: &Peer) -> Result<f64> {
    struct Running(Child);
    impl Drop for Running {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
    let script = places.kafka_server.with_file_name("kafka-jars");
    let jars = printed(Command::new(script).arg("mirror"))?;
    let quick = ["group.initial.rebalance.delay.ms=0"];
    let ottla = Peer::start_with(Kind::Ottla, places, &quick)?;
    let (file, log) = (ottla.folder().join("mm2"), ottla.folder().join("mm2.log"));
    let (from, to) = (&kafka.bootstrap, &ottla.bootstrap);
    let servers = format!("kafka.bootstrap.servers={from}\nottla.bootstrap.servers={to}\n");
    fs::write(&file, servers + MIRROR_MAKER_SETTINGS)?;
    disk::sync(kafka.folder())?;
    let mut java = Command::new("java");
    java.args(["-Xms1g", "-Xmx1g", "-cp", &format!("{}/*", jars.trim())]);
    java.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
    java.arg("org.apache.kafka.connect.mirror.MirrorMaker");
    let mut running = Running(java.arg(file).stderr(File::create(&log)?).spawn()?);
    let rate = catch_up(kafka, &ottla, || {
        ensure!(running.0.try_wait()?.is_none(), "it has ended");
        Ok(())
    });
    rate.with_context(|| {
        let said = fs::read_to_string(&log).unwrap_or_default();
        format!("MirrorMaker said: {said:.3000}")
    })
}

fn promote(ottla: &Peer, link: &str) -> Result<()> {
    let words = ["link", "promote", link, "--fence", "--yes"];
    printed(ottla.ottla().args(words)).map(drop)
}

/// Promotes a topic beside a producer, which turns to Ottla when Kafka refuses it. Returns the
/// seconds from Kafka's last acknowledgement to Ottla's first.
fn pause(kafka: &Peer, ottla: &Peer, topic: &str) -> Result<f64> {
    let (batch, _) = replay::batch(RECORD_BYTES, RECORD_BYTES)?;
    let (mut old, mut new) = (kafka.client()?, ottla.client()?);
    let before = old.end_offset(topic, 0)?;
    let has_failed = AtomicBool::new(false);
    let produce = || -> Result<f64> {
        let (began, mut last) = (Instant::now(), None);
        let pace = || {
            ensure!(!has_failed.load(Relaxed) && began.elapsed() < TIME_LIMIT);
            nap(Duration::from_millis(5))
        };
        while let Some(offset) = send(&mut old, topic, &batch)? {
            last = Some((Instant::now(), offset));
            pace()?;
        }
        let (refused_since, last) = last.context("Kafka took no record")?;
        loop {
            if let Some(first) = send(&mut new, topic, &batch)? {
                ensure!(first == last + 1, "{first} follows offset {last}");
                return Ok(refused_since.elapsed().as_secs_f64());
            }
            pace()?;
        }
    };
    std::thread::scope(|scope| {
        let producing = scope.spawn(produce);
        // The link must be copying the producer's records when the command starts.
        let is_copied = |end| end > before;
        while !producing.is_finished() && !ottla.client()?.end_offset(topic, 0).is_ok_and(is_copied)
        {
            nap(Duration::from_millis(20))?;
        }
        let promoted = promote(ottla, topic);
        has_failed.store(promoted.is_err(), Relaxed);
        promoted?;
        joined(producing)
    })
}

/// Returns the record's offset, or `None` if it was refused.
fn send(client: &mut Client, topic: &str, batch: &Bytes) -> Result<Option<i64>> {
    let request = produce_request(topic, -1, [(0, batch.clone())]);
    let response = client.call(PRODUCE_VERSION, &request)?;
    let mut answers = (response.responses.iter()).flat_map(|topic| &topic.partition_responses);
    let answer = answers.next().context("an empty answer")?;
    Ok((answer.error_code == 0).then_some(answer.base_offset))
}

/// Returns the seconds that the whole command takes.
fn go_back(kafka: &Peer, ottla: &Peer, topic: &str) -> Result<f64> {
    let began = Instant::now();
    printed(ottla.ottla().args(["link", "return", topic, "--yes"]))?;
    let seconds = began.elapsed().as_secs_f64();
    let [there, here] = [kafka, ottla].map(|peer| stored::ends(&peer.bootstrap, topic));
    ensure!(there? == here?, "{topic} ends elsewhere in Kafka");
    Ok(seconds)
}
