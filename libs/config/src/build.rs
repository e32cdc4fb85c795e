//! Builds a typed [`Config`] from the merged static values: validates every value, sets the fields,
//! resolves the settings that depend on several keys (node id, listeners, log directories), and
//! collects the notices.
//!
//! All errors are reported at once, each with its key and the place where it was set.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use ottla_protocol::types::BrokerId;

use super::cordon::{self, CordonError};
use super::document::why_idle;
use super::group::{self, GroupConfigError};
use super::key::{Effect, Key, KeyType, Value, ValueError, split_list};
use super::listeners::{
    Listener, ListenerError, ListenerName, ProtocolMap, SecurityProtocol, check_ports,
    parse_http_listeners, parse_listeners, parse_protocol_map, split_address,
};
use super::notice::Notice;
use super::source::{Layers, Origin, StaticValue, StaticValues};
use super::tls::TlsConfig;
use super::{Address, Config, TopicConfig, Voter, keys};

/// Inputs to the configuration that are not configuration values.
#[derive(Clone, Debug)]
pub(super) struct BuildOptions {
    /// `--insecure`: allows unauthenticated listeners on any address.
    pub insecure: bool,
    /// The host name to advertise for a listener that binds all interfaces and has no advertised
    /// address.
    pub hostname: String,
}

impl Default for BuildOptions {
    fn default() -> BuildOptions {
        BuildOptions {
            insecure: false,
            hostname: "localhost".to_owned(),
        }
    }
}

/// What is wrong with the value of a key.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Problem {
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    Listener(#[from] ListenerError),
    #[error(transparent)]
    Group(#[from] GroupConfigError),
    #[error(transparent)]
    Cordon(#[from] CordonError),
    #[error("{0}")]
    Security(String),
    #[error("{0}")]
    Placeholder(String),
    #[error("must contain classic: the classic group protocol cannot be disabled")]
    NoClassicGroups,
    #[error("node.id is {node_id} and broker.id is {broker_id}; set only node.id")]
    TwoIds { node_id: i32, broker_id: i32 },
    #[error(
        "must contain controller, or controller.quorum.voters must name nodes that are \
         controllers"
    )]
    NoController,
    #[error("names this node, which is no controller by process.roles")]
    VoterWithoutRole,
    #[error("names nodes that connect to this one: name a listener in controller.listener.names")]
    NoControllerListener,
    #[error("names {0}, which is no listener for clients")]
    NoSuchListener(String),
    #[error("is {0}, which no listener for clients speaks")]
    NoSuchProtocol(String),
    #[error("names node {0} twice")]
    VoterTwice(i32),
    #[error("'{0}' is not of the form id@host:port")]
    Voter(String),
    #[error("'{0}' is not of the form host:port")]
    Address(String),
    #[error("{0} is for clients, and a node that is only a controller serves none")]
    ClientsOfController(Listener),
    #[error("names node {voter}, but this node is {node_id}")]
    OtherNode { voter: i32, node_id: i32 },
    #[error("must name at least one listener for clients")]
    NoListener,
    #[error("must name at least one directory")]
    NoLogDir,
    #[error("{} is named twice", .0.display())]
    DuplicateLogDir(PathBuf),
    #[error(
        "{listener} would be reachable from other machines without authentication; name it in the \
         configuration to confirm, or start with --insecure"
    )]
    Unauthenticated { listener: String },
    #[error("'{0}' is not an address followed by a number of connections, as in 10.0.0.7:20")]
    ConnectionOverride(String),
}

/// An invalid key, with its origin and the problem.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{origin}: {key}: {problem}")]
pub struct ConfigError {
    pub key: String,
    pub origin: Origin,
    pub problem: Problem,
}

/// All errors of a configuration, displayed one per line.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, error) in self.0.iter().enumerate() {
            if at > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{error}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}

/// The broker session timeout that applies unless the operator sets `broker.session.timeout.ms`. It
/// can be this short because Ottla has no multi-second pauses like a JVM's.
const SESSION_MS: u64 = 1_500;

