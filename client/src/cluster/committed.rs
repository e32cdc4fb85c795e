//! Fetches and commits the offsets of a group, either as a member or as an admin client.

use std::collections::BTreeMap;

use ottla_protocol::messages as api;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};

use super::offsets::{At, by_topic};
use super::{Cluster, group_id, str_bytes};
use crate::error::{Error, Outcome};

const OFFSET_FETCH_VERSION_MAX: i16 = 9;
const OFFSET_COMMIT_VERSION_MAX: i16 = 9;
const GROUP_ID_NOT_FOUND: i16 = 69;

/// The member id and generation with which offsets are committed.
#[derive(Clone, Copy)]
pub struct Committer<'a> {
    pub member_id: &'a str,
    pub generation: i32,
}

/// Commits as a non-member, which is allowed only while the group is empty.
pub const NON_MEMBER: Committer<'static> = Committer {
    member_id: "",
    generation: -1,
};

impl Cluster {
    /// Returns all committed offsets of the group.
    pub fn committed(&mut self, group: &str) -> Outcome<BTreeMap<At, i64>> {
        let all = self.committed_with_metadata(group)?.into_iter();
        Ok(all.map(|(at, (offset, _))| (at, offset)).collect())
    }

    pub fn committed_with_metadata(&mut self, group: &str) -> Outcome<BTreeMap<At, (i64, String)>> {
        let request = |version| {
            let request = api::OffsetFetchRequest::default();
            if version < 8 {
                return request.with_group_id(group_id(group)).with_topics(None);
            }
            request.with_groups(vec![api::offset_fetch_request::OffsetFetchRequestGroup {
                group_id: group_id(group),
                member_id: None,
                member_epoch: -1,
                topics: None,
            }])
        };
        let response =
            self.on_coordinator(group, OFFSET_FETCH_VERSION_MAX, request, fetch_error)?;
        let code = fetch_error(&response);
        if code != 0 && code != GROUP_ID_NOT_FOUND {
            let doing = format!("reading the offsets of group \"{group}\"");
            return Err(Error::broker(&doing, code, None));
        }
        let mut offsets = BTreeMap::new();
        let mut add = |topic: &api::TopicName, index, offset, metadata: Option<&str>| {
            if offset >= 0 {
                let metadata = metadata.unwrap_or_default().to_owned();
                offsets.insert((topic.0.to_string(), index), (offset, metadata));
            }
        };
        for topic in response.groups.iter().flat_map(|group| &group.topics) {
            for one in topic.partitions.iter().filter(|one| one.error_code == 0) {
                let text = one.metadata.as_deref();
                add(&topic.name, one.partition_index, one.committed_offset, text);
            }
        }
        for topic in &response.topics {
            for one in topic.partitions.iter().filter(|one| one.error_code == 0) {
                let text = one.metadata.as_deref();
                add(&topic.name, one.partition_index, one.committed_offset, text);
            }
        }
        Ok(offsets)
    }

    /// Commits `offsets`. Returns the first partition error code, or 0.
    pub fn commit(
        &mut self,
        group: &str,
        by: Committer<'_>,
        offsets: &BTreeMap<At, i64>,
    ) -> Outcome<i16> {
        let bare = |(at, offset): (&At, &i64)| (at.clone(), (*offset, String::new()));
        self.commit_with_metadata(group, by, &offsets.iter().map(bare).collect())
    }

    pub fn commit_with_metadata(
        &mut self,
        group: &str,
        by: Committer<'_>,
        offsets: &BTreeMap<At, (i64, String)>,
    ) -> Outcome<i16> {
        let topics = by_topic(offsets, |index, (offset, metadata)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(index)
                .with_committed_offset(*offset)
                .with_committed_metadata(Some(str_bytes(metadata)))
        });
        let topics = topics.map(|(name, partitions)| {
            OffsetCommitRequestTopic::default()
                .with_name(name)
                .with_partitions(partitions)
        });
        let request = api::OffsetCommitRequest::default()
            .with_group_id(group_id(group))
            .with_generation_id_or_member_epoch(by.generation)
            .with_member_id(str_bytes(by.member_id))
            .with_topics(topics.collect());
        let refused = |response: &api::OffsetCommitResponse| {
            let results = response.topics.iter().flat_map(|topic| &topic.partitions);
            let mut codes = results.map(|result| result.error_code);
            codes.find(|code| *code != 0).unwrap_or(0)
        };
        let build = |_version| request.clone();
        let response = self.on_coordinator(group, OFFSET_COMMIT_VERSION_MAX, build, refused)?;
        Ok(refused(&response))
    }
}

fn fetch_error(response: &api::OffsetFetchResponse) -> i16 {
    let of_group = response.groups.first().map(|group| group.error_code);
    of_group.unwrap_or(response.error_code)
}
