//! IncrementalAlterConfigs and AlterConfigs. Changes to topics, brokers, the cluster-wide broker
//! defaults, groups and client metrics subscriptions are replicated. Changes to this process's log
//! levels are not.
//!
//! Values are validated here against the config key tables. The controller checks that the resource
//! exists and applies list appends to the current value. Each resource succeeds or fails
//! independently, with all of its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_config::alter::{self, AlterError, Change, Operation, Target};
use ottla_config::{broker_key, group_key, topic_key};
use ottla_controller::command::{AlterConfigsError, ConfigAlteration, ConfigChange, ConfigOp};
use ottla_controller::record::ConfigResource;
use ottla_controller::{Command, CommandReply};
use ottla_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use ottla_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, StrBytes, alter_configs_response,
    incremental_alter_configs_response,
};
use ottla_protocol::mirror::MIRROR_OF;

use crate::broker::Configs;
use crate::errors::Failure;
use crate::handlers::configs::links;
use crate::handlers::configs::loggers::{self, LoggerChange};
use crate::handlers::configs::resource::{Resource, ResourceType};
use crate::handlers::configs::{losses, owners, schemas_topic, tiering};
use crate::handlers::wire::{ItemResults, code_and_message, failure_of, owned, result_for};
use crate::observe::telemetry::subscription_name;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// How long to wait for the controller. These requests have no timeout field.
const TIMEOUT_MS: i32 = 30_000;

/// A resource as named in the request, echoed in the response.
struct Named {
    kind: i8,
    name: StrBytes,
}

impl Named {
    fn resource(&self, configs: &Configs<'_>) -> Result<Resource, Failure> {
        if self.kind == ResourceType::Topic as i8 && self.name.is_empty() {
            return Err(Failure::invalid_request(
                "Default configs are not supported for topic entities.",
            ));
        }
        Resource::parse(self.kind, &self.name, configs.node_id)
    }
}

/// The change requested for one resource.
enum Wanted {
    Replicated(ConfigAlteration),
    Loggers(Vec<LoggerChange>),
}

/// One resource of a request, with its validated change or its error.
struct Entry {
    named: Named,
    wanted: Result<Wanted, Failure>,
}

pub fn incremental(
    configs: Configs<'_>,
    ctx: &RequestContext<'_>,
    request: IncrementalAlterConfigsRequest,
) -> Reply<IncrementalAlterConfigsResponse> {
    let entries = request.resources.iter().map(|resource| {
        let named = Named {
            kind: resource.resource_type,
            name: resource.resource_name.clone(),
        };
        let wanted = named
            .resource(&configs)
            .and_then(|parsed| incremental_change(&configs, parsed, &resource.configs));
        Entry { named, wanted }
    });
    let answers = alter(ctx, entries.collect(), request.validate_only);
    answers.map(|answers| {
        let responses = answers.into_iter().map(|(named, result)| {
            let (code, message) = code_and_message(&result);
            incremental_alter_configs_response::AlterConfigsResourceResponse::default()
                .with_error_code(code)
                .with_error_message(message)
                .with_resource_type(named.kind)
                .with_resource_name(named.name)
        });
        IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
    })
}

pub fn replace(
    configs: Configs<'_>,
    ctx: &RequestContext<'_>,
    request: AlterConfigsRequest,
) -> Reply<AlterConfigsResponse> {
    let entries = request.resources.iter().map(|resource| {
        let named = Named {
            kind: resource.resource_type,
            name: resource.resource_name.clone(),
        };
        let pairs = resource
            .configs
            .iter()
            .map(|config| (&*config.name, config.value.as_deref()));
        let pairs: Vec<_> = pairs.collect();
        let wanted = named
            .resource(&configs)
            .and_then(|parsed| replacement(&configs, parsed, &pairs));
        Entry { named, wanted }
    });
    let answers = alter(ctx, entries.collect(), request.validate_only);
    answers.map(|answers| {
        let responses = answers.into_iter().map(|(named, result)| {
            let (code, message) = code_and_message(&result);
            alter_configs_response::AlterConfigsResourceResponse::default()
                .with_error_code(code)
                .with_error_message(message)
                .with_resource_type(named.kind)
                .with_resource_name(named.name)
        });
        AlterConfigsResponse::default().with_responses(responses.collect())
    })
}

