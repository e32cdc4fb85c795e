//! Tests of reading a topic's earlier state through Kafka clients and the CLI: views (`TOPIC@CUT`)
//! on one broker and on three, and the history of the cluster and of a group. The tests of each
//! individual client are in the group matrix.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, TIMEOUT};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::require;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

#[derive(Debug)]
struct Ran {
    code: Option<i32>,
    out: String,
    said: String,
}

impl Ran {
    fn ok(self) -> Result<String> {
        ensure!(self.code == Some(0), "{self:?}");
        Ok(self.out.trim_end().to_owned())
    }

    fn json(self) -> Result<Value> {
        Ok(serde_json::from_str(&self.ok()?)?)
    }

    fn fails_with(self, words: &str) -> Result<String> {
        let has_failed = matches!(self.code, Some(1..=8)) && self.out.is_empty();
        ensure!(
            has_failed && self.said.contains(words),
            "not {words:?}: {self:?}"
        );
        Ok(self.said)
    }
}

/// Runs a command line that starts with `ottla` or `kcat`.
fn run(bootstrap: &str, line: &str) -> Result<Ran> {
    let mut words = line.split(' ');
    let program = match words.next() {
        Some("kcat") => "kcat".into(),
        _ => ottla_binary()?,
    };
    let mut command = Command::new("timeout");
    command.arg("60").arg(program).args(words);
    let output = command.args(["-b", bootstrap]).output()?;
    Ok(Ran {
        code: output.status.code(),
        out: String::from_utf8(output.stdout)?,
        said: String::from_utf8(output.stderr)?,
    })
}

#[test]
fn a_view_is_its_topics_state_ends_at_its_cut_and_cannot_be_changed() -> Result<()> {
    require!(KCAT);
    let broker = Broker::start_ours(|settings| settings)?;
    let at = broker.bootstrap();
    client::create_topic(at, "t", 3, &[])?;
    client::change(at, "t", 0, "a=1 b=1 c=1 a=2 c")?;
    client::change(at, "t", 1, "x=1 x")?;
    let view = run(at, "ottla state view t")?.ok()?;
    ensure!(view == "t@offsets.0-5.1-2.2-0", "{view}");
    let time = client::time_between();
    client::change(at, "t", 0, "a=3 b")?;
    let by_time = run(at, &format!("ottla state view t --at {time}"))?.ok()?;
    let log = client::read_all(at, "t", 0)?;
    for name in [&view, &by_time, &format!("t@{time}")] {
        let read = run(at, &format!("kcat -C -e -t {name} -f %o:%k=%s,"))?;
        for end in ["[0] at offset 5", "[1] at offset 2", "[2] at offset 0"] {
            ensure!(read.said.contains(end), "{read:?}");
        }
        ensure!(read.ok()? == "1:b=1,3:a=2,");
    }
    ensure!(client::read_to_end(at, &view, 0, &[])? == [log[1].clone(), log[3].clone()]);
    ensure!(client::watermarks(at, &view, 0)? == (0, 5));
    // A consumer that resumes after the last record also reaches the end.
    ensure!(
        run(at, &format!("kcat -C -e -t {view} -p 0 -o 4"))?
            .ok()?
            .is_empty()
    );
    let after = log[5].timestamp_ms.context("no timestamp")?;
    ensure!(
        run(at, &format!("kcat -Q -t {view}:0:{after}"))?
            .ok()?
            .ends_with("offset -1")
    );

    let refused = client::change(at, &view, 0, "a=9")
        .err()
        .context("a view took a record")?;
    ensure!(refused.to_string().contains("Invalid topic"), "{refused}");
    let trimmed = run(at, &format!("ottla topic trim {view} --before end --yes"))?;
    ensure!(trimmed.said.contains("INVALID_TOPIC"), "{trimmed:?}");
    ensure!(client::watermarks(at, "t", 0)? == (0, 7));
    ensure!(
        run(at, "kcat -L -t new@offsets.0-0")?
            .ok()?
            .contains("Unknown topic")
    );
    let listed = run(at, "kcat -L")?.ok()?;
    ensure!(!listed.contains('@') && !listed.contains("new"), "{listed}");

    let writer: BaseProducer = client::config(at, &[("transactional.id", "w")]).create()?;
    writer.init_transactions(TIMEOUT)?;
    writer.begin_transaction()?;
    let open = BaseRecord::to("t").partition(2).key("open").payload("1");
    writer.send(open).map_err(|(error, _)| error)?;
    writer.flush(TIMEOUT)?;
    let named = run(at, "ottla state view t")?;
    ensure!(
        named.said.contains("continue from 0:7,1:2,2:0"),
        "{named:?}"
    );
    writer.commit_transaction(TIMEOUT)?;
    ensure!(run(at, &format!("kcat -C -e -t {} -f %k,", named.ok()?))?.ok()? == "a,");
    Ok(())
}

