//! A client for any schema registry with Confluent's REST API. It locates the registry, fetches
//! schemas with their references, and converts error responses to faults.

pub(crate) mod archived;
pub(crate) mod decoding;
pub(crate) mod encoding;
pub(crate) mod named;
pub(crate) mod subjects;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_protocol::schema_id::SchemaId;
use ottla_registry::bodies::{Content, Reference, Registered};
use ottla_schema::{Referenced, Schema};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::access::Properties;
use crate::arguments::{ClientArgs, client_options};
use crate::fault::{Exit, Fault, Outcome};
use crate::http::{Address, HttpClient, basic, bearer, path_segment};
use named::{Named, Subject};

/// The error ids that callers match on.
pub(crate) const ABSENT: &str = "E1902";
const INVALID: &str = "E1903";
pub(crate) const FORBIDDEN: &str = "E1906";
const FOREIGN: &str = "E1910";
const NO_ADDRESS: &str = "no broker reports an HTTP address to this user";
const REFERENCES_MAX: usize = 1_000;
const REFERENCED_BYTES_MAX: usize = 64 << 20;

pub(crate) struct Registry(HttpClient);

impl Registry {
    pub(crate) fn find(client: &ClientArgs, timeout: Duration) -> Outcome<Registry> {
        let properties = client.properties()?;
        if let Some(address) = client.registry()? {
            return Registry::at(address, &properties, timeout);
        }
        let below = |mut address: Address| {
            address.url += "/schema-registry";
            Registry::at(address, &properties, timeout)
        };
        let of_brokers = std::env::var("OTTLA_HTTP").unwrap_or_default();
        if let Some(first) = of_brokers.split(',').find(|one| !one.is_empty()) {
            return below(Address::named(first)?);
        }
        let mut cluster = Cluster::connect(client_options(&properties, client.timeout)?)?;
        let no_address = || not_reached(NO_ADDRESS);
        let registry =
            below(Address::of_cluster(&mut cluster, &properties)?.ok_or_else(no_address)?)?;
        // With port mapping, the port that a broker reports may lead to another cluster, so compare
        // the cluster ids.
        let ours = cluster.metadata(Some(&[]), false)?.cluster_id;
        let (_, response) = registry
            .0
            .json("GET", "/v1/metadata/id")
            .map_err(not_reached)?;
        match (
            ours,
            response["scope"]["clusters"]["kafka-cluster"].as_str(),
        ) {
            (Some(ours), Some(theirs)) if ours.as_str() != theirs => Err(not_reached(format!(
                "{} belongs to another cluster",
                registry.0.address.url
            ))),
            _ => Ok(registry),
        }
    }

    pub(crate) fn at_url(url: &str, timeout: Duration) -> Outcome<Registry> {
        Registry::at(Address::named(url)?, &Properties::default(), timeout)
    }

    /// Creates a client for `address`. As in Confluent's serializers, a property with the prefix
    /// `schema.registry.` applies only to the registry.
    fn at(address: Address, all: &Properties, timeout: Duration) -> Outcome<Registry> {
        let own = all.iter().filter_map(|(key, value)| {
            Some((
                key.strip_prefix("schema.registry.")?.to_owned(),
                value.clone(),
            ))
        });
        let own = Properties::from_iter(own);
        let mut properties = all.clone();
        if own.keys().any(|key| key.starts_with("ssl.")) {
            properties.retain(|key, _| !key.starts_with("ssl."));
        }
        properties.extend(own);
        let mut site = HttpClient::new(address, &properties, timeout)?;
        let value = |key| properties.get(key).map(String::as_bytes);
        let pair = value("basic.auth.user.info").map(basic);
        let token = value("bearer.auth.token").map(bearer);
        site.own_login = site.own_login.or(pair).or(token);
        Ok(Registry(site))
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, path: &str) -> Outcome<T> {
        self.ask("GET", path, None)
    }

    pub(crate) fn ask<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Outcome<T> {
        let (status, answer) = self.0.ask(method, path, body).map_err(not_reached)?;
        let foreign = || {
            let url = &self.0.address.url;
            let what = format!("{url} is not a schema registry");
            Fault::new(FOREIGN, Exit::Unreachable, what).why(format!(
                "{method} {path} returned status {status}, but not a schema registry response"
            ))
        };
        if (200..300).contains(&status) {
            let answer = if answer.is_empty() {
                &b"null"[..]
            } else {
                &answer
            };
            return serde_json::from_slice(answer).map_err(|_| foreign());
        }
        let response: Value = serde_json::from_slice(&answer).unwrap_or_default();
        let mut fault = match (status, response["error_code"].as_i64()) {
            (401, _) => Fault::new(
                "E1905",
                Exit::Auth,
                "the registry requires a login, or rejected the one given",
            )
            .hint(self.0.login_hint("--registry")),
            (403, _) => Fault::new(FORBIDDEN, Exit::Auth, "the registry denied access"),
            (_, None | Some(404)) => return Err(foreign()),
            (404, _) => Fault::new(ABSENT, Exit::NotFound, "the registry has no such schema"),
            (409, _) => incompatible(),
            (_, Some(42201)) => invalid(),
            (_, Some(42206)) => Fault::new(
                "E1907",
                Exit::Conflict,
                "another schema refers to this schema",
            ),
            (_, Some(50002..=50004)) | (503, _) => {
                not_reached("the registry is temporarily unavailable").hint("try again")
            }
            _ => Fault::new("E1908", Exit::Failed, "the registry rejected the request"),
        };
        fault.why = response["message"].as_str().map(str::to_owned);
        Err(fault)
    }

