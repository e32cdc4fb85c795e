//! A small blocking Kafka client. It discovers brokers and leaders, and routes requests to them one
//! at a time.
//!
//! It works with any Kafka cluster, not only Ottla. The peer is untrusted, so the lengths in every
//! response are validated before it is decoded, as a broker does for requests.

pub mod committed;
mod configs;
mod connection;
mod groups;
pub mod offsets;
mod rights;
pub mod share_offsets;
pub mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::metadata_request::MetadataRequestTopic;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::messages::{self as api, Request, Response, StrBytes};
use ottla_protocol::private_tags::STALE_METADATA_TAG;
use ottla_security::credential::ScramMechanism;
use ottla_security::sasl::Mechanism;

pub use crate::blocking::Access;
pub use connection::{Connection, SERVICE_SOFTWARE};
pub use groups::ListedGroup;

use crate::error::{Error, ErrorKind, Outcome, Reason};

pub(crate) const OTTLA_VERSION: &str = "ottla.version";
/// The maximum number of brokers that are queried in parallel.
const THREADS_MAX: usize = 32;
const CONTROLLER_ENDPOINT: i8 = 2;

/// The settings for connecting to a cluster, from `-b`, `-X`, `--command-config` and `--timeout`.
#[derive(Debug, Clone)]
pub struct ClientOptions {
    pub bootstrap: Vec<String>,
    pub client_id: String,
    pub timeout: Duration,
    pub access: Access,
    /// The callback for notices that are not errors.
    pub log_notice: fn(&str),
}

pub struct Cluster {
    options: ClientOptions,
    /// The connection for requests that any broker can handle. `None` after it was lost.
    seed: Option<Connection>,
    addresses: BTreeMap<i32, String>,
    connections: BTreeMap<i32, Connection>,
    /// The cached coordinators, by key type (group or transactional id) and key.
    coordinators: BTreeMap<(i8, String), i32>,
    controller_id: i32,
    /// Whether `addresses` are those of the controllers.
    uses_controllers: bool,
    /// The id of the local broker, which is reached at the first bootstrap address instead of its
    /// advertised address.
    local_broker: Option<i32>,
    /// The isolation level of ListOffsets requests.
    isolation_level: i8,
}

impl Cluster {
    /// Connects to the first bootstrap address that responds.
    pub fn connect(options: ClientOptions) -> Outcome<Self> {
        let mut cluster = Self {
            options,
            seed: None,
            addresses: BTreeMap::new(),
            connections: BTreeMap::new(),
            coordinators: BTreeMap::new(),
            controller_id: -1,
            uses_controllers: false,
            local_broker: None,
            isolation_level: 0,
        };
        cluster.seed()?;
        Ok(cluster)
    }

    /// Connects a client that runs inside broker `node_id`. That broker is reached at the bootstrap
    /// address, because behind a port mapping it cannot reach its own advertised address.
    pub fn connect_inside(node_id: i32, options: ClientOptions) -> Outcome<Self> {
        let mut cluster = Self::connect(options)?;
        cluster.local_broker = Some(node_id);
        Ok(cluster)
    }

    /// Returns a client of the same cluster with connections of its own, for another thread.
    pub fn another(&self) -> Self {
        Self {
            options: self.options.clone(),
            seed: None,
            addresses: self.addresses.clone(),
            connections: BTreeMap::new(),
            coordinators: self.coordinators.clone(),
            ..*self
        }
    }

    /// Returns the connection for requests that any broker can handle. If it was lost, reconnects
    /// to a bootstrap address or to a known broker.
    fn seed(&mut self) -> Outcome<&mut Connection> {
        if self.seed.is_none() {
            let mut first_failure = None;
            let known = self.options.bootstrap.iter().chain(self.addresses.values());
            let open = match self.addresses.is_empty() {
                true => Connection::open,
                false => Connection::open_patiently,
            };
            for address in known {
                match open(address, &self.options) {
                    Ok(seed) => {
                        self.seed = Some(seed);
                        break;
                    }
                    Err(fault) => first_failure = first_failure.or(Some(fault)),
                }
            }
            if let (None, Some(fault)) = (&self.seed, first_failure) {
                return Err(fault);
            }
        }
        let none = || Error::invalid_input("no bootstrap server was given");
        self.seed.as_mut().ok_or_else(none)
    }

