//! Fetches and commits the offsets of a group, either as a member or as an admin client.

use std::collections::BTreeMap;

use ottla_protocol::messages as api;

use super::offsets::At;
use super::{Cluster, str_bytes, topic_name};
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
        let response = self.on_coordinator(
            group,
            OFFSET_FETCH_VERSION_MAX,
            |version| {
                let mut request = api::OffsetFetchRequest::default();
                if version >= 8 {
                    let asked = api::offset_fetch_request::OffsetFetchRequestGroup {
                        group_id: api::GroupId(str_bytes(group)),
                        member_id: None,
                        member_epoch: -1,
                        topics: None,
                    };
                    request.groups = vec![asked];
                } else {
                    request.group_id = api::GroupId(str_bytes(group));
                    request.topics = None;
                }
                request
            },
            answered,
        )?;
        let code = answered(&response);
        if code != 0 && code != GROUP_ID_NOT_FOUND {
            let doing = format!("reading the offsets of group \"{group}\"");
            return Err(Error::broker(&doing, code, None));
        }
        let mut offsets = BTreeMap::new();
        let mut take = |topic: &api::TopicName, partition, error_code, offset, metadata: &str| {
            if error_code == 0 && offset >= 0 {
                offsets.insert(
                    (topic.0.to_string(), partition),
                    (offset, metadata.to_owned()),
                );
            }
        };
        for topic in response.groups.iter().flat_map(|group| &group.topics) {
            for p in &topic.partitions {
                take(
                    &topic.name,
                    p.partition_index,
                    p.error_code,
                    p.committed_offset,
                    p.metadata.as_deref().unwrap_or(""),
                );
            }
        }
        for topic in &response.topics {
            for p in &topic.partitions {
                take(
                    &topic.name,
                    p.partition_index,
                    p.error_code,
                    p.committed_offset,
                    p.metadata.as_deref().unwrap_or(""),
                );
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
        let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for ((topic, partition), offset) in offsets {
            topics.entry(topic).or_default().push((*partition, offset));
        }
        let refused = |response: &api::OffsetCommitResponse| {
            let results = response.topics.iter().flat_map(|topic| &topic.partitions);
            let mut codes = results.map(|result| result.error_code);
            codes.find(|code| *code != 0).unwrap_or(0)
        };
        let response = self.on_coordinator(
            group,
            OFFSET_COMMIT_VERSION_MAX,
            |_version| {
                let topics = topics.iter().map(|(name, partitions)| {
                    let partitions = partitions.iter().map(|(index, (offset, metadata))| {
                        api::offset_commit_request::OffsetCommitRequestPartition {
                            partition_index: *index,
                            committed_offset: *offset,
                            committed_metadata: Some(str_bytes(metadata)),
                            ..Default::default()
                        }
                    });
                    api::offset_commit_request::OffsetCommitRequestTopic {
                        name: topic_name(name),
                        partitions: partitions.collect(),
                        ..Default::default()
                    }
                });
                api::OffsetCommitRequest {
                    group_id: api::GroupId(str_bytes(group)),
                    generation_id_or_member_epoch: by.generation,
                    member_id: str_bytes(by.member_id),
                    topics: topics.collect(),
                    ..Default::default()
                }
            },
            refused,
        )?;
        Ok(refused(&response))
    }
}

fn answered(response: &api::OffsetFetchResponse) -> i16 {
    let of_group = response.groups.first().map(|group| group.error_code);
    of_group.unwrap_or(response.error_code)
}
