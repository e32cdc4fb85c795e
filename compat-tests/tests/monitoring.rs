//! Tests monitoring: a real Prometheus scrapes three brokers under load and runs the dashboards'
//! queries, spans reach a collector, and unmodified clients push their metrics.

use ottla_testkit::ports::free_port;
use ottla_testkit::require;
use ottla_testkit::wait::eventually;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::tools::Tools;
use ottla_compat_tests::{rust_client as client, wire};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::{cache, root, run, run_ok};
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{Offset, TopicPartitionList};
use serde_json::{Value, json};

use crate::http::{Http, numbered};

const DASHBOARDS: [&str; 5] = ["cluster", "producers", "consumers", "queues", "replication"];

/// A child process that is killed on drop.
struct Beside(Child);

impl Drop for Beside {
    fn drop(&mut self) {
        let _already_gone = self.0.kill();
        let _reaped = self.0.wait();
    }
}

/// One of the programs that `scripts/setup --all` takes out of Prometheus' package.
fn program(name: &str) -> Command {
    let mut command = Command::new(cache().join("prometheus/usr/bin").join(name));
    command.current_dir(root().join("docker/prometheus"));
    command
}

fn read(path: &str) -> Result<String> {
    Ok(fs::read_to_string(root().join(path))?)
}

fn get(port: u16, path: &str, parameters: &[&str]) -> Result<String> {
    let mut curl = Command::new("curl");
    curl.args(["-sSG", &format!("http://127.0.0.1:{port}{path}")]);
    curl.args(parameters.iter().flat_map(|one| ["--data-urlencode", one]));
    Ok(run_ok(&mut curl, b"")?.stdout)
}

fn kcat(bootstrap: &str, arguments: &str, input: &str) -> Result<()> {
    let mut kcat = Command::new("kcat");
    kcat.args(["-b", bootstrap]).args(arguments.split(' '));
    run_ok(&mut kcat, input.as_bytes()).map(drop)
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

struct Prometheus {
    port: u16,
    _process: Beside,
}

impl Prometheus {
    /// Starts Prometheus with the compose file's configuration, except for the addresses and
    /// intervals.
    fn start(folder: &Path, cluster: &Cluster) -> Result<Prometheus> {
        let mut config = read("docker/prometheus/prometheus.yml")?.replace("5s", "1s");
        for (number, name) in (1..).zip(["ottla:8080", "ottla-2:8080", "ottla-3:8080"]) {
            config = config.replace(
                name,
                &format!("127.0.0.1:{}", cluster.settings(number).http_port),
            );
        }
        fs::write(folder.join("prometheus.yml"), config)?;
        fs::write(
            folder.join("alerts.yml"),
            read("docker/prometheus/alerts.yml")?,
        )?;
        let port = free_port()?;
        let process = program("prometheus")
            .current_dir(folder)
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=series"])
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Prometheus {
            port,
            _process: Beside(process),
        })
    }

    /// Waits until the query returns a number.
    fn finds(&self, query: &str) -> Result<()> {
        eventually(|| {
            let answer = get(self.port, "/api/v1/query", &[&format!("query={query}")])?;
            let answer: Value = serde_json::from_str(&answer)?;
            let found = items(&answer["data"]["result"]).any(|one| one["value"][1] != "NaN");
            ensure!(found, "{query}: {answer}");
            Ok(())
        })
    }
}

/// Returns Grafana's queries for a dashboard's panels and variables, with "All" selected.
fn queries(name: &str) -> Result<Vec<String>> {
    let uid = format!("commitlog-{name}");
    let mut text = read(&format!("docker/grafana/dashboards/{uid}.json"))?;
    for (variable, value) in [
        ("$job", "ottla"),
        ("$topic", ".*"),
        ("$group", ".*"),
        ("$__rate_interval", "5m"),
    ] {
        text = text.replace(variable, value);
    }
    let dashboard: Value = serde_json::from_str(&text)?;
    ensure!(dashboard["uid"] == uid);
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    let of_panels = targets.filter_map(|target| Some(target["expr"].as_str()?.to_owned()));
    let of_variables = items(&dashboard["templating"]["list"]).filter_map(|variable| {
        let inner = variable["query"].as_str()?.strip_prefix("label_values(")?;
        let (series, label) = inner.strip_suffix(')')?.rsplit_once(", ")?;
        Some(format!(
            "count by ({label}) ({series}) unless count({series})"
        ))
    });
    let all: Vec<String> = of_panels.chain(of_variables).collect();
    ensure!(all.len() > 12, "{uid}: {all:?}");
    Ok(all)
}

