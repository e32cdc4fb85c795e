//! Describes a share group.

use ottla_protocol::messages as api;
use ottla_protocol::messages::share_group_describe_response::Member;

use super::{GroupView, MemberView, check_described, is_other_type, texts};
use crate::cluster::{Cluster, group_id};
use crate::error::Outcome;

pub(super) fn describe(cluster: &mut Cluster, group: &str) -> Outcome<Option<GroupView>> {
    let request =
        |_version| api::ShareGroupDescribeRequest::default().with_group_ids(vec![group_id(group)]);
    let error = |response: &api::ShareGroupDescribeResponse| {
        response.groups.first().map_or(0, |group| group.error_code)
    };
    let response = cluster.on_coordinator(group, i16::MAX, request, error)?;
    let found = response.groups.into_iter().next();
    let Some(found) = found.filter(|found| !is_other_type(found.error_code)) else {
        return Ok(None);
    };
    check_described(group, found.error_code, found.error_message)?;
    let coordinator = cluster.coordinator(group)?;
    Ok(Some(GroupView {
        group: group.to_owned(),
        state: found.group_state.to_string(),
        kind: "share",
        protocol_type: "share".to_owned(),
        protocol: found.assignor_name.to_string(),
        coordinator,
        coordinator_address: cluster.address(coordinator).to_owned(),
        epochs: Some((found.group_epoch, found.assignment_epoch)),
        members: found.members.iter().map(member).collect(),
    }))
}

fn member(member: &Member) -> MemberView {
    let assigned = member.assignment.topic_partitions.iter().map(|topic| {
        let partitions = topic.partitions.iter().copied().collect();
        (topic.topic_name.0.to_string(), partitions)
    });
    MemberView {
        member_id: member.member_id.to_string(),
        instance_id: None,
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        epoch: Some(member.member_epoch),
        protocol: Some("share"),
        subscribed: texts(&member.subscribed_topic_names),
        subscribed_regex: None,
        assigned: Some(assigned.collect()),
        target: None,
        tasks: None,
    }
}
