//! ListConfigResources: lists the resources that can have a configuration. Version 0 lists only
//! client metrics subscriptions.

use ottla_controller::MetadataImage;
use ottla_controller::record::ConfigResource as OurResource;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::list_config_resources_response::ConfigResource;
use ottla_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};

use crate::broker::Configs;
use crate::handlers::configs::resource::{ResourceType, is_reserved};
use crate::handlers::wire::text;
use crate::observe::telemetry::subscription_name;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The first version in which the client lists resource types. An empty list means all types.
const TYPES_FROM: i16 = 1;

pub fn handle(
    configs: Configs<'_>,
    ctx: &RequestContext<'_>,
    request: ListConfigResourcesRequest,
) -> Reply<ListConfigResourcesResponse> {
    let asked: Option<Vec<ResourceType>> = match request.resource_types.as_slice() {
        _ if ctx.version < TYPES_FROM => Some(vec![ResourceType::ClientMetrics]),
        [] => Some(ResourceType::ALL.to_vec()),
        types => types.iter().copied().map(ResourceType::from_wire).collect(),
    };
    let response = ListConfigResourcesResponse::default();
    let Some(asked) = asked else {
        return Reply::Now(response.with_error_code(ErrorCode::UNSUPPORTED_VERSION.0));
    };
    let image = configs.metadata.image();
    let listed = ResourceType::ALL.iter().filter(|kind| asked.contains(kind));
    Reply::Now(
        response.with_config_resources(listed.flat_map(|kind| list(&image, *kind)).collect()),
    )
}

fn list(image: &MetadataImage, kind: ResourceType) -> Vec<ConfigResource> {
    let resource = |name: &dyn std::fmt::Display| {
        ConfigResource::default()
            .with_resource_name(text(name))
            .with_resource_type(kind as i8)
    };
    match kind {
        ResourceType::Topic => image
            .topics
            .iter()
            .map(|topic| resource(&topic.name))
            .collect(),
        ResourceType::Broker | ResourceType::BrokerLogger => image
            .brokers
            .iter()
            .map(|broker| resource(&broker.id.0))
            .collect(),
        ResourceType::ClientMetrics => {
            let names = image.configs.resources().filter_map(subscription_name);
            names.map(|name| resource(&name)).collect()
        }
        ResourceType::Group => {
            let groups = image
                .configs
                .resources()
                .filter(|configured| !is_reserved(configured))
                .filter_map(|configured| match configured {
                    OurResource::Group(name) => Some(resource(name)),
                    _ => None,
                });
            groups.collect()
        }
    }
}

#[cfg(test)]
mod tests;
