//! Queries the bootstrap broker about the cluster and every broker about itself, and merges the
//! responses into one list of problems.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::health::losses::{self, MissedRecords};
use ottla_protocol::health::{self, Kind, Problem, Report};
use ottla_protocol::messages as api;
use ottla_protocol::messages::describe_quorum_response::PartitionData;
use ottla_protocol::private_tags::REPORT_TAG;

use super::partitions;
use crate::cluster::{Cluster, Connection, OTTLA_VERSION, accepted, topic_name};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::visibility::Visibility;

const DESCRIBE_LOG_DIRS: i16 = 35;
const DESCRIBE_QUORUM: i16 = 55;
const DESCRIBE_CLUSTER: i16 = 60;
const METADATA_TOPIC: &str = "__cluster_metadata";
/// A voter whose log is more than this many offsets behind the high watermark counts as lagging.
const VOTER_LAG_MAX: i64 = 1_000;
/// A voter whose last fetch is older than this also counts as lagging.
const VOTER_SILENCE_MAX_MS: i64 = 5_000;

#[derive(Default)]
pub(super) struct Survey {
    /// The most severe problem comes first.
    pub(super) problems: Vec<Problem>,
    /// The losses of copies, as each broker has reported them.
    pub(super) losses: Vec<MissedRecords>,
    /// The earliest of the brokers' newest restorable times.
    pub(super) restorable_ms: Option<i64>,
    /// The id of the bootstrap broker, if it provided a report.
    pub(super) bootstrap_id: Option<i32>,
    /// The brokers that are fenced or unreachable.
    pub(super) absent: BTreeSet<i32>,
    pub(super) voters: BTreeSet<i32>,
    /// The voters that are offline, lag, or may be unable to write their metadata log.
    pub(super) voters_behind: BTreeSet<i32>,
    pub(super) visibility: Visibility,
    /// A broker has reported the problems of the whole cluster.
    has_report: bool,
}

/// The response of one broker.
enum Answer {
    Report(Report),
    /// The broker provides no health report. These are its offline log directories.
    OfflineDirs(Vec<String>),
}

impl Survey {
    pub(super) fn of(cluster: &mut Cluster) -> Outcome<Survey> {
        let mut survey = Survey::default();
        let metadata = cluster.metadata(Some(&[]), false)?;
        if let Some(described) = describe(cluster, Some(REPORT_TAG))? {
            survey.absent.extend(fenced(&described));
            if let Some(report) = tagged::<Report>(&described, REPORT_TAG)? {
                survey.bootstrap_id = Some(report.node_id);
                survey.add_report(report);
            }
        }
        survey.add(health::BROKERS_FENCED.of(survey.absent.iter().map(i32::to_string)));
        survey.add(unfinalized_upgrade(cluster)?);
        let others = metadata.brokers.iter().map(|broker| broker.node_id.0);
        let others = others.filter(|id| Some(*id) != survey.bootstrap_id);
        let others: Vec<i32> = others.filter(|id| !survey.absent.contains(id)).collect();
        survey.ask_brokers(cluster, &others);
        survey.add(losses::problems(&survey.losses));
        if !survey.has_report {
            survey.add(partitions::problems(cluster)?);
            // A report covers the hidden topics too, but Metadata does not.
            survey.visibility = Visibility::of(cluster)?;
            survey.add(health::NOT_AUTHORIZED.of(survey.visibility.missing_right()));
        }
        match quorum(cluster) {
            Ok(Some(quorum)) => survey.add_voters(&quorum),
            // A cluster with ZooKeeper names its controller only in Metadata.
            Ok(None) if metadata.controller_id.0 >= 0 => {}
            Err(fault) if fault.kind == ErrorKind::AccessDenied => survey.add(not_authorized()),
            Ok(None) | Err(_) => {
                survey.add([health::NO_CONTROLLER.problem().on(survey.bootstrap_id)]);
            }
        }
        let worst_first = |problem: &Problem| (std::cmp::Reverse(problem.severity), problem.node);
        survey.problems.sort_by_key(worst_first);
        Ok(survey)
    }

