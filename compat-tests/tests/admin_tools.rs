//! Compares `kafka-configs` and `kafka-features` on this broker and on Apache Kafka 4.4.

use anyhow::{Result, ensure};
use ottla_compat_tests::tools::Tools;
use ottla_testkit::broker::Broker;
use ottla_testkit::recorded::{Answers, compare_with_kafka, settled_answer};
use ottla_testkit::require;

const OF_ONE: &str = "--entity-type brokers --entity-name 1";
const OF_ALL: &str = "--entity-type brokers --entity-default";

/// Returns a tool's output, without the lines about features that only Apache Kafka has.
fn said(tools: &mut Tools, tool: &str, arguments: &str) -> Result<String> {
    let text = tools.call(tool, arguments)?;
    let kafkas_alone = [
        // Kafka sets this key when eligible leader replicas are enabled.
        "min.insync.replicas",
        "eligible.leader.replicas.version",
        "share.version",
        "streams.version",
    ];
    let lines = text
        .lines()
        .filter(|line| !line.contains("ottla.version"))
        .filter(|line| !kafkas_alone.iter().any(|name| line.contains(name)));
    // Drop the epochs: they count metadata changes, which differ between the brokers.
    let lines = lines.map(|line| line.split("Epoch:").next().unwrap_or_default().trim());
    let mut lines: Vec<String> = lines.map(str::to_owned).collect();
    lines.sort();
    Ok(lines.join("\n"))
}

/// Runs the same sequence of calls against either broker. Only a run against Kafka gets `ours`.
fn carry_out(bootstrap: &str, ours: Option<&Answers>) -> Result<Answers> {
    let mut tools = Tools::start(bootstrap)?;
    let unknown = "a.plugins.key=secret,retention.ms=5";
    let calls = [
        ("features", "describe".to_owned()),
        ("features", "upgrade --release-version 4.4".to_owned()),
        ("features", "describe".to_owned()),
        (
            "configs",
            format!("{OF_ONE} --alter --add-config {unknown},log.cleaner.threads=2"),
        ),
        (
            "configs",
            format!("{OF_ALL} --alter --add-config a.plugins.key=another"),
        ),
        ("configs", format!("{OF_ONE} --describe")),
        ("configs", format!("{OF_ALL} --describe")),
        (
            "configs",
            format!("{OF_ONE} --alter --delete-config a.plugins.key,num.partitions"),
        ),
        ("configs", format!("{OF_ONE} --describe")),
    ];
    let calls = calls
        .into_iter()
        .enumerate()
        .map(|(at, (tool, arguments))| {
            let mut call = || said(&mut tools, tool, &arguments);
            let lines = match ours.filter(|_| arguments.contains("describe")) {
                Some(ours) => settled_answer(&ours[at].1, call)?,
                None => call()?,
            };
            Ok((format!("{tool} {arguments}"), lines))
        });
    calls.collect()
}

#[test]
fn features_are_upgraded_and_unknown_keys_of_brokers_kept_as_by_apache_kafka() -> Result<()> {
    require!(JAVA);
    let ours = Broker::start_ours(|settings| settings)?;
    let told = carry_out(ours.bootstrap(), None)?;
    compare_with_kafka("admin-tools", &told, || {
        carry_out(Broker::start_apache_kafka(&[])?.bootstrap(), Some(&told))
    })?;
    ensure!(told[2].1.matches("FinalizedVersionLevel: 4.4").count() == 1);
    ensure!(!told[5].1.contains("secret,"));
    Ok(())
}

#[test]
fn keys_that_a_broker_does_not_know_are_still_there_when_it_starts_again() -> Result<()> {
    require!(JAVA);
    let folder = tempfile::tempdir()?;
    let broker = Broker::start(ottla_testkit::broker::Settings::new(folder.path())?)?;
    let alter = format!("{OF_ONE} --alter --add-config a.plugins.key=secret");
    let mut tools = Tools::start(broker.bootstrap())?;
    said(&mut tools, "configs", &alter)?;
    let describe = format!("{OF_ONE} --describe");
    let before = said(&mut tools, "configs", &describe)?;
    ensure!(before.contains("a.plugins.key=null sensitive=true"));
    let again = Broker::start(broker.kill()?)?;
    let mut tools = Tools::start(again.bootstrap())?;
    ensure!(said(&mut tools, "configs", &describe)? == before);
    Ok(())
}