/// Writes ten records with timestamps of an hour ago to each of three partitions, and lets the
/// groups read four.
fn fall_behind(bootstrap: &str, topic: &str, replicas: &str) -> Result<()> {
    let mut create = Command::new(ottla_binary()?);
    create.args([
        "topic",
        "create",
        topic,
        "-p",
        "3",
        "--replication-factor",
        replicas,
        "-b",
        bootstrap,
    ]);
    run_ok(&mut create, b"")?;
    let producer: FutureProducer =
        client::config(bootstrap, &[("enable.idempotence", "true")]).create()?;
    let mut offsets = TopicPartitionList::new();
    for partition in 0..3 {
        for _ in 0..10 {
            let record = FutureRecord::<(), _>::to(topic)
                .payload("x")
                .partition(partition)
                .timestamp(client::an_hour_ago_ms());
            client::wait(producer.send(record, None))?.map_err(|(error, _)| error)?;
        }
        offsets.add_partition_offset(topic, partition, Offset::Offset(4))?;
    }
    for group in ["billing", "a \"name\" \\ of\ntwo lines"] {
        let consumer = client::consumer(bootstrap, &[("group.id", group)])?;
        eventually(|| Ok(consumer.commit(&offsets, CommitMode::Sync)?))?;
    }
    Ok(())
}

/// Checks cluster-wide sums: each record, partition and offset must be counted once under each
/// metric name.
fn check_numbers(prometheus: &Prometheus, topic: &str) -> Result<()> {
    for (name, sum) in [
        ("commitlog_messages_produced_total", 30),
        ("kafka_server_brokertopicmetrics_messagesin_total", 30),
        ("kafka_topic_partition_current_offset", 30),
        // Follower fetches, and reads that measure the lag, do not count as consumed.
        ("commitlog_messages_consumed_total", 0),
        ("commitlog_consumer_lag", 36),
        ("kafka_consumergroup_lag", 36),
        ("kafka_consumergroup_lag_sum", 36),
    ] {
        prometheus.finds(&format!("sum({name}{{topic='{topic}'}}) == {sum}"))?;
    }
    prometheus.finds(&format!(
        "count(ottla_consumer_lag_seconds{{topic='{topic}'}} > 3600 < 4000) == 6"
    ))
}

/// Lets a share group accept two of nine records. Its lag must be counted once, although the
/// brokers report its members, its partitions and its records separately.
fn check_share_group(prometheus: &Prometheus, http: Http) -> Result<()> {
    let topic = json!({"name": "jobs", "partitions": 3, "replication_factor": 3});
    http.post("/admin/topics", topic, 201);
    http.post("/produce/jobs", numbered(0..9, 3), 200);
    for _ in 0..2 {
        eventually(|| {
            let (_, taken) = http.ask("GET", "/queues/mailers/jobs?from=start", &[], "");
            let accept = json!({"accept": [taken["messages"][0]["receipt"]]}).to_string();
            let (status, answer) = http.ask("POST", "/queues/mailers/jobs", &[], &accept);
            ensure!(status == 200, "{taken} {answer}");
            Ok(())
        })?;
    }
    prometheus.finds("sum(commitlog_consumer_lag{group='mailers'}) == 7")?;
    prometheus.finds("count(kafka_consumergroup_members{consumergroup='mailers'}) == 1")?;
    prometheus.finds("sum(ottla_share_records_total{event='accepted'}) == 2")
}

