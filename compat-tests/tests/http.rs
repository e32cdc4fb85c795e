//! Tests records and groups over HTTP, with requests made by curl and results checked with
//! librdkafka.

use ottla_testkit::require;
use ottla_testkit::wait::{TIMEOUT, until};
use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::Result;
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client;
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::process;
use rdkafka::consumer::Consumer as _;
use serde_json::{Value, json};

#[derive(Clone, Copy)]
pub(crate) struct Http(pub(crate) u16);

impl Http {
    fn curl(self, path: &str, headers: &[&str]) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["-sN", "-m", "60", &format!("127.0.0.1:{}{path}", self.0)]);
        curl.args(headers.iter().flat_map(|header| ["-H", header]));
        curl
    }

    pub(crate) fn ask(
        self,
        method: &str,
        path: &str,
        headers: &[&str],
        body: &str,
    ) -> (u16, Value) {
        let mut curl = self.curl(path, headers);
        curl.args(["-X", method, "-w", "\n%{http_code}", "--data-binary", "@-"]);
        let said = process::run(&mut curl, body.as_bytes()).unwrap().stdout;
        let (body, status) = said.rsplit_once('\n').unwrap();
        (
            status.parse().unwrap(),
            serde_json::from_str(body).unwrap_or_default(),
        )
    }

    #[track_caller]
    pub(crate) fn post(self, path: &str, body: Value, expected: u16) -> Value {
        let (status, answer) = self.ask("POST", path, &[], &body.to_string());
        assert_eq!(status, expected, "{answer}");
        answer
    }

    #[track_caller]
    pub(crate) fn get(self, path: &str) -> Value {
        let (status, answer) = self.ask("GET", path, &[], "");
        assert_eq!(status, 200, "{answer}");
        answer
    }
}

fn quick(settings: Settings) -> Settings {
    settings
        .with("group.initial.rebalance.delay.ms", 0)
        .with("group.consumer.min.heartbeat.interval.ms", 200)
        .with("group.consumer.heartbeat.interval.ms", 200)
}

/// Starts a broker and creates the topic `t`.
fn start(partitions: i32, config: Value) -> Result<(Broker, Http)> {
    let broker = Broker::start_ours(quick)?;
    let http = Http(broker.settings().http_port);
    http.post(
        "/admin/topics",
        json!({"name": "t", "partitions": partitions, "config": config}),
        201,
    );
    Ok((broker, http))
}

/// Builds a request body that sends each number to partition `number % partitions`.
pub(crate) fn numbered(numbers: std::ops::Range<i64>, partitions: i64) -> Value {
    let messages = numbers.map(|number| json!({"value": number, "partition": number % partitions}));
    json!({"messages": messages.collect::<Value>()})
}

pub(crate) fn numbers(records: &Value) -> Vec<i64> {
    let number = |record: &Value| record["value"].as_str().unwrap().parse().unwrap();
    records.as_array().unwrap().iter().map(number).collect()
}

/// Returns a partition's numbers as librdkafka reads them, which includes only committed records.
fn stored(bootstrap: &str, partition: i32) -> Vec<i64> {
    let records = rust_client::read_to_end(bootstrap, "t", partition, &[])
        .unwrap()
        .into_iter();
    records
        .map(|record| serde_json::from_slice(&record.value.unwrap()).unwrap())
        .collect()
}

