//! Tests continuous archiving against a real S3 server with injected faults, and into directories
//! that are not shared or that disappear. Logs must retain unarchived records, and any loss must be
//! reported.

mod bases;
mod forget;
mod health;
mod owner;
mod recovery;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, Producer, Record};
use ottla_compat_tests::s3::proxy::{Mishap, Proxy};
use ottla_compat_tests::s3::{ACCESS_KEY, BUCKET, S3, SECRET};
use ottla_compat_tests::workers;
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::{Output, run};
use ottla_testkit::require;
use ottla_testkit::tier::quick_or_long;
use ottla_testkit::wait::{pace, until_true};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(90);
const SHORT_RETENTION: &[(&str, &str)] = &[("retention.ms", "1"), ("segment.ms", "200")];
const EAGER_COMPACTION: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0"),
    ("delete.retention.ms", "0"),
    ("segment.ms", "200"),
];
const COPIED: &str = "ottla_archive_copied_bytes_total";
const FAILURES: &str = "ottla_archive_failures_total";
const LAG: &str = "ottla_archive_lag_records";
const OVERRUNS: &str = "ottla_archive_overruns_total";

fn archiving(settings: Settings, url: impl ToString) -> Settings {
    settings
        .with("ottla.archive.url", url)
        .with("ottla.archive.interval.ms", 500)
        .with("offsets.topic.num.partitions", 1)
        .with("log.retention.check.interval.ms", 100)
        .with("log.cleaner.backoff.ms", 100)
}

fn bucket(port: u16) -> String {
    format!("s3://{BUCKET}/a?endpoint=http://127.0.0.1:{port}")
}

fn to_bucket(settings: Settings, port: u16) -> Settings {
    archiving(settings, bucket(port))
        .with("ottla.archive.access.key.id", ACCESS_KEY)
        .with("ottla.archive.secret.access.key", SECRET)
}

fn try_ottla(arguments: &str) -> Result<Output> {
    let mut command = Command::new(ottla_binary()?);
    command.args(arguments.split(' ')).env_clear();
    command.env("AWS_ACCESS_KEY_ID", ACCESS_KEY);
    run(command.env("AWS_SECRET_ACCESS_KEY", SECRET), b"")
}

fn ottla(arguments: &str) -> Result<String> {
    let output = try_ottla(arguments)?;
    ensure!(output.status.success(), "{arguments}: {}", output.all());
    Ok(output.all())
}

fn says(broker: &Settings, words: &str) -> Result<()> {
    until_true(words, || Ok(broker.log_text().contains(words))).with_context(|| broker.log_tail())
}

/// Returns a metric's sum over all label values.
fn metric(broker: &Settings, name: &str) -> Result<f64> {
    let (status, page) =
        ottla_testkit::http::get(&format!("127.0.0.1:{}", broker.http_port), "/metrics")?;
    ensure!(status == 200, "{page}");
    let lines = page.lines().filter(|line| line.starts_with(name));
    Ok(lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum())
}

/// Waits for five more failures in the broker's metric, which gives retention and compaction time
/// to run several times.
fn keeps_failing(broker: &Settings) -> Result<()> {
    let before = metric(broker, FAILURES)?;
    until_true("failures", || Ok(metric(broker, FAILURES)? >= before + 5.0))
}

fn begins_at(bootstrap: &str, topic: &str, offset: i64) -> Result<()> {
    let what = format!("{topic} begins at {offset}");
    until_true(&what, || {
        Ok(client::watermarks(bootstrap, topic, 0)?.0 == offset)
    })
}

/// Creates a topic with one partition and a short retention. The first of `replicas` is the leader.
fn create_on(bootstrap: &str, topic: &str, replicas: &[i32]) -> Result<()> {
    use rdkafka::admin::{NewTopic, TopicReplication};
    let assignment = [replicas];
    let new = NewTopic::new(topic, 1, TopicReplication::Variable(&assignment));
    let new = new.set("retention.ms", "1").set("min.insync.replicas", "1");
    let admin = client::admin(bootstrap)?;
    client::only_result(client::wait(
        admin.create_topics([&new], &client::options()),
    )?)?;
    client::wait_for_topic(bootstrap, topic)
}

fn three(folder: &Path, place: impl Fn(Settings) -> Settings) -> Result<Cluster> {
    let mut cluster = Cluster::planned_on(folder, 3, |settings| Ok(place(settings)))?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    Ok(cluster)
}

