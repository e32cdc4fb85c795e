//! Tests links between real clusters: from Apache Kafka and from Ottla, and across crashes.

mod failback;
mod past;
mod switch;
mod whole;

use ottla_testkit::ports::free_port;
use ottla_testkit::require;
use ottla_testkit::wait::{eventually, pace};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::tier::{releases, with_tier};
use ottla_compat_tests::wire::{Raw, header};
use ottla_compat_tests::workers;
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::{self, Output};
use rdkafka::Message as _;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(120);

fn attempt(at: &str, line: &str) -> Result<Output> {
    let mut command = Command::new(ottla_binary()?);
    command.args(["-b", at, "--timeout", "60s"]);
    process::run(command.args(line.split_whitespace()), b"")
}

/// Runs commands that are separated by `;`, and returns the output of the last one.
fn ottla(at: &str, lines: &str) -> Result<String> {
    lines.split(';').try_fold(String::new(), |_, line| {
        let output = attempt(at, line)?;
        ensure!(output.status.success(), "{line}: {}", output.all());
        Ok(output.stdout)
    })
}

fn json(at: &str, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&ottla(
        at,
        &format!("{line} -o json"),
    )?)?)
}

fn refused(at: &str, line: &str, words: &str) -> Result<()> {
    let output = attempt(at, line)?;
    ensure!(
        !output.status.success() && output.stderr.contains(words),
        "{line}: {}",
        output.all()
    );
    Ok(())
}

fn soon_says(at: &str, line: &str, words: &str) -> Result<()> {
    eventually(|| {
        let said = attempt(at, line)?.all();
        ensure!(said.contains(words), "{line}: no {words:?} in {said}");
        Ok(())
    })
}

/// Waits until health has exactly these problems of links, and returns its report.
fn soon_has_problems(at: &str, expected: &[&str]) -> Result<String> {
    let ids = ["failing", "missed_records", "overdue", "paused"];
    eventually(|| {
        let output = attempt(at, "cluster health -o json")?;
        // Remarks are printed on standard error.
        let has = |id: &&str| output.all().contains(&format!("link_{id}"));
        let found = Vec::from_iter(ids.into_iter().filter(has));
        let is_healthy = expected.iter().all(|id| *id == "paused");
        ensure!(
            found == expected && output.status.success() == is_healthy,
            "expected {expected:?}: {}",
            output.all()
        );
        Ok(output.stdout)
    })
}

/// Returns the gaps in a link's status, each as `TOPIC START..END`.
fn gaps(at: &str, link: &str) -> Result<Vec<String>> {
    let status = json(at, &format!("link status {link}"))?;
    let all = status["gaps"].as_array().context("no gaps in the status")?;
    let mut gaps = Vec::from_iter(all.iter().map(|gap| {
        let topic = gap["topic"].as_str().unwrap_or_default();
        let offsets = &gap["offsets"];
        format!("{topic} {}..{}", offsets["start"], offsets["end"])
    }));
    gaps.sort();
    Ok(gaps)
}

type Batches = Vec<Vec<u8>>;

/// Returns the start and end offsets of partition 0, and its non-empty batches without their leader
/// epochs.
fn log(at: &str, topic: &str) -> Result<((i64, i64), Batches)> {
    let (start, end) = client::watermarks(at, topic, 0)?;
    let (mut raw, mut batches, mut next) = (Raw::connect(at)?, Vec::new(), start);
    while next < end {
        // Fetch version 10 is the first that supports zstd.
        let fetch = header(1, 10, 7)
            .i32(-1)
            .i32(0)
            .i32(0)
            .i32(1 << 24)
            .i8(0)
            .i32(0)
            .i32(-1);
        let fetch = fetch
            .i32(1)
            .string(topic)
            .i32(1)
            .i32(0)
            .i32(-1)
            .i64(next)
            .i64(-1);
        let answer = raw.call(&fetch.i32(1 << 24).i32(0).framed())?;
        let mut rest = &answer[62 + topic.len()..];
        ensure!(!rest.is_empty(), "{topic} has nothing at {next}");
        while !rest.is_empty() {
            let number = |at: usize| rest[at..at + 4].try_into().map(i32::from_be_bytes);
            let size = 12 + number(8)? as usize;
            next = i64::from(number(4)? + number(23)? + 1);
            if number(57)? > 0 {
                batches.push([&rest[..12], &rest[16..size]].concat());
            }
            rest = &rest[size..];
        }
    }
    Ok(((start, end), batches))
}

fn soon_equal(source: &str, copy: &str, topic: &str) -> Result<()> {
    let theirs = log(source, topic)?;
    soon_says(copy, "topic list", topic)?;
    eventually(|| {
        let ours = log(copy, topic)?;
        ensure!(
            ours == theirs,
            "{topic}: {:?} {:?}\n{}",
            ours.0,
            theirs.0,
            ottla(copy, "link list")?
        );
        Ok(())
    })
}

/// Returns the committed values of partition 0.
fn values(at: &str, topic: &str) -> Result<String> {
    let records = client::read_to_end(at, topic, 0, &[("fetch.wait.max.ms", "10")])?;
    let values = Vec::from_iter(records.into_iter().filter_map(|record| record.value));
    Ok(String::from_utf8(values.join(&b' '))?)
}

/// Returns a member of `group` that has read and committed one record, and that record's offset.
fn read_one(at: &str, group: &str, topic: &str) -> Result<(BaseConsumer, i64)> {
    let member = client::consumer(
        at,
        &[("group.id", group), ("auto.offset.reset", "earliest")],
    )?;
    member.subscribe(&[topic])?;
    let offset = eventually(|| {
        let message = member
            .poll(Duration::from_millis(200))
            .context("no record")??;
        member.commit_message(&message, CommitMode::Sync)?;
        Ok(message.offset())
    })?;
    Ok((member, offset))
}

fn soon_at(at: &str, group: &str, topic: &str, offset: i64) -> Result<()> {
    eventually(|| {
        let positions = client::committed(at, group, topic)?;
        ensure!(
            positions.get(&0).is_some_and(|one| one.0 == offset),
            "{group}: {positions:?}"
        );
        Ok(())
    })
}

fn register(at: &str, subject: &str) -> Result<()> {
    let file = tempfile::NamedTempFile::with_suffix(".avsc")?;
    std::fs::write(
        &file,
        r#"{"type": "record", "name": "Order", "fields": []}"#,
    )?;
    ottla(
        at,
        &format!("schema create {subject} {}", file.path().display()),
    )
    .map(drop)
}

fn quick(settings: Settings) -> Settings {
    settings
        .with("group.initial.rebalance.delay.ms", 0)
        .with("offsets.topic.num.partitions", 1)
}

/// Writes several transactions and leaves the last one open.
fn transactions(at: &str, topic: &str) -> Result<BaseProducer> {
    let settings = [
        ("transactional.id", "t"),
        ("transaction.timeout.ms", "600000"),
    ];
    let producer: BaseProducer = client::config(at, &settings).create()?;
    producer.init_transactions(TIMEOUT)?;
    for value in ["committed", "aborted", "open"] {
        producer.begin_transaction()?;
        let record = BaseRecord::to(topic).key(value).payload(value);
        producer.send(record).map_err(|(error, _)| error)?;
        producer.flush(TIMEOUT)?;
        match value {
            "committed" => producer.commit_transaction(TIMEOUT)?,
            "aborted" => producer.abort_transaction(TIMEOUT)?,
            _ => {}
        }
    }
    Ok(producer)
}

