//! The binary encoding of metadata records. A record is `[version u8][type u8][body]`. A batch, the
//! payload of one Raft entry, is `[format u8][count varint]` followed by `[length varint][record]`
//! for each record.
//!
//! Numbers are big-endian, lengths are unsigned varints, and an optional value has a presence byte.
//! Decoding allocates only as much as the input can hold, never panics, and rejects anything
//! unknown: a node that encounters a record of a later release must stop rather than diverge.
//! Released encodings stay readable forever (`tests/golden`), so changing a body requires a new
//! version of that type and a new arm in `decode_record`.

mod security;

use std::sync::Arc;

use ottla_protocol::types::{BrokerId, LeaderEpoch, ProducerId, TopicId};
use uuid::Uuid;

use super::{
    BrokerEndpoint, BrokerEpoch, BrokerRegistrationRecord, ConfigResource, FeatureRange,
    MetadataRecord, PartitionChangeRecord, PartitionEpoch, PartitionRecord, RemovedReplica,
    UnsafeElection,
};

const BATCH_FORMAT: u8 = 1;
const RECORD_VERSION: u8 = 1;
/// The record version for partitions that are being reassigned or have an ELR.
const PARTITION_EXTENDED: u8 = 2;

const CLUSTER: u8 = 1;
const FEATURE: u8 = 2;
const BROKER_REGISTRATION: u8 = 3;
const BROKER_UNREGISTERED: u8 = 4;
const LEADER_EPOCHS_BUMPED: u8 = 5;
const TOPIC: u8 = 6;
const REMOVE_TOPIC: u8 = 7;
const PARTITION: u8 = 8;
const PARTITION_CHANGE: u8 = 9;
const CONFIG: u8 = 10;
const PRODUCER_IDS: u8 = 11;
const BROKER_FENCING: u8 = 12;
const ACL: u8 = 13;
const REMOVE_ACL: u8 = 14;
const SCRAM: u8 = 15;
const TOKEN: u8 = 16;
const QUOTA: u8 = 17;
const REMOVALS: u8 = 18;
const UNSAFE_ELECTION: u8 = 19;

const RESOURCE_TOPIC: u8 = 2;
const RESOURCE_BROKER: u8 = 4;
const RESOURCE_BROKER_DEFAULT: u8 = 5;
const RESOURCE_GROUP: u8 = 32;

/// The reason why bytes cannot be decoded as metadata records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("record batch of format {0}, this release reads format {BATCH_FORMAT}")]
    UnknownFormat(u8),
    #[error("metadata record of type {record_type} version {version} is not known to this release")]
    UnknownRecord { record_type: u8, version: u8 },
    #[error("metadata record ends early")]
    Truncated,
    #[error("metadata record has {0} bytes too many")]
    TrailingBytes(usize),
    #[error("metadata record holds an impossible value for {0}")]
    InvalidValue(&'static str),
}

/// Encodes the records as one entry of the metadata log.
pub fn encode_batch(records: &[MetadataRecord]) -> Vec<u8> {
    let mut out = vec![BATCH_FORMAT];
    put_varint(&mut out, records.len() as u64);
    let mut scratch = Vec::new();
    for record in records {
        scratch.clear();
        encode_record(&mut scratch, record);
        put_varint(&mut out, scratch.len() as u64);
        out.extend_from_slice(&scratch);
    }
    out
}

/// Decodes the records of one entry of the metadata log.
pub fn decode_batch(bytes: &[u8]) -> Result<Vec<MetadataRecord>, RecordError> {
    let mut reader = Reader { bytes };
    let format = reader.u8()?;
    if format != BATCH_FORMAT {
        return Err(RecordError::UnknownFormat(format));
    }
    // A record is at least its length, version and type.
    let count = reader.count(3)?;
    let mut records = Vec::with_capacity(count);
    for _ in 0..count {
        let length = reader.count(1)?;
        records.push(decode_record(reader.take(length)?)?);
    }
    reader.end()?;
    Ok(records)
}

