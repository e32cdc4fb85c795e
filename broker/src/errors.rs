//! Maps the errors of the lower crates to Kafka error codes, with one exhaustive match per error
//! enum.
//!
//! A new variant does not compile until it has a code here, and the table test fails until it has a
//! row. Codes are chosen by how the client should react: a retriable code is used only where a
//! retry can help.

mod partition;

use std::error::Error;

use ottla_config::alter::AlterError;
use ottla_config::log_levels::LevelError;
use ottla_controller::command::{
    AllocateProducerIdsError, AlterConfigsError, AssignmentError, BrokerNotRegistered,
    CreatePartitionsError, CreateTopicError, DeleteTopicError, ElectLeaderError, LimitExceeded,
    ReassignError, Refusal, RegisterBrokerError, SecurityError, UpdateFeaturesError,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::StrBytes;
use ottla_protocol::topic_name::TopicNameError;
use ottla_replica::log_dirs::NoRoom;
use ottla_security::quota::QuotaError;

/// The controller did not reply within the client's timeout. The command may still take effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the controller did not answer in time; the change may still be made")]
pub struct TimedOut;

/// An error that maps to a Kafka error code.
pub trait ToErrorCode: Error {
    fn error_code(&self) -> ErrorCode;
}

/// The error code and message returned to a client for one failed item of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub code: ErrorCode,
    pub message: StrBytes,
}

impl Failure {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Failure {
        Failure {
            code,
            message: StrBytes::from_string(message.into()),
        }
    }

    /// An internal error: the controller's reply had no result for a requested item.
    pub fn unanswered() -> Failure {
        Failure::new(
            ErrorCode::UNKNOWN_SERVER_ERROR,
            "internal error: the controller returned no result",
        )
    }
}

impl<E: ToErrorCode> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::new(error.error_code(), error.to_string())
    }
}

impl ToErrorCode for TimedOut {
    fn error_code(&self) -> ErrorCode {
        ErrorCode::REQUEST_TIMED_OUT
    }
}

impl ToErrorCode for TopicNameError {
    fn error_code(&self) -> ErrorCode {
        match self {
            TopicNameError::Empty
            | TopicNameError::Dots
            | TopicNameError::TooLong
            | TopicNameError::Character { .. } => ErrorCode::INVALID_TOPIC_EXCEPTION,
        }
    }
}

impl ToErrorCode for NoRoom {
    fn error_code(&self) -> ErrorCode {
        match self {
            NoRoom::Full { .. } | NoRoom::ReadOnly { .. } => ErrorCode::KAFKA_STORAGE_ERROR,
            NoRoom::Cordoned => ErrorCode::INVALID_REPLICATION_FACTOR,
        }
    }
}

impl ToErrorCode for Refusal {
    fn error_code(&self) -> ErrorCode {
        match self {
            Refusal::NotLeader { .. } => ErrorCode::NOT_CONTROLLER,
            // The command may have taken effect, so the client must check before retrying.
            Refusal::LeadershipLost { .. } => ErrorCode::REQUEST_TIMED_OUT,
            Refusal::Overloaded | Refusal::Throttled => ErrorCode::THROTTLING_QUOTA_EXCEEDED,
            Refusal::TooLarge { .. } => ErrorCode::POLICY_VIOLATION,
            Refusal::NotFinalized { .. } | Refusal::UnknownCommand => {
                ErrorCode::UNSUPPORTED_VERSION
            }
        }
    }
}

impl ToErrorCode for AssignmentError {
    fn error_code(&self) -> ErrorCode {
        match self {
            AssignmentError::NotConsecutive
            | AssignmentError::NoReplica { .. }
            | AssignmentError::DuplicateReplica { .. }
            | AssignmentError::UnknownBroker { .. }
            | AssignmentError::UnevenReplicas { .. }
            | AssignmentError::WrongCount { .. } => ErrorCode::INVALID_REPLICA_ASSIGNMENT,
        }
    }
}

