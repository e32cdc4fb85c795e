//! The client-independent part of the `transactions` scenario.
//!
//! The client consumes the input topic as a group member, at most ten records at a time, and
//! produces a copy of each (`copy-7` for `7`) in one transaction with the consumed offsets. The
//! second transaction writes `aborted-7` instead and is aborted; the client then resumes from the
//! group's committed offset. After copying [`LAST`] it reads the output topic with both isolation
//! levels. This module creates the topics and the input, and makes all assertions.

use super::Target;
use crate::groups::clients::{GROUP_CLIENTS, GroupClient};
use crate::rust_client::{self as client, value_record};
use anyhow::{Context as _, Result, ensure};
use ottla_testkit::process::run_ok;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::process::Command;

/// The value of the last record of the input.
pub(super) const LAST: &str = "last";

const RECORDS: usize = 60;

/// The client's observations, which its program prints as JSON on the last line.
#[derive(Debug, Deserialize)]
pub(super) struct Copied {
    /// The group's committed offset after the aborted transaction.
    pub(super) committed_after_abort: usize,
    /// The values in the output topic.
    pub(super) read_committed: Vec<String>,
    pub(super) read_uncommitted: Vec<String>,
}

/// Creates the topics `input` and `output`, runs `copy`, and checks the result.
pub(super) fn check(target: &Target<'_>, copy: impl FnOnce() -> Result<Copied>) -> Result<()> {
    let (input, output) = (target.topic("input"), target.topic("output"));
    for topic in [&input, &output] {
        client::create_topic(target.bootstrap, topic, 1, &[])?;
        client::wait_for_topic(target.bootstrap, topic)?;
    }
    let mut values: Vec<String> = (1..RECORDS).map(|number| number.to_string()).collect();
    values.push(LAST.to_owned());
    let records: Vec<_> = values.iter().map(|v| value_record(v.as_bytes())).collect();
    client::produce(target.bootstrap, &input, 0, &records, &[])?;
    judge(&values, &copy()?)?;
    let committed = client::committed(target.bootstrap, &target.topic("group"), &input)?;
    let offset = committed.get(&0).map(|(offset, _)| *offset);
    ensure!(
        offset == i64::try_from(RECORDS).ok(),
        "the group has committed {offset:?} of {RECORDS}"
    );
    client::delete_topic(target.bootstrap, &input)?;
    client::delete_topic(target.bootstrap, &output)
}

fn judge(input: &[String], found: &Copied) -> Result<()> {
    let written = |word: &str, values: &[String]| {
        let values = values.iter().map(|value| format!("{word}-{value}"));
        values.collect::<Vec<_>>()
    };
    let copies = written("copy", input);
    ensure!(found.read_committed == copies, "read_committed: {found:?}");
    let (before, after) = input
        .split_at_checked(found.committed_after_abort)
        .with_context(|| format!("committed past the end: {found:?}"))?;
    let aborted = found.read_uncommitted.len().saturating_sub(copies.len());
    ensure!(
        !before.is_empty() && (1..=after.len()).contains(&aborted),
        "the second transaction: {found:?}"
    );
    let all = [
        written("copy", before),
        written("aborted", &after[..aborted]),
        written("copy", after),
    ];
    ensure!(
        found.read_uncommitted == all.concat(),
        "read_uncommitted: {found:?}"
    );
    Ok(())
}

/// Runs the scenario with a client's program.
pub(super) fn run_program(target: &Target<'_>, program: &mut Command) -> Result<()> {
    check(target, || {
        let output = run_ok(program, b"")?;
        let last = output.stdout.lines().last().unwrap_or_default();
        serde_json::from_str(last).with_context(|| format!("{program:?}: {}", output.all()))
    })
}

fn member(name: &str) -> &'static GroupClient {
    let found = GROUP_CLIENTS.iter().find(|client| client.name == name);
    found.expect("the names in this folder are those of group members")
}

/// Runs the scenario with a group member program, which copies records when given the option
/// `output`.
pub(super) fn run_member(name: &str, target: &Target<'_>) -> Result<()> {
    let names = ["input", "output", "group"].map(|name| target.topic(name));
    let options = BTreeMap::from([
        ("bootstrap", target.bootstrap),
        ("topic", &names[0]),
        ("output", &names[1]),
        ("group", &names[2]),
        ("reset", "earliest"),
        ("session_ms", "30000"),
        ("heartbeat_ms", "1000"),
        ("commit", "manual"),
    ]);
    run_program(target, &mut (member(name).command)(&options))
}
