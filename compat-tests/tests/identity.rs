//! Real nodes whose identity is contested: a founder that has lost its disk, the flags of
//! `kafka-storage format`, and two processes with one `node.id`.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::ports::free_port;
use ottla_testkit::process;
use ottla_testkit::wait::{eventually, until_true};

const CLUSTER_ID: &str = "lo5bX3riSueL7dd7JAQWJA";
const SECOND_CLUSTER: &str = "hold a second cluster";

/// Returns a node whose controller listens on `port` and whose bootstrap server is on `bootstrap`.
fn node(folder: &Path, id: i32, port: u16, bootstrap: u16) -> Result<Settings> {
    let folder = tempfile::tempdir_in(folder)?.keep();
    let settings = Settings::new(&folder)?;
    let client = format!("PLAINTEXT://127.0.0.1:{}", settings.port);
    let servers = format!("127.0.0.1:{bootstrap}");
    Ok(settings
        .with("node.id", id)
        .with(
            "listeners",
            format!("{client},CONTROLLER://127.0.0.1:{port}"),
        )
        .with("advertised.listeners", client)
        .with("controller.listener.names", "CONTROLLER")
        .with("controller.quorum.bootstrap.servers", servers))
}

fn format(settings: &Settings, flags: &[&str]) -> Result<()> {
    let file = settings.folder.join("format.properties");
    let lines = settings.properties.iter();
    let lines = lines.map(|(key, value)| format!("{key}={value}\n"));
    let dirs = format!("log.dirs={}\n", settings.data().display());
    std::fs::write(&file, dirs + &String::from_iter(lines))?;
    let mut command = Command::new(ottla_binary()?);
    command.args(["kafka-storage", "format", "-t", CLUSTER_ID, "-c"]);
    process::run_ok(command.arg(file).args(flags), b"").map(drop)
}

fn signal(nodes: &[&Broker], signal: &str) -> Result<()> {
    let mut kill = Command::new("kill");
    kill.arg(signal);
    for node in nodes {
        kill.arg(node.pid()?.to_string());
    }
    process::run_ok(&mut kill, b"").map(drop)
}

fn wait_for_voters(node: &Broker, count: usize) -> Result<()> {
    until_true("the quorum has all its voters", || {
        let list = ottla(node.bootstrap(), "cluster voter list -o csv")?.stdout;
        Ok(list.matches(",voter,").count() + list.matches(",leader,").count() == count)
    })
}

fn wait_for_failure(node: &mut Broker, message: &str) -> Result<()> {
    until_true("the node exits", || Ok(node.exit_status().is_some()))?;
    let has_failed = node.exit_status().is_some_and(|status| !status.success());
    let log = node.settings().log_tail();
    ensure!(has_failed && log.contains(message), "{log}");
    Ok(())
}

fn wipe(node: Broker) -> Result<Settings> {
    let settings = node.kill()?;
    std::fs::remove_dir_all(settings.data())?;
    Ok(settings)
}

/// Starts three voters. Node 1 forms the cluster alone, and is the only bootstrap server.
fn grown_cluster(folder: &Path) -> Result<[Broker; 3]> {
    let first = free_port()?;
    let start = |id, port, flag| {
        let settings = node(folder, id, port, first)?;
        format(&settings, &[flag])?;
        Broker::start(settings)
    };
    let nodes = [
        start(1, first, "--standalone")?,
        start(2, free_port()?, "--no-initial-controllers")?,
        start(3, free_port()?, "--no-initial-controllers")?,
    ];
    nodes.iter().try_for_each(|one| wait_for_voters(one, 3))?;
    ottla_ok(nodes[0].bootstrap(), "cluster voter add 2")?;
    ottla_ok(nodes[0].bootstrap(), "topic create first -p 1 -r 3")?;
    for node in &nodes {
        eventually(|| ottla_ok(node.bootstrap(), "topic describe first"))?;
    }
    Ok(nodes)
}

#[test]
fn a_founder_with_an_empty_disk_joins_its_cluster() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [one, _two, _three] = grown_cluster(folder.path())?;
    let one = Broker::start(wipe(one)?)?;
    ottla_ok(one.bootstrap(), "topic describe first")?;
    wait_for_voters(&one, 3)
}

#[test]
fn a_second_cluster_stops_when_it_meets_the_first_and_keeps_its_records() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [mut one, mut two, mut three] = grown_cluster(folder.path())?;
    for has_same_id in [false, true] {
        let settings = wipe(one)?;
        if has_same_id {
            format(&settings, &["--standalone"])?;
        }
        signal(&[&two, &three], "-STOP")?;
        one = Broker::start(settings.clone())?;
        ottla_ok(one.bootstrap(), "produce second kept")?;
        signal(&[&two, &three], "-CONT")?;
        wait_for_failure(&mut one, SECOND_CLUSTER)?;
        let segment = settings.data().join("second-0/00000000000000000000.log");
        let segment = std::fs::read(segment)?;
        ensure!(segment.windows(4).any(|bytes| bytes == b"kept"));
        // The restart does not depend on the other nodes.
        signal(&[&two, &three], "-STOP")?;
        one = Broker::begin(settings)?;
        wait_for_failure(&mut one, SECOND_CLUSTER)?;
        signal(&[&two, &three], "-CONT")?;
    }
    let one = Broker::start(wipe(one)?)?;
    ottla_ok(one.bootstrap(), "topic describe first")?;
    two.assert_alive()?;
    three.assert_alive()
}