fn encode_record(out: &mut Vec<u8>, record: &MetadataRecord) {
    out.push(version(record));
    match record {
        MetadataRecord::Cluster { cluster_id } => {
            out.push(CLUSTER);
            put_str(out, cluster_id);
        }
        MetadataRecord::Feature { name, level, epoch } => {
            out.push(FEATURE);
            put_str(out, name);
            out.extend_from_slice(&level.to_be_bytes());
            out.extend_from_slice(&epoch.to_be_bytes());
        }
        MetadataRecord::BrokerRegistration(r) => encode_registration(out, r),
        MetadataRecord::BrokerUnregistered { broker_id } => {
            put_about_broker(out, BROKER_UNREGISTERED, *broker_id);
        }
        MetadataRecord::BrokerFencing { broker_id, fenced } => {
            put_about_broker(out, BROKER_FENCING, *broker_id);
            out.push(u8::from(*fenced));
        }
        MetadataRecord::LeaderEpochsBumped { broker_id } => {
            put_about_broker(out, LEADER_EPOCHS_BUMPED, *broker_id);
        }
        MetadataRecord::Topic { topic_id, name } => {
            out.push(TOPIC);
            out.extend_from_slice(topic_id.0.as_bytes());
            put_str(out, name);
        }
        MetadataRecord::RemoveTopic { topic_id } => {
            out.push(REMOVE_TOPIC);
            out.extend_from_slice(topic_id.0.as_bytes());
        }
        MetadataRecord::Partition(r) => encode_partition(out, r),
        MetadataRecord::PartitionChange(r) => encode_partition_change(out, r),
        MetadataRecord::UnsafeElection {
            topic_id,
            partition,
            election,
        } => encode_unsafe_election(out, *topic_id, *partition, *election),
        MetadataRecord::Config {
            resource,
            name,
            value,
        } => {
            out.push(CONFIG);
            encode_resource(out, resource);
            put_str(out, name);
            put_option(out, value.as_ref(), |out, value| put_str(out, value));
        }
        MetadataRecord::ProducerIds { next_producer_id } => {
            out.push(PRODUCER_IDS);
            out.extend_from_slice(&next_producer_id.0.to_be_bytes());
        }
        MetadataRecord::Security(record) => security::encode(out, record),
        MetadataRecord::Removals { topics, replicas } => encode_removals(out, topics, replicas),
    }
}

/// Returns the version to encode the record with. A record that an earlier release could not
/// represent gets a version that such a release rejects.
fn version(record: &MetadataRecord) -> u8 {
    let is_extended = match record {
        MetadataRecord::Partition(r) => {
            !(r.elr.is_empty() && r.adding.is_empty() && r.removing.is_empty())
        }
        MetadataRecord::PartitionChange(r) => !r.elr.is_empty(),
        _ => false,
    };
    match is_extended {
        true => PARTITION_EXTENDED,
        false => RECORD_VERSION,
    }
}

fn decode_record(bytes: &[u8]) -> Result<MetadataRecord, RecordError> {
    let mut reader = Reader { bytes };
    let version = reader.u8()?;
    let record_type = reader.u8()?;
    let is_partition = matches!(record_type, PARTITION | PARTITION_CHANGE);
    let is_extended = is_partition && version == PARTITION_EXTENDED;
    if version != RECORD_VERSION && !is_extended {
        return Err(RecordError::UnknownRecord {
            record_type,
            version,
        });
    }
    let r = &mut reader;
    let record = match record_type {
        CLUSTER => MetadataRecord::Cluster {
            cluster_id: r.str()?,
        },
        FEATURE => MetadataRecord::Feature {
            name: r.str()?,
            level: r.i16()?,
            epoch: r.i64()?,
        },
        BROKER_REGISTRATION => MetadataRecord::BrokerRegistration(decode_registration(r)?),
        BROKER_UNREGISTERED => MetadataRecord::BrokerUnregistered {
            broker_id: r.broker_id()?,
        },
        BROKER_FENCING => MetadataRecord::BrokerFencing {
            broker_id: r.broker_id()?,
            fenced: r.bool("fenced")?,
        },
        LEADER_EPOCHS_BUMPED => MetadataRecord::LeaderEpochsBumped {
            broker_id: r.broker_id()?,
        },
        TOPIC => MetadataRecord::Topic {
            topic_id: r.topic_id()?,
            name: r.str()?,
        },
        REMOVE_TOPIC => MetadataRecord::RemoveTopic {
            topic_id: r.topic_id()?,
        },
        PARTITION => MetadataRecord::Partition(decode_partition(r, is_extended)?),
        PARTITION_CHANGE => MetadataRecord::PartitionChange(decode_change(r, is_extended)?),
        UNSAFE_ELECTION => decode_unsafe_election(r)?,
        CONFIG => MetadataRecord::Config {
            resource: decode_resource(r)?,
            name: r.str()?,
            value: r.option(Reader::str)?,
        },
        PRODUCER_IDS => MetadataRecord::ProducerIds {
            next_producer_id: ProducerId(r.i64()?),
        },
        REMOVALS => decode_removals(r)?,
        _ => MetadataRecord::Security(security::decode(r, record_type)?),
    };
    reader.end()?;
    Ok(record)
}