#[test]
fn topics_of_apache_kafka_arrive_byte_for_byte_and_their_clients_go_on() -> Result<()> {
    require!(JAVA);
    let properties = [
        ("log.retention.ms", "987654321000"),
        ("log.cleaner.backoff.ms", "100"),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
        ("share.coordinator.state.topic.num.partitions", "1"),
        ("quota.window.num", "2"),
    ];
    let kafka = Broker::start_apache_kafka(&properties.map(|(k, v)| (k.into(), v.into())))?;
    let ours = Broker::start_ours(|it| quick(it).with("log.cleaner.enable", false))?;
    let (a, b) = (kafka.bootstrap(), ours.bootstrap());
    let compacted = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "1"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    client::create_topic(a, "compacted", 1, &compacted)?;
    for changes in ["a=1 b=1", "a=2", "a=3", "c=1"] {
        client::change(a, "compacted", 0, changes)?;
    }
    ottla(
        a,
        "topic create codecs trimmed deals -p 1; produce trimmed a b c d",
    )?;
    ottla(a, "topic trim trimmed --before 2 --yes")?;
    let records = vec![client::value_record(&[b'x'; 500]); 3];
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let settings = [("compression.type", codec), ("enable.idempotence", "true")];
        client::produce(a, "codecs", 0, &records, &settings)?;
    }
    let _open = transactions(a, "deals")?;
    eventually(|| {
        (values(a, "compacted")? == "1 3 1")
            .then_some(())
            .context("not compacted")
    })?;
    refused(a, &format!("link create l --from {b} --topics .*"), "E2010")?;
    ottla(b, &format!("link create l --from {a} --topics .*"))?;
    for topic in ["codecs", "compacted", "trimmed", "deals"] {
        soon_equal(a, b, topic)?;
    }
    soon_says(b, "topic config codecs -o json", "987654321000")?;
    read_one(a, "billing", "codecs")?;
    workers::begin(a)?;
    ottla(a, "produce trimmed last")?;
    let lacking = json(b, "link promote l")?;
    assert_eq!(lacking.as_array().map(Vec::len), Some(1), "{lacking}");
    assert_eq!(lacking[0]["topic"], "deals");
    assert_eq!(lacking[0]["not_copied"], 0);
    assert_eq!(values(b, "trimmed")?, "c d last");
    assert_eq!(read_one(b, "billing", "codecs")?.1, 1);
    let start = json(a, "group lag workers")?[0]["committed"].as_i64();
    let start = start
        .filter(|start| *start <= 2)
        .context("no start offset")?;
    workers::resume(b, &Vec::from_iter(start..8))?;
    // Both clusters assign producer IDs from 0, so these batches look like duplicates of the copied
    // ones.
    for _ in 0..3 {
        client::produce(b, "codecs", 0, &records, &[("enable.idempotence", "true")])?;
    }
    assert_eq!(client::read_all(b, "codecs", 0)?.len(), 24);
    ottla(b, "produce deals after")?;
    assert_eq!(values(b, "deals")?, "committed after");
    a_quota_only_slows_a_link(a, b)
}

/// Apache Kafka's response to a fetch that exceeds the quota contains no partitions.
fn a_quota_only_slows_a_link(a: &str, b: &str) -> Result<()> {
    ottla(
        a,
        "quota set --client-id ottla-link-slow consumer_byte_rate=100000; topic create large -p 1",
    )?;
    let records = vec![client::value_record(&[b'x'; 30_000]); 8];
    client::produce(a, "large", 0, &records, &[("batch.num.messages", "1")])?;
    ottla(b, &format!("link create slow --from {a} --topics large"))?;
    soon_equal(a, b, "large")?;
    let status = ottla(b, "link status slow")?;
    ensure!(!status.contains("no reachable leader"), "{status}");
    Ok(())
}

#[test]
fn topics_settings_starts_positions_and_schemas_are_followed() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    let create = |name, from| format!("link create {name} --from {from} --topics o.*|_schemas");
    ottla(
        a,
        "topic create orders unmatched -p 1; produce orders a b c d",
    )?;
    refused(b, &create("l", b), "is this cluster")?;
    refused(b, &create("a:b", a), "letters, digits")?;
    ottla(b, &create("l", a))?;
    ottla(b, &create("l", a))?;
    refused(b, &(create("l", a) + "|more"), "exists already")?;
    refused(b, &create("second", a), "belongs to link")?;
    refused(a, &create("circle", b), "promote it in the source cluster")?;
    refused(b, "produce orders x", "link")?;
    let _active = read_one(b, "active", "orders")?;
    register(a, "orders-value")?;
    ottla(
        a,
        "consume orders --group active -n 3; consume orders --group idle -n 3",
    )?;
    ottla(
        a,
        "topic trim orders --before 1 --yes; topic alter orders --partitions 2",
    )?;
    ottla(
        a,
        "topic config orders --set segment.ms=7654321; produce orders -p 1 second",
    )?;
    soon_at(b, "idle", "orders", 3)?;
    soon_says(b, "link status l", "has members here")?;
    soon_at(b, "active", "orders", 1)?;
    soon_says(b, "topic config orders -o json", "7654321")?;
    soon_says(b, "consume orders -e", "second")?;
    soon_says(b, "schema list", "orders-value")?;
    register(b, "orders-value")?;
    assert!(register(b, "more-value").is_err_and(|why| why.to_string().contains("read-only mode")));
    soon_equal(a, b, "orders")?;
    assert!(!ottla(b, "topic list")?.contains("unmatched"));
    ottla(b, "link pause l")?;
    refused(b, "link promote l", "the link is paused")?;
    ottla(
        a,
        "produce orders -p 0 e f g; topic trim orders:0 --before 6 --yes",
    )?;
    soon_says(b, "link list -o ndjson", r#""lag":3"#)?;
    let metric = r#"ottla_link_lag_records{link="l",topic="orders"} 3"#;
    assert!(copy.http_get("/metrics")?.1.contains(metric));
    assert_eq!(values(b, "orders")?, "b c d");
    ottla(b, "link resume l")?;
    soon_says(b, "link status l", "removed offsets 4 to 5")?;
    ottla(b, &format!("link delete l; {}", create("again", a)))?;
    ottla(a, "produce orders -p 0 h")?;
    soon_equal(a, b, "orders")?;
    ottla(
        b,
        "link delete again; link promote again --now; produce orders x",
    )?;
    register(b, "more-value")
}

#[test]
fn a_source_that_is_not_what_it_was_stops_its_topics_and_deletes_nothing() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let source = Broker::start(quick(Settings::new(folder.path())?))?;
    let copy = Broker::start_ours(quick)?;
    let (a, b) = (&source.bootstrap().to_owned(), copy.bootstrap());
    let topics = ["anew", "deleted", "regrown", "shorter"];
    ottla(a, &format!("topic create sound {} -p 1", topics.join(" ")))?;
    let (settings, earlier) = (source.stop()?, folder.path().join("earlier"));
    process::run_ok(
        Command::new("cp")
            .arg("-r")
            .arg(settings.data())
            .arg(&earlier),
        b"",
    )?;
    let source = Broker::start(settings)?;
    ottla(b, &format!("link create l --from {a} --topics .*"))?;
    for topic in topics {
        ottla(a, &format!("produce {topic} a b"))?;
        soon_equal(a, b, topic)?;
    }
    // The source loses its last records, and accepts different ones on a port that the link does
    // not use.
    let settings = source.kill()?;
    std::fs::remove_dir_all(settings.data())?;
    std::fs::rename(earlier, settings.data())?;
    let mut elsewhere = settings.clone();
    elsewhere.port = free_port()?;
    let hidden = Broker::start(elsewhere)?;
    ottla(
        hidden.bootstrap(),
        "produce regrown x y; produce regrown z; produce sound s; topic delete anew deleted --yes;
        topic create anew -p 1; produce anew x y z; topic trim anew --before 3 --yes",
    )?;
    hidden.stop()?;
    let source = Broker::start(settings)?;
    for cause in [
        "was recreated",
        "was deleted",
        "has different records below",
        "ends below offset 2",
    ] {
        soon_says(b, "link status l", cause)?;
    }
    soon_equal(a, b, "sound")?;
    a_new_link_does_not_forget_the_truncation(a, b)?;
    let settings = source.kill()?;
    std::fs::remove_dir_all(settings.data())?;
    let _stranger = Broker::start(settings)?;
    ottla(a, "produce sound x y z")?;
    soon_says(b, "link status l", "another cluster answers")?;
    ottla(b, "link promote l")?;
    assert_eq!(values(b, "sound")?, "s");
    for topic in topics {
        assert_eq!(values(b, topic)?, "a b");
    }
    Ok(())
}

