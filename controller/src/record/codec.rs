//! The binary encoding of metadata records. A record is `[version u8][type u8][body]`. A batch, the
//! payload of one Raft entry, is `[format u8][count varint]` followed by `[length varint][record]`
//! for each record.
//!
//! Numbers are big-endian, lengths are unsigned varints, and an optional value has a presence byte.
//! Decoding allocates only as much as the input can hold, never panics, and rejects anything
//! unknown: a node that encounters a record of a later release must stop rather than diverge.
//! Released encodings stay readable forever (`tests/golden`), so changing a body requires a new
//! version of that type and a new arm in `decode_record`.

mod field;
mod security;

use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, ProducerId, TopicId};

use super::{
    BrokerEndpoint, BrokerEpoch, BrokerRegistrationRecord, ConfigResource, ControllerAddress,
    DeletedRecords, Deletion, FeatureRange, LogTruncation, MetadataRecord, NodeState,
    PartitionChangeRecord, PartitionEpoch, PartitionRecord, RemovedReplica, UnsafeElection,
};
use crate::services::{BrokerServices, ServiceState};
use crate::tier::{TierIndex, TierState};
use field::{BATCH_FORMAT, put, put_bytes, put_varint, struct_fields};

pub use field::RecordError;
pub(crate) use field::{Field, Reader};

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
const NODE: u8 = 20;
const LIMITED_MOVE: u8 = 21;
const TOPIC_DELETION: u8 = 22;
const TIER: u8 = 23;
const DELETED_RECORDS: u8 = 24;
const SERVICES: u8 = 25;
const TRUNCATION: u8 = 26;

const RESOURCE_TOPIC: u8 = 2;
const RESOURCE_BROKER: u8 = 4;
const RESOURCE_BROKER_DEFAULT: u8 = 5;
const RESOURCE_GROUP: u8 = 32;

struct_fields! {
    BrokerId { 0 }
    BrokerEpoch { 0 }
    Offset { 0 }
    TierState { start, index }
    TierIndex {
        version, root, end, last_epoch, size_bytes, objects, oldest_ms, oldest_bytes, dropped_to,
        swept_to
    }
    LeaderEpoch { 0 }
    PartitionEpoch { 0 }
    ProducerId { 0 }
    TopicId { 0 }
    BrokerEndpoint { listener, host, port, security_protocol }
    BrokerServices { archive, tables, tier, archive_topics, archive_excluded }
    ControllerAddress { host, port }
    DeletedRecords { leader_epoch, before }
    LogTruncation { leader_epoch, offset, tier_version }
    Deletion { name, deleted_ms, purge_ms }
    NodeState {
        votes, is_drained, is_cordoned, is_decommissioning, decommissioned_dirs, controller_address
    }
    FeatureRange { name, min, max }
    UnsafeElection { leader_epoch, is_unclean }
    BrokerRegistrationRecord {
        broker_id, broker_epoch, incarnation_id, endpoints, features, rack, log_dirs, fenced
    }
}

/// Encodes the records as one entry of the metadata log.
pub fn encode_batch(records: &[MetadataRecord]) -> Vec<u8> {
    let mut out = vec![BATCH_FORMAT];
    put_varint(&mut out, records.len() as u64);
    let mut scratch = Vec::new();
    for record in records {
        scratch.clear();
        encode_record(&mut scratch, record);
        put_bytes(&mut out, &scratch);
    }
    out
}

/// Decodes the records of one entry of the metadata log.
pub fn decode_batch(bytes: &[u8]) -> Result<Vec<MetadataRecord>, RecordError> {
    let mut reader = Reader { bytes };
    let format: u8 = reader.read()?;
    if format != BATCH_FORMAT {
        return Err(RecordError::UnknownFormat(format));
    }
    // A record takes at least three bytes: its length, version and type.
    let count = reader.count(3)?;
    let mut records = Vec::with_capacity(count);
    for _ in 0..count {
        records.push(decode_record(reader.byte_string()?)?);
    }
    reader.end()?;
    Ok(records)
}

