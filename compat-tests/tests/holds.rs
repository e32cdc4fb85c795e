//! The holds for tables and for the archive: after an unclean election has reused offsets, on a
//! linked or tiered topic, and on brokers that lack the URL of the store.

use std::path::Path;

use anyhow::{Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::tier::{releases, with_tier};
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_compat_tests::wire::{Raw, header};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::wait::eventually;

/// `copy` is the word for the table or the archive in the names of keys and metrics.
fn wait_until_copied(broker: &Broker, copy: &str) -> Result<()> {
    eventually(|| {
        let metrics = broker.http_get("/metrics")?.1;
        ensure!(metrics.contains(&format!("\nottla_{copy}_lag_records 0")));
        Ok(())
    })
}

/// Asks for an unclean election in one partition of `t`, with an ElectLeaders v1 request.
fn elect_uncleanly(bootstrap: &str, partition: i32) -> Result<()> {
    let request = header(43, 1, 7).i8(1).i32(1).string("t");
    let request = request.i32(1).i32(partition).i32(10_000).framed();
    Raw::connect(bootstrap)?.call(&request).map(drop)
}

fn keeps_the_records_that_took_lost_offsets(copy: &str, table: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let settings = |it: Settings| {
        let url = folder.path().join(copy);
        Ok(it
            .with(&format!("ottla.{copy}.url"), url.display())
            .with("ottla.archive.interval.ms", 300)
            .with("log.retention.check.interval.ms", 100))
    };
    let mut cluster = Cluster::planned_on(folder.path(), 3, settings)?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let bootstrap = &cluster.broker(3)?.bootstrap().to_owned();
    let run = |arguments: &str| eventually(|| ottla_ok(bootstrap, arguments));
    run(&format!(
        "topic create t -p 3 -r 2 -c segment.ms=1 -c min.insync.replicas=1 \
         -c ottla.table.commit.interval.ms=100 -c ottla.table={table}"
    ))?;
    // Broker 3 commits the table, and stays up.
    run("topic move t -p 0 --to 3,1 --wait")?;
    run("topic move t -p 1 --to 1,2 --wait")?;
    // A copy that gets the new records ends the hold. This partition prevents that: it stays
    // offline, and neither a commit nor a backup covers a part of a topic.
    run("topic move t -p 2 --to 1,2 --wait")?;
    client::change(bootstrap, "t", 1, "a=1 b=2")?;
    cluster.take(2)?.stop()?;
    client::change(bootstrap, "t", 1, "a=lost b=lost c=lost")?;
    wait_until_copied(cluster.broker(1)?, copy)?;
    cluster.take(1)?.stop()?;
    cluster.begin(2)?;
    eventually(|| {
        elect_uncleanly(bootstrap, 1)?;
        let places = cluster.places("t")?;
        ensure!(places.get(1).is_some_and(|it| it.leader == 2), "{places:?}");
        ensure!(client::watermarks(bootstrap, "t", 1)? == (0, 2));
        Ok(())
    })?;
    client::change(bootstrap, "t", 1, "a=3 b=4")?;

    run("topic config t --set retention.ms=1")?;
    let marks = eventually(|| {
        let marks = client::watermarks(bootstrap, "t", 1)?;
        ensure!(marks.0 > 0, "{}", cluster.log_tails());
        Ok(marks)
    })?;
    ensure!(marks.0 <= 2 && marks.1 == 4, "{marks:?}");
    Ok(())
}

#[test]
fn retention_waits_for_a_table_that_has_other_records_at_the_same_offsets() -> Result<()> {
    keeps_the_records_that_took_lost_offsets("table", "log")
}

#[test]
fn retention_waits_for_an_archive_that_has_other_records_at_the_same_offsets() -> Result<()> {
    keeps_the_records_that_took_lost_offsets("archive", "none")
}

fn wait_for_offsets(bootstrap: &str, topic: &str, expected: (i64, i64)) -> Result<()> {
    eventually(|| {
        let marks = client::watermarks(bootstrap, topic, 0)?;
        ensure!(marks == expected, "{topic} has {marks:?}, not {expected:?}");
        Ok(())
    })
}

fn delays_the_deletions_of_a_links_source(copy: &str, table: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (store, unmounted) = (folder.path().join(copy), folder.path().join("unmounted"));
    let source = Broker::start_ours(|it| it)?;
    let destination = Broker::start_ours(|it| {
        it.with(&format!("ottla.{copy}.url"), store.display())
            .with("ottla.archive.interval.ms", 300)
    })?;
    let (from, to) = (source.bootstrap(), destination.bootstrap());
    let keys = format!("-c ottla.table={table} -c ottla.table.commit.interval.ms=100");
    ottla_ok(from, &format!("topic create t -p 1 {keys}"))?;
    client::change(from, "t", 0, "a=0 b=1")?;
    ottla_ok(from, "topic trim t --before 1 --yes")?;
    ottla_ok(to, &format!("link create l --from {from} --topics t"))?;
    // The hold does not cover the offsets that the copy never had.
    wait_for_offsets(to, "t", (1, 2))?;
    wait_until_copied(&destination, copy)?;
    if copy == "table" {
        // Nor has the table missed them.
        ottla_ok(to, "table verify t")?;
    }

    std::fs::rename(&store, &unmounted)?;
    client::change(from, "t", 0, "c=2 d=3")?;
    wait_for_offsets(to, "t", (1, 4))?;
    ottla_ok(from, "topic trim t --before 4 --yes")?;
    client::change(from, "t", 0, "e=4")?;
    wait_for_offsets(to, "t", (2, 5))?;

    // The deletion arrives although nothing more happens at the source.
    std::fs::rename(&unmounted, &store)?;
    wait_for_offsets(to, "t", (4, 5))
}

#[test]
fn a_link_deletes_only_records_that_the_table_has() -> Result<()> {
    delays_the_deletions_of_a_links_source("table", "log")
}

#[test]
fn a_link_deletes_only_records_that_the_archive_has() -> Result<()> {
    delays_the_deletions_of_a_links_source("archive", "none")
}

#[test]
fn a_deletion_that_waits_is_dropped_when_the_copy_gets_its_own_retention() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (store, unmounted) = (folder.path().join("archive"), folder.path().join("away"));
    let source = Broker::start_ours(|it| it)?;
    let destination = Broker::start_ours(|it| {
        it.with("ottla.archive.url", store.display())
            .with("ottla.archive.interval.ms", 300)
    })?;
    let (from, to) = (source.bootstrap(), destination.bootstrap());
    let copy_one = |start, end| {
        client::change(from, "t", 0, "a=0")?;
        wait_for_offsets(to, "t", (start, end))
    };
    ottla_ok(from, "topic create t -p 1")?;
    ottla_ok(to, &format!("link create l --from {from} --topics t"))?;
    copy_one(0, 1)?;
    wait_until_copied(&destination, "archive")?;

    std::fs::rename(&store, &unmounted)?;
    copy_one(0, 2)?;
    ottla_ok(from, "topic trim t --before 2 --yes")?;
    copy_one(1, 3)?;
    ottla_ok(to, "topic config t --set retention.ms=-1")?;
    // The fetch that is waiting may still use the old settings, but the next one does not.
    copy_one(1, 4)?;
    copy_one(1, 5)?;
    std::fs::rename(&unmounted, &store)?;
    wait_until_copied(&destination, "archive")?;
    copy_one(1, 6)
}

