//! Tests of replication throttles, of reading from followers and of Kafka's tools for moves and
//! voters, with real brokers and clients.

use ottla_compat_tests::tools::Tools;
use ottla_testkit::require;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::upgrade::ottla_ok;
use ottla_testkit::broker::Settings;
use ottla_testkit::wait::until_true;
use rdkafka::admin::{NewTopic, TopicReplication};
use rdkafka::consumer::Consumer as _;
use rdkafka::{Offset, TopicPartitionList};

fn start(folder: &std::path::Path, adapt: impl Fn(Settings) -> Settings) -> Result<Cluster> {
    let mut cluster = Cluster::planned_on(folder, 3, |settings| Ok(adapt(settings)))?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    Ok(cluster)
}

/// Waits until `follower` has fetched 40 times from broker 1, which is enough for 40 MiB without a
/// throttle. Each write to the new `topic` is acknowledged only after such a fetch.
fn wait_for_fetches(bootstrap: &str, follower: i32, topic: &str) -> Result<()> {
    let (admin, replicas) = (client::admin(bootstrap)?, [&[1, follower][..]]);
    let wanted = NewTopic::new(topic, 1, TopicReplication::Variable(&replicas));
    let created = client::wait(admin.create_topics([&wanted], &client::options()))??;
    ensure!(created[0].is_ok(), "{created:?}");
    let one_by_one = [
        ("acks", "all"),
        ("batch.num.messages", "1"),
        ("max.in.flight", "1"),
    ];
    let records = vec![client::value_record(b"v"); 40];
    client::produce(bootstrap, topic, 0, &records, &one_by_one).map(drop)
}

#[test]
fn each_throttle_holds_a_move_back_until_it_is_lifted_and_never_a_replica_in_sync() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let cluster = start(folder.path(), |settings| settings)?;
    let b = &cluster.bootstrap;
    let run = |arguments: &str| ottla_ok(b, arguments);
    let records = vec![client::value_record(&[7; 1 << 19]); 40];
    for (topic, scope, key) in [
        ("own", "", "ottla.move.max.bytes.per.second"),
        ("leader", " --broker 1", "leader.replication.throttled.rate"),
        (
            "follower",
            " --broker 3",
            "follower.replication.throttled.rate",
        ),
    ] {
        let listed = format!("-c {topic}.replication.throttled.replicas=*");
        let listed = if scope.is_empty() {
            "-c retention.ms=-1"
        } else {
            &listed
        };
        run(&format!("topic create {topic} -p 1 -r 2 {listed}"))?;
        run(&format!("topic move {topic} -p 0 --to 1,2 --wait"))?;
        client::produce(b, topic, 0, &records, &[])?;
        run(&format!("cluster config{scope} --set {key}=1024"))?;
        run(&format!("topic move {topic} -p 0 --to 1,3"))?;
        // These 20 MiB need broker 2, which is in sync. They take hours at the throttled rate.
        client::produce(b, topic, 0, &records, &[("acks", "all")])?;
        wait_for_fetches(b, 3, &format!("beside-{topic}"))?;
        let moves: serde_json::Value = serde_json::from_str(&run("cluster moves -o json")?)?;
        ensure!(
            moves[0]["bytes_left"].as_u64() > Some(30 << 20),
            "{key}: {moves}"
        );
        run(&format!("cluster config{scope} --reset {key}"))?;
        run("cluster moves --wait")?;
        until_true("broker 3 has replaced broker 2", || {
            Ok(cluster.places(topic)?[0].in_sync == [1, 3])
        })?;
    }
    Ok(())
}

/// Returns the number of threads with which a broker follows broker 1.
fn fetchers_of_broker_1(pid: u32) -> Result<usize> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let names = threads.filter_map(|it| std::fs::read_to_string(it.path().join("comm")).ok());
    Ok(names.filter(|name| name.starts_with("follow-1")).count())
}

#[test]
fn the_number_of_fetchers_changes_while_a_follower_replicates() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let cluster = start(folder.path(), |settings| settings)?;
    let b = &cluster.bootstrap;
    let (admin, replicas) = (client::admin(b)?, [&[1, 2, 3][..]; 6]);
    let wanted = NewTopic::new("t", 6, TopicReplication::Variable(&replicas));
    let wanted = wanted.set("min.insync.replicas", "3");
    let created = client::wait(admin.create_topics([&wanted], &client::options()))??;
    ensure!(created[0].is_ok(), "{created:?}");
    let records = [client::value_record(b"v")];
    for (value, threads) in [(3, 3), (0, 1), (2, 2)] {
        let arguments = format!("cluster config --set num.replica.fetchers={value}");
        ottla_ok(b, &arguments)?;
        until_true("broker 2 has that many fetchers", || {
            Ok(fetchers_of_broker_1(cluster.pid(2)?)? == threads)
        })?;
        for partition in 0..6 {
            client::produce(b, "t", partition, &records, &[("acks", "all")])?;
        }
    }
    Ok(())
}

