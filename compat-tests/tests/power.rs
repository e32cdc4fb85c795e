//! Tests the guarantees of the durability classes (`docs/operate/durability.md`) with real clients,
//! under power failures on a real file system and with failing syncs.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::power::{self, Disk};
use ottla_compat_tests::rust_client::{self as client, Producer};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::process::{threads_of, tracer_of};
use ottla_testkit::require;
use ottla_testkit::tier::quick_or_long;
use ottla_testkit::wait::{TIMEOUT, let_pass, pace, until_true};
use rand::{RngExt as _, SeedableRng as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The sync interval of class `interval` in these tests.
const INTERVAL: Duration = Duration::from_millis(300);
const SYNCS: &str = "ottla_flush_latency_seconds_count";

fn settings(folder: &Path, disk: &Disk) -> Result<Settings> {
    Ok(Settings::new(folder)?
        .with("log.dirs", disk.path().join("data").display())
        .with("log.segment.bytes", 1 << 20)
        .with("ottla.durability.interval.ms", INTERVAL.as_millis()))
}

/// Cuts the power, kills the broker and restores the power.
fn cut(broker: Broker, disk: &mut Disk) -> Result<Settings> {
    disk.cut(Some(broker.pid()?))?;
    let settings = broker.kill()?;
    disk.restore()?;
    Ok(settings)
}

fn number(value: &[u8]) -> Result<u64> {
    Ok(std::str::from_utf8(value)?.parse()?)
}

fn numbers(bootstrap: &str, topic: &str, partition: i32) -> Result<Vec<u64>> {
    let records = client::read_all(bootstrap, topic, partition)?;
    let values = records.iter().map(|record| record.value.as_deref());
    values
        .map(|value| number(value.context("a value")?))
        .collect()
}

#[test]
fn power_cuts_lose_nothing_that_class_commit_acknowledged() -> Result<()> {
    require!(power::MOUNTS);
    // With these values the journal is recycled between two power failures, and one call syncs many
    // logs.
    commit_loses_nothing(20, 300_000, "ottla_journal_written_bytes_total")
}

#[test]
fn power_cuts_lose_nothing_that_class_commit_acknowledged_without_a_journal() -> Result<()> {
    require!(power::MOUNTS);
    commit_loses_nothing(3, 0, "ottla_flush_zeros_written_bytes_total")
}

/// Checks that power failures lose no acknowledged record of durability class `commit`. `written`
/// names the metric which proves that the intended write path was exercised.
fn commit_loses_nothing(partitions: i32, journal_bytes: u64, written: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut disk = Disk::new(folder.path())?;
    let settings = settings(folder.path(), &disk)?.with("ottla.journal.bytes", journal_bytes);
    let mut broker = Broker::start(settings)?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, "kept", partitions, &[])?;
    let producer = Producer::retrying(&bootstrap)?;
    let seed = rand::make_rng::<rand::rngs::StdRng>().random::<u64>();
    println!("seed {seed}");
    let mut rng = rand::rngs::StdRng::seed_from_u64(seed);
    let next = AtomicU64::new(0);
    let mut bytes = 0.0;
    for round in 0..60 {
        if round >= quick_or_long(5, 20) && bytes > 0.0 {
            break;
        }
        let stop = AtomicBool::new(false);
        let run_for = Duration::from_millis(rng.random_range(1..250));
        let known = producer.deliveries.len();
        let settings = std::thread::scope(|scope| -> Result<Settings> {
            let sender = scope.spawn(|| -> Result<()> {
                while !stop.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let partition = (number % partitions as u64) as i32;
                    producer.send_value("kept", partition, number.to_string().as_bytes())?;
                    pace(Duration::from_micros(50));
                }
                Ok(())
            });
            let progressed = until_true("a record is acknowledged", || {
                Ok(producer.deliveries.len() > known)
            });
            let_pass(run_for);
            let settings = progressed.and_then(|()| cut(broker, &mut disk));
            stop.store(true, Ordering::Relaxed);
            sender.join().expect("the sender does not panic")?;
            settings
        })?;
        ensure!(
            producer.deliveries.len() > known,
            "nothing was acknowledged"
        );
        broker = Broker::start(settings).with_context(|| format!("cut {round}"))?;
        // Take the deliveries before reading, because the producer keeps running.
        let deliveries = producer.deliveries.all();
        let mut stored = Vec::new();
        for partition in 0..partitions {
            stored.push(numbers(&bootstrap, "kept", partition)?);
        }
        for delivery in &deliveries {
            let sent = number(&delivery.value)?;
            // librdkafka reports no offset for a retry that the broker recognised as a duplicate.
            let offset = match delivery.offset {
                Ok(offset) if offset < 0 => (sent / partitions as u64) as i64,
                Ok(offset) => offset,
                Err(code) => anyhow::bail!("{sent} was given up: {code}"),
            };
            let found = stored[delivery.partition as usize].get(offset as usize);
            ensure!(
                found == Some(&sent),
                "cut {round}: {sent} at {offset} was acknowledged, found {found:?}"
            );
        }
        println!("cut {round}: {} acknowledged, 0 lost", deliveries.len());
        bytes += metric(&broker, written)?;
    }
    ensure!(bytes > 0.0, "{written} stayed at 0");
    producer.flush(Duration::from_secs(60))?;
    let stored: usize = (0..partitions)
        .map(|partition| Ok(numbers(&bootstrap, "kept", partition)?.len()))
        .sum::<Result<usize>>()?;
    let sent = next.load(Ordering::Relaxed);
    ensure!(
        stored as u64 == sent,
        "{stored} records are there of {sent} that were sent: {}",
        storage(&["dump", "-o", "csv"], &disk.path().join("data"))?
    );
    broker.stop()?;
    Ok(())
}

