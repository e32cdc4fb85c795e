//! Config resources, which requests identify by a type and a name.

use ottla_controller::record::ConfigResource;
use ottla_protocol::topic_name;
use ottla_protocol::types::BrokerId;

use crate::errors::Failure;
use crate::handlers::wire::owned;
use crate::observe::copies::acknowledgements::acknowledgement_name;
use crate::observe::telemetry;
use crate::services::links::link_name;
use crate::services::owners::store_name;

/// Kafka's config resource types.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ResourceType {
    Topic = 2,
    Broker = 4,
    BrokerLogger = 8,
    ClientMetrics = 16,
    Group = 32,
}

impl ResourceType {
    pub(super) const ALL: [ResourceType; 5] = [
        ResourceType::Topic,
        ResourceType::Broker,
        ResourceType::BrokerLogger,
        ResourceType::ClientMetrics,
        ResourceType::Group,
    ];

    pub(crate) fn from_wire(number: i8) -> Option<ResourceType> {
        Self::ALL.into_iter().find(|kind| *kind as i8 == number)
    }
}

/// A resource that a request may read or change.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Resource {
    /// A resource whose configuration is stored in the cluster metadata.
    Replicated(ConfigResource),
    /// The log levels of this process.
    Loggers,
    /// A cluster link. It is stored in the cluster metadata but has its own validation rules.
    Link(String),
    /// The acknowledged losses of one copy of a partition.
    Losses(String),
    /// The ownership of the archive, or of the store of the tables.
    Owner(String),
}

impl Resource {
    pub(super) fn parse(number: i8, name: &str, node_id: BrokerId) -> Result<Resource, Failure> {
        let invalid = |message: String| Err(Failure::invalid_request(message));
        if number == ottla_protocol::link::RESOURCE_TYPE {
            return Ok(Resource::Link(name.to_owned()));
        }
        if number == ottla_protocol::health::losses::RESOURCE_TYPE {
            return Ok(Resource::Losses(name.to_owned()));
        }
        if number == ottla_protocol::owner::RESOURCE_TYPE {
            return Ok(Resource::Owner(name.to_owned()));
        }
        let Some(kind) = ResourceType::from_wire(number) else {
            return invalid(format!("unknown config resource type {number}"));
        };
        match kind {
            ResourceType::Topic => {
                topic_name::validate(name)?;
                Ok(Resource::Replicated(ConfigResource::Topic(owned(name))))
            }
            ResourceType::Broker if name.is_empty() => {
                Ok(Resource::Replicated(ConfigResource::BrokerDefault))
            }
            ResourceType::Broker => {
                let id = broker_id(name)?;
                Ok(Resource::Replicated(ConfigResource::Broker(id)))
            }
            ResourceType::BrokerLogger => match broker_id(name)? {
                id if id == node_id => Ok(Resource::Loggers),
                other => invalid(format!(
                    "this is broker {node_id}; it cannot access the log levels of broker {other}"
                )),
            },
            ResourceType::ClientMetrics if name.is_empty() => {
                invalid("the name of a client metrics subscription must not be empty".to_owned())
            }
            ResourceType::ClientMetrics => Ok(Resource::Replicated(telemetry::resource(name))),
            ResourceType::Group if name.is_empty() => {
                invalid("the name of a group must not be empty".to_owned())
            }
            ResourceType::Group => match ConfigResource::Group(owned(name)) {
                group if is_reserved(&group) => invalid(
                    "this group name is reserved for internal use; choose another name".to_owned(),
                ),
                group => Ok(Resource::Replicated(group)),
            },
        }
    }
}

/// Whether the config of a group stores a resource of another type.
pub(super) fn is_reserved(group: &ConfigResource) -> bool {
    let names = [
        telemetry::subscription_name(group),
        link_name(group),
        acknowledgement_name(group),
        store_name(group),
    ];
    names.iter().any(Option::is_some)
}

fn broker_id(name: &str) -> Result<BrokerId, Failure> {
    name.parse().map(BrokerId).map_err(|_| {
        let message = format!("a broker id must be an integer, not '{name}'");
        Failure::invalid_request(message)
    })
}
