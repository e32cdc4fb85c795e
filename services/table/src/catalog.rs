//! Keeps copies of the tables' metadata in somebody else's Iceberg REST catalog.
//!
//! The store decides what is committed, and the catalog follows it. A table in the catalog has the
//! catalog's own location and metadata files, and its snapshots refer to our manifests. It is not
//! given our location, because a catalog may write files there that have the names of our commits.

mod changes;
mod rest;
#[cfg(test)]
mod tests;

use std::sync::OnceLock;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_rows::Rules;
use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::metadata::Metadata;
use crate::properties::Properties;
use crate::store::{Head, Part};
use changes::Remote;
use rest::{Answer, Rest, Settings, encoded};

/// A REST catalog. All calls block, and each request has a deadline.
pub struct Catalog {
    rest: Rest,
    warehouse: Option<String>,
    namespace: String,
    /// The part of the paths after `/v1/`, from the settings or else from the catalog.
    prefix: OnceLock<String>,
}

impl Catalog {
    /// Opens the catalog without accessing it. `settings` are the keys below
    /// `ottla.table.catalog.`, without that prefix. Returns `None` if they have no `url`.
    pub fn open(settings: &[(String, String)]) -> Outcome<Option<Catalog>> {
        let settings = Settings(settings);
        let Some(url) = settings.get("url") else {
            return Ok(None);
        };
        let prefix = settings.get("prefix").map(str::to_owned);
        Ok(Some(Catalog {
            rest: Rest::new(url, &settings)?,
            warehouse: settings.get("warehouse").map(str::to_owned),
            namespace: settings.get("namespace").unwrap_or("ottla").to_owned(),
            prefix: prefix.map(OnceLock::from).unwrap_or_default(),
        }))
    }

    /// Brings a topic's two tables in the catalog up to `head`, and creates what is missing. It
    /// changes nothing if they are there or further, so it can be repeated after any error.
    pub fn publish(&self, topic: &str, head: &Head) -> Outcome {
        let shortens =
            Properties::of(&head.metadata).is_ok_and(|it| it.upkeep.rules == Rules::Full);
        Part::ALL.into_iter().try_for_each(|part| {
            let name = table_name(topic, part);
            let followed = self.follow(&name, &head.table(part).1, shortens);
            followed.map_err(|error| Error {
                what: format!("cannot update {}.{name} in the catalog", self.namespace),
                ..error
            })
        })
    }

    /// With `shortens`, the catalog gets the snapshots without long lists of offsets.
    fn follow(&self, name: &str, ours: &Metadata, shortens: bool) -> Outcome {
        let namespaces = self.namespaces_path()?;
        let tables = format!("{namespaces}/{}/tables", encoded(&self.namespace));
        let path = format!("{tables}/{name}");
        let mut answer = self.rest.get(&path)?;
        if answer.status == StatusCode::NOT_FOUND {
            let namespace = self.ensure_namespace(&namespaces)?;
            answer = self.create(&tables, name, &namespace, ours)?;
        }
        let mut remote = Remote::parse(answer.json()?)?;
        remote.check_owner(ours)?;
        // The catalog numbers the schemas, and the snapshots need those numbers.
        if let Some(commit) = remote.commit_of_schemas(ours) {
            remote = Remote::parse(self.rest.post(&path, &commit)?.json()?)?;
            remote.check_owner(ours)?;
        }
        if let Some(commit) = remote.commit_of_snapshots(ours, shortens)? {
            self.rest.post(&path, &commit)?.json()?;
        }
        Ok(())
    }

    /// Some catalogs demand a location, and others refuse every one that they have not chosen. So
    /// the first request has one only if the namespace does, and after a refusal it is the reverse.
    fn create(
        &self,
        tables: &str,
        name: &str,
        namespace: &Value,
        ours: &Metadata,
    ) -> Outcome<Answer> {
        let parent = namespace["properties"]["location"].as_str();
        let mut requests = [0, 1].map(|_| changes::creation(name, ours));
        match parent.map(|it| it.trim_end_matches('/')) {
            Some(parent) => requests[0]["location"] = format!("{parent}/{name}").into(),
            None => requests[1]["location"] = format!("{}-catalog", ours.location).into(),
        }
        match self.rest.post(tables, &requests[0])? {
            answer if answer.status == StatusCode::BAD_REQUEST => {
                self.rest.post(tables, &requests[1])
            }
            answer => Ok(answer),
        }
    }

    /// Looks before it creates, because the brokers may have rights only within the namespace.
    fn ensure_namespace(&self, namespaces: &str) -> Outcome<Value> {
        let path = format!("{namespaces}/{}", encoded(&self.namespace));
        let mut answer = self.rest.get(&path)?;
        if answer.status == StatusCode::NOT_FOUND {
            let namespace = json!({"namespace": [self.namespace], "properties": {}});
            answer = self.rest.post(namespaces, &namespace)?;
        }
        match answer.status {
            StatusCode::CONFLICT => Ok(Value::Null),
            _ => answer.json(),
        }
    }

    fn namespaces_path(&self) -> Outcome<String> {
        let prefix = match self.prefix.get() {
            Some(known) => known,
            None => {
                let asked = self.ask_for_prefix()?;
                self.prefix.get_or_init(|| asked)
            }
        };
        Ok(match prefix.trim_matches('/') {
            "" => "namespaces".to_owned(),
            prefix => format!("{prefix}/namespaces"),
        })
    }

    fn ask_for_prefix(&self) -> Outcome<String> {
        let path = match &self.warehouse {
            Some(warehouse) => format!("config?warehouse={}", encoded(warehouse)),
            None => "config".to_owned(),
        };
        let config: Value = self.rest.get(&path)?.json()?;
        let of = |section: &str| config[section]["prefix"].as_str();
        let prefix = of("overrides").or_else(|| of("defaults"));
        Ok(prefix.unwrap_or_default().to_owned())
    }
}

/// Returns a table's name in the catalog. Several catalogs accept only small letters, digits and
/// underscores, and no underscore at the beginning.
fn table_name(topic: &str, part: Part) -> String {
    let name = topic.to_ascii_lowercase().replace(['.', '-'], "_");
    let name = match name.starts_with('_') {
        true => format!("topic{name}"),
        false => name,
    };
    match part {
        Part::Rows => name,
        Part::Errors => name + "__errors",
    }
}

/// Returns an error to which [`Catalog::publish`] adds what failed.
fn failed(why: impl Into<String>) -> Error {
    Error::new(Reason::StoreFailed, ErrorKind::Unavailable, "").why(why)
}
