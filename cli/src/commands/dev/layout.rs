//! The ports, the data directory and the configuration of each supervised broker.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use ottla_config::load::read_properties;
use ottla_faults::Ports;
use ottla_net::BindOptions;
use tempfile::TempDir;

use super::addresses::Addresses;
use super::cleanup::Cleanup;
use super::{DevArgs, HTTP_KEY, HTTP_PORT, users};
use crate::output::notice;

const KAFKA_PORT: u16 = 9092;
/// The distance between the ports of consecutive brokers.
const STEP: u16 = 100;

/// The keys that give a broker one listener for its clients and one for the other brokers.
pub(super) const LISTENER_KEYS: [&str; 4] = [
    "listeners",
    "advertised.listeners",
    "listener.security.protocol.map",
    "inter.broker.listener.name",
];

/// Returns the host that a broker advertises. A free port is free only for IPv4, and some clients
/// try IPv6 first for `localhost`.
pub(super) fn host(is_numeric: bool) -> &'static str {
    if is_numeric { "127.0.0.1" } else { "localhost" }
}

/// Returns a default port, or 0 for a free one if another program uses it.
pub(super) fn unless_busy(port: u16) -> u16 {
    match ottla_net::bind(host(true), port, &BindOptions::default()) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            notice!("note: port {port} is in use, so the broker takes a free one");
            0
        }
        _ => port,
    }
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

/// Port 0 stands for any free port, and so do the ports after it.
fn port_after(first: u16, distance: u16) -> io::Result<u16> {
    let too_high = || io::Error::other(format!("port {first} + {distance} exceeds 65535"));
    match first {
        0 => Ok(0),
        _ => first.checked_add(distance).ok_or_else(too_high),
    }
}

pub(super) struct BrokerPorts {
    pub(super) kafka: Ports,
    pub(super) http: Ports,
    /// With faults, users or a seed, the port on which the brokers reach each other without the
    /// proxy and without a login. Clients are held until the setup has run on this port.
    pub(super) internal: u16,
    controller: u16,
    pub(super) registry: u16,
}

pub(super) struct Layout<'a> {
    pub(super) args: &'a DevArgs,
    pub(super) has_faults: bool,
    pub(super) ports: Vec<BrokerPorts>,
    /// In a cluster with faults, the port that leads to the registry of any running broker.
    pub(super) shared_registry: Option<u16>,
    /// With faults, the data of `--memory` is kept here, because it must survive a broker's
    /// restart.
    scratch: Option<(TempDir, Cleanup)>,
    /// These keep other processes off the free ports, also while a broker is stopped.
    _reservations: Vec<OwnedFd>,
}

impl<'a> Layout<'a> {
    pub(super) fn new(args: &'a DevArgs, brokers: u16, has_faults: bool) -> io::Result<Self> {
        let mut reservations = Vec::new();
        let mut reserved = |port: u16| -> io::Result<u16> {
            if port != 0 {
                return Ok(port);
            }
            let (port, reservation) = ottla_net::reserve_port()?;
            reservations.push(reservation);
            Ok(port)
        };
        let kafka = args.port().unwrap_or(KAFKA_PORT);
        let mut shared_registry = None;
        let mut ports = Vec::new();
        for distance in (0..brokers).map(|index| index * STEP) {
            let http = match args.http_port() {
                Some(first) => port_after(first, distance)?,
                None => unless_busy(HTTP_PORT + distance),
            };
            let mut registry = port_after(args.registry_port(), distance)?;
            if has_faults && brokers > 1 {
                // The proxy must not pass requests to another program.
                registry = unless_busy(registry);
                if shared_registry.is_none() {
                    shared_registry = Some(reserved(std::mem::take(&mut registry))?);
                }
            }
            let mut proxied = |public| -> io::Result<Ports> {
                let public = reserved(public)?;
                let broker = if has_faults { reserved(0)? } else { public };
                Ok(Ports { public, broker })
            };
            ports.push(BrokerPorts {
                kafka: proxied(port_after(kafka, distance)?)?,
                http: proxied(http)?,
                internal: reserved(0)?,
                controller: reserved(port_after(kafka, distance + 1)?)?,
                registry: reserved(registry)?,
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
            shared_registry,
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

    fn has_internal_listener(&self) -> bool {
        // The seed of a reset must be loaded before running clients create its topics.
        let is_reloaded = self.args.seed.is_some() && self.can_reset();
        let mut keys = self
            .args
            .overrides
            .iter()
            .filter_map(|it| it.split('=').next());
        let has_own =
            keys.any(|key| LISTENER_KEYS.contains(&key.trim()) || key.contains("inter.broker"));
        self.has_faults || !self.args.users.is_empty() || is_reloaded && !has_own
    }

    /// Returns an address of each broker that bypasses the proxy and the login of `--user`.
    pub(super) fn direct(&self, addresses: &Addresses) -> Vec<String> {
        if self.has_internal_listener() {
            return Vec::from_iter(self.ports.iter().map(|it| self.address(it.internal)));
        }
        Vec::from_iter(addresses.brokers.iter().map(|it| it.address.clone()))
    }

    pub(super) fn can_reset(&self) -> bool {
        self.args.memory && !self.args.demo
    }

    /// Removes the data of `--memory` that outlives the brokers' processes.
    pub(super) fn clear_scratch(&self) -> io::Result<()> {
        let Some((folder, _)) = &self.scratch else {
            return Ok(());
        };
        let mut entries = folder.path().read_dir()?;
        entries.try_for_each(|entry| std::fs::remove_dir_all(entry?.path()))
    }

    /// Returns the arguments of a broker's process.
    pub(super) fn arguments(&self, id: u16) -> Vec<String> {
        let mut all = ["dev", "--member", "--exit-on-eof", "--output=json"]
            .map(String::from)
            .to_vec();
        all.push(format!("--registry-port={}", self.ports_of(id).registry));
        let flags = [
            ("--disposable", self.args.memory),
            ("--memory", self.args.memory && self.scratch.is_none()),
            ("--strict", self.args.strict),
            ("--held", self.has_internal_listener()),
        ];
        let flags = flags.into_iter().filter(|(_, is_set)| *is_set);
        all.extend(flags.map(|(flag, _)| flag.to_owned()));
        all.extend(
            self.overrides(id)
                .iter()
                .map(|key| format!("--override={key}")),
        );
        all
    }

    pub(super) fn overrides(&self, id: u16) -> Vec<String> {
        let http = self.ports_of(id).http.broker;
        let mut all = vec![format!("{HTTP_KEY}=http://127.0.0.1:{http}")];
        all.extend(match &self.scratch {
            Some((folder, _)) => Some(format!("log.dirs={}/{id}", folder.path().display())),
            None if self.args.memory => None,
            None => Some(format!("log.dirs={}", data(self.args, id))),
        });
        all.extend(self.cluster_keys(id));
        all.extend(users::keys(&self.args.users));
        all.extend(self.args.demo_key());
        all.extend(self.args.overrides.iter().cloned());
        all
    }

    fn cluster_keys(&self, id: u16) -> Vec<String> {
        let ports = self.ports_of(id);
        let mut keys = Vec::new();
        let name = match self.args.users[..] {
            [] => "PLAINTEXT",
            _ => users::PROTOCOL,
        };
        let mut listeners = format!("{name}://{}", self.address(ports.kafka.broker));
        let mut advertised = format!("{name}://{}", self.address(ports.kafka.public));
        if self.has_internal_listener() {
            let internal = format!(",INTERNAL://{}", self.address(ports.internal));
            listeners += &internal;
            advertised += &internal;
            let protocols = format!("{name}:{name},INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT");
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