fn a_new_link_does_not_forget_the_truncation(a: &str, b: &str) -> Result<()> {
    ottla(a, "topic trim regrown --before 2 --yes")?;
    ottla(b, "link delete l")?;
    let create = format!("link create l --from {a} --topics sound|deleted");
    refused(b, &format!("{create}|regrown"), "regrown-0: offsets 0 to 1")?;
    ottla(b, &create).map(drop)
}

/// Copies the values `a b c`. The source then loses `b` and `c`, and gets `x y` at their offsets.
/// `hide` gets the addresses of the source and of the copy while the link cannot see the source.
/// The new records have the leader epoch of the lost ones, unless `has_election`.
fn after_a_hidden_truncation(
    has_election: bool,
    hide: impl FnOnce(&str, &str) -> Result<()>,
    check: impl FnOnce(&str) -> Result<()>,
) -> Result<()> {
    let regrow = |source: &str, copy: &str| {
        ottla(source, "produce t -k x x; produce t -k y y")?;
        hide(source, copy)
    };
    after_a_hidden_loss(has_election, regrow, check)
}

/// Like [`after_a_hidden_truncation`], but the source has only `a` when `hide` is called.
fn after_a_hidden_loss(
    has_election: bool,
    hide: impl FnOnce(&str, &str) -> Result<()>,
    check: impl FnOnce(&str) -> Result<()>,
) -> Result<()> {
    after_a_prepared_loss(has_election, |_, _| Ok(()), hide, check)
}

/// Like [`after_a_hidden_loss`]. `prepare` runs while the link still follows the first source.
fn after_a_prepared_loss(
    has_election: bool,
    prepare: impl FnOnce(&str, &str) -> Result<()>,
    hide: impl FnOnce(&str, &str) -> Result<()>,
    check: impl FnOnce(&str) -> Result<()>,
) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let source = Broker::start(quick(Settings::new(folder.path())?))?;
    let copy = Broker::start_ours(quick)?;
    let (a, b) = (&source.bootstrap().to_owned(), copy.bootstrap());
    ottla(a, "topic create t -p 1; produce t -k a a")?;
    let (settings, earlier) = (source.stop()?, folder.path().join("earlier"));
    let mut cp = Command::new("cp");
    process::run_ok(cp.arg("-r").arg(settings.data()).arg(&earlier), b"")?;
    let source = Broker::start(settings)?;
    ottla(a, "produce t -k b b; produce t -k c c")?;
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    soon_equal(a, b, "t")?;
    prepare(a, b)?;

    let settings = source.kill()?;
    std::fs::remove_dir_all(settings.data())?;
    std::fs::rename(earlier, settings.data())?;
    let mut elsewhere = settings.clone();
    elsewhere.port = free_port()?;
    let mut hidden = Broker::start(elsewhere)?;
    if has_election {
        eventually(|| client::watermarks(hidden.bootstrap(), "t", 0))?;
        hidden = Broker::start(hidden.stop()?)?;
    }
    hide(hidden.bootstrap(), b)?;
    hidden.stop()?;
    let _source = Broker::start(settings)?;
    check(b)
}

#[test]
fn a_truncation_stops_a_topic_although_the_last_copied_offset_was_compacted() -> Result<()> {
    let compact = |source: &str, _: &str| {
        let keys = "--set cleanup.policy=compact --set segment.ms=1";
        ottla(source, &format!("topic config t {keys}"))?;
        eventually(|| {
            ottla(source, "produce t -k y z; topic compact t")?;
            ensure!(!values(source, "t")?.contains('y'));
            Ok(())
        })
    };
    after_a_hidden_truncation(false, compact, |copy| {
        soon_says(copy, "link status l", "the source was truncated")?;
        assert_eq!(values(copy, "t")?, "a b c");
        Ok(())
    })
}

#[test]
fn a_gap_after_an_election_also_names_the_offsets_that_may_have_been_replaced() -> Result<()> {
    let trim = |source: &str, _: &str| {
        ottla(source, "produce t -k y z; topic trim t --before 4 --yes").map(drop)
    };
    after_a_hidden_truncation(false, trim, |copy| {
        soon_says(copy, "link status l", "removed offsets 3 to 3")?;
        assert_eq!(gaps(copy, "l")?, ["t 0..3", "t 3..4"]);
        Ok(())
    })
}

#[test]
fn a_copy_with_its_own_retention_reports_a_truncation_that_a_trim_at_its_end_hides() -> Result<()> {
    let trim = |source: &str, copy: &str| {
        ottla(copy, "topic config t --set retention.ms=-1")?;
        ottla(source, "topic trim t --before 3 --yes").map(drop)
    };
    after_a_hidden_truncation(true, trim, |copy| {
        soon_has_problems(copy, &["missed_records"])?;
        assert_eq!(gaps(copy, "l")?, ["t 0..3"]);
        Ok(())
    })
}

#[test]
fn a_copy_goes_on_if_the_trim_that_hides_a_truncation_lies_inside_a_batch() -> Result<()> {
    let trim = |source: &str, copy: &str| {
        ottla(copy, "topic config t --set retention.ms=-1")?;
        let lines = "produce t -k x x y z; topic trim t --before 3 --yes";
        ottla(source, lines).map(drop)
    };
    after_a_hidden_loss(true, trim, |copy| {
        soon_says(copy, "consume t -e", "a\nb\nc\nz")?;
        assert_eq!(gaps(copy, "l")?, ["t 0..3"]);
        Ok(())
    })
}

#[test]
fn a_copy_that_follows_a_trim_at_its_end_reports_the_truncation_before_it() -> Result<()> {
    let trim = |source: &str, _: &str| ottla(source, "topic trim t --before 3 --yes").map(drop);
    after_a_hidden_truncation(true, trim, |copy| {
        soon_has_problems(copy, &["missed_records"])?;
        assert_eq!(gaps(copy, "l")?, ["t 0..3"]);
        Ok(())
    })
}

#[test]
fn an_empty_copy_reports_a_truncation_of_a_source_that_is_empty_again() -> Result<()> {
    let empty = |source: &str, copy: &str| {
        ottla(source, "topic trim t --before 3 --yes")?;
        eventually(|| {
            ensure!(client::watermarks(copy, "t", 0)? == (3, 3));
            Ok(())
        })
    };
    let regrow = |source: &str, _: &str| {
        ottla(source, "produce t x y; topic trim t --before 3 --yes").map(drop)
    };
    after_a_prepared_loss(true, empty, regrow, |copy| {
        soon_has_problems(copy, &["missed_records"])?;
        assert_eq!(gaps(copy, "l")?, ["t 0..3"]);
        Ok(())
    })
}

#[test]
fn a_resume_reports_a_known_truncation_although_the_source_has_reused_its_epoch() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let source = Broker::start(quick(Settings::new(folder.path())?))?;
    let copy = Broker::start_ours(quick)?;
    let (a, b) = (&source.bootstrap().to_owned(), copy.bootstrap());
    ottla(a, "topic create t -p 1; produce t a")?;
    let (settings, earlier) = (source.stop()?, folder.path().join("earlier"));
    let mut cp = Command::new("cp");
    process::run_ok(cp.arg("-r").arg(settings.data()).arg(&earlier), b"")?;
    let source = Broker::start(settings)?;
    ottla(a, "produce t b")?;
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    soon_equal(a, b, "t")?;

    let settings = source.kill()?;
    std::fs::remove_dir_all(settings.data())?;
    std::fs::rename(earlier, settings.data())?;
    let _source = Broker::start(settings)?;
    soon_says(b, "link status l", "ends below offset 2")?;
    ottla(a, "produce t x; topic trim t --before 2 --yes; produce t y")?;
    ottla(b, "link resume l")?;
    soon_says(b, "consume t -e", "y")?;
    assert_eq!(gaps(b, "l")?, ["t 0..2"]);
    Ok(())
}

