//! Tests the broker's own readers of a tiered topic: states, views, share groups, links and lag.
//! The oracle is the same topic before it was tiered, or the records that the test has written.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, Record, TIMEOUT, value_record};
use ottla_compat_tests::s3::proxy::{Mishap, Proxy};
use ottla_compat_tests::s3::{ACCESS_KEY, BUCKET, S3, SECRET};
use ottla_compat_tests::tier::with_tier;
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_compat_tests::wire::{Raw, header};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::require;
use ottla_testkit::tier::quick_or_long;
use ottla_testkit::wait::{eventually, until_true};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

const TIERED: &[(&str, &str)] = &[
    ("remote.storage.enable", "true"),
    ("local.retention.ms", "200"),
    ("file.delete.delay.ms", "0"),
];

/// No topic is backed up, so a state cannot come from a backup instead of the tier.
fn tiered(settings: Settings, url: impl ToString) -> Settings {
    with_tier(settings, url)
        .with("ottla.archive.topics.exclude", ".*")
        .with("log.cleaner.backoff.ms", 100)
        .with("share.coordinator.state.topic.num.partitions", 1)
        .with("offsets.topic.num.partitions", 1)
}

/// Asks the leader of partition 0 for its local log start offset, with ListOffsets -4.
fn local_start(leader: &str, topic: &str) -> Result<i64> {
    let request = header(2, 8, 1).i8(0).i32(-1).i8(0).i8(2);
    let request = request.i8(topic.len() as i8 + 1).raw(topic.as_bytes());
    let request = request.i8(2).i32(0).i32(-1).i64(-4).raw(&[0; 3]);
    let answer = Raw::connect(leader)?.call(&request.framed())?;
    let offset = answer[answer.len() - 15..].first_chunk();
    Ok(i64::from_be_bytes(*offset.context("an offset")?))
}

/// Waits until only the tier has the records of partition 0.
fn leaves_the_disk(leader: &str, topic: &str) -> Result<()> {
    // On a busy machine, a transaction's marker can be written after its commit has returned.
    let has_left = || {
        let (start, end) = client::watermarks(leader, topic, 0)?;
        Ok(start < end && local_start(leader, topic)? == end)
    };
    until_true("the records leave the local disk", has_left)
}

/// Stops releasing segments, so that later records stay on the local disk.
fn keep_local(at: &str, topic: &str) -> Result<()> {
    client::alter_topic(at, topic, &[("local.retention.ms", "-2")])
}

fn key(number: i64) -> String {
    format!("k{}", number * 7 % 101)
}

fn value(number: i64) -> String {
    format!("{number:0300}")
}

fn time_text(ms: i64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms as u64)).to_string()
}

/// Produces numbered records to partition 0. Their timestamps are a second apart, and unrelated to
/// their append times.
fn produce(at: &str, topic: &str, numbers: Range<i64>, first_ms: i64) -> Result<()> {
    let records = numbers.map(|number| Record {
        key: Some(key(number).into()),
        timestamp_ms: Some(first_ms + 1000 * number),
        ..value_record(value(number).as_bytes())
    });
    let settings = [("batch.num.messages", "20"), ("enable.idempotence", "true")];
    client::produce(at, topic, 0, &Vec::from_iter(records), &settings).map(drop)
}

/// Times in a topic's history, each with the numbers of the records that were committed by then.
type Cuts = Vec<(String, Vec<i64>)>;

/// Writes transactions of 60 records, of which every third is aborted. There is a cut within each
/// and after each.
fn transact(at: &str, topic: &str, rounds: Range<i64>, cuts: &mut Cuts) -> Result<()> {
    let settings = [("transactional.id", topic), ("batch.num.messages", "10")];
    let producer: ThreadedProducer<DefaultProducerContext> =
        client::config(at, &settings).create()?;
    producer.init_transactions(TIMEOUT)?;
    let mut committed = cuts.last().map_or(Vec::new(), |cut| cut.1.clone());
    for round in rounds {
        let numbers = round * 60..round * 60 + 60;
        producer.begin_transaction()?;
        for (key, value) in numbers.clone().map(|number| (key(number), value(number))) {
            let record = BaseRecord::to(topic).partition(0).key(&key).payload(&value);
            producer.send(record).map_err(|(error, _)| error)?;
        }
        producer.flush(TIMEOUT)?;
        cuts.push((client::time_between(), committed.clone()));
        if round % 3 == 1 {
            producer.abort_transaction(TIMEOUT)?;
        } else {
            producer.commit_transaction(TIMEOUT)?;
            committed.extend(numbers);
        }
        cuts.push((client::time_between(), committed.clone()));
    }
    Ok(())
}