    pub fn log_notice(&self, remark: &str) {
        (self.options.log_notice)(remark);
    }

    /// Closes all connections. Later requests open new ones.
    pub(crate) fn close_connections(&mut self) {
        self.seed = None;
        self.connections.clear();
    }

    /// Returns the mechanism of this client's login, if that is SCRAM.
    pub fn scram_mechanism(&self) -> Option<ScramMechanism> {
        match self.options.access.login.as_ref()?.mechanism {
            Mechanism::Scram(mechanism) => Some(mechanism),
            _ => None,
        }
    }

    /// Returns the timeout for each step.
    pub fn timeout(&self) -> Duration {
        self.options.timeout
    }

    pub fn timeout_ms(&self) -> i32 {
        i32::try_from(self.options.timeout.as_millis()).unwrap_or(i32::MAX)
    }

    /// Whether the bootstrap broker supports any version of `api_key`.
    pub fn serves(&mut self, api_key: i16) -> bool {
        self.seed().is_ok_and(|seed| seed.serves(api_key))
    }

    /// Whether the bootstrap broker supports the feature `ottla.version`.
    pub fn has_ottla_version(&mut self) -> Outcome<bool> {
        let supported = self.any(Connection::versions_request)?.supported_features;
        Ok(supported.iter().any(|it| it.name.as_str() == OTTLA_VERSION))
    }

    /// Returns the finalized level of `ottla.version`, as the bootstrap broker knows it.
    pub fn feature_level(&mut self) -> Outcome<i16> {
        let response = self.any(Connection::versions_request)?;
        let mut finalized = response.finalized_features.iter();
        let finalized = finalized.find(|one| one.name.as_str() == OTTLA_VERSION);
        Ok(finalized.map_or(0, |one| one.max_version_level))
    }

    /// Sends a request to any broker. `build` receives the negotiated version.
    pub fn any<R>(&mut self, build: impl FnOnce(i16) -> R) -> Outcome<R::Response>
    where
        R: Request,
        R::Response: Response,
    {
        let seed = self.seed()?;
        let version = seed.version_of::<R>(i16::MAX)?;
        let outcome = seed.call(version, &build(version));
        if outcome.is_err() {
            self.seed = None;
        }
        outcome
    }

    /// Sends a request to broker `node_id`, with a version of at most `highest`.
    pub fn on_broker<R>(
        &mut self,
        node_id: i32,
        highest: i16,
        build: impl FnOnce(i16) -> R,
    ) -> Outcome<R::Response>
    where
        R: Request,
        R::Response: Response,
    {
        let version = self.connection(node_id)?.version_of::<R>(highest)?;
        self.on_connection(node_id, |connection| {
            connection.call(version, &build(version))
        })
    }

    pub(crate) fn on_connection<T>(
        &mut self,
        node_id: i32,
        exchange: impl FnOnce(&mut Connection) -> Outcome<T>,
    ) -> Outcome<T> {
        let outcome = exchange(self.connection(node_id)?);
        if outcome.is_err() {
            // After any error the stream may be out of sync, so reconnect next time.
            self.connections.remove(&node_id);
        }
        outcome
    }

    /// Runs `ask` for several brokers in parallel, each on a new connection.
    pub(crate) fn on_each_broker<T: Send>(
        &self,
        node_ids: &[i32],
        timeout: Duration,
        ask: impl Fn(&mut Connection) -> Outcome<T> + Sync,
    ) -> Vec<(i32, Outcome<T>)> {
        let options = ClientOptions {
            timeout,
            ..self.options.clone()
        };
        let options = &options;
        let ask = &ask;
        let mut answers = Vec::new();
        for node_ids in node_ids.chunks(THREADS_MAX) {
            ottla_platform::scope(|scope| {
                let threads = node_ids.iter().map(|id| {
                    let address = self.reachable_at(*id);
                    let thread =
                        scope.spawn(move || ask(&mut Connection::open(address?, options)?));
                    (*id, thread)
                });
                for (id, thread) in threads.collect::<Vec<_>>() {
                    answers.push((id, thread.join()));
                }
            });
        }
        answers
    }

