//! Reads, sets and deletes the start offsets of a share group. The start offset of a partition is
//! the first offset that the group has not finished.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use ottla_protocol::messages::delete_share_group_offsets_request as delete;
use ottla_protocol::messages::describe_share_group_offsets_request as describe;

use super::offsets::{At, by_topic};
use super::{Cluster, accepted, group_id, name_of, topic_name};
use crate::error::Outcome;

/// The position of a share group in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareOffset {
    /// `None` until the group has read from the partition, or its start offset was set.
    pub start_offset: Option<i64>,
    /// The number of records that the group has not finished, if the broker knows it.
    pub lag: Option<i64>,
    /// The partition was added to its topic after the group last had a member. The broker has no
    /// state for it yet, and will begin it at offset 0.
    pub is_added: bool,
}

impl Cluster {
    /// Returns the position of a share group in each of its partitions. A group that does not exist
    /// has none, and the partitions of deleted topics are omitted.
    pub fn share_offsets(&mut self, group: &str) -> Outcome<BTreeMap<At, ShareOffset>> {
        let asked = describe::DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(group_id(group))
            .with_topics(None);
        let request = api::DescribeShareGroupOffsetsRequest::default().with_groups(vec![asked]);
        let error = |response: &api::DescribeShareGroupOffsetsResponse| {
            let groups = response.groups.iter();
            let topics = groups.clone().flat_map(|group| &group.topics);
            let partitions = topics.flat_map(|topic| &topic.partitions);
            let codes = groups.map(|group| group.error_code);
            let codes = codes.chain(partitions.map(|partition| partition.error_code));
            first_error(codes.filter(|code| !is_missing(*code)))
        };
        let response = self.on_coordinator(group, i16::MAX, |_version| request.clone(), error)?;
        let doing = format!("reading the offsets of group \"{group}\"");
        accepted(&doing, error(&response), None)?;
        let known = |value: i64| (value >= 0).then_some(value);
        let mut offsets = BTreeMap::new();
        for topic in response.groups.iter().flat_map(|group| &group.topics) {
            for one in topic.partitions.iter().filter(|one| one.error_code == 0) {
                let offset = ShareOffset {
                    start_offset: known(one.start_offset),
                    lag: known(one.lag),
                    is_added: false,
                };
                let at = (topic.topic_name.0.to_string(), one.partition_index);
                offsets.insert(at, offset);
            }
        }
        self.add_new_partitions(&mut offsets)?;
        Ok(offsets)
    }

    fn add_new_partitions(&mut self, offsets: &mut BTreeMap<At, ShareOffset>) -> Outcome<()> {
        let mut names = Vec::from_iter(offsets.keys().map(|(name, _)| name.clone()));
        names.dedup();
        if names.is_empty() {
            return Ok(());
        }
        let added = ShareOffset {
            start_offset: Some(0),
            lag: None,
            is_added: true,
        };
        for topic in &self.metadata(Some(&names), false)?.topics {
            for partition in &topic.partitions {
                let at = (name_of(topic).to_owned(), partition.partition_index);
                offsets.entry(at).or_insert(added);
            }
        }
        Ok(())
    }

    /// Sets start offsets, and creates the group if it does not exist. The group forgets the state
    /// of all records in those partitions. Returns the first error code, or 0.
    pub fn alter_share_offsets(
        &mut self,
        group: &str,
        offsets: &BTreeMap<At, i64>,
    ) -> Outcome<i16> {
        let topics = by_topic(offsets, |index, offset| {
            AlterShareGroupOffsetsRequestPartition::default()
                .with_partition_index(index)
                .with_start_offset(*offset)
        });
        let topics = topics.map(|(name, partitions)| {
            AlterShareGroupOffsetsRequestTopic::default()
                .with_topic_name(name)
                .with_partitions(partitions)
        });
        let request = api::AlterShareGroupOffsetsRequest::default()
            .with_group_id(group_id(group))
            .with_topics(topics.collect());
        let error = |response: &api::AlterShareGroupOffsetsResponse| {
            let partitions = response.responses.iter().flat_map(|one| &one.partitions);
            let codes = partitions.map(|partition| partition.error_code);
            first_error([response.error_code].into_iter().chain(codes))
        };
        let response = self.on_coordinator(group, i16::MAX, |_version| request.clone(), error)?;
        Ok(error(&response))
    }

    /// Deletes the group's state of whole topics. Returns the error code of each topic.
    pub fn delete_share_offsets(
        &mut self,
        group: &str,
        topics: &BTreeSet<String>,
    ) -> Outcome<BTreeMap<String, i16>> {
        let asked = topics.iter().map(|name| {
            delete::DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(name))
        });
        let request = api::DeleteShareGroupOffsetsRequest::default()
            .with_group_id(group_id(group))
            .with_topics(asked.collect());
        let error = |response: &api::DeleteShareGroupOffsetsResponse| response.error_code;
        let response = self.on_coordinator(group, i16::MAX, |_version| request.clone(), error)?;
        let of_group = |name: &String| (name.clone(), response.error_code);
        let mut codes = BTreeMap::from_iter(topics.iter().map(of_group));
        for topic in response.responses.iter().filter(|it| it.error_code != 0) {
            codes.insert(topic.topic_name.0.to_string(), topic.error_code);
        }
        Ok(codes)
    }
}

fn first_error(mut codes: impl Iterator<Item = i16>) -> i16 {
    codes.find(|code| *code != 0).unwrap_or(0)
}

fn is_missing(code: i16) -> bool {
    matches!(
        ErrorCode(code),
        ErrorCode::GROUP_ID_NOT_FOUND
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::UNKNOWN_TOPIC_ID
    )
}
