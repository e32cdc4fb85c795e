//! Maps partition and log errors to Kafka error codes.

use ottla_protocol::batch::BatchError;
use ottla_protocol::error::ErrorCode;
use ottla_storage::log::{AppendError, InvalidRecord, LogError, ProducerError, ReadError};

use ottla_replica::partition::PartitionError;

use super::ToErrorCode;

impl ToErrorCode for PartitionError {
    fn error_code(&self) -> ErrorCode {
        match self {
            PartitionError::Offline | PartitionError::DiskStalled => ErrorCode::KAFKA_STORAGE_ERROR,
            PartitionError::NoRoom(error) => error.error_code(),
            PartitionError::NotHosted
            | PartitionError::NotLeader
            | PartitionError::Moving
            | PartitionError::Unconfirmed => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            PartitionError::EndsElsewhere(_) => ErrorCode::OFFSET_OUT_OF_RANGE,
            PartitionError::Mirror | PartitionError::NoMirror => ErrorCode::POLICY_VIOLATION,
            PartitionError::BadBatchRange(_) => ErrorCode::INVALID_RECORD,
            PartitionError::TransactionEnded => ErrorCode::INVALID_TXN_STATE,
            PartitionError::TooFewInSync { .. }
            | PartitionError::InMinority
            | PartitionError::Unreleased => ErrorCode::NOT_ENOUGH_REPLICAS,
            PartitionError::TooFewInSyncAfterAppend => ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
            PartitionError::FencedLeaderEpoch { .. } => ErrorCode::FENCED_LEADER_EPOCH,
            PartitionError::UnknownLeaderEpoch { .. } => ErrorCode::UNKNOWN_LEADER_EPOCH,
            PartitionError::Append(error) => error.error_code(),
            PartitionError::Read(error) => error.error_code(),
            PartitionError::Log(error) => error.error_code(),
        }
    }
}

impl ToErrorCode for AppendError {
    fn error_code(&self) -> ErrorCode {
        match self {
            AppendError::MessageTooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
            AppendError::RecordListTooLarge { .. } => ErrorCode::RECORD_LIST_TOO_LARGE,
            AppendError::RecompressedTooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
            AppendError::Recompression { .. } => ErrorCode::UNKNOWN_SERVER_ERROR,
            AppendError::InvalidRecord(error) => error.error_code(),
            AppendError::BadRecords(bad) if bad.timestamps => ErrorCode::INVALID_TIMESTAMP,
            AppendError::BadRecords(_) => ErrorCode::INVALID_RECORD,
            AppendError::InvalidTimestamp { .. } => ErrorCode::INVALID_TIMESTAMP,
            AppendError::UnsupportedCompression => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            AppendError::Producer(error) => error.error_code(),
            AppendError::LeaderEpoch { .. } => ErrorCode::FENCED_LEADER_EPOCH,
            AppendError::OffsetNotDense { .. } | AppendError::OffsetsExhausted => {
                ErrorCode::UNKNOWN_SERVER_ERROR
            }
            AppendError::Log(error) => error.error_code(),
        }
    }
}

impl ToErrorCode for InvalidRecord {
    fn error_code(&self) -> ErrorCode {
        match self {
            InvalidRecord::LogAppendTime => ErrorCode::INVALID_TIMESTAMP,
            InvalidRecord::Codec => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            InvalidRecord::BaseOffset
            | InvalidRecord::Count
            | InvalidRecord::Control
            | InvalidRecord::ControlRecords
            | InvalidRecord::Sequence
            | InvalidRecord::Record { .. } => ErrorCode::INVALID_RECORD,
        }
    }
}

impl ToErrorCode for ProducerError {
    fn error_code(&self) -> ErrorCode {
        match self {
            ProducerError::OutOfOrderSequence { .. } => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
            // On this code clients abort the transaction and bump their epoch.
            // OUT_OF_ORDER_SEQUENCE_NUMBER would be fatal in librdkafka.
            ProducerError::SequenceOfEndedTransaction { .. } => ErrorCode::UNKNOWN_PRODUCER_ID,
            ProducerError::InvalidEpoch { .. } => ErrorCode::INVALID_PRODUCER_EPOCH,
            ProducerError::InvalidTransactionState => ErrorCode::INVALID_TXN_STATE,
            ProducerError::CoordinatorFenced { .. } => ErrorCode::TRANSACTION_COORDINATOR_FENCED,
        }
    }
}

impl ToErrorCode for LogError {
    fn error_code(&self) -> ErrorCode {
        match self {
            LogError::Io { .. } | LogError::Poisoned | LogError::SegmentTooLarge { .. } => {
                ErrorCode::KAFKA_STORAGE_ERROR
            }
            LogError::Corrupt { .. } => ErrorCode::CORRUPT_MESSAGE,
            LogError::OffsetOutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE,
        }
    }
}

impl ToErrorCode for ReadError {
    fn error_code(&self) -> ErrorCode {
        match self {
            ReadError::OffsetOutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE,
            ReadError::Corrupt { .. } => ErrorCode::CORRUPT_MESSAGE,
            ReadError::Io { .. } => ErrorCode::KAFKA_STORAGE_ERROR,
        }
    }
}

impl ToErrorCode for BatchError {
    fn error_code(&self) -> ErrorCode {
        match self {
            // As in Kafka: Produce version 3 and later accept only one record format.
            BatchError::Magic { .. } => ErrorCode::INVALID_RECORD,
            BatchError::Truncated { .. } | BatchError::Length { .. } => ErrorCode::CORRUPT_MESSAGE,
            BatchError::Codec { .. } => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            BatchError::Trailing { .. } => ErrorCode::INVALID_RECORD,
            BatchError::TooLarge => ErrorCode::MESSAGE_TOO_LARGE,
            // Only building a batch can fail this way, and the broker never builds batches from
            // client data.
            BatchError::Compress { .. } => ErrorCode::UNKNOWN_SERVER_ERROR,
        }
    }
}
