//! Repeatedly kills the broker with `kill -9` during rebalances and commits, and keeps, deletes or
//! corrupts the group state store before each restart. No acknowledged offset may be lost or move
//! backwards.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::wire::{Raw, header};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::tier::quick_or_long;
use ottla_testkit::wait::{eventually, let_pass, pace, until_true};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const PARTITIONS: i32 = 4;
const TOPIC: &str = "orders";
const TEAM: &str = "team";
const LONERS: usize = 4;
const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 9;
const FIND_COORDINATOR: i16 = 10;
const RECORDS: usize = 20_000;

type Key = (String, i32);

/// The bounds of each committed offset: at least the highest acknowledged, and at most the highest
/// sent.
#[derive(Default)]
struct Promises {
    acknowledged: Mutex<BTreeMap<Key, i64>>,
    sent: Mutex<BTreeMap<Key, i64>>,
}

fn raise(to: &Mutex<BTreeMap<Key, i64>>, key: &Key, offset: i64) {
    let mut known = to.lock().expect("no test panics while it holds this");
    let entry = known.entry(key.clone()).or_insert(offset);
    *entry = offset.max(*entry);
}

impl Promises {
    fn of_team(&self) -> i64 {
        let all = self.acknowledged().into_iter();
        all.filter(|(key, _)| key.0 == TEAM).map(|it| it.1).sum()
    }

    fn acknowledged(&self) -> BTreeMap<Key, i64> {
        let known = self.acknowledged.lock();
        known.expect("no test panics while it holds this").clone()
    }

    fn total(&self) -> i64 {
        self.acknowledged().values().sum()
    }
}

/// Builds an OffsetCommit v2 request for one offset of a group without members.
fn commit_request(group: &str, partition: i32, offset: i64) -> Vec<u8> {
    let body = header(OFFSET_COMMIT, 2, 7).string(group).i32(-1).string("");
    let body = body.i64(-1).i32(1).string(TOPIC).i32(1).i32(partition);
    body.i64(offset).string("").framed()
}

fn commit_code(answer: &[u8]) -> Result<i16> {
    let at = 4 + 4 + 2 + TOPIC.len() + 4 + 4;
    let code = answer.get(at..at + 2).context("a short answer")?;
    Ok(i16::from_be_bytes(code.try_into()?))
}

/// Sends OffsetFetch v1 for one partition, and returns the error code and the offset.
fn fetch(raw: &mut Raw, (group, partition): &Key) -> Result<(i16, i64)> {
    let body = header(OFFSET_FETCH, 1, 7)
        .string(group)
        .i32(1)
        .string(TOPIC);
    let answer = raw.call(&body.i32(1).i32(*partition).framed())?;
    let at = 4 + 4 + 2 + TOPIC.len() + 4 + 4;
    let offset = answer.get(at..at + 8).context("a short answer")?;
    let metadata_bytes = answer.get(at + 8..at + 10).context("a short answer")?;
    let metadata_bytes = i16::from_be_bytes(metadata_bytes.try_into()?).max(0);
    let code_at = at + 10 + usize::try_from(metadata_bytes)?;
    let code = answer.get(code_at..code_at + 2).context("a short answer")?;
    let offset = i64::from_be_bytes(offset.try_into()?);
    Ok((i16::from_be_bytes(code.try_into()?), offset))
}

/// Commits increasing offsets, with ten requests in flight, across all restarts.
fn loner(bootstrap: &str, index: usize, promises: &Promises, stop: &AtomicBool) {
    let key = (format!("loner-{index}"), index as i32 % PARTITIONS);
    let mut next = 1;
    while !stop.load(Ordering::Relaxed) {
        // The connection breaks when the broker is killed.
        let _ = commit_until_it_breaks(bootstrap, &key, &mut next, promises, stop);
        pace(Duration::from_millis(2));
    }
}

fn commit_until_it_breaks(
    bootstrap: &str,
    key: &Key,
    next: &mut i64,
    promises: &Promises,
    stop: &AtomicBool,
) -> Result<()> {
    let mut raw = Raw::connect(bootstrap)?;
    raw.call(&header(FIND_COORDINATOR, 0, 7).string(&key.0).framed())?;
    while !stop.load(Ordering::Relaxed) {
        let offsets = *next..*next + 10;
        *next = offsets.end;
        raise(&promises.sent, key, offsets.end - 1);
        for offset in offsets.clone() {
            raw.send(&commit_request(&key.0, key.1, offset))?;
        }
        for offset in offsets {
            if commit_code(&raw.receive()?)? == 0 {
                raise(&promises.acknowledged, key, offset);
            }
        }
    }
    Ok(())
}