/// The dashboard offers a queue that has never had a worker, and no group of another type.
fn check_abandoned_queue(prometheus: &Prometheus, bootstrap: &str) -> Result<()> {
    let mut seek = Command::new(ottla_binary()?);
    seek.args("group seek abandoned --share --topic jobs --to start -b".split(' '));
    run_ok(seek.arg(bootstrap), b"")?;
    let groups = queries("queues")?.pop().context("no variable")?;
    prometheus.finds(&format!("count({groups}) == 2"))?;
    prometheus.finds("sum(commitlog_consumer_lag{group='abandoned'}) == 9")
}

fn check_format(broker: &Settings) -> Result<()> {
    let text = get(broker.http_port, "/metrics", &[])?;
    ensure!(text.contains("commitlog_replication_lag_ms{"));
    // promtool requires the unit seconds, but this metric's name must stay as it is.
    let text = text.replace("commitlog_replication_lag_ms", "commitlog_replication_lag");
    let checked = run(
        program("promtool").args(["check", "metrics"]),
        text.as_bytes(),
    )?;
    ensure!(checked.status.success(), "{}", checked.all());
    Ok(())
}

#[test]
fn prometheus_has_the_right_numbers_of_a_cluster_and_data_for_every_panel() -> Result<()> {
    require!(CURL, KCAT, PROMETHEUS);
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    let prometheus = Prometheus::start(folder.path(), &cluster)?;
    let bootstrap = &cluster.bootstrap.clone();
    fall_behind(bootstrap, "alone", "1")?;
    fall_behind(bootstrap, "copied", "3")?;
    check_numbers(&prometheus, "alone")?;
    check_numbers(&prometheus, "copied")?;
    for partition in 0..3 {
        kcat(
            bootstrap,
            &format!("-P -t copied -p {partition}"),
            &"x\n".repeat(1000),
        )?;
    }
    kcat(bootstrap, "-C -t copied -e", "")?;
    prometheus.finds("sum(commitlog_messages_consumed_total) == 3030")?;
    prometheus.finds("sum(ottla_metadata_lag_records) == 0")?;
    check_share_group(&prometheus, Http(cluster.settings(1).http_port))?;
    check_abandoned_queue(&prometheus, bootstrap)?;
    for dashboard in DASHBOARDS {
        queries(dashboard)?
            .iter()
            .try_for_each(|query| prometheus.finds(query))?;
    }
    let alerts = read("docker/prometheus/alerts.yml")?;
    let words = alerts.split(|c: char| !c.is_ascii_lowercase() && c != '_');
    let families = ["ottla_", "kafka_", "commitlog_"];
    let mut names = words.filter(|word| families.iter().any(|family| word.starts_with(family)));
    names.try_for_each(|name| prometheus.finds(name))?;
    check_format(cluster.settings(cluster.places("copied")?[0].leader))?;

    cluster.take(3)?.kill()?;
    for query in [
        "ALERTS{alertname='OttlaBrokerDown'}",
        "ALERTS{alertname='OttlaUnderReplicated'}",
        "ALERTS{alertname='OttlaPartitionsOffline'}",
        "sum(kafka_topic_partition_under_replicated_partition{topic='copied'}) == 3",
        "sum(kafka_server_replicamanager_underreplicatedpartitions) \
         == sum(kafka_topic_partition_under_replicated_partition)",
        "sum(kafka_server_replicamanager_isrshrinks_total) >= 3",
        "count(commitlog_consumer_lag{topic='alone'}) == 4 \
         unless count(kafka_consumergroup_lag_sum{topic='alone'})",
    ] {
        prometheus.finds(query)?;
    }
    Ok(())
}

