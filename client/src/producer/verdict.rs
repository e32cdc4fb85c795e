//! The result of one attempt to append one batch, read from a Produce response.

use std::collections::BTreeMap;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::ProduceResponse;

use crate::cluster::error_text;
use crate::error::Error;

/// Errors that are caused by individual records and not by the partition. The batch's other records
/// can still be written.
const RECORD_ERRORS: [ErrorCode; 4] = [
    ErrorCode::MESSAGE_TOO_LARGE,
    ErrorCode::RECORD_LIST_TOO_LARGE,
    ErrorCode::INVALID_TIMESTAMP,
    ErrorCode::INVALID_RECORD,
];

pub(super) enum BatchResult {
    /// The batch was appended at this base offset, which is -1 with `acks=0`.
    Stored(i64),
    Rejected(Rejection),
    /// The partition has no leader, or the leader cannot be connected to.
    NotSent(Error),
    Failed(Error),
}

/// The details of a batch that was rejected because of some of its records.
pub(super) struct Rejection {
    error: Error,
    /// The cause in one line, for a record that has no message of its own.
    pub(super) why: String,
    /// The records that the broker reported as invalid, by their index in the batch, each with its
    /// error message.
    pub(super) records: BTreeMap<usize, Option<String>>,
}

impl Rejection {
    /// The error for the record at `index` of the batch.
    pub(super) fn error_of(&self, index: usize) -> Error {
        match self.message_of(index) {
            Some(message) => self.error.clone().why(message),
            None => self.error.clone(),
        }
    }

    pub(super) fn first_error(&self) -> Error {
        self.error_of(self.records.keys().next().copied().unwrap_or(0))
    }

    pub(super) fn message_of(&self, index: usize) -> Option<&str> {
        self.records.get(&index)?.as_deref()
    }
}

impl BatchResult {
    pub(super) fn of(response: &ProduceResponse, topic: &str, partition: i32) -> Self {
        let mut answers = response
            .responses
            .iter()
            .flat_map(|one| &one.partition_responses);
        let Some(answer) = answers.find(|one| one.index == partition) else {
            let why = Some("the response has no result for this partition");
            return Self::Failed(error(topic, partition, ErrorCode::NETWORK_EXCEPTION, why));
        };
        let code = ErrorCode(answer.error_code);
        if code == ErrorCode::NONE {
            return Self::Stored(answer.base_offset);
        }
        let message = error_text(answer.error_message.as_ref());
        let records = answer.record_errors.iter().filter_map(|record| {
            let message = error_text(record.batch_index_error_message.as_ref());
            Some((
                usize::try_from(record.batch_index).ok()?,
                message.map(str::to_owned),
            ))
        });
        let rejection = Rejection {
            error: error(topic, partition, code, message),
            why: message.map_or_else(
                || format!("the broker returned {}", code.name()),
                |message| format!("{message} ({})", code.name()),
            ),
            records: records.collect(),
        };
        if RECORD_ERRORS.contains(&code) {
            Self::Rejected(rejection)
        } else {
            Self::Failed(rejection.first_error())
        }
    }

    /// Rejects a batch without sending it, because a broker does not respond to an oversized
    /// request.
    pub(super) fn too_large(topic: &str, partition: i32, why: String) -> Self {
        Self::Rejected(Rejection {
            error: error(topic, partition, ErrorCode::MESSAGE_TOO_LARGE, Some(&why)),
            why,
            records: BTreeMap::new(),
        })
    }
}

fn error(topic: &str, partition: i32, code: ErrorCode, message: Option<&str>) -> Error {
    let doing = format!("producing to \"{topic}\" partition {partition}");
    Error::broker(&doing, code.0, message)
}
