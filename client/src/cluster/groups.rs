//! Finds coordinators, lists groups, and sends requests to a coordinator, with retries while it is
//! loading or moving.

use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::{Request, Response};

use super::{Cluster, closest, str_bytes};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::health::fenced;
use crate::retry::Backoff;

const GROUP_KEY: i8 = 0;
/// COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR and
/// CONCURRENT_TRANSACTIONS.
const TRANSIENT: [i16; 4] = [14, 15, 16, 51];
/// The first ListGroups versions that report group states and group types.
const STATES_FROM: i16 = 4;
const TYPES_FROM: i16 = 5;

/// One group in a ListGroups response. A field is `None` if the broker is too old to report it.
pub struct ListedGroup {
    pub group: String,
    pub protocol_type: String,
    pub state: Option<String>,
    pub kind: Option<String>,
    /// The id of the group's coordinator, which is the broker that listed the group.
    pub coordinator: i32,
}

impl ListedGroup {
    /// A group of a broker that reports no states counts as having members.
    pub fn has_members(&self) -> bool {
        !matches!(self.state.as_deref(), Some("Empty" | "Dead"))
    }
}

impl Cluster {
    /// Returns the broker that coordinates `group`.
    pub fn coordinator(&mut self, group: &str) -> Outcome<i32> {
        self.coordinator_of(GROUP_KEY, group)
    }

    /// Returns the coordinator for a key of the given type.
    fn coordinator_of(&mut self, key_type: i8, key: &str) -> Outcome<i32> {
        let known = (key_type, key.to_owned());
        if let Some(id) = self.coordinators.get(&known) {
            return Ok(*id);
        }
        let mut backoff = Backoff::within(self.timeout());
        loop {
            let response = self.any(|version| {
                let request = api::FindCoordinatorRequest::default().with_key_type(key_type);
                match version {
                    4.. => request.with_coordinator_keys(vec![str_bytes(key)]),
                    _ => request.with_key(str_bytes(key)),
                }
            })?;
            let (code, id, host, port) = match response.coordinators.first() {
                Some(c) => (c.error_code, c.node_id.0, &c.host, c.port),
                None => {
                    let node_id = response.node_id.0;
                    (response.error_code, node_id, &response.host, response.port)
                }
            };
            if code == 0 {
                self.addresses.insert(id, ottla_net::join(host, port));
                self.coordinators.insert(known, id);
                return Ok(id);
            }
            if !TRANSIENT.contains(&code) || !backoff.wait() {
                let whose = if key_type == GROUP_KEY { "group" } else { "id" };
                let doing = format!("finding the coordinator of {whose} \"{key}\"");
                return Err(Error::broker(&doing, code, None));
            }
        }
    }

    /// Sends a request to the coordinator of `group`, with a version of at most `highest`. Retries
    /// while the code that `error` extracts from the response means that the coordinator is loading
    /// or has moved.
    pub fn on_coordinator<R>(
        &mut self,
        group: &str,
        highest: i16,
        build: impl Fn(i16) -> R,
        error: impl Fn(&R::Response) -> i16,
    ) -> Outcome<R::Response>
    where
        R: Request,
        R::Response: Response,
    {
        self.on_coordinator_of(GROUP_KEY, group, highest, build, error)
    }

    /// Like `on_coordinator`, for any key type.
    pub fn on_coordinator_of<R>(
        &mut self,
        key_type: i8,
        key: &str,
        highest: i16,
        build: impl Fn(i16) -> R,
        error: impl Fn(&R::Response) -> i16,
    ) -> Outcome<R::Response>
    where
        R: Request,
        R::Response: Response,
    {
        let mut backoff = Backoff::within(self.timeout());
        let known = (key_type, key.to_owned());
        loop {
            let id = self.coordinator_of(key_type, key)?;
            let response = self.on_broker(id, highest, &build).inspect_err(|_| {
                // The coordinator may have moved to another broker.
                self.coordinators.remove(&known);
            })?;
            if !TRANSIENT.contains(&error(&response)) || !backoff.wait() {
                return Ok(response);
            }
            self.coordinators.remove(&known);
        }
    }