/// Keys whose replication factor is clamped to the number of brokers.
const CLAMPED_FACTORS: &[&str] = &[
    "offsets.topic.replication.factor",
    "share.coordinator.state.topic.replication.factor",
    "transaction.state.log.replication.factor",
];

/// The result of validating a set of values: a configuration or errors, and notices in both cases.
pub(super) struct Examined {
    pub config: Option<Config>,
    pub notices: Vec<Notice>,
    pub errors: Vec<ConfigError>,
}

pub(super) fn build(
    values: StaticValues,
    build_options: &BuildOptions,
) -> Result<(Config, Vec<Notice>), ConfigErrors> {
    let examined = examine(values, build_options);
    match examined.config {
        Some(config) => Ok((config, examined.notices)),
        None => Err(ConfigErrors(examined.errors)),
    }
}

pub(super) fn examine(mut values: StaticValues, build_options: &BuildOptions) -> Examined {
    complete_identity(&mut values);
    let mut builder = Builder {
        values,
        build_options,
        errors: Vec::new(),
        notices: Vec::new(),
    };
    builder.check_values();
    // Fields are set only from valid values, so the settings that depend on several keys are
    // resolved only if every value is valid.
    let config = if builder.errors.is_empty() {
        Some(builder.assemble())
    } else {
        None
    };
    let config = config.filter(|_| builder.errors.is_empty());
    let (mut notices, mut errors) = (builder.notices, builder.errors);
    notices.sort_by(|one, other| one.origin().cmp(&other.origin()));
    errors.sort_by(|one, other| one.origin.cmp(&other.origin));
    Examined {
        config,
        notices,
        errors,
    }
}

/// `broker.id` is an alias of `node.id`. Setting either one sets both, as in Kafka's
/// DescribeConfigs output.
fn complete_identity(values: &mut StaticValues) {
    for (from, to) in [("node.id", "broker.id"), ("broker.id", "node.id")] {
        if let (Some(value), None) = (values.get(from).cloned(), values.get(to)) {
            values.set(to, value.text, value.origin);
        }
    }
    if values.get("node.id").is_none() {
        values.set("node.id", "1", Origin::Default);
        values.set("broker.id", "1", Origin::Default);
    }
}

struct Builder<'a> {
    values: StaticValues,
    build_options: &'a BuildOptions,
    errors: Vec<ConfigError>,
    notices: Vec<Notice>,
}