/// Compares the view at each cut with a plain replay of the committed records.
fn has_states(at: &str, topic: &str, cuts: &[(String, Vec<i64>)]) -> Result<()> {
    for (time, committed) in cuts {
        let lasts = BTreeMap::from_iter(committed.iter().map(|number| (key(*number), *number)));
        let mut expected = Vec::from_iter(lasts.into_values());
        expected.sort_unstable();
        let found = numbers(&ottla_ok(at, &format!("consume {topic}@{time} -e"))?)?;
        ensure!(found == expected, "at {time}: {found:?}, not {expected:?}");
    }
    Ok(())
}

fn numbers(printed: &str) -> Result<Vec<i64>> {
    Ok(printed.lines().map(str::parse).collect::<Result<_, _>>()?)
}

/// Returns the output of the state commands at these cuts.
fn answers(at: &str, topic: &str, cuts: &[&str]) -> Result<BTreeMap<String, String>> {
    let lines = cuts.iter().flat_map(|cut| {
        [
            format!("state view {topic} --at {cut}"),
            format!("state dump {topic} --at {cut} -o json"),
            format!("state digest {topic} --at {cut}"),
            format!("state get {topic} k7 --at {cut} -o json"),
            format!("state history {topic} k7 --at {cut} -o json"),
            format!("state diff {topic} --from {} --to {cut}", cuts[0]),
        ]
    });
    let answer = |line: String| Ok((line.clone(), ottla_ok(at, &line)?));
    lines.map(answer).collect()
}

fn are_same(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> Result<()> {
    for (line, before) in before {
        let after = &after[line];
        ensure!(before == after, "{line}:\n{after:.900}\nnot\n{before:.900}");
    }
    Ok(())
}

fn is_refused(at: &str, line: &str, words: &str) -> Result<()> {
    let output = ottla(at, line)?;
    let is_refused = !output.status.success() && output.stderr.contains(words);
    ensure!(is_refused, "{line}: {:.900}", output.all());
    Ok(())
}

/// Starts a broker that can be restarted, with its data and its archive in `folder`.
fn start_broker(folder: &Path) -> Result<Broker> {
    let archive = folder.join("archive");
    std::fs::create_dir(&archive)?;
    Broker::start(tiered(Settings::new(folder)?, archive.display()))
}

fn start_cluster(folder: &Path) -> Result<Cluster> {
    let archive = folder.join("archive");
    std::fs::create_dir(&archive)?;
    let mut cluster = Cluster::planned_on(folder, 3, |settings| {
        Ok(tiered(settings, archive.display()))
    })?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    Ok(cluster)
}

/// Returns the address of the leader of topic "t".
fn leader_of(cluster: &Cluster) -> Result<String> {
    let leader = cluster.places("t")?[0].leader;
    ensure!(leader > 0);
    Ok(cluster.broker(leader)?.bootstrap().to_owned())
}

/// Gives the leader of topic "t" an empty disk, and waits until it leads again without ever having
/// had the first records.
fn replace_disk_of_leader(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.places("t")?[0].leader;
    let address = leader_of(cluster)?;
    // The next leader must have released its segments too, or it would send them.
    for number in 1..=3 {
        let first = format!("t-0/{:020}.log", 0);
        let first = cluster.settings(number).data().join(first);
        until_true("every replica releases", || Ok(!first.exists()))?;
    }
    let settings = cluster.take(leader)?.kill()?;
    eventually(|| {
        ensure!(local_start(&leader_of(cluster)?, "t")? > 0);
        Ok(())
    })?;
    std::fs::remove_dir_all(settings.data())?;
    cluster.begin(leader)?;
    cluster.wait_until_ready()?;
    cluster.wait_until_whole("t")?;
    for other in (1..=3).filter(|number| *number != leader) {
        ottla_ok(&address, &format!("cluster drain {other}"))?;
    }
    until_true("the broker leads again", || {
        Ok(local_start(&address, "t")? > 0)
    })
}

#[test]
fn a_replica_that_never_had_the_records_knows_that_they_were_compacted() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = start_cluster(folder.path())?;
    let at = &cluster.bootstrap.clone();
    let compacted = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "1"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    client::create_topic(at, "t", 1, &compacted)?;
    cluster.wait_until_whole("t")?;
    for changes in ["a=1 b=1", "a=2", "a=3", "c=1"] {
        client::change(at, "t", 0, changes)?;
    }
    let is_compacted = || Ok(client::read_to_end(at, "t", 0, &[])?.len() == 3);
    until_true("the topic is compacted", is_compacted)?;
    let old = "state dump t --at 0:2";
    is_refused(at, old, "the oldest cut is")?;
    let latest = ottla_ok(at, "state dump t -o json")?;
    client::alter_topic(at, "t", &[("cleanup.policy", "delete")])?;
    client::alter_topic(at, "t", TIERED)?;
    leaves_the_disk(&leader_of(&cluster)?, "t")?;
    replace_disk_of_leader(&mut cluster)?;
    is_refused(at, old, "the oldest cut is")?;
    ensure!(ottla_ok(at, "state dump t -o json")? == latest);
    Ok(())
}