    /// The nodes that have a problem of one of these kinds.
    pub(super) fn nodes_with(&self, kinds: &[Kind]) -> BTreeSet<i32> {
        let is_wanted = |problem: &&Problem| kinds.iter().any(|kind| problem.is(*kind));
        let problems = self.problems.iter().filter(is_wanted);
        problems.filter_map(|problem| problem.node).collect()
    }

    /// Adds problems. Every broker reports the cluster-wide problems, so for duplicates the largest
    /// count is kept.
    fn add(&mut self, problems: impl IntoIterator<Item = Problem>) {
        for new in problems {
            let is_same = |old: &&mut Problem| (&old.id, old.node) == (&new.id, new.node);
            match self.problems.iter_mut().find(is_same) {
                Some(old) if old.count < new.count => *old = new,
                Some(_) => {}
                None => self.problems.push(new),
            }
        }
    }

    fn add_report(&mut self, report: Report) {
        self.has_report = true;
        let times = self.restorable_ms.into_iter().chain(report.restorable_ms);
        self.restorable_ms = times.min();
        self.visibility = Visibility::hiding(report.hidden_topics);
        let behind = report.problems.iter();
        let behind = behind.filter(|problem| {
            problem.is(health::VOTERS_BEHIND) || problem.is(health::CONTROLLER_DISK_FAILING)
        });
        let ids = behind.flat_map(|problem| &problem.of);
        self.voters_behind
            .extend(ids.filter_map(|id| id.parse::<i32>().ok()));
        // Several brokers may report the same loss, so these problems are built again from all.
        let rebuilt = losses::problems(&report.losses);
        let is_rebuilt = |problem: &Problem| rebuilt.iter().any(|it| it.id == problem.id);
        self.add(report.problems.into_iter().filter(|it| !is_rebuilt(it)));
        self.losses.extend(report.losses);
    }

    fn ask_brokers(&mut self, cluster: &Cluster, ids: &[i32]) {
        // An unresponsive broker must not use up the caller's whole timeout.
        let timeout = cluster.timeout() / 3;
        let mut unreachable = Vec::new();
        for (id, answer) in cluster.on_each_broker(ids, timeout, ask_broker) {
            let why = match answer {
                Ok(Answer::Report(report)) if report.node_id != id => {
                    format!("broker {} answers at its address", report.node_id)
                }
                Ok(Answer::Report(report)) => {
                    self.add_report(report);
                    continue;
                }
                Ok(Answer::OfflineDirs(dirs)) => {
                    self.add(health::LOG_DIR_OFFLINE.of(dirs).map(|one| one.on(Some(id))));
                    continue;
                }
                Err(fault) if fault.code == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
                    self.add(not_authorized());
                    continue;
                }
                Err(fault) => fault.what,
            };
            self.absent.insert(id);
            unreachable.push(format!("{id}: {why}"));
        }
        self.add(health::BROKERS_UNREACHABLE.of(unreachable));
    }

    fn add_voters(&mut self, quorum: &PartitionData) {
        let voters = || quorum.current_voters.iter();
        let fetch_times = voters().map(|voter| voter.last_fetch_timestamp);
        let now_ms = fetch_times.max().unwrap_or(0);
        let behind = voters().filter(|voter| {
            voter.log_end_offset.saturating_add(VOTER_LAG_MAX) < quorum.high_watermark
                || voter.last_fetch_timestamp < now_ms.saturating_sub(VOTER_SILENCE_MAX_MS)
        });
        self.voters.extend(voters().map(|voter| voter.replica_id.0));
        self.voters_behind
            .extend(behind.map(|voter| voter.replica_id.0));
        if !self.has_report {
            self.add(health::VOTERS_BEHIND.of(self.voters_behind.iter().map(i32::to_string)));
        }
    }
}

fn not_authorized() -> Option<Problem> {
    health::NOT_AUTHORIZED.of(Visibility::Unknown.missing_right())
}

