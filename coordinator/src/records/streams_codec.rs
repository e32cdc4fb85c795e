//! Encodes and decodes Kafka's StreamsGroup*Key and *Value schemas, each of which has a single
//! version. The log is untrusted, so allocations are bounded by the size of the record.
//!
//! Kafka's two tagged fields for topology descriptions are skipped, because no description is
//! stored here.

use bytes::{BufMut, Bytes, BytesMut};
use ottla_protocol::error::DecodeError;
use ottla_protocol::wire::{
    Reader, put_array_len, put_no_tags, put_nullable_string, put_string, put_unsigned_varint,
};

use super::consumer_codec::{
    decode_target_epoch, encode_target_epoch, key, numbers, put_numbers, put_strings, put_tagged,
    read, strings, value,
};
use super::{CurrentTasks, RecordError, StreamsEpochValue, StreamsRecord, TaskState};
use crate::command::{
    ByTask, Client, CopartitionGroup, Endpoint, InternalTopic, KeyValues, StreamsMemberMetadata,
    Subtopology, TaskSet, Tasks, Topology,
};

const GROUP_EPOCH: i16 = 17;
const MEMBER: i16 = 19;
const TARGET_EPOCH: i16 = 20;
const TARGET: i16 = 21;
const CURRENT: i16 = 22;
const TOPOLOGY: i16 = 23;

const VALIDATED_EPOCH_TAG: u32 = 0;
const CONFIGS_TAG: u32 = 1;
const ASSIGNMENT_EPOCHS_TAG: u32 = 0;

pub(super) fn is_key(version: i16) -> bool {
    matches!(version, GROUP_EPOCH | MEMBER..=TOPOLOGY)
}

pub(super) fn encode(group: &str, record: &StreamsRecord) -> (Bytes, Option<Bytes>) {
    let (version, member_id, value) = match record {
        StreamsRecord::GroupEpoch(it) => (GROUP_EPOCH, None, it.as_ref().map(encode_epoch)),
        StreamsRecord::Topology(it) => (TOPOLOGY, None, it.as_ref().map(encode_topology)),
        StreamsRecord::TargetEpoch(it) => {
            (TARGET_EPOCH, None, it.as_ref().map(encode_target_epoch))
        }
        StreamsRecord::Member { member_id, value } => {
            (MEMBER, Some(member_id), value.as_deref().map(encode_member))
        }
        StreamsRecord::Target { member_id, value } => {
            (TARGET, Some(member_id), value.as_ref().map(encode_target))
        }
        StreamsRecord::Current { member_id, value } => (
            CURRENT,
            Some(member_id),
            value.as_deref().map(encode_current),
        ),
    };
    (key(version, group, member_id.map(String::as_str)), value)
}

/// Decodes a record. `key` must be positioned after the group id.
pub(super) fn decode(
    version: i16,
    key: &mut Reader<'_>,
    value: Option<&[u8]>,
) -> Result<StreamsRecord, RecordError> {
    Ok(match version {
        GROUP_EPOCH => StreamsRecord::GroupEpoch(read(value, decode_epoch)?),
        TOPOLOGY => StreamsRecord::Topology(read(value, decode_topology)?),
        TARGET_EPOCH => StreamsRecord::TargetEpoch(read(value, decode_target_epoch)?),
        MEMBER => StreamsRecord::Member {
            member_id: key.string(false)?.to_owned(),
            value: read(value, decode_member)?.map(Box::new),
        },
        TARGET => StreamsRecord::Target {
            member_id: key.string(false)?.to_owned(),
            value: read(value, decode_target)?,
        },
        _ => StreamsRecord::Current {
            member_id: key.string(false)?.to_owned(),
            value: read(value, decode_current)?.map(Box::new),
        },
    })
}

/// Writes an array of structs that have no tagged fields.
fn put_structs<T>(buf: &mut BytesMut, items: &[T], put: impl Fn(&mut BytesMut, &T)) {
    put_array_len(buf, true, items.len());
    for item in items {
        put(buf, item);
        put_no_tags(buf, true);
    }
}

fn structs<T>(
    reader: &mut Reader<'_>,
    decode: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let mut items = Vec::new();
    for _ in 0..reader.array_len(true, 1)? {
        items.push(decode(reader)?);
        reader.skip_tagged_fields()?;
    }
    Ok(items)
}

fn string(reader: &mut Reader<'_>) -> Result<String, DecodeError> {
    Ok(reader.string(true)?.to_owned())
}

fn put_pairs(buf: &mut BytesMut, pairs: &[(String, String)]) {
    put_structs(buf, pairs, |buf, (key, value)| {
        put_string(buf, true, key);
        put_string(buf, true, value);
    });
}

fn pairs(reader: &mut Reader<'_>) -> Result<KeyValues, DecodeError> {
    structs(reader, |reader| Ok((string(reader)?, string(reader)?)))
}

/// Ends a value that has no tagged fields.
fn finish(mut buf: BytesMut) -> Bytes {
    put_no_tags(&mut buf, true);
    buf.freeze()
}

