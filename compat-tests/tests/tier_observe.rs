//! Tests what an operator sees of tiered storage: its figures in the command line, in HTTP and in
//! the metrics, and its failures in the health report and in the errors of clients.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client::{self as client, Record, value_record};
use ottla_compat_tests::s3::proxy::{Mishap, Proxy};
use ottla_compat_tests::s3::{ACCESS_KEY, BUCKET, S3, SECRET};
use ottla_compat_tests::tier::files;
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::{Output, run};
use ottla_testkit::require;
use ottla_testkit::wait::{eventually, until_true};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

const RECORDS: i64 = 1_000;
const VALUE_BYTES: i64 = 500;

fn start(url: impl ToString, change: impl FnOnce(Settings) -> Settings) -> Result<Broker> {
    let broker = Broker::start_ours(|settings| {
        let settings = settings
            .with("ottla.archive.url", url)
            .with("ottla.archive.topics.exclude", "t")
            .with("offsets.topic.num.partitions", 1)
            .with("remote.log.storage.system.enable", true)
            .with("remote.log.manager.task.interval.ms", 50)
            .with("ottla.tier.object.bytes", 64 << 10);
        change(settings)
    })?;
    let tiered = [
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "200"),
    ];
    client::create_topic(broker.bootstrap(), "t", 1, &tiered)?;
    produce(&broker)?;
    let is_cold = || Ok(described(&broker, "t")?["local_start_offset"] == RECORDS);
    until_true("the records are only in the tier", is_cold)?;
    Ok(broker)
}

fn produce(broker: &Broker) -> Result<()> {
    let records = (0..RECORDS).map(|_| Record {
        timestamp_ms: Some(client::an_hour_ago_ms()),
        ..value_record(&[b'x'; VALUE_BYTES as usize])
    });
    let (records, settings) = (Vec::from_iter(records), [("batch.num.messages", "20")]);
    client::produce(broker.bootstrap(), "t", 0, &records, &settings).map(drop)
}

fn ottla(broker: &Broker, line: &str, input: &[u8]) -> Result<Output> {
    let mut command = Command::new(ottla_binary()?);
    command.args(["-b", broker.bootstrap()]);
    run(command.args(line.split(' ')), input)
}

/// Fails unless the command exits with `code` and prints all of `words`.
fn says(broker: &Broker, line: &str, code: i32, words: &[&str]) -> Result<()> {
    let output = ottla(broker, line, b"")?;
    let (said, status) = (output.all(), output.status);
    let has_all = words.iter().all(|word| said.contains(word));
    let is_expected = status.code() == Some(code) && has_all;
    ensure!(is_expected, "{line}: {status}: {said}");
    Ok(())
}

fn described(broker: &Broker, topic: &str) -> Result<Value> {
    let said = ottla(broker, &format!("topic describe {topic} -o json"), b"")?.all();
    let mut rows: Value = serde_json::from_str(&said).context(said)?;
    Ok(rows[0].take())
}

/// Returns the sum of the series that begin with `name`.
fn metric(broker: &Broker, name: &str) -> Result<f64> {
    let (_, page) = broker.http_get("/metrics")?;
    let lines = page.lines().filter(|line| line.starts_with(name));
    let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    let sum = values.reduce(|sum, value| sum + value);
    sum.with_context(|| format!("no series {name}"))
}

fn name_of(object: &Path) -> Result<&str> {
    let name = object.file_name().and_then(|name| name.to_str());
    name.context("an object has a name")
}

#[test]
fn sizes_and_cache_hits_agree_in_describe_http_and_the_metrics() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let broker = start(archive.path().display(), |settings| settings)?;
    until_true("the segments are deleted", || {
        Ok(described(&broker, "t")?["local_bytes"] == 0)
    })?;
    let row = described(&broker, "t")?;
    let remote_bytes = row["remote_bytes"].as_i64().context("remote bytes")?;
    let least = RECORDS * VALUE_BYTES;
    ensure!((least..least * 11 / 10).contains(&remote_bytes), "{row}");
    ensure!(row["start_offset"] == 0 && row["end_offset"] == RECORDS);
    ensure!(row["upload_lag_bytes"] == 0 && row["upload_lag_ms"] == 0);
    ensure!(row["cache_hit_percent"].is_null(), "{row}");
    for (name, expected) in [
        ("ottla_tier_remote_bytes{topic=\"t\"}", remote_bytes),
        ("ottla_tier_local_bytes{topic=\"t\"}", 0),
        ("commitlog_partition_size_bytes{topic=\"t\"", 0),
        ("kafka_topic_partition_oldest_offset{topic=\"t\"", 0),
    ] {
        ensure!(metric(&broker, name)? == expected as f64, "{name}");
    }
    ensure!(metric(&broker, "ottla_tier_copied_bytes_total")? > remote_bytes as f64);

    for percent in [0, 50] {
        says(&broker, "consume t --exit-at-end -f %o,", 0, &[",999,"])?;
        let row = described(&broker, "t")?;
        ensure!(row["cache_hit_percent"] == percent, "{row}");
    }
    let from_store = "ottla_tier_read_bytes_total{topic=\"t\",source=\"store\"}";
    ensure!(metric(&broker, from_store)? == remote_bytes as f64);
    let (_, body) = broker.http_get("/admin/topics/t")?;
    let tier = &serde_json::from_str::<Value>(&body)?["partitions"][0]["tier"];
    let is_same = tier["remote_bytes"] == remote_bytes && tier["cache_hit_percent"] == 50;
    ensure!(is_same, "{body}");
    says(&broker, "topic describe t", 0, &["REMOTE-BYTES"])?;

    client::create_topic(broker.bootstrap(), "plain", 1, &[])?;
    ensure!(described(&broker, "plain")?.get("remote_bytes").is_none());
    says(&broker, "topic describe plain t", 0, &["REMOTE-BYTES"])?;

    // The group's next record is only in the tier, and is an hour old.
    says(&broker, "consume t -g g -n 5 -f %o,", 0, &["4,"])?;
    let seconds = eventually(|| metric(&broker, "ottla_consumer_lag_seconds{group=\"g\""))?;
    ensure!((3_500.0..4_000.0).contains(&seconds), "{seconds}");
    says(&broker, "cluster health", 0, &[])
}

