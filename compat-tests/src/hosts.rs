//! Simulates several hosts on one machine: network namespaces with one address each, joined by a
//! bridge in another namespace, in which the test runs. A host can be disconnected without any
//! process being notified. Needs root.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use ottla_testkit::broker::Settings;

const HUB: &str = "ottla-hub";
const BRIDGE: &str = "ottla-br";

/// The network namespaces of the simulated hosts, which are removed on drop.
pub struct Hosts {
    count: usize,
}

fn ip(arguments: &str) -> Result<()> {
    let done = Command::new("ip").args(arguments.split(' ')).output();
    let done = done.context("iproute2 is needed")?;
    let why = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "ip {arguments}: {why}");
    Ok(())
}

impl Hosts {
    pub fn build(count: usize) -> Result<Hosts> {
        let hosts = Hosts { count };
        ip(&format!("netns add {HUB}"))?;
        ip(&format!("-n {HUB} link set lo up"))?;
        ip(&format!("-n {HUB} link add {BRIDGE} type bridge"))?;
        ip(&format!("-n {HUB} addr add 10.99.0.254/24 dev {BRIDGE}"))?;
        ip(&format!("-n {HUB} link set {BRIDGE} up"))?;
        for number in 1..=count {
            let host = format!("ottla-{number}");
            ip(&format!("netns add {host}"))?;
            let peer = format!("type veth peer name eth0 netns {host}");
            ip(&format!("-n {HUB} link add port{number} {peer}"))?;
            ip(&format!("-n {host} link set lo up"))?;
            ip(&format!("-n {host} addr add 10.99.0.{number}/24 dev eth0"))?;
            ip(&format!("-n {host} link set eth0 up"))?;
            ip(&format!("-n {HUB} link set port{number} up"))?;
            plug_in(number)?;
        }
        Ok(hosts)
    }

    /// Runs a program in the bridge's namespace, from which all hosts are reachable.
    pub fn run(&self, command: &[String]) -> Result<bool> {
        let mut inside = Command::new("ip");
        inside.args(["netns", "exec", HUB]).args(command);
        Ok(inside.status()?.success())
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        let hosts = (1..=self.count).map(|number| format!("ottla-{number}"));
        for host in hosts.chain([HUB.to_owned()]) {
            let _ = ip(&format!("netns del {host}"));
        }
    }
}

/// Places a broker in the namespace with the same number as its directory.
pub fn on_host(mut settings: Settings) -> Result<Settings> {
    let number = settings.folder.file_name().and_then(|name| name.to_str());
    let number = number.context("a folder with a number")?;
    settings.host = format!("10.99.0.{number}");
    let host = format!("ottla-{number}");
    settings.starter = ["ip", "netns", "exec", &host].map(str::to_owned).to_vec();
    Ok(settings)
}

/// Silently drops all traffic to and from the host. No connection is closed.
pub fn pull_out(number: usize) -> Result<()> {
    ip(&format!("-n {HUB} link set port{number} nomaster"))
}

pub fn plug_in(number: usize) -> Result<()> {
    ip(&format!("-n {HUB} link set port{number} master {BRIDGE}"))
}
