//! Builds a typed [`Config`] from the merged static values: validates every value, sets the fields,
//! resolves the settings that depend on several keys (node id, listeners, log directories), and
//! collects the notices.
//!
//! All errors are reported at once, each with its key and the place where it was set.

mod controller_listeners;

use std::collections::BTreeSet;
use std::path::PathBuf;

use ottla_protocol::types::BrokerId;

use super::cordon::{self, CordonError};
use super::document::why_ineffective;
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
    #[error("lists this node, but process.roles does not include controller")]
    VoterWithoutRole,
    #[error(
        "lists other nodes, which need a controller listener on this node: set \
         controller.listener.names"
    )]
    NoControllerListener,
    #[error("names {0}, which is not a client listener")]
    NoSuchListener(String),
    #[error("is {0}, but no client listener uses that protocol")]
    NoSuchProtocol(String),
    #[error("lists node {0} twice")]
    VoterTwice(i32),
    #[error("'{0}' is not of the form id@host:port")]
    Voter(String),
    #[error("'{0}' is not of the form host:port")]
    Address(String),
    #[error("{0} is a client listener, but a controller-only node does not serve clients")]
    ClientsOfController(Listener),
    #[error("names node {voter}, but this node is {node_id}")]
    OtherNode { voter: i32, node_id: i32 },
    #[error("must name at least one listener for clients")]
    NoListener,
    #[error("must name at least one directory")]
    NoLogDir,
    #[error("{} is listed twice", .0.display())]
    DuplicateLogDir(PathBuf),
    #[error(
        "{listener} would be reachable from other machines without authentication; set it \
         explicitly in the configuration to confirm, or start with --insecure"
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
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{}", Vec::from_iter(.0.iter().map(ToString::to_string)).join("\n"))]
pub struct ConfigErrors(pub Vec<ConfigError>);

/// Keys whose replication factor is clamped to the number of brokers.
const CLAMPED_FACTORS: &[&str] = &[
    "offsets.topic.replication.factor",
    "share.coordinator.state.topic.replication.factor",
    "transaction.state.log.replication.factor",
];

/// The result of validating a set of values: a configuration or errors, and notices in both cases.
pub(super) struct Validated {
    pub config: Option<Config>,
    pub notices: Vec<Notice>,
    pub errors: Vec<ConfigError>,
}

pub(super) fn build(
    values: StaticValues,
    build_options: &BuildOptions,
) -> Result<(Config, Vec<Notice>), ConfigErrors> {
    let validated = validate(values, build_options);
    match validated.config {
        Some(config) => Ok((config, validated.notices)),
        None => Err(ConfigErrors(validated.errors)),
    }
}