#[test]
fn a_restarted_link_reports_no_gap_after_a_trim_and_a_clean_election() -> Result<()> {
    let folders = [tempfile::tempdir()?, tempfile::tempdir()?];
    let source = Broker::start(quick(Settings::new(folders[0].path())?))?;
    let a = &source.bootstrap().to_owned();
    ottla(a, "topic create t -p 1 -c cleanup.policy=compact,delete")?;
    let source = Broker::start(source.stop()?)?;
    let copy = Broker::start(quick(Settings::new(folders[1].path())?))?;
    let b = &copy.bootstrap().to_owned();
    let copies = |key: &str, end: i64| -> Result<()> {
        ottla(a, &format!("produce t -k {key} v"))?;
        eventually(|| {
            ensure!(client::watermarks(b, "t", 0)? == (0, end));
            Ok(())
        })
    };
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    // The link stores the source's epoch before it fetches the second record.
    copies("a", 1)?;
    copies("b", 2)?;
    ottla(b, "topic config t --set retention.ms=-1")?;

    let stopped = copy.stop()?;
    ottla(a, "topic trim t --before 2 --yes")?;
    let copy = Broker::start(stopped)?;
    copies("c", 3)?;
    assert_eq!(gaps(b, "l")?, [""; 0]);

    let stopped = copy.stop()?;
    ottla(a, "topic trim t --before 3 --yes")?;
    let _source = Broker::start(source.stop()?)?;
    let _copy = Broker::start(stopped)?;
    copies("d", 4)?;
    assert_eq!(gaps(b, "l")?, [""; 0]);
    Ok(())
}

#[test]
fn an_expired_copy_reports_the_records_that_a_truncation_puts_below_its_start() -> Result<()> {
    let folders = [tempfile::tempdir()?, tempfile::tempdir()?];
    let source = Broker::start(quick(Settings::new(folders[0].path())?))?;
    let settings = quick(Settings::new(folders[1].path())?);
    // The records expire in the copy long before they do in the source.
    let copy = Broker::start(settings.with("log.retention.check.interval.ms", 100))?;
    let a = &source.bootstrap().to_owned();
    let b = &copy.bootstrap().to_owned();
    let topics = ["elected", "idle", "seen", "unseen"];
    let produce_expired = |topic: &str| -> Result<()> {
        let producer: BaseProducer = client::config(a, &[]).create()?;
        let record = BaseRecord::to(topic).key("k").payload("v").timestamp(1_000);
        producer.send(record).map_err(|(error, _)| error)?;
        Ok(producer.flush(TIMEOUT)?)
    };
    let soon_copies_end_at = |end: i64| {
        eventually(|| {
            for topic in topics {
                ensure!(client::watermarks(b, topic, 0)? == (1, end), "{topic}");
            }
            Ok(())
        })
    };
    ottla(
        a,
        "topic create elected idle passed seen unseen -p 1 -c retention.ms=3600000",
    )?;
    produce_expired("idle")?;
    let (settings, earlier) = (source.stop()?, folders[0].path().join("earlier"));
    let mut cp = Command::new("cp");
    process::run_ok(cp.arg("-r").arg(settings.data()).arg(&earlier), b"")?;
    let source = Broker::start(settings)?;
    for topic in ["elected", "passed", "seen", "unseen"] {
        produce_expired(topic)?;
    }
    ottla(b, &format!("link create l --from {a} --topics .*"))?;
    soon_copies_end_at(1)?;
    eventually(|| {
        ensure!(client::watermarks(b, "passed", 0)? == (1, 1));
        Ok(())
    })?;

    let stopped = copy.stop()?;
    let settings = source.kill()?;
    std::fs::remove_dir_all(settings.data())?;
    std::fs::rename(earlier, settings.data())?;
    let source = Broker::start(settings)?;
    ottla(a, "produce unseen x")?;
    // The records that follow have another leader epoch than the lost ones.
    let _source = Broker::start(source.stop()?)?;
    ottla(a, "produce passed x; produce passed y")?;
    ottla(a, "topic trim passed --before 2 --yes")?;
    produce_expired("elected")?;
    let _copy = Broker::start(stopped)?;
    soon_says(b, "link status l", "ends below offset 1")?;
    produce_expired("seen")?;
    ottla(b, "link resume l")?;
    for topic in topics {
        ottla(a, &format!("produce {topic} y"))?;
    }
    soon_copies_end_at(2)?;
    soon_says(b, "link status l", "removed offsets 1 to 1")?;
    assert_eq!(
        gaps(b, "l")?.join(", "),
        "elected 0..1, passed 0..1, passed 1..2, seen 0..1, unseen 0..1"
    );
    Ok(())
}

#[test]
fn markers_and_tombstones_that_compaction_took_first_are_not_missed_silently() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let source = Broker::start_ours(|it| quick(it).with("log.cleaner.backoff.ms", 20))?;
    let copy =
        Broker::start(quick(Settings::new(folder.path())?).with("log.cleaner.enable", false))?;
    let (a, b) = (source.bootstrap(), &copy.bootstrap().to_owned());
    ottla(
        a,
        "topic create deals keys patient -p 1 -c cleanup.policy=compact -c segment.ms=1 \
        -c min.cleanable.dirty.ratio=0 -c delete.retention.ms=1 -c min.compaction.lag.ms=3600000;
        topic config patient --set delete.retention.ms=3600000;
        produce keys -k gone old; produce patient -k gone old",
    )?;
    let producer = transactions(a, "deals")?;
    let create = format!("link create l --from {a} --topics deals|keys|patient");
    ottla(b, &create)?;
    for (topic, last) in [("deals", "open"), ("keys", "old"), ("patient", "old")] {
        soon_says(b, &format!("consume {topic} -e"), last)?;
    }
    let settings = copy.stop()?;
    producer.abort_transaction(TIMEOUT)?;
    transactions(a, "deals")?.commit_transaction(TIMEOUT)?;
    client::change(a, "keys", 0, "gone")?;
    for (topic, offset) in [("deals", 5_i64), ("keys", 1), ("patient", 1)] {
        ottla(
            a,
            &format!("topic config {topic} --set min.compaction.lag.ms=0"),
        )?;
        eventually(|| {
            ottla(a, &format!("produce {topic} -k other new"))?;
            let (_, batches) = log(a, topic)?;
            ensure!(!batches.iter().any(|one| one[..8] == offset.to_be_bytes()));
            Ok(())
        })?;
    }
    ottla(a, "topic config keys --set delete.retention.ms=3600000")?;
    let _copy = Broker::start(settings)?;
    soon_says(b, "consume keys -e", "new")?;
    soon_says(b, "consume patient -e", "new")?;
    assert_eq!(values(b, "deals")?, "committed");
    soon_says(b, "link status l", "marker")?;
    let notes = json(b, "link status l")?["notes"].to_string();
    assert!(
        notes.contains("keys-0 may lack tombstones") && !notes.contains("patient"),
        "{notes}"
    );
    let health = soon_has_problems(b, &["failing", "missed_records"])?;
    assert!(health.contains("keys-0"), "{health}");
    ottla(a, "topic config deals --set delete.retention.ms=3600000")?;
    ottla(b, "topic delete deals --yes")?;
    soon_says(b, "consume deals -e --read-committed", "new")
}

