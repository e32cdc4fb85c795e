//! Describes a streams group. Its members are assigned tasks, and a task reads one partition of
//! every source topic of its subtopology.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::consumer_protocol::Assignment;
use ottla_protocol::messages as api;
use ottla_protocol::messages::streams_group_describe_response::{Member, Subtopology, TaskIds};

use super::{GroupView, MemberView, Tasks, check_described, is_other_type, texts};
use crate::cluster::{Cluster, group_id, name_of};
use crate::error::Outcome;

/// The topics that each subtopology reads, by its id.
type Sources = BTreeMap<String, Vec<String>>;

pub(super) fn describe(cluster: &mut Cluster, group: &str) -> Outcome<Option<GroupView>> {
    let request = |_version| {
        api::StreamsGroupDescribeRequest::default().with_group_ids(vec![group_id(group)])
    };
    let error = |response: &api::StreamsGroupDescribeResponse| {
        response.groups.first().map_or(0, |group| group.error_code)
    };
    let response = cluster.on_coordinator(group, i16::MAX, request, error)?;
    let found = response.groups.into_iter().next();
    let Some(found) = found.filter(|found| !is_other_type(found.error_code)) else {
        return Ok(None);
    };
    check_described(group, found.error_code, found.error_message)?;
    let subtopologies = found.topology.and_then(|topology| topology.subtopologies);
    let sources: Sources = subtopologies.iter().flatten().map(sources_of).collect();
    let topics = BTreeSet::from_iter(sources.values().flatten().cloned());
    let topics = Vec::from_iter(topics);
    let metadata = cluster.metadata(Some(&topics), false)?;
    let counts = metadata.topics.iter();
    let counts = counts.map(|topic| (name_of(topic), topic.partitions.len() as i32));
    let topology = Topology {
        sources,
        partition_counts: counts.collect(),
        topics,
    };
    let coordinator = cluster.coordinator(group)?;
    let assignor = found.assignor_name.map(|name| name.to_string());
    Ok(Some(GroupView {
        group: group.to_owned(),
        state: found.group_state.to_string(),
        kind: "streams",
        protocol_type: "streams".to_owned(),
        protocol: assignor.unwrap_or_default(),
        coordinator,
        coordinator_address: cluster.address(coordinator).to_owned(),
        epochs: Some((found.group_epoch, found.assignment_epoch)),
        members: found.members.iter().map(|it| topology.member(it)).collect(),
    }))
}

fn sources_of(subtopology: &Subtopology) -> (String, Vec<String>) {
    let mut topics = texts(&subtopology.source_topics);
    let repartitioned = subtopology.repartition_source_topics.iter();
    topics.extend(repartitioned.map(|topic| topic.name.0.to_string()));
    (subtopology.subtopology_id.to_string(), topics)
}

struct Topology<'a> {
    sources: Sources,
    /// The topics that any subtopology reads.
    topics: Vec<String>,
    partition_counts: BTreeMap<&'a str, i32>,
}

impl Topology<'_> {
    fn member(&self, member: &Member) -> MemberView {
        let assigned = &member.assignment;
        let target = by_subtopology(&member.target_assignment.active_tasks);
        let tasks = Tasks {
            process_id: member.process_id.to_string(),
            active: by_subtopology(&assigned.active_tasks),
            standby: by_subtopology(&assigned.standby_tasks),
            warmup: by_subtopology(&assigned.warmup_tasks),
        };
        MemberView {
            member_id: member.member_id.to_string(),
            instance_id: member.instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.to_string(),
            host: member.client_host.to_string(),
            epoch: Some(member.member_epoch),
            protocol: Some("streams"),
            subscribed: self.topics.clone(),
            subscribed_regex: None,
            assigned: Some(self.partitions_of(&tasks.active)),
            target: Some(self.partitions_of(&target)),
            tasks: Some(tasks),
        }
    }

    /// Returns the partitions that `tasks` read. A subtopology has as many tasks as its largest
    /// source has partitions, so a task may have no partition of a smaller source.
    fn partitions_of(&self, tasks: &Assignment) -> Assignment {
        let mut partitions = Assignment::new();
        for (subtopology, indexes) in tasks {
            for topic in self.sources.get(subtopology).into_iter().flatten() {
                let count = self.partition_counts.get(topic.as_str()).unwrap_or(&0);
                let of_topic = partitions.entry(topic.clone()).or_default();
                of_topic.extend(indexes.range(..*count));
            }
        }
        partitions.retain(|_, indexes| !indexes.is_empty());
        partitions
    }
}

fn by_subtopology(tasks: &[TaskIds]) -> Assignment {
    let tasks = tasks.iter().map(|some| {
        let partitions = some.partitions.iter().copied().collect();
        (some.subtopology_id.to_string(), partitions)
    });
    tasks.collect()
}