fn ask_broker(connection: &mut Connection) -> Outcome<Answer> {
    if connection.serves(DESCRIBE_CLUSTER) {
        let version = connection.version_of::<api::DescribeClusterRequest>(i16::MAX)?;
        let response = connection.call(version, &request(version, Some(REPORT_TAG)))?;
        if let Some(report) = tagged(&response, REPORT_TAG)? {
            return Ok(Answer::Report(report));
        }
    }
    if !connection.serves(DESCRIBE_LOG_DIRS) {
        return Ok(Answer::OfflineDirs(Vec::new()));
    }
    let version = connection.version_of::<api::DescribeLogDirsRequest>(i16::MAX)?;
    let no_topics = api::DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
    let response = connection.call(version, &no_topics)?;
    accepted("describing log directories", response.error_code, None)?;
    let offline = response.results.iter().filter(|dir| dir.error_code != 0);
    let paths = offline.map(|dir| dir.log_dir.to_string());
    Ok(Answer::OfflineDirs(paths.collect()))
}

/// A DescribeCluster request that asks for the content of `tag` too.
pub(super) fn request(version: i16, tag: Option<i32>) -> api::DescribeClusterRequest {
    let mut request = api::DescribeClusterRequest::default();
    request.include_fenced_brokers = version >= 2;
    request
        .unknown_tagged_fields
        .extend(tag.map(|tag| (tag, Bytes::new())));
    request
}

/// Sends DescribeCluster. Returns `None` if the bootstrap broker does not support it.
pub(crate) fn describe(
    cluster: &mut Cluster,
    tag: Option<i32>,
) -> Outcome<Option<api::DescribeClusterResponse>> {
    if cluster.serves(DESCRIBE_CLUSTER) {
        cluster.any(|version| request(version, tag)).map(Some)
    } else {
        Ok(None)
    }
}

pub(super) fn fenced(response: &api::DescribeClusterResponse) -> Vec<i32> {
    let fenced = response.brokers.iter().filter(|broker| broker.is_fenced);
    fenced.map(|broker| broker.broker_id.0).collect()
}

/// Parses the JSON in a tagged field. Returns `None` if the field is absent.
pub(crate) fn tagged<T: serde::de::DeserializeOwned>(
    response: &api::DescribeClusterResponse,
    tag: i32,
) -> Outcome<Option<T>> {
    let json = response.unknown_tagged_fields.get(&tag);
    let parsed = json.map(|json| serde_json::from_slice(json)).transpose();
    parsed.map_err(|error| {
        let what = "a broker sent an unreadable report";
        Error::new(Reason::MalformedResponse, ErrorKind::Other, what).why(error.to_string())
    })
}

/// Returns a remark if the bootstrap broker supports a higher `ottla.version` than the finalized
/// one.
fn unfinalized_upgrade(cluster: &mut Cluster) -> Outcome<Option<Problem>> {
    let response = cluster.any(Connection::versions_request)?;
    let mut supported = response.supported_features.iter();
    let Some(supported) = supported.find(|one| one.name.as_str() == OTTLA_VERSION) else {
        return Ok(None);
    };
    let mut finalized = response.finalized_features.iter();
    let finalized = finalized.find(|one| one.name.as_str() == OTTLA_VERSION);
    let level = finalized.map_or(0, |one| one.max_version_level);
    let newest = supported.max_version;
    let levels = format!("{OTTLA_VERSION} is {level}, and level {newest} is supported");
    Ok(health::UPGRADE_NOT_FINALIZED.of((level < newest).then_some(levels)))
}

/// Describes the metadata quorum, or returns `None` if the cluster has none. A quorum without a
/// leader is an error.
pub(super) fn quorum(cluster: &mut Cluster) -> Outcome<Option<PartitionData>> {
    const DOING: &str = "describing the metadata quorum";
    if !cluster.serves(DESCRIBE_QUORUM) {
        return Ok(None);
    }
    let response = cluster.any(|_version| {
        let mut topic = api::describe_quorum_request::TopicData::default();
        topic.topic_name = topic_name(METADATA_TOPIC);
        topic.partitions = vec![api::describe_quorum_request::PartitionData::default()];
        api::DescribeQuorumRequest::default().with_topics(vec![topic])
    })?;
    accepted(DOING, response.error_code, None)?;
    let mut partitions = response.topics.into_iter().flat_map(|one| one.partitions);
    match partitions.next() {
        Some(one) if one.error_code == 0 && one.leader_id.0 >= 0 => Ok(Some(one)),
        _ => Err(Error::leader_not_available(DOING)),
    }
}
