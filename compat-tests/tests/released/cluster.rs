//! Tests the data of three nodes of a release, one of which was killed, and an archive of their
//! cluster.
//!
//! `cluster.json` records what clients saw. Each partition and each state has a count and the
//! SHA-256 of Python's printed form: the records in sequence, or the sorted list of keys and
//! values.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, Record};
use ottla_compat_tests::upgrade::{
    NEWEST_LEVEL, OWNERS_LEVEL, check_file_levels, expect_refusal, expect_status, ottla_ok,
};
use ottla_testkit::require;
use ottla_testkit::wait::{eventually, until_true};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

use super::{python_bytes, python_headers, released, sha256, time, unpack};

const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

fn committed_records(bootstrap: &str, partition: i32) -> Result<Value> {
    let records = client::read_to_end(bootstrap, "orders", partition, &[])?;
    let shown = |record: &Record| {
        let key = python_bytes(record.key.as_deref());
        let value = python_bytes(record.value.as_deref());
        let (offset, headers, time) = (record.offset, python_headers(record), time(record));
        format!("({offset}, {key}, {value}, {headers}, (1, {time}))")
    };
    let shown: String = records.iter().map(shown).collect();
    Ok(json!([records.len(), sha256(&shown)?]))
}

fn rows(bootstrap: &str, arguments: &str) -> Result<Vec<BTreeMap<String, Value>>> {
    let lines = ottla_ok(bootstrap, &format!("{arguments} -o ndjson"))?;
    let rows = lines.lines().map(serde_json::from_str);
    Ok(rows.collect::<Result<_, _>>()?)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn state(bootstrap: &str, options: &str) -> Result<Value> {
    let rows = rows(bootstrap, &format!("state dump accounts {options}"))?;
    let pairs = rows.iter();
    let pairs = pairs.map(|row| format!("('{}', '{}')", text(&row["key"]), text(&row["value"])));
    let mut pairs: Vec<String> = pairs.collect();
    pairs.sort();
    let digest = sha256(&format!("[{}]", pairs.join(", ")))?;
    Ok(json!([pairs.len(), digest]))
}

fn schemas(cluster: &Cluster) -> Result<Value> {
    let get = |path: &str| -> Result<Value> {
        let path = format!("/schema-registry/subjects{path}");
        Ok(serde_json::from_str(
            &cluster.broker(1)?.http_get(&path)?.1,
        )?)
    };
    let (subjects, mut schemas) = (get("")?, json!({}));
    for subject in subjects.as_array().with_context(|| subjects.to_string())? {
        let latest = get(&format!("/{}/versions/latest", text(subject)))?;
        schemas[text(subject)] = json!([latest["id"], latest["schema"]]);
    }
    Ok(schemas)
}

/// Returns the current client-visible value for one entry of the manifest.
fn observe(cluster: &Cluster, what: &str) -> Result<Value> {
    let bootstrap = &cluster.bootstrap;
    if let Some(partition) = what.strip_prefix("committed records of orders-") {
        return committed_records(bootstrap, partition.parse()?);
    }
    if let Some(cut) = what.strip_prefix("state at ") {
        return state(bootstrap, &format!("--at {cut}"));
    }
    let listed = |command: &str, columns: &[&str]| -> Result<Value> {
        let line = |row: &BTreeMap<String, Value>| {
            let cells = columns.iter().map(|column| text(&row[*column]));
            cells.collect::<Vec<_>>().join(" ")
        };
        Ok(rows(bootstrap, command)?.iter().map(line).collect())
    };
    match what {
        "group" => {
            let committed = client::committed(bootstrap, "billing", "orders")?;
            Ok(committed.values().map(|(offset, _)| *offset).collect())
        }
        "acls" => listed("acl list", &["name", "principal", "operation"]),
        "users" => listed("user list", &["user"]),
        "schemas" => schemas(cluster),
        _ => anyhow::bail!("the manifest has an unknown heading"),
    }
}

#[test]
fn a_cluster_of_46b5426_is_served_and_is_finalised_only_with_all_its_nodes() -> Result<()> {
    require!(XZ);
    serve_and_finalize("46b5426", 0)
}

#[test]
fn a_cluster_of_2d29d3fe_is_served_and_is_finalised_only_with_all_its_nodes() -> Result<()> {
    require!(XZ);
    serve_and_finalize("2d29d3fe", 1)
}

#[test]
fn a_cluster_of_b89b036f_is_served_at_level_2() -> Result<()> {
    require!(XZ);
    serve_and_finalize("b89b036f", 2)
}

#[test]
fn an_archive_of_46b5426_is_continued_and_gets_an_owner_by_itself() -> Result<()> {
    require!(XZ);
    continue_archive("46b5426", 0)
}

#[test]
fn an_archive_of_2d29d3fe_is_continued_and_gets_an_owner_by_itself() -> Result<()> {
    require!(XZ);
    continue_archive("2d29d3fe", 1)
}

#[test]
fn an_archive_of_b89b036f_is_continued_and_gets_an_owner_by_itself() -> Result<()> {
    require!(XZ);
    continue_archive("b89b036f", 2)
}

/// `scripts/upgrade-test` does the same with a tier, which the samples lack.
fn continue_archive(commit: &str, level: i64) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let archive = folder.path().join("archive");
    let url = archive.display().to_string();
    let keys = [
        ("ottla.archive.url", url.as_str()),
        ("ottla.archive.interval.ms", "500"),
    ];
    let cluster = start(commit, folder.path(), &keys)?;
    let bootstrap = cluster.bootstrap.as_str();
    let write_and_restore = |name: &str| -> Result<()> {
        ottla_ok(bootstrap, &format!("produce orders {name}"))?;
        let time = client::time_between();
        let restore =
            format!("backup restore {url} --rename orders={name} --no-groups --at {time}");
        eventually(|| ottla_ok(bootstrap, &restore)).with_context(|| cluster.log_tails())?;
        for partition in 0..3 {
            let end = |topic: &str| client::watermarks(bootstrap, topic, partition).map(|it| it.1);
            ensure!(end(name)? == end("orders")?, "{name}-{partition}");
        }
        Ok(())
    };
    write_and_restore("before")?;
    let owner = archive.join("owner");
    ensure!(
        level >= OWNERS_LEVEL || !owner.exists(),
        "ownership has begun below level 2"
    );
    eventually(|| ottla_ok(bootstrap, "cluster upgrade --finalize"))?;
    until_true("the archive has an owner", || Ok(owner.exists()))?;
    write_and_restore("after")?;
    let taken = rows(bootstrap, "backup take-over")?;
    ensure!(
        taken[0]["taken_over"] == false && taken[0]["branch"] == 0,
        "{taken:?}"
    );

    ottla_ok(bootstrap, &format!("backup verify {url}"))?;
    let manifest = std::fs::read_to_string(released(commit).join("cluster.json"))?;
    let manifest: Value = serde_json::from_str(&manifest)?;
    for (what, expected) in manifest["seen"].as_object().context("seen")? {
        if let Some(cut) = what.strip_prefix("state at ") {
            let found = state(bootstrap, &format!("--at {cut} --archive {url}"))?;
            ensure!(found == *expected, "archived {what}: {found}");
        }
    }
    Ok(())
}