/// Runs `ottla storage` on a data directory and returns its output.
fn storage(command: &[&str], data: &Path) -> Result<String> {
    let mut ottla = Command::new(ottla_testkit::broker::ottla_binary()?);
    let output = ottla.arg("storage").args(command).arg(data).output()?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

#[test]
fn after_a_power_cut_the_storage_commands_find_the_records_in_the_journal() -> Result<()> {
    require!(power::MOUNTS);
    let folder = tempfile::tempdir()?;
    let mut disk = Disk::new(folder.path())?;
    let broker = Broker::start(settings(folder.path(), &disk)?)?;
    let (bootstrap, data) = (broker.bootstrap().to_owned(), disk.path().join("data"));
    client::create_topic(&bootstrap, "t", 1, &[])?;
    let (acknowledged, _) = produce_one_by_one(&broker, "t", Duration::ZERO, 1)?;
    let settings = cut(broker, &mut disk)?;
    let (journal, batches) = (
        data.join("ottla-journal-0"),
        format!(" {acknowledged} batches"),
    );
    let checked = storage(&["check"], &data)?;
    ensure!(checked.contains("only in the journal"), "{checked}");
    ensure!(checked.contains(&batches), "{checked}");
    let dumped = storage(&["dump", "--records", "-o", "ndjson"], &journal)?;
    let records = dumped
        .lines()
        .filter(|line| line.contains(r#""partition":"t-0""#));
    ensure!(records.count() == acknowledged, "{dumped}");
    let away = data.join("away");
    std::fs::rename(&journal, &away)?;
    for command in ["check", "repair"] {
        let refused = storage(&[command], &data).expect_err("the journal is missing");
        ensure!(refused.to_string().contains("file is missing"), "{refused}");
    }
    std::fs::rename(&away, &journal)?;
    let planned = storage(&["repair", "--dry-run"], &data)?;
    ensure!(planned.contains("restored from the journal") && journal.exists());
    storage(&["repair"], &data)?;
    ensure!(!journal.exists(), "it was replayed and is still there");
    let checked = storage(&["check"], &data)?;
    ensure!(
        checked.contains(&batches) && !checked.contains("journal"),
        "{checked}"
    );
    let broker = Broker::start(settings)?;
    ensure!(numbers(&bootstrap, "t", 0)?.len() == acknowledged);
    broker.stop()?;
    Ok(())
}

#[test]
fn a_broker_starts_after_a_power_cut_on_a_disk_that_another_program_has_filled() -> Result<()> {
    require!(power::MOUNTS);
    let folder = tempfile::tempdir()?;
    let mut disk = Disk::new(folder.path())?;
    let settings = settings(folder.path(), &disk)?.with("ottla.disk.reject.free.bytes", 0);
    let broker = Broker::start(settings)?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, "t", 1, &[])?;
    let (acknowledged, _) = produce_one_by_one(&broker, "t", Duration::ZERO, 10)?;
    let settings = cut(broker, &mut disk)?;
    let mut filler = Command::new("fallocate");
    let filled = filler.args(["-l", "1G"]).arg(disk.path().join("filler"));
    ensure!(!filled.output()?.status.success(), "the disk has room left");
    let broker = Broker::start(settings)?;
    ensure!(numbers(&bootstrap, "t", 0)?.len() == acknowledged);
    broker.kill()?;
    Ok(())
}

/// Produces one record after another for `run_for`, and until the broker has synced `syncs` times.
/// Returns how many were acknowledged, and how many of those before the last sync began.
fn produce_one_by_one(
    broker: &Broker,
    topic: &str,
    run_for: Duration,
    syncs: usize,
) -> Result<(usize, usize)> {
    let mut connection = ottla_compat_tests::wire::Raw::connect(broker.bootstrap())?;
    let (began, mut acknowledged) = (Instant::now(), 0);
    // The number of acknowledged records at the first poll after each sync.
    let (mut counted, mut after_syncs) = (metric(broker, SYNCS)?, Vec::new());
    while began.elapsed() < run_for || after_syncs.len() < syncs {
        ensure!(began.elapsed() < TIMEOUT, "{} syncs", after_syncs.len());
        for _ in 0..17 {
            let value = acknowledged.to_string();
            let batch = ottla_compat_tests::wire::record_batch(&[value.as_bytes()]);
            let answer = ottla_compat_tests::batch::produce(&mut connection, topic, &batch)?;
            ensure!(answer.error == 0, "{answer:?}");
            acknowledged += 1;
            pace(Duration::from_millis(1));
        }
        let now = metric(broker, SYNCS)?;
        if std::mem::replace(&mut counted, now) < now {
            after_syncs.push(acknowledged);
        }
    }
    // The next sync to finish may already have been running at that poll, but the one after it was
    // not.
    let synced = after_syncs.iter().rev().nth(2).copied();
    Ok((acknowledged, synced.unwrap_or(0)))
}

/// Cuts the power `cuts` times while producing to a topic of durability class `class`, each time
/// after at least `syncs` syncs. Fails if a record older than the last sync is lost. Returns the
/// largest number of records lost in one failure.
fn losses(class: &str, settings: &[(&str, &str)], syncs: usize, cuts: u32) -> Result<usize> {
    let folder = tempfile::tempdir()?;
    let mut disk = Disk::new(folder.path())?;
    let mut broker = Broker::start(self::settings(folder.path(), &disk)?)?;
    let mut most = 0;
    for round in 0..quick_or_long(2, cuts) {
        let topic = format!("topic-{round}");
        let bootstrap = broker.bootstrap().to_owned();
        let own = [("ottla.durability", class)];
        let all: Vec<_> = own.iter().chain(settings).copied().collect();
        client::create_topic(&bootstrap, &topic, 1, &all)?;
        let run_for = Duration::from_millis(quick_or_long(700, 2_500) + u64::from(round) * 170);
        let (acknowledged, synced) = produce_one_by_one(&broker, &topic, run_for, syncs)?;
        broker = Broker::start(cut(broker, &mut disk)?)?;
        let stored = numbers(&bootstrap, &topic, 0)?;
        let expected: Vec<u64> = (0..stored.len() as u64).collect();
        ensure!(
            stored == expected,
            "what is lost is the end, and nothing else"
        );
        let stored = stored.len();
        println!("{class}, cut {round}: {acknowledged} acknowledged, {stored} stored");
        ensure!(stored <= acknowledged, "nothing is made up");
        ensure!(stored >= synced, "{stored} of {synced} synced are left");
        most = most.max(acknowledged - stored);
    }
    broker.stop()?;
    Ok(most)
}

/// This test does not check when the syncs happen. The unit tests of a partition's state do that,
/// on a virtual clock.
#[test]
fn a_power_cut_costs_class_interval_only_what_came_since_its_last_sync() -> Result<()> {
    require!(power::MOUNTS);
    losses("interval", &[], 4, 6)?;
    Ok(())
}

/// Returns the value of the named metric in `/metrics`.
fn metric(broker: &Broker, name: &str) -> Result<f64> {
    let (_, text) = broker.http_get("/metrics")?;
    let line = text.lines().find(|line| line.starts_with(name));
    let value = line.and_then(|line| line.rsplit(' ').next());
    Ok(value.with_context(|| format!("no {name}"))?.parse()?)
}

/// Checks that the broker's sleeping threads wake up for the sync. This test does not need root.
#[test]
fn class_interval_syncs_in_time_when_nothing_else_happens() -> Result<()> {
    let interval = ("ottla.durability.interval.ms", "200");
    let broker = Broker::start_ours(|settings| settings.with(interval.0, interval.1))?;
    let settings = [("ottla.durability", "interval")];
    client::create_topic(broker.bootstrap(), "t", 4, &settings)?;
    for partition in 0..4 {
        let record = client::value_record(b"v");
        let before = metric(&broker, SYNCS)?;
        client::produce(broker.bootstrap(), "t", partition, &[record], &[])?;
        until_true("a sync", || Ok(metric(&broker, SYNCS)? > before))?;
    }
    broker.stop()?;
    Ok(())
}

#[test]
fn fast_producers_are_held_to_the_budget_of_their_disk() -> Result<()> {
    const LIMIT_BYTES: u64 = 4 << 20;
    const PRODUCERS: u64 = 3;
    // Each producer gets one request in before it learns that the budget is exhausted.
    const REQUEST_BYTES: u64 = 1 << 20;
    let broker = Broker::start_ours(|settings| {
        settings
            .with("ottla.dirty.max.bytes", LIMIT_BYTES)
            .with("ottla.durability", "memory")
    })?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, "t", PRODUCERS as i32, &[])?;
    let value = vec![b'x'; 10_000];
    let mut most = 0.0f64;
    std::thread::scope(|scope| -> Result<()> {
        let producers: Vec<_> = (0..PRODUCERS as i32)
            .map(|partition| {
                let (bootstrap, value) = (&bootstrap, &value);
                scope.spawn(move || -> Result<()> {
                    let settings = [("linger.ms", "5"), ("batch.size", "900000")];
                    let producer = Producer::new(bootstrap, &settings)?;
                    for _ in 0..4_000 {
                        producer.send_value("t", partition, value)?;
                    }
                    producer.flush(Duration::from_secs(120))?;
                    let error = producer.deliveries.first_error();
                    ensure!(error.is_none(), "a record was lost: {error:?}");
                    Ok(())
                })
            })
            .collect();
        while !producers.iter().all(|producer| producer.is_finished()) {
            most = most.max(metric(&broker, "ottla_dirty_bytes")?);
            pace(Duration::from_millis(5));
        }
        let mut ended = producers.into_iter();
        ended.try_for_each(|producer| producer.join().expect("producers do not panic"))
    })?;
    let slowed = metric(&broker, "ottla_produce_slowed_total")?;
    println!("at most {most} bytes waited for the disk; {slowed} batches were slowed");
    ensure!(slowed > 0.0, "the disk was faster than three producers");
    let bound = LIMIT_BYTES + PRODUCERS * REQUEST_BYTES;
    ensure!(
        most <= bound as f64,
        "{most} bytes waited, {bound} are allowed"
    );
    broker.stop()?;
    Ok(())
}

#[test]
fn a_power_cut_costs_class_memory_only_an_end_of_the_log() -> Result<()> {
    require!(power::MOUNTS);
    let lost = losses("memory", &[], 0, 4)?;
    // Without any loss the kernel wrote everything back immediately, and the test proves nothing.
    ensure!(lost > 0, "a power cut has cost nothing");
    Ok(())
}

#[test]
fn flush_ms_and_flush_messages_bound_the_loss_of_class_memory_as_in_apache_kafka() -> Result<()> {
    require!(power::MOUNTS);
    losses("memory", &[("flush.ms", "200")], 4, 3)?;
    let lost = losses("memory", &[("flush.messages", "1")], 4, 3)?;
    ensure!(
        lost == 0,
        "{lost} records that were to be flushed one by one"
    );
    let lost = losses("memory", &[("flush.messages", "100")], 3, 3)?;
    ensure!(
        lost < 100,
        "{lost} records, of which 100 are never unflushed"
    );
    Ok(())
}

#[test]
fn a_class_that_is_changed_while_records_wait_weakens_no_acknowledgement() -> Result<()> {
    require!(power::MOUNTS);
    let lost = losses("commit", &[], 4, 3)?;
    ensure!(lost == 0, "{lost} records were lost");
    let folder = tempfile::tempdir()?;
    let mut disk = Disk::new(folder.path())?;
    let broker = Broker::start(settings(folder.path(), &disk)?)?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, "t", 1, &[("ottla.durability", "memory")])?;
    let produce = |from: usize, to: usize| -> Result<()> {
        let mut connection = ottla_compat_tests::wire::Raw::connect(&bootstrap)?;
        for value in from..to {
            let value = value.to_string();
            let batch = ottla_compat_tests::wire::record_batch(&[value.as_bytes()]);
            let answer = ottla_compat_tests::batch::produce(&mut connection, "t", &batch)?;
            ensure!(answer.error == 0, "{answer:?}");
        }
        Ok(())
    };
    produce(0, 50)?;
    client::alter_topic(&bootstrap, "t", &[("ottla.durability", "commit")])?;
    // The first acknowledgement under the new class implies that all earlier records are on disk.
    produce(50, 60)?;
    let settings = cut(broker, &mut disk)?;
    let broker = Broker::start(settings)?;
    let stored = numbers(&bootstrap, "t", 0)?;
    ensure!(stored == (0..60).collect::<Vec<_>>(), "{stored:?}");
    broker.stop()?;
    Ok(())
}