/// Validates the changes together against the current configuration. The operations, not their
/// result, are sent to the controller, so that concurrent appends to a list by two clients both
/// take effect.
fn incremental_change(
    configs: &Configs<'_>,
    resource: Resource,
    changes: &[AlterableConfig],
) -> Result<Wanted, Failure> {
    let resource = match resource {
        Resource::Replicated(resource) => resource,
        Resource::Link(name) => {
            let image = configs.metadata.image();
            return links::change(&image, &name, changes).map(Wanted::Replicated);
        }
        Resource::Losses(_) => {
            let message = "losses can be acknowledged only with AlterConfigs";
            return Err(Failure::invalid_request(message));
        }
        Resource::Owner(name) => {
            let image = configs.metadata.image();
            return owners::change(&image, &name, changes).map(Wanted::Replicated);
        }
        Resource::Loggers => return loggers::changes(changes).map(Wanted::Loggers),
    };
    let mut wanted = Vec::with_capacity(changes.len());
    for change in changes {
        let Some(operation) = Operation::from_code(change.config_operation) else {
            let number = change.config_operation;
            return Err(Failure::invalid_request(format!(
                "unknown config operation {number}"
            )));
        };
        wanted.push(Change {
            key: &change.name,
            operation,
            value: change.value.as_deref(),
        });
    }
    let image = configs.metadata.image();
    let current = image.configs.of(&resource);
    let target = target(&resource);
    let stored = alter::apply(target, current, &wanted, configs.config)
        .map_err(|error| refusal(target, error))?;
    tiering::check_change(configs.config, &image, &resource, &stored)?;
    schemas_topic::check_change(&resource, &stored)?;
    let ops = wanted.iter().filter_map(|change| {
        let op = match change.operation {
            _ if !stored.contains_key(change.key) => return None,
            Operation::Delete => ConfigOp::Delete,
            Operation::Set => ConfigOp::Set(owned(stored.get(change.key)?.as_deref()?)),
            Operation::Append => ConfigOp::Append {
                elements: elements(change.value),
                default: owned(key_default(target, change.key)),
            },
            Operation::Subtract => ConfigOp::Subtract {
                elements: elements(change.value),
                default: owned(key_default(target, change.key)),
            },
        };
        Some((owned(change.key), op))
    });
    let change = ConfigChange::Incremental(ops.collect());
    Ok(Wanted::Replicated(ConfigAlteration { resource, change }))
}

/// Returns the config key table that applies to a resource.
fn target(resource: &ConfigResource) -> Target {
    match resource {
        _ if subscription_name(resource).is_some() => Target::ClientMetrics,
        ConfigResource::Topic(_) => Target::Topic,
        ConfigResource::Broker(_) => Target::Broker,
        ConfigResource::BrokerDefault => Target::BrokerDefault,
        ConfigResource::Group(_) => Target::Group,
    }
}

/// Converts a validation error. As in Kafka, an invalid value for a broker key yields
/// INVALID_REQUEST rather than INVALID_CONFIG.
fn refusal(target: Target, error: AlterError) -> Failure {
    let is_value = matches!(
        error,
        AlterError::InvalidValue { .. } | AlterError::UnsupportedValue { .. }
    );
    match target {
        Target::Broker | Target::BrokerDefault if is_value => {
            Failure::invalid_request(error.to_string())
        }
        _ => error.into(),
    }
}

/// Returns a key's default value, which list operations start from if the key is not set.
fn key_default(target: Target, name: &str) -> &'static str {
    let key = match target {
        Target::Topic => topic_key(name),
        Target::Group => group_key(name),
        Target::Broker | Target::BrokerDefault => broker_key(name),
        Target::ClientMetrics => None,
    };
    key.and_then(|key| key.default).unwrap_or_default()
}

fn elements(value: Option<&str>) -> Vec<Arc<str>> {
    let elements = value.unwrap_or_default().split(',').map(str::trim);
    elements
        .filter(|element| !element.is_empty())
        .map(owned)
        .collect()
}

