//! The error table: tests the Kafka error code of every variant, and that its message is suitable
//! for clients.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_config::ValueError;
use ottla_config::cordon::CordonError;
use ottla_config::group::GroupConfigError;
use ottla_protocol::batch::{BatchError, Compression};
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId};
use ottla_replica::partition::{PartitionError, TieredRead, Watermarks};
use ottla_storage::log::{
    AppendError, BadRecords, Fault, InvalidRecord, LogError, ProducerError, ReadError,
};

use super::*;

fn bad_records(timestamps: bool) -> Box<BadRecords> {
    Box::new(BadRecords {
        total: 1,
        listed: Vec::new(),
        timestamps,
    })
}

fn tiered_read() -> Box<TieredRead> {
    let end = Offset(9);
    Box::new(TieredRead {
        marks: Watermarks {
            log_start_offset: Offset::ZERO,
            high_watermark: end,
            last_stable_offset: end,
            log_end_offset: end,
            leader_epoch: LeaderEpoch(0),
            epoch_start_offset: Offset::ZERO,
        },
        local_start: Offset(5),
        state: None,
        window: Default::default(),
    })
}

fn rows() -> Vec<(Box<dyn ToErrorCode>, ErrorCode)> {
    let name: Arc<str> = Arc::from("t");
    let (broker, partition) = (BrokerId(1), 0);
    let key = || "k".to_owned();
    let mut rows: Vec<(Box<dyn ToErrorCode>, ErrorCode)> = Vec::new();
    macro_rules! rows {
        ($($error:expr => $code:ident;)*) => {
            $(rows.push((Box::new($error), ErrorCode::$code));)*
        };
    }
    rows! {
        TimedOut => REQUEST_TIMED_OUT;
        SecurityError::NoCredential => RESOURCE_NOT_FOUND;
        SecurityError::NoToken => DELEGATION_TOKEN_NOT_FOUND;
        SecurityError::TokenExpired => DELEGATION_TOKEN_EXPIRED;
        SecurityError::NotARenewer => DELEGATION_TOKEN_OWNER_MISMATCH;
        SecurityError::TooManyTokens => POLICY_VIOLATION;
        SecurityError::TooManyChanges { max: 10_000 } => INVALID_REQUEST;
        QuotaError::Combination => INVALID_REQUEST;
        Refusal::UnknownCommand => UNSUPPORTED_VERSION;
        Refusal::Throttled => THROTTLING_QUOTA_EXCEEDED;
        ElectLeaderError::UnknownPartition => UNKNOWN_TOPIC_OR_PARTITION;
        ElectLeaderError::NotNeeded => ELECTION_NOT_NEEDED;
        ElectLeaderError::NotAvailable => PREFERRED_LEADER_NOT_AVAILABLE;
        ElectLeaderError::NobodyThere => ELIGIBLE_LEADERS_NOT_AVAILABLE;
        ReassignError::UnknownPartition => UNKNOWN_TOPIC_OR_PARTITION;
        ReassignError::InvalidAssignment(AssignmentError::NoReplica { partition }) =>
            INVALID_REPLICA_ASSIGNMENT;
        ReassignError::OtherFactor { current: 3, wanted: 2 } => INVALID_REPLICATION_FACTOR;
        ReassignError::NotUnderWay => NO_REASSIGNMENT_IN_PROGRESS;
        ReassignError::NobodyLeft => INVALID_REPLICA_ASSIGNMENT;
        NoSpace::Full { path: "/d".into(), free_bytes: 1, reject_bytes: 2 } => KAFKA_STORAGE_ERROR;
        NoSpace::ReadOnly { path: "/d".into() } => KAFKA_STORAGE_ERROR;
        NoSpace::Cordoned => INVALID_REPLICATION_FACTOR;
        TopicNameError::Empty => INVALID_TOPIC_EXCEPTION;
        TopicNameError::Dots => INVALID_TOPIC_EXCEPTION;
        TopicNameError::TooLong => INVALID_TOPIC_EXCEPTION;
        TopicNameError::Character { found: '/' } => INVALID_TOPIC_EXCEPTION;
        Refusal::NotLeader { leader: None } => NOT_CONTROLLER;
        Refusal::LeadershipLost { leader: None } => REQUEST_TIMED_OUT;
        Refusal::Overloaded => THROTTLING_QUOTA_EXCEEDED;
        Refusal::TooLarge { size_bytes: 2, size_bytes_max: 1 } => POLICY_VIOLATION;
        AssignmentError::NotConsecutive => INVALID_REPLICA_ASSIGNMENT;
        AssignmentError::NoReplica { partition } => INVALID_REPLICA_ASSIGNMENT;
        AssignmentError::DuplicateReplica { partition, broker } => INVALID_REPLICA_ASSIGNMENT;
        AssignmentError::UnknownBroker { partition, broker } => INVALID_REPLICA_ASSIGNMENT;
        AssignmentError::Cordoned { partition, broker } => INVALID_REPLICA_ASSIGNMENT;
        AssignmentError::UnevenReplicas { partition, replicas: 1, expected: 2 }
            => INVALID_REPLICA_ASSIGNMENT;
        AssignmentError::WrongCount { assigned: 1, added: 2 } => INVALID_REPLICA_ASSIGNMENT;
        LimitExceeded::PartitionsPerRequest { max: 1 } => POLICY_VIOLATION;
        LimitExceeded::PartitionsTotal { max: 1 } => POLICY_VIOLATION;
        LimitExceeded::ConfigValueSize { max: 1 } => INVALID_CONFIG;
        LimitExceeded::ConfigKeys { max: 1 } => INVALID_CONFIG;
        CreateTopicError::InvalidName(TopicNameError::Empty) => INVALID_TOPIC_EXCEPTION;
        CreateTopicError::NameCollision { name: name.clone(), existing: name.clone() }
            => INVALID_TOPIC_EXCEPTION;
        CreateTopicError::AlreadyExists { name: name.clone() } => TOPIC_ALREADY_EXISTS;
        CreateTopicError::DuplicateInRequest { name: name.clone() } => INVALID_REQUEST;
        CreateTopicError::InvalidPartitions { requested: 0 } => INVALID_PARTITIONS;
        CreateTopicError::InvalidReplicationFactor { requested: 0 } => INVALID_REPLICATION_FACTOR;
        CreateTopicError::NotEnoughBrokers { requested: 2, alive: 1 } => INVALID_REPLICATION_FACTOR;
        CreateTopicError::ReservedName { name: name.clone() } => INVALID_TOPIC_EXCEPTION;
        CreateTopicError::NotDeleted { name: name.clone() } => UNKNOWN_TOPIC_OR_PARTITION;
        CreateTopicError::DeletedSeveralTimes { name: name.clone() } => INVALID_REQUEST;
        CreateTopicError::NotAttached { why: "they are in use".into() } => POLICY_VIOLATION;
        CreateTopicError::CountsWithAssignment => INVALID_REQUEST;
        CreateTopicError::InvalidAssignment(AssignmentError::NotConsecutive)
            => INVALID_REPLICA_ASSIGNMENT;
        CreateTopicError::LimitExceeded(LimitExceeded::PartitionsTotal { max: 1 })
            => POLICY_VIOLATION;
        DeleteTopicError::UnknownName { name: name.clone() } => UNKNOWN_TOPIC_OR_PARTITION;
        DeleteTopicError::UnknownId { id: TopicId::ZERO } => UNKNOWN_TOPIC_ID;
        DeleteTopicError::DuplicateInRequest => INVALID_REQUEST;
        CreatePartitionsError::UnknownTopic { name: name.clone() } => UNKNOWN_TOPIC_OR_PARTITION;
        CreatePartitionsError::DuplicateInRequest { name: name.clone() } => INVALID_REQUEST;
        CreatePartitionsError::NotAnIncrease { name: name.clone(), current: 2, requested: 1 }
            => INVALID_PARTITIONS;
        CreatePartitionsError::NotEnoughBrokers { needed: 2, alive: 1 }
            => INVALID_REPLICATION_FACTOR;
        CreatePartitionsError::InvalidAssignment(AssignmentError::NotConsecutive)
            => INVALID_REPLICA_ASSIGNMENT;
        CreatePartitionsError::LimitExceeded(LimitExceeded::PartitionsTotal { max: 1 })
            => POLICY_VIOLATION;
        BrokerNotRegistered(broker) => BROKER_ID_NOT_REGISTERED;
        AlterConfigsError::UnknownTopic { name: name.clone() } => UNKNOWN_TOPIC_OR_PARTITION;
        AlterConfigsError::UnknownBroker(BrokerNotRegistered(broker)) => INVALID_REQUEST;
        AlterConfigsError::EmptyGroupName => INVALID_REQUEST;
        AlterConfigsError::DuplicateResource => INVALID_REQUEST;
        AlterConfigsError::DuplicateKey { name: name.clone() } => INVALID_REQUEST;
        AlterConfigsError::LimitExceeded(LimitExceeded::ConfigKeys { max: 1 }) => INVALID_CONFIG;
        AlterError::UnknownKey { key: key(), suggestion: Some("retention.ms") } => INVALID_CONFIG;
        AlterError::RemovedKey { key: key(), why: "it was dropped" } => INVALID_CONFIG;
        AlterError::PerBroker => INVALID_CONFIG;
        AlterError::OwnKey { key: key() } => INVALID_CONFIG;
        AlterError::InvalidValue { key: key(), problem: ValueError::Empty } => INVALID_CONFIG;
        AlterError::NotAList { key: key(), operation: "APPEND" } => INVALID_CONFIG;
        AlterError::CompactionLag { min_ms: 2, max_ms: 1 } => INVALID_CONFIG;
        AlterError::Group(GroupConfigError::TooSmall { key: "a", bound: key() }) => INVALID_CONFIG;
        AlterError::ReadOnly { key: key() } => INVALID_REQUEST;
        AlterError::NotADefault { key: key() } => INVALID_REQUEST;
        AlterError::NullValue { key: key() } => INVALID_REQUEST;
        AlterError::DuplicateKey { key: key() } => INVALID_REQUEST;
        AlterError::Cordon(CordonError::AllAndMore) => INVALID_REQUEST;
        LevelError::Level { level: "LOUD".to_owned() } => INVALID_CONFIG;
        LevelError::Levels { levels: "LOUD".to_owned() } => INVALID_CONFIG;
        LevelError::Logger { logger: "elsewhere".to_owned() } => INVALID_CONFIG;
        LevelError::RootIsNeeded => INVALID_REQUEST;
        LevelError::TooMany => POLICY_VIOLATION;
        RegisterBrokerError::InconsistentClusterId { actual: name.clone() }
            => INCONSISTENT_CLUSTER_ID;
        RegisterBrokerError::InvalidBrokerId => INVALID_REGISTRATION;
        RegisterBrokerError::InvalidEndpoints => INVALID_REGISTRATION;
        RegisterBrokerError::TooLarge { max: 1 } => INVALID_REGISTRATION;
        RegisterBrokerError::Decommissioned(broker) => INVALID_REGISTRATION;
        NodeError::UnknownBroker(broker) => BROKER_ID_NOT_REGISTERED;
        NodeError::NotAVoter(broker) => VOTER_NOT_FOUND;
        NodeError::AlreadyAVoter(broker) => DUPLICATE_VOTER;
        NodeError::NotRunning(broker) => INVALID_REQUEST;
        NodeError::NotAController(broker) => INVALID_REQUEST;
        NodeError::LastVoter(broker) => INVALID_REQUEST;
        NodeError::NoMajority { node: broker, running: 1, voters: 2 } => INVALID_REQUEST;
        NodeError::NotEnoughBrokers { topic: "orders".into(), replicas: 3, brokers: 2 }
            => INVALID_REPLICATION_FACTOR;
        NodeError::LastBroker(broker) => INVALID_REPLICATION_FACTOR;
        NodeError::Decommissioned(broker) => INVALID_REQUEST;
        NodeError::NotDecommissioning(broker) => INVALID_REQUEST;
        NodeError::InUse(broker) => INVALID_REQUEST;
        RegisterBrokerError::UnsupportedFeature { name: name.clone(), level: 1 }
            => UNSUPPORTED_VERSION;
        AllocateProducerIdsError::UnknownBroker(BrokerNotRegistered(broker))
            => BROKER_ID_NOT_REGISTERED;
        AllocateProducerIdsError::StaleBrokerEpoch => STALE_BROKER_EPOCH;
        AllocateProducerIdsError::Exhausted => UNKNOWN_SERVER_ERROR;
        UpdateFeaturesError::UnknownFeature { name: name.clone() } => INVALID_UPDATE_VERSION;
        UpdateFeaturesError::DuplicateInRequest { name: name.clone() } => INVALID_REQUEST;
        UpdateFeaturesError::UnsupportedLevel { name: name.clone(), level: 2, min: 0, max: 1 }
            => INVALID_UPDATE_VERSION;
        UpdateFeaturesError::UnsupportedByBroker { name: name.clone(), level: 1, broker }
            => INVALID_UPDATE_VERSION;
        UpdateFeaturesError::DowngradeNotAllowed { name: name.clone(), current: 1 }
            => INVALID_UPDATE_VERSION;
        UpdateFeaturesError::NotADowngrade { name: name.clone(), current: 1, requested: 1 }
            => INVALID_UPDATE_VERSION;
    }
    record_rows(&mut rows);
    rows
}