/// Returns the number of records that a broker has served to consumers of the topic.
fn served(broker: &Settings) -> Result<f64> {
    let metrics =
        ottla_testkit::http::get(&format!("127.0.0.1:{}", broker.http_port), "/metrics")?.1;
    let lines = metrics
        .lines()
        .filter(|line| line.starts_with("commitlog_messages_consumed_total{topic=\"t\""));
    Ok(lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum())
}

#[test]
fn a_consumer_reads_each_commit_from_its_rack_and_returns_to_the_leader_without_it() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = start(folder.path(), |settings| {
        let rack = settings.folder.file_name().unwrap().display().to_string();
        let selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
        // A follower that learned of a commit only with its next fetch would take this long.
        settings
            .with("replica.fetch.wait.max.ms", 25_000)
            .with("broker.rack", rack)
            .with("replica.selector.class", selector)
    })?;
    let b = &cluster.bootstrap.clone();
    ottla_ok(b, "topic create t -p 1")?;
    ottla_ok(b, "topic move t -p 0 --to 1,2,3 --wait")?;
    let produce = || client::produce(b, "t", 0, &[client::value_record(b"v")], &[("acks", "all")]);
    produce()?;
    let consumer = client::consumer(b, &[("client.rack", "3"), ("fetch.wait.max.ms", "25000")])?;
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_offset("t", 0, Offset::Beginning)?;
    consumer.assign(&partitions)?;
    let receive = || {
        let mut polls = (0..150).filter_map(|_| consumer.poll(Duration::from_millis(100)));
        ensure!(polls.any(|polled| polled.is_ok()), "no record arrived");
        Ok(())
    };
    for _ in 0..3 {
        receive()?;
        produce()?;
    }
    receive()?;
    let counts = [served(cluster.settings(1))?, served(cluster.settings(3))?];
    ensure!(counts == [0.0, 4.0], "{counts:?}");

    cluster.take(3)?.kill()?;
    produce()?;
    receive()
}

#[test]
fn kafkas_tools_throttle_a_reassignment_and_change_the_voters() -> Result<()> {
    require!(JAVA);
    let folder = tempfile::tempdir()?;
    let cluster = start(folder.path(), |settings| settings)?;
    let b = &cluster.bootstrap;
    let mut tools = Tools::start(b)?;
    let mut expect = |tool: &str, arguments: &str, wanted: &str| {
        let printed = tools.call(tool, arguments)?;
        ensure!(printed.contains(wanted), "{arguments}: {printed}");
        Ok(())
    };
    ottla_ok(b, "topic create t -p 1 -r 1")?;
    ottla_ok(b, "topic move t -p 0 --to 1 --wait")?;
    client::produce(
        b,
        "t",
        0,
        &vec![client::value_record(&[7; 1 << 19]); 40],
        &[],
    )?;
    let plan = folder.path().join("plan.json");
    std::fs::write(
        &plan,
        r#"{"partitions":[{"topic":"t","partition":0,"replicas":[2]}]}"#,
    )?;
    let plan = format!("--reassignment-json-file {}", plan.display());
    expect(
        "reassign",
        &format!("{plan} --execute --throttle 1024"),
        "Successfully started",
    )?;
    wait_for_fetches(b, 2, "beside")?;
    expect("reassign", &format!("{plan} --verify"), "still in progress")?;
    let faster = format!("{plan} --execute --additional --throttle 1000000000");
    expect("reassign", &faster, "1000000000 B/s")?;
    ottla_ok(b, "cluster moves --wait")?;
    expect(
        "reassign",
        &format!("{plan} --verify"),
        "Clearing broker-level throttles",
    )?;

    let is_voter = || {
        anyhow::Ok(
            ottla_ok(b, "cluster voter list")?
                .matches("observer")
                .count()
                == 0,
        )
    };
    let remove = "remove-controller -i 3 -d AAAAAAAAAAAAAAAAAAAAAg";
    expect("quorum", remove, "Removed")?;
    until_true("node 3 is an observer", || Ok(!is_voter()?))?;
    expect("quorum", remove, "VoterNotFound")?;
    let node = cluster.settings(3);
    let mut lines = Vec::from_iter(
        node.properties
            .iter()
            .map(|(key, value)| format!("{key}={value}")),
    );
    lines.push(format!("log.dirs={}", node.data().display()));
    lines.push("process.roles=broker,controller".to_owned());
    let config = folder.path().join("3.properties");
    std::fs::write(&config, lines.join("\n"))?;
    expect(
        "quorum",
        &format!("--command-config {} add-controller", config.display()),
        "Added controller 3",
    )?;
    until_true("node 3 is a voter", is_voter)
}
