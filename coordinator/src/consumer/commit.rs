//! Validates offset commits and offset fetches of consumer group members.
//!
//! Each partition carries the epoch at which it was assigned to its owner. A commit with an older
//! member epoch is still accepted for the partitions that the member already owned at that epoch.

use ottla_protocol::error::ErrorCode;

use super::ConsumerGroup;
use super::assignment::epoch_of;
use super::member::Member;
use crate::command::{CommitOffsets, TopicPartitionId};

/// Returns the error code for a request with the wrong member epoch.
fn stale(member: &Member) -> ErrorCode {
    match member.classic {
        Some(_) => ErrorCode::ILLEGAL_GENERATION,
        None => ErrorCode::STALE_MEMBER_EPOCH,
    }
}

impl ConsumerGroup {
    /// Returns one error for the whole request, or an error code for each partition.
    pub(crate) fn check_commit(
        &self,
        request: &CommitOffsets,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        let request_epoch = request.member.generation;
        let all = |error: ErrorCode| vec![error; request.offsets.len()];
        if request_epoch < 0 && self.is_empty() {
            return Ok(all(ErrorCode::NONE));
        }
        let member = self.members.get(request.member.member_id.as_str());
        let member = member.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if member.classic.is_none() && !request.knows_member_epochs {
            return Err(ErrorCode::UNSUPPORTED_VERSION);
        }
        if request_epoch == member.epoch {
            return Ok(all(ErrorCode::NONE));
        }
        if request_epoch > member.epoch {
            return Err(stale(member));
        }
        let had = |partition: &TopicPartitionId| {
            let topic_id = partition.topic_id;
            let partition = partition.partition;
            let since = epoch_of(&member.assigned, topic_id, partition)
                .or_else(|| epoch_of(&member.revoking, topic_id, partition));
            since.is_some_and(|since| request_epoch >= since)
        };
        let results = request.offsets.iter().map(|(partition, _)| {
            if had(partition) {
                ErrorCode::NONE
            } else {
                stale(member)
            }
        });
        Ok(results.collect())
    }

    /// Validates OffsetFetch. Members send their id and epoch; admin tools send neither.
    pub(crate) fn check_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        if member_id.is_none() && epoch < 0 {
            return Ok(());
        }
        let member = member_id.and_then(|id| self.members.get(id));
        let member = member.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if epoch == member.epoch {
            Ok(())
        } else {
            Err(stale(member))
        }
    }
}
