//! Tests share groups over HTTP with curl, and what the group routes, `/metrics` and `/health` say
//! about them and about streams groups.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::wire::{self, Bytes};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::run_ok;
use ottla_testkit::require;
use ottla_testkit::wait::{eventually, until, until_true};
use serde_json::{Value, json};

use crate::http::{Http, numbered, numbers};

const QUEUE: &str = "/queues/g/t";
const GROUP: &str = "/admin/consumer-groups/g";

/// Starts a broker with `count` numbered records in the topic `t`. Group `g` gets the `settings`,
/// and locks that outlast the test unless the settings shorten them.
fn start(partitions: i64, count: i64, settings: &[&str]) -> Result<(Broker, Http)> {
    let broker = Broker::start_ours(|one: Settings| {
        one.with("group.share.min.record.lock.duration.ms", 1_000)
            .with("group.share.max.record.lock.duration.ms", 600_000)
            .with("group.share.record.lock.duration.ms", 600_000)
            .with("share.coordinator.state.topic.num.partitions", 2)
    })?;
    let http = Http(broker.settings().http_port);
    let topic = json!({"name": "t", "partitions": partitions});
    http.post("/admin/topics", topic, 201);
    http.post("/produce/t", numbered(0..count, partitions), 200);
    for setting in settings {
        configure(&broker, setting)?;
    }
    Ok((broker, http))
}

fn configure(broker: &Broker, setting: &str) -> Result<()> {
    let mut command = Command::new(ottla_binary()?);
    command.args(["group", "config", "g", "--set", setting]);
    run_ok(command.args(["-b", broker.bootstrap()]), b"").map(drop)
}

/// Waits for records and returns them.
fn take(http: Http, query: &str) -> Result<Value> {
    eventually(|| {
        let taken = http.get(&format!("{QUEUE}?from=start&timeout_ms=2000&{query}"));
        ensure!(taken["messages"][0].is_object(), "no records");
        Ok(taken["messages"].clone())
    })
}

fn acknowledge(http: Http, kind: &str, record: &Value, expected: u16) -> Value {
    http.post(QUEUE, json!({kind: [record["receipt"]]}), expected)
}

/// Waits until `/metrics` has each of these lines.
fn has_metrics(broker: &Broker, lines: &[&str]) -> Result<()> {
    eventually(|| {
        let (_, text) = broker.http_get("/metrics")?;
        for wanted in lines {
            let name = wanted.split(['{', ' ']).next().unwrap_or_default();
            let found = Vec::from_iter(text.lines().filter(|line| line.starts_with(name)));
            ensure!(found.contains(wanted), "no {wanted} in {found:#?}");
        }
        Ok(())
    })
}

/// Returns the number of ShareFetch requests that the broker has answered.
fn share_fetches(broker: &Broker) -> Result<u64> {
    let series = r#"ottla_request_latency_seconds_count{request="ShareFetch"} "#;
    let (_, text) = broker.http_get("/metrics")?;
    let count = text.lines().find_map(|line| line.strip_prefix(series));
    Ok(count.context("no ShareFetch was counted")?.parse()?)
}