#[test]
fn a_replica_that_never_had_the_records_has_the_same_states() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = start_cluster(folder.path())?;
    let at = &cluster.bootstrap.clone();
    client::create_topic(at, "t", 1, &[("ottla.state.index", "true")])?;
    cluster.wait_until_whole("t")?;
    let mut cuts = Cuts::new();
    transact(at, "t", 0..24, &mut cuts)?;
    let some = [3, 12, 25, 47].map(|index| cuts[index].0.clone());
    let some = [&some[0], &some[1], "0:700", &some[2], &some[3]];
    let some = &some[..quick_or_long(3, 5)];
    let before = answers(at, "t", some)?;

    client::alter_topic(at, "t", TIERED)?;
    leaves_the_disk(&leader_of(&cluster)?, "t")?;
    are_same(&before, &answers(at, "t", some)?)?;

    keep_local(at, "t")?;
    transact(at, "t", 24..27, &mut cuts)?;
    replace_disk_of_leader(&mut cluster)?;
    are_same(&before, &answers(at, "t", some)?)?;
    // Every fifth cut includes those within and after committed and aborted transactions.
    let sample = cuts.iter().step_by(quick_or_long(5, 1)).cloned();
    has_states(at, "t", &Vec::from_iter(sample))?;
    ottla_ok(at, "topic digest t")?;
    ottla_ok(at, "state snapshot t")?;
    ottla_ok(at, "state verify t")?;
    ottla_ok(at, &format!("state verify t --at {}", cuts[20].0))?;

    ottla_ok(at, &format!("state revert t --at {} --yes", cuts[5].0))?;
    let difference = ottla_ok(at, &format!("state diff t --from {}", cuts[5].0))?;
    ensure!(!difference.contains("000"), "{difference:.900}");
    Ok(())
}

#[test]
fn records_without_append_times_are_cut_by_their_timestamps() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = start_broker(folder.path())?;
    client::create_topic(broker.bootstrap(), "t", 1, &[])?;
    // These timestamps are after the creation of the topic, and pass while the test runs.
    let first_ms = client::an_hour_ago_ms() + 3_601_000;
    let stamped = (0..1500).map(|number| Record {
        key: Some(key(number).into()),
        timestamp_ms: Some(first_ms + number),
        ..value_record(value(number).as_bytes())
    });
    let small = [("batch.num.messages", "20")];
    client::produce(broker.bootstrap(), "t", 0, &Vec::from_iter(stamped), &small)?;
    let has_passed = || Ok(client::an_hour_ago_ms() + 3_600_000 > first_ms + 1500);
    until_true("the timestamps have passed", has_passed)?;
    let settings = broker.stop()?;
    std::fs::remove_file(settings.data().join("t-0/append-times"))?;
    let broker = Broker::start(settings)?;
    let at = broker.bootstrap();
    client::alter_topic(at, "t", TIERED)?;
    leaves_the_disk(at, "t")?;
    let cut = |last| (time_text(first_ms + last), Vec::from_iter(0..=last));
    has_states(at, "t", &[110, 777, 1498, 1499].map(cut))
}

