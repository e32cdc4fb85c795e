//! Tests backward compatibility with released versions. Their data directories, one after a clean
//! stop and one after `kill -9`, must still serve the same data, and their commands, flags, APIs,
//! configuration keys, metrics and routes must all still exist.
//!
//! `tests/data/released/COMMIT/manifest.json` records what clients saw. For a partition it has the
//! log start offset, the end offset, the record count and a digest. For a compacted partition it
//! has the end offset and a digest of each live key's last value. The digests are SHA-256 over
//! Python's printed form of the records.
//!
//! The samples must also stay at their level of `ottla.version` until they are finalised.

mod cluster;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client::{self as client, Record};
use ottla_compat_tests::upgrade::{NEWEST_LEVEL, check_file_levels, expect_status, ottla_ok};
use ottla_compat_tests::wire;
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::run_ok;
use ottla_testkit::require;
use rdkafka::admin::{ConfigSource, ResourceSpecifier};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the time range of the records that have a broker-assigned timestamp.
fn appended_ms(commit: &str) -> RangeInclusive<i64> {
    match commit {
        "c884998" => 1_797_566_445_470..=1_797_566_445_485,
        "46b5426" => 1_798_251_118_605..=1_798_251_118_628,
        "2d29d3fe" => 1_798_535_152_387..=1_798_535_152_389,
        _ => 1_798_886_935_185..=1_798_886_935_189,
    }
}

