//! `upgrade FIRST LEVEL_0 LEVEL_1 LEVEL_2`: runs the releases of feature levels 0 to 2 together
//! with the built binary. Three brokers are upgraded one by one under load, and no send may fail;
//! voters of mixed versions bootstrap a cluster; and a single broker is upgraded and rolled back,
//! also with an archive and a tier. The first release has no clustering, so it is upgraded as a
//! single broker. `scripts/upgrade-test` provides the binaries of the releases, and `-` leaves one
//! out.
//!
//! Finalising must lock out a release of a lower level than the built binary's. A release of the
//! same level must keep working.

use ottla_testkit::wait::until_true;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::numbers::{self, PARTITIONS, TOPIC};
use ottla_compat_tests::rust_client::{self as client, Producer};
use ottla_compat_tests::tier::{releases, with_tier};
use ottla_compat_tests::upgrade::{
    NEWEST_LEVEL, OWNERS_LEVEL, check_file_levels, expect_refusal, expect_status, ottla, ottla_ok,
};
use ottla_testkit::broker::{Broker, Settings};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

const READY: &str = "ready";
const OLD: &str = "needs the new release";
const DOWN: &str = "not heard";
const TRANSACTIONS: &str = "transactions";
const WAIT_MAX: Duration = Duration::from_secs(90);

/// A release that has clusters.
struct Release {
    binary: PathBuf,
    /// The level of `ottla.version` at which it starts a cluster.
    level: i64,
}

impl Release {
    /// Returns the status of its nodes while no node is newer. Nodes that announce their version
    /// are ready for their own level.
    fn status_alone(&self) -> &'static str {
        if self.level == 0 { OLD } else { READY }
    }

    /// Returns the status of its nodes while another node runs the built binary.
    fn status_beside_new(&self) -> &'static str {
        if self.has_lower_level() { OLD } else { READY }
    }

    /// Whether an upgrade from this release has a level to finalise.
    fn has_lower_level(&self) -> bool {
        self.level < NEWEST_LEVEL
    }
}

fn main() -> Result<()> {
    let binary = |at: usize| -> Result<Option<PathBuf>> {
        let path = std::env::args_os().nth(at);
        let path = path.context("upgrade FIRST LEVEL_0 LEVEL_1 LEVEL_2")?;
        Ok((path != "-").then(|| PathBuf::from(path)))
    };
    let (first, later) = (binary(1)?, [binary(2)?, binary(3)?, binary(4)?]);
    if let Some(first) = first {
        first_release(&first).context("a broker of the first release")?;
    }
    for (level, binary) in (0..).zip(later) {
        let Some(binary) = binary else { continue };
        println!("from the release of level {level}:");
        let old = Release { binary, level };
        rolling_upgrade(&old).context("the rolling upgrade")?;
        mixed_founders(&old).context("a cluster of mixed founders")?;
        single_broker(&old).context("a single broker")?;
        archive_and_tier(&old).context("an archive and a tier")?;
    }
    Ok(())
}

fn succeeds(bootstrap: &str, arguments: &str) -> Result<()> {
    until_true(&format!("`ottla {arguments}` succeeds"), || {
        Ok(ottla(bootstrap, arguments)?.status.success())
    })
}

/// Starts a stopped node with the old binary, or with the built one.
fn start(cluster: &mut Cluster, node: i32, old: Option<&Release>) -> Result<()> {
    cluster.settings_mut(node).binary = old.map(|old| old.binary.clone());
    cluster.begin(node)
}

/// Restarts one node with another binary, as in `docs/operate/upgrade.md`. Afterwards every broker
/// must still forward commands to the quorum leader.
fn replace(cluster: &mut Cluster, node: i32, old: Option<&Release>) -> Result<()> {
    succeeds(&cluster.bootstrap, &format!("cluster can-stop {node}"))?;
    cluster.take(node)?.stop()?;
    start(cluster, node, old)?;
    cluster.wait_until_ready()?;
    succeeds(&cluster.bootstrap, "cluster health")?;
    change_metadata(cluster)?;
    let (release, leader) = (
        old.map_or("new", |_| "old"),
        cluster.controller().context("a quorum leader")?,
    );
    println!("node {node} runs the {release} release; the quorum leader is {leader}");
    Ok(())
}

fn change_metadata(cluster: &Cluster) -> Result<()> {
    for bootstrap in cluster.bootstrap.split(',') {
        ottla_ok(bootstrap, "topic create scratch -p 2")?;
        ottla_ok(bootstrap, "topic config scratch --set retention.ms=1d")?;
        ottla_ok(bootstrap, "produce scratch a b c d")?;
        ottla_ok(bootstrap, "topic trim scratch --before end --yes")?;
        ottla_ok(bootstrap, "topic delete scratch --yes")?;
    }
    Ok(())
}

