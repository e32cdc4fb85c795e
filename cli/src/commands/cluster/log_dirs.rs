//! `ottla cluster logdirs`: sends DescribeLogDirs to each broker and shows the results.
//!
//! Disk space is reported from DescribeLogDirs v4 on, and cordons from v5 on. For older brokers
//! those cells stay empty.

use clap::Args;
use ottla_client::cluster::{Cluster, accepted};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;

use super::strays;
use crate::arguments::ClientArgs;
use crate::commands::first_of;
use crate::fault::Outcome;
use crate::output::{Table, table};

#[derive(Debug, Args)]
pub(crate) struct LogDirsArgs {
    /// Show one line per partition, largest first
    #[arg(long)]
    partitions: bool,
    /// Show one line per stray folder: a log on disk that belongs to none of the broker's replicas
    #[arg(long, conflicts_with = "partitions")]
    strays: bool,
    /// Delete these stray folders and their records; without names, delete all stray folders
    #[arg(long, value_name = "FOLDER", num_args = 0..)]
    #[arg(conflicts_with_all = ["partitions", "strays"])]
    remove_strays: Option<Vec<String>>,
    /// Do not ask before removing
    #[arg(short, long, requires = "remove_strays")]
    yes: bool,
    /// Only these brokers, separated by commas
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    broker: Vec<i32>,
}

pub(super) fn run(args: &LogDirsArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let known: Vec<i32> = cluster
        .metadata(Some(&[]), false)?
        .brokers
        .iter()
        .map(|b| b.node_id.0)
        .collect();
    let brokers = if args.broker.is_empty() {
        known
    } else {
        args.broker.clone()
    };
    if let Some(names) = &args.remove_strays {
        return strays::remove(&mut cluster, &brokers, names, args.yes, client.output);
    }
    if args.strays {
        return strays::list(&mut cluster, &brokers, client.output);
    }
    let mut described = Vec::new();
    let mut failures = Vec::new();
    for broker in &brokers {
        match ask(&mut cluster, *broker) {
            Ok(dirs) => described.extend(dirs.into_iter().map(|dir| (*broker, dir))),
            Err(fault) => failures.push(fault),
        }
    }
    let table = if args.partitions {
        partitions(&described)
    } else {
        directories(&described)
    };
    table.print(client.output);
    let mut answered: Vec<i32> = described.iter().map(|(broker, _)| *broker).collect();
    answered.dedup();
    failures.extend(strays::mention(&mut cluster, &answered, client.output));
    first_of(failures, brokers.len())
}

pub(crate) fn ask(cluster: &mut Cluster, broker: i32) -> Outcome<Vec<DescribeLogDirsResult>> {
    cluster.existing_broker(broker)?;
    let response = cluster.on_broker(broker, i16::MAX, |_version| {
        api::DescribeLogDirsRequest::default().with_topics(None)
    })?;
    let doing = format!("describing the log directories of broker {broker}");
    accepted(&doing, response.error_code, None)?;
    Ok(response.results)
}

fn state(dir: &DescribeLogDirsResult) -> String {
    match (ErrorCode(dir.error_code), dir.is_cordoned) {
        (ErrorCode::NONE, false) => "online".to_owned(),
        (ErrorCode::NONE, true) => "cordoned".to_owned(),
        (ErrorCode::KAFKA_STORAGE_ERROR, _) => "offline".to_owned(),
        (error, _) => error.name().to_owned(),
    }
}

/// Returns `None` for -1, which means that the broker did not report the size.
fn bytes(reported: i64) -> Option<i64> {
    (reported >= 0).then_some(reported)
}

fn directories(described: &[(i32, DescribeLogDirsResult)]) -> Table {
    table! {
        for (broker, dir) in described;
        let all = || dir.topics.iter().flat_map(|topic| &topic.partitions);
        let sizes = all().map(|one| one.partition_size);
        let is_known = dir.error_code == 0;
        "broker" => broker,
        "log_dir" => dir.log_dir.as_str(),
        "state" => state(dir),
        "partitions" => is_known.then(|| all().count()),
        "log_bytes" => is_known.then(|| sizes.fold(0, i64::saturating_add)),
        "free_bytes" => bytes(dir.usable_bytes),
        "total_bytes" => bytes(dir.total_bytes),
    }
}

fn partitions(described: &[(i32, DescribeLogDirsResult)]) -> Table {
    let mut rows = Vec::new();
    for (broker, dir) in described {
        for topic in &dir.topics {
            rows.extend(topic.partitions.iter().map(|one| (broker, dir, topic, one)));
        }
    }
    rows.sort_by_key(|(broker, _, topic, one)| {
        let size = std::cmp::Reverse(one.partition_size);
        (
            size,
            topic.name.0.to_string(),
            one.partition_index,
            **broker,
        )
    });
    table! {
        for (broker, dir, topic, one) in rows;
        "topic" => topic.name.0.as_str(),
        "partition" => one.partition_index,
        "broker" => broker,
        "log_dir" => dir.log_dir.as_str(),
        "log_bytes" => one.partition_size,
        "moving_here" => one.is_future_key,
        "offset_lag" => one.offset_lag,
    }
}