#[test]
fn a_faulty_bucket_and_a_killed_broker_lose_nothing_acknowledged() -> Result<()> {
    require!(S3_SERVER, CURL);
    // Otherwise only a slow machine sends for long enough to get one.
    let waits_for_base = quick_or_long(false, true);
    let s3 = S3::begin()?;
    let (folder, proxy) = (tempfile::tempdir()?, Proxy::start(s3.port)?);
    proxy.plan().always = Some(Mishap::Status(503));
    let mut cluster = three(folder.path(), |settings| {
        to_bucket(settings, proxy.port).with("ottla.archive.options", "timeout_ms=2000,retries=0")
    })?;
    for (topic, configs) in [("short", SHORT_RETENTION), ("eager", EAGER_COMPACTION)] {
        client::create_topic(&cluster.bootstrap, topic, 3, configs)?;
        cluster.wait_until_whole(topic)?;
    }
    s3.wait_until_ready()?;
    let (producer, stop) = (
        Producer::retrying(&cluster.bootstrap)?,
        AtomicBool::new(false),
    );
    let sent = std::thread::scope(|scope| {
        let sender = scope.spawn(|| send(&producer, &stop));
        let struck = strike(&mut cluster, &proxy)
            .and_then(|()| until_true("a base", || Ok(!waits_for_base || has_base(&s3)?)))
            .with_context(|| cluster.log_tails());
        stop.store(true, Ordering::Relaxed);
        let sent = sender.join().expect("the sender does not panic");
        struck.and(sent)
    })?;
    for broker in (1..=3).map(|number| cluster.settings(number)) {
        until_true("all is archived, and the logs have given it up", || {
            Ok(metric(broker, LAG)? == 0.0 && metric(broker, "ottla_compaction_rounds")? > 0.0)
        })
        .with_context(|| cluster.log_tails())?;
        ensure!(metric(broker, OVERRUNS)? == 0.0);
        ensure!(!broker.log_text().contains(SECRET));
    }
    begins_at(&cluster.bootstrap, "short", sent)?;
    drop((producer, cluster));
    ottla(&format!("backup verify {}", bucket(s3.port)))?;
    check_restore(&s3, sent)?;
    check_strangers(s3.port)
}

/// Sends the numbers from 0 to each partition. Returns their count after all are acknowledged.
fn send(producer: &Producer, stop: &AtomicBool) -> Result<i64> {
    let mut sent = 0;
    while !stop.load(Ordering::Relaxed) {
        let record = Record {
            key: Some(vec![sent as u8 % 2]),
            ..client::value_record(format!("{sent}").as_bytes())
        };
        for topic in ["short", "eager"] {
            (0..3).try_for_each(|partition| producer.send(topic, partition, &record))?;
        }
        sent += 1;
        pace(Duration::from_millis(40));
    }
    producer.flush(TIMEOUT)?;
    ensure!(producer.deliveries.first_error().is_none());
    Ok(sent)
}

fn strike(cluster: &mut Cluster, proxy: &Proxy) -> Result<()> {
    use Mishap::{CutAnswer, CutRequest, Double, LoseAnswer, Replay, Slow, Stall, Status};
    keeps_failing(cluster.settings(1))?;
    let mut plan = proxy.plan();
    let mut spoil = |request, mishaps: &[Mishap]| {
        plan.once.extend(mishaps.iter().map(|one| (request, *one)));
    };
    let (objects, manifests) = (["PUT", "/topics/"], ["PUT", "/manifests/"]);
    spoil(
        objects,
        &[Stall, CutRequest, LoseAnswer, Double, Replay, Slow],
    );
    spoil(objects, &[500, 503, 507].map(Status));
    spoil(
        manifests,
        &[Status(507), CutRequest, LoseAnswer, Double, Replay],
    );
    spoil(["PUT", "/keeper/"], &[LoseAnswer, Double, Replay]);
    spoil(["GET", "list-type"], &[Status(500), CutAnswer]);
    spoil(["GET", "/manifests/"], &[CutAnswer]);
    plan.always = None;
    drop(plan);
    until_true("most has gone wrong", || Ok(proxy.plan().once.len() < 2))?;
    // Broker 1 writes the manifests, in addition to copying its share of the partitions.
    cluster.take(1)?.kill()?;
    proxy.plan().once.push_back((manifests, LoseAnswer));
    until_true("another writes them", || Ok(proxy.plan().once.is_empty()))?;
    // The broker restarts while it cannot find out what is already archived.
    proxy.plan().always = Some(Status(507));
    cluster.begin(1)?;
    cluster.wait_until_ready()?;
    keeps_failing(cluster.settings(1))?;
    ensure!(metric(cluster.settings(1), "ottla_compaction_rounds")? == 0.0);
    proxy.plan().always = None;
    Ok(())
}

