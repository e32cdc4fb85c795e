//! DeleteTopics: deletes topics by name or, from version 6 on, by id. Responds once the deletion is
//! visible on this broker. The files are removed afterwards. With
//! `ottla.deleted.topics.retention.ms`, the topics are only hidden for that long. The topic of the
//! schema registry is always hidden, unless the request asks for a purge.

use ottla_controller::version::Level;
use ottla_protocol::private_tags::PURGE_TAG;
use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_controller::command::{DeleteTopicError, DeletedTopic, TopicRef};
use ottla_controller::{Command, CommandReply, MetadataImage};
use ottla_coordinator::SHARE_STATE_TOPIC;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_topics_response::DeletableTopicResult;
use ottla_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse, TopicName};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::types::TopicId;

use crate::broker::Topics;
use crate::errors::Failure;
use crate::handlers::wire::{ItemResults, failure_of, owned, result_for, wire_name};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The first version in which topics may be identified by id.
const TOPIC_IDS_FROM: i16 = 6;
/// The first version whose clients understand TOPIC_DELETION_DISABLED.
const DELETION_DISABLED_FROM: i16 = 3;

/// One entry of the request, with the topic it refers to or the reason why it is invalid.
struct Entry {
    name: Option<Arc<str>>,
    id: TopicId,
    target: Result<TopicRef, Failure>,
}

pub fn handle(
    topics: Topics<'_>,
    ctx: &RequestContext<'_>,
    request: DeleteTopicsRequest,
) -> Reply<DeleteTopicsResponse> {
    let mut entries = entries(&request, ctx.version);
    if !topics.config.delete_topics {
        refuse_all(&mut entries, ctx.version);
    }
    refuse_repeated(&mut entries, &topics.metadata.image());
    refuse_share_state(&mut entries, &topics.metadata.image());
    let purge = request.unknown_tagged_fields.get(&PURGE_TAG);
    let can_hide = Level::of(&topics.metadata.image()) >= Level::OPERATIONS;
    let schemas = entry_of(&mut entries, SCHEMAS_TOPIC, &topics.metadata.image());
    let keeps_schemas = schemas.is_some();
    if let Some(entry) = schemas.filter(|_| purge.is_none() && !can_hide) {
        let message = "this topic holds the schemas of the registry, and could not be undeleted \
             before the upgrade is finalized; `ottla topic delete --purge` deletes it for good";
        entry.target = Err(Failure::invalid_request(message));
    }
    let targets: Vec<TopicRef> = entries
        .iter()
        .filter_map(|entry| entry.target.as_ref().ok().cloned())
        .collect();
    if targets.is_empty() {
        return Reply::Now(response(&entries, &Ok(BTreeMap::new())));
    }
    let retention_ms = ctx
        .broker
        .replicas
        .live_config
        .get()
        .deleted_topics_retention_ms;
    let command = match (purge.map(|value| &value[..]), &targets[..]) {
        (Some([1]), &[TopicRef::Id(topic_id)]) => Command::PurgeTopic {
            topic_id,
            only_due: false,
        },
        (None, _) if (retention_ms > 0 || keeps_schemas) && can_hide => Command::HideTopics {
            topics: targets,
            retention_ms,
        },
        _ => Command::DeleteTopics { topics: targets },
    };
    ctx.mutate(command, request.timeout_ms, move |reply| {
        let results = match reply {
            Ok(CommandReply::TopicsDeleted(results)) => Ok(results.into_iter().collect()),
            other => Err(failure_of(other)),
        };
        response(&entries, &results)
    })
}

fn entries(request: &DeleteTopicsRequest, version: i16) -> Vec<Entry> {
    if version < TOPIC_IDS_FROM {
        let names = request.topic_names.iter();
        return names.map(|name| entry(Some(name), TopicId::ZERO)).collect();
    }
    let topics = request.topics.iter();
    topics
        .map(|topic| entry(topic.name.as_ref(), TopicId(topic.topic_id)))
        .collect()
}