fn replacement(
    configs: &Configs<'_>,
    resource: Resource,
    wanted: &[(&str, Option<&str>)],
) -> Result<Wanted, Failure> {
    let resource = match resource {
        Resource::Replicated(resource) => resource,
        Resource::Link(name) => {
            let image = configs.metadata.image();
            return links::create_or_delete(&image, &name, wanted).map(Wanted::Replicated);
        }
        Resource::Losses(name) => {
            let image = configs.metadata.image();
            return losses::replace(&image, &name, wanted).map(Wanted::Replicated);
        }
        Resource::Owner(_) => return Err(owners::refusal()),
        Resource::Loggers => {
            let message = "log levels can be changed only with IncrementalAlterConfigs";
            return Err(Failure::invalid_request(message));
        }
    };
    let image = configs.metadata.image();
    let current = image.configs.of(&resource);
    let target = target(&resource);
    let mut stored = alter::replace(target, current, wanted, configs.config)
        .map_err(|error| refusal(target, error))?;
    // Keep `ottla.mirror.of` although the request omits it: a tool that only means to set the
    // retention must not make a mirror topic writable.
    if let Some(mark @ None) = stored.get_mut(MIRROR_OF) {
        *mark = current.get(MIRROR_OF).map(ToString::to_string);
    }
    if resource == ConfigResource::BrokerDefault {
        tiering::keep_archive_id(&image, current, &mut stored);
    }
    tiering::check_change(configs.config, &image, &resource, &stored)?;
    schemas_topic::check_change(&resource, &stored)?;
    let pairs = stored
        .iter()
        .filter_map(|(key, value)| Some((owned(key), owned(value.as_ref()?))));
    let change = ConfigChange::Replace(pairs.collect());
    Ok(Wanted::Replicated(ConfigAlteration { resource, change }))
}

/// Submits the valid changes to the controller and returns a result for each entry, in request
/// order.
fn alter(
    ctx: &RequestContext<'_>,
    mut entries: Vec<Entry>,
    validate_only: bool,
) -> Reply<Vec<(Named, Result<(), Failure>)>> {
    refuse_repeated(&mut entries);
    let mut alterations = Vec::new();
    for entry in &mut entries {
        match &entry.wanted {
            Ok(Wanted::Replicated(alteration)) => alterations.push(alteration.clone()),
            Ok(Wanted::Loggers(changes)) if !validate_only => {
                if let Err(failure) = loggers::apply(changes) {
                    entry.wanted = Err(failure);
                }
            }
            Ok(Wanted::Loggers(_)) | Err(_) => {}
        }
    }
    if alterations.is_empty() {
        return Reply::Now(answers(entries, &Ok(BTreeMap::new())));
    }
    let command = Command::AlterConfigs {
        resources: alterations,
        validate_only,
    };
    ctx.submit(command, TIMEOUT_MS, move |reply| {
        let results = match reply {
            Ok(CommandReply::ConfigsAltered(results)) => Ok(results.into_iter().collect()),
            other => Err(failure_of(other)),
        };
        answers(entries, &results)
    })
}

/// Rejects every occurrence of a resource that appears more than once, before anything is changed.
fn refuse_repeated(entries: &mut [Entry]) {
    let key = |named: &Named| (named.kind, named.name.to_string());
    let mut seen = BTreeSet::new();
    let repeated: BTreeSet<_> = entries
        .iter()
        .map(|entry| key(&entry.named))
        .filter(|key| !seen.insert(key.clone()))
        .collect();
    for entry in entries
        .iter_mut()
        .filter(|entry| repeated.contains(&key(&entry.named)))
    {
        entry.wanted = Err(Failure::invalid_request(
            "a resource must not appear more than once in a request",
        ));
    }
}

fn answers(
    entries: Vec<Entry>,
    results: &ItemResults<ConfigResource, (), AlterConfigsError>,
) -> Vec<(Named, Result<(), Failure>)> {
    let answer = |wanted: Result<Wanted, Failure>| match wanted? {
        Wanted::Loggers(_) => Ok(()),
        Wanted::Replicated(alteration) => result_for(results, &alteration.resource),
    };
    entries
        .into_iter()
        .map(|entry| (entry.named, answer(entry.wanted)))
        .collect()
}

#[cfg(test)]
mod tests;
