//! AlterReplicaLogDirs: moves replicas between this broker's log directories. The response only
//! confirms that the move has started; DescribeLogDirs shows its progress. A private tagged field
//! lists stray folders (logs that belong to no replica) to remove.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::health::StrayFolder;
use ottla_protocol::messages::alter_replica_log_dirs_request::AlterReplicaLogDir;
use ottla_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use ottla_protocol::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
use ottla_protocol::private_tags::REMOVE_STRAYS_TAG;
use ottla_protocol::topic_name;
use ottla_protocol::types::TopicPartition;
use ottla_replica::partition::PartitionError;

use crate::broker::Logs;
use crate::errors::ToErrorCode;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    logs: Logs<'_>,
    _ctx: &RequestContext<'_>,
    request: AlterReplicaLogDirsRequest,
) -> Reply<AlterReplicaLogDirsResponse> {
    let mut results = BTreeMap::<_, Vec<_>>::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            let partitions = topic.partitions.iter().map(|&partition| {
                AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(partition)
                    .with_error_code(decide(&logs, dir, &topic.name.0, partition).0)
            });
            results.entry(&topic.name).or_default().extend(partitions);
        }
    }
    let results = results.into_iter().map(|(name, partitions)| {
        AlterReplicaLogDirTopicResult::default()
            .with_topic_name(name.clone())
            .with_partitions(partitions)
    });
    let mut response = AlterReplicaLogDirsResponse::default().with_results(results.collect());
    if let Some(json) = request.unknown_tagged_fields.get(&REMOVE_STRAYS_TAG)
        && let Ok(folders) = serde_json::from_slice::<Vec<StrayFolder>>(json)
    {
        logs.broker.replicas.strays.remove(&folders);
        response = response.with_unknown_tagged_field(REMOVE_STRAYS_TAG, Bytes::new());
    }
    Reply::Now(response)
}

fn decide(logs: &Logs<'_>, dir: &AlterReplicaLogDir, topic: &str, partition: i32) -> ErrorCode {
    let Some(dir) = logs.log_dirs.by_path(&dir.path) else {
        return ErrorCode::LOG_DIR_NOT_FOUND;
    };
    if !dir.is_online() {
        return ErrorCode::KAFKA_STORAGE_ERROR;
    }
    let Some(partition) = logs.partitions.get(topic, partition) else {
        // `kafka-reassign-partitions` asks before the new replica exists, and then asks again.
        if topic_name::validate(topic).is_ok() {
            logs.log_dirs
                .prefer(TopicPartition::new(topic, partition), dir);
        }
        let image = logs.metadata.image();
        return match image
            .topics
            .by_name(topic)
            .and_then(|it| it.partition(partition))
        {
            Some(_) => ErrorCode::REPLICA_NOT_AVAILABLE,
            None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        };
    };
    if dir.is_cordoned() && !partition.is_in(dir) {
        return ErrorCode::INVALID_REPLICA_ASSIGNMENT;
    }
    match logs.mover.ask(&partition, dir) {
        Ok(()) => ErrorCode::NONE,
        // Kafka returns REPLICA_NOT_AVAILABLE for this API, not NOT_LEADER_OR_FOLLOWER.
        Err(PartitionError::NotHosted | PartitionError::Moving) => ErrorCode::REPLICA_NOT_AVAILABLE,
        Err(error) => error.error_code(),
    }
}