fn encode_epoch(epoch: &StreamsEpochValue) -> Bytes {
    let mut buf = value();
    buf.put_i32(epoch.epoch);
    buf.put_i64(epoch.metadata_hash);
    if epoch.validated_topology_epoch == -1 {
        put_unsigned_varint(&mut buf, 1);
    } else {
        for number in [2, VALIDATED_EPOCH_TAG, 4] {
            put_unsigned_varint(&mut buf, number);
        }
        buf.put_i32(epoch.validated_topology_epoch);
    }
    let mut configs = BytesMut::new();
    put_pairs(&mut configs, &epoch.assignment_configs);
    put_unsigned_varint(&mut buf, CONFIGS_TAG);
    put_unsigned_varint(&mut buf, u32::try_from(configs.len()).unwrap_or(u32::MAX));
    buf.put_slice(&configs);
    buf.freeze()
}

fn decode_epoch(reader: &mut Reader<'_>) -> Result<StreamsEpochValue, RecordError> {
    let mut epoch = StreamsEpochValue {
        epoch: reader.i32()?,
        metadata_hash: reader.i64()?,
        validated_topology_epoch: -1,
        assignment_configs: Vec::new(),
    };
    reader.tagged_fields(|tag, field| {
        match tag {
            VALIDATED_EPOCH_TAG => epoch.validated_topology_epoch = field.i32()?,
            CONFIGS_TAG => epoch.assignment_configs = pairs(field)?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(epoch)
}

fn encode_topology(topology: &Topology) -> Bytes {
    let mut buf = value();
    buf.put_i32(topology.epoch);
    put_structs(&mut buf, &topology.subtopologies, |buf, part| {
        put_string(buf, true, &part.id);
        put_strings(buf, &part.source_topics);
        put_strings(buf, &part.source_topic_regex);
        put_structs(buf, &part.changelog_topics, put_topic);
        put_strings(buf, &part.repartition_sink_topics);
        put_structs(buf, &part.repartition_source_topics, put_topic);
        put_structs(buf, &part.copartition_groups, |buf, group| {
            put_indexes(buf, &group.source_topics);
            put_indexes(buf, &group.source_topic_regex);
            put_indexes(buf, &group.repartition_source_topics);
        });
    });
    finish(buf)
}

fn put_topic(buf: &mut BytesMut, topic: &InternalTopic) {
    put_string(buf, true, &topic.name);
    buf.put_i32(topic.partitions);
    buf.put_i16(topic.replication_factor);
    put_pairs(buf, &topic.configs);
}

fn put_indexes(buf: &mut BytesMut, indexes: &[i16]) {
    put_array_len(buf, true, indexes.len());
    indexes.iter().for_each(|index| buf.put_i16(*index));
}

fn decode_topology(reader: &mut Reader<'_>) -> Result<Topology, RecordError> {
    let epoch = reader.i32()?;
    let subtopologies = structs(reader, |reader| {
        Ok(Subtopology {
            id: string(reader)?,
            source_topics: strings(reader)?,
            source_topic_regex: strings(reader)?,
            changelog_topics: structs(reader, topic)?,
            repartition_sink_topics: strings(reader)?,
            repartition_source_topics: structs(reader, topic)?,
            copartition_groups: structs(reader, |reader| {
                Ok(CopartitionGroup {
                    source_topics: indexes(reader)?,
                    source_topic_regex: indexes(reader)?,
                    repartition_source_topics: indexes(reader)?,
                })
            })?,
        })
    })?;
    reader.skip_tagged_fields()?;
    Ok(Topology {
        epoch,
        subtopologies,
    })
}

fn topic(reader: &mut Reader<'_>) -> Result<InternalTopic, DecodeError> {
    Ok(InternalTopic {
        name: string(reader)?,
        partitions: reader.i32()?,
        replication_factor: reader.i16()?,
        configs: pairs(reader)?,
    })
}

fn indexes(reader: &mut Reader<'_>) -> Result<Vec<i16>, DecodeError> {
    let count = reader.array_len(true, 2)?;
    (0..count).map(|_| reader.i16()).collect()
}

fn encode_member(member: &StreamsMemberMetadata) -> Bytes {
    let mut buf = value();
    put_nullable_string(&mut buf, true, member.instance_id.as_deref());
    put_nullable_string(&mut buf, true, member.rack_id.as_deref());
    put_string(&mut buf, true, &member.client.id);
    put_string(&mut buf, true, &member.client.host);
    buf.put_i32(member.rebalance_timeout_ms);
    buf.put_i32(member.topology_epoch);
    put_string(&mut buf, true, &member.process_id);
    buf.put_i8(if member.endpoint.is_some() { 1 } else { -1 });
    if let Some(endpoint) = &member.endpoint {
        put_string(&mut buf, true, &endpoint.host);
        buf.put_u16(endpoint.port);
        put_no_tags(&mut buf, true);
    }
    put_pairs(&mut buf, &member.client_tags);
    finish(buf)
}

fn decode_member(reader: &mut Reader<'_>) -> Result<StreamsMemberMetadata, RecordError> {
    let member = StreamsMemberMetadata {
        instance_id: reader.nullable_string(true)?.map(str::to_owned),
        rack_id: reader.nullable_string(true)?.map(str::to_owned),
        client: Client {
            id: string(reader)?,
            host: string(reader)?,
        },
        rebalance_timeout_ms: reader.i32()?,
        topology_epoch: reader.i32()?,
        process_id: string(reader)?,
        endpoint: endpoint(reader)?,
        client_tags: pairs(reader)?,
    };
    reader.skip_tagged_fields()?;
    Ok(member)
}

fn endpoint(reader: &mut Reader<'_>) -> Result<Option<Endpoint>, DecodeError> {
    if reader.i8()? < 0 {
        return Ok(None);
    }
    let endpoint = Endpoint {
        host: string(reader)?,
        port: reader.i16()?.cast_unsigned(),
    };
    reader.skip_tagged_fields()?;
    Ok(Some(endpoint))
}

/// Writes the three lists of tasks. The active tasks get their epochs from `current`, if given.
fn put_tasks(buf: &mut BytesMut, tasks: &Tasks, current: Option<&CurrentTasks>) {
    for (set, current) in tasks.roles().into_iter().zip([current, None, None]) {
        put_array_len(buf, true, set.by_subtopology().len());
        for (id, partitions) in set.by_subtopology() {
            put_string(buf, true, id);
            put_numbers(buf, &Vec::from_iter(partitions.iter().copied()));
            let Some(current) = current else {
                put_no_tags(buf, true);
                continue;
            };
            let epoch = |partition: &i32| current.assigned_at((id, *partition)).unwrap_or(0);
            let mut epochs = BytesMut::new();
            put_numbers(&mut epochs, &Vec::from_iter(partitions.iter().map(epoch)));
            put_tagged(buf, &epochs);
        }
    }
}

/// Reads a list of tasks, and calls `note` with each subtopology's id, partitions and epochs.
fn task_set(
    reader: &mut Reader<'_>,
    mut note: impl FnMut(&str, &[i32], &[i32]),
) -> Result<TaskSet, DecodeError> {
    let mut set = TaskSet::default();
    for _ in 0..reader.array_len(true, 3)? {
        let id = reader.string(true)?;
        let partitions = numbers(reader)?;
        let mut epochs = Vec::new();
        reader.tagged_fields(|tag, field| {
            if tag == ASSIGNMENT_EPOCHS_TAG {
                epochs = numbers(field)?;
            }
            Ok(())
        })?;
        note(id, &partitions, &epochs);
        set.add(id, partitions);
    }
    Ok(set)
}

fn tasks(
    reader: &mut Reader<'_>,
    note_active: impl FnMut(&str, &[i32], &[i32]),
) -> Result<Tasks, DecodeError> {
    Ok(Tasks {
        active: task_set(reader, note_active)?,
        standby: task_set(reader, |_, _, _| {})?,
        warmup: task_set(reader, |_, _, _| {})?,
    })
}

fn encode_target(target: &Tasks) -> Bytes {
    let mut buf = value();
    put_tasks(&mut buf, target, None);
    finish(buf)
}

fn decode_target(reader: &mut Reader<'_>) -> Result<Tasks, RecordError> {
    let target = tasks(reader, |_, _, _| {})?;
    reader.skip_tagged_fields()?;
    Ok(target)
}

fn encode_current(current: &CurrentTasks) -> Bytes {
    let mut buf = value();
    buf.put_i32(current.epoch);
    buf.put_i32(current.previous_epoch);
    buf.put_i8(current.state as i8);
    put_tasks(&mut buf, &current.assigned, Some(current));
    put_tasks(&mut buf, &current.revoking, Some(current));
    finish(buf)
}

fn decode_current(reader: &mut Reader<'_>) -> Result<CurrentTasks, RecordError> {
    let epoch = reader.i32()?;
    let previous_epoch = reader.i32()?;
    let state = match reader.i8()? {
        1 => TaskState::Stable,
        3 => TaskState::Unreleased,
        // A member in a state of a newer coordinator must confirm its tasks before it continues.
        _ => TaskState::Unrevoked,
    };
    let mut assigned_at = ByTask::new();
    // Kafka 4.1 stored no epochs, so its tasks count as assigned at the member's epoch.
    let mut note = |id: &str, partitions: &[i32], epochs: &[i32]| {
        if !partitions.is_empty() {
            let epochs = epochs
                .iter()
                .copied()
                .chain(std::iter::repeat(epoch.max(0)));
            let known = assigned_at.entry(id.to_owned()).or_default();
            known.extend(partitions.iter().copied().zip(epochs));
        }
    };
    let assigned = tasks(reader, &mut note)?;
    let revoking = tasks(reader, &mut note)?;
    reader.skip_tagged_fields()?;
    Ok(CurrentTasks {
        epoch,
        previous_epoch,
        state,
        assigned,
        revoking,
        assigned_at,
    })
}
