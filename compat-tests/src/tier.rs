//! What the tests of tiered storage share: the brokers' settings, and a view of their files.

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::broker::Settings;
use ottla_testkit::wait::{eventually, until_true};
use std::path::{Path, PathBuf};

use crate::rust_client::time_between;
use crate::upgrade::ottla;

/// Turns tiered storage on, with small objects and short intervals.
pub fn with_tier(settings: Settings, url: impl ToString) -> Settings {
    settings
        .with("ottla.archive.url", url)
        .with("remote.log.storage.system.enable", true)
        .with("remote.log.manager.task.interval.ms", 100)
        .with("log.retention.check.interval.ms", 100)
        .with("ottla.tier.object.bytes", 64 << 10)
        .with("ottla.tier.request.timeout.ms", 3000)
        .with("transaction.state.log.num.partitions", 1)
}

/// Returns the sorted files below a folder whose names have the extension.
pub fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        found.extend(files(&path, extension));
        found.extend(Some(path).filter(|it| it.extension().is_some_and(|it| it == extension)));
    }
    found.sort();
    found
}

/// Returns the base offset of a broker's first segment file of a partition, such as `t-0`.
pub fn first_segment(broker: &Settings, partition: &str) -> Option<i64> {
    let segments = files(&broker.data().join(partition), "log");
    segments.first()?.file_stem()?.to_str()?.parse().ok()
}

/// Waits until a broker's disk has no record of a partition below `offset`.
pub fn releases(broker: &Settings, partition: &str, offset: i64) -> Result<()> {
    let has_released = || Ok(first_segment(broker, partition) >= Some(offset));
    until_true("the local segments are gone", has_released).with_context(|| broker.log_tail())
}

/// Waits until the `restore` command could restore the present or a later time.
pub fn wait_for_backup(bootstrap: &str, restore: &str) -> Result<()> {
    let mut time = time_between();
    eventually(|| {
        let output = ottla(bootstrap, &format!("{restore} --at {time} --dry-run"))?;
        let said = output.all();
        // A time just before the first backup of a branch or a generation is refused for good.
        if said.contains("may have been truncated") {
            time = time_between();
        }
        ensure!(output.status.success(), "{restore}: {said}");
        Ok(())
    })
}
