//! The request for the cluster's metadata at a past time, and its response. They are sent like the
//! messages of [`crate::query`], but under their own tag.

use std::collections::BTreeMap;

use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_protocol::private_tags::METADATA_HISTORY_TAG;
use serde::{Deserialize, Serialize};

use crate::StateError;
use crate::query::{decode, encode};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum When {
    TimeMs(i64),
    /// An age in milliseconds, by the broker's clock.
    AgeMs(i64),
}

#[derive(Serialize, Deserialize)]
pub struct PastCluster {
    pub time_ms: i64,
    pub resources: Vec<Resource>,
}

/// A topic, or another resource that has configuration entries.
#[derive(Serialize, Deserialize)]
pub struct Resource {
    pub kind: String,
    pub name: String,
    pub partitions: Option<usize>,
    pub replicas: Option<usize>,
    /// The configuration entries. A secret has the value `None`.
    pub configs: BTreeMap<String, Option<String>>,
}

#[derive(Serialize, Deserialize)]
pub enum HistoryError {
    Forgotten {
        oldest_ms: Option<i64>,
    },
    Future {
        time_ms: i64,
        now_ms: i64,
    },
    /// A retry, possibly on another broker, may succeed.
    Failed(String),
}

pub type HistoryResult = Result<PastCluster, HistoryError>;

pub fn query(when: When) -> ListOffsetsRequest {
    ListOffsetsRequest::default().with_unknown_tagged_field(METADATA_HISTORY_TAG, encode(&when, 0))
}

/// Extracts the request from a ListOffsets request. Returns `None` if it has none.
pub fn asked(request: &ListOffsetsRequest) -> Option<When> {
    decode(request.unknown_tagged_fields.get(&METADATA_HISTORY_TAG)?).ok()
}

pub fn answer(told: &HistoryResult) -> ListOffsetsResponse {
    ListOffsetsResponse::default().with_unknown_tagged_field(METADATA_HISTORY_TAG, encode(told, 0))
}

pub fn answered(response: &ListOffsetsResponse) -> Result<HistoryResult, StateError> {
    let bytes = response.unknown_tagged_fields.get(&METADATA_HISTORY_TAG);
    decode(bytes.ok_or(StateError::NotServed)?).map_err(StateError::Garbled)
}