fn encode_unsafe_election(
    out: &mut Vec<u8>,
    id: TopicId,
    partition: i32,
    election: UnsafeElection,
) {
    out.push(UNSAFE_ELECTION);
    out.extend_from_slice(id.0.as_bytes());
    out.extend_from_slice(&partition.to_be_bytes());
    out.extend_from_slice(&election.leader_epoch.0.to_be_bytes());
    out.push(u8::from(election.is_unclean));
}

fn decode_unsafe_election(r: &mut Reader<'_>) -> Result<MetadataRecord, RecordError> {
    Ok(MetadataRecord::UnsafeElection {
        topic_id: r.topic_id()?,
        partition: r.partition()?,
        election: UnsafeElection {
            leader_epoch: LeaderEpoch(r.i32()?),
            is_unclean: r.bool("is_unclean")?,
        },
    })
}

fn encode_registration(out: &mut Vec<u8>, r: &BrokerRegistrationRecord) {
    out.push(BROKER_REGISTRATION);
    out.extend_from_slice(&r.broker_id.0.to_be_bytes());
    out.extend_from_slice(&r.broker_epoch.0.to_be_bytes());
    out.extend_from_slice(r.incarnation_id.as_bytes());
    put_varint(out, r.endpoints.len() as u64);
    for endpoint in &r.endpoints {
        put_str(out, &endpoint.listener);
        put_str(out, &endpoint.host);
        out.extend_from_slice(&endpoint.port.to_be_bytes());
        out.extend_from_slice(&endpoint.security_protocol.to_be_bytes());
    }
    put_varint(out, r.features.len() as u64);
    for feature in &r.features {
        put_str(out, &feature.name);
        out.extend_from_slice(&feature.min.to_be_bytes());
        out.extend_from_slice(&feature.max.to_be_bytes());
    }
    put_option(out, r.rack.as_ref(), |out, rack| put_str(out, rack));
    put_varint(out, r.log_dirs.len() as u64);
    for directory in &r.log_dirs {
        out.extend_from_slice(directory.as_bytes());
    }
    out.push(u8::from(r.fenced));
}

fn decode_registration(r: &mut Reader<'_>) -> Result<BrokerRegistrationRecord, RecordError> {
    let broker_id = r.broker_id()?;
    let broker_epoch = BrokerEpoch(r.i64()?);
    let incarnation_id = r.uuid()?;
    let count = r.count(6)?;
    let mut endpoints = Vec::with_capacity(count);
    for _ in 0..count {
        endpoints.push(BrokerEndpoint {
            listener: r.str()?,
            host: r.str()?,
            port: r.u16()?,
            security_protocol: r.i16()?,
        });
    }
    let count = r.count(5)?;
    let mut features = Vec::with_capacity(count);
    for _ in 0..count {
        features.push(FeatureRange {
            name: r.str()?,
            min: r.i16()?,
            max: r.i16()?,
        });
    }
    let rack = r.option(Reader::str)?;
    let count = r.count(16)?;
    let mut log_dirs = Vec::with_capacity(count);
    for _ in 0..count {
        log_dirs.push(r.uuid()?);
    }
    let fenced = r.bool("fenced")?;
    Ok(BrokerRegistrationRecord {
        broker_id,
        broker_epoch,
        incarnation_id,
        endpoints,
        features,
        rack,
        log_dirs,
        fenced,
    })
}

fn encode_partition(out: &mut Vec<u8>, r: &PartitionRecord) {
    out.push(PARTITION);
    out.extend_from_slice(r.topic_id.0.as_bytes());
    out.extend_from_slice(&r.partition.to_be_bytes());
    put_brokers(out, &r.replicas);
    put_brokers(out, &r.isr);
    out.extend_from_slice(&r.leader.0.to_be_bytes());
    out.extend_from_slice(&r.leader_epoch.0.to_be_bytes());
    out.extend_from_slice(&r.partition_epoch.0.to_be_bytes());
    if !(r.elr.is_empty() && r.adding.is_empty() && r.removing.is_empty()) {
        put_brokers(out, &r.elr);
        put_brokers(out, &r.adding);
        put_brokers(out, &r.removing);
    }
}

