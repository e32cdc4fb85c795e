//! Finds the problems of a cluster, and the problems that stopping one broker would cause.
//!
//! Every broker is asked for its own health report. If none provides one (Apache Kafka, or an
//! earlier release), the problems are derived from standard Kafka responses. A check that cannot be
//! performed also counts as a problem, so a result without problems means that the cluster is
//! healthy.

pub mod losses;
mod partitions;
pub mod strays;
pub(crate) mod survey;

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_protocol::health::{self, Kind, Problem, Severity};
use ottla_protocol::messages::describe_quorum_response::PartitionData;

use crate::cluster::Cluster;
use crate::error::Outcome;
use crate::retry::Backoff;
use partitions::{Partition, names};
use survey::Survey;

/// How long a command waits for a broker that has just started to check its copies. After a start
/// of the whole cluster, the broker first waits for up to 21 seconds for a rival.
const FIRST_CHECK_WAIT: Duration = Duration::from_secs(30);
/// A broker with one of these problems may have stale metadata.
const STALE: [Kind; 3] = [
    health::NO_CONTROLLER,
    health::NO_LEASE,
    health::METADATA_STALLED,
];
/// A broker with one of these problems may be in an ISR and yet unable to store records.
const NOT_WRITABLE: [Kind; 6] = [
    health::LOGS_RECOVERING,
    health::REPLICAS_OFFLINE,
    health::LOG_DIR_OFFLINE,
    health::LOG_DIR_HUNG,
    health::LOG_DIR_READ_ONLY,
    health::LOG_DIR_FULL,
];

/// The result of a check.
pub struct Findings {
    /// The problems that determine the result, most severe first.
    pub problems: Vec<Problem>,
    /// Informational findings that do not affect the result.
    pub remarks: Vec<Problem>,
    /// The newest time that the continuous backups restore, or 0 if none. It is `None` if there are
    /// no such backups, or if they are not part of the check.
    pub restorable_ms: Option<i64>,
}

impl Findings {
    /// The severity of the worst problem; `None` if there is no problem.
    pub fn worst(&self) -> Option<Severity> {
        self.problems.iter().map(|problem| problem.severity).max()
    }

    /// Turns the problems of backups, links, tables and tiers into remarks.
    #[must_use]
    pub fn ignoring_copies(self) -> Findings {
        let all = self.problems.into_iter();
        let (mut remarks, problems): (Vec<_>, _) = all.partition(Problem::is_about_copies);
        remarks.extend(self.remarks);
        Findings {
            problems,
            remarks,
            restorable_ms: None,
        }
    }
}

pub fn find_problems(cluster: &mut Cluster) -> Outcome<Findings> {
    let survey = Survey::of(cluster)?;
    let (remarks, problems) = survey.problems.into_iter().partition(Problem::is_remark);
    Ok(Findings {
        problems,
        remarks,
        restorable_ms: survey.restorable_ms,
    })
}

/// Like [`find_problems`], but waits a while as long as unchecked copies are the only problem.
pub fn find_problems_after_first_checks(cluster: &mut Cluster) -> Outcome<Findings> {
    let mut backoff = Backoff::within(FIRST_CHECK_WAIT.min(cluster.timeout()));
    loop {
        let findings = find_problems(cluster)?;
        let problems = &findings.problems;
        let is_open = problems.iter().all(|it| it.is(health::COPIES_UNCHECKED));
        if problems.is_empty() || !is_open || !backoff.wait() {
            return Ok(findings);
        }
    }
}

/// The problems are the reasons not to stop broker `id`. The cluster's other problems are remarks.
pub fn impact_of_stopping(cluster: &mut Cluster, id: i32) -> Outcome<Findings> {
    let survey = Survey::of(cluster)?;
    let mut problems = Vec::new();
    // The result depends on the bootstrap broker's metadata, which must be current and complete.
    let prevents_answer = |problem: &Problem| {
        let is_stale = STALE.iter().any(|kind| problem.is(*kind));
        problem.is(health::NOT_AUTHORIZED) || (is_stale && problem.node == survey.bootstrap_id)
    };
    if !survey.problems.iter().any(prevents_answer) {
        if !survey.voters.contains(&id) {
            cluster.existing_broker(id)?;
        }
        problems.extend(impact_on_partitions(cluster, &survey, id)?);
        problems.extend(impact_on_quorum(&survey, id));
    }
    let all = survey.problems.iter().cloned();
    let (unknown, remarks): (Vec<_>, _) = all.partition(prevents_answer);
    problems.extend(unknown.into_iter().map(|problem| Problem {
        severity: Severity::Unknown,
        ..problem
    }));
    Ok(Findings {
        problems,
        remarks,
        restorable_ms: None,
    })
}

fn impact_on_partitions(cluster: &mut Cluster, survey: &Survey, id: i32) -> Outcome<Vec<Problem>> {
    let shared = partitions::find(cluster, |one| {
        one.replica_nodes.iter().any(|node| node.0 == id)
    })?;
    let mut unusable = unreliable(survey, id);
    unusable.extend(survey.nodes_with(&NOT_WRITABLE));
    let others = |one: &Partition| {
        let isr = one.metadata.isr_nodes.iter();
        isr.filter(|node| !unusable.contains(&node.0)).count()
    };
    let leaderless = shared.iter().filter(|one| others(one) == 0);
    let led = || shared.iter().filter(|one| others(one) > 0);
    let refused = led().filter(|one| one.needed().is_some_and(|needed| others(one) < needed));
    let mut rights = Vec::from_iter(survey.visibility.missing_right());
    let unread = led().filter(|one| one.needed().is_none());
    let unread: BTreeSet<&str> = unread.map(|one| one.topic.as_str()).collect();
    rights.extend(
        unread
            .iter()
            .map(|t| format!("DESCRIBE_CONFIGS on topic {t}")),
    );
    let found = [
        health::STOP_LEAVES_NO_LEADER.of(names(leaderless)),
        health::STOP_LEAVES_UNDER_MIN_ISR.of(names(refused)),
        health::NOT_AUTHORIZED.of(rights),
    ];
    Ok(found.into_iter().flatten().collect())
}

fn impact_on_quorum(survey: &Survey, id: i32) -> Option<Problem> {
    let mut gone = unreliable(survey, id);
    gone.extend(&survey.voters_behind);
    let all = survey.voters.len();
    let left = survey.voters.difference(&gone).count();
    let is_harmed = survey.voters.contains(&id) && left <= all / 2;
    let left = is_harmed.then(|| format!("{left} of {all} voters would be left"));
    health::STOP_LEAVES_NO_QUORUM.of(left)
}

/// Returns the node to be stopped, and the nodes that cannot be relied on to take over from it.
fn unreliable(survey: &Survey, id: i32) -> BTreeSet<i32> {
    let mut nodes = survey.nodes_with(&STALE);
    nodes.extend(&survey.absent);
    nodes.insert(id);
    nodes
}

/// The registered brokers that are fenced.
pub fn fenced(cluster: &mut Cluster) -> Outcome<Vec<i32>> {
    let described = survey::describe(cluster, None)?;
    Ok(described.as_ref().map(survey::fenced).unwrap_or_default())
}

/// Describes the metadata quorum. Returns `None` if there is no quorum or no leader, or if this
/// client is not authorized.
pub fn quorum(cluster: &mut Cluster) -> Option<PartitionData> {
    survey::quorum(cluster).ok().flatten()
}