    pub(crate) fn by_id(&self, id: SchemaId) -> Outcome<Content> {
        self.get(&match id {
            SchemaId::Number(_) => format!("/schemas/ids/{id}"),
            SchemaId::Guid(_) => format!("/schemas/guids/{id}"),
        })
    }

    /// Fetches a schema from the context in which `subject` has this id.
    fn schema_in_context(&self, id: SchemaId, subject: &str) -> Outcome<Schema> {
        let content = match id {
            SchemaId::Number(_) => self.get(&format!(
                "/schemas/ids/{id}?subject={}&referenceFormat=qualified",
                path_segment(subject)
            )),
            SchemaId::Guid(_) => self.by_id(id),
        };
        self.parsed(&content?, "")
    }

    pub(crate) fn version(&self, subject: &Subject) -> Outcome<Registered> {
        self.get(&subject.version_path())
    }

    /// Fetches a schema. If it is named by id, the result has neither subject nor version.
    pub(crate) fn named(&self, named: &Named) -> Outcome<Registered> {
        match *named {
            Named::Subject(ref subject) => self.version(subject),
            Named::Id(id) => Ok(Registered {
                id,
                content: self.by_id(SchemaId::Number(id))?,
                ..Registered::default()
            }),
        }
    }

    /// Returns the named schemas with their ids, newest first. A subject without a version selects
    /// all versions, including deleted ones.
    fn all_named(&self, named: &Named) -> Outcome<Vec<(i32, Arc<Schema>)>> {
        let all = match named {
            Named::Subject(subject) if subject.version.is_none() => {
                let versions: Vec<i32> = self.get(&(subject.versions_path() + "?deleted=true"))?;
                let path =
                    |version| Subject::at(&subject.name, version).version_path() + "?deleted=true";
                let all = versions
                    .into_iter()
                    .rev()
                    .map(|version| self.get(&path(version)));
                all.collect::<Outcome<_>>()?
            }
            one => vec![self.named(one)?],
        };
        let parsed =
            |one: Registered| Ok((one.id, Arc::new(self.parsed(&one.content, &one.subject)?)));
        all.into_iter().map(parsed).collect()
    }

    /// Parses a schema. Its references are resolved in the context of `subject`.
    pub(crate) fn parsed(&self, content: &Content, subject: &str) -> Outcome<Schema> {
        let texts = self.referenced(content, subject)?;
        let referenced = texts.iter().map(|(name, one)| Referenced {
            name,
            text: &one.schema,
        });
        let parsed = Schema::parse(
            content.schema_type,
            &content.schema,
            &Vec::from_iter(referenced),
        );
        parsed.map_err(|why| invalid().why(why.0))
    }

    /// Fetches all transitive references, each once, with dependencies before their dependents.
    fn referenced(&self, content: &Content, subject: &str) -> Outcome<Vec<(String, Content)>> {
        enum Step {
            Fetch(String, Subject),
            Done(String, Box<Content>),
        }
        let steps_of = |content: &Content, user: &str| {
            let step = |one: &Reference| {
                Step::Fetch(
                    one.name.clone(),
                    Subject::at(&one.subject, one.version).beside(user),
                )
            };
            Vec::from_iter(content.references.iter().rev().map(step))
        };
        let mut steps = steps_of(content, subject);
        let mut seen = BTreeSet::new();
        let mut all = Vec::new();
        let mut size_bytes = 0;
        while let Some(step) = steps.pop() {
            match step {
                Step::Done(name, content) => all.push((name, *content)),
                Step::Fetch(name, subject) if seen.insert(name.clone()) => {
                    let one: Content = self.get(&(subject.version_path() + "?deleted=true"))?;
                    size_bytes += one.schema.len();
                    if seen.len() > REFERENCES_MAX || size_bytes > REFERENCED_BYTES_MAX {
                        return Err(invalid().why(
                            "the schema refers to more than 1,000 schemas, \
                             or to more than 64 MiB of schemas",
                        ));
                    }
                    let needed = steps_of(&one, &subject.name);
                    steps.push(Step::Done(name, one.into()));
                    steps.extend(needed);
                }
                Step::Fetch(..) => {}
            }
        }
        Ok(all)
    }
}

/// Converts a "not found" error to `None`.
pub(crate) fn optional<T>(answer: Outcome<T>) -> Outcome<Option<T>> {
    match answer {
        Err(fault) if fault.id == ABSENT => Ok(None),
        answer => answer.map(Some),
    }
}

pub(crate) fn incompatible() -> Fault {
    let what = "the schema is not compatible with the subject's existing versions";
    Fault::new("E1904", Exit::Unhealthy, what)
}

fn invalid() -> Fault {
    Fault::new(INVALID, Exit::Usage, "the schema is not valid")
}

fn not_reached(why: impl Into<String>) -> Fault {
    Fault::new("E1901", Exit::Unreachable, "cannot reach a schema registry").why(why)
}