#[test]
fn a_damaged_object_is_named_until_it_is_intact_or_trimmed() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let broker = start(archive.path().display(), |settings| settings)?;
    let objects = files(archive.path(), "records");
    let (first, last) = objects.first().zip(objects.last()).context("objects")?;
    ensure!(
        objects.len() > 4,
        "read-ahead must not reach the last object"
    );
    let intact = std::fs::read(first)?;
    let mut damaged = intact.clone();
    *damaged.last_mut().context("an object has bytes")? ^= 1;
    std::fs::write(first, damaged)?;
    // The command tries again for three times its timeout.
    let consume = "consume t --exit-at-end -f %o, --timeout 5s";
    let words = ["CORRUPT_MESSAGE", name_of(first)?, "cluster health` names"];
    says(&broker, consume, 1, &words)?;

    // Neither a read of its intact part nor the broker's repeated checks end the report.
    says(&broker, "consume t -n 1 -f %o,", 0, &["0,"])?;
    let failures = metric(&broker, "ottla_tier_failures_total")?;
    until_true("the object is checked again", || {
        let words = ["tier_objects_damaged", "t-0", name_of(first)?];
        says(&broker, "cluster health", 8, &words)?;
        Ok(metric(&broker, "ottla_tier_failures_total")? >= failures + 3.0)
    })?;
    says(&broker, "topic describe t", 0, &[name_of(first)?])?;
    std::fs::write(first, intact)?;
    eventually(|| says(&broker, "cluster health", 0, &[]))?;

    std::fs::remove_file(last)?;
    says(&broker, consume, 1, &[name_of(last)?, "is missing"])?;
    says(&broker, "cluster health", 8, &[name_of(last)?])?;
    says(&broker, "topic trim t --before 1000 --yes", 0, &[])?;
    eventually(|| says(&broker, "cluster health", 0, &[]))
}

#[test]
fn a_producer_on_a_full_disk_is_told_why_the_tier_keeps_the_segments() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (archive, away) = (folder.path().join("archive"), folder.path().join("away"));
    std::fs::create_dir(&archive)?;
    let broker = start(archive.display(), |settings| settings)?;
    std::fs::rename(&archive, &away)?;
    produce(&broker)?;
    let cause = "a mount is gone";
    eventually(|| says(&broker, "cluster health", 8, &["tier_store_failing", cause]))?;
    let full = format!(
        "cluster config --set ottla.disk.reject.free.bytes={}",
        1u64 << 60
    );
    says(&broker, &full, 0, &[])?;
    eventually(|| {
        let said = ottla(&broker, "produce t --timeout 1s", b"refused\n")?.all();
        ensure!(said.contains("is full") && said.contains(cause), "{said}");
        Ok(())
    })
}

#[test]
fn the_upload_lag_grows_while_the_store_hangs() -> Result<()> {
    require!(S3_SERVER, CURL);
    let s3 = S3::begin()?;
    s3.wait_until_ready()?;
    let proxy = Proxy::start(s3.port)?;
    let url = format!("s3://{BUCKET}/a?endpoint=http://127.0.0.1:{}", proxy.port);
    let broker = start(url, |settings| {
        settings
            .with("ottla.archive.access.key.id", ACCESS_KEY)
            .with("ottla.archive.secret.access.key", SECRET)
            .with("ottla.archive.options", "timeout_ms=5000,retries=0")
            .with("ottla.tier.request.timeout.ms", 3000)
    })?;
    proxy.plan().always = Some(Mishap::Stall);
    produce(&broker)?;
    until_true("the lag grows", || {
        Ok(metric(&broker, "ottla_tier_upload_lag_max_seconds")? >= 2.0)
    })?;
    let row = described(&broker, "t")?;
    ensure!(row["upload_lag_ms"].as_i64() >= Some(2000), "{row}");
    let lag_bytes = row["upload_lag_bytes"].as_i64();
    ensure!(lag_bytes >= Some(RECORDS * VALUE_BYTES), "{row}");
    let words = [
        "tier_upload_stalled",
        "t-0: copying to the tier is overdue",
        "tier_store_failing",
    ];
    eventually(|| says(&broker, "cluster health", 8, &words))?;

    proxy.plan().always = None;
    eventually(|| says(&broker, "cluster health", 0, &[]))?;
    until_true("the lag is gone", || {
        let row = described(&broker, "t")?;
        Ok(row["upload_lag_bytes"] == 0 && row["upload_lag_ms"] == 0)
    })
}
