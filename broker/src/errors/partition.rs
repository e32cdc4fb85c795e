//! Maps partition and log errors to Kafka error codes.

use ottla_protocol::batch::BatchError;
use ottla_protocol::error::ErrorCode;
use ottla_storage::log::{AppendError, InvalidRecord, LogError, ProducerError, ReadError};

use ottla_replica::partition::PartitionError;

use super::{ToErrorCode, error_codes};

error_codes! {
    PartitionError wraps NoSpace, Append, Read, Log {
        Offline | DiskStalled => KAFKA_STORAGE_ERROR,
        NotHosted | NotLeader | Moving | Unconfirmed => NOT_LEADER_OR_FOLLOWER,
        EndsElsewhere | KeyWritten | Unchecked => OFFSET_OUT_OF_RANGE,
        // Only followers get this. Other readers are served from the tier.
        Tiered => OFFSET_MOVED_TO_TIERED_STORAGE,
        Mirror | NoMirror => POLICY_VIOLATION,
        BadBatchRange => INVALID_RECORD,
        SequenceUnknown => UNKNOWN_PRODUCER_ID,
        TransactionEnded => INVALID_TXN_STATE,
        TooFewInSync | InMinority | Unreleased | Overtaken => NOT_ENOUGH_REPLICAS,
        // Every client retries on this error, and knows that nothing was stored.
        EarlierBatchAwaited | BeingRestored => NOT_ENOUGH_REPLICAS,
        TooFewInSyncAfterAppend => NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        FencedLeaderEpoch => FENCED_LEADER_EPOCH,
        UnknownLeaderEpoch => UNKNOWN_LEADER_EPOCH,
    }

    InvalidRecord {
        LogAppendTime => INVALID_TIMESTAMP,
        Codec => UNSUPPORTED_COMPRESSION_TYPE,
        BaseOffset | Count | Control | ControlRecords | Sequence | Record => INVALID_RECORD,
    }

    ProducerError {
        OutOfOrderSequence => OUT_OF_ORDER_SEQUENCE_NUMBER,
        // On this code clients abort the transaction and bump their epoch.
        // OUT_OF_ORDER_SEQUENCE_NUMBER would be fatal in librdkafka.
        SequenceOfEndedTransaction => UNKNOWN_PRODUCER_ID,
        InvalidEpoch => INVALID_PRODUCER_EPOCH,
        InvalidTransactionState => INVALID_TXN_STATE,
        CoordinatorFenced => TRANSACTION_COORDINATOR_FENCED,
    }

    LogError {
        Io | Poisoned | SegmentTooLarge => KAFKA_STORAGE_ERROR,
        Corrupt => CORRUPT_MESSAGE,
        OffsetOutOfRange => OFFSET_OUT_OF_RANGE,
    }

    ReadError {
        OffsetOutOfRange => OFFSET_OUT_OF_RANGE,
        Corrupt => CORRUPT_MESSAGE,
        Io => KAFKA_STORAGE_ERROR,
    }

    BatchError {
        // As in Kafka: Produce version 3 and later accept only one record format.
        Magic => INVALID_RECORD,
        Truncated | Length | Crc => CORRUPT_MESSAGE,
        Codec => UNSUPPORTED_COMPRESSION_TYPE,
        Trailing => INVALID_RECORD,
        TooLarge => MESSAGE_TOO_LARGE,
        // Only building a batch can fail this way, and the broker never builds batches from
        // client data.
        Compress => UNKNOWN_SERVER_ERROR,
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