/// Whether the compacted topic has a new base, which is a copy of its compacted log. The first base
/// raises the archive's format.
fn has_base(s3: &S3) -> Result<bool> {
    Ok(s3.get("/a/ottla-archive.json")?.contains(r#""format":2"#))
}

fn check_restore(s3: &S3, sent: i64) -> Result<()> {
    let url = bucket(s3.port);
    let has_base = has_base(s3)?;
    let fresh = Broker::start_ours(|settings| settings.with("log.cleaner.enable", false))?;
    ottla(&format!(
        "backup restore {url} -b {} --all-records",
        fresh.bootstrap()
    ))?;
    for (topic, partition) in (0..3).flat_map(|index| [("short", index), ("eager", index)]) {
        let records = client::read_to_end(fresh.bootstrap(), topic, partition, &[])?;
        let is_due = |n: &i64| {
            let may_be_compacted = has_base && topic == "eager" && *n < sent - 2;
            !may_be_compacted || records.iter().any(|one| one.offset == *n)
        };
        let found = records.iter().map(|one| (one.offset, one.value.clone()));
        let wanted = (0..sent)
            .filter(is_due)
            .map(|n| (n, Some(n.to_string().into_bytes())));
        ensure!(
            found.eq(wanted),
            "{topic}-{partition} has not the {sent} records"
        );
    }
    Ok(())
}

fn check_strangers(port: u16) -> Result<()> {
    for (secret, words) in [
        ("mistyped", "credentials"),
        (SECRET, "archive of another cluster"),
    ] {
        let broker = Broker::start_ours(|settings| {
            to_bucket(settings, port).with("ottla.archive.secret.access.key", secret)
        })?;
        says(broker.settings(), words)?;
        let told = ottla(&format!(
            "cluster config --broker 1 -b {}",
            broker.bootstrap()
        ))?;
        ensure!(!(told + &broker.settings().log_text()).contains(secret));
    }
    Ok(())
}

#[test]
fn a_store_that_hangs_delays_no_start_producer_or_stop() -> Result<()> {
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let port = silent.local_addr()?.port();
    let broker = Broker::start_ours(|settings| {
        to_bucket(settings, port)
            .with("ottla.archive.options", "timeout_ms=600000")
            .with("ottla.archive.topics.exclude", "x, fr.e")
    })?;
    let b = broker.bootstrap();
    for topic in ["freeze", "free"] {
        create_on(b, topic, &[1])?;
        client::change(b, topic, 0, "a=1 b=2")?;
    }
    begins_at(b, "free", 2)?;
    until_true("age", || {
        Ok(metric(broker.settings(), "ottla_archive_backup_age")? > 1.0)
    })?;
    ensure!(client::watermarks(b, "freeze", 0)? == (0, 2));
    ensure!(metric(broker.settings(), LAG)? == 2.0);
    // Segments below the log start offset are deleted without an alarm, as they are on a follower.
    ottla(&format!("topic trim freeze --before end --yes -b {b}"))?;
    until_true("its segment has gone", || {
        Ok(broker
            .settings()
            .log_text()
            .matches("deleted old segments")
            .count()
            == 2)
    })?;
    ensure!(metric(broker.settings(), OVERRUNS)? == 0.0);
    silent.set_nonblocking(true)?;
    let _asked = silent.accept()?;
    broker.stop().map(drop)
}

#[test]
fn a_lost_mount_is_no_archive_and_a_full_disk_leaves_a_named_hole() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [mount, away] = ["mount", "away"].map(|name| folder.path().join(name));
    let settings = archiving(Settings::new(folder.path())?, mount.display());
    let broker = Broker::start(settings.clone())?;
    let b = &broker.bootstrap().to_owned();
    let configure = |change: &str| ottla(&format!("cluster config -b {b} {change}"));
    create_on(b, "t", &[1])?;
    client::change(b, "t", 0, "a=1 b=2")?;
    begins_at(b, "t", 2)?;

    broker.kill()?;
    std::fs::rename(&mount, &away)?;
    std::fs::create_dir(&mount)?;
    let _broker = Broker::start(settings.clone())?;
    client::change(b, "t", 0, "c=3 d=4")?;
    keeps_failing(&settings)?;
    ensure!(settings.log_text().matches("E2060").count() == 1);
    ensure!(client::watermarks(b, "t", 0)? == (2, 4) && mount.read_dir()?.count() == 0);

    configure("--set ottla.disk.warning.free.bytes=1000000000000000000")?;
    says(&settings, "records that the archive may lack")?;
    ensure!(client::watermarks(b, "t", 0)? == (4, 4) && metric(&settings, OVERRUNS)? == 1.0);
    std::fs::rename(&away, &mount)?;
    let hole = "offsets 2 to 3 were removed before they were archived";
    says(&settings, hole)?;
    let verify = || try_ottla(&format!("backup verify {}", mount.display()));
    until_true("verify names the hole", || {
        Ok(verify()?.all().contains(hole))
    })?;

    std::fs::rename(&mount, &away)?;
    keeps_failing(&settings)?;
    ensure!(!mount.exists());
    configure("--reset ottla.archive.id")?;
    until_true("a new archive", || Ok(verify()?.status.success()))
}

#[test]
fn much_is_copied_before_a_backup_is_due() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start_ours(|settings| {
        archiving(settings, folder.path().display()).with("ottla.archive.interval.ms", 200)
    })?;
    let b = broker.bootstrap();
    until_true("a backup", || Ok(folder.path().join("manifests").exists()))?;
    ottla(&format!(
        "cluster config -b {b} --set ottla.archive.interval.ms=1h"
    ))?;
    create_on(b, "t", &[1])?;
    client::produce(
        b,
        "t",
        0,
        &vec![client::value_record(&[7; 1 << 19]); 70],
        &[],
    )?;
    until_true("a copy", || Ok(metric(broker.settings(), COPIED)? > 32e6))?;
    ensure!(metric(broker.settings(), LAG)? > 0.0);
    Ok(())
}

