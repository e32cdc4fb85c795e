//! Tests tiered storage with a real S3 server that fails, and with Kafka's own tools. The records
//! that the producers sent are the oracle.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, Record, value_record};
use ottla_compat_tests::s3::proxy::{Mishap, Proxy};
use ottla_compat_tests::s3::{ACCESS_KEY, BUCKET, S3, SECRET};
use ottla_compat_tests::tier::{files, first_segment, releases, with_tier};
use ottla_compat_tests::tools::Tools;
use ottla_compat_tests::upgrade::ottla_ok;
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::run_ok;
use ottla_testkit::require;
use ottla_testkit::wait::until_true;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(90);
const TIERED: &[(&str, &str)] = &[
    ("remote.storage.enable", "true"),
    ("local.retention.ms", "200"),
    ("file.delete.delay.ms", "0"),
];

/// The topic is not backed up, so the tier alone decides which objects exist.
fn tiered(settings: Settings, url: impl ToString) -> Settings {
    with_tier(settings, url).with("ottla.archive.topics.exclude", "t")
}

fn value(number: i64) -> Vec<u8> {
    format!("{number:0500}").into_bytes()
}

/// Produces small batches of records whose value and timestamp follow from their number.
fn produce(bootstrap: &str, numbers: Range<i64>, first_ms: i64) -> Result<()> {
    let records = numbers.map(|number| Record {
        timestamp_ms: Some(first_ms + number),
        ..value_record(&value(number))
    });
    let settings = [("batch.num.messages", "20"), ("enable.idempotence", "true")];
    client::produce(bootstrap, "t", 0, &Vec::from_iter(records), &settings).map(drop)
}

fn reads(bootstrap: &str, numbers: impl IntoIterator<Item = i64>) -> Result<()> {
    let records = client::read_to_end(bootstrap, "t", 0, &[])?;
    let values = Vec::from_iter(records.into_iter().filter_map(|record| record.value));
    let expected = Vec::from_iter(numbers.into_iter().map(value));
    let (count, expected_count) = (values.len(), expected.len());
    ensure!(values == expected, "{count} of {expected_count} records");
    Ok(())
}

/// Starts a broker whose archive is a directory, with 2,000 records that are only in the tier.
fn with_cold_records(folder: &Path, archive: &Path) -> Result<Broker> {
    let broker = Broker::start(tiered(Settings::new(folder)?, archive.display()))?;
    client::create_topic(broker.bootstrap(), "t", 1, TIERED)?;
    produce(broker.bootstrap(), 0..2000, client::an_hour_ago_ms())?;
    releases(broker.settings(), "t-0", 2000)?;
    Ok(broker)
}

#[test]
fn kafkas_tools_see_one_log_in_both_tiers() -> Result<()> {
    require!(JAVA);
    let archive = tempfile::tempdir()?;
    let broker = Broker::start_ours(|settings| tiered(settings, archive.path().display()))?;
    let (bootstrap, first_ms) = (broker.bootstrap(), client::an_hour_ago_ms());
    let mut tools = Tools::start(bootstrap)?;
    let configs = "--config remote.storage.enable=true --config local.retention.ms=200";
    tools.call("topics", &format!("--create --topic t {configs}"))?;
    produce(bootstrap, 0..2000, first_ms)?;
    releases(broker.settings(), "t-0", 2000)?;
    let stop = "--add-config remote.log.copy.disable=true,local.retention.ms=-2";
    tools.call("configs", &format!("--alter --topic t {stop}"))?;
    produce(bootstrap, 2000..2500, first_ms)?;

    let (cold, hot) = ((first_ms + 777).to_string(), (first_ms + 2345).to_string());
    for (time, offset) in [
        ("earliest", 0),
        ("earliest-local", 2000),
        ("latest-tiered", 1999),
        ("earliest-pending-upload", 2000),
        ("max-timestamp", 2499),
        ("latest", 2500),
        (&cold, 777),
        (&hot, 2345),
    ] {
        let answer = tools.call("offsets", &format!("--topic t --time {time}"))?;
        ensure!(
            answer.starts_with(&format!("t:0:{offset}\n")),
            "{time}: {answer}"
        );
        let ours = format!("kafka-get-offsets --bootstrap-server {bootstrap} --topic t --time");
        let mut command = Command::new(ottla_binary()?);
        let ours = run_ok(command.args(ours.split(' ')).arg(time), b"")?.all();
        ensure!(ours == format!("t:0:{offset}\n"), "{time}: {ours}");
    }
    let across = "--topic t --partition 0 --offset 1990 --max-messages 20";
    let printed = tools.call("console", across)?;
    let numbers = Vec::from_iter(printed.lines().filter_map(|line| line.parse::<i64>().ok()));
    ensure!(numbers == Vec::from_iter(1990..2010), "{printed}");
    reads(bootstrap, 0..2500)
}