#[test]
fn a_restart_during_the_first_copy_of_a_compacted_topic_is_no_loss() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let source = Broker::start_ours(|it| {
        let it = quick(it).with("log.cleaner.backoff.ms", 20);
        it.with("fetch.max.bytes", 1024)
    })?;
    let copy = Broker::start(quick(Settings::new(folder.path())?))?;
    let (a, b) = (source.bootstrap(), &copy.bootstrap().to_owned());
    ottla(
        a,
        "topic create t -p 1 -c cleanup.policy=compact -c segment.ms=1 \
        -c min.cleanable.dirty.ratio=0 -c delete.retention.ms=1",
    )?;
    let record = |key: u8| client::Record {
        key: Some(vec![key]),
        ..client::value_record(&[b'x'; 2_000])
    };
    let records = Vec::from_iter((0..100).map(record));
    client::produce(a, "t", 0, &records, &[("batch.num.messages", "1")])?;
    client::change(a, "t", 0, "gone")?;
    let read = |at: &str| client::read_to_end(at, "t", 0, &[]);
    eventually(|| {
        ottla(a, "produce t -k other last")?;
        ensure!(read(a)?.iter().all(|record| record.value.is_some()));
        Ok(())
    })?;
    // Each fetch returns one record, and the quota keeps the link far from the removed tombstone.
    let quota = |rate| format!("quota set --client-id ottla-link-l consumer_byte_rate={rate}");
    ottla(a, &quota(1_000))?;
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    ottla(b, "consume t -n 1; link pause l")?;
    ensure!(client::watermarks(b, "t", 0)?.1 < 100);

    let _copy = Broker::start(copy.kill()?)?;
    ottla(a, &quota(1_000_000_000))?;
    ottla(b, "link resume l")?;
    soon_says(b, "consume t -e", "last")?;
    assert_eq!(gaps(b, "l")?, [""; 0]);
    Ok(())
}

#[test]
fn the_way_back_is_open_after_retention_and_a_copy_keeps_its_own_past() -> Result<()> {
    let (east, west) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (east.bootstrap(), west.bootstrap());
    ottla(
        a,
        "topic create t u -p 1; produce t -k a 1 2; topic trim t --before 1 --yes",
    )?;
    ottla(a, "produce u -k a 1")?;
    ottla(b, &format!("link create east --from {a} --topics t|u"))?;
    soon_says(b, "consume u -e", "1")?;
    ottla(
        b,
        "topic config u --set retention.ms=-1 --set ottla.state.index=true --set ottla.table=log",
    )?;
    ottla(a, "topic config t --set retention.ms=123456789")?;
    ottla(
        a,
        "topic config u --set retention.ms=123456789 --set segment.ms=987654321",
    )?;
    soon_says(b, "topic config t", "123456789")?;
    soon_says(b, "topic config u", "987654321")?;
    let settings = ottla(b, "topic config u")?;
    ensure!(
        !settings.contains("123456789") && settings.contains("ottla.state.index"),
        "{settings}"
    );
    ensure!(settings.contains("ottla.table"), "{settings}");
    ottla(a, "topic trim u --before end --yes; produce u -k b 2")?;
    soon_says(b, "consume u -e", "1\n2")?;
    // The copy also keeps its past when the link has missed records, here a part of a batch.
    ottla(b, "link pause east")?;
    ottla(a, "produce u -k b 3 4; topic trim u --before 3 --yes")?;
    ottla(b, "link resume east")?;
    soon_says(b, "consume u -e", "4")?;
    assert_eq!(values(b, "u")?, "1 2 4");
    soon_says(b, "link status east", "removed offsets 2 to 2")?;
    // A new link compares that part with the source's batch.
    ottla(
        b,
        &format!("link delete east; link create east --from {a} --topics t|u"),
    )?;
    ottla(a, "produce u -k b 5")?;
    soon_says(b, "consume u -e", "4\n5")?;
    assert_eq!(values(b, "u")?, "1 2 4 5");
    ottla(b, "link promote east; produce t -k a 3")?;
    ottla(a, &format!("link create west --from {b} --topics t"))?;
    soon_says(a, "consume t -e", "2\n3")
}

#[test]
fn a_gap_begins_with_the_transaction_whose_marker_it_may_have() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    ottla(a, "topic create t -p 1")?;
    let producer = transactions(a, "t")?;
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    soon_says(b, "consume t -e", "open")?;
    ottla(b, "topic config t --set retention.ms=-1; link pause l")?;
    producer.commit_transaction(TIMEOUT)?;
    soon_says(a, "consume t -e --read-committed", "open")?;
    ottla(a, "produce t later; topic trim t --before 6 --yes")?;
    ottla(b, "link resume l")?;
    soon_says(b, "consume t -e --read-committed", "later")?;
    assert_eq!(values(b, "t")?, "committed later");
    assert_eq!(gaps(b, "l")?, ["t 4..6"]);
    soon_says(b, "cluster health -o json", "t-0 at offsets 4-5")
}

/// Pauses a link at a transaction that is open from offset 4, and removes all records of the copy.
fn pause_and_trim_an_open_transaction(a: &str, b: &str) -> Result<BaseProducer> {
    ottla(a, "topic create t -p 1")?;
    let producer = transactions(a, "t")?;
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    soon_says(b, "consume t -e", "open")?;
    ottla(b, "link pause l; topic trim t --before 5 --yes")?;
    Ok(producer)
}

#[test]
fn a_gap_begins_with_an_open_transaction_below_the_log_start_offset() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    let producer = pause_and_trim_an_open_transaction(a, b)?;
    producer.commit_transaction(TIMEOUT)?;
    soon_says(a, "consume t -e --read-committed", "open")?;
    ottla(a, "produce t later; topic trim t --before 6 --yes")?;
    ottla(b, "link resume l")?;
    soon_says(b, "consume t -e --read-committed", "later")?;
    assert_eq!(gaps(b, "l")?, ["t 4..6"]);
    Ok(())
}

#[test]
fn a_promotion_names_an_open_transaction_below_the_log_start_offset() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    let _producer = pause_and_trim_an_open_transaction(a, b)?;
    let lacking = json(b, "link promote l --now")?;
    assert_eq!(lacking[0]["from_offset"], 4, "{lacking}");
    Ok(())
}

#[test]
fn a_promotion_names_what_was_left_out_or_missed_long_before() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let source = Broker::start_ours(quick)?;
    let copy = Broker::start(quick(Settings::new(folder.path())?))?;
    let (a, b) = (source.bootstrap(), &copy.bootstrap().to_owned());
    ottla(a, "topic create t -p 1; produce t a")?;
    ottla(
        b,
        &format!("topic create taken; link create l --from {a} --topics t.*"),
    )?;
    soon_equal(a, b, "t")?;
    ottla(b, "link pause l")?;
    ottla(
        a,
        "topic create taken; produce t b c d; topic trim t --before 3 --yes",
    )?;
    ottla(b, "link resume l")?;
    soon_equal(a, b, "t")?;
    soon_says(b, "cluster health -o json", "their names are taken: taken")?;
    let _copy = Broker::start(copy.kill()?)?;
    for line in ["link promote l", "link promote l", "link status l"] {
        let said = attempt(b, line)?.all();
        assert!(
            said.contains("offsets 1 to 2") && said.contains("\"taken\" is left out"),
            "{said}"
        );
        assert!(!said.contains("everything"), "{said}");
    }
    Ok(())
}

