//! Authorization guards for requests that list, create and delete topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_controller::record::ConfigResource;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::describe_topic_partitions_request::TopicRequest;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::mirror::MIRROR_OF;
use ottla_protocol::types::TopicId;
use ottla_replica::metadata::TopicKey;
use ottla_security::acl::{CLUSTER, ResourceType};

use super::right::METADATA;
use super::{Asker, Right, Verdict, take_refused};
use crate::handlers::wire::wire_name;

/// Removes unauthorized topics from `wanted` and from `missing` (the topics that would be
/// auto-created).
pub(crate) fn metadata(
    asker: &Asker,
    wanted: &mut Vec<TopicKey>,
    missing: &mut Vec<Arc<str>>,
) -> Vec<MetadataResponseTopic> {
    let [describe, create, create_any, _] = METADATA;
    let unchecked = BTreeSet::from_iter(std::mem::take(missing));
    take_refused(wanted, |topic| {
        let error = asker.refusal_by_key(describe, topic).or_else(|| {
            let name = unchecked.get(topic.name())?;
            let may_create = asker.may_either(create_any, create, name);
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

pub(crate) fn amend_metadata(asker: &Asker, response: &mut api::MetadataResponse) {
    let [describe, .., describe_cluster] = METADATA;
    response.topics.retain_mut(|topic| {
        let Some(name) = &topic.name else { return true };
        asker.narrow(
            &mut topic.topic_authorized_operations,
            ResourceType::Topic,
            name,
        );
        asker.has(describe, name)
    });
    asker.narrow_cluster(
        &mut response.cluster_authorized_operations,
        describe_cluster,
    );
}

/// Expands a request for all topics into a list of authorized names, so that a pagination cursor
/// never reveals a hidden topic.
pub(super) fn describe(
    asker: &Asker,
    [describe]: [Right; 1],
    request: &mut api::DescribeTopicPartitionsRequest,
) -> Verdict<api::DescribeTopicPartitionsResponse> {
    use api::describe_topic_partitions_response as told;
    let is_for_all = request.topics.is_empty();
    let refused = take_refused(&mut request.topics, |topic| {
        let error = asker.refusal(describe, &topic.name)?;
        Some(
            told::DescribeTopicPartitionsResponseTopic::default()
                .with_name(Some(topic.name.clone()))
                .with_error_code(error.0),
        )
    });
    if is_for_all {
        let shown = asker
            .image
            .topics
            .iter()
            .filter(|topic| asker.has(describe, &topic.name));
        request.topics = shown
            .map(|topic| TopicRequest::default().with_name(wire_name(&topic.name)))
            .collect();
    }
    let topics = &mut request.topics;
    let left_out = request.cursor.take_if(|cursor| match is_for_all {
        true => topics.iter().all(|topic| topic.name != cursor.topic_name),
        false => !asker.has(describe, &cursor.topic_name),
    });
    if let Some(cursor) = left_out {
        topics.retain(|topic| topic.name > cursor.topic_name);
    }
    if topics.is_empty() {
        return Verdict::Refuse(
            api::DescribeTopicPartitionsResponse::default()
                .with_topics(refused)
                .with_next_cursor(None),
        );
    }
    Verdict::amend(
        move |response: &mut api::DescribeTopicPartitionsResponse, asker| {
            for topic in &mut response.topics {
                let name = topic.name.as_ref().map_or("", |name| name.as_str());
                asker.narrow(
                    &mut topic.topic_authorized_operations,
                    ResourceType::Topic,
                    name,
                );
            }
            response.topics.extend(refused);
        },
    )
}

/// Whether this config setting assigns the topic to a link, which would write to it using the
/// link's credentials.
pub(super) fn joins_link(asker: &Asker, topic: &str, key: &str, value: Option<&str>) -> bool {
    let value = value.unwrap_or_default().trim();
    key == MIRROR_OF && value.starts_with("link:") && {
        let set = asker.image.configs.of(&ConfigResource::Topic(topic.into()));
        set.get(MIRROR_OF).is_none_or(|mark| **mark != *value)
    }
}

pub(super) fn create(
    asker: &Asker,
    [create, create_any, configs, link]: [Right; 4],
    request: &mut api::CreateTopicsRequest,
) -> Verdict<api::CreateTopicsResponse> {
    use api::create_topics_response as told;
    let refused = take_refused(&mut request.topics, |topic| {
        let mut set = topic.configs.iter();
        let joins = set.any(|one| joins_link(asker, &topic.name, &one.name, one.value.as_deref()));
        let right = match asker.may_either(create_any, create, &topic.name) {
            false => create,
            true if joins && !asker.may(link, CLUSTER) => link,
            true => return None,
        };
        Some(
            told::CreatableTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(right.code())
                .with_error_message(Some(right.message())),
        )
    });
    Verdict::amend(move |response: &mut api::CreateTopicsResponse, asker| {
        for topic in &mut response.topics {
            if topic.error_code == ErrorCode::NONE.0 && !asker.has(configs, &topic.name) {
                topic.topic_config_error_code = configs.code();
                topic.configs = Some(Vec::new());
                (topic.num_partitions, topic.replication_factor) = (-1, -1);
            }
        }
        response.topics.extend(refused);
    })
}

pub(super) fn delete(
    asker: &Asker,
    [delete, delete_any, describe]: [Right; 3],
    request: &mut api::DeleteTopicsRequest,
) -> Verdict<api::DeleteTopicsResponse> {
    use api::delete_topics_response as told;
    let topics = &asker.image.topics;
    let refusal = |name: Option<&api::TopicName>, id: TopicId| {
        let result = told::DeletableTopicResult::default()
            .with_name(name.cloned())
            .with_topic_id(id.0);
        let meant = match (name, topics.by_id(id)) {
            (Some(name), _) => name.as_str(),
            (None, Some(topic)) => &*topic.name,
            (None, None) => return Some(result.with_error_code(ErrorCode::UNKNOWN_TOPIC_ID.0)),
        };
        let is_seen = asker.has(describe, meant);
        let is_own = (is_seen || name.is_none()) && asker.has(delete, meant);
        if asker.record(delete, meant, is_own || asker.has(delete_any, CLUSTER)) {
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
    Verdict::adding(refused, |response| &mut response.responses)
}

pub(super) fn create_partitions(
    asker: &Asker,
    [alter]: [Right; 1],
    request: &mut api::CreatePartitionsRequest,
) -> Verdict<api::CreatePartitionsResponse> {
    use api::create_partitions_response as told;
    let refused = take_refused(&mut request.topics, |topic| {
        let error = asker.refusal(alter, &topic.name)?;
        Some(
            told::CreatePartitionsTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(error.0)
                .with_error_message(Some(alter.message())),
        )
    });
    Verdict::adding(refused, |response| &mut response.results)
}
