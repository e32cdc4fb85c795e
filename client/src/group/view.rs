//! The description of one group of any type: classic, consumer, share or streams.
//!
//! Each type has its own describe request, which does not find the groups of other types. The
//! requests are tried one after the other.

mod share;
mod streams;

use ottla_protocol::consumer_protocol::{self, Assignment};
use ottla_protocol::messages as api;

use super::offsets::OffsetKind;
use crate::cluster::{Cluster, accepted, group_id};
use crate::error::Outcome;

const DESCRIBE_GROUPS: i16 = 15;
const CONSUMER_GROUP_DESCRIBE: i16 = 69;
const SHARE_GROUP_DESCRIBE: i16 = 77;
const STREAMS_GROUP_DESCRIBE: i16 = 89;
const CONSUMER_GROUP_DESCRIBE_VERSION_MAX: i16 = 1;
const DESCRIBE_GROUPS_VERSION_MAX: i16 = 6;
const UNSUPPORTED_VERSION: i16 = 35;
const GROUP_ID_NOT_FOUND: i16 = 69;
/// The only protocol type whose assignments can be decoded.
const CONSUMER: &str = "consumer";

pub struct GroupView {
    pub group: String,
    pub state: String,
    /// "classic", "consumer", "share" or "streams".
    pub kind: &'static str,
    pub protocol_type: String,
    /// The assignor, or the protocol that the members of a classic group agreed on.
    pub protocol: String,
    pub coordinator: i32,
    pub coordinator_address: String,
    /// The group epoch and the assignment epoch. A classic group has neither.
    pub epochs: Option<(i32, i32)>,
    pub members: Vec<MemberView>,
}

pub struct MemberView {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub epoch: Option<i32>,
    /// The protocol that this member speaks, named like the types of groups.
    pub protocol: Option<&'static str>,
    pub subscribed: Vec<String>,
    pub subscribed_regex: Option<String>,
    /// `None` if the member is not a consumer, or its assignment cannot be decoded. In a streams
    /// group, these are the partitions that its active tasks read.
    pub assigned: Option<Assignment>,
    /// The target assignment. Only for consumer and streams groups.
    pub target: Option<Assignment>,
    /// Only for streams groups.
    pub tasks: Option<Tasks>,
}

/// The tasks of a member of a streams group: partition numbers by subtopology id.
pub struct Tasks {
    /// The instance of the application that runs the member.
    pub process_id: String,
    pub active: Assignment,
    pub standby: Assignment,
    pub warmup: Assignment,
}

impl GroupView {
    /// Describes a group. The error for a missing group suggests a similar name.
    pub fn of(cluster: &mut Cluster, group: &str) -> Outcome<GroupView> {
        type Describe = fn(&mut Cluster, &str) -> Outcome<Option<GroupView>>;
        let types: [(i16, Describe); 4] = [
            (CONSUMER_GROUP_DESCRIBE, consumer),
            (DESCRIBE_GROUPS, classic),
            (SHARE_GROUP_DESCRIBE, share::describe),
            (STREAMS_GROUP_DESCRIBE, streams::describe),
        ];
        for (api_key, describe) in types {
            if cluster.coordinator_serves(group, api_key)?
                && let Some(view) = describe(cluster, group)?
            {
                return Ok(view);
            }
        }
        Err(cluster.unknown_group(group))
    }

    pub fn offset_kind(&self) -> OffsetKind {
        OffsetKind::of_type(Some(self.kind))
    }

    pub fn is_share(&self) -> bool {
        self.offset_kind() == OffsetKind::ShareStart
    }

    /// Returns the member to which a partition is assigned. In a share group a partition may have
    /// several members, and then none is its owner.
    pub fn owner(&self, topic: &str, partition: i32) -> Option<&MemberView> {
        let owns = |member: &&MemberView| {
            let assigned = member.assigned.as_ref().and_then(|all| all.get(topic));
            assigned.is_some_and(|partitions| partitions.contains(&partition))
        };
        let mut owners = self.members.iter().filter(owns);
        let first = owners.next();
        first.filter(|_| !self.is_share() || owners.next().is_none())
    }
}

/// Whether the error code of a describe request means that there is no such group of its type.
fn is_other_type(code: i16) -> bool {
    matches!(code, GROUP_ID_NOT_FOUND | UNSUPPORTED_VERSION)
}

fn check_described(group: &str, code: i16, message: Option<api::StrBytes>) -> Outcome {
    accepted(&format!("describing group \"{group}\""), code, message)
}

