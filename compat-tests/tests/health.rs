//! Checks that an unhealthy cluster reports its problems in the CLI, in `/health`, in its metrics
//! and in its log.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client as client;
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::wait::eventually;
use std::path::Path;
use std::process::Command;

/// Runs a CLI command, and fails unless it exits with `code` and prints all of `words`.
fn says(broker: &Broker, line: &str, code: i32, words: &[&str]) -> Result<()> {
    let mut command = Command::new(ottla_binary()?);
    command.args(["-b", broker.bootstrap()]);
    let output = command.args(line.split(' ')).output()?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    let has_all = words.iter().all(|word| said.contains(word));
    let status = output.status;
    ensure!(
        status.code() == Some(code) && has_all,
        "{line}: {status}: {said}"
    );
    Ok(())
}

fn signal(cluster: &Cluster, number: i32, name: &str) -> Result<()> {
    let pid = cluster.pid(number)?.to_string();
    ensure!(Command::new("kill").args([name, &pid]).status()?.success());
    Ok(())
}

#[test]
fn the_last_node_of_three_does_not_call_the_cluster_healthy() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    client::create_topic(&cluster.bootstrap, "t", 30, &[])?;
    cluster.wait_until_whole("t")?;
    eventually(|| says(cluster.broker(1)?, "cluster can-stop 1", 0, &[]))?;
    // Freeze brokers 2 and 3 before killing them, so that neither can fence the other.
    for number in [2, 3] {
        signal(&cluster, number, "-STOP")?;
    }
    for number in [2, 3] {
        cluster.take(number)?.kill()?;
    }
    let one = cluster.broker(1)?;
    says(one, "cluster health", 8, &[])?;
    says(one, "cluster can-stop 1", 8, &[])?;
    let ids = ["no_controller", "no_lease", "brokers_unreachable"];
    eventually(|| says(one, "cluster health", 8, &ids))?;
    says(one, "cluster can-stop 1", 8, &["cannot determine", ids[0]])?;
    let (_, health) = one.http_get("/health")?;
    ensure!(health.contains("degraded") && health.contains("start a majority"));
    let (_, metrics) = one.http_get("/metrics")?;
    ensure!(metrics.contains("ottla_health_problems{problem=\"no_controller\"} 1"));

    cluster.begin(2)?;
    let one = cluster.broker(1)?;
    let words = ["brokers_fenced", "voters_behind", "waits for broker 3"];
    eventually(|| says(one, "cluster health", 8, &words))?;
    let log = one.settings().log_text();
    for line in [
        "the metadata quorum has no leader",
        "quorum election completed",
        "fenced broker",
        "partition leader changed",
        "Shrinking ISR",
    ] {
        let count = log.matches(line).count();
        ensure!((1..10).contains(&count), "{count} times {line}: {log}");
    }
    Ok(())
}

#[test]
fn a_full_disk_of_another_broker_is_named_and_that_broker_is_not_counted_on() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    client::create_topic(&cluster.bootstrap, "t", 1, &[("min.insync.replicas", "2")])?;
    let settings = cluster.take(3)?.stop()?;
    // With this limit, each of its fetches gets one batch.
    let settings = settings.with("replica.fetch.max.bytes", 1);
    let full = Broker::start(
        settings
            .clone()
            .with("ottla.disk.reject.free.bytes", 1u64 << 60),
    )?;
    let one = cluster.broker(1)?;
    let words = ["Node 3: A log directory has a full disk", "log_dir_full"];
    eventually(|| says(one, "cluster health", 8, &words))?;
    says(
        one,
        "cluster can-stop 2",
        8,
        &["would refuse acks=all", words[0]],
    )?;
    eventually(|| says(one, "cluster can-stop 3", 0, &[]))?;
    let configs = "-c min.insync.replicas=2 -c leader.replication.throttled.replicas=*";
    let create = format!("topic create moved -p 1 -r 1 {configs}");
    says(one, &create, 0, &[])?;
    says(one, "topic move moved -p 0 --to 1 --wait", 0, &[])?;
    says(&full, "topic create elsewhere -p 3 -r 2", 0, &[])?;
    says(
        one,
        "topic move moved -p 0 --to 3",
        1,
        &["full or stalled disk"],
    )?;
    full.stop()?;
    let _with_space = Broker::start(settings)?;
    eventually(|| says(one, "cluster health", 0, &[]))?;

    // At this rate, a move to that broker copies one batch and then waits for minutes. The test
    // uses Kafka's throttle, because it is in force before the move begins. A fetch that arrives
    // while the leader applies the move is not yet subject to `cluster moves --rate`.
    let produce = format!("produce moved {}", "x".repeat(120_000));
    (0..2).try_for_each(|_| says(one, &produce, 0, &[]))?;
    let throttle = "cluster config --broker 1 --set leader.replication.throttled.rate=1024";
    says(one, throttle, 0, &[])?;
    says(one, "topic move moved -p 0 --to 3", 0, &[])?;
    // The topic still has one replica, so it also takes records with one.
    says(one, "topic list -o csv", 0, &["moved,1,1,"])?;
    says(one, "produce moved y", 0, &[])?;
    let cause = "moved-0 from broker 1: no fetch has failed";
    eventually(|| says(one, "cluster moves", 0, &["stalled", cause]))?;
    says(one, "cluster health", 8, &["moves_stalled", cause])
}