fn encode_record(out: &mut Vec<u8>, record: &MetadataRecord) {
    let version = version(record);
    out.push(version);
    match record {
        MetadataRecord::Cluster { cluster_id } => put!(out, CLUSTER, cluster_id),
        MetadataRecord::Feature { name, level, epoch } => put!(out, FEATURE, name, level, epoch),
        MetadataRecord::BrokerRegistration(r) => put!(out, BROKER_REGISTRATION, r),
        MetadataRecord::BrokerUnregistered { broker_id } => {
            put!(out, BROKER_UNREGISTERED, broker_id)
        }
        MetadataRecord::BrokerFencing { broker_id, fenced } => {
            put!(out, BROKER_FENCING, broker_id, fenced)
        }
        MetadataRecord::LeaderEpochsBumped { broker_id } => {
            put!(out, LEADER_EPOCHS_BUMPED, broker_id)
        }
        MetadataRecord::Topic { topic_id, name } => put!(out, TOPIC, topic_id, name),
        MetadataRecord::RemoveTopic { topic_id } => put!(out, REMOVE_TOPIC, topic_id),
        MetadataRecord::Partition(r) => {
            put!(out, PARTITION, r.topic_id, r.partition, r.replicas, r.isr);
            put!(out, r.leader, r.leader_epoch, r.partition_epoch);
            if version == PARTITION_EXTENDED {
                put!(out, r.elr, r.adding, r.removing);
            }
        }
        MetadataRecord::PartitionChange(r) => {
            put!(out, PARTITION_CHANGE, r.topic_id, r.partition, r.isr);
            put!(out, r.leader, r.leader_epoch, r.partition_epoch);
            if version == PARTITION_EXTENDED {
                put!(out, r.elr);
            }
        }
        MetadataRecord::UnsafeElection {
            topic_id,
            partition,
            election,
        } => put!(out, UNSAFE_ELECTION, topic_id, partition, election),
        MetadataRecord::Config {
            resource,
            name,
            value,
        } => put!(out, CONFIG, resource, name, value),
        MetadataRecord::ProducerIds { next_producer_id } => {
            put!(out, PRODUCER_IDS, next_producer_id)
        }
        MetadataRecord::Security(record) => security::encode(out, record),
        MetadataRecord::Removals { topics, replicas } => put!(out, REMOVALS, topics, replicas),
        MetadataRecord::Node { node_id, state } => put!(out, NODE, node_id, state),
        MetadataRecord::LimitedMove {
            topic_id,
            partition,
        } => put!(out, LIMITED_MOVE, topic_id, partition),
        MetadataRecord::Tier {
            topic_id,
            partition,
            state,
        } => put!(out, TIER, topic_id, partition, state),
        MetadataRecord::Truncation {
            topic_id,
            partition,
            truncation,
        } => put!(out, TRUNCATION, topic_id, partition, truncation),
        MetadataRecord::DeletedRecords {
            topic_id,
            partition,
            deleted,
        } => put!(out, DELETED_RECORDS, topic_id, partition, deleted),
        MetadataRecord::Services {
            broker_id,
            services,
        } => put!(out, SERVICES, broker_id, services),
        MetadataRecord::TopicDeletion { topic_id, deletion } => {
            put!(out, TOPIC_DELETION, topic_id, deletion)
        }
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
    if is_extended {
        PARTITION_EXTENDED
    } else {
        RECORD_VERSION
    }
}

fn decode_record(bytes: &[u8]) -> Result<MetadataRecord, RecordError> {
    let r = &mut Reader { bytes };
    let version: u8 = r.read()?;
    let record_type: u8 = r.read()?;
    let is_partition = matches!(record_type, PARTITION | PARTITION_CHANGE);
    let is_extended = is_partition && version == PARTITION_EXTENDED;
    if version != RECORD_VERSION && !is_extended {
        return Err(RecordError::UnknownRecord {
            record_type,
            version,
        });
    }
    // The fields of each record are listed in their order on disk.
    let record = match record_type {
        CLUSTER => MetadataRecord::Cluster {
            cluster_id: r.read()?,
        },
        FEATURE => MetadataRecord::Feature {
            name: r.read()?,
            level: r.read()?,
            epoch: r.read()?,
        },
        BROKER_REGISTRATION => MetadataRecord::BrokerRegistration(r.read()?),
        BROKER_UNREGISTERED => MetadataRecord::BrokerUnregistered {
            broker_id: r.read()?,
        },
        BROKER_FENCING => MetadataRecord::BrokerFencing {
            broker_id: r.read()?,
            fenced: r.read()?,
        },
        LEADER_EPOCHS_BUMPED => MetadataRecord::LeaderEpochsBumped {
            broker_id: r.read()?,
        },
        TOPIC => MetadataRecord::Topic {
            topic_id: r.read()?,
            name: r.read()?,
        },
        REMOVE_TOPIC => MetadataRecord::RemoveTopic {
            topic_id: r.read()?,
        },
        PARTITION => MetadataRecord::Partition(PartitionRecord {
            topic_id: r.read()?,
            partition: partition(r)?,
            replicas: r.read()?,
            isr: r.read()?,
            leader: r.read()?,
            leader_epoch: r.read()?,
            partition_epoch: r.read()?,
            elr: if is_extended { r.read()? } else { Vec::new() },
            adding: if is_extended { r.read()? } else { Vec::new() },
            removing: if is_extended { r.read()? } else { Vec::new() },
        }),
        PARTITION_CHANGE => MetadataRecord::PartitionChange(PartitionChangeRecord {
            topic_id: r.read()?,
            partition: partition(r)?,
            isr: r.read()?,
            leader: r.read()?,
            leader_epoch: r.read()?,
            partition_epoch: r.read()?,
            elr: if is_extended { r.read()? } else { Vec::new() },
        }),
        UNSAFE_ELECTION => MetadataRecord::UnsafeElection {
            topic_id: r.read()?,
            partition: partition(r)?,
            election: r.read()?,
        },
        CONFIG => MetadataRecord::Config {
            resource: r.read()?,
            name: r.read()?,
            value: r.read()?,
        },
        PRODUCER_IDS => MetadataRecord::ProducerIds {
            next_producer_id: r.read()?,
        },
        REMOVALS => MetadataRecord::Removals {
            topics: r.read()?,
            replicas: r.read()?,
        },
        NODE => MetadataRecord::Node {
            node_id: r.read()?,
            state: r.read()?,
        },
        TOPIC_DELETION => MetadataRecord::TopicDeletion {
            topic_id: r.read()?,
            deletion: r.read()?,
        },
        TIER => MetadataRecord::Tier {
            topic_id: r.read()?,
            partition: partition(r)?,
            state: r.read()?,
        },
        TRUNCATION => MetadataRecord::Truncation {
            topic_id: r.read()?,
            partition: partition(r)?,
            truncation: r.read()?,
        },
        DELETED_RECORDS => MetadataRecord::DeletedRecords {
            topic_id: r.read()?,
            partition: partition(r)?,
            deleted: r.read()?,
        },
        SERVICES => MetadataRecord::Services {
            broker_id: r.read()?,
            services: r.read()?,
        },
        LIMITED_MOVE => MetadataRecord::LimitedMove {
            topic_id: r.read()?,
            partition: partition(r)?,
        },
        _ => MetadataRecord::Security(security::decode(r, record_type)?),
    };
    r.end()?;
    Ok(record)
}

/// Reads a partition index, which must not be negative.
fn partition(r: &mut Reader<'_>) -> Result<i32, RecordError> {
    match r.read::<i32>()? {
        ..0 => Err(RecordError::InvalidValue("partition")),
        partition => Ok(partition),
    }
}

impl Field for RemovedReplica {
    fn write_to(&self, out: &mut Vec<u8>) {
        put!(
            out,
            self.topic_id,
            self.partition,
            self.broker_id,
            self.leader_epoch
        );
    }

    fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
        Ok(RemovedReplica {
            topic_id: r.read()?,
            partition: partition(r)?,
            broker_id: r.read()?,
            leader_epoch: r.read()?,
        })
    }
}

