//! `storm [ROUNDS] [FAULT]`: runs three brokers in separate network namespaces, and repeatedly
//! kills, freezes or isolates them while librdkafka, the Java client and franz-go produce numbers.
//! Every acknowledged record must exist exactly once, in order, on all replicas. Prints the longest
//! time for which a client got no acknowledgement. Needs root, iproute2 and `scripts/clients`.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::hosts::{self, Hosts};
use ottla_compat_tests::rust_client::{self as client, Producer};
use ottla_testkit::process::{self, cache};

const INSIDE: &str = "OTTLA_STORM_INSIDE";
const PARTITIONS: i32 = 3;
const FREEZE: Duration = Duration::from_secs(5);

/// A number that was acknowledged, with its partition and offset.
type Ack = (u64, i32, i64);

/// The acknowledgements that one client received, with their times.
#[derive(Clone, Default)]
struct Told(Arc<Mutex<Vec<(Instant, Ack)>>>);

impl Told {
    fn add(&self, ack: Ack) {
        let mut told = self.0.lock().expect("nobody panics with it");
        told.push((Instant::now(), ack));
    }

    fn all(&self) -> Vec<(Instant, Ack)> {
        self.0.lock().expect("nobody panics with it").clone()
    }

    /// Returns the longest gap between a partition's acknowledgements that ended after `from`.
    fn gap(&self, from: Instant) -> Duration {
        let (told, now) = (self.all(), Instant::now());
        let of = |partition: i32| {
            let own = told.iter().filter(|(_, ack)| ack.1 == partition);
            let mut before = from;
            let gaps = own.map(|(at, _)| *at).chain([now]).map(|at| {
                let gap = at.saturating_duration_since(before);
                before = before.max(at);
                gap
            });
            gaps.max().unwrap_or_default()
        };
        (0..PARTITIONS).map(of).max().unwrap_or_default()
    }
}

struct Sender {
    name: &'static str,
    told: Told,
    child: Child,
}

impl Sender {
    fn topic(&self) -> String {
        format!("storm-{}", self.name)
    }

    fn start(
        name: &'static str,
        mut command: Command,
        parse: impl Fn(&str) -> Result<Option<Ack>> + Send + 'static,
    ) -> Result<Sender> {
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let out = BufReader::new(child.stdout.take().context("a pipe")?);
        let told = Told::default();
        let heard = told.clone();
        std::thread::spawn(move || {
            for line in out.lines().map_while(Result::ok) {
                match parse(&line) {
                    Ok(Some(ack)) => heard.add(ack),
                    Ok(None) => {}
                    Err(error) => {
                        eprintln!("{name}: {error:#}");
                        std::process::exit(1);
                    }
                }
            }
        });
        Ok(Sender { name, told, child })
    }

    fn java(bootstrap: &str, folder: &std::path::Path) -> Result<Sender> {
        let settings = folder.join("java.properties");
        let patient = "enable.idempotence=true\nretries=2147483647\nrequest.timeout.ms=1000\nlinger.ms=1\n\
                       delivery.timeout.ms=300000\nretry.backoff.max.ms=100\n\
                       reconnect.backoff.max.ms=100\n\
                       socket.connection.setup.timeout.ms=1000\nmax.block.ms=300000\n";
        std::fs::write(&settings, patient)?;
        let mut command = Command::new("java");
        let jars = cache().join("kafka/cp/*");
        command
            .arg("-cp")
            .arg(jars)
            .arg("org.apache.kafka.tools.VerifiableProducer");
        command.args(["--bootstrap-server", bootstrap, "--topic", "storm-java"]);
        // Use keys, so that every partition gets records continuously.
        command.args(["--throughput", "300", "--repeating-keys", "30"]);
        command.args(["--acks", "-1", "--command-config"]);
        command.arg(settings);
        Sender::start("java", command, |line| {
            let Ok(event) = serde_json::from_str::<serde_json::Value>(line) else {
                return Ok(None);
            };
            let number = |key: &str| event[key].as_i64().context("a number");
            match event["name"].as_str() {
                Some("producer_send_success") => {
                    let value = event["value"].as_str().context("a value")?.parse()?;
                    let partition = i32::try_from(number("partition")?)?;
                    Ok(Some((value, partition, number("offset")?)))
                }
                Some("producer_send_error") => anyhow::bail!("{line}"),
                _ => Ok(None),
            }
        })
    }

    fn go(bootstrap: &str) -> Result<Sender> {
        let mut command = Command::new(cache().join("clients/go/numbers"));
        command.args([bootstrap, "storm-go"]);
        Sender::start("go", command, |line| {
            let words: Vec<&str> = line.split(' ').collect();
            match words[..] {
                [number, partition, offset] => {
                    Ok(Some((number.parse()?, partition.parse()?, offset.parse()?)))
                }
                _ => anyhow::bail!("{line}"),
            }
        })
    }
}