/// Writes 30 transactions of 50 records from `first` on, and returns the committed numbers.
fn transact(bootstrap: &str, first: i64) -> Result<Vec<i64>> {
    let settings = [("transactional.id", "tier"), ("batch.num.messages", "10")];
    let producer: ThreadedProducer<DefaultProducerContext> =
        client::config(bootstrap, &settings).create()?;
    producer.init_transactions(TIMEOUT)?;
    let mut committed = Vec::new();
    for round in 0..30 {
        let numbers = first + round * 50..first + round * 50 + 50;
        producer.begin_transaction()?;
        for value in numbers.clone().map(value) {
            let record = BaseRecord::<(), _>::to("t").partition(0).payload(&value);
            producer.send(record).map_err(|(error, _)| error)?;
        }
        producer.flush(TIMEOUT)?;
        if round % 3 == 1 {
            producer.abort_transaction(TIMEOUT)?;
        } else {
            producer.commit_transaction(TIMEOUT)?;
            committed.extend(numbers);
        }
    }
    Ok(committed)
}

#[test]
fn a_faulty_bucket_and_a_replaced_disk_lose_no_committed_record() -> Result<()> {
    require!(S3_SERVER, CURL);
    let s3 = S3::begin()?;
    let (folder, proxy) = (tempfile::tempdir()?, Proxy::start(s3.port)?);
    let url = format!("s3://{BUCKET}/a?endpoint=http://127.0.0.1:{}", proxy.port);
    s3.wait_until_ready()?;
    let mut cluster = Cluster::planned_on(folder.path(), 3, |settings| {
        Ok(tiered(settings, &url)
            .with("ottla.archive.access.key.id", ACCESS_KEY)
            .with("ottla.archive.secret.access.key", SECRET)
            .with("ottla.archive.options", "timeout_ms=2000,retries=0"))
    })?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let bootstrap = cluster.bootstrap.clone();
    client::create_topic(&bootstrap, "t", 1, TIERED)?;
    cluster.wait_until_whole("t")?;

    produce(&bootstrap, 0..100, client::an_hour_ago_ms())?;
    (1..=3).try_for_each(|number| releases(cluster.settings(number), "t-0", 100))?;

    // While the store is down, no replica gives a segment up.
    proxy.plan().always = Some(Mishap::Status(503));
    let mut committed = Vec::from_iter(0..100);
    committed.extend(transact(&bootstrap, 100)?);
    let leader = cluster.places("t")?[0].leader;
    let has_failed =
        || Ok((cluster.settings(leader).log_text()).contains("maintaining the tier: "));
    until_true("the leader reports the store", has_failed)?;
    ensure!((1..=3).all(|number| first_segment(cluster.settings(number), "t-0") == Some(100)));

    let mishaps = [
        Mishap::LoseAnswer,
        Mishap::Stall,
        Mishap::Double,
        Mishap::Replay,
    ];
    for words in [["PUT", ".records"], ["PUT", ".root"]] {
        proxy.plan().once.extend(mishaps.map(|it| (words, it)));
    }
    proxy.plan().always = None;
    committed.extend(transact(&bootstrap, 1600)?);
    let release_all = || -> Result<i64> {
        let end = client::watermarks(&bootstrap, "t", 0)?.1;
        (1..=3).try_for_each(|number| releases(cluster.settings(number), "t-0", end))?;
        Ok(end)
    };
    release_all()?;
    let mut upload = |number: i64| {
        produce(&bootstrap, number..number + 1, client::an_hour_ago_ms())?;
        committed.push(number);
        release_all()
    };
    // Each release needs a stored object and a stored root, so three of them meet all mishaps.
    upload(3100)?;
    upload(3101)?;
    ensure!(proxy.plan().once.is_empty(), "a mishap has not happened");
    // The old requests arrive again between two newer uploads.
    upload(3102)?;
    ensure!(proxy.replay()? == 2, "an object and a root are replayed");
    let end = upload(3103)?;
    reads(&bootstrap, committed.clone())?;

    // The leader comes back with an empty disk, and copies only the records that are still local.
    client::alter_topic(&bootstrap, "t", &[("local.retention.ms", "-2")])?;
    committed.extend(transact(&bootstrap, 3104)?);
    let settings = cluster.take(leader)?.kill()?;
    std::fs::remove_dir_all(settings.data())?;
    cluster.begin(leader)?;
    cluster.wait_until_ready()?;
    releases(&settings, "t-0", end)?;
    cluster.wait_until_whole("t")?;
    for other in (1..=3).filter(|number| *number != leader) {
        ottla_ok(&bootstrap, &format!("cluster drain {other}"))?;
    }
    let leads = || Ok(cluster.places("t")?[0].leader == leader);
    until_true("the new replica leads", leads)?;
    reads(&bootstrap, committed).with_context(|| cluster.log_tails())?;
    let all = [("isolation.level", "read_uncommitted")];
    ensure!(client::read_to_end(&bootstrap, "t", 0, &all)?.len() == 4604);
    Ok(())
}