#[test]
fn a_refused_message_takes_no_other_along_unless_they_are_a_transaction() -> Result<()> {
    require!(CURL);
    let (broker, http) = start(
        1,
        json!({"cleanup.policy": "compact", "max.message.bytes": "1KiB"}),
    )?;
    let good = |number: i64| json!({"key": number, "value": number});
    let large = json!({"key": "k", "value": "x".repeat(2000)});
    let elsewhere = json!({"key": "k", "value": 0, "partition": 1});
    let mixed = json!([good(1), {"value": 0}, good(2), large, elsewhere, good(3)]);
    let told = http.post("/produce/t", json!({"messages": mixed}), 207);
    let told = told["offsets"].as_array().unwrap().iter();
    let codes: Value = told.map(|one| one["error"]["kafka_code"].clone()).collect();
    assert_eq!(codes, json!([null, 87, null, 10, 3, null]));
    http.post(
        "/produce/t",
        json!({"messages": mixed, "transaction_id": "x"}),
        400,
    );
    http.post(
        "/produce/t",
        json!({"messages": [good(4)], "transaction_id": "x"}),
        200,
    );
    http.post("/produce/t?transactional=true", good(0), 400);
    http.post("/produce/t", large, 413);
    http.post("/produce/__transaction_state", good(0), 400);
    let huge = json!({"value": "x".repeat(5 << 20)}).to_string();
    assert_eq!(
        http.ask("POST", "/produce/t", &["transfer-encoding: chunked"], &huge)
            .1["id"],
        "E1603"
    );
    http.post("/produce/t", good(5), 200);
    until(|| numbers(&http.get("/api/v1/topics/t/records")["records"]) == [1, 2, 3, 4, 5]);
    assert_eq!(stored(broker.bootstrap(), 0), [1, 2, 3, 4, 5]);
    let all = http.get("/api/v1/topics/t/records?isolation=read_uncommitted");
    assert_eq!(numbers(&all["records"]), [1, 2, 3, 1, 2, 3, 4, 5]);
    Ok(())
}

