//! The ports, the data directory and the configuration of each supervised broker.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use ottla_config::load::read_properties;
use ottla_faults::Ports;
use tempfile::TempDir;

use super::DevArgs;
use super::cleanup::Cleanup;

const KAFKA_PORT: u16 = 9092;
const HTTP_PORT: u16 = 8080;
/// The distance between the ports of consecutive brokers.
const STEP: u16 = 100;

/// The keys that put the proxy of `--faults` between the clients and a broker.
pub(super) const PROXY_KEYS: [&str; 5] = [
    "listeners",
    "advertised.listeners",
    "listener.security.protocol.map",
    "inter.broker.listener.name",
    "ottla.http.listeners",
];

/// Returns the host that a broker advertises. A free port is free only for IPv4, and some clients
/// try IPv6 first for `localhost`.
pub(super) fn host(is_numeric: bool) -> &'static str {
    if is_numeric { "127.0.0.1" } else { "localhost" }
}

/// Returns the data directory of a broker. Broker 1 uses the same directory as a single broker.
pub(super) fn data(args: &DevArgs, number: u16) -> String {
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

pub(super) struct BrokerPorts {
    pub(super) kafka: Ports,
    pub(super) http: Ports,
    /// With faults, the port on which the brokers reach each other without the proxy.
    pub(super) internal: u16,
    controller: u16,
    registry: u16,
}

pub(super) struct Layout<'a> {
    pub(super) args: &'a DevArgs,
    pub(super) has_faults: bool,
    pub(super) ports: Vec<BrokerPorts>,
    /// With faults, the data of `--memory` is kept here, because it must survive a broker's
    /// restart.
    scratch: Option<(TempDir, Cleanup)>,
    /// These keep other processes off the free ports, also while a broker is stopped.
    _reservations: Vec<OwnedFd>,
}

impl<'a> Layout<'a> {
    pub(super) fn new(args: &'a DevArgs, brokers: u16, has_faults: bool) -> io::Result<Self> {
        let mut reservations = Vec::new();
        let mut port = |first: u16, distance: u16| -> io::Result<u16> {
            if first == 0 {
                let (port, reservation) = ottla_net::reserve_port()?;
                reservations.push(reservation);
                return Ok(port);
            }
            let too_high = || io::Error::other(format!("port {first} + {distance} exceeds 65535"));
            first.checked_add(distance).ok_or_else(too_high)
        };
        let kafka = args.port().unwrap_or(KAFKA_PORT);
        let mut ports = Vec::new();
        for distance in (0..brokers).map(|index| index * STEP) {
            let mut proxied = |first| -> io::Result<Ports> {
                let public = port(first, distance)?;
                let broker = if has_faults { port(0, 0)? } else { public };
                Ok(Ports { public, broker })
            };
            ports.push(BrokerPorts {
                kafka: proxied(kafka)?,
                http: proxied(args.http_port().unwrap_or(HTTP_PORT))?,
                internal: port(0, 0)?,
                controller: port(kafka, distance + 1)?,
                registry: port(args.registry_port(), distance)?,
            });
        }
        if ottla_os::IS_PORTABLE {
            reservations.clear();
        }
        let mut scratch = None;
        if args.memory && has_faults {
            let folder = TempDir::with_prefix("ottla-dev-")?;
            let cleanup = Cleanup::remove_folder(folder.path())?;
            scratch = Some((folder, cleanup));
        }
        Ok(Layout {
            args,
            has_faults,
            ports,
            scratch,
            _reservations: reservations,
        })
    }

    pub(super) fn ports_of(&self, id: u16) -> &BrokerPorts {
        &self.ports[usize::from(id - 1)]
    }

    /// Returns the address of a listener for clients or brokers.
    pub(super) fn address(&self, port: u16) -> String {
        format!(
            "{}:{port}",
            host(self.has_faults || self.args.port() == Some(0))
        )
    }

    /// Returns the arguments of a broker's process.
    pub(super) fn arguments(&self, id: u16) -> Vec<String> {
        let ports = self.ports_of(id);
        let mut all = ["dev", "--member", "--exit-on-eof", "--output=json"]
            .map(String::from)
            .to_vec();
        all.push(format!("--http-port={}", ports.http.broker));
        all.push(format!("--registry-port={}", ports.registry));
        all.extend(self.args.memory.then(|| "--disposable".to_owned()));
        all.push(match &self.scratch {
            Some((folder, _)) => format!("--data={}/{id}", folder.path().display()),
            None if self.args.memory => "--memory".to_owned(),
            None => format!("--data={}", data(self.args, id)),
        });
        let keys = self.keys(id).into_iter().chain(self.args.demo_key());
        let keys = keys.chain(self.args.overrides.iter().cloned());
        all.extend(keys.map(|key| format!("--override={key}")));
        all
    }

    fn keys(&self, id: u16) -> Vec<String> {
        let ports = self.ports_of(id);
        let mut keys = Vec::new();
        let mut listeners = format!("PLAINTEXT://{}", self.address(ports.kafka.broker));
        let mut advertised = format!("PLAINTEXT://{}", self.address(ports.kafka.public));
        if self.has_faults {
            let internal = format!(",INTERNAL://{}", self.address(ports.internal));
            listeners += &internal;
            advertised += &internal;
            let protocols = "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT";
            keys.push(format!("listener.security.protocol.map={protocols}"));
            keys.push("inter.broker.listener.name=INTERNAL".to_owned());
        }
        if self.ports.len() > 1 {
            let host = host(self.args.port() == Some(0));
            let voter = |(id, it): (u16, &BrokerPorts)| format!("{id}@{host}:{}", it.controller);
            let voters = Vec::from_iter((1..).zip(&self.ports).map(voter));
            let copies = voters.len().min(3);
            listeners += &format!(",CONTROLLER://{host}:{}", ports.controller);
            keys.extend([
                format!("node.id={id}"),
                "controller.listener.names=CONTROLLER".to_owned(),
                format!("controller.quorum.voters={}", voters.join(",")),
                format!("default.replication.factor={copies}"),
                format!("min.insync.replicas={}", copies.min(2)),
            ]);
        }
        keys.push(format!("listeners={listeners}"));
        if !self
            .args
            .overrides
            .iter()
            .any(|it| it.starts_with("listeners="))
        {
            keys.push(format!("advertised.listeners={advertised}"));
        }
        keys
    }
}
