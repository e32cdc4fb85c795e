//! The commands for recoveries on real nodes: elections, reassignments, and `kafka-configs` on a
//! controller.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, Producer};
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::ports::free_port;
use ottla_testkit::process;
use ottla_testkit::wait::until_true;

/// Starts three nodes with two log directories each, and a topic `t` with one partition.
fn start(folder: &std::path::Path) -> Result<Cluster> {
    let mut cluster = Cluster::planned_on(folder, 3, |settings| {
        let data = settings.data().display().to_string();
        Ok(settings.with("log.dirs", format!("{data},{data}2")))
    })?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    client::create_topic(&cluster.bootstrap, "t", 1, &[("min.insync.replicas", "1")])?;
    cluster.wait_until_whole("t")?;
    Ok(cluster)
}

/// Returns the command for a file, saved as Windows saves it, that gives `t-0` these fields.
fn reassignment(cluster: &Cluster, fields: &str) -> Result<String> {
    let file = cluster.settings(1).folder.join("moves.json");
    let entry = format!(r#"{{"topic":"t","partition":0,{fields}}}"#);
    fs::write(
        &file,
        format!("\u{feff}{{\"version\":1,\r\n\"partitions\":[{entry}]}}\r\n"),
    )?;
    Ok(format!("cluster reassign {} --wait", file.display()))
}

fn produce(cluster: &Cluster, value: &str) -> Result<()> {
    let producer = Producer::retrying(&cluster.bootstrap)?;
    producer.send_value("t", 0, value.as_bytes())?;
    producer.flush(Duration::from_secs(120))?;
    ensure!(producer.deliveries.first_error().is_none());
    Ok(())
}

fn until_led_by(cluster: &Cluster, leader: i32, in_sync: usize) -> Result<()> {
    until_true("the partition has the expected leader and ISR", || {
        let places = cluster.places("t").unwrap_or_default();
        Ok(places
            .iter()
            .any(|it| (it.leader, it.in_sync.len()) == (leader, in_sync)))
    })
    .with_context(|| cluster.log_tails())
}

#[test]
fn kafkas_file_moves_a_partition_to_its_brokers_and_directories() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let cluster = start(folder.path())?;
    produce(&cluster, "one")?;
    for (fields, cause) in [
        (r#""replicas":[9]"#, "broker 9 is not registered"),
        (
            r#""replicas":[1],"log_dirs":["/absent"]"#,
            "no working log directory",
        ),
    ] {
        let refused = ottla(&cluster.bootstrap, &reassignment(&cluster, fields)?)?;
        ensure!(
            !refused.status.success() && refused.all().contains(cause),
            "{}",
            refused.all()
        );
    }
    ensure!(cluster.places("t")?[0].in_sync.len() == 3);
    ottla_ok(
        &cluster.bootstrap,
        &reassignment(&cluster, r#""replicas":[1]"#)?,
    )?;

    let second = [3, 1].map(|number| format!("{}2", cluster.settings(number).data().display()));
    let fields = format!(r#""replicas":[3,1],"log_dirs":{second:?}"#);
    ottla_ok(&cluster.bootstrap, &reassignment(&cluster, &fields)?)?;
    for directory in second {
        ensure!(fs::exists(format!("{directory}/t-0"))?, "{directory}");
    }
    until_led_by(&cluster, 3, 2)?;
    ensure!(client::read_all(&cluster.bootstrap, "t", 0)?.len() == 1);
    Ok(())
}

#[test]
fn an_offline_partition_gets_a_leader_only_with_consent_and_its_preferred_one_later() -> Result<()>
{
    let folder = tempfile::tempdir()?;
    let mut cluster = start(folder.path())?;
    let third = format!("127.0.0.1:{}", cluster.settings(3).port);
    ottla_ok(&third, &reassignment(&cluster, r#""replicas":[1,2]"#)?)?;
    until_led_by(&cluster, 1, 2)?;
    produce(&cluster, "kept")?;
    cluster.take(2)?.stop()?;
    until_led_by(&cluster, 1, 1)?;
    produce(&cluster, "lost")?;
    cluster.take(1)?.kill()?;
    cluster.begin(2)?;
    cluster.wait_until_ready()?;
    until_true("health recommends the election", || {
        Ok(ottla(&third, "cluster health")?
            .all()
            .contains("cluster elect --unclean"))
    })?;

    ensure!(!ottla(&third, "cluster elect --unclean")?.status.success());
    ensure!(!ottla(&third, "cluster elect t")?.status.success());
    ensure!(ottla_ok(&third, "cluster elect --unclean --dry-run")?.contains("NEEDED"));
    ensure!(ottla_ok(&third, "cluster elect t:0 --unclean --yes")?.contains("ELECTED"));
    until_led_by(&cluster, 2, 1)?;
    ensure!(client::read_all(&third, "t", 0)?.len() == 1);
    let (_, metrics) = cluster.broker(2)?.http_get("/metrics")?;
    ensure!(metrics.contains("uncleanleaderelections_total 1"));

    cluster.begin(1)?;
    cluster.wait_until_ready()?;
    until_true("the first replica is in sync, and is elected", || {
        Ok(ottla(&third, "cluster elect")?.status.success())
    })?;
    until_led_by(&cluster, 1, 2)
}

#[test]
fn a_controller_changes_the_configuration_of_a_stopped_broker() -> Result<()> {
    let (folder, other) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let cluster = Cluster::start(folder.path(), 2)?;
    let mut properties = cluster.settings(1).properties.iter();
    let (key, voters) = properties
        .find(|(key, _)| key.ends_with(".voters"))
        .context("voters")?;
    let settings = Settings::new(other.path())?
        .with("node.id", 3)
        .with("process.roles", "broker")
        .with("controller.listener.names", "CONTROLLER")
        .with(key, voters);
    Broker::start(settings.clone())?.stop()?;

    let mut command = Command::new(ottla_binary()?);
    command
        .args("kafka-configs --alter --broker 3 --add-config log.retention.ms=7654321".split(' '));
    command
        .arg("--bootstrap-controller")
        .args(voters.rsplit('@').next());
    let output = process::run(&mut command, b"")?;
    ensure!(output.status.success(), "{}", output.all());
    let _broker = Broker::start(settings)?;
    until_true("the broker has the value", || {
        Ok(ottla(&cluster.bootstrap, "cluster config --broker 3")?
            .all()
            .contains("log.retention.ms"))
    })
}

#[test]
fn a_further_controller_listener_serves_tools_on_every_node() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::planned(folder.path(), 2)?;
    let ports = [free_port()?, free_port()?];
    for (number, port) in (1..).zip(ports) {
        let settings = cluster.settings_mut(number);
        let mut properties = settings.properties.iter();
        let (_, listeners) = properties
            .find(|(key, _)| key == "listeners")
            .context("listeners")?;
        *settings = settings
            .clone()
            .with("listeners", format!("ADMIN://127.0.0.1:{port},{listeners}"))
            .with("controller.listener.names", "CONTROLLER,ADMIN");
        cluster.begin(number)?;
    }
    cluster.wait_until_ready()?;
    for port in ports {
        let value = format!("{port}000");
        let arguments = format!(
            "kafka-configs --bootstrap-controller 127.0.0.1:{port} --alter --broker 1 \
             --add-config log.retention.bytes={value}"
        );
        let output = process::run(
            Command::new(ottla_binary()?).args(arguments.split(' ')),
            b"",
        )?;
        ensure!(output.status.success(), "{}", output.all());
        until_true(
            "the broker has the value, and this listener leads to it",
            || {
                let mut command = Command::new(ottla_binary()?);
                command.args(
                    "kafka-configs --describe --all --broker 1 --bootstrap-controller".split(' '),
                );
                let output = process::run(command.arg(format!("127.0.0.1:{port}")), b"")?;
                Ok(output.stdout.contains(&value))
            },
        )?;
    }
    Ok(())
}

#[test]
fn a_restarted_controller_serves_no_tool_until_it_has_caught_up() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::planned(folder.path(), 2)?;
    let settings = cluster.settings_mut(1);
    let mut values = settings.properties.iter();
    let address = values.find_map(|(_, value)| value.split_once("CONTROLLER://"));
    let address = address.context("the controller listener")?.1.to_owned();
    *settings = settings
        .clone()
        .with("process.roles", "controller")
        .with("listeners", format!("CONTROLLER://{address}"));
    (1..=2).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    // A controller starts without a quorum only if it has stored a commit index, which it does
    // when the term changes. This forces a new term, whichever node has won the first election.
    drop(cluster.take(2)?);
    until_true("the controller does not lead", || {
        let (_, page) = cluster.broker(1)?.http_get("/metrics")?;
        Ok(page.contains("kafka_controller_kafkacontroller_activecontrollercount 0"))
    })?;
    cluster.begin(2)?;
    cluster.wait_until_ready()?;

    (1..=2).try_for_each(|number| cluster.take(number).map(drop))?;
    cluster.begin(1)?;
    // The port is bound early, and a node that is still starting would be silent in any case.
    cluster.wait_until_ready()?;

    let mut tool = TcpStream::connect(address)?;
    let api_versions = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0];
    tool.write_all(&api_versions)?;
    tool.set_read_timeout(Some(Duration::from_secs(2)))?;
    let read = tool.read_exact(&mut [0; 4]).map_err(|error| error.kind());
    ensure!(
        read == Err(ErrorKind::WouldBlock),
        "it did not wait for a quorum: {read:?}"
    );
    cluster.begin(2)?;
    tool.set_read_timeout(Some(Duration::from_secs(120)))?;
    Ok(tool.read_exact(&mut [0; 4])?)
}