#[test]
fn a_disk_that_is_low_on_space_reports_what_a_link_deletes_and_spares_tiered_topics() -> Result<()>
{
    let folder = tempfile::tempdir()?;
    let store = folder.path().join("archive");
    let source = Broker::start_ours(|it| it)?;
    let destination = Broker::start_ours(|it| {
        it.with("ottla.archive.url", store.display())
            .with("ottla.archive.interval.ms", 300)
            .with("remote.log.storage.system.enable", true)
            .with("ottla.disk.warning.free.bytes", 1_u64 << 60)
    })?;
    let (from, to) = (source.bootstrap(), destination.bootstrap());
    ottla_ok(from, "topic create plain tiered -p 1")?;
    ottla_ok(to, &format!("link create l --from {from} --topics .*"))?;
    eventually(|| ottla_ok(to, "topic config tiered --set remote.storage.enable=true"))?;
    for topic in ["plain", "tiered"] {
        client::change(from, topic, 0, "a=0")?;
        wait_for_offsets(to, topic, (0, 1))?;
    }
    wait_until_copied(&destination, "archive")?;

    std::fs::rename(&store, folder.path().join("unmounted"))?;
    for (topic, start) in [("plain", 2), ("tiered", 1)] {
        client::change(from, topic, 0, "b=1")?;
        wait_for_offsets(to, topic, (0, 2))?;
        ottla_ok(from, &format!("topic trim {topic} --before 2 --yes"))?;
        client::change(from, topic, 0, "c=2")?;
        wait_for_offsets(to, topic, (start, 3))?;
    }
    let metrics = destination.http_get("/metrics")?.1;
    ensure!(metrics.contains("\nottla_archive_overruns_total 1\n"));
    Ok(())
}

