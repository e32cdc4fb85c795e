//! The holds for tables and for the archive, after an unclean election has reused offsets.

use anyhow::{Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::upgrade::ottla_ok;
use ottla_testkit::broker::Settings;
use ottla_testkit::wait::eventually;

/// `copy` is the word for the table or the archive in the names of keys and metrics.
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
    eventually(|| {
        let metrics = cluster.broker(1)?.http_get("/metrics")?.1;
        ensure!(metrics.contains(&format!("\nottla_{copy}_lag_records 0")));
        Ok(())
    })?;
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
