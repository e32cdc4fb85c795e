//! CreateTopics: submits all topics in one controller command, in which each is created or rejected
//! independently. Responds when the topics are durable and visible on this broker, or when the
//! request times out. With a private tag, it undeletes a topic instead, or creates one on the
//! tier of a lost topic.

use ottla_protocol::mirror::MIRROR_OF;
use ottla_protocol::private_tags::{ATTACH_TAG, UNDELETE_TAG};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::tiering::Attachment;
use ottla_protocol::types::TopicId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;
use uuid::Uuid;

use ottla_config::alter;
use ottla_controller::command::{
    AttachTopic, CreateTopicError, CreateTopics, CreatedTopic, NewTopic,
};
use ottla_controller::{Command, CommandReply};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ottla_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use ottla_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};

use crate::broker::{Broker, Topics};
use crate::coordinators::internal_topics::defaults;
use crate::errors::Failure;
use crate::handlers::configs::describe_configs::topic_entries;
use crate::handlers::configs::tiering;
use crate::handlers::wire::{
    CLUSTER_METADATA_TOPIC, ItemResults, distinct_names, failure_of, our_broker_ids, owned,
    result_for, text, wire_name,
};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::services::recovery;

/// The first version whose response includes the topic's configuration, partition count and
/// replication factor.
const CONFIGS_FROM: i16 = 5;

pub fn handle(
    topics: Topics<'_>,
    ctx: &RequestContext<'_>,
    request: CreateTopicsRequest,
) -> Reply<CreateTopicsResponse> {
    let order = distinct_names(request.topics.iter().map(|topic| &topic.name));
    let repeated = repeated_names(&request.topics);
    let mut rejected = BTreeMap::new();
    let mut accepted = Vec::new();
    let mut attachment = None;
    let mut undelete = undelete_command(&request);
    for topic in request.topics.iter().filter(|_| undelete.is_none()) {
        let name = owned(&topic.name.0);
        let checked = if repeated.contains(&name) {
            Err(CreateTopicError::DuplicateInRequest { name: name.clone() }.into())
        } else {
            attachment_of(topic, request.topics.len()).and_then(|found| {
                check_case(&topics, &name, &accepted)?;
                attachment = found;
                new_topic(&topics, topic, ctx.now)
            })
        };
        match checked {
            Ok(topic) => accepted.push(topic),
            Err(failure) => {
                rejected.insert(name, failure);
            }
        }
    }
    if let (Some(_), [topic]) = (&undelete, &request.topics[..])
        && let Err(failure) = check_case(&topics, &topic.name.0, &[])
    {
        rejected.insert(owned(&topic.name.0), failure);
        undelete = None;
    }
    let broker = Arc::clone(ctx.broker);
    let version = ctx.version;
    if accepted.is_empty() && undelete.is_none() {
        let results = Ok(BTreeMap::new());
        return Reply::Now(response(&broker, version, &order, rejected, &results));
    }
    let attach = attachment.and_then(|attachment| {
        Some(Command::AttachTopic(Box::new(AttachTopic {
            topic: accepted.pop()?,
            attachment,
            validate_only: request.validate_only,
        })))
    });
    let command = undelete.or(attach).unwrap_or_else(|| {
        Command::CreateTopics(CreateTopics {
            topics: accepted,
            defaults: defaults(topics.config),
            validate_only: request.validate_only,
        })
    });
    ctx.mutate(command, request.timeout_ms, move |reply| {
        let results = match reply {
            Ok(CommandReply::TopicsCreated(results)) => Ok(results.into_iter().collect()),
            other => Err(failure_of(other)),
        };
        response(&broker, version, &order, rejected, &results)
    })
}

fn check_case(topics: &Topics<'_>, name: &str, accepted: &[NewTopic]) -> Result<(), Failure> {
    let pending = accepted.iter().map(|topic| &topic.name);
    let Some(other) = topics.same_but_for_case(name, pending) else {
        return Ok(());
    };
    let message = format!(
        "topic '{name}' differs from '{other}' only in case, which the file system of broker {} \
         ignores",
        topics.node_id
    );
    Err(Failure::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message))
}

fn undelete_command(request: &CreateTopicsRequest) -> Option<Command> {
    let [topic] = &request.topics[..] else {
        return None;
    };
    let id = Uuid::from_slice(topic.unknown_tagged_fields.get(&UNDELETE_TAG)?).ok()?;
    Some(Command::UndeleteTopic {
        name: owned(&topic.name.0),
        topic_id: Some(TopicId(id)).filter(|id| !id.is_zero()),
        validate_only: request.validate_only,
    })
}

