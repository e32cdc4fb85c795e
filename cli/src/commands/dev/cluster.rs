//! `ottla dev --brokers 3`: a local cluster for experiments, such as killing brokers. Each broker
//! is a child process, which is restarted after a short delay if it exits.

use ottla_server::signals::Signals;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use ottla_config::load::read_properties;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

use super::{DevArgs, demo, name_registry};
use crate::commands::server::signals;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{log_notice, notice};
use crate::tips::program;

const KAFKA_PORT: u16 = 9092;
const HTTP_PORT: u16 = 8080;
/// The distance between the ports of consecutive brokers.
const STEP: u16 = 100;
/// Long enough for the user to observe the cluster while a killed broker is down.
const RESTART_AFTER: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const READY_MAX: Duration = Duration::from_secs(60);

/// Requests SIGTERM when the parent process dies, so that no orphaned broker keeps running.
pub(super) fn end_with_parent() {
    if let Err(error) = set_parent_process_death_signal(Some(Signal::TERM)) {
        notice!("this broker will keep running if its parent process is killed: {error}");
    }
}

/// Signals readiness to the parent process by writing a line to standard output.
pub(super) fn notify_ready(registry_urls: &[String]) {
    let _ = writeln!(std::io::stdout(), "{}", registry_urls.join(","));
}

/// Returns the data directory of a broker. Broker 1 uses the same directory as a single broker.
fn data(args: &DevArgs, number: u16) -> String {
    let first = args.data.as_ref();
    let first = first.map_or_else(
        || "./ottla-data".to_owned(),
        |dir| dir.display().to_string(),
    );
    match number {
        1 => first,
        number => format!("{}-{number}", first.trim_end_matches('/')),
    }
}

/// Returns the number of brokers of the cluster whose data directories exist, or 1.
pub(super) fn brokers_of(args: &DevArgs) -> u16 {
    let cluster_id = |number| {
        let file = Path::new(&data(args, number)).join("meta.properties");
        let mut entries = read_properties(&file).ok()?.into_iter();
        Some(entries.find(|entry| entry.key == "cluster.id")?.value)
    };
    let has_own_voters = args.overrides.iter().any(|it| it.contains("quorum.voters"));
    let first = cluster_id(1).filter(|_| !args.memory && !args.member && !has_own_voters);
    let others = (2..=9).filter(|number| first.is_some() && cluster_id(*number) == first);
    others.max().unwrap_or(1)
}

struct Plan<'a> {
    args: &'a DevArgs,
    brokers: u16,
    kafka: u16,
    http: u16,
    /// Carries a broker's number and registry URL when it is ready, or `None` if it exited before
    /// that.
    ready: Sender<(u16, Option<String>)>,
}

struct Member {
    number: u16,
    child: Child,
    died_at: Option<Instant>,
}

impl Plan<'_> {
    fn kafka(&self, number: u16) -> u16 {
        self.kafka + STEP * (number - 1)
    }

    fn http(&self, number: u16) -> u16 {
        self.http + STEP * (number - 1)
    }

    fn registry(&self, number: u16) -> u16 {
        match self.args.registry_port() {
            0 => 0,
            first => first.saturating_add(STEP * (number - 1)),
        }
    }

    fn keys(&self, number: u16) -> Vec<String> {
        let voter = |n: u16| format!("{n}@localhost:{}", self.kafka(n) + 1);
        let voters: Vec<_> = (1..=self.brokers).map(voter).collect();
        let port = self.kafka(number);
        let copies = self.brokers.min(3);
        let client = format!("PLAINTEXT://localhost:{port}");
        let mut keys = vec![
            format!("node.id={number}"),
            format!("listeners={client},CONTROLLER://localhost:{}", port + 1),
            format!("advertised.listeners={client}"),
            "controller.listener.names=CONTROLLER".to_owned(),
            format!("controller.quorum.voters={}", voters.join(",")),
            format!("default.replication.factor={copies}"),
            format!("min.insync.replicas={}", copies.min(2)),
        ];
        keys.extend(self.args.demo_key());
        keys.extend(self.args.overrides.iter().cloned());
        keys
    }

    fn start(&self, number: u16) -> Outcome<Member> {
        let failed = |error: std::io::Error| {
            let what = format!("broker {number} cannot be started");
            Fault::new("E1409", Exit::Failed, what).why(error.to_string())
        };
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        let http = self.http(number).to_string();
        command.args(["dev", "--member", "--http-port", &http]);
        command.args(["--registry-port", &self.registry(number).to_string()]);
        if self.args.memory {
            command.arg("--memory")
        } else {
            command.args(["--data", &data(self.args, number)])
        };
        for key in self.keys(number) {
            command.args(["--override", &key]);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(failed)?;
        if let Some(stdout) = child.stdout.take() {
            let ready = self.ready.clone();
            std::thread::spawn(move || {
                let mut lines = BufReader::new(stdout).lines();
                let _ = ready.send((number, lines.next().and_then(Result::ok)));
                lines.for_each(drop);
            });
        }
        Ok(Member {
            number,
            child,
            died_at: None,
        })
    }

    /// Detects that a broker has exited, and restarts it after `RESTART_AFTER`.
    fn restart_if_exited(&self, member: &mut Member) {
        #[allow(clippy::disallowed_methods)] // process supervision, not broker logic
        let now = Instant::now();
        let number = member.number;
        let Some(died_at) = member.died_at else {
            if let Ok(Some(status)) = member.child.try_wait() {
                let how = match status.signal() {
                    Some(signal) => format!("was killed by signal {signal}"),
                    None => format!("has exited: {status}"),
                };
                let seconds = RESTART_AFTER.as_secs();
                notice!("  Broker {number} {how}; restarting it in {seconds} s");
                member.died_at = Some(now);
            }
            return;
        };
        if now.saturating_duration_since(died_at) < RESTART_AFTER {
            return;
        }
        match self.start(number) {
            Ok(again) => {
                let process = again.child.id();
                notice!("  Broker {number} was restarted: process {process}");
                *member = again;
            }
            Err(_) => member.died_at = Some(now),
        }
    }
}

