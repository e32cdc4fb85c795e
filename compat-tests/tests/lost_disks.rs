//! Tests missing and stale logs: a log directory is removed, a node is restored from a copy, a
//! replica misses a compaction, and an unclean election discards records.

use ottla_testkit::wait::until_true;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client as client;
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::process;

const TOPIC: &str = "t";

fn start(cluster: &mut Cluster, brokers: &[i32]) -> Result<()> {
    brokers.iter().try_for_each(|id| cluster.begin(*id))?;
    cluster.wait_until_ready()
}

fn stop(cluster: &mut Cluster, brokers: &[i32]) -> Result<()> {
    brokers
        .iter()
        .try_for_each(|id| cluster.take(*id)?.stop().map(drop))
}

/// Returns the records of partition 0 in the format of `client::change`.
fn records(bootstrap: &str) -> Result<String> {
    let text = |bytes: Option<Vec<u8>>| String::from_utf8_lossy(&bytes.unwrap_or_default()).into();
    let record = |one: client::Record| -> [String; 2] { [text(one.key), text(one.value)] };
    let records = client::read_to_end(bootstrap, TOPIC, 0, &[])?.into_iter();
    Ok(Vec::from_iter(records.map(|one| record(one).join("="))).join(" "))
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    process::run_ok(Command::new("cp").arg("-a").arg(from).arg(to), &[]).map(drop)
}

fn health(broker: &Broker) -> Result<String> {
    Ok(broker.http_get("/health")?.1)
}

#[test]
fn the_last_broker_in_sync_starts_without_one_of_its_directories() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::planned_on(folder.path(), 3, |settings| {
        let dirs = format!("{0}/a,{0}/b", settings.data().display());
        Ok(settings.with("log.dirs", dirs))
    })?;
    start(&mut cluster, &[1, 2, 3])?;
    client::create_topic(&cluster.bootstrap, TOPIC, 2, &[])?;
    cluster.wait_until_whole(TOPIC)?;
    for partition in 0..2 {
        client::change(&cluster.bootstrap, TOPIC, partition, "a=1 b=2")?;
    }
    stop(&mut cluster, &[3, 2, 1])?;
    let settings = cluster.settings(1).clone();
    std::fs::remove_dir_all(settings.data().join("b"))?;
    let only = settings.data().join("a");
    let _one = Broker::begin(settings.with("log.dirs", only.display()))?;
    start(&mut cluster, &[2, 3])?;
    cluster.wait_until_whole(TOPIC)?;
    for partition in 0..2 {
        let read = client::read_to_end(&cluster.bootstrap, TOPIC, partition, &[])?;
        ensure!(read.len() == 2, "{read:?}\n{}", cluster.log_tails());
    }
    Ok(())
}

#[test]
fn a_node_that_is_restored_from_an_older_copy_rejoins_and_never_leads_with_it() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    client::create_topic(&cluster.bootstrap, TOPIC, 1, &[])?;
    client::change(&cluster.bootstrap, TOPIC, 0, "a=1")?;
    let (data, old) = (cluster.settings(1).data(), folder.path().join("old"));
    stop(&mut cluster, &[1])?;
    copy(&data, &old)?;
    start(&mut cluster, &[1])?;
    cluster.wait_until_whole(TOPIC)?;
    client::change(&cluster.bootstrap, TOPIC, 0, "b=2")?;
    let restore = |cluster: &mut Cluster, brokers: &[i32]| {
        stop(cluster, brokers)?;
        std::fs::remove_dir_all(&data)?;
        copy(&old, &data)
    };
    let check = |cluster: &Cluster| {
        cluster.wait_until_whole(TOPIC)?;
        let read = records(&cluster.bootstrap)?;
        ensure!(read == "a=1 b=2", "{read}\n{}", cluster.log_tails());
        Ok(())
    };
    // First restore the node while the quorum leader has newer metadata.
    restore(&mut cluster, &[1])?;
    start(&mut cluster, &[1])?;
    check(&cluster)?;
    // Then restore it as the last ISR member. Nodes 1 and 3 are a majority that lacks committed
    // metadata.
    restore(&mut cluster, &[3, 2, 1])?;
    [1, 3].iter().try_for_each(|id| cluster.begin(*id))?;
    until_true("node 3 waits for node 2", || {
        Ok(cluster.settings(3).log_tail().contains("election waits"))
    })?;
    start(&mut cluster, &[2])?;
    check(&cluster)
}

