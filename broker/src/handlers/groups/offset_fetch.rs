//! OffsetFetch: returns the committed offsets of one group or, from version 8 on, of several. The
//! response is sent only when the records that hold these offsets are committed to the log, so a
//! crash cannot undo them. From version 10 on, topics are identified by id, whereas the
//! coordinators store them by name.

use std::collections::BTreeMap;

use ottla_controller::MetadataImage;
use ottla_coordinator::command::{FetchOffsets, FetchedOffset};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_fetch_request::OffsetFetchRequestTopics;
use ottla_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use ottla_protocol::messages::{OffsetFetchRequest, OffsetFetchResponse};
use ottla_protocol::types::TopicId;

use crate::broker::Groups;
use crate::handlers::groups::{Ends, group_id, optional_text, owned_text, when_committed};
use crate::handlers::wire::{text, wire_name};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::services::recovery;
use crate::state::views::Views;

/// The first version in which one request can query several groups.
pub(crate) const GROUPS_FROM: i16 = 8;
/// The first version in which a null topic list means all topics. In earlier versions it means
/// none, like an empty list.
const ALL_TOPICS_FROM: i16 = 2;
/// The first version with a group-level error code. Earlier versions have only per-partition
/// errors.
pub(crate) const GROUP_ERROR_FROM: i16 = 2;
/// The first version that identifies topics by id instead of by name.
const TOPIC_IDS_FROM: i16 = 10;

struct GroupOffsets {
    group: String,
    asked: Vec<(String, i32)>,
    read: Result<Vec<FetchedOffset>, ErrorCode>,
}

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    mut request: OffsetFetchRequest,
) -> Reply<OffsetFetchResponse> {
    let version = ctx.version;
    let image = groups.metadata.image();
    let unknown = match version {
        TOPIC_IDS_FROM.. => name_topics(groups.views, &image, &mut request),
        _ => Vec::new(),
    };
    let mut ends: Ends = Vec::new();
    let mut found = Vec::new();
    let is_held = recovery::holds_groups(&groups);
    for wanted in wanted(version, &request) {
        let read = match groups.coordinator.shard_for(&wanted.group) {
            // A consumer that found no offset would reset its position. Tools name no partitions.
            _ if is_held && wanted.partitions.is_some() => Err(recovery::RETRY),
            // If this coordinator may have been deposed, its successor may have newer offsets, and
            // stale ones would make a consumer read records again.
            Ok(shard) if shard.partition.may_be_stale_leader(ctx.now) => {
                Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
            }
            Ok(shard) => {
                let read = groups.coordinator.fetch_offsets(&shard, &wanted);
                ends.push((shard, read.end));
                read.result
            }
            Err(error) => Err(error),
        };
        found.push(GroupOffsets {
            group: wanted.group,
            asked: wanted.partitions.unwrap_or_default(),
            read,
        });
    }
    let asked: Vec<_> = found
        .iter()
        .map(|found| (found.group.clone(), found.asked.clone()))
        .collect();
    let mut answer = response(version, found);
    if version >= TOPIC_IDS_FROM {
        identify_topics(groups.views, &image, &mut answer, unknown);
    }
    when_committed(ctx, ends, answer, move |_, error| {
        let lost = asked.into_iter().map(|(group, asked)| GroupOffsets {
            group,
            asked,
            read: Err(error),
        });
        response(version, lost.collect())
    })
}

/// Resolves the request's topic ids to names. Unknown topics are removed from the request and
/// returned per group as error entries for the response.
fn name_topics(
    views: &Views,
    image: &MetadataImage,
    request: &mut OffsetFetchRequest,
) -> Vec<Vec<OffsetFetchResponseTopics>> {
    let groups = request.groups.iter_mut().map(|group| {
        let mut unknown = Vec::new();
        if let Some(topics) = &mut group.topics {
            topics.retain_mut(|topic| match views.by_id(image, TopicId(topic.topic_id)) {
                Some(known) => {
                    topic.name = wire_name(known.name());
                    true
                }
                None => {
                    unknown.push(unknown_topic(topic));
                    false
                }
            });
        }
        unknown
    });
    groups.collect()
}

fn unknown_topic(asked: &OffsetFetchRequestTopics) -> OffsetFetchResponseTopics {
    let partitions = asked.partition_indexes.iter().map(|index| {
        OffsetFetchResponsePartitions::default()
            .with_partition_index(*index)
            .with_committed_offset(-1)
            .with_committed_leader_epoch(-1)
            .with_metadata(Some(text("")))
            .with_error_code(ErrorCode::UNKNOWN_TOPIC_ID.0)
    });
    OffsetFetchResponseTopics::default()
        .with_topic_id(asked.topic_id)
        .with_partitions(partitions.collect())
}

/// Fills in the topic ids of the response. Topics that have been deleted are omitted.
fn identify_topics(
    views: &Views,
    image: &MetadataImage,
    response: &mut OffsetFetchResponse,
    unknown: Vec<Vec<OffsetFetchResponseTopics>>,
) {
    for (group, unknown) in response.groups.iter_mut().zip(unknown) {
        group.topics.retain_mut(|topic| {
            let known = views.by_name(image, &topic.name.0).map(|known| known.id());
            topic.topic_id = known.map_or(topic.topic_id, |id| id.0);
            known.is_some()
        });
        if group.error_code == ErrorCode::NONE.0 {
            group.topics.extend(unknown);
        }
    }
}

