//! Checks the batch headers that unmodified clients write for compressed records.
//!
//! The broker does not decompress batches from the clients listed in
//! `broker/src/request/known_clients.rs`. Each row of that table is verified here with the real
//! client, using mixed, old and missing timestamps: none of its batches may be decompressed, and
//! their headers must still be correct.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::batch::{self, Batch, CODECS};
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::wire::Raw;
use ottla_testkit::broker::Broker;
use ottla_testkit::process::{cache, root, run_ok};
use ottla_testkit::require;
use std::path::Path;
use std::process::Command;

const PREFIX: &str = "times";
/// The number of batches, of three records each, that a producer program sends to each of its
/// topics. librdkafka may send the first record after a flush in a batch of its own.
const BATCHES: usize = 3;

/// Runs a producer program, and checks the stored batch headers against the records. Returns the
/// number of batches sent to the validation pool, which for gzip and zstd is every batch that was
/// decompressed.
fn stored_right(codecs: &[&str], program: &mut Command) -> Result<u64> {
    let broker = Broker::start_ours(|settings| settings)?;
    let bootstrap = broker.bootstrap();
    for codec in codecs {
        client::create_topic(bootstrap, &format!("{PREFIX}-{codec}"), 1, &[])?;
    }
    run_ok(program.args([bootstrap, PREFIX]), b"")?;
    for name in codecs {
        let topic = format!("{PREFIX}-{name}");
        let batches = batch::fetch(&mut Raw::connect(bootstrap)?, &topic, 0)?;
        let batches = Batch::parse_all(&batches)?;
        let records = client::read_all(bootstrap, &topic, 0)?;
        let is_mixed = batches.iter().any(|batch| batch.count == 3);
        let sent = (batches.len(), records.len());
        ensure!(is_mixed && sent.1 == 3 * BATCHES, "{topic}: {sent:?}");
        let mut left = &records[..];
        for batch in &batches {
            let (records, behind) = left.split_at(usize::try_from(batch.count)?);
            left = behind;
            let codec = CODECS
                .iter()
                .find(|(number, _)| *number == batch.attributes & 7);
            ensure!(codec.is_some_and(|(_, codec)| codec == name), "{batch:?}");
            let largest = records
                .iter()
                .filter_map(|record| record.timestamp_ms)
                .max();
            ensure!(
                largest == Some(batch.max_timestamp),
                "{topic}: {batch:?} {records:?}"
            );
        }
    }
    let (_, metrics) = broker.http_get("/metrics")?;
    let count = "ottla_record_work_seconds_count ";
    let opened = metrics.lines().find_map(|line| line.strip_prefix(count));
    Ok(opened.context("the metric")?.parse()?)
}

fn stays_closed(program: &mut Command) -> Result<()> {
    let opened = stored_right(&["gzip", "snappy", "lz4", "zstd"], program)?;
    ensure!(
        opened == 0,
        "{opened} batches were opened: is it in the table?"
    );
    Ok(())
}

fn script(interpreter: &Path, name: &str) -> Command {
    let mut command = Command::new(interpreter);
    command.arg(root().join("compat-tests/clients").join(name));
    command
}

fn python(client: &str) -> Command {
    let mut command = script(&cache().join("clients/python/bin/python"), "times.py");
    command.arg(client);
    command
}

/// The old Java client uses the codec jars of the new one.
fn java(jars: &[&str]) -> Command {
    let jars = jars
        .iter()
        .map(|jars| format!("{}/*", cache().join(jars).display()));
    let mut command = Command::new("java");
    command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]);
    command.arg(jars.collect::<Vec<_>>().join(":"));
    command.arg(root().join("compat-tests/clients/Times.java"));
    command
}

fn go(client: &str) -> Command {
    let mut command = Command::new(cache().join("clients/go/times"));
    command.arg(client);
    command
}

#[test]
fn apache_kafka_java_is_right() -> Result<()> {
    require!(JAVA);
    stays_closed(&mut java(&["kafka/cp"]))
}

#[test]
fn apache_kafka_java_of_2021_is_right() -> Result<()> {
    require!(JAVA, JAVA_2_8);
    stays_closed(&mut java(&["clients/java-2.8", "kafka/cp"]))
}

#[test]
fn confluent_kafka_python_is_right() -> Result<()> {
    require!(PYTHON_CLIENTS);
    stays_closed(&mut python("confluent"))
}

#[test]
fn kafka_python_is_right() -> Result<()> {
    require!(PYTHON_CLIENTS);
    stays_closed(&mut python("kafka-python"))
}

#[test]
fn the_librdkafka_of_kcat_is_right() -> Result<()> {
    require!(KCAT, PYTHON_CLIENTS);
    stays_closed(&mut python("librdkafka"))
}

#[test]
fn franz_go_is_right() -> Result<()> {
    require!(GO_CLIENTS);
    stays_closed(&mut go("franz"))
}

#[test]
fn sarama_is_right() -> Result<()> {
    require!(GO_CLIENTS);
    stays_closed(&mut go("sarama"))
}

/// KafkaJS sets the maximum timestamp from the explicit timestamps only, ignoring those that it
/// assigns itself.
#[test]
fn kafkajs_is_corrected() -> Result<()> {
    require!(NODE_CLIENTS);
    let mut program = script(Path::new("node"), "times.mjs");
    program.env("NODE_PATH", cache().join("clients/node/node_modules"));
    let opened = stored_right(&["gzip"], &mut program)?;
    ensure!(opened == BATCHES as u64, "{opened} batches were opened");
    Ok(())
}