#[test]
fn health_names_a_stopped_topic_and_a_dead_source_until_the_link_is_paused_or_promoted()
-> Result<()> {
    let folder = tempfile::tempdir()?;
    let source = Broker::start(quick(Settings::new(folder.path())?))?;
    let copy = Broker::start_ours(quick)?;
    let (a, b) = (&source.bootstrap().to_owned(), copy.bootstrap());
    ottla(a, "topic create gone kept -p 1; produce gone a")?;
    ottla(b, &format!("link create l --from {a} --topics .*"))?;
    soon_equal(a, b, "gone")?;
    soon_has_problems(b, &[])?;

    ottla(a, "topic delete gone --yes")?;
    let release = "topic config gone --reset ottla.mirror.of";
    soon_says(b, "cluster health -o json", release)?;
    let health = soon_has_problems(b, &["failing"])?;
    assert!(health.contains("l/gone") && !health.contains("l/kept"));
    assert!(health.contains("was deleted at the source"), "{health}");
    ottla(b, release)?;
    soon_has_problems(b, &[])?;

    source.kill()?;
    for words in ["l/kept", "copying topics, settings and groups"] {
        soon_says(b, "cluster health -o json", words)?;
    }
    ottla(b, "link pause l")?;
    soon_has_problems(b, &["paused"])?;
    ottla(b, "link resume l")?;
    soon_has_problems(b, &["failing"])?;
    ottla(b, "link promote l --now")?;
    soon_has_problems(b, &[]).map(drop)
}

#[test]
fn missed_records_are_reported_after_a_failover_a_new_link_and_a_promotion() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let source = Broker::start_ours(quick)?;
    let mut copy = Cluster::start(folder.path(), 3)?;
    let (a, b) = (source.bootstrap(), &copy.bootstrap.clone());
    ottla(
        a,
        "topic create empty old t -p 1; produce t a; produce old a b c;
        topic trim old --before 2 --yes",
    )?;
    ottla(b, &format!("link create l --from {a} --topics .*"))?;
    eventually(|| {
        ensure!(client::watermarks(b, "t", 0)? == (0, 1));
        Ok(())
    })?;
    ottla(b, "link pause l")?;
    ottla(
        a,
        "produce t b c d; topic trim t --before 3 --yes;
        produce empty a b c; topic trim empty --before 2 --yes;
        topic create new -p 1; produce new a b; topic trim new --before 1 --yes",
    )?;
    soon_has_problems(b, &["missed_records", "paused"])?;
    ottla(b, "link resume l")?;
    for topic in ["empty", "new", "old", "t"] {
        let expected = client::watermarks(a, topic, 0)?;
        eventually(|| {
            ensure!(client::watermarks(b, topic, 0)? == expected, "{topic}");
            Ok(())
        })?;
    }
    let missed = ["empty 0..2", "new 0..1", "t 1..3"];
    assert_eq!(gaps(b, "l")?, missed);

    let leader = copy.places("t")?[0].leader;
    copy.take(leader)?.kill()?;
    copy.wait_until_replaced(leader, "t")?;
    copy.begin(leader)?;
    copy.wait_until_whole("t")?;
    eventually(|| {
        let health = copy.broker(leader)?.http_get("/health")?.1;
        ensure!(health.contains("link_missed_records"), "{health}");
        Ok(())
    })?;

    ottla(b, "link delete l")?;
    soon_has_problems(b, &["missed_records"])?;
    ottla(b, &format!("link create again --from {a} --topics .*"))?;
    assert_eq!(gaps(b, "again")?, missed);
    let promoted = attempt(b, "link promote again")?;
    let said = promoted.all();
    assert!(promoted.status.success(), "{said}");
    assert!(said.contains("removed offsets 1 to 2"), "{said}");
    assert!(!said.contains("everything"), "{said}");
    soon_has_problems(b, &["missed_records"])?;
    eventually(|| ottla(b, "cluster acknowledge-losses; cluster health"))?;
    assert_eq!(gaps(b, "again")?, missed);
    Ok(())
}

#[test]
fn purged_repartition_records_are_a_loss_only_if_they_were_not_processed() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    let topics = [("app-done-repartition", 3), ("app-late-repartition", 2)];
    for (topic, _) in topics {
        ottla(a, &format!("topic create {topic} -p 1; produce {topic} a"))?;
    }
    ottla(b, &format!("link create l --from {a} --topics .*"))?;
    for (topic, _) in topics {
        soon_equal(a, b, topic)?;
    }
    ottla(b, "link pause l")?;
    for (topic, processed_to) in topics {
        ottla(a, &format!("produce {topic} b c d"))?;
        ottla(a, &format!("group seek app -t {topic} --to {processed_to}"))?;
        ottla(a, &format!("topic trim {topic} --before 3 --yes"))?;
    }
    ottla(b, "link resume l")?;
    for (topic, _) in topics {
        soon_equal(a, b, topic)?;
    }
    assert_eq!(gaps(b, "l")?, ["app-late-repartition 1..3"]);
    Ok(())
}

#[test]
fn a_loss_ends_when_the_copy_would_have_removed_the_records_too() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    ottla(a, "topic create aged trimmed -p 1")?;
    ottla(
        b,
        &format!("link create l --from {a} --topics .*; link pause l"),
    )?;
    for topic in ["aged", "trimmed"] {
        ottla(
            a,
            &format!("produce {topic} a b c; topic trim {topic} --before 1 --yes"),
        )?;
    }
    ottla(b, "link resume l")?;
    for topic in ["aged", "trimmed"] {
        soon_equal(a, b, topic)?;
        soon_says(b, "cluster health -o json", &format!("{topic}-0"))?;
    }
    ottla(a, "topic trim trimmed --before 2 --yes")?;
    eventually(|| {
        let health = soon_has_problems(b, &["missed_records"])?;
        ensure!(health.contains("aged-0") && !health.contains("trimmed-0"));
        Ok(())
    })?;
    ottla(a, "topic config aged --set retention.ms=1000")?;
    soon_has_problems(b, &[])?;
    assert_eq!(gaps(b, "l")?, ["aged 0..1", "trimmed 0..1"]);
    Ok(())
}

#[test]
fn the_tables_and_the_archive_of_a_copy_report_what_its_link_has_missed() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let source = Broker::start_ours(quick)?;
    let copy = Broker::start_ours(|it| {
        quick(it)
            .with("ottla.table.url", folder.path().join("tables").display())
            .with("ottla.archive.url", folder.path().join("archive").display())
            .with("ottla.archive.interval.ms", 500)
    })?;
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    // Each topic has the kind of table that it is named after.
    let topics = ["log", "state"];
    ottla(a, "topic create log state -p 1")?;
    ottla(a, "produce log -k a 1; produce state -k a 1")?;
    ottla(b, &format!("link create l --from {a} --topics .*"))?;
    for topic in topics {
        soon_equal(a, b, topic)?;
        let keys = "--set retention.ms=-1 --set ottla.table.commit.interval.ms=500";
        ottla(
            b,
            &format!("topic config {topic} {keys} --set ottla.table={topic}"),
        )?;
        eventually(|| ottla(b, &format!("table verify {topic}")))?;
    }
    eventually(|| ottla(b, "backup verify"))?;
    ottla(b, "link pause l")?;
    for topic in topics {
        ottla(
            a,
            &format!("produce {topic} -k a 2; produce {topic} -k b 3"),
        )?;
        ottla(a, &format!("topic trim {topic} --before 2 --yes"))?;
    }
    ottla(b, "link resume l")?;
    for topic in topics {
        soon_says(b, &format!("consume {topic} -e"), "1\n3")?;
        let offsets = "from offset 1 to 1";
        soon_says(b, &format!("table describe {topic}"), offsets)?;
        soon_says(b, &format!("table verify {topic}"), "has missed records")?;
    }
    soon_says(b, "backup verify", "missed records in 2 places")?;
    ottla(b, "link promote l")?;
    for id in ["tables_missed_records", "archive_missed_records"] {
        soon_says(b, "cluster health -o json", id)?;
    }

    // Only the state table is whole again when the log starts after the gap.
    for topic in topics {
        ottla(b, &format!("topic trim {topic} --before 2 --yes"))?;
    }
    eventually(|| ottla(b, "table verify state"))?;
    soon_says(b, "table verify log", "has missed records")
}