#[derive(Deserialize)]
struct Manifest {
    topics: BTreeMap<String, Partition>,
    /// Each group's committed offsets as topic, partition and offset. -1001 means no offset.
    groups: BTreeMap<String, Vec<(String, i32, i64)>>,
    configs: BTreeMap<String, Configs>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Partition {
    Whole(i64, i64, usize, String),
    Compacted(i64, BTreeSet<(String, String)>),
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Configs {
    Topic(BTreeMap<String, String>),
    /// The value of the only broker configuration key that was set.
    CleanerThreads(String),
}

#[derive(Deserialize)]
struct Surface {
    /// Flags by command. The empty command is the top-level program.
    commands: BTreeMap<String, Vec<String>>,
    apis: BTreeMap<i16, (i16, i16)>,
    keys: Keys,
    metrics: BTreeSet<String>,
    routes: BTreeSet<String>,
}

#[derive(Deserialize)]
struct Keys {
    broker: BTreeSet<String>,
    topic: BTreeSet<String>,
}

fn released(commit: &str) -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.join("tests/data/released").join(commit)
}

pub(crate) fn unpack(commit: &str, sample: &str, folder: &Path) -> Result<()> {
    let archive = released(commit).join(format!("{sample}.tar.xz"));
    let mut tar = Command::new("tar");
    run_ok(tar.arg("-xJf").arg(archive).arg("-C").arg(folder), b"").map(drop)
}

/// Starts the current broker on the data directory of a released version.
fn open(commit: &str, left_by: &str, folder: &Path) -> Result<Broker> {
    unpack(commit, left_by, folder)?;
    // The sample's offsets were committed on the release date, and must not expire.
    let settings = Settings::new(folder)?.with("offsets.retention.minutes", i32::MAX);
    Broker::start(settings)
}

fn check_data(broker: &Broker, commit: &str, left_by: &str) -> Result<()> {
    let text = std::fs::read_to_string(released(commit).join("manifest.json"))?;
    let mut manifests: BTreeMap<String, Manifest> = serde_json::from_str(&text)?;
    let manifest = manifests.remove(left_by).context("not in the manifest")?;
    ensure!(!manifest.topics.is_empty() && !manifest.groups.is_empty());
    for (name, expected) in &manifest.topics {
        let (topic, partition) = name.rsplit_once('-').context("TOPIC-PARTITION")?;
        check_partition(
            broker.bootstrap(),
            commit,
            topic,
            partition.parse()?,
            expected,
        )
        .with_context(|| name.clone())?;
    }
    for (group, offsets) in &manifest.groups {
        for (topic, partition, offset) in offsets {
            let committed = client::committed(broker.bootstrap(), group, topic)?;
            let found = committed
                .get(partition)
                .map_or(-1001, |(offset, _)| *offset);
            ensure!(
                found == *offset,
                "{group} {topic}-{partition}: {found} not {offset}"
            );
        }
    }
    for (resource, expected) in &manifest.configs {
        check_configs(broker.bootstrap(), resource, expected)?;
    }
    Ok(())
}

fn check_partition(
    bootstrap: &str,
    commit: &str,
    topic: &str,
    partition: i32,
    expected: &Partition,
) -> Result<()> {
    let (start, end) = client::watermarks(bootstrap, topic, partition)?;
    let records = client::read_to_end(bootstrap, topic, partition, &[])?;
    match expected {
        Partition::Whole(first, last, count, digest) => {
            ensure!((start, end) == (*first, *last), "from {start} to {end}");
            ensure!(records.len() == *count, "{} records", records.len());
            let is_appended = |record: &Record| appended_ms(commit).contains(&time(record));
            let by_broker = topic == "appendtime";
            ensure!(!by_broker || records.iter().all(is_appended));
            let shown = records.iter().map(|record| shown(record, by_broker));
            let shown: String = shown.collect();
            ensure!(
                sha256(&shown)? == *digest,
                "other records: {:?}",
                records[0]
            );
        }
        Partition::Compacted(last, values) => {
            ensure!(end == *last, "the end is {end}");
            let mut found = BTreeMap::new();
            for record in &records {
                found.insert(python_bytes(record.key.as_deref()), record);
            }
            found.retain(|_, record| record.value.is_some());
            let found = found.into_iter().map(|(key, record)| {
                let value = python_bytes(record.value.as_deref());
                let digest = sha256(&format!("({value}, {})", python_headers(record)))?;
                Ok((key, digest[..16].to_owned()))
            });
            let found = found.collect::<Result<BTreeSet<_>>>()?;
            ensure!(found == *values, "{:?}", found.symmetric_difference(values));
        }
    }
    Ok(())
}

fn time(record: &Record) -> i64 {
    record.timestamp_ms.unwrap_or(-1)
}

/// Formats a record for the digest. The timestamp is preceded by its type: 1 for CreateTime, or 2
/// for LogAppendTime, in which case the time is written as 0.
fn shown(record: &Record, by_broker: bool) -> String {
    let key = python_bytes(record.key.as_deref());
    let value = python_bytes(record.value.as_deref());
    let timestamp = match by_broker {
        true => "2, 0".to_owned(),
        false => format!("1, {}", time(record)),
    };
    let headers = python_headers(record);
    format!(
        "({}, {key}, {value}, {headers}, {timestamp})",
        record.offset
    )
}

/// Formats bytes as Python prints them. The records contain only letters, digits and dashes, which
/// need no escaping.
fn python_bytes(bytes: Option<&[u8]>) -> String {
    bytes.map_or_else(
        || "None".to_owned(),
        |bytes| format!("b'{}'", bytes.escape_ascii()),
    )
}

fn python_headers(record: &Record) -> String {
    if record.headers.is_empty() {
        return "None".to_owned();
    }
    let headers = record.headers.iter();
    let headers =
        headers.map(|(key, value)| format!("('{key}', {})", python_bytes(value.as_deref())));
    format!("[{}]", headers.collect::<Vec<_>>().join(", "))
}

fn sha256(text: &str) -> Result<String> {
    let output = run_ok(&mut Command::new("sha256sum"), text.as_bytes())?;
    let digest = output.stdout.split(' ').next();
    Ok(digest.context("no digest")?.to_owned())
}

/// Returns a resource's configuration entries whose source matches `is_asked_for`.
fn configs(
    bootstrap: &str,
    resource: &ResourceSpecifier<'_>,
    is_asked_for: impl Fn(&ConfigSource) -> bool,
) -> Result<BTreeMap<String, String>> {
    let admin = client::admin(bootstrap)?;
    let mut found = client::wait(admin.describe_configs([resource], &client::options()))??;
    let found = found.pop().context("no answer")?;
    let entries = found
        .map_err(|code| anyhow::anyhow!("{resource:?}: {code}"))?
        .entries;
    let asked = entries
        .into_iter()
        .filter(|entry| is_asked_for(&entry.source));
    Ok(asked
        .map(|entry| (entry.name, entry.value.unwrap_or_default()))
        .collect())
}

fn check_configs(bootstrap: &str, resource: &str, expected: &Configs) -> Result<()> {
    let (found, expected) = match expected {
        Configs::Topic(expected) => {
            let is_set = |source: &ConfigSource| matches!(source, ConfigSource::DynamicTopic);
            let found = configs(bootstrap, &ResourceSpecifier::Topic(resource), is_set)?;
            (found, expected.clone())
        }
        Configs::CleanerThreads(expected) => {
            let is_set = |source: &ConfigSource| matches!(source, ConfigSource::DynamicBroker);
            let found = configs(bootstrap, &ResourceSpecifier::Broker(1), is_set)?;
            let expected = [("log.cleaner.threads".to_owned(), expected.clone())];
            (found, BTreeMap::from(expected))
        }
    };
    ensure!(found == expected, "{resource}: {found:?} not {expected:?}");
    Ok(())
}

/// Lists the parts of the released interface that are missing.
fn missing(broker: &Broker, surface: &Surface) -> Result<Vec<String>> {
    let mut missing = Vec::new();
    for (command, flags) in &surface.commands {
        let mut help = Command::new(ottla_binary()?);
        let help = run_ok(help.args(command.split_whitespace()).arg("--help"), b"")?.stdout;
        let is_part = |c: char| c.is_alphanumeric() || c == '-';
        let shown: BTreeSet<&str> = help.split(|c| !is_part(c)).collect();
        let gone = flags.iter().filter(|flag| !shown.contains(flag.as_str()));
        missing.extend(gone.map(|flag| format!("ottla {command} {flag}")));
    }
    let served = wire::api_versions(broker.bootstrap())?.into_iter();
    let served: BTreeMap<i16, _> = served.map(|(key, min, max)| (key, (min, max))).collect();
    for (key, (min, max)) in &surface.apis {
        let holds = served
            .get(key)
            .is_some_and(|now| now.0 <= *min && now.1 >= *max);
        if !holds {
            missing.push(format!("API {key} in versions {min} to {max}"));
        }
    }
    let mut compare = |what: &str, now: BTreeSet<String>, then: &BTreeSet<String>| {
        missing.extend(then.difference(&now).map(|name| format!("{what} {name}")));
    };
    let names = |resource| -> Result<BTreeSet<String>> {
        Ok(configs(broker.bootstrap(), &resource, |_| true)?
            .into_keys()
            .collect())
    };
    compare(
        "broker key",
        names(ResourceSpecifier::Broker(1))?,
        &surface.keys.broker,
    );
    compare(
        "topic key",
        names(ResourceSpecifier::Topic("plain"))?,
        &surface.keys.topic,
    );
    // The metric of connections has a sample only while a client is connected.
    let connected = client::admin(broker.bootstrap())?;
    let own = ResourceSpecifier::Broker(1);
    client::wait(connected.describe_configs([&own], &client::options()))??;
    let (_, metrics) = broker.http_get("/metrics")?;
    let names = metrics.lines().filter(|line| !line.starts_with('#'));
    let names = names.filter_map(|line| line.split(['{', ' ']).next());
    compare(
        "metric",
        names.map(str::to_owned).collect(),
        &surface.metrics,
    );
    let (_, index) = broker.http_get("/")?;
    let index: serde_json::Value = serde_json::from_str(&index)?;
    let routes = serde_json::from_value(index["paths"].clone())?;
    compare("route", routes, &surface.routes);
    Ok(missing)
}

#[test]
fn a_released_versions_clean_directory_is_served_and_all_that_it_offered_is_offered() -> Result<()>
{
    require!(XZ);
    for commit in ["c884998", "2d29d3fe", "b89b036f"] {
        let folder = tempfile::tempdir()?;
        let broker = open(commit, "clean", folder.path())?;
        check_data(&broker, commit, "clean")?;
        let surface = std::fs::read_to_string(released(commit).join("surface.json"))?;
        let missing = missing(&broker, &serde_json::from_str(&surface)?)?;
        ensure!(
            missing.is_empty(),
            "gone since {commit}:\n{}",
            missing.join("\n")
        );
        broker.stop()?;
    }
    Ok(())
}

#[test]
fn a_directory_that_a_released_version_left_when_it_was_killed_is_served() -> Result<()> {
    require!(XZ);
    let folder = tempfile::tempdir()?;
    let broker = open("c884998", "killed", folder.path())?;
    check_data(&broker, "c884998", "killed")?;
    broker.stop()?;
    Ok(())
}

#[test]
fn a_single_broker_of_46b5426_is_served_at_level_0_until_it_is_finalised() -> Result<()> {
    require!(XZ);
    serve_and_finalize("46b5426", 0)
}

#[test]
fn a_single_broker_of_2d29d3fe_is_served_at_level_1_until_it_is_finalised() -> Result<()> {
    require!(XZ);
    serve_and_finalize("2d29d3fe", 1)
}

#[test]
fn a_single_broker_of_b89b036f_is_served_at_level_2() -> Result<()> {
    require!(XZ);
    serve_and_finalize("b89b036f", 2)
}

#[test]
fn an_archive_gets_no_base_until_level_2_is_finalised() -> Result<()> {
    require!(XZ);
    let folder = tempfile::tempdir()?;
    let broker = open("2d29d3fe", "clean", folder.path())?;
    let run = |arguments: &str| ottla_ok(broker.bootstrap(), arguments);
    let archive = folder.path().join("vault");
    let back_up_until_base = || -> Result<bool> {
        for _ in 0..18 {
            run("produce based -k a value")?;
            run(&format!(
                "backup create {} --topics based",
                archive.display()
            ))?;
        }
        let identity = std::fs::read(archive.join("ottla-archive.json"))?;
        let identity: serde_json::Value = serde_json::from_slice(&identity)?;
        Ok(identity["format"] == 2)
    };
    run("topic create based -p 1 -c cleanup.policy=compact")?;
    ensure!(!back_up_until_base()?);
    for manifest in ottla_compat_tests::tier::files(&archive.join("manifests"), "json") {
        ensure!(!std::fs::read_to_string(manifest)?.contains("\"base\":"));
    }
    run("cluster upgrade --finalize")?;
    expect_status(broker.bootstrap(), NEWEST_LEVEL, &["ready"])?;
    ensure!(back_up_until_base()?);
    Ok(())
}

fn serve_and_finalize(commit: &str, level: i64) -> Result<()> {
    for left_by in ["clean", "killed"] {
        let folder = tempfile::tempdir()?;
        let broker = open(commit, left_by, folder.path())?;
        check_data(&broker, commit, left_by)?;
        // This deletion must not need a metadata record of a higher level, which the controller
        // would refuse.
        ottla_ok(broker.bootstrap(), "topic delete gzip --yes")?;
        ottla_ok(broker.bootstrap(), "produce new value")?;
        let settings = broker.stop()?;
        check_file_levels(&settings.data(), level)?;
        let broker = Broker::start(settings)?;
        expect_status(broker.bootstrap(), level, &["ready"])?;
        ottla_ok(broker.bootstrap(), "cluster upgrade --finalize")?;
        // The files of level 2 need no restart.
        let run = folder.path().join("data/ottla.run");
        ottla_testkit::wait::until_true("the run is recorded", || Ok(run.exists()))?;
        let broker = Broker::start(broker.kill()?)?;
        expect_status(broker.bootstrap(), NEWEST_LEVEL, &["ready"])?;
    }
    Ok(())
}