#[test]
fn a_disk_that_is_low_on_space_does_not_purge_a_deleted_tiered_topic() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start_ours(|it| {
        with_tier(it, folder.path().display()).with("ottla.deleted.topics.retention.ms", 3_600_000)
    })?;
    let bootstrap = broker.bootstrap();
    let run = |arguments: &str| ottla_ok(bootstrap, arguments);
    // The deletion that comes first would be purged first.
    for (topic, is_tiered) in [("tiered", true), ("plain", false)] {
        run(&format!(
            "topic create {topic} -p 1 -c remote.storage.enable={is_tiered}"
        ))?;
        client::change(bootstrap, topic, 0, "a=0 b=1")?;
        run(&format!("topic delete {topic} --yes"))?;
    }
    run("cluster config --set ottla.disk.warning.free.bytes=1000000000000000000")?;
    eventually(|| {
        ensure!(!run("topic deleted -o json")?.contains("\"plain\""));
        Ok(())
    })?;
    run("topic undelete tiered")?;
    wait_for_offsets(bootstrap, "tiered", (0, 2))
}

/// Gives the keys of the store to a broker, and keeps the topic `plain` out of the archive.
fn with_store(settings: Settings, copy: &str, folder: &Path) -> Settings {
    settings
        .with(&format!("ottla.{copy}.url"), folder.join(copy).display())
        .with("ottla.archive.topics.exclude", "plain")
}

fn checking_often(settings: Settings) -> Settings {
    settings
        .with("ottla.archive.interval.ms", 300)
        .with("log.retention.check.interval.ms", 100)
}

/// Creates `t`, which has the hold, and `plain`. Their records expire at once.
fn create_expiring(bootstrap: &str, table: &str) -> Result<()> {
    let keys = "-p 1 -r 1 -c retention.bytes=0 -c ottla.table.commit.interval.ms=100";
    for (topic, table) in [("t", table), ("plain", "none")] {
        let create = format!("topic create {topic} {keys} -c ottla.table={table}");
        eventually(|| ottla_ok(bootstrap, &create))?;
    }
    Ok(())
}

/// Writes three records to `t`, and checks that they outlast a whole round of retention.
fn expect_hold(bootstrap: &str) -> Result<()> {
    client::change(bootstrap, "t", 0, "a=0 b=1 c=2")?;
    for end in 1..=2 {
        client::change(bootstrap, "plain", 0, "a=0")?;
        wait_for_offsets(bootstrap, "plain", (end, end))?;
    }
    let marks = client::watermarks(bootstrap, "t", 0)?;
    ensure!(marks == (0, 3), "{marks:?}");
    Ok(())
}

fn wait_until_archive_is_initialized(bootstrap: &str) -> Result<()> {
    eventually(|| {
        ensure!(ottla_ok(bootstrap, "cluster config")?.contains("ottla.archive.id"));
        Ok(())
    })
}