fn expect_locked_out(cluster: &Cluster, node: i32) -> Result<()> {
    until_true("the old binary logs why it is refused", || {
        let log = cluster.settings(node).log_text();
        // A broker that has written a journal is stopped by the format of its directory first.
        Ok(log.contains("finalised ottla.version") || log.contains("it has format 3"))
    })
}

fn upgrade_nodes(cluster: &mut Cluster, old: &Release) -> Result<()> {
    let bootstrap = cluster.bootstrap.clone();
    expect_status(&bootstrap, old.level, &[old.status_alone(); 3])?;
    replace(cluster, 1, None)?;
    let old_status = old.status_beside_new();
    expect_status(&bootstrap, old.level, &[READY, old_status, old_status])?;
    replace(cluster, 2, None)?;
    if old.has_lower_level() {
        expect_refusal(&bootstrap, 3)?;
    }
    replace(cluster, 3, None)?;
    expect_status(&bootstrap, old.level, &[READY, READY, READY])?;
    // Roll back the quorum leader, which has written the most with the new release.
    let back = cluster.controller().context("a quorum leader")?;
    replace(cluster, back, Some(old))?;
    if old.has_lower_level() {
        expect_refusal(&bootstrap, back)?;
    }
    check_file_levels(&cluster.settings(back).data(), old.level)?;
    replace(cluster, back, None)?;
    expect_status(&bootstrap, old.level, &[READY, READY, READY])?;
    ottla_ok(&bootstrap, "cluster upgrade --finalize")?;
    expect_status(&bootstrap, NEWEST_LEVEL, &[READY, READY, READY])?;
    change_metadata(cluster)?;
    if !old.has_lower_level() {
        replace(cluster, back, Some(old))?;
        return replace(cluster, back, None);
    }
    // After finalisation the old binary must be locked out.
    cluster.take(back)?.stop()?;
    start(cluster, back, Some(old))?;
    expect_locked_out(cluster, back)?;
    cluster.take(back)?.kill()?;
    start(cluster, back, None)?;
    cluster.wait_until_ready()?;
    succeeds(&bootstrap, "cluster health")
}

/// Retries a transactional call while librdkafka reports its error as retriable.
fn retry(call: impl Fn() -> KafkaResult<()>) -> Result<()> {
    until_true("a transactional call ends", || match call() {
        Err(KafkaError::Transaction(error)) if error.is_retriable() => Ok(false),
        other => Ok(other.map(|()| true)?),
    })
}

/// Commits one number per transaction until it is stopped, and returns how many.
fn transact(bootstrap: &str, stop: &AtomicBool) -> Result<usize> {
    let settings = [("transactional.id", "upgrade")];
    let producer: BaseProducer = client::config(bootstrap, &settings).create()?;
    retry(|| producer.init_transactions(client::TIMEOUT))?;
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        producer.begin_transaction()?;
        let value = count.to_string();
        let record = BaseRecord::<(), _>::to(TRANSACTIONS).payload(&value);
        producer.send(record).map_err(|(error, _)| error)?;
        retry(|| producer.commit_transaction(client::TIMEOUT))?;
        count += 1;
    }
    Ok(count)
}

/// Sends numbers at a rate that leaves debug builds time to catch up.
fn send(producer: &Producer, next: &AtomicU64, stop: &AtomicBool) -> Result<()> {
    while !stop.load(Ordering::Relaxed) {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let partition = (number % PARTITIONS as u64) as i32;
        producer.send_value(TOPIC, partition, number.to_string().as_bytes())?;
        std::thread::sleep(Duration::from_micros(500));
    }
    Ok(())
}

