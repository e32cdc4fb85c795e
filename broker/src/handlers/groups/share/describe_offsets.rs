//! DescribeShareGroupOffsets: returns the start offsets of share groups, and from version 1 on
//! their lag.
//!
//! The group's coordinator knows which partitions a group has, the share coordinator has their
//! start offsets, and their leaders have the end offsets. As in Kafka, a group or partition that is
//! unknown is not an error: it has no partitions, or the start offset -1.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_controller::MetadataImage;
use ottla_coordinator::SHARE_STATE_TOPIC;
use ottla_coordinator::share_state::{SharePartitionKey, StateRequest, UNKNOWN_START};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_share_group_offsets_request as request;
use ottla_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as Group,
    DescribeShareGroupOffsetsResponsePartition as Partition,
    DescribeShareGroupOffsetsResponseTopic as Topic,
};
use ottla_protocol::messages::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, GroupId,
};
use ottla_protocol::types::TopicId;

use super::end_offsets::{EndOffsets, end_offsets};
use super::{Steps, check_enabled};
use crate::broker::Groups;
use crate::handlers::groups::{Ends, when_committed};
use crate::handlers::wire::wire_name;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::share::persister::StateResult;

const LAG_FROM: i16 = 1;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: DescribeShareGroupOffsetsRequest,
) -> Reply<DescribeShareGroupOffsetsResponse> {
    let image = groups.metadata.image();
    let mut ends: Ends = Vec::new();
    let listed = request.groups.iter().map(|asked| {
        match list_partitions(&groups, &image, asked, &mut ends) {
            Ok(topics) => failed(&asked.group_id, ErrorCode::NONE).with_topics(topics),
            Err(error) => failed(&asked.group_id, error),
        }
    });
    let listed: Vec<Group> = listed.collect();
    let listed = when_committed(ctx, ends, listed, |listed, error| {
        listed
            .iter()
            .map(|it| failed(&it.group_id, error))
            .collect()
    });
    let steps = Steps::of(ctx);
    let has_lag = ctx.version >= LAG_FROM;
    listed.then(ctx.now, move |mut listed, now| {
        let mut keys = Vec::new();
        // Reading must not create the state topic.
        if image.topics.by_name(SHARE_STATE_TOPIC).is_some() {
            for_each_partition(&mut listed, |key, _| keys.push(key));
        }
        keys.retain(|key| {
            (1..=i16::MAX as usize).contains(&key.group.len())
                && image
                    .topics
                    .partition(key.topic_id, key.partition)
                    .is_some()
        });
        let requests = keys.iter().map(|key| (key.clone(), StateRequest::Summary));
        let persister = steps.broker.shares.persister();
        let summaries = persister.call_all(&steps.signal, now, requests.collect());
        summaries.then(now, move |summaries, _| {
            let summaries: BTreeMap<_, _> = keys.into_iter().zip(summaries).collect();
            let started = summaries.iter().filter(|(_, summary)| {
                has_lag
                    && summary
                        .as_ref()
                        .is_ok_and(|it| it.start_offset != UNKNOWN_START)
            });
            let started = started.map(|(key, _)| (key.topic_id, key.partition));
            end_offsets(&steps.broker, &steps.signal, started.collect()).map(move |ends| {
                for_each_partition(&mut listed, |key, partition| {
                    if let Some(summary) = summaries.get(&key) {
                        fill(partition, &key, summary, &ends);
                    }
                });
                DescribeShareGroupOffsetsResponse::default().with_groups(listed)
            })
        })
    })
}

/// Returns the requested partitions, or all that the group has, without their offsets.
fn list_partitions(
    groups: &Groups<'_>,
    image: &MetadataImage,
    asked: &request::DescribeShareGroupOffsetsRequestGroup,
    ends: &mut Ends,
) -> Result<Vec<Topic>, ErrorCode> {
    check_enabled(groups)?;
    if let Some(topics) = &asked.topics {
        let topics = topics.iter().map(|asked| {
            let id = image
                .topics
                .by_name(&asked.topic_name)
                .map(|topic| topic.id);
            let id = id.unwrap_or(TopicId::ZERO);
            topic_response(&asked.topic_name, id, &asked.partitions, ErrorCode::NONE)
        });
        return Ok(topics.collect());
    }
    let shard = groups.coordinator.shard_for(&asked.group_id)?;
    let read = groups
        .coordinator
        .read(&shard, |machine| machine.share_partitions(&asked.group_id));
    ends.push((shard, read.end));
    let topics = read.result.into_iter().filter_map(|(id, partitions)| {
        let name = &image.topics.visible_by_id(id)?.name;
        Some(topic_response(name, id, &partitions, ErrorCode::NONE))
    });
    Ok(topics.collect())
}

fn for_each_partition(
    groups: &mut [Group],
    mut visit: impl FnMut(SharePartitionKey, &mut Partition),
) {
    for group in groups {
        let id: Arc<str> = Arc::from(group.group_id.as_str());
        for topic in &mut group.topics {
            for partition in &mut topic.partitions {
                let key = SharePartitionKey {
                    group: Arc::clone(&id),
                    topic_id: TopicId(topic.topic_id),
                    partition: partition.partition_index,
                };
                visit(key, partition);
            }
        }
    }
}

/// Fills in a partition. Its lag stays unknown (-1) if its leader did not respond.
fn fill(
    partition: &mut Partition,
    key: &SharePartitionKey,
    summary: &StateResult,
    ends: &EndOffsets,
) {
    let summary = match summary {
        Ok(summary) => summary,
        Err(error) => {
            partition.error_code = error.0;
            return;
        }
    };
    partition.start_offset = summary.start_offset.0;
    // Kafka reports the epoch 0 until a leader has read the state.
    partition.leader_epoch = summary.leader_epoch.0.max(0);
    if let Some(end) = ends.get(&(key.topic_id, key.partition))
        && summary.start_offset != UNKNOWN_START
    {
        let finished = i64::from(summary.delivery_complete_count);
        partition.lag = (end.0 - summary.start_offset.0).saturating_sub(finished);
    }
}

pub(crate) fn failed(group: &GroupId, error: ErrorCode) -> Group {
    Group {
        group_id: group.clone(),
        error_code: error.0,
        error_message: None,
        ..Group::default()
    }
}

pub(crate) fn topic_response(
    name: &str,
    id: TopicId,
    partitions: &[i32],
    error: ErrorCode,
) -> Topic {
    let partitions = partitions.iter().map(|index| Partition {
        partition_index: *index,
        start_offset: UNKNOWN_START.0,
        error_code: error.0,
        error_message: None,
        ..Partition::default()
    });
    Topic {
        topic_name: wire_name(name),
        topic_id: id.0,
        partitions: partitions.collect(),
    }
}