fn join(bootstrap: &str) -> Result<BaseConsumer> {
    let consumer: BaseConsumer = client::config(
        bootstrap,
        &[
            ("group.id", TEAM),
            ("enable.auto.commit", "false"),
            ("auto.offset.reset", "earliest"),
            ("session.timeout.ms", "6000"),
            ("heartbeat.interval.ms", "200"),
            ("reconnect.backoff.ms", "10"),
            ("reconnect.backoff.max.ms", "50"),
            ("retry.backoff.ms", "10"),
            ("retry.backoff.max.ms", "50"),
        ],
    )
    .create()?;
    consumer.subscribe(&[TOPIC])?;
    Ok(consumer)
}

/// Consumes, committing after every record, until `until` returns true.
fn work(consumer: &BaseConsumer, promises: &Promises, until: impl Fn() -> bool) -> Result<()> {
    while !until() {
        let Some(message) = consumer.poll(Duration::from_millis(20)) else {
            continue;
        };
        let Ok(message) = message else { continue };
        let key = (TEAM.to_owned(), message.partition());
        let mut offsets = TopicPartitionList::new();
        let next = message.offset() + 1;
        offsets.add_partition_offset(TOPIC, key.1, Offset::Offset(next))?;
        raise(&promises.sent, &key, next);
        if consumer.commit(&offsets, CommitMode::Sync).is_ok() {
            raise(&promises.acknowledged, &key, next);
        }
    }
    Ok(())
}

/// Runs a member that stays in the group across all restarts.
fn stayer(bootstrap: &str, promises: &Promises, stop: &AtomicBool) -> Result<()> {
    work(&join(bootstrap)?, promises, || stop.load(Ordering::Relaxed))
}

/// Runs members that keep joining and leaving, so that the group is nearly always rebalancing.
fn comers(bootstrap: &str, promises: &Promises, stop: &AtomicBool) -> Result<()> {
    while !stop.load(Ordering::Relaxed) {
        let until = Instant::now() + Duration::from_millis(400);
        let done = || stop.load(Ordering::Relaxed) || Instant::now() > until;
        work(&join(bootstrap)?, promises, done)?;
    }
    Ok(())
}

/// Checks that every offset acknowledged in `before` is still committed, and that no offset is one
/// that was never sent.
fn check(bootstrap: &str, before: &BTreeMap<Key, i64>, promises: &Promises) -> Result<()> {
    let mut raw = Raw::connect(bootstrap)?;
    for (key, acknowledged) in before {
        let found = eventually(|| match fetch(&mut raw, key)? {
            (0, offset) => Ok(offset),
            (code, _) => anyhow::bail!("{key:?}: error {code}"),
        })?;
        let sent = promises.sent.lock().expect("no test panics");
        let sent = sent.get(key).copied().unwrap_or(-1);
        ensure!(
            (*acknowledged..=sent).contains(&found),
            "{key:?} is {found}; {acknowledged} was acknowledged, {sent} was sent last"
        );
    }
    Ok(())
}

/// Keeps, deletes or corrupts the state stores while the broker is down.
fn harm_images(settings: &Settings, round: u32, rng: &mut StdRng) -> Result<&'static str> {
    let images = settings.data().join("ottla-images");
    match round % 3 {
        _ if !images.exists() => Ok("there was none"),
        1 => {
            std::fs::remove_dir_all(&images)?;
            Ok("deleted")
        }
        2 => {
            overwrite(&images, rng)?;
            Ok("overwritten")
        }
        _ => Ok("kept"),
    }
}

/// Overwrites part of every file, or of one file, with garbage.
fn overwrite(images: &Path, rng: &mut StdRng) -> Result<()> {
    let files = std::fs::read_dir(images)?.collect::<std::io::Result<Vec<_>>>()?;
    let only = rng
        .random_bool(0.5)
        .then(|| rng.random_range(0..files.len()));
    for (index, file) in files.iter().enumerate() {
        let is_data = file.file_type()?.is_file() && file.file_name() != "LOCK";
        if !is_data || only.is_some_and(|only| only != index) {
            continue;
        }
        let mut content = std::fs::read(file.path())?;
        let from = rng.random_range(0..=content.len() / 2);
        let to = content.len().min(from + 200);
        rng.fill(&mut content[from..to]);
        std::fs::write(file.path(), content)?;
    }
    Ok(())
}