#[test]
fn a_sole_replica_without_its_log_leads_and_reports_until_the_note_is_removed() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start(Settings::new(folder.path())?)?;
    client::create_topic(broker.bootstrap(), TOPIC, 1, &[])?;
    client::change(broker.bootstrap(), TOPIC, 0, "a=1")?;
    let settings = broker.stop()?;
    let quarantine = settings.data().join("quarantine");
    std::fs::remove_dir_all(settings.data().join("t-0"))?;
    let broker = Broker::start(Broker::start(settings)?.stop()?)?;
    client::change(broker.bootstrap(), TOPIC, 0, "b=2")?;
    let said = health(&broker)?;
    ensure!(
        said.contains("degraded") && said.contains("quarantine/t-0"),
        "{said}"
    );
    std::fs::remove_dir_all(quarantine)?;
    until_true("health", || Ok(!health(&broker)?.contains("degraded")))
}

/// Broker 1 is down while another broker leads its partition. The quorum keeps its majority.
#[test]
fn a_replica_that_missed_a_tombstone_copies_the_partition_again() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::planned_on(folder.path(), 3, |settings| {
        Ok(settings.with("log.cleaner.backoff.ms", 100))
    })?;
    start(&mut cluster, &[1, 2, 3])?;
    let config = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "100"),
        ("delete.retention.ms", "100"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    let bootstrap = cluster.bootstrap.clone();
    client::create_topic(&bootstrap, TOPIC, 1, &config)?;
    cluster.wait_until_whole(TOPIC)?;
    client::change(&bootstrap, TOPIC, 0, "deleted=1 kept=1")?;
    stop(&mut cluster, &[1])?;
    client::change(&bootstrap, TOPIC, 0, "deleted")?;
    until_true("the tombstone goes", || {
        client::change(&bootstrap, TOPIC, 0, "filler=1")?;
        Ok(!records(&bootstrap)?.contains("deleted"))
    })?;
    start(&mut cluster, &[1])?;
    cluster.wait_until_whole(TOPIC)?;
    stop(&mut cluster, &[2, 3])?;
    let read = records(cluster.broker(1)?.bootstrap())?;
    ensure!(
        read.contains("kept=1") && !read.contains("deleted"),
        "{read}"
    );
    Ok(())
}

#[test]
fn records_that_an_unclean_election_gives_up_are_kept_and_reported() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    let config = [
        ("min.insync.replicas", "1"),
        ("unclean.leader.election.enable", "true"),
    ];
    let bootstrap = cluster.bootstrap.clone();
    client::create_topic(&bootstrap, TOPIC, 1, &config)?;
    cluster.wait_until_whole(TOPIC)?;
    // Stop the leader first, so that it is the first replica to miss a record.
    let first = cluster.places(TOPIC)?[0].leader;
    let (second, last) = (first % 3 + 1, (first + 1) % 3 + 1);
    stop(&mut cluster, &[first])?;
    client::change(&bootstrap, TOPIC, 0, "a=1")?;
    stop(&mut cluster, &[second])?;
    client::change(&bootstrap, TOPIC, 0, "given=up")?;
    cluster.take(last)?.kill()?;
    start(&mut cluster, &[first, second])?;
    until_true("a leader", || {
        Ok([first, second].contains(&cluster.places(TOPIC)?[0].leader))
    })?;
    ensure!(records(&bootstrap)? == "a=1", "the longest log leads");
    start(&mut cluster, &[last])?;
    cluster.wait_until_whole(TOPIC)?;
    let said = health(cluster.broker(last)?)?;
    ensure!(
        said.contains("degraded") && said.contains("quarantine/t-0"),
        "{said}"
    );
    let quarantine = cluster.settings(last).data().join("quarantine/t-0");
    let incident = std::fs::read_dir(quarantine)?
        .next()
        .context("a folder")??;
    let kept = std::fs::read(incident.path().join("00000000000000000001.log"))?;
    ensure!(kept.windows(5).any(|bytes| bytes == b"given"));
    Ok(())
}

/// Broker 1 is the last ISR member, and is killed before any checkpoint lists the partition.
#[test]
fn a_replica_whose_folder_is_removed_after_a_crash_is_suspect() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    let config = [("min.insync.replicas", "1")];
    client::create_topic(&cluster.bootstrap, TOPIC, 1, &config)?;
    cluster.wait_until_whole(TOPIC)?;
    client::change(&cluster.bootstrap, TOPIC, 0, "a=1")?;
    stop(&mut cluster, &[2, 3])?;
    let data = cluster.take(1)?.kill()?.data();
    std::fs::remove_dir_all(data.join("t-0"))?;
    start(&mut cluster, &[1, 2])?;
    ensure!(
        data.join("ottla.suspect").exists(),
        "{}",
        cluster.log_tails()
    );
    start(&mut cluster, &[3])?;
    cluster.wait_until_whole(TOPIC)?;
    ensure!(records(&cluster.bootstrap)? == "a=1");
    Ok(())
}
