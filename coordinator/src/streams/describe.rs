//! What ListGroups and StreamsGroupDescribe report about a streams group.

use super::StreamsGroup;
use crate::command::{
    DescribedStreamsGroup, DescribedStreamsMember, GroupType, ListedGroup, Topology,
};

impl StreamsGroup {
    fn state(&self) -> &'static str {
        let target_epoch = self.target_epoch.epoch;
        let topology_epoch = self.topology.as_ref().map(|topology| topology.epoch);
        let mut members = self.members.values();
        if self.is_empty() {
            "Empty"
        } else if topology_epoch != Some(self.epoch.validated_topology_epoch) {
            "NotReady"
        } else if target_epoch < self.epoch.epoch {
            "Assigning"
        } else if members.all(|member| member.is_reconciled_to(target_epoch)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    pub(crate) fn listed(&self) -> ListedGroup {
        ListedGroup {
            group: self.id.to_string(),
            protocol_type: GroupType::Streams.name().to_owned(),
            state: self.state(),
            group_type: GroupType::Streams.name(),
        }
    }

    pub(crate) fn described(&self) -> DescribedStreamsGroup {
        let members = self.members.iter();
        let members = members.map(|(id, member)| DescribedStreamsMember {
            member_id: id.clone(),
            member_epoch: member.current.epoch,
            metadata: member.metadata.clone(),
            task_offsets: member.task_offsets.clone(),
            task_end_offsets: member.task_end_offsets.clone(),
            assignment: member.current.assigned.clone(),
            target: self.targets.get(id).cloned().unwrap_or_default(),
        });
        DescribedStreamsGroup {
            state: self.state(),
            group_epoch: self.epoch.epoch,
            assignment_epoch: self.target_epoch.epoch,
            topology: self.described_topology(),
            members: members.collect(),
        }
    }

    fn described_topology(&self) -> Topology {
        let layout = self.layout.as_ref().map(|(_, layout)| layout);
        let layout = layout.filter(|layout| layout.problem.is_none());
        let mut topology = self.topology.clone().unwrap_or_default();
        topology.subtopologies.sort_by(|a, b| a.id.cmp(&b.id));
        for part in &mut topology.subtopologies {
            part.source_topics.sort();
            part.repartition_sink_topics.sort();
            for topics in [
                &mut part.changelog_topics,
                &mut part.repartition_source_topics,
            ] {
                topics.sort_by(|a, b| a.name.cmp(&b.name));
                for topic in topics {
                    let count = layout.and_then(|layout| layout.counts.get(&topic.name));
                    topic.partitions = count.copied().unwrap_or(topic.partitions);
                }
            }
        }
        topology
    }
}