fn entry(name: Option<&TopicName>, id: TopicId) -> Entry {
    let name = name.map(|name| owned(name));
    let target = match (&name, id) {
        (Some(name), TopicId::ZERO) => Ok(TopicRef::Name(name.clone())),
        (Some(_), _) => Err("a topic must be identified by its name or by its id, not by both"),
        (None, TopicId::ZERO) => Err("a topic must be identified by its name or by its id"),
        (None, id) => Ok(TopicRef::Id(id)),
    };
    let target = target.map_err(Failure::invalid_request);
    Entry { name, id, target }
}

fn refuse_all(entries: &mut [Entry], version: i16) {
    let code = match version {
        DELETION_DISABLED_FROM.. => ErrorCode::TOPIC_DELETION_DISABLED,
        _ => ErrorCode::INVALID_REQUEST,
    };
    for entry in entries {
        entry.target = Err(Failure::new(
            code,
            "topic deletion is disabled: delete.topic.enable is false",
        ));
    }
}

/// Returns the valid entry that refers to the topic `name`. This broker may not know that topic
/// yet.
fn entry_of<'a>(
    entries: &'a mut [Entry],
    name: &str,
    image: &MetadataImage,
) -> Option<&'a mut Entry> {
    let id = image.topics.by_name(name).map(|topic| topic.id);
    let mut valid = entries.iter_mut().filter(|entry| entry.target.is_ok());
    valid.find(|entry| Some(entry.id) == id || entry.name.as_deref() == Some(name))
}

fn refuse_share_state(entries: &mut [Entry], image: &MetadataImage) {
    let Some(topic) = image.topics.by_name(SHARE_STATE_TOPIC) else {
        return;
    };
    for entry in entries {
        if entry.id == topic.id || entry.name.as_deref() == Some(SHARE_STATE_TOPIC) {
            let message =
                "this topic holds the positions of share groups; delete the groups instead";
            entry.target = Err(Failure::invalid_request(message));
        }
    }
}

/// Rejects a topic that the request refers to more than once, by name or by id. The repeated
/// entries are dropped, so that each topic has one result.
fn refuse_repeated(entries: &mut Vec<Entry>, image: &MetadataImage) {
    let meant = |entry: &Entry| match entry.target.as_ref().ok()? {
        TopicRef::Name(name) => Some(match image.topics.by_name(name) {
            Some(topic) => TopicRef::Id(topic.id),
            None => TopicRef::Name(name.clone()),
        }),
        TopicRef::Id(id) => Some(TopicRef::Id(*id)),
    };
    let mut first = BTreeMap::<TopicRef, usize>::new();
    let mut kept = Vec::<Entry>::with_capacity(entries.len());
    for entry in entries.drain(..) {
        let Some(target) = meant(&entry) else {
            kept.push(entry);
            continue;
        };
        match first.get(&target) {
            Some(&index) => {
                let message = "the topic appears more than once in the request";
                let first = &mut kept[index];
                first.name = first.name.take().or(entry.name);
                first.target = Err(Failure::invalid_request(message));
            }
            None => {
                first.insert(target, kept.len());
                kept.push(entry);
            }
        }
    }
    *entries = kept;
}

fn response(
    entries: &[Entry],
    results: &ItemResults<TopicRef, DeletedTopic, DeleteTopicError>,
) -> DeleteTopicsResponse {
    let results = entries.iter().map(|entry| {
        let result = DeletableTopicResult::default()
            .with_name(entry.name.as_deref().map(wire_name))
            .with_topic_id(entry.id.0)
            .with_error_message(None);
        let target = entry.target.clone();
        match target.and_then(|target| result_for(results, &target)) {
            Ok(deleted) => result
                .with_name(Some(wire_name(&deleted.name)))
                .with_topic_id(deleted.topic_id.0),
            Err(failure) => result
                .with_error_code(failure.code.0)
                .with_error_message(Some(failure.message)),
        }
    });
    DeleteTopicsResponse::default().with_responses(results.collect())
}

#[cfg(test)]
mod tests;