    fn reachable_at(&self, node_id: i32) -> Outcome<&String> {
        let address = if self.local_broker == Some(node_id) {
            self.options.bootstrap.first()
        } else {
            self.addresses.get(&node_id)
        };
        address.ok_or_else(|| {
            let what = format!("broker {node_id} is not known");
            Error::new(Reason::UnknownBroker, ErrorKind::Unavailable, what)
                .why("the cluster's metadata refers to this broker, but has no address for it")
                .hint("the broker may be down; try again")
        })
    }

    /// Sends a request to the controller. A Kafka 4 cluster reports any live broker as the
    /// controller.
    pub fn on_controller<R>(&mut self, build: impl FnOnce(i16) -> R) -> Outcome<R::Response>
    where
        R: Request,
        R::Response: Response,
    {
        if self.addresses.is_empty() {
            self.metadata(Some(&[]), false)?;
        }
        self.on_broker(self.controller_id, i16::MAX, build)
    }

    /// Returns the connection to broker `node_id`, and opens it if necessary.
    pub fn connection(&mut self, node_id: i32) -> Outcome<&mut Connection> {
        if !self.connections.contains_key(&node_id) {
            let opened = self.open_connection(node_id)?;
            self.connections.insert(node_id, opened);
        }
        self.connections.get_mut(&node_id).ok_or_else(|| {
            Error::invalid_input("internal error: the connection that was just opened is missing")
        })
    }

    /// Opens a connection to broker `node_id` that only the caller uses.
    pub(crate) fn open_connection(&self, node_id: i32) -> Outcome<Connection> {
        let address = self.reachable_at(node_id)?;
        Connection::open_patiently(address, &self.options).map_err(|fault| {
            if fault.kind == ErrorKind::AccessDenied || fault.reason == Reason::LoginFailed {
                return fault;
            }
            fault.hint(format!(
                "the bootstrap server answered, but broker {node_id} advertises {address}; when \
                 that address is wrong, set advertised.listeners on the broker"
            ))
        })
    }

    /// Fails if the user-supplied `node_id` is not a known broker. Call it after fetching metadata.
    pub fn existing_broker(&self, node_id: i32) -> Outcome {
        if self.addresses.contains_key(&node_id) {
            return Ok(());
        }
        let what = format!("broker {node_id} is not known");
        Err(Error::new(Reason::UnknownBroker, ErrorKind::NotFound, what)
            .hint("`ottla cluster describe` lists the brokers"))
    }

    /// Fetches the metadata of `topics` (`None` means all), and refreshes the known brokers.
    pub fn metadata(
        &mut self,
        topics: Option<&[String]>,
        create_missing: bool,
    ) -> Outcome<api::MetadataResponse> {
        let build = |version| {
            let mut request = api::MetadataRequest::default();
            let named =
                |name: &String| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
            // Version 0 has no null array. In that version, an empty list means all topics.
            request.topics = match topics {
                None if version == 0 => Some(Vec::new()),
                None => None,
                Some(names) => Some(names.iter().map(named).collect()),
            };
            if version >= 4 {
                request.allow_auto_topic_creation = create_missing;
            }
            request
        };
        let mut response = self.any(build)?;
        let is_stale = (response.unknown_tagged_fields).contains_key(&STALE_METADATA_TAG);
        if is_stale {
            self.note_addresses(&response);
            let current = self.on_broker(response.controller_id.0, i16::MAX, build);
            response = current.unwrap_or(response);
        }
        accepted("fetching metadata", response.error_code, None)?;
        self.note_addresses(&response);
        // Prefer the local broker: it acknowledges a change only after it has applied it, so its
        // next response reflects the change.
        let local = self.local_broker.filter(|_| !is_stale);
        self.controller_id = local.unwrap_or(response.controller_id.0);
        if !self.addresses.contains_key(&self.controller_id)
            && let Some(first) = self.addresses.keys().next()
        {
            self.controller_id = *first;
        }
        Ok(response)
    }