#[test]
fn every_alert_fires_when_it_should_and_has_its_line_in_the_runbook() -> Result<()> {
    require!(PROMETHEUS);
    run_ok(
        program("promtool").args(["check", "config", "prometheus.yml"]),
        b"",
    )?;
    run_ok(
        program("promtool").args(["test", "rules", "alerts.test.yml"]),
        b"",
    )?;
    let (page, tested) = (
        read("docs/operate/troubleshooting.md")?,
        read("docker/prometheus/alerts.test.yml")?,
    );
    for rule in read("docker/prometheus/alerts.yml")?
        .split("- alert: ")
        .skip(1)
    {
        let name = rule.lines().next().context("a name")?;
        let (_, runbook) = rule.split_once("runbook: ").context("a runbook")?;
        let row = format!("| `{name}` | {} |", runbook.trim().trim_matches('"'));
        // An alert for a health id is named in the row of that id. The others have their own row.
        let is_listed = page.contains(&row) || page.contains(&format!("<br>`{name}`"));
        ensure!(is_listed && tested.contains(name), "{row}");
    }
    Ok(())
}

fn traced(settings: Settings, port: u16) -> Settings {
    let settings = settings.with("ottla.traces.endpoint", format!("http://127.0.0.1:{port}"));
    settings
        .with("ottla.traces.sample.ratio", 1)
        .with("ottla.log.format", "json")
}

/// The first line of JSON that has all fields of `wanted`.
fn line_with(text: &str, wanted: &Value) -> Result<Value> {
    let fields = wanted.as_object().context("an object")?;
    let mut lines = text.lines().flat_map(serde_json::from_str::<Value>);
    let found = lines.find(|line| fields.iter().all(|(name, value)| line[name] == *value));
    found.with_context(|| format!("no {wanted} in {text}"))
}

#[test]
fn a_record_is_traced_from_its_producer_to_its_consumer_and_a_log_line_names_its_trace()
-> Result<()> {
    require!(KCAT, PYTHON_CLIENTS);
    let folder = tempfile::tempdir()?;
    let spans = folder.path().join("spans");
    let mut collector = Command::new(cache().join("clients/python/bin/python"));
    collector.arg(root().join("compat-tests/clients/collector.py"));
    let _collector = Beside(collector.stdout(fs::File::create(&spans)?).spawn()?);
    let port = eventually(|| Ok(fs::read_to_string(&spans)?.trim().parse()?))?;
    let mut cluster = Cluster::planned_on(folder.path(), 3, |one| Ok(traced(one, port)))?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let span = |wanted: Value| eventually(|| line_with(&fs::read_to_string(&spans)?, &wanted));

    let sender = "0123456789abcdef0123456789abcdef-00000000000000aa";
    let before = UNIX_EPOCH.elapsed()?.as_nanos() as u64;
    let arguments = format!("-P -t orders -z gzip -H traceparent=00-{sender}-01");
    kcat(&cluster.bootstrap, &arguments, &"x".repeat(1000))?;
    kcat(&cluster.bootstrap, "-C -t orders -c 1", "")?;
    let produce = span(json!({"name": "produce", "links": [sender], "error": null}))?;
    assert_eq!(produce["service.name"], "ottla");
    assert_eq!(produce["kind"], "SPAN_KIND_SERVER");
    let step =
        |of: &Value, name| span(json!({"name": name, "trace": of["trace"], "parent": of["span"]}));
    let (append, replicate) = (step(&produce, "append")?, step(&produce, "replicate")?);
    assert_eq!(produce["messaging.operation.name"], "produce");
    assert_eq!(append["messaging.operation.name"], "append");
    assert_eq!(append["messaging.destination.name"], "orders");
    assert_eq!(append["messaging.kafka.offset"], 0);
    let after = UNIX_EPOCH.elapsed()?.as_nanos() as u64;
    let times = [
        &json!(before),
        &produce["began"],
        &append["ended"],
        &replicate["began"],
        &produce["ended"],
        &json!(after),
    ];
    assert!(times.map(Value::as_u64).is_sorted(), "{times:?}");
    for name in ["replica fetch", "fetch"] {
        let read = step(&span(json!({"name": name, "error": null}))?, "read")?;
        assert_eq!(read["messaging.batch.message_count"], 1);
    }

    let leader = cluster.settings(cluster.places("orders")?[0].leader);
    let mut damaged = wire::record_batch(&[b"x"]);
    *damaged.last_mut().context("bytes")? ^= 1;
    wire::Raw::connect(&format!("127.0.0.1:{}", leader.port))?
        .call(&wire::produce_request("orders", 0, &damaged))?;
    let refused = span(json!({"error": "CORRUPT_MESSAGE"}))?;
    let ids = json!({"trace_id": refused["trace"], "span_id": refused["span"]});
    line_with(&leader.log_text(), &ids).map(drop)
}

