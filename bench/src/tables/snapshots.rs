//! Watches the files of an Iceberg table in a directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::nap;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(600);

/// Waits until the directory's only table has a snapshot at `cut`, and returns its summary.
pub(super) fn wait_for(directory: &Path, cut: &str) -> Result<Value> {
    let began = Instant::now();
    loop {
        // The files do not exist at first, and old metadata may be deleted while it is being read.
        let seen = match summary(directory) {
            Ok(summary) if summary["ottla.cut"] == cut => return Ok(summary),
            seen => seen,
        };
        let is_late = began.elapsed() >= COMMIT_TIMEOUT;
        ensure!(!is_late, "the table does not reach {cut}: {seen:?}");
        nap(Duration::from_millis(20))?;
    }
}

fn summary(directory: &Path) -> Result<Value> {
    let mut folders = fs::read_dir(directory)?
        .flatten()
        .map(|entry| entry.path().join("rows/metadata"));
    let folder = folders.find(|one| one.is_dir()).context("no table")?;
    let version = fs::read_to_string(folder.join("version-hint.text"))?;
    let text = fs::read(folder.join(format!("v{}.metadata.json", version.trim())))?;
    let metadata: Value = serde_json::from_slice(&text)?;
    let mut snapshots = metadata["snapshots"].as_array().into_iter().flatten();
    let current = snapshots.find(|one| one["snapshot-id"] == metadata["current-snapshot-id"]);
    Ok(current.context("no snapshot")?["summary"].clone())
}

/// Returns the sizes of the files below `folder`.
pub(super) fn files(folder: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let mut sizes = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => sizes.extend(files(&entry.path())?),
            Ok(metadata) => drop(sizes.insert(entry.path(), metadata.len())),
            // The file was deleted after it was listed.
            Err(_) => {}
        }
    }
    Ok(sizes)
}