#[test]
fn a_state_that_the_tier_cannot_give_is_refused_with_the_cause() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = start_broker(folder.path())?;
    client::create_topic(broker.bootstrap(), "t", 1, TIERED)?;
    let mut cuts = Cuts::new();
    transact(broker.bootstrap(), "t", 0..12, &mut cuts)?;
    leaves_the_disk(broker.bootstrap(), "t")?;
    let settings = broker.stop()?;
    let (topics, aside) = (
        folder.path().join("archive/topics"),
        folder.path().join("aside"),
    );
    std::fs::rename(&topics, &aside)?;
    let broker = Broker::start(settings)?;
    let at = broker.bootstrap();
    let dump = format!("state dump t --at {}", cuts[9].0);
    is_refused(at, &dump, ".records is missing")?;
    is_refused(at, "state get t k7", ".records is missing")?;

    std::fs::rename(&aside, &topics)?;
    eventually(|| has_states(at, "t", &cuts[9..10]))?;
    ottla_ok(at, "topic trim t --before 100 --yes")?;
    is_refused(at, &dump, "cannot be rebuilt")
}

#[test]
fn a_share_group_waits_for_a_stalled_store_and_skips_nothing() -> Result<()> {
    require!(S3_SERVER, CURL);
    let s3 = S3::begin()?;
    let proxy = Proxy::start(s3.port)?;
    let url = format!("s3://{BUCKET}/a?endpoint=http://127.0.0.1:{}", proxy.port);
    s3.wait_until_ready()?;
    let folder = tempfile::tempdir()?;
    let broker = Broker::start(
        tiered(Settings::new(folder.path())?, &url)
            .with("ottla.archive.access.key.id", ACCESS_KEY)
            .with("ottla.archive.secret.access.key", SECRET)
            .with("ottla.archive.options", "timeout_ms=2000,retries=0"),
    )?;
    let at = broker.bootstrap();
    client::create_topic(at, "cold", 1, TIERED)?;
    client::create_topic(at, "hot", 1, &[])?;
    let mut cuts = Cuts::new();
    transact(at, "cold", 0..12, &mut cuts)?;
    produce(at, "hot", 1000..1100, client::an_hour_ago_ms())?;
    leaves_the_disk(at, "cold")?;
    let keys = "--set share.auto.offset.reset=earliest --set share.isolation.level=read_committed";
    ottla_ok(at, &format!("group config g {keys}"))?;

    let broker = Broker::start(broker.stop()?)?;
    let at = broker.bootstrap();
    proxy.plan().always = Some(Mishap::Stall);
    let printed = ottla_ok(at, "consume cold hot --share g -n 100")?;
    ensure!(numbers(&printed)? == Vec::from_iter(1000..1100));
    ottla_ok(at, "state get hot k7")?;
    // A busy broker may not give any answer within the timeout.
    eventually(|| is_refused(at, "state get cold k7 --timeout 5s", "remote tier"))?;

    proxy.plan().always = None;
    let committed = &cuts.last().context("a cut")?.1;
    let line = format!("consume cold --share g -n {}", committed.len());
    ensure!(numbers(&ottla_ok(at, &line)?)? == *committed);
    Ok(())
}