#[test]
fn requests_with_one_idempotency_key_write_once_also_at_the_same_time() -> Result<()> {
    require!(CURL);
    let (broker, http) = start(1, json!({}))?;
    let send = move |body| http.ask("POST", "/produce/t", &["idempotency-key: a"], body);
    assert_eq!(send(r#"{"value": 0, "partition": 7}"#).0, 404);
    // All requests reach the frozen broker before it can answer one of them.
    let pid = broker.pid()?.to_string();
    let signal = |name: &str| process::run_ok(Command::new("kill").args([name, &pid]), b"");
    signal("-STOP")?;
    let status = format!("/proc/{pid}/status");
    until(|| std::fs::read_to_string(&status).is_ok_and(|text| text.contains("(stopped)")));
    let request = "POST /produce/t HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
                   idempotency-key: a\r\ncontent-length: 12\r\n\r\n{\"value\": 1}";
    let streams = [(); 8].map(|()| -> Result<TcpStream> {
        let mut stream = TcpStream::connect(("127.0.0.1", http.0))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
        Ok(stream)
    });
    signal("-CONT")?;
    let mut replayed = 0;
    for stream in streams {
        let response = std::io::read_to_string(stream?)?;
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        assert_eq!(serde_json::from_str::<Value>(body)?["offset"], 0);
        replayed += usize::from(head.contains("idempotent-replayed: true"));
    }
    assert_eq!(replayed, 7);
    assert_eq!(send(r#"{"value": 2}"#).0, 422);
    assert_eq!(stored(broker.bootstrap(), 0), [1]);
    assert_eq!(
        http.post("/admin/topics/t/compact", json!({}), 409)["id"],
        "E1609"
    );
    Ok(())
}

#[test]
fn small_portions_bring_each_record_once_and_what_is_not_committed_comes_again() -> Result<()> {
    require!(CURL);
    let (_broker, http) = start(3, json!({}))?;
    http.post("/produce/t", numbered(0..30, 3), 200);
    let take = |max: i32| {
        let path = format!("/consume/t?group=g&max={max}&timeout_ms=30000");
        numbers(&http.get(&path)["messages"])
    };
    let mut taken: Vec<i64> = (0..3).flat_map(|_| take(2)).collect();
    assert_eq!(taken, [0, 3, 1, 4, 2, 5], "partitions take turns");
    assert_eq!(
        http.ask("POST", "/consumers/g/http/offsets", &[], "").0,
        200
    );
    assert_eq!(take(7).len(), 7);
    let again = json!({"consumer_id": "http", "topics": ["t"]});
    http.post("/consumers/g", again, 200);
    taken.extend(take(100));
    taken.sort_unstable();
    assert_eq!(taken, Vec::from_iter(0..30));
    // The consumer gets a short idle timeout only when no further request needs it.
    let brief = json!({"consumer_id": "http", "topics": ["t"], "idle_timeout_ms": 3000});
    http.post("/consumers/g", brief, 200);
    until(|| http.get("/admin/consumer-groups/g")["state"] == "Empty");
    http.post("/consumers/g/http/offsets", json!({}), 404);
    Ok(())
}

#[test]
fn partitions_are_shared_with_librdkafka_in_both_group_protocols() -> Result<()> {
    require!(CURL);
    let (broker, http) = start(4, json!({}))?;
    http.post("/produce/t", numbered(0..4, 4), 200);
    for (group, protocol, is_http_first) in [
        ("a", "classic", true),
        ("b", "consumer", true),
        ("c", "consumer", false),
    ] {
        let other = rust_client::consumer(
            broker.bootstrap(),
            &[("group.id", group), ("group.protocol", protocol)],
        )?;
        let theirs = || {
            other.poll(Duration::from_millis(50));
            let assigned = other.assignment().unwrap();
            Vec::from_iter(
                assigned
                    .elements()
                    .iter()
                    .map(|one| i64::from(one.partition())),
            )
        };
        let join = || {
            http.post(
                &format!("/consumers/{group}"),
                json!({"consumer_id": "h", "topics": ["t"]}),
                200,
            )
        };
        if is_http_first {
            join();
        }
        other.subscribe(&["t"])?;
        if !is_http_first {
            until(|| theirs().len() == 4);
            join();
        }
        until(|| theirs().len() == 2);
        let mut ours = BTreeSet::new();
        until(|| {
            ours.extend(numbers(
                &http.get(&format!("/consume/t?group={group}"))["messages"],
            ));
            theirs().len() == 2 && ours.len() >= 2
        });
        assert!(
            theirs().iter().all(|one| !ours.contains(one)),
            "{group}: {ours:?}"
        );
        let offsets = format!("/consumers/{group}/h/offsets");
        http.post(
            &offsets,
            json!({"offsets": [{"partition": theirs()[0], "offset": 1}]}),
            409,
        );
        http.post(
            &offsets,
            json!({"offsets": [{"partition": ours.first(), "offset": 100}]}),
            200,
        );
        assert_eq!(
            http.ask("DELETE", &format!("/consumers/{group}/h"), &[], "")
                .0,
            204
        );
        until(|| theirs().len() == 4);
    }
    Ok(())
}

#[test]
fn a_stop_ends_streams_and_memberships_and_events_go_on_where_they_were() -> Result<()> {
    require!(CURL);
    let folder = tempfile::tempdir()?;
    let broker = Broker::start(quick(Settings::new(folder.path())?).with("num.partitions", 2))?;
    let http = Http(broker.settings().http_port);
    http.post("/produce/t", numbered(0..2, 2), 200);
    http.get("/consume/t?group=g");
    let (path, events) = ("/api/v1/topics/t/stream", "accept: text/event-stream");
    let mut curl = http.curl(path, &[events]).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(curl.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);
    assert_eq!(lines.next().unwrap(), "id: 0:1,1:1");
    http.post("/produce/t", numbered(2..3, 2), 200);
    assert!(lines.any(|line| line == "id: 0:2,1:1"));
    let _again = Broker::start(broker.stop()?)?;
    assert!(lines.any(|line| line == "event: problem"));
    assert!(curl.wait()?.success());
    until(|| http.ask("GET", "/ready", &[], "").0 == 200);
    assert_eq!(http.get("/admin/consumer-groups/g")["state"], "Empty");
    http.post("/produce/t", numbered(3..5, 2), 200);
    let mut resumed = http.curl(
        &format!("{path}?until=end"),
        &[events, "last-event-id: 0:2,1:1"],
    );
    let said = process::run_ok(&mut resumed, b"")?.stdout;
    let records = said.split_once("event: end").unwrap().0.lines();
    let records =
        records.filter_map(|line| serde_json::from_str::<Value>(line.strip_prefix("data: ")?).ok());
    assert_eq!(numbers(&records.collect()), [4, 3]);
    Ok(())
}

#[test]
fn any_broker_serves_the_cluster_and_a_leader_that_freezes_or_dies_costs_no_request() -> Result<()>
{
    require!(CURL);
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    let [one, two] = [1, 2].map(|number| Http(cluster.settings(number).http_port));
    let topic = r#"{"name": "t", "partitions": 3}"#;
    until(|| one.ask("POST", "/admin/topics", &[], topic).0 == 201);
    cluster.wait_until_whole("t")?;
    one.post("/produce/t", numbered(0..3, 3), 200);
    let pid = cluster.pid(2)?.to_string();
    let signal = |name: &str| process::run_ok(Command::new("kill").args([name, &pid]), b"");
    signal("-STOP")?;
    one.post("/produce/t", numbered(3..6, 3), 200);
    signal("-CONT")?;
    cluster.wait_until_whole("t")?;
    let take = || numbers(&two.get("/consume/t?group=g")["messages"]);
    let mut taken = BTreeSet::from_iter(take());
    // The writer continues until the kill, and then for twenty more rounds.
    let (report_kill, killed) = mpsc::channel();
    let writer = std::thread::spawn(move || {
        let (mut round, mut end) = (2, i64::MAX);
        while round < end {
            one.post("/produce/t", numbered(round * 3..round * 3 + 3, 3), 200);
            round += 1;
            if killed.try_recv().is_ok() {
                end = round + 20;
            }
        }
        end
    });
    let mut has = |count: usize| {
        taken.extend(take());
        taken.len() >= count
    };
    until(|| has(15));
    cluster.take(3)?.kill()?;
    report_kill.send(())?;
    let rounds = writer.join().unwrap();
    until(|| has(rounds as usize * 3));
    for partition in 0..3 {
        let expected = (i64::from(partition)..rounds * 3).step_by(3);
        assert_eq!(
            stored(&cluster.bootstrap, partition),
            Vec::from_iter(expected)
        );
    }
    until(|| {
        take();
        two.ask("POST", "/consumers/g/http/offsets", &[], "").0 == 200
            && one.get("/admin/consumer-groups")["groups"][0]["lag"] == 0
    });
    assert_eq!(
        one.get("/admin/topics/t")["partitions"][2]["end_offset"],
        rounds
    );
    let overview = one.get("/api/v1/cluster");
    assert_eq!(overview["verdict"], "degraded");
    assert!(
        overview["reasons"]
            .to_string()
            .contains("Broker 3 is offline"),
        "{overview}"
    );
    cluster.take(2)?.kill()?;
    until(|| one.get("/api/v1/cluster")["verdict"] == "unavailable");
    Ok(())
}

#[test]
fn scrapes_of_many_partitions_share_an_answer_but_not_for_ever() -> Result<()> {
    require!(CURL);
    let broker = Broker::start_ours(|settings| {
        settings
            .with("ottla.metrics.partition.limit", 1)
            .with("num.partitions", 2)
    })?;
    let http = Http(broker.settings().http_port);
    let scrape = || broker.http_get("/metrics").unwrap().1;
    let mut before = String::new();
    until(|| {
        before = scrape();
        http.post("/produce/t", json!({"value": 1}), 200);
        scrape() == before
    });
    until(|| scrape() != before);
    Ok(())
}
