//! The moves of a reassignment between the log directories of a broker (AlterReplicaLogDirs).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use ottla_client::cluster::{Cluster, accepted, topic_name};
use ottla_client::retry::Backoff;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use ottla_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use ottla_protocol::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest, StrBytes};
use ottla_protocol::types::BrokerId;

use crate::commands::cluster::partitions_file::Entry;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::notice;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The partitions for each directory, by its broker and its path as that broker writes it.
pub(super) struct Moves<'a>(BTreeMap<(BrokerId, String), Vec<&'a Entry>>);

impl<'a> Moves<'a> {
    /// Fails unless each named directory exists and is online.
    pub(super) fn checked(cluster: &mut Cluster, entries: &'a [Entry]) -> Outcome<Moves<'a>> {
        let mut named = BTreeMap::<_, Vec<_>>::new();
        for entry in entries {
            for (broker, path) in entry.directories() {
                named
                    .entry((broker, Path::new(path)))
                    .or_default()
                    .push(entry);
            }
        }
        let checked = named.into_iter().map(|((broker, path), entries)| {
            Ok((
                (broker, describe(cluster, broker, path)?.log_dir.to_string()),
                entries,
            ))
        });
        checked.collect::<Outcome<_>>().map(Moves)
    }

    pub(super) fn start(&self, cluster: &mut Cluster) -> Outcome {
        for ((broker, path), entries) in &self.0 {
            for entry in entries {
                start(cluster, *broker, path, entry)?;
            }
        }
        Ok(())
    }

    pub(super) fn wait(&self, cluster: &mut Cluster) -> Outcome {
        for ((broker, path), entries) in &self.0 {
            let mut was_absent = false;
            loop {
                let directory = describe(cluster, *broker, Path::new(path)).inspect_err(|_| {
                    notice!("the moves are not cancelled; the same command awaits them again");
                })?;
                let logs = BTreeSet::from_iter(directory.topics.iter().flat_map(|topic| {
                    let partitions = topic.partitions.iter();
                    partitions.map(|it| (topic.name.as_str(), it.partition_index, it.is_future_key))
                }));
                let has = |entry: &Entry, is_copy| {
                    logs.contains(&(&entry.topic, entry.partition, is_copy))
                };
                if entries.iter().all(|entry| has(entry, false)) {
                    break;
                }
                // One response can miss a copy at the moment at which it replaces its log.
                let absent = entries.iter().find(|it| !has(it, false) && !has(it, true));
                if let Some(entry) = absent.filter(|_| was_absent) {
                    let what = format!(
                        "the move of {} to {path} has ended unfinished",
                        entry.name()
                    );
                    return Err(Fault::new("E1234", Exit::Conflict, what)
                        .hint(format!("the log of broker {broker} has the cause")));
                }
                was_absent = absent.is_some();
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}

fn describe(
    cluster: &mut Cluster,
    broker: BrokerId,
    path: &Path,
) -> Outcome<DescribeLogDirsResult> {
    let request = |_| DescribeLogDirsRequest::default().with_topics(None);
    let response = cluster.on_broker(broker.0, i16::MAX, request)?;
    accepted(
        &format!("describing the disks of broker {broker}"),
        response.error_code,
        None,
    )?;
    let mut online = response.results.into_iter().filter(|it| it.error_code == 0);
    online
        .find(|it| Path::new(it.log_dir.as_str()) == path)
        .ok_or_else(|| {
            let what = format!(
                "broker {broker} has no working log directory {}",
                path.display()
            );
            Fault::new("E1232", Exit::Conflict, what).hint("`ottla cluster logdirs` lists them")
        })
}

/// Asks again while the broker has not yet created its new replica.
fn start(cluster: &mut Cluster, broker: BrokerId, path: &str, entry: &Entry) -> Outcome {
    let topic = AlterReplicaLogDirTopic::default()
        .with_name(topic_name(&entry.topic))
        .with_partitions(vec![entry.partition]);
    let directory = AlterReplicaLogDir::default()
        .with_path(StrBytes::from_string(path.to_owned()))
        .with_topics(vec![topic]);
    let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![directory]);
    let not_yet = [
        ErrorCode::REPLICA_NOT_AVAILABLE,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ];
    let mut backoff = Backoff::within(cluster.timeout());
    loop {
        let response = cluster.on_broker(broker.0, i16::MAX, |_| request.clone())?;
        let result = response.results.iter().flat_map(|it| &it.partitions).next();
        let code = result.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |it| {
            ErrorCode(it.error_code)
        });
        if !not_yet.contains(&code) || backoff.is_expired() {
            let doing = format!("moving {} to {path} on broker {broker}", entry.name());
            return Ok(accepted(&doing, code.0, None)?);
        }
        backoff.wait();
    }
}
