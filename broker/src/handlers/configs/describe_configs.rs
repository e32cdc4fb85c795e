//! DescribeConfigs: returns every key, with its value and source, for a topic, a broker, a group,
//! the cluster-wide broker defaults or this process's log levels.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_config::describe::{self, ConfigEntry};
use ottla_controller::MetadataImage;
use ottla_controller::record::ConfigResource;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_configs_request::DescribeConfigsResource;
use ottla_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use ottla_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use ottla_protocol::types::BrokerId;

use crate::broker::Configs;
use crate::errors::Failure;
use crate::handlers::configs::resource::Resource;
use crate::handlers::configs::{links, loggers, losses};
use crate::handlers::wire::text;
use crate::observe::telemetry::subscription_name;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    configs: Configs<'_>,
    _ctx: &RequestContext<'_>,
    request: DescribeConfigsRequest,
) -> Reply<DescribeConfigsResponse> {
    let image = configs.metadata.image();
    let results = request.resources.iter().map(|resource| {
        let result = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone());
        match rows(&configs, &image, resource, &request) {
            Ok(rows) => result.with_configs(rows),
            Err(failure) => result
                .with_error_code(failure.code.0)
                .with_error_message(Some(failure.message)),
        }
    });
    Reply::Now(DescribeConfigsResponse::default().with_results(results.collect()))
}

fn rows(
    configs: &Configs<'_>,
    image: &MetadataImage,
    resource: &DescribeConfigsResource,
    request: &DescribeConfigsRequest,
) -> Result<Vec<DescribeConfigsResourceResult>, Failure> {
    let name = &*resource.resource_name;
    let entries = match Resource::parse(resource.resource_type, name, configs.node_id)? {
        Resource::Replicated(resource) => entries(configs, image, resource)?,
        Resource::Loggers => loggers::entries(),
        Resource::Link(name) => return Ok(links::rows(configs, image, &name)),
        Resource::Losses(name) => return Ok(losses::rows(image, &name)),
        Resource::Owner(name) => return Ok(super::owners::rows(configs.config, image, &name)),
    };
    let rows = wanted(entries, resource).map(|entry| row(entry, request));
    Ok(rows.collect())
}

fn entries(
    configs: &Configs<'_>,
    image: &MetadataImage,
    resource: ConfigResource,
) -> Result<Vec<ConfigEntry>, Failure> {
    let (broker, cluster) = broker_layers(configs.node_id, image);
    match &resource {
        _ if subscription_name(&resource).is_some() => Ok(describe::describe_client_metrics(
            image.configs.of(&resource),
        )),
        ConfigResource::Topic(name) if image.topics.by_name(name).is_none() => {
            let message = format!("topic '{name}' does not exist");
            Err(Failure::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message))
        }
        ConfigResource::Topic(_) => Ok(topic_entries(configs, image, image.configs.of(&resource))),
        // Only the broker itself knows its static configuration file.
        ConfigResource::Broker(id) if *id != configs.node_id => {
            let message = format!(
                "this is broker {}; send the request for the configs of broker \
                 {id} to that broker",
                configs.node_id
            );
            Err(Failure::invalid_request(message))
        }
        ConfigResource::Broker(_) => Ok(describe::describe_broker(broker, cluster, configs.config)),
        ConfigResource::BrokerDefault => Ok(describe::describe_broker_defaults(cluster)),
        ConfigResource::Group(_) => {
            let set = image.configs.of(&resource);
            Ok(describe::describe_group(
                set,
                broker,
                cluster,
                configs.config,
            ))
        }
    }
}

type Set = BTreeMap<Arc<str>, Arc<str>>;

/// Returns the dynamic configuration of this broker and the cluster-wide broker defaults.
fn broker_layers(node_id: BrokerId, image: &MetadataImage) -> (&Set, &Set) {
    let broker = image.configs.of(&ConfigResource::Broker(node_id));
    (broker, image.configs.of(&ConfigResource::BrokerDefault))
}

/// Returns the effective configuration of a topic with the overrides in `set`.
pub(crate) fn topic_entries(
    configs: &Configs<'_>,
    image: &MetadataImage,
    set: &Set,
) -> Vec<ConfigEntry> {
    let (broker, cluster) = broker_layers(configs.node_id, image);
    describe::describe_topic(set, broker, cluster, configs.config)
}

/// Filters the entries by the requested keys. As in Kafka, a null or empty list means all keys.
fn wanted(
    entries: Vec<ConfigEntry>,
    resource: &DescribeConfigsResource,
) -> impl Iterator<Item = ConfigEntry> {
    let keys = resource.configuration_keys.as_ref();
    let keys = keys.filter(|keys| !keys.is_empty());
    let keys: Option<BTreeSet<&str>> = keys.map(|keys| keys.iter().map(|key| &**key).collect());
    entries
        .into_iter()
        .filter(move |entry| keys.as_ref().is_none_or(|keys| keys.contains(&*entry.name)))
}

fn row(entry: ConfigEntry, request: &DescribeConfigsRequest) -> DescribeConfigsResourceResult {
    let type_code = entry.type_code();
    let doc = request.include_documentation.then_some(entry.doc);
    let synonyms = entry
        .synonyms
        .into_iter()
        .filter(|_| request.include_synonyms);
    let synonyms = synonyms.map(|synonym| {
        DescribeConfigsSynonym::default()
            .with_name(text(synonym.name))
            .with_value(synonym.value.map(text))
            .with_source(synonym.source as i8)
    });
    DescribeConfigsResourceResult::default()
        .with_name(text(entry.name))
        .with_value(entry.value.map(text))
        .with_read_only(entry.read_only)
        .with_config_source(entry.source as i8)
        .with_is_sensitive(entry.sensitive)
        .with_synonyms(synonyms.collect())
        .with_config_type(type_code)
        .with_documentation(doc.filter(|doc| !doc.is_empty()).map(text))
}

#[cfg(test)]
mod tests;
