//! Tests three brokers: leaders are killed, frozen and stopped under load, a disk is lost, and a
//! single broker grows into a cluster. No acknowledged record may be lost, duplicated or reordered,
//! and the replicas must be byte-identical.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::{Cluster, places_at};
use ottla_compat_tests::numbers::{self, PARTITIONS, TOPIC};
use ottla_compat_tests::rust_client::{self as client, Producer};
use ottla_compat_tests::wire::{self, Raw};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::ports::free_port;
use ottla_testkit::process::tracer_of;
use ottla_testkit::require;
use ottla_testkit::wait::{eventually, let_pass, pace, until_true};
use rdkafka::consumer::Consumer as _;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The fault to inject into the leader of the first partition.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    /// The process is paused until other brokers have replaced it, and resumes still acting as the
    /// leader.
    Freeze,
    Stop,
}

/// Returns the number of rounds, which `OTTLA_CLUSTER_ROUNDS` overrides.
fn rounds() -> usize {
    let wanted = std::env::var("OTTLA_CLUSTER_ROUNDS").ok();
    wanted.and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn signal(pid: u32, name: &str) -> Result<()> {
    let status = Command::new("kill")
        .args([name, &pid.to_string()])
        .status()?;
    ensure!(status.success(), "no signal {name} for {pid}");
    Ok(())
}

fn strike(cluster: &mut Cluster, fault: Fault) -> Result<()> {
    let leader = cluster.places(TOPIC)?[0].leader;
    println!("{fault:?} of broker {leader}");
    match fault {
        Fault::Kill => {
            cluster.take(leader)?.kill()?;
            cluster.wait_until_replaced(leader, TOPIC)?;
        }
        Fault::Stop => {
            cluster.take(leader)?.stop()?;
        }
        Fault::Freeze => {
            let pid = cluster.pid(leader)?;
            signal(pid, "-STOP")?;
            let replaced = cluster.wait_until_replaced(leader, TOPIC);
            return signal(pid, "-CONT").and(replaced);
        }
    }
    cluster.begin(leader)
}

#[test]
fn leaders_that_die_freeze_or_stop_cost_nothing_acknowledged() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    // A new cluster starts at the newest level of `ottla.version`.
    use ottla_compat_tests::upgrade::{NEWEST_LEVEL, expect_status};
    expect_status(&cluster.bootstrap, NEWEST_LEVEL, &["ready"; 3])?;
    client::create_topic(&cluster.bootstrap, TOPIC, PARTITIONS, &[])?;
    cluster.wait_until_whole(TOPIC)?;
    let producer = Producer::retrying(&cluster.bootstrap)?;
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let sender = scope.spawn(|| numbers::send(&producer, &next, &stop));
        let struck: Result<()> = (0..rounds()).try_for_each(|_| {
            for fault in [Fault::Kill, Fault::Freeze, Fault::Stop, Fault::Kill] {
                numbers::wait_for_more(&producer, 3_000)?;
                strike(&mut cluster, fault)?;
                cluster.wait_until_ready()?;
                cluster.wait_until_whole(TOPIC)?;
            }
            Ok(())
        });
        stop.store(true, Ordering::Relaxed);
        sender.join().expect("the sender does not panic")?;
        struck
    })?;
    producer.flush(Duration::from_secs(60))?;
    let stored = numbers::read(&cluster.bootstrap)?;
    let acknowledged = numbers::check(&producer.deliveries.all(), &stored)?;
    let sent = next.load(Ordering::Relaxed) as usize;
    let stored: usize = stored.iter().map(Vec::len).sum();
    ensure!(
        stored == sent && acknowledged == sent && sent > 1_000,
        "{sent} sent, {acknowledged} acknowledged, {stored} stored"
    );
    for number in 1..=3 {
        cluster.take(number)?.kill()?;
    }
    cluster.check_replicas(TOPIC, PARTITIONS)
}

#[test]
fn a_freeze_of_three_seconds_changes_no_leader() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let cluster = Cluster::start(folder.path(), 3)?;
    client::create_topic(&cluster.bootstrap, TOPIC, 1, &[])?;
    cluster.wait_until_whole(TOPIC)?;
    let leader = cluster.places(TOPIC)?[0].leader;
    signal(cluster.pid(leader)?, "-STOP")?;
    let_pass(Duration::from_secs(3));
    signal(cluster.pid(leader)?, "-CONT")?;
    let records = [client::value_record(b"v")];
    client::produce(&cluster.bootstrap, TOPIC, 0, &records, &[("acks", "all")])?;
    cluster.wait_until_whole(TOPIC)?;
    ensure!(cluster.places(TOPIC)?[0].leader == leader);
    Ok(())
}

