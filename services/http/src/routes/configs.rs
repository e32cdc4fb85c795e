//! Reads and changes the configuration of topics and groups, and reads that of brokers.

use std::collections::BTreeMap;

use axum::Json;
use axum::response::Response;
use ottla_client::cluster::Cluster;
use ottla_client::configuration::{self, Changed, Resource, source_name};
use ottla_client::error::Error;
use ottla_client::values::config_value;
use ottla_config::{GROUP_KEYS, TOPIC_KEYS};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::change::{Change, DryRun};
use crate::input::Path;
use crate::problem::Answer;
use crate::session::UserSession;

const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
const TAKES_DEAD_LETTERS: &str = "errors.deadletterqueue.group.enable";

#[derive(Deserialize, JsonSchema)]
#[serde(
    untagged,
    expecting = "a setting must be a string, a number, true or false"
)]
#[schemars(inline)]
enum Setting {
    Text(String),
    Number(serde_json::Number),
    Switch(bool),
}

/// Values by key. Times and sizes may be written as `7d` and `64MiB`. `null` resets a key to its
/// default.
#[derive(Default, Deserialize, JsonSchema)]
pub(crate) struct Settings(BTreeMap<String, Option<Setting>>);

impl Settings {
    /// Converts the values to Kafka's notation.
    pub(super) fn changed(self) -> Answer<Changed> {
        let pairs = self.0.into_iter().map(|(key, setting)| {
            let value = match setting {
                Some(Setting::Text(text)) => Some(config_value(&key, &text)?),
                Some(Setting::Number(number)) => Some(number.to_string()),
                Some(Setting::Switch(is_on)) => Some(is_on.to_string()),
                None => None,
            };
            Ok((key, value))
        });
        pairs.collect()
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Configuration {
    config: Vec<Key>,
}

#[derive(Serialize, JsonSchema)]
struct Key {
    key: String,
    /// The value. `null` if it is unset or a secret.
    value: Option<String>,
    /// `topic`, `group`, `broker`, `cluster`, `broker file` or `default`.
    source: &'static str,
    read_only: bool,
    documentation: String,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Configured {
    config: Vec<Key>,
    /// What the request would do. Only a dry run has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) plan: Option<ConfigPlan>,
}

#[derive(Default, Serialize, JsonSchema)]
pub(super) struct ConfigPlan {
    changes: Vec<KeyChange>,
    /// One sentence for each kind of stored data that the brokers would then delete.
    pub(super) deletes: Vec<String>,
    /// The other consequences.
    pub(super) warnings: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct KeyChange {
    key: String,
    before: Option<String>,
    /// `null` for the default.
    after: Option<String>,
}

pub(crate) fn topic_keys() -> Vec<String> {
    Vec::from_iter(TOPIC_KEYS.iter().map(|key| key.name.to_owned()))
}

pub(crate) async fn of_topic(
    node: UserSession,
    Path(topic): Path<String>,
) -> Answer<Json<Configuration>> {
    node.ask(move |cluster| {
        cluster.existing_topics(std::slice::from_ref(&topic))?;
        describe(&Resource::Topic(&topic), cluster)
    })
    .await
}

pub(crate) fn group_keys() -> Vec<String> {
    Vec::from_iter(GROUP_KEYS.iter().map(|key| key.name.to_owned()))
}

pub(crate) async fn of_group(
    node: UserSession,
    Path(group): Path<String>,
) -> Answer<Json<Configuration>> {
    node.ask(move |cluster| describe(&Resource::Group(&group), cluster))
        .await
}

pub(crate) async fn change_group(
    node: UserSession,
    Path(group): Path<String>,
    Change(settings, dry_run): Change<Settings>,
) -> Answer<Response> {
    let changed = settings.changed()?;
    node.ask(move |cluster| {
        let mut answer = change(&Resource::Group(&group), &changed, dry_run, cluster)?;
        if let Some(plan) = &mut answer.plan
            && let Some(topic) = plan.changes.iter().find(|it| it.key == DEAD_LETTER_TOPIC)
        {
            let topic = topic.after.as_deref().unwrap_or_default();
            plan.warnings.extend(dead_letter_warning(topic, cluster));
        }
        Ok(dry_run.answer(answer))
    })
    .await
}

fn dead_letter_warning(topic: &str, cluster: &mut Cluster) -> Option<String> {
    if topic.is_empty() {
        return Some("jobs that fail for good are dropped without a dead letter".to_owned());
    }
    let mut value = |key| cluster.topic_config(topic, key).unwrap_or_default();
    let is_usable = value(TAKES_DEAD_LETTERS).eq_ignore_ascii_case("true")
        && !value("cleanup.policy").contains("compact");
    (!is_usable).then(|| {
        format!(
            "failed jobs stay unfinished unless {topic} exists, has {TAKES_DEAD_LETTERS}=true \
             and is not compacted"
        )
    })
}

/// Changes the keys, or validates and lists the changes in a dry run.
pub(super) fn change(
    resource: &Resource<'_>,
    changed: &Changed,
    DryRun(dry_run): DryRun,
    cluster: &mut Cluster,
) -> Answer<Configured> {
    if !changed.is_empty() {
        configuration::change(resource, changed, dry_run, cluster)
            .map_err(|error| lacking(error, "ALTER_CONFIGS", resource, cluster))?;
    }
    let config = describe(resource, cluster)?.0.config;
    let own = source_name(resource.own_source());
    let changes = changed.iter().filter_map(|(key, after)| {
        let known = config.iter().find(|it| it.key == *key);
        let before = known.and_then(|it| it.value.clone());
        let is_set = known.is_some_and(|it| it.source == own);
        (before.as_ref().filter(|_| is_set) != after.as_ref()).then(|| KeyChange {
            key: key.clone(),
            before,
            after: after.clone(),
        })
    });
    let plan = dry_run.then(|| ConfigPlan {
        changes: changes.collect(),
        ..ConfigPlan::default()
    });
    Ok(Configured { config, plan })
}

fn lacking(error: Error, operation: &str, resource: &Resource<'_>, cluster: &Cluster) -> Error {
    match resource {
        Resource::Topic(name) | Resource::Group(name) => cluster.lacking(error, operation, name),
        Resource::Broker(_) | Resource::Cluster => error,
    }
}

pub(crate) async fn of_broker(
    node: UserSession,
    Path(id): Path<i32>,
) -> Answer<Json<Configuration>> {
    node.ask(move |cluster| {
        cluster.broker_ids()?;
        let exists = cluster.existing_broker(id);
        exists.map_err(|error| error.hint("GET /api/v1/cluster shows which brokers are alive"))?;
        describe(&Resource::Broker(id), cluster)
    })
    .await
}

fn describe(resource: &Resource<'_>, cluster: &mut Cluster) -> Answer<Json<Configuration>> {
    let described = configuration::describe(resource, cluster)
        .map_err(|error| lacking(error, "DESCRIBE_CONFIGS", resource, cluster))?
        .into_iter();
    let keys = described.flat_map(|result| result.configs).map(|one| Key {
        key: one.name.to_string(),
        value: one.value.map(|value| value.to_string()),
        source: source_name(one.config_source),
        read_only: one.read_only,
        documentation: one.documentation.unwrap_or_default().to_string(),
    });
    let mut config: Vec<Key> = keys.collect();
    if let Resource::Group(_) = resource {
        // DescribeConfigs omits Ottla's own group keys until they are set.
        for key in GROUP_KEYS.iter().filter(|key| key.listed_when_set) {
            if config.iter().all(|listed| listed.key != key.name) {
                config.push(Key {
                    key: key.name.to_owned(),
                    value: key.default.map(str::to_owned),
                    source: source_name(configuration::SOURCE_DEFAULT),
                    read_only: false,
                    documentation: key.doc.to_owned(),
                });
            }
        }
    }
    config.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(Json(Configuration { config }))
}
