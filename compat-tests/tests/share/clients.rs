//! Runs the share consumers of Java, confluent-kafka and franz-go against one broker, and checks
//! every delivery. `OTTLA_COMPAT_BROKER=kafka` runs the tests against Apache Kafka.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Result, ensure};
use ottla_compat_tests::rust_client as client;
use ottla_testkit::broker::Broker;
use ottla_testkit::require;
use ottla_testkit::wait::{eventually, until_true};

use super::patient;
use super::worker::{self, EXHAUSTED, REJECTED, Worker, administer, value_of};

const RECORDS: i64 = 40;

fn has_no_lag(bootstrap: &str, name: &str) -> Result<bool> {
    let offsets = administer(bootstrap, name, "offsets")?;
    Ok(offsets.lines().filter(|it| it.ends_with(" lag 0")).count() == 2)
}

/// Lets a worker in `mode` consume two partitions. The group and the topic have the mode's name.
fn consume(bootstrap: &str, program: Command, mode: &str) -> Result<()> {
    worker::create_queue(bootstrap, mode, 2)?;
    let records = (0..RECORDS).map(|offset| client::value_record(value_of(offset).as_bytes()));
    let records = Vec::from_iter(records);
    client::produce(bootstrap, mode, 0, &records, &[])?;
    client::produce(bootstrap, mode, 1, &records, &[("compression.type", "lz4")])?;
    let mut worker = Worker::start(program, &[bootstrap, mode, mode])?;
    until_true("the lag is 0", || {
        worker.check_alive()?;
        let has_got_all = worker.report()?.got.len() == 2 * RECORDS as usize;
        Ok(has_got_all && has_no_lag(bootstrap, mode)?)
    })?;
    let described = administer(bootstrap, mode, "describe")?;
    ensure!(described == format!("Stable 1 [{mode}]"), "{described}");
    let report = worker.close()?;
    ensure!(report.errors.is_empty(), "{:?}", report.errors);
    let described = administer(bootstrap, mode, "describe")?;
    ensure!(described == "Empty 0 []", "{described}");

    let mut deliveries = BTreeMap::new();
    let mut letters = Vec::new();
    for place in (0..2).flat_map(|partition| (0..RECORDS).map(move |offset| (partition, offset))) {
        let (count, letter) = match value_of(place.1) {
            _ if mode == "implicit" => (1, None),
            "reject" => (1, Some(REJECTED)),
            "poison" => (5, Some(EXHAUSTED)),
            "retry" => (2, None),
            _ => (1, None),
        };
        deliveries.insert(place, Vec::from_iter(1..=count));
        letters.extend(letter.map(|message| (place, count, message.to_owned())));
        let is_confirmed = mode != "implicit" && letter != Some(EXHAUSTED);
        ensure!(
            report.finished.contains(&place) == is_confirmed,
            "{place:?}"
        );
    }
    ensure!(report.got == deliveries, "{mode}: {:?}", report.got);
    let mut found = worker::dead_letters(bootstrap, &format!("dlq.{mode}"))?;
    found.sort();
    ensure!(found == letters, "{mode}: {found:?}");
    if mode == "limited" {
        let all: usize = deliveries.values().map(Vec::len).sum();
        ensure!(report.renewed == all, "{} renewals", report.renewed);
        ensure!(report.largest_poll == 7, "{} at once", report.largest_poll);
    }
    Ok(())
}

#[test]
fn the_java_client_accepts_releases_rejects_and_renews_records() -> Result<()> {
    require!(JAVA, GO_CLIENTS);
    let broker = Broker::start_fresh(patient)?;
    let mut modes = ["implicit", "limited"].into_iter();
    modes.try_for_each(|mode| consume(broker.bootstrap(), worker::java(), mode))
}

#[test]
fn confluent_kafka_accepts_releases_and_rejects_records() -> Result<()> {
    require!(PYTHON_CLIENTS, GO_CLIENTS);
    let broker = Broker::start_fresh(patient)?;
    let mut modes = ["implicit", "explicit"].into_iter();
    modes.try_for_each(|mode| consume(broker.bootstrap(), worker::confluent_kafka(), mode))
}

#[test]
fn franz_go_accepts_releases_rejects_and_renews_records_and_manages_its_group() -> Result<()> {
    require!(GO_CLIENTS);
    let broker = Broker::start_fresh(patient)?;
    let bootstrap = broker.bootstrap();
    for mode in ["implicit", "explicit", "limited"] {
        consume(bootstrap, worker::franz_go(), mode)?;
    }
    let prints = |call: &str, start: &str| {
        let printed = administer(bootstrap, "explicit", call)?;
        let is_expected = printed.starts_with(start) && printed.is_empty() == start.is_empty();
        ensure!(is_expected, "{call}: {printed}");
        Ok(())
    };
    prints("rewind", "")?;
    eventually(|| prints("offsets", "0: start 10, lag 30\n1: "))?;
    prints("forget", "")?;
    prints("offsets", "")?;
    prints("delete", "")?;
    prints("describe", "error GROUP_ID_NOT_FOUND")
}