    fn note_addresses(&mut self, response: &api::MetadataResponse) {
        self.addresses = response
            .brokers
            .iter()
            .map(|broker| (broker.node_id.0, ottla_net::join(&broker.host, broker.port)))
            .collect();
    }

    /// Makes the controllers the known nodes, if the bootstrap address is a controller listener
    /// (KIP-919). Returns their ids. Such a listener serves no Metadata request.
    pub fn discover_controllers(&mut self) -> Outcome<Vec<i32>> {
        let request =
            api::DescribeClusterRequest::default().with_endpoint_type(CONTROLLER_ENDPOINT);
        let response = self.any(|_| request)?;
        accepted(
            "listing the controllers",
            response.error_code,
            response.error_message,
        )?;
        let nodes = response.brokers.iter();
        self.addresses = nodes
            .map(|it| (it.broker_id.0, ottla_net::join(&it.host, it.port)))
            .collect();
        self.controller_id = response.controller_id.0;
        self.uses_controllers = true;
        if !self.addresses.contains_key(&self.controller_id) {
            let what = "the metadata quorum has no leader";
            return Err(Error::new(
                Reason::UnknownBroker,
                ErrorKind::Unavailable,
                what,
            ));
        }
        Ok(self.addresses.keys().copied().collect())
    }

    /// Whether this is a client of the controllers, and the node is not one of them.
    pub fn is_out_of_reach(&self, node: i32) -> bool {
        self.uses_controllers && !self.addresses.contains_key(&node)
    }

    /// Fetches the metadata of topics that must exist. The error for a missing topic suggests a
    /// similar name.
    pub fn existing_topics(&mut self, names: &[String]) -> Outcome<Vec<MetadataResponseTopic>> {
        let response = self.metadata(Some(names), false)?;
        for topic in &response.topics {
            let name = name_of(topic);
            match topic.error_code {
                0 => {}
                3 => return Err(self.unknown_topic(name)),
                code => {
                    let fault = Error::broker(&format!("topic \"{name}\""), code, None);
                    let fault = self.lacking(fault, "DESCRIBE", name);
                    return Err(self.explained(name, fault));
                }
            }
        }
        Ok(response.topics)
    }

    /// See [`ClientOptions::lacking`].
    pub fn lacking(&self, fault: Error, operation: &str, name: &str) -> Error {
        self.options.lacking(fault, operation, name)
    }

    pub fn unknown_topic(&mut self, name: &str) -> Error {
        let all = self
            .metadata(None, false)
            .map(|response| response.topics)
            .unwrap_or_default();
        let closest = closest(name, all.iter().map(name_of));
        let what = format!("topic \"{name}\" does not exist");
        let fault = Error::new(Reason::UnknownTopicOrPartition, ErrorKind::NotFound, what)
            .code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        match closest {
            Some(known) => fault.hint(format!("did you mean \"{known}\"?")),
            None => fault.hint("`ottla topic list` shows the existing topics"),
        }
    }
}

/// Returns the known name closest to `name`, if it is close enough to be a typo.
pub fn closest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let by_distance = known.map(|known| (strsim::damerau_levenshtein(known, name), known));
    let (distance, known) = by_distance.min()?;
    (distance <= name.len().max(3) / 3 + 1).then_some(known)
}

pub fn topic_name(name: &str) -> api::TopicName {
    api::TopicName(str_bytes(name))
}

pub fn group_id(name: &str) -> api::GroupId {
    api::GroupId(str_bytes(name))
}

pub fn str_bytes(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Returns the error message of a response, unless it is null or empty.
pub fn error_text(message: Option<&StrBytes>) -> Option<&str> {
    message
        .map(|text| text.as_str())
        .filter(|text| !text.is_empty())
}

/// Converts a response's error code and message to a result. `doing` describes the operation.
pub fn accepted(doing: &str, code: i16, message: Option<StrBytes>) -> Outcome {
    match (code, message) {
        (0, _) => Ok(()),
        (_, message) => Err(Error::broker(doing, code, error_text(message.as_ref()))),
    }
}

/// Returns the name of a topic in a Metadata response.
pub fn name_of(topic: &MetadataResponseTopic) -> &str {
    topic.name.as_ref().map_or("", |name| name.0.as_str())
}