impl ToErrorCode for LimitExceeded {
    fn error_code(&self) -> ErrorCode {
        match self {
            LimitExceeded::PartitionsPerRequest { .. } | LimitExceeded::PartitionsTotal { .. } => {
                ErrorCode::POLICY_VIOLATION
            }
            LimitExceeded::ConfigValueSize { .. } | LimitExceeded::ConfigKeys { .. } => {
                ErrorCode::INVALID_CONFIG
            }
        }
    }
}

impl ToErrorCode for CreateTopicError {
    fn error_code(&self) -> ErrorCode {
        match self {
            CreateTopicError::InvalidName(error) => error.error_code(),
            CreateTopicError::NameCollision { .. } => ErrorCode::INVALID_TOPIC_EXCEPTION,
            CreateTopicError::AlreadyExists { .. } => ErrorCode::TOPIC_ALREADY_EXISTS,
            CreateTopicError::DuplicateInRequest { .. } => ErrorCode::INVALID_REQUEST,
            CreateTopicError::InvalidPartitions { .. } => ErrorCode::INVALID_PARTITIONS,
            CreateTopicError::InvalidReplicationFactor { .. }
            | CreateTopicError::NotEnoughBrokers { .. } => ErrorCode::INVALID_REPLICATION_FACTOR,
            CreateTopicError::CountsWithAssignment => ErrorCode::INVALID_REQUEST,
            CreateTopicError::InvalidAssignment(error) => error.error_code(),
            CreateTopicError::LimitExceeded(error) => error.error_code(),
        }
    }
}

impl ToErrorCode for DeleteTopicError {
    fn error_code(&self) -> ErrorCode {
        match self {
            DeleteTopicError::UnknownName { .. } => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            DeleteTopicError::UnknownId { .. } => ErrorCode::UNKNOWN_TOPIC_ID,
            DeleteTopicError::DuplicateInRequest => ErrorCode::INVALID_REQUEST,
        }
    }
}

impl ToErrorCode for CreatePartitionsError {
    fn error_code(&self) -> ErrorCode {
        match self {
            CreatePartitionsError::UnknownTopic { .. } => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            CreatePartitionsError::DuplicateInRequest { .. } => ErrorCode::INVALID_REQUEST,
            CreatePartitionsError::NotAnIncrease { .. } => ErrorCode::INVALID_PARTITIONS,
            CreatePartitionsError::NotEnoughBrokers { .. } => ErrorCode::INVALID_REPLICATION_FACTOR,
            CreatePartitionsError::InvalidAssignment(error) => error.error_code(),
            CreatePartitionsError::LimitExceeded(error) => error.error_code(),
        }
    }
}

impl ToErrorCode for BrokerNotRegistered {
    fn error_code(&self) -> ErrorCode {
        ErrorCode::BROKER_ID_NOT_REGISTERED
    }
}

impl ToErrorCode for AlterConfigsError {
    fn error_code(&self) -> ErrorCode {
        match self {
            AlterConfigsError::UnknownTopic { .. } => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            // Tools expect this code when they send the request to the wrong broker.
            AlterConfigsError::UnknownBroker(_) => ErrorCode::INVALID_REQUEST,
            AlterConfigsError::EmptyGroupName
            | AlterConfigsError::DuplicateResource
            | AlterConfigsError::DuplicateKey { .. } => ErrorCode::INVALID_REQUEST,
            AlterConfigsError::InternalMirror | AlterConfigsError::MirroredTooOften => {
                ErrorCode::INVALID_CONFIG
            }
            AlterConfigsError::LimitExceeded(error) => error.error_code(),
        }
    }
}

impl ToErrorCode for AlterError {
    fn error_code(&self) -> ErrorCode {
        match self {
            AlterError::UnknownKey { .. }
            | AlterError::RemovedKey { .. }
            | AlterError::InvalidValue { .. }
            | AlterError::Untaken { .. }
            | AlterError::NotAList { .. }
            | AlterError::CompactionLag { .. }
            | AlterError::Group(_) => ErrorCode::INVALID_CONFIG,
            AlterError::ReadOnly { .. }
            | AlterError::NotADefault { .. }
            | AlterError::NullValue { .. }
            | AlterError::DuplicateKey { .. }
            | AlterError::Cordon(_) => ErrorCode::INVALID_REQUEST,
        }
    }
}