impl Field for ServiceState {
    fn write_to(&self, out: &mut Vec<u8>) {
        out.push(match self {
            ServiceState::Off => 0,
            ServiceState::On => 1,
            ServiceState::Failing => 2,
        });
    }

    fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
        match r.read::<u8>()? {
            0 => Ok(ServiceState::Off),
            1 => Ok(ServiceState::On),
            2 => Ok(ServiceState::Failing),
            _ => Err(RecordError::InvalidValue("service state")),
        }
    }
}

impl Field for ConfigResource {
    fn write_to(&self, out: &mut Vec<u8>) {
        match self {
            ConfigResource::Topic(name) => put!(out, RESOURCE_TOPIC, name),
            ConfigResource::Broker(id) => put!(out, RESOURCE_BROKER, id),
            ConfigResource::BrokerDefault => put!(out, RESOURCE_BROKER_DEFAULT),
            ConfigResource::Group(name) => put!(out, RESOURCE_GROUP, name),
        }
    }

    fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
        match r.read::<u8>()? {
            RESOURCE_TOPIC => Ok(ConfigResource::Topic(r.read()?)),
            RESOURCE_BROKER => Ok(ConfigResource::Broker(r.read()?)),
            RESOURCE_BROKER_DEFAULT => Ok(ConfigResource::BrokerDefault),
            RESOURCE_GROUP => Ok(ConfigResource::Group(r.read()?)),
            _ => Err(RecordError::InvalidValue("resource type")),
        }
    }
}
