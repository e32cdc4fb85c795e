//! Tests `ottla topic undelete` on three brokers, with librdkafka as the application.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, TIMEOUT, value_record};
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_testkit::wait::until_true;
use rdkafka::consumer::Consumer as _;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde_json::Value;

/// Starts a transaction that has written `value` to topic `t`.
fn open_transaction(bootstrap: &str, value: &str) -> Result<BaseProducer> {
    // Otherwise a metadata refresh would create the topic again after its deletion.
    let no_creation = ("allow.auto.create.topics", "false");
    let config = client::config(bootstrap, &[("transactional.id", value), no_creation]);
    let producer: BaseProducer = config.create()?;
    producer.init_transactions(TIMEOUT)?;
    producer.begin_transaction()?;
    let record = BaseRecord::<str, str>::to("t").partition(0).payload(value);
    producer.send(record).map_err(|(error, _)| error)?;
    producer.flush(TIMEOUT)?;
    Ok(producer)
}

#[test]
fn a_topic_comes_back_whole_after_its_name_was_reused_and_a_broker_was_down() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    let b = &cluster.bootstrap.clone();
    let run = |arguments: &str| ottla_ok(b, arguments);
    let refused = |arguments: &str, cause: &str| {
        let output = ottla(b, arguments)?;
        ensure!(
            !output.status.success() && output.all().contains(cause),
            "{}",
            output.all()
        );
        Ok(())
    };
    let position = || anyhow::Ok(client::committed(b, "g", "t")?.get(&0).map(|found| found.0));
    let deleted = || {
        anyhow::Ok(serde_json::from_str::<Vec<Value>>(&run(
            "topic deleted -o json",
        )?)?)
    };
    run("cluster config --set ottla.deleted.topics.retention.ms=3600000")?;
    run("topic create t -p 1 -r 3 -c retention.ms=123456789")?;
    client::produce(b, "t", 0, &[value_record(b"a"), value_record(b"b")], &[])?;
    run("group seek g --topic t --to 1")?;
    let committed = open_transaction(b, "committed")?;
    let aborted = open_transaction(b, "aborted")?;
    cluster.wait_until_whole("t")?;
    cluster.take(3)?.kill()?;
    cluster.wait_until_ready()?;

    until_true("the topic is deleted", || {
        ottla(b, "topic delete t --yes")?;
        Ok(deleted()?.len() == 1)
    })?;
    let id = deleted()?[0]["id"].as_str().context("an id")?.to_owned();
    // Each broker learns of the deletion by itself.
    until_true(
        "clients do not see the topic, but a balance counts it",
        || {
            let metadata = client::consumer(b, &[])?.fetch_metadata(None, TIMEOUT)?;
            let mut names = Vec::from_iter(metadata.topics().iter().map(|topic| topic.name()));
            names.sort_unstable();
            let internal = metadata
                .topics()
                .iter()
                .map(|topic| topic.partitions().len());
            let plan: Value = serde_json::from_str(&run("cluster balance -o json")?)?;
            Ok(names == ["__consumer_offsets", "__transaction_state"]
                && plan["brokers"][0]["replicas"] == internal.sum::<usize>() + 1)
        },
    )?;
    refused(&format!("topic describe __deleted.{id}"), "E1204")?;

    run("topic create t -p 1 -r 3")?;
    ensure!(position()?.is_none());
    client::produce(b, "t", 0, &vec![value_record(b"new"); 5], &[])?;
    run("group seek g --topic t --to 4")?;
    committed.commit_transaction(TIMEOUT)?;
    aborted.abort_transaction(TIMEOUT)?;
    refused("topic undelete t", "already exists")?;
    run("topic delete t --yes")?;
    refused("topic undelete t", "choose one by its id")?;
    run(&format!("topic undelete t --id {id}"))?;
    cluster.begin(3)?;
    cluster.wait_until_ready()?;

    // The last record is readable only if both transactions have their markers.
    client::produce(b, "t", 0, &[value_record(b"z")], &[])?;
    let read = client::consume_with(b, "t", 0, 0, 4, &[("isolation.level", "read_committed")])?;
    let values = read.into_iter().flat_map(|record| record.value);
    let values: Vec<_> = values.map(String::from_utf8).collect::<Result<_, _>>()?;
    ensure!(values == ["a", "b", "committed", "z"], "{values:?}");
    ensure!(position()? == Some(1));
    ensure!(run("topic config t")?.contains("123456789"));
    cluster.wait_until_whole("t")?;
    until_true("the replicas are identical", || {
        Ok(ottla(b, "topic digest t")?.status.success())
    })?;

    let newer = deleted()?[0]["id"].as_str().context("an id")?.to_owned();
    run(&format!("topic deleted --purge {newer} --yes"))?;
    run("topic delete t --purge --yes")?;
    refused("topic undelete t", "E1235")?;
    let mut names = Vec::new();
    let are_gone = until_true("no broker has a folder of the topics", || {
        names.clear();
        for number in 1..=3 {
            for entry in std::fs::read_dir(cluster.settings(number).data())? {
                names.push((number, entry?.file_name().display().to_string()));
            }
        }
        names.retain(|(_, name)| name.starts_with("t-") || name.starts_with("__deleted"));
        Ok(names.is_empty())
    });
    are_gone.with_context(|| format!("{names:?}"))
}