fn holds_on_a_leader_without_the_url(copy: &str, table: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::planned_on(folder.path(), 3, |it| Ok(checking_often(it)))?;
    for number in [2, 3] {
        let settings = cluster.settings_mut(number);
        *settings = with_store(settings.clone(), copy, folder.path());
    }
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let bootstrap = &cluster.broker(2)?.bootstrap().to_owned();
    let run = |arguments: &str| eventually(|| ottla_ok(bootstrap, arguments));
    if copy == "archive" {
        wait_until_archive_is_initialized(bootstrap)?;
    }
    create_expiring(bootstrap, table)?;
    run("topic move plain -p 0 --to 1 --wait")?;
    run("topic move t -p 0 --to 1 --wait")?;
    run("topic alter t --replicas 3")?;
    cluster.wait_until_whole("t")?;
    ensure!(cluster.places("t")?[0].leader == 1);
    expect_hold(bootstrap)?;
    let health = ottla(bootstrap, "cluster health -o json")?.all();
    ensure!(!health.contains("holds_unserved"), "{health}");

    let settings = cluster.take(1)?.stop()?;
    *cluster.settings_mut(1) = with_store(settings, copy, folder.path());
    cluster.begin(1)?;
    cluster.wait_until_ready()?;
    wait_for_offsets(bootstrap, "t", (3, 3))?;
    if copy == "table" {
        let described = run("table describe t -o ndjson")?;
        ensure!(described.contains("\"rows\":3"), "{described}");
    }
    Ok(())
}

#[test]
fn a_leader_without_the_url_keeps_records_for_the_table() -> Result<()> {
    holds_on_a_leader_without_the_url("table", "log")
}

#[test]
fn a_leader_without_the_url_keeps_records_for_the_archive() -> Result<()> {
    holds_on_a_leader_without_the_url("archive", "none")
}

fn ends_the_hold_of_a_removed_url(copy: &str, table: &str, command: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let settings = checking_often(Settings::new(folder.path())?);
    let broker = Broker::start(with_store(settings.clone(), copy, folder.path()))?;
    if copy == "archive" {
        wait_until_archive_is_initialized(broker.bootstrap())?;
    }
    create_expiring(broker.bootstrap(), table)?;
    broker.stop()?;
    let broker = Broker::start(settings.with("ottla.archive.topics.exclude", "plain"))?;
    let bootstrap = broker.bootstrap();
    eventually(|| {
        let health = ottla(bootstrap, "cluster health -o json")?;
        ensure!(!health.status.success() && health.all().contains(command));
        Ok(())
    })?;
    expect_hold(bootstrap)?;
    ottla_ok(bootstrap, "cluster health --ignore-copies")?;

    ottla_ok(bootstrap, &command.replace("NAME", "t"))?;
    wait_for_offsets(bootstrap, "t", (3, 3))?;
    eventually(|| ottla_ok(bootstrap, "cluster health")).map(drop)
}

#[test]
fn health_names_the_command_that_ends_the_hold_of_a_table() -> Result<()> {
    ends_the_hold_of_a_removed_url("table", "log", "topic config NAME --set ottla.table=none")
}

#[test]
fn health_names_the_command_that_ends_the_hold_of_the_archive() -> Result<()> {
    ends_the_hold_of_a_removed_url("archive", "none", "cluster config --reset ottla.archive.id")
}

#[test]
fn the_retention_of_a_tier_waits_for_a_backup() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start_ours(|it| with_tier(checking_often(it), folder.path().display()))?;
    let bootstrap = broker.bootstrap();
    let run = |arguments: &str| ottla_ok(bootstrap, arguments);
    run("topic create t -p 1 -c remote.storage.enable=true -c local.retention.ms=1")?;
    client::change(bootstrap, "t", 0, "a=0")?;
    releases(broker.settings(), "t-0", 1)?;
    wait_until_copied(&broker, "archive")?;
    run("cluster config --set ottla.archive.interval.ms=1h")?;
    // A backup that had already begun may get this record, but not the next.
    for end in [2, 3] {
        client::change(bootstrap, "t", 0, "a=1")?;
        releases(broker.settings(), "t-0", end)?;
    }

    run("topic config t --set retention.ms=1")?;
    let marks = eventually(|| {
        let marks = client::watermarks(bootstrap, "t", 0)?;
        ensure!(marks.0 > 0);
        Ok(marks)
    })?;
    ensure!(marks.0 < 3, "{marks:?}");
    run("cluster config --set ottla.archive.interval.ms=300")?;
    wait_for_offsets(bootstrap, "t", (3, 3))
}
