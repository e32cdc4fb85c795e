//! The holds for tables and for the archive: after an unclean election has reused offsets, and on
//! a linked topic.

use anyhow::{Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::upgrade::ottla_ok;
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
        "topic create t -p 2 -r 2 -c segment.ms=1 -c min.insync.replicas=1 \
         -c unclean.leader.election.enable=true -c ottla.table.commit.interval.ms=100 \
         -c ottla.table={table}"
    ))?;
    // Broker 3 commits the table, and stays up.
    run("topic move t -p 0 --to 3,1 --wait")?;
    run("topic move t -p 1 --to 1,2 --wait")?;
    client::change(bootstrap, "t", 1, "a=1 b=2")?;
    cluster.take(2)?.stop()?;
    client::change(bootstrap, "t", 1, "a=lost b=lost c=lost")?;
    wait_until_copied(cluster.broker(1)?, copy)?;
    run("topic config t --set ottla.table.commit.interval.ms=1h")?;
    cluster.take(1)?.stop()?;
    cluster.begin(2)?;
    eventually(|| {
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
