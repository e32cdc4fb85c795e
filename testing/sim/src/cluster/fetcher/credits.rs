//! Watches the replication between one follower and one leader. It checks that the leader credits
//! the follower only with offsets that the follower has had durably, and counts what streams meet.

use std::collections::BTreeMap;

use ottla_broker::broker::Broker;
use ottla_protocol::fetch_stream::{DurableOffset, StreamPosition, StreamRequest};
use ottla_protocol::messages::{FetchRequest, FetchResponse};
use ottla_protocol::private_tags::{STREAM_POSITION_TAG, STREAM_TAG};
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId};
use ottla_replica::following::Key;
use ottla_replica::partition::FollowPositions;

use crate::model::Violation;

/// How often replication has met each case.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StreamCounts {
    /// Records that arrived while earlier ones of their partition were not reported as durable.
    pub sent_ahead: u64,
    /// New leader epochs of a partition whose records were received but not reported.
    pub cut_by_epochs: u64,
    /// Divergences that a leader has found in a stream.
    pub divergences: u64,
    /// Requests outside a stream, as below feature level 2.
    pub plain_fetches: u64,
}

#[derive(Default)]
pub(super) struct Credits {
    /// The highest durable offset of the follower at any of its requests in a leader epoch.
    durable: BTreeMap<(Key, LeaderEpoch), Offset>,
    /// What the leader had credited at the last look. At first it may be from an earlier process.
    credited: BTreeMap<Key, Option<(LeaderEpoch, Offset)>>,
    /// The partitions with unreported records, each with the offset at which the last ones begin.
    open: BTreeMap<Key, (LeaderEpoch, Offset)>,
}

fn positions(me: &Broker, key: Key) -> Option<FollowPositions> {
    me.replicas.partitions.get_by_id(key)?.follow_positions()
}

fn credited(leader: &Broker, key: Key, me: BrokerId) -> Option<(LeaderEpoch, Offset)> {
    leader.replicas.partitions.get_by_id(key)?.credited_to(me)
}

fn stream_of(request: &FetchRequest) -> Option<StreamRequest> {
    StreamRequest::decode(request.unknown_tagged_fields.get(&(STREAM_TAG as i32))?).ok()
}

impl Credits {
    /// Notes what is durable on the follower when it sends a request.
    pub(super) fn sample(&mut self, me: &Broker, leader: &Broker) {
        for partition in me.replicas.partitions.all() {
            let key = partition.key();
            let Some(FollowPositions { durable, .. }) = partition.follow_positions() else {
                continue;
            };
            let is_synced = matches!(partition.is_flushed(durable.offset), Ok(true));
            let highest = self.durable.entry((key, durable.leader_epoch)).or_default();
            if is_synced || !partition.waits_for_disk() {
                *highest = durable.offset.max(*highest);
            }
            let before = || credited(leader, key, me.node_id);
            self.credited.entry(key).or_insert_with(before);
        }
    }

    /// Checks the offsets with which the leader has credited the follower since the last call.
    pub(super) fn check(&mut self, me: BrokerId, leader: &Broker) -> Result<(), Violation> {
        for (key, before) in &mut self.credited {
            let now = credited(leader, *key, me);
            if std::mem::replace(before, now) != now
                && let Some((epoch, offset)) = now
                && let Some(durable) = self.durable.get(&(*key, epoch))
                && offset > *durable
            {
                let what = format!(
                    "leader {} credits follower {me} with offset {offset} of {key:?} in epoch \
                     {epoch:?}, but only {durable} was durable",
                    leader.node_id
                );
                return Err(Violation::Answer { what });
            }
        }
        Ok(())
    }

    pub(super) fn note_request(&mut self, request: &FetchRequest, counts: &mut StreamCounts) {
        let Some(stream) = stream_of(request) else {
            counts.plain_fetches += 1;
            return;
        };
        for report in stream.reports {
            let key = (report.topic_id, report.partition);
            if self
                .open
                .get(&key)
                .is_some_and(|(_, last)| report.offset > *last)
            {
                self.open.remove(&key);
            }
        }
    }

    pub(super) fn note_response(
        &mut self,
        me: &Broker,
        response: &FetchResponse,
        counts: &mut StreamCounts,
    ) {
        for topic in &response.responses {
            for data in &topic.partitions {
                let key = (TopicId(topic.topic_id), data.partition_index);
                let tag = data.unknown_tagged_fields.get(&STREAM_POSITION_TAG);
                let Some(position) = tag.and_then(|bytes| StreamPosition::decode(bytes)) else {
                    continue;
                };
                counts.divergences += u64::from(data.diverging_epoch.end_offset >= 0);
                if data.records.as_ref().is_some_and(|bytes| !bytes.is_empty())
                    && let Some(FollowPositions { received, .. }) = positions(me, key)
                    && received.offset == position.offset
                {
                    let earlier = self
                        .open
                        .insert(key, (received.leader_epoch, received.offset));
                    counts.sent_ahead += u64::from(earlier.is_some());
                }
            }
        }
    }

    pub(super) fn count_cut_windows(&mut self, me: &Broker, counts: &mut StreamCounts) {
        self.open.retain(|key, (epoch, _)| {
            let partition = me.replicas.partitions.get_by_id(*key);
            let Some(marks) = partition.and_then(|partition| partition.marks().ok()) else {
                return false;
            };
            counts.cut_by_epochs += u64::from(marks.leader_epoch != *epoch);
            marks.leader_epoch == *epoch
        });
    }

    /// Plants a defect: the request reports records as durable that are only received.
    pub(super) fn report_received(&self, me: &Broker, request: &mut FetchRequest) {
        let Some(mut stream) = stream_of(request) else {
            return;
        };
        let report = |key: &Key| {
            let received = positions(me, *key)?.received;
            Some(DurableOffset {
                topic_id: key.0,
                partition: key.1,
                leader_epoch: received.leader_epoch,
                offset: received.offset,
                last_epoch: received.last_epoch,
                log_start_offset: received.log_start_offset,
            })
        };
        stream.reports.extend(self.open.keys().filter_map(report));
        let tags = &mut request.unknown_tagged_fields;
        tags.insert(STREAM_TAG as i32, stream.encode().into());
    }
}