/// Makes every sync of the process's segments fail until this guard is dropped.
struct FailedSyncs(std::process::Child);

impl FailedSyncs {
    fn begin(broker: &Broker, segment: &Path) -> Result<FailedSyncs> {
        let mut strace = Command::new("strace");
        strace.args(["-f", "-q", "-o", "/dev/null", "-e", "trace=fdatasync"]);
        strace
            .args(["-e", "inject=fdatasync:error=EIO", "-P"])
            .arg(segment);
        strace.arg("-p").arg(broker.pid()?.to_string());
        strace
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let child = strace
            .spawn()
            .context("strace is needed for failing syncs")?;
        let failing = FailedSyncs(child);
        until_true("strace attaches to every thread", || {
            let threads = threads_of(broker.pid()?)?.into_iter();
            Ok(threads.map(tracer_of).all(|it| matches!(it, Ok(Some(_)))))
        })?;
        Ok(failing)
    }
}

impl Drop for FailedSyncs {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_failed_sync_of_the_real_disk_acknowledges_nothing_and_keeps_what_was() -> Result<()> {
    require!(STRACE_ATTACH);
    fail_syncs_of("ottla-journal-0", 1 << 20)?;
    fail_syncs_of("t-0/00000000000000000000.log", 0)
}

fn fail_syncs_of(file: &str, journal_bytes: u64) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let settings = Settings::new(folder.path())?.with("ottla.journal.bytes", journal_bytes);
    let broker = Broker::start(settings)?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, "t", 1, &[])?;
    let mut connection = ottla_compat_tests::wire::Raw::connect(&bootstrap)?;
    let batch = |value: &str| ottla_compat_tests::wire::record_batch(&[value.as_bytes()]);
    for value in 0..20 {
        let batch = batch(&value.to_string());
        let answer = ottla_compat_tests::batch::produce(&mut connection, "t", &batch)?;
        ensure!(answer.error == 0, "{answer:?}");
    }
    let file = broker.settings().data().join(file);
    ensure!(file.exists(), "there is no {}", file.display());
    let failing = FailedSyncs::begin(&broker, &file)?;
    let mut refused = 0;
    for value in 20..25 {
        let sent = batch(&value.to_string());
        // The broker may also close the connection or exit. The only requirement is that it
        // acknowledges nothing.
        match ottla_compat_tests::batch::produce(&mut connection, "t", &sent) {
            Ok(answer) => {
                ensure!(
                    answer.error != 0,
                    "acknowledged after a failed sync: {answer:?}"
                );
                refused += 1;
            }
            Err(_) => break,
        }
    }
    drop(failing);
    println!("{refused} batches were refused with an error");
    let settings = broker.kill()?;
    let broker = Broker::start(settings)?;
    let stored = numbers(&bootstrap, "t", 0)?;
    ensure!(
        stored[..20] == (0..20).collect::<Vec<_>>()[..],
        "{stored:?}"
    );
    client::produce(&bootstrap, "t", 0, &[client::value_record(b"99")], &[])?;
    broker.stop()?;
    Ok(())
}