fn one_round(
    broker: Broker,
    promises: &Promises,
    run_for: Duration,
) -> Result<(Settings, BTreeMap<Key, i64>)> {
    // The kill must interrupt commits, so wait until this broker has acknowledged one.
    let before = promises.total();
    until_true(
        "a commit is acknowledged",
        || Ok(promises.total() != before),
    )?;
    let_pass(run_for);
    let settings = broker.kill()?;
    Ok((settings, promises.acknowledged()))
}

fn rounds(mut broker: Broker, promises: &Promises) -> Result<Broker> {
    let bootstrap = broker.bootstrap().to_owned();
    let seed = rand::make_rng::<StdRng>().random::<u64>();
    println!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    for round in 0..200 {
        // A slow machine needs more rounds until the group has committed and starts have used the
        // state store.
        let is_covered =
            promises.of_team() > 0 && starts_with_images(&broker.settings().log_text()) > 2;
        if round >= quick_or_long(16, 50) && is_covered {
            break;
        }
        // Sometimes let the broker run long enough for its state store to catch up.
        let longest_ms = if round % 4 == 0 { 1_800 } else { 200 };
        let run_for = Duration::from_millis(rng.random_range(longest_ms / 2..longest_ms));
        let (settings, acknowledged) = one_round(broker, promises, run_for)?;
        let image = harm_images(&settings, round, &mut rng)?;
        broker = Broker::start(settings).with_context(|| format!("round {round}"))?;
        check(&bootstrap, &acknowledged, promises)
            .with_context(|| format!("round {round}, image {image}"))?;
        let total = promises.total();
        println!("round {round}: the image was {image}; {total} acknowledged");
    }
    Ok(broker)
}

/// Counts the log lines which report that groups were loaded from the state store.
fn starts_with_images(log: &str) -> usize {
    let lines = log
        .lines()
        .filter(|line| line.contains("loaded the groups"));
    let with_images = lines.filter(|line| {
        let after = line.split("from_images").nth(1).unwrap_or_default();
        let number = after.trim_start_matches(|c: char| !c.is_ascii_digit());
        !number.starts_with('0') && !number.is_empty()
    });
    with_images.count()
}

#[test]
fn kills_lose_no_committed_offset_and_move_none_back() -> Result<()> {
    let folder = tempfile::tempdir()?;
    // Use small segments, so that kills also interrupt segment rolls.
    let settings = Settings::new(folder.path())?
        .with("offsets.topic.num.partitions", 4)
        .with("offsets.topic.segment.bytes", 1 << 20)
        .with("group.initial.rebalance.delay.ms", 0);
    let broker = Broker::start(settings)?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, TOPIC, PARTITIONS, &[])?;
    for partition in 0..PARTITIONS {
        let records = vec![client::value_record(b"work"); RECORDS];
        client::produce(
            &bootstrap,
            TOPIC,
            partition,
            &records,
            &[("linger.ms", "5")],
        )?;
    }
    let (promises, stop) = (Promises::default(), AtomicBool::new(false));
    let broker = std::thread::scope(|scope| {
        for index in 0..LONERS {
            let (bootstrap, promises, stop) = (&bootstrap, &promises, &stop);
            scope.spawn(move || loner(bootstrap, index, promises, stop));
        }
        let staying = scope.spawn(|| stayer(&bootstrap, &promises, &stop));
        let coming = scope.spawn(|| comers(&bootstrap, &promises, &stop));
        let broker = rounds(broker, &promises);
        stop.store(true, Ordering::Relaxed);
        for member in [staying, coming] {
            member.join().expect("no member panics")?;
        }
        broker
    })?;
    ensure!(promises.of_team() > 0, "the group never committed");
    // After a clean shutdown the state store alone has all offsets.
    let settings = broker.stop()?;
    let broker = Broker::start(settings)?;
    check(&bootstrap, &promises.acknowledged(), &promises)?;
    let starts = starts_with_images(&broker.settings().log_text());
    println!("{starts} starts used images");
    ensure!(starts > 2, "images are hardly ever used");
    broker.stop()?;
    Ok(())
}
