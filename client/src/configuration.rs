//! Describes and alters the configuration of a topic, a group, one broker, or all brokers.

use std::collections::BTreeMap;

use ottla_protocol::messages as api;
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResult;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use ottla_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;

use crate::cluster::{Cluster, accepted, str_bytes};
use crate::error::{ErrorKind, Outcome};

const RESOURCE_TOPIC: i8 = 2;
const RESOURCE_BROKER: i8 = 4;
pub(crate) const RESOURCE_GROUP: i8 = 32;
const TOPICS_PER_REQUEST: usize = 200;
const OPERATION_SET: i8 = 0;
const OPERATION_DELETE: i8 = 1;
pub const SOURCE_TOPIC: i8 = 1;
pub const SOURCE_BROKER: i8 = 2;
pub const SOURCE_CLUSTER: i8 = 3;
pub const SOURCE_DEFAULT: i8 = 5;
pub const SOURCE_GROUP: i8 = 8;

/// The resource that a configuration belongs to.
pub enum Resource<'a> {
    Topic(&'a str),
    Group(&'a str),
    Broker(i32),
    /// The cluster-wide defaults of all brokers.
    Cluster,
}

impl Resource<'_> {
    fn kind(&self) -> i8 {
        match self {
            Resource::Topic(_) => RESOURCE_TOPIC,
            Resource::Group(_) => RESOURCE_GROUP,
            Resource::Broker(_) | Resource::Cluster => RESOURCE_BROKER,
        }
    }

    fn name(&self) -> String {
        match self {
            Resource::Topic(name) | Resource::Group(name) => (*name).to_owned(),
            Resource::Broker(id) => id.to_string(),
            Resource::Cluster => String::new(),
        }
    }

    /// Returns the config source of values that are set on this resource itself.
    pub fn own_source(&self) -> i8 {
        match self {
            Resource::Topic(_) => SOURCE_TOPIC,
            Resource::Group(_) => SOURCE_GROUP,
            Resource::Broker(_) => SOURCE_BROKER,
            Resource::Cluster => SOURCE_CLUSTER,
        }
    }

    pub fn shown(&self) -> String {
        match self {
            Resource::Topic(name) => format!("topic \"{name}\""),
            Resource::Group(name) => format!("group \"{name}\""),
            Resource::Broker(id) => format!("broker {id}"),
            Resource::Cluster => "all brokers together".to_owned(),
        }
    }

    fn altered(&self, changed: &Changed) -> AlterConfigsResource {
        let configs = changed.iter().map(|(key, value)| {
            AlterableConfig::default()
                .with_name(str_bytes(key))
                .with_config_operation(value.as_ref().map_or(OPERATION_DELETE, |_| OPERATION_SET))
                .with_value(value.as_deref().map(str_bytes))
        });
        AlterConfigsResource::default()
            .with_resource_type(self.kind())
            .with_resource_name(str_bytes(&self.name()))
            .with_configs(configs.collect())
    }

    fn result(&self, result: AlterConfigsResourceResponse) -> Outcome {
        let doing = format!("changing {}", self.shown());
        accepted(&doing, result.error_code, result.error_message).map_err(|mut fault| {
            // This includes read-only keys, for which Kafka returns INVALID_REQUEST.
            if fault.kind == ErrorKind::Other {
                fault.kind = ErrorKind::InvalidInput;
            }
            fault
        })
    }

    /// Sends a request about a broker to that broker, and any other request to the controller.
    /// A client of the controllers cannot reach the brokers, and asks a controller about them.
    fn ask<R>(&self, cluster: &mut Cluster, build: impl FnOnce(i16) -> R) -> Outcome<R::Response>
    where
        R: api::Request,
        R::Response: api::Response,
    {
        match self {
            Resource::Broker(id) if !cluster.is_out_of_reach(*id) => {
                cluster.on_broker(*id, i16::MAX, build)
            }
            _ => cluster.on_controller(build),
        }
    }
}

/// Keys with their new values. `None` resets a key to its default.
pub type Changed = BTreeMap<String, Option<String>>;

pub fn change(
    resource: &Resource<'_>,
    changed: &Changed,
    validate_only: bool,
    cluster: &mut Cluster,
) -> Outcome {
    let request = api::IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource.altered(changed)])
        .with_validate_only(validate_only);
    let results = resource.ask(cluster, |_version| request)?.responses;
    results.into_iter().try_for_each(|one| resource.result(one))
}

/// Changes many topics with few requests. After an error, any of them may have been changed.
pub fn change_topics(
    changes: &[(&str, Changed)],
    validate_only: bool,
    cluster: &mut Cluster,
) -> Outcome {
    for some in changes.chunks(TOPICS_PER_REQUEST) {
        let altered = some
            .iter()
            .map(|(name, changed)| Resource::Topic(name).altered(changed));
        let request = api::IncrementalAlterConfigsRequest::default()
            .with_resources(altered.collect())
            .with_validate_only(validate_only);
        for result in cluster.on_controller(|_version| request)?.responses {
            Resource::Topic(&result.resource_name.clone()).result(result)?;
        }
    }
    Ok(())
}

pub fn describe(
    resource: &Resource<'_>,
    cluster: &mut Cluster,
) -> Outcome<Vec<DescribeConfigsResult>> {
    let described = api::describe_configs_request::DescribeConfigsResource::default()
        .with_resource_type(resource.kind())
        .with_resource_name(str_bytes(&resource.name()))
        .with_configuration_keys(None);
    let response = resource.ask(cluster, |version| {
        api::DescribeConfigsRequest::default()
            .with_resources(vec![described])
            .with_include_synonyms(true)
            .with_include_documentation(version >= 3)
    })?;
    let doing = format!("describing {}", resource.shown());
    for result in &response.results {
        accepted(&doing, result.error_code, result.error_message.clone())?;
    }
    Ok(response.results)
}

pub fn source_name(source: i8) -> &'static str {
    match source {
        SOURCE_TOPIC => "topic",
        SOURCE_BROKER => "broker",
        SOURCE_CLUSTER => "cluster",
        4 => "broker file",
        SOURCE_DEFAULT => "default",
        6 => "logger",
        SOURCE_GROUP => "group",
        _ => "unknown",
    }
}