fn texts(names: &[api::TopicName]) -> Vec<String> {
    names.iter().map(|name| name.0.to_string()).collect()
}

fn consumer(cluster: &mut Cluster, group: &str) -> Outcome<Option<GroupView>> {
    let request = |_version| {
        api::ConsumerGroupDescribeRequest::default().with_group_ids(vec![group_id(group)])
    };
    let error = |response: &api::ConsumerGroupDescribeResponse| {
        response.groups.first().map_or(0, |group| group.error_code)
    };
    let response =
        cluster.on_coordinator(group, CONSUMER_GROUP_DESCRIBE_VERSION_MAX, request, error)?;
    let found = match response.groups.into_iter().next() {
        Some(found) if !is_other_type(found.error_code) => found,
        _ => return Ok(None),
    };
    check_described(group, found.error_code, found.error_message)?;
    let coordinator = cluster.coordinator(group)?;
    Ok(Some(GroupView {
        group: group.to_owned(),
        state: found.group_state.to_string(),
        kind: "consumer",
        protocol_type: CONSUMER.to_owned(),
        protocol: found.assignor_name.to_string(),
        coordinator,
        coordinator_address: cluster.address(coordinator).to_owned(),
        epochs: Some((found.group_epoch, found.assignment_epoch)),
        members: found.members.iter().map(consumer_member).collect(),
    }))
}

fn consumer_member(member: &api::consumer_group_describe_response::Member) -> MemberView {
    let assigned = |from: &api::consumer_group_describe_response::Assignment| {
        let mut assignment = Assignment::new();
        for topic in &from.topic_partitions {
            let partitions = assignment
                .entry(topic.topic_name.0.to_string())
                .or_default();
            partitions.extend(topic.partitions.iter().copied());
        }
        assignment
    };
    let regex = member.subscribed_topic_regex.as_ref();
    MemberView {
        member_id: member.member_id.to_string(),
        instance_id: member.instance_id.as_ref().map(ToString::to_string),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        epoch: Some(member.member_epoch),
        protocol: match member.member_type {
            0 => Some("classic"),
            1 => Some("consumer"),
            _ => None,
        },
        subscribed: texts(&member.subscribed_topic_names),
        subscribed_regex: regex
            .map(ToString::to_string)
            .filter(|text| !text.is_empty()),
        assigned: Some(assigned(&member.assignment)),
        target: Some(assigned(&member.target_assignment)),
        tasks: None,
    }
}

fn classic(cluster: &mut Cluster, group: &str) -> Outcome<Option<GroupView>> {
    let request =
        |_version| api::DescribeGroupsRequest::default().with_groups(vec![group_id(group)]);
    let error = |response: &api::DescribeGroupsResponse| {
        response.groups.first().map_or(0, |group| group.error_code)
    };
    let response = cluster.on_coordinator(group, DESCRIBE_GROUPS_VERSION_MAX, request, error)?;
    let found = match response.groups.into_iter().next() {
        Some(found) if found.error_code != GROUP_ID_NOT_FOUND => found,
        _ => return Ok(None),
    };
    check_described(group, found.error_code, found.error_message)?;
    // Before version 6, a group that does not exist is reported as "Dead".
    if found.group_state.as_str() == "Dead" {
        return Ok(None);
    }
    let coordinator = cluster.coordinator(group)?;
    let is_consumer = found.protocol_type.as_str() == CONSUMER;
    Ok(Some(GroupView {
        group: group.to_owned(),
        state: found.group_state.to_string(),
        kind: "classic",
        protocol_type: found.protocol_type.to_string(),
        protocol: found.protocol_data.to_string(),
        coordinator,
        coordinator_address: cluster.address(coordinator).to_owned(),
        epochs: None,
        members: found
            .members
            .iter()
            .map(|member| classic_member(member, is_consumer))
            .collect(),
    }))
}

fn classic_member(
    member: &api::describe_groups_response::DescribedGroupMember,
    is_consumer: bool,
) -> MemberView {
    let subscribed =
        consumer_protocol::subscription(&member.member_metadata).filter(|_| is_consumer);
    let assigned = consumer_protocol::assignment(&member.member_assignment).filter(|_| is_consumer);
    MemberView {
        member_id: member.member_id.to_string(),
        instance_id: member.group_instance_id.as_ref().map(ToString::to_string),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        epoch: None,
        protocol: Some("classic"),
        subscribed: subscribed.unwrap_or_default(),
        subscribed_regex: None,
        assigned,
        target: None,
        tasks: None,
    }
}