#[test]
fn a_second_link_follows_a_trim_inside_a_batch() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let third = Broker::start_ours(quick)?;
    let (a, b, c) = (source.bootstrap(), copy.bootstrap(), third.bootstrap());
    ottla(a, "topic create t -p 1; produce t 0")?;
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    soon_equal(a, b, "t")?;
    ottla(c, &format!("link create next --from {b} --topics t"))?;
    soon_equal(b, c, "t")?;
    ottla(b, "link pause l")?;
    ottla(a, "produce t -k k 1 2 3 4; topic trim t --before 3 --yes")?;
    ottla(b, "link resume l")?;
    eventually(|| {
        ensure!(values(c, "t")? == "3 4");
        Ok(())
    })?;
    assert_eq!(gaps(c, "next")?, ["t 1..3"]);
    Ok(())
}

#[test]
fn the_lag_counts_the_records_that_the_copy_refuses() -> Result<()> {
    let source = Broker::start_ours(quick)?;
    let folder = tempfile::tempdir()?;
    let copy = Broker::start(quick(Settings::new(folder.path())?))?;
    let (a, b) = (source.bootstrap(), &copy.bootstrap().to_owned());
    ottla(a, "topic create t -p 1; produce t a")?;
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    soon_equal(a, b, "t")?;
    let full = copy
        .stop()?
        .with("ottla.disk.reject.free.bytes", 1_i64 << 60)
        .with("ottla.disk.warning.free.bytes", 1_i64 << 60);
    let _copy = Broker::start(full)?;
    ottla(a, "produce t b c d")?;
    soon_says(b, "link status l", "is full")?;
    soon_says(b, "link list -o ndjson", r#""lag":3"#)?;
    let promote = "link promote l --fence --yes --timeout 2s";
    refused(b, promote, "remove the cause")?;
    ottla(a, "produce t longer-than-the-fence-allows").map(drop)
}

#[test]
fn a_link_that_is_created_again_follows_only_what_matches_now() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    let create = format!("link create l --from {a} --topics");
    ottla(a, "topic create kept dropped -p 1")?;
    ottla(b, &format!("{create} .*; link delete l; {create} kept"))?;
    ottla(a, "produce kept a; produce dropped a")?;
    ottla(b, "link promote l")?;
    assert_eq!([values(b, "kept")?, values(b, "dropped")?], ["a", ""]);
    refused(b, "produce dropped b", "is a mirror")?;
    let health = attempt(b, "cluster health")?;
    assert!(!health.status.success());
    let named = "dropped: its link no longer follows it (link l+old)";
    assert!(health.all().contains(named), "{}", health.all());
    ottla(b, "link promote l+old --now; produce dropped b")?;
    soon_has_problems(b, &[]).map(drop)
}

#[test]
fn three_brokers_follow_three_while_one_of_each_is_killed() -> Result<()> {
    let folders = [tempfile::tempdir()?, tempfile::tempdir()?];
    let mut source = Cluster::start(folders[0].path(), 3)?;
    let mut copy = Cluster::start(folders[1].path(), 3)?;
    let (a, b) = (&source.bootstrap.clone(), &copy.bootstrap.clone());
    client::create_topic(a, "orders", 3, &[])?;
    ottla(b, &format!("link create l --from {a} --topics .*"))?;
    let producer = client::Producer::retrying(a)?;
    for number in 0..900 {
        producer.send_value("orders", number % 3, number.to_string().as_bytes())?;
        pace(Duration::from_millis(1));
        match number {
            // Each kill must hit a link that is copying, with later records on their way.
            200 | 500 => eventually(|| {
                let copied = ottla(b, "consume orders -e")?.lines().count();
                ensure!(copied > number as usize, "the copy has {copied} records");
                Ok(())
            })?,
            300 => drop(source.take(1)?.kill()?),
            600 => drop(copy.take(1)?.kill()?),
            _ => {}
        }
    }
    producer.flush(TIMEOUT)?;
    // Restart broker 1, which was the broker that creates the link's topics.
    source.begin(1)?;
    source.wait_until_whole("orders")?;
    client::create_topic(a, "later", 1, &[])?;
    soon_says(b, "link status l", "later")?;
    copy.begin(1)?;
    copy.wait_until_whole("orders")?;
    assert_eq!(json(b, "link promote l")?, serde_json::json!([]));
    for partition in 0..3 {
        let records = client::read_all(b, "orders", partition)?;
        assert_eq!(records.len(), 300);
        assert_eq!(records, client::read_all(a, "orders", partition)?);
    }
    eventually(|| copy.check_replicas("orders", 3))
}

