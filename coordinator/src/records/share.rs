//! The records of a share group: its epochs, three records per member, and the partitions that have
//! a state at the share coordinator. This file also encodes and decodes Kafka's ShareGroup*Key and
//! *Value schemas, each of which has a single version.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use ottla_protocol::types::TopicId;
use ottla_protocol::wire::{Reader, put_array_len, put_no_tags, put_nullable_string, put_string};

use super::consumer_codec::{
    TOPIC_MIN_BYTES, decode_target, decode_target_epoch, encode_target, encode_target_epoch, key,
    numbers, put_numbers, put_strings, put_topics, read, strings, value,
};
use super::{GroupEpochValue, RecordError, TargetEpochValue};
use crate::command::{Client, TopicPartitions};

const MEMBER: i16 = 10;
const GROUP_EPOCH: i16 = 11;
const TARGET_EPOCH: i16 = 12;
const TARGET: i16 = 13;
const CURRENT: i16 = 14;
const STATES: i16 = 15;

/// The only state of a member, because it never has to revoke partitions.
const STABLE: i8 = 0;

/// One record; a value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareGroupRecord {
    /// A member's subscription and client details (Kafka's ShareGroupMemberMetadata).
    Member {
        member_id: String,
        value: Option<ShareMemberValue>,
    },
    /// The group epoch (ShareGroupMetadata).
    GroupEpoch(Option<GroupEpochValue>),
    /// The epoch of the target assignment (ShareGroupTargetAssignmentMetadata).
    TargetEpoch(Option<TargetEpochValue>),
    /// A member's target assignment (ShareGroupTargetAssignmentMember).
    Target {
        member_id: String,
        value: Option<Vec<TopicPartitions>>,
    },
    /// A member's current assignment (ShareGroupCurrentMemberAssignment).
    Current {
        member_id: String,
        value: Option<ShareCurrentValue>,
    },
    /// The partitions that have a stored state (ShareGroupStatePartitionMetadata).
    States(Option<StatePartitions>),
}

