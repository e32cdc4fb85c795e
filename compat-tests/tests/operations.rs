//! Runs the examples of `docs/operate/operations.md` against real nodes, while a producer writes
//! with `acks=all`. Three nodes become five, every original one is replaced, five become three, and
//! the quorum is lost and recovered.
//!
//! A line `<!-- test: ACTION -->` on the page is a step that the reader does outside the shell,
//! such as starting a node. The lines below a command must be in its output; `...` is any text.

use ottla_compat_tests::cluster::Cluster;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context as _, Result, bail, ensure};
use ottla_compat_tests::numbers::{self, PARTITIONS, TOPIC};
use ottla_compat_tests::rust_client::{self as client, Producer};
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::ports::free_port;
use ottla_testkit::process;
use ottla_testkit::wait::until_true;

const PAGE: &str = include_str!("../../docs/operate/operations.md");
const NODES: i32 = 10;
/// The page loses the quorum in this section. No producer can go on through that.
const LOST_QUORUM: &str = "## Recover from the loss of the quorum";

struct Nodes {
    /// The settings of every node that will ever exist, with its entry for the list of voters.
    planned: BTreeMap<i32, (Settings, String)>,
    running: BTreeMap<i32, Broker>,
    bootstrap: String,
    survivor_dir: PathBuf,
}

impl Nodes {
    fn plan(folder: &Path) -> Result<Nodes> {
        let mut planned = BTreeMap::new();
        let mut addresses = Vec::new();
        for id in 1..=NODES {
            let folder = folder.join(id.to_string());
            std::fs::create_dir(&folder)?;
            let settings = Settings::new(&folder)?;
            let address = format!("127.0.0.1:{}", settings.port);
            let controller = format!("127.0.0.1:{}", free_port()?);
            let settings = settings
                .with("node.id", id)
                .with(
                    "listeners",
                    format!("PLAINTEXT://{address},CONTROLLER://{controller}"),
                )
                .with("advertised.listeners", format!("PLAINTEXT://{address}"))
                .with("controller.listener.names", "CONTROLLER")
                .with("default.replication.factor", 3)
                .with("min.insync.replicas", 2);
            planned.insert(id, (settings, format!("{id}@{controller}")));
            addresses.push(address);
        }
        Ok(Nodes {
            survivor_dir: planned[&4].0.data(),
            planned,
            running: BTreeMap::new(),
            bootstrap: addresses.join(","),
        })
    }

    /// Starts the nodes. At its first start, a node lists itself and those that were running, or
    /// the first three. Its list is never updated.
    fn start(&mut self, ids: &[i32]) -> Result<()> {
        let mut known: Vec<i32> = self.running.keys().copied().collect();
        if known.is_empty() {
            known.extend(ids.iter().filter(|id| **id <= 4));
        }
        for id in ids {
            let listed = self
                .planned
                .iter()
                .filter(|(other, _)| known.contains(other) || *other == id);
            let listed: Vec<_> = listed.map(|(_, (_, voter))| voter.clone()).collect();
            let (settings, _) = self.planned.get_mut(id).context("a planned node")?;
            let key = "controller.quorum.voters";
            if !settings.properties.iter().any(|(name, _)| name == key) {
                *settings = settings.clone().with(key, listed.join(","));
            }
            self.running.insert(*id, Broker::begin(settings.clone())?);
        }
        self.running
            .values_mut()
            .try_for_each(Broker::wait_until_ready)
    }

    fn take(&mut self, id: i32) -> Result<Broker> {
        self.running.remove(&id).context("a running node")
    }

    fn wait_until_healthy(&self) -> Result<()> {
        until_true("the cluster is healthy", || {
            Ok(ottla(&self.bootstrap, "cluster health")?.status.success())
        })
    }