/// Reads the tiers of a topic that is one of `count` in its request.
fn attachment_of(topic: &CreatableTopic, count: usize) -> Result<Option<Attachment>, Failure> {
    let Some(json) = topic.unknown_tagged_fields.get(&ATTACH_TAG) else {
        return Ok(None);
    };
    let attachment = serde_json::from_slice(json).ok().filter(|_| count == 1);
    let message = "a topic with attached tiers must describe them, and be alone in its request";
    let invalid = || Failure::invalid_request(message);
    attachment.map(Some).ok_or_else(invalid)
}

fn repeated_names(topics: &[CreatableTopic]) -> BTreeSet<Arc<str>> {
    let mut seen = BTreeSet::new();
    let names = topics.iter().map(|topic| owned(&topic.name.0));
    names.filter(|name| !seen.insert(name.clone())).collect()
}

fn new_topic(
    topics: &Topics<'_>,
    topic: &CreatableTopic,
    now: Instant,
) -> Result<NewTopic, Failure> {
    let name = owned(&topic.name.0);
    if &*name == CLUSTER_METADATA_TOPIC {
        let message = format!("the name {CLUSTER_METADATA_TOPIC} is reserved");
        return Err(Failure::invalid_request(message));
    }
    // Skip the capacity checks for an existing topic, so that it is rejected as already existing.
    if topics.metadata.image().topics.by_name(&name).is_none() {
        if topic.assignments.is_empty() {
            topics.takes_more()?;
        }
        topics.check_space(now)?;
    }
    let assignments = topic.assignments.iter().map(|assigned| {
        (
            assigned.partition_index,
            our_broker_ids(&assigned.broker_ids),
        )
    });
    let configs = configs(topics, &topic.configs)?;
    // A registry creates its topic for the first producer that registers a schema, and would then
    // issue the ids of the lost schemas again.
    if &*name == SCHEMAS_TOPIC
        && !configs.contains_key(MIRROR_OF)
        && recovery::wait(topics.config, &topics.metadata.image()).is_some()
    {
        let message = "the cluster waits for a restore; see `ottla cluster health`";
        return Err(Failure::new(ErrorCode::LEADER_NOT_AVAILABLE, message));
    }
    tiering::check_new_topic(topics.config, &topics.metadata.image(), &configs)?;
    Ok(NewTopic {
        name,
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: assignments.collect(),
        configs,
    })
}

/// Validates the topic's configuration. As in Kafka, the last value wins if a key is repeated.
fn configs(
    topics: &Topics<'_>,
    configs: &[CreatableTopicConfig],
) -> Result<BTreeMap<Arc<str>, Arc<str>>, Failure> {
    let last: BTreeMap<&str, Option<&str>> = configs
        .iter()
        .map(|config| (&*config.name, config.value.as_deref()))
        .collect();
    let checked = alter::check_new_topic(last, topics.config)?;
    Ok(checked
        .iter()
        .map(|(key, value)| (owned(key), owned(value)))
        .collect())
}

fn response(
    broker: &Broker,
    version: i16,
    order: &[Arc<str>],
    mut rejected: BTreeMap<Arc<str>, Failure>,
    results: &ItemResults<Arc<str>, CreatedTopic, CreateTopicError>,
) -> CreateTopicsResponse {
    let results = order.iter().map(|name| {
        let result = CreatableTopicResult::default().with_name(wire_name(name));
        let outcome = rejected
            .remove(name)
            .map_or_else(|| result_for(results, name), Err);
        match outcome {
            Ok(created) if version >= CONFIGS_FROM => result
                .with_topic_id(created.topic_id.0)
                .with_error_message(None)
                .with_num_partitions(created.partitions)
                .with_replication_factor(created.replication_factor)
                .with_configs(Some(created_configs(broker, &created))),
            Ok(created) => result
                .with_topic_id(created.topic_id.0)
                .with_error_message(None),
            Err(failure) => result
                .with_error_code(failure.code.0)
                .with_error_message(Some(failure.message))
                .with_configs(Some(Vec::new())),
        }
    });
    CreateTopicsResponse::default().with_topics(results.collect())
}

/// Returns the topic's effective configuration, including defaults.
fn created_configs(broker: &Broker, created: &CreatedTopic) -> Vec<CreatableTopicConfigs> {
    let entries = topic_entries(
        &broker.configs(),
        &broker.metadata.image(),
        &created.configs,
    );
    let entries = entries.into_iter().map(|entry| {
        CreatableTopicConfigs::default()
            .with_name(text(entry.name))
            .with_value(entry.value.map(text))
            .with_read_only(entry.read_only)
            .with_config_source(entry.source as i8)
            .with_is_sensitive(entry.sensitive)
    });
    entries.collect()
}

#[cfg(test)]
mod tests;
