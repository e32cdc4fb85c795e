//! Test helpers for `ottla cluster upgrade`, and for the feature levels of the files in a data
//! directory.

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::broker::ottla_binary;
use ottla_testkit::process::{self, Output, root};
use ottla_testkit::wait::eventually;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// The level of `ottla.version` that the built binary finalises.
pub const NEWEST_LEVEL: i64 = 3;

/// The level from which an archive has an owner.
pub const OWNERS_LEVEL: i64 = 2;

/// Runs the built command line against a cluster; `arguments` are separated by spaces.
pub fn ottla(bootstrap: &str, arguments: &str) -> Result<Output> {
    let mut command = Command::new(ottla_binary()?);
    command.args(arguments.split(' ')).args(["-b", bootstrap]);
    process::run(&mut command, b"")
}

/// The standard output of a command that must succeed.
pub fn ottla_ok(bootstrap: &str, arguments: &str) -> Result<String> {
    let output = ottla(bootstrap, arguments)?;
    ensure!(output.status.success(), "{arguments}: {}", output.all());
    Ok(output.stdout)
}

/// Waits until `ottla cluster upgrade` shows this finalised level and these states of the nodes.
pub fn expect_status(bootstrap: &str, level: i64, states: &[&str]) -> Result<()> {
    eventually(|| {
        let shown = ottla_ok(bootstrap, "cluster upgrade -o json")?;
        let status: Value = serde_json::from_str(&shown)?;
        let nodes = status["nodes"].as_array().context("nodes")?;
        let found = nodes.iter().filter_map(|node| node["status"].as_str());
        ensure!(
            status["finalized_level"] == level && found.eq(states.iter().copied()),
            "not level {level} with {states:?}: {shown}"
        );
        Ok(())
    })
}

/// Fails unless `--finalize` is refused with a message that names `node`.
pub fn expect_refusal(bootstrap: &str, node: i32) -> Result<()> {
    let output = ottla(bootstrap, "cluster upgrade --finalize")?;
    let names_it = output.stderr.contains(&format!("waits for node {node}"));
    ensure!(
        output.status.code() == Some(4) && names_it,
        "{}",
        output.all()
    );
    Ok(())
}

/// Fails unless `docs/contributing/feature-levels.md` lists every file of a log directory at
/// `level` or below.
pub fn check_file_levels(data: &Path, level: i64) -> Result<()> {
    let page = std::fs::read_to_string(root().join("docs/contributing/feature-levels.md"))?;
    let (_, table) = page.split_once("## Files").context("the table of files")?;
    let mut patterns = Vec::new();
    for row in table.lines() {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        if let ["", paths, needed, ..] = cells[..]
            && needed.parse().is_ok_and(|needed: i64| needed <= level)
        {
            patterns.extend(paths.split('`').skip(1).step_by(2));
        }
    }
    // Prints the files that no pattern matches.
    let mut find = Command::new("find");
    find.current_dir(data).args([".", "-type", "f"]);
    for pattern in patterns {
        let pattern = pattern.replace("PARTITION", "*-[0-9]*");
        find.args(["!", "-path", &format!("./{pattern}")]);
    }
    let unlisted = process::run_ok(&mut find, b"")?.stdout;
    ensure!(
        unlisted.is_empty(),
        "docs/contributing/feature-levels.md does not list these files at level {level}:\n{unlisted}"
    );
    Ok(())
}
