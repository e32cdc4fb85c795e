//! Tests logs that have forked: a clone that shares production's archive, and a local log that has
//! other records than its tier.

use anyhow::{Result, ensure};
use ottla_compat_tests::rust_client::{self as client, value_record};
use ottla_compat_tests::tier::{files, releases, with_tier};
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::process::run_ok;
use ottla_testkit::wait::{eventually, until_true};
use std::path::Path;
use std::process::Command;

const TIERED: &[(&str, &str)] = &[("remote.storage.enable", "true")];

/// Writes one batch of 500 bytes for each record, and returns the values.
fn produce(broker: &Broker, topic: &str, value: &str, count: usize) -> Result<Vec<String>> {
    let record = |_| value_record(format!("{value:<500}").as_bytes());
    let records = Vec::from_iter((0..count).map(record));
    let settings = [("batch.num.messages", "1")];
    client::produce(broker.bootstrap(), topic, 0, &records, &settings)?;
    Ok(vec![value.to_owned(); count])
}

fn read(broker: &Broker, topic: &str) -> Result<Vec<String>> {
    let records = client::read_to_end(broker.bootstrap(), topic, 0, &[])?;
    let values = records.into_iter().map(|it| it.value.unwrap_or_default());
    let text = |value: Vec<u8>| String::from_utf8_lossy(&value).trim().to_owned();
    Ok(values.map(text).collect())
}

fn release(broker: &Broker, end: i64) -> Result<()> {
    client::alter_topic(broker.bootstrap(), "t", &[("local.retention.ms", "100")])?;
    releases(broker.settings(), "t-0", end)
}

#[test]
fn both_sides_of_a_conflict_keep_their_records_and_a_restore_asks_which_is_meant() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let folders = [tempfile::tempdir()?, tempfile::tempdir()?];
    let settings = |folder: &Path| -> Result<Settings> {
        let settings = with_tier(Settings::new(folder)?, archive.path().display());
        Ok(settings.with("ottla.archive.interval.ms", 300))
    };
    let production = Broker::start(settings(folders[0].path())?)?;
    client::create_topic(production.bootstrap(), "t", 1, TIERED)?;
    let shared = produce(&production, "t", "shared", 20)?;
    release(&production, 20)?;
    let original = production.stop()?;
    let cloned = settings(folders[1].path())?;
    let mut copy = Command::new("cp");
    run_ok(copy.arg("-aT").arg(original.data()).arg(cloned.data()), b"")?;
    let sides = [Broker::start(original)?, Broker::start(cloned)?];
    let mut expected = Vec::new();
    for (side, value, count) in [(&sides[0], "real", 10), (&sides[1], "test", 30)] {
        expected.push([shared.clone(), produce(side, "t", value, count)?].concat());
    }
    let address = sides[0].bootstrap();
    let restore = |branch: u16| format!("backup restore --rename t=r{branch} --branch {branch}");
    for branch in [1, 2] {
        let plan = format!("{} --dry-run", restore(branch));
        // After a restart, no time before a branch's first backup can be restored exactly.
        eventually(|| ottla_ok(address, &plan))?;
        let plan = format!("{plan} --at {}", client::time_between());
        eventually(|| ottla_ok(address, &plan))?;
    }
    for (side, expected) in sides.iter().zip(&expected) {
        releases(side.settings(), "t-0", expected.len() as i64)?;
        ensure!(read(side, "t")? == *expected);
    }
    let asked = ottla(address, "backup restore --rename t=r")?;
    let text = asked.all();
    ensure!(!asked.status.success() && text.contains("E2204"), "{text}");
    ensure!(text.matches("it is this cluster's").count() == 1, "{text}");
    let refused = ottla(address, "backup create")?.all();
    ensure!(refused.contains("E2207"), "{refused}");
    let mut restored = Vec::new();
    for branch in [1, 2] {
        ottla_ok(address, &restore(branch))?;
        restored.push(read(&sides[0], &format!("r{branch}"))?);
    }
    restored.sort();
    ensure!(restored == expected, "{restored:?}");
    let state = format!("state window t --archive {}", archive.path().display());
    let asked = ottla(address, &state)?.all();
    ensure!(asked.contains("E2204"), "{asked}");
    ottla_ok(address, "backup verify")?;
    ottla_ok(address, "backup take-over")?;
    ottla_ok(address, "backup create").map(drop)
}

#[test]
fn local_records_that_differ_from_the_tier_in_the_same_epoch_go_to_the_quarantine() -> Result<()> {
    let (archive, folder) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let settings = with_tier(Settings::new(folder.path())?, archive.path().display());
    let broker = Broker::start(settings.with("ottla.archive.topics.exclude", ".*"))?;
    client::create_topic(broker.bootstrap(), "t", 1, TIERED)?;
    client::create_topic(broker.bootstrap(), "other", 1, &[])?;
    // A root is written only when the one before it has been committed.
    let count_uploads = || {
        let roots = files(archive.path(), "root");
        let texts = roots
            .iter()
            .filter_map(|it| std::fs::read_to_string(it).ok());
        texts.filter(|text| text.contains(".records")).count()
    };
    for uploads in [1, 2] {
        produce(&broker, "t", "tier", 200)?;
        until_true("the tier uploads", || Ok(count_uploads() >= uploads))?;
    }
    produce(&broker, "other", "disk", 400)?;
    let settings = broker.stop()?;
    let segment = |partition: &str| files(&settings.data().join(partition), "log").remove(0);
    let bytes = std::fs::read(segment("other-0"))?;
    std::fs::write(segment("t-0"), &bytes)?;
    let broker = Broker::start(settings)?;
    release(&broker, 400)?;
    let kept = files(&broker.settings().data().join("quarantine"), "log");
    ensure!(
        !kept.is_empty() && std::fs::read(&kept[0])? == bytes,
        "{kept:?}"
    );
    let health = ottla(broker.bootstrap(), "cluster health")?.all();
    ensure!(health.contains("records_quarantined"), "{health}");
    Ok(())
}