/// Produces with librdkafka, in this process.
fn rdkafka(bootstrap: &str, told: &Told, stop: &AtomicBool) -> Result<()> {
    let settings = [
        ("enable.idempotence", "true"),
        ("acks", "all"),
        ("linger.ms", "1"),
        ("message.timeout.ms", "300000"),
        ("socket.timeout.ms", "2000"),
        ("request.timeout.ms", "1000"),
        ("reconnect.backoff.max.ms", "100"),
        ("retry.backoff.max.ms", "100"),
    ];
    let producer = Producer::new(bootstrap, &settings)?;
    let (next, mut seen) = (AtomicU64::new(0), 0);
    let mut listen = || -> Result<()> {
        if producer.deliveries.len() > seen {
            for delivery in &producer.deliveries.all()[seen..] {
                let number: u64 = std::str::from_utf8(&delivery.value)?.parse()?;
                let offset = delivery
                    .offset
                    .map_err(|code| anyhow::anyhow!("{number}: {code}"))?;
                told.add((number, delivery.partition, offset));
                seen += 1;
            }
        }
        Ok(())
    };
    while !stop.load(Ordering::Relaxed) {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let partition = (number % PARTITIONS as u64) as i32;
        producer.send_value("storm-rdkafka", partition, number.to_string().as_bytes())?;
        std::thread::sleep(Duration::from_millis(3));
        listen()?;
    }
    producer.flush(Duration::from_secs(60))?;
    listen()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    Freeze,
    Cut,
    KillAll,
}

fn signal(pid: u32, name: &str) -> Result<()> {
    let status = Command::new("kill")
        .args([name, &pid.to_string()])
        .status()?;
    ensure!(status.success(), "no signal {name} for {pid}");
    Ok(())
}

fn strike(cluster: &mut Cluster, fault: Fault, victim: i32) -> Result<()> {
    match fault {
        Fault::Kill => {
            cluster.take(victim)?.kill()?;
            std::thread::sleep(Duration::from_millis(1_500));
            cluster.begin(victim)?;
        }
        Fault::KillAll => {
            for number in 1..=3 {
                cluster.take(number)?.kill()?;
            }
            (1..=3).try_for_each(|number| cluster.begin(number))?;
        }
        Fault::Freeze => {
            let pid = cluster.pid(victim)?;
            signal(pid, "-STOP")?;
            std::thread::sleep(FREEZE);
            signal(pid, "-CONT")?;
        }
        Fault::Cut => {
            hosts::pull_out(victim as usize)?;
            std::thread::sleep(FREEZE);
            hosts::plug_in(victim as usize)?;
        }
    }
    Ok(())
}

/// Checks that every acknowledged record is at its offset, exactly once and in order.
fn check(bootstrap: &str, topic: &str, told: &Told) -> Result<usize> {
    let told = told.all();
    let mut places = BTreeMap::new();
    for partition in 0..PARTITIONS {
        let mut last = None;
        for record in client::read_all(bootstrap, topic, partition)? {
            let value = String::from_utf8(record.value.context("a value")?)?;
            let number: u64 = value.parse()?;
            ensure!(
                last < Some(number),
                "{topic}-{partition}: {number} after {last:?}"
            );
            last = Some(number);
            let twice = places.insert(number, (partition, record.offset));
            ensure!(twice.is_none(), "{topic}: {number} is there twice");
        }
    }
    for (_, (number, partition, offset)) in &told {
        let found = places.get(number);
        let fits = found.is_some_and(|(p, o)| p == partition && (offset == o || *offset < 0));
        ensure!(
            fits,
            "{topic}: {number} was at {partition}/{offset}, now at {found:?}"
        );
    }
    ensure!(
        told.len() > 100,
        "{topic}: only {} acknowledged",
        told.len()
    );
    Ok(told.len())
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    if std::env::var_os(INSIDE).is_none() {
        let hosts = Hosts::build(3)?;
        let program = [
            ["env", &format!("{INSIDE}=1")].map(str::to_owned).to_vec(),
            arguments,
        ];
        let went_well = hosts.run(&program.concat())?;
        drop(hosts);
        ensure!(went_well, "a promise was broken");
        return Ok(());
    }
    let rounds = arguments.get(1).map_or(Ok(20), |text| text.parse())?;
    let wanted = arguments.get(2).map(|name| {
        let mut all = [Fault::Kill, Fault::Cut, Fault::Freeze, Fault::KillAll].into_iter();
        all.find(|fault| format!("{fault:?}") == **name)
            .context("there is no such fault")
    });
    weather(rounds, wanted.transpose()?)
}

