//! The processes of supervised brokers. A broker that exits without being asked to is restarted
//! after a short delay. Each ends by itself when this process does.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ottla_faults::{BrokerAction, Listener, Proxy};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::addresses::{Addresses, BrokerAddresses};
use super::cleanup::Cleanup;
use super::layout::Layout;
use crate::access::Properties;
use crate::commands::scripts::random_id;
use crate::http::{Address, HttpClient};
use crate::output::notice;

/// Long enough for the user to observe the cluster while a killed broker is down.
const RESTART_AFTER: Duration = Duration::from_secs(5);
const CLUSTER_ID: &str = "CLUSTER_ID";
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Cluster<'a> {
    layout: &'a Layout<'a>,
    proxy: Option<&'a Proxy>,
    /// The environment variables that the brokers do not get.
    skipped: Vec<String>,
    /// A reset keeps this id. Java's client can fail if it meets another cluster at several
    /// addresses at once.
    cluster_id: String,
    /// The brokers in the order of their ids, which begin at 1.
    members: Vec<Member>,
}

enum Member {
    Running(Process),
    Exited(Instant),
    Stopped,
}

struct Process {
    child: Child,
    ready: Arc<OnceLock<BrokerAddresses>>,
    is_stopping: bool,
    paused: Option<Cleanup>,
    proxy_port: Option<Listener>,
}

impl<'a> Cluster<'a> {
    pub(super) fn start(
        layout: &'a Layout<'a>,
        proxy: Option<&'a Proxy>,
        skipped: Vec<String>,
    ) -> io::Result<Self> {
        let mut cluster = Cluster {
            layout,
            proxy,
            skipped,
            cluster_id: random_id().to_string(),
            members: Vec::new(),
        };
        for id in cluster.ids() {
            cluster.members.push(cluster.spawn(id, None)?);
        }
        Ok(cluster)
    }

    fn ids(&self) -> std::ops::RangeInclusive<u16> {
        1..=self.layout.ports.len() as u16
    }

    fn member(&mut self, id: u16) -> &mut Member {
        &mut self.members[usize::from(id - 1)]
    }

    /// Kills all brokers, and starts empty ones on the same ports.
    pub(super) fn replace_all(&mut self) -> io::Result<()> {
        // All are killed at once, so that none reports the end of another.
        for member in &mut self.members {
            if let Member::Running(process) = member {
                process.stop(Signal::KILL);
            }
        }
        let mut proxy_ports = Vec::new();
        for member in &mut self.members {
            proxy_ports.push(match std::mem::replace(member, Member::Stopped) {
                Member::Running(mut process) => {
                    process.child.wait()?;
                    process.proxy_port
                }
                _ => None,
            });
        }
        self.layout.clear_scratch()?;
        for (id, proxy_port) in self.ids().zip(proxy_ports) {
            *self.member(id) = self.spawn(id, proxy_port)?;
        }
        Ok(())
    }

    /// Lets the brokers accept clients. Before that, their connections wait.
    pub(super) fn admit_clients(&mut self) {
        self.members.iter_mut().for_each(Member::admit_clients);
    }

    /// Starts a broker again, with the data that it had.
    fn respawn(&self, id: u16) -> io::Result<Member> {
        let mut member = self.spawn(id, None)?;
        member.admit_clients();
        Ok(member)
    }

    /// `open_port` is the proxy's port for this broker, if it is still open.
    fn spawn(&self, id: u16, open_port: Option<Listener>) -> io::Result<Member> {
        let ports = self.layout.ports_of(id).kafka;
        let new_port = || self.proxy.map(|it| it.serve_kafka(id, ports));
        let proxy_port = open_port.map(Ok).or_else(new_port).transpose()?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(self.layout.arguments(id));
        for variable in &self.skipped {
            command.env_remove(variable);
        }
        let has_own_id = std::env::var_os(CLUSTER_ID).is_some()
            && !self.skipped.iter().any(|it| it == CLUSTER_ID);
        if self.layout.can_reset() && !has_own_id {
            command.env(CLUSTER_ID, &self.cluster_id);
        }
        if !self.layout.args.command.is_empty() {
            // After Ctrl-C, the user's command may need the brokers to clean up.
            command.process_group(0);
        }
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let ready = Arc::<OnceLock<_>>::default();
        if let Some(stdout) = child.stdout.take() {
            let ready = Arc::clone(&ready);
            std::thread::spawn(move || {
                let lines = BufReader::new(stdout).lines().map_while(Result::ok);
                let reports = lines.filter_map(|it| serde_json::from_str::<Addresses>(&it).ok());
                for broker in reports.flat_map(|it| it.brokers) {
                    let _ = ready.set(broker);
                }
            });
        }
        Ok(Member::Running(Process {
            child,
            ready,
            is_stopping: false,
            paused: None,
            proxy_port,
        }))
    }