#[test]
fn a_second_cluster_that_has_grown_neither_absorbs_the_first_nor_keeps_its_founder() -> Result<()> {
    for has_same_id in [true, false] {
        let folder = tempfile::tempdir()?;
        let [one, two, three] = grown_cluster(folder.path())?;
        ottla_ok(two.bootstrap(), "produce first kept")?;
        let others = [two.kill()?, three.kill()?];
        let founder = wipe(one)?;
        if has_same_id {
            format(&founder, &["--standalone"])?;
        }
        let mut properties = founder.properties.iter();
        let (_, server) = properties
            .find(|(key, _)| key.ends_with(".servers"))
            .unwrap();
        let port = server.rsplit_once(':').unwrap().1.parse()?;
        let four = node(folder.path(), 4, free_port()?, port)?;
        let mut one = Broker::start(founder)?;
        let _four = Broker::start(four)?;
        wait_for_voters(&one, 2)?;
        let [two, three] = others.map(Broker::begin);
        let (two, _three) = (two?, three?);
        wait_for_failure(&mut one, SECOND_CLUSTER)?;
        eventually(|| {
            let records = ottla_ok(two.bootstrap(), "consume first --exit-at-end")?;
            ensure!(records.contains("kept"), "{records}");
            Ok(())
        })?;
        let members = eventually(|| ottla_ok(two.bootstrap(), "cluster voter list -o csv"))?;
        ensure!(
            !members.lines().any(|line| line.starts_with("4,")),
            "{members}"
        );
    }
    Ok(())
}

#[test]
fn a_node_that_is_formatted_to_join_never_forms_a_cluster() -> Result<()> {
    let (folder, port) = (tempfile::tempdir()?, free_port()?);
    let waiting = node(folder.path(), 1, port, port)?;
    format(&waiting, &["--no-initial-controllers"])?;
    let waiting = Broker::begin(waiting)?;
    let alone = Settings::new(folder.path())?;
    format(&alone, &["--no-initial-controllers"])?;
    wait_for_failure(&mut Broker::begin(alone)?, "formatted for a quorum")?;
    until_true("the node says why it waits", || {
        Ok(waiting.settings().log_text().contains("a quorum to join"))
    })?;
    ensure!(waiting.http_get("/ready")?.0 != 200);
    Ok(())
}

#[test]
fn the_initial_controllers_form_one_cluster_although_each_names_only_itself() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let ports = [free_port()?, free_port()?];
    let entry = |(id, port)| format!("{id}@127.0.0.1:{port}:JEXY6aqzQY-32P5TStzaFg");
    let list = Vec::from_iter((1..).zip(ports).map(entry)).join(",");
    let mut nodes = Vec::new();
    for (id, port) in (1..).zip(ports) {
        let settings = node(folder.path(), id, port, port)?;
        format(&settings, &["--initial-controllers", &list])?;
        nodes.push(Broker::begin(settings)?);
    }
    nodes.iter_mut().try_for_each(Broker::wait_until_ready)?;
    nodes.iter().try_for_each(|one| wait_for_voters(one, 2))
}

#[test]
fn a_second_process_replaces_a_broker_only_while_it_is_silent_and_that_one_exits() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let cluster = Cluster::start(folder.path(), 3)?;
    let voters = &cluster.settings(1).properties;
    let voters = voters.iter().find(|(key, _)| key.ends_with(".voters"));
    let broker = |name: &str| -> Result<Settings> {
        let folder = folder.path().join(name);
        std::fs::create_dir(&folder)?;
        Ok(Settings::new(&folder)?
            .with("node.id", 4)
            .with("process.roles", "broker")
            .with("controller.listener.names", "CONTROLLER")
            .with("controller.quorum.voters", &voters.unwrap().1))
    };
    let mut old = Broker::start(broker("old")?)?;
    let mut new = Broker::begin(broker("new")?)?;
    until_true("the second process is rejected", || {
        let log = new.settings().log_text();
        Ok(log.contains("in use by another running process"))
    })?;
    ensure!(new.http_get("/ready")?.0 != 200);
    old.assert_alive()?;
    signal(&[&old], "-STOP")?;
    new = Broker::start(new.kill()?)?;
    signal(&[&old], "-CONT")?;
    wait_for_failure(&mut old, "has replaced this one")?;
    new.assert_alive()
}

#[test]
fn a_voter_whose_directory_is_unreadable_keeps_its_vote() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [first, second, third] = grown_cluster(folder.path())?;
    let settings = third.kill()?;
    let (data, away) = (settings.data(), settings.folder.join("away"));
    std::fs::rename(&data, &away)?;
    // Unlike a lack of permissions, a link to itself also stops root.
    std::os::unix::fs::symlink(&data, &data)?;
    wait_for_failure(&mut Broker::begin(settings.clone())?, "E1407")?;
    // This change follows any removal that the failed start has caused.
    eventually(|| ottla_ok(first.bootstrap(), "topic create a --if-not-exists"))?;
    std::fs::remove_file(&data)?;
    std::fs::rename(&away, &data)?;
    second.kill()?;
    let _third = Broker::start(settings)?;
    eventually(|| ottla_ok(first.bootstrap(), "topic create b --if-not-exists")).map(drop)
}