/// The longest acknowledgement gaps, by fault and client.
type Gaps = BTreeMap<(Fault, &'static str), Vec<Duration>>;

struct Storm {
    cluster: Cluster,
    topics: [String; 3],
    senders: [Sender; 2],
    /// The acknowledgements of the in-process librdkafka producer.
    own: Told,
    gaps: Gaps,
}

fn weather(rounds: usize, wanted: Option<Fault>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut storm = Storm::gather(folder.path())?;
    let (own, stop) = (storm.own.clone(), AtomicBool::new(false));
    let bootstrap = storm.cluster.bootstrap.clone();
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| rdkafka(&bootstrap, &own, &stop));
        std::thread::sleep(Duration::from_secs(4));
        let struck = (0..rounds).try_for_each(|round| storm.strike(round, wanted));
        stop.store(true, Ordering::Relaxed);
        sending.join().expect("the sender does not panic")?;
        struck
    })?;
    storm.end(rounds)
}

impl Storm {
    fn gather(folder: &std::path::Path) -> Result<Storm> {
        // With the default session, a freeze or a disconnection would end before any failover.
        let mut cluster = Cluster::planned_on(folder, 3, |settings| {
            hosts::on_host(settings.with("broker.session.timeout.ms", 1_500))
        })?;
        (1..=3).try_for_each(|number| cluster.begin(number))?;
        cluster.wait_until_ready()?;
        let topics = ["rdkafka", "java", "go"].map(|name| format!("storm-{name}"));
        for topic in &topics {
            client::create_topic(&cluster.bootstrap, topic, PARTITIONS, &[])?;
            cluster.wait_until_whole(topic)?;
        }
        let senders = [
            Sender::java(&cluster.bootstrap, folder)?,
            Sender::go(&cluster.bootstrap)?,
        ];
        Ok(Storm {
            cluster,
            topics,
            senders,
            own: Told::default(),
            gaps: Gaps::new(),
        })
    }

    /// Injects one fault into a partition leader or the quorum leader, and then heals it.
    fn strike(&mut self, round: usize, wanted: Option<Fault>) -> Result<()> {
        let kinds = [Fault::Kill, Fault::Cut, Fault::Kill, Fault::Freeze];
        let usual = match round % 20 {
            19 => Fault::KillAll,
            _ => kinds[round % 4],
        };
        let fault = wanted.unwrap_or(usual);
        let places = self.cluster.places(&self.topics[round % 3])?;
        let leader = places[round % places.len()].leader;
        let controller = self.cluster.controller().filter(|_| round % 3 == 2);
        let victim = controller.unwrap_or(leader);
        let at = Instant::now();
        strike(&mut self.cluster, fault, victim)?;
        self.cluster.wait_until_ready()?;
        let mut topics = self.topics.iter();
        topics.try_for_each(|topic| self.cluster.wait_until_whole(topic))?;
        let told = self
            .senders
            .iter()
            .map(|sender| (sender.name, &sender.told));
        let mut shown = String::new();
        for (name, told) in told.chain([("rdkafka", &self.own)]) {
            let gap = told.gap(at);
            shown.push_str(&format!("  {name} {:.2} s", gap.as_secs_f64()));
            self.gaps.entry((fault, name)).or_default().push(gap);
        }
        println!("{round}: {fault:?} of {victim}{shown}");
        std::thread::sleep(Duration::from_millis(300));
        Ok(())
    }

    fn end(mut self, rounds: usize) -> Result<()> {
        for sender in &mut self.senders {
            process::terminate(&sender.child)?;
            let ended = process::wait(&mut sender.child, Duration::from_secs(60));
            ended.context("a client hangs")?;
        }
        std::thread::sleep(Duration::from_secs(1));
        let told = self
            .senders
            .iter()
            .map(|sender| (sender.topic(), &sender.told));
        for (topic, told) in told.chain([("storm-rdkafka".to_owned(), &self.own)]) {
            let count = check(&self.cluster.bootstrap, &topic, told)?;
            println!("{topic}: {count} acknowledged, all there");
        }
        for number in 1..=3 {
            self.cluster.take(number)?.kill()?;
        }
        for topic in &self.topics {
            self.cluster.check_replicas(topic, PARTITIONS)?;
        }
        println!("{rounds} faults; the replicas have the same bytes");
        for ((fault, name), mut gaps) in self.gaps {
            gaps.sort();
            let (median, worst) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
            println!("{fault:?}, {name}: median {median:.2?}, longest {worst:.2?}");
        }
        Ok(())
    }
}