    /// Returns the addresses for clients once all brokers are ready. The error is the id of a
    /// broker that has exited.
    pub(super) fn addresses(&mut self) -> Result<Option<Addresses>, u16> {
        let layout = self.layout;
        let mut brokers = Vec::new();
        for id in self.ids() {
            let Member::Running(process) = self.member(id) else {
                return Err(id);
            };
            if !matches!(process.child.try_wait(), Ok(None)) {
                return Err(id);
            }
            brokers.extend(process.ready.get().cloned().map(|mut broker| {
                let ports = layout.ports_of(id);
                if broker
                    .address
                    .ends_with(&format!(":{}", ports.kafka.broker))
                {
                    broker.address = layout.address(ports.kafka.public);
                }
                if layout.has_faults {
                    broker.http = Some(format!("http://127.0.0.1:{}", ports.http.public));
                }
                broker
            }));
        }
        Ok((brokers.len() == self.members.len()).then(|| Addresses::new(brokers)))
    }

    /// Notices the brokers that have exited, and restarts those that are due.
    pub(super) fn supervise(&mut self) {
        for id in self.ids() {
            let next = match self.member(id) {
                Member::Running(process) => match process.child.try_wait() {
                    Ok(Some(_)) if process.is_stopping => Member::Stopped,
                    Ok(Some(status)) => {
                        let how = match status.signal() {
                            Some(signal) => format!("was killed by signal {signal}"),
                            None => format!("has exited: {status}"),
                        };
                        let seconds = RESTART_AFTER.as_secs();
                        notice!("  Broker {id} {how}; restarting it in {seconds} s");
                        Member::Exited(Instant::now())
                    }
                    _ => continue,
                },
                Member::Exited(at) if at.elapsed() >= RESTART_AFTER => self
                    .respawn(id)
                    .unwrap_or_else(|_| Member::Exited(Instant::now())),
                _ => continue,
            };
            if let Member::Running(process) = &next {
                notice!(
                    "  Broker {id} was restarted: process {}",
                    process.child.id()
                );
            }
            *self.member(id) = next;
        }
    }

    /// Takes the next step of an action without waiting, and returns whether it is complete.
    pub(super) fn advance(&mut self, id: u16, action: BrokerAction) -> Result<bool, String> {
        let running = self
            .members
            .iter()
            .filter(|it| matches!(it, Member::Running(process) if process.paused.is_none()));
        let has_quorum = running.count() > self.members.len() / 2;
        match (action, self.member(id)) {
            // Without a quorum the broker cannot become ready, and the caller starts the next one.
            (BrokerAction::Start, Member::Running(process)) if process.paused.is_some() => {
                process.resume();
            }
            (BrokerAction::Start, Member::Running(process)) => {
                let is_done = !has_quorum || process.ready.get().is_some_and(is_in_sync);
                return Ok(is_done && !process.is_stopping);
            }
            (BrokerAction::Start, Member::Exited(_)) => {}
            (BrokerAction::Start, Member::Stopped) => {
                *self.member(id) = self.respawn(id).map_err(|error| error.to_string())?;
            }
            (BrokerAction::Stop, Member::Running(process)) => process.stop(Signal::TERM),
            (BrokerAction::Kill, Member::Running(process)) => process.stop(Signal::KILL),
            (BrokerAction::Pause, Member::Running(process)) => {
                return process.pause().map_err(|error| error.to_string());
            }
            (BrokerAction::Resume, Member::Running(process)) => {
                process.resume();
                return Ok(true);
            }
            (BrokerAction::Pause | BrokerAction::Resume, _) => {
                return Err(format!("broker {id} is not running; start it first"));
            }
            (_, member) => {
                *member = Member::Stopped;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Member {
    fn admit_clients(&mut self) {
        if let Member::Running(process) = self
            && let Some(input) = &mut process.child.stdin
        {
            let _ = input.write_all(b"\n");
        }
    }
}

impl Process {
    fn stop(&mut self, signal: Signal) {
        if matches!(self.child.try_wait(), Ok(None))
            && (!self.is_stopping || signal == Signal::KILL)
        {
            let _ = kill_process(Pid::from_child(&self.child), signal);
        }
        self.is_stopping = true;
        self.resume();
    }

    /// Returns whether all threads of the process have stopped.
    fn pause(&mut self) -> io::Result<bool> {
        let pid = Pid::from_child(&self.child);
        if self.paused.is_none() {
            self.paused = Some(Cleanup::resume(&self.child)?);
            kill_process(pid, Signal::STOP)?;
        }
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(waitid(WaitId::Pid(pid), options)?.is_some())
    }

    fn resume(&mut self) {
        if self.paused.is_some() && matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.child), Signal::CONT);
        }
        self.paused = None;
    }
}

fn is_in_sync(broker: &BrokerAddresses) -> bool {
    let probe = || {
        let address = Address::named(broker.http.as_ref()?).ok()?;
        let site = HttpClient::new(address, &Properties::new(), PROBE_TIMEOUT).ok()?;
        site.ask("GET", "/ready?in_sync=true", None).ok()
    };
    matches!(probe(), Some((200, _)))
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        let signal = if self.layout.args.memory {
            Signal::KILL
        } else {
            Signal::TERM
        };
        let mut stopping = Vec::new();
        for member in &mut self.members {
            if let Member::Running(process) = member {
                // After Ctrl-C the brokers have already received a signal. A second one is
                // harmless.
                process.stop(signal);
                stopping.push(process);
            }
        }
        for process in stopping {
            let _ = process.child.wait();
        }
    }
}
