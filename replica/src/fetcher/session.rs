//! The follower's side of a fetch session: which partitions the leader has, how many responses it
//! owes, and the requests that tell it about changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;
use ottla_controller::record::BrokerEpoch;
use ottla_protocol::fetch_stream::{DurableOffset, StreamRequest};
use ottla_protocol::messages::fetch_request::{
    FetchPartition, FetchTopic, ForgottenTopic, ReplicaState,
};
use ottla_protocol::messages::{BrokerId as WireBrokerId, FetchRequest};
use ottla_protocol::private_tags::{OBJECTIONS_TAG, STREAM_TAG};
use ottla_protocol::types::{BrokerId, TopicId};

use super::followed::{Cursor, Followed};
use crate::following::Key;
use crate::partition::{FollowFrom, FollowPositions};

/// A request to send.
#[derive(Debug)]
pub struct Outgoing {
    pub request: FetchRequest,
    pub has_response: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Mode {
    /// The session has one request at a time, and its fetch offsets are the acknowledgements.
    #[default]
    Fetches,
    /// The first request has asked for a stream, and is not answered yet.
    Offered,
    /// The leader has not confirmed the stream, so the session works like `Fetches`.
    Declined,
    Stream,
}

/// What the next request tells the leader.
#[derive(Default)]
pub(super) struct Changes {
    listed: Vec<(Key, FollowFrom)>,
    forgotten: Vec<Key>,
    reports: Vec<DurableOffset>,
    objections: Vec<u8>,
}

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        self.listed.is_empty() && self.forgotten.is_empty() && self.reports.is_empty()
    }
}

/// The fields that every request has.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) max_wait_ms: u64,
    pub(super) max_bytes: u64,
    pub(super) partition_max_bytes: u64,
}

#[derive(Default)]
pub(super) struct Session {
    pub(super) id: i32,
    /// The session epoch of the next request; 0 starts a new session.
    pub(super) epoch: i32,
    pub(super) mode: Mode,
    /// Whether the leader may park the last request.
    pub(super) may_be_parked: bool,
    /// This broker's epoch in the last request.
    pub(super) broker_epoch: Option<BrokerEpoch>,
    /// The partitions that the leader has in the session.
    pub(super) listed: BTreeSet<Key>,
    /// The number of responses that the leader owes.
    pub(super) in_flight: u64,
    /// The time at which the last request was sent.
    pub(super) asked_at: Option<Instant>,
    /// The time since which the leader has owed a response without sending one.
    pub(super) waiting_since: Option<Instant>,
}

impl Session {
    pub(super) fn forget(&mut self, key: Key, changes: &mut Changes) {
        if self.listed.remove(&key) {
            changes.forgotten.push(key);
        }
    }

    /// Adds what the leader does not know of a partition to the next request. Only a durable
    /// position is listed, because every leader takes a fetch offset as an acknowledgement.
    pub(super) fn update(
        &mut self,
        followed: &mut Followed,
        FollowPositions { received, durable }: FollowPositions,
        changes: &mut Changes,
        now: Instant,
    ) {
        let key = followed.partition.key();
        let continues = |cursor: &Cursor| {
            let next = cursor.next;
            (next.leader_epoch, next.offset) == (received.leader_epoch, received.offset)
        };
        match &mut followed.cursor {
            Some(cursor) if self.mode == Mode::Stream && continues(cursor) => {
                cursor.next = received;
                if durable != cursor.reported && durable.offset >= cursor.reported.offset {
                    cursor.reported = durable;
                    cursor.reported_at = now;
                    changes.reports.push(DurableOffset {
                        topic_id: key.0,
                        partition: key.1,
                        leader_epoch: durable.leader_epoch,
                        offset: durable.offset,
                        last_epoch: durable.last_epoch,
                        log_start_offset: durable.log_start_offset,
                    });
                }
            }
            Some(cursor) if cursor.next == received => {}
            cursor if durable == received => {
                *cursor = Some(Cursor {
                    listed_in: self.epoch,
                    next: durable,
                    reported: durable,
                    reported_at: now,
                });
                self.listed.insert(key);
                changes.listed.push((key, durable));
                if let Some(objection) = followed.objection {
                    objection.put(&mut changes.objections);
                }
            }
            cursor => {
                *cursor = None;
                self.forget(key, changes);
            }
        }
    }

    /// Builds the next request. Only a stream has requests without a response.
    pub(super) fn request(
        &mut self,
        (me, broker_epoch): (BrokerId, BrokerEpoch),
        changes: Changes,
        limits: Limits,
        has_response: bool,
        now: Instant,
    ) -> Outgoing {
        let mut tags = BTreeMap::new();
        if !changes.objections.is_empty() {
            tags.insert(OBJECTIONS_TAG as i32, Bytes::from(changes.objections));
        }
        if matches!(self.mode, Mode::Offered | Mode::Stream) {
            let stream = StreamRequest {
                is_credit: has_response,
                reports: changes.reports,
            };
            tags.insert(STREAM_TAG as i32, Bytes::from(stream.encode()));
        }
        let replica = ReplicaState::default()
            .with_replica_id(WireBrokerId(me.0))
            .with_replica_epoch(broker_epoch.0);
        let request = FetchRequest::default()
            .with_unknown_tagged_fields(tags)
            .with_replica_state(replica)
            .with_max_wait_ms(limit(limits.max_wait_ms))
            .with_min_bytes(1)
            .with_max_bytes(limit(limits.max_bytes))
            .with_session_id(self.id)
            .with_session_epoch(self.epoch)
            .with_topics(topics(changes.listed, limit(limits.partition_max_bytes)))
            .with_forgotten_topics_data(forgotten(changes.forgotten));
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        self.may_be_parked = limits.max_wait_ms > 0;
        self.broker_epoch = Some(broker_epoch);
        self.asked_at = Some(now);
        if has_response {
            self.in_flight += 1;
            self.waiting_since.get_or_insert(now);
        }
        Outgoing {
            request,
            has_response,
        }
    }
}

fn limit(value: u64) -> i32 {
    i32::try_from(value).unwrap_or(i32::MAX)
}

fn topics(listed: Vec<(Key, FollowFrom)>, max_bytes: i32) -> Vec<FetchTopic> {
    let mut topics = BTreeMap::<TopicId, Vec<FetchPartition>>::new();
    for (key, from) in listed {
        let asked = FetchPartition::default()
            .with_partition(key.1)
            .with_current_leader_epoch(from.leader_epoch.0)
            .with_fetch_offset(from.offset.0)
            .with_last_fetched_epoch(from.last_epoch.0)
            .with_log_start_offset(from.log_start_offset.0)
            .with_partition_max_bytes(max_bytes);
        topics.entry(key.0).or_default().push(asked);
    }
    let topic = |(id, partitions): (TopicId, _)| {
        FetchTopic::default()
            .with_topic_id(id.0)
            .with_partitions(partitions)
    };
    topics.into_iter().map(topic).collect()
}

fn forgotten(keys: Vec<Key>) -> Vec<ForgottenTopic> {
    let mut topics = BTreeMap::<TopicId, Vec<i32>>::new();
    for (topic, partition) in keys {
        topics.entry(topic).or_default().push(partition);
    }
    let topic = |(id, partitions): (TopicId, _)| {
        ForgottenTopic::default()
            .with_topic_id(id.0)
            .with_partitions(partitions)
    };
    topics.into_iter().map(topic).collect()
}
