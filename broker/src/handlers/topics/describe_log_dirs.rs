//! DescribeLogDirs: returns the log directory and size of each partition on this broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use ottla_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use ottla_replica::log_dirs::LogDir;
use ottla_replica::partition::Partition;
use ottla_replica::partition::map::HostedTopic;

use crate::broker::Logs;
use crate::handlers::wire::{text, wire_name};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The requested topics and partitions, or `None` for all.
type Asked = Option<BTreeMap<String, BTreeSet<i32>>>;

pub fn handle(
    logs: Logs<'_>,
    _ctx: &RequestContext<'_>,
    request: DescribeLogDirsRequest,
) -> Reply<DescribeLogDirsResponse> {
    let asked: Asked = request.topics.map(|topics| {
        let mut asked = BTreeMap::<String, BTreeSet<i32>>::new();
        for topic in topics {
            asked
                .entry(topic.topic.0.to_string())
                .or_default()
                .extend(topic.partitions);
        }
        asked
    });
    let hosted = logs.partitions.topics();
    let results = logs.log_dirs.iter().map(|dir| {
        let topics = hosted
            .iter()
            .filter_map(|topic| describe_topic(dir, topic, &asked));
        result(dir, topics.collect())
    });
    Reply::Now(DescribeLogDirsResponse::default().with_results(results.collect()))
}

fn result(dir: &LogDir, topics: Vec<DescribeLogDirsTopic>) -> DescribeLogDirsResult {
    let result = DescribeLogDirsResult::default().with_log_dir(text(dir.absolute_path()));
    if !dir.is_online() {
        // As in Kafka, an offline directory is reported with only its path and an error.
        return result.with_error_code(ErrorCode::KAFKA_STORAGE_ERROR.0);
    }
    let result = result
        .with_is_cordoned(dir.is_cordoned())
        .with_topics(topics);
    let bytes = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
    match (dir.disk.total_bytes(), dir.disk.free_bytes()) {
        (Ok(total), Ok(free)) => result
            .with_total_bytes(bytes(total))
            .with_usable_bytes(bytes(free)),
        (Err(error), _) | (_, Err(error)) => {
            tracing::warn!(log_dir = %dir.path, %error,
                "could not read the total and free space of the log directory");
            result.with_error_code(ErrorCode::KAFKA_STORAGE_ERROR.0)
        }
    }
}

fn describe_topic(
    dir: &Arc<LogDir>,
    topic: &HostedTopic,
    asked: &Asked,
) -> Option<DescribeLogDirsTopic> {
    let wanted = match asked {
        Some(asked) => Some(asked.get(&*topic.name)?),
        None => None,
    };
    let hosted = topic.partitions.iter().flatten();
    let wanted = hosted.filter(|p| wanted.is_none_or(|wanted| wanted.contains(&p.index)));
    let partitions: Vec<_> = wanted
        .filter_map(|one| describe_partition(dir, one))
        .collect();
    (!partitions.is_empty()).then(|| {
        DescribeLogDirsTopic::default()
            .with_name(wire_name(&topic.name))
            .with_partitions(partitions)
    })
}

/// Describes the partition if it is in `dir`, or its future replica if it is being moved there.
fn describe_partition(
    dir: &Arc<LogDir>,
    partition: &Partition,
) -> Option<DescribeLogDirsPartition> {
    let size = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
    let described = DescribeLogDirsPartition::default().with_partition_index(partition.index);
    if partition.is_in(dir) {
        let described = described.with_partition_size(size(partition.size_bytes()));
        return Some(described.with_offset_lag(partition.behind()));
    }
    let future = partition.future_in(dir)?;
    Some(
        described
            .with_partition_size(size(future.size_bytes))
            .with_offset_lag(future.lag)
            .with_is_future_key(true),
    )
}

#[cfg(test)]
mod tests;