#[test]
fn hundreds_of_idle_partitions_share_one_conversation() -> Result<()> {
    let light = |settings| quick(settings).with("ottla.durability", "interval");
    let (source, copy) = (Broker::start_ours(light)?, Broker::start_ours(light)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    let records = String::from_iter((0..2000).map(|key| format!(" {key}:v")));
    ottla(
        a,
        &format!("topic create many -p 300; produce many -K : {records}"),
    )?;
    ottla(b, &format!("link create l --from {a} --topics many"))?;
    assert_eq!(json(b, "link promote l")?, serde_json::json!([]));
    assert_eq!(ottla(b, "consume many -e")?.lines().count(), 2000);
    Ok(())
}

/// Unauthenticated clients are super users. The user `reader` has a separate listener.
fn secured(settings: Settings, users: &str) -> Settings {
    let listeners = format!(
        "PLAINTEXT://127.0.0.1:{},SASL_PLAINTEXT://{users}",
        settings.port
    );
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    quick(settings)
        .with("listeners", listeners)
        .with("sasl.enabled.mechanisms", "PLAIN")
        .with(
            "listener.name.sasl_plaintext.plain.sasl.jaas.config",
            format!("{module} user_reader=\"s3cret\";"),
        )
        .with(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with("super.users", "User:ANONYMOUS")
}

#[test]
fn a_link_needs_alter_and_keeps_its_password_through_a_crash_without_telling_it() -> Result<()> {
    let [a_users, b_users] = &[free_port()?, free_port()?].map(|port| format!("127.0.0.1:{port}"));
    let folder = tempfile::tempdir()?;
    let source = Broker::start_ours(|settings| secured(settings, a_users))?;
    let copy = Broker::start(secured(Settings::new(folder.path())?, b_users))?;
    let (a, b) = (source.bootstrap(), &copy.bootstrap().to_owned());
    let login = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN \
        -X sasl.username=reader -X sasl.password=s3cret";
    let properties = login.replace("-X", "--source-property");
    let create = format!("link create l --from {a_users} --topics orders {properties}");
    ottla(
        a,
        "produce orders -p 0 a; acl create reader read,describe-configs --topic orders",
    )?;
    refused(b, &create.replace("s3cret", "wrong"), "cannot log in")?;
    ottla(b, "acl create reader alter-configs --cluster")?;
    refused(
        b_users,
        &format!("{create} {login}"),
        "CLUSTER_AUTHORIZATION_FAILED",
    )?;
    ottla(b, &create)?;
    refused(
        b_users,
        &format!("link pause l {login}"),
        "CLUSTER_AUTHORIZATION_FAILED",
    )?;
    let copy = Broker::start(copy.kill()?)?;
    ottla(a, "produce orders -p 0 b")?;
    soon_equal(a, b, "orders")?;
    let describe = header(32, 1, 7).i32(1).i8(64).string("l").i32(-1).i8(1);
    let told = String::from_utf8_lossy(&Raw::connect(b)?.call(&describe.framed())?).into_owned();
    assert!(told.contains(a_users));
    for text in [
        told,
        ottla(b, "state cluster -o json")?,
        copy.settings().log_text(),
    ] {
        assert!(!text.contains("s3cret"), "{text}");
    }
    ottla(b, "acl create reader alter --cluster")?;
    refused(
        b_users,
        &format!("link promote l {login}"),
        "TOPIC_AUTHORIZATION_FAILED",
    )?;
    ottla(b, "acl create reader alter-configs --topic orders")?;
    refused(b_users, &format!("link promote l {login}"), "orders")?;
    ottla(b, "acl create reader describe --topic orders")?;
    ottla(b_users, &format!("link promote l {login}"))?;
    ottla(b, "produce orders c").map(drop)
}

#[test]
fn a_promotion_names_the_first_record_of_the_transactions_that_it_aborts() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    ottla(a, "topic create t -p 1")?;
    let producer = transactions(a, "t")?;
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    soon_says(b, "consume t -e", "open")?;
    ottla(b, "link pause l")?;
    producer.commit_transaction(TIMEOUT)?;
    let lacking = json(b, "link promote l --now")?;
    assert_eq!(values(b, "t")?, "committed");
    assert_eq!(lacking[0]["from_offset"], 4, "{lacking}");
    assert_eq!(json(b, "link promote l --now")?, lacking);
    soon_says(b, "link status l", "open transactions from offset 4 on")
}

#[test]
fn a_copy_is_tiered_like_its_source_and_keeps_a_key_that_equals_the_sources() -> Result<()> {
    let stores = [tempfile::tempdir()?, tempfile::tempdir()?];
    let source = Broker::start_ours(|it| with_tier(quick(it), stores[0].path().display()))?;
    let data = tempfile::tempdir()?;
    let settings = with_tier(
        quick(Settings::new(data.path())?),
        stores[1].path().display(),
    );
    let copy = Broker::start(settings.clone())?;
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    let keys = "-c remote.storage.enable=true -c local.retention.ms=100 -c retention.ms=-1";
    ottla(a, &format!("topic create t -p 1 {keys}; produce t 1"))?;
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    releases(&settings, "t-0", 1)?;
    ottla(b, "topic config t --set retention.ms=-1")?;
    ottla(
        a,
        "topic config t --set retention.ms=123456789 --set segment.ms=987654321",
    )?;
    soon_says(b, "topic config t", "987654321")?;
    assert!(!ottla(b, "topic config t")?.contains("123456789"));
    ottla(a, "topic trim t --before 1 --yes; produce t 2")?;
    soon_says(b, "consume t -e", "1\n2")?;
    ottla(b, "topic config t --reset retention.ms")?;
    soon_says(b, "topic config t", "123456789")
}

#[test]
fn a_restart_does_not_reset_the_lag_in_seconds() -> Result<()> {
    let data = tempfile::tempdir()?;
    let source = Broker::start_ours(quick)?;
    let copy = Broker::start(quick(Settings::new(data.path())?))?;
    let (a, b) = (source.bootstrap(), &copy.bootstrap().to_owned());
    ottla(a, "topic create t -p 1; produce t 1")?;
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    soon_equal(a, b, "t")?;
    ottla(b, "link pause l")?;
    ottla(a, "produce t 2")?;
    let seconds = || {
        let status = json(b, "link status l")?;
        ensure!(status["lag"] == 1, "{status}");
        status["lag_seconds"].as_f64().context("no lag in seconds")
    };
    let before = eventually(|| {
        let lag = seconds()?;
        ensure!(lag >= 4.0);
        Ok(lag)
    })?;
    let _copy = Broker::start(copy.stop()?)?;
    assert!(eventually(seconds)? >= before);
    Ok(())
}

#[test]
fn replacing_the_settings_of_a_mirror_does_not_release_it() -> Result<()> {
    use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, ResourceSpecifier};
    let broker = Broker::start_ours(quick)?;
    let at = broker.bootstrap();
    ottla(at, "topic create t -p 1 -c ottla.mirror.of=restore:1")?;
    let admin: AdminClient<_> = rdkafka::ClientConfig::new()
        .set("bootstrap.servers", at)
        .create()?;
    let only = AlterConfig::new(ResourceSpecifier::Topic("t")).set("retention.ms", "1000");
    let altered = admin.alter_configs([&only], &AdminOptions::new());
    assert!(tokio::runtime::Runtime::new()?.block_on(altered)?[0].is_ok());
    soon_says(at, "topic config t", "restore:1")?;
    Ok(())
}

mod long {
    use super::*;

    /// Apache Kafka gives each marker of a transaction a timestamp of its own.
    #[test]
    fn a_copy_of_apache_kafka_has_whole_transactions_at_every_time_also_in_a_backup() -> Result<()>
    {
        require!(JAVA);
        let one = [("transaction.state.log.num.partitions".into(), "1".into())];
        let (kafka, ours) = (
            Broker::start_apache_kafka(&one)?,
            Broker::start_ours(quick)?,
        );
        let (a, b, folder) = (kafka.bootstrap(), ours.bootstrap(), tempfile::tempdir()?);
        client::create_topic(a, "accounts", 3, &[("cleanup.policy", "compact")])?;
        ottla(b, &format!("link create prod --from {a} --topics accounts"))?;
        soon_says(b, "topic list", "accounts")?;
        ottla(b, "topic config accounts --set ottla.state.window.ms=7d")?;
        let producer: BaseProducer = client::config(a, &[("transactional.id", "t")]).create()?;
        producer.init_transactions(TIMEOUT)?;
        for n in 1..=20 {
            producer.begin_transaction()?;
            for (partition, key, value) in [(0, "a", -n), (1, "b", n)] {
                let value = value.to_string();
                let record = BaseRecord::to("accounts")
                    .partition(partition)
                    .key(key)
                    .payload(&value);
                producer.send(record).map_err(|(error, _)| error)?;
            }
            producer.flush(TIMEOUT)?;
            producer.commit_transaction(TIMEOUT)?;
        }
        // The third partition stays empty.
        soon_says(b, "state get accounts b --raw --at 1ms", "20")?;
        let vault = folder.path().display();
        ottla(b, &format!("backup create {vault}"))?;
        let history = ottla(b, "state history accounts a -o ndjson")?
            + &ottla(b, "state history accounts b -o ndjson")?;
        let mut seen = std::collections::BTreeSet::new();
        for row in history.lines() {
            let since = &serde_json::from_str::<Value>(row)?["since"];
            for from in [String::new(), format!("--archive {vault}")] {
                let mut balances = Vec::new();
                for line in ottla(
                    b,
                    &format!("state dump accounts -o ndjson --at {since} {from}"),
                )?
                .lines()
                {
                    let value = &serde_json::from_str::<Value>(line)?["value"];
                    balances.push(value.as_str().unwrap_or_default().parse::<i64>()?);
                }
                ensure!(
                    balances.iter().sum::<i64>() == 0,
                    "{balances:?} at {since} {from}"
                );
                seen.insert(balances);
            }
        }
        ensure!(seen.len() > 5, "{seen:?}");
        a_restore_may_end_inside_a_batch(a, b, &vault.to_string())
    }

    /// Among transactions, a batch that is not late gets no append time, so its timestamps count.
    fn a_restore_may_end_inside_a_batch(a: &str, b: &str, vault: &str) -> Result<()> {
        let producer: BaseProducer = client::config(a, &[("linger.ms", "1000")]).create()?;
        let soon_ms = std::time::UNIX_EPOCH.elapsed()?.as_millis() as i64 + 5_000;
        for (key, time_ms) in [("early", soon_ms), ("late", soon_ms + 100)] {
            let record = BaseRecord::to("accounts")
                .partition(0)
                .key(key)
                .payload(key);
            producer
                .send(record.timestamp(time_ms))
                .map_err(|(error, _)| error)?;
        }
        producer.flush(TIMEOUT)?;
        soon_says(
            b,
            &format!("state get accounts late --at {}", soon_ms + 200),
            "PARTITION",
        )?;
        ottla(b, &format!("backup create {vault}"))?;
        ottla(
            b,
            &format!(
                "backup restore {vault} --rename accounts=then --at {}",
                soon_ms + 50
            ),
        )?;
        let restored = ottla(b, "consume then -p 0 -e")?;
        assert!(restored.ends_with("-20\nearly\n"), "{restored}");
        Ok(())
    }
}
