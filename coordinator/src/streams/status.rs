//! The parts of a heartbeat's reply that describe the whole group: its statuses, and which endpoint
//! serves which partitions.

use super::StreamsGroup;
use super::heartbeat::Plan;
use super::layout::Layout;
use super::member::Member;
use crate::command::{EndpointPartitions, Status, StatusCode, TaskSet};
use crate::context::StreamsSettings;

impl StreamsGroup {
    /// Returns every status that applies to the member, in Kafka's order.
    pub(super) fn statuses(
        &self,
        member: &Member,
        plan: &Plan,
        settings: &StreamsSettings,
    ) -> Vec<Status> {
        let mut statuses = Vec::new();
        let mut add = |code, detail| statuses.push(Status { code, detail });
        let mine = member.metadata.topology_epoch;
        if let Some(topology) = self.topology.as_ref().filter(|it| mine < it.epoch) {
            let epoch = topology.epoch;
            let detail = format!("The member has topology epoch {mine}, but the group has {epoch}");
            add(StatusCode::StaleTopology, detail);
        }
        if let Some(setting) = plan.delayed_by {
            let detail = format!("Assignment delayed due to the configured {setting}.");
            add(StatusCode::AssignmentDelayed, detail);
        }
        if let Some(problem) = &plan.layout.problem {
            add(problem.code, problem.detail.clone());
        }
        if let Some(id) = &self.shutdown_by {
            let detail = format!("Member {id} asked the whole application to shut down");
            add(StatusCode::ShutdownApplication, detail);
        }
        let tags = &member.metadata.client_tags;
        let wanted = settings.rack_aware_tags.iter().map(String::as_str);
        let missing = wanted.filter(|wanted| tags.iter().all(|(key, _)| key != wanted));
        let missing = Vec::from_iter(missing).join(", ");
        if !missing.is_empty() {
            let detail = format!("The group wants client tags that the member lacks: {missing}");
            add(StatusCode::MissingClientTags, detail);
        }
        statuses
    }

    pub(super) fn endpoints(&self, layout: &Layout) -> Vec<EndpointPartitions> {
        let each = self.members.values().filter_map(|member| {
            Some(EndpointPartitions {
                endpoint: member.metadata.endpoint.clone()?,
                active: input_partitions(&member.current.assigned.active, layout),
                standby: input_partitions(&member.current.assigned.standby, layout),
            })
        });
        each.collect()
    }
}

/// Returns the partitions that `tasks` read. A topic may have fewer partitions than its subtopology
/// has tasks.
fn input_partitions(tasks: &TaskSet, layout: &Layout) -> Vec<(String, Vec<i32>)> {
    let mut topics = Vec::new();
    for (id, partitions) in tasks.by_subtopology() {
        for (topic, count) in layout.parts.get(id).into_iter().flat_map(|it| &it.inputs) {
            let read = Vec::from_iter(partitions.range(..*count).copied());
            if !read.is_empty() {
                topics.push((topic.clone(), read));
            }
        }
    }
    topics
}
