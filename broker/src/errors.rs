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
    NodeError, ReassignError, Refusal, RegisterBrokerError, SecurityError, UpdateFeaturesError,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::StrBytes;
use ottla_protocol::topic_name::TopicNameError;
use ottla_replica::log_dirs::NoSpace;
use ottla_security::quota::QuotaError;

/// The controller did not reply within the client's timeout. The command may still take effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timed out waiting for the controller; the change may still take effect")]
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

    pub fn invalid_request(message: impl Into<String>) -> Failure {
        Failure::new(ErrorCode::INVALID_REQUEST, message)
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

impl ToErrorCode for BrokerNotRegistered {
    fn error_code(&self) -> ErrorCode {
        ErrorCode::BROKER_ID_NOT_REGISTERED
    }
}

impl ToErrorCode for QuotaError {
    fn error_code(&self) -> ErrorCode {
        ErrorCode::INVALID_REQUEST
    }
}

/// Implements [`ToErrorCode`] for enums, from rows of the form `Variant | Variant => CODE`. The
/// variants listed after `wraps` hold another error and have its code.
macro_rules! error_codes {
    ($($error:ident $(wraps $($wrapper:ident),+)? {
        $($($variant:ident)|+ => $code:ident,)+
    })+) => {$(
        impl ToErrorCode for $error {
            fn error_code(&self) -> ErrorCode {
                match self {
                    $($(Self::$wrapper(inner) => inner.error_code(),)+)?
                    $($(Self::$variant { .. })|+ => ErrorCode::$code,)+
                }
            }
        }
    )+};
}
use error_codes;

error_codes! {
    TopicNameError {
        Empty | Dots | TooLong | Character => INVALID_TOPIC_EXCEPTION,
    }

    NoSpace {
        Full | ReadOnly => KAFKA_STORAGE_ERROR,
        Cordoned => INVALID_REPLICATION_FACTOR,
    }

    NodeError {
        UnknownBroker => BROKER_ID_NOT_REGISTERED,
        NotAVoter => VOTER_NOT_FOUND,
        AlreadyAVoter => DUPLICATE_VOTER,
        NotEnoughBrokers | LastBroker => INVALID_REPLICATION_FACTOR,
        NotRunning | NotAController | LastVoter | NoMajority | Decommissioned | NotDecommissioning
        | InUse => INVALID_REQUEST,
    }

    Refusal {
        NotLeader => NOT_CONTROLLER,
        // The command may have taken effect, so the client must check before retrying.
        LeadershipLost => REQUEST_TIMED_OUT,
        Overloaded | Throttled => THROTTLING_QUOTA_EXCEEDED,
        TooLarge => POLICY_VIOLATION,
        NotFinalized | UnknownCommand => UNSUPPORTED_VERSION,
    }

    AssignmentError {
        NotConsecutive | NoReplica | DuplicateReplica | UnknownBroker | Cordoned
        | UnevenReplicas | WrongCount
            => INVALID_REPLICA_ASSIGNMENT,
    }

    LimitExceeded {
        PartitionsPerRequest | PartitionsTotal => POLICY_VIOLATION,
        ConfigValueSize | ConfigKeys => INVALID_CONFIG,
    }

    CreateTopicError wraps InvalidName, InvalidAssignment, LimitExceeded {
        ReservedName => INVALID_TOPIC_EXCEPTION,
        NotDeleted => UNKNOWN_TOPIC_OR_PARTITION,
        DeletedSeveralTimes => INVALID_REQUEST,
        NotAttached => POLICY_VIOLATION,
        NameCollision => INVALID_TOPIC_EXCEPTION,
        AlreadyExists => TOPIC_ALREADY_EXISTS,
        DuplicateInRequest => INVALID_REQUEST,
        InvalidPartitions => INVALID_PARTITIONS,
        InvalidReplicationFactor | NotEnoughBrokers => INVALID_REPLICATION_FACTOR,
        CountsWithAssignment => INVALID_REQUEST,
    }

    DeleteTopicError {
        UnknownName => UNKNOWN_TOPIC_OR_PARTITION,
        UnknownId => UNKNOWN_TOPIC_ID,
        DuplicateInRequest => INVALID_REQUEST,
    }

    CreatePartitionsError wraps InvalidAssignment, LimitExceeded {
        UnknownTopic => UNKNOWN_TOPIC_OR_PARTITION,
        DuplicateInRequest => INVALID_REQUEST,
        NotAnIncrease => INVALID_PARTITIONS,
        NotEnoughBrokers => INVALID_REPLICATION_FACTOR,
    }

    AlterConfigsError wraps LimitExceeded {
        UnknownTopic => UNKNOWN_TOPIC_OR_PARTITION,
        // Tools expect this code when they send the request to the wrong broker.
        UnknownBroker => INVALID_REQUEST,
        EmptyGroupName | DuplicateResource | DuplicateKey => INVALID_REQUEST,
        InternalMirror | MirroredTooOften | UnexpectedValue => INVALID_CONFIG,
        ReplicaMayMissTruncation => INVALID_CONFIG,
    }

    AlterError {
        UnknownKey | RemovedKey | OwnKey | InvalidValue | UnsupportedValue | NotAList
            | CompactionLag | Group | NullInNewTopic | CordonedByController
            | PerBroker => INVALID_CONFIG,
        ReadOnly | NotADefault | NullValue | DuplicateKey | Cordon => INVALID_REQUEST,
    }

    LevelError {
        Level | Levels | Logger => INVALID_CONFIG,
        RootIsNeeded => INVALID_REQUEST,
        TooMany => POLICY_VIOLATION,
    }

    RegisterBrokerError {
        InconsistentClusterId => INCONSISTENT_CLUSTER_ID,
        InvalidBrokerId | InvalidEndpoints | TooLarge | Decommissioned => INVALID_REGISTRATION,
        UnsupportedFeature => UNSUPPORTED_VERSION,
    }

    ElectLeaderError {
        UnknownPartition => UNKNOWN_TOPIC_OR_PARTITION,
        NotNeeded => ELECTION_NOT_NEEDED,
        NotAvailable => PREFERRED_LEADER_NOT_AVAILABLE,
        NobodyThere => ELIGIBLE_LEADERS_NOT_AVAILABLE,
    }

    ReassignError wraps InvalidAssignment {
        UnknownPartition => UNKNOWN_TOPIC_OR_PARTITION,
        OtherFactor => INVALID_REPLICATION_FACTOR,
        NotUnderWay => NO_REASSIGNMENT_IN_PROGRESS,
        NobodyLeft => INVALID_REPLICA_ASSIGNMENT,
    }

    AllocateProducerIdsError wraps UnknownBroker {
        StaleBrokerEpoch => STALE_BROKER_EPOCH,
        Exhausted => UNKNOWN_SERVER_ERROR,
    }

    UpdateFeaturesError {
        DuplicateInRequest => INVALID_REQUEST,
        UnknownFeature | UnsupportedLevel | UnsupportedByBroker | CannotBeLowered
            | DowngradeNotAllowed | NotADowngrade => INVALID_UPDATE_VERSION,
    }

    SecurityError {
        NoCredential => RESOURCE_NOT_FOUND,
        NoToken => DELEGATION_TOKEN_NOT_FOUND,
        TokenExpired => DELEGATION_TOKEN_EXPIRED,
        NotARenewer => DELEGATION_TOKEN_OWNER_MISMATCH,
        TooManyTokens => POLICY_VIOLATION,
        TooManyChanges => INVALID_REQUEST,
    }
}

#[cfg(test)]
mod tests;