fn decode_partition(r: &mut Reader<'_>, is_extended: bool) -> Result<PartitionRecord, RecordError> {
    let mut record = PartitionRecord {
        topic_id: r.topic_id()?,
        partition: r.partition()?,
        replicas: r.brokers()?,
        isr: r.brokers()?,
        elr: Vec::new(),
        adding: Vec::new(),
        removing: Vec::new(),
        leader: r.broker_id()?,
        leader_epoch: LeaderEpoch(r.i32()?),
        partition_epoch: PartitionEpoch(r.i32()?),
    };
    if is_extended {
        (record.elr, record.adding, record.removing) = (r.brokers()?, r.brokers()?, r.brokers()?);
    }
    Ok(record)
}

fn encode_partition_change(out: &mut Vec<u8>, r: &PartitionChangeRecord) {
    out.push(PARTITION_CHANGE);
    out.extend_from_slice(r.topic_id.0.as_bytes());
    out.extend_from_slice(&r.partition.to_be_bytes());
    put_brokers(out, &r.isr);
    out.extend_from_slice(&r.leader.0.to_be_bytes());
    out.extend_from_slice(&r.leader_epoch.0.to_be_bytes());
    out.extend_from_slice(&r.partition_epoch.0.to_be_bytes());
    if !r.elr.is_empty() {
        put_brokers(out, &r.elr);
    }
}

fn decode_change(
    r: &mut Reader<'_>,
    is_extended: bool,
) -> Result<PartitionChangeRecord, RecordError> {
    let mut record = PartitionChangeRecord {
        topic_id: r.topic_id()?,
        partition: r.partition()?,
        isr: r.brokers()?,
        elr: Vec::new(),
        leader: r.broker_id()?,
        leader_epoch: LeaderEpoch(r.i32()?),
        partition_epoch: PartitionEpoch(r.i32()?),
    };
    if is_extended {
        record.elr = r.brokers()?;
    }
    Ok(record)
}

fn encode_removals(out: &mut Vec<u8>, topics: &[TopicId], replicas: &[RemovedReplica]) {
    out.push(REMOVALS);
    put_varint(out, topics.len() as u64);
    for topic_id in topics {
        out.extend_from_slice(topic_id.0.as_bytes());
    }
    put_varint(out, replicas.len() as u64);
    for replica in replicas {
        out.extend_from_slice(replica.topic_id.0.as_bytes());
        out.extend_from_slice(&replica.partition.to_be_bytes());
        out.extend_from_slice(&replica.broker_id.0.to_be_bytes());
        out.extend_from_slice(&replica.leader_epoch.0.to_be_bytes());
    }
}

fn decode_removals(r: &mut Reader<'_>) -> Result<MetadataRecord, RecordError> {
    let count = r.count(16)?;
    let topics = (0..count).map(|_| r.topic_id()).collect::<Result<_, _>>()?;
    let count = r.count(28)?;
    let mut replicas = Vec::with_capacity(count);
    for _ in 0..count {
        replicas.push(RemovedReplica {
            topic_id: r.topic_id()?,
            partition: r.partition()?,
            broker_id: r.broker_id()?,
            leader_epoch: LeaderEpoch(r.i32()?),
        });
    }
    Ok(MetadataRecord::Removals { topics, replicas })
}

fn encode_resource(out: &mut Vec<u8>, resource: &ConfigResource) {
    match resource {
        ConfigResource::Topic(name) => {
            out.push(RESOURCE_TOPIC);
            put_str(out, name);
        }
        ConfigResource::Broker(id) => {
            out.push(RESOURCE_BROKER);
            out.extend_from_slice(&id.0.to_be_bytes());
        }
        ConfigResource::BrokerDefault => out.push(RESOURCE_BROKER_DEFAULT),
        ConfigResource::Group(name) => {
            out.push(RESOURCE_GROUP);
            put_str(out, name);
        }
    }
}

fn decode_resource(r: &mut Reader<'_>) -> Result<ConfigResource, RecordError> {
    match r.u8()? {
        RESOURCE_TOPIC => Ok(ConfigResource::Topic(r.str()?)),
        RESOURCE_BROKER => Ok(ConfigResource::Broker(r.broker_id()?)),
        RESOURCE_BROKER_DEFAULT => Ok(ConfigResource::BrokerDefault),
        RESOURCE_GROUP => Ok(ConfigResource::Group(r.str()?)),
        _ => Err(RecordError::InvalidValue("resource type")),
    }
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value as u8) | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn put_about_broker(out: &mut Vec<u8>, record_type: u8, broker: BrokerId) {
    out.push(record_type);
    out.extend_from_slice(&broker.0.to_be_bytes());
}