pub(super) fn run(args: &DevArgs, brokers: u16) -> Outcome {
    #[allow(clippy::disallowed_methods)] // measures the startup time for the banner
    let began = Instant::now();
    let (ready, ready_events) = mpsc::channel();
    let plan = Plan {
        args,
        brokers,
        kafka: args.port.unwrap_or(KAFKA_PORT),
        http: args.http_port.unwrap_or(HTTP_PORT),
        ready,
    };
    let mut stop = signals()?;
    let mut members = Vec::new();
    let started = (1..=brokers).try_for_each(|number| {
        members.push(plan.start(number)?);
        Ok(())
    });
    let outcome = started.and_then(|()| wait_ready(&ready_events, brokers, &mut stop));
    if let Ok(registries) = &outcome {
        print_banner(&plan, &members, registries, began.elapsed().as_millis());
        if args.demo {
            let bootstrap = (1..=brokers).map(|number| format!("localhost:{}", plan.kafka(number)));
            demo::start(
                bootstrap.collect(),
                registries,
                brokers.min(3).cast_signed(),
            );
        }
        while !stop.wait_for(POLL_INTERVAL) {
            members
                .iter_mut()
                .for_each(|member| plan.restart_if_exited(member));
        }
    }
    end(members);
    outcome.map(drop)
}

fn wait_ready(
    ready_events: &Receiver<(u16, Option<String>)>,
    brokers: u16,
    stop: &mut Signals,
) -> Outcome<Vec<String>> {
    #[allow(clippy::disallowed_methods)] // process supervision, not broker logic
    let give_up_at = Instant::now() + READY_MAX;
    let mut registries = Vec::new();
    while registries.len() < brokers.into() {
        match ready_events.recv_timeout(POLL_INTERVAL) {
            Ok((_, Some(url))) => registries.push(url),
            Ok((number, None)) => {
                let what = format!("broker {number} did not start");
                let why = "see the broker's own output above";
                return Err(Fault::new("E1410", Exit::Failed, what).why(why));
            }
            #[allow(clippy::disallowed_methods)]
            Err(RecvTimeoutError::Timeout) if Instant::now() < give_up_at => {
                if stop.wait_for(Duration::ZERO) {
                    let what = "interrupted before the cluster was ready";
                    return Err(Fault::new("E1410", Exit::Failed, what));
                }
            }
            Err(_) => {
                let what = "the brokers did not form a cluster in time";
                return Err(Fault::new("E1410", Exit::Failed, what).hint(
                    "`ottla dev --brokers 3 --data DIR` with a new DIR starts an empty \
                         cluster",
                ));
            }
        }
    }
    registries.retain(|url| !url.is_empty());
    registries.sort();
    Ok(registries)
}

fn end(mut members: Vec<Member>) {
    for member in members.iter().filter(|member| member.died_at.is_none()) {
        // After Ctrl-C the brokers have already received a signal. A second one is harmless.
        let _ = kill_process(Pid::from_child(&member.child), Signal::TERM);
    }
    for member in &mut members {
        let _ = member.child.wait();
    }
}

/// Prints the banner: the brokers' addresses and commands to try.
fn print_banner(plan: &Plan<'_>, members: &[Member], registries: &[String], ready_ms: u128) {
    let kept = if plan.args.memory {
        "data in memory (gone at the end)".to_owned()
    } else {
        format!("data in {} (kept)", data(plan.args, 1))
    };
    let version = env!("CARGO_PKG_VERSION");
    let brokers = members.len();
    notice!("  ottla {version}  {brokers} brokers, {kept}, {ready_ms} ms to ready");
    let mut addresses = Vec::new();
    for member in members {
        let number = member.number;
        let process = member.child.id();
        let kafka = plan.kafka(number);
        let http = plan.http(number);
        notice!("  Broker {number}  localhost:{kafka}  http://127.0.0.1:{http}  process {process}");
        addresses.push(format!("localhost:{kafka}"));
    }
    log_notice("  Console  at each of these HTTP addresses, in a browser");
    name_registry(registries);
    let client = format!("{} -b {}", program(), addresses.join(","));
    notice!("  Try:     echo hello | {client} produce greetings");
    if let Some(member) = members.last() {
        notice!("           kill -9 {}", member.child.id());
    }
    notice!("           {client} topic describe greetings");
    log_notice("  Ctrl-C stops them cleanly");
}