#[test]
fn a_broker_that_has_just_died_gets_no_new_replica() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    says(cluster.broker(1)?, "topic create t -p 6 -r 1", 0, &[])?;
    for partition in 0..6 {
        let line = format!("topic move t -p {partition} --to 1 --wait");
        says(cluster.broker(1)?, &line, 0, &[])?;
    }
    cluster.take(3)?.kill()?;
    // Metadata lists broker 3 for ten more seconds. The dead node may have been the controller.
    eventually(|| says(cluster.broker(1)?, "cluster health", 8, &["brokers_fenced"]))?;
    says(cluster.broker(1)?, "topic alter t --replicas 2", 0, &[])?;
    eventually(|| {
        let places = cluster.places("t")?;
        ensure!(places.iter().all(|it| it.in_sync.len() == 2), "{places:?}");
        Ok(())
    })
}

#[test]
fn a_log_that_the_metadata_does_not_know_is_listed_and_removed_on_request() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start(Settings::new(folder.path())?)?;
    client::produce(
        broker.bootstrap(),
        "t",
        0,
        &[client::value_record(b"x")],
        &[],
    )?;
    let settings = broker.stop()?;
    let data = settings.data();
    std::fs::create_dir(data.join("other-0"))?;
    std::fs::write(data.join("other-0/00000000000000000000.log"), b"records")?;
    let broker = Broker::start(settings)?;
    let words = ["other-0.", "-stray", "--remove-strays"];
    eventually(|| says(&broker, "cluster logdirs", 0, &words))?;
    let remark = ["remark: Node 1: A folder", "next (stray_folders): "];
    says(&broker, "cluster health", 0, &remark)?;
    let mut names = std::fs::read_dir(&data)?
        .flatten()
        .map(|entry| entry.path());
    let stray = names.find(|path| path.to_string_lossy().ends_with("-stray"));
    let stray = stray.context("a stray folder")?;
    says(&broker, "cluster logdirs --remove-strays", 2, &["--yes"])?;
    says(
        &broker,
        "cluster logdirs --remove-strays t-0 -y",
        2,
        &["no stray"],
    )?;
    ensure!(stray.exists());
    says(
        &broker,
        "cluster logdirs --remove-strays -y",
        0,
        &["removed 1"],
    )?;
    ensure!(!stray.exists() && data.join("t-0").exists());
    Ok(())
}

/// Starts three brokers that back up to `archive`, and waits until a backup has the first record of
/// the topic `t`.
fn archiving(folder: &Path, archive: &Path) -> Result<Cluster> {
    let mut cluster = Cluster::planned_on(folder, 3, |it| {
        let it = it.with("ottla.archive.url", archive.display());
        Ok(it.with("ottla.archive.interval.ms", 300))
    })?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    client::create_topic(&cluster.bootstrap, "t", 1, &[])?;
    cluster.wait_until_whole("t")?;
    says(cluster.broker(1)?, "produce t first", 0, &[])?;
    wait_until_archived(&cluster)?;
    Ok(cluster)
}