#[test]
fn one_broker_becomes_three_and_a_lost_disk_fills_itself() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::planned(folder.path(), 3)?;
    // Start as a single broker: the same directory, with a configuration that lists no other nodes.
    let mut alone: Settings = cluster.settings(1).clone();
    alone.properties = vec![("node.id".to_owned(), "1".to_owned())];
    let single = Broker::start(alone)?;
    client::produce(
        single.bootstrap(),
        "old",
        0,
        &[client::value_record(b"kept")],
        &[],
    )?;
    let group = client::consumer(single.bootstrap(), &[("group.id", "g")])?;
    let mut position = rdkafka::TopicPartitionList::new();
    position.add_partition_offset("old", 0, rdkafka::Offset::Offset(1))?;
    group.commit(&position, rdkafka::consumer::CommitMode::Sync)?;
    drop(group);
    single.stop()?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    // The single broker's offsets topic is now replicated to all brokers.
    cluster.wait_until_whole("__consumer_offsets")?;
    let kept = client::read_all(&cluster.bootstrap, "old", 0)?;
    ensure!(kept.len() == 1 && kept[0].value.as_deref() == Some(&b"kept"[..]));

    client::create_topic(&cluster.bootstrap, TOPIC, 1, &[])?;
    let records: Vec<_> = (0..1_000)
        .map(|n: i32| client::value_record(n.to_string().as_bytes()))
        .collect();
    client::produce(&cluster.bootstrap, TOPIC, 0, &records, &[("acks", "all")])?;
    let lost = cluster.places(TOPIC)?[0].leader;
    let settings = cluster.take(lost)?.kill()?;
    std::fs::remove_dir_all(settings.data())?;
    cluster.begin(lost)?;
    cluster.wait_until_ready()?;
    cluster.wait_until_whole(TOPIC)?;

    // With only a minority of the brokers running, writes fail with an error. The cluster recovers
    // without intervention.
    let others: Vec<i32> = (1..=3).filter(|number| *number != lost).collect();
    for number in &others {
        cluster.take(*number)?.kill()?;
    }
    let alone = format!("127.0.0.1:{}", cluster.settings(lost).port);
    let hasty = Producer::new(&alone, &[("message.timeout.ms", "3000"), ("acks", "all")])?;
    hasty.send_value(TOPIC, 0, b"to a minority")?;
    hasty.flush(client::TIMEOUT)?;
    let refused = hasty.deliveries.first_error();
    refused.context("a minority has acknowledged a record")?;
    others
        .iter()
        .try_for_each(|number| cluster.begin(*number))?;
    cluster.wait_until_ready()?;
    cluster.wait_until_whole(TOPIC)?;
    client::produce(&cluster.bootstrap, TOPIC, 0, &records, &[("acks", "all")])?;
    for number in 1..=3 {
        cluster.take(number)?.kill()?;
    }
    cluster.check_replicas(TOPIC, 1)
}

/// Runs a CLI command against the cluster, and returns its exit code and output.
fn ottla(bootstrap: &str, arguments: &[&str]) -> Result<(i32, String)> {
    let mut command = Command::new(ottla_binary()?);
    let output = command.args(["-b", bootstrap]).args(arguments).output()?;
    let said = [output.stdout, output.stderr].concat();
    let code = output.status.code().context("an exit code")?;
    Ok((code, String::from_utf8(said)?))
}

#[test]
fn controllers_may_be_apart_and_a_topic_gets_more_replicas() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let port = free_port()?;
    let node = |id: i32, role: &str| -> Result<Settings> {
        let folder = folder.path().join(id.to_string());
        std::fs::create_dir(&folder)?;
        Ok(Settings::new(&folder)?
            .with("node.id", id)
            .with("process.roles", role)
            // The cluster must detect an exited process without waiting for its session to end.
            .with("broker.session.timeout.ms", 600_000)
            .with("controller.listener.names", "CONTROLLER")
            .with(
                "controller.quorum.bootstrap.servers",
                format!("127.0.0.1:{port}"),
            ))
    };
    let listener = format!("CONTROLLER://127.0.0.1:{port}");
    let mut controller = Broker::begin(node(1, "controller")?.with("listeners", listener))?;
    let mut brokers = [
        Broker::begin(node(2, "broker")?)?,
        Broker::begin(node(3, "broker")?)?,
    ];
    controller.wait_until_ready()?;
    brokers.iter_mut().try_for_each(Broker::wait_until_ready)?;
    let bootstrap = brokers[1].bootstrap().to_owned();
    client::create_topic(&bootstrap, "t", 2, &[])?;
    let records: Vec<_> = (0..500)
        .map(|n: i32| client::value_record(n.to_string().as_bytes()))
        .collect();
    client::produce(&bootstrap, "t", 0, &records, &[])?;

    let ok = |arguments: &[&str]| {
        let (code, said) = ottla(&bootstrap, arguments)?;
        ensure!(code == 0, "{arguments:?}: {code}: {said}");
        Ok(said)
    };
    ok(&["topic", "alter", "t", "--replicas", "2"])?;
    // Health accepts a new replica that is still copying, so only the ISR shows that it is done.
    until_true("the second replicas are in sync", || {
        let places = places_at(&bootstrap, "t")?;
        Ok(places.iter().filter(|it| it.in_sync.len() == 2).count() == 2)
    })?;
    eventually(|| ok(&["cluster", "health"]))?;
    let digest = ok(&["topic", "digest", "t", "-o", "csv"])?;
    ensure!(
        digest.matches("SAME").count() == 4 && digest.contains(",500,"),
        "{digest}"
    );
    ok(&["cluster", "can-stop", "2"])?;

    let [gone, _stays] = brokers;
    gone.kill()?;
    eventually(|| {
        let (code, said) = ottla(&bootstrap, &["cluster", "can-stop", "3"])?;
        ensure!(
            code == 8 && said.contains("would have no leader"),
            "{code}: {said}"
        );
        Ok(())
    })?;
    ensure!(client::read_all(&bootstrap, "t", 0)?.len() == 500);
    Ok(())
}