pub(super) fn validate(mut values: StaticValues, build_options: &BuildOptions) -> Validated {
    complete_identity(&mut values);
    crate::memory::set_defaults(&mut values);
    let mut builder = Builder {
        values,
        build_options,
        errors: Vec::new(),
        notices: Vec::new(),
    };
    builder.check_values();
    // Fields are set only from valid values, so the settings that depend on several keys are
    // resolved only if every value is valid.
    let config = builder.errors.is_empty().then(|| builder.assemble());
    let config = config.filter(|_| builder.errors.is_empty());
    let mut notices = builder.notices;
    let mut errors = builder.errors;
    notices.sort_by(|one, other| one.origin().cmp(&other.origin()));
    errors.sort_by(|one, other| one.origin.cmp(&other.origin));
    Validated {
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
        let key = keys::broker_key(name).expect("only keys of the broker tables are read");
        Layers::static_only(&self.values).typed(key)
    }

    fn text(&self, name: &str) -> Option<String> {
        let default = || keys::broker_key(name)?.default;
        let text = self.values.text(name).or_else(default)?.trim();
        (!text.is_empty()).then(|| text.to_owned())
    }

    /// Returns the items of a list key, or none if the key is null.
    fn list(&self, name: &str) -> Vec<String> {
        split_list(&self.text(name).unwrap_or_default())
    }

    /// Parses the key's value, which is empty if the key is null. Records the error, if any.
    fn parse<T>(
        &mut self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, ListenerError>,
    ) -> Option<T> {
        let parsed = parse(&self.text(name).unwrap_or_default());
        parsed.map_err(|error| self.refuse(name, error)).ok()
    }

    /// Warns of a risky setting at the place where `key` was set.
    fn warn(&mut self, key: &'static str, why: &'static str) {
        if let Some(value) = self.values.get(key) {
            let origin = value.origin.clone();
            self.notices.push(Notice::Dangerous { key, origin, why });
        }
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
        if config.replication.is_broker
            && let Err(error) = cordon::check(&config.cordoned_log_dirs, &config.log_dirs)
        {
            self.refuse(cordon::KEY, Problem::Cordon(error));
        }
        let selector = self.text("replica.selector.class").unwrap_or_default();
        if !(selector.is_empty()
            || selector.ends_with(".LeaderSelector")
            || config.replication.is_rack_aware)
        {
            let why =
                "only Kafka's RackAwareReplicaSelector is built in, so consumers read from leaders";
            self.warn("replica.selector.class", why);
        }
        if config.tier.is_requested && !config.has_tier() {
            let why = "tiered storage stays off until ottla.archive.url is set";
            self.warn("remote.log.storage.system.enable", why);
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
        self.ignored_login_settings(&config);
        config
    }

    fn ignored_login_settings(&mut self, config: &Config) {
        for (name, value) in config.static_values.iter() {
            let is_reported = self.errors.iter().any(|error| error.key == name);
            let why = crate::login_settings::why_refused(config, name, &value.text);
            if let Some(why) = why.filter(|_| !is_reported) {
                self.refuse(name, Problem::Security(why));
            }
        }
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
        let node_id = id(self.value("node.id"));
        let broker_id = id(self.value("broker.id"));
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
        replication.is_broker = has("broker");
        replication.is_controller = has("controller");
    }

    /// Resolves the metadata quorum. Without voters, the node forms a quorum by itself.
    fn quorum(&mut self, config: &mut Config) {
        let key = "controller.quorum.voters";
        let own = BrokerId(config.node_id);
        let voters = &mut config.replication.voters;
        for entry in self.list(key) {
            match parse_voter(&entry) {
                None => self.refuse(key, Problem::Voter(entry)),
                Some(voter) if voters.iter().any(|known| known.id == voter.id) => {
                    self.refuse(key, Problem::VoterTwice(voter.id.0));
                }
                Some(voter) => voters.push(voter),
            }
        }
        let is_named = voters.iter().any(|voter| voter.id == own);
        let node_id = config.node_id;
        let servers_key = "controller.quorum.bootstrap.servers";
        let servers = self.list(servers_key);
        match (
            config.replication.is_controller,
            is_named,
            voters.as_slice(),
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
        config.replication.session_timeout_ms = session.map(|value| value.integer().unsigned_abs());
        if config.replication.voters.is_empty() {
            for server in servers {
                match parse_address(&server) {
                    Some(address) => config.replication.bootstrap.push(address),
                    None => self.refuse(servers_key, Problem::Address(server)),
                }
            }
        }
    }

    /// Returns true if `address`, the only bootstrap address, is this node's own, as in Kafka's
    /// sample file. The node then forms a cluster by itself.
    fn is_own(&self, config: &Config, address: &Address) -> bool {
        let mut listeners = config.controller_listeners.iter();
        let hostname = self.build_options.hostname.as_str();
        let own = |listener: &Listener| {
            let hosts = [&*listener.host, "localhost", "127.0.0.1", "::1", hostname];
            let is_own_host = |host: &&str| host.eq_ignore_ascii_case(&address.host);
            listener.port == address.port && hosts.iter().any(is_own_host)
        };
        config.controller_listeners.is_empty() || listeners.any(own)
    }

    /// Decides whether this node runs alone, accepts joining nodes, or has peers. Its own listeners
    /// must already be resolved.
    fn resolve_peers(&mut self, config: &mut Config) {
        let is_alone = config.replication.is_broker
            && config.replication.is_controller
            && matches!(&config.replication.bootstrap[..], [only] if self.is_own(config, only));
        if is_alone {
            config.replication.bootstrap.clear();
        }
        let voters = &config.replication.voters[..];
        if is_alone || matches!(voters, [only] if only.id.0 == config.node_id) {
            config.replication.is_open = !config.controller_listeners.is_empty();
        }
        if !config.replication.is_controller || !config.is_clustered() {
            return;
        }
        let key = if config.replication.bootstrap.is_empty() {
            "controller.quorum.voters"
        } else {
            "controller.quorum.bootstrap.servers"
        };
        match config.controller_listeners.first().cloned() {
            // A broker that can run alone still starts if its controller listener must stay closed
            // because it has no authentication. The broker then accepts no other nodes.
            Some(listener) if config.replication.is_open && !self.may_open(&listener, config) => {
                config.replication.is_open = false;
            }
            Some(listener) => self.check_open("listeners", &listener, config),
            None => self.refuse(key, Problem::NoControllerListener),
        }
    }

    fn connection_overrides(&mut self, config: &mut Config) {
        let name = "max.connections.per.ip.overrides";
        let overrides = &mut config.max_connections.per_ip_overrides;
        for entry in self.list(name) {
            match keys::parse_connection_override(&entry) {
                Some((address, limit)) => {
                    overrides.insert(address, limit);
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
        for dir in self.list(name).iter().filter(|dir| !dir.is_empty()) {
            let dir = PathBuf::from(dir);
            if config.log_dirs.contains(&dir) {
                self.refuse(name, Problem::DuplicateLogDir(dir));
                continue;
            }
            if dir.starts_with("/tmp") {
                self.warn_of_temporary_dir();
            }
            config.log_dirs.push(dir);
        }
        if config.log_dirs.is_empty() {
            self.refuse(name, Problem::NoLogDir);
        }
    }

    fn warn_of_temporary_dir(&mut self) {
        let is_explicit = |key: &&str| self.values.named_by_operator(key).is_some();
        if let Some(key) = ["log.dirs", "log.dir"].into_iter().find(is_explicit) {
            let why = "a temporary directory may be emptied at any time, which would lose all data";
            self.warn(key, why);
        }
    }

    fn kafka_listeners(&mut self, config: &mut Config) {
        let controller_names: BTreeSet<ListenerName> = self
            .list("controller.listener.names")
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
        let Some(mut bound) = self.parse(source, |text| parse_listeners(text, &protocols)) else {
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
        let (mut controller, clients): (Vec<_>, Vec<_>) = bound
            .into_iter()
            .partition(|listener| controller_names.contains(&listener.name));
        match clients.first() {
            None if config.replication.is_broker => self.refuse(source, Problem::NoListener),
            Some(listener) if !config.replication.is_broker => {
                self.refuse(source, Problem::ClientsOfController(listener.clone()));
            }
            _ => {}
        }
        let advertised = self.parse("advertised.listeners", |text| {
            parse_listeners(text, &protocols)
        });
        // A file that brokers and controllers share names listeners that only the brokers have.
        if config.replication.is_broker {
            config.replication.listener = self.inter_broker(&clients);
            if let Some(set) = &advertised {
                config.advertised_listeners = self.advertised(&clients, &controller_names, set);
            }
        }
        let advertised = advertised.unwrap_or_default();
        controller
            .sort_by_key(|listener| !controller_listeners::is_quorum_port(config, listener.port));
        config.controller_listeners = controller;
        config.listeners = clients;
        config.replication.controller_address = self.controller_address(config, &advertised);
        config.replication.controller_listener = self.to_controllers(config, &protocols);
        config.tls = TlsConfig::new(config, &Layers::static_only(&self.values));
        for listener in &config.listeners {
            self.check_open(source, listener, config);
        }
        self.resolve_peers(config);
        self.security_between_nodes(config);
        self.admin_listeners(config, &advertised);
    }

    /// Validates the security settings between nodes. For compatibility with the first release, a
    /// single broker with plaintext listeners starts regardless of these settings. If they require
    /// security that it lacks, no other node can join it.
    fn security_between_nodes(&mut self, config: &mut Config) {
        let key = "security.inter.broker.protocol";
        let is_served = |name: &str| {
            config
                .listeners
                .iter()
                .any(|one| one.protocol.name() == name)
        };
        let unserved = self.text(key).filter(|wanted| {
            self.values.named_by_operator(key).is_some()
                && self.text("inter.broker.listener.name").is_none()
                && !config.listeners.is_empty()
                && !is_served(wanted)
        });
        let plain = SecurityProtocol::Plaintext;
        let is_plain = config.listeners.iter().all(|one| one.protocol == plain);
        let is_alone = config.replication.is_open || !config.is_clustered();
        if !(is_alone && is_plain && config.replication.is_broker) {
            if let Some(protocol) = unserved {
                self.refuse(key, Problem::NoSuchProtocol(protocol));
            }
            return;
        }
        let of_controller = config.replication.controller_listener.as_ref();
        let key = match (unserved, of_controller) {
            (Some(_), _) => key,
            (_, Some((_, protocol))) if *protocol != plain => "controller.listener.names",
            _ => return,
        };
        config.controller_listeners.clear();
        config.replication.is_open = false;
        config.replication.controller_listener = None;
        let why = "no other node can join this broker until its inter-broker listener is secured";
        self.warn(key, why);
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
        let key = "security.inter.broker.protocol";
        let first = clients.first()?;
        let wanted = self.text(key)?;
        let mut candidates = clients.iter().filter(|one| one.protocol.name() == wanted);
        let is_explicit = self.values.named_by_operator(key).is_some();
        let named = candidates
            .clone()
            .find(|one| is_explicit && one.name.as_str() == wanted);
        let found = named.or_else(|| candidates.next());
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
        let mut protocols = self.parse("listener.security.protocol.map", parse_protocol_map)?;
        for controller in controller_names {
            let named = SecurityProtocol::parse(controller.as_str());
            let protocol = named.unwrap_or(SecurityProtocol::Plaintext);
            protocols.entry(controller.clone()).or_insert(protocol);
        }
        Some(protocols)
    }

    fn check_open(&mut self, key: &'static str, listener: &Listener, config: &Config) {
        if !listener.is_loopback() && !listener.authenticates(config) {
            self.check_open_address(key, listener.to_string());
        }
    }

    fn refuses_unauthenticated(&self) -> bool {
        self.text("ottla.unauthenticated.listeners").as_deref() == Some("refuse")
    }

    fn may_open(&self, listener: &Listener, config: &Config) -> bool {
        let is_safe = listener.is_loopback() || listener.authenticates(config);
        is_safe || self.build_options.insecure || !self.refuses_unauthenticated()
    }

    /// Checks an unauthenticated address that other machines can reach. It is rejected unless the
    /// operator configured it explicitly or passed `--insecure`.
    fn check_open_address(&mut self, key: &'static str, listener: String) {
        if self.build_options.insecure {
            return;
        }
        match self.values.named_by_operator(key) {
            Some(value) if !self.refuses_unauthenticated() => {
                let origin = value.origin.clone();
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
        set: &[Listener],
    ) -> Vec<Listener> {
        let name = "advertised.listeners";
        for listener in set {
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
                self.refuse(source, ListenerError::Unreachable(chosen.clone()));
            }
            advertised.push(chosen);
        }
        advertised
    }

    fn http_listeners(&mut self, name: &'static str, config: &Config) -> Vec<super::HttpListener> {
        let listeners = self.parse(name, parse_http_listeners).unwrap_or_default();
        let is_open = !config.http_needs_login();
        for listener in listeners.iter().filter(|one| is_open && !one.is_loopback()) {
            self.check_open_address(name, listener.to_string());
        }
        listeners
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

/// Parses a voter of the form `id@host:port`.
pub fn parse_voter(entry: &str) -> Option<Voter> {
    let (id, address) = entry.split_once('@')?;
    let id = BrokerId(id.trim().parse().ok().filter(|id| *id >= 0)?);
    let Address { host, port } = parse_address(address)?;
    Some(Voter { id, host, port })
}

fn notices_of(key: &'static Key, value: &StaticValue) -> Vec<Notice> {
    let origin = || value.origin.clone();
    let text = value.text.trim();
    let mut notices = Vec::new();
    let names_class = key.key_type == KeyType::Class || key.name.contains(".class");
    if names_class && why_ineffective(key).is_some() && !text.is_empty() {
        let meaning = keys::java_class_meaning(text);
        let class = text.to_owned();
        notices.push(Notice::JavaClass {
            key: key.name,
            origin: origin(),
            class,
            meaning,
        });
    } else if let Some(why) = why_ineffective(key) {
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