fn wanted(version: i16, request: &OffsetFetchRequest) -> Vec<FetchOffsets> {
    if version >= GROUPS_FROM {
        let groups = request.groups.iter().map(|asked| {
            let partitions = asked.topics.as_ref().map(|topics| {
                let topics = topics.iter();
                topics
                    .flat_map(|topic| partitions_of(&topic.name, &topic.partition_indexes))
                    .collect()
            });
            FetchOffsets {
                only_stable: request.require_stable,
                group: owned_text(&asked.group_id.0),
                member_id: optional_text(asked.member_id.as_ref()),
                member_epoch: asked.member_epoch,
                partitions,
            }
        });
        return groups.collect();
    }
    let topics = match &request.topics {
        None if version >= ALL_TOPICS_FROM => None,
        topics => Some(topics.as_deref().unwrap_or_default()),
    };
    let partitions = topics.map(|topics| {
        let topics = topics.iter();
        topics
            .flat_map(|topic| partitions_of(&topic.name, &topic.partition_indexes))
            .collect()
    });
    vec![FetchOffsets {
        only_stable: request.require_stable,
        group: owned_text(&request.group_id.0),
        member_id: None,
        member_epoch: -1,
        partitions,
    }]
}

fn partitions_of(topic: &str, indexes: &[i32]) -> impl Iterator<Item = (String, i32)> {
    indexes.iter().map(|index| (topic.to_owned(), *index))
}

fn response(version: i16, found: Vec<GroupOffsets>) -> OffsetFetchResponse {
    if version >= GROUPS_FROM {
        let groups = found.into_iter().map(|found| {
            let group = group_id(&found.group);
            let response = OffsetFetchResponseGroup::default().with_group_id(group);
            match found.read {
                Ok(offsets) => response.with_topics(topics_of_group(offsets)),
                Err(error) => response.with_error_code(error.0),
            }
        });
        return OffsetFetchResponse::default().with_groups(groups.collect());
    }
    let response = OffsetFetchResponse::default();
    let Some(found) = found.into_iter().next() else {
        return response;
    };
    match found.read {
        Ok(offsets) => response.with_topics(topics(offsets, ErrorCode::NONE)),
        Err(error) if version >= GROUP_ERROR_FROM => response.with_error_code(error.0),
        Err(error) => {
            let nothing = found
                .asked
                .into_iter()
                .map(|(topic, partition)| FetchedOffset {
                    topic,
                    partition,
                    committed: None,
                    unstable: false,
                });
            response.with_topics(topics(nothing.collect(), error))
        }
    }
}

/// Groups the offsets by topic, sorted by topic name.
fn by_topic(offsets: Vec<FetchedOffset>) -> BTreeMap<String, Vec<FetchedOffset>> {
    let mut topics: BTreeMap<String, Vec<FetchedOffset>> = BTreeMap::new();
    for offset in offsets {
        topics.entry(offset.topic.clone()).or_default().push(offset);
    }
    topics
}

/// Returns a partition's offset, leader epoch and metadata. A missing commit is not an error.
fn position_of(fetched: &FetchedOffset) -> (i64, i32, &str) {
    match fetched.committed.as_ref().filter(|_| !fetched.unstable) {
        Some(committed) => (
            committed.offset.0,
            committed.leader_epoch.0,
            &committed.metadata,
        ),
        None => (-1, -1, ""),
    }
}

fn error_of(fetched: &FetchedOffset) -> Option<ErrorCode> {
    fetched
        .unstable
        .then_some(ErrorCode::UNSTABLE_OFFSET_COMMIT)
}

fn topics(offsets: Vec<FetchedOffset>, error: ErrorCode) -> Vec<OffsetFetchResponseTopic> {
    let topics = by_topic(offsets).into_iter().map(|(name, offsets)| {
        let partitions = offsets.iter().map(|fetched| {
            let (offset, epoch, metadata) = position_of(fetched);
            OffsetFetchResponsePartition::default()
                .with_partition_index(fetched.partition)
                .with_committed_offset(offset)
                .with_committed_leader_epoch(epoch)
                .with_metadata(Some(text(metadata)))
                .with_error_code(error_of(fetched).unwrap_or(error).0)
        });
        OffsetFetchResponseTopic::default()
            .with_name(wire_name(&name))
            .with_partitions(partitions.collect())
    });
    topics.collect()
}

fn topics_of_group(offsets: Vec<FetchedOffset>) -> Vec<OffsetFetchResponseTopics> {
    let topics = by_topic(offsets).into_iter().map(|(name, offsets)| {
        let partitions = offsets.iter().map(|fetched| {
            let (offset, epoch, metadata) = position_of(fetched);
            OffsetFetchResponsePartitions::default()
                .with_partition_index(fetched.partition)
                .with_committed_offset(offset)
                .with_committed_leader_epoch(epoch)
                .with_metadata(Some(text(metadata)))
                .with_error_code(error_of(fetched).unwrap_or(ErrorCode::NONE).0)
        });
        OffsetFetchResponseTopics::default()
            .with_name(wire_name(&name))
            .with_partitions(partitions.collect())
    });
    topics.collect()
}
