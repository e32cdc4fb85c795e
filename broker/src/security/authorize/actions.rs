//! Describes requests for the audit log: what each one does, and to what.
//!
//! A request needs this if its right is one on the whole cluster, or if a private tag changes its
//! meaning. No text has a configuration value or a password, and every list in it is bounded.

use std::fmt::Display;

use ottla_controller::command::NodeChange;
use ottla_protocol::health::{StrayFolder, losses};
use ottla_protocol::messages as api;
use ottla_protocol::private_tags as tags;
use ottla_protocol::tiering::RepairRequest;
use ottla_protocol::types::BrokerId;

use crate::handlers::configs::resource::ResourceType;
use crate::security::audit::bounded;

/// The maximum number of items that one list names.
const LISTED_MAX: usize = 50;

fn list(mut items: impl Iterator<Item = impl Display>) -> String {
    let named = items.by_ref().take(LISTED_MAX);
    let named = Vec::from_iter(named.map(|item| item.to_string())).join(", ");
    match items.count() {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

fn partitions(topic: &str, indexes: &[i32]) -> String {
    format!(
        "topic {}, partitions {}",
        bounded(topic),
        list(indexes.iter())
    )
}

pub(super) fn reassignments(
    request: &api::AlterPartitionReassignmentsRequest,
) -> impl Iterator<Item = String> {
    let of_node = request.unknown_tagged_fields.get(&tags::NODE_CHANGE_TAG);
    // The handler ignores the topics of a request that changes a node.
    let topics = request.topics.iter().filter(move |_| of_node.is_none());
    let moves = topics.flat_map(|topic| {
        topic.partitions.iter().map(move |one| {
            let name = format!("{}-{}", bounded(&topic.name), one.partition_index);
            match &one.replicas {
                Some(ids) => format!("move {name} to brokers {}", list(ids.iter().map(|id| id.0))),
                None => format!("cancel the move of {name}"),
            }
        })
    });
    of_node
        .map(|json| node_change(json))
        .into_iter()
        .chain(moves)
}

fn node_change(json: &[u8]) -> String {
    match serde_json::from_slice::<(BrokerId, NodeChange)>(json) {
        Ok((id, NodeChange::Drain)) => format!("drain broker {id}"),
        Ok((id, NodeChange::Undrain)) => format!("undrain broker {id}"),
        Ok((id, NodeChange::Decommission)) => format!("decommission node {id}"),
        Ok((id, NodeChange::CancelDecommission)) => format!("cancel the decommission of node {id}"),
        _ => "make an unknown change to a node".to_owned(),
    }
}

pub(super) fn log_dirs(request: &api::AlterReplicaLogDirsRequest) -> impl Iterator<Item = String> {
    let moves = request.dirs.iter().flat_map(|dir| {
        dir.topics.iter().map(move |topic| {
            let moved = partitions(&topic.name, &topic.partitions);
            format!("move to log directory {}: {moved}", bounded(&dir.path))
        })
    });
    let strays = request.unknown_tagged_fields.get(&tags::REMOVE_STRAYS_TAG);
    let strays = strays.and_then(|json| serde_json::from_slice::<Vec<StrayFolder>>(json).ok());
    let removals = strays.into_iter().flatten().map(|stray| {
        let folder = bounded(&stray.folder);
        let dir = bounded(&stray.log_dir);
        format!("remove the stray folder {folder} in {dir}")
    });
    removals.chain(moves)
}

pub(super) fn elections(request: &api::ElectLeadersRequest) -> impl Iterator<Item = String> {
    let kind = match request.election_type {
        0 => "preferred",
        1 => "unclean",
        _ => "unknown",
    };
    let named = request.topic_partitions.iter().flatten();
    let named = named.map(|topic| partitions(&topic.topic, &topic.partitions));
    let all = request.topic_partitions.is_none();
    let objects = named.chain(all.then(|| "all partitions".to_owned()));
    objects.map(move |object| format!("elect {kind} leaders of {object}"))
}

pub(super) fn features(request: &api::UpdateFeaturesRequest) -> impl Iterator<Item = String> {
    let verb = verb("set", request.validate_only);
    request.feature_updates.iter().map(move |one| {
        let name = bounded(&one.feature);
        let level = one.max_version_level;
        format!("{verb} feature {name} to level {level}")
    })
}

pub(super) fn quotas(request: &api::AlterClientQuotasRequest) -> impl Iterator<Item = String> {
    let verb = verb("change", request.validate_only);
    request.entries.iter().map(move |entry| {
        let entity = list(entry.entity.iter().map(|part| {
            let name = part.entity_name.as_deref().map_or("(default)", bounded);
            format!("{} {name}", bounded(&part.entity_type))
        }));
        let keys = list(entry.ops.iter().map(|op| bounded(&op.key)));
        format!("{verb} the quotas of {entity}: {keys}")
    })
}

pub(super) fn markers(request: &api::WriteTxnMarkersRequest) -> impl Iterator<Item = String> {
    request.markers.iter().flat_map(|marker| {
        let verb = if marker.transaction_result {
            "commit"
        } else {
            "abort"
        };
        let producer = marker.producer_id.0;
        marker.topics.iter().map(move |topic| {
            let place = partitions(&topic.name, &topic.partition_indexes);
            format!("{verb} the transaction of producer {producer} in {place}")
        })
    })
}

/// Describes what the private tags of DescribeCluster ask for.
pub(super) fn private_fields(request: &api::DescribeClusterRequest) -> String {
    let asked = request.unknown_tagged_fields.keys().map(|tag| match *tag {
        tags::REPORT_TAG => "the health report",
        tags::STRAYS_TAG => "the stray folders",
        tags::NODES_TAG => "the states of the nodes",
        tags::HIDDEN_TOPICS_TAG => "the deleted topics",
        tags::SAMPLES_TAG => "the samples for charts",
        tags::ARCHIVING_TAG => "the progress of archiving",
        tags::TIERS_TAG => "the figures of tiered replicas",
        tags::REPAIR_TAG => "the progress of a repair",
        _ => "an unknown field",
    });
    format!("read {}", list(asked))
}

/// Describes the repair of a tier that a request starts, if it starts one.
pub(super) fn tier_repair(request: &api::DescribeClusterRequest) -> Option<String> {
    let json = request.unknown_tagged_fields.get(&tags::REPAIR_TAG)?;
    let repair: RepairRequest = serde_json::from_slice(json).ok()?;
    let id = repair.topic_id.0;
    let mut action = format!(
        "repair the tier of topic {id}, partition {}",
        repair.partition
    );
    if let Some(skip) = repair.skip {
        let last = skip.end.saturating_sub(1);
        action += &format!(", and skip the lost offsets {} to {last}", skip.start);
    }
    repair.starts.then_some(action)
}

/// Describes an operation on a configuration. `keys` are those that it changes.
pub(super) fn config<'a>(
    verb: &str,
    resource_type: i8,
    name: &str,
    keys: impl Iterator<Item = &'a str>,
) -> String {
    let kind = match ResourceType::from_wire(resource_type) {
        Some(ResourceType::Topic) => "topic",
        Some(ResourceType::Group) => "group",
        Some(ResourceType::Broker) => "broker",
        Some(ResourceType::BrokerLogger) => "the loggers of broker",
        Some(ResourceType::ClientMetrics) => "metrics subscription",
        None if resource_type == ottla_protocol::link::RESOURCE_TYPE => "link",
        None if resource_type == losses::RESOURCE_TYPE => "acknowledged losses",
        None if resource_type == ottla_protocol::owner::RESOURCE_TYPE => "the owner of",
        None => "unknown resource",
    };
    let name = if name.is_empty() {
        "(all)"
    } else {
        bounded(name)
    };
    let action = format!("{verb} the configuration of {kind} {name}");
    match list(keys.map(bounded)) {
        keys if keys.is_empty() => action,
        keys => format!("{action}: {keys}"),
    }
}

pub(super) fn joining_link(topic: &str) -> String {
    format!("give topic {} to a link", bounded(topic))
}

/// Marks the verb of a request that is only validated.
pub(super) fn verb(verb: &str, validate_only: bool) -> String {
    format!("{}{verb}", if validate_only { "dry run: " } else { "" })
}
