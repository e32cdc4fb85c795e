//! DescribeTopicPartitions: returns topics sorted by name, with a limited number of partitions per
//! response and a cursor for the next page.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_config::ListenerName;
use ottla_controller::MetadataImage;
use ottla_controller::image::PartitionImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use ottla_protocol::messages::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
use ottla_protocol::topic_name;

use crate::broker::Topics;
use crate::errors::ToErrorCode;
use crate::handlers::topics::metadata::Leader;
use crate::handlers::wire::{
    ALL_TOPIC_OPERATIONS, broker_id, broker_ids, is_internal, owned, wire_name,
};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::state::views::{Named, Views};

/// Partition error codes are chosen as for this version of Metadata, which supports all of them.
const LIKE_METADATA_VERSION: i16 = 12;

pub fn handle(
    topics: Topics<'_>,
    ctx: &RequestContext<'_>,
    request: DescribeTopicPartitionsRequest,
) -> Reply<DescribeTopicPartitionsResponse> {
    let image = topics.metadata.image();
    let server_limit = topics.config.max_request_partition_size_limit;
    let limit = i64::from(request.response_partition_limit)
        .min(i64::from(server_limit))
        .max(1);
    let start = match Start::of(&request) {
        Ok(start) => start,
        Err(InvalidCursor) => return Reply::Now(refuse_all(&request)),
    };
    let names = names(&image, &request, &start);
    let page = Page {
        views: &ctx.broker.views,
        image: &image,
        listener: ctx.listener,
        start: &start,
    };
    Reply::Now(page.fill(names, usize::try_from(limit).unwrap_or(usize::MAX)))
}

/// The position at which the page starts: the request's cursor, or the very first partition.
struct Start {
    topic: Arc<str>,
    partition: usize,
}

struct InvalidCursor;

impl Start {
    fn of(request: &DescribeTopicPartitionsRequest) -> Result<Start, InvalidCursor> {
        let Some(cursor) = &request.cursor else {
            return Ok(Start {
                topic: owned(""),
                partition: 0,
            });
        };
        let named = |name: &str| request.topics.iter().any(|topic| &*topic.name.0 == name);
        if !request.topics.is_empty() && !named(&cursor.topic_name.0) {
            return Err(InvalidCursor);
        }
        let partition = usize::try_from(cursor.partition_index).map_err(|_| InvalidCursor)?;
        Ok(Start {
            topic: owned(&cursor.topic_name.0),
            partition,
        })
    }

    /// Returns the first partition of `topic` to include in the page.
    fn partition_of(&self, topic: &str) -> usize {
        if *self.topic == *topic {
            self.partition
        } else {
            0
        }
    }
}

fn names(
    image: &MetadataImage,
    request: &DescribeTopicPartitionsRequest,
    start: &Start,
) -> BTreeSet<Arc<str>> {
    if request.topics.is_empty() {
        return image
            .topics
            .iter_from(&start.topic)
            .map(|topic| topic.name.clone())
            .collect();
    }
    let names = request.topics.iter().map(|topic| owned(&topic.name.0));
    names.filter(|name| *name >= start.topic).collect()
}

fn refuse_all(request: &DescribeTopicPartitionsRequest) -> DescribeTopicPartitionsResponse {
    let refused = request.topics.iter().map(|topic| {
        DescribeTopicPartitionsResponseTopic::default()
            .with_error_code(ErrorCode::INVALID_REQUEST.0)
            .with_name(Some(topic.name.clone()))
    });
    DescribeTopicPartitionsResponse::default().with_topics(refused.collect())
}

struct Page<'a> {
    image: &'a MetadataImage,
    listener: &'a ListenerName,
    start: &'a Start,
    views: &'a Views,
}

impl Page<'_> {
    /// Adds topics until the page has `limit` partitions. A topic that contributes no partitions
    /// does not count towards the limit.
    fn fill(&self, names: BTreeSet<Arc<str>>, limit: usize) -> DescribeTopicPartitionsResponse {
        let mut described = Vec::new();
        let mut left = limit;
        for name in names {
            if left == 0 {
                return answer(described, Some(cursor(&name, 0)));
            }
            let Some(named) = self.views.by_name(self.image, &name) else {
                described.push(missing(&name));
                continue;
            };
            let topic = named.topic;
            let first = self.start.partition_of(&name);
            let after = topic.partitions.len().min(first.saturating_add(left));
            described.push(self.topic(&named, first, after));
            left -= after.saturating_sub(first);
            if after < topic.partitions.len() {
                return answer(described, Some(cursor(&name, after)));
            }
        }
        answer(described, None)
    }

    /// Describes a topic's partitions in the range `first..after`.
    fn topic(
        &self,
        named: &Named<'_>,
        first: usize,
        after: usize,
    ) -> DescribeTopicPartitionsResponseTopic {
        let partitions = (0i32..)
            .zip(&named.topic.partitions)
            .take(after)
            .skip(first);
        DescribeTopicPartitionsResponseTopic::default()
            .with_name(Some(wire_name(named.name())))
            .with_topic_id(named.id().0)
            .with_is_internal(is_internal(named.name()))
            .with_partitions(
                partitions
                    .map(|(index, p)| self.partition(index, p))
                    .collect(),
            )
            .with_topic_authorized_operations(ALL_TOPIC_OPERATIONS)
    }

    fn partition(
        &self,
        index: i32,
        partition: &PartitionImage,
    ) -> DescribeTopicPartitionsResponsePartition {
        let leader = Leader::of(self.image, partition, self.listener);
        let offline = partition
            .replicas
            .iter()
            .filter(|id| !self.image.brokers.is_alive(**id));
        DescribeTopicPartitionsResponsePartition::default()
            .with_error_code(leader.error_code(LIKE_METADATA_VERSION).0)
            .with_partition_index(index)
            .with_leader_id(leader.wire_id())
            .with_leader_epoch(partition.leader_epoch.0)
            .with_replica_nodes(broker_ids(&partition.replicas))
            .with_isr_nodes(broker_ids(&partition.isr))
            .with_eligible_leader_replicas(Some(broker_ids(&partition.elr)))
            .with_last_known_elr(Some(Vec::new()))
            .with_offline_replicas(offline.copied().map(broker_id).collect())
    }
}

fn missing(name: &str) -> DescribeTopicPartitionsResponseTopic {
    let code = match topic_name::validate(name) {
        Ok(()) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        Err(error) => error.error_code(),
    };
    DescribeTopicPartitionsResponseTopic::default()
        .with_error_code(code.0)
        .with_name(Some(wire_name(name)))
        .with_is_internal(is_internal(name))
        .with_topic_authorized_operations(ALL_TOPIC_OPERATIONS)
}

fn cursor(topic: &str, partition: usize) -> Cursor {
    Cursor::default()
        .with_topic_name(wire_name(topic))
        .with_partition_index(i32::try_from(partition).unwrap_or(i32::MAX))
}

fn answer(
    topics: Vec<DescribeTopicPartitionsResponseTopic>,
    next: Option<Cursor>,
) -> DescribeTopicPartitionsResponse {
    DescribeTopicPartitionsResponse::default()
        .with_topics(topics)
        .with_next_cursor(next)
}

#[cfg(test)]
mod tests;