fn put_str(out: &mut Vec<u8>, text: &str) {
    put_varint(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

fn put_option<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    match value {
        None => out.push(0),
        Some(value) => {
            out.push(1);
            put(out, value);
        }
    }
}

fn put_brokers(out: &mut Vec<u8>, brokers: &[BrokerId]) {
    put_varint(out, brokers.len() as u64);
    for broker in brokers {
        out.extend_from_slice(&broker.0.to_be_bytes());
    }
}

/// A cursor over a byte slice. Every read is bounds-checked.
pub(crate) struct Reader<'a> {
    pub(crate) bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8], RecordError> {
        let (taken, rest) = self
            .bytes
            .split_at_checked(length)
            .ok_or(RecordError::Truncated)?;
        self.bytes = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], RecordError> {
        let (taken, rest) = self
            .bytes
            .split_first_chunk()
            .ok_or(RecordError::Truncated)?;
        self.bytes = rest;
        Ok(*taken)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, RecordError> {
        Ok(u8::from_be_bytes(self.array()?))
    }

    fn u16(&mut self) -> Result<u16, RecordError> {
        Ok(u16::from_be_bytes(self.array()?))
    }

    fn i16(&mut self) -> Result<i16, RecordError> {
        Ok(i16::from_be_bytes(self.array()?))
    }

    fn i32(&mut self) -> Result<i32, RecordError> {
        Ok(i32::from_be_bytes(self.array()?))
    }

    fn i64(&mut self) -> Result<i64, RecordError> {
        Ok(i64::from_be_bytes(self.array()?))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, RecordError> {
        Ok(u64::from_be_bytes(self.array()?))
    }

    pub(crate) fn varint(&mut self) -> Result<u64, RecordError> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            // The tenth byte has room for one bit only.
            if shift == 63 && byte > 1 {
                return Err(RecordError::InvalidValue("varint"));
            }
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(RecordError::InvalidValue("varint"))
    }

    /// Reads a count of elements of at least `size_bytes_min` bytes each. The count is checked
    /// against the remaining bytes, so it is safe to allocate for.
    pub(crate) fn count(&mut self, size_bytes_min: usize) -> Result<usize, RecordError> {
        let count = self.varint()?;
        let possible = self.bytes.len() / size_bytes_min;
        match usize::try_from(count) {
            Ok(count) if count <= possible => Ok(count),
            _ => Err(RecordError::Truncated),
        }
    }

    pub(crate) fn str(&mut self) -> Result<Arc<str>, RecordError> {
        let length = self.count(1)?;
        let text = std::str::from_utf8(self.take(length)?);
        Ok(Arc::from(
            text.map_err(|_| RecordError::InvalidValue("text"))?,
        ))
    }

    fn bool(&mut self, what: &'static str) -> Result<bool, RecordError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(RecordError::InvalidValue(what)),
        }
    }

    fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, RecordError>,
    ) -> Result<Option<T>, RecordError> {
        Ok(if self.bool("presence")? {
            Some(read(self)?)
        } else {
            None
        })
    }

    fn uuid(&mut self) -> Result<Uuid, RecordError> {
        Ok(Uuid::from_bytes(self.array()?))
    }

    fn topic_id(&mut self) -> Result<TopicId, RecordError> {
        Ok(TopicId(self.uuid()?))
    }

    fn broker_id(&mut self) -> Result<BrokerId, RecordError> {
        Ok(BrokerId(self.i32()?))
    }

    fn partition(&mut self) -> Result<i32, RecordError> {
        let partition = self.i32()?;
        if partition < 0 {
            return Err(RecordError::InvalidValue("partition"));
        }
        Ok(partition)
    }

    fn brokers(&mut self) -> Result<Vec<BrokerId>, RecordError> {
        let count = self.count(4)?;
        let mut brokers = Vec::with_capacity(count);
        for _ in 0..count {
            brokers.push(self.broker_id()?);
        }
        Ok(brokers)
    }

    pub(crate) fn end(&self) -> Result<(), RecordError> {
        match self.bytes.len() {
            0 => Ok(()),
            left => Err(RecordError::TrailingBytes(left)),
        }
    }
}