fn start(commit: &str, folder: &Path, keys: &[(&str, &str)]) -> Result<Cluster> {
    let mut cluster = Cluster::planned(folder, 3)?;
    unpack(commit, "cluster", folder)?;
    for node in 1..=3 {
        let settings = cluster.settings(node).clone();
        let settings = keys
            .iter()
            .fold(settings, |all, (key, value)| all.with(key, value));
        *cluster.settings_mut(node) = settings
            .with("authorizer.class.name", AUTHORIZER)
            .with("super.users", "User:ANONYMOUS")
            .with("offsets.retention.minutes", i32::MAX);
        cluster.begin(node)?;
    }
    cluster.wait_until_ready()?;
    cluster.wait_until_whole("orders")?;
    cluster.wait_until_whole("accounts")?;
    Ok(cluster)
}

fn serve_and_finalize(commit: &str, level: i64) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = start(commit, folder.path(), &[])?;
    let bootstrap = cluster.bootstrap.clone();

    let manifest = std::fs::read_to_string(released(commit).join("cluster.json"))?;
    let manifest: Value = serde_json::from_str(&manifest)?;
    let archive = folder.path().join("archive").display().to_string();
    for (what, expected) in manifest["seen"].as_object().context("seen")? {
        let found = observe(&cluster, what).with_context(|| what.clone())?;
        ensure!(found == *expected, "{what}: {found} not {expected}");
        if let Some(cut) = what.strip_prefix("state at ") {
            let found = state(&bootstrap, &format!("--at {cut} --archive {archive}"))?;
            ensure!(found == *expected, "archived {what}: {found}");
        }
    }
    ottla_ok(&bootstrap, &format!("backup verify {archive}"))?;

    // These deletions must not need a metadata record of a higher level, which the controller would
    // refuse.
    ottla_ok(&bootstrap, "topic trim orders --before 5 --yes")?;
    ottla_ok(&bootstrap, "topic delete orders --yes")?;
    let stopped = cluster.take(3)?.stop()?;
    check_file_levels(&stopped.data(), level)?;
    expect_status(&bootstrap, level, &["ready", "ready", "not heard"])?;
    if level < NEWEST_LEVEL {
        expect_refusal(&bootstrap, 3)?;
    }
    cluster.begin(3)?;
    cluster.wait_until_ready()?;
    expect_status(&bootstrap, level, &["ready"; 3])?;
    ottla_ok(&bootstrap, "cluster upgrade --finalize")?;
    expect_status(&bootstrap, NEWEST_LEVEL, &["ready"; 3])
}