#[test]
fn groups_start_by_time_lag_and_reject_records_in_the_tier() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = start_broker(folder.path())?;
    let (at, first_ms) = (broker.bootstrap(), client::an_hour_ago_ms());
    client::create_topic(at, "t", 1, TIERED)?;
    produce(at, "t", 0..2000, first_ms)?;
    leaves_the_disk(at, "t")?;
    keep_local(at, "t")?;
    produce(at, "t", 2000..2100, first_ms)?;

    let time = time_text(first_ms + 600_000);
    eventually(|| ottla_ok(at, &format!("group seek c -t t --to {time}")))?;
    let described: Value = serde_json::from_str(&ottla_ok(at, "group describe c -o json")?)?;
    ensure!(described[0]["offsets"][0]["lag"] == 1500, "{described}");
    let seconds: f64 = eventually(|| {
        let (_, metrics) = broker.http_get("/metrics")?;
        let name = r#"ottla_consumer_lag_seconds{group="c",topic="t",partition="0"} "#;
        let found = metrics.lines().find_map(|line| line.strip_prefix(name));
        Ok(found.context("no lag in seconds")?.parse()?)
    })?;
    let age_seconds = |number: i64| {
        let now_ms = client::an_hour_ago_ms() + 3_600_000;
        (now_ms - first_ms) / 1000 - number + 1
    };
    ensure!((3000.0..=age_seconds(600) as f64).contains(&seconds));
    let (status, page) = broker.http_get("/api/v1/topics/t/records?match=0001234")?;
    ensure!(status == 200 && page.contains(&value(1234)), "{page:.900}");

    // The record that is 50 minutes old has the number 600 at the start of the test.
    ottla_ok(
        at,
        "topic create dlq.t -p 1 -c errors.deadletterqueue.group.enable=true",
    )?;
    let keys = [
        "share.auto.offset.reset=by_duration:PT50M",
        "errors.deadletterqueue.topic.name=dlq.t",
        "errors.deadletterqueue.copy.record.enable=true",
    ];
    ottla_ok(
        at,
        &format!("group config g --set {}", keys.join(" --set ")),
    )?;
    let rejected = numbers(&ottla_ok(at, "consume t --share g --reject -n 500")?)?;
    let first = rejected[0];
    ensure!((600..=age_seconds(3000)).contains(&first), "{first}");
    ensure!(rejected == Vec::from_iter(first..first + 500));
    let mut letters = numbers(&ottla_ok(at, "consume dlq.t -n 500")?)?;
    letters.sort_unstable();
    ensure!(letters == rejected);
    Ok(())
}

#[test]
fn a_link_copies_from_a_tier_and_into_one() -> Result<()> {
    let (one, other) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (source, second) = (start_broker(one.path())?, start_broker(other.path())?);
    let without_tier = Broker::start_ours(|settings| settings)?;
    let (from, mirror) = (source.bootstrap(), second.bootstrap());
    client::create_topic(from, "t", 1, TIERED)?;
    let mut cuts = Cuts::new();
    transact(from, "t", 0..9, &mut cuts)?;
    leaves_the_disk(from, "t")?;
    let follows = |at: &str| {
        let all = [("isolation.level", "read_uncommitted")];
        eventually(|| {
            ensure!(client::watermarks(at, "t", 0)? == client::watermarks(from, "t", 0)?);
            Ok(())
        })?;
        let read = |at| client::read_to_end(at, "t", 0, &all);
        ensure!(read(at)? == read(from)?);
        Ok(())
    };
    for at in [without_tier.bootstrap(), mirror] {
        ottla_ok(at, &format!("link create l --from {from} --topics t"))?;
        follows(at)?;
    }
    has_states(without_tier.bootstrap(), "t", &cuts[..17])?;

    client::alter_topic(mirror, "t", TIERED)?;
    leaves_the_disk(mirror, "t")?;
    // After a restart, the link compares the last batch of both logs, which is in their tiers.
    let second = Broker::start(second.stop()?)?;
    let mirror = second.bootstrap();
    transact(from, "t", 9..12, &mut cuts)?;
    follows(mirror)?;
    leaves_the_disk(mirror, "t")?;
    has_states(mirror, "t", &cuts[..23])?;
    ottla_ok(from, "topic trim t --before 130 --yes")?;
    follows(mirror)?;

    // The failback compares the whole topic.
    leaves_the_disk(from, "t")?;
    ottla_ok(mirror, "link promote l")?;
    produce(mirror, "t", 0..10, client::an_hour_ago_ms())?;
    ottla_ok(
        from,
        &format!("link create back --from {mirror} --topics t"),
    )?;
    let marks = client::watermarks(mirror, "t", 0)?;
    until_true("the source has caught up", || {
        Ok(client::watermarks(from, "t", 0)? == marks)
    })
}
