//! Clients that are driven by a test script in their own language (`compat-tests/clients/`).

use super::{Target, transactions};
use crate::rust_client;
use crate::scenario::Scenario;
use anyhow::{Context as _, Result, ensure};
use ottla_testkit::process::{cache, root, run_ok};
use serde::Deserialize;
use std::path::PathBuf;
use std::process::Command;

fn script(name: &str) -> PathBuf {
    root().join("compat-tests/clients").join(name)
}

fn python() -> PathBuf {
    cache().join("clients/python/bin/python")
}

fn node_modules() -> PathBuf {
    cache().join("clients/node/node_modules")
}

pub(super) fn run_python(name: &str, scenario: Scenario, target: &Target<'_>) -> Result<()> {
    let mut command = Command::new(python());
    command
        .arg(script(name))
        .args([target.bootstrap, scenario.name(), target.prefix]);
    if scenario == Scenario::Transactions {
        return transactions::run_program(target, &mut command);
    }
    run_ok(&mut command, b"")?;
    Ok(())
}

/// Values that the script reports as produced. They must be in partition 0 of the topic.
#[derive(Deserialize)]
struct Produced {
    topic: String,
    values: Vec<String>,
}

pub(super) fn run_node(scenario: Scenario, target: &Target<'_>) -> Result<()> {
    let mut command = Command::new("node");
    command
        .arg(script("kafkajs.mjs"))
        .args([target.bootstrap, scenario.name(), target.prefix]);
    command.env("NODE_PATH", node_modules());
    if scenario == Scenario::Transactions {
        return transactions::run_program(target, &mut command);
    }
    let output = run_ok(&mut command, b"")?;
    for line in output.stdout.lines().filter(|line| !line.is_empty()) {
        let produced: Produced = serde_json::from_str(line).context("the script's own output")?;
        let count = produced.values.len();
        let records = rust_client::consume(target.bootstrap, &produced.topic, 0, 0, count)?;
        let found = records
            .iter()
            .map(|record| record.value.as_deref().unwrap_or_default());
        let same = found.eq(produced.values.iter().map(|value| value.as_bytes()));
        ensure!(
            same,
            "{}: what was read is not what was produced",
            produced.topic
        );
        rust_client::delete_topic(target.bootstrap, &produced.topic)?;
    }
    Ok(())
}