#[test]
fn the_position_of_librdkafka_reaches_the_end_of_a_view_that_ends_in_a_gap() -> Result<()> {
    let broker = Broker::start_ours(|settings| settings)?;
    let at = broker.bootstrap();
    client::create_topic(at, "t", 2, &[])?;
    client::change(at, "t", 0, "a=1 b=1 b")?;
    client::change(at, "t", 1, "x=1 x")?;
    let view = "t@offsets.0-3.1-2";
    let consumer: BaseConsumer = client::config(at, &[("group.id", "reader")]).create()?;
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_offset(view, 0, Offset::Beginning)?;
    partitions.add_partition_offset(view, 1, Offset::Beginning)?;
    consumer.assign(&partitions)?;
    let deadline = Instant::now() + TIMEOUT;
    let mut offsets = Vec::new();
    let mut positions = Vec::new();
    while positions != [Offset::Offset(3), Offset::Offset(2)] {
        ensure!(Instant::now() < deadline, "it stopped at {positions:?}");
        let record = consumer.poll(Duration::from_millis(50)).transpose()?;
        offsets.extend(record.map(|record| record.offset()));
        let reached = consumer.position()?;
        positions = reached.elements().iter().map(|it| it.offset()).collect();
    }
    ensure!(offsets == [0], "{offsets:?}");
    Ok(())
}

#[test]
fn a_cut_that_cannot_be_had_stops_clients_and_its_cause_is_told() -> Result<()> {
    require!(KCAT);
    let broker = Broker::start_ours(|settings| settings)?;
    let at = broker.bootstrap();
    client::create_topic(at, "t", 1, &[])?;
    client::change(at, "t", 0, "a=1 b=1 c=1")?;
    // Makes the broker load this state before its first record is deleted.
    ensure!(client::read_to_end(at, "t@offsets.0-2", 0, &[])?.len() == 2);
    run(at, "ottla topic trim t --before 1 --yes")?.ok()?;
    for (cut, cause) in [
        ("offsets.0-2", "the oldest cut is"),
        ("20010101T000000Z", "the oldest cut is"),
        ("2999-01-01T00:00:00Z", "lies in the future"),
        ("offsets.0-4", "beyond the end"),
        ("offsets.0-3.1-0", "names 2 partitions"),
    ] {
        run(at, &format!("kcat -C -e -t t@{cut}"))?.fails_with("Invalid topic")?;
        run(at, &format!("ottla consume t@{cut}"))?.fails_with(cause)?;
    }
    ensure!(broker.settings().log_text().contains("lies in the future"));
    run(at, "ottla consume t@yesterday")?.fails_with("a view is named")?;
    Ok(())
}

#[test]
fn groups_of_both_protocols_read_a_view_to_its_end_while_every_broker_dies() -> Result<()> {
    require!(KCAT);
    const KEYS: i64 = 200;
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    let at = &cluster.bootstrap.clone();
    client::create_topic(at, "t", 3, &[])?;
    cluster.wait_until_whole("t")?;
    for partition in 0..3 {
        let changes = (0..2 * KEYS).map(|n| format!("{partition}-{}={n:0500} ", n / 2));
        client::change(at, "t", partition, &(String::from_iter(changes) + "gone"))?;
    }
    let view = format!("t@{}", client::time_between());
    client::change(at, "t", 0, "0-0 later=1")?;
    let mut members = Vec::new();
    for protocol in ["classic", "consumer"] {
        let settings = [
            ("group.id", protocol),
            ("group.protocol", protocol),
            ("auto.offset.reset", "earliest"),
            ("enable.partition.eof", "true"),
            // Prefetch little, so that each new leader has to serve part of the view.
            ("max.partition.fetch.bytes", "5000"),
            ("queued.min.messages", "1"),
            ("fetch.queue.backoff.ms", "5"),
            ("reconnect.backoff.max.ms", "200"),
        ];
        let member = client::consumer(at, &settings)?;
        member.subscribe(&[&view])?;
        members.push((member, Vec::new(), BTreeSet::new()));
    }
    for round in 1..=4 {
        for (member, read, ended) in &mut members {
            let deadline = Instant::now() + 2 * TIMEOUT;
            while ended.len() < 3 && (round == 4 || read.len() < 150 * round as usize) {
                ensure!(Instant::now() < deadline, "{}", cluster.log_tails());
                match member.poll(Duration::from_millis(100)) {
                    Some(Ok(record)) => read.push((record.partition(), record.offset())),
                    Some(Err(KafkaError::PartitionEOF(partition))) => drop(ended.insert(partition)),
                    Some(Err(error)) => ensure!(client::is_transient(&error), "{error}"),
                    None => {}
                }
            }
        }
        if round < 4 {
            cluster.take(round)?.kill()?;
            cluster.begin(round)?;
            cluster.wait_until_ready()?;
            cluster.wait_until_whole("t")?;
            cluster.wait_until_whole("__consumer_offsets")?;
        }
    }
    for ((member, mut read, _), group) in members.into_iter().zip(["classic", "consumer"]) {
        read.sort_by_key(|(partition, _)| *partition);
        let state = (0..3).flat_map(|p| (0..KEYS).map(move |key| (p, 2 * key + 1)));
        ensure!(read == Vec::from_iter(state), "{group} read {read:?}");
        // The first commit may go to a broker that is no longer the coordinator.
        let commit = || member.commit_consumer_state(CommitMode::Sync);
        commit().or_else(|_| commit())?;
        let committed = client::committed(at, group, &view)?;
        ensure!(
            committed
                .values()
                .filter(|(offset, _)| *offset >= 2 * KEYS)
                .count()
                == 3
        );
    }
    Ok(())
}