    /// Sets the response timeout of the connection to the coordinator of `group`. `None` restores
    /// the default.
    pub fn wait_for_coordinator(
        &mut self,
        group: &str,
        custom_timeout: Option<Duration>,
    ) -> Outcome {
        let id = self.coordinator(group)?;
        let timeout = custom_timeout.unwrap_or(self.options.timeout);
        self.connection(id)?.set_response_timeout(timeout)
    }

    /// Whether the coordinator of `group` serves `api_key`.
    pub fn coordinator_serves(&mut self, group: &str, api_key: i16) -> Outcome<bool> {
        let id = self.coordinator(group)?;
        Ok(self.connection(id)?.serves(api_key))
    }

    /// Returns the address of a broker, or an empty string if it is unknown.
    pub fn address(&self, node_id: i32) -> &str {
        self.addresses.get(&node_id).map_or("", String::as_str)
    }

    pub fn broker_ids(&mut self) -> Outcome<Vec<i32>> {
        self.metadata(Some(&[]), false)?;
        Ok(self.addresses.keys().copied().collect())
    }

    /// Lists the groups of all brokers, sorted by name. `states` and `types` are filters; an empty
    /// filter matches all.
    pub fn list_groups(
        &mut self,
        states: &[String],
        types: &[String],
    ) -> Outcome<Vec<ListedGroup>> {
        let mut brokers = self.broker_ids()?;
        if brokers.len() > 1 {
            // Metadata lists a failed broker for a while after its groups have moved, so skip
            // fenced brokers.
            let away = fenced(self)?;
            brokers.retain(|id| !away.contains(id));
        }
        let mut groups = Vec::new();
        for id in brokers {
            let (version, response) = self.groups_of(id, states, types)?;
            groups.extend(response.groups.iter().map(|group| ListedGroup {
                group: group.group_id.0.to_string(),
                protocol_type: group.protocol_type.to_string(),
                state: (version >= STATES_FROM).then(|| group.group_state.to_string()),
                kind: (version >= TYPES_FROM).then(|| group.group_type.to_string()),
                coordinator: id,
            }));
        }
        groups.sort_by(|a, b| a.group.cmp(&b.group));
        Ok(groups)
    }

    fn groups_of(
        &mut self,
        id: i32,
        states: &[String],
        types: &[String],
    ) -> Outcome<(i16, api::ListGroupsResponse)> {
        let mut backoff = Backoff::within(self.timeout());
        let texts = |texts: &[String]| texts.iter().map(|text| str_bytes(text)).collect();
        loop {
            let version = self
                .connection(id)?
                .version_of::<api::ListGroupsRequest>(i16::MAX)?;
            let too_old = |filter: &str| {
                let what = format!("broker {id} cannot filter by {filter}");
                Error::new(Reason::UnsupportedApi, ErrorKind::Other, what)
                    .hint(format!("omit --{filter}"))
            };
            if version < STATES_FROM && !states.is_empty() {
                return Err(too_old("state"));
            }
            if version < TYPES_FROM && !types.is_empty() {
                return Err(too_old("type"));
            }
            let request = api::ListGroupsRequest::default()
                .with_states_filter(texts(states))
                .with_types_filter(texts(types));
            let response = self.on_broker(id, version, |_version| request)?;
            match response.error_code {
                0 => return Ok((version, response)),
                code if TRANSIENT.contains(&code) && backoff.wait() => {}
                code => {
                    let doing = format!("listing the groups of broker {id}");
                    return Err(Error::broker(&doing, code, None));
                }
            }
        }
    }

    /// Builds the error for an unknown group, and suggests a similar name.
    pub fn unknown_group(&mut self, name: &str) -> Error {
        let all = self.list_groups(&[], &[]).unwrap_or_default();
        let closest = closest(name, all.iter().map(|known| known.group.as_str()));
        let what = format!("group \"{name}\" does not exist");
        let fault = Error::new(Reason::UnknownGroup, ErrorKind::NotFound, what)
            .code(ErrorCode::GROUP_ID_NOT_FOUND);
        match closest {
            Some(known) => fault.hint(format!("did you mean \"{known}\"?")),
            None => fault.hint("`ottla group list` shows the existing groups"),
        }
    }
}