impl Builder<'_> {
    fn refuse(&mut self, key: &str, problem: impl Into<Problem>) {
        let origin = self
            .values
            .get(key)
            .map_or(Origin::Default, |value| value.origin.clone());
        self.errors.push(ConfigError {
            key: key.to_owned(),
            origin,
            problem: problem.into(),
        });
    }

    fn check_values(&mut self) {
        let values = self.values.clone();
        for (name, value) in values.iter() {
            match keys::broker_key(name) {
                Some(key) => self.check_known(key, value),
                None => self
                    .notices
                    .extend(keys::unknown_key_notice(name, &value.origin)),
            }
        }
    }

    fn check_known(&mut self, key: &'static Key, value: &StaticValue) {
        // An empty value for a key without a default means null. Configuration templates often
        // produce such values.
        if value.text.trim().is_empty() && key.default.is_none() {
            return;
        }
        if let Err(error) = key.parse(&value.text) {
            self.refuse(key.name, error);
            return;
        }
        if value.origin != Origin::Default {
            self.notices.extend(notices_of(key, value));
        }
    }

    /// Returns the key's effective typed value, or `None` if it is null.
    fn value(&self, name: &str) -> Option<Value> {
        let key = keys::broker_key(name).expect("build reads only keys of the table");
        Layers::static_only(&self.values).typed(key)
    }

    fn text(&self, name: &str) -> Option<String> {
        let text = self.values.text(name).map(str::to_owned).or_else(|| {
            keys::broker_key(name)
                .and_then(|key| key.default)
                .map(str::to_owned)
        })?;
        let text = text.trim();
        (!text.is_empty()).then(|| text.to_owned())
    }

    fn assemble(&mut self) -> Config {
        let mut config = Config::blank();
        {
            let layers = Layers::static_only(&self.values);
            for key in keys::all_broker_keys() {
                if let Effect::Sets(set) = key.effect {
                    set(&mut config, &layers.typed(key).unwrap_or(Value::Null));
                }
            }
            config.topic_defaults = TopicConfig::from_layers(&layers);
        }
        self.identity(&mut config);
        self.quorum(&mut config);
        self.connection_overrides(&mut config);
        self.log_dirs(&mut config);
        if let Err(error) = cordon::check(&config.cordoned_log_dirs, &config.log_dirs) {
            self.refuse(cordon::KEY, Problem::Cordon(error));
        }
        self.kafka_listeners(&mut config);
        if let Err(error) = crate::sasl::resolve(&self.values, &mut config) {
            self.refuse(&error.key, Problem::Security(error.why));
        }
        let mut users = config.rights.policy.super_users.iter();
        if config.rights.has_authorizer && users.any(|user| !user.0.contains(':')) {
            let why = "must be written as User:admin;User:broker";
            self.refuse("super.users", Problem::Security(why.to_owned()));
        }
        config.http_listeners = self.http_listeners("ottla.http.listeners", &config);
        config.registry_listeners = self.http_listeners("ottla.schema.registry.listeners", &config);
        self.tls(&mut config);
        self.clamped_factors(config.replication.voters.len().max(1));
        self.groups();
        config.static_values = self.values.clone();
        config
    }

    fn groups(&mut self) {
        for (key, error) in group::check_defaults(&self.values) {
            self.refuse(key, error);
        }
        let key = "group.coordinator.rebalance.protocols";
        let protocols = self.value(key);
        if protocols.is_some_and(|list| !list.list().iter().any(|name| name == "classic")) {
            self.refuse(key, Problem::NoClassicGroups);
        }
    }

    fn identity(&mut self, config: &mut Config) {
        let id = |value: Option<Value>| value.map_or(-1, |value| value.i32());
        let (node_id, broker_id) = (id(self.value("node.id")), id(self.value("broker.id")));
        if node_id != broker_id {
            self.refuse("broker.id", Problem::TwoIds { node_id, broker_id });
        }
        config.node_id = node_id;
        let roles = self.text("process.roles").map(|text| split_list(&text));
        let has = |role: &str| {
            let roles = roles.as_ref();
            roles.is_none_or(|roles| roles.iter().any(|one| one == role))
        };
        let replication = &mut config.replication;
        (replication.is_broker, replication.is_controller) = (has("broker"), has("controller"));
    }

    /// Resolves the metadata quorum. Without voters, the node forms a quorum by itself.
    fn quorum(&mut self, config: &mut Config) {
        let key = "controller.quorum.voters";
        let own = BrokerId(config.node_id);
        for entry in split_list(&self.text(key).unwrap_or_default()) {
            match parse_voter(&entry) {
                None => self.refuse(key, Problem::Voter(entry)),
                Some(voter)
                    if config
                        .replication
                        .voters
                        .iter()
                        .any(|known| known.id == voter.id) =>
                {
                    self.refuse(key, Problem::VoterTwice(voter.id.0));
                }
                Some(voter) => config.replication.voters.push(voter),
            }
        }
        let is_named = config
            .replication
            .voters
            .iter()
            .any(|voter| voter.id == own);
        let node_id = config.node_id;
        let key_of_servers = "controller.quorum.bootstrap.servers";
        let servers = split_list(&self.text(key_of_servers).unwrap_or_default());
        match (
            config.replication.is_controller,
            is_named,
            config.replication.voters.as_slice(),
        ) {
            (true, false, [first, ..]) => {
                let voter = first.id.0;
                self.refuse(key, Problem::OtherNode { voter, node_id });
            }
            (false, true, _) => self.refuse(key, Problem::VoterWithoutRole),
            (false, false, []) if servers.is_empty() => {
                self.refuse("process.roles", Problem::NoController);
            }
            _ => {}
        }
        let key = "broker.session.timeout.ms";
        let named = self.values.named_by_operator(key).is_some();
        let session = self.value(key).filter(|_| named);
        config.replication.session_timeout_ms =
            session.map_or(SESSION_MS, |value| value.integer().unsigned_abs());
        if config.replication.voters.is_empty() {
            for server in servers {
                match parse_address(&server) {
                    Some(address) => config.replication.bootstrap.push(address),
                    None => self.refuse(key_of_servers, Problem::Address(server)),
                }
            }
        }
    }

    /// Returns true if the only bootstrap address is this node's own, as in Kafka's sample file.
    /// The node then forms a cluster by itself.
    fn is_own(&self, config: &Config, address: &Address) -> bool {
        let mut listeners = config.controller_listeners.iter();
        let here = [
            "localhost",
            "127.0.0.1",
            "::1",
            &*self.build_options.hostname,
        ];
        let own = |listener: &Listener| {
            let host = address.host.eq_ignore_ascii_case(&listener.host);
            let host = host
                || here
                    .iter()
                    .any(|one| one.eq_ignore_ascii_case(&address.host));
            host && listener.port == address.port
        };
        config.controller_listeners.is_empty() || listeners.any(own)
    }

    /// Decides whether this node runs alone, accepts joining nodes, or has peers. Its own listeners
    /// must already be resolved.
    fn resolve_peers(&mut self, config: &mut Config) {
        let is_alone = match &config.replication.bootstrap[..] {
            [only] => {
                config.replication.is_broker
                    && config.replication.is_controller
                    && self.is_own(config, only)
            }
            _ => false,
        };
        if is_alone {
            let own = config.replication.bootstrap.drain(..);
            let id = BrokerId(config.node_id);
            let voter = |Address { host, port }| Voter { id, host, port };
            config.replication.voters = own.map(voter).collect();
        }
        if matches!(&config.replication.voters[..], [only] if only.id.0 == config.node_id) {
            config.replication.is_open = !config.controller_listeners.is_empty();
        }
        if !config.replication.is_controller || !config.is_clustered() {
            return;
        }
        let key = match config.replication.bootstrap.is_empty() {
            true => "controller.quorum.voters",
            false => "controller.quorum.bootstrap.servers",
        };
        match config.controller_listeners.first().cloned() {
            // A broker that can run alone still starts if its controller listener may not be
            // opened. It then accepts no other nodes.
            Some(listener) if config.replication.is_open && !self.may_open(&listener, config) => {
                config.replication.is_open = false;
            }
            Some(listener) => self.check_open("listeners", &listener, config),
            None => self.refuse(key, Problem::NoControllerListener),
        }
    }

    fn connection_overrides(&mut self, config: &mut Config) {
        let name = "max.connections.per.ip.overrides";
        for entry in split_list(&self.text(name).unwrap_or_default()) {
            match keys::parse_connection_override(&entry) {
                Some((address, limit)) => {
                    config
                        .max_connections
                        .per_ip_overrides
                        .insert(address, limit);
                }
                None => self.refuse(name, Problem::ConnectionOverride(entry)),
            }
        }
    }

    fn log_dirs(&mut self, config: &mut Config) {
        let name = if self.text("log.dirs").is_some() {
            "log.dirs"
        } else {
            "log.dir"
        };
        let dirs = split_list(&self.text(name).unwrap_or_default());
        let mut seen = BTreeSet::new();
        for dir in dirs
            .into_iter()
            .filter(|dir| !dir.is_empty())
            .map(PathBuf::from)
        {
            if !seen.insert(dir.clone()) {
                self.refuse(name, Problem::DuplicateLogDir(dir));
                continue;
            }
            self.warn_of_temporary_dir(&dir);
            config.log_dirs.push(dir);
        }
        if config.log_dirs.is_empty() {
            self.refuse(name, Problem::NoLogDir);
        }
    }

    fn warn_of_temporary_dir(&mut self, dir: &std::path::Path) {
        if !dir.starts_with("/tmp") {
            return;
        }
        for key in ["log.dirs", "log.dir"] {
            if let Some(value) = self.values.named_by_operator(key) {
                let why = "a temporary directory may be emptied at any time, with all data in it";
                self.notices.push(Notice::Dangerous {
                    key,
                    origin: value.origin.clone(),
                    why,
                });
                return;
            }
        }
    }

    fn kafka_listeners(&mut self, config: &mut Config) {
        let controller_names: BTreeSet<ListenerName> =
            split_list(&self.text("controller.listener.names").unwrap_or_default())
                .iter()
                .map(|name| ListenerName::new(name))
                .collect();
        let Some(protocols) = self.protocol_map(&controller_names) else {
            return;
        };
        let from_advertised =
            self.values.get("listeners").is_none() && self.text("advertised.listeners").is_some();
        let source = if from_advertised {
            "advertised.listeners"
        } else {
            "listeners"
        };
        let Some(mut bound) = self.parse_key(source, &protocols) else {
            return;
        };
        if from_advertised {
            bound
                .iter_mut()
                .for_each(|listener| listener.host = "0.0.0.0".to_owned());
            self.record_derived_listeners(&bound);
        }
        if let Err(error) = check_ports(&bound) {
            self.refuse(source, error);
        }
        let (controller, clients): (Vec<_>, Vec<_>) = bound
            .into_iter()
            .partition(|listener| controller_names.contains(&listener.name));
        match clients.first() {
            None if config.replication.is_broker => self.refuse(source, Problem::NoListener),
            Some(listener) if !config.replication.is_broker => {
                self.refuse(source, Problem::ClientsOfController(listener.clone()));
            }
            _ => {}
        }
        config.replication.listener = self.inter_broker(&clients);
        config.controller_listeners = controller;
        config.advertised_listeners = self.advertised(&clients, &controller_names, &protocols);
        config.listeners = clients;
        config.replication.controller_listener = self.to_controllers(config, &protocols);
        config.tls = TlsConfig::new(config, &Layers::static_only(&self.values));
        for listener in &config.listeners {
            self.check_open(source, listener, config);
        }
        self.resolve_peers(config);
        self.security_between_nodes(config);
    }

    /// Validates the security settings between nodes. For compatibility with the first release, a
    /// single broker with plaintext listeners starts regardless of these settings. If they require
    /// security that it lacks, no other node can join it.
    fn security_between_nodes(&mut self, config: &mut Config) {
        let key = "security.inter.broker.protocol";
        let is_spoken = |name: &str| {
            config
                .listeners
                .iter()
                .any(|one| one.protocol.name() == name)
        };
        let unspoken = self.text(key).filter(|wanted| {
            self.values.named_by_operator(key).is_some()
                && self.text("inter.broker.listener.name").is_none()
                && !config.listeners.is_empty()
                && !is_spoken(wanted)
        });
        let plain = SecurityProtocol::Plaintext;
        let is_plain = config.listeners.iter().all(|one| one.protocol == plain);
        let builder = "principal.builder.class";
        let is_foreign = |class: String| !class.ends_with(".DefaultKafkaPrincipalBuilder");
        if !is_plain && self.text(builder).is_some_and(is_foreign) {
            let why = "Java classes cannot be loaded, and without it users would have other names";
            self.refuse(builder, Problem::Security(why.to_owned()));
        }
        let is_alone = config.replication.is_open || !config.is_clustered();
        if !(is_alone && is_plain && config.replication.is_broker) {
            unspoken
                .into_iter()
                .for_each(|one| self.refuse(key, Problem::NoSuchProtocol(one)));
            return;
        }
        let of_controller = config.replication.controller_listener.as_ref();
        let key = match (unspoken, of_controller) {
            (Some(_), _) => key,
            (_, Some((_, protocol))) if *protocol != plain => "controller.listener.names",
            _ => return,
        };
        config.controller_listeners.clear();
        (
            config.replication.is_open,
            config.replication.controller_listener,
        ) = (false, None);
        if let Some(value) = self.values.get(key) {
            let why = "no node can join this broker until a listener for brokers is secured, too";
            let origin = value.origin.clone();
            self.notices.push(Notice::Dangerous { key, origin, why });
        }
    }

    /// Returns the listener for connecting to controllers: this node's own controller listener, or
    /// else the first of `controller.listener.names`.
    fn to_controllers(
        &self,
        config: &Config,
        protocols: &ProtocolMap,
    ) -> Option<(ListenerName, SecurityProtocol)> {
        if let Some(own) = config.controller_listeners.first() {
            return Some((own.name.clone(), own.protocol));
        }
        let names = split_list(&self.text("controller.listener.names")?);
        let (name, protocol) = protocols.get_key_value(&ListenerName::new(names.first()?))?;
        Some((name.clone(), *protocol))
    }

    /// Resolves and validates the TLS settings. All listeners, including the HTTP ones, must
    /// already be known.
    fn tls(&mut self, config: &mut Config) {
        config.tls = TlsConfig::new(config, &Layers::static_only(&self.values));
        for (listener, settings) in &config.tls.listeners {
            if let Err(error) = settings.check() {
                let own = listener.key(error.key);
                let key = self.values.get(&own).map_or(error.key, |_| &own);
                self.refuse(key, Problem::Security(error.why));
                return;
            }
        }
    }

    /// Returns the name of the inter-broker listener, which replication uses.
    fn inter_broker(&mut self, clients: &[Listener]) -> Option<ListenerName> {
        let key = "inter.broker.listener.name";
        let Some(named) = self.text(key) else {
            return self
                .by_protocol(clients)
                .map(|listener| listener.name.clone());
        };
        let name = ListenerName::new(&named);
        if !clients.iter().any(|listener| listener.name == name) {
            self.refuse(key, Problem::NoSuchListener(named));
        }
        Some(name)
    }

    /// Selects the inter-broker listener by `security.inter.broker.protocol`. Kafka requires a
    /// listener named after the protocol. Here any listener with that protocol is accepted, and the
    /// first listener is the fallback.
    fn by_protocol<'a>(&self, clients: &'a [Listener]) -> Option<&'a Listener> {
        let (key, first) = ("security.inter.broker.protocol", clients.first()?);
        let wanted = self.text(key)?;
        let mut speakers = clients.iter().filter(|one| one.protocol.name() == wanted);
        let is_said = self.values.named_by_operator(key).is_some();
        let named = speakers
            .clone()
            .find(|one| is_said && one.name.as_str() == wanted);
        let found = named.or_else(|| speakers.next());
        found.or(Some(first))
    }

    /// Stores the listeners derived from `advertised.listeners`, so that DescribeConfigs reports
    /// the listeners that are actually bound.
    fn record_derived_listeners(&mut self, bound: &[Listener]) {
        let text = bound
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(",");
        if let Some(advertised) = self.values.get("advertised.listeners") {
            let origin = advertised.origin.clone();
            self.values.set("listeners", text, origin);
        }
    }

    fn protocol_map(&mut self, controller_names: &BTreeSet<ListenerName>) -> Option<ProtocolMap> {
        let name = "listener.security.protocol.map";
        match parse_protocol_map(&self.text(name).unwrap_or_default()) {
            Ok(mut protocols) => {
                for controller in controller_names {
                    let named = SecurityProtocol::parse(controller.as_str());
                    protocols
                        .entry(controller.clone())
                        .or_insert_with(|| named.unwrap_or(SecurityProtocol::Plaintext));
                }
                Some(protocols)
            }
            Err(error) => {
                self.refuse(name, error);
                None
            }
        }
    }

    fn parse_key(&mut self, name: &str, protocols: &ProtocolMap) -> Option<Vec<Listener>> {
        match parse_listeners(&self.text(name).unwrap_or_default(), protocols) {
            Ok(listeners) => Some(listeners),
            Err(error) => {
                self.refuse(name, error);
                None
            }
        }
    }

    fn check_open(&mut self, key: &'static str, listener: &Listener, config: &Config) {
        if !listener.is_loopback() && !listener.authenticates(config) {
            self.check_open_address(key, listener.to_string());
        }
    }

    fn may_open(&self, listener: &Listener, config: &Config) -> bool {
        let strict = self.text("ottla.unauthenticated.listeners").as_deref() == Some("refuse");
        let is_safe = listener.is_loopback() || listener.authenticates(config);
        is_safe || self.build_options.insecure || !strict
    }

    /// Checks an unauthenticated address that other machines can reach. It is rejected unless the
    /// operator configured it explicitly or passed `--insecure`.
    fn check_open_address(&mut self, key: &'static str, listener: String) {
        if self.build_options.insecure {
            return;
        }
        let strict = self.text("ottla.unauthenticated.listeners").as_deref() == Some("refuse");
        match self
            .values
            .named_by_operator(key)
            .map(|value| value.origin.clone())
        {
            Some(origin) if !strict => {
                self.notices.push(Notice::Unauthenticated {
                    key,
                    listener,
                    origin,
                });
            }
            _ => self.refuse(key, Problem::Unauthenticated { listener }),
        }
    }

    /// Returns one advertised address per bound listener: the configured one, or else the bound
    /// address, with the host name in place of "all interfaces".
    fn advertised(
        &mut self,
        bound: &[Listener],
        controller_names: &BTreeSet<ListenerName>,
        protocols: &ProtocolMap,
    ) -> Vec<Listener> {
        let name = "advertised.listeners";
        let Some(set) = self.parse_key(name, protocols) else {
            return Vec::new();
        };
        for listener in &set {
            let known = bound.iter().any(|one| one.name == listener.name);
            if !known && !controller_names.contains(&listener.name) {
                self.refuse(name, ListenerError::NotBound(listener.name.clone()));
            }
        }
        let mut advertised = Vec::new();
        for listener in bound {
            let chosen = set.iter().find(|one| one.name == listener.name);
            let source = if chosen.is_some() { name } else { "listeners" };
            let mut chosen = chosen.unwrap_or(listener).clone();
            if chosen.host.is_empty() {
                chosen.host.clone_from(&self.build_options.hostname);
            }
            if chosen.is_wildcard() {
                let (name, port) = (chosen.name.clone(), chosen.port);
                self.refuse(
                    source,
                    ListenerError::Unreachable(chosen.clone(), name, port),
                );
            }
            advertised.push(chosen);
        }
        advertised
    }

    fn http_listeners(&mut self, name: &'static str, config: &Config) -> Vec<super::HttpListener> {
        match parse_http_listeners(&self.text(name).unwrap_or_default()) {
            Ok(listeners) => {
                let is_open = !config.http_needs_login();
                for listener in listeners.iter().filter(|one| is_open && !one.is_loopback()) {
                    self.check_open_address(name, listener.to_string());
                }
                listeners
            }
            Err(error) => {
                self.refuse(name, error);
                Vec::new()
            }
        }
    }

    fn clamped_factors(&mut self, brokers: usize) {
        for key in CLAMPED_FACTORS {
            let named = self.values.named_by_operator(key).is_some();
            let wanted = self.value(key).map_or(1, |value| value.i32());
            if named && super::clamp_to_brokers(wanted, brokers) != wanted {
                self.notices.push(Notice::Clamped {
                    key,
                    wanted,
                    brokers,
                });
            }
        }
    }
}

