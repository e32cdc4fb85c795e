//! Finds out whether ACLs hide topics from this user.
//!
//! Metadata and OffsetFetch omit such topics without an error. Whatever is computed from "all
//! topics" must therefore either [refuse](require_all) or [say](note_if_partial) that it is
//! partial.
//!
//! An Ottla broker counts the hidden topics. With other brokers, they are found among the topics
//! that DescribeLogDirs names, because that response is not filtered.

use std::collections::BTreeSet;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::health::Report;
use ottla_protocol::messages::{self as api, Request as _};
use ottla_protocol::private_tags::REPORT_TAG;
use ottla_security::acl::{Operation, ResourceType};
use ottla_security::filter::ANY;

use crate::cluster::{Cluster, Connection, accepted, name_of};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::health::survey::{describe, tagged};

/// The authorized operations in the response of a broker that does not report them.
const NOT_REPORTED: i32 = i32::MIN;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Visibility {
    /// The user may describe every topic, and list every group.
    All,
    /// This many topics are hidden from the user.
    Hidden(usize),
    /// The user may not describe the cluster, so any number of topics and groups may be hidden.
    #[default]
    Unknown,
}

impl Visibility {
    pub fn of(cluster: &mut Cluster) -> Outcome<Visibility> {
        // If the broker cannot tell, DescribeLogDirs decides.
        if !may_on_cluster(cluster, Operation::Describe)? {
            return Ok(Visibility::Unknown);
        }
        if !has_authorizer(cluster)? {
            return Ok(Visibility::All);
        }
        if let Some(described) = describe(cluster, Some(REPORT_TAG))?
            && let Some(report) = tagged::<Report>(&described, REPORT_TAG)?
        {
            return Ok(Visibility::hiding(report.hidden_topics));
        }
        by_log_dirs(cluster)
    }

    pub fn hiding(topics: usize) -> Visibility {
        match topics {
            0 => Visibility::All,
            count => Visibility::Hidden(count),
        }
    }

    /// Names the right that the user lacks in order to see everything.
    pub fn missing_right(self) -> Option<String> {
        match self {
            Visibility::All => None,
            Visibility::Hidden(count) => Some(format!("DESCRIBE on {count} more topic(s)")),
            Visibility::Unknown => Some("DESCRIBE on the cluster".to_owned()),
        }
    }

    /// Returns the sentence that marks a result as partial, unless nothing is hidden.
    pub fn caveat(self) -> Option<String> {
        let right = self.missing_right()?;
        Some(format!(
            "this covers only the topics and groups that the user may describe; the user lacks \
             {right}"
        ))
    }
}

/// Fails unless the user sees every topic. `doing` describes the operation.
pub fn require_all(cluster: &mut Cluster, doing: &str) -> Outcome {
    let Some(right) = Visibility::of(cluster)?.missing_right() else {
        return Ok(());
    };
    let what = format!("{doing} needs a view of all topics");
    Err(
        Error::new(Reason::NotAuthorized, ErrorKind::AccessDenied, what)
            .why(format!("this user lacks {right}"))
            .hint("an administrator can allow DESCRIBE on the cluster and on the topic '*'"),
    )
}

/// Logs a notice if the user may not see everything.
pub fn note_if_partial(cluster: &mut Cluster) -> Outcome {
    if let Some(caveat) = Visibility::of(cluster)?.caveat() {
        cluster.log_notice(&caveat);
    }
    Ok(())
}

/// Returns whether the user may do `operation` on the cluster, or the broker cannot tell. It asks
/// in a way that the audit log does not record as a denial.
pub fn may_on_cluster(cluster: &mut Cluster, operation: Operation) -> Outcome<bool> {
    if !cluster.serves(api::DescribeClusterRequest::KEY) {
        return Ok(true);
    }
    let request =
        api::DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let operations = cluster.any(|_| request)?.cluster_authorized_operations;
    Ok(operations == NOT_REPORTED || operations & (1 << operation as i32) != 0)
}

fn has_authorizer(cluster: &mut Cluster) -> Outcome<bool> {
    if !cluster.serves(api::DescribeAclsRequest::KEY) {
        return Ok(false);
    }
    // Only the error code matters, so the filter matches few ACLs.
    let request = api::DescribeAclsRequest::default()
        .with_resource_type_filter(ResourceType::Cluster as i8)
        .with_resource_name_filter(None)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(Operation::IdempotentWrite as i8)
        .with_permission_type(ANY);
    Ok(cluster.any(|_| request)?.error_code != ErrorCode::SECURITY_DISABLED.0)
}

fn by_log_dirs(cluster: &mut Cluster) -> Outcome<Visibility> {
    let metadata = cluster.metadata(None, false)?;
    let brokers = Vec::from_iter(metadata.brokers.iter().map(|broker| broker.node_id.0));
    let mut unlisted = BTreeSet::new();
    for (_, stored) in cluster.on_each_broker(&brokers, cluster.timeout() / 3, stored_topics) {
        match stored {
            Ok(names) => unlisted.extend(names),
            Err(error) if error.kind == ErrorKind::AccessDenied => return Ok(Visibility::Unknown),
            // The other replicas of this broker's partitions name them too.
            Err(_) => {}
        }
    }
    for topic in &metadata.topics {
        unlisted.remove(name_of(topic));
    }
    if unlisted.is_empty() {
        return Ok(Visibility::All);
    }
    // A topic that was just created or deleted is also missing from the list.
    let asked = cluster.metadata(Some(&Vec::from_iter(unlisted)), false)?;
    let denied = asked.topics.iter();
    let denied = denied.filter(|it| it.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED.0);
    Ok(Visibility::hiding(denied.count()))
}

fn stored_topics(connection: &mut Connection) -> Outcome<Vec<String>> {
    let version = connection.version_of::<api::DescribeLogDirsRequest>(i16::MAX)?;
    let request = api::DescribeLogDirsRequest::default().with_topics(None);
    let response = connection.call(version, &request)?;
    // Before version 3, a denial is a response without directories.
    let code = match response.error_code {
        0 if response.results.is_empty() => ErrorCode::CLUSTER_AUTHORIZATION_FAILED.0,
        code => code,
    };
    accepted("describing log directories", code, None)?;
    let topics = response.results.iter().flat_map(|dir| &dir.topics);
    Ok(topics.map(|topic| topic.name.to_string()).collect())
}
