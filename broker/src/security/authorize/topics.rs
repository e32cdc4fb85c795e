//! Authorization guards for requests that list, create and delete topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_controller::record::ConfigResource;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::describe_topic_partitions_request::TopicRequest;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::mirror::MIRROR_OF;
use ottla_protocol::private_tags::{ATTACH_TAG, PURGE_TAG, UNDELETE_TAG};
use ottla_protocol::types::TopicId;
use ottla_replica::metadata::TopicKey;
use ottla_security::acl::{CLUSTER, ResourceType};

use super::right::METADATA;
use super::{GuardOutcome, Requester, Right, actions, take_refused};
use crate::handlers::wire::wire_name;
use crate::security::audit::bounded;

/// Removes unauthorized topics from `wanted` and from `missing` (the topics that would be
/// auto-created).
pub(crate) fn metadata(
    requester: &Requester,
    wanted: &mut Vec<TopicKey>,
    missing: &mut Vec<Arc<str>>,
) -> Vec<MetadataResponseTopic> {
    let [describe, create, create_any, _] = METADATA;
    let unchecked = BTreeSet::from_iter(std::mem::take(missing));
    take_refused(wanted, |topic| {
        let error = requester.refusal_by_key(describe, topic).or_else(|| {
            let name = unchecked.get(topic.name())?;
            let may_create = requester.may_either(create_any, create, name);
            missing.extend(may_create.then(|| Arc::clone(name)));
            (!may_create).then(|| create.error())
        })?;
        let name = matches!(topic, TopicKey::Name(_)).then(|| wire_name(topic.name()));
        Some(
            MetadataResponseTopic::default()
                .with_name(name)
                .with_topic_id(topic.id().0)
                .with_error_code(error.0),
        )
    })
}

pub(crate) fn amend_metadata(requester: &Requester, response: &mut api::MetadataResponse) {
    let [describe, .., describe_cluster] = METADATA;
    response.topics.retain_mut(|topic| {
        let Some(name) = &topic.name else { return true };
        requester.narrow(
            &mut topic.topic_authorized_operations,
            ResourceType::Topic,
            name,
        );
        requester.has(describe, name)
    });
    requester.narrow_cluster(
        &mut response.cluster_authorized_operations,
        describe_cluster,
    );
}

/// Expands a request for all topics into a list of authorized names, so that a pagination cursor
/// never reveals a hidden topic.
pub(super) fn describe(
    requester: &Requester,
    [describe]: [Right; 1],
    request: &mut api::DescribeTopicPartitionsRequest,
) -> GuardOutcome<api::DescribeTopicPartitionsResponse> {
    use api::describe_topic_partitions_response as response_types;
    let is_for_all = request.topics.is_empty();
    let refused = take_refused(&mut request.topics, |topic| {
        let error = requester.refusal(describe, &topic.name)?;
        Some(
            response_types::DescribeTopicPartitionsResponseTopic::default()
                .with_name(Some(topic.name.clone()))
                .with_error_code(error.0),
        )
    });
    if is_for_all {
        let shown = requester
            .image
            .topics
            .iter()
            .filter(|topic| requester.has(describe, &topic.name));
        request.topics = shown
            .map(|topic| TopicRequest::default().with_name(wire_name(&topic.name)))
            .collect();
    }
    let topics = &mut request.topics;
    let left_out = request.cursor.take_if(|cursor| {
        if is_for_all {
            topics.iter().all(|topic| topic.name != cursor.topic_name)
        } else {
            !requester.has(describe, &cursor.topic_name)
        }
    });
    if let Some(cursor) = left_out {
        topics.retain(|topic| topic.name > cursor.topic_name);
    }
    if topics.is_empty() {
        return GuardOutcome::Refuse(
            api::DescribeTopicPartitionsResponse::default()
                .with_topics(refused)
                .with_next_cursor(None),
        );
    }
    GuardOutcome::Amend(Box::new(move |response, requester| {
        for topic in &mut response.topics {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            requester.narrow(
                &mut topic.topic_authorized_operations,
                ResourceType::Topic,
                name,
            );
        }
        response.topics.extend(refused);
    }))
}

/// Whether this config setting makes the topic a mirror of a cluster link, which would then write
/// to the topic using the link's credentials.
pub(super) fn joins_link(
    requester: &Requester,
    topic: &str,
    key: &str,
    value: Option<&str>,
) -> bool {
    let value = value.unwrap_or_default().trim();
    key == MIRROR_OF && value.starts_with("link:") && {
        let set = requester
            .image
            .configs
            .of(&ConfigResource::Topic(topic.into()));
        set.get(MIRROR_OF).is_none_or(|mark| **mark != *value)
    }
}