#[test]
fn a_damaged_or_missing_object_is_named_and_never_skipped() -> Result<()> {
    let (folder, archive) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let broker = with_cold_records(folder.path(), archive.path())?;
    let settings = broker.stop()?;
    // The largest object cannot be one that a merge has replaced.
    let objects = files(archive.path(), "records").into_iter();
    let object = objects.max_by_key(|it| it.metadata().map_or(0, |it| it.len()));
    let object = object.context("an object")?;
    let name = object.file_name().context("a name")?.to_string_lossy();
    let whole = std::fs::read(&object)?;
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    for content in [Some(damaged), None] {
        match content {
            Some(bytes) => std::fs::write(&object, bytes)?,
            None => std::fs::remove_file(&object)?,
        }
        let broker = Broker::start(settings.clone())?;
        let logged = settings.log_text().len();
        let records = client::read_to_end(broker.bootstrap(), "t", 0, &[]);
        ensure!(records.is_err(), "the consumer has reached the end");
        let log = settings.log_text();
        ensure!(log.contains(&*name), "{}", &log[logged..]);
        broker.stop()?;
    }
    std::fs::write(&object, whole)?;
    reads(Broker::start(settings)?.bootstrap(), 0..2000)
}

#[test]
fn deleted_records_and_topics_leave_no_objects() -> Result<()> {
    let (folder, archive) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let broker = with_cold_records(folder.path(), archive.path())?;
    let bootstrap = broker.bootstrap();
    let stored_bytes = || -> u64 {
        let objects = files(archive.path(), "records").into_iter();
        objects
            .flat_map(|it| it.metadata())
            .map(|it| it.len())
            .sum()
    };
    ensure!(stored_bytes() > 1_000_000);

    ottla_ok(bootstrap, "topic trim t --before 1010 --yes")?;
    let broker = Broker::start(broker.kill()?)?;
    let bootstrap = broker.bootstrap();
    reads(bootstrap, 1010..2000)?;
    until_true("the trimmed objects go", || Ok(stored_bytes() < 700_000))?;

    client::alter_topic(bootstrap, "t", &[("retention.bytes", "200000")])?;
    until_true("the expired objects go", || Ok(stored_bytes() < 350_000))?;
    let start = client::watermarks(bootstrap, "t", 0)?.0;
    ensure!((1300..=1620).contains(&start), "the log starts at {start}");
    reads(bootstrap, start..2000)?;

    ottla_ok(bootstrap, "topic delete t --purge --yes")?;
    let is_empty = || Ok(stored_bytes() == 0 && files(archive.path(), "root").is_empty());
    until_true("the topic's objects go", is_empty)
}

#[test]
fn turning_the_tier_off_and_on_leaves_no_gap() -> Result<()> {
    let (folder, archive) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let broker = with_cold_records(folder.path(), archive.path())?;
    let (bootstrap, first_ms) = (broker.bootstrap(), client::an_hour_ago_ms());
    let off = ("remote.storage.enable", "false");
    ensure!(client::alter_topic(bootstrap, "t", &[off]).is_err());
    reads(bootstrap, 0..2000)?;

    let deleting = [off, ("remote.log.delete.on.disable", "true")];
    client::alter_topic(bootstrap, "t", &deleting)?;
    let has_moved = || Ok(client::watermarks(bootstrap, "t", 0)?.0 == 2000);
    until_true("the log starts at its local part", has_moved)?;
    produce(bootstrap, 2000..2500, first_ms)?;
    let is_empty = || Ok(files(archive.path(), "records").is_empty());
    until_true("the objects go", is_empty)?;

    client::alter_topic(bootstrap, "t", TIERED)?;
    releases(broker.settings(), "t-0", 2500)?;
    reads(bootstrap, 2000..2500)
}