impl ToErrorCode for LevelError {
    fn error_code(&self) -> ErrorCode {
        match self {
            LevelError::Level { .. } | LevelError::Levels { .. } | LevelError::Logger { .. } => {
                ErrorCode::INVALID_CONFIG
            }
            LevelError::RootIsNeeded => ErrorCode::INVALID_REQUEST,
            LevelError::TooMany => ErrorCode::POLICY_VIOLATION,
        }
    }
}

impl ToErrorCode for RegisterBrokerError {
    fn error_code(&self) -> ErrorCode {
        match self {
            RegisterBrokerError::InconsistentClusterId { .. } => ErrorCode::INCONSISTENT_CLUSTER_ID,
            RegisterBrokerError::InvalidBrokerId
            | RegisterBrokerError::InvalidEndpoints
            | RegisterBrokerError::TooLarge { .. } => ErrorCode::INVALID_REGISTRATION,
            RegisterBrokerError::UnsupportedFeature { .. } => ErrorCode::UNSUPPORTED_VERSION,
        }
    }
}

impl ToErrorCode for ElectLeaderError {
    fn error_code(&self) -> ErrorCode {
        match self {
            ElectLeaderError::UnknownPartition => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ElectLeaderError::NotNeeded => ErrorCode::ELECTION_NOT_NEEDED,
            ElectLeaderError::NotAvailable => ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
            ElectLeaderError::NobodyThere => ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
        }
    }
}

impl ToErrorCode for ReassignError {
    fn error_code(&self) -> ErrorCode {
        match self {
            ReassignError::UnknownPartition => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ReassignError::InvalidAssignment(error) => error.error_code(),
            ReassignError::OtherFactor { .. } => ErrorCode::INVALID_REPLICATION_FACTOR,
            ReassignError::NotUnderWay => ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
            ReassignError::NobodyLeft => ErrorCode::INVALID_REPLICA_ASSIGNMENT,
        }
    }
}

impl ToErrorCode for AllocateProducerIdsError {
    fn error_code(&self) -> ErrorCode {
        match self {
            AllocateProducerIdsError::UnknownBroker(error) => error.error_code(),
            AllocateProducerIdsError::StaleBrokerEpoch => ErrorCode::STALE_BROKER_EPOCH,
            AllocateProducerIdsError::Exhausted => ErrorCode::UNKNOWN_SERVER_ERROR,
        }
    }
}

impl ToErrorCode for UpdateFeaturesError {
    fn error_code(&self) -> ErrorCode {
        match self {
            UpdateFeaturesError::DuplicateInRequest { .. } => ErrorCode::INVALID_REQUEST,
            UpdateFeaturesError::UnknownFeature { .. }
            | UpdateFeaturesError::UnsupportedLevel { .. }
            | UpdateFeaturesError::UnsupportedByBroker { .. }
            | UpdateFeaturesError::CannotBeLowered { .. }
            | UpdateFeaturesError::DowngradeNotAllowed { .. }
            | UpdateFeaturesError::NotADowngrade { .. } => ErrorCode::INVALID_UPDATE_VERSION,
        }
    }
}

impl ToErrorCode for SecurityError {
    fn error_code(&self) -> ErrorCode {
        match self {
            SecurityError::NoCredential => ErrorCode::RESOURCE_NOT_FOUND,
            SecurityError::NoToken => ErrorCode::DELEGATION_TOKEN_NOT_FOUND,
            SecurityError::TokenExpired => ErrorCode::DELEGATION_TOKEN_EXPIRED,
            SecurityError::NotARenewer => ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH,
            SecurityError::TooManyTokens => ErrorCode::POLICY_VIOLATION,
            SecurityError::TooManyChanges { .. } => ErrorCode::INVALID_REQUEST,
        }
    }
}

impl ToErrorCode for QuotaError {
    fn error_code(&self) -> ErrorCode {
        ErrorCode::INVALID_REQUEST
    }
}

#[cfg(test)]
mod tests;
