//! Tests what a restore gives after a compacted partition has begun a new generation.

use super::*;
use ottla_compat_tests::tier::files;
use ottla_testkit::wait::eventually;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};

fn committed_values(bootstrap: &str, topic: &str) -> Result<String> {
    let settings = [("isolation.level", "read_committed")];
    let records = client::read_to_end(bootstrap, topic, 0, &settings)?;
    let values = Vec::from_iter(records.into_iter().filter_map(|it| it.value));
    Ok(String::from_utf8(values.concat())?)
}

#[test]
fn a_base_keeps_an_open_transaction_and_the_records_of_the_window() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start_ours(|settings| settings)?;
    let b = broker.bootstrap();
    let archive = folder.path().display();
    let back_up = || ottla(&format!("backup create {archive} --topics t -b {b}"));
    let window = [("ottla.state.window.ms", "3600000")];
    client::create_topic(b, "t", 1, &[EAGER_COMPACTION, &window[..]].concat())?;
    client::change(b, "t", 0, "a=1 a=2")?;
    let settings = [
        ("transactional.id", "x"),
        ("transaction.timeout.ms", "600000"),
    ];
    let producer: ThreadedProducer<DefaultProducerContext> =
        client::config(b, &settings).create()?;
    producer.init_transactions(TIMEOUT)?;
    producer.begin_transaction()?;
    for _ in 0..18 {
        let record = BaseRecord::to("t").partition(0).key("b").payload("x");
        producer.send(record).map_err(|(error, _)| error)?;
        producer.flush(TIMEOUT)?;
        back_up()?;
    }
    until_true("only the base is left", || {
        ottla(&format!("backup prune {archive} --keep 1s"))?;
        Ok(files(&folder.path().join("topics"), "records").len() == 1)
    })?;
    let restore = |name: &str| -> Result<String> {
        ottla(&format!(
            "backup restore {archive} --rename t={name} --no-groups -b {b}"
        ))?;
        committed_values(b, name)
    };
    ensure!(restore("open")? == "12");
    producer.commit_transaction(TIMEOUT)?;
    let all = format!("12{}", "x".repeat(18));
    until_true("the commit", || Ok(committed_values(b, "t")? == all))?;
    back_up()?;
    ensure!(restore("committed")? == all);
    Ok(())
}

#[test]
fn the_backups_of_an_idle_partition_move_to_the_generation_that_a_repair_begins() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start_ours(|settings| archiving(settings, folder.path().display()))?;
    let b = broker.bootstrap();
    let objects = || files(&folder.path().join("topics"), "records");
    client::create_topic(b, "t", 1, EAGER_COMPACTION)?;
    client::change(b, "t", 0, "a=1 b=2")?;
    let archive = folder.path().display();
    let get = |key: &str| ottla(&format!("state get t {key} --archive {archive} -b {b}"));
    eventually(|| get("b"))?;
    let first = objects();
    client::change(b, "t", 0, "a")?;
    until_true("the tombstone expires", || {
        // As in Kafka, a later round removes the tombstone, and a round needs new records.
        client::change(b, "t", 0, "b=2")?;
        ottla(&format!("topic compact t --wait -b {b}"))?;
        Ok(client::read_to_end(b, "t", 0, &[])?.len() == 1)
    })?;
    until_true("the tombstone is archived", || Ok(get("a").is_err()))?;
    for object in objects().into_iter().filter(|it| !first.contains(it)) {
        std::fs::remove_file(object)?;
    }
    eventually(|| get("b"))?;
    ottla(&format!(
        "backup restore --rename t=back --no-groups -b {b}"
    ))?;
    ensure!(committed_values(b, "back")? == "2");
    Ok(())
}