#[test]
fn followers_copy_and_what_is_unshared_or_offline_stops_no_other_topic() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let shared = folder.path().join("archive");
    let mut cluster = three(folder.path(), |settings| {
        archiving(settings, shared.display())
    })?;
    // The first broker that registers may initialize the archive, so broker 3 changes afterwards.
    let b = &format!("127.0.0.1:{}", cluster.settings(1).port);
    until_true("the archive is initialized", || {
        Ok(ottla(&format!("cluster config -b {b}"))?.contains("ottla.archive.id"))
    })?;
    cluster.take(3)?.kill()?;
    let own = cluster.settings(3).folder.join("archive");
    *cluster.settings_mut(3) = archiving(cluster.settings(3).clone(), own.display());
    cluster.begin(3)?;
    cluster.wait_until_ready()?;
    create_on(b, "followed", &[1, 2])?;
    create_on(b, "alone", &[3])?;
    client::change(b, "followed", 0, "a=1")?;
    begins_at(b, "followed", 1)?;
    ensure!(metric(cluster.settings(1), COPIED)? == 0.0);
    ensure!(metric(cluster.settings(2), COPIED)? > 0.0);
    let served = "commitlog_messages_consumed_total{topic=\"followed\"";
    ensure!(metric(cluster.settings(1), served)? == 0.0);

    client::change(b, "alone", 0, "a=1")?;
    says(cluster.settings(3), "E2060")?;
    // Broker 1 takes over the copy. Broker 3 cannot see the backup, so it keeps the record.
    let dump = format!(
        "state dump alone -b {b} --archive {} -o ndjson",
        shared.display()
    );
    until_true("the record is archived", || {
        Ok(try_ottla(&dump)?.all().contains("\"a\""))
    })?;
    ensure!(metric(cluster.settings(1), COPIED)? > 0.0);
    ensure!(client::watermarks(b, "alone", 0)? == (0, 1));
    ensure!(!own.exists());

    cluster.take(3)?.kill()?;
    client::change(b, "followed", 0, "a=2")?;
    begins_at(b, "followed", 2)?;
    until_true("the offline partition is named", || {
        let listed = ottla(&format!("backup list {}", shared.display()))?;
        Ok(listed
            .lines()
            .any(|line| line.contains("alone") && line.contains("no leader")))
    })
}

#[test]
fn java_workers_and_a_streams_application_resume_after_a_restore() -> Result<()> {
    require!(JAVA);
    let folder = tempfile::tempdir()?;
    let few = |settings: Settings| {
        let settings = settings.with("offsets.topic.num.partitions", 1);
        settings.with("share.coordinator.state.topic.num.partitions", 3)
    };
    let (source, target) = (Broker::start_ours(few)?, Broker::start_ours(few)?);
    let (from, to) = (source.bootstrap(), target.bootstrap());
    workers::begin(from)?;
    let archive = folder.path().display();
    ottla(&format!("-b {from} backup create {archive}"))?;
    ottla(&format!("-b {to} backup restore {archive}"))?;
    workers::resume(to, &[2, 3, 4, 5, 6, 7]).map(drop)
}
