//! Restarts a replica whose leader has none of its records any more, at the leader's log start
//! offset or above the remote tier.

use bytes::Bytes;
use ottla_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::messages::list_offsets_response::ListOffsetsPartitionResponse;
use ottla_protocol::messages::{
    BrokerId as WireBrokerId, ListOffsetsRequest, ListOffsetsResponse, StrBytes, TopicName,
};
use ottla_protocol::private_tags::{EPOCH_BEFORE_START_TAG, TIER_BOUNDARY_TAG};
use ottla_protocol::types::{BrokerId, Offset};

use super::{BACKOFF, Fetcher, FetcherParts};
use crate::following::Key;
use crate::partition::FollowFrom;
use crate::tier_boundary;

/// The ListOffsets timestamp that requests the log start offset.
const EARLIEST: i64 = -2;

impl Fetcher {
    /// Builds the ListOffsets request for the leader's log start offset of the partition.
    pub fn log_start_request(&self, key: &Key, me: BrokerId) -> Option<ListOffsetsRequest> {
        let followed = self.partitions.all.get(key)?;
        let partition = ListOffsetsPartition::default()
            .with_partition_index(key.1)
            .with_current_leader_epoch(followed.lost_at?.leader_epoch.0)
            .with_timestamp(EARLIEST)
            .with_unknown_tagged_field(TIER_BOUNDARY_TAG, Bytes::new());
        let name = StrBytes::from_string(followed.partition.topic.to_string());
        let topic = ListOffsetsTopic::default()
            .with_name(TopicName(name))
            .with_partitions(vec![partition]);
        Some(
            ListOffsetsRequest::default()
                .with_replica_id(WireBrokerId(me.0))
                .with_topics(vec![topic]),
        )
    }

    /// Handles the ListOffsets response: truncates the log fully and restarts it at the leader's
    /// log start offset, or at its local start if the tier has the records before that.
    pub fn on_log_start_response(
        &mut self,
        parts: &FetcherParts,
        key: Key,
        response: ListOffsetsResponse,
    ) {
        let mut answers = response.topics.into_iter().flat_map(|one| one.partitions);
        let answer = answers.next().filter(|answer| answer.error_code == 0);
        let now = parts.clock.now();
        let lost = self.partitions.all.get_mut(&key);
        let Some(sent) = lost.and_then(|followed| followed.lost_at.take()) else {
            return;
        };
        if answer.is_some_and(|answer| self.restart(parts, key, sent, &answer).is_some()) {
            self.partitions.moved.insert(key);
        } else {
            self.partitions.pause(key, now + BACKOFF);
        }
    }

    /// Restarts the replica that was lost at `sent`. Returns `None` if that has failed.
    fn restart(
        &mut self,
        parts: &FetcherParts,
        key: Key,
        sent: FollowFrom,
        answer: &ListOffsetsPartitionResponse,
    ) -> Option<()> {
        let followed = self.partitions.all.get_mut(&key)?;
        let partition = &followed.partition;
        let offset = Offset(answer.offset);
        followed.is_start_unsaved = true;
        let epoch = sent.leader_epoch;
        let restarted = match answer.unknown_tagged_fields.get(&TIER_BOUNDARY_TAG) {
            None => partition.truncate_fully_and_start_at(epoch, offset),
            Some(bytes) => {
                let boundary = tier_boundary::decode(bytes, offset)?;
                let save = || parts.log_starts.write(&partition.log_dir()).is_ok();
                partition.follow_from_boundary(epoch, boundary, save)
            }
        };
        let before = answer.unknown_tagged_fields.get(&EPOCH_BEFORE_START_TAG);
        let before = before.and_then(|bytes| tier_boundary::decode_epoch_before(bytes));
        let restarted = restarted.and_then(|()| match before {
            Some((start, before)) => partition.inherit_epoch_before(epoch, start, before),
            None => Ok(()),
        });
        match &restarted {
            Ok(()) => {
                followed.accepted_in = epoch;
                tracing::info!(
                    ?partition, %offset,
                    "truncated the log fully, to the leader's log start offset"
                )
            }
            Err(error) => {
                tracing::warn!(
                    ?partition, %error,
                    "could not truncate the log fully to the leader's log start offset"
                )
            }
        }
        // The next request may be another leader's. Recovery would then apply the former start to
        // the records that are copied below it.
        if offset < sent.log_start_offset {
            followed.is_start_unsaved = parts.log_starts.write(&partition.log_dir()).is_err();
        }
        restarted.ok()
    }
}