    fn act(&mut self, action: &str) -> Result<()> {
        let (verb, rest) = action.split_once(' ').context("an action")?;
        if verb == "run" {
            return self.run(rest, &[]);
        }
        let ids: Vec<i32> = rest.split(' ').map(str::parse).collect::<Result<_, _>>()?;
        match verb {
            "start" => self.start(&ids),
            "stop" => ids
                .iter()
                .try_for_each(|id| self.take(*id)?.stop().map(drop)),
            "kill" => ids
                .iter()
                .try_for_each(|id| self.take(*id)?.kill().map(drop)),
            "restart" => {
                self.act(&format!("stop {rest}"))?;
                self.start(&ids)?;
                self.wait_until_healthy()
            }
            // The survivor is frozen first, so that it stays in sync.
            "lose" => {
                self.running
                    .values()
                    .try_for_each(|node| signal(node, "-STOP"))?;
                self.act(&format!("kill {rest} 4"))
            }
            _ => bail!("unknown action {verb}"),
        }
    }

    fn run(&self, command: &str, expected: &[&str]) -> Result<()> {
        let binary = ottla_binary()?;
        let folder = binary.parent().context("a folder")?.display();
        let mut shell = Command::new("bash");
        shell
            .args(["-c", command])
            .env("PATH", format!("{folder}:{}", std::env::var("PATH")?))
            .env("OTTLA_BOOTSTRAP", &self.bootstrap)
            .env("DATA", &self.survivor_dir);
        let output = process::run(&mut shell, b"")?;
        let printed = output.all();
        ensure!(
            output.status.success() != command.ends_with("# fails"),
            "{command}\n{printed}"
        );
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        for line in expected {
            let pieces = Vec::from_iter(words(line).split("...").map(regex::escape));
            let pattern = regex::Regex::new(&format!("^{}$", pieces.join(".*")))?;
            let is_printed = printed.lines().any(|line| pattern.is_match(&words(line)));
            ensure!(is_printed, "{command}\nwanted: {line}\n{printed}");
        }
        Ok(())
    }

    fn follow(&mut self, page: &str) -> Result<()> {
        let mut lines = page.lines().peekable();
        while let Some(line) = lines.next() {
            if let Some(action) = line.strip_prefix("<!-- test: ") {
                self.act(action.trim_end_matches(" -->"))
                    .context(line.to_owned())?;
            } else if let Some(command) = line.strip_prefix("$ ") {
                let is_output = |line: &&str| !line.starts_with(['$', '`']);
                let expected = Vec::from_iter(std::iter::from_fn(|| lines.next_if(is_output)));
                self.run(command, &expected)?;
            }
        }
        Ok(())
    }

    /// Checks that exactly `ids` are brokers and voters, and that their replicas are identical.
    fn check_members(&self, ids: &[i32]) -> Result<()> {
        self.wait_until_healthy()?;
        let first_column = |arguments: &str| -> Result<Vec<i32>> {
            let csv = ottla_ok(&self.bootstrap, &format!("cluster {arguments} -o csv"))?;
            let rows = csv.lines().filter(|row| !row.contains("observer"));
            Ok(rows
                .filter_map(|row| row.split(',').next()?.parse().ok())
                .collect())
        };
        ensure!(first_column("describe")? == ids && first_column("voter list")? == ids);
        until_true("the replicas are identical", || {
            Ok(ottla(&self.bootstrap, &format!("topic digest {TOPIC}"))?
                .status
                .success())
        })
    }

    fn log_tails(&self) -> String {
        let tail = |id: &i32| format!("node {id}\n{}\n", self.planned[id].0.log_tail());
        self.running.keys().map(tail).collect()
    }
}

fn signal(node: &Broker, signal: &str) -> Result<()> {
    ensure!(
        Command::new("kill")
            .args([signal, &node.pid()?.to_string()])
            .status()?
            .success()
    );
    Ok(())
}