fn rolling_upgrade(old: &Release) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::planned(folder.path(), 3)?;
    (1..=3).try_for_each(|node| start(&mut cluster, node, Some(old)))?;
    cluster.wait_until_ready()?;
    let bootstrap = cluster.bootstrap.clone();
    client::create_topic(&bootstrap, TOPIC, PARTITIONS, &[])?;
    client::create_topic(&bootstrap, TRANSACTIONS, 1, &[])?;
    cluster.wait_until_whole(TOPIC)?;
    let settings = [
        ("enable.idempotence", "true"),
        ("message.timeout.ms", "30000"),
    ];
    let producer = Producer::new(&bootstrap, &settings)?;
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let committed = std::thread::scope(|scope| {
        let sender = scope.spawn(|| send(&producer, &next, &stop));
        let transactor = scope.spawn(|| transact(&bootstrap, &stop));
        let upgraded = upgrade_nodes(&mut cluster, old);
        stop.store(true, Ordering::Relaxed);
        upgraded?;
        sender.join().expect("the sender does not panic")?;
        transactor.join().expect("the transactor does not panic")
    });
    let committed = committed.with_context(|| cluster.log_tails())?;
    producer.flush(WAIT_MAX)?;
    let stored = numbers::read(&bootstrap)?;
    let acknowledged = numbers::check(&producer.deliveries.all(), &stored)?;
    let sent = next.load(Ordering::Relaxed) as usize;
    let stored: usize = stored.iter().map(Vec::len).sum();
    println!("{sent} sent, {acknowledged} acknowledged, {stored} stored; {committed} transactions");
    ensure!(sent > 0 && acknowledged == sent && stored == sent && committed > 0);
    let expected: Vec<_> = (0..committed).map(|n| n.to_string().into_bytes()).collect();
    until_true("every transaction is read once", || {
        let records = client::read_to_end(&bootstrap, TRANSACTIONS, 0, &[])?;
        let values = records.iter().filter_map(|record| record.value.as_ref());
        Ok(values.eq(&expected))
    })?;
    for node in 1..=3 {
        cluster.take(node)?.kill()?;
    }
    cluster.check_replicas(TOPIC, PARTITIONS)
}

/// Node 3 is only a controller, so it has no broker registration that shows its release.
fn mixed_founders(old: &Release) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::planned(folder.path(), 3)?;
    let properties = &mut cluster.settings_mut(3).properties;
    properties.retain(|(key, _)| key != "advertised.listeners");
    for (_, listeners) in properties.iter_mut().filter(|(key, _)| key == "listeners") {
        *listeners = listeners.split_once(',').context("listeners")?.1.to_owned();
    }
    properties.push(("process.roles".to_owned(), "controller".to_owned()));
    start(&mut cluster, 1, None)?;
    start(&mut cluster, 2, None)?;
    start(&mut cluster, 3, Some(old))?;
    cluster.wait_until_ready()?;
    let bootstrap = cluster.bootstrap.clone();
    let old_status = old.status_beside_new();
    expect_status(&bootstrap, old.level, &[READY, READY, old_status])?;
    for (binary, state) in [(None, READY), (Some(old), old_status), (None, READY)] {
        cluster.take(3)?.stop()?;
        expect_status(&bootstrap, old.level, &[READY, READY, DOWN])?;
        if old.has_lower_level() {
            expect_refusal(&bootstrap, 3)?;
        }
        start(&mut cluster, 3, binary)?;
        cluster.wait_until_ready()?;
        expect_status(&bootstrap, old.level, &[READY, READY, state])?;
    }
    ottla_ok(&bootstrap, "cluster upgrade --finalize")?;
    cluster.take(3)?.stop()?;
    start(&mut cluster, 3, Some(old))?;
    if !old.has_lower_level() {
        cluster.wait_until_ready()?;
        expect_status(&bootstrap, NEWEST_LEVEL, &[READY, READY, READY])?;
        println!("mixed founders start at their common level, and an old controller may return");
        return Ok(());
    }
    expect_locked_out(&cluster, 3)?;
    println!("mixed founders start at the old level, and an old controller prevents finalising");
    Ok(())
}

fn single_broker(old: &Release) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut settings = Settings::new(folder.path())?;
    let releases = [Some(old), None, Some(old), None];
    for (round, binary) in releases.into_iter().enumerate() {
        settings.binary = binary.map(|old| old.binary.clone());
        let broker = Broker::start(settings.clone())?;
        let bootstrap = broker.bootstrap();
        expect_status(
            bootstrap,
            old.level,
            &[binary.map_or(READY, Release::status_alone)],
        )?;
        ottla_ok(bootstrap, "produce kept value")?;
        ensure!(client::read_all(bootstrap, "kept", 0)?.len() == round + 1);
        ottla_ok(bootstrap, "topic create scratch")?;
        ottla_ok(bootstrap, "topic delete scratch --yes")?;
        if round + 1 == releases.len() {
            ottla_ok(bootstrap, "cluster upgrade --finalize")?;
        }
        broker.stop()?;
    }
    settings.binary = Some(old.binary.clone());
    if !old.has_lower_level() {
        let broker = Broker::start(settings)?;
        ensure!(client::read_all(broker.bootstrap(), "kept", 0)?.len() == releases.len());
        println!("a single broker goes back and forth, also after `--finalize`");
        return Ok(());
    }
    let refusal = Broker::start(settings.clone()).err();
    let refusal = refusal.context("the old binary starts after finalising")?;
    ensure!(refusal.to_string().contains("ottla.version"), "{refusal}");
    settings.binary = None;
    expect_status(Broker::start(settings)?.bootstrap(), NEWEST_LEVEL, &[READY])?;
    println!("a single broker goes back and forth until it is finalised");
    Ok(())
}