fn parse_address(entry: &str) -> Option<Address> {
    let (host, port) = split_address(entry.trim())?;
    let host = host.to_owned();
    let port = port.parse().ok()?;
    Some(Address { host, port })
}

/// `id@host:port`
fn parse_voter(entry: &str) -> Option<Voter> {
    let (id, address) = entry.split_once('@')?;
    let (host, port) = split_address(address.trim())?;
    Some(Voter {
        id: BrokerId(id.trim().parse().ok().filter(|id| *id >= 0)?),
        host: host.to_owned(),
        port: port.parse().ok()?,
    })
}

fn notices_of(key: &'static Key, value: &StaticValue) -> Vec<Notice> {
    let origin = || value.origin.clone();
    let text = value.text.trim();
    let mut notices = Vec::new();
    let names_class = key.key_type == KeyType::Class || key.name.contains(".class");
    if names_class && why_idle(key).is_some() && !text.is_empty() {
        let meaning = keys::java_class_meaning(text);
        let class = text.to_owned();
        notices.push(Notice::JavaClass {
            key: key.name,
            origin: origin(),
            class,
            meaning,
        });
    } else if let Some(why) = why_idle(key) {
        notices.push(Notice::WithoutEffect {
            key: key.name,
            origin: origin(),
            why,
        });
    }
    if let Some(why) = keys::danger_of(key.name, text) {
        notices.push(Notice::Dangerous {
            key: key.name,
            origin: origin(),
            why,
        });
    }
    notices
}