#[test]
fn the_runbook_works_under_load_and_no_send_fails() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut nodes = Nodes::plan(folder.path())?;
    let bootstrap = nodes.bootstrap.clone();
    nodes.start(&[1, 2, 3])?;
    ottla_ok(&bootstrap, "topic create orders -p 12")?;
    ottla_ok(&bootstrap, &format!("topic create {TOPIC} -p {PARTITIONS}"))?;
    let settings = [
        ("enable.idempotence", "true"),
        ("message.timeout.ms", "60000"),
    ];
    let producer = Producer::new(&bootstrap, &settings)?;
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let (under_load, recovery) = PAGE.split_once(LOST_QUORUM).context("the last section")?;
    let followed = std::thread::scope(|scope| {
        let sender = scope.spawn(|| numbers::send(&producer, &next, &stop));
        let followed = nodes.follow(under_load);
        stop.store(true, Ordering::Relaxed);
        followed.and_then(|()| sender.join().expect("the sender does not panic"))
    });
    followed.with_context(|| nodes.log_tails())?;
    producer.flush(client::TIMEOUT)?;
    let check_records = || {
        let stored = numbers::read(&bootstrap)?;
        let acknowledged = numbers::check(&producer.deliveries.all(), &stored)?;
        let sent = next.load(Ordering::Relaxed) as usize;
        let stored: usize = stored.iter().map(Vec::len).sum();
        ensure!(
            sent > 0 && (acknowledged, stored) == (sent, sent),
            "{sent} {acknowledged} {stored}"
        );
        Ok(())
    };
    nodes.check_members(&[4, 5, 6])?;
    check_records()?;

    nodes.follow(recovery).with_context(|| nodes.log_tails())?;
    nodes.check_members(&[4, 9, 10])?;
    check_records()?;
    ensure!(nodes.start(&[5]).is_err(), "a lost voter has returned");
    let log = nodes.planned[&5].0.log_text();
    ensure!(
        log.contains("the metadata quorum was recovered without"),
        "{log}"
    );
    Ok(())
}

#[test]
fn a_survivor_that_rejoins_a_recovered_quorum_without_its_metadata_leads_again() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    let b = &cluster.bootstrap.clone();
    ottla_ok(b, "topic create t -p 1 -r 2 -c min.insync.replicas=1")?;
    ottla_ok(b, "topic move t -p 0 --to 2,3 --wait")?;
    client::produce(b, "t", 0, &[client::value_record(b"kept")], &[])?;
    (1..=3).try_for_each(|number| signal(cluster.broker(number)?, "-STOP"))?;
    (1..=3).try_for_each(|number| cluster.take(number)?.kill().map(drop))?;
    let survivor = cluster.settings(1).data();
    ottla_ok(
        b,
        &format!("storage recover-quorum {} --yes", survivor.display()),
    )?;
    std::fs::remove_dir_all(cluster.settings(2).data().join("ottla-metadata"))?;
    (1..=2).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    until_true("broker 2 leads", || Ok(cluster.places("t")?[0].leader == 2))?;
    let read = client::consume(b, "t", 0, 0, 1)?;
    ensure!(read[0].value.as_deref() == Some(&b"kept"[..]));
    Ok(())
}

#[test]
fn with_continuous_balancing_a_restarted_broker_leads_again() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    let b = &cluster.bootstrap.clone();
    ottla_ok(b, "cluster config --set ottla.balance=continuous")?;
    ottla_ok(b, "topic create t -p 12")?;
    cluster.take(3)?.stop()?;
    cluster.begin(3)?;
    cluster.wait_until_ready()?;
    // A consumer must not ask: it would create `__consumer_offsets`, and beside those 50 leaders
    // the balancer tolerates two misplaced ones.
    until_true("broker 3 has its share of the leaders", || {
        let places = ottla_ok(b, "topic describe t -o csv").unwrap_or_default();
        let leaders = places.lines().filter_map(|row| row.split(',').nth(2));
        Ok(leaders.filter(|leader| *leader == "3").count() >= 3)
    })
}