#[test]
fn a_broker_joins_the_only_voter() -> Result<()> {
    for roles in ["broker,controller", "controller"] {
        let folders = [tempfile::tempdir()?, tempfile::tempdir()?];
        let address = format!("127.0.0.1:{}", free_port()?);
        let node = |id: usize, roles: &str| -> Result<Settings> {
            Ok(Settings::new(folders[id - 1].path())?
                .with("node.id", id)
                .with("process.roles", roles)
                .with("controller.listener.names", "CONTROLLER")
                .with("controller.quorum.voters", format!("1@{address}")))
        };
        let mut voter = node(1, roles)?;
        voter
            .properties
            .retain(|(key, _)| key != "advertised.listeners");
        let mut listeners = format!("CONTROLLER://{address}");
        if roles.contains("broker") {
            listeners += &format!(",PLAINTEXT://127.0.0.1:{}", voter.port);
        }
        let _voter = Broker::begin(voter.with("listeners", listeners))?;
        let broker = Broker::start(node(2, "broker")?).context(roles)?;
        let (code, said) = ottla(broker.bootstrap(), &["produce", "t", "hello"])?;
        ensure!(code == 0, "{roles}: {said}");
    }
    Ok(())
}

/// Delays every sync of the broker's metadata log thread by two seconds, which is longer than the
/// session timeout and the election timeout.
fn slow_down_controller(pid: u32) -> Result<Child> {
    let mut threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let name = |thread: &std::fs::DirEntry| std::fs::read_to_string(thread.path().join("comm"));
    let thread = threads.find(|thread| name(thread).is_ok_and(|name| name.trim() == "controller"));
    let delay = "inject=fdatasync:delay_enter=2000000";
    let mut strace = Command::new("strace");
    strace.args([
        "-qq",
        "-o",
        "/dev/null",
        "-e",
        "fdatasync",
        "-e",
        delay,
        "-p",
    ]);
    let thread = thread.context("its thread")?.file_name();
    let tracer = strace.arg(&thread).spawn()?;
    let thread = thread.to_string_lossy().parse()?;
    until_true("strace attaches", || Ok(tracer_of(thread)?.is_some()))?;
    Ok(tracer)
}

#[test]
fn slow_syncs_of_the_metadata_log_cause_no_election_and_end_no_lease() -> Result<()> {
    require!(STRACE_ATTACH);
    let folder = tempfile::tempdir()?;
    let cluster = Cluster::start(folder.path(), 3)?;
    client::create_topic(&cluster.bootstrap, TOPIC, 1, &[])?;
    cluster.wait_until_whole(TOPIC)?;
    let leader = cluster.places(TOPIC)?[0].leader;
    let mut connection = Raw::connect(&format!("127.0.0.1:{}", cluster.settings(leader).port))?;
    let mut request = wire::produce_request(TOPIC, 0, &wire::record_batch(&[b"v"]));
    let acks = request.windows(4).position(|bytes| bytes == [0xff; 4]);
    request[acks.context("no id, and acks=all")? + 2..][..2].copy_from_slice(&1i16.to_be_bytes());
    let term = || {
        let (_, page) = cluster.broker(1)?.http_get("/metrics")?;
        let mut lines = page.lines();
        let line = lines.find(|line| line.starts_with("kafka_server_raft_metrics_current_epoch"));
        line.map(str::to_owned).context("no term")
    };
    let before = term()?;
    let tracers = (1..=3).map(|number| slow_down_controller(cluster.pid(number)?));
    let tracers = tracers.collect::<Result<Vec<_>>>()?;
    let began = Instant::now();
    let went: Result<()> = std::thread::scope(|scope| {
        let change = scope.spawn(|| client::create_topic(&cluster.bootstrap, "slow", 1, &[]));
        while !change.is_finished() {
            let (error, _) = wire::produce_result(&connection.call(&request)?, TOPIC)?;
            ensure!(error == 0, "acks=1 got error {error}");
            pace(Duration::from_millis(20));
        }
        change.join().expect("no panic")
    });
    for mut tracer in tracers {
        tracer.kill()?;
        tracer.wait()?;
    }
    went?;
    ensure!(began.elapsed() > Duration::from_secs(2), "no sync was slow");
    ensure!(term()? == before, "an election\n{}", cluster.log_tails());
    Ok(())
}