fn has_counted(broker: &Broker, event: &str, count: u64) -> Result<()> {
    let line = format!(r#"ottla_share_records_total{{group="g",event="{event}"}} {count}"#);
    has_metrics(broker, &[&line])
}

#[test]
fn each_acknowledgement_has_its_effect_its_result_and_its_metric() -> Result<()> {
    require!(CURL);
    let (broker, http) = start(1, 6, &["share.delivery.count.limit=2"])?;
    let first = take(http, "max=4")?;
    assert_eq!(numbers(&first), [0, 1, 2, 3]);
    assert_eq!(first[0]["delivery_count"], 1);
    assert!((300_000..=600_000).contains(&first[0]["lock_ms"].as_u64().unwrap()));
    let of = |index: usize| &first[index]["receipt"];
    let all = json!({"renew": [of(0)], "release": [of(1)], "accept": [of(2)], "reject": [of(3)]});
    let done = http.post(QUEUE, all, 200);
    assert_eq!(done["results"][0], json!({"receipt": of(2)}));
    assert!(done["results"][3]["lock_ms"].as_u64() > Some(300_000));

    let again = take(http, "")?;
    assert_eq!(
        (numbers(&again), &again[0]["delivery_count"]),
        (vec![1], &json!(2))
    );
    // The receipt of the first delivery must not acknowledge the second one.
    assert_eq!(acknowledge(http, "accept", &first[1], 409)["id"], "E1236");
    let mixed = json!({"accept": [of(2)], "release": [again[0]["receipt"]]});
    let mixed = http.post(QUEUE, mixed, 207);
    assert_eq!(mixed["results"][0]["error"]["status"], 409);
    assert_eq!(mixed["results"][1].get("error"), None);
    http.post(QUEUE, json!({"accept": ["0-0"]}), 400);
    http.post(QUEUE, json!({"accept": [of(0)], "reject": [of(0)]}), 400);
    for (event, count) in [
        ("acquired", 5),
        ("accepted", 1),
        ("released", 2),
        ("rejected", 1),
        ("renewed", 1),
        ("delivery_limit_reached", 1),
    ] {
        has_counted(&broker, event, count)?;
    }

    // Record 0 holds the start offset, and the records 1 to 3 above it are finished.
    let lag = r#"commitlog_consumer_lag{group="g",topic="t",partition="0"} 3.0"#;
    let members = |count| format!(r#"kafka_consumergroup_members{{consumergroup="g"}} {count}.0"#);
    let stable = r#"ottla_groups{type="share",state="Stable"} 1.0"#;
    has_metrics(
        &broker,
        &[lag, &members(1), stable, "ottla_share_sessions 1.0"],
    )?;
    let group = http.get(GROUP);
    assert_eq!(
        (&group["type"], &group["lag"]),
        (&json!("share"), &json!(3))
    );
    assert_eq!(group["members"][0]["client_id"], "http-t");
    let reset = format!("{GROUP}/reset");
    http.post(&reset, json!({"to": "4"}), 409);
    assert_eq!(http.ask("DELETE", QUEUE, &[], "").0, 204);
    acknowledge(http, "accept", &first[0], 404);
    has_metrics(&broker, &[lag, &members(0), "ottla_share_sessions 0.0"])?;
    let listed = http.get("/admin/consumer-groups?topic=t");
    let row = &listed["groups"][0];
    assert_eq!((&row["type"], &row["lag"]), (&json!("share"), &json!(3)));

    http.post(&reset, json!({"to": "2"}), 200);
    assert_eq!(numbers(&take(http, "max=9")?), [2, 3, 4, 5]);
    assert_eq!(http.ask("DELETE", QUEUE, &[], "").0, 204);
    assert_eq!(
        http.ask("DELETE", &format!("{GROUP}/offsets/t"), &[], "").0,
        204
    );
    assert_eq!(http.get(GROUP)["offsets"], json!([]));
    assert_eq!(http.ask("DELETE", GROUP, &[], "").0, 204);
    assert_eq!(http.ask("GET", GROUP, &[], "").0, 404);
    Ok(())
}

#[test]
fn clients_that_work_at_once_get_every_record_exactly_once() -> Result<()> {
    require!(CURL);
    const COUNT: i64 = 120;
    let (_broker, http) = start(2, COUNT, &["share.auto.offset.reset=earliest"])?;
    let done = std::sync::Mutex::new(Vec::new());
    let work = |worker: &str| {
        let queue = format!("{QUEUE}?worker={worker}");
        until(|| {
            let taken = http.get(&format!("{queue}&max=7&timeout_ms=200"));
            let taken = &taken["messages"];
            let receipts = taken.as_array().unwrap().iter().map(|one| &one["receipt"]);
            http.post(&queue, json!({"accept": Vec::from_iter(receipts)}), 200);
            let mut done = done.lock().unwrap();
            done.extend(numbers(taken));
            done.len() >= COUNT as usize
        });
    };
    std::thread::scope(|scope| {
        for worker in ["a", "a", "b", "c"] {
            scope.spawn(move || work(worker));
        }
    });
    let done = done.into_inner().unwrap();
    assert_eq!(done.len(), COUNT as usize);
    assert_eq!(BTreeSet::from_iter(done), BTreeSet::from_iter(0..COUNT));
    assert_eq!(http.get(GROUP)["lag"], 0);
    Ok(())
}

#[test]
fn a_disconnected_client_and_an_expired_lock_lose_nothing_and_an_idle_worker_leaves() -> Result<()>
{
    require!(CURL);
    let (broker, http) = start(1, 1, &[])?;
    acknowledge(http, "accept", &take(http, "")?[0], 200);
    configure(&broker, "share.record.lock.duration.ms=1000")?;
    let before = share_fetches(&broker)?;
    let mut gone = TcpStream::connect(("127.0.0.1", http.0))?;
    write!(
        gone,
        "GET {QUEUE}?timeout_ms=30000 HTTP/1.1\r\nHost: localhost\r\n\r\n"
    )?;
    // A worker fetches only for a waiting request, and does so in short steps.
    until_true("the poll waits", || Ok(share_fetches(&broker)? > before))?;
    assert_eq!(
        http.get(&format!("{QUEUE}?timeout_ms=0"))["messages"],
        json!([])
    );
    drop(gone);
    http.post("/produce/t", numbered(1..2, 1), 200);
    let late = take(http, "")?;
    assert_eq!(numbers(&late), [1]);

    let again = take(http, "")?;
    assert_eq!(numbers(&again), [1]);
    assert!(again[0]["delivery_count"].as_i64() > late[0]["delivery_count"].as_i64());
    acknowledge(http, "accept", &late[0], 409);
    until(|| http.get(GROUP)["state"] == "Empty");
    assert_eq!(http.get(GROUP)["lag"], 1);
    let (_, text) = broker.http_get("/metrics")?;
    assert!(text.contains(r#"event="lock_expired"}"#));
    assert!(!text.contains(r#"event="lock_expired"} 0"#));
    Ok(())
}

#[test]
fn dead_letters_that_cannot_be_written_are_a_health_problem_until_the_topic_exists() -> Result<()> {
    require!(CURL);
    let (broker, http) = start(1, 2, &["errors.deadletterqueue.topic.name=dlq.t"])?;
    acknowledge(http, "reject", &take(http, "")?[0], 200);
    let problem =
        |count| format!(r#"ottla_health_problems{{problem="dead_letters_blocked"}} {count}.0"#);
    has_metrics(
        &broker,
        &[&problem(1), "ottla_share_dead_letters_waiting 1.0"],
    )?;
    let (_, health) = http.ask("GET", "/health", &[], "");
    assert_eq!(health["status"], "degraded");
    let named = "group g on t-0 waits for topic dlq.t: it does not exist";
    assert!(health.to_string().contains(named), "{health}");

    let config = json!({"errors.deadletterqueue.group.enable": "true"});
    http.post(
        "/admin/topics",
        json!({"name": "dlq.t", "config": config}),
        201,
    );
    has_counted(&broker, "dead_letter_written", 1)?;
    has_metrics(
        &broker,
        &[&problem(0), "ottla_share_dead_letters_waiting 0.0"],
    )
}

#[test]
fn a_queue_refuses_what_it_cannot_serve() -> Result<()> {
    require!(CURL);
    let (_broker, http) = start(1, 1, &[])?;
    http.post("/admin/topics", json!({"name": "u"}), 201);
    http.post(
        "/consumers/c",
        json!({"consumer_id": "c", "topics": ["t"]}),
        200,
    );
    take(http, "worker=w")?;
    for (path, status) in [
        ("/queues/g/missing", 404),
        ("/queues/g/t?max=0", 400),
        ("/queues/g/t?from=yesteryear", 400),
        ("/queues/g/u?worker=w", 409),
        ("/queues/c/t", 409),
        ("/queues/c/t?from=start", 409),
    ] {
        let (got, answer) = http.ask("GET", path, &[], "");
        assert_eq!(got, status, "{path}: {answer}");
    }
    Ok(())
}

/// Builds the StreamsGroupHeartbeat with which member `m` of process `p` joins group `g`. Its one
/// subtopology, `0`, reads the topic `t`.
fn streams_join() -> Vec<u8> {
    let text = |bytes: Bytes, letter: u8| bytes.raw(&[2, letter]);
    let (null, empty, one, no_tags) = (0, 1, 2, 0);
    let ids = text(text(wire::header(88, 0, 1).raw(&[no_tags]), b'g'), b'm');
    let member = ids.i32(0).i32(0).raw(&[null, null]).i32(60_000);
    let subtopology = text(member.i8(1).i32(0).raw(&[one]), b'0');
    let topology = text(subtopology.raw(&[one]), b't').raw(&[empty; 5]);
    let tasks = topology.raw(&[no_tags; 2]).raw(&[empty; 3]);
    let rest = text(tasks, b'p').i8(-1).raw(&[empty, null, null]).i8(0);
    rest.raw(&[no_tags]).framed()
}

#[test]
fn a_streams_group_shows_its_tasks_its_offsets_and_its_lag() -> Result<()> {
    require!(CURL);
    let (broker, http) = start(2, 6, &["streams.initial.rebalance.delay.ms=0"])?;
    let mut seek = Command::new(ottla_binary()?);
    seek.args("group seek g --topic t --to 1 -b".split(' '));
    run_ok(seek.arg(broker.bootstrap()), b"")?;
    let mut member = wire::Raw::connect(broker.bootstrap())?;
    let group = eventually(|| {
        member.call(&streams_join())?;
        let group = http.get(GROUP);
        let active = json!([{"subtopology": "0", "partitions": [0, 1]}]);
        ensure!(group["members"][0]["tasks"]["active"] == active, "{group}");
        Ok(group)
    })?;
    assert_eq!(
        (&group["type"], &group["lag"]),
        (&json!("streams"), &json!(4))
    );
    let listed = http.get("/admin/consumer-groups?topic=t");
    assert_eq!(listed["groups"][0]["type"], "streams");
    let lines = [
        r#"commitlog_consumer_lag{group="g",topic="t",partition="1"} 2.0"#,
        r#"kafka_consumergroup_members{consumergroup="g"} 1.0"#,
        r#"ottla_groups{type="streams",state="Stable"} 1.0"#,
    ];
    has_metrics(&broker, &lines)
}

#[test]
fn a_receipt_of_a_worker_that_has_left_does_not_act_on_a_later_delivery() -> Result<()> {
    require!(CURL);
    let (_broker, http) = start(1, 1, &[])?;
    let first = take(http, "")?;
    assert_eq!(http.ask("DELETE", QUEUE, &[], "").0, 204);
    let second = take(http, "")?;
    acknowledge(http, "release", &first[0], 409);
    acknowledge(http, "accept", &second[0], 200);
    Ok(())
}