impl ShareGroupRecord {
    pub fn is_tombstone(&self) -> bool {
        match self {
            ShareGroupRecord::Member { value, .. } => value.is_none(),
            ShareGroupRecord::GroupEpoch(value) => value.is_none(),
            ShareGroupRecord::TargetEpoch(value) => value.is_none(),
            ShareGroupRecord::Target { value, .. } => value.is_none(),
            ShareGroupRecord::Current { value, .. } => value.is_none(),
            ShareGroupRecord::States(value) => value.is_none(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareMemberValue {
    pub rack_id: Option<String>,
    pub client: Client,
    pub subscribed_topic_names: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareCurrentValue {
    pub epoch: i32,
    pub previous_epoch: i32,
    pub assigned: Vec<TopicPartitions>,
}

/// What the group knows about its states at the share coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatePartitions {
    /// The partitions that may have a state. They are not assigned yet.
    pub initializing: BTreeMap<TopicId, NamedPartitions>,
    /// The partitions that have a state.
    pub initialized: BTreeMap<TopicId, NamedPartitions>,
    /// The names of the topics whose deletion of states has begun and was not confirmed.
    pub deleting: BTreeMap<TopicId, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamedPartitions {
    pub topic: String,
    pub partitions: BTreeSet<i32>,
}

pub(super) fn is_key(version: i16) -> bool {
    matches!(version, MEMBER..=STATES)
}

pub(super) fn encode(group: &str, record: &ShareGroupRecord) -> (Bytes, Option<Bytes>) {
    let (version, member_id, value) = match record {
        ShareGroupRecord::Member { member_id, value } => {
            (MEMBER, Some(member_id), value.as_ref().map(encode_member))
        }
        ShareGroupRecord::GroupEpoch(value) => {
            (GROUP_EPOCH, None, value.as_ref().map(encode_group_epoch))
        }
        ShareGroupRecord::TargetEpoch(value) => {
            (TARGET_EPOCH, None, value.as_ref().map(encode_target_epoch))
        }
        ShareGroupRecord::Target { member_id, value } => {
            (TARGET, Some(member_id), value.as_deref().map(encode_target))
        }
        ShareGroupRecord::Current { member_id, value } => {
            (CURRENT, Some(member_id), value.as_ref().map(encode_current))
        }
        ShareGroupRecord::States(value) => (STATES, None, value.as_ref().map(encode_states)),
    };
    (key(version, group, member_id.map(String::as_str)), value)
}

/// Decodes a record. `key` must be positioned after the group id.
pub(super) fn decode(
    version: i16,
    key: &mut Reader<'_>,
    value: Option<&[u8]>,
) -> Result<ShareGroupRecord, RecordError> {
    Ok(match version {
        MEMBER => ShareGroupRecord::Member {
            member_id: key.string(false)?.to_owned(),
            value: read(value, decode_member)?,
        },
        GROUP_EPOCH => ShareGroupRecord::GroupEpoch(read(value, decode_group_epoch)?),
        TARGET_EPOCH => ShareGroupRecord::TargetEpoch(read(value, decode_target_epoch)?),
        TARGET => ShareGroupRecord::Target {
            member_id: key.string(false)?.to_owned(),
            value: read(value, decode_target)?,
        },
        CURRENT => ShareGroupRecord::Current {
            member_id: key.string(false)?.to_owned(),
            value: read(value, decode_current)?,
        },
        _ => ShareGroupRecord::States(read(value, decode_states)?),
    })
}

fn encode_member(member: &ShareMemberValue) -> Bytes {
    let mut buf = value();
    put_nullable_string(&mut buf, true, member.rack_id.as_deref());
    put_string(&mut buf, true, &member.client.id);
    put_string(&mut buf, true, &member.client.host);
    put_strings(&mut buf, &member.subscribed_topic_names);
    put_no_tags(&mut buf, true);
    buf.freeze()
}

fn decode_member(reader: &mut Reader<'_>) -> Result<ShareMemberValue, RecordError> {
    let member = ShareMemberValue {
        rack_id: reader.nullable_string(true)?.map(str::to_owned),
        client: Client {
            id: reader.string(true)?.to_owned(),
            host: reader.string(true)?.to_owned(),
        },
        subscribed_topic_names: strings(reader)?,
    };
    reader.skip_tagged_fields()?;
    Ok(member)
}

fn encode_group_epoch(epoch: &GroupEpochValue) -> Bytes {
    let mut buf = value();
    buf.put_i32(epoch.epoch);
    buf.put_i64(epoch.metadata_hash);
    put_no_tags(&mut buf, true);
    buf.freeze()
}

fn decode_group_epoch(reader: &mut Reader<'_>) -> Result<GroupEpochValue, RecordError> {
    let epoch = GroupEpochValue {
        epoch: reader.i32()?,
        metadata_hash: reader.i64()?,
    };
    reader.skip_tagged_fields()?;
    Ok(epoch)
}

fn encode_current(current: &ShareCurrentValue) -> Bytes {
    let mut buf = value();
    buf.put_i32(current.epoch);
    buf.put_i32(current.previous_epoch);
    buf.put_i8(STABLE);
    put_topics(&mut buf, &current.assigned);
    put_no_tags(&mut buf, true);
    buf.freeze()
}

fn decode_current(reader: &mut Reader<'_>) -> Result<ShareCurrentValue, RecordError> {
    let epoch = reader.i32()?;
    let previous_epoch = reader.i32()?;
    let _state = reader.i8()?;
    Ok(ShareCurrentValue {
        epoch,
        previous_epoch,
        // The rest of the value has the form of a target assignment.
        assigned: decode_target(reader)?,
    })
}

fn encode_states(states: &StatePartitions) -> Bytes {
    let put_topic = |buf: &mut BytesMut, id: &TopicId, name: &str| {
        buf.put_slice(id.0.as_bytes());
        put_string(buf, true, name);
    };
    let mut buf = value();
    for topics in [&states.initializing, &states.initialized] {
        put_array_len(&mut buf, true, topics.len());
        for (id, named) in topics {
            put_topic(&mut buf, id, &named.topic);
            put_numbers(&mut buf, &Vec::from_iter(named.partitions.iter().copied()));
            put_no_tags(&mut buf, true);
        }
    }
    put_array_len(&mut buf, true, states.deleting.len());
    for (id, name) in &states.deleting {
        put_topic(&mut buf, id, name);
        put_no_tags(&mut buf, true);
    }
    put_no_tags(&mut buf, true);
    buf.freeze()
}

fn decode_states(reader: &mut Reader<'_>) -> Result<StatePartitions, RecordError> {
    let mut states = StatePartitions::default();
    for topics in [&mut states.initializing, &mut states.initialized] {
        for _ in 0..reader.array_len(true, TOPIC_MIN_BYTES)? {
            let id = reader.topic_id()?;
            let topic = reader.string(true)?.to_owned();
            let partitions = numbers(reader)?.into_iter().collect();
            topics.insert(id, NamedPartitions { topic, partitions });
            reader.skip_tagged_fields()?;
        }
    }
    for _ in 0..reader.array_len(true, TOPIC_MIN_BYTES)? {
        let id = reader.topic_id()?;
        states.deleting.insert(id, reader.string(true)?.to_owned());
        reader.skip_tagged_fields()?;
    }
    reader.skip_tagged_fields()?;
    Ok(states)
}