#[test]
fn the_cluster_and_a_group_are_shown_as_they_were_and_the_group_goes_back() -> Result<()> {
    require!(KCAT);
    let folder = tempfile::tempdir()?;
    let broker = Broker::start(Settings::new(folder.path())?)?;
    let at = &broker.bootstrap().to_owned();
    let ottla = |line: &str| run(at, &format!("ottla {line}"));
    for topic in ["kept", "remade"] {
        client::create_topic(at, topic, 1, &[("retention.ms", "7000000")])?;
        client::change(at, topic, 0, "a=1 b=1 c=1")?;
    }
    ottla("cluster config --set vault.token=sesame")?.ok()?;
    ottla("group seek g --to 1 -t kept -t remade")?.ok()?;
    ottla("group seek g2 --to 2 -t kept")?.ok()?;
    let then = client::time_between();
    client::alter_topic(at, "kept", &[("retention.ms", "9000000")])?;
    client::delete_topic(at, "remade")?;
    client::create_topic(at, "remade", 2, &[])?;
    ottla("group seek g --to end -t kept")?.ok()?;
    ottla("group delete g2 --yes")?.ok()?;
    let _broker = Broker::start(broker.kill()?)?;

    let cluster = ottla(&format!("state cluster --at {then} -o json"))?.json()?;
    ensure!(
        cluster[1]["configs"] == json!({"retention.ms": "7000000"}),
        "{cluster}"
    );
    ensure!(cluster[2]["name"] == "remade" && cluster[2]["partitions"] == 1);
    ensure!(
        cluster[3]["configs"] == json!({"vault.token": null}),
        "{cluster}"
    );
    ensure!(ottla("state cluster -o json")?.json()?[2]["partitions"] == 2);
    ottla("state cluster --at 2999-01-01")?.fails_with("future")?;
    let refusal = ottla("state cluster --at 1d")?.fails_with("the oldest is")?;
    let oldest = refusal
        .split_whitespace()
        .find(|word| word.ends_with('Z'))
        .context("no time")?;
    ensure!(ottla(&format!("state cluster --at {oldest} -o json"))?.json()? == json!([]));

    let rows = ottla(&format!("group describe g g2 --at {then} -o json"))?.json()?;
    let offsets = rows.as_array().into_iter().flatten();
    let offsets = offsets.map(|row| json!([row["committed"], row["committed_now"]]));
    ensure!(
        Value::from_iter(offsets) == json!([[1, 3], [1, null], [2, null]]),
        "{rows}"
    );
    ottla("group describe g --at 1d")?.fails_with("ottla.state.window.ms")?;
    ottla(&format!("group seek h --to-state {then}"))?.fails_with("no committed offsets")?;
    let moved = ottla(&format!("group seek g --to-state {then}"))?;
    ensure!(moved.said.contains("remade is not reset"), "{moved:?}");
    ottla(&format!("group seek g2 --to-state {then}"))?.ok()?;
    ensure!(client::committed(at, "g", "kept")?[&0].0 == 1);
    ensure!(client::committed(at, "g2", "kept")?[&0].0 == 2);
    ensure!(client::committed(at, "g", "remade")?.is_empty());
    Ok(())
}