#[test]
fn a_collector_that_never_answers_costs_spans_and_nothing_else() -> Result<()> {
    require!(KCAT);
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let port = silent.local_addr()?.port();
    let broker = Broker::start_ours(|one| traced(one, port))?;
    let one_by_one = "-P -t orders -X batch.num.messages=1";
    kcat(broker.bootstrap(), one_by_one, &"x\n".repeat(10_000))?;
    assert_eq!(
        client::watermarks(broker.bootstrap(), "orders", 0)?,
        (0, 10_000)
    );
    eventually(|| {
        let (_, text) = broker.http_get("/metrics")?;
        ensure!(!text.contains("ottla_trace_spans_total{outcome=\"dropped\"} 0"));
        ensure!(
            broker
                .settings()
                .log_text()
                .contains("could not send spans to")
        );
        Ok(())
    })?;
    broker.stop().map(drop)
}

/// Waits until a client with this software name has pushed a positive value for the named metric.
fn pushed(broker: &Broker, software: &str, name: &str) -> Result<()> {
    eventually(|| {
        let answer = get(broker.settings().http_port, "/api/v1/clients", &[])?;
        let answer: Value = serde_json::from_str(&answer)?;
        let alike = items(&answer["clients"]).filter(|client| client["software"] == software);
        let mut metrics = alike.flat_map(|client| items(&client["metrics"]));
        let is_it = |one: &Value| {
            one["name"]
                .as_str()
                .is_some_and(|all| all.starts_with(name))
        };
        ensure!(
            metrics.any(|one| is_it(one) && one["value"].as_f64() > Some(0.0)),
            "no {name} of {software}: {answer}"
        );
        Ok(())
    })
}

#[test]
fn java_and_librdkafka_push_the_metrics_that_a_subscription_asks_for() -> Result<()> {
    require!(JAVA);
    let broker = Broker::start_ours(|one| one)?;
    let bootstrap = broker.bootstrap();
    let is_offered = || anyhow::Ok(wire::api_versions(bootstrap)?.iter().any(|api| api.0 == 71));
    assert!(!is_offered()?);
    let mut tools = Tools::start(bootstrap)?;
    let alter = "--alter --entity-type client-metrics --entity-name all";
    tools.call(
        "configs",
        &format!("{alter} --add-config metrics=*,interval.ms=200"),
    )?;
    let listed = tools.call("configs", "--describe --entity-type client-metrics")?;
    assert!(
        listed.contains("interval.ms=200") && is_offered()?,
        "{listed}"
    );

    client::create_topic(bootstrap, "orders", 1, &[])?;
    let producer: FutureProducer = client::config(bootstrap, &[]).create()?;
    let send =
        || client::wait(producer.send(FutureRecord::<(), _>::to("orders").payload("x"), None));
    ensure!(send()?.is_ok());
    let java = std::thread::spawn(move || {
        let two = "--topic orders --partition 0 --offset 0 --max-messages 2 --timeout-ms 120000";
        tools.call("console", two).map(|_| tools)
    });
    let connections = "org.apache.kafka.producer.connection.creation.total";
    pushed(&broker, "librdkafka", connections)?;
    let records = "org.apache.kafka.consumer.fetch.manager.records.consumed.total{topic=orders}";
    pushed(&broker, "apache-kafka-java", records)?;
    ensure!(send()?.is_ok());
    let mut tools = java.join().expect("the consumer ends")?;
    tools.call(
        "configs",
        &format!("{alter} --delete-config metrics,interval.ms"),
    )?;
    assert!(!is_offered()?);
    Ok(())
}