fn wait_until_archived(cluster: &Cluster) -> Result<()> {
    for number in 1..=3 {
        eventually(|| {
            let (_, metrics) = cluster.broker(number)?.http_get("/metrics")?;
            ensure!(metrics.contains("\nottla_archive_lag_records 0"));
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_store_that_is_down_makes_the_cluster_unhealthy_but_blocks_no_rollout() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (archive, away) = (folder.path().join("archive"), folder.path().join("away"));
    let mut cluster = archiving(folder.path(), &archive)?;
    std::fs::rename(&archive, &away)?;
    says(cluster.broker(1)?, "produce t second", 0, &[])?;
    let next = ["next (archive_failing): "];
    eventually(|| says(cluster.broker(1)?, "cluster health", 8, &next))?;
    let shows_the_failure = |broker: &Broker| -> Result<()> {
        let (status, health) = broker.http_get("/health")?;
        ensure!(status == 200 && health.contains(r#""status":"degraded""#));
        let (_, health) = broker.http_get("/health?ignore_copies=true")?;
        ensure!(health.contains(r#""status":"ok""#) && health.contains("archive_failing"));
        let (_, metrics) = broker.http_get("/metrics")?;
        let series = "ottla_health_problems{problem=\"archive_failing\"}";
        ensure!(metrics.contains(series) && !metrics.contains(&format!("{series} 0")));
        let (_, overview) = broker.http_get("/api/v1/cluster")?;
        ensure!(overview.contains(r#""verdict":"degraded""#) && overview.contains("archive_f"));
        Ok(())
    };
    eventually(|| {
        let mut brokers = (1..=3).flat_map(|number| cluster.broker(number));
        ensure!(brokers.any(|broker| shows_the_failure(broker).is_ok()));
        Ok(())
    })?;

    // These are the steps of the page on upgrades.
    eventually(|| says(cluster.broker(1)?, "cluster can-stop 2", 0, &next))?;
    cluster.take(2)?.stop()?;
    let ignoring = "cluster health --ignore-copies";
    eventually(|| says(cluster.broker(1)?, ignoring, 8, &["brokers_fenced"]))?;
    cluster.begin(2)?;
    cluster.wait_until_ready()?;
    eventually(|| says(cluster.broker(1)?, ignoring, 0, &["remark: ", next[0]]))?;
    for (number, probe) in (1..=3).flat_map(|it| [(it, "/live"), (it, "/ready")]) {
        ensure!(cluster.broker(number)?.http_get(probe)?.0 == 200, "{probe}");
    }

    std::fs::rename(&away, &archive)?;
    eventually(|| says(cluster.broker(1)?, "cluster health", 0, &[]))
}

#[test]
fn an_acknowledged_loss_stays_a_remark_after_restarts_and_a_later_loss_does_not() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (archive, away) = (folder.path().join("archive"), folder.path().join("away"));
    let mut cluster = archiving(folder.path(), &archive)?;
    // The record at `offset` is deleted while the store is away, and the next one is archived.
    let lose = |cluster: &Cluster, offset: i64| -> Result<()> {
        let one = cluster.broker(1)?;
        std::fs::rename(&archive, &away)?;
        says(one, "produce t lost kept", 0, &[])?;
        let trim = format!("topic trim t --before {} --yes", offset + 1);
        says(one, &trim, 0, &[])?;
        std::fs::rename(&away, &archive)?;
        wait_until_archived(cluster)
    };
    let reports = |cluster: &Cluster, place: &str| {
        let words = ["missed records of 1 partition", "acknowledge-losses", place];
        says(cluster.broker(1)?, "cluster health", 8, &words)
    };
    let acknowledge = "cluster acknowledge-losses -o csv";
    let place = "t-0 at offsets 1-1";
    lose(&cluster, 1)?;
    eventually(|| reports(&cluster, place))?;
    let (one, row) = (cluster.broker(1)?, ["archive_missed_records,t,0,1,1"]);
    eventually(|| says(one, &format!("{acknowledge} --dry-run"), 0, &row))?;
    eventually(|| says(one, acknowledge, 0, &row))?;
    let remark = ["next (losses_acknowledged): ", place];
    eventually(|| says(one, "cluster health", 0, &remark))?;
    says(one, "cluster acknowledge-losses", 0, &["no broker reports"])?;

    for number in 1..=3 {
        cluster.take(number)?.stop()?;
        cluster.begin(number)?;
        cluster.wait_until_ready()?;
        eventually(|| says(cluster.broker(number)?, "cluster health", 0, &remark))?;
    }
    lose(&cluster, 3)?;
    // If the leader has changed since the last backup, the trim has also removed the epochs that
    // could show that the archive has the log's offset 2.
    eventually(|| {
        reports(&cluster, "t-0 at offsets 3-3").or_else(|_| reports(&cluster, "t-0 at offsets 2-3"))
    })
}