/// Each binary continues the archive of the one before, and from level 1 on its tier.
fn archive_and_tier(old: &Release) -> Result<()> {
    let (folder, archive) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let url = archive.path().display();
    let has_tier = old.level > 0;
    let settings = Settings::new(folder.path())?.with("ottla.archive.interval.ms", 500);
    let mut settings = match has_tier {
        true => with_tier(settings, &url),
        false => settings.with("ottla.archive.url", &url),
    };
    let owner = archive.path().join("owner");
    let mut values = Vec::new();
    for (round, binary) in [Some(old), None, Some(old), None].into_iter().enumerate() {
        settings.binary = binary.map(|old| old.binary.clone());
        let broker = Broker::start(settings.clone())?;
        let bootstrap = broker.bootstrap();
        if round == 0 {
            let tiered = [
                ("remote.storage.enable", "true"),
                ("local.retention.ms", "100"),
            ];
            let configs: &[_] = if has_tier { &tiered } else { &[] };
            client::create_topic(bootstrap, "t", 1, configs)?;
        }
        if old.level < OWNERS_LEVEL {
            ensure!(!owner.exists(), "ownership has begun below level 2");
        } else {
            until_true("the archive has an owner", || Ok(owner.exists()))?;
        }
        if round == 3 {
            succeeds(bootstrap, "cluster upgrade --finalize")?;
            until_true("the archive has an owner", || Ok(owner.exists()))?;
        }
        values.push(format!("round-{round}").into_bytes());
        ottla_ok(bootstrap, &format!("produce t round-{round}"))?;
        if has_tier {
            releases(&settings, "t-0", values.len() as i64)?;
        }
        let (copy, time) = (format!("copy-{round}"), client::time_between());
        let mut topics = vec!["t"];
        let restore = format!("backup restore {url} --rename t={copy} --no-groups --at {time}");
        if binary.is_none() {
            succeeds(bootstrap, &restore)?;
            topics.push(&copy);
        }
        for topic in topics {
            let records = client::read_all(bootstrap, topic, 0)?;
            let found = records.iter().filter_map(|record| record.value.as_ref());
            ensure!(found.eq(&values), "{topic}: {records:?}");
        }
        if round == 3 {
            let said = ottla_ok(bootstrap, "backup take-over")?;
            ensure!(said.contains("already owns the archive"), "{said}");
            ottla_ok(bootstrap, &format!("backup verify {url}"))?;
        }
        broker.stop()?;
    }
    println!("the archive and the tier are continued, and get an owner");
    Ok(())
}

/// Kills the first release under the load of an idempotent producer, which then continues against
/// the built binary.
fn first_release(first: &Path) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut settings = Settings::new(folder.path())?;
    settings.binary = Some(first.to_path_buf());
    let old = Broker::start(settings)?;
    let bootstrap = old.bootstrap().to_owned();
    client::create_topic(&bootstrap, TOPIC, PARTITIONS, &[])?;
    let producer = Producer::retrying(&bootstrap)?;
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let write_more = || {
        let wanted = producer.deliveries.len() + 1_000;
        until_true("more is written", || Ok(producer.deliveries.len() > wanted))
    };
    let upgrade = || -> Result<Broker> {
        write_more()?;
        let mut settings = old.kill()?;
        settings.binary = None;
        let new = Broker::start(settings)?;
        write_more().map(|()| new)
    };
    let _new = std::thread::scope(|scope| {
        let sender = scope.spawn(|| send(&producer, &next, &stop));
        let new = upgrade();
        stop.store(true, Ordering::Relaxed);
        sender.join().expect("the sender does not panic").and(new)
    })?;
    producer.flush(WAIT_MAX)?;
    let stored = numbers::read(&bootstrap)?;
    let acknowledged = numbers::check(&producer.deliveries.all(), &stored)?;
    let stored: usize = stored.iter().map(Vec::len).sum();
    ensure!(acknowledged == stored && stored as u64 == next.load(Ordering::Relaxed));
    ottla_ok(&bootstrap, "cluster upgrade --finalize")?;
    println!("from the first release: {stored} records sent, acknowledged and stored");
    Ok(())
}