/// Adds the rows for partition, log and batch errors.
fn record_rows(rows: &mut Vec<(Box<dyn ToErrorCode>, ErrorCode)>) {
    let (asked, current) = (LeaderEpoch(1), LeaderEpoch(2));
    let [offset, log_start_offset, log_end_offset] = [9, 0, 5].map(Offset);
    let path = || "t-0/00000000000000000000.log".to_owned();
    let source = || std::io::Error::other("no space left on device");
    let fault = Fault::Crc;
    macro_rules! rows {
        ($($error:expr => $code:ident;)*) => {
            $(rows.push((Box::new($error), ErrorCode::$code));)*
        };
    }
    rows! {
        PartitionError::Offline => KAFKA_STORAGE_ERROR;
        PartitionError::Moving => NOT_LEADER_OR_FOLLOWER;
        PartitionError::Tiered(tiered_read()) => OFFSET_MOVED_TO_TIERED_STORAGE;
        PartitionError::NotHosted => NOT_LEADER_OR_FOLLOWER;
        PartitionError::NotLeader => NOT_LEADER_OR_FOLLOWER;
        PartitionError::TooFewInSync { in_sync: 1 } => NOT_ENOUGH_REPLICAS;
        PartitionError::TooFewInSyncAfterAppend => NOT_ENOUGH_REPLICAS_AFTER_APPEND;
        PartitionError::FencedLeaderEpoch { asked, current } => FENCED_LEADER_EPOCH;
        PartitionError::UnknownLeaderEpoch { asked: current, current: asked }
            => UNKNOWN_LEADER_EPOCH;
        AppendError::MessageTooLarge { size_bytes: 2, max_bytes: 1 } => MESSAGE_TOO_LARGE;
        AppendError::RecordListTooLarge { size_bytes: 2, max_bytes: 1 } => RECORD_LIST_TOO_LARGE;
        AppendError::InvalidTimestamp { timestamp: 1 } => INVALID_TIMESTAMP;
        AppendError::UnsupportedCompression => UNSUPPORTED_COMPRESSION_TYPE;
        AppendError::LeaderEpoch { got: asked, current } => FENCED_LEADER_EPOCH;
        AppendError::OffsetNotDense { got: offset, log_end_offset } => UNKNOWN_SERVER_ERROR;
        AppendError::OffsetsExhausted => UNKNOWN_SERVER_ERROR;
        AppendError::InvalidRecord(InvalidRecord::BaseOffset) => INVALID_RECORD;
        AppendError::InvalidRecord(InvalidRecord::Count) => INVALID_RECORD;
        AppendError::InvalidRecord(InvalidRecord::Control) => INVALID_RECORD;
        AppendError::InvalidRecord(InvalidRecord::ControlRecords) => INVALID_RECORD;
        AppendError::InvalidRecord(InvalidRecord::Sequence) => INVALID_RECORD;
        AppendError::RecompressedTooLarge { max_bytes: 1 } => MESSAGE_TOO_LARGE;
        AppendError::Recompression { codec: Compression::Gzip } => UNKNOWN_SERVER_ERROR;
        AppendError::BadRecords(bad_records(false)) => INVALID_RECORD;
        AppendError::BadRecords(bad_records(true)) => INVALID_TIMESTAMP;
        AppendError::InvalidRecord(InvalidRecord::LogAppendTime) => INVALID_TIMESTAMP;
        AppendError::InvalidRecord(InvalidRecord::Codec) => UNSUPPORTED_COMPRESSION_TYPE;
        AppendError::Producer(ProducerError::OutOfOrderSequence { got: 5, last: 3 })
            => OUT_OF_ORDER_SEQUENCE_NUMBER;
        AppendError::Producer(ProducerError::SequenceOfEndedTransaction { got: 5 })
            => UNKNOWN_PRODUCER_ID;
        AppendError::Producer(ProducerError::InvalidEpoch { got: 1, current: 2 })
            => INVALID_PRODUCER_EPOCH;
        AppendError::Producer(ProducerError::InvalidTransactionState) => INVALID_TXN_STATE;
        AppendError::Producer(ProducerError::CoordinatorFenced { got: 1, current: 2 })
            => TRANSACTION_COORDINATOR_FENCED;
        AppendError::Log(LogError::Poisoned) => KAFKA_STORAGE_ERROR;
        LogError::Io { path: path(), source: source() } => KAFKA_STORAGE_ERROR;
        LogError::SegmentTooLarge { path: path(), size_bytes: 1 << 31 } => KAFKA_STORAGE_ERROR;
        LogError::Corrupt { path: path(), position: 7, fault } => CORRUPT_MESSAGE;
        LogError::OffsetOutOfRange { offset, log_start_offset, log_end_offset }
            => OFFSET_OUT_OF_RANGE;
        ReadError::OffsetOutOfRange { offset, log_start_offset, log_end_offset }
            => OFFSET_OUT_OF_RANGE;
        ReadError::Corrupt { path: path(), position: 7, fault } => CORRUPT_MESSAGE;
        ReadError::Io { path: path(), source: source() } => KAFKA_STORAGE_ERROR;
        BatchError::Truncated { needed: 61, available: 9 } => CORRUPT_MESSAGE;
        BatchError::Length { batch_length: 5 } => CORRUPT_MESSAGE;
        BatchError::Crc => CORRUPT_MESSAGE;
        BatchError::Magic { magic: 1 } => INVALID_RECORD;
        BatchError::Trailing { trailing: 4 } => INVALID_RECORD;
        BatchError::Codec { codec: 7 } => UNSUPPORTED_COMPRESSION_TYPE;
        BatchError::TooLarge => MESSAGE_TOO_LARGE;
        BatchError::Compress { codec: Compression::Zstd } => UNKNOWN_SERVER_ERROR;
    }
}

#[test]
fn every_error_is_told_as_the_code_of_its_row() {
    for (error, code) in rows() {
        assert_eq!(error.error_code(), code, "{error}");
    }
}

#[test]
fn every_message_is_one_short_line() {
    let mut codes = BTreeSet::new();
    for (error, code) in rows() {
        let message = error.to_string();
        assert!(
            !message.is_empty() && message.len() < 200 && !message.contains('\n'),
            "{message}"
        );
        codes.insert(code);
    }
    assert!(
        codes
            .iter()
            .all(|code| !code.is_ok() && code.name() != "UNKNOWN")
    );
}