pub(super) fn create(
    requester: &Requester,
    [create, create_any, configs, link]: [Right; 4],
    request: &mut api::CreateTopicsRequest,
) -> GuardOutcome<api::CreateTopicsResponse> {
    use api::create_topics_response as response_types;
    let is_dry_run = request.validate_only;
    let refused = take_refused(&mut request.topics, |topic| {
        let mut set = topic.configs.iter();
        let joins =
            set.any(|one| joins_link(requester, &topic.name, &one.name, one.value.as_deref()));
        let name = topic.name.as_str();
        let is_allowed = requester.has(create_any, CLUSTER) || requester.has(create, name);
        let action = || {
            let is_undelete = topic.unknown_tagged_fields.contains_key(&UNDELETE_TAG);
            let verb = actions::verb(if is_undelete { "undelete" } else { "create" }, is_dry_run);
            format!("{verb} topic {}", bounded(name))
        };
        let attaches = topic.unknown_tagged_fields.contains_key(&ATTACH_TAG);
        let attaching = || format!("attach archived records to topic {}", bounded(name));
        let right = match requester.record_action(create, name, is_allowed, action) {
            false => create,
            true if joins && !requester.may_do(link, CLUSTER, || actions::joining_link(name)) => {
                link
            }
            // The objects may be those of any topic in the archive.
            true if attaches && !requester.may_do(link, CLUSTER, attaching) => link,
            true => return None,
        };
        Some(
            response_types::CreatableTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(right.code())
                .with_error_message(Some(right.message())),
        )
    });
    GuardOutcome::Amend(Box::new(move |response, requester| {
        for topic in &mut response.topics {
            if topic.error_code == ErrorCode::NONE.0 && !requester.has(configs, &topic.name) {
                topic.topic_config_error_code = configs.code();
                topic.configs = Some(Vec::new());
                topic.num_partitions = -1;
                topic.replication_factor = -1;
            }
        }
        response.topics.extend(refused);
    }))
}

pub(super) fn delete(
    requester: &Requester,
    [delete, delete_any, describe]: [Right; 3],
    request: &mut api::DeleteTopicsRequest,
) -> GuardOutcome<api::DeleteTopicsResponse> {
    use api::delete_topics_response as response_types;
    let topics = &requester.image.topics;
    let is_purge = request.unknown_tagged_fields.contains_key(&PURGE_TAG);
    let verb = if is_purge { "purge" } else { "delete" };
    let refusal = |name: Option<&api::TopicName>, id: TopicId| {
        let result = response_types::DeletableTopicResult::default()
            .with_name(name.cloned())
            .with_topic_id(id.0);
        let meant = match (name, topics.by_id(id)) {
            (Some(name), _) => name.as_str(),
            (None, Some(topic)) => topics.deletion(id).map_or(&*topic.name, |it| &*it.name),
            (None, None) => return Some(result.with_error_code(ErrorCode::UNKNOWN_TOPIC_ID.0)),
        };
        let is_seen = requester.has(describe, meant);
        let is_own = (is_seen || name.is_none()) && requester.has(delete, meant);
        let is_allowed = is_own || requester.has(delete_any, CLUSTER);
        let action = || format!("{verb} topic {}", bounded(meant));
        if requester.record_action(delete, meant, is_allowed, action) {
            return None;
        }
        if is_seen && topics.by_name(meant).is_none() {
            return Some(result.with_error_code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0));
        }
        let result = result.with_name((is_seen || name.is_some()).then(|| wire_name(meant)));
        Some(
            result
                .with_error_code(delete.code())
                .with_error_message(Some(delete.message())),
        )
    };
    let mut refused = take_refused(&mut request.topic_names, |name| {
        refusal(Some(name), TopicId::ZERO)
    });
    refused.extend(take_refused(&mut request.topics, |topic| {
        refusal(topic.name.as_ref(), TopicId(topic.topic_id))
    }));
    GuardOutcome::adding(refused, |response| &mut response.responses)
}

pub(super) fn create_partitions(
    requester: &Requester,
    [alter]: [Right; 1],
    request: &mut api::CreatePartitionsRequest,
) -> GuardOutcome<api::CreatePartitionsResponse> {
    use api::create_partitions_response as response_types;
    let refused = take_refused(&mut request.topics, |topic| {
        let error = requester.refusal(alter, &topic.name)?;
        Some(
            response_types::CreatePartitionsTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(error.0)
                .with_error_message(Some(alter.message())),
        )
    });
    GuardOutcome::adding(refused, |response| &mut response.results)
}
